//! Idempotency keys: a request that is retried with the same key returns the result of the first attempt.
//!
//! A key acts as a producer that writes a single batch to a partition. The producer id is derived from the
//! key, so the partition's normal producer deduplication finds the batch, whichever broker receives the retry
//! and whichever replica is leader by then. A partition remembers a producer for at least a day (15 minutes
//! while the broker tracks more than four million), unless 61,440 other producers of its [`ProducerKind`] write
//! to the partition in the meantime.
//!
//! A client's retry is compared with what was written: different records under a used key are rejected
//! instead of being acknowledged as duplicates. The partition compares a checksum, which outlives the
//! records. This module also compares the records that are still in the log, which is the only check for
//! batches written below [`feature_level::KEY_CHECKSUMS`].

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use engine::metadata::feature_level;
use engine::metadata::image::MetadataImage;
use engine::partition::ProducerKind;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, PartitionIndex, ProducerId};
use wire::limits::INFLATED_BYTES_MAX;
use wire::murmur2::partition_for_key;
use wire::record::{BatchHeader, OwnedRecord, ProducerStamp, RecordBatchBuilder, decode_records, is_null};

use crate::access::tracing_spans::{TRACEPARENT, TRACESTATE};
use crate::invalid;
use crate::records::RecordsLayer;
use crate::records::produce_types::{
    DELIVER_AT_HEADER, EXPIRES_AT_HEADER, ProduceWriteOptions, TARGET_TOPIC_ID_HEADER,
};
use crate::{
    FetchRequest, Isolation, PartitionFetchRequest, Principal, ProduceItem, ProducePayload, ProduceReceipt,
    UnencodedRecord,
};

/// The sequence number of a probe. It is far beyond any sequence number that the batch of a key can reach.
const PROBE_SEQUENCE: u32 = 1 << 30;
/// The sequence number of an internal write whose reserved headers the broker has set itself. Producers cannot use the
/// producer ids of keys, and no other internal write has this number. It is stored, and a restore preserves it.
const TRUSTED_SEQUENCE: u32 = 1;
/// Begins the keys that the SDKs generate.
const GENERATED_KEY_PREFIX: &str = "altair-sdk:";
/// Maximum length of a key, in bytes.
const KEY_BYTES_MAX: usize = 255;
/// The timeout for reading the records stored under a key, which can take a moment on a new leader, and the
/// backoff between attempts.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_BACKOFF: Duration = Duration::from_millis(50);

/// A validated idempotency key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct IdempotencyKey {
    text: String,
    /// The user who owns the key; empty for unauthenticated clients. `None` for the broker's internal writes.
    user: Option<String>,
    /// If true, the write only checks whether a partition knows the key, and stores nothing.
    is_probe: bool,
    /// For an internal write, a checksum of the record that it derives from; 0 if there is none.
    source_checksum: u32,
    kind: ProducerKind,
    /// For [`ProducerKind::HttpProducer`], the sequence number of the request. Otherwise 0.
    sequence: u16,
}

/// How a retried write is recognized as a duplicate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DedupMode {
    /// The write has no idempotency key and is not deduplicated.
    Disabled,
    /// Nothing is written: the sender only checks whether the key was already used.
    Probe,
    /// By the key and its source record. Used for internal writes, whose retries may differ in timestamps and
    /// reasons.
    ByKey,
    /// By the key and the records' contents. Delivery times are compared only if `compare_times` is set,
    /// because a relative delay gives a different time on each attempt.
    ByContent { compare_times: bool },
}

impl IdempotencyKey {
    /// Creates a key for an internal write. The text must be 1 to 255 visible ASCII characters.
    pub(crate) fn new_internal(text: &str) -> Result<Self, ApiError> {
        let is_valid =
            (1..=KEY_BYTES_MAX).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic());
        if is_valid {
            let (text, kind) = (text.to_owned(), ProducerKind::InternalKey);
            return Ok(Self { text, user: None, is_probe: false, source_checksum: 0, kind, sequence: 0 });
        }
        Err(invalid(
            "invalid idempotency key: must be 1 to 255 visible ASCII characters",
            "use a random UUID for each request",
        ))
    }

    /// Creates a key for an internal write that derives from the stored record `source`. The text names the
    /// record's offset, which an unclean recovery can assign again, so the key also identifies the content (I16).
    pub(crate) fn for_source(text: &str, source: &OwnedRecord) -> Result<Self, ApiError> {
        let OwnedRecord { key, value, headers, timestamp_ms, .. } = source.clone();
        let record = UnencodedRecord { key, value, headers, ..UnencodedRecord::default() };
        let sum =
            crc32c::crc32c_append(checksum(std::iter::once(&record), true), &timestamp_ms.to_le_bytes());
        Ok(Self { source_checksum: (sum >> 1).max(TRUSTED_SEQUENCE + 1), ..Self::new_internal(text)? })
    }

    /// Makes [`has_trusted_headers`] true for the batch of this internal key. Requires [`feature_level::JOB_ACTIONS`].
    pub(crate) fn with_trusted_headers(self) -> Self {
        Self {
            text: format!("{}:{}", self.text, self.source_checksum),
            source_checksum: TRUSTED_SEQUENCE,
            ..self
        }
    }

    /// Creates the key of a client's request, scoped to its user if the feature level allows.
    pub(crate) fn for_client(
        text: &str,
        principal: &Principal,
        image: &MetadataImage,
    ) -> Result<Self, ApiError> {
        let name =
            if image.feature_level >= feature_level::PER_USER_IDEMPOTENCY { principal.name() } else { "" };
        let kind = match text {
            _ if image.feature_level < feature_level::SDK_PRODUCERS => ProducerKind::Application,
            _ if text.starts_with(GENERATED_KEY_PREFIX) => ProducerKind::GeneratedKey,
            // Older SDKs generate these, but so does an application that uses MD5.
            _ if text.len() == 32 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')) => {
                ProducerKind::HexadecimalKey
            }
            _ => ProducerKind::Application,
        };
        Ok(Self { user: Some(name.to_owned()), kind, ..Self::new_internal(text)? })
    }

    /// Creates the key under which one request of an HTTP producer writes its records for a topic. All of the
    /// producer's requests share one entry in a partition. Requires [`feature_level::SDK_PRODUCERS`].
    pub(crate) fn for_http_producer(
        producer_id: &str,
        sequence: u16,
        topic: &str,
        principal: &Principal,
    ) -> Self {
        // No other key contains a space. The topic matters because all delayed records share the schedule topic.
        let (text, user) = (format!("{producer_id} {topic}"), Some(principal.name().to_owned()));
        Self { text, user, is_probe: false, source_checksum: 0, kind: ProducerKind::HttpProducer, sequence }
    }

    /// Marks a key that is known to be an application's, whatever it looks like.
    pub(crate) fn into_application_key(self) -> Self {
        Self { kind: ProducerKind::Application, ..self }
    }

    /// Returns true if the key is scoped to a user.
    pub(crate) fn has_owner(&self) -> bool {
        self.user.as_ref().is_some_and(|user| !user.is_empty())
    }

    /// Returns the same key in the namespace that all users share.
    pub(crate) fn to_shared(&self) -> Self {
        Self { user: Some(String::new()), ..self.clone() }
    }

    /// Returns a key that only probes whether a partition knows this key.
    pub(crate) fn to_probe(&self) -> Self {
        Self { is_probe: true, ..self.clone() }
    }

    /// Returns how a retry of these records is recognized.
    pub(crate) fn dedup_mode(&self, records: &[UnencodedRecord]) -> DedupMode {
        match self.user {
            _ if self.is_probe => DedupMode::Probe,
            None => DedupMode::ByKey,
            Some(_) => {
                DedupMode::ByContent { compare_times: records.iter().all(|record| record.delay.is_zero()) }
            }
        }
    }

    /// The partition for records without a record key. It is derived from the idempotency key, so that a
    /// retry reaches the same partition.
    pub(crate) fn partition(&self, partition_count: u32) -> PartitionIndex {
        match self.kind {
            // Hashing spreads the records evenly even if the producer writes to several topics in turn.
            ProducerKind::HttpProducer => partition_for_key(
                &[self.text.as_bytes(), &self.sequence.to_le_bytes()].concat(),
                partition_count,
            ),
            _ => partition_for_key(self.text.as_bytes(), partition_count),
        }
    }

    /// Sets the producer id, epoch and base sequence of a batch that holds `records`, which belong to the
    /// request's item at `item_index`.
    pub(crate) fn stamp<'a>(
        &self,
        batch: RecordBatchBuilder,
        item_index: usize,
        dedup: DedupMode,
        records: impl Iterator<Item = &'a UnencodedRecord>,
        feature_level: u32,
    ) -> RecordBatchBuilder {
        let (epoch, base_sequence) = match dedup {
            // A probe. The partition always rejects this sequence number, and the error shows whether it knows the producer.
            DedupMode::Probe => (0, PROBE_SEQUENCE),
            _ if feature_level < feature_level::KEY_CHECKSUMS => (0, 0),
            DedupMode::ByContent { compare_times } => {
                (self.kind.epoch() + self.sequence, checksum(records, compare_times))
            }
            DedupMode::ByKey if feature_level >= feature_level::CONTENT_CHECKSUMS => {
                (ProducerStamp::INTERNAL_KEY_EPOCH, self.source_checksum)
            }
            DedupMode::ByKey | DedupMode::Disabled => (ProducerStamp::INTERNAL_KEY_EPOCH, 0),
        };
        batch.producer(self.producer_id(item_index), epoch, base_sequence)
    }

    /// Derives the producer id: a 128-bit FNV-1a hash of the user, a separator byte that no user name
    /// contains, the key, a separator byte that no key contains, and the item's index. About one key in 10¹³
    /// collides with another key that its partition remembers.
    pub(crate) fn producer_id(&self, item_index: usize) -> ProducerId {
        const BASIS: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
        const PRIME: u128 = 0x0100_0000_0000_0000_0000_013b;
        let index_bytes = u64::try_from(item_index).unwrap_or(u64::MAX).to_le_bytes();
        let user = self.user.iter().filter(|user| !user.is_empty());
        let user = user.flat_map(|user| user.bytes().chain([0xfe]));
        let hash = (user.chain(self.text.bytes()).chain([0xff]).chain(index_bytes))
            .fold(BASIS, |hash, byte| (hash ^ u128::from(byte)).wrapping_mul(PRIME))
            .to_be_bytes();
        let (halves, _) = hash.as_chunks();
        let folded = halves.iter().fold(0, |folded, half| folded ^ u64::from_be_bytes(*half));
        ProducerId(ProducerStamp::FIRST_KEY_ID | folded >> 2)
    }
}

/// True if the batch was written with [`IdempotencyKey::with_trusted_headers`].
pub(crate) fn has_trusted_headers(batch: &BatchHeader) -> bool {
    batch.producer().is_some_and(|stamp| {
        ProducerKind::of(&stamp) == ProducerKind::InternalKey && stamp.first_sequence == TRUSTED_SEQUENCE
    })
}

impl RecordsLayer {
    /// For each batch that `items` would be written as, whether its partition already knows the key. Writes nothing.
    ///
    /// # Errors
    /// If a partition cannot be queried now.
    pub(crate) async fn probe_key(
        &self,
        key: &IdempotencyKey,
        items: &[(usize, ProduceItem)],
        options: ProduceWriteOptions,
    ) -> Result<Vec<bool>, ApiError> {
        let image = self.access.deps().metadata.image();
        let mut probes = Vec::new();
        for (item_index, item) in items {
            let (Some(topic), ProducePayload::Records(records)) = (image.topic(&item.topic), &item.payload)
            else {
                continue;
            };
            let partition_count = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX).max(1);
            let partition_of = |record: &UnencodedRecord| match (item.partition, &record.key) {
                (Some(partition), _) => partition,
                (None, Some(record_key)) => partition_for_key(record_key, partition_count),
                (None, None) => key.partition(partition_count),
            };
            let partitions: BTreeSet<PartitionIndex> = records.iter().map(partition_of).collect();
            for partition in partitions.into_iter().filter(|partition| partition.0 < partition_count) {
                // A compacted topic accepts only records with a key.
                let record = UnencodedRecord { key: Some(Bytes::new()), ..UnencodedRecord::default() };
                let payload = ProducePayload::Records(vec![record]);
                probes.push((
                    *item_index,
                    ProduceItem { topic: item.topic.clone(), partition: Some(partition), payload },
                ));
            }
        }
        let outcomes = self.append(probes, Some(&key.to_probe()), options).await;
        let key_is_known =
            outcomes.into_iter().filter_map(|outcome| outcome.result.err()).map(|error| match error.code {
                ErrorCode::OutOfOrderSequence => Ok(true),
                _ if error.retriable() || !error.definite() => Err(error),
                _ => Ok(false),
            });
        key_is_known.collect()
    }

    /// Resolves the result of a write with an idempotency key. A duplicate is acknowledged only if the
    /// records stored under the key match the ones sent.
    pub(crate) async fn resolve_idempotent_result(
        &self,
        (topic, partition, dedup): (&str, PartitionIndex, DedupMode),
        sent: &Bytes,
        result: Result<ProduceReceipt, ApiError>,
        deadline: Instant,
    ) -> Result<ProduceReceipt, ApiError> {
        let receipt = match result {
            // A sequence gap means that the key was used before with a different number of records.
            Err(error) if error.code == ErrorCode::OutOfOrderSequence => return Err(key_reused_error()),
            result => result?,
        };
        if let (DedupMode::ByContent { compare_times }, true, Some(base_offset)) =
            (dedup, receipt.duplicate, receipt.base_offset)
        {
            let stored = self.read_stored_batch(topic, partition, base_offset, sent.len(), deadline).await?;
            let sent = decode_records(sent, INFLATED_BYTES_MAX)?;
            // Compaction and retention leave gaps, so records are paired by offset.
            let differs = |stored: &OwnedRecord| {
                let index =
                    stored.offset.0.checked_sub(base_offset.0).and_then(|index| usize::try_from(index).ok());
                index
                    .and_then(|index| sent.get(index))
                    .is_some_and(|sent| !is_same_record(sent, stored, compare_times))
            };
            if stored.iter().any(differs) {
                return Err(key_reused_error());
            }
        }
        Ok(receipt)
    }

    /// Reads the records of the first batch at or after an offset. Returns no records if the batch no longer
    /// exists.
    ///
    /// # Errors
    /// `OutcomeUnknown` if the partition cannot be read in time.
    async fn read_stored_batch(
        &self,
        topic: &str,
        partition: PartitionIndex,
        base_offset: Offset,
        max_bytes: usize,
        deadline: Instant,
    ) -> Result<Vec<OwnedRecord>, ApiError> {
        let topic = topic.to_owned();
        let item =
            PartitionFetchRequest { topic, partition, offset: base_offset, max_bytes, leader_epoch: None };
        let request = FetchRequest {
            items: vec![item],
            min_bytes: 0,
            max_bytes,
            wait: Duration::ZERO,
            // The batch must be visible even if an earlier transaction is still open.
            isolation: Isolation::Uncommitted,
            filter: None,
        };
        let retry_deadline = deadline.min(Instant::now() + READ_TIMEOUT);
        loop {
            let fetched = self.fetch_at_leaders(&request, Instant::now()).await.pop();
            match fetched.map(|item| item.result) {
                Some(Ok(fetched_batches)) if !fetched_batches.batches.is_empty() => {
                    return Ok(decode_records(&fetched_batches.batches[0], INFLATED_BYTES_MAX)?);
                }
                Some(Err(error)) if error.code == ErrorCode::OffsetOutOfRange => return Ok(Vec::new()),
                // A new leader may not know its high watermark yet.
                _ if Instant::now() + RETRY_BACKOFF < retry_deadline => {
                    tokio::time::sleep(RETRY_BACKOFF).await
                }
                _ => {
                    let message = "failed to read the records stored under the idempotency key";
                    return Err(ApiError::new(ErrorCode::OutcomeUnknown, message).hint("retry the request"));
                }
            }
        }
    }
}

pub(crate) fn key_reused_error() -> ApiError {
    ApiError::new(ErrorCode::KeyReused, "the idempotency key was already used for different records")
        .hint("use a unique key for each request")
}

/// Returns true if a header must be equal in all attempts of a request. Times that are relative to the
/// request's arrival can differ.
fn is_compared_header(name: &str, compare_times: bool) -> bool {
    // The target topic is also stored by name, which is all that older brokers wrote. Trace headers can
    // differ between attempts.
    let ignored = [EXPIRES_AT_HEADER, TARGET_TOPIC_ID_HEADER, TRACEPARENT, TRACESTATE];
    !ignored.contains(&name) && (compare_times || name != DELIVER_AT_HEADER)
}

/// A checksum of everything that [`is_same_record`] compares, reduced to the 31 bits of a sequence number. It
/// is stored, so it must never change.
fn checksum<'a>(records: impl Iterator<Item = &'a UnencodedRecord>, compare_times: bool) -> u32 {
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
        for (name, value) in record.headers.iter().filter(|(name, _)| is_compared_header(name, compare_times))
        {
            add(b'h', Some(name.as_bytes()));
            add(b'=', (!is_null(value)).then_some(&value[..]));
        }
    }
    sum >> 1
}

/// Whether two records have the same key, value and compared headers.
fn is_same_record(left: &OwnedRecord, right: &OwnedRecord, compare_times: bool) -> bool {
    let headers = |record: &OwnedRecord| -> Vec<(String, bool, Bytes)> {
        let headers = record.headers.iter().filter(|(name, _)| is_compared_header(name, compare_times));
        headers.map(|(name, value)| (name.clone(), is_null(value), value.clone())).collect()
    };
    left.key == right.key && left.value == right.value && headers(left) == headers(right)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Brokers of different versions must derive the same producer id from a key. The expected ids were
    /// computed independently.
    #[test]
    fn producer_id_of_a_key_is_stable() {
        let id = |key, item| IdempotencyKey::new_internal(key).unwrap().producer_id(item).0;
        assert_eq!(id("order-4711", 0), 5_851_795_038_215_805_415);
        assert_eq!(id("order-4711", 1), 9_207_425_672_817_809_150);
        assert_eq!(id("order-4712", 0), 7_934_431_746_700_101_443);
        let id_for_user = |user: &str| {
            let key = IdempotencyKey::new_internal("order-4711").unwrap();
            IdempotencyKey { user: Some(user.to_owned()), ..key }.producer_id(0)
        };
        assert_eq!(id_for_user("").0, id("order-4711", 0), "unauthenticated clients share one key namespace");
        assert!(
            id_for_user("anna") != id_for_user("") && id_for_user("anna") != id_for_user("ben"),
            "a key belongs to its user"
        );
    }

    #[test]
    fn key_must_be_visible_ascii_of_bounded_length() {
        for text in ["", "a b", "a\n", "ä", &"x".repeat(256)] {
            assert!(IdempotencyKey::new_internal(text).is_err(), "{text:?}");
        }
        assert!(IdempotencyKey::new_internal(&"x".repeat(255)).is_ok());
    }
}
