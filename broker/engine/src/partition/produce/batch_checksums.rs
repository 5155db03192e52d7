//! Computes the content checksums of produced batches. The leader puts them into the Raft entry, so that `apply`
//! never reads or decompresses records.

use bytes::Bytes;
use partition_log::ContentChecksum;
use tokio::runtime::{Handle, RuntimeFlavor};
use wire::record::{BatchHeader, Compression};

/// Maximum compressed bytes per item that are decompressed directly on the async worker, which takes less
/// than a millisecond for typical records. More would delay the other tasks on that thread.
pub const MAX_INLINE_DECOMPRESS_BYTES: usize = 64 << 10;

/// Returns the checksum of each batch. Does not yield, so a producer's requests stay in order.
pub(crate) fn content_checksums(batches: &[Bytes]) -> Vec<Option<ContentChecksum>> {
    let needs_decompression = |batch: &&Bytes| {
        BatchHeader::parse(batch).is_ok_and(|header| {
            header.producer().is_some() && !matches!(header.compression(), Ok(Compression::None))
        })
    };
    let compressed_bytes: usize = batches.iter().filter(needs_decompression).map(Bytes::len).sum();
    let compute = || batches.iter().map(ContentChecksum::from_batch).collect();
    if compressed_bytes > MAX_INLINE_DECOMPRESS_BYTES { run_blocking_in_place(compute) } else { compute() }
}

/// Runs `work` on the current thread after handing this thread's other tasks to another worker.
pub fn run_blocking_in_place<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        // Simulations use a single-threaded runtime.
        _ => work(),
    }
}
