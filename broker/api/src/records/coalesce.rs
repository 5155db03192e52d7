//! Coalesces single-record requests into one batch.
//!
//! The first record for a partition is written immediately. Records that arrive while that write is in flight
//! are queued, then written together once it completes. The cost per record falls as load rises, and no
//! record lingers for others that may never arrive.

use std::collections::btree_map::Entry;
use std::sync::atomic::Ordering;
use std::time::Duration;

use disk::locked;
use engine::metadata::image::MetadataImage;
use engine::partition::ProduceReceipt;
use engine::runtime::TaskScope;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, PartitionIndex};
use wire::murmur2::partition_for_key;

use crate::invalid;
use crate::records::RecordsLayer;
use crate::records::coalesce_queue::{
    CoalesceKey, CoalesceQueue, CoalescedWriteResult, QueuedRecord, max_encoded_size,
};
use crate::records::produce_types::{
    PartitionProduceOutcome, ProduceItem, ProducePayload, ProduceWriteOptions, UnencodedRecord,
};
use crate::routing::replica_lookup;

/// Maximum size of a record that is coalesced. Larger records gain nothing from batching.
const MAX_RECORD_BYTES: usize = 16 << 10;
/// Maximum size of a coalesced batch. Records are not coalesced for topics whose `max_batch_bytes` is below
/// `MIN_TOPIC_BATCH_LIMIT`, because those could reject such a batch.
const MAX_BATCH_BYTES: usize = 64 << 10;
const MIN_TOPIC_BATCH_LIMIT: u32 = 2 * (64 << 10);
/// A record that has been queued for this long is written separately, because the write ahead of it may be
/// stuck.
const QUEUE_TIMEOUT: Duration = Duration::from_millis(500);
/// Held while a single-record write is in flight. Dropping it flushes the records queued behind it, even if
/// the request was cancelled.
pub(crate) struct CoalesceFlushGuard(RecordsLayer, CoalesceKey);

impl Drop for CoalesceFlushGuard {
    fn drop(&mut self) {
        let Self(records, queue_key) = self;
        if !records.coalescer.remove_if_empty(*queue_key)
            && let Some(tasks) = records.coalescer.tasks.get()
        {
            let (records, queue_key, stop) = (records.clone(), *queue_key, tasks.token());
            tasks.spawn("together", async move {
                tokio::select! {
                    () = stop.cancelled() => {}
                    () = records.drain_coalesce_queue(queue_key) => {}
                }
            });
        }
    }
}

/// The result of trying to coalesce a record.
pub(crate) enum CoalesceResult {
    /// The caller must write the record itself. While it holds the guard, other records queue behind that
    /// write.
    NotCoalesced(Option<CoalesceFlushGuard>),
    /// The record was handled as part of a coalesced batch, with this outcome.
    Coalesced(PartitionProduceOutcome),
}

impl RecordsLayer {
    /// Enables write coalescing, with its background writes running in `tasks`.
    pub fn enable_write_coalescing(&self, tasks: &TaskScope) {
        drop(self.coalescer.tasks.set(tasks.clone()));
    }

    /// If the request has a single eligible record and another write to its partition is in flight, queues
    /// the record and waits for the coalesced write. Otherwise the caller must write the request itself.
    pub(crate) async fn try_coalesce(
        &self,
        image: &MetadataImage,
        items: &mut [(usize, ProduceItem)],
        options: ProduceWriteOptions,
    ) -> CoalesceResult {
        let Some((queue_key, item_index, topic_name, record)) =
            self.coalescible_record(image, items, options)
        else {
            return CoalesceResult::NotCoalesced(None);
        };
        let (received_ms, id) =
            (self.access.now_ms(), self.coalescer.next_id.fetch_add(1, Ordering::Relaxed));
        let receiver = match locked(&self.coalescer.queues).entry(queue_key) {
            Entry::Vacant(entry) => {
                entry.insert(CoalesceQueue::default());
                None
            }
            Entry::Occupied(entry) if entry.get().bytes + max_encoded_size(record) > MAX_BATCH_BYTES => {
                return CoalesceResult::NotCoalesced(None);
            }
            Entry::Occupied(mut entry) => {
                let mut queued = std::mem::take(record);
                if queued.timestamp_ms == 0 {
                    queued.timestamp_ms = received_ms;
                }
                let (reply, receiver) = oneshot::channel();
                let queue = entry.get_mut();
                queue.bytes += max_encoded_size(&queued);
                let (record, deadline) = (queued, options.deadline);
                queue.records.push_back(QueuedRecord { id, record, deadline, reply });
                Some(receiver)
            }
        };
        let Some(mut receiver) = receiver else {
            return CoalesceResult::NotCoalesced(Some(CoalesceFlushGuard(self.clone(), queue_key)));
        };
        let queue_deadline = options.deadline.min(Instant::now() + QUEUE_TIMEOUT);
        let mut response = timeout_at(queue_deadline, &mut receiver).await;
        if response.is_err() {
            if let Some(withdrawn) = self.coalescer.withdraw(queue_key, id) {
                *record = withdrawn;
                return CoalesceResult::NotCoalesced(None);
            }
            response = timeout_at(options.deadline, receiver).await;
        }
        let unknown_outcome = |message| (Err(ApiError::new(ErrorCode::OutcomeUnknown, message)), None);
        let (result, append_ms) = match response {
            Ok(Ok(written)) => written,
            Ok(Err(_)) => unknown_outcome("the broker stopped before the outcome of the write was known"),
            Err(_) => unknown_outcome("timed out waiting for the outcome of the write"),
        };
        let (topic, partition) = (topic_name, queue_key.partition);
        let (record_indexes, delayed_ids) = (vec![0], Vec::new());
        CoalesceResult::Coalesced(PartitionProduceOutcome {
            topic,
            partition,
            item_index,
            record_indexes,
            received_ms,
            append_ms,
            result,
            delayed_ids,
        })
    }

    /// If the request has exactly one record that can be coalesced, fixes its partition and returns its queue
    /// key, item index, topic name and the record.
    fn coalescible_record<'a>(
        &self,
        image: &MetadataImage,
        items: &'a mut [(usize, ProduceItem)],
        options: ProduceWriteOptions,
    ) -> Option<(CoalesceKey, usize, String, &'a mut UnencodedRecord)> {
        let [(item_index, ProduceItem { topic: name, partition, payload: ProducePayload::Records(records) })] =
            items
        else {
            return None;
        };
        let [record] = &mut records[..] else { return None };
        let topic = image.topic(name)?;
        let is_eligible = topic.config.max_batch_bytes >= MIN_TOPIC_BATCH_LIMIT
            && max_encoded_size(record) <= MAX_RECORD_BYTES
            && !topic.is_restoring()
            && (record.timestamp_ms == 0
                || !super::record_limits::RecordLimits::from_topic(topic).restricts_timestamps())
            && (record.key.is_some() || !topic.is_compacted());
        if !is_eligible || self.coalescer.tasks.get().is_none() {
            return None;
        }
        let partition_count = u32::try_from(topic.partitions.len()).ok()?;
        let chosen = match (*partition, &record.key) {
            (Some(partition), _) => partition,
            (None, Some(key)) => partition_for_key(key, partition_count),
            (None, None) => {
                PartitionIndex(self.partitioner.window_at(self.access.started.elapsed()) % partition_count)
            }
        };
        replica_lookup::partition(topic, chosen).ok()?;
        *partition = Some(chosen);
        Some((
            CoalesceKey { topic: topic.id, partition: chosen, acks: options.acks, reach: options.reach },
            *item_index,
            name.clone(),
            record,
        ))
    }

    /// Writes the queued records batch by batch until the queue is empty.
    async fn drain_coalesce_queue(self, queue_key: CoalesceKey) {
        loop {
            let queued = self.coalescer.take_batch(queue_key);
            let Some(deadline) = queued.iter().map(|queued| queued.deadline).max() else { return };
            let (records, replies): (Vec<_>, Vec<_>) =
                queued.into_iter().map(|queued| (queued.record, queued.reply)).unzip();
            let Ok((result, append_ms)) =
                self.write_coalesced_batch(queue_key, records.clone(), deadline).await
            else {
                // The topic's settings may have changed, and it may still accept some of the records.
                for (record, reply) in records.into_iter().zip(replies) {
                    let written = self.write_coalesced_batch(queue_key, vec![record], deadline).await;
                    drop(reply.send(written.unwrap_or_else(|error| {
                        self.access.metrics().messages_received.inc();
                        self.access.metrics().record_failed(error.code, 1);
                        (Err(error), None)
                    })));
                }
                continue;
            };
            // Sending fails only if the caller has cancelled.
            for (index, reply) in (0..).zip(replies) {
                let receipt = result.clone().map(|batch| ProduceReceipt {
                    base_offset: batch.base_offset.map(|base| Offset(base.0 + index)),
                    record_count: 1,
                    ..batch
                });
                drop(reply.send((receipt, append_ms)));
            }
        }
    }

    /// Writes records as one batch, and counts them in the metrics whatever the outcome.
    ///
    /// # Errors
    /// If the batch fails validation. Nothing was submitted or counted then.
    async fn write_coalesced_batch(
        &self,
        queue_key: CoalesceKey,
        records: Vec<UnencodedRecord>,
        deadline: Instant,
    ) -> Result<CoalescedWriteResult, ApiError> {
        let image = self.access.deps().metadata.image();
        let deleted_error =
            || ApiError::new(ErrorCode::UnknownTopic, "the topic was deleted before the record was written");
        let topic = image
            .topic_by_id(queue_key.topic)
            .filter(|topic| topic.deleted_ms.is_none())
            .ok_or_else(deleted_error);
        let built =
            topic.and_then(|topic| self.build_batches(topic, Some(queue_key.partition), records, None));
        let empty_error = || invalid("the request contains no records", "send at least one record");
        let batch = built?.pop().ok_or_else(empty_error)?;
        let options = ProduceWriteOptions {
            acks: queue_key.acks,
            reach: queue_key.reach,
            ..ProduceWriteOptions::durable(deadline)
        };
        let outcome = self.submit_batches(&image, batch, options).await;
        Ok((outcome.result, outcome.append_ms))
    }
}
