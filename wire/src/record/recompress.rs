//! Compresses records so that every released broker and SDK can read them.
//!
//! Those readers reject a compression ratio above [`inflate_limit`] and large zstd windows, which Kafka's producers
//! can both exceed. Empty blocks lower the ratio without changing the content.
//!
//! The broker recompresses a Kafka batch that decompresses to more than 1 MiB and over 100 times its size. It
//! also recompresses a zstd batch that has a window above 8 MiB, has several frames, or decompresses to more
//! than 8 MiB. For any other zstd batch that is larger than its declared window, it only raises the window in
//! the frame header. Finally, it recompresses the [framings that stop some consumers](super::portable_encoding).

use super::compression_codecs::{compress_block, inflate_limit};
use super::compression_type::Compression;
use super::error::RecordError;
use super::zstd_contexts::SINGLE_SEGMENT;
use crate::limits::INFLATE_RATIO_MAX;

/// The length of a gzip header without optional fields (RFC 1952).
pub(super) const GZIP_HEADER_LEN: usize = 10;
/// A stored block without data (RFC 1951, section 3.2.4).
const EMPTY_DEFLATE_BLOCK: &[u8] = &[0, 0, 0, 0xff, 0xff];
/// A raw block without data (RFC 8878, section 3.1.1.2).
const EMPTY_ZSTD_BLOCK: &[u8] = &[0, 0, 0];

/// Returns the compressed records and their codec, which is `compression` or gzip.
pub(super) fn compress_within_ratio(
    compression: Compression,
    records: &[u8],
) -> Result<(Compression, Vec<u8>), RecordError> {
    let mut block = compress_block(compression, records)?;
    if records.len() <= inflate_limit(block.len(), usize::MAX) {
        return Ok((compression, block));
    }
    let (header_len, empty_block) = match compression {
        Compression::Gzip => (GZIP_HEADER_LEN, EMPTY_DEFLATE_BLOCK),
        Compression::Zstd => (zstd_header_len(&block), EMPTY_ZSTD_BLOCK),
        // An empty block ends an LZ4 frame. Every Kafka client supports gzip.
        _ => return compress_within_ratio(Compression::Gzip, records),
    };
    let missing_bytes = records.len().div_ceil(INFLATE_RATIO_MAX) - block.len();
    block.splice(header_len..header_len, empty_block.repeat(missing_bytes.div_ceil(empty_block.len())));
    Ok((compression, block))
}

/// Returns the header length of a frame that has a content size and no dictionary (RFC 8878, section 3.1.1.1).
fn zstd_header_len(frame: &[u8]) -> usize {
    let descriptor = frame[4];
    let (has_window_descriptor, content_size_len) =
        (descriptor & SINGLE_SEGMENT == 0, 1 << (descriptor >> 6));
    5 + usize::from(has_window_descriptor) + content_size_len
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{INFLATE_FLOOR_BYTES, INFLATED_BYTES_MAX};
    use crate::record::compression_codecs::decompress_block;

    #[test]
    fn repetitive_records_stay_small_and_readable() {
        for compression in [Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd] {
            for len in [INFLATE_FLOOR_BYTES, INFLATE_FLOOR_BYTES + 1, 3 * INFLATE_FLOOR_BYTES] {
                let records = vec![7; len];
                let (codec, block) = compress_within_ratio(compression, &records).unwrap();
                assert!(block.len() < len / 20, "{compression}: {len} bytes became {}", block.len());
                assert!(*decompress_block(codec, &block, INFLATED_BYTES_MAX).unwrap() == records);
            }
        }
    }
}
