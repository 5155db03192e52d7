//! A follower behind links of limited bandwidth.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use client::ProducerRecord;
use futures::future::try_join_all;
use tokio::time::{Instant, sleep};
use wire::pb;

use super::steps::{TOPIC, create_topic};
use crate::sim::history::cluster::HistoryCluster;
use crate::sim::optional_workloads::workload_client::WorkloadClient;
use crate::sim::random::pick;
use crate::sim::world::World;

/// The part of the link's rate at which the follower must catch up.
const MIN_EFFICIENCY: f64 = 0.8;
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) fn catch_up(cluster: &mut HistoryCluster) -> Result<()> {
    let random = &cluster.random;
    let (rate, record_bytes) = (pick(random, &[100_000, 375_000]), pick(random, &[1_000, 900_000]));
    let records = rate * pick(random, &[20, 50]) / record_bytes;
    let leader = create_topic(cluster, 1, 3)?[0].preferred_leader;
    let follower = (leader + pick(&cluster.random, &[0, 1])) % 3 + 1;
    let case = format!("{records} records of {record_bytes} bytes, and {rate} bytes/s to broker {follower}");
    cluster.world.trace.record(format_args!("{case}"));
    limit_links(&cluster.world, follower, Some(rate));
    let allowed = Duration::from_secs_f64((records * record_bytes) as f64 / rate as f64 / MIN_EFFICIENCY);
    let result = cluster.run_client(async move |client, _| {
        let deadline = Instant::now() + allowed;
        let value = vec![7; usize::try_from(record_bytes)?];
        try_join_all((0..records).map(|_| client.write(ProducerRecord::new(TOPIC, value.clone())))).await?;
        loop {
            let copied = read_high_watermark(client, follower).await?;
            if copied == records {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "the follower has {copied} records after {allowed:?}");
            let status =
                client.connect_to(leader)?.admin().cluster_status(pb::ClusterStatusRequest {}).await?;
            let reasons = status.reasons.join("; ");
            ensure!(!reasons.contains("not responding"), "a slow broker counts as down: {reasons}");
            sleep(POLL_INTERVAL).await;
        }
    });
    limit_links(&cluster.world, follower, None);
    result.context(case)
}

fn limit_links(world: &World, broker: u32, bytes_per_second: Option<u64>) {
    let slow = world.machine(broker);
    for peer in world.machines.iter().filter(|peer| peer.id != broker) {
        peer.firewall.set_bandwidth(&slow.name, bytes_per_second);
        slow.firewall.set_bandwidth(&peer.name, bytes_per_second);
    }
}

/// Asks the broker itself, because a request from a peer would wait for the link.
async fn read_high_watermark(client: &WorkloadClient, broker: u32) -> Result<u64> {
    let request =
        pb::DescribePartitionsRequest { topic: TOPIC.to_owned(), partitions: vec![0], local_only: true };
    let replicas = client.connect_to(broker)?.admin().describe_partitions(request).await?.replicas;
    let local = replicas.iter().find(|replica| replica.broker_id == broker);
    Ok(local.context("the broker has no replica")?.high_watermark)
}
