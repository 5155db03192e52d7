//! The on-disk format of a WAL file. All integers are little endian.
//!
//! A file starts with one block of [`BLOCK_SIZE`] bytes that contains four copies of the file header, 1024
//! bytes apart. Losing one sector therefore does not lose the salt, without which the whole file would be
//! unreadable:
//!
//! | offset | size | field |
//! |---|---|---|
//! | 0 | 8 | magic `ALTRWAL1` |
//! | 8 | 2 | format version = 1 |
//! | 10 | 2 | header block length / 64 |
//! | 12 | 4 | flags, bit 0 = written by direct I/O |
//! | 16 | 8 | sequence number of the file |
//! | 24 | 8 | salt: random, regenerated whenever the file is recycled |
//! | 32 | 8 | LSN of the first frame |
//! | 40 | 8 | LSN of the last frame of the previous file |
//! | 48 | 24 | reserved, 0 |
//! | 72 | 4 | CRC-32C of bytes 0..72 |
//!
//! The header block is followed by frames. Each write starts on a block boundary with a `WriteStart` frame
//! and is padded to the next boundary with a `Pad` frame. A frame consists of the following header, the body,
//! and zero padding to a multiple of 8 bytes:
//!
//! | offset | size | field |
//! |---|---|---|
//! | 0 | 4 | length of the body |
//! | 4 | 1 | type, see [`FrameKind`] |
//! | 5 | 1 | flags: bit 1 = openraft-internal entry, bit 2 = relocated, bits 4–5 = payload kind |
//! | 6 | 2 | reserved, 0 |
//! | 8 | 8 | LSN (log sequence number): the previous frame's LSN plus one |
//! | 16 | 8 | group |
//! | 24 | 8 | raft index |
//! | 32 | 8 | raft term |
//! | 40 | 4 | CRC-32C of the body |
//! | 44 | 4 | CRC-32C of the file's salt and bytes 0..44 |
//!
//! | type | index and term | body |
//! |---|---|---|
//! | 0 WriteStart | – | durable LSN u64, first LSN of the previous write u64, count u32 (`u32::MAX` = not listed), count × group u64 of the previous write |
//! | 1 Entry | of the entry | payload (see `crate::raft_type_codec`) |
//! | 2 Vote | term of the vote | vote |
//! | 3 Truncate | first index removed | – |
//! | 4 Purge | last entry purged | – |
//! | 5 Committed | last entry known committed | – |
//! | 6 GroupCreate | – | replica u64, topic 16 bytes, partition u32 |
//! | 7 GroupDelete | – | replica u64 |
//! | 255 Pad | – | zeros |
//!
//! Every frame checksum includes the salt, which invalidates stale frames in a recycled file. The group list
//! in a `WriteStart` frame lets recovery determine which groups had frames in a corrupt write.

use bytes::{Buf, BufMut};

/// The block size in bytes. Files are always written in whole blocks.
pub(crate) const BLOCK_SIZE: usize = disk::DIRECT_ALIGN;
/// The size of a frame header in bytes.
pub(crate) const FRAME_HEADER_LEN: usize = 48;
/// The `count` value of a `WriteStart` frame that omits the group list.
const GROUPS_NOT_LISTED: u32 = u32::MAX;
const FILE_MAGIC: &[u8; 8] = b"ALTRWAL1";
const FILE_VERSION: u16 = 1;
const FILE_HEADER_LEN: usize = 76;
const HEADER_COPIES: usize = 4;
const HEADER_COPY_STRIDE: usize = BLOCK_SIZE / HEADER_COPIES;
const _: () = assert!(
    HEADER_COPY_STRIDE.is_multiple_of(512),
    "header copies must not share a 512-byte sector, the smallest unit that a disk can lose"
);
const _: () = assert!(
    FRAME_HEADER_LEN.is_multiple_of(8),
    "a frame without a body must keep the next frame 8-byte aligned"
);

/// Flag for an entry that openraft generated internally: a blank or membership entry.
pub(crate) const FLAG_INTERNAL: u8 = 1 << 1;
/// Flag for a frame that is a relocated copy of an entry from an older file.
pub(crate) const FLAG_RELOCATED: u8 = 1 << 2;
const PAYLOAD_KIND_SHIFT: u8 = 4;

/// The type of a WAL frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(crate) enum FrameKind {
    /// Marks the start of a write.
    WriteStart = 0,
    /// One Raft log entry.
    Entry = 1,
    /// A Raft vote.
    Vote = 2,
    /// Removes the entries at and after an index.
    Truncate = 3,
    /// Removes the entries up to and including a position.
    Purge = 4,
    /// A hint that the entries up to this position are committed.
    Committed = 5,
    /// Creates the log of a group. Earlier frames with the same group ID are ignored.
    GroupCreate = 6,
    /// Deletes the log of a group.
    GroupDelete = 7,
    /// Pads a write to the next block boundary.
    Pad = 255,
}

impl FrameKind {
    fn from_byte(byte: u8) -> Option<Self> {
        Some(match byte {
            0 => Self::WriteStart,
            1 => Self::Entry,
            2 => Self::Vote,
            3 => Self::Truncate,
            4 => Self::Purge,
            5 => Self::Committed,
            6 => Self::GroupCreate,
            7 => Self::GroupDelete,
            255 => Self::Pad,
            _ => return None,
        })
    }
}

/// The header of a WAL frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FrameHeader {
    pub(crate) body_len: u32,
    pub(crate) kind: FrameKind,
    pub(crate) flags: u8,
    pub(crate) lsn: u64,
    pub(crate) group: u64,
    pub(crate) index: u64,
    pub(crate) term: u64,
    pub(crate) body_crc: u32,
}

impl FrameHeader {
    pub(crate) fn encode(&self, salt: u64) -> [u8; FRAME_HEADER_LEN] {
        let mut bytes = [0; FRAME_HEADER_LEN];
        bytes[0..4].copy_from_slice(&self.body_len.to_le_bytes());
        bytes[4] = self.kind as u8;
        bytes[5] = self.flags;
        bytes[8..16].copy_from_slice(&self.lsn.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.group.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.index.to_le_bytes());
        bytes[32..40].copy_from_slice(&self.term.to_le_bytes());
        bytes[40..44].copy_from_slice(&self.body_crc.to_le_bytes());
        let crc = header_crc(&bytes, salt);
        bytes[44..48].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Decodes a frame header. Returns `None` if its checksum does not match for this salt.
    pub(crate) fn decode(bytes: &[u8; FRAME_HEADER_LEN], salt: u64) -> Option<Self> {
        let mut rest = &bytes[..];
        let body_len = rest.get_u32_le();
        let kind = rest.get_u8();
        let flags = rest.get_u8();
        rest.advance(2);
        let (lsn, group, index, term) =
            (rest.get_u64_le(), rest.get_u64_le(), rest.get_u64_le(), rest.get_u64_le());
        let body_crc = rest.get_u32_le();
        if rest.get_u32_le() != header_crc(bytes, salt) {
            return None;
        }
        Some(Self { body_len, kind: FrameKind::from_byte(kind)?, flags, lsn, group, index, term, body_crc })
    }

    /// Returns the length of the entire frame, including header and padding.
    pub(crate) fn total_len(&self) -> usize {
        frame_len(usize::try_from(self.body_len).unwrap_or(usize::MAX / 2))
    }

    pub(crate) fn payload_kind(&self) -> u8 {
        (self.flags >> PAYLOAD_KIND_SHIFT) & 3
    }

    pub(crate) fn is_relocated(&self) -> bool {
        self.flags & FLAG_RELOCATED != 0
    }
}

/// Returns the flags byte of an entry frame.
pub(crate) fn entry_flags(payload_kind: u8, relocated: bool) -> u8 {
    let internal = if payload_kind == crate::raft_type_codec::KIND_NORMAL { 0 } else { FLAG_INTERNAL };
    let relocated = if relocated { FLAG_RELOCATED } else { 0 };
    (payload_kind << PAYLOAD_KIND_SHIFT) | internal | relocated
}

/// Returns the total length of a frame whose body has the given length.
pub(crate) fn frame_len(body_len: usize) -> usize {
    (FRAME_HEADER_LEN + body_len).next_multiple_of(8)
}

fn header_crc(bytes: &[u8; FRAME_HEADER_LEN], salt: u64) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&salt.to_le_bytes()), &bytes[..44])
}

/// The body of a `WriteStart` frame.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct WriteStartFrameBody {
    /// All frames up to this LSN were durable before this write started.
    pub(crate) durable_lsn: u64,
    /// The first LSN of the previous write, or 0 if this is the first write since the WAL was opened.
    pub(crate) previous_first_lsn: u64,
    /// The sorted IDs of the groups that had frames in the previous write, or `None` if the list is omitted.
    pub(crate) previous_groups: Option<Vec<u64>>,
}

impl WriteStartFrameBody {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.durable_lsn);
        out.put_u64_le(self.previous_first_lsn);
        let listed = self.previous_groups.as_ref();
        let is_strictly_sorted = |groups: &Vec<u64>| groups.is_sorted_by(|a, b| a < b);
        assert!(
            listed.is_none_or(is_strictly_sorted),
            "the group list must be sorted and free of duplicates"
        );
        out.put_u32_le(
            listed
                .map_or(GROUPS_NOT_LISTED, |groups| u32::try_from(groups.len()).unwrap_or(GROUPS_NOT_LISTED)),
        );
        for group in listed.into_iter().flatten() {
            out.put_u64_le(*group);
        }
    }

    pub(crate) fn decode(mut body: &[u8]) -> Option<Self> {
        let durable_lsn = body.try_get_u64_le().ok()?;
        let previous_first_lsn = body.try_get_u64_le().ok()?;
        let count = body.try_get_u32_le().ok()?;
        let previous_groups = if count == GROUPS_NOT_LISTED {
            None
        } else {
            let count = usize::try_from(count).ok()?;
            if body.len() != count.checked_mul(8)? {
                return None;
            }
            Some(body.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect())
        };
        Some(Self { durable_lsn, previous_first_lsn, previous_groups })
    }
}

/// The header of a WAL file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileHeader {
    pub(crate) direct: bool,
    pub(crate) seq: u64,
    pub(crate) salt: u64,
    pub(crate) first_lsn: u64,
    pub(crate) previous_last_lsn: u64,
}

impl FileHeader {
    /// Encodes the first block of a file, which contains all copies of the header.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut copy = Vec::with_capacity(HEADER_COPY_STRIDE);
        copy.put_slice(FILE_MAGIC);
        copy.put_u16_le(FILE_VERSION);
        copy.put_u16_le(64);
        copy.put_u32_le(u32::from(self.direct));
        copy.put_u64_le(self.seq);
        copy.put_u64_le(self.salt);
        copy.put_u64_le(self.first_lsn);
        copy.put_u64_le(self.previous_last_lsn);
        copy.put_bytes(0, 24);
        copy.put_u32_le(crc32c::crc32c(&copy));
        assert_eq!(copy.len(), FILE_HEADER_LEN, "the encoded file header must have its fixed length");
        copy.resize(HEADER_COPY_STRIDE, 0);
        copy.repeat(HEADER_COPIES)
    }

    /// Decodes the file header from the first valid copy in the block.
    pub(crate) fn decode(block: &[u8]) -> Option<Self> {
        block.chunks(HEADER_COPY_STRIDE).take(HEADER_COPIES).find_map(Self::decode_copy)
    }

    fn decode_copy(copy: &[u8]) -> Option<Self> {
        let (fields, crc) = copy.get(..FILE_HEADER_LEN)?.split_at(FILE_HEADER_LEN - 4);
        let mut rest = fields;
        let mut crc = crc;
        if crc.get_u32_le() != crc32c::crc32c(fields) || &fields[..8] != FILE_MAGIC {
            return None;
        }
        rest.advance(8);
        if rest.get_u16_le() != FILE_VERSION {
            return None;
        }
        rest.advance(2);
        let direct = rest.get_u32_le() & 1 == 1;
        Some(Self {
            direct,
            seq: rest.get_u64_le(),
            salt: rest.get_u64_le(),
            first_lsn: rest.get_u64_le(),
            previous_last_lsn: rest.get_u64_le(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn header() -> FrameHeader {
        FrameHeader {
            body_len: 3,
            kind: FrameKind::Entry,
            flags: entry_flags(crate::raft_type_codec::KIND_NORMAL, false),
            lsn: 5,
            group: 6,
            index: 7,
            term: 8,
            body_crc: crc32c::crc32c(b"abc"),
        }
    }

    #[test]
    fn frame_header_encoding_matches_golden_bytes() {
        let bytes = header().encode(0x0102_0304);
        assert_eq!(
            bytes,
            [
                3, 0, 0, 0, 1, 0x10, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0, 6, 0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 0, 0,
                0, 0, 8, 0, 0, 0, 0, 0, 0, 0, 183, 63, 75, 54, 171, 179, 251, 30
            ]
        );
    }

    #[test]
    fn frame_with_different_salt_is_rejected() {
        let bytes = header().encode(1);
        assert_eq!(FrameHeader::decode(&bytes, 1), Some(header()));
        assert_eq!(FrameHeader::decode(&bytes, 2), None);
        assert_eq!(FrameHeader::decode(&[0; FRAME_HEADER_LEN], 0), None);
    }

    #[test]
    fn file_header_survives_loss_of_three_copies() {
        let header = FileHeader { direct: true, seq: 4, salt: 9, first_lsn: 100, previous_last_lsn: 99 };
        let mut block = header.encode();
        assert_eq!(block.len(), BLOCK_SIZE);
        for copy in 0..HEADER_COPIES - 1 {
            block[copy * HEADER_COPY_STRIDE..][..HEADER_COPY_STRIDE].fill(0xff);
            assert_eq!(FileHeader::decode(&block), Some(header));
        }
        block.fill(0);
        assert_eq!(FileHeader::decode(&block), None);
    }

    #[test]
    fn write_start_round_trips() {
        for previous_groups in [None, Some(vec![]), Some(vec![1, 9])] {
            let start = WriteStartFrameBody { durable_lsn: 4, previous_first_lsn: 2, previous_groups };
            let mut body = Vec::new();
            start.encode(&mut body);
            assert_eq!(WriteStartFrameBody::decode(&body), Some(start));
        }
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes: [u8; FRAME_HEADER_LEN], block: Vec<u8>, salt: u64) {
            let _ = FrameHeader::decode(&bytes, salt);
            let _ = FileHeader::decode(&block);
            let _ = WriteStartFrameBody::decode(&block);
        }
    }
}
