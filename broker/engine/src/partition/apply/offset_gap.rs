//! The entry that skips offsets, and the gaps that the replicas of a broker have applied but not reported.

use std::collections::BTreeMap;
use std::sync::Mutex;

use disk::locked;
use partition_log::SegmentInfo;
use raft_store::EntryData;
use tokio::sync::Notify;
use wire::ids::{LeaderEpoch, Offset, RaftGroupId, ReplicaId};
use wire::limits::OFFSET_GAP_MIN;
use wire::record::{BATCH_HEADER_LEN, BatchHeader, filler};

use super::command::{IdleProducerAction, encode_append};
use crate::offset_gaps::OffsetGaps;

/// Maximum number of offsets that one batch covers.
const MAX_BATCH_OFFSETS: u64 = 1 << 31;
/// Marks the batches of a gap in their entry. The log replaces it with the leader's epoch.
const GAP_EPOCH: i32 = i32::MAX;

/// Encodes an append of empty batches that cover `size` offsets.
pub(crate) fn encode_gap(time_ms: i64, size: u64) -> EntryData {
    // Equal parts leave no small batch, which would share a segment with records.
    let count = size.div_ceil(MAX_BATCH_OFFSETS);
    let batch = |index| {
        filler(size * index / count..size * (index + 1) / count, LeaderEpoch(GAP_EPOCH.cast_unsigned()))
    };
    encode_append(time_ms, IdleProducerAction::Keep, &(0..count).map(batch).collect::<Vec<_>>())
}

/// Returns the large gaps of a stored log, whose report a restart or a recovery may have lost. Each has its own segments,
/// which are too small for a batch with records beside an empty one.
pub(crate) fn stored_gaps(segments: &[SegmentInfo]) -> OffsetGaps {
    let mut gaps = OffsetGaps::default();
    for segment in segments.iter().filter(|segment| segment.len <= 2 * BATCH_HEADER_LEN as u64) {
        if segment.next.0 - segment.base.0 >= OFFSET_GAP_MIN {
            gaps.insert(segment.base..segment.next);
        }
    }
    gaps
}

/// Adds the batch that was just appended at `start` to `gaps`, if it begins or continues one.
pub(super) fn record_if_gap(gaps: &mut OffsetGaps, header: &BatchHeader, start: Offset) {
    if header.record_count > 0 {
        return;
    }
    let size = header.next_offset().0 - header.base_offset;
    // A mirror or a restore copies a gap without its mark. Smaller empty batches usually replace compacted or
    // aborted records, and are too many to list.
    if header.leader_epoch == GAP_EPOCH || size >= OFFSET_GAP_MIN || gaps.end() == Some(start) {
        gaps.insert(start..Offset(start.0 + size));
    }
}

/// The gaps that wait for their report to the metadata group.
#[derive(Debug, Default)]
pub(crate) struct UnreportedGaps {
    by_group: Mutex<BTreeMap<RaftGroupId, (ReplicaId, OffsetGaps)>>,
    added: Notify,
}

impl UnreportedGaps {
    pub(crate) fn add(&self, group: RaftGroupId, replica: ReplicaId, gaps: OffsetGaps) {
        locked(&self.by_group).insert(group, (replica, gaps));
        self.added.notify_one();
    }

    /// Waits for gaps, and takes those of up to `limit` replicas.
    pub(crate) async fn take(&self, limit: usize) -> Vec<(RaftGroupId, ReplicaId, OffsetGaps)> {
        while locked(&self.by_group).is_empty() {
            self.added.notified().await;
        }
        let oldest = std::iter::from_fn(|| locked(&self.by_group).pop_first()).take(limit);
        oldest.map(|(group, (replica, gaps))| (group, replica, gaps)).collect()
    }
}
