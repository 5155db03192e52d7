//! Describes the records that have been delivered and are not finished, for operators.

use super::QueueDispatcher;
use super::unacked_record::{BlockedRecordAckState, RecordDeliveryState};
use crate::queue::{JobState, JobStatus};

impl QueueDispatcher {
    /// The record's attempt count, state description, and due or lease expiry time. `None` if it is
    /// acknowledged, has not been read, or is a delayed record that is tracked only by its due time.
    #[must_use]
    pub fn record_status(&self, offset: u64) -> Option<(u32, &'static str, Option<i64>)> {
        let entry = self.pending.get(&offset)?;
        Some(match entry.state {
            RecordDeliveryState::Ready if self.suspects.waiting.contains(&offset) => {
                (entry.attempts, "waiting to run alone after a crash", None)
            }
            RecordDeliveryState::Ready => (entry.attempts, "ready", None),
            RecordDeliveryState::Blocked(_) => {
                (entry.attempts, "blocked by an earlier record with the same key", None)
            }
            RecordDeliveryState::Delayed(due_ms) => {
                (entry.attempts, "waiting for its next delivery", Some(due_ms))
            }
            RecordDeliveryState::Leased { until_ms, .. } => {
                (entry.attempts, "leased to a worker", Some(until_ms))
            }
            RecordDeliveryState::Completing => (entry.attempts, "settled, commit pending", None),
        })
    }

    /// The running and retrying records from offset `from` on, in offset order.
    pub fn jobs_from(&self, from: u64) -> impl Iterator<Item = JobStatus> {
        let delivered = self.pending.range(from..).filter(|(_, entry)| {
            (entry.attempts > 0 || entry.failures > 0) && entry.early_ack == BlockedRecordAckState::NotAcked
        });
        let read = delivered.filter_map(|(&offset, entry)| {
            let state = match entry.state {
                RecordDeliveryState::Completing => return None,
                RecordDeliveryState::Leased { until_ms, .. } => {
                    JobState::Running { since_ms: entry.leased_ms, until_ms }
                }
                RecordDeliveryState::Ready if self.suspects.waiting.contains(&offset) => JobState::Suspect,
                RecordDeliveryState::Ready => JobState::Retrying { due_ms: 0 },
                RecordDeliveryState::Delayed(due_ms) => JobState::Retrying { due_ms },
                RecordDeliveryState::Blocked(_) => JobState::Blocked,
            };
            let (attempts, failures) = (entry.attempts, entry.failures);
            Some(JobStatus {
                offset,
                state,
                attempts,
                failures,
                worker: entry.worker.clone(),
                error: entry.error.clone(),
            })
        });
        let unread = self.retries.range(from..).filter(|(offset, _)| self.needs_record(**offset));
        read.chain(unread.map(|(offset, retry)| JobStatus::from_retry(*offset, retry)))
    }
}
