//! Decides which offsets of a tiered log to upload next, and which uploaded segments to delete locally.
//!
//! An aged active segment is uploaded as it is, without a command that rolls it. Each replica rolls on its next
//! append, and if there is none, the local start offset reaches the log end and the segment is deleted.
//!
//! Every upload takes an entry in a bounded list. The longer that list is, the larger or older a range must be
//! before it is uploaded: filling the list takes about 15 years or 40 TiB, whatever the settings are.

use std::ops::Range;

use mutant::Mutant;
use wire::ids::Offset;

use crate::PartitionLog;
use crate::config::RetentionLimits;
use crate::remote_segment_list::MAX_REMOTE_SEGMENTS;
use crate::retention_calculation::{self, RetentionUnit};
use crate::segment_append_times::AppendTimeRange;
use crate::state_snapshot::SegmentInfo;

/// Each existing segment adds this much to the size, and to the age, one of which an upload must reach.
const MIN_BYTES_PER_SEGMENT: u64 = 16 << 10;
const MIN_AGE_PER_SEGMENT_MS: u64 = 100;
/// A range of this size is always uploaded.
const LARGE_UPLOAD_BYTES: u64 = 512 << 20;
/// Local retention never closes a segment that is younger than this.
const MIN_ROLL_INTERVAL_MS: u64 = 1_000;

/// The offsets that become the next remote segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UploadRange {
    /// From the remote end, or the log start, to a batch boundary.
    pub offsets: Range<Offset>,
    /// When the cluster received the records.
    pub append_times: AppendTimeRange,
    /// The revision of the list that the range continues.
    pub revision: u64,
    /// True if the replica has deleted the records, and unclean recovery has lost the command that listed them.
    /// A segment without batches then keeps the older remote segments contiguous with the rest of the log.
    pub is_lost: bool,
}

impl PartitionLog {
    /// Returns the range to upload at `now_ms`, if one is due under the local retention `local`.
    #[must_use]
    pub fn next_upload(&self, local: RetentionLimits, now_ms: i64) -> Option<UploadRange> {
        let (list, start) = (self.remote_segments(), self.upload_start());
        let range = |end, append_times, is_lost| UploadRange {
            offsets: start..end,
            append_times,
            revision: list.revision(),
            is_lost,
        };
        if list.len() >= MAX_REMOTE_SEGMENTS {
            return None;
        }
        if start < self.local_start() {
            return Some(range(self.local_start(), AppendTimeRange::at(now_ms), true));
        }
        let min_bytes = (list.len() as u64 * MIN_BYTES_PER_SEGMENT).min(LARGE_UPLOAD_BYTES);
        let mut pending = self.segments_to_upload(local, now_ms).into_iter();
        let first = pending.next()?;
        let (mut end, mut bytes, mut times) = (first.next, first.len, first.append_times?);
        for segment in pending {
            let merged = times.extended_to(segment.append_times?.last_ms);
            // A remote segment expires with its newest record, so it must not span more time than a local one.
            let is_too_long =
                self.roll_interval_ms().is_some_and(|span| has_age(merged, span, merged.last_ms));
            if bytes >= min_bytes || is_too_long {
                break;
            }
            (end, bytes, times) = (segment.next, bytes + segment.len, merged);
        }
        let is_due = bytes >= min_bytes || has_age(times, list.len() as u64 * MIN_AGE_PER_SEGMENT_MS, now_ms);
        is_due.then(|| range(end, times, false))
    }

    /// Estimates the bytes in closed or aged segments that are not uploaded yet.
    #[must_use]
    pub fn upload_lag_bytes(&self, local: RetentionLimits, now_ms: i64) -> u64 {
        let pending = self.segments_to_upload(local, now_ms);
        pending.last().map_or(0, |last| self.bytes_between(self.upload_start()..last.next))
    }

    /// Returns the local start offset that the local retention `local` requires, if it is above the current
    /// one. It is the end of an uploaded local segment. If `now_ms` is `None`, only the size limit applies.
    #[must_use]
    pub fn local_retention_target(&self, local: RetentionLimits, now_ms: Option<i64>) -> Option<Offset> {
        let segments = self.segments();
        let units = segments.iter().map(RetentionUnit::from);
        let mut limit = retention_calculation::target_start(units, self.size_bytes(), local, now_ms)?;
        if !mutant::is_active(Mutant::LocalDeleteBeforeUpload) {
            limit = limit.min(self.upload_start());
        }
        let target = segments.iter().map(|segment| segment.next).rfind(|next| *next <= limit)?;
        (target > self.local_start()).then_some(target)
    }

    /// Returns the first offset that is not in remote storage.
    pub(crate) fn upload_start(&self) -> Offset {
        let view = self.shared.view();
        view.remote.end().unwrap_or(Offset(view.log_start))
    }

    /// Returns true if an active segment with these append times is old enough to be closed and uploaded.
    pub(crate) fn is_aged(
        &self,
        times: Option<AppendTimeRange>,
        local: RetentionLimits,
        now_ms: i64,
    ) -> bool {
        // Local segments count too, which bounds the number of files while remote storage is unavailable.
        let segments = {
            let view = self.shared.view();
            view.remote.len().max(view.segments.len()) as u64
        };
        let min_age_ms = (segments * MIN_AGE_PER_SEGMENT_MS).max(MIN_ROLL_INTERVAL_MS);
        times.zip(local.age_ms).is_some_and(|(times, age_ms)| has_age(times, age_ms.max(min_age_ms), now_ms))
    }

    fn segments_to_upload(&self, local: RetentionLimits, now_ms: i64) -> Vec<SegmentInfo> {
        let start = self.upload_start();
        let open = self.active.as_ref().filter(|active| !self.is_aged(active.append_times(), local, now_ms));
        let end = open.map_or(self.next_offset(), |active| Offset(active.base()));
        let mut segments = self.segments();
        segments.retain(|segment| segment.next > start && segment.base < end);
        segments
    }
}

/// Returns true if the first record is at least `age_ms` old at `now_ms`.
fn has_age(times: AppendTimeRange, age_ms: u64, now_ms: i64) -> bool {
    times.first_ms.saturating_add_unsigned(age_ms) <= now_ms
}
