//! **ISR lag is bounded:** a leader keeps a replica in the ISR only while its lag is within the limit.

use std::collections::BTreeMap;
use std::time::Duration;

use engine::runtime::ProbeEvent;
use raft_store::{GroupReplica, LogPosition, WalEvent};

use super::logs::{Log, Logs};
use super::{Invariant, Sighting};

/// `replica.lag_max_ms` of the simulated brokers.
pub const LAG_MAX: Duration = Duration::from_millis(2_000);
/// Tolerance for the interval at which a leader checks its followers' lag, and for messages in flight.
const SLACK: Duration = Duration::from_millis(2_000);

#[derive(Debug, Default)]
pub(super) struct InSyncNear {
    /// For each leader, its term and the time at which it first reported the ISR in that term.
    since: BTreeMap<GroupReplica, (u64, Duration)>,
    /// When each replica was deleted. Its leader only notices once the replica fails to accept a new entry.
    deleted: BTreeMap<GroupReplica, Duration>,
    /// When each replica last started. A replica that starts from an old copy of its disk is missing entries,
    /// which its leader detects like any other lag.
    started: BTreeMap<GroupReplica, Duration>,
}

impl Invariant for InSyncNear {
    fn see(&mut self, logs: &Logs, seen: &Sighting<'_>) -> Result<(), String> {
        if let ProbeEvent::Wal(WalEvent::Deleted { of }) = seen.event {
            self.deleted.insert(*of, seen.at);
        }
        if let ProbeEvent::Wal(WalEvent::Recovered { of, .. }) = seen.event {
            self.started.insert(*of, seen.at);
        }
        let ProbeEvent::InSync { of, term, replicas } = seen.event else { return Ok(()) };
        let since = self.since.entry(*of).or_insert((*term, seen.at));
        if since.0 != *term {
            *since = (*term, seen.at);
        }
        // A new leader keeps the previous leader's ISR for a while.
        let patience = LAG_MAX + SLACK;
        let Some(leader) = logs.log(*of).filter(|_| seen.at >= since.1 + patience) else { return Ok(()) };
        let Some((old, appended)) = entry_before(leader, seen.at - patience) else { return Ok(()) };
        for replica in replicas.iter().filter(|replica| **replica != of.replica) {
            let other = GroupReplica { group: of.group, replica: *replica };
            let unnoticed = self.deleted.get(&other).is_some_and(|at| appended <= *at)
                || self.started.get(&other).is_some_and(|at| appended <= *at && seen.at < *at + patience);
            if !unnoticed && !logs.log(other).is_some_and(|log| log.holds(old)) {
                return Err(format!(
                    "{of} keeps replica {replica} in the ISR, although it has been missing entry {old} for \
                     too long"
                ));
            }
        }
        Ok(())
    }
}

/// Returns the newest entry still in the leader's log that was appended at or before `time`, and its append
/// time.
fn entry_before(leader: &Log, at: Duration) -> Option<(LogPosition, Duration)> {
    let (index, slot) = leader.memory.iter().rev().find(|(_, slot)| slot.at <= at)?;
    Some((LogPosition { term: slot.term, index: *index }, slot.at))
}

#[cfg(test)]
mod tests {
    use super::super::story::{Story, recovered};
    use super::*;

    #[test]
    fn a_replica_that_lags_for_long_is_found() {
        let mut story = Story::of(InSyncNear::default());
        let told = || ProbeEvent::InSync { of: Story::replica(1), term: 1, replicas: [1, 2].into() };
        story.holds(1, told());
        story.holds(1, Story::appended(1, (1, 1), 7));
        story.wait(Duration::from_secs(3));
        story.holds(1, told());
        story.wait(Duration::from_secs(2));
        story.breaks(1, told(), "missing entry 1.1 for too long");
        story.holds(2, Story::appended(2, (1, 1), 7));
        story.holds(2, Story::durable(2, (1, 1), 7));
        story.holds(1, told());
    }

    #[test]
    fn a_replica_that_lost_entries_is_noticed_as_soon_as_one_that_lags() {
        let mut story = Story::of(InSyncNear::default());
        let told = || ProbeEvent::InSync { of: Story::replica(1), term: 1, replicas: [1, 2].into() };
        story.holds(1, told());
        story.holds(1, Story::appended(1, (1, 1), 7));
        story.wait(Duration::from_secs(5));
        story.holds(2, recovered(2, None, &[]));
        story.wait(Duration::from_secs(3));
        story.holds(1, told());
        story.wait(Duration::from_secs(2));
        story.breaks(1, told(), "missing entry 1.1 for too long");
    }

    #[test]
    fn what_its_own_files_hold_counts_though_its_log_is_empty_after_a_restart() {
        let mut story = Story::of(InSyncNear::default());
        let told = || ProbeEvent::InSync { of: Story::replica(1), term: 1, replicas: [1, 2].into() };
        story.holds(1, told());
        story.holds(1, Story::appended(1, (1, 1), 7));
        let mut found = recovered(2, None, &[]);
        if let ProbeEvent::Wal(WalEvent::Recovered { applied, .. }) = &mut found {
            *applied = Some(LogPosition { term: 1, index: 1 });
        }
        story.holds(2, found);
        story.wait(Duration::from_secs(5));
        story.holds(1, told());
    }

    #[test]
    fn a_deleted_replica_may_be_counted_until_an_entry_finds_it_gone() {
        let mut story = Story::of(InSyncNear::default());
        let told = || ProbeEvent::InSync { of: Story::replica(1), term: 1, replicas: [1, 2].into() };
        story.holds(1, told());
        story.holds(1, Story::appended(1, (1, 1), 7));
        story.holds(2, Story::appended(2, (1, 1), 7));
        story.holds(2, Story::durable(2, (1, 1), 7));
        story.wait(Duration::from_secs(5));
        story.holds(2, ProbeEvent::Wal(WalEvent::Deleted { of: Story::replica(2) }));
        story.wait(Duration::from_secs(10));
        story.holds(1, told());
        story.holds(1, Story::appended(1, (1, 2), 7));
        story.wait(Duration::from_secs(3));
        story.holds(1, told());
        story.wait(Duration::from_secs(2));
        story.breaks(1, told(), "missing entry 1.2 for too long");
    }
}
