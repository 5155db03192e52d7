//! The combination of broken links that a seed selects.

use std::collections::BTreeSet;

use engine::runtime::Random;

use crate::sim::firewall::FirewallAction;
use crate::sim::random::pick;
use crate::sim::world::World;

/// Among three brokers, the seeds below this number cover 64 sets of links, three mechanisms and three controllers.
const ENUMERATED_CASES: u64 = 64 * 3 * 3;

/// The traffic that a broken link from one broker to another loses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BlockedTraffic {
    /// The connections that the first broker opens.
    Connections(FirewallAction),
    /// The packets that the first broker sends, on the connections of both.
    Packets,
}

#[derive(Debug, Clone)]
pub(super) struct LinkFaultCase {
    pub(super) brokers: u32,
    pub(super) controller: u32,
    pub(super) replication_factor: u32,
    /// If true, the links fail and recover several times before they stay broken.
    pub(super) flaps: bool,
    traffic: BlockedTraffic,
    links: BTreeSet<(u32, u32)>,
}

impl LinkFaultCase {
    pub(super) fn from_seed(seed: u64, brokers: u32) -> Self {
        let random = Random::from_seed(seed ^ 0x11CF);
        let all = (1..=brokers)
            .flat_map(|from| (1..=brokers).filter(move |to| *to != from).map(move |to| (from, to)));
        let (number, links) = if brokers == 3 {
            (
                seed / 64,
                (0..).zip(all).filter(|(bit, _)| seed >> bit & 1 == 1).map(|(_, link)| link).collect(),
            )
        } else {
            // Random links alone would rarely separate a minority from all other brokers.
            let (minority, percent) = (pick(&random, &[0, 0, 1, brokers / 2]), pick(&random, &[5, 15, 30]));
            let is_broken = |(from, to): &(u32, u32)| {
                *from <= minority && *to > minority || random.range(0..100) < percent
            };
            (seed, all.filter(is_broken).collect())
        };
        let traffic = match number % 3 {
            0 => BlockedTraffic::Connections(FirewallAction::Drop),
            1 => BlockedTraffic::Connections(FirewallAction::Reject),
            _ => BlockedTraffic::Packets,
        };
        Self {
            brokers,
            controller: 1 + u32::try_from(number / 3 % u64::from(brokers)).unwrap_or(0),
            replication_factor: pick(&random, &[3, brokers]),
            flaps: seed / ENUMERATED_CASES % 2 == 1,
            traffic,
            links,
        }
    }

    pub(super) fn set_active(&self, world: &World, is_active: bool) {
        world.trace.record(format_args!("links are broken: {is_active}"));
        for (from, to) in self.links.iter().map(|(from, to)| (world.machine(*from), world.machine(*to))) {
            match self.traffic {
                BlockedTraffic::Connections(action) => {
                    from.firewall.set_rule(&to.name, is_active.then_some(action))
                }
                BlockedTraffic::Packets if is_active => world.sim.partition_oneway(&*from.name, &*to.name),
                BlockedTraffic::Packets => world.sim.repair_oneway(&*from.name, &*to.name),
            }
        }
    }

    pub(super) fn is_linked(&self, first: u32, second: u32) -> bool {
        !self.links.contains(&(first, second)) && !self.links.contains(&(second, first))
    }

    /// Returns the largest majorities in which all links are intact.
    pub(super) fn largest_majorities(&self) -> Vec<Vec<u32>> {
        let subset = |bits: u32| Vec::from_iter((1..=self.brokers).filter(|id| bits >> (id - 1) & 1 == 1));
        let mut sets: Vec<_> = (0..1 << self.brokers).map(subset).collect();
        sets.retain(|set| set.iter().all(|first| set.iter().all(|second| self.is_linked(*first, *second))));
        let largest = sets.iter().map(Vec::len).max().unwrap_or(0);
        sets.retain(|set| set.len() == largest && 2 * largest > self.brokers as usize);
        sets
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_seeds_enumerate_the_faults_among_three_brokers() {
        let cases = (0..ENUMERATED_CASES).map(|seed| LinkFaultCase::from_seed(seed, 3));
        assert_eq!(cases.clone().filter(|case| !case.largest_majorities().is_empty()).count(), (64 - 27) * 9);
        assert_eq!(BTreeSet::from_iter(cases.map(|case| format!("{case:?}"))).len() as u64, ENUMERATED_CASES);
    }
}
