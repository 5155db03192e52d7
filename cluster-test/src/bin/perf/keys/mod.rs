//! The `keys` suite: lookups and conditional writes compared with NATS KV, and the cost of the key index.

mod altair_table;
mod index_cost;
mod nats_bucket;
mod nats_cluster;
mod workload;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use cluster_test::harness::{TestCluster, altair};

use self::altair_table::AltairTable;
use self::nats_bucket::NatsBucket;
pub(super) use self::nats_cluster::NatsFsyncPolicy;
use super::benchmark_framework::{
    ALTAIR, Benchmark, FSYNC_ALL, Measurements, ResultTableRowSpec, RunOptions, SystemUnderTest,
};

const NATS: &str = "NATS KV";
const NATS_STRICT: &str = "NATS KV, leader reads and sync always";
/// Limits the size of the comparison, because loading NATS with an fsync per message is slow.
pub(super) const MAX_COMPARED_KEYS: u32 = 100_000;
pub(super) const LOOKUP_ROW: ResultTableRowSpec =
    ResultTableRowSpec::new("lookups", "/s", "lookups, 64 in flight");
pub(super) const WRITE_ROW: ResultTableRowSpec =
    ResultTableRowSpec::new("writes", "/s", "conditional writes, 64 in flight on distinct keys");

pub(super) fn benchmarks(options: RunOptions, keys: u32) -> Vec<Benchmark> {
    vec![
        comparison(options.duration, keys.min(MAX_COMPARED_KEYS)),
        index_cost::benchmark(options.duration, keys),
    ]
}

fn comparison(duration: Duration, keys: u32) -> Benchmark {
    let systems = vec![
        SystemUnderTest::new(ALTAIR, FSYNC_ALL, move || measure_altair(altair(), keys, duration)),
        nats_system(NatsFsyncPolicy::Default, keys, duration),
        nats_system(NatsFsyncPolicy::Always, keys, duration),
    ];
    let p99 = ResultTableRowSpec::new("p99", "ms", "lookup p99, one in flight");
    let metrics = [
        ResultTableRowSpec::new("p50", "ms", "lookup p50, one in flight"),
        p99,
        LOOKUP_ROW,
        ResultTableRowSpec::new("p99_loaded", "ms", "lookup p99, 64 in flight"),
        WRITE_ROW,
    ];
    let mut rows = vec![p99.at_most(5.0)];
    rows.extend(metrics.iter().flat_map(|row| [row.relative_to(NATS), row.relative_to(NATS_STRICT)]));
    Benchmark::new("key-lookup", "lookups and conditional writes on three replicas", systems, rows)
}

pub(super) fn nats_system(sync: NatsFsyncPolicy, keys: u32, duration: Duration) -> SystemUnderTest {
    let (name, guarantee) = match sync {
        NatsFsyncPolicy::Default => (NATS, "reads from any replica, no fsync before the ack"),
        NatsFsyncPolicy::Always => (NATS_STRICT, FSYNC_ALL),
    };
    SystemUnderTest::new(name, guarantee, move || async move {
        workload::measure(&NatsBucket::start(sync, keys).await?, keys, duration).await
    })
}

pub(super) async fn measure_altair(binary: PathBuf, keys: u32, duration: Duration) -> Result<Measurements> {
    let cluster = TestCluster::start_binary(&binary, 3).await?;
    let table = AltairTable::load(&cluster, keys).await?;
    table.build_index(&cluster, keys).await?;
    workload::measure(&table, keys, duration).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn smallest_case_measures_every_metric() {
        let duration = Duration::from_millis(100);
        let mut measurements = measure_altair(altair(), 200, duration).await.unwrap();
        measurements.extend(index_cost::measure(200, duration).await.unwrap());
        for row in [comparison(duration, 200).rows, index_cost::benchmark(duration, 200).rows].concat() {
            assert!(measurements.get(row.metric).is_some_and(|value| value.is_finite()), "{}", row.metric);
        }
        assert!(measurements["lookups"] > 0.0 && measurements["writes"] > 0.0, "{measurements:?}");
    }
}
