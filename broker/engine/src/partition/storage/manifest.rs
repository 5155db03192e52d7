//! The manifest: a replica's state as of one applied entry. It is stored in the state file next to the
//! segments, and also serves as the Raft snapshot from which a lagging or new replica is built. It lists the
//! segments but does not contain their data.

use bytes::BufMut;
use partition_log::{
    AppendTimesBySegment, LogStateSnapshot, MAX_TRACKED_BATCHES, decode_times, encode_times,
};
use raft_store::envelope_codec::CodecError;
use raft_store::raft_type_codec::{
    RaftTypeDecodeError, decode_membership, decode_optional_log_id, encode_membership, encode_optional_log_id,
};
use raft_store::{LogId, LogPosition, StoredMembership};

use super::compaction_state::CompactionState;
use crate::metadata::feature_level;
use crate::partition::mirror::write_mode::WriteModeState;
use crate::partition::transaction::state::PartitionTransactions;
use crate::queue::QueueAckStates;

/// Format version without segment append times. Used for state files and for snapshot offers below feature
/// level `SECOND_RELEASE`, unless the content requires a later version.
const VERSION: u8 = 1;
/// Format version that adds segment append times.
const VERSION_TIMES: u8 = 2;
/// Format version that adds queue ack states. The append times may be empty. Used if the partition has
/// queues.
const VERSION_ACK_STATES: u8 = 3;
/// Format version that adds the compaction state. Used if compaction was ever requested.
const VERSION_COMPACTED: u8 = 4;
/// Format version that adds the transaction state. Used if the partition has any.
const VERSION_TRANSACTIONS: u8 = 5;
/// Format version that adds the write mode. Used if the partition has ever taken part in a mirror.
const VERSION_WRITE_MODE: u8 = 6;

/// State of a replica as of one applied entry.
///
/// | offset | size | field, little endian |
/// |---|---|---|
/// | 0 | 1 | version: 1; 2 adds append times, 3 ack states, 4 compaction state, 5 transactions, 6 write mode |
/// | 1 | 17 | log id of the last applied entry, optional |
/// | 18 | 17 | log id of the entry that set the membership, optional |
/// | 35 | 4 | length m of the membership |
/// | 39 | m | membership, as in a Raft entry |
/// | 39 + m | 4 | since version 2: length t of the append times |
/// | 43 + m | t | since version 2: append times of each segment, as in `segments.taken` |
/// | 43 + m + t | 4 | since version 3: length q of the ack states |
/// | 47 + m + t | q | since version 3: ack state of each queue, in envelopes of [`crate::queue`] |
/// | 47 + m + t + q | 48 | since version 4: [`CompactionState`] |
/// | 95 + m + t + q | 4 | since version 5: length x of the transaction state |
/// | 99 + m + t + q | x | since version 5: envelopes of [`PartitionTransactions`] |
/// | 99 + m + t + q + x | 26 | since version 6: [`WriteModeState`] |
/// | … | … | partition log state, in its own layout, to the end |
#[derive(Debug, Clone)]
pub struct ReplicaStateManifest {
    /// The last applied entry.
    pub last_applied: Option<LogId>,
    /// Raft membership as of the last applied entry.
    pub membership: StoredMembership,
    /// Ack state of each queue as of the last applied entry.
    pub ack_states: QueueAckStates,
    /// Compaction progress.
    pub compaction: CompactionState,
    /// Transaction state as of the last applied entry.
    pub transactions: PartitionTransactions,
    /// The write mode as of the last applied entry.
    pub write_mode: WriteModeState,
    /// Segments, offsets, producers and leader epochs as of the last applied entry.
    pub state: LogStateSnapshot,
    /// Number of times that compaction had replaced segments when the manifest was captured. Not encoded.
    pub replacements: u64,
}

/// Why a manifest could not be decoded.
#[derive(Debug, thiserror::Error)]
pub enum ManifestDecodeError {
    /// The format is newer than this build.
    #[error("unsupported manifest version {0}: this build supports {VERSION} to {VERSION_WRITE_MODE}")]
    Version(u8),
    /// The manifest is truncated.
    #[error("manifest is truncated")]
    Truncated,
    /// The write mode is unknown.
    #[error("unknown write mode in manifest")]
    WriteMode,
    /// A log id or the membership is invalid.
    #[error("invalid Raft state in manifest")]
    Raft(#[from] RaftTypeDecodeError),
    /// The partition log state is invalid.
    #[error("invalid partition log state in manifest: {0}")]
    Log(String),
    /// The queue ack state or the transaction state is invalid.
    #[error("invalid queue ack state or transaction state in manifest")]
    Codec(#[from] CodecError),
}

impl ReplicaStateManifest {
    /// Position of the last applied entry.
    #[must_use]
    pub fn position(&self) -> Option<LogPosition> {
        self.last_applied.as_ref().map(LogPosition::from_log_id)
    }

    /// Estimates the encoded size, and errs on the high side.
    pub(crate) fn estimated_bytes(&self) -> u64 {
        const SEGMENT_BYTES: usize = 80;
        const ACK_ENTRY_BYTES: usize = 24;
        let segments = self.state.segments.len() + self.state.remote.len();
        let acks: usize = self.ack_states.iter().map(|(_, acks)| acks.done.len() + acks.retries.len()).sum();
        self.state.producers.encoded_bytes() * MAX_TRACKED_BATCHES as u64
            + 2 * self.transactions.estimated_bytes()
            + (segments * SEGMENT_BYTES + acks * ACK_ENTRY_BYTES) as u64
    }

    /// Encodes the manifest for a state file.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        self.encode_inner(None, self.ack_states.encode())
    }

    /// Encodes the manifest for a replica that pulls the segments. `times` gives that replica the real age of
    /// the records.
    #[must_use]
    pub fn encode_for_peer(&self, times: &AppendTimesBySegment, level: u32) -> Vec<u8> {
        match level {
            feature_level::STATE_LIMITS.. => self.encode_inner(Some(times), self.ack_states.encode()),
            feature_level::SECOND_RELEASE.. => {
                self.encode_inner(Some(times), self.ack_states.encode_for_message())
            }
            _ => self.encode(),
        }
    }

    fn encode_inner(&self, times: Option<&AppendTimesBySegment>, ack_states: Vec<u8>) -> Vec<u8> {
        let mut members = Vec::new();
        encode_membership(self.membership.membership(), &mut members);
        let mut out = Vec::with_capacity(64 + members.len());
        let has_write_mode = self.write_mode != WriteModeState::default();
        let has_transactions = has_write_mode || !self.transactions.is_empty();
        let is_compacted = has_transactions || self.compaction != CompactionState::default();
        let has_ack_states = is_compacted || !self.ack_states.is_empty();
        out.put_u8(match (is_compacted, has_ack_states, times) {
            _ if has_write_mode => VERSION_WRITE_MODE,
            _ if has_transactions => VERSION_TRANSACTIONS,
            (true, ..) => VERSION_COMPACTED,
            (false, true, _) => VERSION_ACK_STATES,
            (false, false, Some(_)) => VERSION_TIMES,
            (false, false, None) => VERSION,
        });
        encode_optional_log_id(self.last_applied.as_ref(), &mut out);
        encode_optional_log_id(self.membership.log_id().as_ref(), &mut out);
        out.put_u32_le(u32::try_from(members.len()).unwrap_or(u32::MAX));
        out.extend_from_slice(&members);
        if times.is_some() || has_ack_states {
            put_length_prefixed(&times.map(encode_times).unwrap_or_default(), &mut out);
        }
        if has_ack_states {
            put_length_prefixed(&ack_states, &mut out);
        }
        if is_compacted {
            out.extend_from_slice(&self.compaction.encode());
        }
        if has_transactions {
            put_length_prefixed(&self.transactions.encode(), &mut out);
        }
        if has_write_mode {
            out.extend_from_slice(&self.write_mode.encode());
        }
        out.extend_from_slice(&self.state.encode());
        out
    }

    /// Decodes a manifest.
    ///
    /// # Errors
    /// [`ManifestDecodeError`] if the bytes are invalid. Declared lengths are checked before any allocation.
    pub fn decode(bytes: &[u8]) -> Result<Self, ManifestDecodeError> {
        let (version, mut rest) = bytes.split_first().ok_or(ManifestDecodeError::Truncated)?;
        if !(VERSION..=VERSION_WRITE_MODE).contains(version) {
            return Err(ManifestDecodeError::Version(*version));
        }
        let last_applied = decode_optional_log_id(&mut rest)?;
        let membership_log_id = decode_optional_log_id(&mut rest)?;
        let (mut members, mut rest) = split_length_prefixed(rest)?;
        let membership = StoredMembership::new(membership_log_id, decode_membership(&mut members)?);
        let (mut times, mut ack_states) = (AppendTimesBySegment::new(), QueueAckStates::default());
        if *version >= VERSION_TIMES {
            let (encoded, state) = split_length_prefixed(rest)?;
            (times, rest) = (decode_times(encoded), state);
        }
        if *version >= VERSION_ACK_STATES {
            let (encoded, state) = split_length_prefixed(rest)?;
            (ack_states, rest) = (QueueAckStates::decode(encoded)?, state);
        }
        let mut compaction = CompactionState::default();
        if *version >= VERSION_COMPACTED {
            let (encoded, state) = rest.split_first_chunk().ok_or(ManifestDecodeError::Truncated)?;
            (compaction, rest) = (CompactionState::decode(encoded), state);
        }
        let mut transactions = PartitionTransactions::default();
        if *version >= VERSION_TRANSACTIONS {
            let (encoded, state) = split_length_prefixed(rest)?;
            (transactions, rest) = (PartitionTransactions::decode(encoded)?, state);
        }
        let mut write_mode = WriteModeState::default();
        if *version >= VERSION_WRITE_MODE {
            let (encoded, state) = rest.split_first_chunk().ok_or(ManifestDecodeError::Truncated)?;
            (write_mode, rest) =
                (WriteModeState::decode(encoded).ok_or(ManifestDecodeError::WriteMode)?, state);
        }
        let mut state =
            LogStateSnapshot::decode(rest).map_err(|error| ManifestDecodeError::Log(error.to_string()))?;
        for segment in &mut state.segments {
            segment.append_times = times.get(&segment.base.0).copied();
        }
        Ok(Self {
            last_applied,
            membership,
            ack_states,
            compaction,
            transactions,
            write_mode,
            state,
            replacements: 0,
        })
    }
}

fn put_length_prefixed(part: &[u8], out: &mut Vec<u8>) {
    out.put_u32_le(u32::try_from(part.len()).unwrap_or(u32::MAX));
    out.extend_from_slice(part);
}

/// Splits off a length-prefixed section. Returns the section and the remaining bytes.
fn split_length_prefixed(bytes: &[u8]) -> Result<(&[u8], &[u8]), ManifestDecodeError> {
    let (length, rest) = bytes.split_first_chunk::<4>().ok_or(ManifestDecodeError::Truncated)?;
    let length = usize::try_from(u32::from_le_bytes(*length)).unwrap_or(usize::MAX);
    rest.split_at_checked(length).ok_or(ManifestDecodeError::Truncated)
}

#[cfg(test)]
mod tests {
    use partition_log::{AppendTimeRange, SegmentInfo};
    use uuid::Uuid;
    use wire::ids::{Offset, ProducerId};

    use super::*;
    use crate::partition::transaction::state::TransactionEnd;
    use crate::queue::{AckChange, QueueId};
    use crate::transaction::{ProducerIdentity, TxnOutcome};

    fn example() -> ReplicaStateManifest {
        let segment = SegmentInfo {
            base: Offset(0),
            next: Offset(1),
            len: 70,
            max_timestamp: 5,
            crc: 6,
            index_entries: 1,
            index_crc: 7,
            time_index_crc: 8,
            append_times: Some(AppendTimeRange { first_ms: 258, last_ms: 3 }),
            generation: 0,
        };
        let state = LogStateSnapshot {
            next_offset: Offset(1),
            segments: vec![segment],
            ..LogStateSnapshot::default()
        };
        let (membership, ack_states) = (StoredMembership::default(), QueueAckStates::default());
        ReplicaStateManifest {
            last_applied: None,
            membership,
            ack_states,
            compaction: CompactionState::default(),
            transactions: PartitionTransactions::default(),
            write_mode: WriteModeState::default(),
            state,
            replacements: 0,
        }
    }

    #[test]
    fn ack_states_are_encoded_between_times_and_log_state() {
        let mut example = example();
        let without = example.encode();
        let queue = QueueId(Uuid::from_u128(7));
        example.ack_states.apply(queue, &AckChange::Open { metadata_version: 1, start_offset: 5 });
        let times = AppendTimesBySegment::from([(0, AppendTimeRange { first_ms: 258, last_ms: 3 })]);
        for (bytes, append_times) in [
            (example.encode(), None),
            (example.encode_for_peer(&times, feature_level::NEWEST), times.get(&0).copied()),
        ] {
            let read = ReplicaStateManifest::decode(&bytes).unwrap();
            assert_eq!(
                (&read.ack_states, read.state.segments[0].append_times),
                (&example.ack_states, append_times)
            );
            assert_eq!((bytes[0], &bytes[1..39]), (3, &without[1..39]));
            assert!((0..bytes.len()).all(|len| ReplicaStateManifest::decode(&bytes[..len]).is_err()));
        }
    }

    #[test]
    fn compaction_state_is_encoded_before_log_state() {
        let (mut example, plain) = (example(), example().encode());
        example.compaction.target.end = Offset(258);
        let bytes = example.encode();
        let before = plain.len() - example.state.encode().len();
        // Empty append times and ack states, then the six compaction fields, of which only the first is set.
        let golden = [&[0; 8][..], &[2, 1, 0, 0, 0, 0, 0, 0], &[0; 40]].concat();
        assert_eq!(
            (bytes[0], &bytes[1..before], &bytes[before..before + 56]),
            (4, &plain[1..before], &golden[..])
        );
        assert_eq!(ReplicaStateManifest::decode(&bytes).unwrap().compaction, example.compaction);
        assert!((0..bytes.len()).all(|len| ReplicaStateManifest::decode(&bytes[..len]).is_err()));
    }

    #[test]
    fn transactions_are_encoded_before_log_state() {
        let (mut example, plain) = (example(), example().encode());
        let producer = |id| ProducerIdentity { id: ProducerId(id), epoch: 3 };
        for (id, number) in [(258, 300), (259, 301)] {
            assert!(example.transactions.begin(producer(id), number, 4));
            example.transactions.record_batch(ProducerId(id), Offset(id));
        }
        let end = TransactionEnd::new(producer(258), 300, TxnOutcome::Abort, 5).unwrap();
        example.transactions.end(&end, Some(Offset(260)), 5);
        let bytes = example.encode();
        let before = plain.len() - example.state.encode().len();
        // The append times, ack states and compaction state are all empty.
        let from = before + 56;
        assert_eq!((bytes[0], &bytes[1..before], &bytes[before..from]), (5, &plain[1..before], &[0; 56][..]));
        let stored = &bytes[from..bytes.len() - example.state.encode().len()];
        assert_eq!((stored.len(), crc32c::crc32c(stored)), (81, 142_665_033));
        assert_eq!(ReplicaStateManifest::decode(&bytes).unwrap().transactions, example.transactions);
        assert!((0..bytes.len()).all(|len| ReplicaStateManifest::decode(&bytes[..len]).is_err()));
    }

    #[test]
    fn write_mode_is_encoded_before_log_state() {
        let (mut example, plain) = (example(), example().encode());
        example.write_mode = WriteModeState {
            mode: crate::partition::WriteMode::Sealed,
            has_copied: true,
            generation: 2,
            copied_end: Offset(3),
            lost_records: 4,
        };
        let bytes = example.encode();
        let before = plain.len() - example.state.encode().len();
        // The append times, ack states, compaction state and transaction state are all empty.
        let golden =
            [&[0; 60][..], &[1, 1], &[2, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 4], &[0; 7]].concat();
        assert_eq!((bytes[0], &bytes[before..before + golden.len()]), (6, &golden[..]));
        assert_eq!(ReplicaStateManifest::decode(&bytes).unwrap().write_mode, example.write_mode);
        assert!((0..bytes.len()).all(|len| ReplicaStateManifest::decode(&bytes[..len]).is_err()));
    }

    #[test]
    fn append_times_are_encoded_only_in_snapshot_offers() {
        let (example, times) =
            (example(), AppendTimesBySegment::from([(0, AppendTimeRange { first_ms: 258, last_ms: 3 })]));
        let (file, offer) = (example.encode(), example.encode_for_peer(&times, feature_level::NEWEST));
        let before = file.len() - example.state.encode().len();
        assert_eq!((file[0], offer[0], &file[1..before]), (1, 2, &offer[1..before]));
        let golden =
            [&[24, 0, 0, 0][..], &[0; 8], &[2, 1, 0, 0, 0, 0, 0, 0], &[3, 0, 0, 0, 0, 0, 0, 0]].concat();
        assert_eq!(offer[before..before + 28], golden);
        assert_eq!(offer[before + 28..], file[before..]);
        assert_eq!(ReplicaStateManifest::decode(&offer).unwrap().state, example.state);
        assert_eq!(ReplicaStateManifest::decode(&file).unwrap().state.segments[0].append_times, None);
        assert!((0..offer.len()).all(|len| ReplicaStateManifest::decode(&offer[..len]).is_err()));
    }
}
