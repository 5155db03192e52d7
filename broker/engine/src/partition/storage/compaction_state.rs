//! Compaction progress of a partition: the replicated target, and what the local replica has completed.

use partition_log::CompactionBounds;
use tokio::time::Instant;
use wire::ids::Offset;

use super::compaction_delay::CompactionDelay;

/// Compaction progress of a partition. The offsets never decrease, except that each request resets `completed` in
/// the schedule topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CompactionState {
    /// The bounds up to which every replica must compact.
    pub target: CompactionBounds,
    /// All replicas have compacted the log below this offset.
    pub completed_by_all: Offset,
    /// Time of the entry that set `completed_by_all`, in Unix milliseconds.
    pub completed_by_all_ms: i64,
    /// The bounds up to which this replica has compacted.
    pub completed: CompactionBounds,
}

impl CompactionState {
    /// Encoded length in bytes.
    pub(crate) const LEN: usize = 48;

    pub(crate) fn encode(&self) -> [u8; Self::LEN] {
        let Self { target, completed_by_all, completed_by_all_ms, completed } = self;
        let fields = [
            target.end.0,
            target.tombstone_end.0,
            completed_by_all.0,
            completed_by_all_ms.cast_unsigned(),
            completed.end.0,
            completed.tombstone_end.0,
        ];
        let mut bytes = [0; Self::LEN];
        bytes.as_chunks_mut().0.iter_mut().zip(fields).for_each(|(to, field)| *to = field.to_le_bytes());
        bytes
    }

    pub(crate) fn decode(bytes: &[u8; Self::LEN]) -> Self {
        let fields = bytes.as_chunks().0;
        let field = |index: usize| fields.get(index).map_or(0, |field| u64::from_le_bytes(*field));
        let bounds =
            |index| CompactionBounds { end: Offset(field(index)), tombstone_end: Offset(field(index + 1)) };
        Self {
            target: bounds(0),
            completed_by_all: Offset(field(2)),
            completed_by_all_ms: field(3).cast_signed(),
            completed: bounds(4),
        }
    }

    /// Applies a `Compact` command from the leader. `end` is the log end offset.
    pub(crate) fn apply_request(
        &mut self,
        target: CompactionBounds,
        completed_by_all: Offset,
        end: Offset,
        time_ms: i64,
    ) {
        // The leader's view may have been stale when it proposed the command, so clamp the offsets to safe
        // values.
        let tombstones = target.tombstone_end.min(self.completed_by_all).max(self.target.tombstone_end);
        let completed_by_all = completed_by_all.min(self.target.end);
        if completed_by_all > self.completed_by_all {
            (self.completed_by_all, self.completed_by_all_ms) = (completed_by_all, time_ms);
        }
        self.target =
            CompactionBounds { end: target.end.min(end).max(self.target.end), tombstone_end: tombstones };
        assert!(
            self.target.tombstone_end <= self.completed_by_all,
            "tombstones must be kept until every replica has compacted them"
        );
        assert!(
            self.completed_by_all <= self.target.end,
            "completed offset must not exceed the compaction target"
        );
    }

    /// Returns true if another replica may have removed tombstones whose keys this replica has not compacted
    /// yet.
    pub(crate) fn is_behind(&self) -> bool {
        self.completed.end < self.target.tombstone_end
    }
}

/// Statistics of the compaction rounds that a replica has run since it was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CompactionStats {
    /// When the last round finished.
    pub last_finished: Option<Instant>,
    /// Number of records that the last round retained.
    pub retained_records: u64,
    /// Total bytes freed by all rounds.
    pub freed_bytes: u64,
    /// Size of the log below the target after the last round.
    pub(crate) retained_bytes: u64,
    /// Number of acknowledged offsets of the schedule topic that the last round covered.
    pub(crate) acked_offset_count: u64,
    /// Number of rounds that were requested for the schedule topic.
    pub(crate) schedule_requests: u64,
    pub(super) delay: CompactionDelay,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bounds(upto: u64, tombstones: u64) -> CompactionBounds {
        CompactionBounds { end: Offset(upto), tombstone_end: Offset(tombstones) }
    }

    #[test]
    fn tombstones_are_removed_only_below_offset_compacted_by_all() {
        let mut state = CompactionState::default();
        state.apply_request(bounds(90, 90), Offset(90), Offset(50), 7);
        assert_eq!(
            (state.target, state.completed_by_all),
            (bounds(50, 0), Offset(0)),
            "no replica has compacted anything yet"
        );
        state.apply_request(bounds(40, 0), Offset(50), Offset(60), 8);
        assert_eq!(
            (state.target, state.completed_by_all, state.completed_by_all_ms),
            (bounds(50, 0), Offset(50), 8)
        );
        state.apply_request(bounds(60, 55), Offset(50), Offset(60), 9);
        assert_eq!((state.target, state.completed_by_all_ms), (bounds(60, 50), 8));
        assert!(state.is_behind());
        state.completed = bounds(50, 0);
        assert!(!state.is_behind());
        assert_eq!(CompactionState::decode(&state.encode()), state);
    }
}
