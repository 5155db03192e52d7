//! Measures the lag of a mirror and the write outage of a switchover. Both clusters have one broker, and a
//! proxy delays the traffic between them.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use client::{
    ByteStream, Client, ClientConfig, Compression, Connect, Consumer, ConsumerConfig, Position, Producer,
    ProducerConfig, ProducerRecord, TcpConnect,
};
use cluster_test::chaos::fabric::{
    ChaosClusterSpec, ClusterWithFaultNetwork, LinkEndpoint, LinkShaping, LinkState, NetworkBackendKind,
};
use cluster_test::harness::{TestCluster, altair, eventually};
use futures::future::{BoxFuture, try_join, try_join_all};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use wire::pb;

use super::benchmark_framework::{Benchmark, Measurements, ResultTableRowSpec};

const MIRROR: &str = "remote";
const TOPIC: &str = "orders";
const PARTITIONS: u32 = 100;
const ONE_WAY_DELAY_MS: u32 = 50;
const RECORD_BYTES: usize = 1_024;
/// 20 MiB/s.
const RECORDS_PER_SECOND: u32 = 20 * 1_024;
/// The number of consecutive records that go to the same partition.
const RECORDS_PER_BATCH: u32 = 64;
const WARM_UP_RECORDS: u32 = 2 * RECORDS_PER_SECOND;
const RECORDS: u32 = WARM_UP_RECORDS + 10 * RECORDS_PER_SECOND;
/// Interval between the writes to a partition during the switchover. The measured outage can exceed the real
/// one by twice this interval.
const PROBE_INTERVAL: Duration = Duration::from_millis(50);
const STEP_TIMEOUT: Duration = Duration::from_secs(40);

/// The partition and offset of a record, which are the same in both clusters.
type RecordPosition = (u32, u64);

/// Connects to a broker's listener instead of the proxy that it advertises, so that producers are not delayed.
#[derive(Debug)]
struct DirectConnector(String);

impl Connect for DirectConnector {
    fn connect(&self, _address: &str) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>> {
        TcpConnect.connect(&self.0)
    }
}

pub(super) fn benchmark() -> Benchmark {
    let rows = vec![
        ResultTableRowSpec::new("rate", "MiB/s", "write rate at the source").at_least(19.0),
        ResultTableRowSpec::new("p50", "ms", "ack at the source to read at the target, p50"),
        ResultTableRowSpec::new("p99", "ms", "… p99").at_most(1_000.0),
        ResultTableRowSpec::new(
            "outage",
            "ms",
            "switchover at 20 writes/s per partition: longest write outage",
        )
        .at_most(3_000.0),
    ];
    let description = "mirror of 100 partitions between two single-broker clusters, 100 ms round trip";
    Benchmark::altair_only("mirror", description, 1, || measure().boxed_local(), rows)
}

async fn measure() -> Result<Measurements> {
    let dir = tempfile::tempdir()?;
    let spec = ChaosClusterSpec {
        brokers: 1,
        dir: dir.path().to_owned(),
        binary: altair(),
        settings: BTreeMap::new(),
        adjustable_clocks: false,
        adjustable_fsyncs: false,

        disk_bytes: None,
    };
    let mut fabric = ClusterWithFaultNetwork::prepare(NetworkBackendKind::Proxy, &spec, 1).await?;
    fabric.start(1)?;
    fabric.cluster.wait_ready(1, STEP_TIMEOUT).await?;
    // The target broker is a client of the source. The proxy delays each direction.
    let slow = LinkState::Shaped(LinkShaping { delay_ms: ONE_WAY_DELAY_MS, ..LinkShaping::default() });
    fabric.set_links([(LinkEndpoint::Clients, LinkEndpoint::Broker(1))], slow)?;
    let listener = fabric.cluster.bootstrap().pop().context("the source has no broker")?;
    let connect = Arc::new(DirectConnector(listener));
    let source = Client::start(ClientConfig { connect, ..ClientConfig::new(fabric.cluster.bootstrap()) })?;
    let cluster = TestCluster::start(1).boxed_local().await?;
    let target = cluster.client().boxed_local().await?;
    cluster.create_topic(&source, TOPIC, PARTITIONS, 1).boxed_local().await?;
    create_mirror(&target, fabric.client_config(|_| true).bootstrap).boxed_local().await?;

    let lag = timeout(STEP_TIMEOUT, measure_lag(&source, &target).boxed_local());
    let mut measurements = lag.await.context("the target did not receive all records in time")??;
    let outage = timeout(STEP_TIMEOUT, measure_switchover(&source, &target).boxed_local());
    let outage = outage.await.context("the switchover did not finish in time")??;
    measurements.insert("outage", outage.as_secs_f64() * 1e3);
    Ok(measurements)
}

async fn create_mirror(target: &Client, from: Vec<String>) -> Result<()> {
    let request = pb::CreateMirrorRequest {
        name: MIRROR.to_owned(),
        from,
        topics: vec![TOPIC.to_owned()],
        ..pb::CreateMirrorRequest::default()
    };
    target.mirrors().create_mirror(request).boxed_local().await?;
    eventually("the copy of the topic", STEP_TIMEOUT, || target.partitions(TOPIC).map(Result::ok)).await?;
    Ok(())
}

async fn measure_lag(source: &Client, target: &Client) -> Result<Measurements> {
    let producer =
        source.producer(ProducerConfig { compression: Compression::None, ..ProducerConfig::default() })?;
    let mut consumer = target.consumer(ConsumerConfig::default())?;
    consumer.assign_topic(TOPIC).await?;
    consumer.seek_all(Position::Earliest);
    let (value, started_at) = (Bytes::from(vec![b'x'; RECORD_BYTES]), Instant::now());
    let writes = stream::iter(0..RECORDS)
        .then(|number| {
            let due_at = started_at + Duration::from_secs(number.into()) / RECORDS_PER_SECOND;
            let partition = number / RECORDS_PER_BATCH % PARTITIONS;
            let (producer, value) = (&producer, value.clone());
            async move {
                if number.is_multiple_of(RECORDS_PER_BATCH) {
                    sleep_until(due_at).await;
                }
                producer.send(ProducerRecord::new(TOPIC, value).partition(partition)).await
            }
        })
        .map(|delivery| async move {
            let ack = delivery?.await?;
            anyhow::Ok(((ack.partition, ack.offset.context("an ack has no offset")?), Instant::now()))
        })
        .buffer_unordered(RECORDS as usize)
        .try_collect::<Vec<(RecordPosition, Instant)>>();
    let (acks, reads) = try_join(writes.boxed_local(), read_all(&mut consumer).boxed_local()).await?;

    let write_time = acks.last().context("no record was written")?.1 - started_at;
    let mut lags = Vec::new();
    for (position, acked_at) in acks.iter().skip(WARM_UP_RECORDS as usize) {
        let read_at = reads.get(position).context("the target lacks an acknowledged record")?;
        lags.push(read_at.saturating_duration_since(*acked_at));
    }
    lags.sort_unstable();
    let percentile_ms = |percent: usize| lags[lags.len() * percent / 100].as_secs_f64() * 1e3;
    let rate = f64::from(RECORDS) * RECORD_BYTES as f64 / f64::from(1 << 20) / write_time.as_secs_f64();
    Ok(Measurements::from([("rate", rate), ("p50", percentile_ms(50)), ("p99", percentile_ms(99))]))
}

/// Returns the time at which the consumer received each record.
async fn read_all(consumer: &mut Consumer) -> Result<BTreeMap<RecordPosition, Instant>> {
    let mut reads = BTreeMap::new();
    while reads.len() < RECORDS as usize {
        let records = consumer.poll(Duration::from_secs(1)).await?;
        let read_at = Instant::now();
        reads.extend(records.iter().map(|record| ((record.partition, record.offset), read_at)));
    }
    Ok(reads)
}

/// Switches over while every partition is being written to, and returns the longest outage of any partition.
async fn measure_switchover(source: &Client, target: &Client) -> Result<Duration> {
    let old = source.producer(ProducerConfig::default())?;
    let new = target.producer(ProducerConfig::default())?;
    let probes = (0..PARTITIONS).map(|partition| probe_outage(&old, &new, partition).boxed_local());
    let switchover = async {
        let request = pb::StartSwitchoverRequest { name: MIRROR.to_owned(), force: false };
        let mirror = target.mirrors().start_switchover(request).boxed_local().await?;
        ensure!(mirror.state != "active", "the switchover was cancelled: {:?}", mirror.warnings);
        anyhow::Ok(())
    };
    let (outages, ()) = try_join(try_join_all(probes), switchover).await?;
    outages.into_iter().max().context("the topic has no partitions")
}

/// Writes to the source until it rejects a record, and then to the target until it accepts one. Returns the
/// time from the last ack of the source to the first ack of the target.
async fn probe_outage(source: &Producer, target: &Producer, partition: u32) -> Result<Duration> {
    let record = || ProducerRecord::new(TOPIC, "probe").partition(partition);
    let mut last_ack_at = Instant::now();
    while source.send(record()).await?.await.is_ok() {
        last_ack_at = Instant::now();
        sleep(PROBE_INTERVAL).await;
    }
    while target.send(record()).await?.await.is_err() {
        sleep(PROBE_INTERVAL).await;
    }
    Ok(last_ack_at.elapsed())
}
