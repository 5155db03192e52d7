//! The `production` suite: compressed batches, Kafka's producer benchmark, replays, transactions, many active partitions
//! and small records. It measures Kafka and the baseline in the same run.

use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Result;
use cluster_test::harness::{TestCluster, altair, altair_cli};

use super::load_client::run_load_and_sync;
use super::warm_cluster::{WarmCluster, WarmupLoads};
use super::{BASELINE, CPU_ROW, RequestSuite, producer_perf_test, run_load};
use crate::altair_bench_runner::bench_with_options;
use crate::benchmark_framework::{
    ALTAIR, Benchmark, FSYNC_ALL, Measurements, ResultTableRowSpec as Row, SystemUnderTest,
};
use crate::kafka_comparison::cluster::BenchmarkCluster;
use crate::kafka_comparison::{KAFKA, jit, oracle};

const UNCOMPRESSED: &str = "Altair, uncompressed";
const LZ4_FLAGS: &str = "-linger 5ms -size 500 -compression lz4";
const ZSTD_FLAGS: &str = "-linger 5ms -size 500 -compression zstd";
const WAITING_FLAGS: &str = "-producers 16 -in-flight 4 -size 1500";
const WAITING_LZ4_FLAGS: &str = "-producers 16 -in-flight 4 -size 1500 -compression lz4";
/// With values of 1 KiB, the CPU time per record is also that per KiB.
const REPLAY_FLAGS: &str = "-topic replay -linger 5ms -size 1024 -replay 300000";
const TRANSACTION_FLAGS: &str = "-topic transactions -size 100 -linger 10ms -transaction 10";
const SDK_ARGS: &str = "produce --record-size 100 --batch-size 256KiB --partitions 6";
/// A JVM warms up with the number of requests, so several producers commit transactions here.
const KAFKA_WARMUP: WarmupLoads = &[
    (WAITING_LZ4_FLAGS, 3),
    (LZ4_FLAGS, 1),
    (ZSTD_FLAGS, 1),
    (REPLAY_FLAGS, 1),
    ("-topic transactions -size 100 -linger 10ms -transaction 10 -producers 8", 3),
];

/// A load on one of the clusters that the benchmarks share.
#[derive(Clone, Copy)]
enum Load {
    /// The franz-go client with these flags.
    Plain(&'static str),
    /// The same, with a final sync. Kafka would otherwise leave most of its writes for after the measurement.
    Synced(&'static str),
    PerfTest,
}

impl Load {
    fn run(self, cluster: &BenchmarkCluster, duration: Duration) -> Result<Measurements> {
        match self {
            Self::Plain(flags) => Ok(run_load(cluster, flags, duration)?.measurements()),
            Self::Synced(flags) => Ok(run_load_and_sync(cluster, flags, duration)?.measurements()),
            Self::PerfTest => producer_perf_test::measure(cluster, duration),
        }
    }
}

impl RequestSuite {
    pub(crate) fn production_benchmarks(&self) -> Vec<Benchmark> {
        let mut clusters = vec![WarmCluster::altair(ALTAIR, altair())];
        clusters.extend(
            self.with_kafka.then(|| WarmCluster::kafka_with_warmup(KAFKA_WARMUP, self.max_kafka_warmup)),
        );
        clusters.extend(self.baseline.clone().map(|binary| WarmCluster::altair(BASELINE, binary)));
        let duration = self.options.duration;
        let system = |cluster: &Rc<WarmCluster>, load: Load| {
            cluster.system(move |cluster| load.run(cluster, duration))
        };
        let compare = |name, load, rate: Row, cpu: Row| {
            let mut rows = Vec::new();
            if self.with_kafka {
                rows.extend([rate.relative_to(KAFKA), cpu.relative_to(KAFKA), jit::table_row(KAFKA)]);
            }
            rows.extend([rate, cpu].map(|row| Row { target: None, ..row.relative_to(BASELINE) }));
            let systems = clusters.iter().map(|cluster| system(cluster, load)).collect();
            Benchmark::new(name, rate.description, systems, rows)
        };
        let rate = |description| Row::new("records", "records/s", description);
        let mut waiting = compare(
            "waiting-senders",
            Load::Plain(WAITING_LZ4_FLAGS),
            rate("64 senders that wait, lz4"),
            CPU_ROW,
        );
        waiting
            .systems
            .push(SystemUnderTest { name: UNCOMPRESSED, ..system(&clusters[0], Load::Plain(WAITING_FLAGS)) });
        let codec_rows = [rate("lz4 against no compression").at_least(0.9), CPU_ROW];
        waiting.rows.extend(codec_rows.map(|row| row.relative_to(UNCOMPRESSED)));
        let mut perf_test = compare("perf-test", Load::PerfTest, rate("kafka-producer-perf-test"), CPU_ROW);
        perf_test.rows.push(Row::new("p99", "ms", "… p99 ack latency").relative_to(KAFKA));
        let benchmarks = [
            compare(
                "lz4",
                Load::Synced(LZ4_FLAGS),
                rate("lz4 at full speed").at_least(1.1),
                CPU_ROW.at_most(0.75),
            ),
            compare(
                "zstd",
                Load::Synced(ZSTD_FLAGS),
                rate("zstd at full speed").at_least(1.05),
                CPU_ROW.at_most(0.8),
            ),
            waiting,
            compare(
                "replay",
                Load::Plain(REPLAY_FLAGS),
                rate("replay from the page cache"),
                Row::new("cpu", "µs", "… brokers' CPU time per KiB").at_most(1.3),
            ),
            compare(
                "transactions",
                Load::Plain(TRANSACTION_FLAGS),
                Row::new("records", "transactions/s", "transactions of 10 records"),
                Row::new("cpu", "µs", "… brokers' CPU time per transaction"),
            ),
        ];
        // The benchmarks that share clusters are adjacent, so that those clusters stop before the others start.
        let perf_test = oracle::is_available().then_some(perf_test);
        benchmarks
            .into_iter()
            .chain(perf_test)
            .chain([self.active_partitions(), self.sdk_small_records()])
            .collect()
    }

    fn active_partitions(&self) -> Benchmark {
        const CASES: [(&str, u32); 3] =
            [("12 partitions", 12), ("70 partitions", 70), ("1,000 partitions", 1_000)];
        let duration = self.options.duration;
        let systems = CASES.map(|(name, partitions)| {
            SystemUnderTest::new(name, "fsync before the ack", move || async move {
                let cluster = BenchmarkCluster::Altair(Box::new(TestCluster::start(1).await?));
                let flags = format!(
                    "-replicas 1 -partitions {partitions} -producers 10 -rate 2000 -size 100 -warmup 3s"
                );
                anyhow::Ok(run_load(&cluster, &flags, duration)?.measurements())
            })
        });
        let description = "median ack latency on one broker at 2,000 records/s";
        let rows = CASES[1..].iter().flat_map(|(name, _)| {
            [Row::new("p50", "ms", description).at_most(1.5), CPU_ROW]
                .map(|row| row.for_system(name).relative_to(CASES[0].0))
        });
        Benchmark::new("active-partitions", description, systems.into(), rows.collect())
    }

    /// The SDK is part of the measurement, so the baseline uses the `altair-cli` in its own directory.
    fn sdk_small_records(&self) -> Benchmark {
        let seconds = Some(self.options.duration.as_secs());
        let system = |name, broker: PathBuf, cli: PathBuf| {
            SystemUnderTest::new(name, FSYNC_ALL, move || {
                let (broker, cli) = (broker.clone(), cli.clone());
                async move {
                    let cluster = TestCluster::start_binary(&broker, 3).await?;
                    let args: Vec<_> = SDK_ARGS.split(' ').collect();
                    bench_with_options(&cli, Default::default(), &cluster.brokers.bootstrap(), &args, seconds)
                        .await
                }
            })
        };
        let mut systems = vec![system(ALTAIR, altair(), altair_cli())];
        systems.extend(
            self.baseline
                .iter()
                .map(|path| system(BASELINE, path.clone(), path.with_file_name("altair-cli"))),
        );
        let description = "Rust SDK, records of 100 bytes, batches of 256 KiB, 6 partitions";
        let rows = [
            Row::new("records", "records/s", description),
            Row::new("cpu", "CPU-s/GB", "… client and cluster"),
        ];
        Benchmark::new("sdk-100", description, systems, rows.map(|row| row.relative_to(BASELINE)).into())
    }
}
