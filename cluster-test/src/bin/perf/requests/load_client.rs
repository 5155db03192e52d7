//! Runs the franz-go client in `kafka/go/load` against a cluster, and samples the brokers while it measures.
//! All calls block.

use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_test::harness::{disk_read_bytes, thread_cpu_seconds};
use serde::Deserialize;
use tokio::time::Instant;

use crate::benchmark_framework::Measurements;
use crate::kafka_comparison::cluster::BenchmarkCluster;
use crate::kafka_comparison::jit;

const WAL_THREAD_NAME: &str = "wal";
const TICKS_PER_SECOND: f64 = 100.0;

/// What the client and the brokers did in the measured period of one load.
pub(crate) struct LoadResult {
    pub(crate) client: ClientReport,
    pub(super) brokers: ResourceCounters,
}

/// The `report` type of the client.
#[derive(Deserialize)]
pub(crate) struct ClientReport {
    pub(crate) records: f64,
    pub(super) seconds: f64,
    pub(super) p50_ms: f64,
    pub(super) p99_ms: f64,
    pub(super) drained_bytes: f64,
    pub(super) incomplete: u64,
}

/// Totals over all brokers, and the idle time of their machine.
#[derive(Default)]
pub(super) struct ResourceCounters {
    cpu_seconds: f64,
    wal_cpu_seconds: f64,
    jit_cpu_seconds: f64,
    idle_seconds: f64,
    pub(super) disk_read_bytes: f64,
}

/// Runs one load. `flags` are the client's flags, separated by spaces.
///
/// # Errors
/// Fails if a record is rejected, or if the topic or a consumer has another number of records than were sent.
pub(crate) fn run_load(cluster: &BenchmarkCluster, flags: &str, duration: Duration) -> Result<LoadResult> {
    let mut command = Command::new(build_client()?);
    command.arg("-brokers").arg(cluster.bootstrap()?).arg(format!("-for={}ms", duration.as_millis()));
    let mut child = command.args(flags.split(' ')).stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
    let output = BufReader::new(child.stdout.take().context("the load client has no output")?);
    let samples: Result<Vec<_>> =
        output.lines().map(|line| Ok((line?, ResourceCounters::read(cluster)?))).collect();
    ensure!(child.wait()?.success(), "the load `{flags}` failed");
    let samples = samples?;
    let [(_, before), (report, after)] =
        samples.first_chunk().context("the load client printed no report")?;
    Ok(LoadResult { client: serde_json::from_str(report)?, brokers: after.since(before) })
}

/// Like [`run_load`], but the measured period also includes the time to write the page cache to disk afterwards.
pub(super) fn run_load_and_sync(
    cluster: &BenchmarkCluster,
    flags: &str,
    duration: Duration,
) -> Result<LoadResult> {
    let mut result = run_load(cluster, flags, duration)?;
    let started = Instant::now();
    rustix::fs::sync();
    result.client.seconds += started.elapsed().as_secs_f64();
    Ok(result)
}

/// Builds the client next to this executable on the first call, and returns its path.
pub(super) fn build_client() -> Result<&'static PathBuf> {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    if let Some(binary) = BINARY.get() {
        return Ok(binary);
    }
    let binary = std::env::current_exe()?.with_file_name("kafka-load");
    let mut command = Command::new("go");
    command.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("kafka/go/load"));
    let status = command.args(["build", "-buildvcs=false", "-o"]).arg(&binary).status();
    ensure!(status.context("failed to run go")?.success(), "failed to build the load client");
    Ok(BINARY.get_or_init(|| binary))
}

/// Returns the mean time for which a CPU was idle or waited for the disk.
fn read_idle_seconds() -> Result<f64> {
    let stat = std::fs::read_to_string("/proc/stat")?;
    let ticks = stat.split_whitespace().skip(4).take(2).map(str::parse::<f64>).sum::<Result<f64, _>>()?;
    let cpus = stat.lines().skip(1).filter(|line| line.starts_with("cpu")).count();
    Ok(ticks / TICKS_PER_SECOND / cpus as f64)
}

impl LoadResult {
    pub(super) fn records_per_second(&self) -> f64 {
        self.client.records / self.client.seconds
    }

    /// Returns the CPU usage of the brokers' JIT compilers, in percent of one CPU.
    pub(super) fn jit_percent(&self) -> f64 {
        100.0 * self.brokers.jit_cpu_seconds / self.client.seconds
    }

    pub(crate) fn measurements(&self) -> Measurements {
        let mut measurements = Measurements::from([
            ("records", self.records_per_second()),
            ("p50", self.client.p50_ms),
            ("p99", self.client.p99_ms),
            ("cpu", 1e6 * self.brokers.cpu_seconds / self.client.records),
            ("jit_percent", self.jit_percent()),
            ("idle_percent", 100.0 * self.brokers.idle_seconds / self.client.seconds),
        ]);
        let wal_share = self.brokers.wal_cpu_seconds / self.brokers.cpu_seconds;
        if wal_share > 0.0 {
            measurements.extend([("wal_percent", 100.0 * wal_share), ("max_cores", wal_share.recip())]);
        }
        measurements
    }
}

impl ResourceCounters {
    fn read(cluster: &BenchmarkCluster) -> Result<Self> {
        let idle_seconds = read_idle_seconds()?;
        let mut counters = Self { idle_seconds, cpu_seconds: cluster.cpu_seconds()?, ..Self::default() };
        for pid in cluster.java_pids()? {
            counters.jit_cpu_seconds += jit::cpu_seconds(&pid)?;
        }
        if let BenchmarkCluster::Altair(cluster) = cluster {
            for pid in cluster.pids().map(|pid| pid.to_string()) {
                let wal = thread_cpu_seconds(&pid, |name| name == WAL_THREAD_NAME)?;
                counters.wal_cpu_seconds += wal.context("a broker has no WAL thread")?;
                counters.disk_read_bytes += disk_read_bytes(&pid)?;
            }
        }
        Ok(counters)
    }

    fn since(&self, earlier: &Self) -> Self {
        Self {
            cpu_seconds: self.cpu_seconds - earlier.cpu_seconds,
            wal_cpu_seconds: self.wal_cpu_seconds - earlier.wal_cpu_seconds,
            jit_cpu_seconds: self.jit_cpu_seconds - earlier.jit_cpu_seconds,
            idle_seconds: self.idle_seconds - earlier.idle_seconds,
            disk_read_bytes: self.disk_read_bytes - earlier.disk_read_bytes,
        }
    }
}
