//! Prepares produced records for an append: validates them, splits them by partition and encodes them as batches.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use engine::metadata::feature_level;
use engine::metadata::image::{MetadataImage, Topic};
use engine::partition::{ContentChecksum, KeyWrite, ProduceReceipt};
use engine::transaction::ProducerIdentity;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{PartitionIndex, TopicPartition};
use wire::murmur2::partition_for_key;
use wire::record::{BatchHeader, Compression, RecordBatchBuilder, set_append_time, set_transaction};

use crate::PartitionProduceOutcome;
use crate::ProduceItem;
use crate::ProducePayload;
use crate::UnencodedRecord;
use crate::invalid;
use crate::records::RecordsLayer;
use crate::records::idempotency::{DedupMode, IdempotencyKey};
use crate::records::record_checks::RecordChecks;
use crate::records::validate_batches::{RequestBudget, validate_batches, validate_encoded_batch};
use crate::routing::replica_lookup;
use crate::topics::restore_checks::reject_if_restoring;

/// Validated batches for one partition.
pub(crate) struct ValidatedBatches {
    pub(crate) topic: String,
    pub(crate) partition: PartitionIndex,
    pub(super) batches: Vec<(BatchHeader, Bytes)>,
    /// The content checksum of each batch, if they are known.
    pub(super) checksums: Option<Vec<Option<ContentChecksum>>>,
    /// This field and the next three are copied to [`PartitionProduceOutcome`].
    pub(super) item_index: usize,
    pub(super) record_indexes: Vec<usize>,
    pub(super) received_ms: i64,
    pub(super) append_ms: Option<i64>,
    pub(super) dedup: DedupMode,
    /// Set for a write by key.
    pub(crate) key_write: Option<KeyWrite>,
}

impl ValidatedBatches {
    /// The destination topic and partition.
    pub(crate) fn topic_partition(&self) -> TopicPartition {
        TopicPartition { topic: self.topic.clone(), partition: self.partition }
    }

    /// The total number of records.
    pub(crate) fn record_count(&self) -> u64 {
        self.batches.iter().map(|(header, _)| u64::try_from(header.record_count).unwrap_or(0)).sum()
    }

    /// The total size of the batches in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.batches.iter().map(|(_, batch)| batch.len()).sum()
    }

    /// Appends the batches of `other`, which must be for the same partition.
    pub(crate) fn extend(&mut self, other: Self) {
        self.batches.extend(other.batches);
        self.checksums = None;
    }

    /// Makes the record indexes relative to a larger item in which these records start at `first_index`.
    pub(crate) fn with_index_offset(mut self, first_index: usize) -> Self {
        self.record_indexes.iter_mut().for_each(|index| *index += first_index);
        self
    }

    /// Marks the batches as part of a producer's transaction. `next_sequence` is the producer's next sequence
    /// number in the partition, and is advanced past the batches.
    pub(crate) fn mark_transactional(
        &mut self,
        producer: ProducerIdentity,
        next_sequence: &mut u32,
    ) -> Result<(), ApiError> {
        self.checksums = None;
        for (header, batch) in &mut self.batches {
            let mut stamped = BytesMut::from(&batch[..]);
            set_transaction(&mut stamped, producer.id, producer.epoch, *next_sequence);
            *next_sequence += header.last_offset_delta.cast_unsigned() + 1;
            (*header, *batch) = (BatchHeader::parse(&stamped)?, stamped.freeze());
        }
        Ok(())
    }

    /// Combines these batches with the result of their write.
    pub(crate) fn into_outcome(self, result: Result<ProduceReceipt, ApiError>) -> PartitionProduceOutcome {
        let Self { topic, partition, item_index, record_indexes, received_ms, append_ms, .. } = self;
        let delayed_ids = Vec::new();
        PartitionProduceOutcome {
            topic,
            partition,
            item_index,
            record_indexes,
            received_ms,
            append_ms,
            result,
            delayed_ids,
        }
    }
}

impl RecordsLayer {
    /// Validates an item and splits it by partition. If validation fails, returns a single failed outcome.
    pub(crate) fn prepare_item(
        &self,
        image: &MetadataImage,
        (item_index, item): (usize, ProduceItem),
        key: Option<&IdempotencyKey>,
        budget: &mut RequestBudget,
    ) -> Vec<Result<ValidatedBatches, PartitionProduceOutcome>> {
        let record_count = match &item.payload {
            ProducePayload::Batches(_) => 0,
            ProducePayload::Records(records) => records.len(),
        };
        let (topic, partition) = (item.topic.clone(), item.partition.unwrap_or_default());
        match self.validate_item(image, item_index, item, key, budget) {
            Ok(parts) => parts.into_iter().map(Ok).collect(),
            Err(error) => {
                let records = u64::try_from(record_count.max(1)).unwrap_or(u64::MAX);
                self.access.metrics().messages_received.inc_by(records);
                self.access.metrics().record_failed(error.code, records);
                let (record_indexes, received_ms) = ((0..record_count).collect(), self.access.now_ms());
                let (item_index, append_ms, result, delayed_ids) = (item_index, None, Err(error), Vec::new());
                vec![Err(PartitionProduceOutcome {
                    topic,
                    partition,
                    item_index,
                    record_indexes,
                    received_ms,
                    append_ms,
                    result,
                    delayed_ids,
                })]
            }
        }
    }

    fn validate_item(
        &self,
        image: &MetadataImage,
        item_index: usize,
        item: ProduceItem,
        key: Option<&IdempotencyKey>,
        budget: &mut RequestBudget,
    ) -> Result<Vec<ValidatedBatches>, ApiError> {
        let topic = self.routing.topic(image, &item.topic)?;
        reject_if_restoring(topic)?;
        match (item.payload, item.partition) {
            (ProducePayload::Batches(_), _) if key.is_some() => Err(invalid(
                "an idempotency key cannot be used with record batches",
                "use a producer id and sequence numbers, or send plain records",
            )),
            (ProducePayload::Batches(_), None) => Err(invalid(
                "record batches require a partition",
                "specify the partition, or send plain records and let the broker choose one",
            )),
            (ProducePayload::Batches(bytes), Some(partition)) => {
                replica_lookup::partition(topic, partition)?;
                let received_ms = self.access.now_ms();
                let validator = self.schemas.validator(image, topic, budget.deadline);
                let checks = RecordChecks::new(topic, partition, received_ms);
                let (batches, checksums) =
                    validate_batches(bytes, &mut budget.decompress_bytes, &checks, validator)?;
                check_transactional_batches(image, &batches)?;
                let (batches, append_ms) = apply_append_time(topic, batches, received_ms);
                Ok(vec![ValidatedBatches {
                    topic: item.topic,
                    partition,
                    batches,
                    checksums: Some(checksums),
                    item_index,
                    record_indexes: Vec::new(),
                    received_ms,
                    append_ms,
                    dedup: DedupMode::Disabled,
                    key_write: None,
                }])
            }
            (ProducePayload::Records(records), partition) => {
                let mut validated =
                    self.build_batches(topic, partition, records, key.map(|key| (key, item_index)))?;
                validated.iter_mut().for_each(|validated| validated.item_index = item_index);
                Ok(validated)
            }
        }
    }

    /// Checks whether a topic would accept a record, without writing it.
    ///
    /// # Errors
    /// The error that writing the record would return.
    pub(crate) fn validate_record(
        &self,
        topic: &Topic,
        partition: Option<PartitionIndex>,
        record: &UnencodedRecord,
    ) -> Result<(), ApiError> {
        self.build_batches(topic, partition, vec![record.clone()], None).map(drop)
    }

    /// Encodes plain records into one batch per partition.
    pub(crate) fn build_batches(
        &self,
        topic: &Topic,
        partition: Option<PartitionIndex>,
        records: Vec<UnencodedRecord>,
        key: Option<(&IdempotencyKey, usize)>,
    ) -> Result<Vec<ValidatedBatches>, ApiError> {
        if records.is_empty() {
            return Err(invalid("the request contains no records", "send at least one record"));
        }
        if let Some(partition) = partition {
            replica_lookup::partition(topic, partition)?;
        }
        let partition_count = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX).max(1);
        // All records without a key in one request go to the same partition, because one large batch is
        // cheaper than many small ones.
        let keyless_partition = match key {
            Some((key, _)) => key.partition(partition_count),
            None => {
                PartitionIndex(self.partitioner.window_at(self.access.started.elapsed()) % partition_count)
            }
        };
        let new_builder = || RecordBatchBuilder::new(Compression::None);
        let dedup = key.map_or(DedupMode::Disabled, |(key, _)| key.dedup_mode(&records));
        let now = self.access.now_ms();
        let mut builders: BTreeMap<PartitionIndex, (RecordBatchBuilder, Vec<usize>)> = BTreeMap::new();
        for (index, record) in records.iter().enumerate() {
            let target = partition.unwrap_or_else(|| match &record.key {
                Some(key) => partition_for_key(key, partition_count),
                None => keyless_partition,
            });
            let (builder, record_indexes) =
                builders.entry(target).or_insert_with(|| (new_builder(), Vec::new()));
            push_record(builder, record, now);
            record_indexes.push(index);
        }
        let mut validated = Vec::with_capacity(builders.len());
        for (partition, (mut builder, record_indexes)) in builders {
            if let Some((key, item_index)) = key {
                let batched = record_indexes.iter().filter_map(|index| records.get(*index));
                builder = key.stamp(
                    builder,
                    item_index,
                    dedup,
                    batched,
                    self.access.deps().metadata.image().feature_level,
                );
            }
            let checks = if dedup == DedupMode::Probe {
                RecordChecks::with_key_check_only(topic)
            } else {
                RecordChecks::new(topic, partition, now)
            };
            let (batches, append_ms) =
                apply_append_time(topic, vec![validate_encoded_batch(builder.build()?, &checks)?], now);
            validated.push(ValidatedBatches {
                topic: topic.name.clone(),
                partition,
                batches,
                checksums: None,
                item_index: 0,
                record_indexes,
                received_ms: now,
                append_ms,
                dedup,
                key_write: None,
            });
        }
        Ok(validated)
    }
}

/// Rejects transactional batches if the cluster does not support transactions yet, or if they are mixed with
/// batches from outside that transaction, which the replica would have to separate.
fn check_transactional_batches(
    image: &MetadataImage,
    batches: &[(BatchHeader, Bytes)],
) -> Result<(), ApiError> {
    if !batches.iter().any(|(header, _)| header.is_transactional()) {
        return Ok(());
    }
    if image.feature_level < feature_level::TRANSACTIONS {
        return Err(ApiError::new(
            ErrorCode::NotSupported,
            "transactions are not available until the cluster upgrade is finalized",
        ));
    }
    let producer_of = |header: &BatchHeader| {
        (header.is_transactional(), header.producer().map(|stamp| (stamp.id, stamp.epoch)))
    };
    let first = batches.first().map(|(header, _)| producer_of(header));
    if batches.iter().all(|(header, _)| Some(producer_of(header)) == first) {
        return Ok(());
    }
    Err(invalid(
        "transactional batches are mixed with other batches",
        "send the batches of a transaction in a separate request",
    ))
}

/// Stamps the batches with `now_ms` if the topic uses the broker's append time. Also returns that time if it
/// was applied.
fn apply_append_time(
    topic: &Topic,
    batches: Vec<(BatchHeader, Bytes)>,
    now_ms: i64,
) -> (Vec<(BatchHeader, Bytes)>, Option<i64>) {
    if !topic.has_append_time() {
        return (batches, None);
    }
    let stamped = batches.into_iter().map(|(header, batch)| {
        let mut batch = BytesMut::from(batch);
        set_append_time(&mut batch, now_ms);
        let batch = batch.freeze();
        (BatchHeader::parse(&batch).unwrap_or(header), batch)
    });
    (stamped.collect(), Some(now_ms))
}

fn push_record(builder: &mut RecordBatchBuilder, record: &UnencodedRecord, now: i64) {
    let headers: Vec<(&str, &[u8])> =
        record.headers.iter().map(|(name, value)| (name.as_str(), value.as_ref())).collect();
    let timestamp = if record.timestamp_ms == 0 { now } else { record.timestamp_ms };
    builder.push(timestamp, record.key.as_deref(), record.value.as_deref(), &headers);
}
