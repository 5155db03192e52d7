//! The `counts` suite: what one record costs three brokers, in events that vary far less than timings.
//!
//! Each count is the difference between a long and a short load, which removes the cost of connecting.

mod callgrind;
mod kernel_events;
mod minimal_cluster;
mod scheduler_statistics;
mod slow_clock;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_test::harness::{TestCluster, altair};

use self::callgrind::Callgrind;
use self::scheduler_statistics::{CPU_TIME, WAKEUPS};
use self::slow_clock::{SLOWDOWN, SlowClock};
use super::benchmark_framework::{ALTAIR, Benchmark, FSYNC_ALL, Measurements, SystemUnderTest};
use super::kafka_comparison::cluster::BenchmarkCluster;
use super::requests::{BASELINE, run_load};

/// A load that runs under callgrind.
struct CountedLoad {
    name: &'static str,
    description: &'static str,
    partitions: u32,
    /// In the brokers' slowed time.
    records_per_second: u32,
    flags: &'static str,
    /// The counts per record of the current code. The suite fails at [`MAX_INCREASE`] times as many. Lower them
    /// with every gain.
    instructions: f64,
    allocations: f64,
}

const SINGLE_RECORDS: CountedLoad = CountedLoad {
    name: "instructions",
    description: "instructions, allocations and task polls per record, 50 producers, 96 partitions",
    partitions: PARTITIONS,
    records_per_second: RECORDS_PER_SECOND,
    flags: "-producers 50",
    instructions: 372_000.0,
    allocations: 246.0,
};
const LZ4_BATCHES: CountedLoad = CountedLoad {
    name: "instructions-lz4",
    description: "the same for lz4 batches of 100 JSON records of 500 bytes, 12 partitions",
    partitions: 12,
    records_per_second: 20_000,
    flags: "-compression lz4 -size 500 -batch 100 -linger 20ms",
    instructions: 9_400.0,
    allocations: 3.0,
};
const MAX_INCREASE: f64 = 1.1;
/// A much lower count is either a gain that must be recorded above, or a measurement that misses something.
const MAX_DECREASE: f64 = 0.8;

/// The targets for one sender that waits for each write.
const MAX_WAKEUPS: f64 = 20.0;
const MAX_CPU_TIME_OVER_MINIMUM: f64 = 3.0;

const MINIMUM: &str = "minimal program";
const PARTITIONS: u32 = 96;
const RECORDS_PER_SECOND: u32 = 2_000;
const SHORT_LOAD: Duration = Duration::from_secs(1);

pub(super) fn benchmarks(duration: Duration, baseline: Option<&Path>) -> Vec<Benchmark> {
    let binaries = [(ALTAIR, altair())].into_iter().chain(baseline.map(|path| (BASELINE, path.to_owned())));
    let binaries: Vec<_> = binaries.collect();
    let native = |name, description, flags: &'static str| {
        let system = |(name, binary): (_, PathBuf)| {
            SystemUnderTest::new(name, FSYNC_ALL, move || {
                count_kernel_events(binary.clone(), flags, duration)
            })
        };
        let rows = kernel_events::ROWS.map(|row| row.relative_to(BASELINE));
        Benchmark::new(name, description, binaries.iter().cloned().map(system).collect(), rows.into())
    };
    vec![
        wakeups(&binaries, duration),
        native(
            "one-sender",
            "kernel events per record of one sender that waits",
            "-partitions 1 -in-flight 1",
        ),
        native("slow-sender", "kernel events per record at 100 records/s", "-partitions 1 -rate 100"),
        native(
            "many-senders",
            "kernel events per record, 50 producers, 96 partitions, 2,000 records/s",
            "-partitions 96 -producers 50 -rate 2000 -linger 1ms",
        ),
        instructions(&SINGLE_RECORDS, &binaries),
        instructions(&LZ4_BATCHES, &binaries),
    ]
}

fn wakeups(binaries: &[(&'static str, PathBuf)], duration: Duration) -> Benchmark {
    let system = |(name, binary): (_, PathBuf)| {
        SystemUnderTest::new(name, FSYNC_ALL, move || count_wakeups(binary.clone(), duration))
    };
    let minimum = SystemUnderTest::new(MINIMUM, FSYNC_ALL, move || {
        std::future::ready(per_record(duration, minimal_cluster::write_for))
    });
    let systems = binaries.iter().cloned().map(system).chain([minimum]).collect();
    let rows = vec![
        WAKEUPS.at_most(MAX_WAKEUPS),
        WAKEUPS.relative_to(MINIMUM),
        CPU_TIME.relative_to(MINIMUM).at_most(MAX_CPU_TIME_OVER_MINIMUM),
        WAKEUPS.relative_to(BASELINE),
        CPU_TIME.relative_to(BASELINE),
    ];
    Benchmark::new(
        "wake-ups",
        "thread wake-ups and CPU time per record of one sender that waits",
        systems,
        rows,
    )
}

fn instructions(load: &'static CountedLoad, binaries: &[(&'static str, PathBuf)]) -> Benchmark {
    let system = |(name, binary): (_, PathBuf)| {
        SystemUnderTest::new(name, FSYNC_ALL, move || count_instructions(load, binary.clone()))
    };
    let systems = binaries.iter().cloned().map(system).collect();
    let [instructions, allocations, ..] = callgrind::ROWS;
    let mut rows = vec![
        instructions.at_most(MAX_INCREASE * load.instructions),
        allocations.at_most(MAX_INCREASE * load.allocations),
        instructions.at_least(MAX_DECREASE * load.instructions),
        allocations.at_least(MAX_DECREASE * load.allocations),
    ];
    rows.extend(callgrind::ROWS.map(|row| row.relative_to(BASELINE)));
    Benchmark { runs: Some(1), ..Benchmark::new(load.name, load.description, systems, rows) }
}

async fn count_wakeups(binary: PathBuf, duration: Duration) -> Result<Measurements> {
    // A test cluster divides the cores among its brokers. This is a broker's default.
    let workers = std::thread::available_parallelism()?.get().clamp(2, 256).to_string();
    let cluster = TestCluster::start_wrapped(&binary, 3, &[], &[("node.worker_threads", &workers)]).await?;
    let pids: Vec<_> = cluster.pids().collect();
    let cluster = BenchmarkCluster::Altair(Box::new(cluster));
    let flags = format!("-partitions 1 -in-flight 1 -size {}", minimal_cluster::RECORD_BYTES);
    per_record(duration, |duration| scheduler_statistics::count(&pids, || write(&cluster, &flags, duration)))
}

async fn count_kernel_events(binary: PathBuf, flags: &str, duration: Duration) -> Result<Measurements> {
    let cluster = TestCluster::start_binary(&binary, 3).await?;
    let pids: Vec<_> = cluster.pids().collect();
    let cluster = BenchmarkCluster::Altair(Box::new(cluster));
    per_record(duration, |duration| kernel_events::count(&pids, || write(&cluster, flags, duration)))
}

async fn count_instructions(load: &CountedLoad, binary: PathBuf) -> Result<Measurements> {
    let (callgrind, clock) = (Callgrind::new()?, SlowClock::build()?);
    let wrapper = [clock.command(), callgrind.command()].concat();
    let cluster = TestCluster::start_wrapped(&binary, 3, &wrapper, &[("peer.dead_ms", "1m")]).await?;
    let pids: Vec<_> = cluster.pids().collect();
    let cluster = BenchmarkCluster::Altair(Box::new(cluster));
    let CountedLoad { partitions, records_per_second, flags, .. } = load;
    let flags = format!("-partitions {partitions} {flags} -rate {}", records_per_second / SLOWDOWN);
    // Creates the topic and connects the replicas.
    write(&cluster, &format!("-partitions {partitions} -rate 500"), SHORT_LOAD)?;
    clock.start()?;
    // The long load is longer by one second of the brokers' time, which is the period of most of their tasks.
    per_record(Duration::from_secs(SLOWDOWN.into()), |duration| {
        callgrind.count_running(&pids, || write(&cluster, &flags, duration))
    })
}

/// Returns the number of records that were written.
fn write(cluster: &BenchmarkCluster, flags: &str, duration: Duration) -> Result<f64> {
    Ok(run_load(cluster, &format!("-size 100 -warmup 0s {flags}"), duration)?.client.records)
}

/// `run` returns the number of records and the total counts of a load of the given length.
fn per_record(
    duration: Duration,
    run: impl Fn(Duration) -> Result<(f64, Measurements)>,
) -> Result<Measurements> {
    run(SHORT_LOAD).context("warming up")?;
    let ((short_records, short), (long_records, long)) = (run(SHORT_LOAD)?, run(SHORT_LOAD + duration)?);
    ensure!(long_records > short_records, "the long load wrote no more records than the short one");
    let difference =
        |(name, total)| (name, (total - short.get(name).unwrap_or(&0.0)) / (long_records - short_records));
    Ok(long.into_iter().map(difference).collect())
}
