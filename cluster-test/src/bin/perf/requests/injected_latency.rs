//! The `latency` suite: writes with 2 ms added to every fsync and 1 ms to every round trip between brokers, as with
//! network disks in several zones. It runs under `cluster-test/with-latency`.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use cluster_test::harness::altair;
use nfq::{Queue, Verdict};
use tokio::time::Instant;

use super::load_client::run_load;
use super::warm_cluster::{BULK_FLAGS, WarmCluster};
use crate::benchmark_framework::{ALTAIR, Benchmark, Measurements, ResultTableRowSpec, SystemUnderTest};
use crate::kafka_comparison::cluster::BenchmarkCluster;
use crate::kafka_comparison::{KAFKA, KAFKA_SYNC, jit};

const UNDELAYED: &str = "Altair, without delays";
/// Names the file that slows down fsyncs while it exists.
const SLOW_SYNC_FILE_ENV: &str = "ALTAIR_SLOW_SYNC_FILE";
/// The packet queue is read at this interval, which on average adds as much to the delay of a packet.
const POLL_INTERVAL: Duration = Duration::from_micros(100);
const ONE_WAY_DELAY: Duration = Duration::from_micros(400);
const QUEUE_NUMBER: u16 = 0;

pub(crate) fn benchmarks(duration: Duration, max_kafka_warmup: Duration) -> Vec<Benchmark> {
    let (altair, kafka) = (WarmCluster::altair(ALTAIR, altair()), WarmCluster::kafka(max_kafka_warmup));
    let systems = |topic: &'static str, flags: &'static str| {
        let load = move |cluster: &BenchmarkCluster, more_flags: &str| {
            anyhow::Ok(
                run_load(cluster, &format!("{flags} -topic {topic}{more_flags}"), duration)?.measurements(),
            )
        };
        let delayed = |cluster: &Rc<WarmCluster>, more_flags| {
            cluster.system(move |cluster| with_delays(|| load(cluster, more_flags)))
        };
        let durability = "fsync on all replicas before the ack";
        vec![
            SystemUnderTest { name: UNDELAYED, ..altair.system(move |cluster| load(cluster, "")) },
            delayed(&altair, ""),
            delayed(&kafka, ""),
            SystemUnderTest {
                name: KAFKA_SYNC,
                durability,
                ..delayed(&kafka, "-fsync -settings flush.messages=1")
            },
        ]
    };
    let p50 = ResultTableRowSpec::new("p50", "ms", "ack latency of one sender that waits, p50");
    let rate = ResultTableRowSpec::new("records", "records/s", "bulk writes, 12 partitions, 1 KiB records");
    let latency_rows = [UNDELAYED, KAFKA, KAFKA_SYNC].map(|peer| p50.relative_to(peer));
    let rate_rows =
        [rate.relative_to(UNDELAYED).at_least(0.8), rate.relative_to(KAFKA), rate.relative_to(KAFKA_SYNC)];
    let lone_writes = systems("lone", "-partitions 1 -in-flight 1 -size 100");
    vec![
        Benchmark::new(
            "delayed-write",
            "one write at a time, with slow fsyncs and links",
            lone_writes,
            [&latency_rows[..], &[jit::table_row(KAFKA)]].concat(),
        ),
        Benchmark::new(
            "delayed-bulk",
            "bulk writes, with slow fsyncs and links",
            systems("bulk", BULK_FLAGS),
            [&rate_rows[..], &[jit::table_row(KAFKA)]].concat(),
        ),
    ]
}

fn with_delays(load: impl FnOnce() -> Result<Measurements>) -> Result<Measurements> {
    let switch = std::env::var_os(SLOW_SYNC_FILE_ENV).context("run this suite with `just perf latency`")?;
    let (switch, is_done) = (PathBuf::from(switch), AtomicBool::new(false));
    let mut queue = Queue::open()?;
    queue.bind(QUEUE_NUMBER)?;
    queue.set_copy_range(QUEUE_NUMBER, 0)?;
    queue.set_recv_gso(QUEUE_NUMBER, true)?;
    queue.set_fail_open(QUEUE_NUMBER, true)?;
    queue.set_nonblocking(true);
    std::fs::write(&switch, "")?;
    std::thread::scope(|threads| {
        let link = threads.spawn(|| delay_packets(queue, &is_done));
        let result = load();
        is_done.store(true, Ordering::Relaxed);
        link.join().ok().context("the thread that delays packets panicked")??;
        std::fs::remove_file(switch)?;
        result
    })
}

fn delay_packets(mut queue: Queue, is_done: &AtomicBool) -> io::Result<()> {
    let mut waiting = VecDeque::new();
    while !is_done.load(Ordering::Relaxed) {
        while let Ok(packet) = queue.recv() {
            waiting.push_back((Instant::now() + ONE_WAY_DELAY, packet));
        }
        while let Some((_, mut packet)) = waiting.pop_front_if(|(due, _)| *due <= Instant::now()) {
            packet.set_verdict(Verdict::Accept);
            queue.verdict(packet)?;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}
