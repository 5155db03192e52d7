//! History events for queues: receives, settlements, dead letters and delayed records.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// The creation of a queue, with the settings that determine its guarantees.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenQueueCall {
    /// The queue name.
    pub queue: Arc<str>,
    /// The topics that the queue consumes from the beginning.
    pub topics: Vec<Arc<str>>,
    /// True if records with the same key are delivered in order (FIFO per key).
    pub keyed: bool,
    /// The dead letter topic, or `None` if records are never dead-lettered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "letters")]
    pub dead_letter_topic: Option<Arc<str>>,
}

/// A worker's request to receive records from a queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceiveCall {
    /// The queue.
    pub queue: Arc<str>,
    /// True if the worker processes records with the same key in order, so it may receive several of them at
    /// once.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_order: bool,
}

/// The records that a worker received.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceiveResponse {
    /// The records, grouped by partition.
    pub parts: Vec<ReceivedPartition>,
}

/// The records received from one partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceivedPartition {
    /// Topic.
    pub topic: Arc<str>,
    /// Partition.
    pub part: u32,
    /// The records.
    pub recs: Vec<ReceivedRecord>,
}

/// A received record with its delivery attempt, serialized as `[offset, value, attempt, key]`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "(u64, u64, u32, Option<Arc<str>>)")]
pub struct ReceivedRecord {
    /// Offset.
    pub off: u64,
    /// Value.
    pub val: u64,
    /// The delivery attempt, starting at 1.
    pub attempt: u32,
    /// The record key.
    pub key: Option<Arc<str>>,
}

impl From<ReceivedRecord> for (u64, u64, u32, Option<Arc<str>>) {
    fn from(record: ReceivedRecord) -> Self {
        (record.off, record.val, record.attempt, record.key)
    }
}

/// How a worker settles records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SettleAction {
    /// Acknowledge: the records were processed and must not be redelivered.
    Done,
    /// Reject: the records can never be processed and must not be retried.
    Reject,
    /// Negatively acknowledge (nack): processing failed, and the records are redelivered.
    Fail,
    /// Release: the records are returned to the queue for another worker.
    #[serde(rename = "give_back")]
    Release,
}

impl SettleAction {
    /// The name of the action in reports.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Done => "acknowledgement",
            Self::Reject => "rejection",
            Self::Fail => "nack",
            Self::Release => "release",
        }
    }

    /// Returns true if the records must not be redelivered after this action.
    #[must_use]
    pub const fn is_terminal(self) -> bool {
        matches!(self, Self::Done | Self::Reject)
    }
}

/// A worker settles a range of records that it received together from one partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettleCall {
    /// The queue.
    pub queue: Arc<str>,
    /// Topic.
    pub topic: Arc<str>,
    /// Partition.
    pub part: u32,
    /// Offset of the first record.
    pub off: u64,
    /// Offset of the last record (inclusive).
    pub last: u64,
    /// How the records are settled.
    #[serde(rename = "word")]
    pub action: SettleAction,
}

/// Drains a queue until it has no unsettled records. The outcome is `ok` if the queue became empty.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainQueueCall {
    /// The queue.
    pub queue: Arc<str>,
}

/// Lists all dead letters of a queue after it was drained.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListDeadLettersCall {
    /// The queue.
    pub queue: Arc<str>,
}

/// The dead letters of a queue.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLettersResponse {
    /// The dead letters, in no particular order.
    pub letters: Vec<DeadLetter>,
}

/// A dead-lettered record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetter {
    /// The record's original topic.
    pub topic: Arc<str>,
    /// The record's original partition.
    pub part: u32,
    /// The record's original offset.
    pub off: u64,
    /// The record's value.
    pub val: u64,
    /// Why the record was dead-lettered.
    pub reason: Arc<str>,
}

/// Waits until no delayed records are pending. The outcome is `ok` if all of them were delivered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AwaitDelayedRecordsCall {}
