//! Benchmarks appends and fetches on the log alone, without Raft or the network:
//! `cargo bench -p partition-log`. Uses 64 KiB batches in a new directory under `ALTAIR_BENCH_DIR` or the
//! system's temporary directory.
#![expect(clippy::unwrap_used, reason = "a benchmark that cannot run should panic at the failing step")]
#![expect(clippy::disallowed_methods, reason = "benchmarks measure real time and never run in simulation")]

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use disk::OsDisk;
use partition_log::{LogConfig, PartitionLog, ReadOutcome};
use wire::ids::{LeaderEpoch, Offset};
use wire::record::{Compression, RecordBatchBuilder};

const RECORDS_PER_BATCH: u64 = 64;
const FETCH_BYTES: usize = 256 << 10;
/// Number of batches in the log that the fetch benchmarks read repeatedly.
const BATCHES: u64 = 1 << 10;
/// Size in bytes at which the log is replaced by an empty one.
const MAX_LOG_BYTES: u64 = 1 << 30;

/// Builds a batch of slightly less than 64 KiB, so that four fit in one fetch.
fn batch() -> Bytes {
    let mut builder = RecordBatchBuilder::new(Compression::None);
    for _ in 0..RECORDS_PER_BATCH {
        builder.push(7, None, Some(&[7; 980]), &[]);
    }
    builder.build().unwrap()
}

fn open(dir: &Path, tail_cache_bytes: usize) -> PartitionLog {
    let config = LogConfig { tail_cache_bytes, ..LogConfig::default() };
    PartitionLog::open(Arc::new(OsDisk::new()), dir, config, None, None).unwrap().0
}

fn fresh_dir() -> tempfile::TempDir {
    let parent = std::env::var_os("ALTAIR_BENCH_DIR").map_or_else(std::env::temp_dir, Into::into);
    tempfile::tempdir_in(parent).unwrap()
}

fn append(log: &mut PartitionLog, batch: &Bytes) {
    log.append(batch.clone(), LeaderEpoch(1), 7).unwrap();
}

/// Measures the time of `count` appends, excluding the time to create new logs.
fn time_appends(count: u64, batch: &Bytes) -> Duration {
    let (mut elapsed, mut remaining) = (Duration::ZERO, count);
    while remaining > 0 {
        let dir = fresh_dir();
        let mut log = open(dir.path(), 4 << 20);
        let batch_count = remaining.min(MAX_LOG_BYTES / batch.len() as u64);
        let start = Instant::now();
        (0..batch_count).for_each(|_| append(&mut log, batch));
        elapsed += start.elapsed();
        remaining -= batch_count;
    }
    elapsed
}

fn log(criterion: &mut Criterion) {
    let batch = batch();
    let mut group = criterion.benchmark_group("log, batches of 64 KiB");
    group.sample_size(20);
    group.throughput(Throughput::Bytes(batch.len() as u64));
    group.bench_function("append", |bench| bench.iter_custom(|count| time_appends(count, &batch)));

    group.throughput(Throughput::Bytes(FETCH_BYTES as u64));
    for (name, tail_cache_bytes) in [("fetch from memory", 128 << 20), ("fetch from the page cache", 0)] {
        let dir = fresh_dir();
        let mut log = open(dir.path(), tail_cache_bytes);
        // Each batch has its own memory, as batches from producers do.
        (0..BATCHES).for_each(|_| append(&mut log, &Bytes::copy_from_slice(&batch)));
        let (reader, end) = (log.reader(), log.next_offset());
        let mut offset = Offset(0);
        group.bench_function(name, |bench| {
            bench.iter(|| {
                let ReadOutcome::Data(read) = reader.read(offset, end, FETCH_BYTES, false).unwrap() else {
                    unreachable!("a blocking read never returns WouldBlock");
                };
                offset = Offset((offset.0 + RECORDS_PER_BATCH * read.len() as u64) % end.0);
                read
            });
        });
    }
    group.finish();
}

criterion_group!(benches, log);
criterion_main!(benches);
