//! Tests the budgets of file descriptors and of the write-ahead log, and the accounting of memory.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use broker::config::StorageMode;
use futures::future::join_all;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tonic::transport::Endpoint;
use wire::pb;
use wire::pb::admin_client::AdminClient;
use wire::pb::broker_client::BrokerClient;
use wire::record::Compression;

use crate::queues::webhooks::MockWebhookEndpoint;
use crate::support::kafka::{RawKafkaClient, batch};
use crate::support::process::{BrokerProcess, serve_command, spawn_broker};
use crate::support::{self, poll_until, rest};

/// Returns the broker, and its gRPC, HTTP and Kafka addresses.
async fn start_with_128_descriptors(dir: &Path) -> (BrokerProcess, [SocketAddr; 3]) {
    let (serve, mut limited) = (serve_command(dir), Command::new("sh"));
    limited
        .args(["-c", r#"ulimit -n 128 && exec "$@""#, "sh"])
        .arg(serve.get_program())
        .args(serve.get_args());
    let (child, mut log, started) =
        spawn_broker(limited.args(["--set=limits.connections_per_address=0", "--set=push.allow=127.0.0.1"]));
    let broker = BrokerProcess(child);
    std::thread::spawn(move || std::io::copy(&mut log, &mut std::io::sink()));
    let started: Value = serde_json::from_str(&started).unwrap();
    let fields = started.get("fields").unwrap_or(&started);
    let [grpc, http, kafka] =
        ["grpc", "http", "kafka"].map(|name| fields[name].as_str().unwrap().parse::<SocketAddr>().unwrap());
    poll_until(async || rest::get(http, "/health/ready").await.0, |status| *status == 200).await;
    (broker, [grpc, http, kafka])
}

/// Clients take all the connections that they can get, both before and after the replicas are created.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_leave_file_descriptors_for_replicas_and_health_checks() {
    const PARTITIONS: u32 = 50;
    let dir = tempfile::tempdir().unwrap();
    let (_broker, [grpc, http, kafka]) = start_with_128_descriptors(dir.path()).await;
    // The oldest connection is never closed.
    let channel = Endpoint::from_shared(format!("http://{grpc}")).unwrap().connect().await.unwrap();
    let mut admin = AdminClient::new(channel.clone());
    let topic = |name: &str, partitions| pb::CreateTopicRequest {
        name: name.into(),
        partitions,
        ..Default::default()
    };
    assert!(
        admin.create_topic(topic("too-large", 60)).await.unwrap_err().message().contains("limits.replicas")
    );

    let mut idle = Vec::new();
    let mut fill_connections = async |max: u64| {
        let connect = async || {
            let streams = join_all((0..16).map(|_| TcpStream::connect(kafka))).await;
            (streams, rest::get(http, "/health").await.1["components"]["connections"]["details"].take())
        };
        for _ in 0..6 {
            idle.push(connect().await.0);
        }
        let is_full = |details: &Value| *details == json!({ "open": max, "max": max });
        idle.push(poll_until(connect, |(_, details)| is_full(details)).await.0);
    };
    fill_connections(64).await;
    admin.create_topic(topic("orders", PARTITIONS)).await.unwrap();
    fill_connections(18).await;

    for partition in 0..PARTITIONS {
        let records = vec![support::record("k", "v")];
        let item = pb::PartitionProduce {
            topic: "orders".into(),
            partition: Some(partition),
            records,
            ..Default::default()
        };
        let request = pb::ProduceRequest { partitions: vec![item], timeout_ms: 10_000, ..Default::default() };
        let produce =
            async || BrokerClient::new(channel.clone()).produce(request.clone()).await.unwrap().into_inner();
        poll_until(produce, |response| response.results[0].error.is_none()).await;
    }
    assert_eq!(rest::get(http, "/health/live").await.0, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn webhooks_leave_file_descriptors_for_replicas() {
    const SUBSCRIPTIONS: usize = 80;
    let dir = tempfile::tempdir().unwrap();
    let (broker, [_, http, _]) = start_with_128_descriptors(dir.path()).await;
    let mut endpoint = MockWebhookEndpoint::start(|_| "200 OK").await;
    let create = async |path: &str, body: Value| {
        let (status, response) = rest::send(http, &format!("POST /api/v1/{path}"), body).await;
        assert!(status < 300, "{response}");
    };
    create("topics", json!({ "name": "orders", "partitions": 1 })).await;
    for number in 0..SUBSCRIPTIONS {
        let name = format!("hook-{number}");
        create("subscriptions", json!({ "name": name, "topics": ["orders"], "url": endpoint.url })).await;
    }
    create("messages", json!({ "topic": "orders", "value": "tea" })).await;
    for _ in 0..SUBSCRIPTIONS {
        endpoint.next().await;
        let open = std::fs::read_dir(format!("/proc/{}/fd", broker.0.id())).unwrap().count();
        assert!(open < 96, "with {open} of 128 descriptors in use, the broker opens no segment");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn memory_of_a_topic_is_reported_and_freed_with_it() {
    let mut config = support::config();
    config.topics.delete_retention_ms = 0;
    let broker = support::start_with(config).await;
    let http = rest::http(&broker);
    let usage = async || {
        let text = broker.get("/metrics").await.1;
        ["tail_cache", "segments", "producers", "key_index", "key_records", "time_series"].map(|component| {
            let series = format!("altair_memory_component_bytes{{component=\"{component}\"}} ");
            text.lines().find_map(|line| line.strip_prefix(&series)?.parse::<u64>().ok())
        })
    };
    let settings = json!({ "cleanup_policy": "compact", "key_index": "true" });
    let topic = json!({ "name": "table", "partitions": 1, "config": settings });
    assert_eq!(rest::send(http, "POST /api/v1/topics", topic).await.0, 201);
    let use_topic = async || {
        rest::call(http, "PUT /api/v1/topics/table/keys/read", "idempotency-key: once\r\n", "v").await;
        rest::call(http, "PUT /api/v1/topics/table/keys/written", "", "v").await;
        rest::get(http, "/api/v1/topics/table/keys/read").await;
        usage().await
    };
    // The cluster has four series with 361 steps of four bytes.
    let unused = [0, 0, 0, 0, 0, 4 * 361 * 4].map(Some);
    poll_until(use_topic, |used| used.iter().zip(&unused).all(|(used, unused)| used > unused)).await;
    assert!(rest::call(http, "DELETE /api/v1/topics/table", "", "").await.0 < 300);
    poll_until(usage, |used| *used == unused).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn allocator_overhead_is_reported_and_excludes_cached_records() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, [_, http, _]) = start_with_128_descriptors(dir.path()).await;
    assert_eq!(rest::send(http, "POST /api/v1/topics", json!({ "name": "t", "partitions": 8 })).await.0, 201);
    for partition in (0..8).cycle().take(16) {
        let record = json!({ "topic": "t", "partition": partition, "value": "x".repeat(900_000) });
        assert!(rest::send(http, "POST /api/v1/messages", record).await.0 < 300);
    }
    let measure = async || {
        let metrics = rest::call(http, "GET /metrics", "", "").await.2;
        let status = std::fs::read_to_string(format!("/proc/{}/status", broker.0.id())).unwrap();
        let number_after = |text: &str, prefix: &str| -> u64 {
            text.split_once(prefix).unwrap().1.split_whitespace().next().unwrap().parse().unwrap()
        };
        let component = |name| number_after(&metrics, &format!("component=\"{name}\"}}"));
        [component("allocator_overhead"), component("tail_cache"), number_after(&status, "RssAnon:") << 10]
    };
    poll_until(measure, |[overhead, cached, anonymous]| {
        *overhead > 0 && *cached > 4 << 20 && overhead + cached <= *anonymous
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn smallest_wal_limit_works_with_the_default_file_size() {
    let mut config = support::config();
    let storage = &mut config.storage;
    (storage.mode, storage.wal_outstanding_max, storage.wal_pool_files) = (StorageMode::Disk, 128 << 20, 1);
    let broker = support::start_with(config).await;
    broker.topic("t", 1).await;
    let mut client = RawKafkaClient::connect(&broker).await;
    let records = batch(&[&"x".repeat(500_000)], Compression::None);
    for offset in 0..150 {
        assert_eq!(client.produce("t", 0, -1, &records).await, (0, offset));
    }
    broker.stop().await;
}
