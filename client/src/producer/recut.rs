//! Rebuilds batches: splits a batch that exceeds its topic's maximum batch size, and repartitions batches
//! when a topic is recreated. The deliveries of the affected records are redirected to the new batches.

use std::sync::Arc;

use bytes::BytesMut;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::limits;
use wire::record::{OwnedRecord, RecordBatchBuilder, decode_records, seal};

use super::accumulator::{Accumulator, charge_of, push};
use super::delivery::{Outcome, Place};
use super::queues::{Claim, SealedBatch, TopicQueues};
use super::record::ProducerRecord;
use crate::error::DeliveryError;
use crate::metadata::TopicView;

/// A batch that was not written, with its original partition.
#[derive(Debug)]
pub(crate) struct Leftover {
    pub(crate) partition: u32,
    pub(crate) batch: SealedBatch,
}

impl Accumulator {
    /// Splits a batch into two halves, in order. If the batch cannot be decoded, fails it and returns no
    /// batches.
    pub(crate) fn halve(&self, whole: Leftover) -> Vec<SealedBatch> {
        let Some((records, SealedBatch { deadline, claim, .. })) = self.open_up(whole) else {
            return Vec::new();
        };
        let (first, second) = records.split_at(records.len() / 2);
        let (mut places, mut parts) = (Vec::with_capacity(records.len()), Vec::new());
        for records in [first, second] {
            let mut builder = RecordBatchBuilder::new(self.config.compression);
            let (mut part, outcome) = Claim::new(claim.ticket, claim.since);
            self.tickets.share(claim.ticket);
            for record in records {
                push(&mut builder, record, record.timestamp_ms.unwrap_or_default());
                let index = part.add(charge_of(record), record.partition.is_some());
                places.push(Place { outcome: outcome.clone(), index });
            }
            match self.encode(builder) {
                Ok(bytes) => parts.push(SealedBatch { bytes, deadline, claim: part }),
                Err(error) => self.resolve(part, Err(DeliveryError::Failed(error.into()))),
            }
        }
        self.hand_over(claim, places);
        parts
    }

    /// Replaces a topic's queues with queues for the recreated topic, and moves all unwritten batches into
    /// them: first those that the sender had already taken (`unwritten`, in order), then the rest. If the
    /// topic no longer exists, all of them fail.
    ///
    /// Records with the same key were in the same partition, so they stay in order. A record keeps its
    /// partition if the caller specified it explicitly.
    pub(crate) fn replace(&self, name: &Arc<str>, now: Option<&TopicView>, mut left: Vec<Leftover>) {
        // Hold the lock until the end, so that records sent concurrently are ordered after the moved ones.
        let mut topics = self.topics.write();
        for queue in topics.remove(name).into_iter().flat_map(|old| old.queues) {
            let mut waiting = queue.waiting.lock();
            waiting.retired = true;
            self.seal(&queue, &mut waiting);
            let sealed = std::mem::take(&mut waiting.sealed);
            left.extend(sealed.into_iter().map(|batch| Leftover { partition: queue.partition, batch }));
        }
        match now {
            None => {
                let gone =
                    ApiError::new(ErrorCode::UnknownTopic, format!("topic \"{name}\" no longer exists"));
                for Leftover { batch, .. } in left {
                    self.resolve(batch.claim, Err(DeliveryError::Failed(gone.clone())));
                }
            }
            Some(topic) => {
                let mut queues = TopicQueues::new(topic);
                queues.adjust(topic);
                queues.grow(name, topic, &self.lanes);
                // All moved batches share the lowest ticket, so a flush that waits for any of them also waits
                // for the new batches.
                let ticket = left.iter().map(|left| left.batch.claim.ticket).min();
                for left in left {
                    self.replant(name, &queues, left, ticket.unwrap_or_default());
                }
                topics.insert(Arc::clone(name), queues);
            }
        }
        drop(topics);
        self.reshaped.notify_waiters();
    }

    /// Distributes the records of a batch across the queues of the recreated topic.
    fn replant(&self, name: &Arc<str>, queues: &TopicQueues, left: Leftover, ticket: u64) {
        let partitions = queues.shape.partitions();
        let nowhere = || {
            let message =
                format!("topic \"{name}\" was recreated with {partitions} partitions, numbered from 0");
            Err(DeliveryError::Failed(ApiError::new(ErrorCode::UnknownPartition, message)))
        };
        if partitions == 0 {
            return self.resolve(left.batch.claim, nowhere());
        }
        let Some((records, SealedBatch { deadline, claim, .. })) = self.open_up(left) else { return };
        let mut places = Vec::with_capacity(records.len());
        for record in &records {
            let charge = charge_of(record);
            if record.partition.is_some_and(|partition| partition >= partitions) {
                let (mut alone, outcome) = Claim::new(ticket, claim.since);
                self.tickets.share(ticket);
                places.push(Place { outcome, index: alone.add(charge, true) });
                self.resolve(alone, nowhere());
                continue;
            }
            let partition = record.partition.unwrap_or_else(|| {
                self.config.partitioner.partition(name, record.key.as_deref(), partitions)
            });
            // Clamp the result, because a custom partitioner may return any number.
            let queue = &queues.queues[partition.min(partitions - 1) as usize];
            let mut waiting = queue.waiting.lock();
            let open = |room| {
                self.tickets.share(ticket);
                self.open_as(ticket, deadline, room)
            };
            let timestamp_ms = record.timestamp_ms.unwrap_or_default();
            let (place, _) = self.add(queue, &mut waiting, (record, timestamp_ms, charge), open);
            places.push(place);
            if let Some(open) = &mut waiting.open {
                open.deadline = open.deadline.min(deadline);
                open.claim.since = open.claim.since.min(claim.since);
            }
            if !std::mem::replace(&mut waiting.announced, true) {
                drop(waiting);
                self.announce(queue);
            }
        }
        self.hand_over(claim, places);
    }

    /// Decodes a batch back into the records that were passed to `send`. If it cannot be decoded, fails the
    /// batch and returns `None`.
    fn open_up(&self, left: Leftover) -> Option<(Vec<ProducerRecord>, SealedBatch)> {
        let Leftover { partition, mut batch } = left;
        let bytes = std::mem::take(&mut batch.bytes);
        let mut bytes = bytes.try_into_mut().unwrap_or_else(|shared| BytesMut::from(shared.as_ref()));
        // A batch that was never sent has no checksum yet.
        seal(&mut bytes);
        let records = match decode_records(&bytes, limits::INFLATED_BYTES_MAX) {
            Ok(records) => records,
            Err(error) => {
                self.resolve(batch.claim, Err(DeliveryError::Failed(error.into())));
                return None;
            }
        };
        let sent = |(index, record): (u32, OwnedRecord)| ProducerRecord {
            partition: batch.claim.named.has(index).then_some(partition),
            key: record.key,
            value: record.value,
            headers: record.headers,
            timestamp_ms: Some(record.timestamp_ms),
            ..ProducerRecord::default()
        };
        Some(((0..).zip(records).map(sent).collect(), batch))
    }

    /// Redirects the deliveries of a batch to the new batches of its records, which have taken over its
    /// buffer space.
    fn hand_over(&self, claim: Claim, places: Vec<Place>) {
        // The receiver may be gone, because callers can drop their `Delivery`.
        let _ignored = claim.done.send(Outcome::Moved(places.into()));
        self.tickets.give_back(claim.ticket);
    }
}
