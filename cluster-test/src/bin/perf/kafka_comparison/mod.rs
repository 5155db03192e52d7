//! The `kafka-1k` benchmark: the same Kafka clients and workloads against Altair and Apache Kafka.
//!
//! A round runs every workload once. Rounds repeat until the rates stop rising, which warms up the JVMs, and
//! the result is the median of the last rounds.

mod clients;
mod cluster;

use std::cell::Cell;
use std::process::Command;
use std::rc::Rc;

use anyhow::{Result, ensure};
use tokio::time::Instant;

use super::benchmark_framework::{
    ALTAIR, Benchmark, FSYNC_ALL, Measurements, ResultTableRowSpec, RunOptions, SystemUnderTest, median,
};
use super::result_formatting::print_progress;
use clients::{KafkaClient, KafkaClients, PARTITIONS, RECORD_BYTES};
use cluster::BenchmarkCluster;

const KAFKA: &str = "Kafka";
const KAFKA_SYNC: &str = "Kafka, flush.messages=1";
/// The rates are steady if none of the measured rounds beats the best warm-up round by more than this factor.
const STEADY_TOLERANCE: f64 = 1.05;
const MAX_WARMUP_ROUNDS: usize = 6;
/// Records per write for each second of `--secs`.
const LARGE_WRITE_RECORDS: u64 = 60_000;
const SMALL_WRITE_RECORDS: u64 = 10_000;
/// The same records are read this many times, and the median counts. A read is short, and librdkafka
/// sometimes pauses for up to a second before it connects or fetches.
const READ_PASSES: usize = 3;
/// Limits a read to data that both systems still have in the page cache.
const MAX_READ_RECORDS_PER_PARTITION: u64 = 30_000;
/// The default `batch.size` of librdkafka and of the Java client.
const LARGE_BATCH_BYTES: u32 = 1_000_000;
const SMALL_BATCH_BYTES: u32 = 16 << 10;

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
    // Both Kafka configurations use the same brokers, so that their JVMs warm up only once.
    let warm_kafka: Rc<Cell<Option<Testbed>>> = Rc::default();
    let kafka = |name: &'static str, durability: &'static str, settings: &'static str| {
        let warm_kafka = warm_kafka.clone();
        SystemUnderTest::new(name, durability, move || {
            let warm_kafka = warm_kafka.clone();
            async move {
                let mut testbed = match warm_kafka.take() {
                    Some(testbed) => testbed,
                    None => Testbed::new(BenchmarkCluster::start_kafka()?, options)?,
                };
                let measurements = testbed.measure(name, settings)?;
                warm_kafka.set(Some(testbed));
                Ok::<_, anyhow::Error>(measurements)
            }
        })
    };
    let systems = vec![
        SystemUnderTest::new(ALTAIR, FSYNC_ALL, move || async move {
            Testbed::new(BenchmarkCluster::start_altair().await?, options)?.measure(ALTAIR, "")
        }),
        kafka(KAFKA, "no fsync before the ack", ""),
        kafka(KAFKA_SYNC, "fsync on all replicas before the ack", "flush.messages=1"),
    ];
    let description = "librdkafka and Java clients against Altair and a warmed-up Kafka: RF 3, acks=all, \
                       12 partitions, keyed records of 1 KiB";
    Benchmark { runs: Some(1), ..Benchmark::new("kafka-1k", description, systems, table_rows()) }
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
    let warmup = ResultTableRowSpec::new("warmup_rounds", "rounds", "warm-up until the rates were steady");
    // The maximum is reported only if the rates were still rising.
    let max_rounds = (MAX_WARMUP_ROUNDS - 1) as f64;
    rows.extend([ALTAIR, KAFKA, KAFKA_SYNC].map(|name| warmup.for_system(name).at_most(max_rounds)));
    rows
}

/// A cluster with its clients.
struct Testbed {
    clients: KafkaClients,
    cluster: BenchmarkCluster,
    options: RunOptions,
    /// Makes the topic names of each configuration unique.
    configurations: u32,
}

impl Testbed {
    fn new(cluster: BenchmarkCluster, options: RunOptions) -> Result<Self> {
        let mut clients = KafkaClients::start(cluster.bootstrap()?)?;
        for records in [LARGE_WRITE_RECORDS, SMALL_WRITE_RECORDS] {
            clients.prepare_input(records * options.duration.as_secs())?;
        }
        Ok(Self { clients, cluster, options, configurations: 0 })
    }

    /// Runs rounds on new topics with these settings until the rates are steady.
    fn measure(&mut self, system: &str, settings: &str) -> Result<Measurements> {
        self.configurations += 1;
        for size in ["large", "small"] {
            let topic = self.topic(size);
            self.clients.create_topic(&topic, &format!("min.insync.replicas=2 {settings}"))?;
        }
        // Data that an earlier configuration left in the page cache must not be written during this one.
        ensure!(Command::new("sync").status()?.success(), "sync failed");
        let measured = self.options.runs as usize;
        let (mut rounds, mut scores) = (Vec::new(), Vec::new());
        while !is_steady(&scores, measured) && rounds.len() < MAX_WARMUP_ROUNDS + measured {
            let round = self.run_round(&format!("{system}, round {}", rounds.len() + 1))?;
            scores.push(mean_rate(&round));
            rounds.push(round);
        }
        let (warmup, last) = rounds.split_at(rounds.len() - measured);
        let metrics = WORKLOADS.iter().flat_map(|workload| workload.metrics);
        let mut result: Measurements = metrics.filter_map(|name| Some((name, median(last, name)?))).collect();
        result.insert("warmup_rounds", warmup.len() as f64);
        Ok(result)
    }

    fn run_round(&mut self, label: &str) -> Result<Measurements> {
        let mut round = Measurements::new();
        for Workload { client, operation, metrics, description, .. } in WORKLOADS {
            let [rate, cpu] = match operation {
                Operation::WriteLargeBatches => {
                    self.write(client, "large", LARGE_WRITE_RECORDS, LARGE_BATCH_BYTES)
                }
                Operation::WriteSmallBatches => {
                    self.write(client, "small", SMALL_WRITE_RECORDS, SMALL_BATCH_BYTES)
                }
                Operation::Read => self.read(client),
            }?;
            print_progress(&format!("  {label}: {description}: {rate:.1} MB/s, brokers {cpu:.1} CPU-s/GB"));
            round.extend(metrics.into_iter().zip([rate, cpu]));
        }
        Ok(round)
    }

    fn write(&mut self, client: KafkaClient, size: &str, records: u64, batch_bytes: u32) -> Result<[f64; 2]> {
        let (topic, records) = (self.topic(size), records * self.options.duration.as_secs());
        let expected = self.clients.count(&topic)? + records;
        let result = self.time(records, |clients| clients.write(client, &topic, records, batch_bytes))?;
        let stored = self.clients.count(&topic)?;
        ensure!(stored == expected, "topic {topic} has {stored} records instead of {expected}");
        Ok(result)
    }

    fn read(&mut self, client: KafkaClient) -> Result<[f64; 2]> {
        // Keys do not spread exactly evenly, but every partition has received 90% of its share.
        let written = 2 * LARGE_WRITE_RECORDS * self.options.duration.as_secs();
        let per_partition = (written / PARTITIONS * 9 / 10).min(MAX_READ_RECORDS_PER_PARTITION);
        let (topic, expected) = (self.topic("large"), per_partition * PARTITIONS);
        let mut passes = [[0.0; 2]; READ_PASSES];
        for pass in &mut passes {
            *pass = self.time(expected, |clients| {
                let received = clients.read(client, &topic, per_partition)?;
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

    fn topic(&self, size: &str) -> String {
        format!("{size}-batches-{}", self.configurations)
    }
}

/// Returns the geometric mean of a round's rates, in which every workload has the same weight.
fn mean_rate(round: &Measurements) -> f64 {
    let rates = WORKLOADS.iter().filter_map(|workload| round.get(workload.metrics[0]));
    (rates.map(|rate| rate.ln()).sum::<f64>() / WORKLOADS.len() as f64).exp()
}

/// Returns true if the last `measured` scores follow at least one other, and show no further improvement.
fn is_steady(scores: &[f64], measured: usize) -> bool {
    let (warmup, last) = scores.split_at(scores.len().saturating_sub(measured));
    let best = warmup.iter().copied().reduce(f64::max);
    best.is_some_and(|best| last.iter().all(|score| *score <= best * STEADY_TOLERANCE))
}

#[cfg(test)]
mod tests {
    use super::is_steady;

    #[test]
    fn rates_are_steady_only_after_they_have_stopped_rising() {
        assert!(!is_steady(&[], 2) && !is_steady(&[50.0, 50.0], 2), "no round has warmed up the brokers");
        assert!(!is_steady(&[20.0, 40.0, 50.0, 51.0], 2));
        assert!(is_steady(&[20.0, 40.0, 50.0, 51.0, 47.0], 2));
    }
}
