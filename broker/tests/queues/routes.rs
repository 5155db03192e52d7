//! Tests of routes (subscriptions that write to another topic): delivery, validation and broker crashes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::{
    Acks, Api, FetchItem, FetchRequest, Isolation, PlainRecord, ProduceItem, ProducePayload, ProduceRequest,
    PushWishes, PutQueueRequest, QueueWishes, Reach, RequestContext,
};
use broker::config::StorageMode;
use disk::faulty::FaultyDisk;
use serde_json::{Value, json};
use tokio::time::Instant;
use wire::ids::{Offset, PartitionIndex};
use wire::record::{BatchHeader, OwnedRecord, decode_records};

use super::commands::{fine, run};
use crate::support::{PATIENCE, TestBroker, config, start, start_on};

/// Partition count of both the source and the target topic.
const PARTITIONS: u32 = 3;

fn context() -> RequestContext {
    RequestContext::anonymous("test", Instant::now() + PATIENCE)
}

/// Returns a topic's records as JSON, without partition and offset, sorted by their JSON text.
async fn records(broker: &TestBroker, topic: &str) -> Vec<Value> {
    let lines = fine(broker, &format!("consume {topic} --from earliest -o json")).await;
    let record = |line: &str| {
        let found: Value = serde_json::from_str(line).unwrap();
        json!([found["key"], found["value"], found["headers"], found["timestamp_ms"]])
    };
    let mut records: Vec<Value> = lines.lines().map(record).collect();
    records.sort_by_key(Value::to_string);
    records
}

/// Waits until a topic has at least `count` records, and returns them.
async fn arrived(broker: &TestBroker, topic: &str, count: usize) -> Vec<Value> {
    let until = Instant::now() + PATIENCE;
    loop {
        let found = records(broker, topic).await;
        if found.len() >= count {
            return found;
        }
        assert!(
            Instant::now() < until,
            "only {} of {count} records arrived in {topic}: {found:?}",
            found.len()
        );
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn refused(broker: &TestBroker, line: &str) -> String {
    let output = run(broker, line, "").await;
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(2), "{line}: {said}");
    said
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn records_that_pass_arrive_as_they_are_and_the_others_nowhere() {
    let broker = start().await;
    for topic in ["orders", "orders.eu", "orders.late", "orders.dlq"] {
        broker.topic(topic, 1).await;
    }
    let create = "sub create eu --topic orders --to orders.eu --from earliest --max-attempts 1 --dlq orders.dlq --filter header.region=eu";
    let made = fine(&broker, create).await;
    assert!(!made.contains("whsec_"), "a route should not have a signing secret: {made}");
    let input = r#"{"key":"a","value":"1","headers":{"region":"eu","b":null},"timestamp_ms":1700000000000}
{"key":"b","value":"2","headers":{"region":"us"}}
{"key":null,"value":null,"headers":{"region":"eu"},"timestamp_ms":1700000000001}
{"key":"a","value":"3","headers":{"region":"eu"},"timestamp_ms":1600000000000}
"#;
    assert!(run(&broker, "produce orders --format json", input).await.status.success());
    let mut wanted = records(&broker, "orders").await;
    wanted.retain(|record| record[1] != "2");
    assert_eq!(arrived(&broker, "orders.eu", 3).await, wanted);

    // A record that the target topic rejects is dead-lettered with the reason.
    fine(&broker, "topic update orders.eu --config max_batch_bytes=1KiB").await;
    let large = json!({ "key": "a", "value": "x".repeat(2_000), "headers": { "region": "eu" } });
    let small = json!({ "key": "c", "value": "4", "headers": { "region": "eu" } });
    let input = format!("{small}\n{large}\n{small}\n");
    assert!(run(&broker, "produce orders --format json", &input).await.status.success());
    wanted = records(&broker, "orders").await;
    wanted.retain(|record| record[1] != "2" && record[1] != large["value"]);
    assert_eq!(arrived(&broker, "orders.eu", 5).await, wanted, "the other records should still be delivered");
    let letter = arrived(&broker, "orders.dlq", 1).await.remove(0);
    assert!(letter[2].to_string().contains("ALT-3003"), "{letter}");
    let described: Value = serde_json::from_str(&fine(&broker, "sub describe eu -o json").await).unwrap();
    assert_eq!(described["endpoint"]["url"], "topic:orders.eu");
    assert!(described["endpoint"]["attempts"].to_string().contains("ALT-3003"), "{described}");

    // Change the target topic and replay all records into it.
    fine(&broker, "sub update eu --to orders.late").await;
    fine(&broker, "sub replay eu --from earliest --yes").await;
    arrived(&broker, "orders.late", 6).await;
    fine(&broker, "sub pause eu").await;
    fine(&broker, "sub delete eu --yes").await;
    assert_eq!(records(&broker, "orders.eu").await, wanted, "no record should be duplicated");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_way_that_leads_back_and_bad_input_are_refused() {
    let broker = start().await;
    for topic in ["a", "b", "c", "in"] {
        broker.topic(topic, 1).await;
    }
    assert!(refused(&broker, "sub create x --topic a --to a").await.contains("a → a"));
    fine(&broker, "sub create ab --topic a --to b").await;
    fine(&broker, "sub create bc --topic b --to c").await;
    assert!(refused(&broker, "sub create ca --topic c --to a").await.contains("c → a → b → c"));
    assert!(refused(&broker, "sub create all --topic > --to c").await.contains("c → c"));
    assert!(refused(&broker, "sub update ab --to a").await.contains("a → a"));
    assert!(
        refused(&broker, "sub create x --topic a --to b --url http://127.0.0.1:1").await.contains("--url")
    );
    assert!(refused(&broker, "sub create x --topic a --to __schedule").await.contains("ALT-"));
    assert!(refused(&broker, "sub test ab").await.contains("no HTTP endpoint"));
    assert!(refused(&broker, "sub rotate-secret ab").await.contains("no HTTP endpoint"));
    fine(&broker, "sub create cd --topic in --to c --max-attempts 1 --dlq a").await;
    assert!(refused(&broker, "sub create back --topic a --to in").await.contains("a → in → a"));
    let missing = run(&broker, "sub create x --topic a --to nowhere", "").await;
    assert!(String::from_utf8_lossy(&missing.stderr).contains("create the topic nowhere first"));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_records_do_not_stop_a_route() {
    let broker = start().await;
    broker.topic("src", 1).await;
    fine(&broker, "topic create table --partitions 1 --cleanup compact").await;
    fine(&broker, "sub create r --topic src --to table --batch 1").await;
    assert!(run(&broker, "produce src", &"keyless\n".repeat(30)).await.status.success());
    let until = Instant::now() + PATIENCE;
    loop {
        let described = broker.node.api().describe_queue(&context(), "r".to_owned()).await.unwrap();
        let endpoint = described.endpoint.unwrap_or_default();
        assert!(!endpoint.is_open && Instant::now() < until, "{endpoint:?}");
        if endpoint.failed >= 60 {
            break;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    fine(&broker, "produce src --key k valid").await;
    assert_eq!(arrived(&broker, "table", 1).await[0][1], "valid");
    broker.stop().await;
}

async fn produce(api: &Api, from: usize, to: usize) {
    let record = |number: usize| PlainRecord {
        key: (!number.is_multiple_of(10)).then(|| format!("key-{}", number % 10).into()),
        value: Some(number.to_string().into()),
        ..PlainRecord::default()
    };
    let payload = ProducePayload::Records((from..to).map(record).collect());
    let items = vec![ProduceItem { topic: "from".into(), partition: None, payload }];
    let request = ProduceRequest { acks: Acks::All, items, idempotency_key: None };
    // With cluster-wide routing, the request waits for a leader.
    let context = RequestContext { reach: Reach::Cluster, ..context() };
    for outcome in api.produce(&context, request).await.unwrap() {
        outcome.result.unwrap();
    }
}

/// All records of a partition.
async fn read(api: &Api, topic: &str, partition: u32) -> Vec<OwnedRecord> {
    let (mut records, mut offset) = (Vec::new(), Offset(0));
    loop {
        let (topic, partition) = (topic.to_owned(), PartitionIndex(partition));
        let item = FetchItem { topic, partition, offset, max_bytes: 1 << 20, leader_epoch: None };
        let request = FetchRequest {
            items: vec![item],
            min_bytes: 0,
            max_bytes: 1 << 20,
            wait: Duration::ZERO,
            isolation: Isolation::Committed,
            filter: None,
        };
        let Ok(fetched) = api.fetch(&context(), request).await.unwrap().pop().unwrap().result else {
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
async fn by_key(api: &Api, topic: &str) -> BTreeMap<Option<String>, Vec<usize>> {
    let mut found = BTreeMap::<_, Vec<usize>>::new();
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    for partition in 0..PARTITIONS {
        for record in read(api, topic, partition).await {
            let number = text(&record.value.unwrap()).parse().unwrap();
            found.entry(record.key.map(|key| text(&key))).or_default().push(number);
        }
    }
    found.get_mut(&None).into_iter().for_each(|numbers| numbers.sort_unstable());
    found
}

/// A route does not lose, duplicate or reorder records when the broker crashes. The broker is killed
/// repeatedly while records are in flight.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn each_record_arrives_once_and_in_order_though_the_broker_is_killed() {
    const EACH: usize = 2_000;
    let mut config = config();
    config.storage.mode = StorageMode::Disk;
    let disk = Arc::new(FaultyDisk::quiet());
    let mut broker = start_on(config.clone(), disk.clone()).await.expect("failed to start the broker");
    broker.topic("from", PARTITIONS).await;
    broker.topic("to", PARTITIONS).await;
    // The rate is low enough that the broker is killed while records are in flight.
    let (url, batch, rate) = (Some("topic:to".into()), Some(50), Some(40));
    let push = PushWishes { url, batch, rate, ..PushWishes::default() };
    let wishes = QueueWishes { topics: vec!["from".into()], push: Some(push), ..QueueWishes::default() };
    let request = PutQueueRequest { name: "copy".into(), wishes, dry_run: false };
    broker.node.api().create_queue(&context(), request).await.unwrap();
    let count = |found: &BTreeMap<_, Vec<usize>>| found.values().map(Vec::len).sum::<usize>();
    let mut killed_midway = 0;
    for life in 0..5 {
        let api = broker.node.api();
        let until = Instant::now() + PATIENCE;
        // A new leader accepts records only after it has finished initializing.
        while let Err(error) = &api.describe_topics(&context(), &["from".into()]).unwrap()[0].result {
            assert!(Instant::now() < until, "{error}");
        }
        produce(api, life * EACH, (life + 1) * EACH).await;
        while count(&by_key(api, "to").await) <= life * EACH {
            assert!(Instant::now() < until, "timed out waiting for records in the target topic");
        }
        killed_midway += usize::from(count(&by_key(api, "to").await) < (life + 1) * EACH);
        broker.node.kill();
        disk.kill();
        broker = start_on(config.clone(), disk.clone()).await.expect("failed to restart the broker");
    }
    let (api, until) = (broker.node.api(), Instant::now() + PATIENCE);
    while count(&by_key(api, "to").await) < 5 * EACH {
        assert!(Instant::now() < until, "only {} records arrived", count(&by_key(api, "to").await));
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(killed_midway > 0, "the broker should be killed at least once with records in flight");
    assert_eq!(by_key(api, "to").await, by_key(api, "from").await);
    broker.stop().await;
}
