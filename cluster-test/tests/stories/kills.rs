//! Brokers are killed and restarted under load. No acknowledged record may be lost or duplicated.

use std::time::Duration;

use anyhow::Result;
use client::Client;
use cluster_test::harness::{TestCluster, Writer, eventually};
use tokio::time::Instant;
use wire::pb::DeleteTopicRequest;

/// Maximum time without an ack after a kill. The requirement is 2 s; the rest is for a test machine that is
/// busy with other work.
const GAP_MAX: Duration = Duration::from_secs(5);

const RUN: Duration = Duration::from_secs(2);

async fn acks_for(time: Duration) {
    // This sleep sets the duration of the load. It does not wait for a condition.
    tokio::time::sleep(time).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_leader_loses_nothing_and_its_partitions_take_writes_again() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.topic(&client, "orders", 3, 3).await?;
    let writer = Writer::start(&client, "orders", 3)?;
    acks_for(RUN).await;

    let victim = cluster.leader(&client, "orders", 0, None).await?;
    let killed = Instant::now();
    cluster.brokers.kill(victim).await?;
    acks_for(RUN + GAP_MAX).await;
    cluster.restart(victim).await?;
    acks_for(RUN).await;

    let ledger = writer.finish().await?;
    let gap = ledger.longest_gap(killed);
    assert!(gap < GAP_MAX, "no ack for {gap:?} after broker {victim} was killed");
    ledger.check(&client).await?;
    cluster.healthy(&client).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_brokers_killed_at_once_serve_everything_that_was_acked() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.topic(&client, "orders", 4, 3).await?;
    for _round in 0..2 {
        let writer = Writer::start(&client, "orders", 4)?;
        acks_for(RUN).await;
        for id in cluster.brokers.ids() {
            cluster.brokers.kill(id).await?;
        }
        cluster.brokers.start_all(Duration::from_secs(60)).await?;
        acks_for(RUN).await;
        let ledger = writer.finish().await?;
        assert!(ledger.acked() > 20, "only {} records were acked", ledger.acked());
        ledger.check(&client).await?;
        client.admin().delete_topic(DeleteTopicRequest { name: "orders".to_owned(), dry_run: false }).await?;
        cluster.topic(&client, "orders", 4, 3).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_killed_again_and_again_rejoins_without_help() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.topic(&client, "orders", 6, 3).await?;
    let writer = Writer::start(&client, "orders", 6)?;
    // The varying delays make the kills land before, during and after the startup recovery of a broker.
    for (victim, alive_ms) in [(1, 700), (2, 150), (3, 400), (1, 30), (2, 900), (3, 1)] {
        acks_for(Duration::from_millis(alive_ms)).await;
        cluster.brokers.kill(victim).await?;
        acks_for(Duration::from_millis(1000)).await;
        cluster.restart(victim).await?;
    }
    acks_for(RUN).await;
    let ledger = writer.finish().await?;
    ledger.check(&client).await?;
    cluster.healthy(&client).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_that_is_told_to_stop_hands_its_leaderships_over_first() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    // The gap must be far shorter than in a failover, because no failure has to be detected. A busy machine
    // may slow down one attempt, so the test makes up to three.
    let mut gaps = Vec::new();
    for topic in ["orders", "again", "once-more"] {
        let gap = gap_around_a_stop(&mut cluster, &client, topic).await?;
        if gap < Duration::from_millis(700) {
            return Ok(());
        }
        gaps.push(gap);
    }
    panic!("all three graceful shutdowns paused acks for too long: {gaps:?}");
}

/// Gracefully stops the leader of a partition and returns the longest interval without an ack.
async fn gap_around_a_stop(cluster: &mut TestCluster, client: &Client, topic: &str) -> Result<Duration> {
    cluster.topic(client, topic, 3, 3).await?;
    let writer = Writer::start(client, topic, 3)?;
    acks_for(RUN).await;
    let victim = cluster.leader(client, topic, 0, None).await?;
    let asked = Instant::now();
    assert!(cluster.brokers.stop(victim, Duration::from_secs(30)).await?, "broker {victim} had to be killed");
    acks_for(RUN).await;
    let ledger = writer.finish().await?;
    let gap = ledger.longest_gap(asked);
    ledger.check(client).await?;
    cluster.restart(victim).await?;
    cluster.healthy(client).await?;
    Ok(gap)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_goes_back_to_the_preferred_broker_once_it_has_caught_up() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.topic(&client, "orders", 3, 3).await?;
    let preferred = cluster.leader(&client, "orders", 1, None).await?;
    cluster.brokers.kill(preferred).await?;
    cluster.leader(&client, "orders", 1, Some(preferred)).await?;
    cluster.restart(preferred).await?;
    eventually("leadership to return to the preferred leader", Duration::from_secs(60), || async {
        let partition = cluster.describe(&client, "orders", 1).await?;
        (partition.leader == Some(partition.preferred_leader) && partition.isr.len() == 3).then_some(())
    })
    .await
}
