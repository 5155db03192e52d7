//! The delivery state of one unacknowledged record.

use std::sync::Arc;

use wire::record::OwnedRecord;

use super::shared_texts::TextId;
use crate::queue::dispatcher_types::DispatcherInputRecord;

/// A record with this many consecutive expiries is a suspect, however many attempts it has left.
const SUSPICIOUS_EXPIRIES: u32 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum RecordDeliveryState {
    #[default]
    Ready,
    /// Blocked by an earlier record with the same key, and not due before this time.
    Blocked(i64),
    Delayed(i64),
    Leased {
        lease: u64,
        until_ms: i64,
    },
    /// The record's acknowledgement or dead letter is being written.
    Completing,
}

#[derive(Debug, Clone)]
pub(super) struct UnackedRecord {
    pub(super) state: RecordDeliveryState,
    pub(super) attempts: u32,
    pub(super) failures: u32,
    pub(super) rejected: bool,
    pub(super) key: Option<u64>,
    pub(super) expires_ms: i64,
    pub(super) bytes: usize,
    pub(super) record: Option<Arc<OwnedRecord>>,
    pub(super) error: TextId,
    /// The size of the error that the record's dead letter holds until it is written.
    pub(super) dead_letter_bytes: usize,
    /// True if the record has become due and has not been leased since.
    pub(super) has_taken_credit: bool,
    /// Whether the record was acknowledged before it reached the head of its key queue.
    pub(super) early_ack: BlockedRecordAckState,
    /// The lease that was revoked when an earlier record with the same key was requeued.
    pub(super) revoked_lease: u64,
    pub(super) last_holder: LeaseHolder,
    /// The ID of the last holder, if that is a worker that can isolate a job.
    pub(super) worker: Option<Arc<str>>,
    /// When the latest lease began.
    pub(super) leased_ms: i64,
    /// True if a worker's lease has expired since a handler last returned, so the record may have crashed the worker.
    pub(super) has_expired: bool,
    /// How many of those expiries are not counted in `failures`.
    pub(super) expiries: u32,
    /// How long the last expired lease lasted, with its renewals.
    pub(super) held_ms: u32,
    pub(super) suspect_wait: SuspectWait,
}

/// How long a record waits for an isolation, if it is a crash suspect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SuspectWait {
    /// The wait begins with a worker's next request, so that a slow restart does not use it up.
    NotStarted,
    Until(i64),
    /// The record is delivered like any other, until its lease expires again.
    Over,
}

impl UnackedRecord {
    /// True if the record waits for an isolation once it is due.
    pub(super) fn is_suspect(&self, max_attempts: u32) -> bool {
        let after_next_expiry = self.failures.saturating_add(self.expiries).saturating_add(1);
        // An expiry counts as a failure only for a client that reports no status.
        let is_nearly_exhausted = self.worker.is_none() && (1..=after_next_expiry).contains(&max_attempts);
        self.has_expired
            && match self.suspect_wait {
                SuspectWait::NotStarted => self.expiries >= SUSPICIOUS_EXPIRIES || is_nearly_exhausted,
                SuspectWait::Until(_) => true,
                SuspectWait::Over => false,
            }
    }

    /// Records that a handler has run the record without a crash.
    pub(super) fn clear_suspicion(&mut self) {
        (self.has_expired, self.expiries, self.suspect_wait) = (false, 0, SuspectWait::NotStarted);
    }
}

/// Who last held a lease on a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LeaseHolder {
    /// This dispatcher knows of no lease.
    Unknown,
    Worker,
    /// A worker that got the lease from an earlier dispatcher.
    Inherited,
    /// A Kafka share consumer or a task of this broker.
    Other,
}

/// Progress of an acknowledgement for a record that is still blocked. Its worker received it from an earlier
/// dispatcher.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum BlockedRecordAckState {
    #[default]
    NotAcked,
    Received,
    Committed,
}

impl Default for UnackedRecord {
    fn default() -> Self {
        Self {
            state: RecordDeliveryState::Ready,
            attempts: 0,
            failures: 0,
            rejected: false,
            key: None,
            expires_ms: i64::MAX,
            bytes: DispatcherInputRecord::OVERHEAD_BYTES,
            record: None,
            error: 0,
            dead_letter_bytes: 0,
            has_taken_credit: false,
            early_ack: BlockedRecordAckState::NotAcked,
            revoked_lease: 0,
            last_holder: LeaseHolder::Unknown,
            worker: None,
            leased_ms: 0,
            has_expired: false,
            expiries: 0,
            held_ms: 0,
            suspect_wait: SuspectWait::NotStarted,
        }
    }
}
