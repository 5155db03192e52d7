//! The headers of a copy that only one queue receives.
//!
//! A producer can set the same headers, and does so innocently when it forwards a copy. Queues therefore read their
//! records through [`decode_for_queue`], which removes the headers unless the broker has set them.

use bytes::Bytes;
use wire::ids::{PartitionIndex, TopicPartition};
use wire::limits::INFLATED_BYTES_MAX;
use wire::record::{BatchHeader, OwnedRecord, RecordError, decode_records};

use crate::header_text;
use crate::records::idempotency::has_trusted_headers;

/// The only queue that receives the copy.
pub(super) const QUEUE_HEADER: &str = "altair-redelivery-queue";
/// The position and the timestamp of the original record.
pub(super) const ORIGIN_HEADER: &str = "altair-redelivery-origin";
pub(super) const TIMESTAMP_HEADER: &str = "altair-redelivery-timestamp";
/// In the dead letter of a webhook or of a copy, the [`RecordIdentity`] as a position, a space and a timestamp.
pub(super) const DEAD_LETTER_IDENTITY_HEADER: &str = "altair-dlq-identity";

/// Ignores case, as [`header_text`] does.
pub(super) fn is_redelivery_header(name: &str) -> bool {
    [QUEUE_HEADER, ORIGIN_HEADER, TIMESTAMP_HEADER, DEAD_LETTER_IDENTITY_HEADER]
        .iter()
        .any(|header| header.eq_ignore_ascii_case(name))
}

/// True if a record from [`decode_for_queue`] is a redelivered copy.
pub(super) fn is_copy(record: &OwnedRecord) -> bool {
    header_text(&record.headers, ORIGIN_HEADER).is_some()
}

/// Decodes a batch without the redelivery headers that a producer has set.
pub(super) fn decode_for_queue(batch: &Bytes) -> Result<Vec<OwnedRecord>, RecordError> {
    let mut records = decode_records(batch, INFLATED_BYTES_MAX)?;
    if !has_trusted_headers(&BatchHeader::parse(batch)?) {
        for record in &mut records {
            record.headers.retain(|(name, _)| !is_redelivery_header(name));
        }
    }
    Ok(records)
}

/// Parses a record's position, such as `orders/3@4711`.
pub(super) fn parse_position(text: &str) -> Option<(TopicPartition, u64)> {
    let (name, offset) = text.rsplit_once('@')?;
    let (topic, index) = name.rsplit_once('/')?;
    let partition = PartitionIndex(index.parse().ok()?);
    Some((TopicPartition { topic: topic.to_owned(), partition }, offset.parse().ok()?))
}

/// What a record's webhook ID is derived from. A redelivered copy has the identity of its original.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordIdentity {
    /// The partition of the original record.
    pub topic_partition: TopicPartition,
    /// Its offset.
    pub offset: u64,
    /// Its timestamp, in Unix milliseconds.
    pub timestamp_ms: i64,
}

impl RecordIdentity {
    /// The identity of a record that a queue has read from this partition.
    #[must_use]
    pub fn new(topic: &str, partition: PartitionIndex, record: &OwnedRecord) -> Self {
        let header = |name| header_text(&record.headers, name);
        header(ORIGIN_HEADER).zip(header(TIMESTAMP_HEADER)).and_then(Self::parse).unwrap_or_else(|| Self {
            topic_partition: TopicPartition { topic: topic.to_owned(), partition },
            offset: record.offset.0,
            timestamp_ms: record.timestamp_ms,
        })
    }

    pub(super) fn parse((position, timestamp): (&str, &str)) -> Option<Self> {
        let (topic_partition, offset) = parse_position(position)?;
        Some(Self { topic_partition, offset, timestamp_ms: timestamp.parse().ok()? })
    }

    /// The position of the original record, such as `orders/3@4711`.
    #[must_use]
    pub fn position(&self) -> String {
        format!("{}@{}", self.topic_partition, self.offset)
    }
}
