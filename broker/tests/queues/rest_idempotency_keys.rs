//! Idempotency keys over REST, combined with compaction, recreated topics, atomic batches, routes and traces.

use api::{Acks, ProduceItem, ProducePayload, ProduceRequest, RequestContext, UnencodedRecord};
use serde_json::{Value, json};
use tokio::time::Instant;
use wire::ids::PartitionIndex;

use super::rest::compact;
use crate::support::cli::run_ok;
use crate::support::rest::{call, cluster, get, http};
use crate::support::transaction::open_transaction;
use crate::support::{TEST_TIMEOUT, TestBroker, start};

/// Posts a batch with extra headers. Returns `written`, `duplicate` or the error code.
async fn post(broker: &TestBroker, headers: &str, batch: &Value) -> String {
    let headers = format!("content-type: application/json\r\n{headers}");
    let (status, _, body) =
        call(http(broker), "POST /api/v1/messages/batch", &headers, &batch.to_string()).await;
    let body: Value = serde_json::from_str(&body).unwrap();
    match (status, body["results"][0]["duplicate"].as_bool()) {
        (200, Some(true)) => "duplicate".to_owned(),
        (200, Some(false)) => "written".to_owned(),
        _ => body["code"].as_str().map_or_else(|| body.to_string(), str::to_owned),
    }
}

/// Posts messages, given as `key=value` separated by spaces, under an idempotency key.
async fn send(broker: &TestBroker, (topic, atomic): (&str, bool), key: &str, messages: &str) -> String {
    let pairs = messages.split(' ').map(|pair| pair.split_once('=').unwrap());
    let messages: Vec<Value> = pairs.map(|(key, value)| json!({"key": key, "value": value})).collect();
    let batch = json!({"topic": topic, "atomic": atomic, "messages": messages});
    post(broker, &format!("idempotency-key: {key}\r\n"), &batch).await
}

async fn stored_messages(broker: &TestBroker, topic: &str) -> Vec<Value> {
    let (_, page) = get(http(broker), &format!("/api/v1/topics/{topic}/messages?from=earliest")).await;
    page["messages"].as_array().unwrap().clone()
}

const KEY_REUSED: &str = "ALT-3011";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn duplicate_detection_survives_compaction() {
    let broker = start().await;
    run_ok(&broker, "topic create c --partitions 1 --cleanup compact").await;
    let plain = ("c", false);
    let requests = [("gone", "z=1"), ("middle", "a=1 b=1 c=1"), ("front", "z=2 z=3 b=2")];
    for (key, messages) in requests {
        assert_eq!(send(&broker, plain, key, messages).await, "written");
    }
    compact(&broker, "c", 4).await;
    for (key, messages) in requests {
        assert_eq!(send(&broker, plain, key, messages).await, "duplicate", "{key}");
    }
    // Each request differs from the original only in a record that compaction has removed.
    for (key, messages) in [("gone", "new=1"), ("middle", "a=1 b=9 c=1"), ("front", "z=9 z=3 b=2")] {
        assert_eq!(send(&broker, plain, key, messages).await, KEY_REUSED, "{key}");
    }
    assert_eq!(stored_messages(&broker, "c").await.len(), 4);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn atomic_batch_is_written_again_to_recreated_topic() {
    let broker = start().await;
    broker.topic("other", 1).await;
    for _ in 0..3 {
        broker.topic("t", 1).await;
        for (messages, expected) in [("a=1", "written"), ("a=1", "duplicate"), ("a=2", KEY_REUSED)] {
            assert_eq!(send(&broker, ("t", true), "k", messages).await, expected);
        }
        assert_eq!(send(&broker, ("other", true), "k", "a=1").await, KEY_REUSED);
        assert_eq!(stored_messages(&broker, "t").await.len(), 1);
        run_ok(&broker, "topic delete t --yes").await;
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn atomic_and_plain_batches_share_idempotency_keys() {
    let broker = start().await;
    broker.topic("t", 3).await;
    for (key, atomic) in [("atomic-first", true), ("plain-first", false)] {
        assert_eq!(send(&broker, ("t", atomic), key, "a=1 b=1 c=1").await, "written");
        assert_eq!(send(&broker, ("t", !atomic), key, "a=1 b=1 c=1").await, "duplicate", "{key}");
        assert_eq!(send(&broker, ("t", !atomic), key, "a=2 b=2 c=2").await, KEY_REUSED, "{key}");
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn routed_records_are_marked_as_internal() {
    let broker = start().await;
    for topic in ["src", "dst"] {
        broker.topic(topic, 1).await;
    }
    run_ok(&broker, "sub create r --topic src --to dst").await;
    assert_eq!(send(&broker, ("dst", false), "k", "a=1").await, "written");
    assert_eq!(send(&broker, ("src", false), "k", "a=2").await, "written");
    super::rest::wait_for(http(&broker), "topics/dst/messages?from=earliest", |page| {
        page["messages"][1].is_object()
    })
    .await;
    let context = api::RequestContext::anonymous("test", tokio::time::Instant::now() + TEST_TIMEOUT);
    let partition =
        wire::ids::TopicPartition { topic: "dst".to_owned(), partition: wire::ids::PartitionIndex(0) };
    let producers = broker.node.api().records.describe_producers(&context, &partition).unwrap();
    let is_internal = |epoch: u16| epoch == wire::record::ProducerStamp::INTERNAL_KEY_EPOCH;
    assert_eq!(
        (producers.len(), producers.iter().filter(|producer| is_internal(producer.epoch)).count()),
        (2, 1)
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_of_sdks_are_tracked_apart_from_those_of_applications() {
    use engine::partition::ProducerKind::{Application, GeneratedKey, HexadecimalKey, HttpProducer};
    let broker = start().await;
    broker.topic("t", 1).await;
    for key in ["order-1", &"a".repeat(33), &"a".repeat(32), "altair-sdk:1"] {
        for expected in ["written", "duplicate"] {
            assert_eq!(send(&broker, ("t", false), key, "a=1").await, expected);
        }
    }
    let messages =
        json!([{"topic": "t", "value": 1}, {"topic": "t", "value": 1, "idempotency_key": "b".repeat(32)}]);
    for sequence in 0..3 {
        let body = json!({"producer_id": "p", "sequence": sequence, "messages": messages}).to_string();
        assert_eq!(call(http(&broker), "POST /api/v1/messages/independent", "", &body).await.0, 200);
    }
    let context = RequestContext::anonymous("test", Instant::now() + TEST_TIMEOUT);
    let partition = wire::ids::TopicPartition { topic: "t".to_owned(), partition: PartitionIndex(0) };
    let producers = broker.node.api().records.describe_producers(&context, &partition).unwrap();
    let counts = [Application, HexadecimalKey, GeneratedKey, HttpProducer].map(|kind| {
        producers.iter().filter(|producer| producer.epoch.min(HttpProducer.epoch()) == kind.epoch()).count()
    });
    assert_eq!(counts, [3, 1, 1, 1]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delayed_record_is_stored_although_other_records_have_used_its_internal_key() {
    let broker = start().await;
    broker.topic("t", 1).await;
    for partition in 0..wire::limits::SCHEDULE_PARTITIONS {
        assert_eq!(send(&broker, ("t", false), &format!("due:{partition}@0"), "a=1").await, "written");
    }
    run_ok(&broker, "produce t delayed --delay 1ms").await;
    super::rest::wait_for(http(&broker), "topics/t/messages?from=-1", |page| {
        page["messages"][0]["value"] == "delayed"
    })
    .await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn atomic_batches_keep_their_trace_context() {
    let broker = start().await;
    broker.topic("t", 1).await;
    let batch = json!({"topic": "t", "atomic": true, "messages": [{"value": "a"}]});
    let trace =
        |id: u8| format!("traceparent: 00-{id:032}-{id:016}-ff\r\ntracestate: a=1\r\ntracestate: b=2\r\n");
    let keyed = |id: u8| format!("idempotency-key: k\r\n{}", trace(id));
    assert_eq!(post(&broker, &trace(1), &batch).await, "written");
    assert_eq!(post(&broker, &keyed(1), &batch).await, "written");
    assert_eq!(
        post(&broker, &keyed(2), &batch).await,
        "duplicate",
        "a retry may belong to a different trace"
    );
    let messages = stored_messages(&broker, "t").await;
    assert_eq!(messages.len(), 2);
    for headers in messages.iter().map(|message| message["headers"].to_string()) {
        assert!(headers.contains("0001-01\"") && headers.contains("a=1,b=2"), "{headers}");
    }
    broker.stop().await;
}

/// The first attempt has one item per partition, as sent by an older broker that ignores the topic's batch
/// size limit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_keeps_batch_split_of_older_broker() {
    let broker = start().await;
    let value = "x".repeat(50);
    // In the second case only partition 1 accepts its batch.
    for (topic, counts, written) in [("all", [600, 1], 601), ("part", [2_000, 5], 5)] {
        run_ok(&broker, &format!("topic create {topic} --partitions 2 --config max_batch_bytes=64KiB")).await;
        let record = UnencodedRecord { value: Some(value.clone().into()), ..UnencodedRecord::default() };
        let (mut items, mut messages) = (Vec::new(), Vec::new());
        for (partition, count) in (0..).zip(counts) {
            messages.extend(vec![json!({"value": value, "partition": partition}); count]);
            let payload = ProducePayload::Records(vec![record.clone(); count]);
            items.push(ProduceItem {
                topic: topic.to_owned(),
                partition: Some(PartitionIndex(partition)),
                payload,
            });
        }
        let request = ProduceRequest { acks: Acks::All, items, idempotency_key: Some(topic.to_owned()) };
        let context = RequestContext::anonymous("test", Instant::now() + TEST_TIMEOUT);
        broker.node.api().produce.produce(&context, request).await.unwrap();

        let headers = format!("content-type: application/json\r\nidempotency-key: {topic}\r\n");
        let batch = json!({"topic": topic, "messages": messages}).to_string();
        let (_, _, body) = call(http(&broker), "POST /api/v1/messages/batch", &headers, &batch).await;
        let body: Value = serde_json::from_str(&body).unwrap();
        let duplicates =
            body["results"].as_array().unwrap().iter().filter(|result| result["duplicate"] == true);
        assert_eq!((duplicates.count(), &body["written"]), (written, &json!(written)), "{topic}");
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_above_topic_batch_limit_is_deduplicated() {
    let broker = start().await;
    run_ok(&broker, "topic create t --partitions 1 --config max_batch_bytes=64KiB").await;
    let messages = vec![json!({"value": "x".repeat(1_000)}); 100];
    for first_is_atomic in [false, true] {
        let headers = format!("idempotency-key: {first_is_atomic}\r\n");
        for (atomic, expected) in
            [(first_is_atomic, "written"), (first_is_atomic, "duplicate"), (!first_is_atomic, "duplicate")]
        {
            let batch = json!({"topic": "t", "atomic": atomic, "messages": messages});
            assert_eq!(post(&broker, &headers, &batch).await, expected, "{first_is_atomic} {atomic}");
        }
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_behind_an_open_transaction_is_a_duplicate_on_every_broker() {
    let brokers = cluster(2).await;
    brokers[0].topic("t", 1).await;
    let context = RequestContext::internal("test", Instant::now() + TEST_TIMEOUT);
    let context = RequestContext { routing_scope: api::PartitionRoutingScope::Cluster, ..context };
    open_transaction(brokers[0].node.api(), &context, "open", "t").await;
    let mut timestamps = Vec::new();
    for broker in [&brokers[0], &brokers[0], &brokers[1]] {
        let (_, _, body) =
            call(http(broker), "POST /api/v1/topics/t/messages", "idempotency-key: k\r\n", "v").await;
        let body: Value = serde_json::from_str(&body).unwrap();
        assert_eq!(body["duplicate"], !timestamps.is_empty(), "{body}");
        timestamps.push(body["timestamp_ms"].as_i64().expect("the response should have a timestamp"));
        assert!(
            stored_messages(broker, "t").await.is_empty(),
            "consumers must not read past the transaction"
        );
    }
    assert_eq!(timestamps, [timestamps[0]; 3]);
}
