//! Tests the SDK's typed admin API and its client metrics against a single broker.

mod key_listing;
mod keys;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use client::admin::{BrokerState, GroupReset, GroupState, ReplicaRole, Undelete};
use client::{
    Client, ClientConfig, ClientError, ConsumerConfig, ErrorCode, GroupConfig, NewTopic, PartitionIndex,
    Position, ProducerConfig, ProducerRecord, TopicChange, TopicPartition,
};
use tokio::time::Instant;
use wire::pb;
use wire::record::{BatchHeader, split_batches};

use crate::support::{TEST_TIMEOUT, TestBroker, start};

async fn client(broker: &TestBroker) -> Client {
    Client::connect(ClientConfig::new([broker.node.addresses().grpc.to_string()])).await.unwrap()
}

/// Produces `count` records to partition 0 of "orders" and checks the producer's metrics.
async fn produce(client: &Client, count: u64) {
    let producer = client.producer(ProducerConfig::default()).unwrap();
    for number in 0..count {
        let record = ProducerRecord::new("orders", number.to_string()).partition(0);
        // Closing the producer reports the outcome.
        drop(producer.send(record).await.unwrap());
    }
    producer.close().await.unwrap();
    let metrics = producer.metrics();
    assert_eq!((metrics.records_written, metrics.records_failed), (count, 0), "{metrics:?}");
    assert_eq!((metrics.buffered_bytes, metrics.errors), (0, 0), "{metrics:?}");
    assert!((1..=count).contains(&metrics.latency.count), "{metrics:?}");
    assert_eq!(metrics.batches_sent, metrics.latency.count, "{metrics:?}");
    assert!(metrics.bytes_sent >= count && metrics.latency.max >= metrics.latency.mean().unwrap());
}

fn error_code<T: std::fmt::Debug>(result: Result<T, ClientError>) -> ErrorCode {
    result.expect_err("should be rejected").code()
}

#[tokio::test]
async fn records_for_a_restored_topic_are_not_dropped_as_duplicates() {
    let broker = start().await;
    let client = client(&broker).await;
    let (admin, producer) = (client.admin(), client.producer(ProducerConfig::default()).unwrap());
    let write = async |topic: &str| {
        let receipt = producer.send(ProducerRecord::new(topic, "value")).await.ok()?.await.ok()?;
        receipt.offset
    };
    admin.create_topic(NewTopic::new("orders").partitions(1)).await.unwrap();
    assert_eq!(write("orders").await, Some(0));

    admin.delete_topic("orders").await.unwrap();
    admin.undelete_topic(Undelete::new("orders").named("renamed")).await.unwrap();
    assert_eq!(write("renamed").await, Some(1));

    // This time, the producer notices the deletion.
    admin.delete_topic("renamed").await.unwrap();
    assert_eq!(write("renamed").await, None);
    admin.undelete_topic("renamed").await.unwrap();
    assert_eq!(write("renamed").await, Some(2));
    broker.stop().await;
}

#[tokio::test]
async fn topics_are_managed_through_typed_admin_api() {
    let broker = start().await;
    let client = client(&broker).await;
    let admin = client.admin();

    let new_topic =
        || NewTopic::new("orders").partitions(2).replication_factor(1).config("retention_ms", 60_000);
    assert_eq!(admin.create_topic(new_topic().dry_run()).await.unwrap().partitions.len(), 2);
    assert_eq!(error_code(admin.topic("orders").await), ErrorCode::UnknownTopic);
    let created = admin.create_topic(new_topic()).await.unwrap();
    assert_eq!((created.name.as_str(), created.replication_factor), ("orders", 1));
    assert_eq!(error_code(admin.create_topic(new_topic()).await), ErrorCode::TopicExists);

    let topic = admin.topic("orders").await.unwrap();
    let broker_info = admin.brokers().await.unwrap().remove(0);
    assert_eq!((broker_info.state, broker_info.replicas, broker_info.leaders), (BrokerState::Alive, 2, 2));
    assert_eq!(broker_info.address, broker.node.addresses().grpc.to_string());
    assert!(topic.partitions.iter().all(|partition| partition.leader == Some(broker_info.id)), "{topic:?}");
    assert_eq!((topic.config["retention_ms"].as_str(), topic.id), ("60000", created.id));
    assert_eq!(topic.overridden, ["retention_ms"]);

    let change = TopicChange::new("orders").partitions(3).reset("retention_ms").config("description", "new");
    let changed = admin.alter_topic(change).await.unwrap();
    assert_eq!((changed.partitions.len(), changed.overridden), (3, vec!["description".to_owned()]));
    assert_eq!(client.partitions("orders").await.unwrap(), 3);

    produce(&client, 5).await;
    let replicas = admin.replicas("orders").await.unwrap();
    let written = replicas.iter().find(|replica| replica.partition == 0).unwrap();
    assert_eq!((written.role, written.high_watermark, &written.error), (ReplicaRole::Leader, 5, &None));

    assert_eq!(admin.topics().await.unwrap().len(), 1);
    admin.delete_topic("orders").await.unwrap();
    assert_eq!(error_code(admin.delete_topic("orders").await), ErrorCode::UnknownTopic);

    // The same methods also accept and return the protobuf messages.
    let request = pb::CreateTopicRequest { name: "orders".into(), wait_ms: 10_000, ..Default::default() };
    assert!(admin.create_topic(request).await.unwrap().ready_ms > 0);
    let request = pb::DeleteTopicRequest { name: "orders".into(), dry_run: true };
    assert!(!admin.delete_topic(request).await.unwrap().topic_id.is_empty());
    broker.stop().await;
}

#[tokio::test]
async fn groups_are_described_and_reset_through_typed_api() {
    let broker = start().await;
    let client = client(&broker).await;
    client.admin().create_topic(NewTopic::new("orders").partitions(1)).await.unwrap();
    produce(&client, 8).await;
    let groups = client.groups();
    assert_eq!(error_code(groups.describe("billing").await), ErrorCode::UnknownGroup);

    let mut member = client.group_consumer(GroupConfig::new("billing")).unwrap();
    member.subscribe(["orders"]).unwrap();
    for read in 1..=8 {
        assert!(member.next(TEST_TIMEOUT).await.unwrap().is_some());
        let metrics = member.metrics();
        assert_eq!((metrics.records, metrics.lag), (read, Some(8 - read)), "{metrics:?}");
    }
    let group = groups.describe("billing").await.unwrap();
    assert_eq!((group.state, group.members.len()), (GroupState::Stable, 1));
    assert_eq!(group.partitions[0].member.as_ref(), Some(&group.members[0].id));
    assert_eq!(group.members[0].subscription, ["orders"]);
    member.close().await.unwrap();

    produce(&client, 2).await;
    let group = groups.describe("billing").await.unwrap();
    assert_eq!((group.state, group.lag_records), (GroupState::Empty, Some(2)));
    let partition = TopicPartition { topic: "orders".into(), partition: PartitionIndex(0) };
    let rewind = || GroupReset::new("billing", Position::Offset(3)).partition("orders", 0);
    for (reset, expected_offset) in [(rewind().dry_run(), 8), (rewind(), 3)] {
        let moved = groups.reset(reset).await.unwrap();
        assert_eq!((&moved[0].at, moved[0].before, moved[0].after), (&partition, Some(8), 3));
        assert_eq!(groups.offsets("billing").await.unwrap()[&partition], expected_offset);
    }

    groups.pause("billing").await.unwrap();
    assert!(groups.list().await.unwrap()[0].paused);
    groups.resume("billing").await.unwrap();
    assert!(!groups.list().await.unwrap()[0].paused);
    groups.delete("billing").await.unwrap();
    assert_eq!(groups.list().await.unwrap(), []);
    broker.stop().await;
}

#[tokio::test]
async fn consumer_metrics_report_lag() {
    let broker = start().await;
    let client = client(&broker).await;
    client.admin().create_topic(NewTopic::new("orders").partitions(1)).await.unwrap();
    produce(&client, 100).await;
    let config = ConsumerConfig { max_poll_records: 30, ..ConsumerConfig::default() };
    let mut consumer = client.consumer(config).unwrap();
    consumer.assign_topic("orders").await.unwrap();
    let mut read = 0;
    while read < 100 {
        read += consumer.poll(TEST_TIMEOUT).await.unwrap().len() as u64;
        let metrics = consumer.metrics();
        assert_eq!(
            (metrics.records, metrics.lag, metrics.errors),
            (read, Some(100 - read), 0),
            "{metrics:?}"
        );
        assert!(metrics.bytes > 0 && metrics.batches > 0);
    }
    assert_eq!(consumer.poll(Duration::ZERO).await.unwrap(), []);
    assert_eq!(consumer.metrics().buffered_bytes, 0);

    let metrics = client.metrics();
    assert_eq!((metrics.connections, metrics.connects, metrics.connect_errors), (1, 1, 0), "{metrics:?}");
    assert!(metrics.calls > 0 && metrics.call_errors == 0, "{metrics:?}");
    broker.stop().await;
}

#[tokio::test]
async fn topics_support_labels_and_deletion_protection() {
    let broker = start().await;
    let client = client(&broker).await;
    let admin = client.admin();
    let new_topic = NewTopic::new("orders").partitions(1).label("team", "shop").label("old", "").protect();
    assert!(admin.create_topic(new_topic.clone().dry_run()).await.unwrap().protected);
    let created = admin.create_topic(new_topic).await.unwrap();
    assert_eq!((created.labels.len(), created.protected), (2, true));
    assert_eq!(error_code(admin.delete_topic("orders").await), ErrorCode::TopicProtected);
    let shorten_retention = || TopicChange::new("orders").config("retention_ms", 1_000);
    assert_eq!(error_code(admin.alter_topic(shorten_retention()).await), ErrorCode::TopicProtected);
    assert_eq!(error_code(admin.alter_topic(shorten_retention().dry_run()).await), ErrorCode::TopicProtected);

    let text = "Zoë <b>&\u{202e}";
    let change = TopicChange::new("orders").label("team", text).remove_label("old");
    let changed = admin.alter_topic(change).await.unwrap();
    assert_eq!(changed.labels, [("team".to_owned(), text.to_owned())].into());
    for (key, value) in [("", "x"), ("old-", "x"), ("team", "two\nlines")] {
        let rejected = admin.alter_topic(TopicChange::new("orders").label(key, value)).await;
        assert_eq!(error_code(rejected), ErrorCode::InvalidConfig, "{key}={value}");
    }
    assert_eq!(
        admin.alter_topic(shorten_retention().unprotect()).await.unwrap().config["retention_ms"],
        "1000"
    );
    admin.delete_topic("orders").await.unwrap();

    let deleted = admin.deleted_topics().await.unwrap().remove(0);
    assert!(deleted.left > TEST_TIMEOUT && deleted.topic.labels == changed.labels);
    admin.create_topic(NewTopic::new("orders").partitions(1)).await.unwrap();
    assert_eq!(error_code(admin.undelete_topic("orders").await), ErrorCode::TopicExists);
    for (name, expected) in [("no name", ErrorCode::InvalidTopicName), ("orders", ErrorCode::TopicExists)] {
        assert_eq!(error_code(admin.undelete_topic(Undelete::new("orders").named(name)).await), expected);
    }
    let undelete = Undelete::new("orders").named("orders-old");
    assert_eq!(admin.undelete_topic(undelete.clone().dry_run()).await.unwrap().name, "orders-old");
    let restored = admin.undelete_topic(undelete).await.unwrap();
    assert_eq!(
        (restored.name.as_str(), &restored.id, &restored.labels),
        ("orders-old", &created.id, &changed.labels)
    );
    assert_eq!(admin.topics().await.unwrap().len(), 2);
    broker.stop().await;
}

#[tokio::test]
async fn undelete_restores_records_and_group_offsets() {
    let broker = start().await;
    let client = client(&broker).await;
    let admin = client.admin();
    let new_topic = || NewTopic::new("orders").partitions(1).replication_factor(1);
    let first = admin.create_topic(new_topic()).await.unwrap();
    produce(&client, 10).await;
    let groups = client.groups();
    let reset = GroupReset::new("billing", Position::Offset(7)).partition("orders", 0);
    groups.reset(reset).await.unwrap();

    admin.delete_topic("orders").await.unwrap();
    let listed = admin.list_deleted_topics(pb::ListDeletedTopicsRequest {}).await.unwrap().topics;
    assert_eq!(listed.len(), 1);
    assert!(listed[0].removed_ms > listed[0].deleted_ms);
    // A new topic has taken the name in the meantime.
    admin.create_topic(new_topic()).await.unwrap();
    let request = || pb::UndeleteTopicRequest { name: "orders".into(), ..Default::default() };
    assert_eq!(error_code(admin.undelete_topic(request()).await), ErrorCode::TopicExists);
    admin.delete_topic("orders").await.unwrap();
    let newest = pb::UndeleteTopicRequest { dry_run: true, ..request() };
    let newest = admin.undelete_topic(newest).await.unwrap().topic.unwrap().topic_id;
    assert_ne!(newest, first.id.to_string(), "should pick the most recently deleted topic");

    let oldest = pb::UndeleteTopicRequest { topic_id: first.id.to_string(), ..request() };
    assert_eq!(admin.undelete_topic(oldest).await.unwrap().topic.unwrap().topic_id, first.id.to_string());
    let mut consumer = client.consumer(ConsumerConfig::default()).unwrap();
    consumer.assign([("orders", 0)]).await.unwrap();
    consumer.seek("orders", 0, Position::Earliest).unwrap();
    let mut read = 0;
    while read < 10 {
        read += consumer.poll(TEST_TIMEOUT).await.unwrap().len();
    }
    produce(&client, 1).await;
    assert_eq!(
        groups.describe("billing").await.unwrap().lag_records,
        Some(4),
        "11 records, committed offset 7"
    );
    let unknown = pb::UndeleteTopicRequest { name: "never".into(), ..Default::default() };
    assert_eq!(error_code(admin.undelete_topic(unknown).await), ErrorCode::UnknownTopic);
}

/// Fetches "prices" from the beginning and returns the batch headers. `gaps` says whether the client supports
/// offset gaps within a batch.
async fn fetch_batch_headers(broker: &TestBroker, gaps: bool) -> Vec<BatchHeader> {
    let item = pb::PartitionFetch { topic: "prices".into(), ..Default::default() };
    let request = pb::FetchRequest { partitions: vec![item], gaps, ..Default::default() };
    let response = broker.broker().await.fetch(request).await.unwrap().into_inner();
    split_batches(response.partitions[0].batches.clone()).map(|batch| batch.unwrap().0).collect()
}

#[tokio::test]
async fn compacted_topic_keeps_latest_record_per_key() {
    let broker = start().await;
    let client = client(&broker).await;
    let topic =
        NewTopic::new("prices").partitions(1).replication_factor(1).config("cleanup.policy", "compact");
    client.admin().create_topic(topic).await.unwrap();
    let producer = client.producer(ProducerConfig::default()).unwrap();
    let write = async |record: ProducerRecord| producer.send(record).await.unwrap().await;
    assert_eq!(
        write(ProducerRecord::new("prices", "1")).await.unwrap_err().api().code,
        ErrorCode::InvalidRecord
    );
    for number in 0..300 {
        drop(
            producer
                .send(ProducerRecord::new("prices", number.to_string()).key(format!("{}", number % 7)))
                .await
                .unwrap(),
        );
    }
    write(ProducerRecord::tombstone("prices", "3")).await.unwrap();
    write(ProducerRecord::new("prices", "last").key("9")).await.unwrap();

    let request = pb::CompactTopicRequest { name: "prices".into(), partitions: Vec::new() };
    assert_eq!(client.admin().compact_topic(request).await.unwrap().partitions, 1);
    let deadline = Instant::now() + TEST_TIMEOUT;
    let gapped = loop {
        let batches = fetch_batch_headers(&broker, true).await;
        if batches.iter().map(|batch| batch.record_count).sum::<i32>() == 8 {
            break batches;
        }
        assert!(Instant::now() < deadline, "{batches:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    };
    assert!(gapped.iter().any(BatchHeader::has_gaps));
    let dense = fetch_batch_headers(&broker, false).await;
    assert!(
        !dense.iter().any(BatchHeader::has_gaps)
            && dense.iter().map(|batch| batch.record_count).sum::<i32>() == 8
    );

    let mut consumer = client.consumer(ConsumerConfig::default()).unwrap();
    consumer.on_notice(|notice| panic!("unexpected notice: {notice:?}"));
    consumer.assign_topic("prices").await.unwrap();
    let mut remaining = BTreeMap::new();
    while remaining.len() < 8 {
        let text = |bytes: Option<Bytes>| bytes.map(|bytes| String::from_utf8(bytes.to_vec()).unwrap());
        remaining.extend(
            consumer
                .poll(TEST_TIMEOUT)
                .await
                .unwrap()
                .into_iter()
                .map(|consumed| (text(consumed.key).unwrap(), text(consumed.value))),
        );
    }
    let value_of = |key: &str| remaining[key].as_deref();
    assert_eq!(
        (value_of("9"), value_of("3"), value_of("5"), value_of("6")),
        (Some("last"), None, Some("299"), Some("293"))
    );
    broker.stop().await;
}
