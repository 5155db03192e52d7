//! Transactional and idempotent producers: who may write under their ids, and which errors Kafka clients receive.

use std::time::Duration;

use api::{
    Acks, AclOperation, Api, ConsumerHeartbeatRequest, CreateTopicRequest, FetchOffsetsRequest,
    HeartbeatRequest, InitTransactionalProducerRequest, JoinGroupRequest, KafkaCommitRequest,
    LeaveGroupRequest, MemberIdentity, PartitionCommit, ProduceItem, ProducePayload, ProduceRequest,
    ProducerIdentity, RequestedSubscription, ResourceKind, TransactionOutcome, TransactionState,
    UnencodedRecord,
};
use bytes::{Buf as _, Bytes};
use wire::error_code::ErrorCode;
use wire::ids::{Offset, PartitionIndex, ProducerId, TopicPartition};
use wire::record::{Compression, set_producer, set_transaction};

use super::{allow_acl, broker_context, cert_principal, context_for, create_user, start};
use crate::support::kafka::{
    INIT_PRODUCER_ID, PRODUCE, RawKafkaClient, SASL_AUTHENTICATE, SASL_HANDSHAKE, batch, encode_string,
    produce_body,
};
use crate::support::{self, TEST_TIMEOUT, TestBroker, poll_until};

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

fn compact_string(text: &str) -> Vec<u8> {
    [&[u8::try_from(text.len() + 1).unwrap()], text.as_bytes()].concat()
}

fn encode_producer(producer: ProducerIdentity) -> Vec<u8> {
    [&producer.id.0.to_be_bytes()[..], &producer.epoch.to_be_bytes()].concat()
}

fn producer_batch(producer: ProducerIdentity, sequence: u32, is_transactional: bool) -> Vec<u8> {
    let mut records = batch(&["value"], Compression::None);
    let stamp = if is_transactional { set_transaction } else { set_producer };
    stamp(&mut records, producer.id, producer.epoch, sequence);
    records
}

async fn create_topic(api: &Api) {
    let wait = Some(TEST_TIMEOUT);
    let request = CreateTopicRequest { name: "t".into(), partitions: 1, wait, ..Default::default() };
    api.topics.create_topic(&broker_context(), request).await.unwrap();
}

/// Starts a secured broker on which `anna` and `eve` may write to `t`, and each may use one transactional id.
async fn start_with_users() -> TestBroker {
    let broker = start().await;
    let api = broker.node.api();
    create_topic(api).await;
    for (name, id) in [("anna", "pay"), ("eve", "own")] {
        create_user(api, name, "secret").await;
        let topic = allow_acl(name, AclOperation::Write, ResourceKind::Topic, "t");
        let acls = vec![topic, allow_acl(name, AclOperation::Write, ResourceKind::TransactionalId, id)];
        api.access.alter_acls(&broker_context(), acls, true).await.unwrap();
    }
    broker
}

pub(super) async fn log_in(broker: &TestBroker, name: &str) -> RawKafkaClient {
    let mut client = RawKafkaClient::connect(broker).await;
    client.call(SASL_HANDSHAKE, 1, &encode_string("PLAIN")).await;
    let token = format!("\0{name}\0secret");
    let body = [&u32::try_from(token.len()).unwrap().to_be_bytes()[..], token.as_bytes()].concat();
    assert_eq!(client.call(SASL_AUTHENTICATE, 0, &body).await.get_i16(), 0);
    client
}

/// Initializes the producer of `pay` and opens a transaction on `t`.
async fn begin_transaction(api: &Api, timeout_ms: u32) -> ProducerIdentity {
    let request =
        InitTransactionalProducerRequest { id: "pay".to_owned(), current_producer: None, timeout_ms };
    let producer = api
        .transactions
        .init_transactional_producer(&context_for(cert_principal("anna")), request)
        .await
        .unwrap();
    add_partition(api, producer).await;
    producer
}

async fn add_partition(api: &Api, producer: ProducerIdentity) {
    let joined = api
        .transactions
        .add_partitions_to_transaction(&broker_context(), ("pay".to_owned(), producer), vec![partition()])
        .await;
    assert_eq!(joined, Ok(Vec::new()));
}

async fn end_transaction(
    api: &Api,
    producer: ProducerIdentity,
    outcome: TransactionOutcome,
) -> Result<ProducerIdentity, ErrorCode> {
    let result = api
        .transactions
        .end_transaction(&broker_context(), ("pay".to_owned(), producer), outcome, true)
        .await;
    result.map_err(|error| error.code)
}

/// Sends a Kafka Produce request that names a transactional id. Returns the error code and the offset.
async fn produce_as(client: &mut RawKafkaClient, id: &str, records: &[u8]) -> (i16, i64) {
    let body = [&encode_string(id)[..], &produce_body("t", 0, -1, records)[2..]].concat();
    let mut response = client.call(PRODUCE, 3, &body).await;
    response.advance(4 + 3 + 4 + 4);
    (response.get_i16(), response.get_i64())
}

/// Writes batches the way the gRPC frontend does. Returns whether they were duplicates.
async fn write(api: &Api, name: &str, batches: Vec<u8>) -> Result<bool, ErrorCode> {
    let payload = ProducePayload::Batches(batches.into());
    let items = vec![ProduceItem { topic: "t".to_owned(), partition: Some(PartitionIndex(0)), payload }];
    let request = ProduceRequest { acks: Acks::All, items, idempotency_key: None };
    let outcome =
        api.produce.produce(&context_for(cert_principal(name)), request).await.unwrap().pop().unwrap();
    outcome.result.map(|receipt| receipt.duplicate).map_err(|error| error.code)
}

/// Sends `TxnOffsetCommit` for `t/0` and the group `g`. Returns the error code.
async fn commit_offset(
    client: &mut RawKafkaClient,
    id: &str,
    producer: ProducerIdentity,
    member: (i32, &str),
) -> i16 {
    let head = [
        &[0][..],
        &compact_string(id),
        &compact_string("g"),
        &encode_producer(producer),
        &member.0.to_be_bytes(),
    ]
    .concat();
    let offset = [&[0; 4][..], &3_i64.to_be_bytes(), &[0xff; 4], &[0, 0]].concat();
    let body = [&head[..], &compact_string(member.1), &[0, 2], &compact_string("t"), &[2], &offset, &[0, 0]]
        .concat();
    let mut response = client.call(TXN_OFFSET_COMMIT, 3, &body).await;
    response.advance(1 + 4 + 1 + 2 + 1 + 4);
    response.get_i16()
}

async fn wait_until(condition: impl AsyncFnMut() -> bool) {
    poll_until(condition, |&holds| holds).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writing_into_a_transaction_requires_permission_on_its_id() {
    let broker = start_with_users().await;
    let api = broker.node.api();
    let (mut anna, mut eve) = (log_in(&broker, "anna").await, log_in(&broker, "eve").await);
    let producer = begin_transaction(api, 600_000).await;
    assert_eq!(produce_as(&mut anna, "pay", &producer_batch(producer, 0, true)).await, (0, 0));

    let next = producer_batch(producer, 1, true);
    assert_eq!(eve.produce("t", 0, -1, &next).await.0, 53, "no transactional id");
    assert_eq!(produce_as(&mut eve, "pay", &next).await.0, 53);
    assert_eq!(produce_as(&mut eve, "own", &next).await.0, 53, "an id that does not own the producer");
    assert_eq!(write(api, "eve", next.clone()).await, Err(ErrorCode::Denied));
    assert_eq!(produce_as(&mut anna, "pay", &next).await, (0, 1));
    assert_eq!(write(api, "anna", producer_batch(producer, 2, true)).await, Ok(false));

    // Between two transactions, the partition accepts a batch without the transactional flag.
    let producer = end_transaction(api, producer, TransactionOutcome::Commit).await.unwrap();
    let unflagged = producer_batch(producer, 0, false);
    assert_eq!(eve.produce("t", 0, -1, &unflagged).await.0, 53);
    let after_plain_batch = [batch(&["plain"], Compression::None), unflagged].concat();
    assert_eq!(write(api, "eve", after_plain_batch).await, Err(ErrorCode::Denied));
    add_partition(api, producer).await;
    assert_eq!(write(api, "anna", producer_batch(producer, 0, true)).await, Ok(false));

    let revoked = vec![allow_acl("anna", AclOperation::Write, ResourceKind::TransactionalId, "pay")];
    api.access.alter_acls(&broker_context(), revoked, false).await.unwrap();
    assert_eq!(produce_as(&mut anna, "pay", &producer_batch(producer, 1, true)).await.0, 53);
    assert_eq!(write(api, "anna", producer_batch(producer, 1, true)).await, Err(ErrorCode::Denied));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn producer_ids_without_a_transactional_id_belong_to_their_user() {
    let broker = start_with_users().await;
    let api = broker.node.api();
    let producer = ProducerIdentity {
        id: api.records.init_producer(&context_for(cert_principal("anna"))).await.unwrap(),
        epoch: 0,
    };
    assert_eq!(write(api, "eve", producer_batch(producer, 0, false)).await, Err(ErrorCode::Denied));
    let stamp =
        wire::record::ProducerStamp { id: producer.id, epoch: 0, first_sequence: 5, last_sequence: 5 };
    let adopted = api.records.adopt_producer(&context_for(cert_principal("eve")), partition(), stamp).await;
    assert!(adopted.is_err_and(|error| api::is_producer_denial(&error)));
    assert_eq!(write(api, "anna", producer_batch(producer, 0, false)).await, Ok(false));
    assert_eq!(write(api, "anna", producer_batch(producer, 0, false)).await, Ok(true));
    let unissued = ProducerIdentity { id: ProducerId(producer.id.0 + 1_000_000), epoch: 0 };
    assert_eq!(write(api, "anna", producer_batch(unissued, 0, false)).await, Err(ErrorCode::UnknownProducer));

    // A producer whose transactional id was evicted is in the same state.
    let mut anna = log_in(&broker, "anna").await;
    assert_eq!(produce_as(&mut anna, "pay", &producer_batch(producer, 1, true)).await.0, 49);

    // The producer id of an atomic request is the broker's, whatever the ACLs allow.
    let all_ids = vec![allow_acl("eve", AclOperation::Write, ResourceKind::TransactionalId, "*")];
    api.access.alter_acls(&broker_context(), all_ids, true).await.unwrap();
    let record = UnencodedRecord { value: Some("atomic".into()), ..UnencodedRecord::default() };
    let payload = ProducePayload::Records(vec![record]);
    let items = vec![ProduceItem { topic: "t".to_owned(), partition: None, payload }];
    let request = ProduceRequest { acks: Acks::All, items, idempotency_key: None };
    api.produce.produce_atomically(&context_for(cert_principal("anna")), request, None).await.unwrap();
    let producers = api.records.describe_producers(&broker_context(), &partition()).unwrap();
    let internal =
        ProducerIdentity { id: producers.iter().find(|entry| entry.id != producer.id).unwrap().id, epoch: 1 };
    assert_eq!(write(api, "eve", producer_batch(internal, 0, false)).await, Err(ErrorCode::Denied));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn denials_name_the_kind_of_resource_and_hidden_topics_stay_hidden() {
    let broker = start_with_users().await;
    let api = broker.node.api();
    let producer = begin_transaction(api, 600_000).await;
    let (mut anna, mut eve) = (log_in(&broker, "anna").await, log_in(&broker, "eve").await);
    for (key, version, body, expected) in [
        (FIND_COORDINATOR, 1, [encode_string("pay"), vec![1]].concat(), 53),
        (FIND_COORDINATOR, 1, [encode_string("pay"), vec![0]].concat(), 30),
        (INIT_PRODUCER_ID, 1, [&encode_string("pay")[..], &ONE].concat(), 53),
        (END_TXN, 1, [encode_string("pay"), encode_producer(producer), vec![1]].concat(), 53),
    ] {
        assert_eq!(eve.call(key, version, &body).await[4..6], [0, expected], "request {key}");
    }
    assert_eq!(commit_offset(&mut eve, "pay", producer, (-1, "")).await, 53);
    assert_eq!(commit_offset(&mut anna, "pay", producer, (-1, "")).await, 30);
    let acls = vec![
        allow_acl("anna", AclOperation::Read, ResourceKind::Group, "g"),
        allow_acl("carol", AclOperation::Describe, ResourceKind::TransactionalId, "pay"),
    ];
    api.access.alter_acls(&broker_context(), acls, true).await.unwrap();
    assert_eq!(commit_offset(&mut anna, "pay", producer, (-1, "")).await, 29);
    for (ids, expected) in [(["pay", "own"], 53), (["own", "pay"], 105)] {
        let body = [vec![0, 3], compact_string(ids[0]), compact_string(ids[1]), vec![0]].concat();
        assert_eq!(eve.call(DESCRIBE_TRANSACTIONS, 0, &body).await[6..8], [0, expected]);
    }

    let partitions = |name| {
        api.transactions
            .describe_transactions(&context_for(cert_principal(name)), api::TransactionSelection::All)
            .unwrap()
            .remove(0)
            .partitions
    };
    assert_eq!((partitions("anna"), partitions("carol")), (vec![partition()], Vec::new()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn producer_continues_after_timeout_but_not_after_forced_abort() {
    let broker = support::start().await;
    let api = broker.node.api();
    create_topic(api).await;
    let expired = begin_transaction(api, 1).await;
    let state = || {
        api.transactions
            .describe_transactions(&broker_context(), api::TransactionSelection::All)
            .unwrap()
            .remove(0)
            .state
    };
    wait_until(async || state().state == TransactionState::Idle).await;
    assert_eq!(write(api, "anna", producer_batch(expired, 0, true)).await, Err(ErrorCode::ProducerFenced));
    assert_eq!(
        end_transaction(api, expired, TransactionOutcome::Commit).await,
        Err(ErrorCode::ProducerFenced)
    );
    let resumed = end_transaction(api, expired, TransactionOutcome::Abort).await.unwrap();
    assert_eq!(resumed, ProducerIdentity { epoch: expired.epoch + 1, ..expired });

    // Older clients recover through InitProducerId, which here also sets a timeout that the test cannot reach.
    let request = InitTransactionalProducerRequest {
        id: "pay".to_owned(),
        current_producer: Some(expired),
        timeout_ms: 600_000,
    };
    assert_eq!(api.transactions.init_transactional_producer(&broker_context(), request).await, Ok(resumed));
    add_partition(api, resumed).await;
    assert_eq!(write(api, "anna", producer_batch(resumed, 0, true)).await, Ok(false));
    let producer = end_transaction(api, resumed, TransactionOutcome::Commit).await.unwrap();

    add_partition(api, producer).await;
    api.transactions.abort_transaction(&broker_context(), "pay".to_owned()).await.unwrap();
    assert_eq!(
        end_transaction(api, producer, TransactionOutcome::Abort).await,
        Err(ErrorCode::ProducerFenced)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactional_commit_with_stale_member_epoch_is_abortable() {
    let broker = support::start().await;
    let api = broker.node.api();
    create_topic(api).await;
    let producer = begin_transaction(api, 600_000).await;
    let (group, topics) = ("g".to_owned(), Some(vec!["t".to_owned()]));
    let request = ConsumerHeartbeatRequest { group, member: "m".to_owned(), topics, ..Default::default() };
    let epoch = api.groups.consumer_group_heartbeat(&broker_context(), request).await.unwrap().epoch;
    let mut client = RawKafkaClient::connect(&broker).await;
    for (sent, expected) in [(epoch - 1, 22), (epoch + 1, 22), (epoch, 0)] {
        assert_eq!(commit_offset(&mut client, "pay", producer, (sent, "m")).await, expected, "epoch {sent}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactional_commit_is_accepted_between_join_and_sync() {
    let broker = support::start().await;
    let api = broker.node.api();
    create_topic(api).await;
    let producer = begin_transaction(api, 600_000).await;
    let mut client = RawKafkaClient::connect(&broker).await;
    let (session, protocols) =
        (600_000_i32.to_be_bytes(), [&ONE[..], &encode_string("range"), &[0; 4]].concat());
    let body =
        [&encode_string("g")[..], &session, &encode_string(""), &encode_string("consumer"), &protocols]
            .concat();
    let mut joined = client.call(JOIN_GROUP, 0, &body).await;
    let (error, generation) = (joined.get_i16(), joined.get_i32());
    assert_eq!(error, 0);
    joined.advance(encode_string("range").len());
    let length = usize::from(joined.get_u16());
    let leader = std::str::from_utf8(&joined[..length]).unwrap();
    assert_eq!(commit_offset(&mut client, "pay", producer, (generation + 1, leader)).await, 22);
    assert_eq!(commit_offset(&mut client, "pay", producer, (generation, leader)).await, 0);
}

/// Opens a transaction with a pending offset of `t/0` for the group `g`.
async fn begin_with_offset(api: &Api, offset: u64) -> ProducerIdentity {
    let producer = begin_transaction(api, 600_000).await;
    let (topic_partition, offset) = (partition(), Offset(offset));
    let offsets =
        vec![PartitionCommit { topic_partition, offset, leader_epoch: None, metadata: String::new() }];
    let request = KafkaCommitRequest { group: "g".to_owned(), offsets, ..Default::default() };
    let rejected = api
        .transactions
        .commit_in_transaction(&broker_context(), ("pay".to_owned(), producer), request)
        .await;
    assert_eq!(rejected, Ok(Vec::new()));
    producer
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn native_members_wait_for_offsets_that_are_pending_in_a_transaction() {
    let broker = support::start().await;
    let (api, context) = (broker.node.api(), broker_context());
    create_topic(api).await;
    let join_request = || JoinGroupRequest {
        group: "g".to_owned(),
        instance: Some("static".to_owned()),
        subscription: RequestedSubscription { topics: vec!["t".to_owned()], ..Default::default() },
        session_timeout_ms: Some(600_000),
        ..Default::default()
    };
    let fetch_stable = async |partitions| {
        let request = FetchOffsetsRequest {
            group: "g".to_owned(),
            partitions,
            require_stable: true,
            ..Default::default()
        };
        api.groups
            .fetch_offsets(&context, request)
            .await
            .unwrap()
            .remove(0)
            .result
            .map_err(|error| error.code)
    };
    let producer = begin_with_offset(api, 3).await;
    assert_eq!(fetch_stable(vec![partition()]).await, Err(ErrorCode::OffsetUndecided), "a new group");
    let joined = api.groups.join_group(&context, join_request()).await.unwrap();
    assert!(joined.assignment.partitions.is_empty(), "{joined:?}");
    let heartbeat = |wait| {
        let member = MemberIdentity { id: joined.member.to_string(), epoch: joined.epoch };
        let (group, released, subscription) = ("g".to_owned(), Vec::new(), RequestedSubscription::default());
        api.groups.heartbeat(&context, HeartbeatRequest { group, member, released, subscription, wait })
    };
    let waiting = heartbeat(Duration::ZERO).await.unwrap();
    assert_eq!((waiting.epoch, waiting.assignment), (joined.epoch, None));
    let (reply, result) =
        tokio::join!(heartbeat(TEST_TIMEOUT), end_transaction(api, producer, TransactionOutcome::Commit));
    result.unwrap();
    assert_eq!(reply.unwrap().assignment.unwrap().partitions[0].committed, Some(Offset(3)));

    // The successor of a static member waits too, and resumes at the old offset after an abort.
    let producer = begin_with_offset(api, 5).await;
    assert_eq!(fetch_stable(Vec::new()).await, Err(ErrorCode::OffsetUndecided), "all partitions");
    let leave =
        LeaveGroupRequest { group: "g".to_owned(), member: joined.member.to_string(), keep_assignment: true };
    api.groups.leave_group(&context, leave).await.unwrap();
    let successor =
        JoinGroupRequest { member: Some(api.groups.new_member_id().to_string()), ..join_request() };
    assert_eq!(
        api.groups.join_group(&context, successor.clone()).await.unwrap_err().code,
        ErrorCode::OffsetUndecided
    );
    end_transaction(api, producer, TransactionOutcome::Abort).await.unwrap();
    let joined = api.groups.join_group(&context, successor).await.unwrap();
    assert_eq!(joined.assignment.partitions[0].committed, Some(Offset(3)));
}

fn contains(response: &Bytes, part: &[u8]) -> bool {
    response.windows(part.len()).any(|window| window == part)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_broker_lists_a_transaction_and_every_replica_describes_its_producer() {
    let brokers = support::rest::cluster(3).await;
    let api = brokers[0].node.api();
    wait_until(async || api.transactions.level_with_transactions().is_some()).await;
    let wait = Some(TEST_TIMEOUT);
    let topic = CreateTopicRequest {
        name: "t".into(),
        partitions: 1,
        replication_factor: 3,
        wait,
        ..Default::default()
    };
    wait_until(async || api.topics.create_topic(&broker_context(), topic.clone()).await.is_ok()).await;
    let producer = begin_transaction(api, 600_000).await;
    let mut clients = Vec::new();
    for broker in &brokers {
        clients.push(RawKafkaClient::connect(broker).await);
    }
    let describe = [&[0, 2][..], &compact_string("t"), &[2, 0, 0, 0, 0, 0, 0]].concat();
    let producer_state = [&[2][..], &producer.id.0.to_be_bytes()].concat();
    wait_until(async || {
        let (mut listed, mut described) = (0, 0);
        for (broker, client) in brokers.iter().zip(&mut clients) {
            // Only the leader accepts the batch, and it deduplicates the repetitions.
            write(broker.node.api(), "anna", producer_batch(producer, 0, true)).await.ok();
            let list = client.call(LIST_TRANSACTIONS, 0, &[0, 1, 1, 0]).await;
            listed += u32::from(contains(&list, b"pay"));
            described +=
                u32::from(contains(&client.call(DESCRIBE_PRODUCERS, 0, &describe).await, &producer_state));
        }
        (listed, described) == (1, 3)
    })
    .await;
}
