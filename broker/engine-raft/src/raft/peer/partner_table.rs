//! The partners of this broker: the peers whose failure it must detect quickly, because a local Raft group
//! depends on them.

use std::collections::{BTreeMap, BTreeSet};

use wire::ids::{BrokerId, RaftGroupId};

use crate::raft::running_group::GroupElectionView;

/// The partners of each local Raft group.
#[derive(Default)]
pub(crate) struct PartnerTable {
    by_group: BTreeMap<RaftGroupId, BTreeSet<BrokerId>>,
    /// The number of groups in which each broker is a partner.
    group_counts: BTreeMap<BrokerId, usize>,
}

impl PartnerTable {
    /// Replaces the partners of a group.
    pub(crate) fn set(&mut self, group: RaftGroupId, partners: BTreeSet<BrokerId>) {
        for broker in &partners {
            *self.group_counts.entry(*broker).or_default() += 1;
        }
        let previous = if partners.is_empty() {
            self.by_group.remove(&group)
        } else {
            self.by_group.insert(group, partners)
        };
        for broker in previous.into_iter().flatten() {
            self.group_counts.entry(broker).and_modify(|count| *count -= 1);
        }
    }

    /// Returns true if the broker is a partner in any group.
    pub(crate) fn contains(&self, broker: BrokerId) -> bool {
        self.group_counts.get(&broker).is_some_and(|count| *count > 0)
    }
}

/// Returns the brokers that a group depends on. In a partition these are all members. Every broker is a member
/// of the metadata group, so there only the leader, which fences dead brokers, depends on all of them. A voter
/// depends on the other voters. A learner depends on the leader, and on the voters while it has no live leader.
pub(crate) fn group_partners(
    group: RaftGroupId,
    view: &GroupElectionView,
    is_alive: impl Fn(BrokerId) -> bool,
) -> BTreeSet<BrokerId> {
    if group != RaftGroupId::METADATA || view.is_leader {
        return view.members.iter().map(|(_, broker, _)| *broker).collect();
    }
    let leader = view.leader.map(|(_, broker)| broker);
    let is_voter = view.voters().any(|(replica, _)| replica == view.replica_id);
    let needs_voters = is_voter || !leader.is_some_and(is_alive);
    view.voters().filter(|_| needs_voters).map(|(_, broker)| broker).chain(leader).collect()
}

#[cfg(test)]
mod tests {
    use wire::ids::ReplicaId;

    use super::*;

    /// Returns the view of one of 100 members, of which 1 to 5 are voters and 1 is the leader.
    fn view(local: u32) -> GroupElectionView {
        GroupElectionView {
            replica_id: ReplicaId(local.into()),
            term: 1,
            leader: Some((ReplicaId(1), BrokerId(1))),
            is_leader: local == 1,
            transfer_stuck: false,
            members: (1..=100_u32).map(|id| (ReplicaId(id.into()), BrokerId(id), id <= 5)).collect(),
            fatal: None,
        }
    }

    #[test]
    fn only_the_metadata_leader_depends_on_every_broker() {
        let count = |local, is_alive| group_partners(RaftGroupId::METADATA, &view(local), |_| is_alive).len();
        assert_eq!([count(1, true), count(2, true), count(50, true), count(50, false)], [100, 5, 1, 5]);
        assert_eq!(group_partners(RaftGroupId(7), &view(50), |_| true).len(), 100);
    }

    #[test]
    fn broker_is_a_partner_until_its_last_group_is_gone() {
        let mut table = PartnerTable::default();
        for group in [1, 2, 2] {
            table.set(RaftGroupId(group), BTreeSet::from([BrokerId(9)]));
        }
        table.set(RaftGroupId(1), BTreeSet::new());
        assert!(table.contains(BrokerId(9)));
        table.set(RaftGroupId(2), BTreeSet::from([BrokerId(8)]));
        assert!(!table.contains(BrokerId(9)) && table.contains(BrokerId(8)));
    }
}
