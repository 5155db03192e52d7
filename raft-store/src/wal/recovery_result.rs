//! The result of recovering the write-ahead log of a data directory.

use std::collections::BTreeMap;
use std::sync::Arc;

use uuid::Uuid;

use super::group_state::WalGroup;
use crate::checkpoint_format::ReplicaFlushPosition;
use crate::types::{LogPosition, Vote};

/// The groups found by WAL recovery, and a report of the recovery.
#[derive(Debug, Clone, Default)]
pub struct WalRecoveryResult {
    /// Every group that has a log in this WAL, by group ID.
    pub groups: BTreeMap<u64, RecoveredGroup>,
    /// Statistics and problems that were recorded during recovery.
    pub report: RecoveryReport,
}

/// The recovered state of one group's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveredGroup {
    /// The Raft group ID.
    pub group: u64,
    /// The replica ID, or 0 if the frame that created the group was lost.
    pub replica: u64,
    /// The topic ID, or the nil UUID for the metadata group.
    pub topic: Uuid,
    /// The partition index within the topic.
    pub partition: u32,
    /// How far the replica's own files have been flushed. Entries after this point must be applied again.
    pub flush_mark: Option<ReplicaFlushPosition>,
    /// Whether the group lost durable frames. If so, the replica must not rejoin the group and must be
    /// replaced (I4).
    pub corrupt: bool,
    /// The last entry, or the last purged entry if the log is empty.
    pub last: Option<LogPosition>,
    /// The last purged entry.
    pub purged: Option<LogPosition>,
    /// The last entry known to be committed.
    pub committed: Option<LogPosition>,
    /// The latest vote. The replica's own committed vote is downgraded to a candidate's vote (I9).
    pub vote: Option<Vote>,
}

/// Statistics and problems that were recorded during WAL recovery.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RecoveryReport {
    /// The ID of the checkpoint that recovery started from.
    pub checkpoint: Option<u64>,
    /// Number of checkpoint files that were corrupt and have been quarantined.
    pub corrupt_checkpoints: usize,
    /// Number of WAL files read.
    pub files: usize,
    /// Number of frames replayed.
    pub frames: u64,
    /// Number of bytes read.
    pub bytes: u64,
    /// Whether the last write was torn (incomplete) and has been discarded.
    pub torn_tail: bool,
    /// Number of frames whose header had a single flipped bit and was repaired.
    pub repaired_frames: u64,
    /// The LSN ranges `[from, to)` that were durable but are lost.
    pub lost_ranges: Vec<(u64, u64)>,
    /// The IDs of the groups that are marked as corrupt.
    pub corrupt_groups: Vec<u64>,
}

impl WalRecoveryResult {
    pub(super) fn from_groups(groups: &BTreeMap<u64, Arc<WalGroup>>, report: RecoveryReport) -> Self {
        Self {
            groups: groups.iter().map(|(id, group)| (*id, RecoveredGroup::from_group(group))).collect(),
            report,
        }
    }
}

impl RecoveredGroup {
    /// Captures the current state of a group's log in the form that recovery reports it.
    pub(super) fn from_group(group: &WalGroup) -> Self {
        let state = group.lock();
        Self {
            group: group.group,
            replica: group.replica,
            topic: group.topic,
            partition: group.partition,
            flush_mark: state.flush_mark,
            corrupt: state.corrupt,
            last: state.last(),
            purged: state.purged,
            committed: state.committed,
            vote: state.vote,
        }
    }
}
