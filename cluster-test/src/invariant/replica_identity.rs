//! **Replica identity:** a replica ID is never reused, and a replica is never deleted while it is a voter
//! (I4, I11).

use engine::runtime::InternalBrokerEvent;
use raft_store::{GroupReplicaId, WalEvent};

use super::ObservedEvent;
use super::log_model::ClusterRaftLogModel;

pub(super) fn check(logs: &ClusterRaftLogModel, observed: &ObservedEvent<'_>) -> Result<(), String> {
    match observed.event {
        // Skip corrupted disks: there, the record of a replica's creation can be mistaken for a write torn by
        // a power failure.
        InternalBrokerEvent::Wal(WalEvent::Created { owner: replica }) if observed.disk_intact => {
            match logs.log(*replica) {
                None => Ok(()),
                Some(log) => Err(format!("the ID of {replica} was already used on broker {}", log.broker)),
            }
        }
        InternalBrokerEvent::Wal(WalEvent::Deleted { owner: replica }) if is_voter(logs, *replica) => {
            Err(format!("{replica} was deleted while it is a voter"))
        }
        _ => Ok(()),
    }
}

/// Returns true if the replica is a voter in the group's last committed membership, its log is not
/// corrupted, and its topic exists.
fn is_voter(logs: &ClusterRaftLogModel, replica: GroupReplicaId) -> bool {
    let (Some(log), Some(group)) = (logs.log(replica), logs.groups.get(&replica.group)) else { return false };
    let is_committed =
        |(index, term): &(u64, u64)| group.committed.get(index).is_some_and(|entry| entry.term == *term);
    let last = group.memberships.iter().rev().find(|(position, _)| is_committed(position));
    let is_member = last.is_some_and(|(_, voters)| voters.iter().any(|set| set.contains(&replica.replica)));
    is_member && !log.damaged && !logs.deleted_groups.contains(&replica.group)
}

#[cfg(test)]
mod tests {
    use super::super::scenario::InvariantFixture;
    use super::*;

    #[test]
    fn reused_replica_id_is_detected() {
        let mut scenario = InvariantFixture::new(check);
        let created = |replica| {
            InternalBrokerEvent::Wal(WalEvent::Created { owner: InvariantFixture::replica(replica) })
        };
        scenario.assert_ok(1, created(1));
        scenario.assert_ok(2, created(2));
        scenario.wipe_disk(1);
        scenario.assert_violation(1, created(1), "was already used on broker 1");
    }

    #[test]
    fn deleting_voter_is_detected() {
        let mut scenario = InvariantFixture::new(check);
        let deleted = |replica| {
            InternalBrokerEvent::Wal(WalEvent::Deleted { owner: InvariantFixture::replica(replica) })
        };
        scenario.assert_ok(1, InvariantFixture::membership_appended(1, (1, 1), &[1, 2]));
        scenario.assert_ok(1, InvariantFixture::committed(1, (1, 1)));
        scenario.assert_ok(3, InvariantFixture::appended(3, (1, 1), 1));
        scenario.assert_ok(3, deleted(3));
        scenario.assert_ok(2, InvariantFixture::appended(2, (1, 1), 1));
        scenario.assert_violation(2, deleted(2), "was deleted while it is a voter");
    }
}
