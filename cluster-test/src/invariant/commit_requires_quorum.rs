//! **Quorum commit:** an entry is committed only once a majority of the voters has it on disk (I1).

use engine::runtime::InternalBrokerEvent;
use raft_store::{GroupReplicaId, LogPosition, WalEvent};

use super::ObservedEvent;
use super::log_model::{ClusterRaftLogModel, JointVoterSets, RaftGroupCommittedLog, ReplicaLogModel};

pub(super) fn check(logs: &ClusterRaftLogModel, observed: &ObservedEvent<'_>) -> Result<(), String> {
    let InternalBrokerEvent::Wal(WalEvent::Committed { owner: replica, upto: up_to }) = observed.event else {
        return Ok(());
    };
    let (Some(log), Some(group)) = (logs.log(*replica), logs.groups.get(&replica.group)) else {
        return Ok(());
    };
    let already_committed = group.committed.last_key_value().is_some_and(|(index, _)| *index >= up_to.index);
    // Memberships are recorded when they are appended. Without one, the quorum cannot be checked.
    let mut memberships = candidate_memberships(group, log, up_to.index).peekable();
    if already_committed || memberships.peek().is_none() {
        return Ok(());
    }
    if memberships.any(|voters| has_quorum(logs, replica.group, voters, *up_to)) {
        return Ok(());
    }
    let durable_replicas: Vec<u64> = durable_replicas(logs, replica.group, *up_to).collect();
    Err(format!(
        "{replica} marked {up_to} as committed, but only replicas {durable_replicas:?} have it on disk"
    ))
}

/// Returns the memberships that the leader may have used to commit `index`: the last one at or before it, and
/// all later ones.
fn candidate_memberships<'a>(
    group: &'a RaftGroupCommittedLog,
    log: &'a ReplicaLogModel,
    index: u64,
) -> impl Iterator<Item = &'a JointVoterSets> {
    let voters_if_in_log = |((index, term), voters): (&(u64, u64), &'a JointVoterSets)| {
        // `contains` accepts a purged entry of any term, so also exclude entries that were replaced by a
        // committed one.
        let was_replaced = group.committed.get(index).is_some_and(|entry| entry.term != *term);
        (!was_replaced && log.contains(LogPosition { term: *term, index: *index })).then_some(voters)
    };
    let before = group.memberships.range(..=(index, u64::MAX)).rev().find_map(voters_if_in_log);
    let after = group.memberships.range((index, u64::MAX)..).filter_map(voters_if_in_log);
    before.into_iter().chain(after)
}

fn has_quorum(logs: &ClusterRaftLogModel, group: u64, voters: &JointVoterSets, up_to: LogPosition) -> bool {
    let durable_replicas: Vec<u64> = durable_replicas(logs, group, up_to).collect();
    voters
        .iter()
        .all(|set| set.iter().filter(|voter| durable_replicas.contains(voter)).count() > set.len() / 2)
}

fn durable_replicas(logs: &ClusterRaftLogModel, group: u64, up_to: LogPosition) -> impl Iterator<Item = u64> {
    let group_range = GroupReplicaId { group, replica: 0 }..=GroupReplicaId { group, replica: u64::MAX };
    logs.replicas
        .range(group_range)
        .filter(move |(_, log)| log.has_on_disk(up_to))
        .map(|(replica, _)| replica.replica)
}

#[cfg(test)]
mod tests {
    use super::super::scenario::InvariantFixture;
    use super::*;

    #[test]
    fn commit_durable_on_minority_is_detected() {
        let mut scenario = InvariantFixture::new(check);
        for replica in 1..=3 {
            let broker = u32::try_from(replica).unwrap();
            scenario.assert_ok(broker, InvariantFixture::membership_appended(replica, (1, 1), &[1, 2, 3]));
            scenario.assert_ok(broker, InvariantFixture::durable(replica, (1, 1), 1));
            scenario.assert_ok(broker, InvariantFixture::appended(replica, (1, 2), 7));
        }
        scenario.assert_ok(1, InvariantFixture::committed(1, (1, 1)));
        scenario.assert_ok(1, InvariantFixture::durable(1, (1, 2), 7));
        scenario.assert_violation(
            1,
            InvariantFixture::committed(1, (1, 2)),
            "only replicas [1] have it on disk",
        );
    }

    #[test]
    fn membership_proposed_by_deposed_leader_is_ignored() {
        let mut scenario = InvariantFixture::new(check);
        scenario.assert_ok(3, InvariantFixture::membership_appended(3, (1, 2), &[3, 4, 5]));
        for replica in 1..=2 {
            let broker = u32::try_from(replica).unwrap();
            scenario.assert_ok(broker, InvariantFixture::membership_appended(replica, (1, 1), &[1, 2, 3]));
            for index in 2..=3 {
                scenario.assert_ok(broker, InvariantFixture::appended(replica, (2, index), 7));
                scenario.assert_ok(broker, InvariantFixture::durable(replica, (2, index), 7));
            }
        }
        scenario.assert_ok(1, InvariantFixture::committed(1, (2, 2)));
        let up_to = LogPosition { term: 2, index: 2 };
        scenario.assert_ok(
            1,
            InternalBrokerEvent::Wal(WalEvent::Purged { owner: InvariantFixture::replica(1), upto: up_to }),
        );
        scenario.assert_ok(1, InvariantFixture::committed(1, (2, 3)));
    }

    #[test]
    fn commit_durable_on_majority_is_allowed() {
        let mut scenario = InvariantFixture::new(check);
        for replica in 1..=2 {
            let broker = u32::try_from(replica).unwrap();
            scenario.assert_ok(broker, InvariantFixture::membership_appended(replica, (1, 1), &[1, 2, 3]));
            scenario.assert_ok(broker, InvariantFixture::durable(replica, (1, 1), 1));
        }
        scenario.assert_ok(3, InvariantFixture::membership_appended(3, (1, 1), &[1, 2, 3]));
        scenario.assert_ok(3, InvariantFixture::committed(3, (1, 1)));
    }
}
