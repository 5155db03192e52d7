//! `SegmentIndex`: the object that lists the chunks of a remote segment.

use bytes::{Buf as _, BufMut as _, Bytes};
use disk::framed_file;
use encryption::RootKeys;
use wire::ids::Offset;
use wire::record::{split_batches, validate_batch};

use crate::object_encoding::{ObjectError, decode_object, decrypt_object, has_checksum, require_sealed};

const MAGIC: [u8; 8] = *b"ALTRRIDX";
const VERSION: u16 = 1;
const ENTRY_BYTES: usize = 32;

/// The index entry of one chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChunkInfo {
    /// The base offset of the first batch, which can be below the base offset of the segment.
    pub base: Offset,
    /// The offset after the last batch.
    pub next: Offset,
    /// The largest timestamp of a record other than a transaction marker, or `i64::MIN` if there is none.
    pub max_timestamp: i64,
    /// The length of the plaintext, in bytes.
    pub len: u32,
    /// The CRC-32C of the plaintext.
    pub crc: u32,
}

impl ChunkInfo {
    /// Computes the entry of a chunk whose index is lost.
    ///
    /// # Errors
    /// Fails unless the plaintext consists of valid batches in offset order.
    pub fn from_batches(plaintext: &Bytes) -> Result<Self, ObjectError> {
        let invalid = ObjectError::Corrupt("it does not consist of valid batches");
        let (mut base, mut next, mut max_timestamp) = (None, Offset(0), i64::MIN);
        for batch in split_batches(plaintext.clone()) {
            let (header, batch) = batch.map_err(|_| invalid)?;
            if validate_batch(&batch).is_err() || header.base_offset < next.0 {
                return Err(invalid);
            }
            (base, next) = (base.or(Some(Offset(header.base_offset))), header.next_offset());
            if header.record_count > 0 && !header.is_control() {
                max_timestamp = max_timestamp.max(header.max_timestamp);
            }
        }
        let (base, len) = base.zip(u32::try_from(plaintext.len()).ok()).ok_or(invalid)?;
        Ok(Self { base, next, max_timestamp, len, crc: crc32c::crc32c(plaintext) })
    }

    /// Verifies the stored chunk, and returns its batches. `is_sealed` is [`SegmentIndex::is_sealed`].
    ///
    /// # Errors
    /// [`ObjectError`].
    pub fn decode(
        &self,
        name: &str,
        stored: Bytes,
        is_sealed: bool,
        keys: Option<&RootKeys>,
    ) -> Result<Bytes, ObjectError> {
        if is_sealed {
            require_sealed(&stored)?;
        }
        let batches = decode_object(name, stored, self.crc, keys)?;
        match split_batches(batches.clone()).last() {
            Some(Ok((header, _))) if header.next_offset() == self.next => Ok(batches),
            _ => Err(ObjectError::Corrupt("the batches do not match the index")),
        }
    }
}

/// The chunks of a remote segment. It is encoded as a framed file with the magic `ALTRRIDX` and one little-endian
/// entry per chunk:
///
/// | offset | size | field |
/// |---|---|---|
/// | 0 | 8 | base offset |
/// | 8 | 8 | next offset |
/// | 16 | 8 | largest timestamp |
/// | 24 | 4 | length |
/// | 28 | 4 | CRC-32C |
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SegmentIndex {
    /// The chunks in offset order. Offsets without records leave gaps, so a segment can have no chunks at all.
    pub chunks: Vec<ChunkInfo>,
    /// True if the index object is encrypted, so that every chunk must be. This is not part of the encoding.
    pub is_sealed: bool,
}

impl SegmentIndex {
    /// Verifies and parses a stored index. `crc` is the checksum that the partition committed, if it is known.
    ///
    /// # Errors
    /// [`ObjectError`].
    pub fn from_object(
        name: &str,
        stored: Bytes,
        crc: Option<u32>,
        keys: Option<&RootKeys>,
    ) -> Result<Self, ObjectError> {
        let is_sealed = require_sealed(&stored).is_ok();
        let plaintext = match crc {
            Some(crc) => decode_object(name, stored, crc, keys)?,
            None => decrypt_object(name, stored, keys)?,
        };
        Ok(Self { is_sealed, ..Self::decode(&plaintext)? })
    }

    /// Returns true if this is the index for which the partition committed `crc`.
    #[must_use]
    pub fn has_checksum(&self, crc: u32, keys: Option<&RootKeys>) -> bool {
        has_checksum(&self.encode(), crc, keys.filter(|_| self.is_sealed))
    }

    pub(crate) fn encoded_len(chunks: usize) -> usize {
        framed_file::FRAME_HEADER_LEN + chunks * ENTRY_BYTES
    }

    /// Returns the plaintext of the index object.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut payload = Vec::with_capacity(self.chunks.len() * ENTRY_BYTES);
        for chunk in &self.chunks {
            payload.put_u64_le(chunk.base.0);
            payload.put_u64_le(chunk.next.0);
            payload.put_i64_le(chunk.max_timestamp);
            payload.put_u32_le(chunk.len);
            payload.put_u32_le(chunk.crc);
        }
        framed_file::encode(MAGIC, VERSION, &payload)
    }

    /// Parses the plaintext of an index object.
    ///
    /// # Errors
    /// Fails if the index is corrupt or has a later version.
    pub fn decode(bytes: &[u8]) -> Result<Self, ObjectError> {
        let (version, mut payload) = framed_file::decode(bytes, MAGIC).map_err(ObjectError::Corrupt)?;
        if version != VERSION {
            return Err(ObjectError::UnsupportedVersion);
        }
        let mut index = Self { chunks: Vec::with_capacity(payload.len() / ENTRY_BYTES), is_sealed: false };
        while payload.len() >= ENTRY_BYTES {
            index.push(ChunkInfo {
                base: Offset(payload.get_u64_le()),
                next: Offset(payload.get_u64_le()),
                max_timestamp: payload.get_i64_le(),
                len: payload.get_u32_le(),
                crc: payload.get_u32_le(),
            })?;
        }
        if payload.is_empty() { Ok(index) } else { Err(ObjectError::Corrupt("incomplete index entry")) }
    }

    pub(crate) fn push(&mut self, chunk: ChunkInfo) -> Result<(), ObjectError> {
        if chunk.next <= chunk.base || self.chunks.last().is_some_and(|last| chunk.base < last.next) {
            return Err(ObjectError::Corrupt("the chunks are not in offset order"));
        }
        self.chunks.push(chunk);
        Ok(())
    }

    /// Returns the position of the first chunk that ends after `offset`.
    #[must_use]
    pub fn chunk_for(&self, offset: Offset) -> Option<usize> {
        let position = self.chunks.partition_point(|chunk| chunk.next <= offset);
        (position < self.chunks.len()).then_some(position)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const CHUNK: ChunkInfo =
        ChunkInfo { base: Offset(7), next: Offset(9), max_timestamp: -2, len: 100, crc: 0xdead_beef };

    #[test]
    fn index_matches_golden_bytes() {
        let encoded = SegmentIndex { chunks: vec![CHUNK], is_sealed: false }.encode();
        let golden = "414c545252494458010018001684a0c52000000000000000\
             07000000000000000900000000000000feffffffffffffff64000000efbeadde";
        assert_eq!(format!("{:x}", bytes::Bytes::from(encoded)), golden);
    }

    #[test]
    fn later_version_and_unordered_chunks_are_rejected() {
        let later = framed_file::encode(MAGIC, VERSION + 1, &[]);
        assert_eq!(SegmentIndex::decode(&later), Err(ObjectError::UnsupportedVersion));
        for chunks in [vec![CHUNK, CHUNK], vec![ChunkInfo { next: CHUNK.base, ..CHUNK }]] {
            let decoded = SegmentIndex::decode(&SegmentIndex { chunks, is_sealed: false }.encode());
            assert!(matches!(decoded, Err(ObjectError::Corrupt(_))));
        }
    }

    proptest! {
        #[test]
        fn index_with_gaps_round_trips_and_finds_every_offset(
            entries in prop::collection::vec((0..3_u64, 1..4_u64, any::<(i64, u32, u32)>()), 0..8),
        ) {
            let (mut index, mut next) = (SegmentIndex::default(), Offset(0));
            for (gap, count, (max_timestamp, len, crc)) in entries {
                let base = Offset(next.0 + gap);
                next = Offset(base.0 + count);
                index.push(ChunkInfo { base, next, max_timestamp, len, crc }).unwrap();
            }
            for offset in (0..=next.0).map(Offset) {
                let expected = index.chunks.iter().position(|chunk| chunk.next > offset);
                prop_assert_eq!(index.chunk_for(offset), expected);
            }
            prop_assert_eq!(SegmentIndex::decode(&index.encode()), Ok(index));
        }

        #[test]
        fn arbitrary_payload_is_rejected_or_decoded_whole(payload: Vec<u8>) {
            prop_assert!(SegmentIndex::decode(&payload).is_err());
            let framed = framed_file::encode(MAGIC, VERSION, &payload);
            if let Ok(index) = SegmentIndex::decode(&framed) {
                prop_assert_eq!(index.encode(), framed);
            }
        }
    }
}
