//! Measures the CPU cost that keep-alive probes on idle connections cause on a broker.

use std::time::Duration;

use anyhow::Result;
use client::{Client, ClientConfig};
use cluster_test::harness::TestCluster;
use futures::future::try_join_all;

use super::altair::processor;
use super::contest::Figures;

/// Number of connected clients that send no requests.
const CLIENTS: usize = 300;

/// Measures the CPU usage of one broker whose idle clients send a probe every `keep_alive_ms`.
///
/// # Errors
/// Fails if the broker does not start or a client cannot connect.
pub(super) async fn silence(keep_alive_ms: u32, span: Duration) -> Result<Figures> {
    let cluster = TestCluster::start(1).await?;
    let config = ClientConfig { keep_alive_ms, ..ClientConfig::new(cluster.brokers.bootstrap()) };
    let clients = try_join_all((0..CLIENTS).map(|_| Client::connect(config.clone()))).await?;
    let used = processor(&cluster, span).await?;
    drop(clients);
    Ok(Figures::from([("cpu", used)]))
}
