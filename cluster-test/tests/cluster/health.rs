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
const TIMEOUT: Duration = Duration::from_secs(60);
/// Exit codes of `altair-cli`.
const EXIT_UNAVAILABLE: i32 = 6;
const EXIT_UNHEALTHY: i32 = 10;

/// Runs `altair-cli` against these brokers.
pub(crate) async fn cli(cluster: &TestCluster, brokers: &[u32], command: &str) -> Result<Output> {
    let addresses: Vec<String> = brokers
        .iter()
        .map(|id| Ok(cluster.brokers.addresses(*id)?.grpc.to_string()))
        .collect::<Result<_>>()?;
    let addresses = addresses.join(",");
    run(altair_cli(), ["--addr", addresses.as_str()].into_iter().chain(command.split(' ')), None).await
}

pub(crate) fn combined_output(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

/// Waits until the cluster status satisfies `condition`, and returns that status.
async fn wait_for_status(
    client: &Client,
    description: &str,
    condition: impl Fn(&pb::ClusterStatusResponse) -> bool,
) -> Result<pb::ClusterStatusResponse> {
    eventually(description, TIMEOUT, || async {
        let status = client.admin().cluster_status(pb::ClusterStatusRequest {}).await.ok()?;
        condition(&status).then_some(status)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_without_quorum_is_unhealthy_and_names_the_missing_brokers() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", 3, 3).await?;
    cluster.wait_healthy(&client).await?;
    let created = cli(&cluster, &[1], "group create mail --topic orders --mode queue").await?;
    ensure!(created.status.success(), "{}", combined_output(&created));
    cluster.brokers.kill(2).await?;
    cluster.brokers.kill(3).await?;

    let survivor =
        Client::connect(ClientConfig::new([cluster.brokers.addresses(1)?.grpc.to_string()])).await?;
    let reports_outage = |status: &pb::ClusterStatusResponse| {
        status.stale_ms.is_some() && status.leaderless.len() + status.without_majority.len() == 3
    };
    let outage =
        wait_for_status(&survivor, "a stale status in which no partition is writable", reports_outage)
            .await?;
    ensure!(outage.verdict == "unhealthy" && outage.controller_id.is_none(), "{outage:?}");
    ensure!(outage.brokers.iter().filter(|broker| broker.state() == pb::BrokerState::Alive).count() == 1);

    let health = cli(&cluster, &[1], "cluster health").await?;
    ensure!(health.status.code() == Some(EXIT_UNHEALTHY), "{}", combined_output(&health));
    for broker in ["broker 2 ", "broker 3 "] {
        ensure!(
            combined_output(&health).contains(broker),
            "{broker}is not mentioned: {}",
            combined_output(&health)
        );
    }
    let listed = cli(&cluster, &[1], "topic list").await?;
    ensure!(
        listed.status.success() && combined_output(&listed).contains("this data is "),
        "{}",
        combined_output(&listed)
    );
    ensure!(combined_output(&listed).contains("3 unavailable"), "{}", combined_output(&listed));
    let queue = cli(&cluster, &[1], "explain queue mail").await?;
    ensure!(
        queue.status.code() == Some(EXIT_UNHEALTHY) && combined_output(&queue).contains("no-majority"),
        "{}",
        combined_output(&queue)
    );
    let unknown_topic = cli(&cluster, &[1], "topic describe nothing").await?;
    ensure!(
        unknown_topic.status.code() == Some(EXIT_UNAVAILABLE),
        "without a quorum, the broker cannot know whether the topic exists: {}",
        combined_output(&unknown_topic)
    );
    // The broker may retry for up to 10 s. Producers use a shorter timeout, so the broker must respond within
    // it, or they would never see why they get no producer ID.
    let address = cluster.brokers.addresses(1)?.grpc.to_string();
    let short_timeout = ClientConfig { request_timeout_ms: 5_000, ..ClientConfig::new([address.clone()]) };
    let pinned = Client::connect(short_timeout).await?.pinned(address);
    let init_result = pinned.init_producer(pb::InitProducerRequest::default()).await;
    ensure!(init_result.as_ref().is_err_and(|error| error.code() == ErrorCode::NoQuorum), "{init_result:?}");
    let read = cli(&cluster, &[1], "consume orders --timeout 4s").await?;
    ensure!(read.status.code() == Some(EXIT_UNAVAILABLE), "{}", combined_output(&read));
    ensure!(
        !combined_output(&read).contains("producer"),
        "a consumer was given a hint for producers: {}",
        combined_output(&read)
    );

    cluster.brokers.start(2)?;
    cluster.brokers.start(3)?;
    cluster.wait_healthy(&survivor).await
}

/// `cluster health --wait` gates rolling restarts, so the cluster must be fully healthy at the moment when
/// the command succeeds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_wait_returns_only_when_every_broker_reports_healthy() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", 30, 3).await?;
    for _ in 0..3 {
        cluster.brokers.stop_all(TIMEOUT).await;
        for id in cluster.brokers.ids() {
            cluster.brokers.start(id)?;
        }
        let waited = cli(&cluster, &[1, 2, 3], "--timeout 60s cluster health --wait").await?;
        ensure!(waited.status.success(), "{}", combined_output(&waited));
        let current = cli(&cluster, &[1, 2, 3], "cluster status -o json").await?;
        let current: Value =
            serde_json::from_slice(&current.stdout).context("the status is not valid JSON")?;
        ensure!(current["verdict"] == "healthy", "{current:#}");
    }
    // Planned restarts must not log errors, because operators alert on them.
    for id in cluster.brokers.ids() {
        let log = std::fs::read_to_string(cluster.brokers.dir(id)?.join("broker.log"))?;
        let errors: Vec<&str> = log.lines().filter(|line| line.contains(" ERROR ")).collect();
        ensure!(errors.is_empty(), "broker {id}: {errors:#?}");
        let graceful_stops = log.matches("the broker has stopped").count();
        ensure!(graceful_stops == 3, "broker {id} stopped gracefully {graceful_stops} times: {log}");
    }
    let too_few_brokers = cli(&cluster, &[1, 2, 3], "cluster health --brokers 4").await?;
    ensure!(too_few_brokers.status.code() == Some(EXIT_UNHEALTHY), "{}", combined_output(&too_few_brokers));
    ensure!(
        combined_output(&too_few_brokers).contains("only 3 of 4 brokers are available"),
        "{}",
        combined_output(&too_few_brokers)
    );
    Ok(())
}

/// The paused brokers make each health check take seconds, so the timeout expires in the middle of a check.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_wait_reports_the_problems_on_timeout() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.wait_healthy(&client).await?;
    cluster.brokers.pause(2)?;
    cluster.brokers.pause(3)?;
    let waited = cli(&cluster, &[1], "--timeout 9s cluster health --wait").await;
    cluster.brokers.resume(2)?;
    cluster.brokers.resume(3)?;
    let waited = waited?;
    ensure!(waited.status.code() == Some(EXIT_UNHEALTHY), "{}", combined_output(&waited));
    ensure!(
        combined_output(&waited).contains("broker 2 "),
        "the report of broker 1 must name broker 2: {}",
        combined_output(&waited)
    );
    Ok(())
}

/// For each partition that has replicas on both of the given brokers, transfers leadership to its third
/// replica. Returns the number of such partitions.
async fn move_leaders_to_third_replica(cluster: &TestCluster, topic: &str, both: [u32; 2]) -> Result<usize> {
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
            let command =
                format!("partition transfer-leader {topic}/{} --to {third}", partition["partition"]);
            // On a busy machine, the election may outlast the broker's timeout for the transfer, so retry.
            eventually("the leadership transfer", TIMEOUT, || async {
                cli(cluster, &all, &command).await.ok()?.status.success().then_some(())
            })
            .await?;
            count += 1;
        }
    }
    Ok(count)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_without_a_majority_are_reported_and_reject_writes() -> Result<()> {
    let mut cluster = TestCluster::start(5).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", 20, 3).await?;
    cluster.wait_healthy(&client).await?;
    // One broker stays down and another restarts with an empty disk, which leaves some partitions with a
    // single replica. Non-voters of the metadata group are chosen first, so that this group keeps its quorum.
    let mut brokers = client.admin().list_brokers(pb::ListBrokersRequest {}).await?.brokers;
    brokers.sort_by_key(|broker| broker.metadata_role == "voter");
    let (dead, wiped) = (brokers[0].id, brokers[1].id);
    let at_risk = move_leaders_to_third_replica(&cluster, "orders", [dead, wiped]).await?;
    ensure!(at_risk > 0, "no partition has replicas on brokers {dead} and {wiped}");
    cluster.brokers.kill(dead).await?;
    cluster.brokers.kill(wiped).await?;
    std::fs::remove_dir_all(cluster.brokers.dir(wiped)?.join("data"))?;
    cluster.restart(wiped).await?;

    let reports_lost_majority =
        |status: &pb::ClusterStatusResponse| status.stale_ms.is_none() && !status.without_majority.is_empty();
    let stuck = wait_for_status(&client, "partitions without a majority", reports_lost_majority).await?;
    ensure!(stuck.verdict == "unhealthy", "{stuck:?}");
    let partition = stuck
        .without_majority
        .first()
        .context("no partition is reported as having lost its majority")?
        .partition;
    let command = format!("produce orders -p {partition} --delivery-timeout 8s x");
    let others: Vec<u32> = cluster.brokers.ids().filter(|id| *id != dead).collect();
    let rejected = cli(&cluster, &others, &command).await?;
    ensure!(!rejected.status.success(), "{}", combined_output(&rejected));
    ensure!(combined_output(&rejected).contains("waiting and retrying"), "{}", combined_output(&rejected));
    ensure!(
        combined_output(&rejected).contains("has no majority of its replicas"),
        "{}",
        combined_output(&rejected)
    );

    cluster.brokers.start(dead)?;
    cluster.wait_healthy(&client).await
}

/// Brokers that serve without a quorum must stay ready while their partitions accept writes. Otherwise a load
/// balancer would take all of them out of service.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn brokers_with_writable_partitions_stay_ready_without_metadata_quorum() -> Result<()> {
    let mut cluster = TestCluster::start_with(5, &[("cluster.serve_without_quorum", "true")]).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", 20, 3).await?;
    cluster.wait_healthy(&client).await?;
    let mut remaining = client.admin().list_brokers(pb::ListBrokersRequest {}).await?.brokers;
    remaining.sort_by_key(|broker| broker.metadata_role != "voter");
    let voters = remaining.iter().filter(|broker| broker.metadata_role == "voter").count();
    for voter in remaining.drain(..=voters / 2) {
        cluster.brokers.kill(voter.id).await?;
    }
    let addresses = remaining.iter().map(|broker| cluster.brokers.addresses(broker.id));
    let addresses: Vec<_> = addresses.collect::<Result<_, _>>()?;
    let survivors = addresses.iter().map(|address| address.grpc.to_string());
    let survivors = Client::connect(ClientConfig::new(survivors)).await?;
    wait_for_status(&survivors, "the loss of the metadata quorum", |status| status.stale_ms.is_some())
        .await?;
    for address in addresses {
        eventually("the broker to be ready", TIMEOUT, || async {
            let ready = http_get(address.http, "/health/ready", Duration::from_secs(5)).await.ok()?;
            (ready.status == 200).then_some(())
        })
        .await?;
    }
    Ok(())
}
