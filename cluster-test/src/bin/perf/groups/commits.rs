//! Measures offset commit throughput, and how much commits slow down producers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use cluster_test::harness::TestCluster;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior};
use wire::pb;

use crate::altair::bench_at;
use crate::contest::{Contest, Figures, Row};

/// Number of partitions in each commit request.
const PARTITIONS: u32 = 250;
/// Number of groups that commit concurrently.
const GROUPS: u64 = 8;
/// Target rate, in committed partition offsets per second.
const WANTED: f64 = 50_000.0;
/// Duration of each phase of the benchmark.
const RUN: Duration = Duration::from_secs(8);

pub(super) fn contest() -> Contest {
    let rows = vec![
        Row::new("commits", "/s", "partition offsets committed per second, no other load").at_least(WANTED),
        Row::new(
            "beside",
            "/s",
            "partition offsets committed per second alongside producers, at a target rate of 50,000",
        )
        .at_least(WANTED * 0.95),
        Row::new("lost", "%", "producer throughput lost to commits, at 4,000 records/s of 1 KiB")
            .at_most(20.0),
        Row::new("p99_alone", "ms", "… p99 ack latency without commits"),
        Row::new("p99_beside", "ms", "… p99 ack latency during commits"),
    ];
    Contest::alone("commits", "eight groups commit offsets at full speed", (1, measure), rows)
}

async fn measure() -> Result<Figures> {
    let cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    // The topic that offsets are committed for needs no replication. The topic that is produced to has three
    // replicas.
    cluster.topic(&client, "wide", PARTITIONS, 1).await?;
    cluster.topic(&client, "orders", 6, 3).await?;
    let (most, ()) = commit_during(&cluster, None, async {
        tokio::time::sleep(RUN).await;
        Ok(())
    })
    .await?;
    // A steady load, far below the capacity of the brokers.
    let args = ["produce", "--topic", "orders", "--rate", "4000"];
    let bootstrap = cluster.brokers.bootstrap();
    let produce = || bench_at(&bootstrap, &args, Some(RUN.as_secs()));
    let alone = produce().await?;
    let (commits, beside) = commit_during(&cluster, Some(WANTED), produce()).await?;
    let of = |figures: &Figures, name| figures.get(name).copied().context(name);
    let lost = 1.0 - of(&beside, "records")? / of(&alone, "records")?;
    Ok(Figures::from([
        ("commits", most),
        ("beside", commits),
        ("lost", lost.max(0.0) * 100.0),
        ("p99_alone", of(&alone, "p99")?),
        ("p99_beside", of(&beside, "p99")?),
    ]))
}

/// Commits offsets until `workload` completes. Returns the committed partition offsets per second and the
/// result of the workload.
async fn commit_during<T>(
    cluster: &TestCluster,
    rate: Option<f64>,
    other: impl Future<Output = Result<T>>,
) -> Result<(f64, T)> {
    let stop = Arc::new(AtomicBool::new(false));
    let ended = Arc::clone(&stop);
    let (commits, other) = tokio::join!(commit_until(cluster, rate, stop), async move {
        let other = other.await;
        ended.store(true, Ordering::Relaxed);
        other
    });
    Ok((commits?, other?))
}

/// Commits offsets for all partitions on behalf of groups without members, until `stop` is set. Returns the
/// committed partition offsets per second.
async fn commit_until(cluster: &TestCluster, rate: Option<f64>, stop: Arc<AtomicBool>) -> Result<f64> {
    let done = Arc::new(AtomicU64::new(0));
    let started = Instant::now();
    let mut tasks = JoinSet::new();
    for group in 0..GROUPS {
        let (client, stop, done) = (cluster.client().await?, Arc::clone(&stop), Arc::clone(&done));
        tasks.spawn(async move {
            let every =
                rate.map(|rate| Duration::from_secs_f64(f64::from(PARTITIONS) * GROUPS as f64 / rate));
            let mut ticks = tokio::time::interval(every.unwrap_or(Duration::from_nanos(1)));
            ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
            let mut offset = 0;
            while !stop.load(Ordering::Relaxed) {
                if every.is_some() {
                    ticks.tick().await;
                }
                offset += 1;
                client.groups().commit_offsets(commit(group, offset)).await?;
                done.fetch_add(u64::from(PARTITIONS), Ordering::Relaxed);
            }
            anyhow::Ok(())
        });
    }
    while let Some(ended) = tasks.join_next().await {
        ended??;
    }
    Ok(done.load(Ordering::Relaxed) as f64 / started.elapsed().as_secs_f64())
}

fn commit(group: u64, offset: u64) -> pb::CommitOffsetsRequest {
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
