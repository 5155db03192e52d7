//! Measures the CPU cost of 1,000 idle consumer groups.

use std::time::Duration;

use anyhow::Result;
use client::{Client, GroupConfig};
use cluster_test::harness::{TestCluster, eventually};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use wire::pb;

use crate::altair_bench_runner::measure_cpu_percent;
use crate::benchmark_framework::{Benchmark, Measurements, ResultTableRowSpec};

const GROUPS: usize = 1_000;
/// Number of simulated client processes. Each has its own connection to every broker.
const CLIENTS: usize = 50;
const MEASURE_DURATION: Duration = Duration::from_secs(30);
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) fn benchmark() -> Benchmark {
    let description = "1,000 idle groups, heartbeats every 3 s: total CPU of all brokers";
    let rows = vec![
        ResultTableRowSpec::new("with", "% of a core", description).at_most(10.0),
        ResultTableRowSpec::new("without", "% of a core", "… without any group"),
    ];
    Benchmark::altair_only("idle-groups", "1,000 idle consumer groups", 1, measure, rows)
}

async fn measure() -> Result<Measurements> {
    let cluster = TestCluster::start(3).await?;
    let stop = CancellationToken::new();
    let mut tasks = JoinSet::new();
    let admin_client = cluster.client().await?;
    let baseline_cpu = measure_cpu_percent(&cluster, MEASURE_DURATION).await?;
    for number in 0..CLIENTS {
        let client = cluster.client().await?;
        for group in 0..GROUPS / CLIENTS {
            spawn_idle_member(&client, &format!("idle-{number}-{group}"), &stop, &mut tasks)?;
        }
    }
    eventually("all groups to have one member", WAIT_TIMEOUT, || async {
        let groups = admin_client.groups().list_groups(pb::ListGroupsRequest::default()).await.ok()?.groups;
        (groups.iter().filter(|group| group.members == 1).count() == GROUPS).then_some(())
    })
    .await?;
    // Wait for the activity caused by the joins to subside.
    tokio::time::sleep(Duration::from_secs(5)).await;
    let cpu_with_groups = measure_cpu_percent(&cluster, MEASURE_DURATION).await?;
    stop.cancel();
    while let Some(result) = tasks.join_next().await {
        result??;
    }
    Ok(Measurements::from([("with", cpu_with_groups), ("without", baseline_cpu)]))
}

/// Spawns a group member that subscribes to a pattern that no topic ever matches.
fn spawn_idle_member(
    client: &Client,
    group: &str,
    stop: &CancellationToken,
    tasks: &mut JoinSet<Result<()>>,
) -> Result<()> {
    let mut consumer = client.group_consumer(GroupConfig::new(group))?;
    consumer.subscribe(["never.*"])?;
    let stop = stop.clone();
    tasks.spawn(async move {
        while !stop.is_cancelled() {
            tokio::select! {
                () = stop.cancelled() => {}
                polled = consumer.poll(Duration::from_secs(60)) => { polled?; }
            }
        }
        Ok(())
    });
    Ok(())
}
