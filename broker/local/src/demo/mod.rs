//! `altair demo`: demonstrates failover in one command. It starts three brokers, produces to a replicated
//! topic, kills a leader with SIGKILL under load, reads everything back, and prints a report that accounts
//! for every record.

mod ack_latency_stats;
mod report;
mod verify;
mod workload;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::supervise::{LocalCluster, LocalClusterSpec, PortAllocationMode, allow_local_webhooks};
use anyhow::{Context, Result};
use clap::{Args, ValueEnum};
use client::{Client, ClientConfig, ProducerConfig};
use tokio::time::Instant;

use crate::print::{print_stderr, print_stdout};
use report::DemoReport;
use workload::{TOPIC, WorkloadControl};

/// Timeout for the brokers to become ready and for the topic's leaders to be elected.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The final read fails if it receives no records for this long.
const READ_IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// The producer's delivery timeout, which must cover the failover.
const DELIVERY_TIMEOUT_MS: u32 = 20_000;

/// Output format of the report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum DemoOutputFormat {
    /// Human-readable text.
    Text,
    /// One line of JSON at the end; progress goes to standard error.
    Json,
}

/// Run a failover demo: start three brokers, kill a leader under load, and verify that no record is lost.
///
/// Starts real broker processes on free loopback ports and writes with idempotent producers and acks=all. It
/// then kills the broker that leads the most partitions with SIGKILL, restarts it, reads everything back and
/// compares the result with the acknowledged records. Exits with code 1 if any record was lost, duplicated or
/// reordered.
#[derive(Debug, Clone, Args)]
pub struct DemoArgs {
    /// Number of brokers.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=9))]
    brokers: u32,
    /// Replication factor. With fewer than 3 replicas, a partition is unavailable while its leader is down.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=7))]
    rf: u32,
    /// Number of partitions of the topic.
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u32).range(1..=1000))]
    partitions: u32,
    /// Size of each record in bytes.
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(32..=1_000_000))]
    record_bytes: u32,
    /// Records per second in the main phase, in which the leader is killed.
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rate: u32,
    /// Duration of the main phase in seconds. It is preceded by a maximum-throughput phase that lasts a
    /// quarter as long.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(4..=3600))]
    seconds: u32,
    /// Data directory for the brokers [default: a temporary directory that is deleted at the end].
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Do not delete the data and logs.
    #[arg(long)]
    keep: bool,
    /// Output format of the report.
    #[arg(short, long, value_enum, default_value_t = DemoOutputFormat::Text)]
    output: DemoOutputFormat,
}

/// Runs the demo.
///
/// # Errors
/// Fails if the brokers do not start or the run cannot complete. A violated guarantee is reported through the
/// exit code, not as an error.
pub fn run(args: DemoArgs) -> Result<ExitCode> {
    crate::block_on(run_and_report(args))
}

async fn run_and_report(args: DemoArgs) -> Result<ExitCode> {
    let dir = args
        .dir
        .clone()
        .unwrap_or_else(|| std::env::temp_dir().join(format!("altair-demo-{}", std::process::id())));
    let is_temp_dir = args.dir.is_none();
    let outcome = tokio::select! {
        outcome = run_scenario(&args, &dir) => outcome,
        _ = tokio::signal::ctrl_c() => Err(anyhow::anyhow!("interrupted; the brokers were stopped")),
    };
    if is_temp_dir && !args.keep && outcome.is_ok() {
        std::fs::remove_dir_all(&dir).with_context(|| format!("removing {}", dir.display()))?;
    } else {
        print_stderr(&format!("data and logs are kept in {}", dir.display()));
    }
    let report = outcome?;
    match args.output {
        DemoOutputFormat::Text => print_stdout(&format!("\n{}", report.to_text())),
        DemoOutputFormat::Json => print_stdout(&serde_json::to_string(&report)?),
    }
    // The unoptimized profiles are the ones with debug assertions.
    if cfg!(debug_assertions) {
        print_stderr(
            "note: this build is unoptimized, so its throughput and latency say nothing about Altair's speed; \
             to measure them, run: cargo run --release -- demo",
        );
    }
    Ok(if report.passed() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

async fn run_scenario(args: &DemoArgs, dir: &std::path::Path) -> Result<DemoReport> {
    let mut cluster = LocalCluster::prepare(LocalClusterSpec {
        brokers: args.brokers,
        dir: dir.to_owned(),
        binary: std::env::current_exe().context("locating the current executable")?,
        ports: PortAllocationMode::Free,
        kafka: true,
        settings: BTreeMap::from([allow_local_webhooks()]),
        overrides: BTreeMap::new(),
    })?;
    let started = Instant::now();
    cluster.start_all(START_TIMEOUT).await?;
    print_stderr(&format!("{} brokers ready in {} ms", args.brokers, started.elapsed().as_millis()));
    let client = Client::connect(ClientConfig::new(cluster.bootstrap())).await?;
    let created = Instant::now();
    crate::topic_admin_requests::create(&client, TOPIC, args.partitions, args.rf, START_TIMEOUT).await?;
    print_stderr(&format!(
        "topic {TOPIC}: {} partitions, rf {}, ready in {} ms",
        args.partitions,
        args.rf,
        created.elapsed().as_millis()
    ));
    let report = run_workload(args, &mut cluster, &client).await?;
    cluster.kill_all().await;
    Ok(report)
}

/// Runs the unthrottled and the rate-limited load phase, kills a leader during the second, and verifies the
/// records.
async fn run_workload(args: &DemoArgs, cluster: &mut LocalCluster, client: &Client) -> Result<DemoReport> {
    let config = ProducerConfig { delivery_timeout_ms: DELIVERY_TIMEOUT_MS, ..ProducerConfig::default() };
    let producer = client.producer(config)?;
    let control = Arc::new(WorkloadControl::default());
    let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    let seconds = Duration::from_secs(u64::from(args.seconds));

    let writers =
        workload::spawn_writers(&producer, args.partitions, usize::try_from(args.record_bytes)?, &control);
    let burst_start = Instant::now();
    tokio::time::sleep(seconds / 4).await;
    let (burst_acked, burst_time) = (count(&control.acked), burst_start.elapsed());
    control.rate.store(args.rate, Ordering::Relaxed);
    let mib_s =
        burst_acked as f64 * f64::from(args.record_bytes) / f64::from(1 << 20) / burst_time.as_secs_f64();
    print_stderr(&format!(
        "maximum throughput: {burst_acked} records acked, {mib_s:.1} MiB/s; continuing at {} records/s",
        args.rate
    ));

    // Let the burst's backlog drain so that it does not inflate the latency of the rate-limited phase.
    let drain_deadline = Instant::now() + START_TIMEOUT;
    while count(&control.acked) + u64::from(args.rate) / 10 < count(&control.sent)
        && Instant::now() < drain_deadline
    {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let steady_start = Instant::now();
    tokio::time::sleep(seconds * 4 / 10).await;
    let victim = crate::topic_admin_requests::busiest_leader(client, TOPIC).await?;
    let killed_at = Instant::now();
    cluster.kill(victim).await?;
    print_stderr(&format!("broker {victim} killed with SIGKILL"));
    tokio::time::sleep(seconds * 3 / 10).await;
    cluster.start(victim)?;
    print_stderr(&format!("broker {victim} restarted"));
    tokio::time::sleep(seconds * 3 / 10).await;
    control.stop.store(true, Ordering::Relaxed);
    let acks = writers.join_all().await.into_iter().collect::<Result<Vec<_>>>()?.concat();
    cluster.wait_ready(victim, START_TIMEOUT).await?;
    print_stderr(&format!("{} records sent, {} acked; reading back", count(&control.sent), acks.len()));

    let read = workload::read_all(client, args.partitions, READ_IDLE_TIMEOUT).await?;
    let receipts: Vec<_> = acks.iter().map(|ack| (ack.id, ack.position)).collect();
    let (ack_p50_ms, ack_p99_ms) = ack_latency_stats::percentiles(&acks, steady_start, killed_at);
    Ok(DemoReport {
        brokers: args.brokers,
        records: count(&control.sent),
        acked: u64::try_from(acks.len())?,
        read: u64::try_from(read.len())?,
        verdict: verify::verify(&receipts, &read),
        unavailable_ms: u64::try_from(ack_latency_stats::longest_gap(&acks, killed_at).as_millis())?,
        produce_mib_s: ack_latency_stats::round(mib_s),
        ack_p50_ms,
        ack_p99_ms,
        killed_broker: victim,
    })
}
