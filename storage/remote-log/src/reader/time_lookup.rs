//! Finds records in remote segments by timestamp. The largest timestamps in the segment list and in the indexes
//! usually narrow a lookup to one chunk.

use std::cmp::Reverse;
use std::ops::Range;

use bytes::Bytes;
use partition_log::{RemoteSegment, find_record_by_time, max_timestamp_from};
use wire::ids::Offset;
use wire::record::{BatchHeader, split_batches};

use super::{RemoteLogReader, RemotePartition};
use crate::download_cache::DownloadPriority::Demand;
use crate::read_error::RemoteReadError;

/// A lookup of one record by its timestamp.
pub struct TimeLookup<'a> {
    /// Finds the first record with at least this timestamp or, if `None`, the first with the largest timestamp.
    pub at_ms: Option<i64>,
    /// The offsets to search. The end is a batch boundary.
    pub offsets: Range<Offset>,
    /// Selects the batches to skip, in addition to transaction markers.
    pub is_hidden: &'a (dyn Fn(&BatchHeader) -> bool + Sync),
    /// The offset and timestamp of the best match so far, such as the one in the local log.
    pub best: Option<(Offset, i64)>,
}

impl TimeLookup<'_> {
    /// Orders matches, best first.
    fn rank(&self, offset: Offset, timestamp_ms: i64) -> (Reverse<i64>, Offset) {
        (Reverse(self.at_ms.unwrap_or(timestamp_ms)), offset)
    }

    /// True if records with these offsets and this largest timestamp may include a better match.
    fn may_improve(&self, base: Offset, next: Offset, max_timestamp: i64) -> bool {
        base < self.offsets.end
            && next > self.offsets.start
            && self.at_ms.is_none_or(|at_ms| max_timestamp >= at_ms)
            && self.best.is_none_or(|(offset, time)| self.rank(base, max_timestamp) < self.rank(offset, time))
    }

    fn search_chunk(&mut self, chunk: Bytes) {
        let visible = |(header, _): &(BatchHeader, Bytes)| !header.is_control() && !(self.is_hidden)(header);
        let mut batches: Vec<_> = split_batches(chunk).flatten().filter(visible).collect();
        batches.sort_by_key(|(header, _)| self.rank(Offset(header.base_offset), header.max_timestamp));
        let start = self.offsets.start;
        for (header, batch) in batches {
            if self.may_improve(Offset(header.base_offset), header.next_offset(), header.max_timestamp)
                && let Some(at_ms) = self.at_ms.or_else(|| max_timestamp_from(&header, &batch, start))
                && let Some((offset, time)) = find_record_by_time(&header, &batch, at_ms, start)
                && self.may_improve(offset, header.next_offset(), time)
            {
                self.best = Some((offset, time));
            }
        }
    }
}

impl RemoteLogReader {
    /// Returns the offset and timestamp of the best match. Waits for downloads, so the caller needs a deadline.
    /// Cancel safe.
    ///
    /// # Errors
    /// The error of a download, but never [`RemoteReadError::Pending`].
    pub async fn find_by_time(
        &self,
        partition: &RemotePartition,
        segments: &[RemoteSegment],
        mut lookup: TimeLookup<'_>,
    ) -> Result<Option<(Offset, i64)>, RemoteReadError> {
        let mut last_rank = None;
        while let Some(segment) = next_candidate(segments, &lookup, last_rank) {
            last_rank = Some(lookup.rank(segment.base, segment.max_timestamp));
            let index = downloaded(|| self.index(partition, segment, Demand)).await?;
            let mut chunks: Vec<_> = index.chunks.iter().copied().enumerate().collect();
            chunks.sort_by_key(|(_, info)| lookup.rank(info.base, info.max_timestamp));
            for (number, info) in chunks {
                if lookup.may_improve(info.base, info.next, info.max_timestamp) {
                    let (name, chunk) =
                        downloaded(|| self.chunk(partition, segment, &index, number, Demand)).await?;
                    lookup.search_chunk(chunk);
                    self.chunks.release(&name, true);
                }
            }
        }
        Ok(lookup.best)
    }
}

/// The most promising segment that ranks after the last one searched.
fn next_candidate<'a>(
    segments: &'a [RemoteSegment],
    lookup: &TimeLookup<'_>,
    last_rank: Option<(Reverse<i64>, Offset)>,
) -> Option<&'a RemoteSegment> {
    let rank = |segment: &&RemoteSegment| Some(lookup.rank(segment.base, segment.max_timestamp));
    let unsearched = segments.iter().filter(|segment| rank(segment) > last_rank);
    unsearched
        .filter(|segment| lookup.may_improve(segment.base, segment.next, segment.max_timestamp))
        .min_by_key(rank)
}

/// Repeats a read until it needs no further download.
pub(super) async fn downloaded<T>(
    read: impl Fn() -> Result<T, RemoteReadError>,
) -> Result<T, RemoteReadError> {
    loop {
        match read() {
            Err(RemoteReadError::Pending(download)) => download.finished().await,
            result => return result,
        }
    }
}
