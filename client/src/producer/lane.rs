//! Keeps the order of one partition: which batches are in flight, which must be sent again, and with which
//! sequence.
//!
//! It does no I/O and has no clock: the sender reports events and asks what to send.
//!
//! **Invariant:** batches of a partition reach the log in the order in which they were filled, each at most
//! once.
//! - A batch keeps its sequence for all its attempts, so brokers recognise a repetition. From the oldest
//!   unresolved batch of an identity to the newest there are at most `max_in_flight` batches, including
//!   resolved ones between them. That is at most sixteen, as many as brokers remember.
//! - A batch gets another sequence only if none of its attempts can have written it and none is in progress.
//! - After a batch failed, the missing sequence makes brokers refuse later ones. The lane then accepts no new
//!   batches, waits until all of the old identity are resolved, and continues with a fresh identity from
//!   sequence 0: first with batches that were certainly not written, in their old order, then with new ones.
//! - With a fresh identity the first batch is sent alone: only its receipt proves that the leader knows the
//!   identity.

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

/// Sequences have 31 bits in the protocol. Brokers would accept a wrap to 0, but using a fresh identity
/// avoids a special case.
const SEQUENCE_END: u32 = i32::MAX.unsigned_abs();

/// Distance between the numbers of two batches, so that a batch can be halved repeatedly, down to single
/// records, with numbers for all its parts.
const NUMBERS_APART: u64 = 1 << 24;

/// State that all lanes of a producer use.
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
    /// Number of the batch in its lane.
    pub(crate) batch: u64,
    /// Number of earlier attempts of the batch; distinguishes a late answer from the current one.
    pub(crate) number: u32,
}

/// A batch that is to be added to a request.
#[derive(Debug, Clone)]
pub(crate) struct Outgoing {
    pub(crate) attempt: Attempt,
    pub(crate) bytes: Bytes,
    pub(crate) deadline: Instant,
}

/// Destination and time of an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Sent {
    pub(crate) broker: u32,
    pub(crate) epoch: u32,
    pub(crate) link: u64,
    pub(crate) at: Instant,
}

#[derive(Debug)]
struct Batch {
    /// Position in the order of the lane.
    number: u64,
    /// Number of free positions, from its own on, for its parts.
    numbers: u64,
    /// Number of batches of the lane that were first sent before it.
    turn: u64,
    sealed: SealedBatch,
    sequence: Option<u32>,
    /// `None` while it waits to be sent (again).
    sent: Option<Sent>,
    attempts: u32,
    /// True once an attempt ended without proof that nothing was written.
    maybe_written: bool,
    last_error: Option<ApiError>,
}

/// The sender's state for one partition.
#[derive(Debug)]
pub(crate) struct Lane {
    pub(crate) queue: Arc<PartitionQueue>,
    /// Batches that were sent at least once and are unresolved, in order.
    window: VecDeque<Batch>,
    /// Batches that were certainly not written and wait for a fresh identity, in order.
    requeued: VecDeque<Batch>,
    identity: Option<Identity>,
    next_sequence: u32,
    /// True if a batch was acknowledged with this identity.
    confirmed: bool,
    /// True if the identity is being replaced; nothing new is sent with it.
    resetting: bool,
    retired: Option<Identity>,
    next_batch: u64,
    next_turn: u64,
    backoff: Backoff,
    not_before: Option<Instant>,
    /// Time of the latest receipt; answers to earlier attempts may be out of date.
    last_success: Option<Instant>,
    /// Leader epoch of the latest attempt.
    last_epoch: u32,
    /// When the sender checks it again, if nothing happens before.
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

    /// True if it has no unresolved record.
    pub(crate) fn is_idle(&self, cx: &LaneContext) -> bool {
        self.window.is_empty() && self.requeued.is_empty() && cx.accumulator.deadline(&self.queue).is_none()
    }

    /// True if a batch waits to be sent, or will be ready without further events.
    pub(crate) fn has_work(&self, cx: &LaneContext, now: Instant) -> bool {
        self.window.iter().any(|batch| batch.sent.is_none())
            || !self.requeued.is_empty()
            || cx.accumulator.ready_at(&self.queue, now).is_some_and(|at| at <= now)
    }

    /// True while sending is delayed after a failure.
    pub(crate) fn is_held(&self, now: Instant) -> bool {
        self.not_before.is_some_and(|at| at > now)
    }

    /// True if an attempt failed since the last one that succeeded.
    pub(crate) fn is_failing(&self) -> bool {
        self.backoff.attempts() > 0
    }

    /// Delays sending as after a failed attempt, because there is no destination.
    pub(crate) fn hold(&mut self, cx: &LaneContext, now: Instant, retry_after_ms: u32) {
        self.not_before = Some(now + self.backoff.next(&cx.retry, &cx.random, retry_after_ms));
    }

    /// The same while the topic is not known: any later leader of the partition ends the delay.
    pub(crate) fn hold_for_topic(&mut self, cx: &LaneContext, now: Instant) {
        self.hold(cx, now, 0);
        self.last_epoch = 0;
    }

    /// Ends the delay after a failure early if the leader has changed since.
    pub(crate) fn release(&mut self, epoch: u32) {
        if epoch > self.last_epoch {
            self.not_before = None;
        }
    }

    /// The identity that must be replaced before anything new can be sent; the inner value is `None` if there
    /// is none yet.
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

    /// Continues with a fresh identity.
    pub(crate) fn adopt(&mut self, identity: Identity) {
        debug_assert!(self.window.is_empty());
        self.identity = Some(identity);
        self.next_sequence = 0;
        self.confirmed = false;
    }

    /// True if a batch waits for more records.
    pub(crate) fn lingers(&self, cx: &LaneContext, now: Instant) -> bool {
        cx.accumulator.ready_at(&self.queue, now).is_some_and(|at| at > now)
    }

    /// All batches that may be sent by `ripe_by`, in order, marked as in flight to `to`.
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

    /// Number of batches from the oldest unresolved one to the newest.
    fn span(&self) -> u64 {
        self.window.front().map_or(0, |oldest| self.next_turn - oldest.turn)
    }

    /// A batch was written.
    pub(crate) fn succeeded(
        &mut self,
        cx: &LaneContext,
        attempt: Attempt,
        receipt: BatchReceipt,
        now: Instant,
    ) {
        // The late answer to an earlier attempt also proves that the batch was written.
        let Some(batch) = self.remove(attempt.batch) else { return };
        self.backoff.reset();
        self.not_before = None;
        self.last_success = Some(now);
        self.queue.met(None);
        self.confirmed |= !self.resetting;
        cx.accumulator.resolve(batch.sealed.claim, Ok(receipt));
    }

    /// An attempt failed.
    pub(crate) fn failed(&mut self, cx: &LaneContext, attempt: Attempt, failure: CallFailure, now: Instant) {
        let CallFailure { error, definite } = failure;
        let Some(at) = self.position(attempt.batch) else { return };
        let batch = &mut self.window[at];
        let Some(sent) = batch.sent.filter(|_| batch.attempts == attempt.number) else { return };
        // An earlier batch was missing, or arrived only after this attempt was sent: a retry can help.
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

    /// The leader changed: batches that were sent to the old one are sent again without waiting for its
    /// answer. Only an idempotent producer may do that.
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

    /// Resolves batches that passed their delivery deadline.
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

    /// When this lane must be checked again, if nothing happens before.
    pub(crate) fn next_look(&self, cx: &LaneContext, now: Instant, stall: Duration) -> Option<Instant> {
        let waits = self.window.iter().any(|batch| batch.sent.is_none()) || !self.requeued.is_empty();
        let room = self.span() < u64::from(cx.config.max_in_flight);
        // Ready batches that were not taken wait for a receipt, a connection or an identity, whose arrival
        // wakes the lane.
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

    /// The oldest attempt in progress.
    pub(crate) fn oldest_sent(&self) -> Option<Sent> {
        self.window.iter().filter_map(|batch| batch.sent).min_by_key(|sent| sent.at)
    }

    /// Removes all batches, none of which may be in flight, because the topic was deleted or replaced.
    /// Batches that may have been written cannot go to a new topic and are resolved.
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

    /// Resolves everything that may not be sent any more; with `in_flight` also what was sent and has no answer yet.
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

    /// Assigns a sequence; false if the identity has none left for the batch.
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

    /// Replaces the identity. Batches that were certainly not written and are not in flight wait for the next
    /// one.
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

    /// Resolves a batch without a receipt.
    fn fail(&mut self, cx: &LaneContext, number: u64, why: Option<ApiError>) {
        let Some(batch) = self.remove(number) else { return };
        let unknown = batch.maybe_written || batch.sent.is_some();
        let error = why.or(batch.last_error);
        let error = error.unwrap_or_else(|| expired(cx.config.delivery_timeout_ms, &self.queue, None));
        self.leave_gap(batch.sequence, unknown);
        cx.accumulator.resolve(batch.sealed.claim, Err(outcome(error, unknown)));
    }

    /// A batch with this sequence is missing from the order.
    fn leave_gap(&mut self, sequence: Option<u32>, maybe_written: bool) {
        let Some(sequence) = sequence else { return };
        if !maybe_written && self.window.is_empty() && self.requeued.is_empty() && !self.resetting {
            // It was the last one and certainly was not written: the next batch reuses its sequence.
            self.next_sequence = sequence;
        } else {
            self.reset();
        }
    }

    /// Splits a batch that is larger than the topic accepts into two, which are sent next.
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
    /// Send the same bytes with the same sequence.
    Again,
    /// Not written, and cannot be with this identity.
    Renumber,
    /// Not written because it is larger than the topic accepts; its parts may fit.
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
        // Without idempotence, a repetition could write it twice.
        _ if batch.maybe_written && !cx.config.is_idempotent() => Verdict::Fail,
        // This is the answer of one broker; the sender asks all of them, and fails the whole topic only when
        // they agree.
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
    // The last answer was definite, but an earlier attempt may have written the batch, so the outcome is
    // unknown.
    let wrapped = ApiError::new(ErrorCode::OutcomeUnknown, "the record may or may not have been written")
        .reason(format!("{error:#}"));
    DeliveryError::Unknown(wrapped)
}
