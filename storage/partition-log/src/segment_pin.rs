//! Keeps the segments of a snapshot on disk while another replica copies them.

use std::sync::Arc;

use disk::locked;
use wire::ids::Offset;

use crate::reader::LogReader;
use crate::segment::Segment;
use crate::state_snapshot::SegmentInfo;

/// While it exists, [`LogReader::read_segment_range`] finds a segment that retention or compaction has removed.
#[derive(Debug)]
pub struct SegmentPin {
    segment: Arc<Segment>,
}

impl SegmentPin {
    /// Returns the base offset of the segment.
    #[must_use]
    pub fn base(&self) -> Offset {
        Offset(self.segment.base())
    }
}

impl LogReader {
    /// Pins a segment. Returns `None` if its files are already deleted.
    #[must_use]
    pub fn pin_segment(&self, info: &SegmentInfo) -> Option<SegmentPin> {
        self.segment_on_disk(info.base, info.generation).map(|segment| SegmentPin { segment })
    }

    /// Returns true if [`LogReader::remove_replaced`] has left a segment that is pinned or being read.
    #[must_use]
    pub fn has_replaced_segments(&self) -> bool {
        !locked(&self.shared.replaced).is_empty()
    }

    /// Returns true if a segment that one of the first `replacement_count` replacements has removed still has files.
    #[must_use]
    pub fn has_segments_replaced_until(&self, replacement_count: u64) -> bool {
        locked(&self.shared.replaced).iter().any(|(number, _)| *number <= replacement_count)
    }

    /// Finds a segment in the log, or among the removed segments whose files still exist.
    pub(crate) fn segment_on_disk(&self, base: Offset, generation: u32) -> Option<Arc<Segment>> {
        let is_match =
            |segment: &&Arc<Segment>| segment.base() == base.0 && segment.info().generation == generation;
        let current = self.shared.view().segments.get(&base.0).filter(is_match).cloned();
        let replaced =
            || locked(&self.shared.replaced).iter().map(|(_, segment)| segment).find(is_match).cloned();
        let expired = || locked(&self.shared.pending_deletion).iter().find(is_match).cloned();
        current.or_else(replaced).or_else(expired)
    }
}
