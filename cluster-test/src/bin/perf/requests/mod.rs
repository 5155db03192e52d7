//! The `requests` suite: the cost of small requests, bulk writes and latency. Each benchmark compares Altair
//! with one peer: NATS, a warm Kafka, or the baseline, which is another build of Altair. The baseline also
//! replaces a peer that is not measured.

mod disk_contention;
pub(super) mod faulty_broker;
mod latency;
mod load_client;
mod producer_perf_test;
mod production;
mod warm_cluster;

use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Result;
use cluster_test::harness::altair;

pub(super) use self::load_client::run_load;
use self::warm_cluster::{BULK_FLAGS, WarmCluster};
use super::benchmark_framework::{
    ALTAIR, Benchmark, FSYNC_ALL, Measurements, ResultTableRowSpec, RunOptions, SystemUnderTest,
};
use super::kafka_comparison::cluster::BenchmarkCluster;
use super::kafka_comparison::{KAFKA, jit};
use super::keys::{self, NatsFsyncPolicy};
use super::unbatched_clients::{self, Protocol};

pub(super) const BASELINE: &str = "baseline";
const SINGLE_RECORD_WARMUP: Duration = Duration::from_secs(1);
const CPU_ROW: ResultTableRowSpec = ResultTableRowSpec::new("cpu", "µs", "… brokers' CPU time per record");
const WAL_ROWS: [ResultTableRowSpec; 2] = [
    ResultTableRowSpec::new("wal_percent", "%", "… WAL thread's share of a broker's CPU time"),
    ResultTableRowSpec::new("max_cores", "cores", "… resulting ceiling per broker"),
];

/// The options of this suite and of the `production` suite.
pub(super) struct RequestSuite {
    pub(super) options: RunOptions,
    pub(super) keys: u32,
    pub(super) baseline: Option<PathBuf>,
    pub(super) with_nats: bool,
    pub(super) with_kafka: bool,
    pub(super) max_kafka_warmup: Duration,
}

impl RequestSuite {
    /// Benchmarks that share a cluster are adjacent, so that it does not run during the others.
    pub(super) fn benchmarks(&self) -> Vec<Benchmark> {
        let mut all = vec![
            self.key_lookup(),
            self.small_load(
                "low-rate",
                "brokers' CPU time per record at 500 records/s",
                "-rate 500 -consumers 1",
            ),
            self.small_load(
                "many-producers",
                "brokers' CPU time per record, 50 producers, 96 partitions, 2,000 records/s",
                "-partitions 96 -producers 50 -rate 2000 -linger 1ms -consumers 1",
            ),
            self.single_records("http-single", "single records, 64 HTTP connections", Protocol::Http),
            self.single_records("grpc-single", "single records, 64 gRPC connections", Protocol::Grpc),
        ];
        all.extend(self.kafka_comparisons());
        all.extend(disk_contention::benchmarks(self.options));
        all
    }

    fn key_lookup(&self) -> Benchmark {
        let (count, duration) = (self.keys.min(keys::MAX_COMPARED_KEYS), self.options.duration);
        let nats = self.with_nats.then(|| keys::nats_system(NatsFsyncPolicy::Always, count, duration));
        let peer = nats.as_ref().map(|system| system.name);
        let rows = vec![compare(keys::LOOKUP_ROW, peer, 1.5), compare(keys::WRITE_ROW, peer, 1.0)];
        let systems = self.systems(nats, move |binary| keys::measure_altair(binary, count, duration));
        Benchmark::new("key-lookup", "lookups and conditional writes on three replicas", systems, rows)
    }

    /// Returns Altair, and `peer` or else the baseline. `measure` receives the path of the broker binary.
    fn systems<F>(
        &self,
        peer: Option<SystemUnderTest>,
        measure: impl Fn(PathBuf) -> F + Copy + 'static,
    ) -> Vec<SystemUnderTest>
    where
        F: Future<Output = Result<Measurements>> + 'static,
    {
        let system =
            |name, binary: PathBuf| SystemUnderTest::new(name, FSYNC_ALL, move || measure(binary.clone()));
        let peer = peer.or_else(|| self.baseline.clone().map(|binary| system(BASELINE, binary)));
        [system(ALTAIR, altair())].into_iter().chain(peer).collect()
    }

    fn small_load(&self, name: &'static str, description: &'static str, flags: &'static str) -> Benchmark {
        let duration = self.options.duration;
        let systems = self.systems(None, move |binary| async move {
            let cluster = BenchmarkCluster::start_altair(&binary).await?;
            anyhow::Ok(run_load(&cluster, flags, duration)?.measurements())
        });
        let rows = [
            ResultTableRowSpec { description, ..CPU_ROW }.at_most(0.5),
            ResultTableRowSpec::new("p50", "ms", "… end to end, p50"),
            ResultTableRowSpec::new("p99", "ms", "… end to end, p99"),
        ];
        let rows = rows.into_iter().chain(WAL_ROWS).map(|row| row.relative_to(BASELINE)).collect();
        Benchmark::new(name, description, systems, rows)
    }

    fn single_records(&self, name: &'static str, description: &'static str, protocol: Protocol) -> Benchmark {
        let duration = self.options.duration;
        let systems = self.systems(None, move |binary| {
            unbatched_clients::measure(binary, protocol, SINGLE_RECORD_WARMUP, duration)
        });
        let rate = ResultTableRowSpec::new("records", "records/s", description);
        Benchmark::new(name, description, systems, vec![rate.relative_to(BASELINE).at_least(2.0)])
    }

    fn kafka_comparisons(&self) -> [Benchmark; 3] {
        let duration = self.options.duration;
        let mut clusters = vec![WarmCluster::altair(ALTAIR, altair())];
        let peer = if self.with_kafka {
            clusters.push(WarmCluster::kafka(self.max_kafka_warmup));
            KAFKA
        } else {
            clusters.extend(self.baseline.clone().map(|binary| WarmCluster::altair(BASELINE, binary)));
            BASELINE
        };
        let bulk = |name, description, size: u32, min_ratio: Option<f64>| {
            let rate = ResultTableRowSpec::new("records", "records/s", description).relative_to(peer);
            let min_ratio = min_ratio.filter(|_| self.with_kafka);
            let mut rows = vec![min_ratio.map_or(rate, |min| rate.at_least(min)), CPU_ROW.relative_to(peer)];
            rows.extend(WAL_ROWS.map(|row| row.relative_to(BASELINE)));
            rows.push(jit::table_row(KAFKA));
            let system = |cluster: &Rc<WarmCluster>| {
                cluster.system(move |cluster| {
                    Ok(run_load(cluster, &format!("{BULK_FLAGS} -size {size}"), duration)?.measurements())
                })
            };
            Benchmark::new(name, description, clusters.iter().map(system).collect(), rows)
        };
        [
            // `bulk` has no target, because the disk limits both systems.
            bulk("bulk", "bulk writes with franz-go, 12 partitions, 1 KiB records", 1024, None),
            bulk(
                "bulk-small",
                "bulk writes with franz-go, 12 partitions, records of 100 bytes",
                100,
                Some(1.5),
            ),
            latency::benchmark(&clusters, peer, duration),
        ]
    }
}

/// Compares a row with `peer`, or else with the baseline, to which the target does not apply.
fn compare(row: ResultTableRowSpec, peer: Option<&'static str>, min_ratio: f64) -> ResultTableRowSpec {
    peer.map_or(row.relative_to(BASELINE), |peer| row.relative_to(peer).at_least(min_ratio))
}
