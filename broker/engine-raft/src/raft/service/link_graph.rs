//! Selects the connected majority that serves clients, from the links that one broker knows.
//!
//! A broker knows all links within every majority that it could belong to, so it can find the best of those. Any two
//! majorities share a voter. A member of an inferior majority therefore has a link to a member of the best one, and
//! learns of it from that broker's report. No report has to be relayed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use wire::ids::BrokerId;

use super::report::{ConnectedMajority, LinkReport};
use super::state::{ServiceState, WithdrawalCause};
use super::table::BrokenLink;

/// Finding a largest clique takes exponential time, so the search ends with its best result after this many steps. That
/// is enough for any fault among nine brokers, and for a lost link between two zones of a large cluster.
const MAX_SEARCH_STEPS: u32 = 512;
/// Among majorities of equal size, a broker that has withdrawn stays out, so that the choice does not alternate. A
/// starting broker, which has no clients yet, is left out next, and then a slow one. Otherwise the controller stays, because
/// it is every group's coordinator.
const WITHDRAWN_PENALTY: u32 = 4;
const STARTING_PENALTY: u32 = 3;
const DEMOTED_PENALTY: u32 = 2;
const NO_CONTROLLER_PENALTY: u32 = 1;

/// The brokers of the cluster and their links, as far as one broker knows them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct LinkGraph {
    pub(super) local: BrokerId,
    pub(super) brokers: BTreeSet<BrokerId>,
    pub(super) voters: BTreeSet<BrokerId>,
    /// This broker, and the peers whose heartbeats arrive.
    pub(super) responsive: BTreeMap<BrokerId, ResponsiveBroker>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ResponsiveBroker {
    pub(super) state: ServiceState,
    pub(super) report: Arc<LinkReport>,
}

/// The position of a broker relative to the connected majority.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NetworkPosition {
    /// The best majority excludes the broker, because of one of the broker's own links.
    Excluded,
    /// The voters to which the broker has no intact link form a majority.
    CutOff,
    /// The broker can serve, but no majority depends on it.
    Redundant,
    /// The broker can serve, and the best majority does not serve without it.
    Needed,
}

impl LinkGraph {
    /// Returns the best majority that includes this broker.
    pub(super) fn find_local_majority(&self) -> Option<ConnectedMajority> {
        let is_candidate =
            |state| !matches!(state, ServiceState::Dead | ServiceState::Withdrawn(WithdrawalCause::HungDisk));
        let candidates: BTreeSet<_> = self
            .responsive
            .iter()
            .filter(|(_, broker)| is_candidate(broker.state))
            .map(|(id, _)| *id)
            .collect();
        if !candidates.contains(&self.local) {
            return None;
        }
        let conflicts = self.conflicts_between_peers();
        let (mut best, mut pending) = (None::<ConnectedMajority>, vec![candidates]);
        for _ in 0..MAX_SEARCH_STEPS {
            let Some(mut members) = pending.pop() else { break };
            if !self.is_quorum(|voter| members.contains(&voter))
                || best.as_ref().is_some_and(|best| members.len() < best.size as usize)
            {
                continue;
            }
            let worst = conflicts
                .iter()
                .filter(|(broker, others)| members.contains(broker) && !others.is_disjoint(&members))
                .max_by_key(|(_, others)| others.intersection(&members).count());
            if let Some((broker, others)) = worst {
                // Either the broker with the most broken links is left out, which is tried first, or all their other ends.
                pending.push(&members - others);
                members.remove(broker);
                pending.push(members);
            } else {
                best = best.max(Some(self.rank(&members)));
            }
        }
        best
    }

    /// Returns the peers to which each peer has a broken link, according to either end. This broker measures both
    /// directions of its own links, and a report about them would only be older.
    fn conflicts_between_peers(&self) -> BTreeMap<BrokerId, BTreeSet<BrokerId>> {
        let mut conflicts = BTreeMap::<_, BTreeSet<_>>::new();
        for BrokenLink { from, to } in self.broken_links() {
            if from != self.local && to != self.local {
                conflicts.entry(from).or_default().insert(to);
                conflicts.entry(to).or_default().insert(from);
            }
        }
        conflicts
    }

    fn rank(&self, members: &BTreeSet<BrokerId>) -> ConnectedMajority {
        let brokers = || members.iter().filter_map(|id| self.responsive.get(id));
        let penalties = brokers().map(|broker| match broker.state {
            ServiceState::Withdrawn(_) => WITHDRAWN_PENALTY,
            _ if broker.report.is_starting => STARTING_PENALTY,
            ServiceState::Demoted => DEMOTED_PENALTY,
            _ => 0,
        });
        let has_controller = brokers().any(|broker| broker.report.is_controller);
        ConnectedMajority {
            size: u32::try_from(members.len()).unwrap_or(u32::MAX),
            penalty: Reverse(penalties.sum::<u32>() + if has_controller { 0 } else { NO_CONTROLLER_PENALTY }),
            excluded: &self.brokers - members,
        }
    }

    /// Returns this broker's position, given the result of [`LinkGraph::find_local_majority`].
    pub(super) fn position(&self, local_majority: Option<&ConnectedMajority>) -> NetworkPosition {
        let best = self.reported_majorities().chain(local_majority).max();
        let is_member = |broker| best.is_some_and(|best| !best.excluded.contains(&broker));
        let is_unlinked = |peer| {
            self.responsive
                .get(&self.local)
                .is_some_and(|local| local.report.broken_links.contains_key(&peer))
        };
        // A member that is silent here is heard by the broker that has reported the majority.
        let is_serving =
            |peer| self.responsive.get(&peer).is_none_or(|peer| peer.state.withdrawal().is_none());
        // Without a broken link of its own, the broker is excluded only by an outdated report, as after a pause.
        if !is_member(self.local) && self.brokers.iter().any(|peer| is_member(*peer) && is_unlinked(*peer)) {
            NetworkPosition::Excluded
        } else if self.is_quorum(is_unlinked) {
            NetworkPosition::CutOff
        } else if best.is_none()
            || self.is_quorum(|voter| voter != self.local && is_member(voter) && is_serving(voter))
        {
            NetworkPosition::Redundant
        } else {
            NetworkPosition::Needed
        }
    }

    fn reported_majorities(&self) -> impl Iterator<Item = &ConnectedMajority> {
        self.responsive.values().filter_map(|broker| broker.report.majority.as_ref())
    }

    /// Returns true if some peer's majority does not exclude a broker. Until one is reported, every responsive broker counts.
    pub(super) fn may_be_serving(&self, broker: BrokerId) -> bool {
        self.reported_majorities().any(|majority| !majority.excluded.contains(&broker))
            || self.reported_majorities().next().is_none() && self.responsive.contains_key(&broker)
    }

    /// Returns true if a peer's majority excludes this broker.
    pub(super) fn is_disputed(&self) -> bool {
        self.reported_majorities().any(|majority| majority.excluded.contains(&self.local))
    }

    /// Returns the broken links whose two ends are known to be running.
    pub(super) fn broken_links(&self) -> BTreeSet<BrokenLink> {
        let mut links = BTreeSet::new();
        for (id, broker) in &self.responsive {
            for (peer, broken) in &broker.report.broken_links {
                if self.responsive.contains_key(peer) {
                    links.extend(broken.outbound.then_some(BrokenLink { from: *id, to: *peer }));
                    links.extend(broken.inbound.then_some(BrokenLink { from: *peer, to: *id }));
                }
            }
        }
        links
    }

    fn is_quorum(&self, is_included: impl Fn(BrokerId) -> bool) -> bool {
        self.voters.iter().filter(|voter| is_included(**voter)).count() > self.voters.len() / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::peer::link_direction::BrokenDirections;

    /// Lets the brokers from 0 exchange their reports, and returns those that serve. The first five are voters.
    fn serving_brokers(
        states: &[ServiceState],
        controller: u32,
        is_broken: impl Fn(u32, u32) -> bool,
    ) -> Vec<u32> {
        let ids = || (0..).take(states.len());
        let is_linked = |a: u32, b: u32| a == b || !is_broken(a.min(b), a.max(b));
        let graph = |local, reports: &[Arc<LinkReport>]| {
            let broker = |id: u32| ResponsiveBroker {
                state: states[id as usize],
                report: reports[id as usize].clone(),
            };
            LinkGraph {
                local: BrokerId(local),
                brokers: ids().map(BrokerId).collect(),
                voters: ids().take(5).map(BrokerId).collect(),
                responsive: ids()
                    .filter(|id| is_linked(local, *id))
                    .map(|id| (BrokerId(id), broker(id)))
                    .collect(),
            }
        };
        let report = |id, majority| {
            let unlinked = ids().filter(|peer| !is_linked(id, *peer));
            let broken_links = unlinked.map(|peer| (BrokerId(peer), BrokenDirections::BOTH)).collect();
            Arc::new(LinkReport {
                is_controller: id == controller,
                broken_links,
                majority,
                ..LinkReport::default()
            })
        };
        let first: Vec<_> = ids().map(|id| report(id, None)).collect();
        let second: Vec<_> = ids().map(|id| report(id, graph(id, &first).find_local_majority())).collect();
        let position = |id| graph(id, &second).position(None);
        ids()
            .filter(|id| matches!(position(*id), NetworkPosition::Needed | NetworkPosition::Redundant))
            .collect()
    }

    #[test]
    fn exactly_a_largest_connected_majority_serves_in_every_network_of_five() {
        for links in 0..1 << 10 {
            let is_broken = |a: u32, b: u32| links >> (b * (b - 1) / 2 + a) & 1 == 1;
            let is_connected =
                |set: &Vec<u32>| set.iter().all(|a| set.iter().all(|b| a >= b || !is_broken(*a, *b)));
            let sets = (0..32).map(|bits| (0..5).filter(|id| bits >> id & 1 == 1).collect());
            let largest = sets.filter(is_connected).map(|set| set.len()).max().unwrap();
            for controller in (0..5).filter(|_| largest >= 3) {
                let serving = serving_brokers(&[ServiceState::Serving; 5], controller, is_broken);
                assert!(
                    is_connected(&serving) && serving.len() == largest,
                    "{links:b} {controller}: {serving:?}"
                );
            }
        }
    }

    #[test]
    fn end_that_withdraws_is_the_withdrawn_the_slow_the_follower_or_the_higher_one() {
        use ServiceState::{Demoted, Serving};
        let withdrawn = ServiceState::Withdrawn(WithdrawalCause::BrokenLink);
        for (first, second, controller, remaining) in [
            (withdrawn, Demoted, 0, 1),
            (Demoted, Serving, 0, 1),
            (Serving, Serving, 1, 1),
            (Serving, Serving, 2, 0),
        ] {
            assert_eq!(
                serving_brokers(&[first, second, Serving], controller, |a, b| (a, b) == (0, 1)),
                [remaining, 2]
            );
        }
    }

    #[test]
    fn brokers_keep_serving_if_no_majority_can_exist_without_them() {
        assert_eq!(serving_brokers(&[ServiceState::Serving; 2], 0, |_, _| true), [0, 1]);
        let ring = serving_brokers(&[ServiceState::Serving; 5], 0, |a, b| matches!(b - a, 2 | 3));
        assert_eq!(ring, [0, 1, 2, 3, 4]);
    }

    #[test]
    fn one_zone_withdraws_if_two_of_three_lose_their_link() {
        let serving = serving_brokers(&[ServiceState::Serving; 99], 1, |a, b| a % 3 + b % 3 == 1);
        assert_eq!(serving, Vec::from_iter((0..99).filter(|id| id % 3 != 0)));
    }
}
