//! The segments that snapshot transfers keep on disk. Retention and compaction continue during a transfer, and
//! would otherwise delete a segment that is not copied yet, so that the transfer starts again.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, Weak};

use disk::locked;
use partition_log::{LogReader, SegmentInfo, SegmentPin};
use wire::ids::Offset;

use crate::partition::storage::disk_guard::DiskSpaceState;

type TransferPins = Mutex<VecDeque<SegmentPin>>;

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

    /// Unpins the segments before one that is being copied. A request does not name its transfer, so this does
    /// nothing while there are several.
    pub(crate) fn release_below(&self, base: Offset) {
        if let [only] = self.transfers().as_slice() {
            let mut pins = locked(only);
            let copied = pins.partition_point(|pin| pin.base() < base);
            pins.drain(..copied);
        }
    }

    /// Unpins segments if the disk needs their space. With its next two segments, a copy can still get ahead of retention.
    pub(crate) fn release_for_space(&self, space: DiskSpaceState) {
        let kept = match space {
            DiskSpaceState::Ample => return,
            DiskSpaceState::Low => 2,
            DiskSpaceState::Refusing | DiskSpaceState::Critical => 0,
        };
        self.transfers().iter().for_each(|pins| locked(pins).truncate(kept));
    }

    fn transfers(&self) -> Vec<Arc<TransferPins>> {
        locked(&self.0).iter().filter_map(Weak::upgrade).collect()
    }
}
