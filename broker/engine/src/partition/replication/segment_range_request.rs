//! The request with which a replica pulls a part of its leader's segment.

use std::io;

use bytes::{BufMut, Bytes, BytesMut};
use partition_log::SegmentInfo;
use wire::ids::{Offset, ReplicaId};

use crate::raft::MAX_RANGE_BYTES;

/// A request for a byte range of one segment.
///
/// | offset | size | field, little endian |
/// |---|---|---|
/// | 0 | 8 | base offset of the segment |
/// | 8 | 8 | position in the segment's log file |
/// | 16 | 4 | requested bytes; 0 asks the source to verify its whole segment, because the received copy was corrupt |
/// | 20 | 4 | generation of the segment, omitted if 0 and last |
/// | 24 | 1 | 1 in a follow-up copy, from feature level 17; otherwise omitted |
///
/// A learner without disk space for the copy sends [`NO_SEGMENT`] as the base offset and its replica id as
/// the position. Older builds harmlessly reject this as an unknown segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SegmentRangeRequest {
    pub(super) base: Offset,
    pub(super) position: u64,
    pub(super) length: u32,
    pub(super) generation: u32,
    pub(super) is_follow_up: bool,
}

/// Sentinel base offset that no real segment has.
pub(super) const NO_SEGMENT: Offset = Offset(u64::MAX);

impl SegmentRangeRequest {
    /// Requests the largest range that starts at `position`.
    pub(super) fn at(segment: &SegmentInfo, position: u64) -> Self {
        let length = u32::try_from((segment.len - position).min(MAX_RANGE_BYTES as u64)).unwrap_or(u32::MAX);
        Self { base: segment.base, position, length, generation: segment.generation, is_follow_up: false }
    }

    pub(super) fn verification(base: Offset) -> Self {
        Self { base, position: 0, length: 0, generation: 0, is_follow_up: false }
    }

    pub(super) fn disk_full_report(learner: ReplicaId) -> Self {
        Self { base: NO_SEGMENT, position: learner.0, length: 0, generation: 0, is_follow_up: false }
    }

    pub(super) fn encode(self) -> Bytes {
        let mut out = BytesMut::with_capacity(25);
        out.put_u64_le(self.base.0);
        out.put_u64_le(self.position);
        out.put_u32_le(self.length);
        if self.generation > 0 || self.is_follow_up {
            out.put_u32_le(self.generation);
        }
        if self.is_follow_up {
            out.put_u8(1);
        }
        out.freeze()
    }

    pub(super) fn decode(bytes: &[u8]) -> io::Result<Self> {
        let invalid = || {
            io::Error::new(io::ErrorKind::InvalidData, "invalid range request: expected 20, 24 or 25 bytes")
        };
        let (base, rest) = bytes.split_first_chunk::<8>().ok_or_else(invalid)?;
        let (position, rest) = rest.split_first_chunk::<8>().ok_or_else(invalid)?;
        let (length, rest) = rest.split_first_chunk().ok_or_else(invalid)?;
        let is_follow_up = rest.len() == 5;
        let rest = if is_follow_up { &rest[..4] } else { rest };
        let generation: [u8; 4] =
            if rest.is_empty() { [0; 4] } else { rest.try_into().map_err(|_| invalid())? };
        Ok(Self {
            base: Offset(u64::from_le_bytes(*base)),
            position: u64::from_le_bytes(*position),
            length: u32::from_le_bytes(*length),
            generation: u32::from_le_bytes(generation),
            is_follow_up,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn range_request_matches_golden_bytes() {
        let range = SegmentRangeRequest {
            base: Offset(1),
            position: 258,
            length: 3,
            generation: 0,
            is_follow_up: false,
        };
        let golden = [1, 0, 0, 0, 0, 0, 0, 0, 2, 1, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0];
        assert_eq!(range.encode().as_ref(), golden);
        assert_eq!(SegmentRangeRequest::decode(&golden).expect("request should decode"), range);
        let follow_up = SegmentRangeRequest { is_follow_up: true, ..range };
        assert_eq!(follow_up.encode().as_ref(), [&golden[..], &[0, 0, 0, 0, 1]].concat());
        assert_eq!(
            SegmentRangeRequest::decode(&follow_up.encode()).expect("request should decode"),
            follow_up
        );
        let rewritten = SegmentRangeRequest { generation: 5, ..range };
        assert_eq!(rewritten.encode().as_ref(), [&golden[..], &[5, 0, 0, 0]].concat());
        assert_eq!(
            SegmentRangeRequest::decode(&rewritten.encode()).expect("request should decode"),
            rewritten
        );
    }

    proptest! {
        #[test]
        fn decoding_random_bytes_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            prop_assert_eq!(SegmentRangeRequest::decode(&bytes).is_ok(), [20, 24, 25].contains(&bytes.len()));
        }
    }
}
