//! The request and result types of key lookups and writes by key.

use std::time::Duration;

use bytes::Bytes;
use engine::partition::{KeyCondition, ProduceReceipt};
use tokio::time::Instant;
use wire::ids::{Offset, PartitionIndex, TopicId};
use wire::record::OwnedRecord;

use crate::records::produce_types::UnencodedRecord;

/// A request for the newest record of a key.
#[derive(Debug, Clone)]
pub struct GetKeyRequest {
    /// The topic name.
    pub topic: String,
    /// The key.
    pub key: Bytes,
    /// The partition to search. `None` selects the key's murmur2 partition.
    pub partition: Option<PartitionIndex>,
    /// If set, the lookup first waits until the record at this offset is visible to consumers.
    pub min_offset: Option<Offset>,
}

/// The newest record of a key.
#[derive(Debug, Clone)]
pub struct KeyRecord {
    /// The partition that has the record.
    pub partition: PartitionIndex,
    /// The record, which is not a tombstone.
    pub record: OwnedRecord,
}

/// A request for one page of the keys of a topic.
#[derive(Debug, Clone, Default)]
pub struct ListKeysRequest {
    /// The topic name.
    pub topic: String,
    /// Selects the keys that start with these bytes.
    pub prefix: Bytes,
    /// The maximum number of keys, up to [`Self::MAX_LIMIT`]. Zero selects the default of 100.
    pub limit: u32,
    /// [`KeyPage::next`] of the previous page.
    pub after: Option<String>,
}

impl ListKeysRequest {
    /// The maximum number of keys in a page.
    pub const MAX_LIMIT: u32 = 1000;
}

/// One page of a key listing.
#[derive(Debug, Clone)]
pub struct KeyPage {
    /// The records of the keys. Can be empty on any page.
    pub keys: Vec<KeyRecord>,
    /// The cursor of the next page, or `None` on the last page.
    pub next: Option<String>,
}

/// A request to write one record by its key.
#[derive(Debug, Clone)]
pub struct PutKeyRequest {
    /// The topic name.
    pub topic: String,
    /// The record, which must have a key, and no delay. Without a value it deletes the key.
    pub record: UnencodedRecord,
    /// `None` writes unconditionally.
    pub condition: Option<KeyCondition>,
    /// As in [`ProduceRequest`](crate::ProduceRequest). It is checked before the condition.
    pub idempotency_key: Option<String>,
    /// The time since the client began its first attempt with the idempotency key. Zero if this is the first.
    pub retry_age: Duration,
}

/// The result of a write by key.
#[derive(Debug, Clone)]
pub struct PutKeyResult {
    /// The partition that has the record.
    pub partition: PartitionIndex,
    /// The offset of the record.
    pub offset: Offset,
    /// The timestamp that this attempt gave to the record, in Unix milliseconds.
    pub timestamp_ms: i64,
    /// The details of the write.
    pub receipt: ProduceReceipt,
}

/// A key lookup in one partition.
#[derive(Debug, Clone)]
pub(crate) struct PartitionKeyQuery {
    pub(crate) topic: String,
    /// Distinguishes the topic from an earlier or later one with the same name.
    pub(crate) topic_id: TopicId,
    pub(crate) partition: PartitionIndex,
    pub(crate) key: Bytes,
    pub(crate) min_offset: Option<Offset>,
    /// The log end offset that the leader has confirmed. If set, a follower can serve the lookup.
    pub(crate) confirmed_end: Option<Offset>,
}

/// Converts the age of a request to the time of its first attempt.
pub(crate) fn first_attempt(retry_age: Duration) -> Instant {
    Instant::now().checked_sub(retry_age).unwrap_or_else(Instant::now)
}
