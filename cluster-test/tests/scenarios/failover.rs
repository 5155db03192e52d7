//! Brokers are killed and restarted under load. No acknowledged record may be lost or duplicated.

use std::time::Duration;

use anyhow::{Context as _, Result};
use cluster_test::harness::{BackgroundWriter, TestCluster, eventually};
use wire::pb::DeleteTopicRequest;

const LOAD_DURATION: Duration = Duration::from_secs(2);

async fn run_load_for(duration: Duration) {
    // This sleep sets the duration of the load. It does not wait for a condition.
    tokio::time::sleep(duration).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_failover_loses_no_records_and_writes_resume() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", 3, 3).await?;
    let writer = BackgroundWriter::start(&client, "orders", 3)?;
    run_load_for(LOAD_DURATION).await;

    let victim = cluster.wait_for_leader(&client, "orders", 0, None).await?;
    cluster.brokers.kill(victim).await?;
    cluster.wait_for_leader(&client, "orders", 0, Some(victim)).await?;
    run_load_for(LOAD_DURATION).await;

    let writes = writer.finish().await?;
    assert!(writes.is_fully_acked(), "writes failed while broker {victim} was down");
    cluster.restart(victim).await?;
    writes.check(&client).await?;
    cluster.wait_healthy(&client).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acked_records_survive_killing_all_brokers_at_once() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", 4, 3).await?;
    for _round in 0..2 {
        let writer = BackgroundWriter::start(&client, "orders", 4)?;
        run_load_for(LOAD_DURATION).await;
        for id in cluster.brokers.ids() {
            cluster.brokers.kill(id).await?;
        }
        cluster.brokers.start_all(Duration::from_secs(60)).await?;
        run_load_for(LOAD_DURATION).await;
        let writes = writer.finish().await?;
        assert!(writes.acked() > 20, "only {} records were acked", writes.acked());
        writes.check(&client).await?;
        client.admin().delete_topic(DeleteTopicRequest { name: "orders".to_owned(), dry_run: false }).await?;
        cluster.create_topic(&client, "orders", 4, 3).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeatedly_killed_brokers_rejoin_automatically() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", 6, 3).await?;
    let writer = BackgroundWriter::start(&client, "orders", 6)?;
    // The varying delays make the kills land before, during and after the startup recovery of a broker.
    for (victim, alive_ms) in [(1, 700), (2, 150), (3, 400), (1, 30), (2, 900), (3, 1)] {
        run_load_for(Duration::from_millis(alive_ms)).await;
        cluster.brokers.kill(victim).await?;
        run_load_for(Duration::from_millis(1000)).await;
        cluster.restart(victim).await?;
    }
    run_load_for(LOAD_DURATION).await;
    let writes = writer.finish().await?;
    writes.check(&client).await?;
    cluster.wait_healthy(&client).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn graceful_shutdown_transfers_leadership_first() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", 3, 3).await?;
    cluster.create_topic(&client, "pair", 1, 2).await?;
    let writer = BackgroundWriter::start(&client, "orders", 3)?;
    run_load_for(LOAD_DURATION).await;
    cluster.wait_healthy(&client).await?;
    let before =
        cluster.describe_partition(&client, "pair", 0).await.context("the partition should exist")?;
    let victim = before.leader.context("the partition should have a leader")?;

    assert!(cluster.brokers.stop(victim, Duration::from_secs(30)).await?, "broker {victim} had to be killed");
    // One of two replicas cannot win an election alone, so a new epoch must have begun before the leader exited.
    eventually("the epoch of the new leader", Duration::from_secs(60), || async {
        let after = cluster.describe_partition(&client, "pair", 0).await?;
        (after.leader_epoch > before.leader_epoch).then_some(())
    })
    .await?;
    writer.finish().await?.check(&client).await?;
    cluster.restart(victim).await?;
    cluster.wait_healthy(&client).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_returns_to_the_preferred_leader_after_it_catches_up() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", 3, 3).await?;
    let preferred = cluster.wait_for_leader(&client, "orders", 1, None).await?;
    cluster.brokers.kill(preferred).await?;
    cluster.wait_for_leader(&client, "orders", 1, Some(preferred)).await?;
    cluster.restart(preferred).await?;
    eventually("leadership to return to the preferred leader", Duration::from_secs(60), || async {
        let partition = cluster.describe_partition(&client, "orders", 1).await?;
        (partition.leader == Some(partition.preferred_leader) && partition.isr.len() == 3).then_some(())
    })
    .await
}
