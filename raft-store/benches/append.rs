//! Measures WAL performance on this machine's disk: `cargo bench -p raft-store`.
//!
//! 1. Append rate of one group with a single 1 KiB append in flight, compared with the raw rate of a 4 KiB
//!    write plus `fdatasync` on a zeroed file. The two measurements alternate so that both run under the same
//!    conditions.
//! 2. Appends per `fdatasync` with 1,000 groups that each have one append in flight.
//! 3. Time to recover 1 GiB of WAL.
//!
//! The benchmark uses a new directory under `ALTAIR_BENCH_DIR`, or under the system's temporary directory.
#![expect(clippy::print_stdout, reason = "benchmarks print their results to stdout")]
#![expect(clippy::unwrap_used, reason = "benchmarks should panic at the point of failure")]

#[path = "../tests/common/mod.rs"]
mod common;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use common::{TestLog, append, entry, group_spec};
use disk::{AlignedBuf, BlockingIoRunner, Disk, OpenOptions, OsDisk};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use raft_store::{Wal, WalConfig, WalThread, drive_in_thread};
use tokio::time::Instant;

const ROUND_DURATION: Duration = Duration::from_millis(700);
const ROUNDS: usize = 4;
const GROUP_COUNT: u64 = 1000;
const RECOVERY_BYTES: u64 = 1 << 30;

fn main() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let parent = std::env::var_os("ALTAIR_BENCH_DIR").map_or_else(std::env::temp_dir, Into::into);
    let root = tempfile::tempdir_in(parent).unwrap();
    runtime.block_on(async {
        bench_single_group(&root.path().join("one")).await;
        bench_many_groups(&root.path().join("many")).await;
        bench_recovery(&root.path().join("recovery")).await;
    });
}

fn open_wal(root: &Path, config: WalConfig) -> (Wal, WalThread) {
    let disk: Arc<dyn Disk> = Arc::new(OsDisk::new());
    disk.create_dir_all(root).unwrap();
    let (wal, writer, _) =
        Wal::open(disk, BlockingIoRunner::inline(), root, config, common::seeded_rng(1)).unwrap();
    (wal, drive_in_thread(writer).unwrap())
}

async fn create_log(wal: &Wal, group: u64) -> TestLog {
    wal.create_group(group_spec(group)).await.unwrap();
    wal.log(group, group_spec(group).replica).unwrap()
}

async fn bench_single_group(root: &Path) {
    let (wal, _thread) = open_wal(root, WalConfig::default());
    let mut log = create_log(&wal, 1).await;
    // The first WAL file is not pre-zeroed. Fill it first, so that the measurement runs on zeroed files.
    let body = vec![7; 1 << 20];
    for index in 0..64 {
        append(&mut log, vec![entry(1, index, &body)]).await.unwrap();
    }
    let (mut raw_rate, mut appends, mut index) = (0.0, 0.0, 64);
    for _ in 0..ROUNDS {
        raw_rate += raw_sync_rate(root);
        let started_at = Instant::now();
        let mut count = 0.0;
        while started_at.elapsed() < ROUND_DURATION {
            append(&mut log, vec![entry(1, index, &body[..1024])]).await.unwrap();
            index += 1;
            count += 1.0;
        }
        appends += count / started_at.elapsed().as_secs_f64();
    }
    let (raw_rate, appends) = (raw_rate / ROUNDS as f64, appends / ROUNDS as f64);
    println!("raw write + fdatasync       {raw_rate:9.0} /s");
    println!(
        "one group, one in flight    {appends:9.0} appends/s   {:5.1} % of raw (target: 60 %)",
        appends / raw_rate * 100.0
    );
}

/// Measures how many 4 KiB writes plus `fdatasync` a zeroed file sustains per second, using direct I/O if
/// available.
fn raw_sync_rate(root: &Path) -> f64 {
    let disk = OsDisk::new();
    let path = root.join("bare");
    let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
    let file = disk.open(&path, options).unwrap();
    file.zero_range(0, 16 << 20).unwrap();
    file.sync_data().unwrap();
    let direct = disk.open(&path, OpenOptions { direct: true, ..options });
    let file = direct.unwrap_or(file);
    let buf = AlignedBuf::zeroed(4096);
    let started_at = Instant::now();
    let mut count = 0_u32;
    while started_at.elapsed() < ROUND_DURATION {
        file.write_at(buf.as_slice(), u64::from(count % 4096) * 4096).unwrap();
        file.sync_data().unwrap();
        count += 1;
    }
    f64::from(count) / started_at.elapsed().as_secs_f64()
}

async fn bench_many_groups(root: &Path) {
    let (wal, _thread) = open_wal(root, WalConfig { max_outstanding_bytes: 4 << 30, ..WalConfig::default() });
    let mut logs = Vec::new();
    for group in 1..=GROUP_COUNT {
        logs.push((create_log(&wal, group).await, 0_u64));
    }
    let metrics = wal.metrics();
    let (writes, entries) = (metrics.writes.get(), metrics.entries.get());
    let started_at = Instant::now();
    let body = vec![7; 1024];
    let writers: FuturesUnordered<_> = logs
        .iter_mut()
        .map(|(log, index)| {
            let body = &body;
            async move {
                while started_at.elapsed() < 3 * ROUND_DURATION {
                    append(log, vec![entry(1, *index, body)]).await.unwrap();
                    *index += 1;
                }
            }
        })
        .collect();
    writers.collect::<Vec<()>>().await;
    let seconds = started_at.elapsed().as_secs_f64();
    let (writes, entries) = (metrics.writes.get() - writes, metrics.entries.get() - entries);
    let per_write = entries as f64 / writes as f64;
    println!(
        "{GROUP_COUNT} groups, one each        {:9.0} appends/s   {per_write:5.1} appends per fsync \
             (target: 20)",
        entries as f64 / seconds
    );
}

async fn bench_recovery(root: &Path) {
    let config = WalConfig { max_outstanding_bytes: 4 << 30, ..WalConfig::default() };
    let (wal, thread) = open_wal(root, config.clone());
    let mut logs = Vec::new();
    for group in 1..=100 {
        logs.push(create_log(&wal, group).await);
    }
    let body = vec![7; 16 << 10];
    let mut index = 0;
    while wal.pressure().outstanding < RECOVERY_BYTES {
        let appends: FuturesUnordered<_> =
            logs.iter_mut().map(|log| append(log, vec![entry(1, index, &body)])).collect();
        appends.collect::<Vec<_>>().await;
        index += 1;
    }
    drop(logs);
    thread.close();
    drop(wal);
    let started_at = Instant::now();
    let disk: Arc<dyn Disk> = Arc::new(OsDisk::new());
    let (_, _, recovery) =
        Wal::open(disk, BlockingIoRunner::inline(), root, config, common::seeded_rng(2)).unwrap();
    let seconds = started_at.elapsed().as_secs_f64();
    let report = recovery.report;
    assert_eq!((recovery.groups.len(), report.corrupt_groups.len()), (100, 0));
    println!(
        "recovery of {:5.0} MiB       {seconds:9.2} s           {} frames (target: 3 s)",
        report.bytes as f64 / f64::from(1 << 20),
        report.frames
    );
}
