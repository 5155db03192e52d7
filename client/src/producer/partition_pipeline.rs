//! The per-partition send pipeline. It preserves ordering by tracking which batches are in flight, which must
//! be retried, and which sequence numbers they use.
//!
//! It performs no I/O and reads no clock: the sender reports events and asks what to send next.
//!
//! **Invariant:** the batches of a partition reach the log in the order in which they were filled, and each
//! at most once.
//!
//! - A batch keeps its sequence number across retries, so brokers can detect duplicates. For one producer ID,
//!   the span from the oldest unresolved batch to the newest is at most `max_in_flight` batches, including
//!   resolved ones in between. That is at most 16, the number that brokers remember.
//! - A batch gets a new sequence number only if no attempt can have written it and no attempt is in flight.
//! - After a batch fails, the sequence gap makes brokers reject later batches. The pipeline then takes no new
//!   batches, waits until all batches of the old producer ID are resolved, and continues with a new producer
//!   ID from sequence 0. It first sends the batches that were definitely not written, in their original
//!   order, and then new ones.
//! - With a new producer ID, the first batch is sent alone, because only its acknowledgement proves that the
//!   leader knows the ID.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::accumulator::{Accumulator, delivery_timeout_error};
use super::batch_rebuild::UnwrittenBatch;
use super::delivery_future::BatchReceipt;
use super::partition_queue::{PartitionQueue, SealedBatch};
use super::producer_id::{ProducerIdentity, stamp_batch};
use crate::config::{ProducerConfig, RetryConfig};
use crate::error::{CallFailure, DeliveryError};
use crate::random::Random;
use crate::retry::Backoff;

/// Sequence numbers have 31 bits in the protocol. Brokers would accept a wraparound to 0, but switching to a
/// new producer ID avoids that special case.
const MAX_SEQUENCE: u32 = i32::MAX.unsigned_abs();

/// The gap between the IDs of consecutive batches. It leaves enough IDs to split a batch in half repeatedly,
/// down to single records.
const BATCH_ID_STRIDE: u64 = 1 << 24;

/// State shared by all partition pipelines of a producer.
#[derive(Debug)]
pub(crate) struct SharedPipelineContext {
    pub(crate) config: ProducerConfig,
    pub(crate) retry: RetryConfig,
    pub(crate) random: Arc<Random>,
    pub(crate) accumulator: Arc<Accumulator>,
}

/// One attempt to send a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BatchAttemptId {
    /// The ID of the batch within its pipeline.
    pub(crate) batch_id: u64,
    /// The attempt number, starting at 1. Distinguishes a late response to an earlier attempt from the
    /// response to the current one.
    pub(crate) number: u32,
}

/// A batch that is ready to be added to a produce request.
#[derive(Debug, Clone)]
pub(crate) struct OutgoingBatch {
    pub(crate) attempt: BatchAttemptId,
    pub(crate) bytes: Bytes,
    pub(crate) deadline: Instant,
}

/// Where and when an attempt was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct AttemptDestinationAndTime {
    pub(crate) broker: u32,
    pub(crate) epoch: u32,
    pub(crate) stream_id: u64,
    pub(crate) sent_at: Instant,
}

#[derive(Debug)]
struct UnacknowledgedBatch {
    /// The batch ID, which determines its order within the pipeline.
    id: u64,
    /// The number of consecutive IDs, starting at its own, that are reserved for splitting this batch.
    id_span: u64,
    /// The number of batches that this pipeline added to its window before this one.
    send_index: u64,
    sealed: SealedBatch,
    sequence: Option<u32>,
    /// The attempt in flight, or `None` while the batch is waiting to be sent or retried.
    sent: Option<AttemptDestinationAndTime>,
    attempts: u32,
    /// True once an attempt has ended with an unknown outcome.
    maybe_written: bool,
    last_error: Option<ApiError>,
}

/// The sender's state for one partition.
#[derive(Debug)]
pub(crate) struct PartitionPipeline {
    pub(crate) queue: Arc<PartitionQueue>,
    /// Unresolved batches that have been sent at least once, in order.
    window: VecDeque<UnacknowledgedBatch>,
    /// Batches that were definitely not written and are waiting for a new sequence number, in order. They
    /// were requeued for a new producer ID, or are the halves of a split batch.
    requeued: VecDeque<UnacknowledgedBatch>,
    identity: Option<ProducerIdentity>,
    next_sequence: u32,
    /// True if a batch has been acknowledged under the current producer ID.
    confirmed: bool,
    /// True while the producer ID is being replaced. No new batches are sent with the old one.
    resetting: bool,
    retired_identity: Option<ProducerIdentity>,
    next_batch_id: u64,
    next_send_index: u64,
    backoff: Backoff,
    not_before: Option<Instant>,
    /// The time of the latest acknowledgement. Errors for attempts sent before it may be stale.
    last_success: Option<Instant>,
    /// The leader epoch of the latest attempt.
    last_epoch: u32,
    /// When the sender will check this pipeline again, unless an event occurs first.
    pub(crate) timer: Option<Instant>,
}

impl PartitionPipeline {
    pub(crate) fn new(queue: Arc<PartitionQueue>) -> Self {
        Self {
            queue,
            window: VecDeque::new(),
            requeued: VecDeque::new(),
            identity: None,
            next_sequence: 0,
            confirmed: false,
            resetting: false,
            retired_identity: None,
            next_batch_id: 0,
            next_send_index: 0,
            backoff: Backoff::default(),
            not_before: None,
            last_success: None,
            last_epoch: 0,
            timer: None,
        }
    }

    /// Returns true if the partition has no unresolved records.
    pub(crate) fn is_idle(&self, cx: &SharedPipelineContext) -> bool {
        self.window.is_empty() && self.requeued.is_empty() && cx.accumulator.deadline(&self.queue).is_none()
    }

    /// Returns true if a batch is waiting to be retried, or a new batch is ready by `now`.
    pub(crate) fn has_work(&self, cx: &SharedPipelineContext, now: Instant) -> bool {
        self.window.iter().any(|batch| batch.sent.is_none())
            || !self.requeued.is_empty()
            || cx.accumulator.ready_at(&self.queue, now).is_some_and(|ready_at| ready_at <= now)
    }

    /// Returns true while sending is delayed by a retry backoff.
    pub(crate) fn is_backing_off(&self, now: Instant) -> bool {
        self.not_before.is_some_and(|not_before| not_before > now)
    }

    /// Returns true if an attempt has failed since the last success.
    pub(crate) fn is_failing(&self) -> bool {
        self.backoff.attempts() > 0
    }

    /// Starts a retry backoff. Used after a failed attempt, and when the partition has no leader to send to.
    pub(crate) fn back_off(&mut self, cx: &SharedPipelineContext, now: Instant, retry_after_ms: u32) {
        self.not_before = Some(now + self.backoff.next_delay(&cx.retry, &cx.random, retry_after_ms));
    }

    /// Starts a backoff because the topic is unknown. Any leader that later appears for the partition ends
    /// the backoff.
    pub(crate) fn back_off_for_missing_topic(&mut self, cx: &SharedPipelineContext, now: Instant) {
        self.back_off(cx, now, 0);
        self.last_epoch = 0;
    }

    /// Ends the backoff early if `epoch` shows that the leader has changed since the last attempt.
    pub(crate) fn end_backoff_if_new_leader(&mut self, epoch: u32) {
        if epoch > self.last_epoch {
            self.not_before = None;
        }
    }

    /// Returns `Some` if the pipeline needs a new producer ID before it can send. The inner value is the
    /// retired ID that must not be reused, or `None` if the pipeline never had one.
    pub(crate) fn needs_identity(&mut self, cx: &SharedPipelineContext) -> Option<Option<ProducerIdentity>> {
        if !cx.config.is_idempotent() {
            return None;
        }
        if self.resetting && self.window.is_empty() {
            self.retired_identity = self.identity.take();
            self.resetting = false;
        }
        (self.identity.is_none() && !self.resetting).then_some(self.retired_identity)
    }

    /// Switches to a new producer ID, starting at sequence 0.
    pub(crate) fn set_identity(&mut self, identity: ProducerIdentity) {
        debug_assert!(self.window.is_empty());
        self.identity = Some(identity);
        self.next_sequence = 0;
        self.confirmed = false;
    }

    /// Returns true if a batch is still lingering for more records.
    pub(crate) fn is_lingering(&self, cx: &SharedPipelineContext, now: Instant) -> bool {
        cx.accumulator.ready_at(&self.queue, now).is_some_and(|ready_at| ready_at > now)
    }

    /// Returns, in order, all batches that may be sent and are ready by `ready_by`, and marks them as in
    /// flight to `target`.
    pub(crate) fn take_sendable_batches(
        &mut self,
        cx: &SharedPipelineContext,
        target: AttemptDestinationAndTime,
        ready_by: Instant,
    ) -> Vec<OutgoingBatch> {
        let mut outgoing = Vec::new();
        self.last_epoch = self.last_epoch.max(target.epoch);
        for batch in &mut self.window {
            if batch.sent.is_none() {
                outgoing.push(batch.start_attempt(target));
            }
        }
        let idempotent = cx.config.is_idempotent();
        let limit = if idempotent && self.confirmed { u64::from(cx.config.max_in_flight) } else { 1 };
        while self.window_span() < limit && !self.resetting && (!idempotent || self.identity.is_some()) {
            let Some(mut batch) = self.next_in_order(cx, ready_by) else { break };
            if !self.assign_sequence(&mut batch) {
                self.requeued.push_front(batch);
                break;
            }
            batch.send_index = self.next_send_index;
            self.next_send_index += 1;
            outgoing.push(batch.start_attempt(target));
            self.window.push_back(batch);
        }
        cx.accumulator.meter.update(|metrics| {
            outgoing
                .iter()
                .for_each(|batch| metrics.record_batch_sent(batch.bytes.len(), batch.attempt.number > 1));
        });
        outgoing
    }

    /// Returns the number of batches from the oldest unresolved one to the newest, including resolved ones in
    /// between.
    fn window_span(&self) -> u64 {
        self.window.front().map_or(0, |oldest| self.next_send_index - oldest.send_index)
    }

    /// Handles the acknowledgement of a batch.
    pub(crate) fn on_success(
        &mut self,
        cx: &SharedPipelineContext,
        attempt: BatchAttemptId,
        receipt: BatchReceipt,
        now: Instant,
    ) {
        // A late response to an earlier attempt also proves that the batch was written.
        let Some(batch) = self.remove(attempt.batch_id) else { return };
        self.backoff.reset();
        self.not_before = None;
        self.last_success = Some(now);
        self.queue.set_last_error(None);
        self.confirmed |= !self.resetting;
        cx.accumulator.resolve(batch.sealed.handle, Ok(receipt));
    }

    /// Handles a failed attempt by retrying, splitting or failing the batch.
    pub(crate) fn on_failure(
        &mut self,
        cx: &SharedPipelineContext,
        attempt: BatchAttemptId,
        failure: CallFailure,
        now: Instant,
    ) {
        let CallFailure { error, definite } = failure;
        let Some(index) = self.position(attempt.batch_id) else { return };
        let batch = &mut self.window[index];
        let Some(sent) = batch.sent.filter(|_| batch.attempts == attempt.number) else { return };
        // A sequence error is retriable if an earlier batch is still unresolved, or was acknowledged only
        // after this attempt was sent.
        let had_pending_predecessor =
            index > 0 || self.last_success.is_some_and(|success| success >= sent.sent_at);
        cx.accumulator.meter.update(|metrics| metrics.errors += 1);
        batch.sent = None;
        batch.maybe_written |= !definite;
        let retry_after_ms = error.retry_after_ms;
        let action = classify_failure(&error, batch, cx, had_pending_predecessor);
        if matches!(action, FailedBatchAction::Retry) {
            self.queue.set_last_error(Some(error.clone()));
        }
        batch.last_error = Some(error);
        match action {
            FailedBatchAction::Retry => {
                self.back_off(cx, now, retry_after_ms);
                if self.resetting {
                    self.requeue_unwritten();
                }
            }
            FailedBatchAction::ResetProducerId if !self.window[index].maybe_written => {
                self.back_off(cx, now, retry_after_ms);
                self.reset_identity();
            }
            FailedBatchAction::Split => self.split_batch(cx, attempt.batch_id),
            FailedBatchAction::ResetProducerId | FailedBatchAction::Fail => {
                self.fail(cx, attempt.batch_id, None)
            }
        }
    }

    /// Handles a leader change by marking the batches sent to the old leader for retry, without waiting for
    /// its response. This is only safe for an idempotent producer.
    pub(crate) fn on_leader_changed(&mut self, cx: &SharedPipelineContext, broker: u32, epoch: u32) {
        if !cx.config.is_idempotent() {
            return;
        }
        for batch in &mut self.window {
            if batch.sent.is_some_and(|sent| sent.broker != broker && sent.epoch < epoch) {
                batch.sent = None;
                batch.maybe_written = true;
            }
        }
    }

    /// Fails the batches that have passed their delivery deadline.
    pub(crate) fn expire(&mut self, cx: &SharedPipelineContext, now: Instant) {
        while let Some(expired_batch) = self.window.iter().find(|batch| batch.sealed.deadline <= now) {
            let id = expired_batch.id;
            let reason = delivery_timeout_error(
                cx.config.delivery_timeout_ms,
                &self.queue,
                expired_batch.last_error.as_ref(),
            );
            self.fail(cx, id, Some(reason));
        }
        while self.requeued.front().is_some_and(|batch| batch.sealed.deadline <= now) {
            let Some(batch) = self.requeued.pop_front() else { break };
            let reason =
                delivery_timeout_error(cx.config.delivery_timeout_ms, &self.queue, batch.last_error.as_ref());
            cx.accumulator.resolve(batch.sealed.handle, Err(DeliveryError::Failed(reason)));
        }
        cx.accumulator.expire(&self.queue, now);
    }

    /// Returns when this pipeline must be checked again, unless an event occurs first.
    pub(crate) fn next_check_at(
        &self,
        cx: &SharedPipelineContext,
        now: Instant,
        stall_timeout: Duration,
    ) -> Option<Instant> {
        let has_unsent = self.window.iter().any(|batch| batch.sent.is_none()) || !self.requeued.is_empty();
        let has_capacity = self.window_span() < u64::from(cx.config.max_in_flight);
        // Batches that are ready but were not sent are waiting for an acknowledgement, a connection or a
        // producer ID. Each of those events wakes the pipeline, so they need no timer.
        let ready =
            cx.accumulator.ready_at(&self.queue, now).filter(|instant| *instant > now && has_capacity);
        let backoff_end =
            self.not_before.filter(|instant| *instant > now && (has_unsent || self.has_work(cx, now)));
        let stall_check =
            self.window.iter().filter_map(|batch| batch.sent).map(|sent| sent.sent_at).min().map(|instant| {
                let elapsed_periods =
                    now.saturating_duration_since(instant).as_millis() / stall_timeout.as_millis().max(1);
                instant + stall_timeout * u32::try_from(elapsed_periods + 1).unwrap_or(u32::MAX)
            });
        let batches = self.window.iter().chain(&self.requeued);
        let deadline =
            batches.map(|batch| batch.sealed.deadline).chain(cx.accumulator.deadline(&self.queue)).min();
        [ready, backoff_end, stall_check, deadline].into_iter().flatten().min()
    }

    /// Returns the oldest attempt in flight.
    pub(crate) fn oldest_in_flight(&self) -> Option<AttemptDestinationAndTime> {
        self.window.iter().filter_map(|batch| batch.sent).min_by_key(|sent| sent.sent_at)
    }

    /// Removes all batches because the topic was deleted or recreated, and returns those that were definitely
    /// not written. No batch may be in flight. Batches that may have been written cannot move to a new topic,
    /// so they fail with an unknown outcome.
    pub(crate) fn take_all(&mut self, cx: &SharedPipelineContext) -> Vec<UnwrittenBatch> {
        let mut batches: Vec<UnacknowledgedBatch> =
            self.window.drain(..).chain(self.requeued.drain(..)).collect();
        batches.sort_by_key(|batch| batch.id);
        let mut unwritten = Vec::new();
        for batch in batches {
            if batch.maybe_written || batch.sent.is_some() {
                let message =
                    format!("topic \"{}\" was deleted before the outcome was known", self.queue.topic);
                let error = ApiError::new(ErrorCode::OutcomeUnknown, message);
                cx.accumulator.resolve(batch.sealed.handle, Err(DeliveryError::Unknown(error)));
            } else {
                unwritten.push(UnwrittenBatch { partition: self.queue.partition, batch: batch.sealed });
            }
        }
        unwritten
    }

    /// Fails all batches that are waiting to be sent. With `include_in_flight`, also fails those that are
    /// awaiting a response.
    pub(crate) fn fail_pending(
        &mut self,
        cx: &SharedPipelineContext,
        reason: &ApiError,
        include_in_flight: bool,
    ) {
        let (to_fail, kept): (VecDeque<UnacknowledgedBatch>, VecDeque<UnacknowledgedBatch>) =
            self.window.drain(..).partition(|batch| include_in_flight || batch.sent.is_none());
        self.window = kept;
        for batch in to_fail.into_iter().chain(self.requeued.drain(..)) {
            let is_unknown = batch.maybe_written || batch.sent.is_some();
            cx.accumulator.resolve(batch.sealed.handle, Err(to_delivery_error(reason.clone(), is_unknown)));
        }
    }

    fn next_in_order(
        &mut self,
        cx: &SharedPipelineContext,
        ready_by: Instant,
    ) -> Option<UnacknowledgedBatch> {
        if let Some(batch) = self.requeued.pop_front() {
            return Some(batch);
        }
        let sealed = cx.accumulator.pop(&self.queue, ready_by)?;
        let id = self.next_batch_id;
        self.next_batch_id += BATCH_ID_STRIDE;
        Some(UnacknowledgedBatch::new(id, BATCH_ID_STRIDE, sealed))
    }

    /// Assigns the next sequence number to a batch. Returns false if the producer ID has run out of sequence
    /// numbers.
    fn assign_sequence(&mut self, batch: &mut UnacknowledgedBatch) -> bool {
        let Some(identity) = self.identity else { return true };
        let Some(next) = self
            .next_sequence
            .checked_add(batch.sealed.handle.record_count)
            .filter(|next| *next <= MAX_SEQUENCE)
        else {
            self.reset_identity();
            return false;
        };
        let bytes = std::mem::take(&mut batch.sealed.bytes);
        batch.sealed.bytes = stamp_batch(bytes, identity, self.next_sequence);
        batch.sequence = Some(self.next_sequence);
        self.next_sequence = next;
        true
    }

    /// Starts replacing the producer ID. Batches that are not in flight and were definitely not written are
    /// requeued for the new ID.
    fn reset_identity(&mut self) {
        self.resetting = true;
        self.requeue_unwritten();
    }

    fn requeue_unwritten(&mut self) {
        let (moved, kept) =
            self.window.drain(..).partition(|batch| batch.sent.is_none() && !batch.maybe_written);
        self.window = kept;
        let moved: VecDeque<UnacknowledgedBatch> = moved;
        self.requeued.extend(moved);
        self.requeued.make_contiguous().sort_by_key(|batch| batch.id);
    }

    /// Fails a batch with `reason`, or with its last error.
    fn fail(&mut self, cx: &SharedPipelineContext, id: u64, reason: Option<ApiError>) {
        let Some(batch) = self.remove(id) else { return };
        let is_unknown = batch.maybe_written || batch.sent.is_some();
        let error = reason.or(batch.last_error);
        let error =
            error.unwrap_or_else(|| delivery_timeout_error(cx.config.delivery_timeout_ms, &self.queue, None));
        self.handle_sequence_gap(batch.sequence, is_unknown);
        cx.accumulator.resolve(batch.sealed.handle, Err(to_delivery_error(error, is_unknown)));
    }

    /// Handles the sequence gap left by a batch that was removed without an acknowledgement.
    fn handle_sequence_gap(&mut self, sequence: Option<u32>, maybe_written: bool) {
        let Some(sequence) = sequence else { return };
        if !maybe_written && self.window.is_empty() && self.requeued.is_empty() && !self.resetting {
            // It was the last batch and was definitely not written, so the next batch can reuse its sequence
            // number.
            self.next_sequence = sequence;
        } else {
            self.reset_identity();
        }
    }

    /// Splits a batch that exceeds the topic's maximum batch size into two halves, which are sent next.
    fn split_batch(&mut self, cx: &SharedPipelineContext, id: u64) {
        let Some(batch) = self.remove(id) else { return };
        self.handle_sequence_gap(batch.sequence, false);
        let id_span = batch.id_span / 2;
        let original = UnwrittenBatch { partition: self.queue.partition, batch: batch.sealed };
        for (index, part) in (0..).zip(cx.accumulator.split_batch(original)) {
            self.requeued.push_back(UnacknowledgedBatch::new(id + index * id_span, id_span, part));
        }
        self.requeued.make_contiguous().sort_by_key(|batch| batch.id);
    }

    fn position(&self, id: u64) -> Option<usize> {
        self.window.iter().position(|batch| batch.id == id)
    }

    fn remove(&mut self, id: u64) -> Option<UnacknowledgedBatch> {
        self.position(id).and_then(|index| self.window.remove(index))
    }
}

impl UnacknowledgedBatch {
    fn new(id: u64, id_span: u64, sealed: SealedBatch) -> Self {
        Self {
            id,
            id_span,
            send_index: 0,
            sealed,
            sequence: None,
            sent: None,
            attempts: 0,
            maybe_written: false,
            last_error: None,
        }
    }

    fn start_attempt(&mut self, target: AttemptDestinationAndTime) -> OutgoingBatch {
        self.attempts += 1;
        self.sent = Some(target);
        OutgoingBatch {
            attempt: BatchAttemptId { batch_id: self.id, number: self.attempts },
            bytes: self.sealed.bytes.clone(),
            deadline: self.sealed.deadline,
        }
    }
}

enum FailedBatchAction {
    /// Resend the same bytes with the same sequence number.
    Retry,
    /// The batch was not written, and cannot be written with the current producer ID.
    ResetProducerId,
    /// The batch was not written because it exceeds the topic's maximum batch size. Its halves may fit.
    Split,
    Fail,
}

fn classify_failure(
    error: &ApiError,
    batch: &UnacknowledgedBatch,
    cx: &SharedPipelineContext,
    had_pending_predecessor: bool,
) -> FailedBatchAction {
    if error.code == ErrorCode::RecordTooLarge && batch.sealed.handle.record_count > 1 && !batch.maybe_written
    {
        return FailedBatchAction::Split;
    }
    if batch.attempts > cx.retry.retries {
        return FailedBatchAction::Fail;
    }
    match error.code {
        ErrorCode::OutOfOrderSequence | ErrorCode::UnknownProducer if had_pending_predecessor => {
            FailedBatchAction::Retry
        }
        ErrorCode::OutOfOrderSequence | ErrorCode::UnknownProducer | ErrorCode::ProducerFenced => {
            FailedBatchAction::ResetProducerId
        }
        // Without idempotence, a retry could write the batch twice.
        _ if batch.maybe_written && !cx.config.is_idempotent() => FailedBatchAction::Fail,
        // This is only one broker's view. The sender checks the cluster metadata, and fails the topic's
        // records only once that confirms the topic is gone.
        ErrorCode::UnknownTopic | ErrorCode::UnknownPartition => FailedBatchAction::Retry,
        code if code.retriable() => FailedBatchAction::Retry,
        _ => FailedBatchAction::Fail,
    }
}

fn to_delivery_error(error: ApiError, is_unknown: bool) -> DeliveryError {
    if !is_unknown {
        return DeliveryError::Failed(error);
    }
    if !error.code.definite() {
        return DeliveryError::Unknown(error);
    }
    // The last failure was definite, but an earlier attempt may have written the batch, so the outcome is
    // unknown.
    let wrapped = ApiError::new(ErrorCode::OutcomeUnknown, "the record may or may not have been written")
        .reason(format!("{error:#}"));
    DeliveryError::Unknown(wrapped)
}
