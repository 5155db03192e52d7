//! Parses, validates and updates the fixed-size header of a record batch, and splits concatenated batches.
//! Records are never decompressed here.

use bytes::Bytes;

use super::compression_type::Compression;
use super::error::RecordError;
use super::{BATCH_HEADER_LEN, MAGIC};
use crate::ids::{LeaderEpoch, Offset, ProducerId};

/// The number of leading bytes (base offset and batch length) that the batch length does not include.
pub(super) const LENGTH_PREFIX: usize = 12;
/// The byte position of the checksum.
pub(super) const CRC_POS: usize = 17;
/// The byte position at which the checksummed data starts.
pub(super) const CRC_START: usize = 21;
/// The byte position of the max timestamp.
pub(super) const MAX_TIMESTAMP_POS: usize = 35;
/// The byte position of the producer ID, which is followed by the producer epoch and the base sequence.
pub(super) const PRODUCER_ID_POS: usize = 43;
/// The byte position of the record count.
pub(super) const RECORD_COUNT_POS: usize = 57;
const _: () =
    assert!(CRC_START == CRC_POS + 4, "the checksummed data must start directly after the checksum");
pub(super) const ATTRIBUTE_COMPRESSION: i16 = 0b111;
const ATTRIBUTE_APPEND_TIME: i16 = 1 << 3;
pub(super) const ATTRIBUTE_TRANSACTIONAL: i16 = 1 << 4;
pub(super) const ATTRIBUTE_CONTROL: i16 = 1 << 5;
pub(super) const ATTRIBUTES_KNOWN: i16 =
    ATTRIBUTE_COMPRESSION | ATTRIBUTE_APPEND_TIME | ATTRIBUTE_TRANSACTIONAL | ATTRIBUTE_CONTROL;

/// The fixed-size header of a record batch. See [`crate::record`] for the layout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchHeader {
    /// Offset of the first record.
    pub base_offset: u64,
    /// The number of bytes after this field; never negative.
    pub batch_length: i32,
    /// The leader epoch in which the batch was appended; −1 before it is appended.
    pub leader_epoch: i32,
    /// Always [`MAGIC`].
    pub magic: i8,
    /// The CRC-32C of all bytes after this field.
    pub crc: u32,
    /// Compression and flags.
    pub attributes: i16,
    /// The offset delta of the last record. In a compacted log, the offset range can be larger than the
    /// record count.
    pub last_offset_delta: i32,
    /// The timestamp of the first record, in milliseconds.
    pub base_timestamp: i64,
    /// The largest record timestamp, in milliseconds.
    pub max_timestamp: i64,
    /// The producer ID; −1 if the producer is not idempotent.
    pub producer_id: i64,
    /// The producer epoch; −1 if the producer is not idempotent.
    pub producer_epoch: i16,
    /// The sequence number of the first record; −1 if the producer is not idempotent.
    pub base_sequence: i32,
    /// The number of records; 0 only in a [`filler`](fn@super::filler) batch.
    pub record_count: i32,
}

/// The idempotent producer of a batch, and the batch's sequence numbers in the partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProducerStamp {
    /// The producer ID, assigned by the metadata group.
    pub id: ProducerId,
    /// The producer epoch, which is incremented to fence older instances of the same producer.
    pub epoch: u16,
    /// Sequence of the first record, at most 2³¹ − 1.
    pub first_sequence: u32,
    /// The sequence number of the last record. Sequence numbers wrap to 0 after 2³¹ − 1.
    pub last_sequence: u32,
}

/// Brokers write a batch that has an idempotency key as the only batch of a producer whose id is derived from the key. The epoch of
/// such a producer is not a version: it is 0, or one of the values below.
#[doc(hidden)]
impl ProducerStamp {
    /// Producer IDs from this value up are derived from idempotency keys. IDs of real producers count up from
    /// 1 and never reach it.
    pub const FIRST_KEY_ID: u64 = 1 << 62;
    /// The broker wrote the batch for itself: a routed record, a delayed record or a dead letter.
    pub const INTERNAL_KEY_EPOCH: u16 = 1;
    /// The first sequence number is a checksum of the records.
    pub const CHECKSUM_KEY_EPOCH: u16 = 2;
}

impl BatchHeader {
    /// Parses the header at the start of `bytes`, which may be longer or shorter than the batch.
    ///
    /// Validates only the header: the magic byte, and that the length and counts are plausible and
    /// consistent. The checksum and the records are not checked.
    ///
    /// # Errors
    /// [`RecordError::Truncated`] if there are fewer than [`BATCH_HEADER_LEN`] bytes, or the error for an
    /// invalid field.
    pub fn parse(bytes: &[u8]) -> Result<Self, RecordError> {
        let header_bytes: &[u8; BATCH_HEADER_LEN] = bytes
            .first_chunk()
            .ok_or(RecordError::Truncated { needed: BATCH_HEADER_LEN, have: bytes.len() })?;
        let header = Self {
            base_offset: u64::from_be_bytes(read_field(header_bytes, 0)),
            batch_length: i32::from_be_bytes(read_field(header_bytes, 8)),
            leader_epoch: i32::from_be_bytes(read_field(header_bytes, 12)),
            magic: i8::from_be_bytes(read_field(header_bytes, 16)),
            crc: u32::from_be_bytes(read_field(header_bytes, CRC_POS)),
            attributes: i16::from_be_bytes(read_field(header_bytes, CRC_START)),
            last_offset_delta: i32::from_be_bytes(read_field(header_bytes, 23)),
            base_timestamp: i64::from_be_bytes(read_field(header_bytes, 27)),
            max_timestamp: i64::from_be_bytes(read_field(header_bytes, MAX_TIMESTAMP_POS)),
            producer_id: i64::from_be_bytes(read_field(header_bytes, PRODUCER_ID_POS)),
            producer_epoch: i16::from_be_bytes(read_field(header_bytes, 51)),
            base_sequence: i32::from_be_bytes(read_field(header_bytes, 53)),
            record_count: i32::from_be_bytes(read_field(header_bytes, RECORD_COUNT_POS)),
        };
        header.check()?;
        Ok(header)
    }

    fn check(&self) -> Result<(), RecordError> {
        if self.magic != MAGIC {
            return Err(RecordError::Magic(self.magic));
        }
        if usize::try_from(self.batch_length).is_ok_and(|n| n >= BATCH_HEADER_LEN - LENGTH_PREFIX) {
            self.check_counts()
        } else {
            Err(RecordError::Malformed("the batch length is shorter than the header"))
        }
    }

    fn check_counts(&self) -> Result<(), RecordError> {
        let declared = self.record_count;
        if !(0..=i64::from(self.last_offset_delta) + 1).contains(&declared.into())
            || self.last_offset_delta < 0
        {
            return Err(RecordError::Count {
                declared,
                reason: "but its last offset delta does not allow that count",
            });
        }
        // Offsets are signed in the format, and the offset after the last record must also be representable.
        if self.base_offset >= i64::MAX.cast_unsigned() - u64::from(self.last_offset_delta.cast_unsigned()) {
            return Err(RecordError::Malformed("the base offset is out of range"));
        }
        let idempotent = self.producer_id >= 0;
        if idempotent != (self.producer_epoch >= 0) || idempotent != (self.base_sequence >= 0) {
            return Err(RecordError::Malformed(
                "the producer ID, epoch and sequence must be either all set or all absent",
            ));
        }
        Ok(())
    }

    /// Bytes of the whole batch, header included.
    #[must_use]
    pub fn total_len(&self) -> usize {
        usize::try_from(self.batch_length).unwrap_or(0) + LENGTH_PREFIX
    }

    /// Offset of the last record.
    #[must_use]
    pub fn last_offset(&self) -> Offset {
        Offset(self.base_offset + u64::from(self.last_offset_delta.cast_unsigned()))
    }

    /// Offset after the last record.
    #[must_use]
    pub fn next_offset(&self) -> Offset {
        Offset(self.last_offset().0 + 1)
    }

    /// Returns true if some offsets in the batch's range have no record.
    #[must_use]
    pub fn has_gaps(&self) -> bool {
        self.record_count <= self.last_offset_delta
    }

    /// How the records are compressed.
    ///
    /// # Errors
    /// [`RecordError::UnknownCompression`]; never for a batch that [`validate_batch`](super::validate_batch) passed.
    pub fn compression(&self) -> Result<Compression, RecordError> {
        let id = (self.attributes & ATTRIBUTE_COMPRESSION).to_le_bytes()[0];
        Compression::from_id(id).ok_or(RecordError::UnknownCompression(id))
    }

    /// Returns true if the batch uses log append time: every record has the timestamp [`Self::max_timestamp`]
    /// instead of its own.
    #[must_use]
    pub fn has_append_time(&self) -> bool {
        self.attributes & ATTRIBUTE_APPEND_TIME != 0
    }

    /// Returns true if the batch is part of a transaction.
    #[must_use]
    pub fn is_transactional(&self) -> bool {
        self.attributes & ATTRIBUTE_TRANSACTIONAL != 0
    }

    /// Returns true for a control batch, which is a transaction [`marker`](super::marker()) written by a
    /// broker.
    #[must_use]
    pub fn is_control(&self) -> bool {
        self.attributes & ATTRIBUTE_CONTROL != 0
    }

    /// The idempotent producer of the batch, if it has one.
    #[must_use]
    pub fn producer(&self) -> Option<ProducerStamp> {
        let id = u64::try_from(self.producer_id).ok()?;
        let epoch = u16::try_from(self.producer_epoch).ok()?;
        let first_sequence = u32::try_from(self.base_sequence).ok()?;
        let last = u64::from(first_sequence) + u64::from(self.last_offset_delta.cast_unsigned());
        // Sequence numbers have 31 bits and wrap to 0 after `i32::MAX` (KIP-98).
        let last_sequence = u32::try_from(last & u64::from(i32::MAX.cast_unsigned())).ok()?;
        Some(ProducerStamp { id: ProducerId(id), epoch, first_sequence, last_sequence })
    }
}

fn read_field<const N: usize>(header_bytes: &[u8; BATCH_HEADER_LEN], position: usize) -> [u8; N] {
    let mut out = [0; N];
    out.copy_from_slice(&header_bytes[position..position + N]);
    out
}

/// Reads the record count from an already validated header. Returns 0 if `batch` is shorter than a header.
#[must_use]
pub fn records_in(batch: &[u8]) -> u32 {
    batch
        .first_chunk()
        .map_or(0, |header_bytes| u32::from_be_bytes(read_field(header_bytes, RECORD_COUNT_POS)))
}

/// Returns true if a batch with an already validated header is neither transactional nor a control batch.
#[must_use]
pub fn is_outside_transactions(batch: &[u8]) -> bool {
    let attributes =
        batch.first_chunk().map(|header_bytes| i16::from_be_bytes(read_field(header_bytes, CRC_START)));
    attributes.is_some_and(|attributes| attributes & (ATTRIBUTE_TRANSACTIONAL | ATTRIBUTE_CONTROL) == 0)
}

/// Writes the base offset and leader epoch into a batch. The checksum covers neither field, so it stays
/// valid.
///
/// # Panics
/// If `batch` is shorter than a header. Callers must pass only batches that passed
/// [`validate_batch`](super::validate_batch).
pub fn stamp(batch: &mut [u8], base_offset: Offset, epoch: LeaderEpoch) {
    assert!(batch.len() >= BATCH_HEADER_LEN, "the batch must have a complete header");
    assert!(base_offset.0 <= i64::MAX.cast_unsigned(), "the base offset must fit in 63 bits");
    assert!(epoch.0 <= i32::MAX.cast_unsigned(), "the leader epoch must fit in 31 bits");
    batch[0..8].copy_from_slice(&base_offset.0.to_be_bytes());
    batch[12..16].copy_from_slice(&epoch.0.to_be_bytes());
}

/// Switches a batch to log append time with the given timestamp, and updates its checksum.
///
/// # Panics
/// If `batch` is shorter than a header.
pub fn set_append_time(batch: &mut [u8], time_ms: i64) {
    assert!(batch.len() >= BATCH_HEADER_LEN, "the batch must have a complete header");
    // The attributes are the first field after the checksum.
    batch[CRC_START + 1] |= ATTRIBUTE_APPEND_TIME.to_be_bytes()[1];
    batch[MAX_TIMESTAMP_POS..MAX_TIMESTAMP_POS + 8].copy_from_slice(&time_ms.to_be_bytes());
    seal(batch);
}

/// Writes the producer ID, epoch and base sequence into a batch, and updates its checksum. `first_sequence`
/// must fit in 31 bits.
///
/// # Panics
/// If `batch` is shorter than a header.
pub fn set_producer(batch: &mut [u8], id: ProducerId, epoch: u16, first_sequence: u32) {
    assert!(batch.len() >= BATCH_HEADER_LEN, "the batch must have a complete header");
    batch[PRODUCER_ID_POS..PRODUCER_ID_POS + 8].copy_from_slice(&id.0.to_be_bytes());
    batch[PRODUCER_ID_POS + 8..PRODUCER_ID_POS + 10].copy_from_slice(&epoch.to_be_bytes());
    batch[PRODUCER_ID_POS + 10..PRODUCER_ID_POS + 14].copy_from_slice(&first_sequence.to_be_bytes());
    seal(batch);
}

/// Like [`set_producer`], but also marks the batch as transactional.
///
/// # Panics
/// If `batch` is shorter than a header.
pub fn set_transaction(batch: &mut [u8], id: ProducerId, epoch: u16, first_sequence: u32) {
    assert!(batch.len() >= BATCH_HEADER_LEN, "the batch must have a complete header");
    batch[CRC_START + 1] |= ATTRIBUTE_TRANSACTIONAL.to_be_bytes()[1];
    set_producer(batch, id, epoch, first_sequence);
}

/// Returns a copy of a committed batch with the transactional flag cleared, for consumers that do not handle
/// transactions.
#[must_use]
pub fn settled(batch: &[u8]) -> Bytes {
    let mut batch = batch.to_vec();
    if let Some(attributes) = batch.get_mut(CRC_START + 1) {
        *attributes &= !ATTRIBUTE_TRANSACTIONAL.to_be_bytes()[1];
        seal(&mut batch);
    }
    batch.into()
}

/// Writes the checksum of a finished batch into its header.
///
/// # Panics
/// If `batch` is shorter than a header.
pub fn seal(batch: &mut [u8]) {
    assert!(batch.len() >= BATCH_HEADER_LEN, "the batch must have a complete header");
    let crc = crc32c::crc32c(&batch[CRC_START..]);
    batch[CRC_POS..CRC_START].copy_from_slice(&crc.to_be_bytes());
}

/// Splits concatenated batches without copying. Validates headers and lengths but not checksums (use
/// [`validate_batch`](super::validate_batch) for that). The iterator ends after the first error.
#[must_use]
pub fn split_batches(bytes: Bytes) -> BatchIter {
    BatchIter { rest: bytes }
}

/// An iterator over concatenated batches, created by [`split_batches`].
#[derive(Debug, Clone)]
pub struct BatchIter {
    rest: Bytes,
}

impl Iterator for BatchIter {
    type Item = Result<(BatchHeader, Bytes), RecordError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let result = BatchHeader::parse(&self.rest).and_then(|header| {
            let needed = header.total_len();
            if needed > self.rest.len() {
                return Err(RecordError::Truncated { needed, have: self.rest.len() });
            }
            Ok((header, self.rest.split_to(needed)))
        });
        if result.is_err() {
            self.rest.clear();
        }
        Some(result)
    }
}
