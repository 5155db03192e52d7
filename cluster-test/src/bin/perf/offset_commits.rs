//! Measures offset commit throughput, and how much commits slow down producers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use cluster_test::harness::TestCluster;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior};
use wire::pb;

use crate::altair_bench_runner::bench_cluster;
use crate::benchmark_framework::{Benchmark, Measurements, ResultTableRowSpec};

/// Number of partitions in each commit request.
const PARTITIONS: u32 = 250;
/// Number of groups that commit concurrently.
const GROUPS: u64 = 8;
/// Target rate, in committed partition offsets per second.
const TARGET_RATE: f64 = 50_000.0;
/// Duration of each phase of the benchmark.
const PHASE_DURATION: Duration = Duration::from_secs(8);

pub(super) fn benchmark() -> Benchmark {
    let rows = vec![
        ResultTableRowSpec::new("commits", "/s", "partition offsets committed per second, no other load")
            .at_least(TARGET_RATE),
        ResultTableRowSpec::new(
            "beside",
            "/s",
            "partition offsets committed per second alongside producers, at a target rate of 50,000",
        )
        .at_least(TARGET_RATE * 0.95),
        ResultTableRowSpec::new(
            "lost",
            "%",
            "producer throughput lost to commits, at 4,000 records/s of 1 KiB",
        )
        .at_most(20.0),
        ResultTableRowSpec::new("p99_alone", "ms", "… p99 ack latency without commits"),
        ResultTableRowSpec::new("p99_beside", "ms", "… p99 ack latency during commits"),
    ];
    Benchmark::altair_only("commits", "eight groups commit offsets at full speed", 1, measure, rows)
}

async fn measure() -> Result<Measurements> {
    let cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    // The topic that offsets are committed for needs no replication. The topic that is produced to has three
    // replicas.
    cluster.create_topic(&client, "wide", PARTITIONS, 1).await?;
    cluster.create_topic(&client, "orders", 6, 3).await?;
    let (max_rate, ()) = commit_during(&cluster, None, async {
        tokio::time::sleep(PHASE_DURATION).await;
        Ok(())
    })
    .await?;
    // A steady load, far below the capacity of the brokers.
    let args = ["produce", "--topic", "orders", "--rate", "4000"];
    let bootstrap = cluster.brokers.bootstrap();
    let produce = || bench_cluster(&bootstrap, &args, Some(PHASE_DURATION.as_secs()));
    let baseline = produce().await?;
    let (commits, with_commits) = commit_during(&cluster, Some(TARGET_RATE), produce()).await?;
    let metric = |measurements: &Measurements, name| measurements.get(name).copied().context(name);
    let throughput_loss = 1.0 - metric(&with_commits, "records")? / metric(&baseline, "records")?;
    Ok(Measurements::from([
        ("commits", max_rate),
        ("beside", commits),
        ("lost", throughput_loss.max(0.0) * 100.0),
        ("p99_alone", metric(&baseline, "p99")?),
        ("p99_beside", metric(&with_commits, "p99")?),
    ]))
}

/// Commits offsets until `workload` completes. Returns the committed partition offsets per second and the
/// result of the workload.
async fn commit_during<T>(
    cluster: &TestCluster,
    rate: Option<f64>,
    workload: impl Future<Output = Result<T>>,
) -> Result<(f64, T)> {
    let stop = Arc::new(AtomicBool::new(false));
    let stop_flag = Arc::clone(&stop);
    let (commits, result) = tokio::join!(commit_until(cluster, rate, stop), async move {
        let result = workload.await;
        stop_flag.store(true, Ordering::Relaxed);
        result
    });
    Ok((commits?, result?))
}

/// Commits offsets for all partitions on behalf of groups without members, until `stop` is set. Returns the
/// committed partition offsets per second.
async fn commit_until(cluster: &TestCluster, rate: Option<f64>, stop: Arc<AtomicBool>) -> Result<f64> {
    let committed = Arc::new(AtomicU64::new(0));
    let started = Instant::now();
    let mut tasks = JoinSet::new();
    for group in 0..GROUPS {
        let (client, stop, committed) = (cluster.client().await?, Arc::clone(&stop), Arc::clone(&committed));
        tasks.spawn(async move {
            let interval =
                rate.map(|rate| Duration::from_secs_f64(f64::from(PARTITIONS) * GROUPS as f64 / rate));
            let mut ticks = tokio::time::interval(interval.unwrap_or(Duration::from_nanos(1)));
            ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
            let mut offset = 0;
            while !stop.load(Ordering::Relaxed) {
                if interval.is_some() {
                    ticks.tick().await;
                }
                offset += 1;
                client.groups().commit_offsets(commit_request(group, offset)).await?;
                committed.fetch_add(u64::from(PARTITIONS), Ordering::Relaxed);
            }
            anyhow::Ok(())
        });
    }
    while let Some(result) = tasks.join_next().await {
        result??;
    }
    Ok(committed.load(Ordering::Relaxed) as f64 / started.elapsed().as_secs_f64())
}

fn commit_request(group: u64, offset: u64) -> pb::CommitOffsetsRequest {
    let partitions = (0..PARTITIONS).map(|partition| pb::PartitionCommit {
        topic: "wide".into(),
        partition,
        offset,
        ..pb::PartitionCommit::default()
    });
    pb::CommitOffsetsRequest {
        group_id: format!("tool-{group}"),
        partitions: partitions.collect(),
        ..pb::CommitOffsetsRequest::default()
    }
}
