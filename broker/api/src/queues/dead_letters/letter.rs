//! A dead letter, and the record headers that store its failure details.

use bytes::Bytes;
use wire::ids::{PartitionIndex, TopicPartition};
use wire::record::OwnedRecord;

use crate::queues::redelivery_headers::{DEAD_LETTER_IDENTITY_HEADER, RecordIdentity, is_redelivery_header};
use crate::queues::rejected_parts;
use crate::records::produce_types::EXPIRES_AT_HEADER;

pub(super) const REASON_HEADER: &str = "altair-dlq-reason";
pub(super) const ATTEMPTS_HEADER: &str = "altair-dlq-attempts";
pub(super) const ERROR_HEADER: &str = "altair-dlq-error";
pub(super) const ORIGIN_HEADER: &str = "altair-dlq-origin";
pub(super) const QUEUE_HEADER: &str = "altair-dlq-queue";
pub(super) const TIME_HEADER: &str = "altair-dlq-time";
pub(super) const OMITTED_HEADER: &str = "altair-dlq-left-out";
/// Common prefix of the dead-letter headers.
const HEADER_PREFIX: &str = "altair-dlq-";

/// A record in a dead-letter topic, with its failure details.
#[derive(Debug, Clone, PartialEq)]
pub struct DeadLetter {
    /// Position of the dead letter, such as `orders.dlq/0@12`.
    pub id: String,
    /// The partition that stores the dead letter.
    pub topic_partition: TopicPartition,
    /// The dead letter's record, without the `altair-dlq-` headers. Only `altair-dlq-left-out` is kept, which
    /// marks an omitted value or record.
    pub record: OwnedRecord,
    /// Why the record was dead-lettered: `attempts`, `expired` or `rejected`.
    pub reason: String,
    /// Number of times the record was delivered.
    pub attempts: u32,
    /// The last error that a worker reported.
    pub error: String,
    /// Position of the original record, such as `orders/3@4711`.
    pub origin: String,
    /// The queue that dead-lettered the record.
    pub queue: String,
    /// When the record was dead-lettered, in Unix milliseconds.
    pub time_ms: i64,
    /// The identity under which a webhook has sent the record, if the dead letter stores it.
    pub identity: Option<RecordIdentity>,
}

impl DeadLetter {
    /// Compares the contents, because a recreated topic has different records at the same offsets, and a forged letter
    /// can name any record.
    pub(super) fn is_made_from(&self, record: &OwnedRecord) -> bool {
        let headers = original_headers(record).filter(|(name, _)| name != EXPIRES_AT_HEADER);
        headers.eq(original_headers(&self.record))
            && record.key == self.record.key
            && (record.value == self.record.value || lacks_value(self))
    }

    pub(super) fn from_record(topic: &str, partition: PartitionIndex, record: &OwnedRecord) -> Self {
        let header = |name: &str| {
            let found = record.headers.iter().rev().find(|(header_name, _)| header_name == name);
            found.map(|(_, value)| String::from_utf8_lossy(value).into_owned()).unwrap_or_default()
        };
        let errors = [header(ERROR_HEADER), header(rejected_parts::VIOLATION_HEADER)];
        Self {
            id: format!("{topic}/{partition}@{}", record.offset),
            topic_partition: TopicPartition { topic: topic.to_owned(), partition },
            reason: header(REASON_HEADER),
            attempts: header(ATTEMPTS_HEADER).parse().unwrap_or_default(),
            error: errors.into_iter().filter(|error| !error.is_empty()).collect::<Vec<_>>().join("; "),
            origin: header(ORIGIN_HEADER),
            queue: header(QUEUE_HEADER),
            time_ms: header(TIME_HEADER).parse().unwrap_or(record.timestamp_ms),
            identity: header(DEAD_LETTER_IDENTITY_HEADER).split_once(' ').and_then(RecordIdentity::parse),
            record: OwnedRecord {
                headers: record.headers.iter().filter(|(name, _)| is_visible_header(name)).cloned().collect(),
                ..rejected_parts::restore(record)
            },
        }
    }
}

/// True if the record is a dead letter.
pub(crate) fn is_dead_letter(record: &OwnedRecord) -> bool {
    record.headers.iter().any(|(name, _)| name == REASON_HEADER)
}

/// The headers that a record had before it was dead-lettered or redelivered.
pub(super) fn original_headers(record: &OwnedRecord) -> impl Iterator<Item = (String, Bytes)> + '_ {
    record
        .headers
        .iter()
        .filter(|(name, _)| !name.starts_with(HEADER_PREFIX) && !is_redelivery_header(name))
        .cloned()
}

/// True if the value was too large for the dead letter, or the record was already removed.
pub(super) fn lacks_value(letter: &DeadLetter) -> bool {
    letter.record.headers.iter().any(|(name, _)| name == OMITTED_HEADER)
}

/// True for headers that are shown with a dead letter's record: the original ones, and the marker for an
/// omitted value.
fn is_visible_header(name: &str) -> bool {
    !name.starts_with(HEADER_PREFIX) || name == OMITTED_HEADER
}
