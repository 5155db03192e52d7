//! Work queues as pure state machines that track which records of a partition are acknowledged, leased or
//! awaiting redelivery.
//!
//! A group in one of the [`QueueMode`]s distributes individual records among workers instead of assigning
//! partitions. Durable state is stored in each partition's [`AckState`], which is replicated with its
//! records. Volatile state, mainly the current leases, is held in the partition leader's in-memory
//! [`QueueDispatcher`].
//!
//! **Invariant:** a record that is acknowledged in the ack state is never delivered again, and an
//! unacknowledged record is never forgotten.
//!
//! **Invariant** (I8): no clock, no randomness, no I/O.

mod ack_change;
mod ack_state;
mod dispatcher;
mod dispatcher_types;
mod json_field;
mod key_hash;
mod key_order;
mod offset_ranges;
mod packed_table;
mod record_filter;
mod retry_states;
mod settings;
#[cfg(test)]
mod tests;
mod topic_cycle_detection;
mod worker_registry;

pub use ack_change::{
    AckChange, AckCopy, RecordRetryState, TransferredLease, ack_checksum, decode_changes, encode_changes,
};
pub use ack_state::{AckState, QueueAckStates};
pub use dispatcher::QueueDispatcher;
pub use dispatcher_types::{
    BlockingRecord, DeadLetterReason, DeliveryPolicy, DispatchedRecord, DispatcherInputRecord, JobState,
    JobStatus, LeaseError, LeaseRequestOptions, MemoryAllowance, PendingDeadLetter,
};
pub use key_hash::key_hash;
pub use offset_ranges::OffsetRanges;
pub use record_filter::Filter;
pub use retry_states::RetryStates;
pub use settings::{
    Backoff, PauseInfo, PushSettings, QueueDefinition, QueueId, QueueMode, QueueOrigin, QueueSettings,
    QueueStartPosition, SETTINGS_BYTES_MAX, Secret, SigningSecret, TOPIC_URL_PREFIX,
    WebhookConnectionOptions,
};
pub use topic_cycle_detection::{find_cycle, has_same_edges};
pub use worker_registry::{WorkerInstruction, WorkerRegistry};

/// Maximum number of queues in a cluster. Every broker keeps the settings of all of them in memory.
pub const QUEUES_MAX: usize = 10_000;
/// The internal queue that delivers the delayed records of the schedule topic.
pub const SCHEDULE_QUEUE_ID: QueueId =
    QueueId(uuid::Uuid::from_u128(0x7363_6865_6475_6c65_0000_0000_0000_0001));
