//! Compaction progress of a partition: the replicated target, and what the local replica has completed.

use partition_log::Bounds;
use tokio::time::Instant;
use wire::ids::Offset;

/// Compaction progress of a partition. The offsets never decrease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CompactionState {
    /// The bounds up to which every replica must compact.
    pub wanted: Bounds,
    /// All replicas have compacted the log below this offset.
    pub everywhere: Offset,
    /// Time of the entry that set `completed_by_all`, in Unix milliseconds.
    pub everywhere_ms: i64,
    /// The bounds up to which this replica has compacted.
    pub done: Bounds,
}

impl CompactionState {
    /// Encoded length in bytes.
    pub(crate) const LEN: usize = 48;

    pub(crate) fn encode(&self) -> [u8; Self::LEN] {
        let Self { wanted, everywhere, everywhere_ms, done } = self;
        let fields = [
            wanted.upto.0,
            wanted.tombstones.0,
            everywhere.0,
            everywhere_ms.cast_unsigned(),
            done.upto.0,
            done.tombstones.0,
        ];
        let mut bytes = [0; Self::LEN];
        bytes.as_chunks_mut().0.iter_mut().zip(fields).for_each(|(to, field)| *to = field.to_le_bytes());
        bytes
    }

    pub(crate) fn decode(bytes: &[u8; Self::LEN]) -> Self {
        let fields = bytes.as_chunks().0;
        let field = |at: usize| fields.get(at).map_or(0, |field| u64::from_le_bytes(*field));
        let bounds = |at| Bounds { upto: Offset(field(at)), tombstones: Offset(field(at + 1)) };
        Self {
            wanted: bounds(0),
            everywhere: Offset(field(2)),
            everywhere_ms: field(3).cast_signed(),
            done: bounds(4),
        }
    }

    /// Applies a `Compact` command from the leader. `end` is the log end offset.
    pub(crate) fn order(&mut self, (wanted, everywhere): (Bounds, Offset), end: Offset, time_ms: i64) {
        // The leader's view may have been stale when it proposed the command, so clamp the offsets to safe
        // values.
        let tombstones = wanted.tombstones.min(self.everywhere).max(self.wanted.tombstones);
        let everywhere = everywhere.min(self.wanted.upto);
        if everywhere > self.everywhere {
            (self.everywhere, self.everywhere_ms) = (everywhere, time_ms);
        }
        self.wanted = Bounds { upto: wanted.upto.min(end).max(self.wanted.upto), tombstones };
        assert!(
            self.wanted.tombstones <= self.everywhere,
            "tombstones must be kept until every replica has compacted them"
        );
        assert!(
            self.everywhere <= self.wanted.upto,
            "completed offset must not exceed the compaction target"
        );
    }

    /// Returns true if another replica may have removed tombstones whose keys this replica has not compacted
    /// yet.
    pub(crate) fn is_behind(&self) -> bool {
        self.done.upto < self.wanted.tombstones
    }
}

/// Statistics of the compaction rounds that a replica has run since it was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Rounds {
    /// When the last round finished.
    pub last: Option<Instant>,
    /// Number of records that the last round retained.
    pub left: u64,
    /// Total bytes freed by all rounds.
    pub freed_bytes: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bounds(upto: u64, tombstones: u64) -> Bounds {
        Bounds { upto: Offset(upto), tombstones: Offset(tombstones) }
    }

    #[test]
    fn deletions_go_only_below_what_all_have_done() {
        let mut state = CompactionState::default();
        state.order((bounds(90, 90), Offset(90)), Offset(50), 7);
        assert_eq!(
            (state.wanted, state.everywhere),
            (bounds(50, 0), Offset(0)),
            "no replica has compacted anything yet"
        );
        state.order((bounds(40, 0), Offset(50)), Offset(60), 8);
        assert_eq!((state.wanted, state.everywhere, state.everywhere_ms), (bounds(50, 0), Offset(50), 8));
        state.order((bounds(60, 55), Offset(50)), Offset(60), 9);
        assert_eq!((state.wanted, state.everywhere_ms), (bounds(60, 50), 8));
        assert!(state.is_behind());
        state.done = bounds(50, 0);
        assert!(!state.is_behind());
        assert_eq!(CompactionState::decode(&state.encode()), state);
    }
}
