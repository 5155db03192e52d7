//! The produce path: validates records, splits them by partition, submits them to the replica and returns the
//! receipts.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use engine::config::StorageMode;
use engine::metadata::image::{MetadataImage, Topic};
use engine::metadata::level;
use engine::partition::{Acks, ProduceBatches, Receipt, Replica};
use engine::transaction::{Identity, untag_producer_id};
use futures::future::join_all;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{PartitionIndex, ProducerId, TopicPartition};
use wire::limits::INFLATED_REQUEST_BYTES_MAX;
use wire::murmur2::partition_for_key;
use wire::record::{BatchHeader, Compression, RecordBatchBuilder, set_append_time, set_transaction};

use crate::PlainRecord;
use crate::ProduceItem;
use crate::ProduceOutcome;
use crate::ProducePayload;
use crate::Reach;
use crate::invalid;
use crate::records::Records;
use crate::records::admission::{admitted, admitted_own};
use crate::records::item::WriteOptions;
use crate::records::keyed::{Again, IdempotencyKey};
use crate::records::restoring::not_while_restoring;
use crate::records::together::Way;
use crate::routes::route;

/// Timeout for the metadata refresh that checks whether an unknown producer id was issued recently.
const PRODUCER_KNOWN_WITHIN: Duration = Duration::from_secs(2);
/// Timeout for an internal write by the broker. The caller retries later.
const OWN_WITHIN: Duration = Duration::from_secs(10);

/// Validated batches for one partition.
pub(crate) struct CheckedBatches {
    pub(crate) topic: String,
    pub(crate) partition: PartitionIndex,
    batches: Vec<(BatchHeader, Bytes)>,
    /// This field and the next three are copied to [`ProduceOutcome`].
    item: usize,
    places: Vec<usize>,
    taken_ms: i64,
    append_ms: Option<i64>,
    again: Again,
}

impl CheckedBatches {
    /// The destination topic and partition.
    pub(crate) fn of(&self) -> TopicPartition {
        TopicPartition { topic: self.topic.clone(), partition: self.partition }
    }

    /// The total number of records.
    pub(crate) fn records(&self) -> u64 {
        self.batches.iter().map(|(header, _)| u64::try_from(header.record_count).unwrap_or(0)).sum()
    }

    /// The total size of the batches in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.batches.iter().map(|(_, batch)| batch.len()).sum()
    }

    /// Appends the batches of `other`, which must be for the same partition.
    pub(crate) fn add(&mut self, other: Self) {
        self.batches.extend(other.batches);
    }

    /// Makes the record indexes relative to a larger item in which these records start at `first_index`.
    pub(crate) fn from(mut self, first: usize) -> Self {
        self.places.iter_mut().for_each(|place| *place += first);
        self
    }

    /// Marks the batches as part of a producer's transaction. `next_sequence` is the producer's next sequence
    /// number in the partition, and is advanced past the batches.
    pub(crate) fn join(&mut self, by: Identity, next: &mut u32) -> Result<(), ApiError> {
        for (header, batch) in &mut self.batches {
            let mut joined = BytesMut::from(&batch[..]);
            set_transaction(&mut joined, by.id, by.epoch, *next);
            *next += header.last_offset_delta.cast_unsigned() + 1;
            (*header, *batch) = (BatchHeader::parse(&joined)?, joined.freeze());
        }
        Ok(())
    }

    /// Combines these batches with the result of their write.
    pub(crate) fn outcome(self, result: Result<Receipt, ApiError>) -> ProduceOutcome {
        let Self { topic, partition, item, places, taken_ms, append_ms, .. } = self;
        let scheduled = Vec::new();
        ProduceOutcome { topic, partition, item, places, taken_ms, append_ms, result, scheduled }
    }
}

impl Records {
    /// Writes an internal record of the broker. Retries with the same idempotency `key` write it only once.
    pub(crate) async fn write_once(
        &self,
        topic: &str,
        partition: Option<PartitionIndex>,
        record: PlainRecord,
        key: &str,
    ) -> Result<Receipt, ApiError> {
        let key = IdempotencyKey::check(key)?;
        let deadline = Instant::now() + OWN_WITHIN;
        let payload = ProducePayload::Records(vec![record]);
        let item = ProduceItem { topic: topic.to_owned(), partition, payload };
        let options = WriteOptions { acks: Acks::All, reach: Reach::Cluster, deadline };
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
        options: WriteOptions,
    ) -> Vec<ProduceOutcome> {
        let image = self.parts().metadata.image();
        let mut left = INFLATED_REQUEST_BYTES_MAX;
        let mut items: Vec<_> = items.into_iter().collect();
        let _ahead = match key {
            Some(_) => None,
            None => match self.write_with_others(&image, &mut items, options).await {
                Way::Alone(ahead) => ahead,
                Way::WithOthers(outcome) => return vec![outcome],
            },
        };
        let prepared: Vec<_> =
            items.into_iter().flat_map(|item| self.prepare(&image, item, key, &mut left)).collect();
        if options.reach == Reach::Cluster {
            return self.hand_over_in_rows(&image, prepared, options).await;
        }
        let handed = prepared.into_iter().map(|part| async {
            match part {
                Ok(ready) => self.hand_over(&image, ready, options).await,
                Err(refused) => refused,
            }
        });
        // `join_all` first polls the futures in order, so the batches are submitted in request order.
        join_all(handed).await
    }

    pub(crate) async fn hand_over(
        &self,
        image: &MetadataImage,
        part: CheckedBatches,
        options: WriteOptions,
    ) -> ProduceOutcome {
        let CheckedBatches { topic, partition, batches, item, places, taken_ms, append_ms, again } = part;
        let produce = ProduceBatches { batches, acks: options.acks, deadline: options.deadline };
        let outcome = |result| ProduceOutcome {
            topic: topic.clone(),
            partition,
            item,
            places,
            taken_ms,
            append_ms,
            result,
            scheduled: Vec::new(),
        };
        if again == Again::Asked {
            return outcome(self.produce_at_leader(&topic, partition, &produce).await);
        }
        let (records, bytes) = (produce.records(), u64::try_from(produce.bytes()).unwrap_or(u64::MAX));
        let metrics = self.metrics();
        metrics.messages_received.inc_by(records);
        metrics.produced_bytes.inc_by(bytes);
        for (header, _) in &produce.batches {
            metrics.batch_size.observe(f64::from(header.record_count));
        }
        let keyed = produce.batches.first().filter(|_| again != Again::Never).cloned();
        let known = if keyed.is_some() { Ok(()) } else { self.known_producers(image, &produce).await };
        let result = match (known, options.reach) {
            (Err(error), _) => Err(error),
            (Ok(()), Reach::Broker) => self.produce_here(image, &topic, partition, produce).await,
            (Ok(()), Reach::Cluster) => self.produce_at_leader(&topic, partition, &produce).await,
        };
        let result = match keyed {
            Some((_, sent)) => {
                let of = (topic.as_str(), partition, again);
                self.told_under_key(of, &sent, result, options.deadline).await
            }
            None => result,
        };
        match &result {
            Ok(_) => {
                metrics.topics.stored(&topic, records, bytes);
                metrics.stored_bytes.inc_by(bytes);
                metrics.messages_stored.inc_by(records)
            }
            Err(error) => {
                metrics.failed(error.code, records);
                0
            }
        };
        outcome(result)
    }

    /// Appends validated batches to a replica on this broker.
    pub(crate) async fn produce_here(
        &self,
        image: &MetadataImage,
        topic: &str,
        partition: PartitionIndex,
        produce: ProduceBatches,
    ) -> Result<Receipt, ApiError> {
        let replica = self.replica(image, self.topic(image, topic)?, partition)?;
        let mut receipt = match transaction_of(&produce) {
            Some(by) => self.produce_in_transaction(&replica, by, produce).await?,
            None => replica.produce(produce).await?,
        };
        if self.parts().config.storage.mode == StorageMode::Memory {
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
        by: Identity,
        produce: ProduceBatches,
    ) -> Result<Receipt, ApiError> {
        let deadline = produce.deadline;
        let at = replica.at();
        let metadata = &self.parts().metadata;
        let mut number = metadata.image().transactions.number_of(by, &at);
        if number.is_err() {
            // The partition may have been added through another broker, and the local image may not show that
            // yet.
            metadata.refresh(deadline).await?;
            number = metadata.image().transactions.number_of(by, &at);
        }
        let number = number?;
        if replica.is_in_transaction(by, number) {
            return replica.produce(produce).await;
        }
        let opened = replica.open_transaction(by, number, deadline);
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
            (_, written) => written,
        }
    }

    /// Rejects producer ids that were never issued. A client that guessed one could fence the producer that
    /// receives the id later.
    pub(crate) async fn known_producers(
        &self,
        image: &MetadataImage,
        produce: &ProduceBatches,
    ) -> Result<(), ApiError> {
        let producers = produce.batches.iter().filter_map(|(header, _)| header.producer());
        match producers.map(|producer| producer.id).max_by_key(|id| untag_producer_id(*id)) {
            Some(id) => self.known_producer(image, id, produce.deadline).await,
            None => Ok(()),
        }
    }

    pub(crate) async fn known_producer(
        &self,
        image: &MetadataImage,
        id: ProducerId,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        if untag_producer_id(id) < image.next_producer {
            return Ok(());
        }
        // Another broker may have issued the id a moment ago.
        let metadata = &self.parts().metadata;
        metadata.refresh(deadline.min(Instant::now() + PRODUCER_KNOWN_WITHIN)).await.map_err(not_yet)?;
        if untag_producer_id(id) < metadata.image().next_producer {
            return Ok(());
        }
        Err(ApiError::new(ErrorCode::UnknownProducer, format!("producer id {id} was never issued"))
            .hint("request a producer id with InitProducer; the SDK does this automatically"))
    }

    /// Validates an item and splits it by partition. If validation fails, returns a single failed outcome.
    pub(crate) fn prepare(
        &self,
        image: &MetadataImage,
        (at, item): (usize, ProduceItem),
        key: Option<&IdempotencyKey>,
        left: &mut usize,
    ) -> Vec<Result<CheckedBatches, ProduceOutcome>> {
        let plain = match &item.payload {
            ProducePayload::Batches(_) => 0,
            ProducePayload::Records(records) => records.len(),
        };
        let (topic, partition) = (item.topic.clone(), item.partition.unwrap_or_default());
        match self.check(image, (at, item), key, left) {
            Ok(parts) => parts.into_iter().map(Ok).collect(),
            Err(error) => {
                let records = u64::try_from(plain.max(1)).unwrap_or(u64::MAX);
                self.metrics().messages_received.inc_by(records);
                self.metrics().failed(error.code, records);
                let (places, taken_ms) = ((0..plain).collect(), self.now_ms());
                let (item, append_ms, result, scheduled) = (at, None, Err(error), Vec::new());
                vec![Err(ProduceOutcome {
                    topic,
                    partition,
                    item,
                    places,
                    taken_ms,
                    append_ms,
                    result,
                    scheduled,
                })]
            }
        }
    }

    fn check(
        &self,
        image: &MetadataImage,
        (at, item): (usize, ProduceItem),
        key: Option<&IdempotencyKey>,
        left: &mut usize,
    ) -> Result<Vec<CheckedBatches>, ApiError> {
        let topic = self.topic(image, &item.topic)?;
        not_while_restoring(topic)?;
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
                route::partition(topic, partition)?;
                let taken_ms = self.now_ms();
                let batches = admitted(topic, bytes, left)?;
                check_transaction(image, &batches)?;
                let (batches, append_ms) = timed(topic, batches, taken_ms);
                Ok(vec![CheckedBatches {
                    topic: item.topic,
                    partition,
                    batches,
                    item: at,
                    places: Vec::new(),
                    taken_ms,
                    append_ms,
                    again: Again::Never,
                }])
            }
            (ProducePayload::Records(records), partition) => {
                let mut ready = self.pack(topic, partition, records, key.map(|key| (key, at)))?;
                ready.iter_mut().for_each(|ready| ready.item = at);
                Ok(ready)
            }
        }
    }

    /// Checks whether a topic would accept a record, without writing it.
    ///
    /// # Errors
    /// The error that writing the record would return.
    pub(crate) fn would_take(
        &self,
        topic: &Topic,
        partition: Option<PartitionIndex>,
        record: &PlainRecord,
    ) -> Result<(), ApiError> {
        self.pack(topic, partition, vec![record.clone()], None).map(drop)
    }

    /// Encodes plain records into one batch per partition.
    pub(crate) fn pack(
        &self,
        topic: &Topic,
        partition: Option<PartitionIndex>,
        records: Vec<PlainRecord>,
        key: Option<(&IdempotencyKey, usize)>,
    ) -> Result<Vec<CheckedBatches>, ApiError> {
        if records.is_empty() {
            return Err(invalid("the request contains no records", "send at least one record"));
        }
        if let Some(partition) = partition {
            route::partition(topic, partition)?;
        }
        let count = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX).max(1);
        // All records without a key in one request go to the same partition, because one large batch is
        // cheaper than many small ones.
        let keyless = match key {
            Some((key, _)) => key.partition(count),
            None => PartitionIndex(self.turn.at(self.started.elapsed()) % count),
        };
        let batch = || RecordBatchBuilder::new(Compression::None);
        let again = key.map_or(Again::Never, |(key, _)| key.again(&records));
        let now = self.now_ms();
        let mut builders: BTreeMap<PartitionIndex, (RecordBatchBuilder, Vec<usize>)> = BTreeMap::new();
        for (place, record) in records.iter().enumerate() {
            let at = partition.unwrap_or_else(|| match &record.key {
                Some(key) => partition_for_key(key, count),
                None => keyless,
            });
            let (builder, places) = builders.entry(at).or_insert_with(|| (batch(), Vec::new()));
            push(builder, record, now);
            places.push(place);
        }
        let mut ready = Vec::with_capacity(builders.len());
        for (partition, (mut builder, places)) in builders {
            if let Some((key, item)) = key {
                let batched = places.iter().filter_map(|place| records.get(*place));
                builder =
                    key.stamp(builder, (item, again), batched, self.parts().metadata.image().feature_level);
            }
            let (batches, append_ms) = timed(topic, vec![admitted_own(topic, builder.build()?)?], now);
            ready.push(CheckedBatches {
                topic: topic.name.clone(),
                partition,
                batches,
                item: 0,
                places,
                taken_ms: now,
                append_ms,
                again,
            });
        }
        Ok(ready)
    }
}

/// Rejects transactional batches if the cluster does not support transactions yet, or if they are mixed with
/// batches from outside that transaction, which the replica would have to separate.
fn check_transaction(image: &MetadataImage, batches: &[(BatchHeader, Bytes)]) -> Result<(), ApiError> {
    if !batches.iter().any(|(header, _)| header.is_transactional()) {
        return Ok(());
    }
    if image.feature_level < level::TRANSACTIONS {
        return Err(ApiError::new(ErrorCode::NotSupported, "the cluster does not support transactions yet"));
    }
    let who = |header: &BatchHeader| {
        (header.is_transactional(), header.producer().map(|stamp| (stamp.id, stamp.epoch)))
    };
    let first = batches.first().map(|(header, _)| who(header));
    if batches.iter().all(|(header, _)| Some(who(header)) == first) {
        return Ok(());
    }
    Err(invalid(
        "transactional batches are mixed with other batches",
        "send the batches of a transaction in a separate request",
    ))
}

/// Returns the producer's id and epoch if the batches are transactional.
fn transaction_of(produce: &ProduceBatches) -> Option<Identity> {
    let (first, _) = produce.batches.first().filter(|(first, _)| first.is_transactional())?;
    first.producer().map(|stamp| Identity { id: stamp.id, epoch: stamp.epoch })
}

/// Stamps the batches with `now_ms` if the topic uses the broker's append time. Also returns that time if it
/// was applied.
fn timed(
    topic: &Topic,
    batches: Vec<(BatchHeader, Bytes)>,
    now_ms: i64,
) -> (Vec<(BatchHeader, Bytes)>, Option<i64>) {
    if !topic.has_append_time() {
        return (batches, None);
    }
    let timed = batches.into_iter().map(|(header, batch)| {
        let mut batch = BytesMut::from(batch);
        set_append_time(&mut batch, now_ms);
        let batch = batch.freeze();
        (BatchHeader::parse(&batch).unwrap_or(header), batch)
    });
    (timed.collect(), Some(now_ms))
}

/// Converts a failed metadata refresh to a retriable error: nothing was written, and a retry may reach the
/// metadata leader.
fn not_yet(error: ApiError) -> ApiError {
    ApiError::new(ErrorCode::NotReady, "this broker cannot verify the producer id yet")
        .reason(error.message)
        .retry_after_ms(100)
}

fn push(builder: &mut RecordBatchBuilder, record: &PlainRecord, now: i64) {
    let headers: Vec<(&str, &[u8])> =
        record.headers.iter().map(|(name, value)| (name.as_str(), value.as_ref())).collect();
    let timestamp = if record.timestamp_ms == 0 { now } else { record.timestamp_ms };
    builder.push(timestamp, record.key.as_deref(), record.value.as_deref(), &headers);
}
