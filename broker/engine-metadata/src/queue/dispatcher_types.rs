//! Input and output types of the queue dispatcher.

use std::sync::Arc;

use wire::record::OwnedRecord;

use super::RecordRetryState;

/// The queue settings that control how the dispatcher delivers records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeliveryPolicy {
    /// True if records with the same key are delivered in FIFO order.
    pub keyed: bool,
    /// Number of failed deliveries after which a record is dead-lettered; 0 means unlimited.
    pub max_attempts: u32,
}

/// The memory that a dispatcher could use if it took all that the broker has left.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryAllowance {
    /// For the state of unfinished records, including what the dispatcher already uses.
    pub state_bytes: usize,
    /// For ready and cached records, including what the dispatcher already uses.
    pub read_ahead_bytes: usize,
    /// The state may take this much even if nothing is left. Also limits the error texts.
    pub guaranteed_bytes: usize,
}

impl MemoryAllowance {
    /// No limit.
    pub const UNLIMITED: Self =
        Self { state_bytes: usize::MAX, read_ahead_bytes: usize::MAX, guaranteed_bytes: usize::MAX };
}

/// A record read from the log, to be added to the dispatcher.
#[derive(Debug, Clone)]
pub struct DispatcherInputRecord {
    /// The record's offset.
    pub offset: u64,
    /// Hash of the record's key, if it has one.
    pub key: Option<u64>,
    /// Earliest delivery time, in Unix milliseconds.
    pub due_ms: i64,
    /// Expiry time in Unix milliseconds, or `i64::MAX` if the record never expires.
    pub expires_ms: i64,
    /// Size of the record in memory, in bytes.
    pub bytes: usize,
    /// The record, cached until it is delivered. If `None`, it is read from the log again on delivery.
    pub record: Option<Arc<OwnedRecord>>,
}

impl DispatcherInputRecord {
    /// Estimated memory overhead of a record, and of each header, in bytes.
    pub(super) const OVERHEAD_BYTES: usize = 64;

    /// Estimated memory that a cached record uses, in bytes.
    #[must_use]
    pub fn size(record: &OwnedRecord) -> usize {
        let len = |bytes: &Option<bytes::Bytes>| bytes.as_ref().map_or(0, bytes::Bytes::len);
        let headers =
            record.headers.iter().map(|(name, value)| name.len() + value.len() + Self::OVERHEAD_BYTES);
        Self::OVERHEAD_BYTES + len(&record.key) + len(&record.value) + headers.sum::<usize>()
    }
}

/// The limits and options of a worker's request for records.
#[derive(Debug, Clone, Copy)]
pub struct LeaseRequestOptions {
    /// Maximum number of records.
    pub max_records: usize,
    /// Size limit in bytes. No more records are added once it is reached.
    pub max_bytes: usize,
    /// Lease duration, in milliseconds.
    pub lease_ms: u32,
    /// True if the worker accepts several records with the same key and processes them in order.
    pub in_order: bool,
    /// True for a queue worker, which can settle a lease through any broker. False for Kafka share consumers, push
    /// subscriptions and internal queues, and while older brokers would not recognize the mark of a last attempt.
    pub is_for_worker: bool,
}

/// A record that keeps later records with its key from being delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlockingRecord {
    /// The record's offset.
    pub offset: u64,
    /// Number of records that wait for it, among those that the dispatcher has read.
    pub blocked: u64,
}

/// A record that the dispatcher has leased and that is about to be sent to a worker.
#[derive(Debug, Clone)]
pub struct DispatchedRecord {
    /// The record's offset.
    pub offset: u64,
    /// Number of this delivery attempt, starting at 1.
    pub attempt: u32,
    /// Number of earlier attempts that failed.
    pub failures: u32,
    /// The lease number.
    pub lease: u64,
    /// When the lease expires, in Unix milliseconds.
    pub until_ms: i64,
    /// Size of the record in bytes, as far as it is known without reading the record again.
    pub bytes: usize,
    /// The cached record, or `None` if it must be read from the log again.
    pub record: Option<Arc<OwnedRecord>>,
}

/// Why a record was dead-lettered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeadLetterReason {
    /// The record failed `max_attempts` times.
    Attempts,
    /// The record's time to live elapsed before it was acknowledged.
    Expired,
    /// A worker rejected the record permanently.
    Rejected,
}

impl DeadLetterReason {
    /// The user-facing name of the reason.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::Attempts => "attempts",
            Self::Expired => "expired",
            Self::Rejected => "rejected",
        }
    }
}

/// A record that must be dead-lettered. It counts as acknowledged once its dead letter is written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingDeadLetter {
    /// The record's offset.
    pub offset: u64,
    /// Number of times the record was delivered.
    pub attempts: u32,
    /// Why the record is dead-lettered.
    pub cause: DeadLetterReason,
    /// The last error that a worker reported for the record.
    pub error: Option<Arc<str>>,
}

/// Why a lease is not valid for a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseError {
    /// The record is already acknowledged.
    AlreadyAcked,
    /// The lease expired. The record awaits redelivery or is leased to another worker.
    Expired,
    /// The lease was revoked because an earlier record with the same key was requeued.
    Revoked,
    /// The lease was never issued.
    Unknown,
}

/// What a delivered but unfinished record is waiting for. Times are in Unix milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobState {
    /// A worker holds the record.
    Running {
        /// When the lease began.
        since_ms: i64,
        /// When the lease expires.
        until_ms: i64,
    },
    /// The record waits for its backoff or for a worker.
    Retrying {
        /// The earliest time of the next delivery.
        due_ms: i64,
    },
    /// The record waits for a worker that runs it alone, or for the backoff before that.
    Suspect,
    /// The record waits for an earlier one with its key.
    Blocked,
}

/// A record that has been delivered and is not finished.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobStatus {
    /// The record's offset.
    pub offset: u64,
    /// What the record is waiting for.
    pub state: JobState,
    /// Number of deliveries.
    pub attempts: u32,
    /// Number of deliveries that count as failed.
    pub failures: u32,
    /// The ID of the latest worker, if this leader knows it.
    pub worker: Option<Arc<str>>,
    /// The latest error, if this leader knows it.
    pub error: Option<Arc<str>>,
}

impl JobStatus {
    /// Describes a record of which only the stored retry state is known.
    #[must_use]
    pub fn from_retry(
        offset: u64,
        RecordRetryState { attempts, failures, due_ms, .. }: RecordRetryState,
    ) -> Self {
        Self { offset, state: JobState::Retrying { due_ms }, attempts, failures, worker: None, error: None }
    }
}
