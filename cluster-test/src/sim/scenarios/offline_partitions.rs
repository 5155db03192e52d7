//! Partitions that go offline while the cluster keeps its majority.

use anyhow::{Context as _, Result, ensure};

use super::steps::{TOPIC, assign_roles, create_topic, set_firewall};
use crate::sim::firewall::FirewallAction;
use crate::sim::history::cluster::HistoryCluster;
use crate::sim::http_client::call_http;
use crate::sim::sticky_kafka_client::StickyKafkaClient;

/// Suspends the only follower of a partition. Kafka responses are ordered, so a write that waits for its timeout would hold
/// up the producer's other partitions.
pub(super) fn lose_majority(cluster: &mut HistoryCluster) -> Result<()> {
    let partition = create_topic(cluster, 1, 2)?.remove(0);
    let leader = partition.preferred_leader;
    let follower = partition.replicas.iter().find(|broker| **broker != leader).context("no follower")?;
    let machine = cluster.world.machine(*follower);
    cluster.wait_until_healthy()?;
    cluster.run_client(async move |_, _| {
        let mut producer = StickyKafkaClient::new(TOPIC, 0, leader, 3);
        producer.produce(0).await?;
        machine.process_pause.set_paused(true);
        let error_code = producer.produce_once(1).await.context("the leader does not respond")?;
        machine.process_pause.set_paused(false);
        ensure!(error_code != 0, "a write was acknowledged without a majority");
        producer.produce(2).await.map(drop)
    })
}

/// Breaks the link between the two brokers beside the controller. One of them withdraws with its only replica.
pub(super) fn withdraw_leader(cluster: &mut HistoryCluster) -> Result<()> {
    create_topic(cluster, 3, 1)?;
    let [controller, first, second] = assign_roles(cluster)?;
    let links = [(first, second), (second, first)];
    links.iter().for_each(|(from, to)| set_firewall(&cluster.world, *from, *to, Some(FirewallAction::Drop)));
    cluster.run_for_ms(15_000..16_000)?;
    cluster.run_client(async move |_, _| {
        let mut missing = Vec::new();
        for (path, expected) in [
            ("/api/v1/cluster", r#""leaderless":["orders/"#),
            ("/api/v1/topics/orders", r#""leader":null"#),
            ("/api/v1/explain/cluster", "1 partition lacks a leader"),
            ("/metrics", "\naltair_partitions_leaderless 1\n"),
        ] {
            let response = call_http(controller, &format!("GET {path}"), "").await?;
            missing.extend((!response.contains(expected)).then_some(path));
        }
        ensure!(missing.is_empty(), "these reports miss the offline partition: {missing:?}");
        Ok(())
    })?;
    links.iter().for_each(|(from, to)| set_firewall(&cluster.world, *from, *to, None));
    Ok(())
}
