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
use tokio::io::DuplexStream;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use wire::api_error::{ApiError, LeaderHint};
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, LeaderEpoch, Offset, ProducerId};
use wire::pb;
use wire::record::{BatchHeader, decode_records, stamp, validate_batch};

use crate::fake_admin::FakeAdmin;
use crate::fake_groups::{FakeGroups, SharedGroup};

/// A fault that a broker injects when it handles one produce batch.
#[derive(Debug, Clone)]
pub(crate) enum Fault {
    /// Moves leadership to another broker and responds with `NotLeader`, with or without a leader hint.
    Move { hint: bool },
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
    Refuse(ErrorCode),
    /// Writes the batch and delays the response.
    Delay(Duration),
    /// Discards the batch and never responds.
    Swallow,
    /// Discards all producer state before handling the batch.
    Forget,
}

#[derive(Debug, Default)]
pub(crate) struct Partition {
    pub(crate) leader: u32,
    pub(crate) epoch: u32,
    pub(crate) log_start: u64,
    pub(crate) batches: Vec<Bytes>,
    pub(crate) next: u64,
    producers: BTreeMap<u64, VecDeque<(u32, u32, u64)>>,
    pub(crate) faults: VecDeque<Fault>,
    /// Number of times to report an unknown outcome for a batch although it was written, keyed by the batch's
    /// first value.
    pub(crate) unsure: BTreeMap<String, u32>,
    /// Highest offset that a consumer has requested.
    pub(crate) asked: u64,
    pub(crate) unknown_read: VecDeque<ErrorCode>,
}

impl Partition {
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
            let known = self.producers.get(&producer.id.0);
            let (first, last) = (producer.first_sequence, producer.last_sequence);
            if let Some(found) =
                known.and_then(|known| known.iter().find(|seen| (seen.0, seen.1) == (first, last)))
            {
                return Ok((found.2, true));
            }
            match known.and_then(|known| known.back()) {
                None if first != 0 => return Err(ErrorCode::UnknownProducer),
                Some(seen) if first != seen.1 + 1 => return Err(ErrorCode::OutOfOrderSequence),
                _ => {}
            }
            let seen = self.producers.entry(producer.id.0).or_default();
            seen.push_back((first, last, self.next));
            if seen.len() > 16 {
                seen.pop_front();
            }
        }
        let base = self.next;
        let mut bytes = BytesMut::from(batch.as_ref());
        stamp(&mut bytes, Offset(base), LeaderEpoch(self.epoch));
        self.next += u64::from(header.record_count.unsigned_abs());
        self.batches.push(bytes.freeze());
        Ok((base, false))
    }

    /// Returns whether the batch is a producer's first batch or a retry. Real brokers expire a producer only
    /// after a long idle period, so never while such a batch is in flight.
    fn is_first_or_known(&self, batch: &Bytes) -> bool {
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
    fn writes_unsure(&mut self, batch: &Bytes) -> bool {
        let first = decode_records(batch, 16 << 20).unwrap().remove(0).value.unwrap();
        let left = self.unsure.get_mut(std::str::from_utf8(&first).unwrap());
        let is_unsure = left.is_some_and(|left| std::mem::replace(left, left.saturating_sub(1)) > 0);
        is_unsure && self.append(batch).is_ok()
    }

    pub(crate) fn move_leader(&mut self, brokers: u32) {
        self.leader = self.leader % brokers + 1;
        self.epoch += 1;
    }
}

#[derive(Debug, Default)]
pub(crate) struct World {
    pub(crate) brokers: u32,
    pub(crate) topics: BTreeMap<String, Vec<Partition>>,
    /// The maximum batch size of all topics, if any, and whether metadata responses advertise it.
    pub(crate) batch_bytes_max: Option<(usize, bool)>,
    next_producer: u64,
    version: u64,
    pub(crate) produce_requests: u64,
    pub(crate) metadata_requests: u64,
    /// Topics named in the most recent metadata request.
    pub(crate) asked_for: BTreeSet<String>,
    pub(crate) offset_requests: u64,
    /// The cluster's finalized feature level.
    pub(crate) level: u32,
    /// Number of times each topic has been recreated. It is part of the topic id.
    made_again: BTreeMap<String, u64>,
    /// Simulates older brokers, whose fetch and offset responses omit the topic id.
    pub(crate) is_old: bool,
}

impl World {
    pub(crate) fn id(&self, topic: &str) -> String {
        let life = self.made_again.get(topic).copied().unwrap_or(0);
        if self.topics.contains_key(topic) { format!("{topic}-{life}") } else { String::new() }
    }

    /// Increases a topic's partition count to `count`.
    pub(crate) fn grow(&mut self, topic: &str, count: u32) {
        let all = empty(count, self.brokers);
        let known = self.topics.get_mut(topic).unwrap();
        known.extend(all.into_iter().skip(known.len()));
    }

    /// The topic id to include in fetch and offset responses.
    fn told_id(&self, topic: &str) -> String {
        if self.is_old { String::new() } else { self.id(topic) }
    }
}

fn empty(count: u32, brokers: u32) -> Vec<Partition> {
    let partition = |index| Partition { leader: index % brokers + 1, epoch: 1, ..Partition::default() };
    (0..count).map(partition).collect()
}

pub(crate) type SharedWorld = Arc<Mutex<World>>;

/// The fake brokers and the in-memory network that connects clients to them.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) world: SharedWorld,
    pub(crate) group: SharedGroup,
    network: Arc<Network>,
    _servers: JoinSet<()>,
}

#[derive(Debug, Default)]
struct Network {
    doors: Mutex<BTreeMap<String, mpsc::Sender<io::Result<DuplexStream>>>>,
    down: Mutex<BTreeSet<String>>,
    /// Brokers that accept connections but never respond, with the server ends of those connections, which
    /// are never read.
    frozen: Mutex<BTreeMap<String, Vec<DuplexStream>>>,
    relays: Mutex<Relays>,
}

/// The tasks that relay bytes between clients and brokers, and their abort handles by broker address.
type Relays = (JoinSet<()>, BTreeMap<String, Vec<AbortHandle>>);

#[derive(Debug, Clone)]
struct FakeConnect(Arc<Network>);

impl Connect for FakeConnect {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>> {
        let network = Arc::clone(&self.0);
        let address = address.to_owned();
        async move {
            let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
            if network.down.lock().unwrap().contains(&address) {
                return Err(refused());
            }
            let door = network.doors.lock().unwrap().get(&address).cloned().ok_or_else(refused)?;
            let (near, mut far) = tokio::io::duplex(64 << 10);
            if let Some(ends) = network.frozen.lock().unwrap().get_mut(&address) {
                ends.push(far);
                return Ok(Box::new(near) as Box<dyn ByteStream>);
            }
            let (mut relay, server) = tokio::io::duplex(64 << 10);
            {
                let mut relays = network.relays.lock().unwrap();
                let handle = relays.0.spawn(async move {
                    let _ended = tokio::io::copy_bidirectional(&mut far, &mut relay).await;
                });
                relays.1.entry(address).or_default().push(handle);
            }
            door.send(Ok(server)).await.map_err(|_| refused())?;
            Ok(Box::new(near) as Box<dyn ByteStream>)
        }
        .boxed()
    }
}

impl Cluster {
    pub(crate) fn start(brokers: u32, topic: &str, partitions: u32) -> Self {
        let topics = BTreeMap::from([(topic.to_owned(), empty(partitions, brokers))]);
        let world: SharedWorld = Arc::new(Mutex::new(World { brokers, topics, ..World::default() }));
        let group = SharedGroup::default();
        let network = Arc::new(Network::default());
        let mut servers = JoinSet::new();
        for id in 1..=brokers {
            let (door, incoming) = mpsc::channel(16);
            network.doors.lock().unwrap().insert(address(id), door);
            let service = pb::broker_server::BrokerServer::new(FakeBroker { id, world: Arc::clone(&world) })
                .max_decoding_message_size(16 << 20)
                .max_encoding_message_size(16 << 20);
            let groups = FakeGroups { id, group: Arc::clone(&group) };
            let admin = FakeAdmin { world: Arc::clone(&world) };
            servers.spawn(async move {
                let _ended = tonic::transport::Server::builder()
                    .add_service(service)
                    .add_service(pb::groups_server::GroupsServer::new(groups))
                    .add_service(pb::admin_server::AdminServer::new(admin))
                    .serve_with_incoming(ReceiverStream::new(incoming))
                    .await;
            });
        }
        Self { world, group, network, _servers: servers }
    }

    pub(crate) fn config(&self) -> ClientConfig {
        let brokers = self.world.lock().unwrap().brokers;
        ClientConfig {
            connect: Arc::new(FakeConnect(Arc::clone(&self.network))),
            random_seed: Some(1),
            ..ClientConfig::new((1..=brokers).map(address))
        }
    }

    pub(crate) fn delete(&self, topic: &str) {
        self.world.lock().unwrap().topics.remove(topic);
    }

    /// Creates a topic, replacing any existing topic with that name.
    pub(crate) fn create(&self, topic: &str, count: u32) {
        let mut world = self.world.lock().unwrap();
        *world.made_again.entry(topic.to_owned()).or_default() += 1;
        let partitions = empty(count, world.brokers);
        world.topics.insert(topic.to_owned(), partitions);
    }

    pub(crate) fn add_partition(&self, topic: &str) {
        let mut world = self.world.lock().unwrap();
        let partition = empty(1, world.brokers).remove(0);
        world.topics.get_mut(topic).unwrap().push(partition);
    }

    pub(crate) fn fault(&self, topic: &str, partition: usize, fault: Fault) {
        self.with(topic, partition, |partition| partition.faults.push_back(fault));
    }

    pub(crate) fn with<T>(&self, topic: &str, partition: usize, f: impl FnOnce(&mut Partition) -> T) -> T {
        f(&mut self.world.lock().unwrap().topics.get_mut(topic).unwrap()[partition])
    }

    /// Cuts a broker's connections. From then on it accepts new connections but never responds.
    pub(crate) fn freeze(&self, id: u32) {
        self.network.frozen.lock().unwrap().insert(address(id), Vec::new());
        let cut = self.network.relays.lock().unwrap().1.remove(&address(id));
        cut.into_iter().flatten().for_each(|relay| relay.abort());
    }

    /// Cuts all connections to a broker and refuses new ones. Leadership does not change until
    /// `move_leaders_off` is called.
    pub(crate) fn kill(&self, id: u32) {
        self.network.down.lock().unwrap().insert(address(id));
        let cut = self.network.relays.lock().unwrap().1.remove(&address(id));
        cut.into_iter().flatten().for_each(|relay| relay.abort());
    }

    pub(crate) fn revive(&self, id: u32) {
        self.network.down.lock().unwrap().remove(&address(id));
    }

    pub(crate) fn move_leaders_off(&self, id: u32) {
        let mut world = self.world.lock().unwrap();
        let brokers = world.brokers;
        for partition in world.topics.values_mut().flatten() {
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
    world: SharedWorld,
}

enum Answer {
    Result(Box<pb::ProduceResult>),
    Break,
    Silence,
}

impl FakeBroker {
    /// Handles one partition of a produce request. Returns the action to take and the delay before taking it.
    fn produce_one(&self, part: &pb::PartitionProduce, acks: i32) -> (Answer, Duration) {
        let mut world = self.world.lock().unwrap();
        let brokers = world.brokers;
        let refuse = |error: ApiError| {
            let mut result = self.result(part);
            result.error = Some(error.into());
            Answer::Result(Box::new(result))
        };
        let code = |code| ApiError::new(code, "injected fault");
        let too_large = world.batch_bytes_max.is_some_and(|(most, _)| part.batches.len() > most);
        // A request without a partition asks whether the topic is auto-created on first write.
        let index = part.partition.unwrap_or(u32::MAX) as usize;
        let Some(partition) = world.topics.get_mut(&part.topic).and_then(|topic| topic.get_mut(index)) else {
            return (refuse(code(ErrorCode::UnknownTopic)), Duration::ZERO);
        };
        if partition.leader != self.id {
            return (refuse(not_leader(partition)), Duration::ZERO);
        }
        if too_large {
            return (refuse(code(ErrorCode::RecordTooLarge)), Duration::ZERO);
        }
        if partition.writes_unsure(&part.batches) {
            return (refuse(code(ErrorCode::OutcomeUnknown)), Duration::ZERO);
        }
        let mut delay = Duration::ZERO;
        let answer = match partition.faults.pop_front() {
            Some(Fault::Move { hint }) => {
                partition.move_leader(brokers);
                refuse(if hint { not_leader(partition) } else { code(ErrorCode::NotLeader) })
            }
            Some(Fault::DropBeforeAppend) => Answer::Break,
            Some(Fault::DropAfterAppend) => {
                let _written = partition.append(&part.batches);
                Answer::Break
            }
            Some(Fault::AppendMoveDrop) => {
                let _written = partition.append(&part.batches);
                partition.move_leader(brokers);
                Answer::Break
            }
            Some(Fault::AppendThenUnknown) => {
                let _written = partition.append(&part.batches);
                refuse(code(ErrorCode::OutcomeUnknown))
            }
            Some(Fault::LoseThenUnknown) => refuse(code(ErrorCode::OutcomeUnknown)),
            Some(Fault::Refuse(refused)) => refuse(code(refused).retry_after_ms(5)),
            Some(Fault::Swallow) => Answer::Silence,
            other => {
                match other {
                    Some(Fault::Delay(wait)) => delay = wait,
                    Some(Fault::Forget) if !partition.is_first_or_known(&part.batches) => {
                        partition.producers.clear();
                    }
                    _ => {}
                }
                match partition.append(&part.batches) {
                    Ok((base, duplicate)) => {
                        let all = acks == i32::from(pb::Acks::All);
                        Answer::Result(Box::new(pb::ProduceResult {
                            level: acks,
                            base_offset: all.then_some(base),
                            leader_epoch: partition.epoch,
                            provisional: !all,
                            duplicate,
                            ..self.result(part)
                        }))
                    }
                    Err(refused) => refuse(code(refused)),
                }
            }
        };
        (answer, delay)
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
        self.world.lock().unwrap().produce_requests += 1;
        let mut response =
            pb::ProduceResponse { correlation_id: request.correlation_id, results: Vec::new() };
        for part in &request.partitions {
            let (answer, delay) = self.produce_one(part, request.acks);
            tokio::time::sleep(delay).await;
            match answer {
                Answer::Result(result) => response.results.push(*result),
                Answer::Break => return None,
                Answer::Silence => std::future::pending().await,
            }
        }
        Some(response)
    }
}

fn not_leader(partition: &Partition) -> ApiError {
    ApiError::new(ErrorCode::NotLeader, "this broker is not the leader").leader(LeaderHint {
        broker: BrokerId(partition.leader),
        address: address(partition.leader),
        epoch: LeaderEpoch(partition.epoch),
    })
}

type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl pb::broker_server::Broker for FakeBroker {
    async fn produce(
        &self,
        request: Request<pb::ProduceRequest>,
    ) -> Result<Response<pb::ProduceResponse>, Status> {
        let answer = self.produce_all(request.into_inner()).await;
        answer.map(Response::new).ok_or_else(|| Status::unavailable("injected stream failure"))
    }

    type ProduceStreamStream = Answers<pb::ProduceResponse>;

    async fn produce_stream(
        &self,
        request: Request<Streaming<pb::ProduceRequest>>,
    ) -> Result<Response<Self::ProduceStreamStream>, Status> {
        let broker = self.clone();
        let answers = futures::stream::unfold(Some(request.into_inner()), move |requests| {
            let broker = broker.clone();
            async move {
                let mut requests = requests?;
                let request = requests.next().await?.ok()?;
                match broker.produce_all(request).await {
                    Some(answer) => Some((Ok(answer), Some(requests))),
                    None => Some((Err(Status::unavailable("injected stream failure")), None)),
                }
            }
        });
        Ok(Response::new(Box::pin(answers)))
    }

    async fn fetch(&self, request: Request<pb::FetchRequest>) -> Result<Response<pb::FetchResponse>, Status> {
        let request = request.into_inner();
        let until = tokio::time::Instant::now() + Duration::from_millis(u64::from(request.max_wait_ms));
        loop {
            let answer: Vec<_> = request.partitions.iter().map(|wanted| self.fetch_one(wanted)).collect();
            let any = answer.iter().any(|part| part.error.is_some() || !part.batches.is_empty());
            if any || tokio::time::Instant::now() >= until {
                return Ok(Response::new(pb::FetchResponse { partitions: answer }));
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    type FetchStreamStream = Answers<pb::FetchResponse>;

    async fn fetch_stream(
        &self,
        _request: Request<pb::FetchRequest>,
    ) -> Result<Response<Self::FetchStreamStream>, Status> {
        Err(Status::unimplemented("not implemented by the fake broker"))
    }

    async fn list_offsets(
        &self,
        request: Request<pb::ListOffsetsRequest>,
    ) -> Result<Response<pb::ListOffsetsResponse>, Status> {
        let mut world = self.world.lock().unwrap();
        world.offset_requests += 1;
        let queries = request.into_inner().partitions;
        let answers = queries.into_iter().map(|query| {
            let found = world.topics.get(&query.topic).and_then(|topic| topic.get(query.partition as usize));
            let topic_id = world.told_id(&query.topic);
            let mut answer = pb::PartitionOffset {
                topic: query.topic,
                partition: query.partition,
                topic_id,
                ..Default::default()
            };
            let Some(partition) = found else {
                answer.error =
                    Some(ApiError::new(ErrorCode::UnknownTopic, "topic or partition does not exist").into());
                return answer;
            };
            if partition.leader == self.id {
                answer.offset = match query.at {
                    Some(pb::partition_offset_query::At::Earliest(_)) => partition.log_start,
                    _ => partition.next,
                };
            } else {
                answer.error = Some(not_leader(partition).into());
            }
            answer
        });
        Ok(Response::new(pb::ListOffsetsResponse { partitions: answers.collect() }))
    }

    async fn get_metadata(
        &self,
        request: Request<pb::GetMetadataRequest>,
    ) -> Result<Response<pb::GetMetadataResponse>, Status> {
        let mut world = self.world.lock().unwrap();
        world.metadata_requests += 1;
        world.version += 1;
        let asked = request.into_inner().topics;
        world.asked_for = asked.iter().cloned().collect();
        let names: Vec<String> =
            if asked.is_empty() { world.topics.keys().cloned().collect() } else { asked };
        let topics = names.into_iter().map(|name| {
            let mut info =
                pb::TopicInfo { name: name.clone(), topic_id: world.id(&name), ..Default::default() };
            if let Some((most, true)) = world.batch_bytes_max {
                info.config.insert("max_batch_bytes".into(), most.to_string());
            }
            match world.topics.get(&name) {
                None => {
                    info.error = Some(ApiError::new(ErrorCode::UnknownTopic, "topic does not exist").into())
                }
                Some(topic) => {
                    info.partitions = (0..)
                        .zip(topic)
                        .map(|(partition, state)| pb::PartitionInfo {
                            partition,
                            leader: Some(state.leader).filter(|leader| *leader != 0),
                            leader_epoch: state.epoch,
                            ..Default::default()
                        })
                        .collect();
                }
            }
            info
        });
        let topics = topics.collect();
        let broker = |id| pb::BrokerInfo { id, grpc_address: address(id), ..Default::default() };
        Ok(Response::new(pb::GetMetadataResponse {
            cluster_id: "fake".into(),
            version: world.version,
            brokers: (1..=world.brokers).map(broker).collect(),
            topics,
            ..Default::default()
        }))
    }

    async fn init_producer(
        &self,
        _request: Request<pb::InitProducerRequest>,
    ) -> Result<Response<pb::InitProducerResponse>, Status> {
        let mut world = self.world.lock().unwrap();
        world.next_producer += 1;
        let ProducerId(producer_id) = ProducerId(world.next_producer);
        Ok(Response::new(pb::InitProducerResponse { producer_id, epoch: 0 }))
    }
}

impl FakeBroker {
    fn fetch_one(&self, wanted: &pb::PartitionFetch) -> pb::PartitionFetched {
        let mut world = self.world.lock().unwrap();
        let count = world.topics.get(&wanted.topic).map_or(0, Vec::len);
        let mut answer = pb::PartitionFetched {
            topic: wanted.topic.clone(),
            partition: wanted.partition,
            topic_id: world.told_id(&wanted.topic),
            topic_partitions: if world.is_old { 0 } else { count.try_into().unwrap() },
            ..Default::default()
        };
        let found = world.topics.get_mut(&wanted.topic);
        let Some(partition) = found.and_then(|topic| topic.get_mut(wanted.partition as usize)) else {
            answer.error =
                Some(ApiError::new(ErrorCode::UnknownTopic, "topic or partition does not exist").into());
            return answer;
        };
        if partition.leader != self.id {
            answer.error = Some(not_leader(partition).into());
        } else if let Some(code) = partition.unknown_read.pop_front() {
            answer.error = Some(ApiError::new(code, "injected fault").into());
        } else if wanted.offset < partition.log_start || wanted.offset > partition.next {
            answer.error = Some(ApiError::new(ErrorCode::OffsetOutOfRange, "offset is out of range").into());
        } else {
            partition.asked = partition.asked.max(wanted.offset);
            answer.high_watermark = partition.next;
            let mut bytes = BytesMut::new();
            for batch in &partition.batches {
                // Batches are served without checksum validation, as a real broker serves them from disk.
                let header = BatchHeader::parse(batch).unwrap();
                let fits = bytes.is_empty() || bytes.len() + batch.len() <= wanted.max_bytes as usize;
                if header.next_offset().0 > wanted.offset && fits {
                    bytes.extend_from_slice(batch);
                }
            }
            answer.batches = bytes.freeze();
        }
        answer
    }
}
