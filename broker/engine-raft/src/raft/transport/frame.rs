//! Frames: the unit of all messages between brokers.

use bytes::{Buf, BufMut, Bytes, BytesMut};

/// Maximum size of a frame, including its header.
pub(crate) const MAX_FRAME_BYTES: usize = 16 << 20;
/// Length of the header.
pub(crate) const HEADER_LEN: usize = 24;
const VERSION: u8 = 1;

/// Type of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(crate) enum FrameKind {
    /// An updated [`crate::raft::Hello`] of the sender, or the reply to it.
    Hello = 1,
    /// A link-level heartbeat that carries the sender's clock. See
    /// [`ClusterTime::heartbeat_payload`](crate::raft::ClusterTime). The group field holds a timestamp, which
    /// the reply echoes.
    Heartbeat = 2,
    /// RequestVote, or a pre-vote with [`PRE_VOTE`].
    Vote = 3,
    /// AppendEntries.
    Append = 4,
    /// The leader asks the receiver to start an election (TimeoutNow).
    Transfer = 5,
    /// The leader offers a snapshot.
    Snapshot = 6,
    /// Requests a range of a snapshot.
    Range = 7,
    /// An RPC to a peer service. The group field holds the service number.
    Call = 8,
}

impl FrameKind {
    /// Returns true if requests of this kind start with the target replica's ID (8 bytes, little-endian). A
    /// request for one replica must never be handled by another replica of the same group on the same broker
    /// (I4).
    pub(crate) fn has_target_replica(self) -> bool {
        match self {
            Self::Vote | Self::Append | Self::Transfer | Self::Snapshot | Self::Range => true,
            Self::Hello | Self::Heartbeat | Self::Call => false,
        }
    }

    fn from_byte(byte: u8) -> Option<Self> {
        const ALL: [FrameKind; 8] = [
            FrameKind::Hello,
            FrameKind::Heartbeat,
            FrameKind::Vote,
            FrameKind::Append,
            FrameKind::Transfer,
            FrameKind::Snapshot,
            FrameKind::Range,
            FrameKind::Call,
        ];
        ALL.into_iter().find(|kind| *kind as u8 == byte)
    }
}

/// Flag: the frame is the reply to the call with the same ID.
pub(crate) const REPLY: u8 = 1;
/// Flag on a reply: the body is an error message.
pub(crate) const FAILED: u8 = 1 << 1;
/// Flag on an append: a Raft heartbeat, which is not queued behind entries.
pub(crate) const RAFT_HEARTBEAT: u8 = 1 << 2;
/// Flag on a vote request: a pre-vote, which does not change the voter's state.
pub(crate) const PRE_VOTE: u8 = 1 << 3;

/// A message between brokers, with this wire layout:
///
/// | offset | bytes | field                                                    |
/// |-------:|------:|----------------------------------------------------------|
/// |      0 |     4 | length of all that follows: 20 + body                    |
/// |      4 |     1 | version of the frame, 1                                  |
/// |      5 |     1 | kind                                                     |
/// |      6 |     1 | flags: 1 reply, 2 failed, 4 heartbeat, 8 pre-vote        |
/// |      7 |     1 | reserved, 0                                              |
/// |      8 |     8 | Raft group ID, or service number of an RPC               |
/// |     16 |     8 | call ID, echoed in the reply                             |
/// |     24 |     … | body; a request to a group starts with the target replica ID |
///
/// Integers are little endian.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Frame {
    pub(crate) kind: FrameKind,
    pub(crate) flags: u8,
    pub(crate) group: u64,
    pub(crate) call_id: u64,
    /// Buffers that together form the body, so that entries need not be copied.
    pub(crate) body: Vec<Bytes>,
}

/// Why bytes could not be decoded as frames. Any of these errors closes the connection.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FrameError {
    #[error("truncated frame: got {actual} of {expected} bytes")]
    Truncated { actual: usize, expected: usize },
    #[error("invalid frame length {len}: must be between {HEADER_LEN} and {MAX_FRAME_BYTES} bytes")]
    InvalidLength { len: usize },
    #[error("unsupported frame version {0}: expected {VERSION}")]
    UnsupportedVersion(u8),
    #[error("received a broker-to-broker message of unknown type {0}")]
    UnknownKind(u8),
    #[error("received a broker-to-broker message with unknown flags")]
    UnknownFlags,
}

impl Frame {
    pub(crate) fn new(kind: FrameKind, group: u64, body: Vec<Bytes>) -> Self {
        Self { kind, flags: 0, group, call_id: 0, body }
    }

    /// Builds a request to one replica of a group. The replica ID is prepended to the body.
    pub(crate) fn to_replica(kind: FrameKind, group: u64, replica: u64, mut body: Vec<Bytes>) -> Self {
        debug_assert!(
            kind.has_target_replica(),
            "this frame kind has no target replica, so the ID would be read as part of the body"
        );
        body.insert(0, Bytes::copy_from_slice(&replica.to_le_bytes()));
        Self::new(kind, group, body)
    }

    pub(crate) fn with_flags(mut self, flags: u8) -> Self {
        self.flags |= flags;
        self
    }

    /// Builds the reply to a request, with the same kind, group and call ID.
    pub(crate) fn reply(kind: FrameKind, group: u64, call_id: u64, body: Vec<Bytes>) -> Self {
        Self { kind, flags: REPLY, group, call_id, body }
    }

    pub(crate) fn has_flag(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    /// Encoded size, in bytes.
    pub(crate) fn len(&self) -> usize {
        HEADER_LEN + self.body.iter().map(Bytes::len).sum::<usize>()
    }

    /// The encoded header.
    pub(crate) fn header(&self) -> [u8; HEADER_LEN] {
        let len = self.len();
        debug_assert!(len <= MAX_FRAME_BYTES, "the sender must limit the frame size");
        let mut header = [0; HEADER_LEN];
        let mut out = &mut header[..];
        out.put_u32_le(u32::try_from(len - 4).unwrap_or(u32::MAX));
        out.put_u8(VERSION);
        out.put_u8(self.kind as u8);
        out.put_u8(self.flags);
        out.put_u8(0);
        out.put_u64_le(self.group);
        out.put_u64_le(self.call_id);
        header
    }

    /// Decodes and consumes the next frame from `bytes`, or returns `None` if `bytes` is empty. The body is a
    /// slice of the input.
    pub(crate) fn decode(bytes: &mut Bytes) -> Result<Option<Self>, FrameError> {
        if bytes.is_empty() {
            return Ok(None);
        }
        if bytes.len() < HEADER_LEN {
            return Err(FrameError::Truncated { actual: bytes.len(), expected: HEADER_LEN });
        }
        let declared = usize::try_from(bytes.get_u32_le()).unwrap_or(usize::MAX);
        let len = declared.saturating_add(4);
        if !(HEADER_LEN..=MAX_FRAME_BYTES).contains(&len) {
            return Err(FrameError::InvalidLength { len });
        }
        if bytes.len() < declared {
            return Err(FrameError::Truncated { actual: bytes.len() + 4, expected: len });
        }
        let version = bytes.get_u8();
        if version != VERSION {
            return Err(FrameError::UnsupportedVersion(version));
        }
        let kind_byte = bytes.get_u8();
        let kind = FrameKind::from_byte(kind_byte).ok_or(FrameError::UnknownKind(kind_byte))?;
        let flags = bytes.get_u8();
        let reserved = bytes.get_u8();
        if flags & !(REPLY | FAILED | RAFT_HEARTBEAT | PRE_VOTE) != 0 || reserved != 0 {
            return Err(FrameError::UnknownFlags);
        }
        let group = bytes.get_u64_le();
        let call_id = bytes.get_u64_le();
        let body = vec![bytes.split_to(len - HEADER_LEN)];
        Ok(Some(Self { kind, flags, group, call_id, body }))
    }

    /// Returns the body as one buffer. This does not copy for a decoded frame, which has only one.
    pub(crate) fn into_body(mut self) -> Bytes {
        match self.body.len() {
            0 => Bytes::new(),
            1 => self.body.swap_remove(0),
            _ => {
                let mut joined = BytesMut::with_capacity(self.len());
                self.body.iter().for_each(|buffer| joined.put_slice(buffer));
                joined.freeze()
            }
        }
    }
}

/// Total length of the complete frames at the beginning of `bytes`, and the length of the incomplete frame
/// after them (0 if there is none or its length is not known yet).
///
/// # Errors
/// If the first frame has an impossible length.
pub(crate) fn scan_frames(bytes: &[u8]) -> Result<(usize, usize), FrameError> {
    let mut end = 0;
    while let Some(declared) = bytes.get(end..).and_then(|rest| rest.first_chunk::<4>()) {
        let len = usize::try_from(u32::from_le_bytes(*declared)).unwrap_or(usize::MAX).saturating_add(4);
        if !(HEADER_LEN..=MAX_FRAME_BYTES).contains(&len) {
            // Deliver the preceding frames first. The next call then reports the error.
            return if end == 0 { Err(FrameError::InvalidLength { len }) } else { Ok((end, 0)) };
        }
        if bytes.len() - end < len {
            return Ok((end, len));
        }
        end += len;
    }
    Ok((end, 0))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn frame() -> Frame {
        let body = vec![Bytes::from_static(b"ab"), Bytes::from_static(b"c")];
        Frame { call_id: 7, ..Frame::new(FrameKind::Append, 5, body).with_flags(RAFT_HEARTBEAT) }
    }

    fn encoded(frame: &Frame) -> BytesMut {
        let mut out = BytesMut::from(&frame.header()[..]);
        frame.body.iter().for_each(|buffer| out.put_slice(buffer));
        out
    }

    #[test]
    fn frame_encoding_matches_golden_bytes() {
        let out = encoded(&frame());
        let golden = b"\x17\0\0\0\x01\x04\x04\0\x05\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0abc";
        assert_eq!(&out[..], golden);
        let mut bytes = out.freeze();
        let decoded = Frame::decode(&mut bytes).unwrap().unwrap();
        assert_eq!(decoded.clone().into_body(), "abc");
        assert_eq!(
            (decoded.kind, decoded.flags, decoded.group, decoded.call_id),
            (FrameKind::Append, RAFT_HEARTBEAT, 5, 7)
        );
        assert_eq!(Frame::decode(&mut bytes), Ok(None));
    }

    #[test]
    fn group_requests_start_with_the_target_replica_id() {
        for kind in
            [FrameKind::Vote, FrameKind::Append, FrameKind::Transfer, FrameKind::Snapshot, FrameKind::Range]
        {
            assert!(kind.has_target_replica());
            let out = encoded(&Frame::to_replica(kind, 5, 0x0102, vec![Bytes::from_static(b"ab")]));
            let golden = [
                &b"\x1e\0\0\0\x01"[..],
                &[kind as u8],
                b"\0\0\x05\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x02\x01\0\0\0\0\0\0ab",
            ]
            .concat();
            assert_eq!(&out[..], golden);
        }
        assert!(
            [FrameKind::Hello, FrameKind::Heartbeat, FrameKind::Call]
                .iter()
                .all(|kind| !kind.has_target_replica())
        );
    }

    #[test]
    fn malformed_frames_are_rejected_with_specific_errors() {
        let out = encoded(&frame());
        let decode_with_byte = |index: usize, byte: u8| {
            let mut bad = out.clone();
            bad[index] = byte;
            Frame::decode(&mut bad.freeze()).unwrap_err()
        };
        assert_eq!(decode_with_byte(3, 0xff), FrameError::InvalidLength { len: 0xff00_001b });
        assert_eq!(decode_with_byte(1, 1), FrameError::Truncated { actual: 27, expected: 283 });
        assert_eq!(decode_with_byte(0, 3), FrameError::InvalidLength { len: 7 });
        assert_eq!(decode_with_byte(4, 9), FrameError::UnsupportedVersion(9));
        assert_eq!(decode_with_byte(5, 99), FrameError::UnknownKind(99));
        assert_eq!(decode_with_byte(6, 0x80), FrameError::UnknownFlags);
        assert_eq!(decode_with_byte(7, 1), FrameError::UnknownFlags);
    }

    #[test]
    fn invalid_length_is_reported_after_the_preceding_frames() {
        let mut out = encoded(&frame());
        let len = out.len();
        out.put_u32_le(3);
        assert_eq!(scan_frames(&out), Ok((len, 0)));
        assert_eq!(scan_frames(&out[len..]), Err(FrameError::InvalidLength { len: 7 }));
        out.truncate(len);
        out.put_u32_le(u32::MAX);
        assert!(matches!(scan_frames(&out[len..]), Err(FrameError::InvalidLength { .. })));
    }

    proptest! {
        #[test]
        fn garbage_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..100)) {
            let mut bytes = Bytes::from(bytes);
            while let Ok(Some(_)) = Frame::decode(&mut bytes) {}
        }

        #[test]
        fn frames_round_trip(group: u64, call_id: u64, body in proptest::collection::vec(any::<u8>(), 0..50)) {
            let sent = Frame { call_id, ..Frame::new(FrameKind::Call, group, vec![Bytes::from(body)]) };
            let mut out = encoded(&sent);
            out.unsplit(encoded(&sent));
            let total_len = out.len();
            for cut in 0..total_len {
                let (end, partial_len) = scan_frames(&out[..cut]).unwrap();
                prop_assert_eq!(end, if cut < total_len / 2 { 0 } else { total_len / 2 });
                prop_assert_eq!(partial_len, if cut - end < 4 { 0 } else { total_len / 2 });
            }
            prop_assert_eq!(scan_frames(&out), Ok((total_len, 0)));
            let mut bytes = out.freeze();
            prop_assert_eq!(Frame::decode(&mut bytes), Ok(Some(sent.clone())));
            prop_assert_eq!(Frame::decode(&mut bytes), Ok(Some(sent)));
        }
    }
}
