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
use cluster_test::harness::{TestCluster, run};
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;

use super::altair::bench_at;
use super::contest::{Contest, Figures, Row};
use super::secured::Secured;
use super::single::{Door, Target};
use super::{kafka, queues};

/// Number of stack samples per second and CPU.
const RATE: u32 = 199;
/// Number of stack bytes recorded per sample.
const STACK: u32 = 32 << 10;
/// Warm-up time in seconds. Until the write-ahead log reuses its files, creating them takes extra time.
const WARMUP: u64 = 8;
const SPAN: u64 = 8;
const RECORDS: u64 = 300_000;
const GB: f64 = 1e9;
const KIB: f64 = 1024.0;

const CLIENT: &str = "client";
const KERNEL: &str = "kernel";
const REST: &str = "rest";
/// The components of a broker, each with the symbol prefixes of its functions.
const PARTS: [(&str, &[&str]); 10] = [
    ("tls", &["rustls::", "aws_lc_"]),
    ("doors", &["http_server::", "grpc_server::", "kafka_server::", "hyper", "h2::", "tonic::"]),
    ("queues", &["api::queues::task", "api::queues::deliver", "api::queues::steps", "engine::queue::"]),
    ("push", &["push::"]),
    ("api", &["api::"]),
    ("links", &["engine::raft::transport::"]),
    ("log", &["raft_store::wal::"]),
    ("apply", &["engine::partition::state_machine::", "partition_log::log::"]),
    ("read", &["engine::partition::read::", "partition_log::"]),
    ("raft", &["openraft", "raft_store::", "engine::raft::", "engine::partition::", "engine::metadata::"]),
];
const WHAT: [(&str, &str); 13] = [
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
    (REST, "other broker code"),
    (KERNEL, "kernel background work, such as page writeback"),
];

pub(super) fn contests() -> Vec<Contest> {
    let mut all = vec![
        contest("sdk-write", "1 KiB records written by the SDK", "CPU-s/GB", sdk_write),
        contest(
            "secured-write",
            "1 KiB records written by the SDK with TLS, authentication and a quota",
            "CPU-s/GB",
            secured_write,
        ),
        contest("sdk-read", "1 KiB records read by the SDK", "CPU-s/GB", sdk_read),
        contest("http", "unbatched records over HTTP", "µs/record", http),
        contest("logins", "password logins over new TLS connections", "µs/login", logins),
        contest("queue", "records acknowledged individually by 50 queue workers", "µs/record", queue),
        contest("push", "records delivered to a webhook endpoint", "µs/record", push),
    ];
    if kafka::is_there() {
        all.extend([
            contest(
                "kafka-write",
                "1 KiB records written by the Kafka Java producer",
                "CPU-s/GB",
                kafka_write,
            ),
            contest("kafka-read", "1 KiB records read by the Kafka Java consumer", "CPU-s/GB", kafka_read),
        ]);
    }
    all
}

fn contest<F: Future<Output = Result<Figures>> + 'static>(
    name: &'static str,
    what: &'static str,
    unit: &'static str,
    work: fn() -> F,
) -> Contest {
    let rows = WHAT.map(|(part, about)| Row::new(part, unit, about));
    Contest::alone(name, what, (1, work), rows.into())
}

async fn sdk_write() -> Result<Figures> {
    let cluster = TestCluster::start(3).await?;
    let bootstrap = cluster.brokers.bootstrap();
    cluster.topic(&cluster.client().await?, "speed", 12, 3).await?;
    let args = ["produce", "--topic", "speed", "--warmup", "0s"];
    bench_at(&bootstrap, &args, Some(WARMUP)).await?;
    let (told, spent) = watched(bench_at(&bootstrap, &args, Some(SPAN))).await?;
    Ok(each(&spent, told.get("records").context("records")? * SPAN as f64 * KIB / GB))
}

async fn secured_write() -> Result<Figures> {
    let secured = Secured::start().await?;
    secured.set_quota().await?;
    secured.topic("speed", 12).await?;
    let args = ["produce", "--topic", "speed", "--warmup", "0s"];
    secured.produce(&args, Duration::from_secs(WARMUP)).await?;
    let (told, spent) = watched(secured.produce(&args, Duration::from_secs(SPAN))).await?;
    Ok(each(&spent, told.get("records").context("records")? * SPAN as f64 * KIB / GB))
}

async fn sdk_read() -> Result<Figures> {
    let cluster = TestCluster::start(3).await?;
    let (bootstrap, client) = (cluster.brokers.bootstrap(), cluster.client().await?);
    cluster.topic(&client, "orders", 12, 3).await?;
    let record = |_| client::ProducerRecord::new("orders", vec![b'x'; 1 << 10]);
    queues::write(&client, 4 * RECORDS, record).await?;
    let (_, spent) = watched(bench_at(&bootstrap, &["consume", "--topic", "orders"], None)).await?;
    Ok(each(&spent, 4.0 * RECORDS as f64 * KIB / GB))
}

async fn kafka_write() -> Result<Figures> {
    let cluster = written_by_kafka(RECORDS).await?;
    let ((), spent) = watched(kafka::write(&cluster, 3 * RECORDS)).await?;
    Ok(each(&spent, 3.0 * RECORDS as f64 * KIB / GB))
}

async fn kafka_read() -> Result<Figures> {
    let cluster = written_by_kafka(3 * RECORDS).await?;
    let ((), spent) = watched(kafka::read(&cluster, 3 * RECORDS)).await?;
    Ok(each(&spent, 3.0 * RECORDS as f64 * KIB / GB))
}

async fn written_by_kafka(records: u64) -> Result<TestCluster> {
    let cluster = TestCluster::start_with_kafka(3).await?;
    cluster.topic(&cluster.client().await?, "speed", 6, 3).await?;
    kafka::write(&cluster, records).await?;
    Ok(cluster)
}

async fn http() -> Result<Figures> {
    let target = Target::start(Door::Http).await?;
    target.write(Duration::from_secs(SPAN)).await?;
    let (times, spent) = watched(target.write(Duration::from_secs(SPAN))).await?;
    Ok(each(&spent, times.len() as f64 / 1e6))
}

async fn logins() -> Result<Figures> {
    let secured = Secured::start().await?;
    let span = async {
        tokio::time::sleep(Duration::from_secs(SPAN)).await;
        Ok(())
    };
    let ((count, ()), spent) = watched(secured.logins_during(span)).await?;
    Ok(each(&spent, count / 1e6))
}

async fn queue() -> Result<Figures> {
    let (_cluster, client) = queues::orders().await?;
    client.queues().create_queue(client::admin::NewQueue::new("work").topic("orders")).await?;
    queues::write(&client, RECORDS, queues::order).await?;
    let ((), spent) = watched(queues::end_all(&client, "work", RECORDS, 50)).await?;
    Ok(each(&spent, RECORDS as f64 / 1e6))
}

async fn push() -> Result<Figures> {
    let (_cluster, client) = queues::orders().await?;
    queues::write(&client, RECORDS / 6, queues::order).await?;
    let ((), spent) = watched(queues::push_all(&client, RECORDS / 6)).await?;
    Ok(each(&spent, (RECORDS / 6) as f64 / 1e6))
}

/// Divides the CPU time of each component by the number of `units` of work.
fn each(spent: &Figures, units: f64) -> Figures {
    WHAT.iter().map(|(part, _)| (*part, spent.get(part).unwrap_or(&0.0) / units)).collect()
}

/// Runs `workload` under `perf record`. Returns its result and the CPU seconds that each component used.
async fn watched<T>(work: impl Future<Output = Result<T>>) -> Result<(T, Figures)> {
    let dir = tempfile::tempdir()?;
    let data = dir.path().join("looks");
    let stack = format!("dwarf,{STACK}");
    let mut recorder = Command::new("perf")
        .args(["record", "--all-cpus", "--freq", &RATE.to_string(), "--call-graph", &stack, "--output"])
        .arg(&data)
        // `perf` starts this command once it is recording, and exits when the command's stdin is closed.
        .args(["--mmap-pages", "8M", "--", "sh", "-c", "echo; read line"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .context("failed to start perf; install it with apt-get install linux-perf")?;
    let mut output = pipe::Receiver::from_owned_fd(
        recorder.stdout.take().context("failed to capture the stdout of perf")?.into(),
    )?;
    let done = if output.read_u8().await.is_ok() { Some(work.await) } else { None };
    let own = i32::try_from(recorder.id())?;
    let said = tokio::task::spawn_blocking(move || recorder.wait_with_output()).await??.stderr;
    let said = String::from_utf8_lossy(&said);
    let done = done
        .filter(|_| !said.contains(" lost "))
        .with_context(|| format!("perf failed to start recording or lost samples: {said}"))?;
    let looks = looks(&data, own).await?;
    Ok((done?, looks))
}

async fn looks(data: &Path, recorder: i32) -> Result<Figures> {
    let args = ["script", "--no-inline", "--fields", "comm,pid,ip,sym", "--input"];
    let args = args.map(|arg| arg.as_ref()).into_iter().chain([data.as_os_str()]);
    let output = run("perf".into(), args, None).await?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let mut counts: BTreeMap<&'static str, u32> = BTreeMap::new();
    for look in String::from_utf8_lossy(&output.stdout).split("\n\n") {
        if let Some(part) = part(look, recorder) {
            *counts.entry(part).or_default() += 1;
        }
    }
    ensure!(!counts.is_empty(), "perf recorded no samples; it must run as root");
    Ok(counts.into_iter().map(|(part, count)| (part, f64::from(count) / f64::from(RATE))).collect())
}

/// Returns the component that a stack sample is attributed to, or `None` if the CPU was idle or running
/// `perf` itself. A sample consists of a line with the thread name and process ID, followed by one line per
/// stack frame, innermost first.
fn part(look: &str, recorder: i32) -> Option<&'static str> {
    let mut lines = look.trim_start_matches('\n').lines();
    let (thread, process) = lines.next()?.trim().rsplit_once(char::is_whitespace)?;
    let (thread, process) = (thread.trim(), process.parse::<i32>().ok()?);
    if process == recorder {
        return None;
    }
    if process <= 0 && thread.starts_with("swapper") {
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
    let mut parts = functions.filter_map(|(_, name)| {
        let name = name.trim_start_matches(['<', '&']);
        PARTS.iter().find(|(_, begins)| begins.iter().any(|begin| name.starts_with(begin)))
    });
    Some(parts.next().map_or(REST, |(part, _)| part))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_innermost_function_of_a_part_says_whose_time_it_is() {
        let of = |look: &str| part(look, 9);
        let write = "\taltair 12 \n\t ffffffff81 do_writev\n\t 29f <disk::os::OsFile as disk::DiskFile>::write_at\n\t 29e raft_store::wal::writer::WalWriter::step";
        assert_eq!(of(write), Some("log"));
        let apply = "altair 12 \n\t 1 <engine::partition::state_machine::PartitionMachine as Apply>::apply\n\t 2 engine::raft::worker";
        assert_eq!(of(apply), Some("apply"));
        assert_eq!(of("altair 12 \n\t 1 tokio::runtime::park"), Some(REST));
        assert_eq!(of("altair-cli 13 \n\t 1 engine::raft"), Some(CLIENT));
        assert_eq!(of("kworker/1:1 14 \n\t ffffffff81 writeback"), Some(KERNEL));
        assert_eq!(of("swapper 0 \n\t ffffffff81 idle"), None);
        assert_eq!(of("swapper 0 \n\t ffffffff81 handle_softirqs\n\t ffffffff82 idle"), Some(KERNEL));
        assert_eq!(of("perf 9 \n\t 1 record"), None);
    }
}
