//! Compression codecs for record batches. Decompression is bounded in both size and ratio.

use std::io::{self, Write};

use super::compression_type::Compression;
use super::decompression_buffer::{BUFFERS, DecompressionBuffer, DecompressionError};
use super::error::RecordError;
use super::{lz4_frame, zstd_contexts};
use crate::limits::{INFLATE_FLOOR_BYTES, INFLATE_RATIO_MAX};

/// Maximum zstd window size, as a power of two. Larger windows are rejected, because the sender would
/// otherwise control the decoder's memory use.
pub(super) const ZSTD_WINDOW_LOG_MAX: u32 = 23;
/// The window of a streaming encoder at level 22. The decoder touches only as much of it as it outputs.
pub(super) const PRODUCER_ZSTD_WINDOW_LOG_MAX: u32 = 27;
/// The magic bytes of the xerial snappy framing. They are followed by the version and the minimum compatible
/// version, 4 bytes each.
const XERIAL_MAGIC: &[u8; 8] = b"\x82SNAPPY\0";
const XERIAL_HEADER_LEN: usize = 16;
/// The uncompressed size of one xerial block, the default of the Java library.
const XERIAL_BLOCK_BYTES: usize = 32 << 10;
/// A 3-byte snappy element expands to at most 64 bytes, so no valid block exceeds this compression ratio.
const SNAPPY_RATIO_MAX: usize = 22;

/// The maximum allowed decompressed size of `compressed_len` bytes: [`INFLATE_RATIO_MAX`] times that length
/// or [`INFLATE_FLOOR_BYTES`], whichever is larger, capped at `max`.
#[must_use]
pub fn inflate_limit(compressed_len: usize, max: usize) -> usize {
    max.min(INFLATE_FLOOR_BYTES.max(compressed_len.saturating_mul(INFLATE_RATIO_MAX)))
}

/// Returns the memory of the unused buffers and codec contexts that the process keeps for later batches.
#[must_use]
pub fn pooled_codec_bytes() -> usize {
    BUFFERS.bytes() + zstd_contexts::pooled_bytes()
}

pub(crate) fn compress_block(compression: Compression, raw: &[u8]) -> Result<Vec<u8>, RecordError> {
    let result = match compression {
        Compression::None => Ok(raw.to_vec()),
        Compression::Gzip => compress_gzip(raw),
        Compression::Snappy => compress_xerial_snappy(raw),
        Compression::Lz4 => compress_lz4(raw),
        Compression::Zstd => zstd_contexts::compress(raw),
    };
    result.map_err(|source| RecordError::Deflate { compression, source })
}

fn compress_gzip(raw: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    encoder.write_all(raw)?;
    encoder.finish()
}

fn compress_lz4(raw: &[u8]) -> io::Result<Vec<u8>> {
    // Use independent 64 KiB blocks, which Kafka's decoder accepts.
    let info = lz4_flex::frame::FrameInfo::new()
        .block_size(lz4_flex::frame::BlockSize::Max64KB)
        .block_mode(lz4_flex::frame::BlockMode::Independent);
    let mut encoder = lz4_flex::frame::FrameEncoder::with_frame_info(info, Vec::new());
    encoder.write_all(raw)?;
    encoder.finish().map_err(io::Error::other)
}

fn compress_xerial_snappy(raw: &[u8]) -> io::Result<Vec<u8>> {
    let mut out = Vec::with_capacity(XERIAL_HEADER_LEN + raw.len() / 2);
    out.extend_from_slice(XERIAL_MAGIC);
    out.extend_from_slice(&1_u32.to_be_bytes());
    out.extend_from_slice(&1_u32.to_be_bytes());
    let mut encoder = snap::raw::Encoder::new();
    for block in raw.chunks(XERIAL_BLOCK_BYTES) {
        let compressed = encoder.compress_vec(block).map_err(io::Error::other)?;
        let length = u32::try_from(compressed.len()).map_err(io::Error::other)?;
        out.extend_from_slice(&length.to_be_bytes());
        out.extend_from_slice(&compressed);
    }
    Ok(out)
}

/// Decompresses a block to at most [`inflate_limit`] bytes.
pub(super) fn decompress_block(
    compression: Compression,
    block: &[u8],
    max: usize,
) -> Result<DecompressionBuffer, RecordError> {
    let limit = inflate_limit(block.len(), max);
    let decompressed = decompress_with_limit(compression, block, limit, ZSTD_WINDOW_LOG_MAX)?;
    assert!(decompressed.len() <= limit, "the decompressed size must be within the limit (I14)");
    Ok(decompressed)
}

pub(super) fn decompress_with_limit(
    compression: Compression,
    block: &[u8],
    limit: usize,
    zstd_window_log_max: u32,
) -> Result<DecompressionBuffer, RecordError> {
    let mut out = DecompressionBuffer::new(limit);
    let result = match compression {
        Compression::None => out.read_from(block),
        Compression::Gzip => out.read_from(flate2::bufread::MultiGzDecoder::new(block)),
        Compression::Snappy => decompress_snappy(block, &mut out),
        Compression::Lz4 => lz4_frame::decompress(block, &mut out),
        Compression::Zstd => zstd_contexts::decompress(block, zstd_window_log_max, &mut out),
    };
    match result {
        Ok(()) => Ok(out),
        Err(DecompressionError::TooLarge) => Err(RecordError::InflatedTooLarge { limit }),
        Err(DecompressionError::Invalid(source)) => Err(RecordError::Inflate { compression, source }),
    }
}

fn decompress_snappy(block: &[u8], out: &mut DecompressionBuffer) -> Result<(), DecompressionError> {
    if !block.starts_with(XERIAL_MAGIC) {
        return decompress_snappy_block(block, out);
    }
    let invalid = |reason: &'static str| DecompressionError::invalid(reason);
    let mut rest =
        block.get(XERIAL_HEADER_LEN..).ok_or_else(|| invalid("the framing header is truncated"))?;
    while !rest.is_empty() {
        let (length, tail) =
            rest.split_first_chunk().ok_or_else(|| invalid("a block length is truncated"))?;
        let length = usize::try_from(u32::from_be_bytes(*length)).unwrap_or(usize::MAX);
        let (head, tail) = tail
            .split_at_checked(length)
            .ok_or_else(|| invalid("a block extends past the end of the data"))?;
        decompress_snappy_block(head, out)?;
        rest = tail;
    }
    Ok(())
}

/// Decompresses one raw snappy block into `out`. The declared length is checked against the maximum possible
/// ratio before memory is allocated.
fn decompress_snappy_block(block: &[u8], out: &mut DecompressionBuffer) -> Result<(), DecompressionError> {
    let declared = snap::raw::decompress_len(block).map_err(DecompressionError::invalid)?;
    if declared > out.remaining() {
        return Err(DecompressionError::TooLarge);
    }
    if declared > block.len().saturating_mul(SNAPPY_RATIO_MAX) {
        return Err(DecompressionError::invalid("a block declares an impossible decompressed size"));
    }
    let written = snap::raw::Decoder::new().decompress(block, out.split(declared).1);
    out.advance(written.map_err(DecompressionError::invalid)?)
}

#[cfg(test)]
mod tests;
