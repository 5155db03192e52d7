//! Record batches in Kafka's message format v2, used both on the wire and on disk.
//!
//! A batch is encoded once, by the SDK or a protocol frontend, and validated once when it enters the broker
//! ([`admit_batch`]). Its records are re-encoded only if some are removed, by compaction or a filter. The
//! base offset and the leader epoch are written after validation ([`stamp`]); the checksum covers neither.
//!
//! Producers assign consecutive offset deltas. A compacted log has offset gaps inside batches, and empty
//! [filler batches](filler) between them.
//!
//! All integers are big endian; `varint` and `varlong` are zigzag base-128 as in protocol buffers. Source of the layout:
//! <https://kafka.apache.org/documentation/#messageformat> and KIP-98.
//!
//! | Offset | Bytes | Field | In Altair |
//! |---:|---:|---|---|
//! | 0 | 8 | base offset | 0 from producers; stamped at apply |
//! | 8 | 4 | batch length | bytes after this field: the whole batch is this + 12 |
//! | 12 | 4 | leader epoch | −1 from producers; stamped at apply |
//! | 16 | 1 | magic | 2 |
//! | 17 | 4 | CRC-32C | over everything from byte 21 to the end |
//! | 21 | 2 | attributes | bits 0–2 compression, bit 3 timestamp type (1 = append time), bit 4 transactional, bit 5 control |
//! | 23 | 4 | last offset delta | of the last record; record count − 1 unless the log was compacted |
//! | 27 | 8 | base timestamp | of the first record, ms since the Unix epoch |
//! | 35 | 8 | max timestamp | largest in the batch |
//! | 43 | 8 | producer id | −1 = not idempotent |
//! | 51 | 2 | producer epoch | −1 = not idempotent |
//! | 53 | 4 | base sequence | of the first record; −1 = not idempotent |
//! | 57 | 4 | record count | at least 1 from producers |
//! | 61 | … | records | compressed as one block if the attributes say so |
//!
//! The layout of one record in the (decompressed) record section:
//!
//! | Field | Type | Note |
//! |---|---|---|
//! | length | varint | bytes after this field |
//! | attributes | i8 | unused, 0 |
//! | timestamp delta | varlong | to the base timestamp |
//! | offset delta | varint | position in the batch |
//! | key length, key | varint, bytes | −1 = null |
//! | value length, value | varint, bytes | −1 = null |
//! | header count | varint | then per header: key length, key (UTF-8), value length (−1 = null), value |

mod batch_header;
mod builder;
mod client_batch_checks;
mod compression_codecs;
mod compression_type;
mod crc_combine;
mod decode;
mod decompression_buffer;
mod error;
mod filter_records;
mod lz4_frame;
mod marker;
mod null;
mod portable_encoding;
mod recompress;
mod record_iter;
mod reuse_pool;
mod stray_producer_fields;
mod validate_without_decompress;
mod varint;
mod zstd_contexts;
mod zstd_window;

pub use batch_header::{
    BatchHeader, BatchIter, ProducerStamp, is_outside_transactions, records_in, seal, set_append_time,
    set_producer, set_transaction, settled, split_batches, stamp,
};
pub use builder::RecordBatchBuilder;
pub use client_batch_checks::{
    admit_and_inspect, admit_and_visit, admit_batch, admit_batch_within, admit_split,
};
pub use compression_codecs::{inflate_limit, pooled_codec_bytes};
pub use compression_type::Compression;
pub use crc_combine::{append_checksum, append_records_checksum};
pub use decode::{OwnedRecord, decode_batch, decode_records};
pub use error::RecordError;
pub use filter_records::{
    DecompressedBatch, RecordKeyView, decompress_batch, dense, filler, filler_for_skipped, keys,
    recompress_batch, retain_records,
};
pub use marker::{CommitStamp, Marker, commit_marker, marker, read_marker};
pub use null::{is_null, null};
pub use portable_encoding::with_portable_framing;
pub use record_iter::RecordView;
pub use stray_producer_fields::clear_stray_producer_fields;
pub use validate_without_decompress::validate_batch;
pub use zstd_window::widen_zstd_window;
#[expect(deprecated, reason = "existing applications import these names")]
pub use {
    filter_records::{KeyOf, passed_over, thinned},
    stray_producer_fields::without_leftovers,
};

/// Length in bytes of the batch header, which precedes the records.
pub const BATCH_HEADER_LEN: usize = 61;

/// The only supported batch format version. Versions 0 and 1 are Kafka's legacy message sets (before 2017).
pub const MAGIC: i8 = 2;

/// Minimum encoded size of a record: one byte each for the length, the attributes, two deltas, two null
/// lengths and the header count.
pub(crate) const RECORD_LEN_MIN: usize = 7;

#[cfg(test)]
mod tests;
