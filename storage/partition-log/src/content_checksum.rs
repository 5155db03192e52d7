//! The checksum that distinguishes a producer's retry from a different batch with the same sequence numbers (I16).
//!
//! It covers the uncompressed records and their create times. It does not cover the compression or the log append
//! time, which can differ between attempts. Checksums are stored, so their definition must never change.

use std::num::NonZeroU32;
use std::ops::Range;

use bytes::{Bytes, BytesMut};
use wire::record::{BatchHeader, Compression, DecompressedBatch, ProducerStamp, append_records_checksum};

/// Set in every checksum and in no sequence number, so that one field can hold either.
const CHECKSUM_BIT: u32 = 1 << 31;
/// The position of the leader epoch in a batch. The batch's CRC does not cover it, and the append overwrites it.
const LEADER_EPOCH_FIELD: Range<usize> = 12..16;
/// The leader epoch that marks a batch whose checksum excludes the timestamps.
const EXCLUDE_TIMESTAMPS: i32 = -2;
/// The leader epoch that marks a batch whose checksum excludes the timestamps and the headers.
const EXCLUDE_HEADERS: i32 = -3;
/// Like [`EXCLUDE_TIMESTAMPS`], for a batch that may follow a gap in its producer's sequence numbers.
const ALLOW_GAP: i32 = -4;

/// A 31-bit checksum of the records in an idempotent producer's batch. The highest bit is clear if the batch
/// [tolerates conflicts](Self::tolerates_conflicts).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ContentChecksum(NonZeroU32);

impl ContentChecksum {
    /// Computes the checksum of a validated batch. Returns `None` if the batch has no producer, or if it was
    /// written under an idempotency key, whose sequence number is already a checksum.
    #[must_use]
    pub fn from_batch(batch: &Bytes) -> Option<Self> {
        BatchHeader::parse(batch).ok()?.producer()?;
        Self::from_records(batch, DecompressedBatch::new(batch).ok()?.records())
    }

    /// Like [`ContentChecksum::from_batch`], for a caller that already has the batch's uncompressed `records`.
    #[must_use]
    pub fn from_records(batch: &[u8], records: &[u8]) -> Option<Self> {
        let header = BatchHeader::parse(batch).ok()?;
        let stamp = header.producer().filter(|stamp| stamp.id.0 < ProducerStamp::FIRST_KEY_ID)?;
        let crc = crc32c::crc32c(&stamp.first_sequence.to_le_bytes());
        if let EXCLUDE_TIMESTAMPS | EXCLUDE_HEADERS | ALLOW_GAP = header.leader_epoch {
            let crc = append_without_timestamps(crc, records, header.leader_epoch != EXCLUDE_HEADERS)?;
            return Self::from_entry_bits(crc & !CHECKSUM_BIT).or(Self::from_bits(CHECKSUM_BIT));
        }
        let crc = crc32c::crc32c_append(crc, &header.base_timestamp.to_le_bytes());
        let crc = match header.compression().ok()? {
            Compression::None => append_records_checksum(crc, batch.first_chunk()?, records),
            _ => crc32c::crc32c_append(crc, records),
        };
        Self::from_bits(crc | CHECKSUM_BIT)
    }

    /// True if the batch is stored even if it reuses sequence numbers. That holds for the producers that assign new
    /// timestamps to a retry, because several of them never recover from a rejection.
    #[must_use]
    pub fn tolerates_conflicts(self) -> bool {
        self.0.get() & CHECKSUM_BIT == 0
    }

    /// Returns the same checksum for a batch that is rejected if it reuses sequence numbers.
    #[must_use]
    pub fn rejecting_conflicts(self) -> Self {
        Self(self.0 | CHECKSUM_BIT)
    }

    /// Marks concatenated batches so that their checksums exclude the timestamps. This is for producers that
    /// assign new timestamps when they retry.
    #[must_use]
    pub fn exclude_timestamps(batches: Bytes) -> Bytes {
        Self::mark(batches, EXCLUDE_TIMESTAMPS)
    }

    /// Like [`ContentChecksum::exclude_timestamps`], for producers that can also change the headers.
    #[must_use]
    pub fn exclude_timestamps_and_headers(batches: Bytes) -> Bytes {
        Self::mark(batches, EXCLUDE_HEADERS)
    }

    /// True if [`ContentChecksum::exclude_timestamps`] has marked the batch.
    #[must_use]
    pub fn excludes_only_timestamps(header: &BatchHeader) -> bool {
        header.leader_epoch == EXCLUDE_TIMESTAMPS
    }

    /// Like [`ContentChecksum::exclude_timestamps`], for batches that are stored even if they are out of order.
    #[must_use]
    pub fn allow_gap(batches: Bytes) -> Bytes {
        Self::mark(batches, ALLOW_GAP)
    }

    /// True if [`ContentChecksum::allow_gap`] has marked the batch.
    #[must_use]
    pub fn allows_gap(header: &BatchHeader) -> bool {
        header.leader_epoch == ALLOW_GAP
    }

    fn mark(batches: Bytes, leader_epoch: i32) -> Bytes {
        if !BatchHeader::parse(&batches).is_ok_and(|header| header.producer().is_some()) {
            return batches;
        }
        let (mut marked, mut position) = (BytesMut::from(batches), 0);
        while let Some(batch) = marked.get_mut(position..)
            && let Ok(header) = BatchHeader::parse(batch)
        {
            batch[LEADER_EPOCH_FIELD].copy_from_slice(&leader_epoch.to_be_bytes());
            position += header.total_len();
        }
        marked.freeze()
    }

    /// Decodes a stored checksum. Returns `None` for any valid sequence number, including 0.
    #[must_use]
    pub fn from_bits(bits: u32) -> Option<Self> {
        NonZeroU32::new(bits).filter(|_| bits & CHECKSUM_BIT != 0).map(Self)
    }

    /// Returns the stored form.
    #[must_use]
    pub fn to_bits(self) -> u32 {
        self.0.get() | CHECKSUM_BIT
    }

    /// Decodes the form in a Raft entry, in which 0 means no checksum.
    #[must_use]
    pub fn from_entry_bits(bits: u32) -> Option<Self> {
        NonZeroU32::new(bits).map(Self)
    }

    /// Returns the form in a Raft entry, which also says whether the batch tolerates conflicts.
    #[must_use]
    pub fn to_entry_bits(self) -> u32 {
        self.0.get()
    }
}

/// Extends `crc` with the fields of each record that follow its length, attributes and timestamp delta.
fn append_without_timestamps(mut crc: u32, mut records: &[u8], with_headers: bool) -> Option<u32> {
    while !records.is_empty() {
        let (record, rest) = split_field(records)?;
        let (_, fields) = split_varint(record.get(1..)?)?;
        records = rest;
        if with_headers {
            crc = crc32c::crc32c_append(crc, fields);
            continue;
        }
        let (_, after_offset) = split_varint(fields)?;
        let (_, after_key) = split_field(after_offset)?;
        let (_, headers) = split_field(after_key)?;
        // With a header count of 0, a record without headers has the same checksum in both cases.
        crc =
            crc32c::crc32c_append(crc32c::crc32c_append(crc, &fields[..fields.len() - headers.len()]), &[0]);
    }
    Some(crc)
}

/// Splits off a field that starts with its length. A null field is empty.
fn split_field(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = split_varint(bytes)?;
    let zigzag = length.iter().rev().fold(0, |value, byte| (value << 7) | usize::from(byte & 0x7f));
    rest.split_at_checked(zigzag / 2)
}

fn split_varint(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    bytes.split_at_checked(bytes.iter().position(|byte| *byte < 0x80)? + 1)
}

#[cfg(test)]
mod tests {
    use wire::ids::ProducerId;
    use wire::record::{RecordBatchBuilder, set_append_time};

    use super::*;

    fn batch(compression: Compression, timestamps: [i64; 2], last_value: u8) -> Bytes {
        let mut builder = RecordBatchBuilder::new(compression).producer(ProducerId(7), 0, 3);
        builder.push(timestamps[0], Some(b"k"), Some(&[0; 300]), &[]);
        builder.push(timestamps[1], None, Some(&[last_value]), &[]);
        builder.build().unwrap()
    }

    fn checksum(batch: &Bytes) -> u32 {
        ContentChecksum::from_batch(batch).unwrap().to_bits()
    }

    #[test]
    fn checksum_ignores_compression_and_log_append_time() {
        for compression in (0..5).map(|id| Compression::from_id(id).unwrap()) {
            let original = batch(compression, [5, 6], 1);
            let mut stamped = original.to_vec();
            set_append_time(&mut stamped, 99);
            assert_eq!([checksum(&original), checksum(&stamped.into())], [0xcbe5_d482; 2], "{compression:?}");
        }
    }

    #[test]
    fn checksum_derived_from_the_batch_crc_equals_the_checksum_of_the_records() {
        let [derived, computed] = [Compression::None, Compression::Lz4].map(|compression| {
            let mut builder = RecordBatchBuilder::new(compression).producer(ProducerId(7), 0, 3);
            builder.push(5, None, Some(&b"value".repeat(9000)), &[]);
            checksum(&builder.build().unwrap())
        });
        assert_eq!(derived, computed);
    }

    #[test]
    fn checksum_covers_timestamps_unless_they_are_excluded() {
        let [original, shifted, spread, other] = [([5, 6], 1), ([6, 7], 1), ([5, 900], 1), ([5, 6], 2)]
            .map(|(timestamps, value)| batch(Compression::None, timestamps, value));
        assert!([&shifted, &spread, &other].iter().all(|batch| checksum(batch) != checksum(&original)));
        let untimed = |batch| checksum(&ContentChecksum::exclude_timestamps(batch));
        assert_eq!([original, shifted, spread].map(untimed), [0x9fba_d017; 3]);
        assert_eq!(
            checksum(&ContentChecksum::exclude_timestamps_and_headers(other.clone())),
            untimed(other.clone())
        );
        let after_gap = ContentChecksum::allow_gap(other.clone());
        assert_eq!(after_gap[LEADER_EPOCH_FIELD], [0xff, 0xff, 0xff, 0xfc]);
        assert_eq!(checksum(&after_gap), untimed(other.clone()));
        assert_ne!(untimed(other), 0x9fba_d017);
    }
}
