//! The delivery state of one unacknowledged record.

use std::sync::Arc;

use wire::record::OwnedRecord;

use crate::queue::dispatcher_types::DispatcherInputRecord;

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
    pub(super) error: Option<Arc<str>>,
    /// Whether the record was acknowledged before it reached the head of its key queue.
    pub(super) early_ack: BlockedRecordAckState,
    /// The lease that was revoked when an earlier record with the same key was requeued.
    pub(super) revoked_lease: u64,
    pub(super) last_holder: LeaseHolder,
    /// True if the latest failure was the expiry of a worker's lease, so the record may have crashed the worker.
    pub(super) is_crash_suspect: bool,
}

/// The paced record that was last made ready.
#[derive(Debug, Clone, Copy)]
pub(super) struct AdmittedCrashSuspect {
    pub(super) offset: u64,
    /// When the next one may follow, or `None` until this one is leased.
    pub(super) next_ms: Option<i64>,
}

/// Who last held a lease on a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LeaseHolder {
    /// This dispatcher knows of no lease.
    Unknown,
    Worker,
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
            error: None,
            early_ack: BlockedRecordAckState::NotAcked,
            revoked_lease: 0,
            last_holder: LeaseHolder::Unknown,
            is_crash_suspect: false,
        }
    }
}
