//! Selects the voters of the metadata group, so that it survives as many failures as possible, and the loss of a zone.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use mutant::Mutant;

use super::observed_state::{ObservedClusterState, is_current};
use crate::metadata::image::{MetadataGroupMember, MetadataImage};
use crate::metadata::placement::zone_spread::{ZoneSpread, zone_of};
use crate::raft::PeerLiveness;

/// Maximum number of entries by which a learner may lag to be promoted to voter.
const MAX_PROMOTION_LAG: u64 = 100;
/// An even voter count is only reduced above this number. Two voters tolerate no more failures than one, but
/// they store every change on two disks.
const MIN_RETAINED_VOTERS: usize = 2;
/// The number of voters in a cluster with at least this many brokers. Five voters tolerate two failures.
const LARGE_CLUSTER_VOTERS: usize = 5;
const SMALL_CLUSTER_VOTERS: usize = 3;

/// Returns the target number of voters, which is at least the configured number. A large cluster gets five, unless only
/// three can survive the loss of a zone.
pub(super) fn target_voter_count(configured: u32, image: &MetadataImage) -> usize {
    let (configured, brokers) = (configured as usize, ZoneSpread::of_cluster(image));
    if brokers.broker_count() < LARGE_CLUSTER_VOTERS {
        return configured;
    }
    let counts = [LARGE_CLUSTER_VOTERS, SMALL_CLUSTER_VOTERS].map(|count| count.max(configured));
    counts.into_iter().find(|count| brokers.can_spread_majority(*count)).unwrap_or(counts[0])
}

/// Returns the replica IDs of the next voters. It replaces voters that lost their disk or have been dead for long,
/// removes decommissioned ones, reaches the target odd count, and otherwise spreads the voters over the zones.
pub(super) fn select_voters(view: &ObservedClusterState<'_>) -> BTreeSet<u64> {
    let mut selection = VoterSelection::new(view);
    selection.replace_failed_voters();
    selection.remove_leaving_voters();
    selection.reach_odd_count();
    if selection.voters == view.image.metadata_voters {
        selection.spread_over_zones();
    }
    selection.voters.iter().map(|voter| voter.replica.0).collect()
}

struct VoterSelection<'a> {
    view: &'a ObservedClusterState<'a>,
    voters: Vec<MetadataGroupMember>,
    /// The learners that can be promoted.
    ready: Vec<MetadataGroupMember>,
}

impl<'a> VoterSelection<'a> {
    fn new(view: &'a ObservedClusterState<'a>) -> Self {
        let image = view.image;
        let is_ready = |member: &MetadataGroupMember| {
            image.broker(member.broker).is_some_and(|broker| broker.is_eligible())
                && is_in_sync(view, *member)
        };
        let ready = image.metadata_learners.iter().copied().filter(is_ready).collect();
        Self { view, voters: image.metadata_voters.clone(), ready }
    }

    /// A voter is only removed if a learner can replace it, because fewer voters tolerate fewer failures. If it returns,
    /// it becomes a learner and can replace the next voter that fails.
    fn replace_failed_voters(&mut self) {
        let (view, image) = (self.view, self.view.image);
        let (current, lost): (Vec<_>, Vec<_>) =
            self.voters.iter().partition(|voter| is_current(image, **voter));
        let is_dead =
            |voter: &MetadataGroupMember| view.long_dead.contains(&voter.broker) && voter.broker != view.me;
        for failed in lost.into_iter().chain(current.into_iter().filter(is_dead)).take(self.ready.len()) {
            self.remove(failed);
            self.promote_learner();
        }
    }

    /// A voter that is being decommissioned is removed even without a replacement, provided that the remaining voters
    /// keep a quorum.
    fn remove_leaving_voters(&mut self) {
        let view = self.view;
        for leaving in self.voters.clone().into_iter().filter(|voter| view.image.is_leaving(voter.broker)) {
            if leaving.broker == view.me {
                // The leader does not remove itself. The next leader does, so make sure that there is another
                // voter to become leader.
                if self.voters.len() == 1 {
                    self.promote_learner();
                }
            } else if !self.ready.is_empty() || self.has_quorum_without(leaving) {
                self.remove(leaving);
                self.promote_learner();
            }
        }
    }

    fn reach_odd_count(&mut self) {
        let max_voters = self.view.target_voters.min(self.voters.len() + self.ready.len());
        let odd_count = if max_voters.is_multiple_of(2) { max_voters.saturating_sub(1) } else { max_voters };
        (self.voters.len()..odd_count).for_each(|_| self.promote_learner());
        // An even number of voters tolerates no more failures than one fewer.
        if self.voters.len() > MIN_RETAINED_VOTERS && self.voters.len().is_multiple_of(2) {
            self.remove_least_useful();
        }
    }

    /// Moves one vote to a zone that has at least two fewer, or drops the votes that one zone would always dominate.
    fn spread_over_zones(&mut self) {
        let image = self.view.image;
        // An initial voter has no known zone until it has registered.
        let stays = |voter: &MetadataGroupMember| {
            is_in_sync(self.view, *voter)
                && image.broker(voter.broker).is_some()
                && !image.is_leaving(voter.broker)
        };
        if !self.voters.iter().all(stays) {
            return;
        }
        let (brokers, target) = (ZoneSpread::of_cluster(image), self.view.target_voters);
        if !brokers.can_spread_majority(self.voters.len()) && brokers.can_spread_majority(target) {
            (target..self.voters.len()).for_each(|_| self.remove_least_useful());
            return;
        }
        let most = self.voters.iter().map(|voter| self.voters_in_zone_of(*voter)).max();
        let fewest = self.ready.iter().map(|learner| self.voters_in_zone_of(*learner)).min();
        if most.zip(fewest).is_some_and(|(most, fewest)| most > fewest + 1) {
            self.remove_least_useful();
            self.promote_learner();
        }
    }

    /// Promotes a learner from the zone with the fewest voters, if any is ready.
    fn promote_learner(&mut self) {
        let best = self.ready.iter().copied().max_by_key(|learner| Reverse(self.voters_in_zone_of(*learner)));
        self.ready.retain(|learner| Some(*learner) != best);
        self.voters.extend(best);
    }

    fn remove_least_useful(&mut self) {
        let view = self.view;
        let usefulness = |voter: &MetadataGroupMember| {
            (
                voter.broker == view.me,
                is_alive(view, *voter),
                Reverse(self.voters_in_zone_of(*voter).max(1)),
                view.matched.get(&voter.replica).copied(),
                Reverse(voter.replica),
            )
        };
        if let Some(least_useful) = self.voters.iter().copied().min_by_key(usefulness) {
            self.remove(least_useful);
        }
    }

    fn remove(&mut self, removed: MetadataGroupMember) {
        self.voters.retain(|voter| *voter != removed);
    }

    /// Returns 0 for a member without a zone.
    fn voters_in_zone_of(&self, member: MetadataGroupMember) -> usize {
        let image = self.view.image;
        let zone = zone_of(image, member.broker).filter(|_| !mutant::is_active(Mutant::VotersIgnoreZones));
        self.voters.iter().filter(|voter| zone.is_some() && zone_of(image, voter.broker) == zone).count()
    }

    fn has_quorum_without(&self, leaving: MetadataGroupMember) -> bool {
        let others = self.voters.iter().filter(|voter| **voter != leaving);
        2 * others.clone().filter(|voter| is_alive(self.view, **voter)).count() > others.count()
    }
}

/// Requires a known match index. In a short log, a member that has replicated nothing would otherwise seem to be caught up.
fn is_in_sync(view: &ObservedClusterState<'_>, member: MetadataGroupMember) -> bool {
    let matched = view.matched.get(&member.replica);
    let is_within_lag =
        matched.is_some_and(|matched| matched.saturating_add(MAX_PROMOTION_LAG) >= view.last_index);
    is_alive(view, member) && is_current(view.image, member) && (is_within_lag || member.broker == view.me)
}

fn is_alive(view: &ObservedClusterState<'_>, member: MetadataGroupMember) -> bool {
    member.broker == view.me || matches!(view.peers.get(&member.broker), Some((PeerLiveness::Alive, _)))
}

#[cfg(test)]
mod tests {
    use wire::ids::BrokerId;

    use super::super::reconcile::tests::{healthy_view, set_members};
    use super::*;
    use crate::metadata::state::test_fixture::MetadataFixture;

    /// Returns the brokers that vote once the selection no longer changes. `zones` has one letter per broker.
    fn settle(zones: &str, configured: u32, mut voters: Vec<u32>, long_dead: &[u32]) -> Vec<u32> {
        let mut state = MetadataFixture::with_zones(zones).state;
        for _ in 0..=zones.len() {
            let learners = Vec::from_iter((1..).take(zones.len()).filter(|id| !voters.contains(id)));
            set_members(&mut state, &voters, &learners);
            let mut view = healthy_view(state.image());
            view.target_voters = target_voter_count(configured, state.image());
            view.long_dead = long_dead.iter().copied().map(BrokerId).collect();
            view.peers.retain(|broker, _| !long_dead.contains(&broker.0));
            let next =
                Vec::from_iter(select_voters(&view).iter().map(|id| u32::try_from(id / 1000).unwrap()));
            if std::mem::replace(&mut voters, next) == voters {
                return voters;
            }
        }
        panic!("the voters of {zones} keep changing");
    }

    #[test]
    fn voters_survive_the_loss_of_any_of_three_zones_in_every_layout() {
        for size in 3..=7 {
            let letter =
                |layout: u32, broker: u32| ['a', 'b', 'c'][(layout / 3_u32.pow(broker) % 3) as usize];
            let layouts =
                (0..3_u32.pow(size)).map(|layout| String::from_iter((0..size).map(|id| letter(layout, id))));
            for zones in
                layouts.filter(|zones| zones.starts_with('a') && zones.contains('b') && zones.contains('c'))
            {
                for initial in [1, 3, 5].into_iter().filter(|count| *count <= size) {
                    let voters = settle(&zones, 3, (1..=initial).collect(), &[]);
                    for zone in *b"abc" {
                        let lost = voters.iter().filter(|id| zones.as_bytes()[**id as usize - 1] == zone);
                        assert!(2 * lost.count() < voters.len(), "{zones} from {initial} voters: {voters:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn large_cluster_has_five_voters_unless_one_zone_would_dominate_them() {
        for (zones, configured, count) in [
            ("aabbc", 3, 5),
            ("aaabc", 3, 3),
            ("aaabc", 5, 5),
            ("aaaaa", 3, 5),
            ("aaabb", 3, 5),
            ("-----", 3, 5),
        ] {
            assert_eq!(settle(zones, configured, (1..=5).collect(), &[]).len(), count, "{zones}");
        }
    }

    #[test]
    fn failed_voter_is_replaced_from_its_own_zone_if_possible_and_returns_otherwise() {
        assert_eq!(settle("abcbac", 3, vec![1, 2, 3, 5, 6], &[2]), [1, 3, 4, 5, 6]);
        assert_eq!(settle("abca", 3, vec![1, 2, 3], &[2]), [1, 3, 4]);
        assert_eq!(settle("abca", 3, vec![1, 3, 4], &[]), [1, 2, 3]);
    }

    #[test]
    fn voters_are_not_reduced_to_those_of_lost_disks() {
        let mut state = MetadataFixture::with_zones("aaabc").state;
        let member = |(replica, broker)| MetadataGroupMember {
            replica: wire::ids::ReplicaId(replica),
            broker: BrokerId(broker),
        };
        state.set_membership(
            [(1000, 1), (2000, 2), (3000, 3), (4, 4), (5, 5)].map(member).to_vec(),
            Vec::new(),
        );
        let view = ObservedClusterState { target_voters: 3, ..healthy_view(state.image()) };
        assert_eq!(select_voters(&view).len(), 5);
    }

    #[test]
    fn initial_voters_are_not_reduced_before_all_have_registered() {
        let mut state = MetadataFixture::with_zones("---").state;
        set_members(&mut state, &[1, 2, 3, 4, 5], &[]);
        let mut view = ObservedClusterState { target_voters: 3, ..healthy_view(state.image()) };
        let alive = view.peers[&BrokerId(2)];
        view.peers.extend([(BrokerId(4), alive), (BrokerId(5), alive)]);
        assert_eq!(select_voters(&view).len(), 5);
    }

    #[test]
    fn voters_stay_if_no_other_choice_is_better() {
        for zones in ["----", "aaaa", "abcd", "aabb"] {
            assert_eq!(settle(zones, 3, vec![1, 2, 3], &[]), [1, 2, 3], "{zones}");
        }
    }
}
