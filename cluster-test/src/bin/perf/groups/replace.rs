//! Measures how quickly the partitions of a group member are reassigned after it crashes, and after it closes
//! cleanly.

use std::time::Duration;

use anyhow::{Context, Result};
use client::GroupConfig;
use cluster_test::harness::{Member, TestCluster, eventually};
use tokio::time::Instant;

use crate::contest::{Contest, Figures, Row};

const PARTITIONS: u32 = 12;
const SESSION_MS: u32 = 6_000;
const PATIENCE: Duration = Duration::from_secs(60);

pub(super) fn contest() -> Contest {
    let rows = vec![
        Row::new(
            "died",
            "s",
            "reassignment after a consumer crashes, 6 s session timeout, worst of three runs",
        )
        .worst()
        .at_most(f64::from(SESSION_MS) / 1e3 + 1.0),
        Row::new("left", "s", "reassignment after a consumer closes, worst of three runs")
            .worst()
            .at_most(1.0),
    ];
    Contest::alone("replace", "one consumer crashes and another closes cleanly", (3, measure), rows)
}

async fn measure() -> Result<Figures> {
    let cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.topic(&client, "orders", PARTITIONS, 3).await?;
    let mut members = Vec::new();
    for _ in 0..3 {
        members.push(join(&cluster).await?);
    }
    share(&members).await?;
    let began = Instant::now();
    members.pop().context("the group has no member left")?.die().await;
    share(&members).await?;
    let died = began.elapsed().as_secs_f64();
    let began = Instant::now();
    members.pop().context("the group has no member left")?.close().await?;
    share(&members).await?;
    Ok(Figures::from([("died", died), ("left", began.elapsed().as_secs_f64())]))
}

async fn join(cluster: &TestCluster) -> Result<Member> {
    let config = GroupConfig { session_timeout_ms: SESSION_MS, ..GroupConfig::new("billing") };
    Member::start(cluster.brokers.bootstrap(), config, "orders").await
}

/// Waits until the partitions are distributed evenly among the members.
async fn share(members: &[Member]) -> Result<()> {
    let each = PARTITIONS as usize / members.len();
    eventually("an even partition assignment", PATIENCE, || async {
        members.iter().all(|member| member.partitions() == each).then_some(())
    })
    .await
}
