//! `SegmentChunk`: the unit in which records are read into the page cache before a consumer fetches them.

use std::sync::{Arc, Weak};

use disk::{DiskFile, saturating_usize};
use wire::ids::Offset;

use crate::batch_scanner::{BlockingIoMode, MAX_READ_BYTES};
use crate::cached_range::CachedRange;
use crate::read_buffer::READ_BUFFERS;
use crate::reader::LogReader;
use crate::segment::Segment;

/// An aligned part of a segment. It does not keep the segment from being deleted.
#[derive(Debug, Clone)]
pub struct SegmentChunk {
    segment: Weak<Segment>,
    position: u64,
}

impl PartialEq for SegmentChunk {
    fn eq(&self, other: &Self) -> bool {
        self.position == other.position && self.segment.ptr_eq(&other.segment)
    }
}

impl LogReader {
    /// Returns up to `count` consecutive chunks, from the one in which a read of `offset` starts. Does not access the
    /// disk, and returns none if the index of that segment is not in memory.
    #[must_use]
    pub fn chunks_from(&self, offset: Offset, count: usize) -> Vec<SegmentChunk> {
        let segments: Vec<Arc<Segment>> = {
            let view = self.shared.view();
            let first = view.segments.range(..=offset.0).next_back().filter(|_| offset.0 < view.next_offset);
            let from_first = first.into_iter().flat_map(|(base, _)| view.segments.range(*base..));
            from_first.take(count).map(|(_, segment)| segment.clone()).collect()
        };
        let scan = segments.first().map(|first| first.scan_for_offset(offset.0, 0, BlockingIoMode::Never));
        let Some(Ok(Some(scan))) = scan else { return Vec::new() };
        let mut start = scan.position() - scan.position() % SegmentChunk::BYTES;
        let chunks = segments.iter().flat_map(|segment| {
            let positions = (std::mem::take(&mut start)..segment.len()).step_by(MAX_READ_BYTES);
            positions.map(|position| SegmentChunk { segment: Arc::downgrade(segment), position })
        });
        chunks.take(count).collect()
    }
}

impl SegmentChunk {
    /// The size of a chunk, unless it is the last of its segment.
    pub const BYTES: u64 = MAX_READ_BYTES as u64;

    /// Reads the chunk into the page cache, and returns its range unless it was already there. Errors and checksums are
    /// left to the read that serves the records.
    #[must_use]
    pub fn load(&self) -> Option<CachedRange> {
        let (file, range) = self.open()?;
        let mut buffer = READ_BUFFERS.take(saturating_usize(range.len));
        if file.read_nowait(buffer.as_mut_slice(), self.position).ok()? {
            return None;
        }
        file.read_at(buffer.as_mut_slice(), self.position).ok().map(|_| range)
    }

    /// Returns the chunk's range, for a chunk that another read has loaded. May block.
    #[must_use]
    pub fn range(&self) -> Option<CachedRange> {
        self.open().map(|(_, range)| range)
    }

    fn open(&self) -> Option<(Arc<dyn DiskFile>, CachedRange)> {
        let segment = self.segment.upgrade()?;
        let (file, len) = (segment.open_log_file().ok()??, segment.len());
        let (position, len) = (self.position, len.checked_sub(self.position)?.min(Self::BYTES));
        let range = CachedRange { file: Arc::downgrade(&file), position, len };
        Some((file, range))
    }
}
