//! Runs Kafka's `kafka-producer-perf-test` with default settings, and reports the figures that it prints.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::time::Instant;

use super::run_load;
use crate::benchmark_framework::Measurements;
use crate::kafka_comparison::cluster::BenchmarkCluster;
use crate::kafka_comparison::jit;
use crate::kafka_comparison::oracle::oracle_command;

const TOPIC: &str = "perf-test";
/// The tool writes a number of records instead of running for a time. This gives a million in 20 seconds.
const RECORDS_PER_REQUESTED_SECOND: u64 = 50_000;
/// The heap size is that of `kafka-producer-perf-test.sh`. The language determines the format of the numbers.
const JAVA_OPTIONS: &str = "-Xmx512M -Duser.language=en";

pub(super) fn measure(cluster: &BenchmarkCluster, duration: Duration) -> Result<Measurements> {
    // Creates the topic.
    run_load(cluster, &format!("-topic {TOPIC} -rate 100 -warmup 0s"), Duration::from_secs(1))?;
    let (records, work_dir) = (RECORDS_PER_REQUESTED_SECOND * duration.as_secs(), tempfile::tempdir()?);
    let arguments = format!(
        "run org.apache.kafka.tools.ProducerPerformance --bootstrap-server {} --topic {TOPIC} \
         --num-records {records} --record-size 1024 --throughput -1",
        cluster.bootstrap()?
    );
    let mut command = oracle_command(work_dir.path())?;
    command.args(arguments.split(' ')).env("JAVA_OPTIONS", JAVA_OPTIONS).stderr(Stdio::inherit());
    let jit_seconds = || cluster.java_pids()?.iter().map(|pid| jit::cpu_seconds(pid)).sum::<Result<f64>>();
    let (started, cpu_before, jit_before) = (Instant::now(), cluster.cpu_seconds()?, jit_seconds()?);
    let output = command.output()?;
    ensure!(output.status.success(), "kafka-producer-perf-test failed");
    let output = String::from_utf8(output.stdout)?;
    let summary = output.lines().last().unwrap_or_default();
    let figure = |unit| parse_figure(summary, unit).with_context(|| format!("no `{unit}` in {summary:?}"));
    ensure!(figure("records sent")? >= records as f64, "not all {records} records were written: {summary}");
    Ok(Measurements::from([
        ("records", figure("records/sec")?),
        ("p99", figure("ms 99th")?),
        ("cpu", 1e6 * (cluster.cpu_seconds()? - cpu_before) / records as f64),
        ("jit_percent", 100.0 * (jit_seconds()? - jit_before) / started.elapsed().as_secs_f64()),
    ]))
}

/// Returns the number before `unit` in a line such as `1000 records sent, 52.5 records/sec (0.05 MB/sec), 7 ms 99th`.
fn parse_figure(summary: &str, unit: &str) -> Option<f64> {
    summary.split_once(unit)?.0.split_whitespace().next_back()?.parse().ok()
}
