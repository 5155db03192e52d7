//! Even replica placement. Replicas are balanced within their topic first, and across all topics second.
//!
//! Placement is deterministic: the same brokers and topic produce the same assignment on every broker.
//! Clusters below feature level [`super::level::SECOND`] use [`super::placement`] instead.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

use wire::ids::{BrokerId, TopicId};

use super::placement::{Candidate, Places, key, mix};

/// The number of replicas and preferred leaders that a broker has, for some set of partitions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Share {
    /// Number of replicas.
    pub replicas: u64,
    /// Number of partitions for which the broker is the preferred leader.
    pub leaders: u64,
}

/// A candidate broker with its running counts during placement.
struct Carrier<'a> {
    id: BrokerId,
    rack: &'a str,
    /// Counts for the topic being placed.
    here: Share,
    /// Counts across all topics.
    all: Share,
}

/// Assigns brokers to a range of partitions. Returns one list of `factor` distinct brokers per partition.
///
/// `existing` holds each broker's counts for the topic's other partitions. Without racks, the resulting
/// replica counts and preferred leader counts differ by at most one between brokers. With racks, placing a
/// partition's replicas in different racks takes priority.
///
/// # Panics
/// If there are fewer candidates than `factor`. The caller must reject that case with an error first.
pub fn spread(
    topic: TopicId,
    range: Range<u32>,
    factor: usize,
    candidates: &[Candidate],
    here: &BTreeMap<BrokerId, Share>,
) -> Vec<Places> {
    assert!(candidates.len() >= factor, "placement needs at least as many brokers as replicas");
    let carriers = candidates.iter().map(|candidate| Carrier {
        id: candidate.id,
        rack: &candidate.rack,
        here: here.get(&candidate.id).copied().unwrap_or_default(),
        all: Share { replicas: candidate.replicas, leaders: candidate.leaders },
    });
    let mut carriers: Vec<Carrier<'_>> = carriers.collect();
    range.map(|partition| place(&mut carriers, factor, key(topic, partition))).collect()
}

/// Chooses the brokers for one partition.
fn place(carriers: &mut [Carrier<'_>], factor: usize, key: u64) -> Places {
    let (mut places, mut racks) = (Places::with_capacity(factor), Vec::with_capacity(factor));
    for _ in 0..factor {
        let free = carriers.iter_mut().filter(|carrier| !places.contains(&carrier.id));
        let next = free.min_by_key(|carrier| {
            let same_rack =
                racks.iter().filter(|rack| !carrier.rack.is_empty() && **rack == carrier.rack).count();
            // The first replica is meant to be the leader, so prefer a broker with few leaderships. For the
            // other replicas, prefer brokers that already have many. Otherwise a later partition might find
            // no broker left with few leaderships.
            let leaders =
                if places.is_empty() { carrier.here.leaders } else { u64::MAX - carrier.here.leaders };
            let drawn = mix(key ^ u64::from(carrier.id.0));
            (same_rack, carrier.here.replicas, leaders, carrier.all.replicas, drawn)
        });
        let Some(next) = next else { break };
        next.here.replicas += 1;
        next.all.replicas += 1;
        places.push(next.id);
        racks.push(next.rack);
    }
    let chosen = carriers.iter_mut().filter(|carrier| places.contains(&carrier.id));
    let leader = chosen.min_by_key(|carrier| {
        (carrier.here.leaders, Reverse(carrier.here.replicas), carrier.all.leaders, carrier.id)
    });
    if let Some(leader) = leader {
        leader.here.leaders += 1;
        leader.all.leaders += 1;
        let id = leader.id;
        if let Some(at) = places.iter().position(|place| *place == id) {
            places.swap(0, at);
        }
    }
    places
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use uuid::Uuid;

    use super::*;

    fn brokers(racks: &[&str]) -> Vec<Candidate> {
        let one = |(id, rack): (u32, &&str)| Candidate {
            id: BrokerId(id),
            rack: (*rack).to_owned(),
            replicas: 0,
            leaders: 0,
        };
        (1..).zip(racks).map(one).collect()
    }

    fn topic(n: u128) -> TopicId {
        TopicId(Uuid::from_u128(n))
    }

    /// Counts each broker's replicas and preferred leaders in an assignment.
    fn shares(candidates: &[Candidate], places: &[Places]) -> BTreeMap<BrokerId, Share> {
        let mut shares: BTreeMap<BrokerId, Share> =
            candidates.iter().map(|broker| (broker.id, Share::default())).collect();
        for partition in places {
            shares.get_mut(&partition[0]).unwrap().leaders += 1;
            for broker in partition {
                shares.get_mut(broker).unwrap().replicas += 1;
            }
        }
        shares
    }

    fn gap(shares: &BTreeMap<BrokerId, Share>, of: fn(&Share) -> u64) -> u64 {
        let counts: Vec<u64> = shares.values().map(of).collect();
        counts.iter().max().unwrap() - counts.iter().min().unwrap()
    }

    #[test]
    fn every_topic_is_even_whatever_its_size() {
        for n in 1..=9_usize {
            let candidates = brokers(&vec![""; n]);
            for factor in 1..=n.min(7) {
                for partitions in 1..=20 {
                    let places = spread(topic(7), 0..partitions, factor, &candidates, &BTreeMap::new());
                    for partition in &places {
                        assert_eq!(partition.iter().collect::<BTreeSet<_>>().len(), factor);
                    }
                    let shares = shares(&candidates, &places);
                    let gaps = (gap(&shares, |share| share.replicas), gap(&shares, |share| share.leaders));
                    assert!(gaps.0 <= 1 && gaps.1 <= 1, "{n} brokers, rf {factor}, {partitions}: {shares:?}");
                }
            }
        }
    }

    #[test]
    fn small_topics_are_even_together() {
        let mut candidates = brokers(&[""; 5]);
        for n in 1..=40 {
            let places = spread(topic(n), 0..1, 1, &candidates, &BTreeMap::new());
            let chosen = candidates.iter_mut().find(|broker| broker.id == places[0][0]).unwrap();
            chosen.replicas += 1;
            chosen.leaders += 1;
        }
        assert!(candidates.iter().all(|broker| broker.replicas == 8), "{candidates:?}");
    }

    #[test]
    fn replicas_of_a_partition_stand_in_different_racks() {
        let candidates = brokers(&["a", "a", "a", "b", "b", "b", "c", "c", "c"]);
        let rack: BTreeMap<_, _> = candidates.iter().map(|broker| (broker.id, &broker.rack)).collect();
        let places = spread(topic(1), 0..12, 3, &candidates, &BTreeMap::new());
        for partition in &places {
            let racks: BTreeSet<_> = partition.iter().map(|broker| rack[broker]).collect();
            assert_eq!(racks.len(), 3, "{partition:?}");
        }
        assert_eq!(gap(&shares(&candidates, &places), |share| share.replicas), 0);
    }

    #[test]
    fn new_partitions_go_first_to_brokers_that_have_none_of_the_topic() {
        let candidates = brokers(&[""; 5]);
        let had = Share { replicas: 6, leaders: 2 };
        let here: BTreeMap<_, _> = (1..=3).map(|id| (BrokerId(id), had)).collect();
        for partition in spread(topic(9), 6..12, 3, &candidates, &here) {
            assert!(partition.contains(&BrokerId(4)) && partition.contains(&BrokerId(5)), "{partition:?}");
        }
    }

    #[test]
    fn places_are_the_same_for_ever() {
        // Placement is part of the replicated state machine, so its result must never change.
        let places = spread(topic(42), 0..5, 3, &brokers(&[""; 5]), &BTreeMap::new());
        let numbers: Vec<Vec<u32>> = places.iter().map(|p| p.iter().map(|b| b.0).collect()).collect();
        assert_eq!(numbers, GOLDEN);
    }

    const GOLDEN: [[u32; 3]; 5] = [[2, 4, 5], [1, 3, 2], [3, 1, 4], [5, 2, 3], [4, 5, 1]];
}
