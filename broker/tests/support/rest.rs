//! Helpers for sending HTTP requests to a test broker or cluster.

use std::net::SocketAddr;
use std::sync::Arc;

use engine::runtime::{FatalShutdown, TaskScope};
use futures::future::join_all;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::{TEST_TIMEOUT, TestBroker, config, start_on};

/// Starts a cluster of `count` brokers with in-memory disks. Webhooks to loopback endpoints are allowed.
pub async fn cluster(count: u32) -> Vec<TestBroker> {
    cluster_with(count, |_| {}).await
}

/// Like [`cluster`], but `configure` can change each broker's configuration.
pub async fn cluster_with(
    count: u32,
    configure: impl Fn(&mut broker::config::BrokerConfig),
) -> Vec<TestBroker> {
    let peers = local_cluster::supervise::free_addresses(count as usize).unwrap();
    let seeds: Vec<String> = peers.iter().map(ToString::to_string).collect();
    let started = (1..).zip(&peers).map(|(id, peer)| {
        let mut config = config();
        (config.node.id, config.peer.addr) = (id, *peer);
        (config.cluster.seeds, config.cluster.bootstrap_expect) = (seeds.clone(), Some(count));
        config.push.allow = vec!["127.0.0.1/32".to_owned(), "localhost".to_owned()];
        configure(&mut config);
        start_on(config, Arc::new(disk::faulty::FaultyDisk::without_crashes()))
    });
    join_all(started).await.into_iter().map(|broker| broker.expect("failed to start the broker")).collect()
}

pub fn http(broker: &TestBroker) -> SocketAddr {
    broker.node.addresses().http
}

/// Sends a request and returns the response's status, head and body. Uses HTTP/1.0 to avoid chunked
/// responses.
pub async fn call(
    address: SocketAddr,
    request_line: &str,
    headers: &str,
    body: &str,
) -> (u16, String, String) {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let length = body.len();
    let request = format!(
        "{request_line} HTTP/1.0\r\nhost: {address}\r\n{headers}content-length: {length}\r\n\r\n{body}"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    tokio::time::timeout(TEST_TIMEOUT, stream.read_to_string(&mut response))
        .await
        .expect("timed out waiting for the response")
        .unwrap();
    let (head, body) = response.split_once("\r\n\r\n").expect("the response should have a complete head");
    (head.split(' ').nth(1).unwrap().parse().unwrap(), head.to_owned(), body.to_owned())
}

pub async fn get(address: SocketAddr, path: &str) -> (u16, Value) {
    let (status, _, body) = call(address, &format!("GET {path}"), "", "").await;
    (status, serde_json::from_str(&body).unwrap_or_else(|error| panic!("{path}: {error}: {body}")))
}

pub async fn send(address: SocketAddr, request_line: &str, body: Value) -> (u16, Value) {
    let (status, _, response) =
        call(address, request_line, "content-type: application/json\r\n", &body.to_string()).await;
    (
        status,
        serde_json::from_str(&response).unwrap_or_else(|error| panic!("{request_line}: {error}: {response}")),
    )
}

/// Starts a webhook endpoint that accepts every request, and returns its address.
pub async fn start_endpoint() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    TaskScope::root(FatalShutdown::new()).spawn("endpoint", async move {
        while let Ok((stream, _)) = listener.accept().await {
            // Ignore clients that disconnect in the middle of a request.
            let _ = handle_request(stream).await;
        }
    });
    address
}

async fn handle_request(stream: TcpStream) -> std::io::Result<()> {
    let (mut stream, mut length) = (BufReader::new(stream), 0);
    loop {
        let mut line = String::new();
        if stream.read_line(&mut line).await? <= "\r\n".len() {
            break;
        }
        let value = line.to_ascii_lowercase();
        length = value.strip_prefix("content-length:").map_or(length, |value| value.trim().parse().unwrap());
    }
    stream.read_exact(&mut vec![0; length]).await?;
    stream.write_all(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n").await
}
