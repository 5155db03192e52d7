//! The start of a broker behind a broken link, and the repair of a link.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures::future::try_join_all;
use tokio::time::{Instant, sleep};
use wire::pb;

use super::steps::{TOPIC, assign_roles, create_topic, set_firewall, wait_for_preferred_leaders};
use crate::sim::firewall::FirewallAction;
use crate::sim::history::cluster::HistoryCluster;
use crate::sim::http_client::{call_http, check_ready, has_withdrawn};
use crate::sim::random::pick;
use crate::sim::sticky_kafka_client::StickyKafkaClient;
use crate::sim::world::CrashKind;

const ACTIONS: [FirewallAction; 2] = [FirewallAction::Drop, FirewallAction::Reject];
const FAULT_DURATION: Duration = Duration::from_secs(15);
const INTERVAL: Duration = Duration::from_millis(50);

/// One peer cannot call a restarted broker, as with an outdated DNS record. In some seeds, neither can call the other.
pub(super) fn restart_behind_stale_address(cluster: &mut HistoryCluster) -> Result<()> {
    create_topic(cluster, 3, 3)?;
    let [controller, restarted, peer] = assign_roles(cluster)?;
    let (machine, action) = (cluster.world.machine(restarted), pick(&cluster.random, &ACTIONS));
    let links = &[(peer, restarted), (restarted, peer)][..pick(&cluster.random, &[1, 1, 2])];
    cluster.world.crash(&machine, CrashKind::Kill);
    links.iter().for_each(|(from, to)| set_firewall(&cluster.world, *from, *to, Some(action)));
    cluster.run_for_ms(1_000..5_000)?;
    cluster.world.start(&machine);
    cluster.run_client(async move |client, _| {
        let (end, observer) = (Instant::now() + FAULT_DURATION, client.connect_to(controller)?);
        let stop = pb::CheckBrokerStopRequest { id: controller, erase: false, allow_downtime: false };
        while Instant::now() < end {
            ensure!(check_ready(restarted).await.is_err(), "the restarted broker {restarted} is ready");
            ensure!(!has_withdrawn(peer).await, "the healthy broker {peer} has withdrawn");
            ensure!(!observer.admin().check_broker_stop(stop).await?.safe, "the controller can be stopped");
            sleep(INTERVAL).await;
        }
        ensure!(has_withdrawn(restarted).await, "the restarted broker {restarted} has not withdrawn");
        Ok(())
    })?;
    links.iter().for_each(|(from, to)| set_firewall(&cluster.world, *from, *to, None));
    Ok(())
}

/// Breaks the link between the controller and another broker. Only that broker's partition may hold an election.
pub(super) fn repair_link(cluster: &mut HistoryCluster) -> Result<()> {
    let before = create_topic(cluster, 3, 3)?;
    let producers = cluster.spawn_client(async |_, _| try_join_all((0..3).map(produce_forever)).await);
    cluster.run_for_ms(1_000..2_000)?;
    let [controller, excluded, _] = assign_roles(cluster)?;
    let both = [(controller, excluded), (excluded, controller)];
    let links = pick(&cluster.random, &[&both[..], &both[..1], &both[1..]]);
    let action = pick(&cluster.random, &ACTIONS);
    links.iter().for_each(|(from, to)| set_firewall(&cluster.world, *from, *to, Some(action)));
    cluster.run_for_ms(8_000..15_000)?;
    cluster.run_client(async |_, _| {
        for broker in 1..=3 {
            let metrics = call_http(broker, "GET /metrics", "").await?;
            ensure!(
                metrics.contains("\naltair_partitions_leaderless 0\n"),
                "broker {broker} reports an offline partition"
            );
        }
        Ok(())
    })?;
    links.iter().for_each(|(from, to)| set_firewall(&cluster.world, *from, *to, None));
    cluster.wait_until_healthy()?;
    let after = cluster.run_client(async |client, _| wait_for_preferred_leaders(client).await)?;
    for (before, after) in before.iter().zip(&after).filter(|(before, _)| before.leader != Some(excluded)) {
        ensure!(
            before.leader_epoch == after.leader_epoch,
            "a needless election: {before:?} became {after:?}"
        );
    }
    producers.take().transpose().map(drop).context("a producer has failed")
}

async fn produce_forever(partition: u32) -> Result<()> {
    let mut producer = StickyKafkaClient::new(TOPIC, partition, 1, 3);
    loop {
        producer.produce(0).await?;
        sleep(10 * INTERVAL).await;
    }
}
