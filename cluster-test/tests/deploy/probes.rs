//! Tests of the health endpoints that Kubernetes probes and load balancers use, with three real brokers.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_test::harness::{TestCluster, Writer, eventually};
use local_cluster::supervise::http_get;

use super::kubernetes::container;

/// Generous, so that only a hang exceeds it.
const PATIENCE: Duration = Duration::from_secs(60);
/// The setting that delays shutdown, so that load balancers have time to notice that the broker is not ready.
const STOP_DELAY: (&str, &str) = ("node.stop_delay_ms", "2s");

/// Sends the named probe from the Kubernetes manifests and returns the HTTP status, or `None` if the broker
/// does not respond.
async fn probe(name: &str, http: SocketAddr) -> Option<u16> {
    let path = container()[name]["httpGet"]["path"].as_str().unwrap_or_default().to_owned();
    Some(http_get(http, &path, Duration::from_secs(5)).await.ok()?.status)
}

/// When the other brokers are down, Kubernetes must neither restart this broker nor route traffic to it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_without_a_majority_is_alive_and_not_ready() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.topic(&client, "orders", 3, 3).await?;
    let http = cluster.brokers.addresses(1)?.http;
    ensure!(probe("readinessProbe", http).await == Some(200), "a healthy broker must be ready");
    cluster.brokers.kill(2).await?;
    cluster.brokers.kill(3).await?;
    eventually("the readiness probe to fail", PATIENCE, || async {
        (probe("readinessProbe", http).await? == 503).then_some(())
    })
    .await?;
    for name in ["livenessProbe", "startupProbe"] {
        ensure!(probe(name, http).await == Some(200), "{name} must still succeed");
    }
    // A broker that restarts without a quorum also passes the startup probe. Only readiness requires a
    // quorum.
    cluster.brokers.stop(1, PATIENCE).await?;
    cluster.brokers.start(1)?;
    for name in ["startupProbe", "livenessProbe"] {
        eventually(name, PATIENCE, || async { (probe(name, http).await? == 200).then_some(()) }).await?;
    }
    ensure!(
        probe("readinessProbe", http).await == Some(503),
        "the broker must not be ready without a quorum"
    );
    cluster.brokers.start(2)?;
    for id in [1, 2] {
        cluster.brokers.wait_ready(id, PATIENCE).await?;
    }
    Ok(())
}

/// Load balancers must be able to detect a shutdown while the broker still serves requests.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_that_stops_says_so_before_it_closes_its_doors() -> Result<()> {
    let mut cluster = TestCluster::start_with(3, &[STOP_DELAY]).await?;
    let client = cluster.client().await?;
    cluster.topic(&client, "orders", 3, 3).await?;
    let http = cluster.brokers.addresses(3)?.http;
    let watched = async {
        eventually("the readiness endpoint to report the shutdown", PATIENCE, || async {
            let answer = http_get(http, "/health/ready", PATIENCE).await.ok()?;
            answer.body.contains("about to stop").then_some(answer.status)
        })
        .await
        .map(|status| assert_eq!(status, 503))?;
        let topics = http_get(http, "/api/v1/topics/orders", PATIENCE).await?;
        ensure!(topics.status == 200, "requests must still be served: {} {}", topics.status, topics.body);
        ensure!(probe("livenessProbe", http).await == Some(200), "the liveness probe must still succeed");
        Ok(())
    };
    let (stopped, watched) = tokio::join!(cluster.brokers.stop(3, PATIENCE), watched);
    ensure!(stopped?, "the broker had to be killed");
    watched
}

/// A StatefulSet update must not disrupt clients. Like Kubernetes, the test restarts the brokers from last to
/// first, each as soon as the previous one is ready, while a producer writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_restart_loses_and_refuses_nothing() -> Result<()> {
    let mut cluster = TestCluster::start_with(3, &[("topics.min_insync_replicas", "2")]).await?;
    let client = cluster.client().await?;
    cluster.topic(&client, "orders", 6, 3).await?;
    let writer = Writer::start(&client, "orders", 6)?;
    for id in (1..=3).rev() {
        ensure!(cluster.brokers.stop(id, PATIENCE).await?, "broker {id} had to be killed");
        cluster.restart(id).await?;
    }
    let ledger = writer.finish().await?;
    ensure!(ledger.unknown() == 0, "{} writes have an unknown outcome", ledger.unknown());
    ledger.check(&client).await
}
