//! Replica reassignment under load while brokers join, are drained, crash and are removed. No record is lost,
//! and every partition keeps its replication factor.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use client::Client;
use cluster_test::harness::{BackgroundWriter, TestCluster, eventually};
use wire::pb;
use wire::pb::start_job_request::Order;

const PARTITIONS: u32 = 4;
/// Generous upper bound on the time to reassign small replicas, so that only a hang exceeds it.
const REASSIGNMENT_TIMEOUT: Duration = Duration::from_secs(90);

/// Prepares a cluster of `brokers` brokers and starts the first three.
async fn start_first_three(brokers: u32) -> Result<TestCluster> {
    let settings = [("cluster.bootstrap_expect", "3"), ("cluster.replace_after", "3s")];
    let mut cluster = TestCluster::prepare(brokers, &settings)?;
    (1..=3).try_for_each(|id| cluster.brokers.start(id))?;
    for id in 1..=3 {
        cluster.brokers.wait_ready(id, REASSIGNMENT_TIMEOUT).await?;
    }
    Ok(cluster)
}

async fn describe_partitions(client: &Client) -> Option<Vec<pb::PartitionInfo>> {
    let request = pb::DescribeTopicsRequest { names: vec!["orders".to_owned()] };
    client.admin().describe_topics(request).await.ok()?.topics.pop().map(|topic| topic.partitions)
}

/// Waits until every partition has exactly `replicas` replicas, all in sync, every broker in `included` hosts
/// a replica, and no broker in `excluded` does.
async fn wait_for_placement(
    client: &Client,
    replicas: usize,
    included: &[u32],
    excluded: &[u32],
) -> Result<()> {
    eventually(
        &format!("{replicas} replicas, on {included:?} and not on {excluded:?}"),
        REASSIGNMENT_TIMEOUT,
        || async {
            let partitions = describe_partitions(client).await?;
            let hosts: BTreeSet<u32> = partitions.iter().flat_map(|info| info.replicas.clone()).collect();
            let fully_replicated =
                |info: &pb::PartitionInfo| info.replicas.len() == replicas && info.isr.len() == replicas;
            let placed =
                included.iter().all(|id| hosts.contains(id)) && !excluded.iter().any(|id| hosts.contains(id));
            (placed && partitions.iter().all(fully_replicated)).then_some(())
        },
    )
    .await
}

/// Starts a job and waits until it completes.
async fn run_job(client: &Client, spec: Order) -> Result<pb::StartJobResponse> {
    let admin = client.admin();
    let started = admin.start_job(pb::StartJobRequest { order: Some(spec), dry_run: false }).await?;
    eventually("the job to complete", REASSIGNMENT_TIMEOUT, || async {
        let jobs = admin.list_jobs(pb::ListJobsRequest {}).await.ok()?.jobs;
        jobs.iter().find(|job| Some(job.number) == started.job && job.state == "done").map(drop)
    })
    .await?;
    Ok(started)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scale_out_broker_loss_and_scale_in_lose_no_records() -> Result<()> {
    let mut cluster = start_first_three(5).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", PARTITIONS, 3).await?;
    let writer = BackgroundWriter::start(&client, "orders", PARTITIONS)?;

    for id in 4..=5 {
        cluster.restart(id).await?;
    }
    wait_for_placement(&client, 3, &[4, 5], &[]).await?;

    let drained = run_job(&client, Order::DrainBroker(2)).await?;
    assert!(
        !drained.moves.is_empty() && drained.moves.iter().all(|planned| planned.from == Some(2)),
        "{drained:?}"
    );
    wait_for_placement(&client, 3, &[], &[2]).await?;
    client.admin().undrain_broker(pb::UndrainBrokerRequest { id: 2, dry_run: false }).await?;

    // Broker 1 is never restarted. Its replicas must be replaced without operator action.
    cluster.brokers.kill(1).await?;
    wait_for_placement(&client, 3, &[2], &[1]).await?;
    run_job(&client, Order::RemoveBroker(1)).await?;
    run_job(&client, Order::RemoveBroker(5)).await?;
    wait_for_placement(&client, 3, &[2, 3, 4], &[1, 5]).await?;
    // The broker that serves this request may lag slightly behind the one that reported the job as complete.
    eventually("the removed brokers to leave the broker list", REASSIGNMENT_TIMEOUT, || async {
        let brokers = client.admin().list_brokers(pb::ListBrokersRequest {}).await.ok()?.brokers;
        brokers.iter().map(|broker| broker.id).eq([2, 3, 4]).then_some(())
    })
    .await?;
    cluster.wait_healthy(&client).await?;

    let writes = writer.finish().await?;
    assert!(writes.acked() > 100, "only {} records were acked", writes.acked());
    writes.check(&client).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replication_factor_can_change_and_infeasible_jobs_are_rejected() -> Result<()> {
    let mut cluster = start_first_three(4).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", PARTITIONS, 1).await?;
    let writer = BackgroundWriter::start(&client, "orders", PARTITIONS)?;
    let set_replicas = |replication_factor| {
        Order::Replicas(pb::SetReplicas { topic: "orders".to_owned(), replication_factor })
    };
    run_job(&client, set_replicas(3)).await?;
    wait_for_placement(&client, 3, &[1, 2, 3], &[]).await?;

    // Draining would leave two brokers for three replicas.
    let admin = client.admin();
    let drain = pb::StartJobRequest { order: Some(Order::DrainBroker(3)), dry_run: false };
    let error =
        admin.start_job(drain).await.expect_err("no broker can host the drained replicas").to_string();
    assert!(error.contains("only 2 brokers are available to host them"), "{error}");
    assert!(
        admin.start_job(pb::StartJobRequest { order: Some(set_replicas(4)), dry_run: true }).await.is_err()
    );

    cluster.restart(4).await?;
    wait_for_placement(&client, 3, &[4], &[]).await?;
    let old_replicas = describe_partitions(&client)
        .await
        .and_then(|mut all| all.pop())
        .map(|info| info.replicas)
        .unwrap_or_default();
    let brokers: Vec<u32> = [4, 3, 2, 1].into_iter().filter(|id| *id != old_replicas[0]).collect();
    run_job(
        &client,
        Order::Move(pb::MovePartition {
            topic: "orders".to_owned(),
            partition: PARTITIONS - 1,
            brokers: brokers.clone(),
        }),
    )
    .await?;
    let new_replicas = cluster
        .describe_partition(&client, "orders", PARTITIONS - 1)
        .await
        .map(|info| info.replicas)
        .unwrap_or_default();
    assert_eq!(new_replicas.into_iter().collect::<BTreeSet<_>>(), brokers.into_iter().collect());

    run_job(&client, set_replicas(1)).await?;
    wait_for_placement(&client, 1, &[], &[]).await?;
    let writes = writer.finish().await?;
    writes.check(&client).await?;
    Ok(())
}
