//! How far a partition is compacted: what its replicas agree on, and what this one has done.

use partition_log::Bounds;
use tokio::time::Instant;
use wire::ids::Offset;

/// How far a partition is compacted. All offsets only rise.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CompactionState {
    /// What every replica shall do.
    pub wanted: Bounds,
    /// Every replica has compacted what is below.
    pub everywhere: Offset,
    /// Time of the entry that said so. Unit: ms since 1970.
    pub everywhere_ms: i64,
    /// What this replica has done.
    pub done: Bounds,
}

impl CompactionState {
    /// Bytes of an encoded state.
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

    /// Takes an order of the leader; `end` is that of the log.
    pub(crate) fn order(&mut self, (wanted, everywhere): (Bounds, Offset), end: Offset, time_ms: i64) {
        // What the leader saw when it proposed this may be outdated: it never goes too far.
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

    /// True if another replica may have removed deletions that are not carried out here.
    pub(crate) fn is_behind(&self) -> bool {
        self.done.upto < self.wanted.tombstones
    }
}

/// Rounds that a replica has carried out since it was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Rounds {
    /// When the last one ended.
    pub last: Option<Instant>,
    /// Records that it left.
    pub left: u64,
    /// Bytes by which all of them made the partition smaller.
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
