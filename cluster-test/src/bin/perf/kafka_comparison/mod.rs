//! The `kafka-1k` benchmark: the same Kafka clients and workloads against Altair and Apache Kafka.
//!
//! A round runs every workload once. Short rounds first warm up the JVMs, until their JIT compilers are
//! nearly idle. Each run of the benchmark is then one round per system. All clusters stay up and take turns,
//! so that a change in the machine's speed affects them equally.

mod clients;
pub(super) mod cluster;
pub(super) mod jit;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::process::Command;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_test::harness::{altair, print_err};
use tokio::time::Instant;

use super::benchmark_framework::{
    ALTAIR, Benchmark, FSYNC_ALL, Measurements, ResultTableRowSpec, RunOptions, SystemUnderTest,
};
use clients::{KafkaClient, KafkaClients, PARTITIONS, RECORD_BYTES};
use cluster::BenchmarkCluster;

pub(super) const KAFKA: &str = "Kafka";
pub(super) const KAFKA_SYNC: &str = "Kafka, flush.messages=1";
/// A JVM warms up with the number of requests, so these rounds have a higher share of small batches.
const WARMUP_ROUND: RoundSize = RoundSize { large_batch_records: 15_000, small_batch_records: 20_000 };
/// The size of a measured round for each second of `--secs`.
const ROUND_PER_SECOND: RoundSize = RoundSize { large_batch_records: 60_000, small_batch_records: 10_000 };
/// The same records are read this many times, and the median counts. A read is short, and librdkafka
/// sometimes pauses for up to a second before it connects or fetches.
const READ_PASSES: usize = 3;
/// Limits a read to data that both systems still have in the page cache.
const MAX_READ_RECORDS_PER_PARTITION: u64 = 30_000;
/// The default `batch.size` of librdkafka and of the Java client.
const LARGE_BATCH_BYTES: u32 = 1_000_000;
const SMALL_BATCH_BYTES: u32 = 16 << 10;

/// The number of records that each client writes in a round.
#[derive(Debug, Clone, Copy)]
struct RoundSize {
    large_batch_records: u64,
    small_batch_records: u64,
}

#[derive(Debug, Clone, Copy)]
enum Operation {
    WriteLargeBatches,
    WriteSmallBatches,
    /// Reads what both clients wrote in large batches in this round.
    Read,
}

/// One operation by one client.
struct Workload {
    client: KafkaClient,
    operation: Operation,
    /// The names of the throughput and CPU metrics.
    metrics: [&'static str; 2],
    description: &'static str,
    /// The minimum ratio to Kafka with its default settings.
    target: Option<f64>,
}

/// The workloads of a round, in order.
const WORKLOADS: [Workload; 6] = [
    Workload {
        client: KafkaClient::Librdkafka,
        operation: Operation::WriteLargeBatches,
        metrics: ["librdkafka_write", "librdkafka_write_cpu"],
        description: "librdkafka, write, default batches",
        target: Some(2.0),
    },
    Workload {
        client: KafkaClient::Java,
        operation: Operation::WriteLargeBatches,
        metrics: ["java_write", "java_write_cpu"],
        description: "Java, write, librdkafka's batch size",
        target: None,
    },
    Workload {
        client: KafkaClient::Librdkafka,
        operation: Operation::Read,
        metrics: ["librdkafka_read", "librdkafka_read_cpu"],
        description: "librdkafka, read",
        target: Some(1.2),
    },
    Workload {
        client: KafkaClient::Java,
        operation: Operation::Read,
        metrics: ["java_read", "java_read_cpu"],
        description: "Java, read",
        target: None,
    },
    Workload {
        client: KafkaClient::Librdkafka,
        operation: Operation::WriteSmallBatches,
        metrics: ["librdkafka_write_16k", "librdkafka_write_16k_cpu"],
        description: "librdkafka, write, 16 KiB batches",
        target: Some(3.0),
    },
    Workload {
        client: KafkaClient::Java,
        operation: Operation::WriteSmallBatches,
        metrics: ["java_write_16k", "java_write_16k_cpu"],
        description: "Java, write, 16 KiB batches",
        target: None,
    },
];

pub(super) fn benchmark(options: RunOptions) -> Benchmark {
    let seconds = options.duration.as_secs();
    let size = RoundSize {
        large_batch_records: ROUND_PER_SECOND.large_batch_records * seconds,
        small_batch_records: ROUND_PER_SECOND.small_batch_records * seconds,
    };
    let system = |name, durability, slot: Rc<Cell<Option<Testbed>>>, topics: TopicSet| {
        SystemUnderTest::new(name, durability, move || {
            let slot = slot.clone();
            async move {
                let mut testbed = match slot.take() {
                    Some(testbed) => testbed,
                    None if name == ALTAIR => {
                        Testbed::new(BenchmarkCluster::start_altair(&altair()).await?, size)?
                    }
                    None => Testbed::new(BenchmarkCluster::start_kafka()?, size)?,
                };
                testbed.warm_up(name, topics)?;
                let measurements = testbed.run_round(name, topics, size)?;
                slot.set(Some(testbed));
                Ok::<_, anyhow::Error>(measurements)
            }
        })
    };
    // Both Kafka configurations use the same brokers, so that most of the warm-up is needed only once.
    let kafka: Rc<Cell<Option<Testbed>>> = Rc::default();
    let systems = vec![
        system(ALTAIR, FSYNC_ALL, Rc::default(), DEFAULT_TOPICS),
        system(KAFKA, "no fsync before the ack", kafka.clone(), DEFAULT_TOPICS),
        system(KAFKA_SYNC, "fsync on all replicas before the ack", kafka, FSYNC_TOPICS),
    ];
    let description = "librdkafka and Java clients against Altair and a warmed-up Kafka: RF 3, acks=all, \
                       12 partitions, keyed records of 1 KiB";
    Benchmark::new("kafka-1k", description, systems, table_rows())
}

fn table_rows() -> Vec<ResultTableRowSpec> {
    let mut rows = Vec::new();
    for Workload { metrics: [rate, cpu], description, target, operation, .. } in WORKLOADS {
        let rate = ResultTableRowSpec::new(rate, "MB/s", description).relative_to(KAFKA);
        let cpu = ResultTableRowSpec::new(cpu, "CPU-s/GB", "… brokers").relative_to(KAFKA);
        rows.extend([target.map_or(rate, |min| rate.at_least(min)), cpu]);
        if !matches!(operation, Operation::Read) {
            rows.extend([rate.relative_to(KAFKA_SYNC), cpu.relative_to(KAFKA_SYNC)]);
        }
    }
    rows.extend([ALTAIR, KAFKA, KAFKA_SYNC].map(jit::table_row));
    rows
}

/// The two topics of a system, one for each batch size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct TopicSet {
    large: &'static str,
    small: &'static str,
    /// Space-separated `name=value` pairs.
    settings: &'static str,
}

const DEFAULT_TOPICS: TopicSet =
    TopicSet { large: "large", small: "small", settings: "min.insync.replicas=2" };
const FSYNC_TOPICS: TopicSet = TopicSet {
    large: "large-fsync",
    small: "small-fsync",
    settings: "min.insync.replicas=2 flush.messages=1",
};

/// A cluster with its clients.
struct Testbed {
    clients: KafkaClients,
    cluster: BenchmarkCluster,
    warmed_up: BTreeSet<TopicSet>,
}

impl Testbed {
    fn new(cluster: BenchmarkCluster, measured_size: RoundSize) -> Result<Self> {
        let mut clients = KafkaClients::start(cluster.bootstrap()?)?;
        for size in [WARMUP_ROUND, measured_size] {
            clients.prepare_input(size.large_batch_records)?;
            clients.prepare_input(size.small_batch_records)?;
        }
        Ok(Self { clients, cluster, warmed_up: BTreeSet::new() })
    }

    /// Creates the topics and runs short rounds on them until the JVMs are warm. Later calls do nothing. If
    /// the JVMs never become warm, the result table shows that as a missed target.
    fn warm_up(&mut self, system: &str, topics: TopicSet) -> Result<()> {
        if !self.warmed_up.insert(topics) {
            return Ok(());
        }
        self.clients.create_topic(topics.large, topics.settings)?;
        self.clients.create_topic(topics.small, topics.settings)?;
        jit::repeat_until_warm(Duration::MAX, |number| {
            let round = self.run_round(&format!("{system}, warm-up {number}"), topics, WARMUP_ROUND)?;
            round.get("jit_percent").copied().context("the round did not measure the JIT compilers")
        })
    }

    fn run_round(&mut self, label: &str, topics: TopicSet, size: RoundSize) -> Result<Measurements> {
        let (jit_before, started_at) = (self.jit_seconds()?, Instant::now());
        let mut round = Measurements::new();
        for Workload { client, operation, metrics, description, .. } in WORKLOADS {
            let [rate, cpu] = match operation {
                Operation::WriteLargeBatches => {
                    self.write(client, topics.large, size.large_batch_records, LARGE_BATCH_BYTES)
                }
                Operation::WriteSmallBatches => {
                    self.write(client, topics.small, size.small_batch_records, SMALL_BATCH_BYTES)
                }
                Operation::Read => self.read(client, topics.large, 2 * size.large_batch_records),
            }?;
            print_err(&format!("  {label}: {description}: {rate:.1} MB/s, brokers {cpu:.1} CPU-s/GB"));
            round.extend(metrics.into_iter().zip([rate, cpu]));
        }
        let jit_percent = 100.0 * (self.jit_seconds()? - jit_before) / started_at.elapsed().as_secs_f64();
        print_err(&format!("  {label}: JIT compilers: {jit_percent:.0}% of a CPU"));
        round.insert("jit_percent", jit_percent);
        Ok(round)
    }

    /// Returns the CPU time that the JIT compilers of the brokers and the Java client have used so far.
    fn jit_seconds(&self) -> Result<f64> {
        let pids = self.cluster.java_pids()?.into_iter().chain([self.clients.java_pid()]);
        pids.map(|pid| jit::cpu_seconds(&pid)).sum()
    }

    fn write(
        &mut self,
        client: KafkaClient,
        topic: &str,
        records: u64,
        batch_bytes: u32,
    ) -> Result<[f64; 2]> {
        let expected = self.clients.count(topic)? + records;
        let result = self.time(records, |clients| clients.write(client, topic, records, batch_bytes))?;
        let stored = self.clients.count(topic)?;
        ensure!(stored == expected, "topic {topic} has {stored} records instead of {expected}");
        // Data that Kafka left in the page cache must not be written to disk during the next workload.
        ensure!(Command::new("sync").status()?.success(), "sync failed");
        Ok(result)
    }

    /// Reads most of the last `written` records.
    fn read(&mut self, client: KafkaClient, topic: &str, written: u64) -> Result<[f64; 2]> {
        // Keys do not spread exactly evenly, but every partition has received 90% of its share.
        let per_partition = (written / PARTITIONS * 9 / 10).min(MAX_READ_RECORDS_PER_PARTITION);
        let expected = per_partition * PARTITIONS;
        let mut passes = [[0.0; 2]; READ_PASSES];
        for pass in &mut passes {
            *pass = self.time(expected, |clients| {
                let received = clients.read(client, topic, per_partition)?;
                ensure!(received == expected, "read {received} records instead of {expected}");
                Ok(())
            })?;
        }
        passes.sort_by(|[left, _], [right, _]| f64::total_cmp(left, right));
        Ok(passes[READ_PASSES / 2])
    }

    /// Returns the throughput of `transfer` in MB/s, and the brokers' CPU seconds per GB.
    fn time(
        &mut self,
        records: u64,
        transfer: impl FnOnce(&mut KafkaClients) -> Result<()>,
    ) -> Result<[f64; 2]> {
        let (cpu_before, started_at) = (self.cluster.cpu_seconds()?, Instant::now());
        transfer(&mut self.clients)?;
        let (seconds, bytes) = (started_at.elapsed().as_secs_f64(), (records * RECORD_BYTES) as f64);
        Ok([bytes / 1e6 / seconds, (self.cluster.cpu_seconds()? - cpu_before) / (bytes / 1e9)])
    }
}
