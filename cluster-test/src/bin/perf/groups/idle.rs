//! Measures the CPU cost of 1,000 idle consumer groups.

use std::time::Duration;

use anyhow::Result;
use client::{Client, GroupConfig};
use cluster_test::harness::{TestCluster, eventually};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use wire::pb;

use crate::altair::processor;
use crate::contest::{Contest, Figures, Row};

const GROUPS: usize = 1_000;
/// Number of simulated client processes. Each has its own connection to every broker.
const CLIENTS: usize = 50;
const WATCHED: Duration = Duration::from_secs(30);
const PATIENCE: Duration = Duration::from_secs(120);

pub(super) fn contest() -> Contest {
    let cost = "1,000 idle groups, heartbeats every 3 s: total CPU of all brokers";
    let rows = vec![
        Row::new("with", "% of a core", cost).at_most(10.0),
        Row::new("without", "% of a core", "… without any group"),
    ];
    Contest::alone("idle-groups", "1,000 idle consumer groups", (1, measure), rows)
}

async fn measure() -> Result<Figures> {
    let cluster = TestCluster::start(3).await?;
    let stop = CancellationToken::new();
    let mut tasks = JoinSet::new();
    let first = cluster.client().await?;
    let without = processor(&cluster, WATCHED).await?;
    for number in 0..CLIENTS {
        let client = cluster.client().await?;
        for group in 0..GROUPS / CLIENTS {
            member(&client, &format!("idle-{number}-{group}"), &stop, &mut tasks)?;
        }
    }
    eventually("all groups to have one member", PATIENCE, || async {
        let groups = first.groups().list_groups(pb::ListGroupsRequest::default()).await.ok()?.groups;
        (groups.iter().filter(|group| group.members == 1).count() == GROUPS).then_some(())
    })
    .await?;
    // Wait for the activity caused by the joins to subside.
    tokio::time::sleep(Duration::from_secs(5)).await;
    let with = processor(&cluster, WATCHED).await?;
    stop.cancel();
    while let Some(ended) = tasks.join_next().await {
        ended??;
    }
    Ok(Figures::from([("with", with), ("without", without)]))
}

/// Spawns a group member that subscribes to a pattern that no topic ever matches.
fn member(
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
