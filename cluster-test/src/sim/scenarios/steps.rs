//! The steps that several scenarios have in common.

use anyhow::{Context as _, Result, ensure};
use client::NewTopic;
use wire::pb;

use crate::sim::firewall::FirewallAction;
use crate::sim::history::cluster::HistoryCluster;
use crate::sim::optional_workloads::workload_client::{WorkloadClient, retry};
use crate::sim::world::World;

pub(super) const TOPIC: &str = "orders";

/// Creates the topic, and returns its partitions once they have their preferred leaders.
pub(super) fn create_topic(
    cluster: &mut HistoryCluster,
    partitions: u32,
    replicas: u32,
) -> Result<Vec<pb::PartitionInfo>> {
    let topic = NewTopic::new(TOPIC).partitions(partitions).replication_factor(replicas);
    cluster.run_client(async move |client, _| {
        client.sdk.admin().create_topic(topic).await?;
        wait_for_preferred_leaders(client).await
    })
}

async fn describe_partitions(client: &WorkloadClient) -> Result<Vec<pb::PartitionInfo>> {
    let mut metadata = client.sdk.admin().metadata(vec![TOPIC.to_owned()]).await?;
    Ok(metadata.topics.pop().context("the topic is missing")?.partitions)
}

pub(super) async fn wait_for_preferred_leaders(client: &WorkloadClient) -> Result<Vec<pb::PartitionInfo>> {
    retry(async || {
        let partitions = describe_partitions(client).await?;
        let is_balanced = partitions.iter().all(|found| found.leader == Some(found.preferred_leader));
        ensure!(is_balanced && !partitions.is_empty(), "the partitions are {partitions:?}");
        Ok(partitions)
    })
    .await
}

/// Returns the controller of three brokers, and the other two in random order.
pub(super) fn assign_roles(cluster: &HistoryCluster) -> Result<[u32; 3]> {
    let controller = cluster.world.monitor.metadata_leader().context("the cluster has no controller")?;
    let others =
        cluster.shuffled_brokers().into_iter().map(|machine| machine.id).filter(|id| *id != controller);
    Vec::from_iter([controller].into_iter().chain(others)).try_into().ok().context("needs three brokers")
}

/// Blocks or permits the connections that the broker `from` opens to the broker `to`.
pub(super) fn set_firewall(world: &World, from: u32, to: u32, action: Option<FirewallAction>) {
    world.trace.record(format_args!("connections from broker {from} to broker {to}: {action:?}"));
    world.machine(from).firewall.set_rule(&world.machine(to).name, action);
}
