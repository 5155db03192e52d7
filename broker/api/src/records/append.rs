//! The produce path: validates records, splits them by partition, submits them to the replica and returns the
//! receipts.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use engine::config::StorageMode;
use engine::metadata::feature_level;
use engine::metadata::image::{MetadataImage, Topic};
use engine::partition::{Acks, KeyWrite, PartitionProduceRequest, ProduceReceipt, Replica};
use engine::transaction::{ProducerIdentity, untag_producer_id};
use futures::future::join_all;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{PartitionIndex, ProducerId, TopicPartition};
use wire::murmur2::partition_for_key;
use wire::record::{
    BatchHeader, Compression, OwnedRecord, RecordBatchBuilder, set_append_time, set_transaction,
};

use crate::PartitionProduceOutcome;
use crate::PartitionRoutingScope;
use crate::ProduceItem;
use crate::ProducePayload;
use crate::UnencodedRecord;
use crate::invalid;
use crate::records::RecordsLayer;
use crate::records::coalesce::CoalesceResult;
use crate::records::idempotency::{DedupMode, IdempotencyKey};
use crate::records::produce_types::ProduceWriteOptions;
use crate::records::record_limits::RecordLimits;
use crate::records::validate_batches::{
    RequestBudget, check_key_partition, validate_batches, validate_encoded_batch,
};
use crate::routing::replica_lookup;
use crate::topics::restore_checks::reject_if_restoring;

/// Timeout for the metadata refresh that checks whether an unknown producer id was issued recently.
const PRODUCER_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for an internal write by the broker. The caller retries later.
const INTERNAL_WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// Validated batches for one partition.
pub(crate) struct ValidatedBatches {
    pub(crate) topic: String,
    pub(crate) partition: PartitionIndex,
    batches: Vec<(BatchHeader, Bytes)>,
    /// This field and the next three are copied to [`PartitionProduceOutcome`].
    item_index: usize,
    record_indexes: Vec<usize>,
    received_ms: i64,
    append_ms: Option<i64>,
    dedup: DedupMode,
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
    /// Writes an internal record of the broker. Retries with the same idempotency `key` and `source` record
    /// write it only once.
    pub(crate) async fn write_internal_record(
        &self,
        topic: &str,
        partition: Option<PartitionIndex>,
        record: UnencodedRecord,
        (key, source): (&str, Option<&OwnedRecord>),
    ) -> Result<ProduceReceipt, ApiError> {
        let key = match source {
            Some(source) => IdempotencyKey::for_source(key, source)?,
            None => IdempotencyKey::new_internal(key)?,
        };
        // The partition of a delayed record or a dead letter may have been chosen before the topic was indexed,
        // and the topic would now reject it on every retry.
        let is_indexed =
            self.access.deps().metadata.image().topic(topic).is_some_and(|topic| topic.has_key_index());
        let partition = partition.filter(|_| !is_indexed);
        let deadline = Instant::now() + INTERNAL_WRITE_TIMEOUT;
        let payload = ProducePayload::Records(vec![record]);
        let item = ProduceItem { topic: topic.to_owned(), partition, payload };
        let options =
            ProduceWriteOptions { acks: Acks::All, reach: PartitionRoutingScope::Cluster, deadline };
        let outcome = self.append([(0, item)], Some(&key), options).await.pop();
        outcome.map_or_else(
            || Err(invalid("the request contains no records", "send at least one record")),
            |outcome| outcome.result,
        )
    }

    /// Appends items, each given with its index in the request.
    pub(crate) async fn append(
        &self,
        items: impl IntoIterator<Item = (usize, ProduceItem)> + Send,
        key: Option<&IdempotencyKey>,
        options: ProduceWriteOptions,
    ) -> Vec<PartitionProduceOutcome> {
        let items: Vec<_> = items.into_iter().collect();
        if key.is_none() && options.reach == PartitionRoutingScope::Cluster {
            return self.append_unordered(items, options).await;
        }
        let image = self.access.deps().metadata.image();
        self.append_immediately(&image, items, key, options).await
    }

    /// Like [`Self::append`], but a single record may wait to share a batch, so later requests can overtake it.
    pub(crate) async fn append_unordered(
        &self,
        mut items: Vec<(usize, ProduceItem)>,
        options: ProduceWriteOptions,
    ) -> Vec<PartitionProduceOutcome> {
        let image = self.access.deps().metadata.image();
        let _in_flight = match self.try_coalesce(&image, &mut items, options).await {
            CoalesceResult::NotCoalesced(guard) => guard,
            CoalesceResult::Coalesced(outcome) => return vec![outcome],
        };
        self.append_immediately(&image, items, None, options).await
    }

    async fn append_immediately(
        &self,
        image: &MetadataImage,
        items: Vec<(usize, ProduceItem)>,
        key: Option<&IdempotencyKey>,
        options: ProduceWriteOptions,
    ) -> Vec<PartitionProduceOutcome> {
        let mut budget = RequestBudget::default();
        let prepared: Vec<_> =
            items.into_iter().flat_map(|item| self.prepare_item(image, item, key, &mut budget)).collect();
        if options.reach == PartitionRoutingScope::Cluster {
            return self.submit_in_partition_order(image, prepared, options).await;
        }
        let writes = prepared.into_iter().map(|entry| async {
            match entry {
                Ok(validated) => self.submit_batches(image, validated, options).await,
                Err(rejected) => rejected,
            }
        });
        // `join_all` first polls the futures in order, so the batches are submitted in request order.
        join_all(writes).await
    }

    pub(crate) async fn submit_batches(
        &self,
        image: &MetadataImage,
        validated: ValidatedBatches,
        options: ProduceWriteOptions,
    ) -> PartitionProduceOutcome {
        let ValidatedBatches {
            topic,
            partition,
            batches,
            item_index,
            record_indexes,
            received_ms,
            append_ms,
            dedup,
            key_write,
        } = validated;
        let produce =
            PartitionProduceRequest { batches, acks: options.acks, deadline: options.deadline, key_write };
        let outcome = |result| PartitionProduceOutcome {
            topic: topic.clone(),
            partition,
            item_index,
            record_indexes,
            received_ms,
            append_ms,
            result,
            delayed_ids: Vec::new(),
        };
        if dedup == DedupMode::Probe {
            return outcome(self.produce_at_leader(&topic, partition, &produce).await);
        }
        let (records, bytes) = (produce.records(), u64::try_from(produce.bytes()).unwrap_or(u64::MAX));
        let metrics = self.access.metrics();
        metrics.messages_received.inc_by(records);
        metrics.produced_bytes.inc_by(bytes);
        for (header, _) in &produce.batches {
            metrics.batch_size.observe(f64::from(header.record_count));
        }
        let idempotent_batch = produce.batches.first().filter(|_| dedup != DedupMode::Disabled).cloned();
        let producer_check = if idempotent_batch.is_some() {
            Ok(())
        } else {
            self.check_producer_ids_issued(image, &produce).await
        };
        let result = match (producer_check, options.reach) {
            (Err(error), _) => Err(error),
            (Ok(()), PartitionRoutingScope::Broker) => {
                self.produce_local(image, &topic, partition, produce).await
            }
            (Ok(()), PartitionRoutingScope::Cluster) => {
                self.produce_at_leader(&topic, partition, &produce).await
            }
        };
        let result = match idempotent_batch {
            Some((_, sent)) => {
                let target = (topic.as_str(), partition, dedup);
                Box::pin(self.resolve_idempotent_result(target, &sent, result, options.deadline)).await
            }
            None => result,
        };
        match &result {
            Ok(_) => {
                metrics.topics.record_stored(&topic, records, bytes);
                metrics.stored_bytes.inc_by(bytes);
                metrics.messages_stored.inc_by(records)
            }
            // A failed condition is a normal result of compare-and-set, and must not trigger alerts.
            Err(error) if error.code == ErrorCode::ConditionFailed => 0,
            Err(error) => {
                metrics.record_failed(error.code, records);
                0
            }
        };
        outcome(result)
    }

    /// True if this broker stores records in memory, and loses them when it exits.
    pub fn is_in_memory(&self) -> bool {
        self.access.deps().config.storage.mode == StorageMode::Memory
    }

    /// Appends validated batches to a replica on this broker.
    pub(crate) async fn produce_local(
        &self,
        image: &MetadataImage,
        topic: &str,
        partition: PartitionIndex,
        produce: PartitionProduceRequest,
    ) -> Result<ProduceReceipt, ApiError> {
        let replica = self.routing.replica(image, self.routing.topic(image, topic)?, partition)?;
        let mut receipt = match transactional_producer(&produce) {
            Some(producer) => Box::pin(self.produce_in_transaction(&replica, producer, produce)).await?,
            None => replica.produce(produce).await?,
        };
        if self.is_in_memory() {
            // In memory mode, no broker has the records on a real disk.
            receipt.on_disk.clear();
        }
        Ok(receipt)
    }

    /// Appends batches to a producer's open transaction. The partition must already have been added to the
    /// transaction.
    async fn produce_in_transaction(
        &self,
        replica: &Replica,
        producer: ProducerIdentity,
        produce: PartitionProduceRequest,
    ) -> Result<ProduceReceipt, ApiError> {
        let deadline = produce.deadline;
        let partition_id = replica.topic_partition();
        let metadata = &self.access.deps().metadata;
        let mut number = metadata.image().transactions.open_transaction_number(producer, &partition_id);
        if number.is_err() {
            // The partition may have been added through another broker, and the local image may not show that
            // yet.
            metadata.refresh(deadline).await?;
            number = metadata.image().transactions.open_transaction_number(producer, &partition_id);
        }
        let number = number?;
        if replica.is_in_transaction(producer, number) {
            return replica.produce(produce).await;
        }
        let opened = replica.open_transaction(producer, number, deadline);
        if produce.acks != Acks::All {
            // Open the transaction first: without `Acks::All`, the producer would never learn that its
            // batches were rejected.
            opened.await?;
            return replica.produce(produce).await;
        }
        // Usually both entries are committed in one Raft round. If the records are applied first, they are
        // rejected and written again.
        match tokio::join!(opened, replica.produce(produce.clone())) {
            (opened, Err(error)) if error.code == ErrorCode::TransactionNotOpen => {
                opened?;
                replica.produce(produce).await
            }
            (_, result) => result,
        }
    }

    /// Rejects producer ids that were never issued. A client that guessed one could fence the producer that
    /// receives the id later.
    pub(crate) async fn check_producer_ids_issued(
        &self,
        image: &MetadataImage,
        produce: &PartitionProduceRequest,
    ) -> Result<(), ApiError> {
        let producers = produce.batches.iter().filter_map(|(header, _)| header.producer());
        if let Some(stamp) =
            producers.clone().find(|stamp| image.mirrors.is_foreign_producer(untag_producer_id(stamp.id)))
        {
            let message = format!("producer id {} was issued by another cluster", stamp.id);
            return Err(ApiError::new(ErrorCode::UnknownProducer, message).hint("restart the producer"));
        }
        match producers.map(|producer| producer.id).max_by_key(|id| untag_producer_id(*id)) {
            Some(id) => self.check_producer_id_issued(image, id, produce.deadline).await,
            None => Ok(()),
        }
    }

    pub(crate) async fn check_producer_id_issued(
        &self,
        image: &MetadataImage,
        id: ProducerId,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        if untag_producer_id(id) < image.next_producer {
            return Ok(());
        }
        // Another broker may have issued the id a moment ago.
        let metadata = &self.access.deps().metadata;
        Box::pin(metadata.refresh(deadline.min(Instant::now() + PRODUCER_LOOKUP_TIMEOUT)))
            .await
            .map_err(producer_lookup_error)?;
        if untag_producer_id(id) < metadata.image().next_producer {
            return Ok(());
        }
        Err(ApiError::new(ErrorCode::UnknownProducer, format!("producer id {id} was never issued"))
            .hint("request a producer id with InitProducer; the SDK does this automatically"))
    }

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
                let batches = validate_batches(topic, bytes, &mut budget.decompress_bytes, validator)?;
                check_transactional_batches(image, &batches)?;
                check_key_partition(topic, partition, &batches)?;
                RecordLimits::from_topic(topic).check(&batches, received_ms)?;
                let (batches, append_ms) = apply_append_time(topic, batches, received_ms);
                Ok(vec![ValidatedBatches {
                    topic: item.topic,
                    partition,
                    batches,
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
            let (batches, append_ms) =
                apply_append_time(topic, vec![validate_encoded_batch(topic, builder.build()?)?], now);
            if dedup != DedupMode::Probe {
                RecordLimits::from_topic(topic).check(&batches, now)?;
                check_key_partition(topic, partition, &batches)?;
            }
            validated.push(ValidatedBatches {
                topic: topic.name.clone(),
                partition,
                batches,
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

/// Returns the producer's id and epoch if the batches are transactional.
fn transactional_producer(produce: &PartitionProduceRequest) -> Option<ProducerIdentity> {
    let (first, _) = produce.batches.first().filter(|(first, _)| first.is_transactional())?;
    first.producer().map(|stamp| ProducerIdentity { id: stamp.id, epoch: stamp.epoch })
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

/// Converts a failed metadata refresh to a retriable error: nothing was written, and a retry may reach the
/// metadata leader.
fn producer_lookup_error(error: ApiError) -> ApiError {
    ApiError::new(ErrorCode::NotReady, "this broker cannot verify the producer id yet")
        .reason(error.message)
        .retry_after_ms(100)
}

fn push_record(builder: &mut RecordBatchBuilder, record: &UnencodedRecord, now: i64) {
    let headers: Vec<(&str, &[u8])> =
        record.headers.iter().map(|(name, value)| (name.as_str(), value.as_ref())).collect();
    let timestamp = if record.timestamp_ms == 0 { now } else { record.timestamp_ms };
    builder.push(timestamp, record.key.as_deref(), record.value.as_deref(), &headers);
}
