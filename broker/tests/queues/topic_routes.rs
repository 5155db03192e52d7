//! Tests of routes (subscriptions that write to another topic): delivery, validation and broker crashes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::{
    Acks, Api, FetchRequest, Isolation, PartitionFetchRequest, PartitionRoutingScope, ProduceItem,
    ProducePayload, ProduceRequest, PushSettingsUpdate, PutQueueRequest, QueueSettingsUpdate, RequestContext,
    UnencodedRecord,
};
use broker::config::StorageMode;
use disk::faulty::FaultyDisk;
use serde_json::{Value, json};
use tokio::time::Instant;
use wire::ids::{Offset, PartitionIndex};
use wire::record::{BatchHeader, OwnedRecord, decode_records};

use crate::support::cli::{run, run_ok};
use crate::support::{TEST_TIMEOUT, TestBroker, config, context, poll_until, start, start_on};

/// Partition count of both the source and the target topic.
const PARTITIONS: u32 = 3;

/// Returns a topic's records as JSON, without partition and offset, sorted by their JSON text.
async fn records(broker: &TestBroker, topic: &str) -> Vec<Value> {
    let lines = run_ok(broker, &format!("consume {topic} --from earliest -o json")).await;
    let record = |line: &str| {
        let parsed: Value = serde_json::from_str(line).unwrap();
        json!([parsed["key"], parsed["value"], parsed["headers"], parsed["timestamp_ms"]])
    };
    let mut records: Vec<Value> = lines.lines().map(record).collect();
    records.sort_by_key(Value::to_string);
    records
}

/// Waits until a topic has at least `count` records, and returns them.
async fn wait_for_records(broker: &TestBroker, topic: &str, count: usize) -> Vec<Value> {
    poll_until(async || records(broker, topic).await, |records| records.len() >= count).await
}

async fn run_err(broker: &TestBroker, args: &str) -> String {
    let output = run(broker, args, "").await;
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(2), "{args}: {stderr}");
    stderr
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn route_copies_only_matching_records_unchanged() {
    let broker = start().await;
    for topic in ["orders", "orders.eu", "orders.late", "orders.dlq"] {
        broker.topic(topic, 1).await;
    }
    let create = "sub create eu --topic orders --to orders.eu --from earliest --max-attempts 1 --dlq orders.dlq --filter header.region=eu";
    let output = run_ok(&broker, create).await;
    assert!(!output.contains("whsec_"), "a route should not have a signing secret: {output}");
    let input = r#"{"key":"a","value":"1","headers":{"region":"eu","b":null},"timestamp_ms":1700000000000}
{"key":"b","value":"2","headers":{"region":"us"}}
{"key":null,"value":null,"headers":{"region":"eu"},"timestamp_ms":1700000000001}
{"key":"a","value":"3","headers":{"region":"eu"},"timestamp_ms":1600000000000}
"#;
    assert!(run(&broker, "produce orders --format json", input).await.status.success());
    let mut expected = records(&broker, "orders").await;
    expected.retain(|record| record[1] != "2");
    assert_eq!(wait_for_records(&broker, "orders.eu", 3).await, expected);

    // A record that the target topic rejects is dead-lettered with the reason.
    run_ok(&broker, "topic update orders.eu --config max_batch_bytes=1KiB").await;
    let large = json!({ "key": "a", "value": "x".repeat(2_000), "headers": { "region": "eu" } });
    let small = json!({ "key": "c", "value": "4", "headers": { "region": "eu" } });
    let input = format!("{small}\n{large}\n{small}\n");
    assert!(run(&broker, "produce orders --format json", &input).await.status.success());
    expected = records(&broker, "orders").await;
    expected.retain(|record| record[1] != "2" && record[1] != large["value"]);
    assert_eq!(
        wait_for_records(&broker, "orders.eu", 5).await,
        expected,
        "the other records should still be delivered"
    );
    let dead_letter = wait_for_records(&broker, "orders.dlq", 1).await.remove(0);
    assert!(dead_letter[2].to_string().contains("ALT-3003"), "{dead_letter}");
    let described: Value = serde_json::from_str(&run_ok(&broker, "sub describe eu -o json").await).unwrap();
    assert_eq!(described["endpoint"]["url"], "topic:orders.eu");
    assert!(described["endpoint"]["attempts"].to_string().contains("ALT-3003"), "{described}");

    // Change the target topic and replay all records into it.
    run_ok(&broker, "sub update eu --to orders.late").await;
    run_ok(&broker, "sub replay eu --from earliest --yes").await;
    wait_for_records(&broker, "orders.late", 6).await;
    run_ok(&broker, "sub pause eu").await;
    run_ok(&broker, "sub delete eu --yes").await;
    assert_eq!(records(&broker, "orders.eu").await, expected, "no record should be duplicated");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn route_cycles_and_invalid_input_are_rejected() {
    let broker = start().await;
    for topic in ["a", "b", "c", "in"] {
        broker.topic(topic, 1).await;
    }
    assert!(run_err(&broker, "sub create x --topic a --to a").await.contains("a → a"));
    run_ok(&broker, "sub create ab --topic a --to b").await;
    run_ok(&broker, "sub create bc --topic b --to c").await;
    assert!(run_err(&broker, "sub create ca --topic c --to a").await.contains("c → a → b → c"));
    assert!(run_err(&broker, "sub create all --topic > --to c").await.contains("c → c"));
    assert!(run_err(&broker, "sub update ab --to a").await.contains("a → a"));
    assert!(
        run_err(&broker, "sub create x --topic a --to b --url http://127.0.0.1:1").await.contains("--url")
    );
    assert!(run_err(&broker, "sub create x --topic a --to __schedule").await.contains("ALT-"));
    assert!(run_err(&broker, "sub test ab").await.contains("no webhook endpoint"));
    assert!(run_err(&broker, "sub rotate-secret ab").await.contains("no webhook endpoint"));
    run_ok(&broker, "sub create cd --topic in --to c --max-attempts 1 --dlq a").await;
    assert!(run_err(&broker, "sub create back --topic a --to in").await.contains("a → in → a"));
    let missing = run(&broker, "sub create x --topic a --to nowhere", "").await;
    assert!(String::from_utf8_lossy(&missing.stderr).contains("create the topic nowhere first"));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_records_do_not_stop_a_route() {
    let broker = start().await;
    broker.topic("src", 1).await;
    run_ok(&broker, "topic create table --partitions 1 --cleanup compact").await;
    run_ok(&broker, "sub create r --topic src --to table --batch 1").await;
    assert!(run(&broker, "produce src", &"keyless\n".repeat(30)).await.status.success());
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let described = broker.node.api().queues.describe_queue(&context(), "r".to_owned()).await.unwrap();
        let endpoint = described.endpoint.unwrap_or_default();
        assert!(!endpoint.is_circuit_open && Instant::now() < deadline, "{endpoint:?}");
        if endpoint.failed >= 60 {
            break;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    run_ok(&broker, "produce src --key k valid").await;
    assert_eq!(wait_for_records(&broker, "table", 1).await[0][1], "valid");
    broker.stop().await;
}

async fn produce(api: &Api, from: usize, to: usize) {
    let record = |number: usize| UnencodedRecord {
        key: (!number.is_multiple_of(10)).then(|| format!("key-{}", number % 10).into()),
        value: Some(number.to_string().into()),
        ..UnencodedRecord::default()
    };
    let payload = ProducePayload::Records((from..to).map(record).collect());
    let items = vec![ProduceItem { topic: "from".into(), partition: None, payload }];
    let request = ProduceRequest { acks: Acks::All, items, idempotency_key: None };
    // With cluster-wide routing, the request waits for a leader.
    let context = RequestContext { routing_scope: PartitionRoutingScope::Cluster, ..context() };
    for outcome in api.produce.produce(&context, request).await.unwrap() {
        outcome.result.unwrap();
    }
}

/// All records of a partition.
async fn read(api: &Api, topic: &str, partition: u32) -> Vec<OwnedRecord> {
    let (mut records, mut offset) = (Vec::new(), Offset(0));
    loop {
        let (topic, partition) = (topic.to_owned(), PartitionIndex(partition));
        let item = PartitionFetchRequest { topic, partition, offset, max_bytes: 1 << 20, leader_epoch: None };
        let request = FetchRequest {
            items: vec![item],
            min_bytes: 0,
            max_bytes: 1 << 20,
            wait: Duration::ZERO,
            isolation: Isolation::Committed,
            filter: None,
        };
        let Ok(fetched) = api.records.fetch(&context(), request).await.unwrap().pop().unwrap().result else {
            // The partition has no leader yet.
            return Vec::new();
        };
        let Some(last) = fetched.batches.last() else { return records };
        offset = BatchHeader::parse(last).unwrap().next_offset();
        for batch in &fetched.batches {
            records.extend(decode_records(batch, 1 << 20).unwrap());
        }
    }
}

/// Returns a topic's values grouped by key, in log order. Values without a key are sorted and listed under
/// `None`.
async fn values_by_key(api: &Api, topic: &str) -> BTreeMap<Option<String>, Vec<usize>> {
    let mut values = BTreeMap::<_, Vec<usize>>::new();
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    for partition in 0..PARTITIONS {
        for record in read(api, topic, partition).await {
            let number = text(&record.value.unwrap()).parse().unwrap();
            values.entry(record.key.map(|key| text(&key))).or_default().push(number);
        }
    }
    values.get_mut(&None).into_iter().for_each(|numbers| numbers.sort_unstable());
    values
}

/// A route does not lose, duplicate or reorder records when the broker crashes. The broker is killed
/// repeatedly while records are in flight.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn route_delivers_exactly_once_in_order_across_crashes() {
    const RECORDS_PER_ROUND: usize = 2_000;
    let mut config = config();
    config.storage.mode = StorageMode::Disk;
    let disk = Arc::new(FaultyDisk::without_crashes());
    let mut broker = start_on(config.clone(), disk.clone()).await.expect("failed to start the broker");
    broker.topic("from", PARTITIONS).await;
    broker.topic("to", PARTITIONS).await;
    // The rate is low enough that the broker is killed while records are in flight.
    let (url, batch, rate) = (Some("topic:to".into()), Some(50), Some(40));
    let push = PushSettingsUpdate { url, batch, rate, ..PushSettingsUpdate::default() };
    let settings = QueueSettingsUpdate {
        topics: vec!["from".into()],
        push: Some(push),
        ..QueueSettingsUpdate::default()
    };
    let request = PutQueueRequest { name: "copy".into(), update: settings, dry_run: false };
    broker.node.api().queues.create_queue(&context(), request).await.unwrap();
    let count = |values: &BTreeMap<_, Vec<usize>>| values.values().map(Vec::len).sum::<usize>();
    let mut killed_midway = 0;
    for round in 0..5 {
        let api = broker.node.api();
        let deadline = Instant::now() + TEST_TIMEOUT;
        // A new leader accepts records only after it has finished initializing.
        while let Err(error) = &api.topics.describe_topics(&context(), &["from".into()]).unwrap()[0].result {
            assert!(Instant::now() < deadline, "{error}");
        }
        produce(api, round * RECORDS_PER_ROUND, (round + 1) * RECORDS_PER_ROUND).await;
        while count(&values_by_key(api, "to").await) <= round * RECORDS_PER_ROUND {
            assert!(Instant::now() < deadline, "timed out waiting for records in the target topic");
        }
        killed_midway +=
            usize::from(count(&values_by_key(api, "to").await) < (round + 1) * RECORDS_PER_ROUND);
        broker.node.kill();
        disk.kill();
        broker = start_on(config.clone(), disk.clone()).await.expect("failed to restart the broker");
    }
    let (api, deadline) = (broker.node.api(), Instant::now() + TEST_TIMEOUT);
    while count(&values_by_key(api, "to").await) < 5 * RECORDS_PER_ROUND {
        assert!(Instant::now() < deadline, "only {} records arrived", count(&values_by_key(api, "to").await));
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(killed_midway > 0, "the broker should be killed at least once with records in flight");
    assert_eq!(values_by_key(api, "to").await, values_by_key(api, "from").await);
    broker.stop().await;
}
