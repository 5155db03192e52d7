//! A fake cluster without Raft: several gRPC servers share one set of partitions, and tests can inject
//! faults.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use altair_client::{ByteStream, ClientConfig, Connect};
use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use futures::{FutureExt, Stream, StreamExt};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use wire::api_error::{ApiError, LeaderHint};
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, LeaderEpoch, Offset, ProducerId};
use wire::pb;
use wire::record::{BatchHeader, decode_records, stamp, validate_batch};

use crate::fake_admin::FakeAdminService;
use crate::fake_groups::{FakeGroupsService, SharedFakeGroupState};

/// A fault that a broker injects when it handles one produce batch.
#[derive(Debug, Clone)]
pub(crate) enum InjectedProduceFault {
    /// Moves leadership to another broker and responds with `NotLeader`, with or without a leader hint.
    MoveLeader { hint: bool },
    /// Writes the batch, then breaks the stream.
    DropAfterAppend,
    /// Breaks the stream without writing.
    DropBeforeAppend,
    /// Writes the batch, moves leadership to another broker, and breaks the stream before responding.
    AppendMoveDrop,
    /// Writes the batch but reports an unknown outcome.
    AppendThenUnknown,
    /// Discards the batch and reports an unknown outcome.
    LoseThenUnknown,
    /// Rejects the batch with this error.
    Reject(ErrorCode),
    /// Writes the batch and delays the response.
    Delay(Duration),
    /// Discards the batch and never responds.
    Hang,
    /// Discards all producer state before handling the batch.
    ForgetProducers,
}

#[derive(Debug, Default)]
pub(crate) struct FakePartition {
    pub(crate) leader: u32,
    pub(crate) epoch: u32,
    pub(crate) log_start: u64,
    pub(crate) batches: Vec<Bytes>,
    pub(crate) log_end: u64,
    producers: BTreeMap<u64, VecDeque<(u32, u32, u64)>>,
    pub(crate) faults: VecDeque<InjectedProduceFault>,
    /// Number of times to report an unknown outcome for a batch although it was written, keyed by the batch's
    /// first value.
    pub(crate) unknown_outcomes: BTreeMap<String, u32>,
    /// Highest offset that a consumer has requested.
    pub(crate) max_fetch_offset: u64,
    pub(crate) fetch_errors: VecDeque<ErrorCode>,
}

impl FakePartition {
    /// Values of all records, in log order.
    pub(crate) fn values(&self) -> Vec<String> {
        let records = self.batches.iter().flat_map(|batch| decode_records(batch, 16 << 20).unwrap());
        records.map(|record| String::from_utf8(record.value.unwrap().to_vec()).unwrap()).collect()
    }

    /// Appends a batch as the real state machine's `apply` does: detects duplicates and rejects sequence
    /// gaps.
    pub(crate) fn append(&mut self, batch: &Bytes) -> Result<(u64, bool), ErrorCode> {
        let header = validate_batch(batch).map_err(|_| ErrorCode::CorruptBatch)?;
        if let Some(producer) = header.producer() {
            let history = self.producers.get(&producer.id.0);
            let (first, last) = (producer.first_sequence, producer.last_sequence);
            if let Some(duplicate) =
                history.and_then(|history| history.iter().find(|seen| (seen.0, seen.1) == (first, last)))
            {
                return Ok((duplicate.2, true));
            }
            match history.and_then(|history| history.back()) {
                None if first != 0 => return Err(ErrorCode::UnknownProducer),
                Some(seen) if first != seen.1 + 1 => return Err(ErrorCode::OutOfOrderSequence),
                _ => {}
            }
            let seen = self.producers.entry(producer.id.0).or_default();
            seen.push_back((first, last, self.log_end));
            if seen.len() > 16 {
                seen.pop_front();
            }
        }
        let base = self.log_end;
        let mut bytes = BytesMut::from(batch.as_ref());
        stamp(&mut bytes, Offset(base), LeaderEpoch(self.epoch));
        self.log_end += u64::from(header.record_count.unsigned_abs());
        self.batches.push(bytes.freeze());
        Ok((base, false))
    }

    /// Returns whether the batch is a producer's first batch or a retry. Real brokers expire a producer only
    /// after a long idle period, so never while such a batch is in flight.
    fn is_first_or_retry(&self, batch: &Bytes) -> bool {
        let stamp = validate_batch(batch).unwrap().producer();
        stamp.is_none_or(|stamp| {
            let known = self.producers.get(&stamp.id.0).is_some_and(|known| {
                known.iter().any(|seen| (seen.0, seen.1) == (stamp.first_sequence, stamp.last_sequence))
            });
            stamp.first_sequence == 0 || known
        })
    }

    /// If the batch is listed in `unknown_outcomes` with a count above zero, decrements the count and appends
    /// the batch. Returns whether to report an unknown outcome.
    fn append_if_outcome_unknown(&mut self, batch: &Bytes) -> bool {
        let first = decode_records(batch, 16 << 20).unwrap().remove(0).value.unwrap();
        let remaining = self.unknown_outcomes.get_mut(std::str::from_utf8(&first).unwrap());
        let is_unknown =
            remaining.is_some_and(|remaining| std::mem::replace(remaining, remaining.saturating_sub(1)) > 0);
        is_unknown && self.append(batch).is_ok()
    }

    pub(crate) fn move_leader(&mut self, brokers: u32) {
        self.leader = self.leader % brokers + 1;
        self.epoch += 1;
    }
}

#[derive(Debug, Default)]
pub(crate) struct FakeClusterState {
    pub(crate) brokers: u32,
    pub(crate) topics: BTreeMap<String, Vec<FakePartition>>,
    /// The maximum batch size of all topics, if any, and whether metadata responses advertise it.
    pub(crate) batch_bytes_max: Option<(usize, bool)>,
    next_producer: u64,
    version: u64,
    pub(crate) produce_requests: u64,
    pub(crate) metadata_requests: u64,
    /// Topics named in the most recent metadata request.
    pub(crate) requested_topics: BTreeSet<String>,
    pub(crate) offset_requests: u64,
    /// The cluster's finalized feature level.
    pub(crate) feature_level: u32,
    /// Number of times each topic has been recreated. It is part of the topic id.
    generations: BTreeMap<String, u64>,
    /// Simulates older brokers, whose fetch and offset responses omit the topic id.
    pub(crate) is_legacy: bool,
    /// The brokers whose metadata responses say that they are impaired.
    pub(crate) impaired: BTreeSet<u32>,
    /// The broker that received the most recent request to finalize an upgrade.
    pub(crate) finalizing_broker: u32,
}

impl FakeClusterState {
    pub(crate) fn topic_id(&self, topic: &str) -> String {
        let generation = self.generations.get(topic).copied().unwrap_or(0);
        if self.topics.contains_key(topic) { format!("{topic}-{generation}") } else { String::new() }
    }

    /// Increases a topic's partition count to `count`.
    pub(crate) fn grow(&mut self, topic: &str, count: u32) {
        let all = empty_partitions(count, self.brokers);
        let existing = self.topics.get_mut(topic).unwrap();
        existing.extend(all.into_iter().skip(existing.len()));
    }

    /// The topic id to include in fetch and offset responses.
    fn reported_id(&self, topic: &str) -> String {
        if self.is_legacy { String::new() } else { self.topic_id(topic) }
    }
}

fn empty_partitions(count: u32, brokers: u32) -> Vec<FakePartition> {
    let partition =
        |index| FakePartition { leader: index % brokers + 1, epoch: 1, ..FakePartition::default() };
    (0..count).map(partition).collect()
}

pub(crate) type SharedFakeClusterState = Arc<Mutex<FakeClusterState>>;

/// The fake brokers and the in-memory network that connects clients to them.
#[derive(Debug)]
pub(crate) struct FakeCluster {
    pub(crate) state: SharedFakeClusterState,
    pub(crate) group: SharedFakeGroupState,
    network: Arc<InMemoryNetwork>,
    _servers: JoinSet<()>,
}

#[derive(Debug, Default)]
struct InMemoryNetwork {
    listeners: Mutex<BTreeMap<String, mpsc::Sender<io::Result<DuplexStream>>>>,
    down: Mutex<BTreeSet<String>>,
    /// Brokers that accept connections but never respond, with the server ends of those connections, which
    /// are never read.
    frozen: Mutex<BTreeMap<String, Vec<DuplexStream>>>,
    relays: Mutex<ByteRelayTasks>,
    /// The bytes per second of each direction of new connections.
    bandwidth: Mutex<Option<u32>>,
}

/// The tasks that relay bytes between clients and brokers, and their abort handles by broker address.
type ByteRelayTasks = (JoinSet<()>, BTreeMap<String, Vec<AbortHandle>>);

#[derive(Debug, Clone)]
struct InMemoryConnector(Arc<InMemoryNetwork>);

impl Connect for InMemoryConnector {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>> {
        let network = Arc::clone(&self.0);
        let address = address.to_owned();
        async move {
            let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
            if network.down.lock().unwrap().contains(&address) {
                return Err(refused());
            }
            let listener = network.listeners.lock().unwrap().get(&address).cloned().ok_or_else(refused)?;
            let (client_end, mut remote_end) = tokio::io::duplex(64 << 10);
            if let Some(ends) = network.frozen.lock().unwrap().get_mut(&address) {
                ends.push(remote_end);
                return Ok(Box::new(client_end) as Box<dyn ByteStream>);
            }
            let (mut relay, server) = tokio::io::duplex(64 << 10);
            {
                let mut relays = network.relays.lock().unwrap();
                let bandwidth = *network.bandwidth.lock().unwrap();
                let handle = relays.0.spawn(async move {
                    let Some(rate) = bandwidth else {
                        return drop(tokio::io::copy_bidirectional(&mut remote_end, &mut relay).await);
                    };
                    let (client, broker) = (tokio::io::split(remote_end), tokio::io::split(relay));
                    tokio::select! {
                        _ = copy_slowly(client.0, broker.1, rate) => {}
                        _ = copy_slowly(broker.0, client.1, rate) => {}
                    }
                });
                relays.1.entry(address).or_default().push(handle);
            }
            listener.send(Ok(server)).await.map_err(|_| refused())?;
            Ok(Box::new(client_end) as Box<dyn ByteStream>)
        }
        .boxed()
    }
}

async fn copy_slowly(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    rate: u32,
) -> io::Result<()> {
    let mut chunk = [0; 4 << 10];
    while let len @ 1.. = from.read(&mut chunk).await? {
        tokio::time::sleep(Duration::from_secs(len as u64) / rate).await;
        to.write_all(&chunk[..len]).await?;
    }
    Ok(())
}

impl FakeCluster {
    pub(crate) fn limit_bandwidth(&self, bytes_per_second: u32) {
        *self.network.bandwidth.lock().unwrap() = Some(bytes_per_second);
    }

    pub(crate) fn start(brokers: u32, topic: &str, partitions: u32) -> Self {
        let topics = BTreeMap::from([(topic.to_owned(), empty_partitions(partitions, brokers))]);
        let state: SharedFakeClusterState =
            Arc::new(Mutex::new(FakeClusterState { brokers, topics, ..FakeClusterState::default() }));
        let group = SharedFakeGroupState::default();
        let network = Arc::new(InMemoryNetwork::default());
        let mut servers = JoinSet::new();
        for id in 1..=brokers {
            let (listener, incoming) = mpsc::channel(16);
            network.listeners.lock().unwrap().insert(address(id), listener);
            let service = pb::broker_server::BrokerServer::new(FakeBroker { id, state: Arc::clone(&state) })
                .max_decoding_message_size(16 << 20)
                .max_encoding_message_size(16 << 20);
            let groups = FakeGroupsService { id, group: Arc::clone(&group) };
            let admin = FakeAdminService { id, state: Arc::clone(&state) };
            servers.spawn(async move {
                let _result = tonic::transport::Server::builder()
                    .add_service(service)
                    .add_service(pb::groups_server::GroupsServer::new(groups))
                    .add_service(pb::admin_server::AdminServer::new(admin))
                    .serve_with_incoming(ReceiverStream::new(incoming))
                    .await;
            });
        }
        Self { state, group, network, _servers: servers }
    }

    pub(crate) fn config(&self) -> ClientConfig {
        let brokers = self.state.lock().unwrap().brokers;
        ClientConfig {
            connect: Arc::new(InMemoryConnector(Arc::clone(&self.network))),
            random_seed: Some(1),
            ..ClientConfig::new((1..=brokers).map(address))
        }
    }

    pub(crate) fn delete(&self, topic: &str) {
        self.state.lock().unwrap().topics.remove(topic);
    }

    /// Creates a topic, replacing any existing topic with that name.
    pub(crate) fn create(&self, topic: &str, count: u32) {
        let mut state = self.state.lock().unwrap();
        *state.generations.entry(topic.to_owned()).or_default() += 1;
        let partitions = empty_partitions(count, state.brokers);
        state.topics.insert(topic.to_owned(), partitions);
    }

    pub(crate) fn add_partition(&self, topic: &str) {
        let mut state = self.state.lock().unwrap();
        let partition = empty_partitions(1, state.brokers).remove(0);
        state.topics.get_mut(topic).unwrap().push(partition);
    }

    pub(crate) fn inject(&self, topic: &str, partition: usize, inject: InjectedProduceFault) {
        self.with_partition(topic, partition, |partition| partition.faults.push_back(inject));
    }

    pub(crate) fn with_partition<T>(
        &self,
        topic: &str,
        partition: usize,
        f: impl FnOnce(&mut FakePartition) -> T,
    ) -> T {
        f(&mut self.state.lock().unwrap().topics.get_mut(topic).unwrap()[partition])
    }

    /// Cuts a broker's connections. From then on it accepts new connections but never responds.
    pub(crate) fn freeze(&self, id: u32) {
        self.network.frozen.lock().unwrap().insert(address(id), Vec::new());
        let handles = self.network.relays.lock().unwrap().1.remove(&address(id));
        handles.into_iter().flatten().for_each(|relay| relay.abort());
    }

    /// Cuts all connections to a broker and refuses new ones. Leadership does not change until
    /// `move_leaders_off` is called.
    pub(crate) fn kill(&self, id: u32) {
        self.network.down.lock().unwrap().insert(address(id));
        let handles = self.network.relays.lock().unwrap().1.remove(&address(id));
        handles.into_iter().flatten().for_each(|relay| relay.abort());
    }

    pub(crate) fn revive(&self, id: u32) {
        self.network.down.lock().unwrap().remove(&address(id));
    }

    pub(crate) fn move_leaders_off(&self, id: u32) {
        let mut state = self.state.lock().unwrap();
        let brokers = state.brokers;
        for partition in state.topics.values_mut().flatten() {
            if partition.leader == id {
                partition.move_leader(brokers);
            }
        }
    }
}

fn address(id: u32) -> String {
    format!("broker{id}:7400")
}

#[derive(Debug, Clone)]
struct FakeBroker {
    id: u32,
    state: SharedFakeClusterState,
}

enum FakeProduceReaction {
    Respond(Box<pb::ProduceResult>),
    BreakStream,
    Hang,
}

impl FakeBroker {
    /// Handles one partition of a produce request. Returns the action to take and the delay before taking it.
    fn produce_one(&self, part: &pb::PartitionProduce, acks: i32) -> (FakeProduceReaction, Duration) {
        let mut state = self.state.lock().unwrap();
        let brokers = state.brokers;
        let reject = |error: ApiError| {
            let mut result = self.result(part);
            result.error = Some(error.into());
            FakeProduceReaction::Respond(Box::new(result))
        };
        let injected_error = |injected_error| ApiError::new(injected_error, "injected fault");
        let too_large = state.batch_bytes_max.is_some_and(|(limit, _)| part.batches.len() > limit);
        // A request without a partition asks whether the topic is auto-created on first write.
        let index = part.partition.unwrap_or(u32::MAX) as usize;
        let Some(partition) = state.topics.get_mut(&part.topic).and_then(|topic| topic.get_mut(index)) else {
            return (reject(injected_error(ErrorCode::UnknownTopic)), Duration::ZERO);
        };
        if partition.leader != self.id {
            return (reject(not_leader(partition)), Duration::ZERO);
        }
        if too_large {
            return (reject(injected_error(ErrorCode::RecordTooLarge)), Duration::ZERO);
        }
        if partition.append_if_outcome_unknown(&part.batches) {
            return (reject(injected_error(ErrorCode::OutcomeUnknown)), Duration::ZERO);
        }
        let mut delay = Duration::ZERO;
        let action = match partition.faults.pop_front() {
            Some(InjectedProduceFault::MoveLeader { hint }) => {
                partition.move_leader(brokers);
                reject(if hint { not_leader(partition) } else { injected_error(ErrorCode::NotLeader) })
            }
            Some(InjectedProduceFault::DropBeforeAppend) => FakeProduceReaction::BreakStream,
            Some(InjectedProduceFault::DropAfterAppend) => {
                let _written = partition.append(&part.batches);
                FakeProduceReaction::BreakStream
            }
            Some(InjectedProduceFault::AppendMoveDrop) => {
                let _written = partition.append(&part.batches);
                partition.move_leader(brokers);
                FakeProduceReaction::BreakStream
            }
            Some(InjectedProduceFault::AppendThenUnknown) => {
                let _written = partition.append(&part.batches);
                reject(injected_error(ErrorCode::OutcomeUnknown))
            }
            Some(InjectedProduceFault::LoseThenUnknown) => reject(injected_error(ErrorCode::OutcomeUnknown)),
            Some(InjectedProduceFault::Reject(error_code)) => {
                reject(injected_error(error_code).retry_after_ms(5))
            }
            Some(InjectedProduceFault::Hang) => FakeProduceReaction::Hang,
            other => {
                match other {
                    Some(InjectedProduceFault::Delay(wait)) => delay = wait,
                    Some(InjectedProduceFault::ForgetProducers)
                        if !partition.is_first_or_retry(&part.batches) =>
                    {
                        partition.producers.clear();
                    }
                    _ => {}
                }
                match partition.append(&part.batches) {
                    Ok((base, duplicate)) => {
                        let acks_all = acks == i32::from(pb::Acks::All);
                        FakeProduceReaction::Respond(Box::new(pb::ProduceResult {
                            level: acks,
                            base_offset: acks_all.then_some(base),
                            leader_epoch: partition.epoch,
                            provisional: !acks_all,
                            duplicate,
                            ..self.result(part)
                        }))
                    }
                    Err(error_code) => reject(injected_error(error_code)),
                }
            }
        };
        (action, delay)
    }

    fn result(&self, part: &pb::PartitionProduce) -> pb::ProduceResult {
        pb::ProduceResult {
            topic: part.topic.clone(),
            partition: part.partition.unwrap_or_default(),
            ..Default::default()
        }
    }

    /// Handles a produce request. `None` means that the stream should be broken.
    async fn produce_all(&self, request: pb::ProduceRequest) -> Option<pb::ProduceResponse> {
        self.state.lock().unwrap().produce_requests += 1;
        let mut response =
            pb::ProduceResponse { correlation_id: request.correlation_id, results: Vec::new() };
        for part in &request.partitions {
            let (action, delay) = self.produce_one(part, request.acks);
            tokio::time::sleep(delay).await;
            match action {
                FakeProduceReaction::Respond(result) => response.results.push(*result),
                FakeProduceReaction::BreakStream => return None,
                FakeProduceReaction::Hang => std::future::pending().await,
            }
        }
        Some(response)
    }
}

fn not_leader(partition: &FakePartition) -> ApiError {
    ApiError::new(ErrorCode::NotLeader, "this broker is not the leader").leader(LeaderHint {
        broker: BrokerId(partition.leader),
        address: address(partition.leader),
        epoch: LeaderEpoch(partition.epoch),
    })
}

type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl pb::broker_server::Broker for FakeBroker {
    async fn produce(
        &self,
        request: Request<pb::ProduceRequest>,
    ) -> Result<Response<pb::ProduceResponse>, Status> {
        let response = self.produce_all(request.into_inner()).await;
        response.map(Response::new).ok_or_else(|| Status::unavailable("injected stream failure"))
    }

    async fn get_key(
        &self,
        request: Request<pb::GetKeyRequest>,
    ) -> Result<Response<pb::GetKeyResponse>, Status> {
        // Every key is its own value.
        let record = Some(pb::Record { value: Some(request.into_inner().key), ..Default::default() });
        Ok(Response::new(pb::GetKeyResponse {
            partition: 0,
            record: Some(pb::StoredRecord { offset: 0, record }),
        }))
    }

    type ProduceStreamStream = ResponseStream<pb::ProduceResponse>;

    async fn produce_stream(
        &self,
        request: Request<Streaming<pb::ProduceRequest>>,
    ) -> Result<Response<Self::ProduceStreamStream>, Status> {
        let broker = self.clone();
        let responses = futures::stream::unfold(Some(request.into_inner()), move |requests| {
            let broker = broker.clone();
            async move {
                let mut requests = requests?;
                let request = requests.next().await?.ok()?;
                match broker.produce_all(request).await {
                    Some(response) => Some((Ok(response), Some(requests))),
                    None => Some((Err(Status::unavailable("injected stream failure")), None)),
                }
            }
        });
        Ok(Response::new(Box::pin(responses)))
    }

    async fn fetch(&self, request: Request<pb::FetchRequest>) -> Result<Response<pb::FetchResponse>, Status> {
        let request = request.into_inner();
        let deadline = tokio::time::Instant::now() + Duration::from_millis(u64::from(request.max_wait_ms));
        loop {
            let response: Vec<_> = request.partitions.iter().map(|fetch| self.fetch_one(fetch)).collect();
            let is_ready = response.iter().any(|part| part.error.is_some() || !part.batches.is_empty());
            if is_ready || tokio::time::Instant::now() >= deadline {
                return Ok(Response::new(pb::FetchResponse { partitions: response }));
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    type FetchStreamStream = ResponseStream<pb::FetchResponse>;

    async fn list_offsets(
        &self,
        request: Request<pb::ListOffsetsRequest>,
    ) -> Result<Response<pb::ListOffsetsResponse>, Status> {
        let mut state = self.state.lock().unwrap();
        state.offset_requests += 1;
        let queries = request.into_inner().partitions;
        let responses = queries.into_iter().map(|query| {
            let found = state.topics.get(&query.topic).and_then(|topic| topic.get(query.partition as usize));
            let topic_id = state.reported_id(&query.topic);
            let mut response = pb::PartitionOffset {
                topic: query.topic,
                partition: query.partition,
                topic_id,
                ..Default::default()
            };
            let Some(partition) = found else {
                response.error =
                    Some(ApiError::new(ErrorCode::UnknownTopic, "topic or partition does not exist").into());
                return response;
            };
            if partition.leader == self.id {
                response.offset = match query.at {
                    Some(pb::partition_offset_query::At::Earliest(_)) => partition.log_start,
                    _ => partition.log_end,
                };
            } else {
                response.error = Some(not_leader(partition).into());
            }
            response
        });
        Ok(Response::new(pb::ListOffsetsResponse { partitions: responses.collect() }))
    }

    async fn get_metadata(
        &self,
        request: Request<pb::GetMetadataRequest>,
    ) -> Result<Response<pb::GetMetadataResponse>, Status> {
        let mut state = self.state.lock().unwrap();
        state.metadata_requests += 1;
        state.version += 1;
        let requested = request.into_inner().topics;
        state.requested_topics = requested.iter().cloned().collect();
        let names: Vec<String> =
            if requested.is_empty() { state.topics.keys().cloned().collect() } else { requested };
        let topics = names.into_iter().map(|name| {
            let mut info =
                pb::TopicInfo { name: name.clone(), topic_id: state.topic_id(&name), ..Default::default() };
            if let Some((limit, true)) = state.batch_bytes_max {
                info.config.insert("max_batch_bytes".into(), limit.to_string());
            }
            match state.topics.get(&name) {
                None => {
                    info.error = Some(ApiError::new(ErrorCode::UnknownTopic, "topic does not exist").into())
                }
                Some(topic) => {
                    info.partitions = (0..)
                        .zip(topic)
                        .map(|(partition, entry)| pb::PartitionInfo {
                            partition,
                            leader: Some(entry.leader).filter(|leader| *leader != 0),
                            leader_epoch: entry.epoch,
                            ..Default::default()
                        })
                        .collect();
                }
            }
            info
        });
        let topics = topics.collect();
        let broker = |id| pb::BrokerInfo { id, grpc_address: address(id), ..Default::default() };
        let mut response = Response::new(pb::GetMetadataResponse {
            cluster_id: "fake".into(),
            version: state.version,
            brokers: (1..=state.brokers).map(broker).collect(),
            topics,
            ..Default::default()
        });
        if state.impaired.contains(&self.id) {
            response.metadata_mut().insert(wire::headers::IMPAIRED_BROKER, "true".parse().unwrap());
        }
        Ok(response)
    }

    async fn init_producer(
        &self,
        _request: Request<pb::InitProducerRequest>,
    ) -> Result<Response<pb::InitProducerResponse>, Status> {
        let mut state = self.state.lock().unwrap();
        state.next_producer += 1;
        let ProducerId(producer_id) = ProducerId(state.next_producer);
        Ok(Response::new(pb::InitProducerResponse { producer_id, epoch: 0 }))
    }
}

impl FakeBroker {
    fn fetch_one(&self, fetch: &pb::PartitionFetch) -> pb::PartitionFetched {
        let mut state = self.state.lock().unwrap();
        let count = state.topics.get(&fetch.topic).map_or(0, Vec::len);
        let mut response = pb::PartitionFetched {
            topic: fetch.topic.clone(),
            partition: fetch.partition,
            topic_id: state.reported_id(&fetch.topic),
            topic_partitions: if state.is_legacy { 0 } else { count.try_into().unwrap() },
            ..Default::default()
        };
        let found = state.topics.get_mut(&fetch.topic);
        let Some(partition) = found.and_then(|topic| topic.get_mut(fetch.partition as usize)) else {
            response.error =
                Some(ApiError::new(ErrorCode::UnknownTopic, "topic or partition does not exist").into());
            return response;
        };
        if partition.leader != self.id {
            response.error = Some(not_leader(partition).into());
        } else if let Some(code) = partition.fetch_errors.pop_front() {
            response.error = Some(ApiError::new(code, "injected fault").into());
        } else if fetch.offset < partition.log_start || fetch.offset > partition.log_end {
            response.error =
                Some(ApiError::new(ErrorCode::OffsetOutOfRange, "offset is out of range").into());
        } else {
            partition.max_fetch_offset = partition.max_fetch_offset.max(fetch.offset);
            response.high_watermark = partition.log_end;
            let mut bytes = BytesMut::new();
            for batch in &partition.batches {
                // Batches are served without checksum validation, as a real broker serves them from disk.
                let header = BatchHeader::parse(batch).unwrap();
                let fits = bytes.is_empty() || bytes.len() + batch.len() <= fetch.max_bytes as usize;
                if header.next_offset().0 > fetch.offset && fits {
                    bytes.extend_from_slice(batch);
                }
            }
            response.batches = bytes.freeze();
        }
        response
    }
}
