//! Idempotency keys: a request that is retried with the same key returns the result of the first attempt.
//!
//! A key acts as a producer that writes a single batch to a partition. The producer id is derived from the
//! key, so the partition's normal producer deduplication finds the batch, whichever broker receives the retry
//! and whichever replica is leader by then. A partition remembers a producer for at least a day (15 minutes
//! while the broker tracks more than four million), unless 61,440 other producers write to the partition in
//! the meantime.
//!
//! A client's retry is compared with what was written: different records under a used key are rejected
//! instead of being acknowledged as duplicates. The partition compares a checksum, which outlives the
//! records. This module also compares the records that are still in the log, which is the only check for
//! batches written below [`level::KEY_CHECKSUMS`].

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use engine::metadata::image::MetadataImage;
use engine::metadata::level;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, PartitionIndex, ProducerId};
use wire::limits::INFLATED_BYTES_MAX;
use wire::murmur2::partition_for_key;
use wire::record::{OwnedRecord, ProducerStamp, RecordBatchBuilder, decode_records, is_null};

use crate::access::spans::{TRACEPARENT, TRACESTATE};
use crate::invalid;
use crate::records::Records;
use crate::records::item::{DELIVER_AT, EXPIRES, TOPIC_ID_OF, WriteOptions};
use crate::{
    FetchItem, FetchRequest, Isolation, PlainRecord, Principal, ProduceItem, ProducePayload, Receipt,
};

/// The sequence number of a probe. It is far beyond any sequence number that the batch of a key can reach.
const NEVER_NEXT: u32 = 1 << 30;
/// Maximum length of a key, in bytes.
const KEY_BYTES_MAX: usize = 255;
/// The timeout for reading the records stored under a key, which can take a moment on a new leader, and the
/// backoff between attempts.
const READ_WITHIN: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(50);

/// A validated idempotency key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct IdempotencyKey {
    text: String,
    /// The user who owns the key; empty for unauthenticated clients. `None` for the broker's internal writes.
    user: Option<String>,
    /// If true, the write only checks whether a partition knows the key, and stores nothing.
    asks: bool,
}

/// How a retried write is recognized as a duplicate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Again {
    /// The write has no idempotency key and is not deduplicated.
    Never,
    /// Nothing is written: the sender only checks whether the key was already used.
    Asked,
    /// By the key alone. Used for internal writes, whose retries carry the same records but may differ in
    /// timestamps and reasons.
    ByKey,
    /// By the key and the records' contents. Delivery times are compared only if `compare_times` is set,
    /// because a relative delay gives a different time on each attempt.
    ByContent { with_times: bool },
}

impl IdempotencyKey {
    /// Creates a key for an internal write. The text must be 1 to 255 visible ASCII characters.
    pub(crate) fn check(text: &str) -> Result<Self, ApiError> {
        let fits =
            (1..=KEY_BYTES_MAX).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic());
        if fits {
            return Ok(Self { text: text.to_owned(), user: None, asks: false });
        }
        Err(invalid(
            "invalid idempotency key: must be 1 to 255 visible ASCII characters",
            "use a random UUID for each request",
        ))
    }

    /// Creates the key of a client's request, scoped to its user if the feature level allows.
    pub(crate) fn of(text: &str, principal: &Principal, image: &MetadataImage) -> Result<Self, ApiError> {
        let name = if image.feature_level >= level::KEYS_OF_USERS { principal.name() } else { "" };
        Ok(Self { user: Some(name.to_owned()), ..Self::check(text)? })
    }

    /// Returns true if the key is scoped to a user.
    pub(crate) fn has_owner(&self) -> bool {
        self.user.as_ref().is_some_and(|user| !user.is_empty())
    }

    /// Returns the same key in the namespace that all users share.
    pub(crate) fn shared(&self) -> Self {
        Self { user: Some(String::new()), ..self.clone() }
    }

    /// Returns a key that only probes whether a partition knows this key.
    pub(crate) fn asking(&self) -> Self {
        Self { asks: true, ..self.clone() }
    }

    /// Returns how a retry of these records is recognized.
    pub(crate) fn again(&self, records: &[PlainRecord]) -> Again {
        match self.user {
            _ if self.asks => Again::Asked,
            None => Again::ByKey,
            Some(_) => Again::ByContent { with_times: records.iter().all(|record| record.delay.is_zero()) },
        }
    }

    /// The partition for records without a record key. It is derived from the idempotency key, so that a
    /// retry reaches the same partition.
    pub(crate) fn partition(&self, partitions: u32) -> PartitionIndex {
        partition_for_key(self.text.as_bytes(), partitions)
    }

    /// Sets the producer id, epoch and base sequence of a batch that holds `records`, which belong to the
    /// request's item at `item_index`.
    pub(crate) fn stamp<'a>(
        &self,
        batch: RecordBatchBuilder,
        (item, again): (usize, Again),
        records: impl Iterator<Item = &'a PlainRecord>,
        feature_level: u32,
    ) -> RecordBatchBuilder {
        let (epoch, first) = match again {
            // A probe. The partition always rejects this sequence number, and the error shows whether it knows the producer.
            Again::Asked => (0, NEVER_NEXT),
            _ if feature_level < level::KEY_CHECKSUMS => (0, 0),
            Again::ByContent { with_times } => {
                (ProducerStamp::CHECKSUM_KEY_EPOCH, checksum(records, with_times))
            }
            Again::ByKey | Again::Never => (ProducerStamp::INTERNAL_KEY_EPOCH, 0),
        };
        batch.producer(self.producer(item), epoch, first)
    }

    /// Derives the producer id: a 128-bit FNV-1a hash of the user, a separator byte that no user name
    /// contains, the key, a separator byte that no key contains, and the item's index. About one key in 10¹³
    /// collides with another key that its partition remembers.
    fn producer(&self, item: usize) -> ProducerId {
        const BASIS: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
        const PRIME: u128 = 0x0100_0000_0000_0000_0000_013b;
        let place = u64::try_from(item).unwrap_or(u64::MAX).to_le_bytes();
        let user = self.user.iter().filter(|user| !user.is_empty());
        let user = user.flat_map(|user| user.bytes().chain([0xfe]));
        let hash = (user.chain(self.text.bytes()).chain([0xff]).chain(place))
            .fold(BASIS, |hash, byte| (hash ^ u128::from(byte)).wrapping_mul(PRIME))
            .to_be_bytes();
        let (halves, _) = hash.as_chunks();
        let folded = halves.iter().fold(0, |folded, half| folded ^ u64::from_be_bytes(*half));
        ProducerId(ProducerStamp::FIRST_KEY_ID | folded >> 2)
    }
}

impl Records {
    /// For each batch that `items` would be written as, whether its partition already knows the key. Writes nothing.
    ///
    /// # Errors
    /// If a partition cannot be queried now.
    pub(crate) async fn probe_key(
        &self,
        key: &IdempotencyKey,
        items: &[(usize, ProduceItem)],
        options: WriteOptions,
    ) -> Result<Vec<bool>, ApiError> {
        let image = self.parts().metadata.image();
        let mut probes = Vec::new();
        for (at, item) in items {
            let (Some(topic), ProducePayload::Records(records)) = (image.topic(&item.topic), &item.payload)
            else {
                continue;
            };
            let count = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX).max(1);
            let partition_of = |record: &PlainRecord| match (item.partition, &record.key) {
                (Some(partition), _) => partition,
                (None, Some(own)) => partition_for_key(own, count),
                (None, None) => key.partition(count),
            };
            let partitions: BTreeSet<PartitionIndex> = records.iter().map(partition_of).collect();
            for partition in partitions.into_iter().filter(|partition| partition.0 < count) {
                // A compacted topic accepts only records with a key.
                let record = PlainRecord { key: Some(Bytes::new()), ..PlainRecord::default() };
                let payload = ProducePayload::Records(vec![record]);
                probes.push((
                    *at,
                    ProduceItem { topic: item.topic.clone(), partition: Some(partition), payload },
                ));
            }
        }
        let outcomes = self.append(probes, Some(&key.asking()), options).await;
        let known =
            outcomes.into_iter().filter_map(|outcome| outcome.result.err()).map(|error| match error.code {
                ErrorCode::OutOfOrderSequence => Ok(true),
                _ if error.retriable() || !error.definite() => Err(error),
                _ => Ok(false),
            });
        known.collect()
    }

    /// Resolves the result of a write with an idempotency key. A duplicate is acknowledged only if the
    /// records stored under the key match the ones sent.
    pub(crate) async fn told_under_key(
        &self,
        (topic, partition, again): (&str, PartitionIndex, Again),
        sent: &Bytes,
        result: Result<Receipt, ApiError>,
        deadline: Instant,
    ) -> Result<Receipt, ApiError> {
        let receipt = match result {
            // A sequence gap means that the key was used before with a different number of records.
            Err(error) if error.code == ErrorCode::OutOfOrderSequence => return Err(key_reused()),
            result => result?,
        };
        if let (Again::ByContent { with_times }, true, Some(first)) =
            (again, receipt.duplicate, receipt.base_offset)
        {
            let stored = self.records_from((topic, partition, first), sent.len(), deadline).await?;
            let sent = decode_records(sent, INFLATED_BYTES_MAX)?;
            // Compaction and retention leave gaps, so records are paired by offset.
            let differs = |stored: &OwnedRecord| {
                let index =
                    stored.offset.0.checked_sub(first.0).and_then(|index| usize::try_from(index).ok());
                index.and_then(|index| sent.get(index)).is_some_and(|sent| !is_same(sent, stored, with_times))
            };
            if stored.iter().any(differs) {
                return Err(key_reused());
            }
        }
        Ok(receipt)
    }

    /// Reads the records of the first batch at or after an offset. Returns no records if the batch no longer
    /// exists.
    ///
    /// # Errors
    /// `OutcomeUnknown` if the partition cannot be read in time.
    async fn records_from(
        &self,
        (topic, partition, first): (&str, PartitionIndex, Offset),
        max_bytes: usize,
        deadline: Instant,
    ) -> Result<Vec<OwnedRecord>, ApiError> {
        let topic = topic.to_owned();
        let item = FetchItem { topic, partition, offset: first, max_bytes, leader_epoch: None };
        let request = FetchRequest {
            items: vec![item],
            min_bytes: 0,
            max_bytes,
            wait: Duration::ZERO,
            // The batch must be visible even if an earlier transaction is still open.
            isolation: Isolation::Uncommitted,
            filter: None,
        };
        let patience = deadline.min(Instant::now() + READ_WITHIN);
        loop {
            let fetched = self.fetch_at_leaders(&request, Instant::now()).await.pop();
            match fetched.map(|item| item.result) {
                Some(Ok(found)) if !found.batches.is_empty() => {
                    return Ok(decode_records(&found.batches[0], INFLATED_BYTES_MAX)?);
                }
                Some(Err(error)) if error.code == ErrorCode::OffsetOutOfRange => return Ok(Vec::new()),
                // A new leader may not know its high watermark yet.
                _ if Instant::now() + PAUSE < patience => tokio::time::sleep(PAUSE).await,
                _ => {
                    let message = "failed to read the records stored under the idempotency key";
                    return Err(ApiError::new(ErrorCode::OutcomeUnknown, message).hint("retry the request"));
                }
            }
        }
    }
}

pub(crate) fn key_reused() -> ApiError {
    ApiError::new(ErrorCode::KeyReused, "the idempotency key was already used for different records")
        .hint("use a unique key for each request")
}

/// Returns true if a header must be equal in all attempts of a request. Times that are relative to the
/// request's arrival can differ.
fn is_compared(name: &str, with_times: bool) -> bool {
    // The target topic is also stored by name, which is all that older brokers wrote. Trace headers can
    // differ between attempts.
    let aside = [EXPIRES, TOPIC_ID_OF, TRACEPARENT, TRACESTATE];
    !aside.contains(&name) && (with_times || name != DELIVER_AT)
}

/// A checksum of everything that [`is_same_record`] compares, reduced to the 31 bits of a sequence number. It
/// is stored, so it must never change.
fn checksum<'a>(records: impl Iterator<Item = &'a PlainRecord>, with_times: bool) -> u32 {
    let mut sum = 0;
    let mut add = |tag: u8, part: Option<&[u8]>| {
        let length = part.map_or(u64::MAX, |part| part.len() as u64);
        for bytes in [&[tag][..], &length.to_le_bytes()[..], part.unwrap_or_default()] {
            sum = crc32c::crc32c_append(sum, bytes);
        }
    };
    for record in records {
        add(b'k', record.key.as_deref());
        add(b'v', record.value.as_deref());
        for (name, value) in record.headers.iter().filter(|(name, _)| is_compared(name, with_times)) {
            add(b'h', Some(name.as_bytes()));
            add(b'=', (!is_null(value)).then_some(&value[..]));
        }
    }
    sum >> 1
}

/// Whether two records have the same key, value and compared headers.
fn is_same(one: &OwnedRecord, other: &OwnedRecord, with_times: bool) -> bool {
    let headers = |record: &OwnedRecord| -> Vec<(String, bool, Bytes)> {
        let headers = record.headers.iter().filter(|(name, _)| is_compared(name, with_times));
        headers.map(|(name, value)| (name.clone(), is_null(value), value.clone())).collect()
    };
    one.key == other.key && one.value == other.value && headers(one) == headers(other)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Brokers of different versions must derive the same producer id from a key. The expected ids were
    /// computed independently.
    #[test]
    fn the_id_of_a_key_never_changes() {
        let id = |key, item| IdempotencyKey::check(key).unwrap().producer(item).0;
        assert_eq!(id("order-4711", 0), 5_851_795_038_215_805_415);
        assert_eq!(id("order-4711", 1), 9_207_425_672_817_809_150);
        assert_eq!(id("order-4712", 0), 7_934_431_746_700_101_443);
        let of = |user: &str| {
            let key = IdempotencyKey::check("order-4711").unwrap();
            IdempotencyKey { user: Some(user.to_owned()), ..key }.producer(0)
        };
        assert_eq!(of("").0, id("order-4711", 0), "unauthenticated clients share one key namespace");
        assert!(of("anna") != of("") && of("anna") != of("ben"), "a key belongs to its user");
    }

    #[test]
    fn a_key_is_visible_text_of_bounded_length() {
        for text in ["", "a b", "a\n", "ä", &"x".repeat(256)] {
            assert!(IdempotencyKey::check(text).is_err(), "{text:?}");
        }
        assert!(IdempotencyKey::check(&"x".repeat(255)).is_ok());
    }
}
