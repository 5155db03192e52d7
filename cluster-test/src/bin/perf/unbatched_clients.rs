//! Benchmarks clients that do not batch: many connections to one listener, each with one record in flight.

#![expect(clippy::disallowed_methods, reason = "the connection tasks end with the benchmark")]

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::{Buf as _, Bytes, BytesMut};
use cluster_test::harness::TestCluster;
use futures::future::try_join_all;
use hdrhistogram::Histogram;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tonic::transport::Channel;
use wire::pb;
use wire::pb::broker_client::BrokerClient;

use super::benchmark_framework::Measurements;

const CONNECTIONS: usize = 64;
const REPLICAS: u32 = 3;
const TOPIC: &str = "single";
const VALUE: [u8; 100] = [b'x'; 100];

/// The protocol over which records are produced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    /// One broker receives the records for 12 partitions and forwards them to the leaders.
    Http,
    /// The records are sent to the leader of a single partition.
    Grpc,
}

/// A three-broker cluster with the benchmark topic, and the listener to produce to.
struct ClusterAndListener {
    cluster: TestCluster,
    protocol: Protocol,
    address: SocketAddr,
}

/// Measures unbatched writes.
///
/// # Errors
/// Fails if a record is rejected, or if the topic has another number of records than were acknowledged.
pub(super) async fn measure(
    binary: PathBuf,
    protocol: Protocol,
    warmup: Duration,
    duration: Duration,
) -> Result<Measurements> {
    let target = ClusterAndListener::start(&binary, protocol).await?;
    let warmup_records = target.write(warmup).await?.len();
    let latencies = target.write(duration).await?;
    let (stored, expected) = (target.count_records().await?, warmup_records + latencies.len());
    ensure!(stored == expected, "the topic has {stored} records instead of {expected}");
    Ok(Measurements::from([
        ("records", latencies.len() as f64 / duration.as_secs_f64()),
        ("p99", latencies.value_at_quantile(0.99) as f64 / 1e3),
    ]))
}

impl ClusterAndListener {
    async fn start(binary: &Path, protocol: Protocol) -> Result<Self> {
        let cluster = TestCluster::start_binary(binary, REPLICAS).await?;
        let client = cluster.client().await?;
        cluster
            .create_topic(&client, TOPIC, if protocol == Protocol::Http { 12 } else { 1 }, REPLICAS)
            .await?;
        let addresses = cluster.brokers.addresses(cluster.wait_for_leader(&client, TOPIC, 0, None).await?)?;
        let address = match protocol {
            Protocol::Http => addresses.http,
            Protocol::Grpc => addresses.grpc,
        };
        Ok(Self { cluster, protocol, address })
    }

    /// Writes on all connections for `duration`. Returns a histogram of the record latencies in microseconds.
    async fn write(&self, duration: Duration) -> Result<Histogram<u64>> {
        let deadline = Instant::now() + duration;
        let writers =
            (0..CONNECTIONS).map(|_| tokio::spawn(write_one_by_one(self.protocol, self.address, deadline)));
        let mut latencies = Histogram::new(3)?;
        for result in try_join_all(writers).await? {
            latencies.add(result?)?;
        }
        ensure!(!latencies.is_empty(), "no record was written");
        Ok(latencies)
    }

    async fn count_records(&self) -> Result<u64> {
        let mut end_offsets = BTreeMap::<u32, u64>::new();
        for replica in self.cluster.client().await?.admin().replicas(TOPIC).await? {
            let end = end_offsets.entry(replica.partition).or_default();
            *end = replica.high_watermark.max(*end);
        }
        Ok(end_offsets.values().sum())
    }
}

async fn write_one_by_one(
    protocol: Protocol,
    address: SocketAddr,
    deadline: Instant,
) -> Result<Histogram<u64>> {
    let (mut connection, mut latencies) = (Connection::open(protocol, address).await?, Histogram::new(3)?);
    loop {
        let sent_at = Instant::now();
        if sent_at >= deadline {
            return Ok(latencies);
        }
        connection.write().await?;
        latencies.record(u64::try_from(sent_at.elapsed().as_micros())?)?;
    }
}

enum Connection {
    /// A raw TCP connection that sends the same pre-encoded request every time.
    Http {
        stream: TcpStream,
        request: Bytes,
        response: BytesMut,
    },
    Grpc(BrokerClient<Channel>),
}

impl Connection {
    async fn open(protocol: Protocol, address: SocketAddr) -> Result<Self> {
        if protocol == Protocol::Grpc {
            return Ok(Self::Grpc(BrokerClient::connect(format!("http://{address}")).await?));
        }
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self::Http { stream, request: http_request(address), response: BytesMut::with_capacity(4 << 10) })
    }

    /// Writes a record and waits until it is acknowledged.
    async fn write(&mut self) -> Result<()> {
        match self {
            Self::Http { stream, request, response } => {
                stream.write_all(request).await?;
                loop {
                    if let Some(length) = http_response_length(response)? {
                        response.advance(length);
                        return Ok(());
                    }
                    ensure!(stream.read_buf(response).await? > 0, "the broker closed the connection");
                }
            }
            Self::Grpc(client) => {
                let records =
                    vec![pb::Record { value: Some(Bytes::from_static(&VALUE)), ..Default::default() }];
                let partition =
                    pb::PartitionProduce { topic: TOPIC.to_owned(), records, ..Default::default() };
                let response = client
                    .produce(pb::ProduceRequest { partitions: vec![partition], ..Default::default() })
                    .await?;
                let result =
                    response.into_inner().results.pop().context("the produce response contains no result")?;
                ensure!(result.error.is_none(), "{:?}", result.error);
                Ok(())
            }
        }
    }
}

fn http_request(address: SocketAddr) -> Bytes {
    let message = format!(r#"{{"topic":"{TOPIC}","value":"{}"}}"#, String::from_utf8_lossy(&VALUE));
    Bytes::from(format!(
        "POST /api/v1/messages HTTP/1.1\r\nhost: {address}\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n{message}",
        message.len()
    ))
}

/// Returns the length of the first response in a buffer, or `None` while it is incomplete. Fails if the
/// response reports an error.
fn http_response_length(buffer: &[u8]) -> Result<Option<usize>> {
    let Some(end) = buffer.windows(4).position(|window| window == b"\r\n\r\n") else { return Ok(None) };
    let head = std::str::from_utf8(&buffer[..end])?;
    ensure!(head.starts_with("HTTP/1.1 200 "), "{}", String::from_utf8_lossy(buffer));
    let length = head.lines().filter_map(|line| line.split_once(':'));
    let mut length = length.filter(|(name, _)| name.eq_ignore_ascii_case("content-length"));
    let (_, length) = length.next().context("the response has no content-length header")?;
    let total_length = end + 4 + length.trim().parse::<usize>()?;
    Ok((buffer.len() >= total_length).then_some(total_length))
}

#[cfg(test)]
mod tests {
    use super::http_response_length;

    #[test]
    fn http_response_length_follows_content_length() {
        let response = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}HTTP/1.1";
        assert_eq!(http_response_length(response).unwrap(), Some(response.len() - 8));
        assert_eq!(http_response_length(&response[..30]).unwrap(), None);
        assert_eq!(http_response_length(&response[..response.len() - 9]).unwrap(), None);
        assert!(http_response_length(b"HTTP/1.1 503 Service Unavailable\r\n\r\n").is_err());
    }
}
