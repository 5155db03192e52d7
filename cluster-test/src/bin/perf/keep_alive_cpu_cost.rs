//! Measures the CPU cost that keep-alive probes on idle connections cause on a broker.

use std::time::Duration;

use anyhow::Result;
use client::{Client, ClientConfig};
use cluster_test::harness::TestCluster;
use futures::future::try_join_all;

use super::altair_bench_runner::measure_cpu_percent;
use super::benchmark_framework::Measurements;

/// Number of connected clients that send no requests.
const IDLE_CLIENTS: usize = 300;

/// Measures the CPU usage of one broker whose idle clients send a probe every `keep_alive_ms`.
///
/// # Errors
/// Fails if the broker does not start or a client cannot connect.
pub(super) async fn measure_idle_cpu(keep_alive_ms: u32, duration: Duration) -> Result<Measurements> {
    let cluster = TestCluster::start(1).await?;
    let config = ClientConfig { keep_alive_ms, ..ClientConfig::new(cluster.brokers.bootstrap()) };
    let clients = try_join_all((0..IDLE_CLIENTS).map(|_| Client::connect(config.clone()))).await?;
    let cpu_percent = measure_cpu_percent(&cluster, duration).await?;
    drop(clients);
    Ok(Measurements::from([("cpu", cpu_percent)]))
}
