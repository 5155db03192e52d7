//! The writer: a worker that sends unique values and records the outcome of each send.

use std::time::Duration;

use client::{Client, Delivery, DeliveryError, Producer, ProducerRecord, RecordMetadata, SendError};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::error_code::ErrorCode;
use wire::murmur2::partition_for_key;

use super::spec::{Placement, WriterSpec};
use super::value;
use super::worker::{Place, STOPPED, Worker};
use crate::history::{AckLevel, Answer, CallId, Delay, Op, Send, SendAnswer, value as value_of};

/// Backoff after the SDK fails to create a producer, which happens only with an invalid configuration.
const REFUSED_PAUSE: Duration = Duration::from_secs(1);
/// Time allowed for a producer to flush its in-flight records during a graceful close.
const CLOSE_WITHIN: Duration = Duration::from_secs(2);

/// An in-flight record.
#[derive(Debug)]
struct Sent {
    call: CallId,
    place: Place,
}

/// A sent record and its outcome.
struct Landed {
    sent: Sent,
    outcome: Result<RecordMetadata, DeliveryError>,
}

pub(super) struct Writer {
    worker: Worker,
    spec: WriterSpec,
    /// Number of producers created so far.
    producers: u32,
    /// Number of values created so far.
    values: u64,
    /// Number of records passed to the current producer.
    seq: u64,
    open: FuturesUnordered<BoxFuture<'static, Landed>>,
    /// The calls in `in_flight`, tracked so that those that never complete can be recorded as unknown.
    under_way: std::collections::BTreeSet<CallId>,
}

impl Writer {
    pub(super) fn new(worker: Worker, spec: WriterSpec) -> Self {
        let (open, under_way) = Default::default();
        Self { worker, spec, producers: 0, values: 0, seq: 0, open, under_way }
    }

    pub(super) async fn run(mut self, stop: CancellationToken, settle: Duration) {
        let mut producer = None;
        let mut next = Instant::now();
        loop {
            let room = self.open.len() < self.spec.window as usize;
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                Some(landed) = self.open.next(), if !self.open.is_empty() => self.note(landed),
                () = tokio::time::sleep_until(next), if room => {
                    let Some(at_work) = self.producer(&mut producer) else {
                        next = Instant::now() + REFUSED_PAUSE;
                        continue;
                    };
                    let goes_on = self.send(&at_work, &stop).await;
                    // Do not burst to catch up on sends that were missed while the cluster was unavailable.
                    next = (next + self.spec.pace).max(Instant::now());
                    if !goes_on || self.is_restart_due() {
                        drop(at_work);
                        self.retire(producer.take(), &stop).await;
                    }
                }
            }
        }
        self.settle(Instant::now() + settle).await;
    }

    /// Returns the current producer, creating one with a new client if there is none.
    fn producer(&mut self, current: &mut Option<Producer>) -> Option<Producer> {
        if current.is_none() {
            let made = Client::start(self.worker.config.clone())
                .and_then(|client| client.producer(self.spec.producer.clone()));
            match made {
                Ok(producer) => {
                    *current = Some(producer);
                    self.producers += 1;
                    self.seq = 0;
                }
                Err(error) => {
                    tracing::error!(worker = self.worker.number, %error, "failed to create producer")
                }
            }
        }
        current.clone()
    }

    /// Sends one record. Returns false if the producer must be replaced.
    async fn send(&mut self, producer: &Producer, stop: &CancellationToken) -> bool {
        let number = self.worker.number;
        let value = value_of(number, self.values);
        let (place, mut record) = self.record(value);
        let send = Send {
            topic: place.topic.clone(),
            part: place.part,
            producer: self.worker.session(self.producers),
            idem: self.spec.producer.is_idempotent(),
            acks: AckLevel::from(self.spec.producer.acks),
            seq: self.seq,
            vals: vec![value],
        };
        let op = if self.spec.delay.is_zero() {
            Op::Send(send)
        } else {
            let delay = self.worker.choices.around(self.spec.delay * 2 / 3);
            record = record.delay(delay);
            Op::Delay(Delay { send, delay_ms: u64::try_from(delay.as_millis()).unwrap_or(u64::MAX) })
        };
        let call = self.worker.begin(op);
        self.values += 1;
        self.seq += 1;
        self.worker.count(|worker| worker.sent += 1);
        let outcome = {
            let send = producer.send(record);
            tokio::pin!(send);
            loop {
                tokio::select! {
                    biased;
                    outcome = &mut send => break Some(outcome),
                    () = stop.cancelled() => break None,
                    Some(landed) = self.open.next(), if !self.open.is_empty() => self.note(landed),
                }
            }
        };
        match outcome {
            Some(Ok(delivery)) => {
                self.watch(Sent { call, place }, delivery);
                true
            }
            Some(Err(error)) => {
                let finished = matches!(error, SendError::Closed);
                self.note_failed(call, error.into_api().code);
                !finished
            }
            // The SDK guarantees that a record is not accepted if its `send` future is dropped.
            None => {
                self.worker.recorder.fail(call, STOPPED);
                self.worker.count(|worker| worker.failed += 1);
                true
            }
        }
    }

    /// Builds the next record and returns it with its partition.
    fn record(&mut self, value: u64) -> (Place, ProducerRecord) {
        let places = std::sync::Arc::clone(&self.worker.places);
        let turn = usize::try_from(self.values).unwrap_or(0) % places.len().max(1);
        let mut place = places[turn].clone();
        let record = ProducerRecord::new(place.topic.clone(), value::encode(value, self.spec.value_bytes));
        let record = match self.spec.placement {
            Placement::RoundRobin => record.partition(place.part),
            Placement::Random => {
                place = self.worker.choices.one_of(&places).unwrap_or(&place).clone();
                ProducerRecord { topic: place.topic.clone(), ..record }.partition(place.part)
            }
            Placement::Keyed(keys) => {
                let key = format!("key-{}", self.worker.choices.below(u64::from(keys)));
                place.part = partition_for_key(key.as_bytes(), place.of).0;
                record.key(key)
            }
            Placement::Pinned(part) => {
                // The partitions of the first topic are at the start of the list, in order.
                place = usize::try_from(part).ok().and_then(|at| places.get(at)).unwrap_or(&place).clone();
                ProducerRecord { topic: place.topic.clone(), ..record }.partition(place.part)
            }
        };
        (place, record)
    }

    fn watch(&mut self, sent: Sent, delivery: Delivery) {
        self.under_way.insert(sent.call);
        self.open.push(Box::pin(async move { Landed { sent, outcome: delivery.await } }));
    }

    fn note(&mut self, landed: Landed) {
        let Landed { sent: Sent { call, place }, outcome } = landed;
        self.under_way.remove(&call);
        match outcome {
            Ok(receipt) => self.note_receipt(call, &place, &receipt),
            Err(DeliveryError::Failed(error)) => self.note_failed(call, error.code),
            Err(DeliveryError::Unknown(error)) => self.note_unknown(call, error.code.name()),
        }
    }

    fn note_receipt(&self, call: CallId, place: &Place, receipt: &RecordMetadata) {
        if !self.spec.delay.is_zero() {
            self.worker.recorder.ok(call, Answer::Delay);
            return self.worker.count(|worker| worker.acked += 1);
        }
        let committed = self.spec.producer.acks == client::Acks::All;
        if committed && receipt.offset.is_none() {
            return self.note_unknown(call, "receipt_without_offset");
        }
        if (&*receipt.topic, receipt.partition) != (&*place.topic, place.part) {
            return self.note_unknown(call, "receipt_of_another_partition");
        }
        let answer = SendAnswer {
            off: receipt.offset.into_iter().collect(),
            epoch: receipt.leader_epoch,
            index: receipt.raft_index,
            dup: receipt.duplicate,
        };
        self.worker.recorder.ok(call, Answer::Send(answer));
        self.worker.count(|worker| worker.acked += 1);
        self.worker.progress.at(&place.topic, place.part, |partition| {
            partition.acked += u64::from(committed);
            partition.end = partition.end.max(receipt.offset.map_or(0, |offset| offset + 1));
        });
    }

    fn note_failed(&self, call: CallId, code: ErrorCode) {
        self.worker.recorder.fail(call, code.name());
        self.worker.count(|worker| worker.failed += 1);
    }

    fn note_unknown(&self, call: CallId, why: &str) {
        self.worker.recorder.info(call, why);
        self.worker.count(|worker| worker.unknown += 1);
    }

    fn is_restart_due(&self) -> bool {
        self.spec.restart_after.is_some_and(|after| self.seq >= u64::from(after))
    }

    /// Shuts down a producer, either gracefully or as if it had crashed. In-flight records still receive
    /// their outcomes through their delivery futures.
    async fn retire(&mut self, producer: Option<Producer>, stop: &CancellationToken) {
        let Some(producer) = producer else { return };
        if self.worker.choices.below(2) == 0 {
            let close = async {
                // The result is ignored because each record's delivery future reports its own outcome.
                let _ignored = tokio::time::timeout(CLOSE_WITHIN, producer.close()).await;
            };
            tokio::pin!(close);
            loop {
                tokio::select! {
                    biased;
                    () = &mut close => break,
                    () = stop.cancelled() => break,
                    Some(landed) = self.open.next(), if !self.open.is_empty() => self.note(landed),
                }
            }
        }
    }

    /// Waits for in-flight records. Those still pending at the deadline are recorded as unknown.
    async fn settle(&mut self, deadline: Instant) {
        while !self.open.is_empty() {
            match tokio::time::timeout_at(deadline, self.open.next()).await {
                Ok(Some(landed)) => self.note(landed),
                Ok(None) | Err(_) => break,
            }
        }
        for call in std::mem::take(&mut self.under_way) {
            self.note_unknown(call, STOPPED);
        }
    }
}
