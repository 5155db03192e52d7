//! Topic-to-topic routes: writes the records of a queue to another topic.
//!
//! Each record gets an idempotency key derived from the queue and its source position. The target partition
//! deduplicates on that key, so a record is stored exactly once, however often it is redelivered and
//! whichever broker writes it.

use std::collections::{BTreeMap, BTreeSet};

use engine::metadata::image::{MetadataImage, Topic};
use engine::queue::Queue;
use futures::future::{BoxFuture, join_all};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::PartitionIndex;
use wire::limits::{ENTRY_BYTES_MAX, INFLATED_REQUEST_BYTES_MAX};
use wire::murmur2::partition_for_key;

use crate::queues::Queues;
use crate::queues::partition::not_here;
use crate::queues::requests::LeasedRecord;
use crate::records::item::WriteOptions;
use crate::records::keyed::IdempotencyKey;
use crate::records::produce::CheckedBatches;
use crate::{Acks, PlainRecord, ProduceItem, ProduceOutcome, ProducePayload, Reach};

/// Upper bound on the per-batch overhead in a Raft log entry, in bytes.
const AROUND_BATCH: usize = 64;
/// Keyless records in the same window of this many offsets go to one partition, because a large write costs
/// little more than a small one.
const CLOSE: u64 = 1_024;

/// Validated batches, with the indexes of their records in the input.
type Placed = (Vec<usize>, CheckedBatches);

impl Queues {
    /// Writes records of a queue to a topic, exactly once even if retried. Returns one result per record.
    ///
    /// Keys, values, headers and timestamps are preserved, and so is the order per key: once a record fails,
    /// no later record with the same key is written.
    ///
    /// # Cancel safety
    /// The records may be written even if the future is dropped.
    pub fn copy_to(
        &self,
        queue: &Queue,
        topic: &str,
        records: &[LeasedRecord],
        deadline: Instant,
    ) -> BoxFuture<'_, Vec<Result<(), ApiError>>> {
        let (queue, topic, records) = (queue.clone(), topic.to_owned(), records.to_vec());
        Box::pin(async move {
            self.catch_up_for([topic.as_str()].into(), deadline).await;
            let image = self.parts().metadata.image();
            let target = match self.topic(&image, &topic) {
                Ok(target) => target,
                Err(error) => return vec![Err(error); records.len()],
            };
            let (mut results, mut held) = (vec![Ok(()); records.len()], BTreeSet::new());
            let mut rows: BTreeMap<PartitionIndex, Vec<Placed>> = BTreeMap::new();
            for (at, record) in records.iter().enumerate() {
                let key = record.record.key.as_ref();
                let is_held = key.is_some_and(|key| held.contains(key));
                let checked =
                    if is_held { Err(behind()) } else { self.checked_copy(&image, (&queue, target), record) };
                match checked {
                    Ok(part) => rows.entry(part.partition).or_default().push((vec![at], part)),
                    Err(error) => {
                        held.extend(key);
                        results[at] = Err(error);
                    }
                }
            }
            let written = join_all(rows.into_values().map(|row| self.write_row(&image, row, deadline))).await;
            written.into_iter().flatten().for_each(|(at, result)| results[at] = result);
            results
        })
    }

    /// Writes batches to one partition in order, and stops at the first failure. Each part is one log entry,
    /// so it is complete before the next is written.
    async fn write_row(
        &self,
        image: &MetadataImage,
        row: Vec<Placed>,
        deadline: Instant,
    ) -> Vec<(usize, Result<(), ApiError>)> {
        let options = WriteOptions { acks: Acks::All, reach: Reach::Cluster, deadline };
        let (mut results, mut result) = (Vec::new(), Ok(()));
        for (places, part) in in_entries(row) {
            if result.is_ok() {
                result = self.hand_over(image, part, options).await.result.map(drop);
            }
            results.extend(places.into_iter().map(|at| (at, result.clone())));
        }
        results
    }

    fn checked_copy(
        &self,
        image: &MetadataImage,
        (queue, target): (&Queue, &Topic),
        LeasedRecord { topic, partition, record, .. }: &LeasedRecord,
    ) -> Result<CheckedBatches, ApiError> {
        let source = self.topic(image, topic)?;
        let replica = self.parts().partitions.get(source.id, *partition).ok_or_else(not_here)?;
        // The key includes the seek count, so that records are copied again after a seek.
        let seeks = replica.look_at_ledger(queue.id, |ledger| ledger.seeks).ok_or_else(not_here)?;
        let (offset, group) = (record.offset.0, replica.group());
        let key = IdempotencyKey::check(&format!("copy:{}:{group}:{offset}:{seeks}", queue.id.0))?;
        let count = u32::try_from(target.partitions.len()).unwrap_or(u32::MAX).max(1);
        let to = match &record.key {
            Some(key) => partition_for_key(key, count),
            None => {
                let turn = (group.0 + offset / CLOSE) % u64::from(count);
                PartitionIndex(u32::try_from(turn).unwrap_or_default())
            }
        };
        let plain = PlainRecord {
            key: record.key.clone(),
            value: record.value.clone(),
            headers: record.headers.clone(),
            timestamp_ms: record.timestamp_ms,
            ..PlainRecord::default()
        };
        let payload = ProducePayload::Records(vec![plain]);
        let item = ProduceItem { topic: target.name.clone(), partition: Some(to), payload };
        let mut room = INFLATED_REQUEST_BYTES_MAX;
        match self.prepare(image, (0, item), Some(&key), &mut room).pop() {
            Some(Ok(checked)) => Ok(checked),
            Some(Err(ProduceOutcome { result: Err(error), .. })) => Err(error),
            _ => Err(not_here()),
        }
    }
}

/// The error for a record that is blocked by an earlier failure with the same key.
fn behind() -> ApiError {
    ApiError::new(ErrorCode::Unavailable, "an earlier record with the same key could not be written")
}

/// Merges batches for one partition into parts that each fit into one Raft log entry.
fn in_entries(row: Vec<Placed>) -> Vec<Placed> {
    let (mut parts, mut room) = (Vec::<Placed>::new(), 0);
    for (places, one) in row {
        let bytes = one.bytes() + AROUND_BATCH;
        match parts.last_mut() {
            Some((known, part)) if bytes <= room => {
                known.extend(places);
                part.add(one);
                room -= bytes;
            }
            _ => {
                parts.push((places, one));
                room = ENTRY_BYTES_MAX.saturating_sub(bytes);
            }
        }
    }
    parts
}
