//! The replicated list of a partition's segments in remote storage.

use std::ops::Range;

use bytes::BufMut;
use wire::ids::Offset;

use crate::segment_append_times::AppendTimeRange;

/// Uploads stop at this many remote segments, because every replica keeps the list in memory and in each state file.
pub const MAX_REMOTE_SEGMENTS: usize = 100_000;

/// An offset range whose batches are in remote storage. It is independent of any replica's segment files.
///
/// | size | field, little endian |
/// |---|---|
/// | 8 + 8 | first offset, offset after the last record |
/// | 8 | bytes of its batches |
/// | 8 | largest timestamp |
/// | 8 + 8 | first and last append time |
/// | 8 + 4 | upload id, CRC-32C of the index |
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RemoteSegment {
    /// First offset. The first batch may begin earlier, if this was the log start offset.
    pub base: Offset,
    /// Offset after the last record.
    pub next: Offset,
    /// Total size of the batches.
    pub size_bytes: u64,
    /// Largest record timestamp in Unix milliseconds, or `i64::MIN` if there is no record.
    pub max_timestamp: i64,
    /// When the cluster received the records.
    pub append_times: AppendTimeRange,
    /// Distinguishes this upload from other attempts to upload the same offsets.
    pub upload_id: u64,
    /// CRC-32C of the index object.
    pub index_crc: u32,
}

impl RemoteSegment {
    /// Encoded length in bytes.
    pub const ENCODED_LEN: usize = 60;

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        for value in [self.base.0, self.next.0, self.size_bytes] {
            out.put_u64_le(value);
        }
        for time_ms in [self.max_timestamp, self.append_times.first_ms, self.append_times.last_ms] {
            out.put_i64_le(time_ms);
        }
        out.put_u64_le(self.upload_id);
        out.put_u32_le(self.index_crc);
    }

    pub(crate) fn decode(bytes: &[u8; Self::ENCODED_LEN]) -> Self {
        let (fields, _) = bytes.as_chunks::<8>();
        let number = |index: usize| u64::from_le_bytes(fields[index]);
        let time_ms = |index: usize| i64::from_le_bytes(fields[index]);
        let [.., c0, c1, c2, c3] = *bytes;
        Self {
            base: Offset(number(0)),
            next: Offset(number(1)),
            size_bytes: number(2),
            max_timestamp: time_ms(3),
            append_times: AppendTimeRange { first_ms: time_ms(4), last_ms: time_ms(5) },
            upload_id: number(6),
            index_crc: u32::from_le_bytes([c0, c1, c2, c3]),
        }
    }
}

/// The remote segments of a partition. They are contiguous, and the first contains the log start offset.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RemoteSegmentList {
    segments: Vec<RemoteSegment>,
    size_bytes: u64,
    pub(crate) revision: u64,
    /// The local start offset that the applied commands have set. The replica's own may be ahead of it.
    pub(crate) applied_local_start: Offset,
    /// The offsets whose lost objects an operator has given up. The ranges are ascending and do not touch.
    pub(crate) skipped: Vec<Range<Offset>>,
}

impl RemoteSegmentList {
    /// Returns the segments, oldest first.
    #[must_use]
    pub fn segments(&self) -> &[RemoteSegment] {
        &self.segments
    }

    /// Returns the segments that end after `offset`, oldest first.
    #[must_use]
    pub fn segments_from(&self, offset: Offset) -> &[RemoteSegment] {
        &self.segments[self.segments.partition_point(|segment| segment.next <= offset)..]
    }

    /// Returns the segment that contains `offset`.
    #[must_use]
    pub fn find(&self, offset: Offset) -> Option<&RemoteSegment> {
        self.segments_from(offset).first().filter(|segment| segment.base <= offset)
    }

    /// Returns the remote end offset, or `None` if the list is empty.
    #[must_use]
    pub fn end(&self) -> Option<Offset> {
        self.segments.last().map(|segment| segment.next)
    }

    /// Returns the total size of the segments.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Returns the number of segments.
    #[must_use]
    pub fn len(&self) -> usize {
        self.segments.len()
    }

    /// Returns true if there is no segment.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.segments.is_empty()
    }

    /// Returns the fencing token for [changes](crate::TieringChange). It is 0 until the first change.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the offsets whose lost objects an operator has given up, in ascending order.
    #[must_use]
    pub fn skipped(&self) -> &[Range<Offset>] {
        &self.skipped
    }

    /// Returns the end of the skipped range that contains `offset`.
    #[must_use]
    pub fn skipped_until(&self, offset: Offset) -> Option<Offset> {
        let range = self.skipped.get(self.skipped.partition_point(|range| range.end <= offset))?;
        range.contains(&offset).then_some(range.end)
    }

    pub(crate) fn skip(&mut self, offsets: Range<Offset>) {
        let touching =
            self.skipped.extract_if(.., |other| other.start <= offsets.end && offsets.start <= other.end);
        let merged =
            touching.fold(offsets.clone(), |all, other| all.start.min(other.start)..all.end.max(other.end));
        self.skipped.insert(self.skipped.partition_point(|other| other.start < merged.start), merged);
    }

    pub(crate) fn push(&mut self, segment: RemoteSegment) {
        self.size_bytes = self.size_bytes.saturating_add(segment.size_bytes);
        self.segments.push(segment);
    }

    /// Removes the segments that end at or below `offset`.
    pub(crate) fn remove_below(&mut self, offset: Offset) {
        self.skipped.retain(|range| range.end > offset);
        let count = self.len() - self.segments_from(offset).len();
        for segment in self.segments.drain(..count) {
            self.size_bytes = self.size_bytes.saturating_sub(segment.size_bytes);
        }
    }

    /// Returns true if the segments are contiguous from `log_start` and end at or below `log_end`.
    pub(crate) fn is_consistent(&self, log_start: Offset, log_end: Offset) -> bool {
        self.segments.first().is_none_or(|first| first.base <= log_start && log_start < first.next)
            && self.segments.iter().all(|segment| segment.base < segment.next && segment.next <= log_end)
            && self.segments.windows(2).all(|pair| pair[0].next == pair[1].base)
    }
}
