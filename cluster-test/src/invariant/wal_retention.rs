//! **WAL retention:** entries are purged only up to the durably flushed position, and a WAL file is released
//! only when neither of the two retained checkpoints needs any entry in it (I7).

use engine::runtime::InternalBrokerEvent;
use raft_store::{GroupReplicaId, LogPosition, WalEvent};

use super::ObservedEvent;
use super::log_model::ClusterRaftLogModel;

pub(super) fn check(logs: &ClusterRaftLogModel, observed: &ObservedEvent<'_>) -> Result<(), String> {
    match observed.event {
        InternalBrokerEvent::Wal(WalEvent::Purged { owner: replica, upto: up_to }) => {
            check_purge(logs, *replica, *up_to)
        }
        InternalBrokerEvent::Wal(WalEvent::FileReleased { file }) => {
            check_file_release(logs, observed.broker, *file)
        }
        _ => Ok(()),
    }
}

fn check_purge(
    logs: &ClusterRaftLogModel,
    replica: GroupReplicaId,
    up_to: LogPosition,
) -> Result<(), String> {
    let flushed = logs.log(replica).and_then(|log| log.flushed);
    if flushed.is_some_and(|flushed| flushed.index >= up_to.index) {
        return Ok(());
    }
    Err(format!("{replica} purged its log up to {up_to}, but its files are only durable up to {flushed:?}"))
}

fn check_file_release(logs: &ClusterRaftLogModel, broker: u32, file: u64) -> Result<(), String> {
    let checkpoints = logs.brokers.get(&broker).map(|broker| &broker.checkpoints);
    let oldest =
        checkpoints.filter(|checkpoints| checkpoints.len() == 2).and_then(|checkpoints| checkpoints.front());
    for (replica, log) in logs.on_broker(broker).filter(|(_, log)| !log.damaged) {
        let first_needed =
            oldest.and_then(|purged| *purged.get(replica)?).map_or(0, |purged| purged.index + 1);
        let needed = log
            .disk
            .range(first_needed..)
            .find(|(index, durable)| durable.file == file && !log.is_being_truncated(**index));
        if let Some((index, durable)) = needed {
            return Err(format!(
                "WAL file {file} was released with entry {}.{index} of {replica}, which a retained \
                     checkpoint still needs",
                durable.entry.term
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::scenario::InvariantFixture;
    use super::*;

    fn scenario() -> InvariantFixture {
        let mut scenario = InvariantFixture::new(check);
        for index in 1..=3 {
            scenario.assert_ok(1, InvariantFixture::appended(1, (1, index), 7));
            scenario.assert_ok(1, InvariantFixture::durable(1, (1, index), 7));
        }
        scenario
    }

    fn purged(index: u64) -> InternalBrokerEvent {
        let up_to = LogPosition { term: 1, index };
        InternalBrokerEvent::Wal(WalEvent::Purged { owner: InvariantFixture::replica(1), upto: up_to })
    }

    fn released() -> InternalBrokerEvent {
        InternalBrokerEvent::Wal(WalEvent::FileReleased { file: InvariantFixture::WAL_FILE })
    }

    #[test]
    fn purge_beyond_flushed_position_is_detected() {
        let mut scenario = scenario();
        scenario.assert_ok(1, InvariantFixture::checkpoint(&[(1, (1, 2), None)]));
        scenario.assert_ok(1, purged(2));
        scenario.assert_violation(1, purged(3), "durable up to Some(LogPosition { term: 1, index: 2 })");
    }

    #[test]
    fn snapshot_found_at_startup_allows_purge() {
        let mut scenario = scenario();
        let up_to = LogPosition { term: 1, index: 3 };
        scenario.assert_violation(1, purged(3), "durable up to None");
        scenario.assert_ok(
            1,
            InternalBrokerEvent::SnapshotFound {
                replica: InvariantFixture::replica(1),
                last_included: up_to,
            },
        );
        scenario.assert_ok(1, purged(3));
    }

    #[test]
    fn replica_deleted_just_before_a_crash_needs_no_files() {
        let mut scenario = scenario();
        scenario.assert_ok(
            1,
            InternalBrokerEvent::Wal(WalEvent::Deleting { owner: InvariantFixture::replica(1) }),
        );
        scenario.assert_violation(1, released(), "was released with entry 1.1");
        scenario.assert_ok(1, InternalBrokerEvent::Wal(WalEvent::Opened));
        scenario.assert_ok(1, released());
    }

    #[test]
    fn releasing_file_needed_by_older_checkpoint_is_detected() {
        let mut scenario = scenario();
        scenario.assert_ok(1, InvariantFixture::checkpoint(&[(1, (1, 3), None)]));
        scenario.assert_ok(1, purged(3));
        scenario.assert_ok(1, InvariantFixture::checkpoint(&[(1, (1, 3), Some((1, 3)))]));
        scenario.assert_violation(1, released(), "was released with entry 1.1");
        scenario.assert_ok(1, InvariantFixture::checkpoint(&[(1, (1, 3), Some((1, 3)))]));
        scenario.assert_ok(1, released());
    }
}
