//! Measures ack latency when the links between brokers are slow. Proxies delay all traffic by a few
//! milliseconds.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use cluster_test::chaos::fabric::{
    ChaosClusterSpec, ClusterWithFaultNetwork, LinkEndpoint, LinkShaping, LinkState, NetworkBackendKind,
};
use cluster_test::harness::altair;

use super::altair_bench_runner::bench_cluster;
use super::benchmark_framework::Measurements;

const BROKERS: u32 = 3;
/// One-way delay in milliseconds.
const DELAY_MS: u32 = 5;
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// Measures the ack latency of single records, with `acks` set to `leader` or `all`.
///
/// # Errors
/// Fails if the cluster does not start or the benchmark fails.
pub(super) async fn acks(acks: &'static str, seconds: u64) -> Result<Measurements> {
    let dir = tempfile::tempdir()?;
    let spec = ChaosClusterSpec {
        brokers: BROKERS,
        dir: dir.path().to_owned(),
        binary: altair(),
        settings: BTreeMap::new(),
        adjustable_clocks: false,
        adjustable_fsyncs: false,

        disk_bytes: None,
    };
    let mut fabric = ClusterWithFaultNetwork::prepare(NetworkBackendKind::Proxy, &spec, 1).await?;
    for id in 1..=BROKERS {
        fabric.start(id)?;
    }
    for id in 1..=BROKERS {
        fabric.cluster.wait_ready(id, READY_TIMEOUT).await?;
    }
    let slow = LinkState::Shaped(LinkShaping { delay_ms: DELAY_MS, ..LinkShaping::default() });
    let pairs = (1..=BROKERS).flat_map(|from| (1..=BROKERS).map(move |to| (from, to)));
    let links = pairs
        .filter(|(from, to)| from != to)
        .map(|(from, to)| (LinkEndpoint::Broker(from), LinkEndpoint::Broker(to)));
    fabric.set_links(links, slow)?;
    let args =
        ["produce", "--acks", acks, "--rate", "200", "--linger", "0ms", "--partitions", "3", "--rf", "3"];
    bench_cluster(&fabric.client_config(|_| true).bootstrap, &args, Some(seconds)).await
}
