//! The raw writer, which bypasses the SDK's producer so that the outcome of each batch is one broker's
//! response to a single request.
//!
//! The SDK retries failures and never reorders batches, which hides how a broker responds to a single attempt
//! and how it handles sequence gaps. Other clients and real networks do expose these cases.

use std::collections::BTreeMap;
use std::sync::Arc;

use client::{Client, ClientError, Compression};
use tokio_util::sync::CancellationToken;
use wire::error_code::ErrorCode;
use wire::ids::ProducerId;
use wire::pb;
use wire::record::RecordBatchBuilder;

use super::common_worker_state::{CommonWorkerState, WorkloadPartition};
use super::reader::sleep_or_stop;
use super::spec::RawWriterSpec;
use super::value_encoding;
use crate::history::{AckLevel, CallId, Op, Response, SendCall, SendResponse, value as value_of};

/// Error name recorded for a batch that was never sent.
const NOT_SENT: &str = "not_sent";

/// Error codes that, in response to an in-order batch, mean that the broker does not know the producer or no
/// longer accepts it.
const FATAL_PRODUCER_ERRORS: [ErrorCode; 3] =
    [ErrorCode::OutOfOrderSequence, ErrorCode::ProducerFenced, ErrorCode::UnknownProducer];

/// The state of the idempotent producer that writes to one partition.
#[derive(Debug, Clone, Copy)]
struct ProducerState {
    id: ProducerId,
    epoch: u16,
    /// The producer's number in the history.
    session: u64,
    /// Sequence number of the next batch. Each batch has one record.
    next_sequence: u32,
}

/// A single-record batch with its sequence number.
struct SingleRecordBatch {
    call: CallId,
    value: u64,
    sequence: u32,
}

/// The outcome of one produce request.
enum ProduceOutcome {
    Written(SendResponse),
    /// The batch was definitely not written.
    Rejected(String),
    Unknown(String),
}

pub(super) struct RawProduceRpcWriter {
    worker: CommonWorkerState,
    spec: RawWriterSpec,
    /// The current producer of each partition.
    producers: BTreeMap<WorkloadPartition, ProducerState>,
    /// Address of the last known leader of each partition.
    leaders: BTreeMap<WorkloadPartition, String>,
    producers_created: u32,
    values_sent: u64,
}

impl RawProduceRpcWriter {
    pub(super) fn new(worker: CommonWorkerState, spec: RawWriterSpec) -> Self {
        let (producers, leaders) = Default::default();
        Self { worker, spec, producers, leaders, producers_created: 0, values_sent: 0 }
    }

    pub(super) async fn run(mut self, stop: CancellationToken) {
        let client = match Client::start(self.worker.config.clone()) {
            Ok(client) => client,
            Err(error) => {
                return tracing::error!(worker = self.worker.number, %error, "failed to create client");
            }
        };
        while !stop.is_cancelled() {
            let partitions = Arc::clone(&self.worker.partitions);
            let Some(target) = self.worker.rng.choose(&partitions) else { return };
            if let Err(error) = self.send_next(&client, target).await {
                tracing::debug!(worker = self.worker.number, %error, "failed to send batch");
            }
            sleep_or_stop(self.spec.interval, &stop).await;
        }
    }

    /// Sends one batch, or two batches out of order.
    async fn send_next(&mut self, client: &Client, target: &WorkloadPartition) -> Result<(), ClientError> {
        let leader = self.leader_address(client, target).await?;
        let producer = self.ensure_producer(client, target, &leader).await?;
        if self.spec.reuse_sequence_after.is_some_and(|count| producer.next_sequence >= count.max(1)) {
            self.reuse_last_sequence(client, target, producer).await;
            return Ok(());
        }
        // A producer's first batch is never reordered, because the broker would not yet know the producer
        // when the second batch arrives.
        let reorder =
            producer.next_sequence > 0 && self.worker.rng.below(u64::from(self.spec.reorder_one_in)) == 0;
        let first = self.begin_send(target, producer, 0);
        if !reorder {
            let outcome = self.send(client, target, producer, &first).await;
            self.complete_send(target, &first, outcome);
            return Ok(());
        }
        let second = self.begin_send(target, producer, 1);
        let out_of_order = match self.send(client, target, producer, &second).await {
            unknown @ ProduceOutcome::Unknown(_) => {
                self.complete_send(target, &second, unknown);
                self.complete_send(target, &first, ProduceOutcome::Rejected(NOT_SENT.to_owned()));
                // The next batch could still arrive before this one, so start a new producer.
                self.producers.remove(target);
                return Ok(());
            }
            out_of_order => out_of_order,
        };
        let outcome = self.send(client, target, producer, &first).await;
        let is_written = matches!(outcome, ProduceOutcome::Written(_));
        self.complete_send(target, &first, outcome);
        let outcome = match out_of_order {
            ProduceOutcome::Rejected(_) if is_written => self.send(client, target, producer, &second).await,
            out_of_order => out_of_order,
        };
        self.complete_send(target, &second, outcome);
        Ok(())
    }

    /// Sends a new value under the last sequence number of `producer`, as another producer with the same id would,
    /// and retires the id.
    async fn reuse_last_sequence(
        &mut self,
        client: &Client,
        target: &WorkloadPartition,
        producer: ProducerState,
    ) {
        self.producers.remove(target);
        self.producers_created += 1;
        let session = self.worker.session_id(self.producers_created);
        let other = ProducerState { session, next_sequence: producer.next_sequence - 1, ..producer };
        let batch = self.begin_send(target, other, 0);
        let outcome = self.send(client, target, other, &batch).await;
        self.complete_send(target, &batch, outcome);
    }

    /// Returns the address of the partition's leader, from the cache or from one broker's metadata.
    async fn leader_address(
        &mut self,
        client: &Client,
        target: &WorkloadPartition,
    ) -> Result<String, ClientError> {
        if let Some(cached) = self.leaders.get(target) {
            return Ok(cached.clone());
        }
        let metadata = client.admin().metadata(vec![target.topic.to_string()]).await?;
        let partitions = metadata.topics.iter().flat_map(|topic| &topic.partitions);
        let leader =
            partitions.filter(|partition| partition.partition == target.part).find_map(|info| info.leader);
        let broker = metadata.brokers.iter().find(|broker| leader.is_none_or(|leader| broker.id == leader));
        let address = broker.map(|broker| broker.grpc_address.clone()).unwrap_or_default();
        self.leaders.insert(target.clone(), address.clone());
        Ok(address)
    }

    async fn ensure_producer(
        &mut self,
        client: &Client,
        target: &WorkloadPartition,
        broker: &str,
    ) -> Result<ProducerState, ClientError> {
        if let Some(producer) = self.producers.get(target) {
            return Ok(*producer);
        }
        let request = pb::InitProducerRequest { client_id: "bare".to_owned() };
        let response = client.pinned(broker).init_producer(request).await;
        let response = response.inspect_err(|_| drop(self.leaders.remove(target)))?;
        self.producers_created += 1;
        let producer = ProducerState {
            id: ProducerId(response.producer_id),
            epoch: u16::try_from(response.epoch).unwrap_or(u16::MAX),
            session: self.worker.session_id(self.producers_created),
            next_sequence: 0,
        };
        self.producers.insert(target.clone(), producer);
        Ok(producer)
    }

    /// Records the start of a send whose sequence number is `nth` after the producer's next one.
    fn begin_send(
        &mut self,
        target: &WorkloadPartition,
        producer: ProducerState,
        nth: u32,
    ) -> SingleRecordBatch {
        let (worker_id, sequence) = (self.worker.number, producer.next_sequence + nth);
        let value = value_of(worker_id, self.values_sent);
        self.values_sent += 1;
        let send = SendCall {
            topic: Arc::clone(&target.topic),
            part: target.part,
            producer: producer.session,
            idem: true,
            acks: AckLevel::All,
            seq: u64::from(sequence),
            vals: vec![value],
        };
        let call = self.worker.begin_call(Op::Send(send));
        self.worker.update_progress(|worker| worker.sent += 1);
        SingleRecordBatch { call, value, sequence }
    }

    /// Sends the batch in a single produce request, without retries.
    async fn send(
        &mut self,
        client: &Client,
        target: &WorkloadPartition,
        producer: ProducerState,
        batch: &SingleRecordBatch,
    ) -> ProduceOutcome {
        let mut builder = RecordBatchBuilder::new(Compression::None);
        let now_ms = self.worker.config.clock.now_ms();
        builder.push(now_ms, None, Some(&value_encoding::encode(batch.value, value_encoding::DIGITS)), &[]);
        let batches = match builder.producer(producer.id, producer.epoch, batch.sequence).build() {
            Ok(batches) => batches,
            Err(error) => return ProduceOutcome::Rejected(error.to_string()),
        };
        let (topic, partition) = (target.topic.to_string(), Some(target.part));
        let item = pb::PartitionProduce { topic, partition, batches, records: Vec::new() };
        let request = pb::ProduceRequest {
            timeout_ms: self.spec.timeout_ms,
            acks: pb::Acks::All.into(),
            partitions: vec![item],
            ..pb::ProduceRequest::default()
        };
        let leader = self.leaders.get(target).cloned().unwrap_or_default();
        let response = client.pinned(leader).produce(request).await;
        let outcome = classify_response(response);
        if !matches!(outcome, ProduceOutcome::Written(_)) {
            self.leaders.remove(target);
        }
        outcome
    }

    /// Records the outcome of a batch and updates the producer state.
    fn complete_send(
        &mut self,
        target: &WorkloadPartition,
        batch: &SingleRecordBatch,
        outcome: ProduceOutcome,
    ) {
        let CommonWorkerState { recorder, .. } = &self.worker;
        match outcome {
            ProduceOutcome::Written(response) => {
                recorder.ok(batch.call, Response::Send(response));
                self.worker.update_progress(|worker| worker.acked += 1);
                if let Some(producer) = self.producers.get_mut(target) {
                    producer.next_sequence = producer.next_sequence.max(batch.sequence + 1);
                }
            }
            ProduceOutcome::Rejected(error) => {
                let is_fatal = FATAL_PRODUCER_ERRORS.iter().any(|code| code.name() == error);
                recorder.fail(batch.call, error);
                self.worker.update_progress(|worker| worker.failed += 1);
                if is_fatal
                    && self
                        .producers
                        .get(target)
                        .is_some_and(|producer| producer.next_sequence == batch.sequence)
                {
                    self.producers.remove(target);
                }
            }
            ProduceOutcome::Unknown(error) => {
                recorder.info(batch.call, error);
                self.worker.update_progress(|worker| worker.unknown += 1);
                // The sequence number may or may not have been consumed, so the next batch needs a new
                // producer.
                self.producers.remove(target);
            }
        }
    }
}

fn classify_response(response: Result<pb::ProduceResponse, ClientError>) -> ProduceOutcome {
    let result = match response {
        Ok(response) => response.results.into_iter().next().unwrap_or_default(),
        Err(ClientError::Unknown(error)) => return ProduceOutcome::Unknown(error.code.name().to_owned()),
        Err(error) => return ProduceOutcome::Rejected(error.code().name().to_owned()),
    };
    match (result.error, result.base_offset) {
        (Some(error), _) if error.definite => ProduceOutcome::Rejected(error.name),
        (Some(error), _) => ProduceOutcome::Unknown(error.name),
        (None, None) => ProduceOutcome::Unknown("receipt_without_offset".to_owned()),
        (None, Some(offset)) => ProduceOutcome::Written(SendResponse {
            off: vec![offset],
            epoch: result.leader_epoch,
            index: result.raft_index,
            dup: result.duplicate,
        }),
    }
}
