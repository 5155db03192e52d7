//! What can be wrong with a record batch.

use super::compression::Compression;

/// Why bytes are not a record batch, or records cannot become one.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// The bytes end before the batch does.
    #[error("record batch is truncated: expected {needed} bytes, found {have}")]
    Truncated {
        /// Bytes that the batch needs, as far as is known.
        needed: usize,
        /// Bytes that are there.
        have: usize,
    },
    /// There are bytes after the batch.
    #[error("record batch has {extra} trailing bytes")]
    Trailing {
        /// How many.
        extra: usize,
    },
    /// Not format version 2.
    #[error("record batch has format version {0}, only 2 is supported")]
    Magic(i8),
    /// The checksum does not match: the bytes were damaged.
    #[error("record batch checksum mismatch: stored {stored:#010x}, computed {computed:#010x}")]
    Crc {
        /// In the header.
        stored: u32,
        /// Over the bytes.
        computed: u32,
    },
    /// Compression type 5, 6 or 7.
    #[error("record batch has unknown compression {0}")]
    UnknownCompression(u8),
    /// Transactional and control batches, and bits without a meaning.
    #[error("record batch has unsupported attributes {0:#06x}")]
    UnsupportedAttributes(i16),
    /// The declared number of records does not agree with the rest of the batch.
    #[error("record batch declares {declared} records, {reason}")]
    Count {
        /// Record count of the header.
        declared: i32,
        /// What it disagrees with.
        reason: &'static str,
    },
    /// A field holds what it cannot hold.
    #[error("record batch is malformed: {0}")]
    Malformed(&'static str),
    /// The compressed block does not inflate.
    #[error("failed to decompress record batch with {compression}")]
    Inflate {
        /// As declared.
        compression: Compression,
        /// From the codec.
        #[source]
        source: std::io::Error,
    },
    /// The block inflates to more than allowed; see [`inflate_limit`](super::inflate_limit).
    #[error("record batch decompresses to more than {limit} bytes")]
    InflatedTooLarge {
        /// In bytes.
        limit: usize,
    },
    /// A batch without records was asked for.
    #[error("a record batch needs at least one record")]
    Empty,
    /// The records do not fit in one batch (2³¹ − 1 bytes or records).
    #[error("the records do not fit in one batch")]
    TooLarge,
    /// The block could not be compressed.
    #[error("failed to compress record batch with {compression}")]
    Deflate {
        /// As asked for.
        compression: Compression,
        /// From the codec.
        #[source]
        source: std::io::Error,
    },
}
