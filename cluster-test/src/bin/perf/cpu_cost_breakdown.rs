//! The `costs` suite: the CPU time of each write and read path, broken down by broker component.
//!
//! While a workload runs, Linux `perf` samples the call stack of every CPU. Each sample is attributed to the
//! component of the innermost function that belongs to one, so kernel time spent on behalf of a component
//! counts towards that component.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_test::harness::{TestCluster, altair, run};
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;

use super::altair_bench_runner::bench_cluster;
use super::benchmark_framework::{Benchmark, Measurements, ResultTableRowSpec};
use super::security_overhead::SecuredCluster;
use super::unbatched_clients::{ClusterAndListener, Protocol};
use super::{kafka_perf_tools, queues};

/// Number of stack samples per second and CPU.
const SAMPLE_RATE_HZ: u32 = 199;
/// Number of stack bytes recorded per sample.
const STACK_DUMP_BYTES: u32 = 32 << 10;
/// Warm-up time in seconds. Until the write-ahead log reuses its files, creating them takes extra time.
const WARMUP_SECS: u64 = 8;
const MEASURE_SECS: u64 = 8;
const RECORDS: u64 = 300_000;
const GB: f64 = 1e9;
const KIB: f64 = 1024.0;

const CLIENT: &str = "client";
const KERNEL: &str = "kernel";
const OTHER: &str = "rest";
/// The components of a broker, each with the symbol prefixes of its functions.
const COMPONENT_PREFIXES: [(&str, &[&str]); 10] = [
    ("tls", &["rustls::", "aws_lc_"]),
    ("doors", &["http_server::", "grpc_server::", "kafka_server::", "hyper", "h2::", "tonic::"]),
    ("queues", &["api::queues::actor::", "engine::queue::"]),
    ("push", &["push::"]),
    ("api", &["api::"]),
    ("links", &["engine::raft::transport::"]),
    ("log", &["raft_store::wal::"]),
    ("apply", &["engine::partition::apply::state_machine::", "partition_log::log::"]),
    ("read", &["engine::partition::fetch::log_reads::", "partition_log::"]),
    ("raft", &["openraft", "raft_store::", "engine::raft::", "engine::partition::", "engine::metadata::"]),
];
const COMPONENT_LABELS: [(&str, &str); 13] = [
    (CLIENT, "clients and all other processes"),
    ("tls", "encryption, handshakes, hashes"),
    ("doors", "gRPC, HTTP and Kafka protocol frontends"),
    ("api", "validation, routing, metrics"),
    ("queues", "queue dispatch"),
    ("push", "webhook requests"),
    ("raft", "Raft consensus"),
    ("links", "replication transport between brokers"),
    ("log", "write-ahead log"),
    ("apply", "appending records to segments"),
    ("read", "reading records from segments and cache"),
    (OTHER, "other broker code"),
    (KERNEL, "kernel background work, such as page writeback"),
];

pub(super) fn benchmarks() -> Vec<Benchmark> {
    let mut all = vec![
        cpu_benchmark("sdk-write", "1 KiB records written by the SDK", "CPU-s/GB", sdk_write),
        cpu_benchmark(
            "secured-write",
            "1 KiB records written by the SDK with TLS, authentication and a quota",
            "CPU-s/GB",
            secured_write,
        ),
        cpu_benchmark("sdk-read", "1 KiB records read by the SDK", "CPU-s/GB", sdk_read),
        cpu_benchmark("http", "unbatched records over HTTP", "µs/record", http_write),
        cpu_benchmark("logins", "password logins over new TLS connections", "µs/login", logins),
        cpu_benchmark(
            "queue",
            "records acknowledged individually by 50 queue workers",
            "µs/record",
            queue_consume,
        ),
        cpu_benchmark("push", "records delivered to a webhook endpoint", "µs/record", webhook_delivery),
    ];
    if kafka_perf_tools::is_available() {
        all.extend([
            cpu_benchmark(
                "kafka-write",
                "1 KiB records written by the Kafka Java producer",
                "CPU-s/GB",
                kafka_write,
            ),
            cpu_benchmark(
                "kafka-read",
                "1 KiB records read by the Kafka Java consumer",
                "CPU-s/GB",
                kafka_read,
            ),
        ]);
    }
    all
}

fn cpu_benchmark<F: Future<Output = Result<Measurements>> + 'static>(
    name: &'static str,
    description: &'static str,
    unit: &'static str,
    measure: fn() -> F,
) -> Benchmark {
    let rows = COMPONENT_LABELS.map(|(component, label)| ResultTableRowSpec::new(component, unit, label));
    Benchmark::altair_only(name, description, 1, measure, rows.into())
}

async fn sdk_write() -> Result<Measurements> {
    let cluster = TestCluster::start(3).await?;
    let bootstrap = cluster.brokers.bootstrap();
    cluster.create_topic(&cluster.client().await?, "speed", 12, 3).await?;
    let args = ["produce", "--topic", "speed", "--warmup", "0s"];
    bench_cluster(&bootstrap, &args, Some(WARMUP_SECS)).await?;
    let (report, cpu_time) = profile(bench_cluster(&bootstrap, &args, Some(MEASURE_SECS))).await?;
    Ok(per_unit(&cpu_time, report.get("records").context("records")? * MEASURE_SECS as f64 * KIB / GB))
}

async fn secured_write() -> Result<Measurements> {
    let secured = SecuredCluster::start().await?;
    secured.set_quota().await?;
    secured.create_topic("speed", 12).await?;
    let args = ["produce", "--topic", "speed", "--warmup", "0s"];
    secured.produce(&args, Duration::from_secs(WARMUP_SECS)).await?;
    let (report, cpu_time) = profile(secured.produce(&args, Duration::from_secs(MEASURE_SECS))).await?;
    Ok(per_unit(&cpu_time, report.get("records").context("records")? * MEASURE_SECS as f64 * KIB / GB))
}

async fn sdk_read() -> Result<Measurements> {
    let cluster = TestCluster::start(3).await?;
    let (bootstrap, client) = (cluster.brokers.bootstrap(), cluster.client().await?);
    cluster.create_topic(&client, "orders", 12, 3).await?;
    let record = |_| client::ProducerRecord::new("orders", vec![b'x'; 1 << 10]);
    queues::produce_records(&client, 4 * RECORDS, record).await?;
    let (_, cpu_time) = profile(bench_cluster(&bootstrap, &["consume", "--topic", "orders"], None)).await?;
    Ok(per_unit(&cpu_time, 4.0 * RECORDS as f64 * KIB / GB))
}

async fn kafka_write() -> Result<Measurements> {
    let cluster = preloaded_kafka_cluster(RECORDS).await?;
    let ((), cpu_time) = profile(kafka_perf_tools::write(&cluster, 3 * RECORDS)).await?;
    Ok(per_unit(&cpu_time, 3.0 * RECORDS as f64 * KIB / GB))
}

async fn kafka_read() -> Result<Measurements> {
    let cluster = preloaded_kafka_cluster(3 * RECORDS).await?;
    let ((), cpu_time) = profile(kafka_perf_tools::read(&cluster, 3 * RECORDS)).await?;
    Ok(per_unit(&cpu_time, 3.0 * RECORDS as f64 * KIB / GB))
}

async fn preloaded_kafka_cluster(records: u64) -> Result<TestCluster> {
    let cluster = TestCluster::start(3).await?;
    cluster.create_topic(&cluster.client().await?, "speed", 6, 3).await?;
    kafka_perf_tools::write(&cluster, records).await?;
    Ok(cluster)
}

async fn http_write() -> Result<Measurements> {
    let target = ClusterAndListener::start(&altair(), Protocol::Http).await?;
    target.write(Duration::from_secs(MEASURE_SECS)).await?;
    let (latencies, cpu_time) = profile(target.write(Duration::from_secs(MEASURE_SECS))).await?;
    Ok(per_unit(&cpu_time, latencies.len() as f64 / 1e6))
}

async fn logins() -> Result<Measurements> {
    let secured = SecuredCluster::start().await?;
    let wait = async {
        tokio::time::sleep(Duration::from_secs(MEASURE_SECS)).await;
        Ok(())
    };
    let ((count, ()), cpu_time) = profile(secured.logins_during(wait)).await?;
    Ok(per_unit(&cpu_time, count / 1e6))
}

async fn queue_consume() -> Result<Measurements> {
    let (_cluster, client) = queues::start_cluster().await?;
    client.queues().create_queue(client::admin::NewQueue::new("work").topic("orders")).await?;
    queues::produce_records(&client, RECORDS, queues::order_record).await?;
    let ((), cpu_time) = profile(queues::ack_individually(&client, "work", RECORDS, 50)).await?;
    Ok(per_unit(&cpu_time, RECORDS as f64 / 1e6))
}

async fn webhook_delivery() -> Result<Measurements> {
    let (_cluster, client) = queues::start_cluster().await?;
    queues::produce_records(&client, RECORDS / 6, queues::order_record).await?;
    let ((), cpu_time) = profile(queues::deliver_to_webhook(&client, RECORDS / 6)).await?;
    Ok(per_unit(&cpu_time, (RECORDS / 6) as f64 / 1e6))
}

/// Divides the CPU time of each component by the number of `units` of work.
fn per_unit(cpu_time: &Measurements, units: f64) -> Measurements {
    COMPONENT_LABELS
        .iter()
        .map(|(component, _)| (*component, cpu_time.get(component).unwrap_or(&0.0) / units))
        .collect()
}

/// Runs `workload` under `perf record`. Returns its result and the CPU seconds that each component used.
async fn profile<T>(workload: impl Future<Output = Result<T>>) -> Result<(T, Measurements)> {
    let dir = tempfile::tempdir()?;
    let data = dir.path().join("looks");
    let stack = format!("dwarf,{STACK_DUMP_BYTES}");
    let mut perf = Command::new("perf")
        .args([
            "record",
            "--all-cpus",
            "--freq",
            &SAMPLE_RATE_HZ.to_string(),
            "--call-graph",
            &stack,
            "--output",
        ])
        .arg(&data)
        // `perf` starts this command once it is recording, and exits when the command's stdin is closed.
        .args(["--mmap-pages", "8M", "--", "sh", "-c", "echo; read line"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .context("failed to start perf; install it with apt-get install linux-perf")?;
    let mut output = pipe::Receiver::from_owned_fd(
        perf.stdout.take().context("failed to capture the stdout of perf")?.into(),
    )?;
    let result = if output.read_u8().await.is_ok() { Some(workload.await) } else { None };
    let perf_pid = i32::try_from(perf.id())?;
    let stderr = tokio::task::spawn_blocking(move || perf.wait_with_output()).await??.stderr;
    let stderr = String::from_utf8_lossy(&stderr);
    let result = result
        .filter(|_| !stderr.contains(" lost "))
        .with_context(|| format!("perf failed to start recording or lost samples: {stderr}"))?;
    let cpu_time = cpu_time_by_component(&data, perf_pid).await?;
    Ok((result?, cpu_time))
}

async fn cpu_time_by_component(data: &Path, perf_pid: i32) -> Result<Measurements> {
    let args = ["script", "--no-inline", "--fields", "comm,pid,ip,sym", "--input"];
    let args = args.map(|arg| arg.as_ref()).into_iter().chain([data.as_os_str()]);
    let output = run("perf".into(), args, None).await?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let mut counts: BTreeMap<&'static str, u32> = BTreeMap::new();
    for sample in String::from_utf8_lossy(&output.stdout).split("\n\n") {
        if let Some(component) = attribute_sample(sample, perf_pid) {
            *counts.entry(component).or_default() += 1;
        }
    }
    ensure!(!counts.is_empty(), "perf recorded no samples; it must run as root");
    Ok(counts
        .into_iter()
        .map(|(component, count)| (component, f64::from(count) / f64::from(SAMPLE_RATE_HZ)))
        .collect())
}

/// Returns the component that a stack sample is attributed to, or `None` if the CPU was idle or running
/// `perf` itself. A sample consists of a line with the thread name and process ID, followed by one line per
/// stack frame, innermost first.
fn attribute_sample(sample: &str, perf_pid: i32) -> Option<&'static str> {
    let mut lines = sample.trim_start_matches('\n').lines();
    let (thread, pid) = lines.next()?.trim().rsplit_once(char::is_whitespace)?;
    let (thread, pid) = (thread.trim(), pid.parse::<i32>().ok()?);
    if pid == perf_pid {
        return None;
    }
    if pid <= 0 && thread.starts_with("swapper") {
        // An otherwise idle CPU still handles interrupts.
        let mut names = lines.filter_map(|line| line.trim().split_once(' '));
        return names
            .any(|(_, name)| ["handle_softirqs", "handle_irq_event"].contains(&name))
            .then_some(KERNEL);
    }
    if !["altair", "wal"].contains(&thread) {
        let is_kernel = lines.all(|line| line.trim().starts_with("ffffffff"));
        return Some(if is_kernel { KERNEL } else { CLIENT });
    }
    let functions = lines.filter_map(|line| line.trim().split_once(' '));
    let mut components = functions.filter_map(|(_, name)| {
        let name = name.trim_start_matches(['<', '&']);
        COMPONENT_PREFIXES.iter().find(|(_, prefixes)| prefixes.iter().any(|prefix| name.starts_with(prefix)))
    });
    Some(components.next().map_or(OTHER, |(component, _)| component))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_is_attributed_to_the_innermost_known_component() {
        let component_of = |sample: &str| attribute_sample(sample, 9);
        let write = "\taltair 12 \n\t ffffffff81 do_writev\n\t 29f <disk::os::OsFile as disk::DiskFile>::write_at\n\t 29e raft_store::wal::writer::WalWriter::step";
        assert_eq!(component_of(write), Some("log"));
        let apply = "altair 12 \n\t 1 <engine::partition::apply::state_machine::PartitionMachine as Apply>::apply\n\t 2 engine::raft::worker";
        assert_eq!(component_of(apply), Some("apply"));
        assert_eq!(component_of("altair 12 \n\t 1 tokio::runtime::park"), Some(OTHER));
        assert_eq!(component_of("altair-cli 13 \n\t 1 engine::raft"), Some(CLIENT));
        assert_eq!(component_of("kworker/1:1 14 \n\t ffffffff81 writeback"), Some(KERNEL));
        assert_eq!(component_of("swapper 0 \n\t ffffffff81 idle"), None);
        assert_eq!(
            component_of("swapper 0 \n\t ffffffff81 handle_softirqs\n\t ffffffff82 idle"),
            Some(KERNEL)
        );
        assert_eq!(component_of("perf 9 \n\t 1 record"), None);
    }
}
