//! Tests Kafka share groups, and how they work together with the other interfaces of a queue.

use std::time::Duration;

use api::{ShareHeartbeatRequest, TransactionOutcome};
use bytes::Buf as _;
use engine::metadata::group_config::{SHARE_DELIVERY_LIMIT, SHARE_MAX_RECORD_LOCKS};
use serde_json::{Value, json};
use tokio::time::timeout;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, PartitionIndex, TopicPartition};

use super::share_consumer::{
    ACCEPT, Acknowledgement, Delivery, REJECT, RELEASE, RENEW, ShareConsumer, put_string,
};
use crate::support::rest::{get, http, send};
use crate::support::transaction::open_keyed_transaction;
use crate::support::{TEST_TIMEOUT, TestBroker, config, context, poll_until, start, start_on};

const INVALID_REQUEST: i16 = 42;
const NON_EMPTY_GROUP: i16 = 68;
const GROUP_ID_NOT_FOUND: i16 = 69;
const INVALID_RECORD_STATE: i16 = 121;
const SHARE_SESSION_NOT_FOUND: i16 = 122;
const INVALID_SHARE_SESSION_EPOCH: i16 = 123;
const SHARE_SESSION_LIMIT_REACHED: i16 = 133;

async fn start_with_topic() -> TestBroker {
    let broker = start().await;
    broker.topic("t", 1).await;
    broker
}

async fn post(broker: &TestBroker, path: &str, body: Value) -> Value {
    let (status, response) = send(http(broker), &format!("POST /api/v1/{path}"), body).await;
    assert!(status == 200 || status == 201, "{path}: {status} {response}");
    response
}

/// Writes one batch to topic `t`. The key of each record is the first character of its value.
async fn produce(broker: &TestBroker, values: &[&str]) {
    let messages: Vec<Value> =
        values.iter().map(|value| json!({"value": value, "key": value[..1]})).collect();
    post(broker, "messages/batch", json!({"topic": "t", "messages": messages})).await;
}

/// Polls the REST description of queue `g` until it satisfies `condition`.
async fn wait_for_queue(broker: &TestBroker, condition: impl Fn(&Value) -> bool) -> Value {
    poll_until(async || get(http(broker), "/api/v1/queues/g").await.1, condition).await
}

async fn cli(broker: &TestBroker, line: &str) -> String {
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_altair"));
    command.args(["cli", "--addr", &broker.node.addresses().grpc.to_string()]).args(line.split(' '));
    command.env_remove("ALTAIR_OUTPUT");
    let output = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Sets a config of group `g` with `IncrementalAlterConfigs`, and returns the error code.
async fn set_config(consumer: &mut ShareConsumer, name: &str, value: &str) -> i16 {
    let mut body = vec![0, 2, 32, 2, b'g', 2];
    put_string(&mut body, name);
    body.push(0);
    put_string(&mut body, value);
    body.extend([0, 0, 0, 0]);
    consumer.client.call(44, 1, &body).await.slice(6..).get_i16()
}

/// Deletes group `g` with `DeleteGroups`, and returns the error code.
async fn delete_group(consumer: &mut ShareConsumer) -> i16 {
    consumer.client.call(42, 2, &[0, 2, 2, b'g', 0]).await.slice(8..).get_i16()
}

fn deliveries(expected: &[(i64, &str, i16)]) -> Vec<Delivery> {
    expected.iter().map(|(offset, value, count)| (*offset, (*value).to_owned(), *count)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_member_creates_a_queue_with_the_defaults_of_kafka() {
    let broker = start_with_topic().await;
    produce(&broker, &["before"]).await;
    let mut consumer = ShareConsumer::join(&broker, "g", "anna").await;
    produce(&broker, &["a", "b", "c"]).await;
    assert_eq!(consumer.poll().await, deliveries(&[(1, "a", 1), (2, "b", 1), (3, "c", 1)]));
    let mut fetched = consumer.fetch(10_000, &[(1, 3, &[ACCEPT, RELEASE, REJECT])]).await;
    for count in 2..=5 {
        assert_eq!((fetched.acknowledge_error, fetched.records), (0, deliveries(&[(2, "b", count)])));
        fetched = consumer.fetch(if count < 5 { 10_000 } else { 0 }, &[(2, 2, &[RELEASE])]).await;
    }
    assert_eq!(fetched.records, []);
    let queue = wait_for_queue(&broker, |queue| queue["lag_records"] == 0).await;
    assert_eq!(
        (&queue["members"][0]["member_id"], &queue["settings"]["discard"]),
        (&json!("anna"), &json!(true))
    );
    let (_, metrics) = broker.get("/metrics").await;
    for line in ["altair_queue_discarded_total{group=\"g\"} 2\n", "altair_queue_members{group=\"g\"} 1\n"] {
        assert!(metrics.contains(line), "{line}");
    }
    let described: Value = serde_json::from_str(&cli(&broker, "group describe g -o json").await).unwrap();
    assert_eq!(described["members"][0]["member_id"], "anna", "{described}");
    assert_eq!(
        (&described["settings"]["discard"], &described["settings"]["dead_letter_topic"]),
        (&json!(true), &json!(""))
    );
    for command in ["group list -o ndjson", "group lag -o ndjson"] {
        let listed: Value = serde_json::from_str(&cli(&broker, command).await).unwrap();
        assert_eq!(listed["member_count"], 1, "{command}: {listed}");
    }

    assert_eq!(delete_group(&mut consumer).await, NON_EMPTY_GROUP);
    assert_eq!(consumer.heartbeat(-1, None).await, 0);
    assert_eq!(delete_group(&mut consumer).await, 0);
    assert_eq!(get(http(&broker), "/api/v1/queues/g").await.0, 404);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_acknowledgements_and_epochs_change_nothing() {
    let broker = start_with_topic().await;
    let mut consumer = ShareConsumer::join(&broker, "g", "anna").await;
    assert_eq!(
        consumer.fetch(0, &[(0, 0, &[ACCEPT])]).await.error,
        INVALID_REQUEST,
        "acknowledges at epoch 0"
    );
    assert_eq!(consumer.fetch(0, &[]).await.error, SHARE_SESSION_NOT_FOUND);
    consumer.epoch = 0;
    produce(&broker, &["a", "b", "c"]).await;
    assert_eq!(consumer.poll().await.len(), 3);
    let cases: [(&[Acknowledgement<'_>], i16); 10] = [
        (&[(0, 1, &[ACCEPT]), (1, 2, &[ACCEPT])], INVALID_REQUEST),
        (&[(2, 2, &[ACCEPT]), (0, 0, &[ACCEPT])], INVALID_REQUEST),
        (&[(2, 0, &[ACCEPT])], INVALID_REQUEST),
        (&[(i64::MIN, i64::MAX, &[ACCEPT])], INVALID_REQUEST),
        (&[(0, 2, &[])], INVALID_REQUEST),
        (&[(0, 2, &[ACCEPT, ACCEPT])], INVALID_REQUEST),
        (&[(0, 2, &[9])], INVALID_REQUEST),
        (&[(0, i64::MAX, &[ACCEPT])], INVALID_RECORD_STATE),
        (&[(0, 3, &[REJECT])], INVALID_RECORD_STATE),
        (&[(0, 0, &[ACCEPT]), (7, 7, &[ACCEPT])], INVALID_RECORD_STATE),
    ];
    for (acknowledgements, error) in cases {
        assert_eq!(consumer.acknowledge(acknowledgements).await, error, "{acknowledgements:?}");
        assert_eq!(
            consumer.fetch(0, acknowledgements).await.acknowledge_error,
            error,
            "{acknowledgements:?}"
        );
    }
    let next_epoch = consumer.epoch;
    for epoch in [0, next_epoch - 1, next_epoch + 1, -2] {
        consumer.epoch = epoch;
        assert_eq!(consumer.acknowledge(&[(0, 2, &[ACCEPT])]).await, INVALID_SHARE_SESSION_EPOCH, "{epoch}");
    }
    consumer.epoch = next_epoch;
    let mut other = ShareConsumer::join(&broker, "g", "ben").await;
    assert_eq!(other.fetch(0, &[]).await.records, []);
    assert_eq!(other.acknowledge(&[(0, 2, &[ACCEPT])]).await, INVALID_RECORD_STATE, "held by another member");
    other.partition = -1;
    assert_eq!(other.fetch(0, &[]).await.partition_error, 3);
    assert_eq!(wait_for_queue(&broker, |_| true).await["leased_records"], 3);
    assert_eq!(consumer.acknowledge(&[(0, 2, &[ACCEPT])]).await, 0);
    assert_eq!(consumer.acknowledge(&[(0, 2, &[ACCEPT])]).await, INVALID_RECORD_STATE, "already accepted");
    assert_eq!(wait_for_queue(&broker, |_| true).await["lag_records"], 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn configs_and_invalid_heartbeats_create_no_queue() {
    let broker = start_with_topic().await;
    let mut consumer = ShareConsumer::connect(&broker, "g", "anna").await;
    for (epoch, topic, error) in [(0, None, INVALID_REQUEST), (-2, Some("t"), INVALID_REQUEST), (3, None, 25)]
    {
        assert_eq!(consumer.heartbeat(epoch, topic).await, error, "{epoch} {topic:?}");
    }
    for (name, value, error) in [
        ("share.auto.offset.reset", "by_duration:PT1H", 40),
        ("share.record.lock.duration.ms", "1", 40),
        ("share.delivery.count.limit", "-1", 40),
        ("errors.deadletterqueue.topic.name", "missing", 40),
        ("no.such.config", "1", 40),
        ("share.auto.offset.rest", "earliest", 40),
        ("errors.deadletterqueue.topic.nam", "t", 40),
        ("share.delivery.count.limit", "0", 40),
        ("share.isolation.level", "banana", 40),
        ("share.isolation.level", "read_uncommitted", 40),
        ("share.heartbeat.interval.ms", "45000", 40),
        ("share.auto.offset.reset", "EARLIEST", 0),
        ("share.isolation.level", "read_committed", 0),
    ] {
        assert_eq!(set_config(&mut consumer, name, value).await, error, "{name}");
    }
    assert_eq!(get(http(&broker), "/api/v1/queues/g").await.0, 404);
    cli(&broker, "group create g --topic t --mode stream").await;
    assert_eq!(set_config(&mut consumer, "share.delivery.count.limit", "3").await, 0);
    assert_eq!(consumer.heartbeat(0, Some("t")).await, GROUP_ID_NOT_FOUND, "the name of a consumer group");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_record_that_crashes_its_consumer_is_dead_lettered() {
    let broker = start_with_topic().await;
    broker.topic("dlq", 1).await;
    produce(&broker, &["a", "b", "poison", "c"]).await;
    let mut admin = ShareConsumer::connect(&broker, "g", "admin").await;
    for (name, value) in [
        ("share.auto.offset.reset", "earliest"),
        ("share.delivery.count.limit", "3"),
        ("share.record.lock.duration.ms", "3600000"),
        ("errors.deadletterqueue.topic.name", "dlq"),
    ] {
        assert_eq!(set_config(&mut admin, name, value).await, 0, "{name}");
    }
    let mut accepted = Vec::new();
    while accepted.len() < 3 {
        // Dropping the consumer closes its connection.
        let mut consumer = ShareConsumer::join(&broker, "g", "anna").await;
        let records = consumer.poll().await;
        if records.iter().all(|(_, value, _)| value != "poison") {
            assert_eq!(
                consumer.acknowledge(&[(records[0].0, records[records.len() - 1].0, &[ACCEPT])]).await,
                0
            );
            accepted.extend(records);
        }
        drop(consumer);
        wait_for_queue(&broker, |queue| queue["leased_records"] == 0).await;
    }
    assert_eq!(accepted, deliveries(&[(0, "a", 3), (1, "b", 3), (3, "c", 3)]));
    wait_for_queue(&broker, |queue| queue["lag_records"] == 0).await;
    let (_, dead) = get(http(&broker), "/api/v1/dlq/dlq").await;
    let dead = dead["letters"].as_array().unwrap();
    assert_eq!((dead.len(), &dead[0]["value"], &dead[0]["attempts"]), (1, &json!("poison"), &json!(3)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reopened_session_outlives_its_first_connection_and_closing_releases_records() {
    let broker = start_with_topic().await;
    let mut admin = ShareConsumer::connect(&broker, "g", "admin").await;
    assert_eq!(set_config(&mut admin, "share.record.lock.duration.ms", "3600000").await, 0);
    let mut old = ShareConsumer::join(&broker, "g", "anna").await;
    produce(&broker, &["a", "b"]).await;
    assert_eq!(old.poll().await.len(), 2);
    let mut new = ShareConsumer::join(&broker, "g", "anna").await;
    assert_eq!(new.fetch(0, &[]).await.records, []);
    old.client.send(&[0; 8]).await;
    assert_eq!(old.client.receive().await, None);
    assert_eq!(new.acknowledge(&[(0, 0, &[ACCEPT])]).await, 0);
    new.epoch = -1;
    assert_eq!(new.acknowledge(&[]).await, 0);
    assert_eq!(new.poll().await, deliveries(&[(1, "b", 2)]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lease_expires_unless_it_is_renewed() {
    let broker = start_with_topic().await;
    post(&broker, "queues", json!({"name": "g", "topics": ["t"], "lease": "3s"})).await;
    produce(&broker, &["renewed", "expired"]).await;
    let mut slow = ShareConsumer::join(&broker, "g", "anna").await;
    let mut other = ShareConsumer::join(&broker, "g", "ben").await;
    assert_eq!(slow.poll().await.len(), 2);
    // A renewal uses the current lease duration.
    assert_eq!(set_config(&mut slow, "share.record.lock.duration.ms", "3600000").await, 0);
    assert_eq!(slow.fetch(0, &[(0, 0, &[RENEW])]).await.acknowledge_error, 0);
    assert_eq!(other.poll().await, deliveries(&[(1, "expired", 2)]));
    assert_eq!(slow.acknowledge(&[(1, 1, &[ACCEPT])]).await, INVALID_RECORD_STATE);
    assert_eq!(slow.acknowledge(&[(0, 0, &[ACCEPT])]).await, 0);
    assert_eq!(other.acknowledge(&[(1, 1, &[REJECT])]).await, INVALID_REQUEST, "the queue does not discard");
    assert_eq!(wait_for_queue(&broker, |_| true).await["lag_records"], 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keyed_queue_keeps_its_order_across_kafka_and_rest_workers() {
    let broker = start_with_topic().await;
    cli(&broker, "group create g --topic t --mode keyed-queue --max-attempts 2 --discard").await;
    produce(&broker, &["a1", "a2", "b1", "a3"]).await;
    let mut consumer = ShareConsumer::join(&broker, "g", "anna").await;
    assert_eq!(consumer.poll().await, deliveries(&[(0, "a1", 1), (2, "b1", 1)]));
    assert_eq!(
        post(&broker, "queues/g/receive", json!({"max": 9, "wait": "0s"})).await["messages"],
        json!([])
    );
    assert_eq!(consumer.acknowledge(&[(0, 0, &[ACCEPT]), (2, 2, &[ACCEPT])]).await, 0);
    let received = post(&broker, "queues/g/receive", json!({"max": 9, "wait": "20s"})).await;
    let received = received["messages"].as_array().unwrap();
    assert_eq!((received.len(), &received[0]["value"]), (1, &json!("a2")));
    assert_eq!(consumer.fetch(0, &[]).await.records, []);
    cli(&broker, &format!("queue reject g {} --reason no", received[0]["lease"].as_str().unwrap())).await;
    assert_eq!(consumer.poll().await, deliveries(&[(3, "a3", 1)]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn discard_and_a_dead_letter_topic_replace_each_other() {
    let broker = start_with_topic().await;
    broker.topic("dlq", 1).await;
    post(&broker, "queues", json!({"name": "g", "topics": ["t"], "max_attempts": 2, "discard": true})).await;
    for (change, expected) in [
        (json!({"discard": false}), None),
        (json!({"discard": true, "dead_letters": "dlq"}), None),
        (json!({"lease": "5s"}), Some(json!([true, null]))),
        (json!({"dead_letters": "dlq"}), Some(json!([false, "dlq"]))),
        (json!({"discard": true}), Some(json!([true, null]))),
    ] {
        let (status, queue) = send(http(&broker), "PATCH /api/v1/queues/g", change.clone()).await;
        let settings = json!([queue["settings"]["discard"], queue["settings"]["dead_letter_topic"]]);
        assert_eq!((status == 200).then_some(settings), expected, "{change}: {queue}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compacted_and_aborted_records_are_never_acquired() {
    let broker = start().await;
    cli(&broker, "topic create t --partitions 1 --rf 1 --config cleanup_policy=compact").await;
    produce(&broker, &["a1", "b1", "a2"]).await;
    cli(&broker, "topic compact t").await;
    let compacted = async {
        while get(http(&broker), "/api/v1/topics/t/messages?from=earliest").await.1["messages"][0]["value"]
            != "b1"
        {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TEST_TIMEOUT, compacted).await.expect("timed out waiting for compaction");
    let api = broker.node.api();
    for (id, outcome) in [("aborted", TransactionOutcome::Abort), ("committed", TransactionOutcome::Commit)] {
        let producer = open_keyed_transaction(api, &context(), id, "t", Some(id)).await;
        api.transactions
            .end_transaction(&context(), (id.to_owned(), producer), outcome, false)
            .await
            .unwrap();
    }
    post(&broker, "queues", json!({"name": "g", "topics": ["t"]})).await;
    let (mut consumer, mut values) = (ShareConsumer::join(&broker, "g", "anna").await, Vec::new());
    while values.len() < 3 {
        for (offset, value, _) in consumer.poll().await {
            assert_eq!(consumer.acknowledge(&[(offset, offset, &[ACCEPT])]).await, 0);
            values.push(value);
        }
    }
    assert_eq!(values, ["b1", "a2", "committed"]);
    assert_eq!(consumer.fetch(0, &[]).await.records, []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_fetch_neither_takes_nor_blocks_the_records_of_another_partition() {
    let broker = start().await;
    broker.topic("t", 2).await;
    let mut idle = ShareConsumer::join(&broker, "g", "anna").await;
    let mut busy = ShareConsumer::join(&broker, "g", "ben").await;
    busy.partition = 1;
    let consume = async {
        let records = crate::support::kafka::batch(&["a"], wire::record::Compression::Lz4);
        assert_eq!(busy.client.produce("t", 1, -1, &records).await.0, 0);
        busy.poll().await
    };
    tokio::select! {
        biased;
        fetched = idle.fetch(60_000, &[]) => panic!("partition 0 has no records: {fetched:?}"),
        records = consume => assert_eq!(records, deliveries(&[(0, "a", 1)])),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fetch_returns_records_that_take_longer_to_load_than_its_wait_time() {
    let broker = start_with_topic().await;
    let mut consumer = ShareConsumer::join(&broker, "g", "anna").await;
    produce(&broker, &["a"; 1_000]).await;
    // Released records are no longer cached, so delivering them decodes their whole batch again.
    assert_eq!(consumer.poll().await.len(), 100);
    assert_eq!(consumer.acknowledge(&[(0, 99, &[RELEASE])]).await, 0);
    let polling = async { while consumer.fetch(1, &[]).await.records.is_empty() {} };
    timeout(TEST_TIMEOUT, polling).await.expect("timed out waiting for records");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offsets_can_be_changed_only_without_members() {
    let broker = start_with_topic().await;
    produce(&broker, &["a", "b"]).await;
    let queues = &broker.node.api().queues;
    let alter = async || {
        let offsets = [0, 5]
            .map(|index| (TopicPartition { topic: "t".into(), partition: PartitionIndex(index) }, Offset(1)));
        let results = queues.alter_share_group_offsets(&context(), "g".into(), offsets.into()).await;
        results
            .map(|results| results.iter().map(Result::is_ok).collect::<Vec<_>>())
            .map_err(|error| error.code.kafka_number())
    };
    assert_eq!(alter().await, Ok(vec![true, false]));
    let mut consumer = ShareConsumer::join(&broker, "g", "anna").await;
    assert_eq!(consumer.poll().await, deliveries(&[(1, "b", 1)]));
    assert_eq!(alter().await, Err(NON_EMPTY_GROUP));
    assert_eq!(consumer.heartbeat(-1, None).await, 0);
    let deleted =
        queues.delete_share_group_offsets(&context(), "g".into(), vec!["t".into(), "u".into()]).await;
    assert_eq!(deleted.unwrap().iter().map(Result::is_ok).collect::<Vec<_>>(), [true, false]);
    assert_eq!(wait_for_queue(&broker, |_| true).await["topics"], json!([]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disallowed_acknowledgement_fails_its_whole_partition() {
    let broker = start_with_topic().await;
    post(&broker, "queues", json!({"name": "g", "topics": ["t"], "lease": "1h"})).await;
    produce(&broker, &["a", "b", "c"]).await;
    let mut consumer = ShareConsumer::join(&broker, "g", "anna").await;
    assert_eq!(consumer.poll().await.len(), 3);
    assert_eq!(consumer.acknowledge(&[(0, 2, &[ACCEPT, ACCEPT, REJECT])]).await, INVALID_REQUEST);
    let fetched = consumer.fetch(0, &[(0, 0, &[REJECT]), (1, 2, &[RELEASE])]).await;
    assert_eq!(fetched.acknowledge_error, INVALID_REQUEST);
    assert_eq!(set_config(&mut consumer, "share.renew.acknowledge.enable", "false").await, 0);
    assert_eq!(consumer.acknowledge(&[(0, 1, &[ACCEPT, RENEW])]).await, INVALID_RECORD_STATE);
    assert_eq!(wait_for_queue(&broker, |_| true).await["leased_records"], 3);
    assert_eq!(consumer.acknowledge(&[(0, 2, &[ACCEPT])]).await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_connection_cannot_take_all_share_sessions() {
    let broker = start_with_topic().await;
    let mut greedy = ShareConsumer::join(&broker, "g", "anna").await;
    for member in (0..=20).chain([0]) {
        (greedy.member, greedy.epoch) = (format!("member-{member}"), 0);
        let expected = if member < 20 { 0 } else { SHARE_SESSION_LIMIT_REACHED };
        assert_eq!(greedy.fetch(0, &[]).await.error, expected, "{member}");
    }
    assert_eq!(ShareConsumer::join(&broker, "g", "ben").await.fetch(0, &[]).await.error, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_and_missing_topics_do_not_block_existing_ones() {
    let broker = start_with_topic().await;
    let join = async |member: &str, topics: Vec<String>| {
        let (group, member, topics) = ("g".to_owned(), member.to_owned(), Some(topics));
        let request = ShareHeartbeatRequest { group, member, topics, ..Default::default() };
        broker.node.api().queues.share_group_heartbeat(&context(), request).await.unwrap().assignment.len()
    };
    let days: Vec<String> = (0..1_000).map(|day| format!("day-{day}")).collect();
    assert_eq!(join("anna", days.clone()).await, 0);
    assert_eq!(join("ben", vec!["t".into(), "no such topic".into(), "t.*".into()]).await, 1);
    assert_eq!(wait_for_queue(&broker, |_| true).await["topics"], json!(["t"]));
    assert_eq!(join("anna", days.clone()).await, 0);
    broker.topic("day-999", 1).await;
    assert_eq!(
        join("anna", days).await,
        1,
        "the queue had no capacity for this name before the topic existed"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_single_record_can_exceed_the_size_limit_of_a_fetch() {
    let broker = start_with_topic().await;
    let mut consumer = ShareConsumer::join(&broker, "g", "anna").await;
    produce(&broker, &["x".repeat(1_000).as_str(); 6]).await;
    for (max_bytes, records) in [(1_500, 1), (10, 1), (2_500, 2)] {
        consumer.max_bytes = max_bytes;
        assert_eq!(consumer.poll().await.len(), records, "{max_bytes}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settings_outlive_their_group_and_limit_its_leases() {
    let broker = start_with_topic().await;
    produce(&broker, &["a"; 300]).await;
    let mut consumer = ShareConsumer::connect(&broker, "g", "anna").await;
    assert_eq!(set_config(&mut consumer, "share.auto.offset.reset", "earliest").await, 0);
    assert_eq!(consumer.heartbeat(0, Some("t")).await, 0);
    assert_eq!(set_config(&mut consumer, "share.partition.max.record.locks", "120").await, 0);
    cli(&broker, "group update g --max-attempts 7 --lease 1h").await;
    assert_eq!(consumer.heartbeat(-1, None).await, 0);
    assert_eq!(delete_group(&mut consumer).await, 0);
    let config = broker
        .node
        .api()
        .queues
        .describe_group_config(&context(), "g".into(), Default::default())
        .await
        .unwrap();
    assert_eq!((config.number(&SHARE_DELIVERY_LIMIT), config.number(&SHARE_MAX_RECORD_LOCKS)), (7, 120));

    assert_eq!(consumer.heartbeat(0, Some("t")).await, 0);
    assert_eq!((consumer.poll().await.len(), consumer.poll().await.len()), (100, 20));
    assert_eq!(consumer.fetch(0, &[]).await.records, []);
    assert_eq!(post(&broker, "queues/g/receive", json!({"wait": "0s"})).await["messages"], json!([]));
    assert_eq!(consumer.acknowledge(&[(0, 4, &[ACCEPT])]).await, 0);
    assert_eq!(consumer.poll().await.len(), 5);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kafka_clients_cannot_delete_a_queue_while_a_worker_holds_a_lease() {
    let broker = start_with_topic().await;
    post(&broker, "queues", json!({"name": "g", "topics": ["t"], "lease": "1h"})).await;
    produce(&broker, &["a"]).await;
    let received = post(&broker, "queues/g/receive", json!({"wait": "20s"})).await;
    let mut admin = ShareConsumer::connect(&broker, "g", "admin").await;
    assert_eq!(delete_group(&mut admin).await, NON_EMPTY_GROUP);
    assert!(!broker.node.api().queues.list_share_groups(&context()).unwrap()[0].1, "listed as empty");
    cli(&broker, &format!("queue ack g {}", received["messages"][0]["lease"].as_str().unwrap())).await;
    assert_eq!(delete_group(&mut admin).await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_is_not_empty_until_its_members_had_time_to_reach_a_new_coordinator() {
    let broker = start_with_topic().await;
    let mut consumer = ShareConsumer::join(&broker, "g", "anna").await;
    assert_eq!(set_config(&mut consumer, "share.session.timeout.ms", "3600000").await, 0);
    drop(consumer);
    let disk = broker.disk.clone();
    broker.stop().await;
    let broker = start_on(config(), disk).await.unwrap();
    let mut admin = ShareConsumer::connect(&broker, "g", "admin").await;
    assert_eq!(set_config(&mut admin, "share.heartbeat.interval.ms", "500").await, 0);
    assert_eq!(delete_group(&mut admin).await, NON_EMPTY_GROUP);
    assert_eq!(send(http(&broker), "DELETE /api/v1/queues/g", json!({})).await.0, 409);
    let queues = &broker.node.api().queues;
    let altered = queues.alter_share_group_offsets(&context(), "g".into(), Vec::new()).await;
    let deleted = queues.delete_share_group_offsets(&context(), "g".into(), vec!["t".into()]).await;
    assert_eq!([altered.unwrap_err().code, deleted.unwrap_err().code], [ErrorCode::GroupNotEmpty; 2]);

    assert_eq!(set_config(&mut admin, "share.session.timeout.ms", "1000").await, 0);
    let deleting = async {
        while delete_group(&mut admin).await != 0 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(TEST_TIMEOUT, deleting).await.expect("timed out waiting for the group to become empty");
}

/// Replaces the configs of group `g` with `AlterConfigs`, and returns the error code.
async fn replace_configs(consumer: &mut ShareConsumer, configs: &[(&str, &str)]) -> i16 {
    let mut body = vec![0, 2, 32, 2, b'g', u8::try_from(configs.len() + 1).unwrap()];
    for (name, value) in configs {
        put_string(&mut body, name);
        put_string(&mut body, value);
        body.push(0);
    }
    body.extend([0, 0, 0]);
    consumer.client.call(33, 2, &body).await.slice(6..).get_i16()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn config_requests_turn_on_discarding_only_in_automatically_created_queues() {
    const DLQ: &str = "errors.deadletterqueue.topic.name";
    let broker = start_with_topic().await;
    broker.topic("dlq", 1).await;
    let mut admin = ShareConsumer::connect(&broker, "g", "admin").await;
    let settings = async || {
        let queue = wait_for_queue(&broker, |_| true).await;
        json!(["lease_ms", "max_attempts", "discard"].map(|name| &queue["settings"][name]))
    };
    let mut delete_dlq = vec![0, 2, 32, 2, b'g', 2];
    put_string(&mut delete_dlq, DLQ);
    delete_dlq.extend([1, 0, 0, 0, 0, 0]);
    let configs = [
        ("share.record.lock.duration.ms", "60000"),
        ("share.auto.offset.reset", "earliest"),
        (DLQ, "dlq"),
        (SHARE_DELIVERY_LIMIT.name, "20"),
    ];

    cli(&broker, "queue create g --topic t --dlq dlq --max-attempts 20 --lease 10s").await;
    for count in 0..configs.len() {
        assert_eq!(replace_configs(&mut admin, &configs[..count]).await, 40, "{count} configs");
    }
    assert_eq!(admin.client.call(44, 1, &delete_dlq).await.slice(6..).get_i16(), 40);
    assert_eq!(settings().await, json!([10_000, 20, false]));
    assert_eq!(replace_configs(&mut admin, &configs).await, 0);
    assert_eq!(settings().await, json!([60_000, 20, false]));

    cli(&broker, "queue update g --max-attempts 0").await;
    assert_eq!(admin.client.call(44, 1, &delete_dlq).await.slice(6..).get_i16(), 0);
    assert_eq!(set_config(&mut admin, DLQ, "").await, 0);
    assert_eq!(settings().await[2], false);

    cli(&broker, "queue delete g --yes").await;
    let _member = ShareConsumer::join(&broker, "g", "anna").await;
    assert_eq!(replace_configs(&mut admin, &configs).await, 0);
    assert_eq!(replace_configs(&mut admin, &configs[..1]).await, 0);
    assert_eq!(settings().await, json!([60_000, 5, true]));
}
