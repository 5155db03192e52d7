//! Computes the content checksums of produced batches. The leader puts them into the Raft entry, so that `apply`
//! never reads or decompresses records.

use bytes::Bytes;
use partition_log::ContentChecksum;
use tokio::runtime::{Handle, RuntimeFlavor};
use wire::record::{BatchHeader, Compression};

/// The amount of gzip data that takes about a millisecond to decompress and check.
const MAX_INLINE_GZIP_BYTES: usize = 64 << 10;

/// True if decompressing the batches on an async worker would delay its other tasks. For less data, handing those
/// tasks to another thread would cost too much in comparison.
#[must_use]
pub fn is_slow_to_decompress(batches: &[(BatchHeader, Bytes)]) -> bool {
    let gzip_equivalent = |(header, batch): &(BatchHeader, Bytes)| match header.compression() {
        Ok(Compression::None) => 0,
        Ok(Compression::Lz4 | Compression::Snappy) => batch.len() / 4,
        Ok(Compression::Zstd) => batch.len() / 2,
        _ => batch.len(),
    };
    batches.iter().map(gzip_equivalent).sum::<usize>() > MAX_INLINE_GZIP_BYTES
}

/// Returns the checksum of each batch. Does not yield, so a producer's requests stay in order.
pub(crate) fn content_checksums(batches: &[(BatchHeader, Bytes)]) -> Vec<Option<ContentChecksum>> {
    let has_producer = batches.iter().any(|(header, _)| header.producer().is_some());
    let compute = || batches.iter().map(|(_, batch)| ContentChecksum::from_batch(batch)).collect();
    if has_producer && is_slow_to_decompress(batches) { run_blocking_in_place(compute) } else { compute() }
}

/// Runs `work` on the current thread after handing this thread's other tasks to another worker.
pub fn run_blocking_in_place<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        // Simulations use a single-threaded runtime.
        _ => work(),
    }
}
