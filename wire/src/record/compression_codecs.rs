//! Compression codecs for record batches. Decompression is bounded in both size and ratio.

use std::io::{self, Read, Write};

use super::compression_type::Compression;
use super::error::RecordError;
use crate::limits::{INFLATE_FLOOR_BYTES, INFLATE_RATIO_MAX};

/// Maximum zstd window size, as a power of two. Larger windows are rejected, because the sender would
/// otherwise control the decoder's memory use.
const ZSTD_WINDOW_LOG_MAX: u32 = 23;
/// The window of a streaming encoder at level 22. The decoder touches only as much of it as it outputs.
pub(super) const PRODUCER_ZSTD_WINDOW_LOG_MAX: u32 = 27;
const ZSTD_LEVEL: i32 = 3;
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

pub(crate) fn compress_block(compression: Compression, raw: &[u8]) -> Result<Vec<u8>, RecordError> {
    let result = match compression {
        Compression::None => Ok(raw.to_vec()),
        Compression::Gzip => compress_gzip(raw),
        Compression::Snappy => compress_xerial_snappy(raw),
        Compression::Lz4 => compress_lz4(raw),
        Compression::Zstd => zstd::bulk::compress(raw, ZSTD_LEVEL),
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
pub(crate) fn decompress_block(
    compression: Compression,
    block: &[u8],
    max: usize,
) -> Result<Vec<u8>, RecordError> {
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
) -> Result<Vec<u8>, RecordError> {
    let to_error = |source| RecordError::Inflate { compression, source };
    match compression {
        Compression::None if block.len() > limit => Err(RecordError::InflatedTooLarge { limit }),
        Compression::None => Ok(block.to_vec()),
        Compression::Gzip => read_with_limit(compression, flate2::read::MultiGzDecoder::new(block), limit),
        Compression::Snappy => decompress_snappy(block, limit),
        Compression::Lz4 => read_with_limit(compression, lz4_flex::frame::FrameDecoder::new(block), limit),
        Compression::Zstd => {
            let mut decoder = zstd::stream::read::Decoder::with_buffer(block).map_err(to_error)?;
            decoder.window_log_max(zstd_window_log_max).map_err(to_error)?;
            read_with_limit(compression, decoder, limit)
        }
    }
}

/// Reads a decoder to the end, up to `limit` bytes. The buffer grows with the actual output rather than with
/// a declared size.
fn read_with_limit(
    compression: Compression,
    decoder: impl Read,
    limit: usize,
) -> Result<Vec<u8>, RecordError> {
    let mut out = Vec::new();
    // Read one extra byte to distinguish output of exactly `limit` bytes from longer output.
    let read = decoder.take(limit as u64 + 1).read_to_end(&mut out);
    let read = read.map_err(|source| RecordError::Inflate { compression, source })?;
    if read > limit { Err(RecordError::InflatedTooLarge { limit }) } else { Ok(out) }
}

fn decompress_snappy(block: &[u8], limit: usize) -> Result<Vec<u8>, RecordError> {
    let mut out = Vec::new();
    if !block.starts_with(XERIAL_MAGIC) {
        decompress_snappy_block(block, limit, &mut out)?;
        return Ok(out);
    }
    let mut rest =
        block.get(XERIAL_HEADER_LEN..).ok_or_else(|| snappy_error("the framing header is truncated"))?;
    while !rest.is_empty() {
        let (length, tail) =
            rest.split_first_chunk().ok_or_else(|| snappy_error("a block length is truncated"))?;
        let length = usize::try_from(u32::from_be_bytes(*length)).unwrap_or(usize::MAX);
        let (head, tail) = tail
            .split_at_checked(length)
            .ok_or_else(|| snappy_error("a block extends past the end of the data"))?;
        decompress_snappy_block(head, limit, &mut out)?;
        rest = tail;
    }
    Ok(out)
}

/// Decompresses one raw snappy block into `out`. The declared length is checked against the maximum possible
/// ratio before memory is allocated.
fn decompress_snappy_block(block: &[u8], limit: usize, out: &mut Vec<u8>) -> Result<(), RecordError> {
    let to_error = |e: snap::Error| RecordError::Inflate {
        compression: Compression::Snappy,
        source: io::Error::new(io::ErrorKind::InvalidData, e),
    };
    let declared = snap::raw::decompress_len(block).map_err(to_error)?;
    if declared > limit.saturating_sub(out.len()) {
        return Err(RecordError::InflatedTooLarge { limit });
    }
    if declared > block.len().saturating_mul(SNAPPY_RATIO_MAX) {
        return Err(snappy_error("a block declares an impossible decompressed size"));
    }
    let start = out.len();
    out.resize(start + declared, 0);
    let written = snap::raw::Decoder::new().decompress(block, &mut out[start..]).map_err(to_error)?;
    out.truncate(start + written);
    Ok(())
}

fn snappy_error(reason: &'static str) -> RecordError {
    RecordError::Inflate {
        compression: Compression::Snappy,
        source: io::Error::new(io::ErrorKind::InvalidData, reason),
    }
}
