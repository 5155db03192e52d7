//! Transactional and idempotent producers: who may write under their ids, and which errors Kafka clients receive.

use std::time::Duration;

use api::{
    Acks, Api, AssignedMemberRequest, BeginProducerRequest, CreateTopicRequest, FetchOffsetsRequest,
    HeartbeatRequest, Identity, JoinGroupRequest, KafkaCommitRequest, LeaveGroupRequest, MemberIdentity,
    PartitionCommit, PlainRecord, ProduceItem, ProducePayload, ProduceRequest, ResourceKind, Right,
    TransactionOutcome, TransactionState, WantedTopics,
};
use bytes::{Buf as _, Bytes};
use tokio::time::Instant;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, PartitionIndex, ProducerId, TopicPartition};
use wire::record::{Compression, set_producer, set_transaction};

use super::support::kafka::{
    Client, INIT_PRODUCER_ID, PRODUCE, SASL_AUTHENTICATE, SASL_HANDSHAKE, batch, produce, text,
};
use super::support::{self, PATIENCE, TestBroker};
use super::{by, by_broker, named, rule, start, user};

const FIND_COORDINATOR: i16 = 10;
const JOIN_GROUP: i16 = 11;
const END_TXN: i16 = 26;
const TXN_OFFSET_COMMIT: i16 = 28;
const DESCRIBE_PRODUCERS: i16 = 61;
const DESCRIBE_TRANSACTIONS: i16 = 65;
const LIST_TRANSACTIONS: i16 = 66;
const ONE: [u8; 4] = 1_i32.to_be_bytes();

fn partition() -> TopicPartition {
    TopicPartition { topic: "t".to_owned(), partition: PartitionIndex(0) }
}

fn compact(text: &str) -> Vec<u8> {
    [&[u8::try_from(text.len() + 1).unwrap()], text.as_bytes()].concat()
}

fn encode(producer: Identity) -> Vec<u8> {
    [&producer.id.0.to_be_bytes()[..], &producer.epoch.to_be_bytes()].concat()
}

fn stamped(producer: Identity, sequence: u32, is_transactional: bool) -> Vec<u8> {
    let mut records = batch(&["value"], Compression::None);
    let stamp = if is_transactional { set_transaction } else { set_producer };
    stamp(&mut records, producer.id, producer.epoch, sequence);
    records
}

async fn create_topic(api: &Api) {
    let wait = Some(PATIENCE);
    let request = CreateTopicRequest { name: "t".into(), partitions: 1, wait, ..Default::default() };
    api.create_topic(&by_broker(), request).await.unwrap();
}

/// Starts a secured broker on which `anna` and `eve` may write to `t`, and each may use one transactional id.
async fn start_with_users() -> TestBroker {
    let broker = start().await;
    let api = broker.node.api();
    create_topic(api).await;
    for (name, id) in [("anna", "pay"), ("eve", "own")] {
        user(api, name, "secret").await;
        let topic = rule(name, Right::Write, ResourceKind::Topic, "t");
        let rules = vec![topic, rule(name, Right::Write, ResourceKind::TransactionalId, id)];
        api.change_rules(&by_broker(), rules, true).await.unwrap();
    }
    broker
}

async fn log_in(broker: &TestBroker, name: &str) -> Client {
    let mut client = Client::of(broker).await;
    client.ask(SASL_HANDSHAKE, 1, &text("PLAIN")).await;
    let token = format!("\0{name}\0secret");
    let body = [&u32::try_from(token.len()).unwrap().to_be_bytes()[..], token.as_bytes()].concat();
    assert_eq!(client.ask(SASL_AUTHENTICATE, 0, &body).await.get_i16(), 0);
    client
}

/// Initializes the producer of `pay` and opens a transaction on `t`.
async fn open(api: &Api, timeout_ms: u32) -> Identity {
    let request = BeginProducerRequest { id: "pay".to_owned(), known: None, timeout_ms };
    let producer = api.begin_producer(&by(named("anna")), request).await.unwrap();
    join(api, producer).await;
    producer
}

async fn join(api: &Api, producer: Identity) {
    let joined = api.join_transaction(&by_broker(), ("pay".to_owned(), producer), vec![partition()]).await;
    assert_eq!(joined, Ok(Vec::new()));
}

async fn end(api: &Api, producer: Identity, outcome: TransactionOutcome) -> Result<Identity, ErrorCode> {
    let ended = api.end_transaction(&by_broker(), ("pay".to_owned(), producer), (outcome, true)).await;
    ended.map_err(|error| error.code)
}

/// Sends a Kafka Produce request that names a transactional id. Returns the error code and the offset.
async fn produce_as(client: &mut Client, id: &str, records: &[u8]) -> (i16, i64) {
    let body = [&text(id)[..], &produce("t", 0, -1, records)[2..]].concat();
    let mut response = client.ask(PRODUCE, 3, &body).await;
    response.advance(4 + 3 + 4 + 4);
    (response.get_i16(), response.get_i64())
}

/// Writes batches the way the gRPC frontend does. Returns whether they were duplicates.
async fn write(api: &Api, name: &str, batches: Vec<u8>) -> Result<bool, ErrorCode> {
    let payload = ProducePayload::Batches(batches.into());
    let items = vec![ProduceItem { topic: "t".to_owned(), partition: Some(PartitionIndex(0)), payload }];
    let request = ProduceRequest { acks: Acks::All, items, idempotency_key: None };
    let outcome = api.produce(&by(named(name)), request).await.unwrap().pop().unwrap();
    outcome.result.map(|receipt| receipt.duplicate).map_err(|error| error.code)
}

/// Sends `TxnOffsetCommit` for `t/0` and the group `g`. Returns the error code.
async fn commit_offset(client: &mut Client, id: &str, producer: Identity, member: (i32, &str)) -> i16 {
    let head = [&[0][..], &compact(id), &compact("g"), &encode(producer), &member.0.to_be_bytes()].concat();
    let offset = [&[0; 4][..], &3_i64.to_be_bytes(), &[0xff; 4], &[0, 0]].concat();
    let body = [&head[..], &compact(member.1), &[0, 2], &compact("t"), &[2], &offset, &[0, 0]].concat();
    let mut response = client.ask(TXN_OFFSET_COMMIT, 3, &body).await;
    response.advance(1 + 4 + 1 + 2 + 1 + 4);
    response.get_i16()
}

async fn wait_until(mut condition: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !condition().await {
        assert!(Instant::now() < deadline, "the condition never became true");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writing_into_a_transaction_requires_permission_on_its_id() {
    let broker = start_with_users().await;
    let api = broker.node.api();
    let (mut anna, mut eve) = (log_in(&broker, "anna").await, log_in(&broker, "eve").await);
    let producer = open(api, 600_000).await;
    assert_eq!(produce_as(&mut anna, "pay", &stamped(producer, 0, true)).await, (0, 0));

    let next = stamped(producer, 1, true);
    assert_eq!(eve.produce("t", 0, -1, &next).await.0, 53, "no transactional id");
    assert_eq!(produce_as(&mut eve, "pay", &next).await.0, 53);
    assert_eq!(produce_as(&mut eve, "own", &next).await.0, 53, "an id that does not own the producer");
    assert_eq!(write(api, "eve", next.clone()).await, Err(ErrorCode::Denied));
    assert_eq!(produce_as(&mut anna, "pay", &next).await, (0, 1));
    assert_eq!(write(api, "anna", stamped(producer, 2, true)).await, Ok(false));

    // Between two transactions, the partition accepts a batch without the transactional flag.
    let producer = end(api, producer, TransactionOutcome::Commit).await.unwrap();
    let unflagged = stamped(producer, 0, false);
    assert_eq!(eve.produce("t", 0, -1, &unflagged).await.0, 53);
    let behind_plain = [batch(&["plain"], Compression::None), unflagged].concat();
    assert_eq!(write(api, "eve", behind_plain).await, Err(ErrorCode::Denied));
    join(api, producer).await;
    assert_eq!(write(api, "anna", stamped(producer, 0, true)).await, Ok(false));

    let revoked = vec![rule("anna", Right::Write, ResourceKind::TransactionalId, "pay")];
    api.change_rules(&by_broker(), revoked, false).await.unwrap();
    assert_eq!(produce_as(&mut anna, "pay", &stamped(producer, 1, true)).await.0, 53);
    assert_eq!(write(api, "anna", stamped(producer, 1, true)).await, Err(ErrorCode::Denied));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn producer_ids_without_a_transactional_id_belong_to_their_user() {
    let broker = start_with_users().await;
    let api = broker.node.api();
    let producer = Identity { id: api.init_producer(&by(named("anna"))).await.unwrap(), epoch: 0 };
    assert_eq!(write(api, "eve", stamped(producer, 0, false)).await, Err(ErrorCode::Denied));
    let stamp =
        wire::record::ProducerStamp { id: producer.id, epoch: 0, first_sequence: 5, last_sequence: 5 };
    let adopted = api.adopt_producer(&by(named("eve")), partition(), stamp).await;
    assert!(adopted.is_err_and(|error| api::is_producer_denial(&error)));
    assert_eq!(write(api, "anna", stamped(producer, 0, false)).await, Ok(false));
    assert_eq!(write(api, "anna", stamped(producer, 0, false)).await, Ok(true));
    let unissued = Identity { id: ProducerId(producer.id.0 + 1_000_000), epoch: 0 };
    assert_eq!(write(api, "anna", stamped(unissued, 0, false)).await, Err(ErrorCode::UnknownProducer));

    // A producer whose transactional id was evicted is in the same state.
    let mut anna = log_in(&broker, "anna").await;
    assert_eq!(produce_as(&mut anna, "pay", &stamped(producer, 1, true)).await.0, 49);

    // The producer id of an atomic request is the broker's, whatever the ACLs allow.
    let all_ids = vec![rule("eve", Right::Write, ResourceKind::TransactionalId, "*")];
    api.change_rules(&by_broker(), all_ids, true).await.unwrap();
    let record = PlainRecord { value: Some("atomic".into()), ..PlainRecord::default() };
    let payload = ProducePayload::Records(vec![record]);
    let items = vec![ProduceItem { topic: "t".to_owned(), partition: None, payload }];
    let request = ProduceRequest { acks: Acks::All, items, idempotency_key: None };
    api.produce_atomically(&by(named("anna")), request, None).await.unwrap();
    let producers = api.describe_producers(&by_broker(), &partition()).unwrap();
    let internal = Identity { id: producers.iter().find(|one| one.id != producer.id).unwrap().id, epoch: 1 };
    assert_eq!(write(api, "eve", stamped(internal, 0, false)).await, Err(ErrorCode::Denied));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn denials_name_the_kind_of_resource_and_hidden_topics_stay_hidden() {
    let broker = start_with_users().await;
    let api = broker.node.api();
    let producer = open(api, 600_000).await;
    let (mut anna, mut eve) = (log_in(&broker, "anna").await, log_in(&broker, "eve").await);
    for (key, version, body, expected) in [
        (FIND_COORDINATOR, 1, [text("pay"), vec![1]].concat(), 53),
        (FIND_COORDINATOR, 1, [text("pay"), vec![0]].concat(), 30),
        (INIT_PRODUCER_ID, 1, [&text("pay")[..], &ONE].concat(), 53),
        (END_TXN, 1, [text("pay"), encode(producer), vec![1]].concat(), 53),
    ] {
        assert_eq!(eve.ask(key, version, &body).await[4..6], [0, expected], "request {key}");
    }
    assert_eq!(commit_offset(&mut eve, "pay", producer, (-1, "")).await, 53);
    assert_eq!(commit_offset(&mut anna, "pay", producer, (-1, "")).await, 30);
    let rules = vec![
        rule("anna", Right::Read, ResourceKind::Group, "g"),
        rule("carol", Right::Describe, ResourceKind::TransactionalId, "pay"),
    ];
    api.change_rules(&by_broker(), rules, true).await.unwrap();
    assert_eq!(commit_offset(&mut anna, "pay", producer, (-1, "")).await, 29);
    for (ids, expected) in [(["pay", "own"], 53), (["own", "pay"], 105)] {
        let body = [vec![0, 3], compact(ids[0]), compact(ids[1]), vec![0]].concat();
        assert_eq!(eve.ask(DESCRIBE_TRANSACTIONS, 0, &body).await[6..8], [0, expected]);
    }

    let partitions = |name| api.describe_transactions(&by(named(name)), &[]).unwrap().remove(0).partitions;
    assert_eq!((partitions("anna"), partitions("carol")), (vec![partition()], Vec::new()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_producer_continues_after_a_timeout_but_not_after_a_forced_abort() {
    let broker = support::start().await;
    let api = broker.node.api();
    create_topic(api).await;
    let expired = open(api, 1).await;
    let state = || api.describe_transactions(&by_broker(), &[]).unwrap().remove(0).state;
    wait_until(async || state().state == TransactionState::Idle).await;
    assert_eq!(write(api, "anna", stamped(expired, 0, true)).await, Err(ErrorCode::ProducerFenced));
    assert_eq!(end(api, expired, TransactionOutcome::Commit).await, Err(ErrorCode::ProducerFenced));
    let resumed = end(api, expired, TransactionOutcome::Abort).await.unwrap();
    assert_eq!(resumed, Identity { epoch: expired.epoch + 1, ..expired });

    // Older clients recover through InitProducerId, which here also sets a timeout that the test cannot reach.
    let request = BeginProducerRequest { id: "pay".to_owned(), known: Some(expired), timeout_ms: 600_000 };
    assert_eq!(api.begin_producer(&by_broker(), request).await, Ok(resumed));
    join(api, resumed).await;
    assert_eq!(write(api, "anna", stamped(resumed, 0, true)).await, Ok(false));
    let producer = end(api, resumed, TransactionOutcome::Commit).await.unwrap();

    join(api, producer).await;
    api.abort_transaction(&by_broker(), "pay".to_owned()).await.unwrap();
    assert_eq!(end(api, producer, TransactionOutcome::Abort).await, Err(ErrorCode::ProducerFenced));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transactional_commit_with_a_stale_member_epoch_is_abortable() {
    let broker = support::start().await;
    let api = broker.node.api();
    create_topic(api).await;
    let producer = open(api, 600_000).await;
    let (group, topics) = ("g".to_owned(), Some(vec!["t".to_owned()]));
    let request = AssignedMemberRequest { group, member: "m".to_owned(), topics, ..Default::default() };
    let epoch = api.heartbeat_assigned(&by_broker(), request).await.unwrap().epoch;
    let mut client = Client::of(&broker).await;
    for (sent, expected) in [(epoch - 1, 22), (epoch + 1, 22), (epoch, 0)] {
        assert_eq!(commit_offset(&mut client, "pay", producer, (sent, "m")).await, expected, "epoch {sent}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transactional_commit_is_accepted_between_join_and_sync() {
    let broker = support::start().await;
    let api = broker.node.api();
    create_topic(api).await;
    let producer = open(api, 600_000).await;
    let mut client = Client::of(&broker).await;
    let (session, protocols) = (600_000_i32.to_be_bytes(), [&ONE[..], &text("range"), &[0; 4]].concat());
    let body = [&text("g")[..], &session, &text(""), &text("consumer"), &protocols].concat();
    let mut joined = client.ask(JOIN_GROUP, 0, &body).await;
    let (error, generation) = (joined.get_i16(), joined.get_i32());
    assert_eq!(error, 0);
    joined.advance(text("range").len());
    let length = usize::from(joined.get_u16());
    let leader = std::str::from_utf8(&joined[..length]).unwrap();
    assert_eq!(commit_offset(&mut client, "pay", producer, (generation + 1, leader)).await, 22);
    assert_eq!(commit_offset(&mut client, "pay", producer, (generation, leader)).await, 0);
}

/// Opens a transaction with a pending offset of `t/0` for the group `g`.
async fn open_with_offset(api: &Api, offset: u64) -> Identity {
    let producer = open(api, 600_000).await;
    let (of, offset) = (partition(), Offset(offset));
    let offsets = vec![PartitionCommit { of, offset, leader_epoch: None, metadata: String::new() }];
    let request = KafkaCommitRequest { group: "g".to_owned(), by: None, offsets };
    let refused = api.commit_in_transaction(&by_broker(), ("pay".to_owned(), producer), request).await;
    assert_eq!(refused, Ok(Vec::new()));
    producer
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn native_members_wait_for_offsets_that_are_pending_in_a_transaction() {
    let broker = support::start().await;
    let (api, context) = (broker.node.api(), by_broker());
    create_topic(api).await;
    let join_request = || JoinGroupRequest {
        group: "g".to_owned(),
        instance: Some("static".to_owned()),
        wanted: WantedTopics { topics: vec!["t".to_owned()], ..Default::default() },
        session_timeout_ms: Some(600_000),
        ..Default::default()
    };
    let fetch_stable = async |partitions| {
        let request =
            FetchOffsetsRequest { group: "g".to_owned(), partitions, stable: true, ..Default::default() };
        api.fetch_offsets(&context, request).await.unwrap().remove(0).result.map_err(|error| error.code)
    };
    let producer = open_with_offset(api, 3).await;
    assert_eq!(fetch_stable(vec![partition()]).await, Err(ErrorCode::OffsetUndecided), "a new group");
    let joined = api.join_group(&context, join_request()).await.unwrap();
    assert!(joined.assignment.partitions.is_empty(), "{joined:?}");
    let heartbeat = |wait| {
        let member = MemberIdentity { id: joined.member.to_string(), epoch: joined.epoch };
        let (group, released, wanted) = ("g".to_owned(), Vec::new(), WantedTopics::default());
        api.heartbeat(&context, HeartbeatRequest { group, member, released, wanted, wait })
    };
    let waiting = heartbeat(Duration::ZERO).await.unwrap();
    assert_eq!((waiting.epoch, waiting.assignment), (joined.epoch, None));
    let (reply, ended) = tokio::join!(heartbeat(PATIENCE), end(api, producer, TransactionOutcome::Commit));
    ended.unwrap();
    assert_eq!(reply.unwrap().assignment.unwrap().partitions[0].committed, Some(Offset(3)));

    // The successor of a static member waits too, and resumes at the old offset after an abort.
    let producer = open_with_offset(api, 5).await;
    assert_eq!(fetch_stable(Vec::new()).await, Err(ErrorCode::OffsetUndecided), "all partitions");
    let leave =
        LeaveGroupRequest { group: "g".to_owned(), member: joined.member.to_string(), keep_place: true };
    api.leave_group(&context, leave).await.unwrap();
    let successor = JoinGroupRequest { member: Some(api.new_member_id().to_string()), ..join_request() };
    assert_eq!(
        api.join_group(&context, successor.clone()).await.unwrap_err().code,
        ErrorCode::OffsetUndecided
    );
    end(api, producer, TransactionOutcome::Abort).await.unwrap();
    let joined = api.join_group(&context, successor).await.unwrap();
    assert_eq!(joined.assignment.partitions[0].committed, Some(Offset(3)));
}

fn contains(response: &Bytes, part: &[u8]) -> bool {
    response.windows(part.len()).any(|window| window == part)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_broker_lists_a_transaction_and_every_replica_describes_its_producer() {
    let brokers = support::rest::cluster(3).await;
    let api = brokers[0].node.api();
    wait_until(async || api.level_with_transactions().is_some()).await;
    let wait = Some(PATIENCE);
    let topic = CreateTopicRequest {
        name: "t".into(),
        partitions: 1,
        replication_factor: 3,
        wait,
        ..Default::default()
    };
    wait_until(async || api.create_topic(&by_broker(), topic.clone()).await.is_ok()).await;
    let producer = open(api, 600_000).await;
    let mut clients = Vec::new();
    for broker in &brokers {
        clients.push(Client::of(broker).await);
    }
    let describe = [&[0, 2][..], &compact("t"), &[2, 0, 0, 0, 0, 0, 0]].concat();
    let producer_state = [&[2][..], &producer.id.0.to_be_bytes()].concat();
    wait_until(async || {
        let (mut listed, mut described) = (0, 0);
        for (broker, client) in brokers.iter().zip(&mut clients) {
            // Only the leader accepts the batch, and it deduplicates the repetitions.
            write(broker.node.api(), "anna", stamped(producer, 0, true)).await.ok();
            let list = client.ask(LIST_TRANSACTIONS, 0, &[0, 1, 1, 0]).await;
            listed += u32::from(contains(&list, b"pay"));
            described +=
                u32::from(contains(&client.ask(DESCRIBE_PRODUCERS, 0, &describe).await, &producer_state));
        }
        (listed, described) == (1, 3)
    })
    .await;
}
