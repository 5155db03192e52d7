//! Writes records of a queue to another topic.
//!
//! Each has a key made of the queue and its own place, by which the partition that takes it finds it again: however often it comes, and
//! whichever broker writes it, it is stored once.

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

/// What an entry holds beside each batch, at most.
const AROUND_BATCH: usize = 64;
/// Records without key that lie as close together go to one partition: a write of many costs little more than one of a single record.
const CLOSE: u64 = 1_024;

/// Records with their places among those that were given.
type Placed = (Vec<usize>, CheckedBatches);

impl Queues {
    /// Writes records of a queue to a topic, each once however often it is tried. They keep their keys, values, headers and times, and
    /// those of one key their order: behind one that cannot be written none of its key is. Says of each what came of it.
    ///
    /// # Cancel safety
    /// The records may be written even if the caller goes away.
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

    /// Writes records of one partition, as far as it takes them. Each part is in one entry, and so there as a whole before the next one.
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
        // Whoever moves the queue back wants the records once more.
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

/// A record with the same key before it has to be written first.
fn behind() -> ApiError {
    ApiError::new(ErrorCode::Unavailable, "an earlier record with the same key could not be written")
}

/// Joins batches of one partition, as many as fit into an entry of its log.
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
