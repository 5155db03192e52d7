//! The checksum that distinguishes a producer's retry from a different batch with the same sequence numbers (I16).
//!
//! It covers the uncompressed records and their create times. It does not cover the compression or the log append
//! time, which can differ between attempts. Checksums are stored, so their definition must never change.

use std::num::NonZeroU32;
use std::ops::Range;

use bytes::{Bytes, BytesMut};
use wire::limits::INFLATED_BYTES_MAX;
use wire::record::{BATCH_HEADER_LEN, BatchHeader, Compression, ProducerStamp, decompress_batch};

/// Set in every checksum and in no sequence number, so that one field can hold either.
const CHECKSUM_BIT: u32 = 1 << 31;
/// The position of the leader epoch in a batch. The batch's CRC does not cover it, and the append overwrites it.
const LEADER_EPOCH_FIELD: Range<usize> = 12..16;
/// The leader epoch that marks a batch whose checksum excludes the timestamps.
const EXCLUDE_TIMESTAMPS: i32 = -2;

/// A 31-bit checksum of the records in an idempotent producer's batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ContentChecksum(NonZeroU32);

impl ContentChecksum {
    /// Computes the checksum of a validated batch. Returns `None` if the batch has no producer, or if it was
    /// written under an idempotency key, whose sequence number is already a checksum.
    #[must_use]
    pub fn from_batch(batch: &Bytes) -> Option<Self> {
        let header = BatchHeader::parse(batch).ok()?;
        let stamp = header.producer().filter(|stamp| stamp.id.0 < ProducerStamp::FIRST_KEY_ID)?;
        let uncompressed = match header.compression().ok()? {
            Compression::None => batch.clone(),
            _ => decompress_batch(batch, INFLATED_BYTES_MAX).ok()?,
        };
        let records = uncompressed.get(BATCH_HEADER_LEN..)?;
        let crc = crc32c::crc32c(&stamp.first_sequence.to_le_bytes());
        let crc = if header.leader_epoch == EXCLUDE_TIMESTAMPS {
            append_without_timestamps(crc, records)?
        } else {
            crc32c::crc32c_append(crc32c::crc32c_append(crc, &header.base_timestamp.to_le_bytes()), records)
        };
        Self::from_bits(crc | CHECKSUM_BIT)
    }

    /// Marks concatenated batches so that their checksums exclude the timestamps. This is for producers that
    /// assign new timestamps when they retry.
    #[must_use]
    pub fn exclude_timestamps(batches: Bytes) -> Bytes {
        if !BatchHeader::parse(&batches).is_ok_and(|header| header.producer().is_some()) {
            return batches;
        }
        let (mut marked, mut position) = (BytesMut::from(batches), 0);
        while let Some(batch) = marked.get_mut(position..)
            && let Ok(header) = BatchHeader::parse(batch)
        {
            batch[LEADER_EPOCH_FIELD].copy_from_slice(&EXCLUDE_TIMESTAMPS.to_be_bytes());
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
        self.0.get()
    }
}

/// Extends `crc` with the fields of each record that follow its length, attributes and timestamp delta.
fn append_without_timestamps(mut crc: u32, mut records: &[u8]) -> Option<u32> {
    while !records.is_empty() {
        let (length, rest) = split_varint(records)?;
        let zigzag = length.iter().rev().fold(0, |value, byte| (value << 7) | usize::from(byte & 0x7f));
        let (record, rest) = rest.split_at_checked(zigzag / 2)?;
        let (_, fields) = split_varint(record.get(1..)?)?;
        (crc, records) = (crc32c::crc32c_append(crc, fields), rest);
    }
    Some(crc)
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
    fn checksum_covers_timestamps_unless_they_are_excluded() {
        let [original, shifted, spread, other] = [([5, 6], 1), ([6, 7], 1), ([5, 900], 1), ([5, 6], 2)]
            .map(|(timestamps, value)| batch(Compression::None, timestamps, value));
        assert!([&shifted, &spread, &other].iter().all(|batch| checksum(batch) != checksum(&original)));
        let untimed = |batch| checksum(&ContentChecksum::exclude_timestamps(batch));
        assert_eq!([original, shifted, spread].map(untimed), [0x9fba_d017; 3]);
        assert_ne!(untimed(other), 0x9fba_d017);
    }
}
