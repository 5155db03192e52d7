//! Encodes and decodes the frame bodies that carry openraft's messages. The encodings are defined here,
//! because openraft's own serialization is never used on disk or on the wire.
//!
//! Integers are little endian.
//!
//! ```text
//! vote request      vote, last log id?, leadership transfer u8
//! vote reply        vote, last log id?, granted u8
//! append request    vote, prev log id?, leader commit log id?, count u32,
//!                   count × (term u64, index u64, kind u8, length u32, payload of that length)
//! append reply      0 u8 success | 2 u8 conflict | 3 u8, vote: higher vote
//! transfer request  vote of the leader, replica u64, last log id?
//! transfer reply    0 u8 accepted | 1 u8 refused
//! snapshot offer    vote, last log id?, log id? of the membership, membership, offer
//! snapshot reply    vote
//! error             UTF-8 text
//! ```
//!
//! In a request, the target replica's ID (u64) precedes the body shown above, and also the body of a snapshot
//! range request. See [`super::frame::FrameKind::has_target_replica`].
//!
//! Votes, log ids (`?`: optional), payloads and memberships are encoded as in the WAL: see
//! [`raft_store::raft_type_codec`].

use bytes::{Buf, BufMut, Bytes, BytesMut};
use openraft::raft::AppendError;
use raft_store::raft_type_codec::{self, RaftTypeDecodeError};

use raft_store::{Entry, LogId, StoredMembership, Vote};

use super::super::openraft_config::Payload;
use super::connection::READ_BUFFER_BYTES;

use super::super::openraft_config::{SnapshotMeta, TypeConfig};

/// A frame body is malformed for its frame kind.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("malformed message: {0}")]
pub(crate) struct MalformedMessageError(pub(crate) &'static str);

type Result<T> = std::result::Result<T, MalformedMessageError>;

/// Size of an entry without its payload, in bytes.
const ENTRY_HEADER_LEN: usize = 21;

/// The body of a RequestVote request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VoteRequestBody {
    /// The candidate's vote for itself.
    pub vote: Vote,
    /// The end of the candidate's log.
    pub last_log_id: Option<LogId>,
    /// True if the voter should ignore the leader lease.
    pub leadership_transfer: bool,
}

/// The body of a RequestVote response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VoteResponseBody {
    pub(crate) vote: Vote,
    pub(crate) last_log_id: Option<LogId>,
    pub(crate) granted: bool,
}

/// The body of an AppendEntries request.
#[derive(Debug, Clone)]
pub(crate) struct AppendRequestBody {
    pub(crate) vote: Vote,
    pub(crate) prev_log_id: Option<LogId>,
    pub(crate) leader_commit: Option<LogId>,
    pub(crate) entries: Vec<Entry>,
}

/// A request from the leader for a replica to take over leadership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TransferLeaderRequestBody {
    pub(crate) from: Vote,
    pub(crate) to: u64,
    pub(crate) last_log_id: Option<LogId>,
}

/// A snapshot offered by the leader.
#[derive(Debug, Clone)]
pub(crate) struct SnapshotOffer {
    pub(crate) vote: Vote,
    pub(crate) meta: SnapshotMeta,
    pub(crate) manifest: Bytes,
}

fn ensure_remaining(body: &Bytes, len: usize) -> Result<()> {
    if body.len() < len { Err(MalformedMessageError("truncated body")) } else { Ok(()) }
}

/// Decodes one item with `read` and consumes it from the front of the body.
fn decode_item<T>(
    body: &mut Bytes,
    read: impl FnOnce(&mut &[u8]) -> std::result::Result<T, RaftTypeDecodeError>,
) -> Result<T> {
    let mut rest = &body[..];
    let value = read(&mut rest).map_err(|_| MalformedMessageError("invalid vote, log ID or membership"))?;
    let used = body.len() - rest.len();
    body.advance(used);
    Ok(value)
}

fn get_flag(body: &mut Bytes) -> Result<bool> {
    ensure_remaining(body, 1)?;
    match body.get_u8() {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(MalformedMessageError("a flag is neither 0 nor 1")),
    }
}

/// Consumes the target replica's ID from the front of a request body.
pub(crate) fn take_target_replica(body: &mut Bytes) -> Result<u64> {
    ensure_remaining(body, 8)?;
    Ok(body.get_u64_le())
}

fn get_bytes(body: &mut Bytes, len: u32) -> Result<Bytes> {
    let len = usize::try_from(len).map_err(|_| MalformedMessageError("length is too large"))?;
    ensure_remaining(body, len)?;
    Ok(body.split_to(len))
}

fn finish<T>(body: &Bytes, message: T) -> Result<T> {
    if body.is_empty() { Ok(message) } else { Err(MalformedMessageError("trailing bytes")) }
}

impl VoteRequestBody {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(40);
        raft_type_codec::encode_vote(&self.vote, &mut out);
        raft_type_codec::encode_optional_log_id(self.last_log_id.as_ref(), &mut out);
        out.put_u8(u8::from(self.leadership_transfer));
        out.freeze()
    }

    pub(crate) fn decode(mut body: Bytes) -> Result<Self> {
        let vote = decode_item(&mut body, raft_type_codec::decode_vote)?;
        let last_log_id = decode_item(&mut body, raft_type_codec::decode_optional_log_id)?;
        let leadership_transfer = get_flag(&mut body)?;
        finish(&body, Self { vote, last_log_id, leadership_transfer })
    }
}

impl VoteResponseBody {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(40);
        raft_type_codec::encode_vote(&self.vote, &mut out);
        raft_type_codec::encode_optional_log_id(self.last_log_id.as_ref(), &mut out);
        out.put_u8(u8::from(self.granted));
        out.freeze()
    }

    pub(crate) fn decode(mut body: Bytes) -> Result<Self> {
        let vote = decode_item(&mut body, raft_type_codec::decode_vote)?;
        let last_log_id = decode_item(&mut body, raft_type_codec::decode_optional_log_id)?;
        let granted = get_flag(&mut body)?;
        finish(&body, Self { vote, last_log_id, granted })
    }
}

impl AppendRequestBody {
    /// Returns the total payload size of the entries in bytes.
    pub(crate) fn payload_bytes(&self) -> usize {
        let size = |entry: &Entry| match &entry.payload {
            Payload::Normal(data) => data.body.len(),
            Payload::Blank | Payload::Membership(_) => 0,
        };
        self.entries.iter().map(size).sum()
    }

    /// Returns the log ID up to which the follower's log matches once it accepts this request.
    pub(crate) fn last_log_id(&self) -> Option<LogId> {
        self.entries.last().map(|entry| entry.log_id).or(self.prev_log_id)
    }

    /// Encodes the request as a list of buffers in which headers alternate with payloads, so that the
    /// payloads are not copied.
    pub(crate) fn encode(&self) -> Vec<Bytes> {
        let mut buffers = Vec::with_capacity(2 + 2 * self.entries.len());
        let mut out = BytesMut::with_capacity(64 + self.entries.len() * ENTRY_HEADER_LEN);
        raft_type_codec::encode_vote(&self.vote, &mut out);
        raft_type_codec::encode_optional_log_id(self.prev_log_id.as_ref(), &mut out);
        raft_type_codec::encode_optional_log_id(self.leader_commit.as_ref(), &mut out);
        out.put_u32_le(u32::try_from(self.entries.len()).unwrap_or(u32::MAX));
        for item in &self.entries {
            let (kind, payload) = raft_type_codec::encode_payload(&item.payload);
            raft_type_codec::encode_log_id(&item.log_id, &mut out);
            out.put_u8(kind);
            out.put_u32_le(u32::try_from(payload.len()).unwrap_or(u32::MAX));
            buffers.push(out.split().freeze());
            buffers.push(payload);
        }
        if !out.is_empty() {
            buffers.push(out.freeze());
        }
        buffers
    }

    pub(crate) fn decode(mut body: Bytes) -> Result<Self> {
        let body_len = body.len();
        let vote = decode_item(&mut body, raft_type_codec::decode_vote)?;
        let prev_log_id = decode_item(&mut body, raft_type_codec::decode_optional_log_id)?;
        let leader_commit = decode_item(&mut body, raft_type_codec::decode_optional_log_id)?;
        ensure_remaining(&body, 4)?;
        let count = usize::try_from(body.get_u32_le()).unwrap_or(usize::MAX);
        // Check that the body can hold that many entries before allocating for them.
        if count > body.len() / ENTRY_HEADER_LEN {
            return Err(MalformedMessageError("entry count exceeds the body size"));
        }
        let mut entries = Vec::with_capacity(count);
        let mut previous = prev_log_id;
        for _ in 0..count {
            let item = get_entry(&mut body, body_len)?;
            let follows = previous.is_none_or(|b| b.index.checked_add(1) == Some(item.log_id.index));
            if !follows || previous.is_some_and(|b| b.leader_id > item.log_id.leader_id) {
                return Err(MalformedMessageError("entries are not consecutive"));
            }
            previous = Some(item.log_id);
            entries.push(item);
        }
        finish(&body, Self { vote, prev_log_id, leader_commit, entries })
    }
}

/// Decodes an entry. A payload that is only a small part of the body or of the connection's read buffer is
/// copied. The log's cache counts only the payload, and keeps the entries of a quiet group for many minutes, so a
/// slice would keep the traffic of all other groups in memory.
fn get_entry(body: &mut Bytes, body_len: usize) -> Result<Entry> {
    let log_id = decode_item(body, raft_type_codec::decode_log_id)?;
    ensure_remaining(body, 5)?;
    let kind = body.get_u8();
    let len = body.get_u32_le();
    let slice = get_bytes(body, len)?;
    let owned = if slice.len() < body_len.max(READ_BUFFER_BYTES) / 4 {
        Bytes::copy_from_slice(&slice)
    } else {
        slice
    };
    let payload = raft_type_codec::decode_payload(kind, owned)
        .map_err(|_| MalformedMessageError("invalid entry payload"))?;
    Ok(Entry { log_id, payload })
}

/// The response of a follower that has accepted an append while its WAL has a backlog.
pub(crate) const ACCEPTED_WITH_BACKLOG: &[u8] = &[4];

/// Encodes a follower's response to an append.
pub(crate) fn encode_append_reply(reply: &std::result::Result<(), AppendRejection>) -> Bytes {
    match reply {
        Ok(()) => Bytes::from_static(&[0]),
        Err(AppendRejection::Conflict) => Bytes::from_static(&[2]),
        Err(AppendRejection::HigherVote(vote)) => {
            let mut out = BytesMut::from(&[3][..]);
            raft_type_codec::encode_vote(vote, &mut out);
            out.freeze()
        }
    }
}

/// Why a follower rejected an append.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum AppendRejection {
    /// The previous entry does not match.
    Conflict,
    /// The follower saw a newer vote.
    HigherVote(Vote),
}

impl From<AppendError<TypeConfig>> for AppendRejection {
    fn from(error: AppendError<TypeConfig>) -> Self {
        match error {
            AppendError::Conflict { .. } => Self::Conflict,
            AppendError::HigherVote(vote) => Self::HigherVote(vote),
        }
    }
}

/// Decodes a follower's response to an append.
pub(crate) fn decode_append_reply(mut body: Bytes) -> Result<std::result::Result<(), AppendRejection>> {
    ensure_remaining(&body, 1)?;
    let reply = match body.get_u8() {
        0 | 4 => Ok(()),
        2 => Err(AppendRejection::Conflict),
        3 => Err(AppendRejection::HigherVote(decode_item(&mut body, raft_type_codec::decode_vote)?)),
        _ => return Err(MalformedMessageError("unknown append response kind")),
    };
    finish(&body, reply)
}

/// Returns true if an append response acknowledges the sender as leader, even if it rejects the entries.
pub(crate) fn acknowledges_leader(reply: &Bytes) -> bool {
    matches!(reply.first(), Some(0 | 2 | 4))
}

impl TransferLeaderRequestBody {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(48);
        raft_type_codec::encode_vote(&self.from, &mut out);
        out.put_u64_le(self.to);
        raft_type_codec::encode_optional_log_id(self.last_log_id.as_ref(), &mut out);
        out.freeze()
    }

    pub(crate) fn decode(mut body: Bytes) -> Result<Self> {
        let from = decode_item(&mut body, raft_type_codec::decode_vote)?;
        ensure_remaining(&body, 8)?;
        let to = body.get_u64_le();
        let last_log_id = decode_item(&mut body, raft_type_codec::decode_optional_log_id)?;
        finish(&body, Self { from, to, last_log_id })
    }
}

impl SnapshotOffer {
    pub(crate) fn encode(&self) -> Vec<Bytes> {
        let mut out = BytesMut::with_capacity(256);
        raft_type_codec::encode_vote(&self.vote, &mut out);
        raft_type_codec::encode_optional_log_id(self.meta.last_log_id.as_ref(), &mut out);
        raft_type_codec::encode_optional_log_id(self.meta.last_membership.log_id().as_ref(), &mut out);
        raft_type_codec::encode_membership(self.meta.last_membership.membership(), &mut out);
        vec![out.freeze(), self.manifest.clone()]
    }

    pub(crate) fn decode(mut body: Bytes) -> Result<Self> {
        let vote = decode_item(&mut body, raft_type_codec::decode_vote)?;
        let last_log_id = decode_item(&mut body, raft_type_codec::decode_optional_log_id)?;
        let membership_log_id = decode_item(&mut body, raft_type_codec::decode_optional_log_id)?;
        let membership = decode_item(&mut body, raft_type_codec::decode_membership)?;
        let meta = SnapshotMeta {
            last_log_id,
            last_membership: StoredMembership::new(membership_log_id, membership),
        };
        Ok(Self { vote, meta, manifest: body })
    }
}

pub(crate) fn encode_vote(vote: &Vote) -> Bytes {
    let mut out = BytesMut::with_capacity(17);
    raft_type_codec::encode_vote(vote, &mut out);
    out.freeze()
}

pub(crate) fn decode_vote(mut body: Bytes) -> Result<Vote> {
    let vote = decode_item(&mut body, raft_type_codec::decode_vote)?;
    finish(&body, vote)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use openraft::EntryPayload;
    use proptest::prelude::*;
    use raft_store::{EntryData, LogPosition, Membership, ReplicaHostBroker};

    use super::*;

    fn log_id(term: u64, index: u64) -> LogId {
        LogPosition { term, index }.log_id()
    }

    fn joined(buffers: &[Bytes]) -> Bytes {
        Bytes::from(buffers.concat())
    }

    fn append() -> AppendRequestBody {
        let membership = Membership::from(BTreeMap::from([(8, ReplicaHostBroker { broker: 2 })]));
        let entries = vec![
            Entry { log_id: log_id(2, 5), payload: EntryPayload::Blank },
            Entry {
                log_id: log_id(3, 6),
                payload: EntryPayload::Normal(EntryData::new(Bytes::from_static(b"hi"))),
            },
            Entry { log_id: log_id(3, 7), payload: EntryPayload::Membership(membership) },
        ];
        AppendRequestBody {
            vote: Vote::new_committed(3, 8),
            prev_log_id: Some(log_id(2, 4)),
            leader_commit: None,
            entries,
        }
    }

    #[test]
    fn vote_request_encoding_matches_golden_bytes() {
        let request = VoteRequestBody {
            vote: Vote::new(1, 2),
            last_log_id: Some(log_id(3, 4)),
            leadership_transfer: true,
        };
        let golden = [
            &[1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 0][..],
            &[1, 3, 0, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0, 1],
        ]
        .concat();
        assert_eq!(request.encode(), golden);
        assert_eq!(VoteRequestBody::decode(Bytes::from(golden)), Ok(request));
    }

    #[test]
    fn append_encoding_matches_golden_bytes_without_copying_the_payload() {
        let mut request = append();
        request.entries.truncate(2);
        let buffers = request.encode();
        let golden = [
            // vote, previous entry, no commit, two entries
            &[3, 0, 0, 0, 0, 0, 0, 0, 8, 0, 0, 0, 0, 0, 0, 0, 1][..],
            &[1, 2, 0, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0],
            &[0; 17],
            &[2, 0, 0, 0],
            // 2.5 blank
            &[2, 0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0],
            // 3.6 normal, two bytes
            &[3, 0, 0, 0, 0, 0, 0, 0, 6, 0, 0, 0, 0, 0, 0, 0, 1, 2, 0, 0, 0, b'h', b'i'],
        ]
        .concat();
        assert_eq!(joined(&buffers), golden);
        let EntryPayload::Normal(data) = &request.entries[1].payload else {
            panic!("expected a normal entry")
        };
        assert!(buffers.iter().any(|buffer| buffer.as_ptr() == data.body.as_ptr()), "the payload was copied");
    }

    #[test]
    fn append_round_trips() {
        let sent = append();
        let decoded = AppendRequestBody::decode(joined(&sent.encode())).unwrap();
        assert_eq!(
            (decoded.vote, decoded.prev_log_id, decoded.leader_commit),
            (sent.vote, sent.prev_log_id, sent.leader_commit)
        );
        assert_eq!(decoded.entries, sent.entries);
        assert_eq!(sent.last_log_id(), Some(log_id(3, 7)));
    }

    #[test]
    fn non_consecutive_entries_are_rejected() {
        let mut gap = append();
        gap.entries.remove(1);
        assert!(AppendRequestBody::decode(joined(&gap.encode())).is_err());
        let mut backwards = append();
        backwards.entries[2].log_id = log_id(1, 7);
        assert!(AppendRequestBody::decode(joined(&backwards.encode())).is_err());
    }

    #[test]
    fn oversized_entry_count_is_rejected_before_allocation() {
        let mut malformed = append();
        malformed.entries.clear();
        let mut bytes = joined(&malformed.encode()).to_vec();
        let index = bytes.len() - 4;
        bytes[index..].copy_from_slice(&u32::MAX.to_le_bytes());
        let error = AppendRequestBody::decode(Bytes::from(bytes)).unwrap_err();
        assert_eq!(error, MalformedMessageError("entry count exceeds the body size"));
    }

    #[test]
    fn transfers_offers_and_replies_encode_correctly() {
        let transfer =
            TransferLeaderRequestBody { from: Vote::new_committed(3, 8), to: 9, last_log_id: None };
        assert_eq!(TransferLeaderRequestBody::decode(transfer.encode()), Ok(transfer));
        let last_membership = StoredMembership::new(Some(log_id(1, 1)), Membership::default());
        let meta = SnapshotMeta { last_log_id: Some(log_id(2, 2)), last_membership };
        let offer = SnapshotOffer { vote: Vote::new(1, 1), meta, manifest: Bytes::from_static(b"manifest") };
        let decoded = SnapshotOffer::decode(joined(&offer.encode())).unwrap();
        assert_eq!((decoded.vote, decoded.meta, decoded.manifest), (offer.vote, offer.meta, offer.manifest));
        let higher = encode_append_reply(&Err(AppendRejection::HigherVote(Vote::new(4, 2))));
        assert_eq!(&higher[..], [3, 4, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(&encode_append_reply(&Ok(()))[..], [0]);
        assert_eq!(&encode_append_reply(&Err(AppendRejection::Conflict))[..], [2]);
        let with_backlog = Bytes::from_static(ACCEPTED_WITH_BACKLOG);
        assert!(with_backlog[..] == [4] && acknowledges_leader(&with_backlog));
        assert_eq!(decode_append_reply(with_backlog), Ok(Ok(())));
    }

    proptest! {
        #[test]
        fn garbage_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let bytes = Bytes::from(bytes);
            let _ = AppendRequestBody::decode(bytes.clone());
            let _ = VoteRequestBody::decode(bytes.clone());
            let _ = VoteResponseBody::decode(bytes.clone());
            let _ = TransferLeaderRequestBody::decode(bytes.clone());
            let _ = SnapshotOffer::decode(bytes.clone());
            let _ = decode_vote(bytes);
        }

        #[test]
        fn corrupt_append_never_panics(index in 0_usize..200, byte: u8) {
            let mut bytes = joined(&append().encode()).to_vec();
            let index = index % bytes.len();
            bytes[index] = byte;
            let _ = AppendRequestBody::decode(Bytes::from(bytes));
        }
    }

    #[test]
    fn small_entry_does_not_keep_the_read_buffer_allocated() {
        for (len, is_copied) in [(200, true), (READ_BUFFER_BYTES / 2, false)] {
            let mut sent = append();
            let EntryPayload::Normal(data) = &mut sent.entries[1].payload else {
                panic!("expected a normal entry")
            };
            data.body = vec![7; len].into();
            let buffer = Bytes::from(joined(&sent.encode()).to_vec());
            let decoded = AppendRequestBody::decode(buffer.clone()).unwrap();
            assert_eq!((buffer.is_unique(), decoded.payload_bytes()), (is_copied, sent.payload_bytes()));
        }
    }
}
