//! The sparse offset and time indexes of a segment, which give the file position at which to start a scan.
//!
//! `.index` has 8 bytes per entry, little endian:
//!
//! | offset | size | field |
//! |---|---|---|
//! | 0 | 4 | first offset of a batch − first offset of the segment |
//! | 4 | 4 | position of that batch in the log file |
//!
//! `.timeindex` has 12 bytes per entry, little endian, and one entry for each offset index entry:
//!
//! | offset | size | field |
//! |---|---|---|
//! | 0 | 8 | largest timestamp before that batch; `i64::MIN` for the first |
//! | 8 | 4 | first offset of that batch − first offset of the segment |
//!
//! The first batch is indexed, and after that each batch that starts at least the index interval after the
//! last indexed one.
//!
//! A growing segment [thins](SegmentIndex::thin) the older entries in memory, so that the size of its batches does not
//! decide how much memory a replica needs.

use crate::SegmentInfo;

/// Length of an offset index entry in bytes.
pub(crate) const OFFSET_ENTRY_LEN: usize = 8;
/// Length of a time index entry in bytes.
pub(crate) const TIME_ENTRY_LEN: usize = 12;
/// The distance between thinned entries, which is also the smallest read from a log file.
pub(crate) const THINNED_INTERVAL_BYTES: u32 = 64 << 10;
/// The newest entries, which most reads use, are not thinned.
const RECENT_ENTRIES: usize = 1024;

/// The first entries of an index, as they are in its two files.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct IndexPrefix {
    pub(crate) entries: usize,
    pub(crate) offset_crc: u32,
    pub(crate) time_crc: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct IndexEntry {
    pub(crate) relative_offset: u32,
    pub(crate) position: u32,
    /// Largest timestamp of all batches before this one.
    pub(crate) prior_max_timestamp: i64,
}

impl IndexEntry {
    fn offset_bytes(&self) -> [u8; OFFSET_ENTRY_LEN] {
        let mut bytes = [0; OFFSET_ENTRY_LEN];
        bytes[..4].copy_from_slice(&self.relative_offset.to_le_bytes());
        bytes[4..].copy_from_slice(&self.position.to_le_bytes());
        bytes
    }

    fn time_bytes(&self) -> [u8; TIME_ENTRY_LEN] {
        let mut bytes = [0; TIME_ENTRY_LEN];
        bytes[..8].copy_from_slice(&self.prior_max_timestamp.to_le_bytes());
        bytes[8..].copy_from_slice(&self.relative_offset.to_le_bytes());
        bytes
    }
}

/// The in-memory index of one segment, with running checksums of its two index files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SegmentIndex {
    entries: Vec<IndexEntry>,
    /// Number of leading elements of `entries` that remain of the thinned ones, and of the entries that were dropped.
    thinned: usize,
    dropped: usize,
    offset_crc: u32,
    time_crc: u32,
    max_timestamp: i64,
}

impl Default for SegmentIndex {
    fn default() -> Self {
        Self {
            entries: Vec::new(),
            thinned: 0,
            dropped: 0,
            offset_crc: 0,
            time_crc: 0,
            max_timestamp: i64::MIN,
        }
    }
}

impl SegmentIndex {
    /// Records a batch, and adds an index entry if one is due. `position` is the batch's position in the log
    /// file.
    pub(crate) fn add_batch(
        &mut self,
        relative_offset: u32,
        position: u32,
        max_timestamp: i64,
        interval: u32,
    ) {
        let due = match self.entries.last() {
            Some(last) => {
                assert!(
                    relative_offset > last.relative_offset && position > last.position,
                    "batches must be added in order"
                );
                position - last.position >= interval
            }
            None => true,
        };
        if due {
            self.push(IndexEntry { relative_offset, position, prior_max_timestamp: self.max_timestamp });
        }
        self.max_timestamp = self.max_timestamp.max(max_timestamp);
    }

    fn push(&mut self, entry: IndexEntry) {
        self.offset_crc = crc32c::crc32c_append(self.offset_crc, &entry.offset_bytes());
        self.time_crc = crc32c::crc32c_append(self.time_crc, &entry.time_bytes());
        self.entries.push(entry);
    }

    /// Returns the number of entries in the index files, once all are written.
    pub(crate) fn len(&self) -> usize {
        self.dropped + self.entries.len()
    }

    pub(crate) fn as_prefix(&self) -> IndexPrefix {
        IndexPrefix { entries: self.len(), offset_crc: self.offset_crc, time_crc: self.time_crc }
    }

    /// Keeps only one entry per [`THINNED_INTERVAL_BYTES`] of those that are `written` and not recent.
    pub(crate) fn thin(&mut self, written: IndexPrefix) {
        assert!(written.entries <= self.len(), "the index files must be a prefix of the index");
        let end = written
            .entries
            .saturating_sub(self.dropped)
            .min(self.entries.len().saturating_sub(RECENT_ENTRIES));
        if end <= self.thinned {
            return;
        }
        let mut kept = self.entries[..self.thinned].last().map(|entry| entry.position);
        let is_dropped = |entry: &mut IndexEntry| {
            let is_near = kept.is_some_and(|kept| entry.position - kept < THINNED_INTERVAL_BYTES);
            kept = kept.filter(|_| is_near).or(Some(entry.position));
            is_near
        };
        let dropped = self.entries.extract_if(self.thinned..end, is_dropped).count();
        (self.thinned, self.dropped) = (end - dropped, self.dropped + dropped);
        if self.entries.capacity() > 2 * self.entries.len() {
            self.entries.shrink_to(self.entries.len() + RECENT_ENTRIES);
        }
    }

    /// Returns true if entries may have been dropped directly after `entry`.
    pub(crate) fn is_thinned_at(&self, entry: IndexEntry) -> bool {
        self.dropped > 0
            && self.entries[..self.thinned].last().is_some_and(|last| entry.position <= last.position)
    }

    /// Returns an index of only the entries in memory, from which new index files can be written.
    pub(crate) fn without_thinned_entries(&self) -> Self {
        let mut index = Self { max_timestamp: self.max_timestamp, ..Self::default() };
        self.entries.iter().for_each(|entry| index.push(*entry));
        index
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.entries.capacity() * size_of::<IndexEntry>()
    }

    /// Returns the largest timestamp of all recorded batches.
    pub(crate) fn max_timestamp(&self) -> i64 {
        self.max_timestamp
    }

    /// Returns the checksums of the offset index and the time index.
    pub(crate) fn checksums(&self) -> (u32, u32) {
        (self.offset_crc, self.time_crc)
    }

    /// Returns `info` with the fields that describe this index.
    pub(crate) fn describe(&self, info: &SegmentInfo) -> SegmentInfo {
        SegmentInfo {
            max_timestamp: self.max_timestamp,
            index_entries: u32::try_from(self.len()).unwrap_or(u32::MAX),
            index_crc: self.offset_crc,
            time_index_crc: self.time_crc,
            ..*info
        }
    }

    /// Returns the last entry at or before the relative offset.
    pub(crate) fn lookup_offset(&self, relative_offset: u64) -> Option<IndexEntry> {
        let after = self.entries.partition_point(|entry| u64::from(entry.relative_offset) <= relative_offset);
        self.entries.get(after.checked_sub(1)?).copied()
    }

    /// Returns the first entry after the relative offset.
    pub(crate) fn entry_after(&self, relative_offset: u64) -> Option<IndexEntry> {
        let after = self.entries.partition_point(|entry| u64::from(entry.relative_offset) <= relative_offset);
        self.entries.get(after).copied()
    }

    /// Returns the last entry at or before the file position.
    pub(crate) fn lookup_position(&self, position: u64) -> Option<IndexEntry> {
        let after = self.entries.partition_point(|entry| u64::from(entry.position) <= position);
        self.entries.get(after.checked_sub(1)?).copied()
    }

    /// Returns the last entry for which all earlier records are older than `timestamp`.
    pub(crate) fn lookup_time(&self, timestamp: i64) -> Option<IndexEntry> {
        let after = self.entries.partition_point(|entry| entry.prior_max_timestamp < timestamp);
        self.entries.get(after.saturating_sub(1)).copied()
    }

    /// Encodes the entries from index `from` onward, and returns the bytes for the offset index and the time
    /// index.
    pub(crate) fn encode_from(&self, from: usize) -> (Vec<u8>, Vec<u8>) {
        assert!(from >= self.dropped + self.thinned, "thinned entries cannot be written again");
        let new = self.entries.get(from - self.dropped..).unwrap_or_default();
        let mut offsets = Vec::with_capacity(new.len() * OFFSET_ENTRY_LEN);
        let mut times = Vec::with_capacity(new.len() * TIME_ENTRY_LEN);
        for entry in new {
            offsets.extend_from_slice(&entry.offset_bytes());
            times.extend_from_slice(&entry.time_bytes());
        }
        (offsets, times)
    }

    /// Decodes the index from its two files. Returns `None` if the checksums do not match or the entries are
    /// not in ascending order.
    pub(crate) fn from_bytes(
        offsets: &[u8],
        times: &[u8],
        checksums: (u32, u32),
        max_timestamp: i64,
    ) -> Option<Self> {
        let mut index = Self::default();
        let (offsets, rest) = offsets.as_chunks::<OFFSET_ENTRY_LEN>();
        let (times, time_rest) = times.as_chunks::<TIME_ENTRY_LEN>();
        if !rest.is_empty() || !time_rest.is_empty() || offsets.len() != times.len() {
            return None;
        }
        for ([r0, r1, r2, r3, position @ ..], [t0, t1, t2, t3, t4, t5, t6, t7, _relative @ ..]) in
            offsets.iter().zip(times)
        {
            index.push(IndexEntry {
                relative_offset: u32::from_le_bytes([*r0, *r1, *r2, *r3]),
                position: u32::from_le_bytes(*position),
                prior_max_timestamp: i64::from_le_bytes([*t0, *t1, *t2, *t3, *t4, *t5, *t6, *t7]),
            });
        }
        index.max_timestamp = max_timestamp;
        (index.checksums() == checksums && index.is_ascending()).then_some(index)
    }

    fn is_ascending(&self) -> bool {
        self.entries.is_sorted_by(|a, b| {
            a.relative_offset < b.relative_offset
                && a.position < b.position
                && a.prior_max_timestamp <= b.prior_max_timestamp
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ten batches of 3 records and 60 bytes with timestamps 0, 10, …; every second batch is indexed.
    fn example() -> SegmentIndex {
        let mut index = SegmentIndex::default();
        for n in 0..10 {
            index.add_batch(3 * n, 60 * n, i64::from(10 * n), 100);
        }
        index
    }

    #[test]
    fn offset_lookup_returns_entry_at_or_before_offset() {
        let index = example();
        assert_eq!(index.len(), 5);
        let found = [0, 5, 6, 7, 29, 400].map(|offset| index.lookup_offset(offset).unwrap().position);
        assert_eq!(found, [0, 0, 120, 120, 480, 480]);
        assert_eq!(SegmentIndex::default().lookup_offset(0), None);
    }

    #[test]
    fn time_lookup_skips_only_older_batches() {
        let index = example();
        let found = [i64::MIN, 0, 10, 11, 30, 31, 999].map(|time| index.lookup_time(time).unwrap().position);
        assert_eq!(found, [0, 0, 0, 120, 120, 240, 480]);
    }

    #[test]
    fn index_round_trips_and_corruption_is_detected() {
        let index = example();
        let (offsets, times) = index.encode_from(0);
        let decoded = SegmentIndex::from_bytes(&offsets, &times, index.checksums(), 90);
        assert_eq!(decoded, Some(index.clone()));
        let mut corrupt = times.clone();
        corrupt[13] ^= 1;
        assert_eq!(SegmentIndex::from_bytes(&offsets, &corrupt, index.checksums(), 90), None);
        assert_eq!(SegmentIndex::from_bytes(&offsets[..8], &times, index.checksums(), 90), None);
        assert_eq!(SegmentIndex::from_bytes(&offsets[..9], &times[..12], index.checksums(), 90), None);
    }

    #[test]
    fn thinning_bounds_memory_and_keeps_the_files_and_lookups_valid() {
        let (mut full, mut thinned, mut stored) =
            (SegmentIndex::default(), SegmentIndex::default(), Vec::new());
        for n in 0..262_144 {
            full.add_batch(n, n * 4096, n.into(), 4096);
            thinned.add_batch(n, n * 4096, n.into(), 4096);
            if n % 256 == 255 {
                stored.extend(thinned.encode_from(stored.len() / OFFSET_ENTRY_LEN).0);
                thinned.thin(thinned.as_prefix());
            }
        }
        assert_eq!((stored, thinned.as_prefix()), (full.encode_from(0).0, full.as_prefix()));
        assert!(thinned.memory_bytes() <= 512 << 10 && full.memory_bytes() >= 4 << 20);
        for offset in (0..262_144).step_by(97) {
            let entry = thinned.lookup_offset(offset).unwrap();
            let skipped = offset * 4096 - u64::from(entry.position);
            assert!(
                skipped < u64::from(THINNED_INTERVAL_BYTES) && (skipped == 0 || thinned.is_thinned_at(entry))
            );
        }
    }

    #[test]
    fn golden_bytes() {
        let mut index = SegmentIndex::default();
        index.add_batch(0, 0, 7, 1);
        index.add_batch(258, 1027, 9, 1);
        let (offsets, times) = index.encode_from(1);
        assert_eq!(offsets, [2, 1, 0, 0, 3, 4, 0, 0]);
        assert_eq!(times, [7, 0, 0, 0, 0, 0, 0, 0, 2, 1, 0, 0]);
    }
}
