//! The segments that snapshot transfers keep on disk. Retention and compaction continue during a transfer, and
//! would otherwise delete a segment that is not copied yet, so that the transfer starts again.

use std::sync::{Arc, Mutex, Weak};

use disk::locked;
use partition_log::{LogReader, SegmentInfo, SegmentPin};

type TransferPins = Mutex<Vec<SegmentPin>>;

/// The pins of all transfers from one replica.
#[derive(Debug, Default)]
pub(crate) struct SnapshotPins(Mutex<Vec<Weak<TransferPins>>>);

impl SnapshotPins {
    /// Pins the segments until the result is dropped.
    pub(crate) fn pin(&self, reader: &LogReader, segments: &[SegmentInfo]) -> Arc<TransferPins> {
        let pins =
            Arc::new(Mutex::new(segments.iter().map_while(|segment| reader.pin_segment(segment)).collect()));
        let mut transfers = locked(&self.0);
        transfers.retain(|other| other.strong_count() > 0);
        transfers.push(Arc::downgrade(&pins));
        pins
    }

    /// Lets the next flush delete the segments, because the disk needs their space.
    pub(crate) fn release_all(&self) {
        locked(&self.0).iter().filter_map(Weak::upgrade).for_each(|pins| locked(&pins).clear());
    }
}
