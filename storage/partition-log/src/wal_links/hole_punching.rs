//! Punches holes into the ranges of a released WAL file that no segment references.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use disk::{DIRECT_ALIGN, Disk, DiskError, DiskFile, OpenOptions, framed_file};

use super::extent_table::WalBackedExtent;
use super::segment_links::{LinkedWalFiles, SegmentLinks};
use crate::LogError;
use crate::batch_scanner::MAX_READ_BYTES;

const BLOCK_BYTES: u64 = DIRECT_ALIGN as u64;
/// The first block of a WAL file is its header, which holds no records.
const HEADER_BYTES: u64 = BLOCK_BYTES;
/// A shorter gap between two extents is not erased, which saves a bulk load one write per batch. It cannot hold a record
/// of another entry: that takes a batch of at least 72 bytes, 68 bytes of WAL headers, and the first 16 bytes of the
/// next extent's batch, which segments store themselves. Within an entry, such a batch is removed together with one
/// of the two extents.
const MIN_ERASED_GAP_BYTES: u64 = 144;

/// The erasure stamp is a [framed](framed_file) little-endian `u64` in an unused sector of the header: the number of
/// referenced bytes when all others were erased. References only decrease, so the same number means that no further
/// byte has to be erased.
const STAMP_POSITION: u64 = 512;
const STAMP_MAGIC: [u8; 8] = *b"ALTRERAS";
const STAMP_VERSION: u16 = 1;

/// Which of the unreferenced bytes are removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HolePunchScope {
    /// Only whole blocks. That frees the space, and writes no data.
    WholeBlocks,
    /// Also the bytes that share a block with referenced ones, which costs a read and a write of that block.
    AllBytes {
        /// Whether the file is stamped, so that later calls can skip it.
        writes_stamp: bool,
    },
}

/// The result of [`WalFileReferences::punch_holes`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HolePunchOutcome {
    /// The file has no unreferenced bytes within the scope.
    Done {
        /// Number of holes that were punched.
        holes: u64,
    },
    /// The file was left alone, because it has a link that belongs to no open and intact segment, or has just lost one.
    HasUnknownLink,
}

/// The ranges of one released WAL file that segments need.
#[derive(Debug)]
pub struct WalFileReferences {
    file: u64,
    /// Each segment that links to the file, with the ranges that it reads.
    links: Vec<(Arc<SegmentLinks>, Vec<Range<u64>>)>,
}

/// The links that lead to the same stored file.
#[derive(Default)]
struct SharedFile {
    paths: Vec<PathBuf>,
    ranges: Vec<Range<u64>>,
}

impl LinkedWalFiles {
    /// Reads which ranges of the released ones among `files` the open segments need. Omits the files that none of
    /// them links to. Blocks on disk I/O.
    ///
    /// # Errors
    /// Resource exhaustion, or a failed sync. The links of a segment with an unreadable table count as unknown.
    pub fn collect_references(&self, files: &BTreeSet<u64>) -> Result<Vec<WalFileReferences>, DiskError> {
        let released: BTreeSet<u64> = files.range(..self.released_below()).copied().collect();
        let mut links: BTreeMap<u64, Vec<_>> = BTreeMap::new();
        for segment in self.segments() {
            let extents = match segment.read_extents(&released) {
                Err(LogError::Disk(error)) if error.is_resource_exhausted() || error.is_failed_sync() => {
                    return Err(error);
                }
                extents => extents.unwrap_or_default(),
            };
            for (file, extents) in extents {
                let ranges = extents.iter().map(WalBackedExtent::wal_range).collect();
                links.entry(file).or_default().push((segment.clone(), ranges));
            }
        }
        // A link that is missing here may still be open, and its reader must not see the holes.
        self.open_links().invalidate();
        Ok(links.into_iter().map(|(file, links)| WalFileReferences { file, links }).collect())
    }
}

impl WalFileReferences {
    /// Returns the number of the WAL file.
    #[must_use]
    pub fn file(&self) -> u64 {
        self.file
    }

    /// Returns the segments that will [copy](crate::LogReader::copy_from_wal) their extents out of the file, each with
    /// their total length.
    pub fn segments_to_copy(&self, min_extent_bytes: u64) -> impl Iterator<Item = (&SegmentLinks, u64)> {
        let links = self.links_to_copy(min_extent_bytes);
        links.map(|(segment, ranges)| (&**segment, ranges.iter().map(|range| range.end - range.start).sum()))
    }

    /// Reads those extents into the page cache with a few large requests, and returns the number of bytes read. The copy
    /// would otherwise need one request for each. Blocks on disk I/O, and ignores errors, which the copy meets again.
    pub fn read_ahead(&self, disk: &dyn Disk, min_extent_bytes: u64) -> u64 {
        let Some((first, _)) = self.links_to_copy(min_extent_bytes).next() else { return 0 };
        let options = OpenOptions { without_read_ahead: true, ..OpenOptions::default() };
        let Ok(file) = disk.open(&first.link_path(self.file), options) else { return 0 };
        let (mut buffer, read_bytes) = (vec![0; MAX_READ_BYTES], MAX_READ_BYTES as u64);
        let ranges = self.links_to_copy(min_extent_bytes).flat_map(|(_, ranges)| ranges);
        let reads: BTreeSet<u64> =
            ranges.flat_map(|range| range.start / read_bytes..range.end.div_ceil(read_bytes)).collect();
        reads
            .into_iter()
            .map(|number| file.read_at(&mut buffer, number * read_bytes).unwrap_or(0) as u64)
            .sum()
    }

    fn links_to_copy(
        &self,
        min_extent_bytes: u64,
    ) -> impl Iterator<Item = &(Arc<SegmentLinks>, Vec<Range<u64>>)> {
        self.links.iter().filter(move |(segment, ranges)| {
            !ranges.is_empty() && segment.has_extents_below(min_extent_bytes)
        })
    }

    /// Removes the other bytes of the file. A crash at any point loses no referenced byte. Blocks on disk I/O.
    ///
    /// # Errors
    /// Any disk error. The call can be repeated, unless a sync has failed (I3).
    pub fn punch_holes(&self, disk: &dyn Disk, scope: HolePunchScope) -> Result<HolePunchOutcome, DiskError> {
        // A data directory that was copied without its hard links has a separate file for each of them.
        let mut by_id: BTreeMap<u128, SharedFile> = BTreeMap::new();
        for (segment, ranges) in &self.links {
            let path = segment.link_path(self.file);
            let shared = match disk.file_id(&path) {
                Err(DiskError::NotFound { .. }) => return Ok(HolePunchOutcome::HasUnknownLink),
                id => by_id.entry(id?).or_default(),
            };
            shared.paths.push(path);
            shared.ranges.extend_from_slice(ranges);
        }
        let mut total = Some(0);
        for shared in by_id.into_values() {
            let holes = match shared.punch_holes(disk, scope) {
                // A segment was removed meanwhile.
                Err(DiskError::NotFound { .. }) => None,
                holes => holes?,
            };
            total = total.zip(holes).map(|(total, holes)| total + holes);
        }
        Ok(total.map_or(HolePunchOutcome::HasUnknownLink, |holes| HolePunchOutcome::Done { holes }))
    }
}

impl SharedFile {
    /// Returns the number of holes, or `None` if the file has an unknown link.
    fn punch_holes(mut self, disk: &dyn Disk, scope: HolePunchScope) -> Result<Option<u64>, DiskError> {
        let options = OpenOptions { write: true, without_read_ahead: true, ..OpenOptions::default() };
        let file = disk.open(&self.paths[0], options)?;
        let stamp = encode_stamp(self.ranges.iter().map(|range| range.end - range.start).sum());
        if has_stamp(&*file, &stamp)? {
            return Ok(Some(0));
        }
        // Count first. A link that is removed in between could otherwise make up for an unknown one.
        let link_count = disk.link_count(&self.paths[0])?;
        let has_only_known_links =
            link_count == self.paths.len() as u64 && self.paths.iter().all(|path| disk.exists(path));
        if !has_only_known_links {
            return Ok(None);
        }
        self.ranges.sort_unstable_by_key(|range| range.start);
        let holes = find_holes(&self.ranges, file.len()?, scope);
        holes.iter().try_for_each(|hole| file.punch_hole(hole.start, hole.end - hole.start))?;
        if let HolePunchScope::AllBytes { writes_stamp } = scope {
            file.sync_data()?;
            // A lost or torn stamp only repeats the work, so it needs no sync.
            if writes_stamp && self.ranges.first().is_none_or(|first| first.start >= HEADER_BYTES) {
                match file.write_at(&stamp, STAMP_POSITION) {
                    Err(DiskError::Full { .. }) => {}
                    written => written?,
                }
            }
        }
        Ok(Some(holes.len() as u64))
    }
}

/// Returns the ranges to remove from a file of `len` bytes. `referenced` is sorted by start.
fn find_holes(referenced: &[Range<u64>], len: u64, scope: HolePunchScope) -> Vec<Range<u64>> {
    let (mut holes, mut start) = (Vec::new(), HEADER_BYTES);
    for range in referenced.iter().chain([&(len..len)]) {
        let end = range.start.min(len);
        let (hole, min_len) = match scope {
            HolePunchScope::WholeBlocks => (start.next_multiple_of(BLOCK_BYTES)..end - end % BLOCK_BYTES, 1),
            HolePunchScope::AllBytes { .. } => (start..end, MIN_ERASED_GAP_BYTES),
        };
        if hole.end.saturating_sub(hole.start) >= min_len {
            holes.push(hole);
        }
        start = start.max(range.end);
    }
    holes
}

fn encode_stamp(referenced_bytes: u64) -> Vec<u8> {
    framed_file::encode(STAMP_MAGIC, STAMP_VERSION, &referenced_bytes.to_le_bytes())
}

fn has_stamp(file: &dyn DiskFile, stamp: &[u8]) -> Result<bool, DiskError> {
    let mut stored = vec![0; stamp.len()];
    file.read_at(&mut stored, STAMP_POSITION)?;
    Ok(stored == stamp)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holes_spare_the_header_and_the_referenced_bytes() {
        let referenced = [5_000..9_000, 9_100..10_000, 10_500..11_000, 30_000..31_000];
        assert_eq!(
            find_holes(&referenced, 40_960, HolePunchScope::WholeBlocks),
            [12_288..28_672, 32_768..40_960]
        );
        assert_eq!(
            find_holes(&referenced, 40_960, HolePunchScope::AllBytes { writes_stamp: false }),
            [4_096..5_000, 10_000..10_500, 11_000..30_000, 31_000..40_960]
        );
    }

    #[test]
    fn stamp_matches_its_golden_bytes() {
        let stamp = encode_stamp(0x0102);
        assert_eq!(stamp[..12], *b"ALTRERAS\x01\0\x18\0");
        assert_eq!(stamp[16..], [8, 0, 0, 0, 0, 0, 0, 0, 2, 1, 0, 0, 0, 0, 0, 0]);
    }
}
