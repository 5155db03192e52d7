//! Even replica placement. Replicas are balanced within their topic first, and across all topics second.
//!
//! Placement is deterministic: the same brokers and topic produce the same assignment on every broker.
//! Clusters below feature level [`crate::metadata::feature_level::SECOND_RELEASE`] use [`super::hash_ring`] instead.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

use wire::ids::{BrokerId, TopicId};

use super::hash_ring::{PlacementCandidate, ReplicaAssignment, mix, partition_hash};

/// The number of replicas and preferred leaders that a broker has, for some set of partitions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PlacementCounts {
    /// Number of replicas.
    pub replicas: u64,
    /// Number of partitions for which the broker is the preferred leader.
    pub leaders: u64,
}

/// A candidate broker with its running counts during placement.
struct BrokerPlacementTally<'a> {
    id: BrokerId,
    rack: &'a str,
    /// Counts for the topic being placed.
    in_topic: PlacementCounts,
    /// Counts across all topics.
    total: PlacementCounts,
}

/// Assigns brokers to a range of partitions. Returns one list of `factor` distinct brokers per partition.
///
/// `existing` holds each broker's counts for the topic's other partitions. Without racks, the resulting
/// replica counts and preferred leader counts differ by at most one between brokers. With racks, placing a
/// partition's replicas in different racks takes priority.
///
/// # Panics
/// If there are fewer candidates than `factor`. The caller must reject that case with an error first.
pub fn place_evenly(
    topic: TopicId,
    range: Range<u32>,
    factor: usize,
    candidates: &[PlacementCandidate],
    existing: &BTreeMap<BrokerId, PlacementCounts>,
) -> Vec<ReplicaAssignment> {
    assert!(candidates.len() >= factor, "placement needs at least as many brokers as replicas");
    let tallies = candidates.iter().map(|candidate| BrokerPlacementTally {
        id: candidate.id,
        rack: &candidate.rack,
        in_topic: existing.get(&candidate.id).copied().unwrap_or_default(),
        total: PlacementCounts { replicas: candidate.replicas, leaders: candidate.leaders },
    });
    let mut tallies: Vec<BrokerPlacementTally<'_>> = tallies.collect();
    range.map(|partition| place_partition(&mut tallies, factor, partition_hash(topic, partition))).collect()
}

/// Chooses the brokers for one partition.
fn place_partition(tallies: &mut [BrokerPlacementTally<'_>], factor: usize, key: u64) -> ReplicaAssignment {
    let (mut assignment, mut racks) = (ReplicaAssignment::with_capacity(factor), Vec::with_capacity(factor));
    for _ in 0..factor {
        let unused = tallies.iter_mut().filter(|broker| !assignment.contains(&broker.id));
        let next = unused.min_by_key(|broker| {
            let same_rack =
                racks.iter().filter(|rack| !broker.rack.is_empty() && **rack == broker.rack).count();
            // The first replica is meant to be the leader, so prefer a broker with few leaderships. For the
            // other replicas, prefer brokers that already have many. Otherwise a later partition might find
            // no broker left with few leaderships.
            let leaders = if assignment.is_empty() {
                broker.in_topic.leaders
            } else {
                u64::MAX - broker.in_topic.leaders
            };
            let tie_breaker = mix(key ^ u64::from(broker.id.0));
            (same_rack, broker.in_topic.replicas, leaders, broker.total.replicas, tie_breaker)
        });
        let Some(next) = next else { break };
        next.in_topic.replicas += 1;
        next.total.replicas += 1;
        assignment.push(next.id);
        racks.push(next.rack);
    }
    let chosen = tallies.iter_mut().filter(|broker| assignment.contains(&broker.id));
    let leader = chosen.min_by_key(|broker| {
        (broker.in_topic.leaders, Reverse(broker.in_topic.replicas), broker.total.leaders, broker.id)
    });
    if let Some(leader) = leader {
        leader.in_topic.leaders += 1;
        leader.total.leaders += 1;
        let id = leader.id;
        if let Some(position) = assignment.iter().position(|assigned| *assigned == id) {
            assignment.swap(0, position);
        }
    }
    assignment
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use uuid::Uuid;

    use super::*;

    fn brokers(racks: &[&str]) -> Vec<PlacementCandidate> {
        let candidate = |(id, rack): (u32, &&str)| PlacementCandidate {
            id: BrokerId(id),
            rack: (*rack).to_owned(),
            replicas: 0,
            leaders: 0,
        };
        (1..).zip(racks).map(candidate).collect()
    }

    fn topic(n: u128) -> TopicId {
        TopicId(Uuid::from_u128(n))
    }

    /// Counts each broker's replicas and preferred leaders in an assignment.
    fn count_per_broker(
        candidates: &[PlacementCandidate],
        assignment: &[ReplicaAssignment],
    ) -> BTreeMap<BrokerId, PlacementCounts> {
        let mut per_broker: BTreeMap<BrokerId, PlacementCounts> =
            candidates.iter().map(|broker| (broker.id, PlacementCounts::default())).collect();
        for partition in assignment {
            per_broker.get_mut(&partition[0]).unwrap().leaders += 1;
            for broker in partition {
                per_broker.get_mut(broker).unwrap().replicas += 1;
            }
        }
        per_broker
    }

    fn imbalance(
        per_broker: &BTreeMap<BrokerId, PlacementCounts>,
        metric: fn(&PlacementCounts) -> u64,
    ) -> u64 {
        let counts: Vec<u64> = per_broker.values().map(metric).collect();
        counts.iter().max().unwrap() - counts.iter().min().unwrap()
    }

    #[test]
    fn topic_of_any_size_is_balanced() {
        for n in 1..=9_usize {
            let candidates = brokers(&vec![""; n]);
            for factor in 1..=n.min(7) {
                for partitions in 1..=20 {
                    let assignment =
                        place_evenly(topic(7), 0..partitions, factor, &candidates, &BTreeMap::new());
                    for partition in &assignment {
                        assert_eq!(partition.iter().collect::<BTreeSet<_>>().len(), factor);
                    }
                    let per_broker = count_per_broker(&candidates, &assignment);
                    let imbalances = (
                        imbalance(&per_broker, |counts| counts.replicas),
                        imbalance(&per_broker, |counts| counts.leaders),
                    );
                    assert!(
                        imbalances.0 <= 1 && imbalances.1 <= 1,
                        "{n} brokers, rf {factor}, {partitions}: {per_broker:?}"
                    );
                }
            }
        }
    }

    #[test]
    fn small_topics_are_balanced_across_brokers() {
        let mut candidates = brokers(&[""; 5]);
        for n in 1..=40 {
            let assignment = place_evenly(topic(n), 0..1, 1, &candidates, &BTreeMap::new());
            let chosen = candidates.iter_mut().find(|broker| broker.id == assignment[0][0]).unwrap();
            chosen.replicas += 1;
            chosen.leaders += 1;
        }
        assert!(candidates.iter().all(|broker| broker.replicas == 8), "{candidates:?}");
    }

    #[test]
    fn replicas_of_a_partition_are_placed_in_different_racks() {
        let candidates = brokers(&["a", "a", "a", "b", "b", "b", "c", "c", "c"]);
        let rack: BTreeMap<_, _> = candidates.iter().map(|broker| (broker.id, &broker.rack)).collect();
        let assignment = place_evenly(topic(1), 0..12, 3, &candidates, &BTreeMap::new());
        for partition in &assignment {
            let racks: BTreeSet<_> = partition.iter().map(|broker| rack[broker]).collect();
            assert_eq!(racks.len(), 3, "{partition:?}");
        }
        assert_eq!(imbalance(&count_per_broker(&candidates, &assignment), |counts| counts.replicas), 0);
    }

    #[test]
    fn new_partitions_prefer_brokers_without_replicas_of_the_topic() {
        let candidates = brokers(&[""; 5]);
        let initial = PlacementCounts { replicas: 6, leaders: 2 };
        let existing: BTreeMap<_, _> = (1..=3).map(|id| (BrokerId(id), initial)).collect();
        for partition in place_evenly(topic(9), 6..12, 3, &candidates, &existing) {
            assert!(partition.contains(&BrokerId(4)) && partition.contains(&BrokerId(5)), "{partition:?}");
        }
    }

    #[test]
    fn placement_matches_golden_values() {
        // Placement is part of the replicated state machine, so its result must never change.
        let assignment = place_evenly(topic(42), 0..5, 3, &brokers(&[""; 5]), &BTreeMap::new());
        let broker_ids: Vec<Vec<u32>> = assignment.iter().map(|p| p.iter().map(|b| b.0).collect()).collect();
        assert_eq!(broker_ids, GOLDEN);
    }

    const GOLDEN: [[u32; 3]; 5] = [[2, 4, 5], [1, 3, 2], [3, 1, 4], [5, 2, 3], [4, 5, 1]];
}
