//! Measures how quickly the partitions of a group member are reassigned after it crashes, and after it closes
//! cleanly.

use std::time::Duration;

use anyhow::{Context, Result};
use client::GroupConfig;
use cluster_test::harness::{BackgroundMember, TestCluster, eventually};
use tokio::time::Instant;

use crate::benchmark_framework::{Benchmark, Measurements, ResultTableRowSpec};

const PARTITIONS: u32 = 12;
const SESSION_TIMEOUT_MS: u32 = 6_000;
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn benchmark() -> Benchmark {
    let rows = vec![
        ResultTableRowSpec::new(
            "died",
            "s",
            "reassignment after a consumer crashes, 6 s session timeout, worst of three runs",
        )
        .worst_run()
        .at_most(f64::from(SESSION_TIMEOUT_MS) / 1e3 + 1.0),
        ResultTableRowSpec::new("left", "s", "reassignment after a consumer closes, worst of three runs")
            .worst_run()
            .at_most(1.0),
    ];
    Benchmark::altair_only("replace", "one consumer crashes and another closes cleanly", 3, measure, rows)
}

async fn measure() -> Result<Measurements> {
    let cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", PARTITIONS, 3).await?;
    let mut members = Vec::new();
    for _ in 0..3 {
        members.push(start_member(&cluster).await?);
    }
    wait_until_balanced(&members).await?;
    let started_at = Instant::now();
    members.pop().context("the group has no member left")?.crash().await;
    wait_until_balanced(&members).await?;
    let crash_recovery_secs = started_at.elapsed().as_secs_f64();
    let started_at = Instant::now();
    members.pop().context("the group has no member left")?.close().await?;
    wait_until_balanced(&members).await?;
    Ok(Measurements::from([("died", crash_recovery_secs), ("left", started_at.elapsed().as_secs_f64())]))
}

async fn start_member(cluster: &TestCluster) -> Result<BackgroundMember> {
    let config = GroupConfig { session_timeout_ms: SESSION_TIMEOUT_MS, ..GroupConfig::new("billing") };
    BackgroundMember::start(cluster.brokers.bootstrap(), config, "orders").await
}

/// Waits until the partitions are distributed evenly among the members.
async fn wait_until_balanced(members: &[BackgroundMember]) -> Result<()> {
    let per_member = PARTITIONS as usize / members.len();
    eventually("an even partition assignment", WAIT_TIMEOUT, || async {
        members.iter().all(|member| member.partition_count() == per_member).then_some(())
    })
    .await
}
