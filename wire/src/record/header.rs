//! The fixed part of a batch: parse, check, stamp, split. Nothing here inflates or copies.

use bytes::Bytes;

use super::compression::Compression;
use super::error::RecordError;
use super::{BATCH_HEADER_LEN, MAGIC};
use crate::ids::{LeaderEpoch, Offset, ProducerId};

/// Bytes before the part that the batch length counts.
pub(super) const LENGTH_PREFIX: usize = 12;
/// Where the checksum stands.
pub(super) const CRC_AT: usize = 17;
/// Where the checksummed part begins.
pub(super) const CRC_START: usize = 21;
/// Where the largest timestamp stands.
pub(super) const MAX_TIMESTAMP_AT: usize = 35;
/// Where the producer's id stands; its epoch and the first sequence follow.
pub(super) const PRODUCER_AT: usize = 43;
/// Where the record count stands.
pub(super) const COUNT_AT: usize = 57;
const _: () = assert!(CRC_START == CRC_AT + 4, "the checksummed data must start directly after the checksum");
pub(super) const ATTRIBUTE_COMPRESSION: i16 = 0b111;
const ATTRIBUTE_APPEND_TIME: i16 = 1 << 3;
pub(super) const ATTRIBUTE_TRANSACTIONAL: i16 = 1 << 4;
pub(super) const ATTRIBUTE_CONTROL: i16 = 1 << 5;
pub(super) const ATTRIBUTES_KNOWN: i16 =
    ATTRIBUTE_COMPRESSION | ATTRIBUTE_APPEND_TIME | ATTRIBUTE_TRANSACTIONAL | ATTRIBUTE_CONTROL;

/// The fixed part of a batch, field by field as in the layout of [`crate::record`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchHeader {
    /// Offset of the first record.
    pub base_offset: u64,
    /// Bytes after this field; not negative.
    pub batch_length: i32,
    /// Epoch under which it was appended; −1 before that.
    pub leader_epoch: i32,
    /// Always [`MAGIC`].
    pub magic: i8,
    /// CRC-32C over all that follows it.
    pub crc: u32,
    /// Compression and flags.
    pub attributes: i16,
    /// Of the last record. Covers more than the records if the log was compacted.
    pub last_offset_delta: i32,
    /// Timestamp of the first record, ms.
    pub base_timestamp: i64,
    /// Largest timestamp, ms.
    pub max_timestamp: i64,
    /// −1 = not idempotent.
    pub producer_id: i64,
    /// −1 = not idempotent.
    pub producer_epoch: i16,
    /// Of the first record; −1 = not idempotent.
    pub base_sequence: i32,
    /// 0 only in a [`filler`](fn@super::filler).
    pub record_count: i32,
}

/// Who wrote a batch and where it stands in that producer's sequence for the partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProducerStamp {
    /// Given by the metadata group.
    pub id: ProducerId,
    /// Raised to fence an older incarnation of the same producer.
    pub epoch: u16,
    /// Sequence of the first record, at most 2³¹ − 1.
    pub first_sequence: u32,
    /// Sequence of the last record; after 2³¹ − 1 comes 0.
    pub last_sequence: u32,
}

/// Brokers write a batch that has an idempotency key as the only batch of a producer whose id is derived from the key. The epoch of
/// such a producer is not a version: it is 0, or one of the values below.
#[doc(hidden)]
impl ProducerStamp {
    /// Ids from here on belong to idempotency keys. The ids of real producers count up from 1 and never get this far.
    pub const FIRST_KEY_ID: u64 = 1 << 62;
    /// The broker wrote the batch for itself: a routed record, a delayed record or a dead letter.
    pub const INTERNAL_KEY_EPOCH: u16 = 1;
    /// The first sequence number is a checksum of the records.
    pub const CHECKSUM_KEY_EPOCH: u16 = 2;
}

impl BatchHeader {
    /// Reads the header at the front of `bytes`, which may go on beyond the batch or end before it.
    ///
    /// Checks what the header alone can show (magic, that length and counts are possible and agree), neither the
    /// checksum nor the records.
    ///
    /// # Errors
    /// [`RecordError::Truncated`] if fewer than [`BATCH_HEADER_LEN`] bytes are there, otherwise what is wrong.
    pub fn parse(bytes: &[u8]) -> Result<Self, RecordError> {
        let fixed: &[u8; BATCH_HEADER_LEN] = bytes
            .first_chunk()
            .ok_or(RecordError::Truncated { needed: BATCH_HEADER_LEN, have: bytes.len() })?;
        let header = Self {
            base_offset: u64::from_be_bytes(field(fixed, 0)),
            batch_length: i32::from_be_bytes(field(fixed, 8)),
            leader_epoch: i32::from_be_bytes(field(fixed, 12)),
            magic: i8::from_be_bytes(field(fixed, 16)),
            crc: u32::from_be_bytes(field(fixed, CRC_AT)),
            attributes: i16::from_be_bytes(field(fixed, CRC_START)),
            last_offset_delta: i32::from_be_bytes(field(fixed, 23)),
            base_timestamp: i64::from_be_bytes(field(fixed, 27)),
            max_timestamp: i64::from_be_bytes(field(fixed, MAX_TIMESTAMP_AT)),
            producer_id: i64::from_be_bytes(field(fixed, PRODUCER_AT)),
            producer_epoch: i16::from_be_bytes(field(fixed, 51)),
            base_sequence: i32::from_be_bytes(field(fixed, 53)),
            record_count: i32::from_be_bytes(field(fixed, COUNT_AT)),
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
        // Offsets are signed in the format, and the one after the last must be expressible too.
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

    /// True if records are missing between its first offset and its last one.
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

    /// True if every record has the time of its append ([`Self::max_timestamp`]) instead of its own.
    #[must_use]
    pub fn has_append_time(&self) -> bool {
        self.attributes & ATTRIBUTE_APPEND_TIME != 0
    }

    /// True if it belongs to a transaction of its producer.
    #[must_use]
    pub fn is_transactional(&self) -> bool {
        self.attributes & ATTRIBUTE_TRANSACTIONAL != 0
    }

    /// True for a [`marker`](super::marker()), which a broker wrote.
    #[must_use]
    pub fn is_control(&self) -> bool {
        self.attributes & ATTRIBUTE_CONTROL != 0
    }

    /// The idempotent producer that wrote it, if one did.
    #[must_use]
    pub fn producer(&self) -> Option<ProducerStamp> {
        let id = u64::try_from(self.producer_id).ok()?;
        let epoch = u16::try_from(self.producer_epoch).ok()?;
        let first_sequence = u32::try_from(self.base_sequence).ok()?;
        let last = u64::from(first_sequence) + u64::from(self.last_offset_delta.cast_unsigned());
        // Sequences have 31 bits: after i32::MAX comes 0 (KIP-98).
        let last_sequence = u32::try_from(last & u64::from(i32::MAX.cast_unsigned())).ok()?;
        Some(ProducerStamp { id: ProducerId(id), epoch, first_sequence, last_sequence })
    }
}

fn field<const N: usize>(fixed: &[u8; BATCH_HEADER_LEN], at: usize) -> [u8; N] {
    let mut out = [0; N];
    out.copy_from_slice(&fixed[at..at + N]);
    out
}

/// How many records a batch says that it has, for one whose header was checked before; 0 if it is no batch.
#[must_use]
pub fn records_in(batch: &[u8]) -> u32 {
    batch.first_chunk().map_or(0, |fixed| u32::from_be_bytes(field(fixed, COUNT_AT)))
}

/// True if a batch whose header was checked before is neither part of a transaction nor a marker.
#[must_use]
pub fn is_outside_transactions(batch: &[u8]) -> bool {
    let attributes = batch.first_chunk().map(|fixed| i16::from_be_bytes(field(fixed, CRC_START)));
    attributes.is_some_and(|attributes| attributes & (ATTRIBUTE_TRANSACTIONAL | ATTRIBUTE_CONTROL) == 0)
}

/// Writes where a batch stands in its partition. Both fields lie outside the checksum, which stays valid.
///
/// # Panics
/// If `batch` is shorter than a header: the caller stamps only what [`validate_batch`](super::validate_batch) passed.
pub fn stamp(batch: &mut [u8], base_offset: Offset, epoch: LeaderEpoch) {
    assert!(batch.len() >= BATCH_HEADER_LEN, "the batch must have a complete header");
    assert!(base_offset.0 <= i64::MAX.cast_unsigned(), "the base offset must fit in 63 bits");
    assert!(epoch.0 <= i32::MAX.cast_unsigned(), "the leader epoch must fit in 31 bits");
    batch[0..8].copy_from_slice(&base_offset.0.to_be_bytes());
    batch[12..16].copy_from_slice(&epoch.0.to_be_bytes());
}

/// Gives every record of a batch the time of its append, and seals the batch.
///
/// # Panics
/// If `batch` is shorter than a header.
pub fn set_append_time(batch: &mut [u8], time_ms: i64) {
    assert!(batch.len() >= BATCH_HEADER_LEN, "the batch must have a complete header");
    // The attributes are the first that the checksum covers.
    batch[CRC_START + 1] |= ATTRIBUTE_APPEND_TIME.to_be_bytes()[1];
    batch[MAX_TIMESTAMP_AT..MAX_TIMESTAMP_AT + 8].copy_from_slice(&time_ms.to_be_bytes());
    seal(batch);
}

/// Writes into a batch which idempotent producer it is from, and its new checksum. `first_sequence` has 31 bits.
///
/// # Panics
/// If `batch` is shorter than a header.
pub fn set_producer(batch: &mut [u8], id: ProducerId, epoch: u16, first_sequence: u32) {
    assert!(batch.len() >= BATCH_HEADER_LEN, "the batch must have a complete header");
    batch[PRODUCER_AT..PRODUCER_AT + 8].copy_from_slice(&id.0.to_be_bytes());
    batch[PRODUCER_AT + 8..PRODUCER_AT + 10].copy_from_slice(&epoch.to_be_bytes());
    batch[PRODUCER_AT + 10..PRODUCER_AT + 14].copy_from_slice(&first_sequence.to_be_bytes());
    seal(batch);
}

/// As [`set_producer`], for a batch of a transaction.
///
/// # Panics
/// If `batch` is shorter than a header.
pub fn set_transaction(batch: &mut [u8], id: ProducerId, epoch: u16, first_sequence: u32) {
    assert!(batch.len() >= BATCH_HEADER_LEN, "the batch must have a complete header");
    batch[CRC_START + 1] |= ATTRIBUTE_TRANSACTIONAL.to_be_bytes()[1];
    set_producer(batch, id, epoch, first_sequence);
}

/// A committed batch of a transaction as one that was in none, for readers who need not know.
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
    batch[CRC_AT..CRC_START].copy_from_slice(&crc.to_be_bytes());
}

/// Cuts concatenated batches into single ones, without a copy. Checks headers and lengths, not checksums
/// ([`validate_batch`](super::validate_batch) does). After the first error the iterator ends.
#[must_use]
pub fn split_batches(bytes: Bytes) -> BatchIter {
    BatchIter { rest: bytes }
}

/// Made by [`split_batches`].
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
        let cut = BatchHeader::parse(&self.rest).and_then(|header| {
            let needed = header.total_len();
            if needed > self.rest.len() {
                return Err(RecordError::Truncated { needed, have: self.rest.len() });
            }
            Ok((header, self.rest.split_to(needed)))
        });
        if cut.is_err() {
            self.rest.clear();
        }
        Some(cut)
    }
}
