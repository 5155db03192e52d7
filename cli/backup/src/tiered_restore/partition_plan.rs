//! `PartitionPlan`: decides which chunk supplies each offset of a partition.
//!
//! The segments of the description come first. Other uploads supply only later offsets. They may overlap or be
//! abandoned, but a leader uploads only committed records, so they agree unless they are quarantined.

use std::collections::BTreeSet;
use std::ops::Range;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use remote_log::{
    ChunkInfo, RemotePartitionDescription, SegmentIndex, SegmentListing, SegmentName, decrypt_object,
    description_object, partition_dir, require_sealed,
};
use wire::api_error::ApiError;
use wire::ids::Offset;

use super::source_cluster::{ObjectOrProblem, SourceCluster};
use super::topic_selection::SelectedTopic;
use crate::manifest_format::{PartitionBackup, RecordFileMetadata};

const MAX_CONCURRENT_SEGMENTS: usize = 8;

#[derive(Clone, Copy)]
pub(super) struct StoredChunk {
    pub segment: SegmentName,
    pub number: usize,
    pub info: ChunkInfo,
    pub is_sealed: bool,
}

/// An offset range and its chunk, which is `None` if the range has no records.
pub(super) struct PlannedRange {
    pub offsets: Range<u64>,
    pub chunk: ObjectOrProblem<Option<StoredChunk>>,
}

pub(super) struct PartitionPlan {
    /// The name used in messages: `topic/index`.
    pub name: String,
    pub dir: String,
    pub description: RemotePartitionDescription,
    pub offsets: Range<u64>,
    /// Covers `offsets` in order, without gaps or overlaps.
    pub ranges: Vec<PlannedRange>,
}

impl PartitionPlan {
    /// Reads the listings and the indexes, and reports the damage that they show.
    pub(super) async fn read(
        source: &SourceCluster<'_>,
        topic: &SelectedTopic,
        index: u32,
    ) -> Result<Self, ApiError> {
        let (name, dir) =
            (format!("{}/{index}", topic.description.name), partition_dir(&source.id, topic.id, index));
        let described: ObjectOrProblem<RemotePartitionDescription> =
            source.read_description(&description_object(&source.id, topic.id, Some(index))).await?;
        let mut unlisted: BTreeSet<_> =
            source.list_dirs(dir.clone()).await?.iter().filter_map(|dir| SegmentName::parse(dir)).collect();
        match described.as_ref().err().filter(|_| topic.is_described) {
            Some(problem) if unlisted.is_empty() => {
                source.notify(format!("{name} has no segments and {problem}, so it starts at offset 0"))
            }
            Some(problem) => {
                source.report_damage(format!("the offset range of {name} is unknown: {problem}"))?
            }
            None => {}
        }
        let mut log_start = described.as_ref().ok().map(|description| description.log_start);
        let (mut description, mut segments) = (described.unwrap_or_default(), Vec::new());
        for &(base, next, upload_id, crc) in &description.segments {
            let segment = SegmentName { base: Offset(base), next: Offset(next), upload_id };
            unlisted.remove(&segment);
            segments.push((segment, Some(crc)));
        }
        let mut listed_end = segments.last().map_or(description.log_start, |(last, _)| last.next.0);
        let (quarantined, mut later): (Vec<_>, Vec<_>) =
            unlisted.into_iter().partition(|segment| source.is_quarantined(topic.id, index, *segment));
        match quarantined.first() {
            Some(first) if source.options.prefer_quarantined => {
                // The logs diverge here, so the outcomes of transactions may differ too.
                (listed_end, description) = (first.base.0, RemotePartitionDescription::default());
                segments.retain(|(segment, _)| segment.base.0 < listed_end);
                log_start = log_start.filter(|_| !segments.is_empty()).map(|start| start.min(listed_end));
                later = quarantined;
            }
            Some(first) => {
                let skipped =
                    format!("skipped the quarantined segments of {name} from offset {}", first.base);
                source.notify(format!("{skipped}; --prefer-quarantined restores them"));
            }
            None => {}
        }
        let is_later = |segment: &SegmentName| segment.next.0 > listed_end;
        let uploaded_end = later.iter().map(|segment| segment.next.0).max().unwrap_or_default();
        segments.extend(later.into_iter().filter(is_later).map(|segment| (segment, None)));
        let reads =
            segments.into_iter().map(|(segment, crc)| read_segment(source, &dir, segment, crc, listed_end));
        let candidates: Vec<_> = stream::iter(reads).buffered(MAX_CONCURRENT_SEGMENTS).try_concat().await?;
        let start = log_start
            .or_else(|| candidates.iter().map(|range| range.offsets.start).min())
            .unwrap_or_default();
        let ranges = choose_ranges(start, candidates);
        let end = ranges.last().map_or(start, |last| last.offsets.end);
        let plan = Self { name, dir, description, offsets: start..end, ranges };
        if end < uploaded_end {
            source.notify(format!(
                "{} are left out, because their upload is incomplete",
                plan.describe(&(end..uploaded_end))
            ));
        }
        for PlannedRange { offsets, chunk } in &plan.ranges {
            if let Err(problem) = chunk {
                plan.report_loss(source, offsets, problem)?;
            }
        }
        Ok(plan)
    }

    pub(super) fn report_loss(
        &self,
        source: &SourceCluster<'_>,
        offsets: &Range<u64>,
        problem: &str,
    ) -> Result<(), ApiError> {
        source.report_damage(format!("{} cannot be restored: {problem}", self.describe(offsets)))
    }

    fn describe(&self, offsets: &Range<u64>) -> String {
        format!("offsets {} to {} of {}", offsets.start, offsets.end - 1, self.name)
    }

    /// Describes the partition like that of a backup with one record file.
    pub(super) fn summary(&self) -> PartitionBackup {
        let chunks = self.ranges.iter().filter_map(|range| *range.chunk.as_ref().ok()?);
        let (Range { start, end }, bytes) =
            (self.offsets.clone(), chunks.map(|chunk| u64::from(chunk.info.len)).sum());
        let files = vec![RecordFileMetadata { first: start, end, bytes, crc: 0, tail: 0, key: None }];
        PartitionBackup { start, end, files, ..PartitionBackup::default() }
    }
}

/// Returns what a segment offers. `crc` is the checksum of its index if the description lists the segment.
async fn read_segment(
    source: &SourceCluster<'_>,
    dir: &str,
    segment: SegmentName,
    crc: Option<u32>,
    listed_end: u64,
) -> Result<Vec<PlannedRange>, ApiError> {
    let listing = SegmentListing::from(source.list_files(segment.dir(dir)).await?);
    let (object, keys) = (segment.index_object(dir), source.keys.as_ref());
    let decode = |stored: bytes::Bytes| {
        // Only the description can vouch for an unencrypted segment of an encrypted cluster.
        if keys.is_some() && crc.is_none() {
            require_sealed(&stored)?;
        }
        SegmentIndex::from_object(&object, stored, crc, keys)
    };
    let (mut ranges, mut next) = (Vec::new(), segment.base.0);
    match source.read(&object, decode).await? {
        Ok(index) => {
            for (number, &info) in index.chunks.iter().enumerate() {
                let chunk = match listing.has_chunk(&index, number) {
                    true => Ok(Some(StoredChunk { segment, number, info, is_sealed: index.is_sealed })),
                    false => Err(format!(
                        "object {} is missing or has the wrong size",
                        segment.chunk_object(dir, number)
                    )),
                };
                ranges.push(PlannedRange { offsets: next..info.next.0, chunk });
                next = info.next.0;
            }
            ranges.push(PlannedRange { offsets: next..segment.next.0, chunk: Ok(None) });
        }
        Err(problem) => {
            // Chunks are uploaded concurrently, so a hole in an abandoned upload is no damage.
            let was_complete = crc.is_some() || listing.has_index();
            let mut expected = 0;
            for number in listing.chunks() {
                let Ok(mut range) = read_without_index(source, dir, segment, number).await? else { continue };
                if number == expected {
                    // Offsets between consecutive chunks have no records.
                    range.offsets.start = next;
                } else if !was_complete {
                    break;
                }
                (expected, next) = (number + 1, range.offsets.end);
                ranges.push(range);
            }
            if was_complete {
                source.notify(format!("{problem}, so the segment is restored from its valid chunks"));
                ranges.push(PlannedRange { offsets: segment.base.0..segment.next.0, chunk: Err(problem) });
            }
        }
    }
    let allowed = if crc.is_some() { 0..listed_end } else { listed_end..u64::MAX };
    ranges.retain_mut(|PlannedRange { offsets, .. }| {
        *offsets = offsets.start.max(segment.base.0).max(allowed.start)
            ..offsets.end.min(segment.next.0).min(allowed.end);
        offsets.start < offsets.end
    });
    Ok(ranges)
}

async fn read_without_index(
    source: &SourceCluster<'_>,
    dir: &str,
    segment: SegmentName,
    number: usize,
) -> Result<ObjectOrProblem<PlannedRange>, ApiError> {
    let (object, is_sealed) = (segment.chunk_object(dir, number), source.keys.is_some());
    let decode = |stored: bytes::Bytes| {
        if is_sealed {
            require_sealed(&stored)?;
        }
        let info = ChunkInfo::from_batches(&decrypt_object(&object, stored, source.keys.as_ref())?)?;
        Ok(PlannedRange {
            offsets: info.base.0..info.next.0,
            chunk: Ok(Some(StoredChunk { segment, number, info, is_sealed })),
        })
    };
    source.read(&object, decode).await
}

/// Covers the offsets from `position` to the end of the last candidate. Prefers records to a range without any, and
/// that to a problem.
fn choose_ranges(mut position: u64, mut candidates: Vec<PlannedRange>) -> Vec<PlannedRange> {
    candidates.sort_by_key(|range| range.offsets.start);
    let (mut later, mut active, mut chosen) = (candidates.into_iter().peekable(), Vec::new(), Vec::new());
    loop {
        active.extend(std::iter::from_fn(|| later.next_if(|range| range.offsets.start <= position)));
        active.retain(|range| range.offsets.end > position);
        let next_start = later.peek().map(|range| range.offsets.start);
        let best = active
            .iter()
            .max_by_key(|range| (range.chunk.as_ref().ok().map(Option::is_some), range.offsets.end));
        let (end, chunk) = match (best, next_start) {
            (Some(best @ PlannedRange { chunk: Ok(Some(_)), .. }), _) | (Some(best), None) => {
                (best.offsets.end, best.chunk.clone())
            }
            (Some(best), Some(start)) => (best.offsets.end.min(start), best.chunk.clone()),
            (None, Some(start)) => (start, Err("remote storage has no segment with them".to_owned())),
            (None, None) => return chosen,
        };
        chosen.push(PlannedRange { offsets: position..end, chunk });
        position = end;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn every_offset_is_taken_once_from_an_intact_upload_if_there_is_one(
            start in 0..10_u64,
            uploads in prop::collection::vec((0..30_u64, 1..9_u64, any::<bool>()), 0..8),
        ) {
            let candidates = uploads.iter().map(|&(first, len, is_intact)| {
                let (base, next) = (Offset(first), Offset(first + len));
                let info = ChunkInfo { base, next, max_timestamp: 0, len: 0, crc: 0 };
                let segment = SegmentName { base, next, upload_id: 0 };
                let chunk = Some(StoredChunk { segment, number: 0, info, is_sealed: false });
                PlannedRange { offsets: first..next.0, chunk: is_intact.then_some(chunk).ok_or_else(String::new) }
            });
            let mut taken = Vec::new();
            for PlannedRange { offsets, chunk } in choose_ranges(start, candidates.collect()) {
                let stored = chunk.ok().flatten().map_or(0..0, |chunk| chunk.info.base.0..chunk.info.next.0);
                taken.extend(offsets.map(|offset| (offset, stored.contains(&offset))));
            }
            let end = uploads.iter().map(|(first, len, _)| first + len).max().unwrap_or_default();
            let exists = |at| uploads.iter().any(|&(first, len, ok)| ok && (first..first + len).contains(&at));
            prop_assert_eq!(taken, Vec::from_iter((start..end).map(|offset| (offset, exists(offset)))));
        }
    }
}
