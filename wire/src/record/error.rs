//! Errors from encoding, validating and decoding record batches.

use super::compression_type::Compression;

/// An error from encoding, validating or decoding a record batch.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// The data ends before the end of the batch.
    #[error("record batch is truncated: expected {needed} bytes, found {have}")]
    Truncated {
        /// The number of bytes required, as far as it is known.
        needed: usize,
        /// The number of bytes available.
        have: usize,
    },
    /// There are bytes after the batch.
    #[error("record batch has {extra} trailing bytes")]
    Trailing {
        /// The number of trailing bytes.
        extra: usize,
    },
    /// The format version (magic byte) is not 2.
    #[error("record batch has format version {0}, only 2 is supported")]
    Magic(i8),
    /// The checksum does not match, so the batch is corrupt.
    #[error("record batch checksum mismatch: stored {stored:#010x}, computed {computed:#010x}")]
    Crc {
        /// The checksum stored in the header.
        stored: u32,
        /// The checksum computed from the data.
        computed: u32,
    },
    /// The compression ID is undefined (5, 6 or 7).
    #[error("record batch has unknown compression {0}")]
    UnknownCompression(u8),
    /// The attributes have undefined bits set, or a client sent a control batch or a transactional batch
    /// without a producer.
    #[error("record batch has unsupported attributes {0:#06x}")]
    UnsupportedAttributes(i16),
    /// The declared number of records does not agree with the rest of the batch.
    #[error("record batch declares {declared} records, {reason}")]
    Count {
        /// The record count declared in the header.
        declared: i32,
        /// A description of the inconsistency.
        reason: &'static str,
    },
    /// A field has an invalid value.
    #[error("record batch is malformed: {0}")]
    Malformed(&'static str),
    /// The records cannot be decompressed.
    #[error("failed to decompress record batch with {compression}")]
    Inflate {
        /// The codec declared in the header.
        compression: Compression,
        /// The codec's error.
        #[source]
        source: std::io::Error,
    },
    /// The decompressed size exceeds the limit; see [`inflate_limit`](super::inflate_limit).
    #[error("record batch decompresses to more than {limit} bytes")]
    InflatedTooLarge {
        /// The limit in bytes.
        limit: usize,
    },
    /// The caller tried to build a batch with no records.
    #[error("a record batch needs at least one record")]
    Empty,
    /// The records do not fit in one batch (2³¹ − 1 bytes or records).
    #[error("the records do not fit in one batch")]
    TooLarge,
    /// The block could not be compressed.
    #[error("failed to compress record batch with {compression}")]
    Deflate {
        /// The requested codec.
        compression: Compression,
        /// The codec's error.
        #[source]
        source: std::io::Error,
    },
}
