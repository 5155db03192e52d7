//! Consumer positions and consumed records.

use std::sync::Arc;

use bytes::Bytes;
use wire::ids::{PartitionIndex, TopicPartition};

use crate::config::OffsetReset;

/// A position in a partition to read from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Position {
    /// The oldest record that still exists.
    Earliest,
    /// After the newest committed record.
    Latest,
    /// An explicit offset.
    Offset(u64),
    /// The first record at or after this timestamp (Unix time in milliseconds), or the end of the partition
    /// if there is none.
    Timestamp(i64),
}

/// A record returned by a consumer. The key, value and headers share the buffer of their batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumedRecord {
    /// The topic that the record was read from.
    pub topic: Arc<str>,
    /// The partition that the record was read from.
    pub partition: u32,
    /// The record's offset in its partition.
    pub offset: u64,
    /// The record's timestamp, as Unix time in milliseconds.
    pub timestamp_ms: i64,
    /// The record's key, if any.
    pub key: Option<Bytes>,
    /// The record's value; `None` for a null value (tombstone).
    pub value: Option<Bytes>,
    /// The record's headers, in order. Use [`is_null`](crate::is_null) to distinguish a null header value
    /// from an empty one.
    pub headers: Vec<(String, Bytes)>,
}

impl OffsetReset {
    /// The start position for a partition that has none yet; `None` if the policy is to fail instead.
    pub(crate) fn start_position(self) -> Option<Position> {
        match self {
            Self::Earliest => Some(Position::Earliest),
            Self::Latest => Some(Position::Latest),
            Self::Error => None,
        }
    }
}

pub(crate) fn topic_partition(topic: impl Into<String>, partition: u32) -> TopicPartition {
    TopicPartition { topic: topic.into(), partition: PartitionIndex(partition) }
}
