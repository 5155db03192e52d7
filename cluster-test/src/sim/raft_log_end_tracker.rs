//! Tracks the end of every Raft log, to detect trigger points that span more than one event.

use std::collections::BTreeMap;

use engine::runtime::InternalBrokerEvent;
use raft_store::{GroupReplicaId, LogPosition, WalEvent};

use super::fault_trigger_points::FaultTriggerPoint;

/// The state of the end of one replica's log.
#[derive(Debug, Default)]
struct ReplicaLogEndState {
    /// Index of the last entry.
    last_index: u64,
    truncation: Option<UnreplacedTruncation>,
}

/// A truncation whose removed entries have not yet been replaced by durable ones.
#[derive(Debug)]
struct UnreplacedTruncation {
    /// The highest index that was removed.
    last_index: u64,
    /// Position of the first entry appended after the truncation, if any.
    first_new_entry: Option<LogPosition>,
}

/// Tracks the log end of every replica, using constant space per replica.
#[derive(Debug, Default)]
pub(super) struct LogEndTracker(BTreeMap<GroupReplicaId, ReplicaLogEndState>);

impl LogEndTracker {
    /// Applies an event and returns the trigger point that it completes, if any.
    pub(super) fn observe(&mut self, event: &InternalBrokerEvent) -> Option<FaultTriggerPoint> {
        let InternalBrokerEvent::Wal(event) = event else { return None };
        match event {
            WalEvent::Recovered { owner: replica, entries, .. } => {
                let last_index = entries.iter().map(|entry| entry.position.index).max().unwrap_or(0);
                self.0.insert(*replica, ReplicaLogEndState { last_index, truncation: None });
                None
            }
            WalEvent::Appended { owner: replica, position, .. } => {
                let log_end = self.0.entry(*replica).or_default();
                log_end.last_index = position.index;
                if let Some(truncation) = log_end.truncation.as_mut() {
                    truncation.first_new_entry.get_or_insert(*position);
                }
                None
            }
            WalEvent::Truncated { owner: replica, from } => {
                let log_end = self.0.entry(*replica).or_default();
                // After consecutive truncations, the entries removed by the first one are still on disk.
                let last_index = log_end
                    .truncation
                    .as_ref()
                    .map_or(log_end.last_index, |truncation| truncation.last_index.max(log_end.last_index));
                *log_end = ReplicaLogEndState {
                    last_index: from.saturating_sub(1),
                    truncation: Some(UnreplacedTruncation { last_index, first_new_entry: None }),
                };
                None
            }
            WalEvent::EntryDurable { owner: replica, position, .. } => {
                let log_end = self.0.get_mut(replica)?;
                let truncation =
                    log_end.truncation.take_if(|truncation| truncation.first_new_entry == Some(*position))?;
                Some(if log_end.last_index < truncation.last_index {
                    FaultTriggerPoint::Shortened
                } else {
                    FaultTriggerPoint::Overwritten
                })
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REPLICA: GroupReplicaId = GroupReplicaId { group: 1, replica: 1 };

    fn appended(tracker: &mut LogEndTracker, term: u64, index: u64) {
        let position = LogPosition { term, index };
        let event = WalEvent::Appended { owner: REPLICA, position, digest: 0, voters: None };
        assert_eq!(tracker.observe(&InternalBrokerEvent::Wal(event)), None);
    }

    fn durable(tracker: &mut LogEndTracker, term: u64, index: u64) -> Option<FaultTriggerPoint> {
        let position = LogPosition { term, index };
        let event = WalEvent::EntryDurable { owner: REPLICA, position, digest: 0, file: 1, relocated: false };
        tracker.observe(&InternalBrokerEvent::Wal(event))
    }

    #[test]
    fn shortened_log_is_distinguished_from_overwritten_log() {
        for (entries, expected) in [(1, FaultTriggerPoint::Shortened), (2, FaultTriggerPoint::Overwritten)] {
            let mut tracker = LogEndTracker::default();
            (1..=4).for_each(|index| appended(&mut tracker, 1, index));
            assert_eq!(
                tracker.observe(&InternalBrokerEvent::Wal(WalEvent::Truncated { owner: REPLICA, from: 3 })),
                None
            );
            (3..3 + entries).for_each(|index| appended(&mut tracker, 2, index));
            // A truncated entry that becomes durable late is ignored.
            assert_eq!(durable(&mut tracker, 1, 3), None);
            assert_eq!(durable(&mut tracker, 2, 3), Some(expected));
            assert_eq!(durable(&mut tracker, 2, 4), None);
        }
    }
}
