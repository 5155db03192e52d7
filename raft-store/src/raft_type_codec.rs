//! Binary encoding of openraft's types. These fixed little-endian layouts are used in the WAL, in checkpoints
//! and in peer RPCs.
//!
//! openraft's serde representations change between releases, so they are never stored or sent.
//!
//! | type | layout |
//! |---|---|
//! | log id | term u64, index u64 |
//! | optional log id | present u8 (0 or 1), term u64, index u64 (both 0 if absent) |
//! | vote | term u64, node u64, committed u8 |
//! | membership | version u8 = 1, configs u16, nodes u32, then configs × (count u32, count × node u64), then nodes × (node u64, broker u32) |
//! | payload | kind u8 (0 blank, 1 normal, 2 membership), then the body: nothing, the entry's own bytes, or a membership |

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut, Bytes};

use crate::types::{EntryData, LeaderId, LogId, LogPosition, Membership, Payload, ReplicaHostBroker, Vote};

/// Kind byte of a blank payload.
pub const KIND_BLANK: u8 = 0;
/// Kind byte of a normal payload, which carries state machine data.
pub const KIND_NORMAL: u8 = 1;
/// Kind byte of a membership change.
pub const KIND_MEMBERSHIP: u8 = 2;

/// Length in bytes of an encoded vote.
pub const VOTE_LEN: usize = 17;
/// Length in bytes of an encoded log id.
pub const LOG_ID_LEN: usize = 16;
/// Length in bytes of an encoded optional log id.
pub const OPTIONAL_LOG_ID_LEN: usize = 17;

const MEMBERSHIP_VERSION: u8 = 1;

/// An error while decoding a Raft type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RaftTypeDecodeError {
    /// The input ends before the value is complete.
    #[error("{type_name} is truncated")]
    Truncated {
        /// The name of the type being decoded.
        type_name: &'static str,
    },
    /// The input has extra bytes after the value.
    #[error("{remaining} trailing bytes after {type_name}")]
    TrailingBytes {
        /// The name of the type being decoded.
        type_name: &'static str,
        /// The number of extra bytes.
        remaining: usize,
    },
    /// The payload kind is not supported by this build.
    #[error("unknown payload kind {0}")]
    UnknownKind(u8),
    /// The encoding version is not supported by this build.
    #[error("unsupported {type_name} version {version}")]
    UnknownVersion {
        /// The name of the type being decoded.
        type_name: &'static str,
        /// The version byte that was read.
        version: u8,
    },
    /// A flag byte is neither 0 nor 1, or the fields of the value are inconsistent.
    #[error("invalid {type_name}: its fields are inconsistent")]
    Invalid {
        /// The name of the type being decoded.
        type_name: &'static str,
    },
}

/// Returns the kind byte and body of a payload. The body of a normal payload shares the entry's buffer and is
/// not copied.
#[must_use]
pub fn encode_payload(payload: &Payload) -> (u8, Bytes) {
    match payload {
        Payload::Blank => (KIND_BLANK, Bytes::new()),
        Payload::Normal(data) => (KIND_NORMAL, data.body.clone()),
        Payload::Membership(membership) => {
            let mut body = Vec::new();
            encode_membership(membership, &mut body);
            (KIND_MEMBERSHIP, Bytes::from(body))
        }
    }
}

/// Computes the digest of an entry from its kind and the CRC-32C of the body that [`encode_payload`] returns.
/// Entries at the same log position must have the same digest.
#[must_use]
pub const fn digest(kind: u8, body_crc: u32) -> u32 {
    body_crc.rotate_left(8) ^ kind as u32
}

/// Decodes a payload from its kind byte and body. The body of a normal payload is passed through unchanged.
///
/// # Errors
/// [`RaftTypeDecodeError::UnknownKind`], or another [`RaftTypeDecodeError`] if a blank or membership body is malformed.
pub fn decode_payload(kind: u8, body: Bytes) -> Result<Payload, RaftTypeDecodeError> {
    match kind {
        KIND_BLANK if body.is_empty() => Ok(Payload::Blank),
        KIND_BLANK => {
            Err(RaftTypeDecodeError::TrailingBytes { type_name: "blank payload", remaining: body.len() })
        }
        KIND_NORMAL => Ok(Payload::Normal(EntryData::new(body))),
        KIND_MEMBERSHIP => {
            let mut rest = &body[..];
            let membership = decode_membership(&mut rest)?;
            if rest.is_empty() {
                Ok(Payload::Membership(membership))
            } else {
                Err(RaftTypeDecodeError::TrailingBytes { type_name: "membership", remaining: rest.len() })
            }
        }
        other => Err(RaftTypeDecodeError::UnknownKind(other)),
    }
}

/// Encodes a membership and appends it to `out`.
///
/// # Panics
/// Panics if the membership has more than 65,535 configs or 4 billion nodes. openraft uses at most three
/// configs.
pub fn encode_membership(membership: &Membership, out: &mut impl BufMut) {
    let configs = membership.get_joint_config();
    let nodes: Vec<_> = membership.nodes().collect();
    out.put_u8(MEMBERSHIP_VERSION);
    out.put_u16_le(u16::try_from(configs.len()).unwrap_or_else(|_| panic_count_overflow("configs")));
    out.put_u32_le(u32::try_from(nodes.len()).unwrap_or_else(|_| panic_count_overflow("nodes")));
    for config in configs {
        out.put_u32_le(u32::try_from(config.len()).unwrap_or_else(|_| panic_count_overflow("voters")));
        for voter in config {
            out.put_u64_le(*voter);
        }
    }
    for (id, node) in nodes {
        out.put_u64_le(*id);
        out.put_u32_le(node.broker);
    }
}

/// Panics on a count that is too large to encode. Such a count means that in-memory state is corrupt, so
/// stopping is safer than persisting or replicating it.
fn panic_count_overflow<T>(item_name: &str) -> T {
    panic!("cannot encode membership: too many {item_name}")
}

/// Decodes a membership from the start of `bytes` and advances the slice.
///
/// # Errors
/// [`RaftTypeDecodeError`] if the input is not a valid membership. No memory is allocated for counts that exceed the
/// input.
pub fn decode_membership(bytes: &mut &[u8]) -> Result<Membership, RaftTypeDecodeError> {
    let type_name = "membership";
    let truncated = |_| RaftTypeDecodeError::Truncated { type_name };
    let version = bytes.try_get_u8().map_err(truncated)?;
    if version != MEMBERSHIP_VERSION {
        return Err(RaftTypeDecodeError::UnknownVersion { type_name, version });
    }
    let config_count = bytes.try_get_u16_le().map_err(truncated)?;
    let node_count = bytes.try_get_u32_le().map_err(truncated)?;
    let mut configs = Vec::new();
    for _ in 0..config_count {
        let voters = bytes.try_get_u32_le().map_err(truncated)?;
        let mut config = BTreeSet::new();
        for _ in 0..voters {
            if !config.insert(bytes.try_get_u64_le().map_err(truncated)?) {
                return Err(RaftTypeDecodeError::Invalid { type_name });
            }
        }
        configs.push(config);
    }
    let mut nodes = BTreeMap::new();
    for _ in 0..node_count {
        let id = bytes.try_get_u64_le().map_err(truncated)?;
        let broker = bytes.try_get_u32_le().map_err(truncated)?;
        if nodes.insert(id, ReplicaHostBroker { broker }).is_some() {
            return Err(RaftTypeDecodeError::Invalid { type_name });
        }
    }
    if configs.is_empty() && nodes.is_empty() {
        return Ok(Membership::default());
    }
    Membership::new(configs, nodes).map_err(|_| RaftTypeDecodeError::Invalid { type_name })
}

/// Encodes a log ID and appends it to `out`.
pub fn encode_log_id(log_id: &LogId, out: &mut impl BufMut) {
    let position = LogPosition::from_log_id(log_id);
    out.put_u64_le(position.term);
    out.put_u64_le(position.index);
}

/// Decodes a log ID from the start of `bytes` and advances the slice.
///
/// # Errors
/// [`RaftTypeDecodeError::Truncated`].
pub fn decode_log_id(bytes: &mut &[u8]) -> Result<LogId, RaftTypeDecodeError> {
    let truncated = |_| RaftTypeDecodeError::Truncated { type_name: "log id" };
    let term = bytes.try_get_u64_le().map_err(truncated)?;
    let index = bytes.try_get_u64_le().map_err(truncated)?;
    Ok(LogPosition { term, index }.log_id())
}

/// Encodes an optional log ID and appends it to `out`.
pub fn encode_optional_log_id(log_id: Option<&LogId>, out: &mut impl BufMut) {
    let position = log_id.map(LogPosition::from_log_id);
    out.put_u8(u8::from(position.is_some()));
    let position = position.unwrap_or_default();
    out.put_u64_le(position.term);
    out.put_u64_le(position.index);
}

/// Decodes an optional log ID from the start of `bytes` and advances the slice.
///
/// # Errors
/// [`RaftTypeDecodeError::Truncated`], or [`RaftTypeDecodeError::Invalid`] if the presence byte is neither 0 nor 1.
pub fn decode_optional_log_id(bytes: &mut &[u8]) -> Result<Option<LogId>, RaftTypeDecodeError> {
    let type_name = "optional log id";
    let present = decode_bool(bytes, type_name)?;
    let log_id = decode_log_id(bytes)?;
    match (present, LogPosition::from_log_id(&log_id) == LogPosition::default()) {
        (true, _) => Ok(Some(log_id)),
        (false, true) => Ok(None),
        (false, false) => Err(RaftTypeDecodeError::Invalid { type_name }),
    }
}

/// Encodes a vote and appends it to `out`.
pub fn encode_vote(vote: &Vote, out: &mut impl BufMut) {
    out.put_u64_le(vote.leader_id.term);
    out.put_u64_le(vote.leader_id.voted_for);
    out.put_u8(u8::from(vote.committed));
}

/// Decodes a vote from the start of `bytes` and advances the slice.
///
/// # Errors
/// [`RaftTypeDecodeError::Truncated`], or [`RaftTypeDecodeError::Invalid`] if the committed byte is neither 0 nor 1.
pub fn decode_vote(bytes: &mut &[u8]) -> Result<Vote, RaftTypeDecodeError> {
    let truncated = |_| RaftTypeDecodeError::Truncated { type_name: "vote" };
    let term = bytes.try_get_u64_le().map_err(truncated)?;
    let voted_for = bytes.try_get_u64_le().map_err(truncated)?;
    let committed = decode_bool(bytes, "vote")?;
    Ok(Vote { leader_id: LeaderId { term, voted_for }, committed })
}

fn decode_bool(bytes: &mut &[u8], type_name: &'static str) -> Result<bool, RaftTypeDecodeError> {
    match bytes.try_get_u8().map_err(|_| RaftTypeDecodeError::Truncated { type_name })? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(RaftTypeDecodeError::Invalid { type_name }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn membership() -> Membership {
        let nodes = BTreeMap::from([
            (11, ReplicaHostBroker { broker: 1 }),
            (12, ReplicaHostBroker { broker: 2 }),
            (13, ReplicaHostBroker { broker: 3 }),
        ]);
        Membership::new(vec![BTreeSet::from([11, 12]), BTreeSet::from([12, 13])], nodes).unwrap()
    }

    #[test]
    fn membership_encoding_matches_golden_bytes() {
        let (kind, body) = encode_payload(&Payload::Membership(membership()));
        assert_eq!(kind, KIND_MEMBERSHIP);
        let golden: Vec<u8> = [
            &[1, 2, 0, 3, 0, 0, 0][..],
            &[2, 0, 0, 0, 11, 0, 0, 0, 0, 0, 0, 0, 12, 0, 0, 0, 0, 0, 0, 0],
            &[2, 0, 0, 0, 12, 0, 0, 0, 0, 0, 0, 0, 13, 0, 0, 0, 0, 0, 0, 0],
            &[11, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0],
            &[12, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0],
            &[13, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0],
        ]
        .concat();
        assert_eq!(&body[..], &golden[..]);
        assert_eq!(decode_payload(kind, body), Ok(Payload::Membership(membership())));
    }

    #[test]
    fn vote_and_log_id_encodings_match_golden_bytes() {
        let mut out = Vec::new();
        encode_vote(&Vote::new_committed(0x0102, 0x0304), &mut out);
        assert_eq!(out, [2, 1, 0, 0, 0, 0, 0, 0, 4, 3, 0, 0, 0, 0, 0, 0, 1]);
        assert_eq!(out.len(), VOTE_LEN);
        out.clear();
        encode_log_id(&LogPosition { term: 5, index: 6 }.log_id(), &mut out);
        assert_eq!(out, [5, 0, 0, 0, 0, 0, 0, 0, 6, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(out.len(), LOG_ID_LEN);
        out.clear();
        encode_optional_log_id(None, &mut out);
        assert_eq!(out, [0; OPTIONAL_LOG_ID_LEN]);
    }

    #[test]
    fn normal_payload_body_is_not_copied() {
        let body = Bytes::from(vec![7; 100]);
        let (kind, encoded) = encode_payload(&Payload::Normal(EntryData::new(body.clone())));
        assert_eq!(encoded.as_ptr(), body.as_ptr());
        assert_eq!(decode_payload(kind, encoded), Ok(Payload::Normal(EntryData::new(body))));
    }

    #[test]
    fn counts_exceeding_input_are_rejected() {
        const BYTES: [u8; 11] = [1, 255, 255, 255, 255, 255, 255, 255, 255, 255, 255];
        assert_eq!(
            decode_payload(KIND_MEMBERSHIP, Bytes::from_static(&BYTES)),
            Err(RaftTypeDecodeError::Truncated { type_name: "membership" })
        );
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_never_panics(kind: u8, bytes: Vec<u8>) {
            let _ = decode_payload(kind, Bytes::from(bytes.clone()));
            let _ = decode_vote(&mut &bytes[..]);
            let _ = decode_optional_log_id(&mut &bytes[..]);
            let _ = decode_membership(&mut &bytes[..]);
        }

        #[test]
        fn votes_round_trip(term: u64, node: u64, committed: bool) {
            let vote = Vote { leader_id: LeaderId { term, voted_for: node }, committed };
            let mut out = Vec::new();
            encode_vote(&vote, &mut out);
            prop_assert_eq!(decode_vote(&mut &out[..]), Ok(vote));
        }

        #[test]
        fn optional_log_ids_round_trip(id: Option<(u64, u64)>) {
            let id = id.map(|(term, index)| LogPosition { term, index }.log_id());
            let mut out = Vec::new();
            encode_optional_log_id(id.as_ref(), &mut out);
            prop_assert_eq!(decode_optional_log_id(&mut &out[..]), Ok(id));
        }
    }
}
