//! Benchmarks clients that do not batch: many connections to one listener, each with one record in flight.

#![expect(clippy::disallowed_methods, reason = "the connection tasks end with the benchmark")]

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use cluster_test::harness::{TestCluster, cpu_seconds};
use futures::future::try_join_all;
use hdrhistogram::Histogram;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tonic::transport::Channel;
use wire::pb;
use wire::pb::broker_client::BrokerClient;
use wire::record::{Compression, RecordBatchBuilder};

use super::benchmark_framework::Measurements;
use super::partition_scale_suite::wal_counters;

const CONNECTIONS: usize = 64;
const REPLICAS: u32 = 3;
const TOPIC: &str = "single";
const VALUE: [u8; 100] = [b'x'; 100];

/// The protocol over which records are produced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    /// One broker receives the records for 12 partitions and forwards them to the leaders.
    Http,
    /// The records are sent to the leader of a single partition. The same applies to `Kafka`.
    Grpc,
    Kafka,
}

/// A three-broker cluster with the benchmark topic, and the listener to produce to.
struct ClusterAndListener {
    cluster: TestCluster,
    protocol: Protocol,
    address: SocketAddr,
}

/// Measures unbatched writes. The reported CPU time includes all brokers and this process.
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
    let total_cpu = || anyhow::Ok(target.cluster.usage()?.cpu_seconds + cpu_seconds("self")?);
    let ((entries, syncs), before) = (wal_counters(&target.cluster).await?, total_cpu()?);
    let latencies = target.write(duration).await?;
    let (count, cpu_used) = (latencies.len() as f64, total_cpu()? - before);
    let (replicated_records, after) = (count * f64::from(REPLICAS), wal_counters(&target.cluster).await?);
    let (stored, expected) = (target.count_records().await?, warmup_records + latencies.len());
    ensure!(stored == expected, "the topic has {stored} records instead of {expected}");
    Ok(Measurements::from([
        ("records", count / duration.as_secs_f64()),
        ("p99", latencies.value_at_quantile(0.99) as f64 / 1e3),
        ("cpu", cpu_used / count * 1e6),
        ("in_entry", replicated_records / (after.0 - entries)),
        ("in_sync", replicated_records / (after.1 - syncs)),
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
            Protocol::Kafka => addresses.kafka,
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

/// Returns the length of the first response in a buffer, or `None` while it is incomplete. Fails if the
/// response reports an error.
type ResponseLengthFn = fn(&[u8]) -> Result<Option<usize>>;

enum Connection {
    /// A raw TCP connection that sends the same pre-encoded request every time.
    Plain {
        stream: TcpStream,
        request: Bytes,
        response: BytesMut,
        response_length: ResponseLengthFn,
    },
    Grpc(BrokerClient<Channel>),
}

impl Connection {
    async fn open(protocol: Protocol, address: SocketAddr) -> Result<Self> {
        let (request, response_length): (_, ResponseLengthFn) = match protocol {
            Protocol::Http => (http_request(address), http_response_length),
            Protocol::Kafka => (kafka_request()?, kafka_response_length),
            Protocol::Grpc => {
                return Ok(Self::Grpc(BrokerClient::connect(format!("http://{address}")).await?));
            }
        };
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self::Plain { stream, request, response: BytesMut::with_capacity(4 << 10), response_length })
    }

    /// Writes a record and waits until it is acknowledged.
    async fn write(&mut self) -> Result<()> {
        match self {
            Self::Plain { stream, request, response, response_length } => {
                stream.write_all(request).await?;
                loop {
                    if let Some(length) = response_length(response)? {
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

/// Encodes a Kafka Produce request (version 3) with `acks=all`.
fn kafka_request() -> Result<Bytes> {
    let mut batch = RecordBatchBuilder::new(Compression::None);
    batch.push(1, None, Some(&VALUE), &[]);
    let (batch, mut request) = (batch.build()?, Vec::new());
    // API key, API version, correlation ID (two halves), null client ID, null transactional ID, acks.
    [0, 3, 0, 0, -1, -1, -1].into_iter().for_each(|field| request.put_i16(field));
    // Timeout, topic count.
    [30_000, 1].into_iter().for_each(|field| request.put_i32(field));
    request.put_i16(TOPIC.len().try_into()?);
    request.put_slice(TOPIC.as_bytes());
    // Partition count, partition index, batch length.
    [1, 0, batch.len().try_into()?].into_iter().for_each(|field| request.put_i32(field));
    request.put_slice(&batch);
    Ok([&u32::try_from(request.len())?.to_be_bytes()[..], &request].concat().into())
}

fn kafka_response_length(buffer: &[u8]) -> Result<Option<usize>> {
    /// Position of the error code, which follows the size, correlation ID, topic count, topic name, partition
    /// count and partition index.
    const ERROR_CODE_POSITION: usize = 4 + 4 + 4 + 2 + TOPIC.len() + 4 + 4;
    let Some(length) = buffer.first_chunk() else { return Ok(None) };
    let Some(response) = buffer.get(..4 + usize::try_from(u32::from_be_bytes(*length))?) else {
        return Ok(None);
    };
    let error = response.get(ERROR_CODE_POSITION..ERROR_CODE_POSITION + 2);
    ensure!(error == Some(&[0, 0]), "the Kafka listener responded with error code {error:?}");
    Ok(Some(response.len()))
}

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
