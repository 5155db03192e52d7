//! Cluster health reporting must be accurate and current while brokers are down, are starting, or have lost
//! their disks.

use std::process::Output;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use client::{Client, ClientConfig};
use cluster_test::harness::{TestCluster, altair_cli, eventually, run};
use local_cluster::supervise::http_get;
use serde_json::Value;
use wire::error_code::ErrorCode;
use wire::pb;

/// Generous, so that only a hang exceeds it.
const PATIENCE: Duration = Duration::from_secs(60);
/// Exit codes of `altair-cli`.
const UNAVAILABLE: i32 = 6;
const UNHEALTHY: i32 = 10;

/// Runs `altair-cli` against these brokers.
async fn cli(cluster: &TestCluster, brokers: &[u32], line: &str) -> Result<Output> {
    let addresses: Vec<String> = brokers
        .iter()
        .map(|id| Ok(cluster.brokers.addresses(*id)?.grpc.to_string()))
        .collect::<Result<_>>()?;
    let addresses = addresses.join(",");
    run(altair_cli(), ["--addr", addresses.as_str()].into_iter().chain(line.split(' ')), None).await
}

fn said(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

/// Waits until the cluster status satisfies `condition`, and returns that status.
async fn status(
    client: &Client,
    what: &str,
    wanted: impl Fn(&pb::ClusterStatusResponse) -> bool,
) -> Result<pb::ClusterStatusResponse> {
    eventually(what, PATIENCE, || async {
        let status = client.admin().cluster_status(pb::ClusterStatusRequest {}).await.ok()?;
        wanted(&status).then_some(status)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_without_a_quorum_is_unhealthy_and_names_who_is_missing() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.topic(&client, "orders", 3, 3).await?;
    cluster.healthy(&client).await?;
    let created = cli(&cluster, &[1], "group create mail --topic orders --mode queue").await?;
    ensure!(created.status.success(), "{}", said(&created));
    cluster.brokers.kill(2).await?;
    cluster.brokers.kill(3).await?;

    let left = Client::connect(ClientConfig::new([cluster.brokers.addresses(1)?.grpc.to_string()])).await?;
    let is_known = |status: &pb::ClusterStatusResponse| {
        status.stale_ms.is_some() && status.leaderless.len() + status.without_majority.len() == 3
    };
    let lost = status(&left, "a stale status in which no partition is writable", is_known).await?;
    ensure!(lost.verdict == "unhealthy" && lost.controller_id.is_none(), "{lost:?}");
    ensure!(lost.brokers.iter().filter(|broker| broker.state() == pb::BrokerState::Alive).count() == 1);

    let health = cli(&cluster, &[1], "cluster health").await?;
    ensure!(health.status.code() == Some(UNHEALTHY), "{}", said(&health));
    for broker in ["broker 2 ", "broker 3 "] {
        ensure!(said(&health).contains(broker), "{broker}is not mentioned: {}", said(&health));
    }
    let listed = cli(&cluster, &[1], "topic list").await?;
    ensure!(listed.status.success() && said(&listed).contains("this is as of"), "{}", said(&listed));
    ensure!(said(&listed).contains("3 unavailable"), "{}", said(&listed));
    let queue = cli(&cluster, &[1], "explain queue mail").await?;
    ensure!(
        queue.status.code() == Some(UNHEALTHY) && said(&queue).contains("no-majority"),
        "{}",
        said(&queue)
    );
    let denied = cli(&cluster, &[1], "topic describe nothing").await?;
    ensure!(
        denied.status.code() == Some(UNAVAILABLE),
        "without a quorum, the broker cannot know whether the topic exists: {}",
        said(&denied)
    );
    // The broker may retry for up to 10 s. Producers use a shorter timeout, so the broker must respond within
    // it, or they would never see why they get no producer ID.
    let address = cluster.brokers.addresses(1)?.grpc.to_string();
    let impatient = ClientConfig { request_timeout_ms: 5_000, ..ClientConfig::new([address.clone()]) };
    let one = Client::connect(impatient).await?.pinned(address);
    let no_id = one.init_producer(pb::InitProducerRequest::default()).await;
    ensure!(no_id.as_ref().is_err_and(|error| error.code() == ErrorCode::NoQuorum), "{no_id:?}");
    let read = cli(&cluster, &[1], "consume orders --timeout 4s").await?;
    ensure!(read.status.code() == Some(UNAVAILABLE), "{}", said(&read));
    ensure!(!said(&read).contains("producer"), "a consumer was given a hint for producers: {}", said(&read));

    cluster.brokers.start(2)?;
    cluster.brokers.start(3)?;
    cluster.healthy(&left).await
}

/// `cluster health --wait` gates rolling restarts, so the cluster must be fully healthy at the moment when
/// the command succeeds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_waits_until_every_broker_has_said_that_all_is_well() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.topic(&client, "orders", 30, 3).await?;
    for _ in 0..3 {
        cluster.brokers.stop_all(PATIENCE).await;
        for id in cluster.brokers.ids() {
            cluster.brokers.start(id)?;
        }
        let waited = cli(&cluster, &[1, 2, 3], "--timeout 60s cluster health --wait").await?;
        ensure!(waited.status.success(), "{}", said(&waited));
        let now = cli(&cluster, &[1, 2, 3], "cluster status -o json").await?;
        let now: Value = serde_json::from_slice(&now.stdout).context("the status is not valid JSON")?;
        ensure!(now["verdict"] == "healthy", "{now:#}");
    }
    // Planned restarts must not log errors, because operators alert on them.
    for id in cluster.brokers.ids() {
        let log = std::fs::read_to_string(cluster.brokers.dir(id)?.join("broker.log"))?;
        let errors: Vec<&str> = log.lines().filter(|line| line.contains(" ERROR ")).collect();
        ensure!(errors.is_empty(), "broker {id}: {errors:#?}");
    }
    let more = cli(&cluster, &[1, 2, 3], "cluster health --brokers 4").await?;
    ensure!(more.status.code() == Some(UNHEALTHY), "{}", said(&more));
    ensure!(said(&more).contains("3 of 4 brokers are there"), "{}", said(&more));
    Ok(())
}

/// The paused brokers make each health check take seconds, so the timeout expires in the middle of a check.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_for_health_in_vain_ends_with_what_is_wrong() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.healthy(&client).await?;
    cluster.brokers.pause(2)?;
    cluster.brokers.pause(3)?;
    let waited = cli(&cluster, &[1], "--timeout 9s cluster health --wait").await;
    cluster.brokers.resume(2)?;
    cluster.brokers.resume(3)?;
    let waited = waited?;
    ensure!(waited.status.code() == Some(UNHEALTHY), "{}", said(&waited));
    ensure!(
        said(&waited).contains("broker 2 "),
        "the report of broker 1 must name broker 2: {}",
        said(&waited)
    );
    Ok(())
}

/// For each partition that has replicas on both of the given brokers, transfers leadership to its third
/// replica. Returns the number of such partitions.
async fn lead_elsewhere(cluster: &TestCluster, topic: &str, both: [u32; 2]) -> Result<usize> {
    let all: Vec<u32> = cluster.brokers.ids().collect();
    let listed = cli(cluster, &all, &format!("partition list {topic} -o json")).await?;
    let listed: Value =
        serde_json::from_slice(&listed.stdout).context("the partition list is not valid JSON")?;
    let mut count = 0;
    for partition in listed["partitions"].as_array().context("missing field: partitions")? {
        let replicas = partition["replicas"].as_array().context("missing field: replicas")?;
        let others: Vec<&Value> =
            replicas.iter().filter(|id| both.iter().all(|broker| **id != *broker)).collect();
        if let [third] = others[..] {
            let line = format!("partition transfer-leader {topic}/{} --to {third}", partition["partition"]);
            // On a busy machine, the election may outlast the broker's timeout for the transfer, so retry.
            eventually("the leadership transfer", PATIENCE, || async {
                cli(cluster, &all, &line).await.ok()?.status.success().then_some(())
            })
            .await?;
            count += 1;
        }
    }
    Ok(count)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_whose_leader_is_alone_are_counted_and_take_no_writes() -> Result<()> {
    let mut cluster = TestCluster::start(5).await?;
    let client = cluster.client().await?;
    cluster.topic(&client, "orders", 20, 3).await?;
    cluster.healthy(&client).await?;
    // One broker stays down and another restarts with an empty disk, which leaves some partitions with a
    // single replica. Non-voters of the metadata group are chosen first, so that this group keeps its quorum.
    let mut brokers = client.admin().list_brokers(pb::ListBrokersRequest {}).await?.brokers;
    brokers.sort_by_key(|broker| broker.metadata_role == "voter");
    let (gone, emptied) = (brokers[0].id, brokers[1].id);
    let at_risk = lead_elsewhere(&cluster, "orders", [gone, emptied]).await?;
    ensure!(at_risk > 0, "no partition has replicas on brokers {gone} and {emptied}");
    cluster.brokers.kill(gone).await?;
    cluster.brokers.kill(emptied).await?;
    std::fs::remove_dir_all(cluster.brokers.dir(emptied)?.join("data"))?;
    cluster.restart(emptied).await?;

    let known =
        |status: &pb::ClusterStatusResponse| status.stale_ms.is_none() && !status.without_majority.is_empty();
    let stuck = status(&client, "partitions without a majority", known).await?;
    ensure!(stuck.verdict == "unhealthy", "{stuck:?}");
    let partition = stuck
        .without_majority
        .first()
        .context("no partition is reported as having lost its majority")?
        .partition;
    let line = format!("produce orders -p {partition} --delivery-timeout 8s x");
    let others: Vec<u32> = cluster.brokers.ids().filter(|id| *id != gone).collect();
    let refused = cli(&cluster, &others, &line).await?;
    ensure!(!refused.status.success(), "{}", said(&refused));
    ensure!(said(&refused).contains("waiting, and trying again"), "{}", said(&refused));
    ensure!(said(&refused).contains("has no majority of its replicas"), "{}", said(&refused));

    cluster.brokers.start(gone)?;
    cluster.healthy(&client).await
}

/// Brokers must stay ready while their partitions accept writes. Otherwise a load balancer would take all of
/// them out of service.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn brokers_whose_partitions_work_are_ready_without_a_majority_for_metadata() -> Result<()> {
    let mut cluster = TestCluster::start(5).await?;
    let client = cluster.client().await?;
    cluster.topic(&client, "orders", 20, 3).await?;
    cluster.healthy(&client).await?;
    let mut left = client.admin().list_brokers(pb::ListBrokersRequest {}).await?.brokers;
    left.sort_by_key(|broker| broker.metadata_role != "voter");
    let voters = left.iter().filter(|broker| broker.metadata_role == "voter").count();
    for voter in left.drain(..=voters / 2) {
        cluster.brokers.kill(voter.id).await?;
    }
    let addresses = left.iter().map(|broker| cluster.brokers.addresses(broker.id));
    let addresses: Vec<_> = addresses.collect::<Result<_, _>>()?;
    let survivors = addresses.iter().map(|address| address.grpc.to_string());
    let survivors = Client::connect(ClientConfig::new(survivors)).await?;
    status(&survivors, "the loss of the metadata quorum", |status| status.stale_ms.is_some()).await?;
    for address in addresses {
        eventually("the broker to be ready", PATIENCE, || async {
            let ready = http_get(address.http, "/health/ready", Duration::from_secs(5)).await.ok()?;
            (ready.status == 200).then_some(())
        })
        .await?;
    }
    Ok(())
}
