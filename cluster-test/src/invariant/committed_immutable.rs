//! **Committed entries are immutable:** two replicas never have different committed entries at the same
//! index, and only a purge may remove a committed entry.

use engine::runtime::InternalBrokerEvent;
use raft_store::{GroupReplicaId, LogPosition, WalEvent};

use super::ObservedEvent;
use super::log_model::ClusterRaftLogModel;

pub(super) fn check(logs: &ClusterRaftLogModel, observed: &ObservedEvent<'_>) -> Result<(), String> {
    match observed.event {
        InternalBrokerEvent::Wal(WalEvent::Committed { owner: replica, upto: up_to }) => {
            check_commit(logs, *replica, *up_to)
        }
        InternalBrokerEvent::Wal(WalEvent::Truncated { owner: replica, from }) => {
            check_truncation(logs, *replica, *from)
        }
        _ => Ok(()),
    }
}

fn check_commit(
    logs: &ClusterRaftLogModel,
    replica: GroupReplicaId,
    up_to: LogPosition,
) -> Result<(), String> {
    let Some(log) = logs.log(replica) else { return Ok(()) };
    if log.memory.get(&up_to.index).is_some_and(|entry| entry.term != up_to.term) {
        return Err(format!(
            "{replica} marked {up_to} as committed, but has a different entry at that index"
        ));
    }
    let Some(group) = logs.groups.get(&replica.group) else { return Ok(()) };
    let newly_committed = log.committed.map_or(0, |committed| committed.index)..=up_to.index;
    if newly_committed.is_empty() {
        return Ok(());
    }
    for (index, entry) in log.memory.range(newly_committed) {
        let Some(committed) = group.committed.get(index).filter(|committed| committed.term != entry.term)
        else {
            continue;
        };
        return Err(format!(
            "{replica} committed entry {}.{index}, but another replica committed {}.{index}",
            entry.term, committed.term
        ));
    }
    Ok(())
}

fn check_truncation(logs: &ClusterRaftLogModel, replica: GroupReplicaId, from: u64) -> Result<(), String> {
    let (Some(log), Some(group)) = (logs.log(replica), logs.groups.get(&replica.group)) else {
        return Ok(());
    };
    let removed = log.memory.range(from..).find(|(index, entry)| {
        group.committed.get(index).is_some_and(|committed| committed.term == entry.term)
    });
    match removed {
        None => Ok(()),
        Some((index, entry)) => Err(format!("{replica} truncated committed entry {}.{index}", entry.term)),
    }
}

#[cfg(test)]
mod tests {
    use super::super::scenario::InvariantFixture;
    use super::*;

    #[test]
    fn conflicting_commits_at_same_index_are_detected() {
        let mut scenario = InvariantFixture::new(check);
        scenario.assert_ok(1, InvariantFixture::appended(1, (1, 1), 7));
        scenario.assert_ok(1, InvariantFixture::committed(1, (1, 1)));
        scenario.assert_ok(2, InvariantFixture::appended(2, (2, 1), 8));
        scenario.assert_violation(
            2,
            InvariantFixture::committed(2, (2, 1)),
            "committed entry 2.1, but another replica committed 1.1",
        );
    }

    #[test]
    fn truncating_committed_entry_is_detected() {
        let mut scenario = InvariantFixture::new(check);
        scenario.assert_ok(1, InvariantFixture::appended(1, (1, 1), 7));
        scenario.assert_ok(1, InvariantFixture::appended(1, (1, 2), 8));
        scenario.assert_ok(1, InvariantFixture::committed(1, (1, 1)));
        let truncated = |from| {
            InternalBrokerEvent::Wal(WalEvent::Truncated { owner: InvariantFixture::replica(1), from })
        };
        scenario.assert_ok(1, truncated(2));
        scenario.assert_violation(1, truncated(1), "truncated committed entry 1.1");
    }

    #[test]
    fn commit_that_conflicts_with_local_log_is_detected() {
        let mut scenario = InvariantFixture::new(check);
        scenario.assert_ok(1, InvariantFixture::appended(1, (1, 1), 7));
        scenario.assert_violation(
            1,
            InvariantFixture::committed(1, (2, 1)),
            "has a different entry at that index",
        );
    }
}
