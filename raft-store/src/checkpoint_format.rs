//! WAL checkpoints. A checkpoint records the state of every group at one log sequence number (LSN), so that
//! older WAL files can be released.
//!
//! A checkpoint is a framed file (`disk::framed_file`, magic `ALTRCKPT`). The two newest checkpoints are kept, and
//! a WAL file is only released once the older of them no longer needs it. If the newest checkpoint is
//! corrupt, the full state can still be recovered from the older one and the WAL.
//!
//! Payload, little endian:
//!
//! | size | field |
//! |---|---|
//! | 8 | id |
//! | 8 | LSN: the checkpoint includes the effect of every frame up to this LSN |
//! | 8 | sequence number of the oldest WAL file that is needed |
//! | 8 | LSN of the first frame of that file |
//! | 4 | number of groups |
//! | … | groups |
//!
//! Layout of each group:
//!
//! | size | field |
//! |---|---|
//! | 8 | group |
//! | 8 | replica |
//! | 16 | topic UUID |
//! | 4 | partition |
//! | 8 | LSN of the group's creation |
//! | 1 | flags: bit 0 has vote, bit 1 has purged, bit 2 has committed, bit 3 has flush mark, bit 4 corrupt |
//! | 17 | vote |
//! | 16 | purged: term, index |
//! | 16 | committed: term, index |
//! | 48 | flush mark: applied term, applied index, next offset, segment base, synced length, state index |

use std::collections::BTreeMap;
use std::path::Path;

use bytes::{Buf, BufMut};
use disk::framed_file::{self, FramedFileError};
use disk::{Disk, DiskError};
use uuid::Uuid;

use crate::data_dir_layout;
use crate::raft_type_codec;
use crate::types::{LogPosition, Vote};
use crate::wal_event_observer::{CheckpointedReplica, GroupReplicaId, WalEvent};

/// Magic bytes of a checkpoint file.
pub(crate) const MAGIC: [u8; 8] = *b"ALTRCKPT";
/// Format version of the checkpoint payload.
pub(crate) const VERSION: u16 = 1;

const ENCODED_GROUP_LEN: usize = 8 + 8 + 16 + 4 + 8 + 1 + raft_type_codec::VOTE_LEN + 16 + 16 + 48;

/// Records how far a replica's segment and state files have been flushed to disk. After a restart, the
/// replica resumes from this point.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ReplicaFlushPosition {
    /// The Raft group ID.
    pub group: u64,
    /// The replica ID.
    pub replica: u64,
    /// The last entry that is contained in the replica's fsynced files.
    pub applied: LogPosition,
    /// The offset that will be assigned to the next record.
    pub next_offset: u64,
    /// Base offset of the active segment.
    pub segment_base: u64,
    /// Number of bytes of the active segment that have been fsynced.
    pub synced_len: u64,
    /// The Raft index in the name of the state file `state-<index>.snap`, or 0 if there is no state file.
    pub state_index: u64,
}

/// The state of one Raft group in a checkpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CheckpointedGroupState {
    pub(crate) group: u64,
    pub(crate) replica: u64,
    pub(crate) topic: Uuid,
    pub(crate) partition: u32,
    pub(crate) created_lsn: u64,
    pub(crate) vote: Option<Vote>,
    pub(crate) purged: Option<LogPosition>,
    pub(crate) committed: Option<LogPosition>,
    pub(crate) flush_mark: Option<ReplicaFlushPosition>,
    pub(crate) corrupt: bool,
}

/// The state of all Raft groups in the WAL at one LSN.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct WalCheckpoint {
    pub(crate) id: u64,
    pub(crate) lsn: u64,
    pub(crate) oldest_needed_file: u64,
    pub(crate) oldest_needed_lsn: u64,
    pub(crate) groups: BTreeMap<u64, CheckpointedGroupState>,
}

impl WalCheckpoint {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(36 + self.groups.len() * ENCODED_GROUP_LEN);
        for field in [self.id, self.lsn, self.oldest_needed_file, self.oldest_needed_lsn] {
            out.put_u64_le(field);
        }
        // The count always fits in a `u32`, because that many groups would not fit in memory.
        out.put_u32_le(u32::try_from(self.groups.len()).unwrap_or(u32::MAX));
        for group in self.groups.values() {
            group.encode(&mut out);
        }
        assert_eq!(
            out.len(),
            36 + self.groups.len() * ENCODED_GROUP_LEN,
            "each group must encode to exactly ENCODED_GROUP_LEN bytes"
        );
        out
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let rest = &mut bytes;
        let id = rest.try_get_u64_le().ok()?;
        let lsn = rest.try_get_u64_le().ok()?;
        let oldest_needed_file = rest.try_get_u64_le().ok()?;
        let oldest_needed_lsn = rest.try_get_u64_le().ok()?;
        let count = usize::try_from(rest.try_get_u32_le().ok()?).ok()?;
        if rest.len() != count.checked_mul(ENCODED_GROUP_LEN)? {
            return None;
        }
        let mut groups = BTreeMap::new();
        for _ in 0..count {
            let group = CheckpointedGroupState::decode(rest)?;
            groups.insert(group.group, group);
        }
        Some(Self { id, lsn, oldest_needed_file, oldest_needed_lsn, groups })
    }

    /// Converts the checkpoint into an event for the WAL observer.
    pub(crate) fn to_event(&self) -> WalEvent {
        let to_replica = |group: &CheckpointedGroupState| CheckpointedReplica {
            owner: GroupReplicaId { group: group.group, replica: group.replica },
            vote: group.vote,
            purged: group.purged,
            applied: group.flush_mark.map(|mark| mark.applied),
        };
        WalEvent::Checkpoint { id: self.id, replicas: self.groups.values().map(to_replica).collect() }
    }

    /// Writes the checkpoint file and syncs it to disk.
    pub(crate) fn save(&self, disk: &dyn Disk, root: &Path) -> Result<(), DiskError> {
        framed_file::write_framed(
            disk,
            &data_dir_layout::checkpoint_file(root, self.id),
            MAGIC,
            VERSION,
            &self.encode(),
        )
    }

    /// Reads a checkpoint. Returns `None` if it is corrupt or has a version that this build does not support.
    ///
    /// # Errors
    /// Fails only on resource exhaustion, which does not imply that the checkpoint is corrupt.
    pub(crate) fn load(disk: &dyn Disk, root: &Path, id: u64) -> Result<Option<Self>, DiskError> {
        match framed_file::read_framed(disk, &data_dir_layout::checkpoint_file(root, id), MAGIC) {
            Err(FramedFileError::Disk(error)) if error.is_resource_exhausted() => Err(error),
            Ok((VERSION, payload)) => Ok(Self::decode(&payload).filter(|checkpoint| checkpoint.id == id)),
            Ok(_) | Err(_) => Ok(None),
        }
    }
}

impl CheckpointedGroupState {
    fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.group);
        out.put_u64_le(self.replica);
        out.put_slice(self.topic.as_bytes());
        out.put_u32_le(self.partition);
        out.put_u64_le(self.created_lsn);
        let flags = [
            self.vote.is_some(),
            self.purged.is_some(),
            self.committed.is_some(),
            self.flush_mark.is_some(),
            self.corrupt,
        ];
        out.put_u8(flags.iter().enumerate().fold(0, |byte, (bit, set)| byte | u8::from(*set) << bit));
        match &self.vote {
            Some(vote) => raft_type_codec::encode_vote(vote, out),
            None => out.put_bytes(0, raft_type_codec::VOTE_LEN),
        }
        for position in [self.purged, self.committed] {
            put_position(position.unwrap_or_default(), out);
        }
        let mark = self.flush_mark.unwrap_or_default();
        put_position(mark.applied, out);
        for field in [mark.next_offset, mark.segment_base, mark.synced_len, mark.state_index] {
            out.put_u64_le(field);
        }
    }

    fn decode(rest: &mut &[u8]) -> Option<Self> {
        let group = rest.try_get_u64_le().ok()?;
        let replica = rest.try_get_u64_le().ok()?;
        let mut topic = [0; 16];
        rest.try_copy_to_slice(&mut topic).ok()?;
        let partition = rest.try_get_u32_le().ok()?;
        let created_lsn = rest.try_get_u64_le().ok()?;
        let flags = rest.try_get_u8().ok()?;
        let has_flag = |bit: u8| flags & (1 << bit) != 0;
        let vote = raft_type_codec::decode_vote(rest).ok()?;
        let purged = get_position(rest)?;
        let committed = get_position(rest)?;
        let mark = ReplicaFlushPosition {
            group,
            replica,
            applied: get_position(rest)?,
            next_offset: rest.try_get_u64_le().ok()?,
            segment_base: rest.try_get_u64_le().ok()?,
            synced_len: rest.try_get_u64_le().ok()?,
            state_index: rest.try_get_u64_le().ok()?,
        };
        Some(Self {
            group,
            replica,
            topic: Uuid::from_bytes(topic),
            partition,
            created_lsn,
            vote: has_flag(0).then_some(vote),
            purged: has_flag(1).then_some(purged),
            committed: has_flag(2).then_some(committed),
            flush_mark: has_flag(3).then_some(mark),
            corrupt: has_flag(4),
        })
    }
}

fn put_position(position: LogPosition, out: &mut Vec<u8>) {
    out.put_u64_le(position.term);
    out.put_u64_le(position.index);
}

fn get_position(rest: &mut &[u8]) -> Option<LogPosition> {
    Some(LogPosition { term: rest.try_get_u64_le().ok()?, index: rest.try_get_u64_le().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn sample_checkpoint() -> WalCheckpoint {
        let full = CheckpointedGroupState {
            group: 7,
            replica: 8,
            topic: Uuid::from_u128(9),
            partition: 10,
            created_lsn: 11,
            vote: Some(Vote::new_committed(3, 8)),
            purged: Some(LogPosition { term: 2, index: 50 }),
            committed: Some(LogPosition { term: 3, index: 60 }),
            flush_mark: Some(ReplicaFlushPosition {
                group: 7,
                replica: 8,
                applied: LogPosition { term: 3, index: 55 },
                next_offset: 500,
                segment_base: 400,
                synced_len: 4096,
                state_index: 55,
            }),
            corrupt: false,
        };
        let empty = CheckpointedGroupState {
            group: 12,
            replica: 13,
            vote: None,
            purged: None,
            committed: None,
            flush_mark: None,
            corrupt: true,
            ..full.clone()
        };
        let groups = BTreeMap::from([(7, full), (12, empty)]);
        WalCheckpoint { id: 1, lsn: 2, oldest_needed_file: 3, oldest_needed_lsn: 4, groups }
    }

    #[test]
    fn checkpoint_round_trips_and_has_documented_length() {
        let bytes = sample_checkpoint().encode();
        assert_eq!(bytes.len(), 36 + 2 * ENCODED_GROUP_LEN);
        assert_eq!(WalCheckpoint::decode(&bytes), Some(sample_checkpoint()));
    }

    #[test]
    fn checkpoint_encoding_matches_golden_bytes() {
        let bytes = sample_checkpoint().encode();
        assert_eq!(
            crc32c::crc32c(&bytes),
            0x34a1_578f,
            "the checkpoint layout changed, which requires a new format version"
        );
        assert_eq!(&bytes[..9], &[1, 0, 0, 0, 0, 0, 0, 0, 2]);
        assert_eq!(bytes[36], 7);
        assert_eq!(bytes[36 + 44], 0b1111);
    }

    #[test]
    fn group_count_exceeding_payload_is_rejected() {
        let mut bytes = sample_checkpoint().encode();
        bytes[32..36].copy_from_slice(&u32::MAX.to_le_bytes());
        assert_eq!(WalCheckpoint::decode(&bytes), None);
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes: Vec<u8>) {
            let _ = WalCheckpoint::decode(&bytes);
        }
    }
}
