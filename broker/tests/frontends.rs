//! Tests pluggable protocol frontends: a broker with an additional line-based text frontend, and the
//! connection limit that all frontends share.

use std::net::SocketAddr;

use api::RequestContext;
use broker::frontends::frontends;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::Instant;

use crate::support::{self, TEST_TIMEOUT, start_with, start_with_frontends};

/// A client for the line-based text protocol.
struct TextClient(BufReader<TcpStream>);

impl TextClient {
    async fn connect(address: SocketAddr) -> Self {
        Self(BufReader::new(TcpStream::connect(address).await.unwrap()))
    }

    async fn request(&mut self, line: &str) -> String {
        self.0.write_all(format!("{line}\n").as_bytes()).await.unwrap();
        self.read_response().await
    }

    async fn read_response(&mut self) -> String {
        let mut response = String::new();
        tokio::time::timeout(TEST_TIMEOUT, self.0.read_line(&mut response))
            .await
            .expect("should get a response")
            .unwrap();
        response.trim_end().to_owned()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn custom_frontend_serves_requests_and_is_advertised() {
    let config = support::config();
    let mut frontends = frontends(&config);
    frontends.push(text_frontend::frontend("127.0.0.1:0".parse().unwrap()));
    let broker = start_with_frontends(frontends, config).await;
    broker.topic("orders", 1).await;
    let mut client =
        TextClient::connect(broker.node.address_of("text").expect("frontend should be listening")).await;
    assert_eq!(client.request("PUT orders customer-7 two coffees").await, "OK 0 0");
    assert_eq!(client.request("PUT orders customer-8 a cake\r").await, "OK 0 1");
    assert_eq!(client.request("GET orders 0 1").await, "RECORD 1 customer-8 a cake");
    assert_eq!(client.request("GET orders 0 0").await, "RECORD 0 customer-7 two coffees");
    assert_eq!(client.request("GET orders 0 2").await, "NOTHING");
    assert_eq!(
        (client.request("TOPICS").await, client.read_response().await),
        ("TOPIC orders 1".into(), "END".into())
    );
    for (invalid, expected) in [
        ("", "commands are: PUT"),
        ("PUT orders", "commands are: PUT"),
        ("put orders a b", "commands are: PUT"),
        ("GET orders one 0", "invalid partition: must be a non-negative integer"),
        ("GET orders 0 -1", "invalid offset: must be a non-negative integer"),
        ("GET nothing 0 0", "nothing"),
        (&"x".repeat(200_000), "line is too long: the limit is 65536 bytes"),
    ] {
        let response = client.request(invalid).await;
        assert!(response.starts_with("ERROR ALT-") && response.contains(expected), "{response}");
    }
    client.0.write_all(b"GET \xff\xfe\n").await.unwrap();
    assert!(client.read_response().await.contains("UTF-8"));
    assert_eq!(client.request("GET orders 0 0").await, "RECORD 0 customer-7 two coffees");
    assert_eq!(broker.get("/health/live").await.0, 200, "the other frontends should also be listening");
    let context = RequestContext::anonymous("text", Instant::now() + TEST_TIMEOUT);
    let brokers = broker.node.api().records.metadata(&context, &[]).unwrap().brokers;
    let advertised = broker.node.address_of("text").map(|address| address.to_string());
    assert_eq!(
        brokers[0].listeners.address("text"),
        advertised.as_deref(),
        "metadata should advertise the frontend's address"
    );
    broker.stop().await;
}

/// A single client address cannot use up all connection slots, whichever frontend it connects to, and
/// rejections appear in the metrics.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn per_address_connection_limit_applies_across_frontends() {
    let mut config = support::config();
    config.limits.connections_per_address = Some(2);
    let broker = start_with(config).await;
    let (http, grpc) = (broker.node.addresses().http, broker.node.addresses().grpc);
    // A connection counts only once the broker has accepted it, which the first byte of a response proves.
    let connect_and_send = async |address, request: &[u8]| {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(request).await.unwrap();
        tokio::time::timeout(TEST_TIMEOUT, stream.read_u8()).await.expect("response should arrive").unwrap();
        stream
    };
    let held = [
        connect_and_send(grpc, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await,
        connect_and_send(http, b"GET /health/live HTTP/1.1\r\nHost: x\r\n\r\n").await,
    ];
    let (status, body) = broker.get("/api/v1/topics").await;
    assert_eq!(status, 429, "{body}");
    assert!(body.contains("limits.connections_per_address"), "{body}");
    assert_eq!(broker.get("/health/live").await.0, 200, "the limit does not apply to health checks");
    let mut rejected = TcpStream::connect(grpc).await.unwrap();
    let mut received = Vec::new();
    let _ = tokio::time::timeout(TEST_TIMEOUT, rejected.read_to_end(&mut received))
        .await
        .expect("connection should close");
    assert_eq!(received, b"");
    let metrics = broker.get("/metrics").await.1;
    drop(held);
    support::poll_until(async || broker.get("/api/v1/topics").await.0, |status| *status == 200).await;
    let metric_prefix = "altair_connections_refused_total{limit=\"connections_per_address\"} ";
    let count =
        metrics.lines().find_map(|line| line.strip_prefix(metric_prefix)).expect("metric should exist");
    assert!(count.parse::<u64>().unwrap() >= 2, "{count}");
    assert!(metrics.contains("altair_connections_refused_total{limit=\"connections\"} 0\n"), "{metrics}");
    broker.stop().await;
}
