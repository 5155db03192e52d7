//! Benchmarks for encoding, validating and decoding record batches: `cargo bench -p altair-wire`. Each batch
//! has 64 records of 1 KiB. Every record is half random bytes and half text, so it is partly compressible.
#![expect(clippy::unwrap_used, reason = "a benchmark that cannot run should panic at the failing line")]

use std::hint::black_box;

use altair_wire::record::{Compression, RecordBatchBuilder, decode_records, validate_batch};
use bytes::Bytes;
use criterion::{BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};

const RECORDS_PER_BATCH: usize = 64;
const RECORD_BYTES: usize = 1 << 10;
const MAX_DECOMPRESSED_BYTES: usize = 1 << 20;

/// Generates deterministic record values with xorshift64.
fn values() -> Vec<Vec<u8>> {
    let mut state = 0x9E37_79B9_7F4A_7C15_u64;
    let mut random_bytes = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    };
    let value = |_| {
        let mut value: Vec<u8> = (0..RECORD_BYTES / 16).flat_map(|_| random_bytes()).collect();
        value.extend(b"{\"order\":1}     ".iter().copied().cycle().take(RECORD_BYTES / 2));
        value
    };
    (0..RECORDS_PER_BATCH).map(value).collect()
}

fn encode_batch(values: &[Vec<u8>], compression: Compression) -> Bytes {
    let mut builder = RecordBatchBuilder::new(compression);
    for value in values {
        builder.push(7, None, Some(value), &[]);
    }
    builder.build().unwrap()
}

fn codec(criterion: &mut Criterion) {
    let values = values();
    let mut group = criterion.benchmark_group("batch of 64 x 1 KiB");
    group.throughput(Throughput::Bytes((RECORDS_PER_BATCH * RECORD_BYTES) as u64));
    for compression in Compression::ALL {
        let batch = encode_batch(&values, compression);
        group.bench_function(BenchmarkId::new("encode", compression), |bench| {
            bench.iter(|| encode_batch(black_box(&values), compression));
        });
        group.bench_function(BenchmarkId::new("decode", compression), |bench| {
            bench.iter(|| decode_records(black_box(&batch), MAX_DECOMPRESSED_BYTES).unwrap());
        });
    }
    let batch = encode_batch(&values, Compression::None);
    group.bench_function("validate", |bench| bench.iter(|| validate_batch(black_box(&batch)).unwrap()));
    group.finish();
}

criterion_group!(benches, codec);
criterion_main!(benches);
