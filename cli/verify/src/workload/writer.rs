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

use super::common_worker_state::{CommonWorkerState, STOPPED, WorkloadPartition};
use super::spec::{PartitioningStrategy, WriterSpec};
use super::value_encoding;
use crate::history::{
    AckLevel, CallId, DelayedSendCall, Op, Response, SendCall, SendResponse, value as value_of,
};

/// Backoff after the SDK fails to create a producer, which happens only with an invalid configuration.
const CREATE_RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// Time allowed for a producer to flush its in-flight records during a graceful close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// An in-flight record.
#[derive(Debug)]
struct InFlightSend {
    call: CallId,
    partition: WorkloadPartition,
}

/// A sent record and its outcome.
struct CompletedSend {
    sent: InFlightSend,
    outcome: Result<RecordMetadata, DeliveryError>,
}

pub(super) struct SdkWriterWorker {
    worker: CommonWorkerState,
    spec: WriterSpec,
    /// Number of producers created so far.
    producers_created: u32,
    /// Number of values created so far.
    values_sent: u64,
    /// Number of records passed to the current producer.
    seq: u64,
    in_flight: FuturesUnordered<BoxFuture<'static, CompletedSend>>,
    /// The calls in `in_flight`, tracked so that those that never complete can be recorded as unknown.
    pending_calls: std::collections::BTreeSet<CallId>,
}

impl SdkWriterWorker {
    pub(super) fn new(worker: CommonWorkerState, spec: WriterSpec) -> Self {
        let (in_flight, pending_calls) = Default::default();
        Self { worker, spec, producers_created: 0, values_sent: 0, seq: 0, in_flight, pending_calls }
    }

    pub(super) async fn run(mut self, stop: CancellationToken, shutdown_timeout: Duration) {
        let mut producer = None;
        let mut next_send = Instant::now();
        loop {
            let has_capacity = self.in_flight.len() < self.spec.max_in_flight as usize;
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                Some(completed) = self.in_flight.next(), if !self.in_flight.is_empty() => self.record_outcome(completed),
                () = tokio::time::sleep_until(next_send), if has_capacity => {
                    let Some(active) = self.ensure_producer(&mut producer) else {
                        next_send = Instant::now() + CREATE_RETRY_BACKOFF;
                        continue;
                    };
                    let is_usable = self.send(&active, &stop).await;
                    // Do not burst to catch up on sends that were missed while the cluster was unavailable.
                    next_send = (next_send + self.spec.interval).max(Instant::now());
                    if !is_usable || self.is_restart_due() {
                        drop(active);
                        self.shut_down_producer(producer.take(), &stop).await;
                    }
                }
            }
        }
        self.wait_for_in_flight(Instant::now() + shutdown_timeout).await;
    }

    /// Returns the current producer, creating one with a new client if there is none.
    fn ensure_producer(&mut self, current: &mut Option<Producer>) -> Option<Producer> {
        if current.is_none() {
            let created = Client::start(self.worker.config.clone())
                .and_then(|client| client.producer(self.spec.producer.clone()));
            match created {
                Ok(producer) => {
                    *current = Some(producer);
                    self.producers_created += 1;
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
        let worker_id = self.worker.number;
        let value = value_of(worker_id, self.values_sent);
        let (partition, mut record) = self.next_record(value);
        let send = SendCall {
            topic: partition.topic.clone(),
            part: partition.part,
            producer: self.worker.session_id(self.producers_created),
            idem: self.spec.producer.is_idempotent(),
            acks: AckLevel::from(self.spec.producer.acks),
            seq: self.seq,
            vals: vec![value],
        };
        let op = if self.spec.delay.is_zero() {
            Op::Send(send)
        } else {
            let delay = self.worker.rng.jitter(self.spec.delay * 2 / 3);
            record = record.delay(delay);
            Op::Delay(DelayedSendCall {
                send,
                delay_ms: u64::try_from(delay.as_millis()).unwrap_or(u64::MAX),
            })
        };
        let call = self.worker.begin_call(op);
        self.values_sent += 1;
        self.seq += 1;
        self.worker.update_progress(|worker| worker.sent += 1);
        let outcome = {
            let send = producer.send(record);
            tokio::pin!(send);
            loop {
                tokio::select! {
                    biased;
                    outcome = &mut send => break Some(outcome),
                    () = stop.cancelled() => break None,
                    Some(completed) = self.in_flight.next(), if !self.in_flight.is_empty() => self.record_outcome(completed),
                }
            }
        };
        match outcome {
            Some(Ok(delivery)) => {
                self.track_delivery(InFlightSend { call, partition }, delivery);
                true
            }
            Some(Err(error)) => {
                let is_closed = matches!(error, SendError::Closed);
                self.record_failure(call, error.into_api().code);
                !is_closed
            }
            // The SDK guarantees that a record is not accepted if its `send` future is dropped.
            None => {
                self.worker.recorder.fail(call, STOPPED);
                self.worker.update_progress(|worker| worker.failed += 1);
                true
            }
        }
    }

    /// Builds the next record and returns it with its partition.
    fn next_record(&mut self, value: u64) -> (WorkloadPartition, ProducerRecord) {
        let partitions = std::sync::Arc::clone(&self.worker.partitions);
        let round_robin_index = usize::try_from(self.values_sent).unwrap_or(0) % partitions.len().max(1);
        let mut partition = partitions[round_robin_index].clone();
        let record = ProducerRecord::new(
            partition.topic.clone(),
            value_encoding::encode(value, self.spec.value_bytes),
        );
        let record = match self.spec.partitioning {
            PartitioningStrategy::RoundRobin => record.partition(partition.part),
            PartitioningStrategy::Random => {
                partition = self.worker.rng.choose(&partitions).unwrap_or(&partition).clone();
                ProducerRecord { topic: partition.topic.clone(), ..record }.partition(partition.part)
            }
            PartitioningStrategy::Keyed(keys) => {
                let key = format!("key-{}", self.worker.rng.below(u64::from(keys)));
                partition.part = partition_for_key(key.as_bytes(), partition.partition_count).0;
                record.key(key)
            }
            PartitioningStrategy::Pinned(part) => {
                // The partitions of the first topic are at the start of the list, in order.
                partition = usize::try_from(part)
                    .ok()
                    .and_then(|index| partitions.get(index))
                    .unwrap_or(&partition)
                    .clone();
                ProducerRecord { topic: partition.topic.clone(), ..record }.partition(partition.part)
            }
        };
        (partition, record)
    }

    fn track_delivery(&mut self, sent: InFlightSend, delivery: Delivery) {
        self.pending_calls.insert(sent.call);
        self.in_flight.push(Box::pin(async move { CompletedSend { sent, outcome: delivery.await } }));
    }

    fn record_outcome(&mut self, completed: CompletedSend) {
        let CompletedSend { sent: InFlightSend { call, partition }, outcome } = completed;
        self.pending_calls.remove(&call);
        match outcome {
            Ok(receipt) => self.record_ack(call, &partition, &receipt),
            Err(DeliveryError::Failed(error)) => self.record_failure(call, error.code),
            Err(DeliveryError::Unknown(error)) => self.record_unknown(call, error.code.name()),
        }
    }

    fn record_ack(&self, call: CallId, partition: &WorkloadPartition, receipt: &RecordMetadata) {
        if !self.spec.delay.is_zero() {
            self.worker.recorder.ok(call, Response::Delay);
            return self.worker.update_progress(|worker| worker.acked += 1);
        }
        let committed = self.spec.producer.acks == client::Acks::All;
        if committed && receipt.offset.is_none() {
            return self.record_unknown(call, "receipt_without_offset");
        }
        if (&*receipt.topic, receipt.partition) != (&*partition.topic, partition.part) {
            return self.record_unknown(call, "receipt_of_another_partition");
        }
        let response = SendResponse {
            off: receipt.offset.into_iter().collect(),
            epoch: receipt.leader_epoch,
            index: receipt.raft_index,
            dup: receipt.duplicate,
        };
        self.worker.recorder.ok(call, Response::Send(response));
        self.worker.update_progress(|worker| worker.acked += 1);
        self.worker.progress.update_partition(&partition.topic, partition.part, |partition| {
            partition.acked += u64::from(committed);
            partition.end = partition.end.max(receipt.offset.map_or(0, |offset| offset + 1));
        });
    }

    fn record_failure(&self, call: CallId, code: ErrorCode) {
        self.worker.recorder.fail(call, code.name());
        self.worker.update_progress(|worker| worker.failed += 1);
    }

    fn record_unknown(&self, call: CallId, reason: &str) {
        self.worker.recorder.info(call, reason);
        self.worker.update_progress(|worker| worker.unknown += 1);
    }

    fn is_restart_due(&self) -> bool {
        self.spec.restart_after.is_some_and(|after| self.seq >= u64::from(after))
    }

    /// Shuts down a producer, either gracefully or as if it had crashed. In-flight records still receive
    /// their outcomes through their delivery futures.
    async fn shut_down_producer(&mut self, producer: Option<Producer>, stop: &CancellationToken) {
        let Some(producer) = producer else { return };
        if self.worker.rng.below(2) == 0 {
            let close = async {
                // The result is ignored because each record's delivery future reports its own outcome.
                let _ignored = tokio::time::timeout(CLOSE_TIMEOUT, producer.close()).await;
            };
            tokio::pin!(close);
            loop {
                tokio::select! {
                    biased;
                    () = &mut close => break,
                    () = stop.cancelled() => break,
                    Some(completed) = self.in_flight.next(), if !self.in_flight.is_empty() => self.record_outcome(completed),
                }
            }
        }
    }

    /// Waits for in-flight records. Those still pending at the deadline are recorded as unknown.
    async fn wait_for_in_flight(&mut self, deadline: Instant) {
        while !self.in_flight.is_empty() {
            match tokio::time::timeout_at(deadline, self.in_flight.next()).await {
                Ok(Some(completed)) => self.record_outcome(completed),
                Ok(None) | Err(_) => break,
            }
        }
        for call in std::mem::take(&mut self.pending_calls) {
            self.record_unknown(call, STOPPED);
        }
    }
}
