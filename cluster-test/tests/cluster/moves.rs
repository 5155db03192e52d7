//! Replica reassignment under load while brokers join, are drained, crash and are removed. No record is lost,
//! and every partition keeps its replication factor.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use client::Client;
use cluster_test::harness::{TestCluster, Writer, eventually};
use wire::pb;
use wire::pb::start_job_request::Order;

const PARTITIONS: u32 = 4;
/// Generous upper bound on the time to reassign small replicas, so that only a hang exceeds it.
const MOVED: Duration = Duration::from_secs(90);

/// Prepares a cluster of `brokers` brokers and starts the first three.
async fn three_of(brokers: u32) -> Result<TestCluster> {
    let settings = [("cluster.bootstrap_expect", "3"), ("cluster.replace_after", "3s")];
    let mut cluster = TestCluster::prepare(brokers, &settings).await?;
    (1..=3).try_for_each(|id| cluster.brokers.start(id))?;
    for id in 1..=3 {
        cluster.brokers.wait_ready(id, MOVED).await?;
    }
    Ok(cluster)
}

async fn partitions(client: &Client) -> Option<Vec<pb::PartitionInfo>> {
    let request = pb::DescribeTopicsRequest { names: vec!["orders".to_owned()] };
    client.admin().describe_topics(request).await.ok()?.topics.pop().map(|topic| topic.partitions)
}

/// Waits until every partition has exactly `replicas` replicas, all in sync, every broker in `included` hosts
/// a replica, and no broker in `excluded` does.
async fn settled(client: &Client, replicas: usize, with: &[u32], without: &[u32]) -> Result<()> {
    eventually(&format!("{replicas} replicas, on {with:?} and not on {without:?}"), MOVED, || async {
        let partitions = partitions(client).await?;
        let carriers: BTreeSet<u32> = partitions.iter().flat_map(|one| one.replicas.clone()).collect();
        let whole = |one: &pb::PartitionInfo| one.replicas.len() == replicas && one.isr.len() == replicas;
        let placed =
            with.iter().all(|id| carriers.contains(id)) && !without.iter().any(|id| carriers.contains(id));
        (placed && partitions.iter().all(whole)).then_some(())
    })
    .await
}

/// Starts a job and waits until it completes.
async fn done(client: &Client, order: Order) -> Result<pb::StartJobResponse> {
    let admin = client.admin();
    let started = admin.start_job(pb::StartJobRequest { order: Some(order), dry_run: false }).await?;
    eventually("the job to complete", MOVED, || async {
        let jobs = admin.list_jobs(pb::ListJobsRequest {}).await.ok()?.jobs;
        jobs.iter().find(|job| Some(job.number) == started.job && job.state == "done").map(drop)
    })
    .await?;
    Ok(started)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_grows_loses_a_broker_and_shrinks_under_load_without_losing_a_record() -> Result<()> {
    let mut cluster = three_of(5).await?;
    let client = cluster.client().await?;
    cluster.topic(&client, "orders", PARTITIONS, 3).await?;
    let writer = Writer::start(&client, "orders", PARTITIONS)?;

    for id in 4..=5 {
        cluster.restart(id).await?;
    }
    settled(&client, 3, &[4, 5], &[]).await?;

    let drained = done(&client, Order::DrainBroker(2)).await?;
    assert!(!drained.moves.is_empty() && drained.moves.iter().all(|one| one.from == Some(2)), "{drained:?}");
    settled(&client, 3, &[], &[2]).await?;
    client.admin().undrain_broker(pb::UndrainBrokerRequest { id: 2, dry_run: false }).await?;

    // Broker 1 is never restarted. Its replicas must be replaced without operator action.
    cluster.brokers.kill(1).await?;
    settled(&client, 3, &[2], &[1]).await?;
    done(&client, Order::RemoveBroker(1)).await?;
    done(&client, Order::RemoveBroker(5)).await?;
    settled(&client, 3, &[2, 3, 4], &[1, 5]).await?;
    // The broker that serves this request may lag slightly behind the one that reported the job as complete.
    eventually("the removed brokers to leave the broker list", MOVED, || async {
        let brokers = client.admin().list_brokers(pb::ListBrokersRequest {}).await.ok()?.brokers;
        brokers.iter().map(|broker| broker.id).eq([2, 3, 4]).then_some(())
    })
    .await?;
    cluster.healthy(&client).await?;

    let ledger = writer.finish().await?;
    assert!(ledger.acked() > 100, "only {} records were acked", ledger.acked());
    ledger.check(&client).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topics_get_more_and_fewer_replicas_and_orders_that_cannot_be_are_refused() -> Result<()> {
    let mut cluster = three_of(4).await?;
    let client = cluster.client().await?;
    cluster.topic(&client, "orders", PARTITIONS, 1).await?;
    let writer = Writer::start(&client, "orders", PARTITIONS)?;
    let replicas = |replication_factor| {
        Order::Replicas(pb::SetReplicas { topic: "orders".to_owned(), replication_factor })
    };
    done(&client, replicas(3)).await?;
    settled(&client, 3, &[1, 2, 3], &[]).await?;

    // Draining would leave two brokers for three replicas.
    let admin = client.admin();
    let drain = pb::StartJobRequest { order: Some(Order::DrainBroker(3)), dry_run: false };
    let refused =
        admin.start_job(drain).await.expect_err("no broker can host the drained replicas").to_string();
    assert!(refused.contains("only 2 brokers could take them"), "{refused}");
    assert!(admin.start_job(pb::StartJobRequest { order: Some(replicas(4)), dry_run: true }).await.is_err());

    cluster.restart(4).await?;
    settled(&client, 3, &[4], &[]).await?;
    let away =
        partitions(&client).await.and_then(|mut all| all.pop()).map(|one| one.replicas).unwrap_or_default();
    let brokers: Vec<u32> = [4, 3, 2, 1].into_iter().filter(|id| *id != away[0]).collect();
    done(
        &client,
        Order::Move(pb::MovePartition {
            topic: "orders".to_owned(),
            partition: PARTITIONS - 1,
            brokers: brokers.clone(),
        }),
    )
    .await?;
    let moved =
        cluster.describe(&client, "orders", PARTITIONS - 1).await.map(|one| one.replicas).unwrap_or_default();
    assert_eq!(moved.into_iter().collect::<BTreeSet<_>>(), brokers.into_iter().collect());

    done(&client, replicas(1)).await?;
    settled(&client, 1, &[], &[]).await?;
    let ledger = writer.finish().await?;
    ledger.check(&client).await?;
    Ok(())
}
