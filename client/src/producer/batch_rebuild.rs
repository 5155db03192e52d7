//! Rebuilds batches: splits a batch that exceeds its topic's maximum batch size, and repartitions batches
//! when a topic is recreated. The deliveries of the affected records are redirected to the new batches.

use std::sync::Arc;

use bytes::BytesMut;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::limits;
use wire::record::{OwnedRecord, RecordBatchBuilder, decode_records, seal};

use super::accumulator::{Accumulator, max_encoded_bytes, push_record};
use super::delivery_future::{BatchOutcome, RecordOutcomeRef};
use super::partition_queue::{SealedBatch, TopicBatchQueues, UnresolvedBatchResources};
use super::record::ProducerRecord;
use crate::error::DeliveryError;
use crate::metadata::CachedTopicMetadata;

/// A batch that was not written, with its original partition.
#[derive(Debug)]
pub(crate) struct UnwrittenBatch {
    pub(crate) partition: u32,
    pub(crate) batch: SealedBatch,
}

impl Accumulator {
    /// Splits a batch into two halves, in order. If the batch cannot be decoded, fails it and returns no
    /// batches.
    pub(crate) fn split_batch(&self, original: UnwrittenBatch) -> Vec<SealedBatch> {
        let Some((records, SealedBatch { deadline, handle, .. })) = self.decode_batch(original) else {
            return Vec::new();
        };
        let (first, second) = records.split_at(records.len() / 2);
        let (mut locations, mut halves) = (Vec::with_capacity(records.len()), Vec::new());
        for records in [first, second] {
            let mut builder = RecordBatchBuilder::new(self.config.compression);
            let (mut half_handle, outcome) = UnresolvedBatchResources::new(handle.ticket, handle.created_at);
            self.flush_tracker.share(handle.ticket);
            for record in records {
                push_record(&mut builder, record, record.timestamp_ms.unwrap_or_default());
                let index = half_handle.add(max_encoded_bytes(record), record.partition.is_some());
                locations.push(RecordOutcomeRef { outcome: outcome.clone(), index });
            }
            match self.encode(builder) {
                Ok(bytes) => halves.push(SealedBatch { bytes, deadline, handle: half_handle }),
                Err(error) => self.resolve(half_handle, Err(DeliveryError::Failed(error.into()))),
            }
        }
        self.redirect_deliveries(handle, locations);
        halves
    }

    /// Replaces a topic's queues with queues for the recreated topic, and moves all unwritten batches into
    /// them: first those that the sender had already taken (`unwritten`, in order), then the rest. If the
    /// topic no longer exists, all of them fail.
    ///
    /// Records with the same key were in the same partition, so they stay in order. A record keeps its
    /// partition if the caller specified it explicitly.
    pub(crate) fn replace_topic(
        &self,
        name: &Arc<str>,
        new_topic: Option<&CachedTopicMetadata>,
        mut unwritten: Vec<UnwrittenBatch>,
    ) {
        // Hold the lock until the end, so that records sent concurrently are ordered after the moved ones.
        let mut topics = self.topics.write();
        for queue in topics.remove(name).into_iter().flat_map(|old| old.queues) {
            let mut state = queue.state.lock();
            state.retired = true;
            self.seal(&queue, &mut state);
            let sealed = std::mem::take(&mut state.sealed);
            unwritten
                .extend(sealed.into_iter().map(|batch| UnwrittenBatch { partition: queue.partition, batch }));
        }
        match new_topic {
            None => {
                let error =
                    ApiError::new(ErrorCode::UnknownTopic, format!("topic \"{name}\" no longer exists"));
                for UnwrittenBatch { batch, .. } in unwritten {
                    self.resolve(batch.handle, Err(DeliveryError::Failed(error.clone())));
                }
            }
            Some(topic) => {
                let mut queues = TopicBatchQueues::new(topic);
                queues.update_limits(topic);
                queues.add_missing_queues(name, topic, &self.next_pipeline_id);
                // All moved batches share the lowest ticket, so a flush that waits for any of them also waits
                // for the new batches.
                let ticket = unwritten.iter().map(|unwritten| unwritten.batch.handle.ticket).min();
                for unwritten in unwritten {
                    self.repartition(name, &queues, unwritten, ticket.unwrap_or_default());
                }
                topics.insert(Arc::clone(name), queues);
            }
        }
        drop(topics);
        self.queues_replaced.notify_waiters();
    }

    /// Distributes the records of a batch across the queues of the recreated topic.
    fn repartition(
        &self,
        name: &Arc<str>,
        queues: &TopicBatchQueues,
        unwritten: UnwrittenBatch,
        ticket: u64,
    ) {
        let partitions = queues.limits.partitions();
        let unknown_partition = || {
            let message =
                format!("topic \"{name}\" was recreated with {partitions} partitions, numbered from 0");
            Err(DeliveryError::Failed(ApiError::new(ErrorCode::UnknownPartition, message)))
        };
        if partitions == 0 {
            return self.resolve(unwritten.batch.handle, unknown_partition());
        }
        let Some((records, SealedBatch { deadline, handle, .. })) = self.decode_batch(unwritten) else {
            return;
        };
        let mut locations = Vec::with_capacity(records.len());
        for record in &records {
            let reserved_bytes = max_encoded_bytes(record);
            if record.partition.is_some_and(|partition| partition >= partitions) {
                let (mut failed_handle, outcome) = UnresolvedBatchResources::new(ticket, handle.created_at);
                self.flush_tracker.share(ticket);
                locations.push(RecordOutcomeRef { outcome, index: failed_handle.add(reserved_bytes, true) });
                self.resolve(failed_handle, unknown_partition());
                continue;
            }
            let partition = record.partition.unwrap_or_else(|| {
                self.config.partitioner.partition(name, record.key.as_deref(), partitions)
            });
            // Clamp the result, because a custom partitioner may return any number.
            let queue = &queues.queues[partition.min(partitions - 1) as usize];
            let mut state = queue.state.lock();
            let open = |capacity| {
                self.flush_tracker.share(ticket);
                self.open_batch_with_ticket(ticket, deadline, capacity)
            };
            let timestamp_ms = record.timestamp_ms.unwrap_or_default();
            let (location, _) =
                self.append_to_batch(queue, &mut state, record, timestamp_ms, reserved_bytes, open);
            locations.push(location);
            if let Some(open) = &mut state.open {
                open.deadline = open.deadline.min(deadline);
                open.handle.created_at = open.handle.created_at.min(handle.created_at);
            }
            if !std::mem::replace(&mut state.is_dirty, true) {
                drop(state);
                self.notify_sender(queue);
            }
        }
        self.redirect_deliveries(handle, locations);
    }

    /// Decodes a batch back into the records that were passed to `send`. If it cannot be decoded, fails the
    /// batch and returns `None`.
    fn decode_batch(&self, unwritten: UnwrittenBatch) -> Option<(Vec<ProducerRecord>, SealedBatch)> {
        let UnwrittenBatch { partition, mut batch } = unwritten;
        let bytes = std::mem::take(&mut batch.bytes);
        let mut bytes = bytes.try_into_mut().unwrap_or_else(|shared| BytesMut::from(shared.as_ref()));
        // A batch that was never sent has no checksum yet.
        seal(&mut bytes);
        let records = match decode_records(&bytes, limits::INFLATED_BYTES_MAX) {
            Ok(records) => records,
            Err(error) => {
                self.resolve(batch.handle, Err(DeliveryError::Failed(error.into())));
                return None;
            }
        };
        let to_producer_record = |(index, record): (u32, OwnedRecord)| ProducerRecord {
            partition: batch.handle.explicit_partitions.contains(index).then_some(partition),
            key: record.key,
            value: record.value,
            headers: record.headers,
            timestamp_ms: Some(record.timestamp_ms),
            ..ProducerRecord::default()
        };
        Some(((0..).zip(records).map(to_producer_record).collect(), batch))
    }

    /// Redirects the deliveries of a batch to the new batches of its records, which have taken over its
    /// buffer space.
    fn redirect_deliveries(&self, handle: UnresolvedBatchResources, locations: Vec<RecordOutcomeRef>) {
        // The receiver may be gone, because callers can drop their `Delivery`.
        let _ignored = handle.outcome_tx.send(BatchOutcome::Moved(locations.into()));
        self.flush_tracker.release(handle.ticket);
    }
}
