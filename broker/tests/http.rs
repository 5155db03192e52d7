//! Tests the HTTP frontend of a single broker: health checks, metrics, error responses and malformed
//! requests.

use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use crate::support::{self, TEST_TIMEOUT, parse_response, start};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ready_broker_reports_every_component_healthy() {
    let broker = start().await;
    broker.topic("t", 2).await;
    let (status, body) = broker.get("/health").await;
    let document: serde_json::Value = serde_json::from_str(&body).expect("should be valid JSON");
    assert_eq!((status, document["status"].as_str()), (200, Some("healthy")), "{body}");
    for component in [
        "wal",
        "partition_logs",
        "raft_groups",
        "metadata",
        "peers",
        "clock",
        "disk",
        "writes",
        "connections",
        "push",
        "caches",
        "background_tasks",
        "limits",
        "stored_data",
    ] {
        let report = &document["components"][component];
        assert_eq!(report["status"], "healthy", "{component}: {body}");
        assert_eq!(report["history"].as_array().and_then(|all| all.last()).unwrap()["status"], "healthy");
    }
    assert_eq!(document["summary"]["total_components"], 14);
    let writes = &document["components"]["writes"];
    assert_eq!(
        (&writes["details"]["success_rate"], &writes["thresholds"]["success_rate"]),
        (&1.0.into(), &0.95.into())
    );
    for path in ["/health/live", "/health/ready", "/health/startup"] {
        assert_eq!(broker.get(path).await.0, 200, "{path}");
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_waiting_for_bootstrap_is_live_but_not_ready() {
    let mut config = support::config();
    config.cluster.seeds = vec!["127.0.0.1:1".into()];
    config.cluster.bootstrap_expect = Some(3);
    let fatal = engine::runtime::FatalShutdown::new();
    let env = engine::runtime::Env {
        disk: std::sync::Arc::new(disk::faulty::FaultyDisk::without_crashes()),
        io: engine::runtime::disk_io(),
        disk_scheduler: engine::runtime::DiskScheduler::new(engine::runtime::disk_io()),
        memory: Default::default(),
        net: std::sync::Arc::new(engine::runtime::TcpNet),
        clock: engine::runtime::Clock::system(),
        random: engine::runtime::Random::from_os().expect("OS RNG should be available"),
        tasks: engine::runtime::TaskScope::root(fatal.clone()),
        fatal: fatal.clone(),
        wal: engine::runtime::WalDriver::Thread,
        probe: engine::runtime::BrokerEventReporter::default(),
        remote_store: None,
        remote_tuning: Default::default(),
    };
    let disk = env.disk.clone();
    let node = broker::node::Node::start(config, env).await.expect("broker should start");
    let broker = support::TestBroker { node, disk, fatal };
    assert_eq!(broker.get("/health/live").await.0, 200);
    for path in ["/health/ready", "/health/startup", "/health"] {
        assert_eq!(broker.get(path).await.0, 503, "{path}");
    }
    let (mut admin, mut client) = (broker.admin().await, broker.broker().await);
    let rejections = [
        admin.describe_topics(pb::DescribeTopicsRequest::default()).await.expect_err("should not be ready"),
        admin.list_brokers(pb::ListBrokersRequest {}).await.expect_err("should not be ready"),
        admin.cluster_status(pb::ClusterStatusRequest {}).await.expect_err("should not be ready"),
        client.get_metadata(pb::GetMetadataRequest::default()).await.expect_err("should not be ready"),
    ];
    for rejection in rejections {
        let error = ApiError::from_status(&rejection);
        assert!(error.code == ErrorCode::NotReady && error.retriable(), "{error}");
    }
    let wait_for_reason = async {
        loop {
            let request = pb::ListBrokersRequest {};
            let rejection = ApiError::from_status(&admin.list_brokers(request).await.expect_err("not ready"));
            if rejection.reason.contains("1 of 3 required brokers are available") {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, wait_for_reason)
        .await
        .expect("error should report the bootstrap progress");
    let mut kafka = support::kafka::RawKafkaClient::connect(&broker).await;
    assert_eq!(
        kafka.receive().await,
        None,
        "Kafka clients try another broker only if this one closes the connection"
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_use_their_documented_names() {
    let broker = start().await;
    let (status, text) = broker.get("/metrics").await;
    assert_eq!(status, 200);
    for name in [
        "altair_messages_received_total",
        "altair_messages_stored_total",
        "altair_batch_size",
        "altair_flush_duration_seconds",
        "altair_health_status 1.0",
        "altair_component_health{component=\"wal\"}",
        "altair_active_connections",
        "altair_connections_total",
        "altair_connection_errors_total",
        "altair_messages_failed_total{reason=\"overloaded\"} 0",
        "altair_disk_free_bytes",
        "altair_segment_wal_bytes 0",
        "altair_produce_seconds",
    ] {
        assert!(text.contains(name), "{name} is missing");
    }
    assert!(text.ends_with("# EOF\n"));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_path_returns_problem_document() {
    let broker = start().await;
    let (status, body) = broker.get("/nope").await;
    let problem: serde_json::Value = serde_json::from_str(&body).expect("should be valid JSON");
    assert_eq!(
        (status, problem["status"].as_u64(), problem["code"].as_str()),
        (404, Some(404), Some("ALT-1001"))
    );
    let post = b"POST /health HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
    let response = broker.send_raw(broker.node.addresses().http, post).await;
    assert_eq!(parse_response(&response).0, 405);
    assert!(String::from_utf8_lossy(&response).contains("allow: GET, HEAD\r\n"));
    let without_host = b"GET /health HTTP/1.1\r\nConnection: close\r\n\r\n";
    assert_eq!(parse_response(&broker.send_raw(broker.node.addresses().http, without_host).await).0, 400);
    let head = b"HEAD /health/live HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
    assert_eq!(
        parse_response(&broker.send_raw(broker.node.addresses().http, head).await),
        (200, String::new())
    );
    // This is the default health check of a load balancer.
    let probe = broker.send_raw(broker.node.addresses().http, b"OPTIONS / HTTP/1.0\r\n\r\n").await;
    assert!(
        parse_response(&probe).0 == 204 && String::from_utf8_lossy(&probe).contains("allow: GET, HEAD\r\n")
    );
    broker.stop().await;
}

/// DNS rebinding protection: browser requests for an unknown host name are rejected, while other clients may
/// use any host name.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn host_allowlist_applies_only_to_browsers() {
    let mut config = support::config();
    config.http.hosts = vec!["altair.example.com".into()];
    let broker = support::start_with(config).await;
    let browser_headers = "Accept-Language: en\r\n";
    for (path, host, headers, expected) in [
        ("/", "evil.example:8080", browser_headers, 403),
        ("/metrics", "evil.example:8080", browser_headers, 403),
        ("/api/v1/topics", "evil.example", browser_headers, 403),
        ("/api/v1/topics", "evil.example", "Origin: http://evil.example\r\n", 403),
        ("/api/v1/topics", "evil.example", "", 200),
        ("/metrics", "evil.example", "", 200),
        ("/health", "evil.example", browser_headers, 200),
        ("/", "altair.example.com:8080", browser_headers, 200),
        ("/", "localhost:8080", browser_headers, 200),
    ] {
        let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n{headers}Connection: close\r\n\r\n");
        let (status, body) =
            parse_response(&broker.send_raw(broker.node.addresses().http, request.as_bytes()).await);
        assert_eq!(status, expected, "{path} as {host} {headers}: {body}");
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn malformed_requests_are_rejected_and_listener_stays_available() {
    let broker = start().await;
    let address = broker.node.addresses().http;
    let long_path = format!("GET /{} HTTP/1.1\r\nHost: x\r\n\r\n", "a".repeat(200_000));
    let many_headers: String = (0..500).map(|n| format!("h{n}: v\r\n")).collect();
    let many_headers = format!("GET / HTTP/1.1\r\nHost: x\r\n{many_headers}\r\n");
    let body =
        [b"POST /health HTTP/1.1\r\nHost: x\r\nContent-Length: 1000000\r\n\r\n".as_slice(), &[b'x'; 300_000]]
            .concat();
    let noise: Vec<u8> = (0..50_000_u32).map(|n| n.wrapping_mul(2_654_435_761).to_le_bytes()[3]).collect();
    let cases: [&[u8]; 9] = [
        b"",
        &noise,
        long_path.as_bytes(),
        many_headers.as_bytes(),
        &body,
        b"GET /health HTTP/9.9\r\n\r\n",
        b"\xff\xfe /health HTTP/1.1\r\n\r\n",
        b"POST /health HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\nFFFFFFFFFFFFFFFF\r\n",
        b"POST /health HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\nContent-Length: 7\r\n\r\nabcde",
    ];
    for bytes in cases {
        let (status, _) = parse_response(&broker.send_raw(address, bytes).await);
        assert!(status == 0 || (400..600).contains(&status), "{status}");
    }
    assert_eq!(broker.get("/health/live").await.0, 200);
    assert_eq!(broker.fatal.reason(), None);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn incomplete_request_header_times_out() {
    let broker = start().await;
    let mut stream = TcpStream::connect(broker.node.addresses().http).await.expect("should connect");
    stream.write_all(b"GET /health HTTP/1.1\r\nHo").await.expect("write should succeed");
    let mut response = Vec::new();
    let closed = tokio::time::timeout(Duration::from_secs(25), stream.read_to_end(&mut response)).await;
    let _ = closed.expect("broker should close the connection");
    broker.stop().await;
}

/// TCP probes that only connect, and scrapers that keep an idle connection, do not count as connection
/// errors.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connection_without_request_is_not_counted_as_error() {
    let broker = start().await;
    let addresses = broker.node.addresses();
    for address in [addresses.http, addresses.grpc] {
        let mut probe = TcpStream::connect(address).await.expect("should connect");
        probe.shutdown().await.expect("should end cleanly");
        // The broker closes its side once it has observed the shutdown.
        let mut rest = Vec::new();
        let _ = tokio::time::timeout(TEST_TIMEOUT, probe.read_to_end(&mut rest))
            .await
            .expect("broker should close");
    }
    let (_, metrics) = broker.get("/metrics").await;
    assert!(metrics.contains("altair_connection_errors_total 0\n"), "{metrics}");
    broker.stop().await;
}
