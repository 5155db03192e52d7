//! Mirrors between two in-process clusters: a column of the test matrix, and scenarios.

use std::path::Path;
use std::sync::Arc;

use api::{
    AclOperation, AclRule, CreateMirrorRequest, MirrorState, MirrorTopicHealth, PutUserRequest, ResourceKind,
    SaslMechanism, SecretText, SourceCredentials, TopicDescription, UpdateMirrorRequest,
};
use client::{Client, ClientConfig, ErrorCode, ProducerConfig, ProducerRecord};
use disk::faulty::FaultyDisk;
use disk::{Disk, OpenOptions};
use futures::future::join;
use serde_json::{Value, json};
use wire::ids::{GroupId, Offset, PartitionIndex, TopicPartition};

use super::mirror_cluster::{MIRROR, TestCluster, context, mirror_request};
use super::scripted_log::{ExpectedLogRecord, ScriptedPartition};
use crate::support::{self, poll_until, rest};

/// The copy has the visible records at their offsets. A switchover aborts an open transaction, which reveals
/// the committed records behind it.
pub async fn mirror(log: ScriptedPartition<'_>) {
    let target = TestCluster::start(1).await;
    target.create_mirror(mirror_request(log.broker, &[&log.topic])).await.unwrap();
    let read = async || -> Option<Vec<ExpectedLogRecord>> {
        let records = target.records(&log.topic, 0, log.start).await?.into_iter();
        let convert = |record: wire::record::OwnedRecord| {
            ExpectedLogRecord::from_bytes(record.offset.0, record.key.as_deref(), record.value.as_deref())
        };
        Some(records.map(convert).collect())
    };
    poll_until(async || read().await, |records| *records == Some(log.visible())).await;
    target.switchover().await;
    assert_eq!(read().await, Some(log.committed()));
    assert_eq!(target.status().await.topics[0].lost_records, 0);
    target.write(&log.topic, "z").await;
    let end = log.end + u64::from(log.has_open_transaction());
    assert_eq!(read().await.unwrap().pop().unwrap().offset, end);
    target.stop().await;
}

pub async fn two_clusters(topics: &[&str]) -> (TestCluster, TestCluster) {
    let (source, target) = join(TestCluster::start(1), TestCluster::start(1)).await;
    for topic in topics {
        source.0[0].topic(topic, 1).await;
    }
    (source, target)
}

fn describe(cluster: &TestCluster, topic: &str) -> Option<TopicDescription> {
    cluster.api().mirrors.watch().borrow().topic(topic).map(|topic| (&**topic).into())
}

pub fn committed_offset(cluster: &TestCluster, group: &str, topic: &str) -> Option<u64> {
    let image = cluster.api().mirrors.watch().borrow().clone();
    let offsets =
        image.consumer_groups.get(&GroupId(group.to_owned()))?.offsets.get(&image.topic(topic)?.id)?;
    Some(offsets.get(&PartitionIndex(0))?.offset.0)
}

pub async fn commit(cluster: &TestCluster, group: &str, topic: &str, offset: u64) {
    let offsets = json!({ "offsets": [{ "topic": topic, "partition": 0, "offset": offset }] });
    cluster.send(&format!("POST groups/{group}/offsets"), offsets).await;
}

pub async fn receive(cluster: &TestCluster, queue: &str) -> Vec<Value> {
    let response =
        cluster.send(&format!("POST queues/{queue}/receive"), json!({ "max": 10, "wait": "10s" })).await;
    response["messages"].as_array().unwrap().clone()
}

pub async fn register_schema(cluster: &TestCluster, subject: &str, kind: &str) -> (u16, Value) {
    let body = json!({ "schema": format!("{kind:?}") });
    rest::send(rest::http(&cluster.0[0]), &format!("POST /subjects/{subject}/versions"), body).await
}

fn failback_request(source: &TestCluster, topics: &[&str]) -> CreateMirrorRequest {
    CreateMirrorRequest { failback: true, ..mirror_request(&source.0[0], topics) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mirror_follows_settings_partitions_and_new_topics() {
    let (source, target) = two_clusters(&["shop.orders", "other"]).await;
    source.write("shop.orders", "abc").await;
    commit(&source, "billing", "shop.orders", 2).await;
    target.mirror(&source, &["shop.*"]).await;
    target.expect_values("shop.orders", 0, "abc").await;
    assert_eq!(target.records("shop.orders", 0, 0).await, source.records("shop.orders", 0, 0).await);
    poll_until(async || committed_offset(&target, "billing", "shop.orders"), |offset| *offset == Some(2))
        .await;
    assert_eq!(target.try_write("shop.orders", "x", Some("x")).await.0, 409);

    target.pause(&source, "shop.orders").await;
    let metrics = target.0[0].get("/metrics").await.1;
    assert!(metrics.contains("altair_mirror_lag_records{mirror=\"m\",topic=\"shop.orders\"} 1"), "{metrics}");
    let change = json!({ "partitions": 3, "config": { "retention_ms": "3d" }, "labels": { "team": "shop" } });
    source.send("PATCH topics/shop.orders", change).await;
    source.send("POST messages", json!({ "topic": "shop.orders", "partition": 2, "value": "new" })).await;
    for topic in ["shop.carts", "shop.taken"] {
        source.0[0].topic(topic, 1).await;
        source.write(topic, "s").await;
    }
    target.0[0].topic("shop.taken", 1).await;
    target.write("shop.taken", "t").await;
    target.resume().await;

    target.expect_values("shop.carts", 0, "s").await;
    let expected = source.records("shop.orders", 2, 0).await;
    poll_until(async || target.records("shop.orders", 2, 0).await, |records| *records == expected).await;
    let (copy, original) =
        (describe(&target, "shop.orders").unwrap(), describe(&source, "shop.orders").unwrap());
    assert_eq!((copy.config, copy.labels), (original.config, original.labels));
    assert_eq!(describe(&target, "other"), None);
    target.expect_stopped("shop.taken", "already exists").await;
    target.expect_values("shop.taken", 0, "t").await;
    join(source.stop(), target.stop()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mirror_switchover_under_load_loses_and_duplicates_nothing() {
    const PARTITIONS: u32 = 3;
    let (source, target) = join(TestCluster::start(3), TestCluster::start(3)).await;
    source.send("POST topics", json!({ "name": "orders", "partitions": PARTITIONS })).await;
    target.mirror(&source, &["orders"]).await;
    let client =
        Client::connect(ClientConfig::new([source.0[0].node.addresses().grpc.to_string()])).await.unwrap();
    let producer = client.producer(ProducerConfig::default()).unwrap();
    let writers = (0..PARTITIONS).map(async |partition| {
        let mut acknowledged = Vec::new();
        // The rate is limited, because six unoptimized brokers share two threads.
        let mut ticks = tokio::time::interval(std::time::Duration::from_millis(50));
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let value = format!("{partition}-{}", acknowledged.len());
            let record = ProducerRecord::new("orders", value.clone()).partition(partition);
            let started = tokio::time::Instant::now();
            let result = producer.send(record).await.unwrap().await;
            // On a slow machine, even that rate would leave the switchover no CPU time.
            if started.elapsed() > ticks.period() {
                ticks.reset_after(started.elapsed());
            }
            match result {
                Ok(receipt) => acknowledged.push((receipt.offset.unwrap(), value)),
                Err(error) => {
                    assert_eq!((error.api().code, error.definite()), (ErrorCode::TopicReadOnly, true));
                    return acknowledged;
                }
            }
        }
    });
    let switchover = async {
        let has_records =
            |records: &Option<Vec<_>>| records.as_ref().is_some_and(|records| records.len() >= 5);
        poll_until(async || target.records("orders", 0, 0).await, has_records).await;
        target.switchover().await;
    };
    let (written, ()) = join(futures::future::join_all(writers), switchover).await;
    for (partition, acknowledged) in (0..).zip(written) {
        let copied = target.records("orders", partition, 0).await.unwrap().into_iter();
        let copied =
            copied.map(|record| (record.offset.0, String::from_utf8(record.value.unwrap().into()).unwrap()));
        assert_eq!(copied.collect::<Vec<_>>(), acknowledged);
    }
    target.write("orders", "z").await;
    drop((producer, client));
    join(source.stop(), target.stop()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mirror_switchover_moves_groups_queues_and_schemas_and_can_be_reversed() {
    let (eu, us) = two_clusters(&["orders", "dead"]).await;
    eu.send("POST queues", json!({ "name": "work", "topics": ["orders"], "dead_letters": "dead" })).await;
    let webhook = format!("http://{}/", rest::start_endpoint().await);
    eu.send("POST subscriptions", json!({ "name": "hook", "topics": ["orders"], "url": webhook })).await;
    let mut request = mirror_request(&eu.0[0], &["orders", "dead"]);
    request.spec.schemas = true;
    us.create_mirror(request).await.unwrap();

    let id = register_schema(&eu, "orders-value", "string").await.1["id"].clone();
    eu.write("orders", "abc").await;
    us.expect_values("orders", 0, "abc").await;
    let (status, schema) = rest::get(rest::http(&us.0[0]), &format!("/schemas/ids/{id}")).await;
    assert_eq!((status, &schema["schema"]), (200, &json!("\"string\"")), "a schema precedes its records");
    assert!(register_schema(&us, "other", "int").await.0 >= 400);

    let leased = receive(&eu, "work").await;
    eu.send("POST queues/work/settle", json!({ "done": [leased[0]["lease"], leased[2]["lease"]] })).await;
    commit(&eu, "billing", "orders", 2).await;
    us.switchover().await;
    assert_eq!(eu.try_write("orders", "x", Some("x")).await.0, 409);
    assert_eq!(committed_offset(&us, "billing", "orders"), Some(2));
    let leased = receive(&us, "work").await;
    assert_eq!(leased.iter().map(|record| record["offset"].clone()).collect::<Vec<_>>(), [json!(1)]);
    us.send("POST queues/work/settle", json!({ "done": [leased[0]["lease"]] })).await;
    let image = us.api().mirrors.watch().borrow().clone();
    assert!(image.queues[&GroupId("hook".to_owned())].settings.paused.is_some());

    us.write("orders", "d").await;
    commit(&us, "billing", "orders", 4).await;
    eu.create_mirror(failback_request(&us, &["orders", "dead"])).await.unwrap();
    eu.expect_values("orders", 0, "abcd").await;
    eu.wait_for_topic("dead", |topic| topic.state == MirrorTopicHealth::Mirroring).await;
    eu.switchover().await;
    assert_eq!((eu.diverged_topic("orders"), committed_offset(&eu, "billing", "orders")), (None, Some(4)));
    assert_eq!(receive(&eu, "work").await[0]["offset"], 3);
    eu.write("orders", "e").await;
    assert_eq!(us.try_write("orders", "x", Some("x")).await.0, 409);
    join(eu.stop(), us.stop()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mirror_switchover_is_cancelled_if_a_group_or_delayed_record_would_be_left_behind() {
    let (source, target) = two_clusters(&["orders"]).await;
    source.write("orders", "ab").await;
    commit(&source, "billing", "orders", 1).await;
    // A queue has the name that the group needs.
    target.0[0].topic("other", 1).await;
    target.send("POST queues", json!({ "name": "billing", "topics": ["other"] })).await;
    target.mirror(&source, &["orders"]).await;
    let error = target.try_switchover(false).await.unwrap_err();
    assert!(error.to_string().contains("group \"billing\""), "{error}");
    target.send("DELETE queues/billing", json!({})).await;

    source.send("POST messages", json!({ "topic": "orders", "value": "later", "delay": "1h" })).await;
    let error = target.try_switchover(false).await.unwrap_err();
    assert!(error.to_string().contains("delayed"), "{error}");
    source.write("orders", "c").await;
    assert_eq!(target.try_switchover(true).await.unwrap().state, MirrorState::Promoted);
    target.expect_values("orders", 0, "abc").await;
    assert_eq!(committed_offset(&target, "billing", "orders"), Some(1));
    join(source.stop(), target.stop()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mirror_failback_keeps_records_that_only_the_old_cluster_had() {
    let (eu, us) = two_clusters(&["orders", "idle"]).await;
    for topic in ["orders", "idle"] {
        eu.write(topic, "ab").await;
    }
    us.mirror(&eu, &["orders", "idle"]).await;
    join(us.expect_values("orders", 0, "ab"), us.expect_values("idle", 0, "ab")).await;
    us.pause(&eu, "orders").await;
    let status = us.api().mirrors.failover_mirror(&context(), MIRROR.to_owned()).await.unwrap();
    assert!(status.topics.iter().all(|topic| topic.lag_unknown));
    assert_eq!(status.topics.iter().map(|topic| topic.lag_records).sum::<u64>(), 1);
    join(us.write("orders", "c"), us.write("idle", "c")).await;

    eu.create_mirror(failback_request(&us, &["orders", "idle"])).await.unwrap();
    join(eu.expect_values("orders", 0, "abc"), eu.expect_values("idle", 0, "abc")).await;
    eu.expect_values(&eu.diverged_topic("orders").unwrap(), 0, "abp").await;
    assert_eq!(eu.diverged_topic("idle"), None);

    // Only the renamed topic and the new one match the pattern.
    eu.0[0].topic("orders.new", 1).await;
    eu.send("POST queues", json!({ "name": "work", "topics": ["orders.>"], "from": "earliest" })).await;
    eu.write("orders.new", "n").await;
    let leased = receive(&eu, "work").await;
    assert_eq!(leased.iter().map(|record| &record["topic"]).collect::<Vec<_>>(), ["orders.new"]);
    eu.send("POST queues/work/settle", json!({ "done": [leased[0]["lease"]] })).await;
    let diverged = eu.diverged_topic("orders").unwrap();
    eu.send(&format!("POST topics/{diverged}/unseal"), Value::Null).await;
    assert_eq!(receive(&eu, "work").await[0]["topic"], diverged);
    join(eu.stop(), us.stop()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mirror_reports_lost_records_and_stops_topics_that_it_cannot_continue() {
    let topics = ["expired", "deleted", "recreated", "table"];
    let (source, target) = two_clusters(&topics).await;
    let config = json!({ "config": { "cleanup_policy": "compact", "delete_retention_ms": "0" } });
    source.send("PATCH topics/table", config).await;
    target.mirror(&source, &topics).await;
    for topic in topics {
        source.write(topic, "ab").await;
        target.expect_values(topic, 0, "ab").await;
    }
    target.pause(&source, "expired").await;
    source.write("expired", "cde").await;
    let partition = TopicPartition { topic: "expired".to_owned(), partition: PartitionIndex(0) };
    source.api().records.delete_records(&context(), partition, Some(Offset(5))).await.unwrap();
    // The mirror has never seen the partition that loses this record.
    let grow = api::UpdateTopicRequest { name: "expired".to_owned(), partitions: 2, ..Default::default() };
    source.api().topics.update_topic(&context(), grow).await.unwrap();
    source.send("POST messages", json!({ "topic": "expired", "partition": 1, "value": "f" })).await;
    let added = TopicPartition { topic: "expired".to_owned(), partition: PartitionIndex(1) };
    source.api().records.delete_records(&context(), added, None).await.unwrap();
    for topic in ["deleted", "recreated"] {
        source.send(&format!("DELETE topics/{topic}"), json!({})).await;
    }
    source.0[0].topic("recreated", 1).await;
    source.write("recreated", "xyz").await;
    assert!(source.try_write("table", "a", None).await.0 < 300);
    source.write("table", "c").await;
    let compact = async || {
        source.api().compact_topic(&context(), "table".to_owned(), Vec::new()).await.unwrap();
        source.records("table", 0, 0).await.map(|records| records.len())
    };
    poll_until(compact, |count| *count == Some(2)).await;
    target.resume().await;

    target.expect_values("expired", 5, "e").await;
    target.wait_for_topic("expired", |topic| topic.lost_records == 4).await;
    for (topic, reason) in [("deleted", "deleted"), ("recreated", "recreated"), ("table", "tombstones")] {
        target.expect_stopped(topic, reason).await;
        target.expect_values(topic, 0, "ab").await;
    }
    let stopped = target.wait_for_topic("deleted", |topic| topic.lag_unknown).await;
    target.wait_for_topic("deleted", |topic| topic.lag_ms > stopped.lag_ms).await;
    let metrics = target.0[0].get("/metrics").await.1;
    assert!(metrics.contains("altair_mirror_lag_unknown{mirror=\"m\",topic=\"deleted\"} 1"), "{metrics}");
    assert!(target.try_switchover(false).await.unwrap_err().to_string().contains("stopped"));
    let names = vec!["recreated".to_owned(), "table".to_owned()];
    target.api().mirrors.resync_mirror(&context(), MIRROR.to_owned(), names).await.unwrap();
    join(target.expect_values("recreated", 0, "xyz"), target.expect_values("table", 0, "bc")).await;
    target.expect_values(&target.diverged_topic("recreated").unwrap(), 0, "ab").await;
    join(source.stop(), target.stop()).await;
}

fn copy_directory(from: &dyn Disk, to: &dyn Disk, directory: &Path) {
    to.create_dir_all(directory).unwrap();
    for entry in from.list(directory).unwrap() {
        let path = directory.join(&entry.name);
        if entry.is_dir {
            copy_directory(from, to, &path);
            continue;
        }
        let options = |write| OpenOptions { create: write, write, ..Default::default() };
        let mut content = vec![0; usize::try_from(entry.len).unwrap()];
        from.open(&path, options(false)).unwrap().read_exact_at(&mut content, 0).unwrap();
        to.open(&path, options(true)).unwrap().write_at(&content, 0).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mirror_stops_topics_whose_source_was_restored_from_an_old_directory() {
    let topics = ["rewritten", "shorter", "intact"];
    let start = async |disk: Arc<dyn Disk>| {
        TestCluster(vec![support::start_on(support::config(), disk).await.unwrap()])
    };
    let (disk, old_disk): (Arc<dyn Disk>, Arc<dyn Disk>) =
        (Arc::new(FaultyDisk::without_crashes()), Arc::new(FaultyDisk::without_crashes()));
    let (source, target) = join(start(disk.clone()), TestCluster::start(1)).await;
    for topic in topics {
        source.0[0].topic(topic, 1).await;
        source.write(topic, "a").await;
    }
    source.stop().await;
    copy_directory(&*disk, &*old_disk, &support::config().storage.data_dir);
    let source = start(disk).await;
    target.mirror(&source, &topics).await;
    for topic in ["rewritten", "shorter"] {
        source.write(topic, "b").await;
        target.expect_values(topic, 0, "ab").await;
    }
    source.stop().await;
    target.wait_for_topic("intact", |topic| topic.state == MirrorTopicHealth::Unreachable).await;

    let source = start(old_disk).await;
    join(source.write("rewritten", "xy"), source.write("intact", "x")).await;
    let addresses = Some(vec![source.0[0].node.addresses().grpc.to_string()]);
    let update = UpdateMirrorRequest { name: MIRROR.to_owned(), addresses, ..Default::default() };
    target.api().mirrors.update_mirror(&context(), update).await.unwrap();
    for (topic, reason) in [("rewritten", "diverged"), ("shorter", "lost records")] {
        target.expect_stopped(topic, reason).await;
        target.expect_values(topic, 0, "ab").await;
    }
    target.expect_values("intact", 0, "ax").await;
    join(source.stop(), target.stop()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mirror_rejects_itself_rings_existing_topics_and_conflicting_schemas() {
    let ((first, second), third) = join(two_clusters(&["orders", "taken"]), TestCluster::start(1)).await;
    let expect_error =
        async |cluster: &TestCluster, request: CreateMirrorRequest, code: ErrorCode, text: &str| {
            let error = cluster.create_mirror(request).await.unwrap_err();
            assert!(error.code == code && error.to_string().contains(text), "{error}");
        };
    expect_error(&first, mirror_request(&first.0[0], &["orders"]), ErrorCode::MirrorSource, "itself").await;
    second.0[0].topic("taken", 1).await;
    expect_error(&second, mirror_request(&first.0[0], &["taken"]), ErrorCode::TopicExists, "taken").await;
    join(register_schema(&first, "a", "string"), register_schema(&second, "b", "int")).await;
    let mut request = mirror_request(&first.0[0], &["orders"]);
    request.spec.schemas = true;
    expect_error(&second, request, ErrorCode::MirrorSource, "schema ID 1").await;

    first.write("orders", "ab").await;
    second.mirror(&first, &["orders"]).await;
    second.expect_values("orders", 0, "ab").await;
    third.mirror(&second, &["orders"]).await;
    third.expect_values("orders", 0, "ab").await;
    for source in [&second, &third] {
        expect_error(&first, failback_request(source, &["orders"]), ErrorCode::MirrorSource, "cycle").await;
    }
    first.write("orders", "c").await;
    third.expect_values("orders", 0, "abc").await;
    futures::future::join3(first.stop(), second.stop(), third.stop()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mirror_needs_valid_credentials_and_a_switchover_needs_more_permissions() {
    let mut config = support::config();
    config.security.enabled = true;
    config.admin.password = settings::SecretText::new("admin password");
    let (source, target) = join(support::start_with(config), TestCluster::start(1)).await;
    let api = source.node.api();
    let password = |text: &str| SecretText(text.to_owned());
    let user = PutUserRequest {
        name: "mirror".to_owned(),
        password: Some(password("correct horse")),
        ..Default::default()
    };
    api.access.put_user(&context(), user).await.unwrap();
    let topic = api::CreateTopicRequest { name: "orders".to_owned(), partitions: 1, ..Default::default() };
    api.topics.create_topic(&context(), topic).await.unwrap();
    let allow = |permission, kind| {
        let (principal, name, host) = ("mirror".to_owned(), "*".to_owned(), "*".to_owned());
        AclRule { principal, kind, name, prefix: false, permission, allow: true, host }
    };
    let acls = vec![
        allow(AclOperation::Read, ResourceKind::Topic),
        allow(AclOperation::Describe, ResourceKind::Group),
    ];
    api.access.alter_acls(&context(), acls, true).await.unwrap();
    let request = |text: &str| {
        let mut request = mirror_request(&source, &["orders"]);
        let (user, mechanism) = ("mirror".to_owned(), SaslMechanism::default());
        request.spec.source.credentials =
            SourceCredentials::Password { user, password: password(text), mechanism };
        request
    };
    for request in [mirror_request(&source, &["orders"]), request("wrong horse")] {
        let error = target.create_mirror(request).await.unwrap_err();
        assert!(error.code == ErrorCode::MirrorSource && !error.to_string().contains("horse"), "{error}");
    }
    target.create_mirror(request("correct horse")).await.unwrap();
    target.wait_for_topic("orders", |topic| topic.state == MirrorTopicHealth::Mirroring).await;
    let deny = AclRule {
        name: "shop.pay".to_owned(),
        allow: false,
        ..allow(AclOperation::Read, ResourceKind::Topic)
    };
    api.access.alter_acls(&context(), vec![deny], true).await.unwrap();
    target.send("PATCH mirrors/m", json!({ "topics": ["orders", "shop.*", "logs.*"] })).await;
    let warnings =
        poll_until(async || target.status().await.warnings.concat(), |text| text.contains("shop.*")).await;
    assert!(!warnings.contains("logs.*") && !warnings.contains("shop.pay"), "{warnings}");
    let error = target.try_switchover(false).await.unwrap_err();
    assert!(error.to_string().contains("alter"), "{error}");
    let may_be_sealed =
        |status: &api::MirrorStatus| status.warnings.iter().any(|text| text.contains("sealed"));
    poll_until(async || target.status().await, |status| !may_be_sealed(status)).await;
    api.access
        .alter_acls(&context(), vec![allow(AclOperation::Alter, ResourceKind::Topic)], true)
        .await
        .unwrap();
    target.switchover().await;
    join(target.stop(), source.stop()).await;
}
