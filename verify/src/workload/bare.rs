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

use super::reader::pause;
use super::spec::BareSpec;
use super::value;
use super::worker::{Place, Worker};
use crate::history::{AckLevel, Answer, CallId, Op, Send, SendAnswer, value as value_of};

/// Error name recorded for a batch that was never sent.
const NOT_SENT: &str = "not_sent";

/// Error codes that, in response to an in-order batch, mean that the broker does not know the producer or no
/// longer accepts it.
const DEAD: [ErrorCode; 3] =
    [ErrorCode::OutOfOrderSequence, ErrorCode::ProducerFenced, ErrorCode::UnknownProducer];

/// The state of the idempotent producer that writes to one partition.
#[derive(Debug, Clone, Copy)]
struct Lane {
    id: ProducerId,
    epoch: u16,
    /// The producer's number in the history.
    session: u64,
    /// Sequence number of the next batch. Each batch has one record.
    next: u32,
}

/// A single-record batch with its sequence number.
struct Batch {
    call: CallId,
    value: u64,
    sequence: u32,
}

/// The outcome of one produce request.
enum Outcome {
    Written(SendAnswer),
    /// The batch was definitely not written.
    Refused(String),
    Unknown(String),
}

pub(super) struct Bare {
    worker: Worker,
    spec: BareSpec,
    /// The current producer of each partition.
    lanes: BTreeMap<Place, Lane>,
    /// Address of the last known leader of each partition.
    leaders: BTreeMap<Place, String>,
    sessions: u32,
    values: u64,
}

impl Bare {
    pub(super) fn new(worker: Worker, spec: BareSpec) -> Self {
        let (lanes, leaders) = Default::default();
        Self { worker, spec, lanes, leaders, sessions: 0, values: 0 }
    }

    pub(super) async fn run(mut self, stop: CancellationToken) {
        let client = match Client::start(self.worker.config.clone()) {
            Ok(client) => client,
            Err(error) => {
                return tracing::error!(worker = self.worker.number, %error, "failed to create client");
            }
        };
        while !stop.is_cancelled() {
            let places = Arc::clone(&self.worker.places);
            let Some(place) = self.worker.choices.one_of(&places) else { return };
            if let Err(error) = self.turn(&client, place).await {
                tracing::debug!(worker = self.worker.number, %error, "failed to send batch");
            }
            pause(self.spec.pace, &stop).await;
        }
    }

    /// Sends one batch, or two batches out of order.
    async fn turn(&mut self, client: &Client, place: &Place) -> Result<(), ClientError> {
        let leader = self.leader(client, place).await?;
        let lane = self.lane(client, place, &leader).await?;
        // A producer's first batch is never reordered, because the broker would not yet know the producer
        // when the second batch arrives.
        let overtakes = lane.next > 0 && self.worker.choices.below(u64::from(self.spec.overtake_every)) == 0;
        let first = self.begin(place, lane, 0);
        if !overtakes {
            let outcome = self.send(client, place, lane, &first).await;
            self.end(place, &first, outcome);
            return Ok(());
        }
        let second = self.begin(place, lane, 1);
        let early = match self.send(client, place, lane, &second).await {
            unknown @ Outcome::Unknown(_) => {
                self.end(place, &second, unknown);
                self.end(place, &first, Outcome::Refused(NOT_SENT.to_owned()));
                // The next batch could still arrive before this one, so start a new producer.
                self.lanes.remove(place);
                return Ok(());
            }
            early => early,
        };
        let outcome = self.send(client, place, lane, &first).await;
        let is_written = matches!(outcome, Outcome::Written(_));
        self.end(place, &first, outcome);
        let outcome = match early {
            Outcome::Refused(_) if is_written => self.send(client, place, lane, &second).await,
            early => early,
        };
        self.end(place, &second, outcome);
        Ok(())
    }

    /// Returns the address of the partition's leader, from the cache or from one broker's metadata.
    async fn leader(&mut self, client: &Client, place: &Place) -> Result<String, ClientError> {
        if let Some(known) = self.leaders.get(place) {
            return Ok(known.clone());
        }
        let told = client.admin().metadata(vec![place.topic.to_string()]).await?;
        let partitions = told.topics.iter().flat_map(|topic| &topic.partitions);
        let leader =
            partitions.filter(|partition| partition.partition == place.part).find_map(|of| of.leader);
        let broker = told.brokers.iter().find(|broker| leader.is_none_or(|leader| broker.id == leader));
        let address = broker.map(|broker| broker.grpc_address.clone()).unwrap_or_default();
        self.leaders.insert(place.clone(), address.clone());
        Ok(address)
    }

    async fn lane(&mut self, client: &Client, place: &Place, broker: &str) -> Result<Lane, ClientError> {
        if let Some(lane) = self.lanes.get(place) {
            return Ok(*lane);
        }
        let request = pb::InitProducerRequest { client_id: "bare".to_owned() };
        let made = client.pinned(broker).init_producer(request).await;
        let made = made.inspect_err(|_| drop(self.leaders.remove(place)))?;
        self.sessions += 1;
        let lane = Lane {
            id: ProducerId(made.producer_id),
            epoch: u16::try_from(made.epoch).unwrap_or(u16::MAX),
            session: self.worker.session(self.sessions),
            next: 0,
        };
        self.lanes.insert(place.clone(), lane);
        Ok(lane)
    }

    /// Records the start of a send whose sequence number is `nth` after the producer's next one.
    fn begin(&mut self, place: &Place, lane: Lane, nth: u32) -> Batch {
        let (number, sequence) = (self.worker.number, lane.next + nth);
        let value = value_of(number, self.values);
        self.values += 1;
        let send = Send {
            topic: Arc::clone(&place.topic),
            part: place.part,
            producer: lane.session,
            idem: true,
            acks: AckLevel::All,
            seq: u64::from(sequence),
            vals: vec![value],
        };
        let call = self.worker.begin(Op::Send(send));
        self.worker.count(|worker| worker.sent += 1);
        Batch { call, value, sequence }
    }

    /// Sends the batch in a single produce request, without retries.
    async fn send(&mut self, client: &Client, place: &Place, lane: Lane, batch: &Batch) -> Outcome {
        let mut builder = RecordBatchBuilder::new(Compression::None);
        let now_ms = self.worker.config.clock.now_ms();
        builder.push(now_ms, None, Some(&value::encode(batch.value, value::DIGITS)), &[]);
        let batches = match builder.producer(lane.id, lane.epoch, batch.sequence).build() {
            Ok(batches) => batches,
            Err(error) => return Outcome::Refused(error.to_string()),
        };
        let (topic, partition) = (place.topic.to_string(), Some(place.part));
        let item = pb::PartitionProduce { topic, partition, batches, records: Vec::new() };
        let request = pb::ProduceRequest {
            timeout_ms: self.spec.timeout_ms,
            acks: pb::Acks::All.into(),
            partitions: vec![item],
            ..pb::ProduceRequest::default()
        };
        let leader = self.leaders.get(place).cloned().unwrap_or_default();
        let answer = client.pinned(leader).produce(request).await;
        let outcome = outcome_of(answer);
        if !matches!(outcome, Outcome::Written(_)) {
            self.leaders.remove(place);
        }
        outcome
    }

    /// Records the outcome of a batch and updates the producer state.
    fn end(&mut self, place: &Place, batch: &Batch, outcome: Outcome) {
        let Worker { recorder, .. } = &self.worker;
        match outcome {
            Outcome::Written(answer) => {
                recorder.ok(batch.call, Answer::Send(answer));
                self.worker.count(|worker| worker.acked += 1);
                if let Some(lane) = self.lanes.get_mut(place) {
                    lane.next = lane.next.max(batch.sequence + 1);
                }
            }
            Outcome::Refused(error) => {
                let is_dead = DEAD.iter().any(|dead| dead.name() == error);
                recorder.fail(batch.call, error);
                self.worker.count(|worker| worker.failed += 1);
                if is_dead && self.lanes.get(place).is_some_and(|lane| lane.next == batch.sequence) {
                    self.lanes.remove(place);
                }
            }
            Outcome::Unknown(error) => {
                recorder.info(batch.call, error);
                self.worker.count(|worker| worker.unknown += 1);
                // The sequence number may or may not have been consumed, so the next batch needs a new
                // producer.
                self.lanes.remove(place);
            }
        }
    }
}

fn outcome_of(answer: Result<pb::ProduceResponse, ClientError>) -> Outcome {
    let result = match answer {
        Ok(answer) => answer.results.into_iter().next().unwrap_or_default(),
        Err(ClientError::Unknown(error)) => return Outcome::Unknown(error.code.name().to_owned()),
        Err(error) => return Outcome::Refused(error.code().name().to_owned()),
    };
    match (result.error, result.base_offset) {
        (Some(error), _) if error.definite => Outcome::Refused(error.name),
        (Some(error), _) => Outcome::Unknown(error.name),
        (None, None) => Outcome::Unknown("receipt_without_offset".to_owned()),
        (None, Some(offset)) => Outcome::Written(SendAnswer {
            off: vec![offset],
            epoch: result.leader_epoch,
            index: result.raft_index,
            dup: result.duplicate,
        }),
    }
}
