//! The `brokers` suite: startup time, failover time, idle resource usage and binary size.

use std::ffi::OsStr;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_test::harness::{TestCluster, altair, altair_cli, run};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::time::Instant;

use super::contest::{Contest, Figures, Plan, Row};
use super::scale;

/// Maximum time to wait for brokers to become ready.
const READY: Duration = Duration::from_secs(60);

pub(super) fn contests(plan: Plan) -> Vec<Contest> {
    let started = |name, what, brokers, (ready, written)| {
        let rows = vec![
            Row::new("ready", "ms", "process start to ready").at_most(ready),
            Row::new("written", "ms", "process start to first acked write").at_most(written),
        ];
        Contest::alone(name, what, (5, move || start(brokers)), rows)
    };
    vec![
        started("start-one", "one broker", 1, (300.0, 600.0)),
        started("start-three", "three brokers", 3, (3_000.0, 3_000.0)),
        Contest::alone(
            "dev",
            "altair dev --brokers 3, started the way a user would",
            (5, dev),
            vec![
                Row::new("greeting", "ms", "altair dev --brokers 3, process start to ready banner")
                    .at_most(3_000.0),
            ],
        ),
        scale::idle(plan),
        failover(),
        Contest::alone(
            "size",
            "the release binary of altair, debug info stripped",
            (1, || std::future::ready(size())),
            vec![Row::new("mib", "MiB", "binary size").at_most(40.0)],
        ),
    ]
}

/// Failover benchmark: the longest gap between acks when `altair demo` kills a leader under load.
pub(super) fn failover() -> Contest {
    let gap = |what| Row::new("gap", "ms", what);
    let rows = vec![
        gap("leader killed: longest gap between acks, median").at_most(200.0),
        gap("… worst of ten runs").worst().at_most(200.0),
        Row::new("took", "s", "duration of altair demo with default settings, worst of ten runs")
            .worst()
            .at_most(30.0),
    ];
    Contest::alone("failover", "leader failover under load", (10, demo), rows)
}

async fn start(brokers: u32) -> Result<Figures> {
    let mut cluster = TestCluster::prepare(brokers, &[]).await?;
    let begun = Instant::now();
    cluster.brokers.start_all(READY).await?;
    let ready = millis(begun);
    let (addr, rf) = (cluster.brokers.bootstrap().join(","), brokers.to_string());
    for args in [
        vec!["--addr", &addr, "topic", "create", "first", "--partitions", "1", "--rf", &rf],
        vec!["--addr", &addr, "produce", "first", "hello"],
    ] {
        said(altair_cli(), args).await?;
    }
    Ok(Figures::from([("ready", ready), ("written", millis(begun))]))
}

/// Measures the time until `altair dev --brokers 3` prints its ready banner.
async fn dev() -> Result<Figures> {
    let dir = tempfile::tempdir()?;
    let begun = Instant::now();
    let mut child = std::process::Command::new(altair())
        .args(["dev", "--brokers", "3", "--free-ports", "--dir"])
        .arg(dir.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()?;
    let out = child.stdout.take().context("failed to capture the stdout of altair dev")?;
    let out = tokio::net::unix::pipe::Receiver::from_owned_fd(out.into())?;
    let greeting = tokio::time::timeout(READY, BufReader::new(out).lines().next_line()).await??;
    ensure!(greeting.is_some_and(|line| line.contains("ready")), "altair dev did not print its ready banner");
    let greeted = millis(begun);
    said(altair(), [OsStr::new("dev"), OsStr::new("--dir"), dir.path().as_os_str(), OsStr::new("quit")])
        .await?;
    tokio::task::spawn_blocking(move || child.wait()).await??;
    Ok(Figures::from([("greeting", greeted)]))
}

/// Runs `altair demo` once: three brokers, a producer at full speed, and a killed leader. The demo fails if
/// an acknowledged record is lost.
async fn demo() -> Result<Figures> {
    let begun = Instant::now();
    let text = said(altair(), ["demo", "--output", "json"]).await?;
    let report: Value = serde_json::from_str(text.lines().last().context("altair demo printed no output")?)?;
    let gap = report.get("unavailable_ms").and_then(Value::as_f64).context("unavailable_ms")?;
    Ok(Figures::from([("gap", gap), ("took", begun.elapsed().as_secs_f64())]))
}

fn size() -> Result<Figures> {
    Ok(Figures::from([("mib", std::fs::metadata(altair())?.len() as f64 / f64::from(1 << 20))]))
}

fn millis(since: Instant) -> f64 {
    since.elapsed().as_secs_f64() * 1e3
}

/// Runs a program and returns its standard output. Fails if the program exits with an error.
async fn said<A: AsRef<OsStr>>(
    program: std::path::PathBuf,
    args: impl IntoIterator<Item = A>,
) -> Result<String> {
    let output = run(program, args, None).await?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    ensure!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
    Ok(text)
}
