//! Describes the unfinished records for operators, and ends their backoff on request.

use super::QueueDispatcher;
use super::unacked_record::{BlockedRecordAckState, RecordDeliveryState, UnackedRecord};
use crate::queue::{JobState, JobStatus, RecordRetryState};

impl QueueDispatcher {
    /// The record's attempt count, state description, and due or lease expiry time. `None` if it is
    /// acknowledged, has not been read, or is a delayed record that is tracked only by its due time.
    #[must_use]
    pub fn record_status(&self, offset: u64) -> Option<(u32, &'static str, Option<i64>)> {
        let entry = self.entry(offset)?;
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

    /// True if a worker holds the record.
    #[must_use]
    pub fn is_running(&self, offset: u64) -> bool {
        let state = self.pending.get(&offset).map(|entry| entry.state);
        matches!(state, Some(RecordDeliveryState::Leased { .. })) || self.unread_leases.contains_key(&offset)
    }

    /// True if the record's acknowledgement or dead letter is being written.
    #[must_use]
    pub fn is_completing(&self, offset: u64) -> bool {
        self.acked_unread.contains(offset)
            || self.pending.get(&offset).is_some_and(|entry| {
                entry.state == RecordDeliveryState::Completing
                    || entry.early_ack != BlockedRecordAckState::NotAcked
            })
    }

    /// The records that have been read, and for which [`Self::is_completing`] is true.
    pub fn completing_offsets(&self) -> impl Iterator<Item = u64> {
        self.pending.keys().copied().filter(|offset| self.is_completing(*offset))
    }

    /// Makes a record due that waits for its backoff. Returns the retry state to write to the ack state.
    pub fn end_backoff(&mut self, offset: u64, now_ms: i64) -> Option<RecordRetryState> {
        if let Some(unread) = self.retries.get(offset).filter(|retry| retry.due_ms > now_ms) {
            let retry = RecordRetryState { due_ms: 0, ..unread };
            self.retries.insert(offset, retry);
            return Some(retry);
        }
        self.unpack(offset);
        let entry = self.pending.get_mut(&offset)?;
        let retry = RecordRetryState {
            attempts: entry.attempts,
            failures: entry.failures,
            due_ms: 0,
            rejected: entry.rejected,
        };
        match entry.state {
            RecordDeliveryState::Blocked(due_ms) if due_ms > now_ms => {
                entry.state = RecordDeliveryState::Blocked(now_ms)
            }
            RecordDeliveryState::Delayed(_) => {
                self.remove_from_index(offset);
                self.schedule(offset, now_ms, now_ms);
            }
            _ => return None,
        }
        Some(retry)
    }

    /// An upper bound on the records that can be leased now, including those that follow another with their key.
    #[must_use]
    pub fn max_deliverable(&self) -> usize {
        let unpacked_delayed = self.delayed.len() - self.backoff.len();
        self.pending.len().saturating_sub(self.leased.len() + unpacked_delayed).max(self.ready.len())
    }

    /// The number of failed deliveries of each ready record, in the order of delivery.
    pub fn ready_failures(&self) -> impl Iterator<Item = u32> {
        self.ready.iter().map(|offset| self.failures(*offset))
    }

    /// The running and retrying records from offset `from` on, in offset order.
    pub fn jobs_from(&self, from: u64) -> impl Iterator<Item = JobStatus> {
        let mut pending = self.unpacked_jobs_from(from).peekable();
        let packed = self.backoff.iter_from([from]).map(|row| self.decode_backoff(row));
        let mut packed = packed.filter_map(|(offset, entry)| self.job_status(offset, &entry)).peekable();
        let read = std::iter::from_fn(move || {
            let is_first = |job: &JobStatus| pending.peek().is_none_or(|other| job.offset < other.offset);
            packed.next_if(is_first).or_else(|| pending.next())
        });
        let unread = self.retries.iter_from(from).filter(|(offset, _)| self.needs_record(*offset));
        read.chain(unread.map(|(offset, retry)| JobStatus::from_retry(offset, retry)))
    }

    /// The jobs of [`Self::jobs_from`] that [`Self::packed_job_count`] does not count.
    pub fn unpacked_jobs_from(&self, from: u64) -> impl Iterator<Item = JobStatus> {
        self.pending.range(from..).filter_map(|(offset, entry)| self.job_status(*offset, entry))
    }

    /// Number of jobs that are packed or have not been read. All are retrying, and there can be millions.
    #[must_use]
    pub fn packed_job_count(&self) -> usize {
        self.backoff.len() + self.retries.len()
    }

    /// Returns `None` for a record that has never been delivered or is finished.
    fn job_status(&self, offset: u64, entry: &UnackedRecord) -> Option<JobStatus> {
        let (attempts, failures) = (entry.attempts, entry.failures);
        if (attempts, failures) == (0, 0) || entry.early_ack != BlockedRecordAckState::NotAcked {
            return None;
        }
        let state = match entry.state {
            RecordDeliveryState::Completing => return None,
            RecordDeliveryState::Leased { until_ms, .. } => {
                JobState::Running { since_ms: entry.leased_ms, until_ms }
            }
            RecordDeliveryState::Ready if self.suspects.waiting.contains(&offset) => JobState::Suspect,
            RecordDeliveryState::Ready => JobState::Retrying { due_ms: 0 },
            RecordDeliveryState::Delayed(_) if entry.is_suspect(self.policy.max_attempts) => {
                JobState::Suspect
            }
            RecordDeliveryState::Delayed(due_ms) => JobState::Retrying { due_ms },
            RecordDeliveryState::Blocked(_) => JobState::Blocked,
        };
        let (worker, error) = (entry.worker.clone(), self.texts.get(entry.error));
        Some(JobStatus { offset, state, attempts, failures, worker, error })
    }
}
