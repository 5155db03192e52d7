//! **ISR lag is bounded:** a leader keeps a replica in the ISR only while its lag is within the limit.

use std::collections::BTreeMap;
use std::time::Duration;

use engine::runtime::InternalBrokerEvent;
use raft_store::{GroupReplicaId, LogPosition, WalEvent};

use super::log_model::{ClusterRaftLogModel, ReplicaLogModel};
use super::{Invariant, ObservedEvent};

/// `replica.lag_max_ms` of the simulated brokers.
pub const MAX_REPLICA_LAG: Duration = Duration::from_millis(2_000);
/// Tolerance for the interval at which a leader checks its followers' lag, and for messages in flight.
const LAG_TOLERANCE: Duration = Duration::from_millis(2_000);

#[derive(Debug, Default)]
pub(super) struct IsrLagBoundInvariant {
    /// For each leader, its term and the time at which it first reported the ISR in that term.
    leader_since: BTreeMap<GroupReplicaId, (u64, Duration)>,
    /// When each replica was deleted. Its leader only notices once the replica fails to accept a new entry.
    deleted_at: BTreeMap<GroupReplicaId, Duration>,
    /// When each replica last started. A replica that starts from an old copy of its disk is missing entries,
    /// which its leader detects like any other lag.
    started_at: BTreeMap<GroupReplicaId, Duration>,
}

impl Invariant for IsrLagBoundInvariant {
    fn check(&mut self, logs: &ClusterRaftLogModel, observed: &ObservedEvent<'_>) -> Result<(), String> {
        if let InternalBrokerEvent::Wal(WalEvent::Deleted { owner: replica }) = observed.event {
            self.deleted_at.insert(*replica, observed.time);
        }
        if let InternalBrokerEvent::Wal(WalEvent::Recovered { owner: replica, .. }) = observed.event {
            self.started_at.insert(*replica, observed.time);
        }
        let InternalBrokerEvent::InSync { replica: leader_id, term, replicas } = observed.event else {
            return Ok(());
        };
        let leader_since = self.leader_since.entry(*leader_id).or_insert((*term, observed.time));
        if leader_since.0 != *term {
            *leader_since = (*term, observed.time);
        }
        // A new leader keeps the previous leader's ISR for a while.
        let max_lag = MAX_REPLICA_LAG + LAG_TOLERANCE;
        let Some(leader) = logs.log(*leader_id).filter(|_| observed.time >= leader_since.1 + max_lag) else {
            return Ok(());
        };
        let Some((old_entry, appended_at)) = last_entry_at(leader, observed.time - max_lag) else {
            return Ok(());
        };
        for replica in replicas.iter().filter(|replica| **replica != leader_id.replica) {
            let follower = GroupReplicaId { group: leader_id.group, replica: *replica };
            let in_grace_period = self.deleted_at.get(&follower).is_some_and(|time| appended_at <= *time)
                || self
                    .started_at
                    .get(&follower)
                    .is_some_and(|time| appended_at <= *time && observed.time < *time + max_lag);
            if !in_grace_period && !logs.log(follower).is_some_and(|log| log.has_on_disk(old_entry)) {
                return Err(format!(
                    "{leader_id} keeps replica {replica} in the ISR, although it has been missing entry \
                     {old_entry} for too long"
                ));
            }
        }
        Ok(())
    }
}

/// Returns the newest entry still in the leader's log that was appended at or before `time`, and its append
/// time.
fn last_entry_at(leader: &ReplicaLogModel, time: Duration) -> Option<(LogPosition, Duration)> {
    let (index, entry) = leader.memory.iter().rev().find(|(_, entry)| entry.appended_at <= time)?;
    Some((LogPosition { term: entry.term, index: *index }, entry.appended_at))
}

#[cfg(test)]
mod tests {
    use super::super::scenario::{InvariantFixture, recovered};
    use super::*;

    #[test]
    fn lagging_replica_in_isr_is_detected() {
        let mut scenario = InvariantFixture::new(IsrLagBoundInvariant::default());
        let isr_event = || InternalBrokerEvent::InSync {
            replica: InvariantFixture::replica(1),
            term: 1,
            replicas: [1, 2].into(),
        };
        scenario.assert_ok(1, isr_event());
        scenario.assert_ok(1, InvariantFixture::appended(1, (1, 1), 7));
        scenario.advance_time(Duration::from_secs(3));
        scenario.assert_ok(1, isr_event());
        scenario.advance_time(Duration::from_secs(2));
        scenario.assert_violation(1, isr_event(), "missing entry 1.1 for too long");
        scenario.assert_ok(2, InvariantFixture::appended(2, (1, 1), 7));
        scenario.assert_ok(2, InvariantFixture::durable(2, (1, 1), 7));
        scenario.assert_ok(1, isr_event());
    }

    #[test]
    fn replica_that_lost_entries_gets_same_grace_period_as_lagging_one() {
        let mut scenario = InvariantFixture::new(IsrLagBoundInvariant::default());
        let isr_event = || InternalBrokerEvent::InSync {
            replica: InvariantFixture::replica(1),
            term: 1,
            replicas: [1, 2].into(),
        };
        scenario.assert_ok(1, isr_event());
        scenario.assert_ok(1, InvariantFixture::appended(1, (1, 1), 7));
        scenario.advance_time(Duration::from_secs(5));
        scenario.assert_ok(2, recovered(2, None, &[]));
        scenario.advance_time(Duration::from_secs(3));
        scenario.assert_ok(1, isr_event());
        scenario.advance_time(Duration::from_secs(2));
        scenario.assert_violation(1, isr_event(), "missing entry 1.1 for too long");
    }

    #[test]
    fn flushed_entries_count_even_if_log_is_empty_after_restart() {
        let mut scenario = InvariantFixture::new(IsrLagBoundInvariant::default());
        let isr_event = || InternalBrokerEvent::InSync {
            replica: InvariantFixture::replica(1),
            term: 1,
            replicas: [1, 2].into(),
        };
        scenario.assert_ok(1, isr_event());
        scenario.assert_ok(1, InvariantFixture::appended(1, (1, 1), 7));
        let mut event = recovered(2, None, &[]);
        if let InternalBrokerEvent::Wal(WalEvent::Recovered { applied, .. }) = &mut event {
            *applied = Some(LogPosition { term: 1, index: 1 });
        }
        scenario.assert_ok(2, event);
        scenario.advance_time(Duration::from_secs(5));
        scenario.assert_ok(1, isr_event());
    }

    #[test]
    fn deleted_replica_may_stay_in_isr_until_it_misses_an_entry() {
        let mut scenario = InvariantFixture::new(IsrLagBoundInvariant::default());
        let isr_event = || InternalBrokerEvent::InSync {
            replica: InvariantFixture::replica(1),
            term: 1,
            replicas: [1, 2].into(),
        };
        scenario.assert_ok(1, isr_event());
        scenario.assert_ok(1, InvariantFixture::appended(1, (1, 1), 7));
        scenario.assert_ok(2, InvariantFixture::appended(2, (1, 1), 7));
        scenario.assert_ok(2, InvariantFixture::durable(2, (1, 1), 7));
        scenario.advance_time(Duration::from_secs(5));
        scenario.assert_ok(
            2,
            InternalBrokerEvent::Wal(WalEvent::Deleted { owner: InvariantFixture::replica(2) }),
        );
        scenario.advance_time(Duration::from_secs(10));
        scenario.assert_ok(1, isr_event());
        scenario.assert_ok(1, InvariantFixture::appended(1, (1, 2), 7));
        scenario.advance_time(Duration::from_secs(3));
        scenario.assert_ok(1, isr_event());
        scenario.advance_time(Duration::from_secs(2));
        scenario.assert_violation(1, isr_event(), "missing entry 1.2 for too long");
    }
}
