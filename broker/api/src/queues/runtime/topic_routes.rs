//! Topic-to-topic routes: writes the records of a queue to another topic.
//!
//! Each record gets an idempotency key derived from the queue and its source position. The target partition
//! deduplicates on that key, so a record is stored exactly once, however often it is redelivered and
//! whichever broker writes it.

use std::collections::{BTreeMap, BTreeSet};

use engine::metadata::image::{MetadataImage, Topic};
use engine::queue::QueueDefinition;
use futures::future::{BoxFuture, join_all};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::PartitionIndex;
use wire::limits::ENTRY_BYTES_MAX;
use wire::murmur2::partition_for_key;

use crate::queues::QueueLayer;
use crate::queues::request_response_types::LeasedRecord;
use crate::queues::runtime::actor::partition_leader_state::not_leader_error;
use crate::records::batch_preparation::ValidatedBatches;
use crate::records::idempotency::IdempotencyKey;
use crate::records::produce_types::ProduceWriteOptions;
use crate::records::validate_batches::RequestBudget;
use crate::{PartitionProduceOutcome, ProduceItem, ProducePayload, UnencodedRecord};

/// Upper bound on the per-batch overhead in a Raft log entry, in bytes.
const BATCH_OVERHEAD_BYTES: usize = 64;
/// Keyless records in the same window of this many offsets go to one partition, because a large write costs
/// little more than a small one.
const STICKY_OFFSET_WINDOW: u64 = 1_024;

/// Validated batches, with the indexes of their records in the input.
type BatchesWithRecordIndexes = (Vec<usize>, ValidatedBatches);

impl QueueLayer {
    /// Writes records of a queue to a topic, exactly once even if retried. Returns one result per record.
    ///
    /// Keys, values, headers and timestamps are preserved, and so is the order per key: once a record fails,
    /// no later record with the same key is written.
    ///
    /// # Cancel safety
    /// The records may be written even if the future is dropped.
    pub fn copy_to_topic(
        &self,
        queue: &QueueDefinition,
        topic: &str,
        records: &[LeasedRecord],
        deadline: Instant,
    ) -> BoxFuture<'_, Vec<Result<(), ApiError>>> {
        let (queue, topic, records) = (queue.clone(), topic.to_owned(), records.to_vec());
        Box::pin(async move {
            self.records.refresh_if_topics_unknown([topic.as_str()].into(), deadline).await;
            let image = self.access.deps().metadata.image();
            let target = match self.routing.topic(&image, &topic) {
                Ok(target) => target,
                Err(error) => return vec![Err(error); records.len()],
            };
            let (mut results, mut blocked_keys) = (vec![Ok(()); records.len()], BTreeSet::new());
            let mut by_partition: BTreeMap<PartitionIndex, Vec<BatchesWithRecordIndexes>> = BTreeMap::new();
            for (index, record) in records.iter().enumerate() {
                let key = record.record.key.as_ref();
                let is_blocked = key.is_some_and(|key| blocked_keys.contains(key));
                let checked = if is_blocked {
                    Err(blocked_by_key())
                } else {
                    self.prepare_copy(&image, &queue, target, record)
                };
                match checked {
                    Ok(part) => by_partition.entry(part.partition).or_default().push((vec![index], part)),
                    Err(error) => {
                        blocked_keys.extend(key);
                        results[index] = Err(error);
                    }
                }
            }
            let written = join_all(
                by_partition.into_values().map(|batches| self.write_in_order(&image, batches, deadline)),
            )
            .await;
            written.into_iter().flatten().for_each(|(index, result)| results[index] = result);
            let errors = results.iter_mut().filter_map(|result| result.as_mut().err()).collect();
            self.records.schemas.confirm_violations((image.version, &[topic]), errors, deadline).await;
            results
        })
    }

    /// Writes batches to one partition in order, and stops at the first failure. Each part is one log entry,
    /// so it is complete before the next is written.
    async fn write_in_order(
        &self,
        image: &MetadataImage,
        batches: Vec<BatchesWithRecordIndexes>,
        deadline: Instant,
    ) -> Vec<(usize, Result<(), ApiError>)> {
        let options = ProduceWriteOptions::durable(deadline);
        let (mut results, mut result) = (Vec::new(), Ok(()));
        for (indexes, part) in merge_into_entries(batches) {
            if result.is_ok() {
                result = self.records.submit_batches(image, part, options).await.result.map(drop);
            }
            results.extend(indexes.into_iter().map(|index| (index, result.clone())));
        }
        results
    }

    fn prepare_copy(
        &self,
        image: &MetadataImage,
        queue: &QueueDefinition,
        target: &Topic,
        LeasedRecord { topic, partition, record, .. }: &LeasedRecord,
    ) -> Result<ValidatedBatches, ApiError> {
        let source = self.routing.topic(image, topic)?;
        let replica =
            self.access.deps().partitions.get(source.id, *partition).ok_or_else(not_leader_error)?;
        // The key includes the seek count, so that records are copied again after a seek.
        let seeks = replica.with_ack_state(queue.id, |state| state.seeks).ok_or_else(not_leader_error)?;
        let (offset, group) = (record.offset.0, replica.group());
        let key =
            IdempotencyKey::for_source(&format!("copy:{}:{group}:{offset}:{seeks}", queue.id.0), record)?;
        let count = u32::try_from(target.partitions.len()).unwrap_or(u32::MAX).max(1);
        let target_partition = match &record.key {
            Some(key) => partition_for_key(key, count),
            None => {
                let slot = (group.0 + offset / STICKY_OFFSET_WINDOW) % u64::from(count);
                PartitionIndex(u32::try_from(slot).unwrap_or_default())
            }
        };
        let plain = UnencodedRecord {
            key: record.key.clone(),
            value: record.value.clone(),
            headers: record.headers.clone(),
            timestamp_ms: record.timestamp_ms,
            ..UnencodedRecord::default()
        };
        let mut budget = RequestBudget::default();
        self.records.validate_schemas(&target.name, std::slice::from_ref(&plain), budget.deadline)?;
        let payload = ProducePayload::Records(vec![plain]);
        let item = ProduceItem { topic: target.name.clone(), partition: Some(target_partition), payload };
        match self.records.prepare_item(image, (0, item), Some(&key), &mut budget).pop() {
            Some(Ok(checked)) => Ok(checked),
            Some(Err(PartitionProduceOutcome { result: Err(error), .. })) => Err(error),
            _ => Err(not_leader_error()),
        }
    }
}

/// The error for a record that is blocked by an earlier failure with the same key.
fn blocked_by_key() -> ApiError {
    ApiError::new(ErrorCode::Unavailable, "an earlier record with the same key could not be written")
}

/// Merges batches for one partition into parts that each fit into one Raft log entry.
fn merge_into_entries(batches: Vec<BatchesWithRecordIndexes>) -> Vec<BatchesWithRecordIndexes> {
    let (mut parts, mut remaining) = (Vec::<BatchesWithRecordIndexes>::new(), 0);
    for (indexes, batch) in batches {
        let bytes = batch.bytes() + BATCH_OVERHEAD_BYTES;
        match parts.last_mut() {
            Some((merged_indexes, part)) if bytes <= remaining => {
                merged_indexes.extend(indexes);
                part.extend(batch);
                remaining -= bytes;
            }
            _ => {
                parts.push((indexes, batch));
                remaining = ENTRY_BYTES_MAX.saturating_sub(bytes);
            }
        }
    }
    parts
}
