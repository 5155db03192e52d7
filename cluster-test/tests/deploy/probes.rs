//! Tests of the health endpoints that Kubernetes probes and load balancers use, with three real brokers.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use client::{Compression, ProducerConfig, ProducerRecord};
use cluster_test::harness::{BackgroundWriter, TestCluster, eventually};
use local_cluster::supervise::http_get;
use wire::pb;

use super::kubernetes::broker_container;

/// Generous, so that only a hang exceeds it.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The setting that delays shutdown, so that load balancers have time to notice that the broker is not ready.
const STOP_DELAY: (&str, &str) = ("node.stop_delay_ms", "2s");

/// Sends the named probe from the Kubernetes manifests and returns the HTTP status, or `None` if the broker
/// does not respond.
async fn probe(name: &str, http: SocketAddr) -> Option<u16> {
    let path = broker_container()[name]["httpGet"]["path"].as_str().unwrap_or_default().to_owned();
    Some(http_get(http, &path, Duration::from_secs(5)).await.ok()?.status)
}

async fn wait_for_readiness_probe(cluster: &TestCluster, id: u32) -> Result<()> {
    let http = cluster.brokers.addresses(id)?.http;
    eventually("the readiness probe", TIMEOUT, || async {
        (probe("readinessProbe", http).await? == 200).then_some(())
    })
    .await
}

/// The throttle keeps the replica of a broker with a new disk out of sync for minutes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_broker_is_ready_after_it_has_caught_up_or_timed_out() -> Result<()> {
    let settings = [("replica.copy_bytes_per_second", "64KiB"), ("node.catch_up_timeout_ms", "59m")];
    let mut cluster = TestCluster::start_with(3, &settings).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", 1, 3).await?;
    let producer =
        client.producer(ProducerConfig { compression: Compression::None, ..ProducerConfig::default() })?;
    let write =
        async || anyhow::Ok(producer.send(ProducerRecord::new("orders", vec![0; 500_000])).await?.await?);
    for _ in 0..30 {
        write().await?;
    }
    // Only segments are copied with the throttle. A flush, which needs new records, purges the Raft log.
    eventually("purged Raft logs", TIMEOUT, || async {
        write().await.ok()?;
        let request = pb::DescribePartitionsRequest { topic: "orders".to_owned(), ..Default::default() };
        let replicas = client.admin().describe_partitions(request).await.ok()?.replicas;
        (replicas.iter().filter(|replica| replica.purged_index >= 30).count() == 3).then_some(())
    })
    .await?;
    let (dir, http) = (cluster.brokers.dir(3)?.to_owned(), cluster.brokers.addresses(3)?.http);
    cluster.brokers.kill(3).await?;
    std::fs::remove_dir_all(dir.join("data"))?;
    cluster.restart(3).await?;
    eventually("the broker to report that it is catching up", TIMEOUT, || async {
        let response = http_get(http, "/health/ready", TIMEOUT).await.ok()?;
        (response.status == 503 && response.body.contains("catching up")).then_some(())
    })
    .await?;

    eventually("the progress in the cluster's health, a stop check and the metrics", TIMEOUT, || async {
        let status = client.admin().cluster_status(pb::ClusterStatusRequest {}).await.ok()?;
        let request = pb::CheckBrokerStopRequest { id: 1, ..Default::default() };
        let check = client.admin().check_broker_stop(request).await.ok()?;
        let is_progress =
            |reason: &String| reason.starts_with("broker 3: catching up on") && reason.contains("/s, about ");
        let metrics = http_get(http, "/metrics", TIMEOUT).await.ok()?.body;
        let remaining =
            metrics.lines().find_map(|line| line.strip_prefix("altair_catch_up_remaining_bytes "))?;
        (status.reasons.iter().any(is_progress) && check.reasons.iter().any(is_progress) && remaining != "0")
            .then_some(())
    })
    .await?;

    let config = std::fs::read_to_string(dir.join("altair.yaml"))?;
    for (old, new) in [(": 59m", ": 1s"), (": 64KiB", ": 64MiB")] {
        cluster.brokers.kill(3).await?;
        std::fs::write(dir.join("altair.yaml"), config.replace(old, new))?;
        cluster.brokers.start(3)?;
        eventually("readiness", TIMEOUT, || async {
            (http_get(http, "/health/ready", TIMEOUT).await.ok()?.status == 200).then_some(())
        })
        .await?;
        if old == ": 59m" {
            // A rolling update and an operator keep waiting after the timeout.
            ensure!(probe("readinessProbe", http).await == Some(503));
            let check = client
                .admin()
                .check_broker_stop(pb::CheckBrokerStopRequest { id: 1, ..Default::default() })
                .await?;
            ensure!(
                check.reasons.concat().contains("has not been rebuilt yet") && !check.permanent,
                "{check:?}"
            );
        }
    }
    wait_for_readiness_probe(&cluster, 3).await?;

    // Brokers that start together must not wait for each other's readiness.
    cluster.brokers.stop_all(TIMEOUT).await;
    cluster.brokers.start_all(TIMEOUT).await?;
    for id in 1..=3 {
        wait_for_readiness_probe(&cluster, id).await?;
    }
    Ok(())
}

/// When the other brokers are down, Kubernetes must neither restart this broker nor route traffic to it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_without_quorum_is_live_but_not_ready() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", 3, 3).await?;
    let http = cluster.brokers.addresses(1)?.http;
    ensure!(probe("readinessProbe", http).await == Some(200), "a healthy broker must be ready");
    cluster.brokers.kill(2).await?;
    cluster.brokers.kill(3).await?;
    eventually("the readiness probe to fail", TIMEOUT, || async {
        (probe("readinessProbe", http).await? == 503).then_some(())
    })
    .await?;
    for name in ["livenessProbe", "startupProbe"] {
        ensure!(probe(name, http).await == Some(200), "{name} must still succeed");
    }
    // A broker that restarts without a quorum also passes the startup probe. Only readiness requires a
    // quorum.
    cluster.brokers.stop(1, TIMEOUT).await?;
    cluster.brokers.start(1)?;
    for name in ["startupProbe", "livenessProbe"] {
        eventually(name, TIMEOUT, || async { (probe(name, http).await? == 200).then_some(()) }).await?;
    }
    ensure!(
        probe("readinessProbe", http).await == Some(503),
        "the broker must not be ready without a quorum"
    );
    cluster.brokers.start(2)?;
    for id in [1, 2] {
        cluster.brokers.wait_ready(id, TIMEOUT).await?;
    }
    Ok(())
}

/// Load balancers must be able to detect a shutdown while the broker still serves requests.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopping_broker_fails_readiness_before_closing_its_listeners() -> Result<()> {
    let mut cluster = TestCluster::start_with(3, &[STOP_DELAY]).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", 3, 3).await?;
    let http = cluster.brokers.addresses(3)?.http;
    let checks = async {
        eventually("the readiness endpoint to report the shutdown", TIMEOUT, || async {
            let response = http_get(http, "/health/ready", TIMEOUT).await.ok()?;
            response.body.contains("about to stop").then_some(response.status)
        })
        .await
        .map(|status| assert_eq!(status, 503))?;
        let topics = http_get(http, "/api/v1/topics/orders", TIMEOUT).await?;
        ensure!(topics.status == 200, "requests must still be served: {} {}", topics.status, topics.body);
        ensure!(probe("livenessProbe", http).await == Some(200), "the liveness probe must still succeed");
        Ok(())
    };
    let (stopped, checks) = tokio::join!(cluster.brokers.stop(3, TIMEOUT), checks);
    ensure!(stopped?, "the broker had to be killed");
    checks
}

/// A StatefulSet update must not disrupt clients. Like Kubernetes, the test restarts the brokers from last to
/// first, each as soon as the previous one is ready, while a producer writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_restart_loses_and_rejects_no_writes() -> Result<()> {
    let mut cluster = TestCluster::start_with(3, &[("topics.min_insync_replicas", "2")]).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", 6, 3).await?;
    let writer = BackgroundWriter::start(&client, "orders", 6)?;
    for id in (1..=3).rev() {
        ensure!(cluster.brokers.stop(id, TIMEOUT).await?, "broker {id} had to be killed");
        cluster.restart(id).await?;
        wait_for_readiness_probe(&cluster, id).await?;
    }
    let writes = writer.finish().await?;
    ensure!(writes.unknown() == 0, "{} writes have an unknown outcome", writes.unknown());
    writes.check(&client).await
}
