//! Record batches in the layout of Kafka's message format v2: how records travel and rest.
//!
//! A batch is encoded once, by the SDK or at the edge, checked once at the edge ([`admit_batch`]) and never encoded
//! again. Only the base offset and the leader epoch are written later ([`stamp`]); both lie outside the checksum.
//!
//! Producers number their records without gaps. A compacted log has gaps inside of batches, and [fillers](filler) between them.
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
//! One record, inside the (inflated) record section:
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

mod admit;
mod builder;
mod checksum;
mod codec;
mod compression;
mod decode;
mod error;
mod header;
mod leftovers;
mod marker;
mod null;
mod thin;
mod validate;
mod varint;
mod walk;

pub use admit::{admit_batch, admit_batch_within, admit_split};
pub use builder::RecordBatchBuilder;
pub use checksum::append_checksum;
pub use codec::inflate_limit;
pub use compression::Compression;
pub use decode::{OwnedRecord, decode_batch, decode_records};
pub use error::RecordError;
pub use header::{
    BatchHeader, BatchIter, ProducerStamp, is_outside_transactions, records_in, seal, set_append_time,
    set_producer, set_transaction, settled, split_batches, stamp,
};
pub use leftovers::without_leftovers;
pub use marker::{CommitStamp, Marker, commit_marker, marker, read_marker};
pub use null::{is_null, null};
pub use thin::{KeyOf, dense, filler, keys, passed_over, thinned};
pub use validate::validate_batch;

/// Length of everything before the records.
pub const BATCH_HEADER_LEN: usize = 61;

/// The only batch format there is here; 0 and 1 are Kafka's message sets of before 2017.
pub const MAGIC: i8 = 2;

/// Shortest record there can be: length, attributes, two deltas, two lengths of −1, header count, one byte each.
pub(crate) const RECORD_LEN_MIN: usize = 7;

#[cfg(test)]
mod tests;
