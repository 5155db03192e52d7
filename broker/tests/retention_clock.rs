//! Tests that neither record timestamps nor a single wrong clock make retention delete data early.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use disk::faulty::FaultyDisk;
use engine::runtime::Clock;
use wire::pb;
use wire::pb::groups_client::GroupsClient;
use wire::pb::partition_offset_query::At;
use wire::pb::reset_offsets_request::To;

use crate::support::{TEST_TIMEOUT, TestBroker, config, poll_until, record, start_on, start_with_clock};

const DAY_MS: i64 = 24 * 3600 * 1000;

async fn create_topic(broker: &TestBroker, name: &str, config: &[(&str, &str)]) {
    let request = pb::CreateTopicRequest {
        name: name.into(),
        partitions: 1,
        config: config.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect(),
        wait_ms: 10_000,
        ..Default::default()
    };
    broker.admin().await.create_topic(request).await.expect("topic should be created");
}

async fn produce(broker: &TestBroker, topic: &str, record: pb::Record) {
    let item = pb::PartitionProduce {
        topic: topic.into(),
        partition: Some(0),
        records: vec![record],
        ..Default::default()
    };
    let request = pb::ProduceRequest { partitions: vec![item], timeout_ms: 10_000, ..Default::default() };
    let response = broker.broker().await.produce(request).await.expect("should get a response").into_inner();
    assert_eq!(response.results[0].error, None);
}

async fn log_start(broker: &TestBroker, topic: &str) -> u64 {
    let query = pb::PartitionOffsetQuery { topic: topic.into(), partition: 0, at: Some(At::Earliest(true)) };
    let request = pb::ListOffsetsRequest { partitions: vec![query], linearizable: false };
    let response =
        broker.broker().await.list_offsets(request).await.expect("should get a response").into_inner();
    response.partitions[0].offset
}

/// Waits until retention has deleted records from `topic`. Retention checks topics in creation order, so by
/// then it has also checked all older topics.
async fn wait_for_retention(broker: &TestBroker, topic: &str) {
    let deadline = tokio::time::Instant::now() + 2 * TEST_TIMEOUT;
    while log_start(broker, topic).await == 0 {
        assert!(tokio::time::Instant::now() < deadline, "retention deleted nothing from {topic}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_and_groups_survive_wrong_timestamps_and_clock_jumps() {
    let disk: Arc<dyn disk::Disk> = Arc::new(FaultyDisk::without_crashes());
    let broker = start_on(config(), disk.clone()).await.expect("broker should start");
    let now_ms = Clock::system().now_ms();
    create_topic(&broker, "import", &[]).await;
    produce(&broker, "import", pb::Record { timestamp_ms: now_ms - 8 * DAY_MS, ..record("k", "old") }).await;
    create_topic(&broker, "brief", &[("retention_ms", "1000")]).await;
    produce(&broker, "brief", pb::Record { timestamp_ms: i64::MAX, ..record("k", "future") }).await;
    let reset = pb::ResetOffsetsRequest {
        group_id: "billing".into(),
        scope: vec![pb::ResetScope { topic: "import".into(), partitions: Vec::new() }],
        to: Some(To::Latest(true)),
        dry_run: false,
    };
    GroupsClient::new(broker.channel().await)
        .reset_offsets(reset)
        .await
        .expect("offset request should succeed");
    wait_for_retention(&broker, "brief").await;
    assert_eq!(log_start(&broker, "import").await, 0, "the record was appended just now");
    broker.stop().await;

    // The machine restarts with a clock that is eight days ahead. Size-based retention still applies.
    let fast_clock = Clock::simulated(|| Clock::system().now_ms() + 8 * DAY_MS);
    let broker =
        start_with_clock(config(), disk.clone(), fast_clock.clone()).await.expect("broker should restart");
    create_topic(&broker, "large", &[("retention_bytes", "1MiB"), ("segment_bytes", "1MiB")]).await;
    for _ in 0..4 {
        produce(&broker, "large", record("k", &"v".repeat(900_000))).await;
    }
    wait_for_retention(&broker, "large").await;
    assert_eq!(log_start(&broker, "import").await, 0, "no other clock confirms the jump");
    let request = pb::FetchOffsetsRequest { group_id: "billing".into(), ..Default::default() };
    let offsets = GroupsClient::new(broker.channel().await)
        .fetch_offsets(request)
        .await
        .expect("offset request should succeed");
    assert_eq!(offsets.into_inner().partitions[0].offset, Some(1));
    let health: serde_json::Value = serde_json::from_str(&broker.get("/health").await.1).unwrap();
    let clock = &health["components"]["clock"];
    assert_eq!(clock["status"], "healthy", "a downtime looks the same");
    for (path, expected) in [
        ("/api/v1/cluster/health", "\"healthy\""),
        ("/health", "records expire early"),
        ("/metrics", "altair_health_conditions{kind=\"wrong-clock\"} 1"),
    ] {
        poll_until(async || broker.get(path).await.1, |body| body.contains(expected)).await;
    }
    assert!(clock["details"]["removal_waits_seconds"].as_u64().unwrap() > 3_000);
    broker.stop().await;

    // Data directories of the first release have no stored time.
    disk.remove(&raft_store::data_dir_layout::last_time_file(&config().storage.data_dir)).unwrap();
    let broker = start_with_clock(config(), disk, fast_clock).await.expect("broker should restart");
    let health: serde_json::Value = serde_json::from_str(&broker.get("/health").await.1).unwrap();
    assert!(health["components"]["clock"]["details"]["removal_waits_seconds"].as_u64().unwrap() > 3_000);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clock_jump_on_a_running_broker_degrades_the_cluster() {
    static JUMP_MS: AtomicI64 = AtomicI64::new(0);
    let clock = Clock::simulated(|| Clock::system().now_ms() + JUMP_MS.load(Ordering::Relaxed));
    let broker = start_with_clock(config(), Arc::new(FaultyDisk::without_crashes()), clock).await.unwrap();
    create_topic(&broker, "events", &[]).await;
    produce(&broker, "events", record("k", "v")).await;
    for (jump_ms, path, expected) in [
        (DAY_MS, "/api/v1/cluster/health", "warning: broker 1: the time jumped"),
        (DAY_MS, "/api/v1/explain/cluster", "records expire early"),
        (0, "/api/v1/cluster/health", "\"healthy\""),
    ] {
        JUMP_MS.store(jump_ms, Ordering::Relaxed);
        poll_until(async || broker.get(path).await.1, |body| body.contains(expected)).await;
    }
    broker.stop().await;
}
