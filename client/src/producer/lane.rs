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

use super::accumulator::{Accumulator, expired};
use super::delivery::BatchReceipt;
use super::identity::{Identity, stamp};
use super::queues::{PartitionQueue, SealedBatch};
use super::recut::Leftover;
use crate::config::{ProducerConfig, RetryConfig};
use crate::error::{CallFailure, DeliveryError};
use crate::random::Random;
use crate::retry::Backoff;

/// Sequence numbers have 31 bits in the protocol. Brokers would accept a wraparound to 0, but switching to a
/// new producer ID avoids that special case.
const SEQUENCE_END: u32 = i32::MAX.unsigned_abs();

/// The gap between the IDs of consecutive batches. It leaves enough IDs to split a batch in half repeatedly,
/// down to single records.
const NUMBERS_APART: u64 = 1 << 24;

/// State shared by all partition pipelines of a producer.
#[derive(Debug)]
pub(crate) struct LaneContext {
    pub(crate) config: ProducerConfig,
    pub(crate) retry: RetryConfig,
    pub(crate) random: Arc<Random>,
    pub(crate) accumulator: Arc<Accumulator>,
}

/// One attempt to send a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Attempt {
    /// The ID of the batch within its pipeline.
    pub(crate) batch: u64,
    /// The attempt number, starting at 1. Distinguishes a late response to an earlier attempt from the
    /// response to the current one.
    pub(crate) number: u32,
}

/// A batch that is ready to be added to a produce request.
#[derive(Debug, Clone)]
pub(crate) struct Outgoing {
    pub(crate) attempt: Attempt,
    pub(crate) bytes: Bytes,
    pub(crate) deadline: Instant,
}

/// Where and when an attempt was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Sent {
    pub(crate) broker: u32,
    pub(crate) epoch: u32,
    pub(crate) link: u64,
    pub(crate) at: Instant,
}

#[derive(Debug)]
struct Batch {
    /// The batch ID, which determines its order within the pipeline.
    number: u64,
    /// The number of consecutive IDs, starting at its own, that are reserved for splitting this batch.
    numbers: u64,
    /// The number of batches that this pipeline added to its window before this one.
    turn: u64,
    sealed: SealedBatch,
    sequence: Option<u32>,
    /// The attempt in flight, or `None` while the batch is waiting to be sent or retried.
    sent: Option<Sent>,
    attempts: u32,
    /// True once an attempt has ended with an unknown outcome.
    maybe_written: bool,
    last_error: Option<ApiError>,
}

/// The sender's state for one partition.
#[derive(Debug)]
pub(crate) struct Lane {
    pub(crate) queue: Arc<PartitionQueue>,
    /// Unresolved batches that have been sent at least once, in order.
    window: VecDeque<Batch>,
    /// Batches that were definitely not written and are waiting for a new producer ID, in order.
    requeued: VecDeque<Batch>,
    identity: Option<Identity>,
    next_sequence: u32,
    /// True if a batch has been acknowledged under the current producer ID.
    confirmed: bool,
    /// True while the producer ID is being replaced. No new batches are sent with the old one.
    resetting: bool,
    retired: Option<Identity>,
    next_batch: u64,
    next_turn: u64,
    backoff: Backoff,
    not_before: Option<Instant>,
    /// The time of the latest acknowledgement. Errors for attempts sent before it may be stale.
    last_success: Option<Instant>,
    /// The leader epoch of the latest attempt.
    last_epoch: u32,
    /// When the sender will check this pipeline again, unless an event occurs first.
    pub(crate) timer: Option<Instant>,
}

impl Lane {
    pub(crate) fn new(queue: Arc<PartitionQueue>) -> Self {
        Self {
            queue,
            window: VecDeque::new(),
            requeued: VecDeque::new(),
            identity: None,
            next_sequence: 0,
            confirmed: false,
            resetting: false,
            retired: None,
            next_batch: 0,
            next_turn: 0,
            backoff: Backoff::default(),
            not_before: None,
            last_success: None,
            last_epoch: 0,
            timer: None,
        }
    }

    /// Returns true if the partition has no unresolved records.
    pub(crate) fn is_idle(&self, cx: &LaneContext) -> bool {
        self.window.is_empty() && self.requeued.is_empty() && cx.accumulator.deadline(&self.queue).is_none()
    }

    /// Returns true if a batch is waiting to be retried, or a new batch is ready by `now`.
    pub(crate) fn has_work(&self, cx: &LaneContext, now: Instant) -> bool {
        self.window.iter().any(|batch| batch.sent.is_none())
            || !self.requeued.is_empty()
            || cx.accumulator.ready_at(&self.queue, now).is_some_and(|at| at <= now)
    }

    /// Returns true while sending is delayed by a retry backoff.
    pub(crate) fn is_held(&self, now: Instant) -> bool {
        self.not_before.is_some_and(|at| at > now)
    }

    /// Returns true if an attempt has failed since the last success.
    pub(crate) fn is_failing(&self) -> bool {
        self.backoff.attempts() > 0
    }

    /// Starts a retry backoff. Used after a failed attempt, and when the partition has no leader to send to.
    pub(crate) fn hold(&mut self, cx: &LaneContext, now: Instant, retry_after_ms: u32) {
        self.not_before = Some(now + self.backoff.next(&cx.retry, &cx.random, retry_after_ms));
    }

    /// Starts a backoff because the topic is unknown. Any leader that later appears for the partition ends
    /// the backoff.
    pub(crate) fn hold_for_topic(&mut self, cx: &LaneContext, now: Instant) {
        self.hold(cx, now, 0);
        self.last_epoch = 0;
    }

    /// Ends the backoff early if `epoch` shows that the leader has changed since the last attempt.
    pub(crate) fn release(&mut self, epoch: u32) {
        if epoch > self.last_epoch {
            self.not_before = None;
        }
    }

    /// Returns `Some` if the pipeline needs a new producer ID before it can send. The inner value is the
    /// retired ID that must not be reused, or `None` if the pipeline never had one.
    pub(crate) fn needs_identity(&mut self, cx: &LaneContext) -> Option<Option<Identity>> {
        if !cx.config.is_idempotent() {
            return None;
        }
        if self.resetting && self.window.is_empty() {
            self.retired = self.identity.take();
            self.resetting = false;
        }
        (self.identity.is_none() && !self.resetting).then_some(self.retired)
    }

    /// Switches to a new producer ID, starting at sequence 0.
    pub(crate) fn adopt(&mut self, identity: Identity) {
        debug_assert!(self.window.is_empty());
        self.identity = Some(identity);
        self.next_sequence = 0;
        self.confirmed = false;
    }

    /// Returns true if a batch is still lingering for more records.
    pub(crate) fn lingers(&self, cx: &LaneContext, now: Instant) -> bool {
        cx.accumulator.ready_at(&self.queue, now).is_some_and(|at| at > now)
    }

    /// Returns, in order, all batches that may be sent and are ready by `ready_by`, and marks them as in
    /// flight to `target`.
    pub(crate) fn sends(&mut self, cx: &LaneContext, to: Sent, ripe_by: Instant) -> Vec<Outgoing> {
        let mut out = Vec::new();
        self.last_epoch = self.last_epoch.max(to.epoch);
        for batch in &mut self.window {
            if batch.sent.is_none() {
                out.push(batch.send(to));
            }
        }
        let idempotent = cx.config.is_idempotent();
        let limit = if idempotent && self.confirmed { u64::from(cx.config.max_in_flight) } else { 1 };
        while self.span() < limit && !self.resetting && (!idempotent || self.identity.is_some()) {
            let Some(mut batch) = self.next_in_order(cx, ripe_by) else { break };
            if !self.give_sequence(&mut batch) {
                self.requeued.push_front(batch);
                break;
            }
            batch.turn = self.next_turn;
            self.next_turn += 1;
            out.push(batch.send(to));
            self.window.push_back(batch);
        }
        cx.accumulator.meter.count(|now| {
            out.iter().for_each(|batch| now.sent(batch.bytes.len(), batch.attempt.number > 1));
        });
        out
    }

    /// Returns the number of batches from the oldest unresolved one to the newest, including resolved ones in
    /// between.
    fn span(&self) -> u64 {
        self.window.front().map_or(0, |oldest| self.next_turn - oldest.turn)
    }

    /// Handles the acknowledgement of a batch.
    pub(crate) fn succeeded(
        &mut self,
        cx: &LaneContext,
        attempt: Attempt,
        receipt: BatchReceipt,
        now: Instant,
    ) {
        // A late response to an earlier attempt also proves that the batch was written.
        let Some(batch) = self.remove(attempt.batch) else { return };
        self.backoff.reset();
        self.not_before = None;
        self.last_success = Some(now);
        self.queue.met(None);
        self.confirmed |= !self.resetting;
        cx.accumulator.resolve(batch.sealed.claim, Ok(receipt));
    }

    /// Handles a failed attempt by retrying, splitting or failing the batch.
    pub(crate) fn failed(&mut self, cx: &LaneContext, attempt: Attempt, failure: CallFailure, now: Instant) {
        let CallFailure { error, definite } = failure;
        let Some(at) = self.position(attempt.batch) else { return };
        let batch = &mut self.window[at];
        let Some(sent) = batch.sent.filter(|_| batch.attempts == attempt.number) else { return };
        // A sequence error is retriable if an earlier batch is still unresolved, or was acknowledged only
        // after this attempt was sent.
        let may_follow = at > 0 || self.last_success.is_some_and(|success| success >= sent.at);
        cx.accumulator.meter.count(|now| now.errors += 1);
        batch.sent = None;
        batch.maybe_written |= !definite;
        let retry_after_ms = error.retry_after_ms;
        let verdict = verdict(&error, batch, cx, may_follow);
        if matches!(verdict, Verdict::Again) {
            self.queue.met(Some(error.clone()));
        }
        batch.last_error = Some(error);
        match verdict {
            Verdict::Again => {
                self.hold(cx, now, retry_after_ms);
                if self.resetting {
                    self.requeue_unwritten();
                }
            }
            Verdict::Renumber if !self.window[at].maybe_written => {
                self.hold(cx, now, retry_after_ms);
                self.reset();
            }
            Verdict::Halve => self.halve(cx, attempt.batch),
            Verdict::Renumber | Verdict::Fail => self.fail(cx, attempt.batch, None),
        }
    }

    /// Handles a leader change by marking the batches sent to the old leader for retry, without waiting for
    /// its response. This is only safe for an idempotent producer.
    pub(crate) fn leader_moved(&mut self, cx: &LaneContext, broker: u32, epoch: u32) {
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
    pub(crate) fn expire(&mut self, cx: &LaneContext, now: Instant) {
        while let Some(late) = self.window.iter().find(|batch| batch.sealed.deadline <= now) {
            let number = late.number;
            let why = expired(cx.config.delivery_timeout_ms, &self.queue, late.last_error.as_ref());
            self.fail(cx, number, Some(why));
        }
        while self.requeued.front().is_some_and(|batch| batch.sealed.deadline <= now) {
            let Some(batch) = self.requeued.pop_front() else { break };
            let why = expired(cx.config.delivery_timeout_ms, &self.queue, batch.last_error.as_ref());
            cx.accumulator.resolve(batch.sealed.claim, Err(DeliveryError::Failed(why)));
        }
        cx.accumulator.expire(&self.queue, now);
    }

    /// Returns when this pipeline must be checked again, unless an event occurs first.
    pub(crate) fn next_look(&self, cx: &LaneContext, now: Instant, stall: Duration) -> Option<Instant> {
        let waits = self.window.iter().any(|batch| batch.sent.is_none()) || !self.requeued.is_empty();
        let room = self.span() < u64::from(cx.config.max_in_flight);
        // Batches that are ready but were not sent are waiting for an acknowledgement, a connection or a
        // producer ID. Each of those events wakes the pipeline, so they need no timer.
        let ready = cx.accumulator.ready_at(&self.queue, now).filter(|at| *at > now && room);
        let held = self.not_before.filter(|at| *at > now && (waits || self.has_work(cx, now)));
        let answer = self.window.iter().filter_map(|batch| batch.sent).map(|sent| sent.at).min().map(|at| {
            let silent = now.saturating_duration_since(at).as_millis() / stall.as_millis().max(1);
            at + stall * u32::try_from(silent + 1).unwrap_or(u32::MAX)
        });
        let batches = self.window.iter().chain(&self.requeued);
        let deadline =
            batches.map(|batch| batch.sealed.deadline).chain(cx.accumulator.deadline(&self.queue)).min();
        [ready, held, answer, deadline].into_iter().flatten().min()
    }

    /// Returns the oldest attempt in flight.
    pub(crate) fn oldest_sent(&self) -> Option<Sent> {
        self.window.iter().filter_map(|batch| batch.sent).min_by_key(|sent| sent.at)
    }

    /// Removes all batches because the topic was deleted or recreated, and returns those that were definitely
    /// not written. No batch may be in flight. Batches that may have been written cannot move to a new topic,
    /// so they fail with an unknown outcome.
    pub(crate) fn take_all(&mut self, cx: &LaneContext) -> Vec<Leftover> {
        let mut batches: Vec<Batch> = self.window.drain(..).chain(self.requeued.drain(..)).collect();
        batches.sort_by_key(|batch| batch.number);
        let mut left = Vec::new();
        for batch in batches {
            if batch.maybe_written || batch.sent.is_some() {
                let message =
                    format!("topic \"{}\" was deleted before the outcome was known", self.queue.topic);
                let error = ApiError::new(ErrorCode::OutcomeUnknown, message);
                cx.accumulator.resolve(batch.sealed.claim, Err(DeliveryError::Unknown(error)));
            } else {
                left.push(Leftover { partition: self.queue.partition, batch: batch.sealed });
            }
        }
        left
    }

    /// Fails all batches that are waiting to be sent. With `include_in_flight`, also fails those that are
    /// awaiting a response.
    pub(crate) fn give_up(&mut self, cx: &LaneContext, why: &ApiError, in_flight: bool) {
        let (given_up, kept): (VecDeque<Batch>, VecDeque<Batch>) =
            self.window.drain(..).partition(|batch| in_flight || batch.sent.is_none());
        self.window = kept;
        for batch in given_up.into_iter().chain(self.requeued.drain(..)) {
            let unknown = batch.maybe_written || batch.sent.is_some();
            cx.accumulator.resolve(batch.sealed.claim, Err(outcome(why.clone(), unknown)));
        }
    }

    fn next_in_order(&mut self, cx: &LaneContext, ripe_by: Instant) -> Option<Batch> {
        if let Some(batch) = self.requeued.pop_front() {
            return Some(batch);
        }
        let sealed = cx.accumulator.pop(&self.queue, ripe_by)?;
        let number = self.next_batch;
        self.next_batch += NUMBERS_APART;
        Some(Batch::new(number, NUMBERS_APART, sealed))
    }

    /// Assigns the next sequence number to a batch. Returns false if the producer ID has run out of sequence
    /// numbers.
    fn give_sequence(&mut self, batch: &mut Batch) -> bool {
        let Some(identity) = self.identity else { return true };
        let Some(next) =
            self.next_sequence.checked_add(batch.sealed.claim.count).filter(|next| *next <= SEQUENCE_END)
        else {
            self.reset();
            return false;
        };
        let bytes = std::mem::take(&mut batch.sealed.bytes);
        batch.sealed.bytes = stamp(bytes, identity, self.next_sequence);
        batch.sequence = Some(self.next_sequence);
        self.next_sequence = next;
        true
    }

    /// Starts replacing the producer ID. Batches that are not in flight and were definitely not written are
    /// requeued for the new ID.
    fn reset(&mut self) {
        self.resetting = true;
        self.requeue_unwritten();
    }

    fn requeue_unwritten(&mut self) {
        let (moved, kept) =
            self.window.drain(..).partition(|batch| batch.sent.is_none() && !batch.maybe_written);
        self.window = kept;
        let moved: VecDeque<Batch> = moved;
        self.requeued.extend(moved);
        self.requeued.make_contiguous().sort_by_key(|batch| batch.number);
    }

    /// Fails a batch with `reason`, or with its last error.
    fn fail(&mut self, cx: &LaneContext, number: u64, why: Option<ApiError>) {
        let Some(batch) = self.remove(number) else { return };
        let unknown = batch.maybe_written || batch.sent.is_some();
        let error = why.or(batch.last_error);
        let error = error.unwrap_or_else(|| expired(cx.config.delivery_timeout_ms, &self.queue, None));
        self.leave_gap(batch.sequence, unknown);
        cx.accumulator.resolve(batch.sealed.claim, Err(outcome(error, unknown)));
    }

    /// Handles the sequence gap left by a batch that was removed without an acknowledgement.
    fn leave_gap(&mut self, sequence: Option<u32>, maybe_written: bool) {
        let Some(sequence) = sequence else { return };
        if !maybe_written && self.window.is_empty() && self.requeued.is_empty() && !self.resetting {
            // It was the last batch and was definitely not written, so the next batch can reuse its sequence
            // number.
            self.next_sequence = sequence;
        } else {
            self.reset();
        }
    }

    /// Splits a batch that exceeds the topic's maximum batch size into two halves, which are sent next.
    fn halve(&mut self, cx: &LaneContext, number: u64) {
        let Some(batch) = self.remove(number) else { return };
        self.leave_gap(batch.sequence, false);
        let numbers = batch.numbers / 2;
        let whole = Leftover { partition: self.queue.partition, batch: batch.sealed };
        for (at, part) in (0..).zip(cx.accumulator.halve(whole)) {
            self.requeued.push_back(Batch::new(number + at * numbers, numbers, part));
        }
        self.requeued.make_contiguous().sort_by_key(|batch| batch.number);
    }

    fn position(&self, number: u64) -> Option<usize> {
        self.window.iter().position(|batch| batch.number == number)
    }

    fn remove(&mut self, number: u64) -> Option<Batch> {
        self.position(number).and_then(|at| self.window.remove(at))
    }
}

impl Batch {
    fn new(number: u64, numbers: u64, sealed: SealedBatch) -> Self {
        Self {
            number,
            numbers,
            turn: 0,
            sealed,
            sequence: None,
            sent: None,
            attempts: 0,
            maybe_written: false,
            last_error: None,
        }
    }

    fn send(&mut self, to: Sent) -> Outgoing {
        self.attempts += 1;
        self.sent = Some(to);
        Outgoing {
            attempt: Attempt { batch: self.number, number: self.attempts },
            bytes: self.sealed.bytes.clone(),
            deadline: self.sealed.deadline,
        }
    }
}

enum Verdict {
    /// Resend the same bytes with the same sequence number.
    Again,
    /// The batch was not written, and cannot be written with the current producer ID.
    Renumber,
    /// The batch was not written because it exceeds the topic's maximum batch size. Its halves may fit.
    Halve,
    Fail,
}

fn verdict(error: &ApiError, batch: &Batch, cx: &LaneContext, may_follow: bool) -> Verdict {
    if error.code == ErrorCode::RecordTooLarge && batch.sealed.claim.count > 1 && !batch.maybe_written {
        return Verdict::Halve;
    }
    if batch.attempts > cx.retry.retries {
        return Verdict::Fail;
    }
    match error.code {
        ErrorCode::OutOfOrderSequence | ErrorCode::UnknownProducer if may_follow => Verdict::Again,
        ErrorCode::OutOfOrderSequence | ErrorCode::UnknownProducer | ErrorCode::ProducerFenced => {
            Verdict::Renumber
        }
        // Without idempotence, a retry could write the batch twice.
        _ if batch.maybe_written && !cx.config.is_idempotent() => Verdict::Fail,
        // This is only one broker's view. The sender checks the cluster metadata, and fails the topic's
        // records only once that confirms the topic is gone.
        ErrorCode::UnknownTopic | ErrorCode::UnknownPartition => Verdict::Again,
        code if code.retriable() => Verdict::Again,
        _ => Verdict::Fail,
    }
}

fn outcome(error: ApiError, unknown: bool) -> DeliveryError {
    if !unknown {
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
