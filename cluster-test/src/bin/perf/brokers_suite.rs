//! The `brokers` suite: startup time, failover time, mirroring, idle resource usage and binary size.

use std::ffi::OsStr;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_test::harness::{TestCluster, altair, altair_cli, run};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::time::Instant;

use super::benchmark_framework::{Benchmark, Measurements, ResultTableRowSpec, RunOptions};
use super::{cluster_size, mirror_timing};

/// Maximum time to wait for brokers to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn benchmarks(plan: RunOptions, large_cluster: u32) -> Vec<Benchmark> {
    let startup_benchmark = |name, description, brokers, (max_ready_ms, max_write_ms)| {
        let rows = vec![
            ResultTableRowSpec::new("ready", "ms", "process start to ready").at_most(max_ready_ms),
            ResultTableRowSpec::new("written", "ms", "process start to first acked write")
                .at_most(max_write_ms),
        ];
        Benchmark::altair_only(name, description, 5, move || measure_startup(brokers), rows)
    };
    vec![
        startup_benchmark("start-one", "one broker", 1, (300.0, 600.0)),
        startup_benchmark("start-three", "three brokers", 3, (3_000.0, 3_000.0)),
        Benchmark::altair_only(
            "dev",
            "altair dev --brokers 3, started the way a user would",
            5,
            measure_dev_startup,
            vec![
                ResultTableRowSpec::new(
                    "greeting",
                    "ms",
                    "altair dev --brokers 3, process start to ready banner",
                )
                .at_most(3_000.0),
            ],
        ),
        failover_benchmark(),
        cluster_size::benchmark(plan, large_cluster),
        mirror_timing::benchmark(),
        Benchmark::altair_only(
            "size",
            "the release binary of altair, debug info stripped",
            1,
            || std::future::ready(measure_binary_size()),
            vec![ResultTableRowSpec::new("mib", "MiB", "binary size").at_most(40.0)],
        ),
    ]
}

/// Failover benchmark: the longest gap between acks when `altair demo` kills a leader under load.
fn failover_benchmark() -> Benchmark {
    let gap_row = |description| ResultTableRowSpec::new("gap", "ms", description);
    let rows = vec![
        gap_row("leader killed: longest gap between acks, median").at_most(200.0),
        gap_row("… worst of ten runs").worst_run().at_most(200.0),
        ResultTableRowSpec::new(
            "took",
            "s",
            "duration of altair demo with default settings, worst of ten runs",
        )
        .worst_run()
        .at_most(30.0),
    ];
    Benchmark::altair_only("failover", "leader failover under load", 10, measure_demo, rows)
}

async fn measure_startup(brokers: u32) -> Result<Measurements> {
    let mut cluster = TestCluster::prepare(brokers, &[])?;
    let started_at = Instant::now();
    cluster.brokers.start_all(READY_TIMEOUT).await?;
    let ready_ms = elapsed_ms(started_at);
    let (addr, rf) = (cluster.brokers.bootstrap().join(","), brokers.to_string());
    for args in [
        vec!["--addr", &addr, "topic", "create", "first", "--partitions", "1", "--rf", &rf],
        vec!["--addr", &addr, "produce", "first", "hello"],
    ] {
        run_for_stdout(altair_cli(), args).await?;
    }
    Ok(Measurements::from([("ready", ready_ms), ("written", elapsed_ms(started_at))]))
}

/// Measures the time until `altair dev --brokers 3` prints its ready banner.
async fn measure_dev_startup() -> Result<Measurements> {
    let dir = tempfile::tempdir()?;
    let started_at = Instant::now();
    let mut child = std::process::Command::new(altair())
        .args(["dev", "--brokers", "3", "--free-ports", "--dir"])
        .arg(dir.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()?;
    let stdout = child.stdout.take().context("failed to capture the stdout of altair dev")?;
    let stdout = tokio::net::unix::pipe::Receiver::from_owned_fd(stdout.into())?;
    let banner = tokio::time::timeout(READY_TIMEOUT, BufReader::new(stdout).lines().next_line()).await??;
    ensure!(banner.is_some_and(|line| line.contains("ready")), "altair dev did not print its ready banner");
    let banner_ms = elapsed_ms(started_at);
    run_for_stdout(
        altair(),
        [OsStr::new("dev"), OsStr::new("--dir"), dir.path().as_os_str(), OsStr::new("quit")],
    )
    .await?;
    tokio::task::spawn_blocking(move || child.wait()).await??;
    Ok(Measurements::from([("greeting", banner_ms)]))
}

/// Runs `altair demo` once: three brokers, a producer at full speed, and a killed leader. The demo fails if
/// an acknowledged record is lost.
async fn measure_demo() -> Result<Measurements> {
    let started_at = Instant::now();
    let text = run_for_stdout(altair(), ["demo", "--output", "json"]).await?;
    let report: Value = serde_json::from_str(text.lines().last().context("altair demo printed no output")?)?;
    let gap = report.get("unavailable_ms").and_then(Value::as_f64).context("unavailable_ms")?;
    Ok(Measurements::from([("gap", gap), ("took", started_at.elapsed().as_secs_f64())]))
}

fn measure_binary_size() -> Result<Measurements> {
    Ok(Measurements::from([("mib", std::fs::metadata(altair())?.len() as f64 / f64::from(1 << 20))]))
}

fn elapsed_ms(since: Instant) -> f64 {
    since.elapsed().as_secs_f64() * 1e3
}

/// Runs a program and returns its standard output. Fails if the program exits with an error.
async fn run_for_stdout<A: AsRef<OsStr>>(
    program: std::path::PathBuf,
    args: impl IntoIterator<Item = A>,
) -> Result<String> {
    let output = run(program, args, None).await?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    ensure!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
    Ok(text)
}
