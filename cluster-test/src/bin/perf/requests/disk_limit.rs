//! Sustained bulk writes, compared with what the disk can take. The time includes flushing the page cache afterwards.

use std::time::Duration;

use anyhow::{Context, Result};
use cluster_test::harness::altair;
use disk::{AlignedBuf, Disk, OpenOptions, OsDisk};
use tokio::time::Instant;

use super::load_client::run_load;
use super::warm_cluster::{BULK_FLAGS, WarmCluster};
use crate::benchmark_framework::{
    ALTAIR, Benchmark, FSYNC_ALL, Measurements, ResultTableRowSpec, SystemUnderTest,
};
use crate::kafka_comparison::KAFKA;

const DISK: &str = "the disk, with three plain writers";
const DURATION: Duration = Duration::from_secs(30);
const REPLICAS: u32 = 3;
/// The size of the load client's values.
const RECORD_KIB: f64 = 1.0;
const MIB_PER_SYNC: u32 = 2;

pub(super) fn benchmark(max_kafka_warmup: Duration) -> Benchmark {
    // Each cluster exists only during its run, because it fills many gigabytes.
    let systems = vec![
        SystemUnderTest::new(DISK, "fsync after every 2 MiB", || std::future::ready(write_files())),
        SystemUnderTest::new(ALTAIR, FSYNC_ALL, || async {
            write_records(&WarmCluster::altair(ALTAIR, altair())).await
        }),
        SystemUnderTest::new(KAFKA, "no fsync before the ack", move || async move {
            write_records(&WarmCluster::kafka(max_kafka_warmup)).await
        }),
    ];
    let description = "bulk writes for 30 s and the flush afterwards, values of all replicas";
    let rate = ResultTableRowSpec::new("mib", "MiB/s", description);
    let flush = ResultTableRowSpec::new("flush", "s", "… time of that flush");
    let rows = vec![rate.relative_to(DISK), rate.relative_to(KAFKA), flush.relative_to(KAFKA)];
    Benchmark { runs: Some(1), ..Benchmark::new("disk-limit", description, systems, rows) }
}

async fn write_records(cluster: &WarmCluster) -> Result<Measurements> {
    let client = run_load(cluster.get().await?, &format!("{BULK_FLAGS} -warmup 0s"), DURATION)?.client;
    let started = Instant::now();
    rustix::fs::sync();
    let flush = started.elapsed().as_secs_f64();
    let mib = client.records * RECORD_KIB * f64::from(REPLICAS) / 1024.0;
    Ok(Measurements::from([("mib", mib / (client.seconds + flush)), ("flush", flush)]))
}

/// Appends to one new file per replica, as the brokers do.
fn write_files() -> Result<Measurements> {
    let (dir, started) = (tempfile::tempdir()?, Instant::now());
    let write = |number: u32| {
        let options = OpenOptions { create: true, write: true, direct: true, ..OpenOptions::default() };
        let file = OsDisk::new().open(&dir.path().join(number.to_string()), options)?;
        let mut buffer = AlignedBuf::with_capacity(0);
        // A virtual disk may skip blocks of zeros.
        buffer.extend_from_slice(&(0..MIB_PER_SYNC << 20).map(|_| rand::random()).collect::<Vec<u8>>());
        let mut mib = 0_u32;
        while started.elapsed() < DURATION {
            file.write_at(buffer.as_slice(), u64::from(mib) << 20)?;
            file.sync_data()?;
            mib += MIB_PER_SYNC;
        }
        anyhow::Ok(f64::from(mib))
    };
    let mib: f64 = std::thread::scope(|threads| {
        let writers: Vec<_> = (0..REPLICAS).map(|number| threads.spawn(move || write(number))).collect();
        writers.into_iter().map(|writer| writer.join().ok().context("a writer panicked")?).sum::<Result<_>>()
    })?;
    Ok(Measurements::from([("mib", mib / started.elapsed().as_secs_f64())]))
}
