//! Replica placement for clusters below feature level [`crate::metadata::feature_level::SECOND_RELEASE`]: a rack-aware consistent-hash
//! ring with virtual nodes and bounded load. It balances across all topics, not within each topic.
//!
//! Placement is deterministic: the same candidates and topic produce the same assignment on every broker. The
//! ring keeps most assignments stable when brokers are added or removed. The load bound keeps small clusters
//! balanced, which the ring alone would not.

use std::collections::BTreeMap;

use wire::ids::{BrokerId, TopicId};

/// Number of ring points per broker. With 64, the ring shares in a small cluster differ by about a quarter,
/// and the load bound corrects the rest.
const VIRTUAL_NODES: u64 = 64;

/// Other brokers are preferred once a broker's replica count reaches this percentage of the mean.
const LOAD_BOUND_PERCENT: u64 = 110;

/// A broker that is eligible for new replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlacementCandidate {
    /// The broker.
    pub id: BrokerId,
    /// The broker's failure domain. If it is empty, the broker counts as its own domain.
    pub rack: String,
    /// Number of replicas that the broker hosts.
    pub replicas: u64,
    /// Number of partitions for which the broker is the preferred leader.
    pub leaders: u64,
}

/// The brokers of one partition's replicas; the first is the preferred leader.
pub type ReplicaAssignment = Vec<BrokerId>;

/// Assigns replicas for the topic's partitions in `range`. Returns one list of `factor` distinct brokers per
/// partition.
///
/// `topic_leaders` counts the preferred leaders of the topic's existing partitions on each broker.
///
/// # Panics
/// If there are fewer than `factor` candidates. The caller must reject that case with an error first.
pub fn assign_replicas(
    topic: TopicId,
    range: std::ops::Range<u32>,
    factor: usize,
    candidates: &[PlacementCandidate],
    topic_leaders: &BTreeMap<BrokerId, u64>,
) -> Vec<ReplicaAssignment> {
    assert!(candidates.len() >= factor, "placement needs at least as many brokers as replicas");
    let ring = HashRing::new(candidates);
    let mut load = PlacementCounts::new(candidates, topic_leaders);
    let adding = u64::from(range.end.saturating_sub(range.start)).saturating_mul(factor as u64);
    let bound = load.bound(adding);
    let mut assignments = Vec::with_capacity(range.len());
    for partition in range {
        let order = ring.walk(partition_hash(topic, partition));
        let chosen = select_brokers(&order, factor, candidates, &load, bound);
        let assignment = load.record(chosen);
        assignments.push(assignment);
    }
    assignments
}

/// Selects the first brokers in ring order that are in different racks and below the load bound. If that is
/// impossible, the load bound is relaxed first and rack diversity second.
fn select_brokers(
    order: &[usize],
    factor: usize,
    candidates: &[PlacementCandidate],
    load: &PlacementCounts,
    bound: u64,
) -> Vec<BrokerId> {
    let mut chosen: Vec<usize> = Vec::with_capacity(factor);
    for per_rack in 1..=factor {
        for bounded in [true, false] {
            for &index in order {
                if chosen.len() == factor {
                    break;
                }
                let Some(candidate) = candidates.get(index) else { continue };
                let same_rack =
                    chosen.iter().filter(|&&other| same_rack(candidates.get(other), candidate)).count();
                let fits = !bounded || load.replicas(candidate.id) < bound;
                if !chosen.contains(&index) && same_rack < per_rack && fits {
                    chosen.push(index);
                }
            }
        }
    }
    chosen.iter().filter_map(|&index| candidates.get(index)).map(|candidate| candidate.id).collect()
}

fn same_rack(a: Option<&PlacementCandidate>, b: &PlacementCandidate) -> bool {
    a.is_some_and(|a| !b.rack.is_empty() && a.rack == b.rack)
}

/// The replica and leader counts of each broker, updated as partitions are assigned.
struct PlacementCounts {
    replicas: BTreeMap<BrokerId, u64>,
    leaders: BTreeMap<BrokerId, u64>,
    topic_leaders: BTreeMap<BrokerId, u64>,
}

impl PlacementCounts {
    fn new(candidates: &[PlacementCandidate], topic_leaders: &BTreeMap<BrokerId, u64>) -> Self {
        Self {
            replicas: candidates.iter().map(|c| (c.id, c.replicas)).collect(),
            leaders: candidates.iter().map(|c| (c.id, c.leaders)).collect(),
            topic_leaders: topic_leaders.clone(),
        }
    }

    fn bound(&self, adding: u64) -> u64 {
        let total = self.replicas.values().sum::<u64>().saturating_add(adding);
        let brokers = (self.replicas.len() as u64).max(1);
        total.saturating_mul(LOAD_BOUND_PERCENT).div_ceil(brokers.saturating_mul(100))
    }

    fn replicas(&self, broker: BrokerId) -> u64 {
        self.replicas.get(&broker).copied().unwrap_or(0)
    }

    /// Records an assignment, and moves the broker with the fewest preferred leaders (for this topic first,
    /// then overall) to the front.
    fn record(&mut self, mut assignment: ReplicaAssignment) -> ReplicaAssignment {
        for broker in &assignment {
            *self.replicas.entry(*broker).or_default() += 1;
        }
        let count =
            |counts: &BTreeMap<BrokerId, u64>, broker: &BrokerId| counts.get(broker).copied().unwrap_or(0);
        let first = (0..assignment.len()).min_by_key(|&index| {
            let broker = assignment.get(index).copied().unwrap_or_default();
            (count(&self.topic_leaders, &broker), count(&self.leaders, &broker), broker)
        });
        if let Some(index) = first {
            assignment.swap(0, index);
        }
        if let Some(leader) = assignment.first() {
            *self.leaders.entry(*leader).or_default() += 1;
            *self.topic_leaders.entry(*leader).or_default() += 1;
        }
        assignment
    }
}

/// A hash ring over the `u64` range, in which each point belongs to a candidate.
struct HashRing {
    points: Vec<(u64, usize)>,
    brokers: usize,
}

impl HashRing {
    fn new(candidates: &[PlacementCandidate]) -> Self {
        let mut points = Vec::new();
        for (index, candidate) in candidates.iter().enumerate() {
            let seed = mix(u64::from(candidate.id.0));
            points.extend((0..VIRTUAL_NODES).map(|node| (mix(seed ^ node), index)));
        }
        points.sort_unstable();
        Self { points, brokers: candidates.len() }
    }

    /// Returns the indexes of the candidates in ring order, starting at `key`.
    fn walk(&self, key: u64) -> Vec<usize> {
        let start = self.points.partition_point(|(point, _)| *point < key);
        let mut order = Vec::with_capacity(self.brokers);
        for (_, index) in self.points.iter().cycle().skip(start).take(self.points.len()) {
            if !order.contains(index) {
                order.push(*index);
                if order.len() == self.brokers {
                    break;
                }
            }
        }
        order
    }
}

/// Hashes a partition to its position on the ring.
pub(crate) fn partition_hash(topic: TopicId, partition: u32) -> u64 {
    let (high, low) = topic.0.as_u64_pair();
    mix(mix(high) ^ low ^ mix(u64::from(partition).wrapping_add(1)))
}

/// The SplitMix64 finalizer (Steele, Lea, Flood 2014). It is implemented here and must never change, because
/// the replicated state machine depends on it.
pub(crate) fn mix(value: u64) -> u64 {
    let mut z = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use uuid::Uuid;

    fn brokers(racks: &[&str]) -> Vec<PlacementCandidate> {
        let candidate = |(index, rack): (usize, &&str)| PlacementCandidate {
            id: BrokerId(u32::try_from(index).unwrap() + 1),
            rack: (*rack).to_owned(),
            replicas: 0,
            leaders: 0,
        };
        racks.iter().enumerate().map(candidate).collect()
    }

    fn topic(n: u128) -> TopicId {
        TopicId(Uuid::from_u128(n))
    }

    fn counts_per_broker(assignments: &[ReplicaAssignment]) -> (Vec<usize>, Vec<usize>) {
        let mut replicas: BTreeMap<BrokerId, usize> = BTreeMap::new();
        let mut leaders: BTreeMap<BrokerId, usize> = BTreeMap::new();
        for partition in assignments {
            *leaders.entry(partition[0]).or_default() += 1;
            for broker in partition {
                *replicas.entry(*broker).or_default() += 1;
            }
        }
        (replicas.into_values().collect(), leaders.into_values().collect())
    }

    #[test]
    fn replicas_are_on_distinct_brokers_and_within_the_load_bound() {
        for n in 1..=9_usize {
            for factor in 1..=n.min(5) {
                let assignments =
                    assign_replicas(topic(7), 0..60, factor, &brokers(&vec![""; n]), &BTreeMap::new());
                for partition in &assignments {
                    assert_eq!(partition.iter().collect::<BTreeSet<_>>().len(), factor);
                }
                let (replicas, leaders) = counts_per_broker(&assignments);
                let bound = (60 * factor * 110).div_ceil(n * 100);
                assert_eq!(replicas.len(), n, "{n} brokers, rf {factor}: every broker should have replicas");
                assert!(
                    replicas.iter().all(|count| *count <= bound),
                    "{n} brokers, rf {factor}: {replicas:?}"
                );
                if factor == n {
                    let (low, high) = (leaders.iter().min().unwrap(), leaders.iter().max().unwrap());
                    assert!(high - low <= 1, "{n} brokers, rf {factor}: leaders {leaders:?}");
                }
            }
        }
    }

    #[test]
    fn replicas_are_spread_across_racks() {
        let candidates = brokers(&["a", "a", "a", "b", "b", "c"]);
        let rack: BTreeMap<_, _> = candidates.iter().map(|c| (c.id, c.rack.clone())).collect();
        for partition in assign_replicas(topic(1), 0..50, 3, &candidates, &BTreeMap::new()) {
            let racks: BTreeSet<_> = partition.iter().map(|broker| &rack[broker]).collect();
            assert_eq!(racks.len(), 3, "{partition:?}");
        }
        for partition in assign_replicas(topic(1), 0..50, 5, &candidates, &BTreeMap::new()) {
            let in_a = partition.iter().filter(|broker| rack[broker] == "a").count();
            assert!(in_a <= 2, "five replicas over three racks: {partition:?}");
        }
    }

    #[test]
    fn overloaded_broker_receives_no_new_replicas() {
        let mut candidates = brokers(&["", "", "", ""]);
        candidates[0].replicas = 1_000;
        let assignments = assign_replicas(topic(3), 0..30, 2, &candidates, &BTreeMap::new());
        let on_first = assignments.iter().flatten().filter(|broker| broker.0 == 1).count();
        assert_eq!(on_first, 0, "broker 1 is far above the load bound and the other three are below it");
    }

    #[test]
    fn most_assignments_are_stable_when_a_broker_is_added() {
        let before = assign_replicas(topic(5), 0..200, 1, &brokers(&[""; 5]), &BTreeMap::new());
        let after = assign_replicas(topic(5), 0..200, 1, &brokers(&[""; 6]), &BTreeMap::new());
        let kept = before.iter().zip(&after).filter(|(a, b)| a == b).count();
        assert!(kept >= 120, "{kept} of 200 kept");
    }

    #[test]
    fn assignments_match_golden_values() {
        // These values must never change, because the ring is part of the replicated state machine.
        let assignments = assign_replicas(topic(42), 0..4, 3, &brokers(&[""; 5]), &BTreeMap::new());
        let numbers: Vec<Vec<u32>> = assignments.iter().map(|p| p.iter().map(|b| b.0).collect()).collect();
        assert_eq!(numbers, GOLDEN);
    }

    const GOLDEN: [[u32; 3]; 4] = [[2, 5, 4], [1, 2, 4], [3, 4, 1], [5, 1, 2]];
}
