//! The produce path: submits validated batches to the replica and returns the receipts.

use std::time::Duration;

use engine::config::StorageMode;
use engine::metadata::image::MetadataImage;
use engine::partition::{Acks, BatchOutcome, PartitionProduceRequest, ProduceReceipt, Replica};
use engine::transaction::{ProducerIdentity, untag_producer_id};
use futures::future::join_all;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{PartitionIndex, ProducerId};
use wire::record::OwnedRecord;

use crate::PartitionProduceOutcome;
use crate::PartitionRoutingScope;
use crate::ProduceItem;
use crate::ProducePayload;
use crate::UnencodedRecord;
use crate::invalid;
use crate::records::RecordsLayer;
use crate::records::batch_preparation::ValidatedBatches;
use crate::records::coalesce::CoalesceResult;
use crate::records::idempotency::{DedupMode, IdempotencyKey};
use crate::records::produce_types::ProduceWriteOptions;
use crate::records::validate_batches::RequestBudget;

/// Timeout for the metadata refresh that checks whether an unknown producer id was issued recently.
const PRODUCER_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for an internal write by the broker. The caller retries later.
const INTERNAL_WRITE_TIMEOUT: Duration = Duration::from_secs(10);

impl RecordsLayer {
    /// True if the feature level allows storing a batch that reuses sequence numbers.
    #[must_use]
    pub fn stores_sequence_conflicts(&self) -> bool {
        self.access.deps().metadata.image().feature_level
            >= engine::metadata::feature_level::STORED_SEQUENCE_CONFLICTS
    }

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
        self.write_internal_records(topic, partition, vec![record], &key).await
    }

    /// Like [`Self::write_internal_record`], for records that belong to one partition.
    pub(crate) async fn write_internal_records(
        &self,
        topic: &str,
        partition: Option<PartitionIndex>,
        records: Vec<UnencodedRecord>,
        key: &IdempotencyKey,
    ) -> Result<ProduceReceipt, ApiError> {
        // The partition of a delayed record or a dead letter may have been chosen before the topic was indexed,
        // and the topic would now reject it on every retry.
        let is_indexed =
            self.access.deps().metadata.image().topic(topic).is_some_and(|topic| topic.has_key_index());
        let partition = partition.filter(|_| !is_indexed);
        let deadline = Instant::now() + INTERNAL_WRITE_TIMEOUT;
        let payload = ProducePayload::Records(records);
        let item = ProduceItem { topic: topic.to_owned(), partition, payload };
        let options = ProduceWriteOptions::durable(deadline);
        let outcome = self.append([(0, item)], Some(key), options).await.pop();
        outcome.map_or_else(
            || Err(invalid("the request contains no records", "send at least one record")),
            |outcome| outcome.result,
        )
    }

    /// Like [`Self::write_internal_record`] for each record in turn, but in one request. Writes nothing and returns `None`
    /// if a record is invalid, or if they belong to different partitions. After an error that is not definite, any
    /// of them may have been written.
    pub(crate) async fn write_internal_records_together(
        &self,
        topic: &str,
        records: Vec<(Option<PartitionIndex>, UnencodedRecord, IdempotencyKey)>,
    ) -> Option<Result<(), ApiError>> {
        let image = self.access.deps().metadata.image();
        let is_indexed = image.topic(topic)?.has_key_index();
        let (mut together, mut budget) = (None::<ValidatedBatches>, RequestBudget::default());
        for (partition, record, key) in records {
            let (partition, payload) =
                (partition.filter(|_| !is_indexed), ProducePayload::Records(vec![record]));
            let item = ProduceItem { topic: topic.to_owned(), partition, payload };
            let next = self.prepare_item(&image, (0, item), Some(&key), &mut budget).pop()?.ok()?;
            match &mut together {
                None => together = Some(ValidatedBatches { checksums: None, ..next }),
                Some(all) if all.partition == next.partition => all.batches.extend(next.batches),
                Some(_) => return None,
            }
        }
        let options = ProduceWriteOptions::durable(Instant::now() + INTERNAL_WRITE_TIMEOUT);
        Some(self.submit_batches(&image, together?, options).await.result.map(drop).map_err(|error| {
            // The partition has stored the other batches. A reused key is such a rejection, too.
            let is_partial = BatchOutcome::is_rejection(error.code) || !error.retriable();
            if is_partial { ApiError { code: ErrorCode::OutcomeUnknown, ..error } } else { error }
        }))
    }

    /// True if a partition remembers a [`Self::write_internal_record`] with this key. Writes nothing.
    pub(crate) async fn has_internal_key(
        &self,
        topic: &str,
        partition: PartitionIndex,
        key: &str,
        deadline: Instant,
    ) -> Result<bool, ApiError> {
        let payload = ProducePayload::Records(vec![UnencodedRecord::default()]);
        let item = ProduceItem { topic: topic.to_owned(), partition: Some(partition), payload };
        let options = ProduceWriteOptions::durable(deadline);
        Ok(self.probe_key(&IdempotencyKey::new_internal(key)?, &[(0, item)], options).await?.contains(&true))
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
            checksums,
            item_index,
            record_indexes,
            received_ms,
            append_ms,
            dedup,
            key_write,
        } = validated;
        let produce = PartitionProduceRequest {
            batches,
            checksums,
            acks: options.acks,
            deadline: options.deadline,
            key_write,
        };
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
            (Ok(()), PartitionRoutingScope::Cluster) if !options.waits_for_leader => {
                self.try_produce(&topic, partition, &produce).await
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
            .hint("request a producer id with InitProducer"))
    }
}

/// Returns the producer's id and epoch if the batches are transactional.
fn transactional_producer(produce: &PartitionProduceRequest) -> Option<ProducerIdentity> {
    let (first, _) = produce.batches.first().filter(|(first, _)| first.is_transactional())?;
    first.producer().map(|stamp| ProducerIdentity { id: stamp.id, epoch: stamp.epoch })
}

/// Converts a failed metadata refresh to a retriable error: nothing was written, and a retry may reach the
/// metadata leader.
fn producer_lookup_error(error: ApiError) -> ApiError {
    ApiError::new(ErrorCode::NotReady, "this broker cannot verify the producer id yet")
        .reason(error.message)
        .retry_after_ms(100)
}
