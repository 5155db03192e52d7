//! Makes sure that the window that a zstd batch declares covers its records.
//!
//! Consumers reject a reference beyond the declared window, and [our decoder](super::zstd_contexts) cannot detect one.
//! In a frame that fits into its window, no such reference is possible.

use bytes::Bytes;
use zstd::zstd_safe::{MAGICNUMBER, find_frame_compressed_size, get_frame_content_size};

use super::BATCH_HEADER_LEN;
use super::batch_header::{BatchHeader, seal};
use super::compression_codecs::ZSTD_WINDOW_LOG_MAX;
use super::compression_type::Compression;
use super::zstd_contexts::{SINGLE_SEGMENT, window_descriptor};

const FLAGS_POS: usize = 4;
const WINDOW_POS: usize = 5;

/// Takes an admitted batch whose records have `decompressed_len` bytes, and raises its zstd window to that size if
/// necessary. Returns `None` if that is impossible, in which case the batch must be
/// [recompressed](super::recompress_batch).
#[must_use]
pub fn widen_zstd_window(
    header: BatchHeader,
    batch: &Bytes,
    decompressed_len: usize,
) -> Option<(BatchHeader, Bytes)> {
    if header.compression().ok()? != Compression::Zstd {
        return Some((header, batch.clone()));
    }
    let frame = batch.get(BATCH_HEADER_LEN..)?;
    if !frame.starts_with(&MAGICNUMBER.to_le_bytes()) || find_frame_compressed_size(frame) != Ok(frame.len())
    {
        return None;
    }
    // Our decoder misses an overstated content size if the last block is empty.
    if get_frame_content_size(frame).ok()?.is_some_and(|size| size != decompressed_len as u64) {
        return None;
    }
    // The window also limits the compressed size of a block.
    let window_log = decompressed_len.max(frame.len()).next_power_of_two().ilog2();
    if frame[FLAGS_POS] & SINGLE_SEGMENT != 0 || frame[WINDOW_POS] >= window_descriptor(window_log) {
        return Some((header, batch.clone()));
    }
    if window_log > ZSTD_WINDOW_LOG_MAX {
        return None;
    }
    let mut widened = batch.to_vec();
    widened[BATCH_HEADER_LEN + WINDOW_POS] = window_descriptor(window_log);
    seal(&mut widened);
    Some((BatchHeader::parse(&widened).ok()?, widened.into()))
}
