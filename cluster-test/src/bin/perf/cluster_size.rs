//! Measures how costs grow with the number of brokers, consumer groups and writes to a replica.

use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use client::{Client, ProducerConfig, ProducerRecord};
use cluster_test::harness::print_err;
use cluster_test::harness::{BackgroundWriter, TestCluster};
use futures::{StreamExt, TryStreamExt, stream};
use tokio::time::{Instant, sleep};
use wire::pb;

use super::altair_bench_runner::measure_cpu_percent;
use super::benchmark_framework::{Benchmark, Measurements, ResultTableRowSpec, RunOptions};

const MIB: f64 = 1024.0 * 1024.0;
/// Delay before idle CPU is measured. Brokers exchange fast heartbeats for five seconds after a request.
const STABILIZATION_DELAY: Duration = Duration::from_secs(7);
/// Partitions per broker in the second idle measurement, in which most brokers share a partition.
const DENSE_PARTITIONS_PER_BROKER: u32 = 10;
/// Number of commits, and of Raft entries per replica, for each second of `--secs`.
const OPERATIONS_PER_SECOND: u64 = 600;
const USED_REPLICAS: u32 = 50;

pub(super) fn benchmark(options: RunOptions, brokers: u32) -> Benchmark {
    let row = ResultTableRowSpec::new;
    let rows = vec![
        row("idle_small", "% of a core", "idle CPU per broker among 3, one partition per broker"),
        row("idle_large", "% of a core", "… among --brokers (30 by default)"),
        row("idle_ratio", "×", "… ratio").at_most(2.0),
        row("dense_ratio", "×", "… ratio with ten more partitions per broker in the large cluster"),
        row("acked", "records", "large cluster, one broker killed: acknowledged, and all read back"),
        row("gap", "ms", "… longest gap between acks of a partition"),
        row("commit_few", "ms", "CPU of three brokers per offset commit, 100 groups"),
        row("commit_many", "ms", "… 10,000 groups"),
        row("commit_ratio", "×", "… ratio").at_most(1.2),
        row("replica", "MiB", "memory per replica after 600 Raft entries per second of --secs").at_most(0.5),
    ];
    let description = "idle CPU and failover among many brokers, commits among many groups, replica memory";
    Benchmark::altair_only("cluster-size", description, 1, move || measure(options.duration, brokers), rows)
}

async fn measure(duration: Duration, brokers: u32) -> Result<Measurements> {
    let operations = OPERATIONS_PER_SECOND * duration.as_secs();
    let (cluster, client) = start_with_topic(3).await?;
    let idle_small = measure_idle_cpu(&cluster, 3, duration * 3).await?;
    let commit_few = measure_commit_cpu(&cluster, &client, 100, operations).await?;
    let commit_many = measure_commit_cpu(&cluster, &client, 10_000, operations).await?;
    print_err(&format!(
        "3 brokers: {idle_small:.2}% idle, {commit_few:.2} and {commit_many:.2} ms per commit"
    ));
    drop((client, cluster));

    let (mut cluster, client) = start_with_topic(brokers).await?;
    let idle_large = measure_idle_cpu(&cluster, brokers, duration * 2).await?;
    cluster.create_topic(&client, "dense", brokers * DENSE_PARTITIONS_PER_BROKER, 3).await?;
    let idle_dense = measure_idle_cpu(&cluster, brokers, duration).await?;
    print_err(&format!("{brokers} brokers: {idle_large:.2}% idle, {idle_dense:.2}% with more partitions"));
    let (acked, gap) = write_through_kill(&mut cluster, &client, brokers).await?;
    drop((client, cluster));

    Ok(Measurements::from([
        ("idle_small", idle_small),
        ("idle_large", idle_large),
        ("idle_ratio", idle_large / idle_small),
        ("dense_ratio", idle_dense / idle_small),
        ("acked", acked as f64),
        ("gap", gap.as_secs_f64() * 1e3),
        ("commit_few", commit_few),
        ("commit_many", commit_many),
        ("commit_ratio", commit_many / commit_few),
        ("replica", measure_replica_memory(operations).await?),
    ]))
}

/// Starts a cluster with the topic `orders`, which has one partition per broker and three replicas.
async fn start_with_topic(brokers: u32) -> Result<(TestCluster, Client)> {
    let cluster = TestCluster::start_with(brokers, &[("cluster.bootstrap_expect", "3")]).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", brokers, 3).await?;
    cluster.wait_healthy(&client).await?;
    Ok((cluster, client))
}

/// Returns the mean CPU usage of a broker, in percent of one core.
async fn measure_idle_cpu(cluster: &TestCluster, brokers: u32, duration: Duration) -> Result<f64> {
    sleep(STABILIZATION_DELAY).await;
    Ok(measure_cpu_percent(cluster, duration).await? / f64::from(brokers))
}

/// Creates `groups` groups, and returns the CPU time of all brokers for one commit, in milliseconds.
async fn measure_commit_cpu(
    cluster: &TestCluster,
    client: &Client,
    groups: u32,
    commits: u64,
) -> Result<f64> {
    let created = stream::iter(0..groups).map(|group| commit(client, group)).buffer_unordered(64);
    created.try_collect::<()>().await?;
    let before = cluster.usage()?.cpu_seconds;
    for _ in 0..commits {
        commit(client, 0).await?;
    }
    Ok((cluster.usage()?.cpu_seconds - before) * 1e3 / commits as f64)
}

async fn commit(client: &Client, group: u32) -> Result<()> {
    let request = pb::CommitOffsetsRequest {
        group_id: format!("group-{group}"),
        partitions: vec![pb::PartitionCommit { topic: "orders".into(), ..pb::PartitionCommit::default() }],
        ..pb::CommitOffsetsRequest::default()
    };
    client.groups().commit_offsets(request).await.context("failed to commit an offset")?;
    Ok(())
}

/// Kills a partition leader during writes, and fails if an acknowledged record is lost. Returns the number of
/// acknowledged records and the longest gap between acks.
async fn write_through_kill(
    cluster: &mut TestCluster,
    client: &Client,
    partitions: u32,
) -> Result<(usize, Duration)> {
    let writer = BackgroundWriter::start(client, "orders", partitions)?;
    let leader = cluster.wait_for_leader(client, "orders", 0, None).await?;
    sleep(Duration::from_secs(2)).await;
    let killed_at = Instant::now();
    cluster.brokers.kill(leader).await?;
    cluster.wait_for_leader(client, "orders", 0, Some(leader)).await?;
    sleep(Duration::from_secs(2)).await;
    let history = writer.finish().await?;
    history.check(client).await?;
    Ok((history.acked(), history.longest_gap(killed_at)))
}

/// Returns the memory that one replica adds to a broker after `entries` Raft entries, in MiB.
async fn measure_replica_memory(entries: u64) -> Result<f64> {
    let settings = [
        ("limits.tail_cache_bytes", "1MiB"),
        ("storage.fsync", "false"),
        ("storage.flush_interval_ms", "100ms"),
    ];
    let cluster = TestCluster::start_with(1, &settings).await?;
    let client = cluster.client().await?;
    let producer = client.producer(ProducerConfig { linger_ms: 0, ..ProducerConfig::default() })?;
    let mut rss_bytes = [0.0; 2];
    // The first topic fills the buffers and thread heaps that all replicas share. Those grow with the load, so it has the
    // same size as the second.
    for (topic, rss) in ["first", "second"].into_iter().zip(&mut rss_bytes) {
        cluster.create_topic(&client, topic, USED_REPLICAS, 1).await?;
        for _ in 0..entries {
            let mut deliveries = Vec::new();
            for partition in 0..USED_REPLICAS {
                let record = ProducerRecord::new(topic, Bytes::from_static(b"x")).partition(partition);
                deliveries.push(producer.send(record).await?);
            }
            for delivery in deliveries {
                delivery.await?;
            }
        }
        // Entries stay in memory until their replica is flushed, which takes up to 60 flush intervals.
        sleep(STABILIZATION_DELAY).await;
        *rss = cluster.usage()?.rss_bytes_max;
    }
    Ok((rss_bytes[1] - rss_bytes[0]) / MIB / f64::from(USED_REPLICAS))
}
