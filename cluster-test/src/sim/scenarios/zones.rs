//! A cluster in three zones, which loses one after the other.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use client::NewTopic;
use engine::runtime::Random;
use futures::future::try_join_all;
use tokio::time::timeout;
use wire::pb;
use wire::pb::start_job_request::Order;

use super::steps::{TOPIC, create_topic};
use crate::sim::broker_machine::BrokerPhase;
use crate::sim::history::cluster::HistoryCluster;
use crate::sim::optional_workloads::workload_client::retry;
use crate::sim::random::pick;
use crate::sim::sticky_kafka_client::StickyKafkaClient;
use crate::sim::world::{CrashKind, World};

const ZONES: [&str; 3] = ["a", "b", "c"];
const PARTITIONS: u32 = 6;
/// Longer than the time after which the controller replaces a voter.
const LONG_OUTAGE_MS: u64 = 13_000;
/// By this time, the brokers of a minority would have withdrawn.
const ADAPTATION_MS: u64 = 6_000;
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct ZoneLayout {
    /// The zones of the brokers, in the order of their IDs.
    zones: Vec<&'static str>,
    /// If this is less than all, these brokers are in one zone, and the others join later.
    pub(super) initial_brokers: u32,
}

impl ZoneLayout {
    /// Eight consecutive seeds cover each size with and without growth.
    pub(super) fn from_seed(seed: u64) -> Self {
        let (random, brokers) = (Random::from_seed(seed ^ 0x20E5), [4, 5, 7, 9][(seed % 4) as usize]);
        let grows = seed / 4 % 2 == 1;
        let in_first_zone = if grows && brokers > 4 { 3 } else { 1 };
        let mut zones = [vec![ZONES[0]; in_first_zone as usize], ZONES[1..].to_vec()].concat();
        zones.resize_with(brokers as usize, || pick(&random, &ZONES));
        if !grows {
            zones.sort_by_cached_key(|_| random.u64());
        }
        Self { zones, initial_brokers: if grows { in_first_zone } else { brokers } }
    }

    pub(super) fn brokers(&self) -> u32 {
        u32::try_from(self.zones.len()).unwrap_or(u32::MAX)
    }

    pub(super) fn assign(&self, world: &World) {
        world.trace.record(format_args!("zones: {:?}", self.zones));
        world.machines.iter().zip(&self.zones).for_each(|(machine, zone)| machine.state().rack = zone);
    }
}

pub(super) fn lose_each_zone(cluster: &mut HistoryCluster) -> Result<()> {
    create_topic(cluster, PARTITIONS, cluster.size.min(3))?;
    if cluster.size < cluster.world.plan.nodes {
        grow(cluster).context("growth")?;
    } else {
        restart_brokers(cluster).context("rolling restart")?;
    }
    ZONES
        .into_iter()
        .try_for_each(|zone| lose_zone(cluster, zone).with_context(|| format!("without zone {zone}")))
}

/// Adds a second zone, which must cause a warning, and then the remaining brokers.
fn grow(cluster: &mut HistoryCluster) -> Result<()> {
    let added = cluster.world.machines[cluster.size as usize..].to_vec();
    cluster.world.start(&added[0]);
    cluster.run_client(async |client, _| {
        retry(async || {
            let reasons =
                client.sdk.admin().cluster_status(pb::ClusterStatusRequest::default()).await?.reasons;
            ensure!(reasons.iter().any(|reason| reason.contains("third zone")), "no warning in {reasons:?}");
            Ok(())
        })
        .await
    })?;
    added[1..].iter().for_each(|machine| cluster.world.start(machine));
    if std::mem::replace(&mut cluster.size, cluster.world.plan.nodes) < 3 {
        let order = Order::Replicas(pb::SetReplicas { topic: TOPIC.to_owned(), replication_factor: 3 });
        let request = pb::StartJobRequest { order: Some(order), dry_run: false };
        cluster.run_client(async move |client, _| {
            retry(async || Ok(client.sdk.admin().start_job(request.clone()).await?)).await
        })?;
    }
    cluster.wait_until_healthy()
}

fn restart_brokers(cluster: &mut HistoryCluster) -> Result<()> {
    for machine in cluster.shuffled_brokers() {
        machine.state().stop.cancel();
        while machine.phase() == BrokerPhase::Running {
            cluster.world.step()?;
        }
        cluster.world.crash(&machine, CrashKind::Kill);
        let downtime_ms = pick(&cluster.random, &[500, LONG_OUTAGE_MS]);
        cluster.run_for_ms(downtime_ms..downtime_ms + 1)?;
        cluster.world.start(&machine);
        wait_until_cluster_is_healthy(cluster)?;
    }
    Ok(())
}

fn lose_zone(cluster: &mut HistoryCluster, zone: &'static str) -> Result<()> {
    let mut lost = cluster.shuffled_brokers();
    lost.retain(|machine| machine.state().rack == zone);
    lost.iter().for_each(|machine| cluster.world.crash(machine, CrashKind::PowerLoss));
    cluster.run_for_ms(ADAPTATION_MS..LONG_OUTAGE_MS)?;
    let brokers = cluster.size;
    cluster.run_client(async move |client, _| {
        try_join_all((0..PARTITIONS).map(async |partition| {
            let mut producer = StickyKafkaClient::new(TOPIC, partition, 1, brokers);
            let written = timeout(WRITE_TIMEOUT, producer.produce(0)).await;
            written.with_context(|| format!("partition {partition} is not writable"))?
        }))
        .await?;
        // The next outage must not stop the partitions of a topic that is created in this one.
        client.create_topic(NewTopic::new(format!("without-{zone}")).partitions(1)).await
    })?;
    lost.iter().for_each(|machine| cluster.world.start(machine));
    wait_until_cluster_is_healthy(cluster)
}

/// Waits as an operator does. Unlike [`HistoryCluster::wait_until_healthy`], this asks one broker and runs no scrub.
fn wait_until_cluster_is_healthy(cluster: &mut HistoryCluster) -> Result<()> {
    cluster.run_client(async |client, _| {
        retry(async || {
            let reasons =
                client.sdk.admin().cluster_status(pb::ClusterStatusRequest::default()).await?.reasons;
            ensure!(reasons.is_empty(), "the cluster is not healthy: {reasons:?}");
            Ok(())
        })
        .await
    })
}
