//! `LogReader`: concurrent reads from a partition log. Readers hold a lock only for lookups, never during
//! disk I/O.

use std::cmp::Reverse;
use std::sync::Arc;

use bytes::Bytes;
use disk::{locked, memory_len};
use wire::ids::Offset;
use wire::limits::INFLATED_BYTES_MAX;
use wire::record::{BatchHeader, decode_records};

use crate::LogError;
use crate::batches::ReadBatches;
use crate::leader_epochs::LeaderEpochs;
use crate::scan::{BatchScan, Scanned, Wait};
use crate::segment::Segment;
use crate::shared::{Shared, View};
use crate::stamped::joined;
use crate::state::{SegmentInfo, StateSnapshot};
use crate::written_back::WrittenBack;

/// Write-back of the active segment starts once this many bytes are dirty. A flush then has little left to
/// write and does not delay the WAL's own writes.
pub const WRITEBACK_BYTES_MIN: u64 = 4 << 20;
/// Number of bytes per read when verifying a segment's checksum.
const CHECKED_AT_ONCE: usize = 1 << 20;

/// The result of a read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadOutcome {
    /// Complete batches in offset order. The first contains the requested offset and may start before it.
    /// Empty at the log end.
    Data(ReadBatches),
    /// The data is not in memory, so the read would have to wait for the disk.
    WouldBlock,
}

/// A reader of a partition log. Clones are cheap. It stays valid while the log is appended to, segments are
/// sealed and the log start advances.
#[derive(Debug, Clone)]
pub struct LogReader {
    shared: Arc<Shared>,
}

/// The state of a read in progress.
struct Read {
    out: Vec<Bytes>,
    /// The buffer that the last batches were sliced from.
    buffer: Bytes,
    at: u64,
    upto: u64,
    room: usize,
    wait: Wait,
}

impl Read {
    fn take(&mut self, batch: Bytes, next: u64) {
        assert!(next > self.at, "a read must only move forward");
        assert!(next <= self.upto, "a read must not pass its end offset (I5)");
        self.room = self.room.saturating_sub(batch.len());
        self.at = next;
        self.out.push(batch);
    }

    /// Skips offsets that have no records because compaction removed them.
    fn pass(&mut self, next: u64) {
        assert!(
            self.at < next && next <= self.upto,
            "a read must only move forward and must not pass its end offset (I5)"
        );
        self.at = next;
    }

    fn fits(&self, header: &BatchHeader) -> bool {
        header.next_offset().0 <= self.upto && (self.out.is_empty() || header.total_len() <= self.room)
    }
}

enum Step {
    More,
    Done,
    WouldBlock,
}

impl LogReader {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self { shared }
    }

    /// Returns the log start offset: the first readable offset.
    #[must_use]
    pub fn log_start(&self) -> Offset {
        Offset(self.shared.view().log_start)
    }

    /// Returns the log end offset: the offset that the next record will get.
    #[must_use]
    pub fn next_offset(&self) -> Offset {
        Offset(self.shared.view().next_offset)
    }

    /// Returns the leader epoch history.
    #[must_use]
    pub fn epochs(&self) -> Arc<LeaderEpochs> {
        self.shared.view().epochs.clone()
    }

    /// Reads complete batches, starting with the one that contains `from` (or the next one, if that record
    /// was removed by compaction). Returns only batches that end at or below `end_offset`, up to `max_bytes`
    /// in total but at least one batch. With `nowait`, reads only from memory and returns
    /// [`ReadOutcome::WouldBlock`] if nothing is cached.
    ///
    /// Batches read from disk are validated first, which costs about 0.1 s of CPU time per GiB.
    ///
    /// # Errors
    /// [`LogError::OffsetOutOfRange`], [`LogError::Corrupt`] or [`LogError::Disk`].
    pub fn read(
        &self,
        from: Offset,
        upto: Offset,
        max_bytes: usize,
        nowait: bool,
    ) -> Result<ReadOutcome, LogError> {
        let wait = if nowait { Wait::Never } else { Wait::Allowed };
        let (out, buffer) = (Vec::new(), Bytes::new());
        let mut read = Read { out, buffer, at: from.0, upto: upto.0, room: max_bytes, wait };
        loop {
            match self.step(&mut read) {
                Ok(Step::More) => {}
                Ok(Step::WouldBlock) if read.out.is_empty() => return Ok(ReadOutcome::WouldBlock),
                Err(error) if read.out.is_empty() => return Err(error),
                // Batches read before an error are valid. The next read will hit the error again.
                Ok(Step::Done | Step::WouldBlock) | Err(_) => {
                    return Ok(ReadOutcome::Data(ReadBatches::cut_from(read.buffer, read.out)));
                }
            }
        }
    }

    /// Reads from the tail cache, or from one segment.
    fn step(&self, read: &mut Read) -> Result<Step, LogError> {
        let view = self.shared.view();
        let wanted = Offset(read.at);
        if read.at < view.log_start || read.at > view.next_offset {
            if !read.out.is_empty() {
                // The log start moved past this read, but the batches read so far are still valid.
                return Ok(Step::Done);
            }
            let (start, end) = (Offset(view.log_start), Offset(view.next_offset));
            return Err(LogError::OffsetOutOfRange { wanted, start, end });
        }
        let full = read.room == 0 && !read.out.is_empty();
        if full || read.at >= read.upto.min(view.next_offset) {
            return Ok(Step::Done);
        }
        if let Some(found) = view.tail.collect(read.at, read.upto, read.room, read.out.is_empty()) {
            // Copy the batches without holding the lock.
            drop(view);
            read.buffer = joined(&found);
            let mut rest = read.buffer.clone();
            read.out.extend(found.iter().map(|batch| rest.split_to(batch.len())));
            return Ok(Step::Done);
        }
        let Some(segment) = segment_of(&view, read.at) else {
            let (segment, what) = (wanted, "no segment contains the offset");
            return Err(LogError::Corrupt { segment, at: wanted, what });
        };
        let epochs = view.epochs.clone();
        drop(view);
        let Some(mut scan) = segment.scan_for_offset(read.at, read.wait)? else {
            return Ok(Step::WouldBlock);
        };
        let step = read_segment(&mut scan, &epochs, read);
        read.buffer = scan.into_buffer();
        step
    }

    /// Returns the offset and timestamp of the first record below `end_offset` whose timestamp is at least
    /// `timestamp_ms`. Blocks on disk I/O and decompresses the batch that contains the record. Skips
    /// transaction markers and batches for which `is_hidden` returns true.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] or [`LogError::Disk`].
    pub fn offset_for_time(
        &self,
        timestamp_ms: i64,
        upto: Offset,
        is_hidden: &dyn Fn(&BatchHeader) -> bool,
    ) -> Result<Option<(Offset, i64)>, LogError> {
        let view = self.shared.view();
        let log_start = Offset(view.log_start);
        let candidates: Vec<Arc<Segment>> = view
            .segments
            .values()
            .filter(|segment| segment.base() < upto.0 && segment.max_timestamp() >= timestamp_ms)
            .cloned()
            .collect();
        drop(view);
        for segment in candidates {
            let Some(mut scan) = segment.scan_for_time(timestamp_ms)? else { continue };
            while let Scanned::Batch((header, batch)) = scan.next()? {
                if header.base_offset >= upto.0 {
                    return Ok(None);
                }
                if header.max_timestamp < timestamp_ms || header.next_offset() <= log_start {
                    continue;
                }
                if header.is_control() || is_hidden(&header) {
                    continue;
                }
                if let Some((offset, time)) = first_since(&header, &batch, timestamp_ms, log_start) {
                    return Ok((offset < upto).then_some((offset, time)));
                }
            }
        }
        Ok(None)
    }

    /// Returns the offset and timestamp of the record below `end_offset` with the largest timestamp (the
    /// first one, if there is a tie). Blocks on disk I/O. Skips the same batches as
    /// [`LogReader::offset_for_time`].
    ///
    /// # Errors
    /// [`LogError::Corrupt`] or [`LogError::Disk`].
    pub fn newest_by_time(
        &self,
        upto: Offset,
        is_hidden: &dyn Fn(&BatchHeader) -> bool,
    ) -> Result<Option<(Offset, i64)>, LogError> {
        let latest = {
            let view = self.shared.view();
            let segments = view.segments.values().filter(|segment| segment.base() < upto.0);
            segments.map(|segment| segment.max_timestamp()).max()
        };
        let Some(latest) = latest else { return Ok(None) };
        match self.offset_for_time(latest, upto, is_hidden)? {
            // The record with a segment's maximum timestamp may be below the log start, skipped, or not yet
            // readable.
            None => self.newest_by_scan(upto, is_hidden),
            found => Ok(found),
        }
    }

    fn newest_by_scan(
        &self,
        upto: Offset,
        is_hidden: &dyn Fn(&BatchHeader) -> bool,
    ) -> Result<Option<(Offset, i64)>, LogError> {
        let (log_start, mut segments) = {
            let view = self.shared.view();
            (Offset(view.log_start), view.segments.values().cloned().collect::<Vec<Arc<Segment>>>())
        };
        let mut latest: Option<i64> = None;
        // In this order the first segment usually rules out all others.
        segments.sort_by_cached_key(|segment| Reverse(segment.max_timestamp()));
        for segment in segments.iter().filter(|segment| segment.base() < upto.0) {
            if latest >= Some(segment.max_timestamp()) {
                continue;
            }
            let Some(mut scan) = segment.scan_for_time(i64::MIN)? else { continue };
            while let Scanned::Batch((header, batch)) = scan.next()? {
                if header.base_offset >= upto.0 {
                    break;
                }
                if header.next_offset() > log_start && !header.is_control() && !is_hidden(&header) {
                    latest = latest.max(latest_from(&header, &batch, log_start));
                }
            }
        }
        latest.map_or(Ok(None), |latest| self.offset_for_time(latest, upto, is_hidden))
    }

    /// Reads raw bytes from the log file of the segment with this base offset and generation, for a replica
    /// that is catching up and validates the bytes itself. Returns fewer than `len` bytes only at the end of
    /// the segment.
    ///
    /// # Errors
    /// [`LogError::NoSuchRange`] if the segment is gone or shorter than `position`; [`LogError::Disk`].
    pub fn read_segment_range(
        &self,
        (base, generation): (Offset, u32),
        position: u64,
        len: usize,
    ) -> Result<Bytes, LogError> {
        let is_meant =
            |segment: &&Arc<Segment>| segment.base() == base.0 && segment.info().generation == generation;
        let segment = self.shared.view().segments.get(&base.0).filter(is_meant).cloned();
        // The persisted state that was offered to the peer may still reference a segment that compaction has
        // replaced.
        let replaced =
            || locked(&self.shared.replaced).iter().map(|(_, segment)| segment).find(is_meant).cloned();
        let segment = segment.or_else(replaced);
        let found = match segment {
            Some(segment) => segment.read_range(position, len)?,
            None => None,
        };
        found.ok_or(LogError::NoSuchRange { segment: base })
    }

    /// Reads an entire segment and verifies its checksum, which costs about 0.1 s of CPU time per GiB. Blocks
    /// on disk I/O.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] on a mismatch, [`LogError::NoSuchRange`] if the segment no longer exists, or
    /// [`LogError::Disk`].
    pub fn check_segment(&self, base: Offset) -> Result<(), LogError> {
        let segment = self.shared.view().segments.get(&base.0).cloned();
        let segment = segment.ok_or(LogError::NoSuchRange { segment: base })?;
        let (written, mut crc, mut position) = (segment.info(), 0, 0);
        while position < written.len {
            let left = memory_len(written.len - position);
            let bytes = segment.read_range(position, left.min(CHECKED_AT_ONCE))?;
            let bytes = bytes.ok_or(LogError::NoSuchRange { segment: base })?;
            crc = crc32c::crc32c_append(crc, &bytes);
            position += bytes.len() as u64;
        }
        match crc == written.crc {
            true => Ok(()),
            false => Err(LogError::Corrupt { segment: base, at: base, what: "segment checksum mismatch" }),
        }
    }

    /// Returns true if the log has a segment with exactly this content, so that it does not need to be
    /// downloaded.
    #[must_use]
    pub fn holds(&self, info: &SegmentInfo) -> bool {
        let held = self.shared.view().segments.get(&info.base.0).map(|segment| segment.info());
        held.is_some_and(|held| (held.next, held.len, held.crc) == (info.next, info.len, info.crc))
    }

    /// Deletes the files of segments whose compaction replacement number is below `before`, unless a reader
    /// still references them. No persisted state may reference them any more.
    ///
    /// # Errors
    /// [`LogError::Disk`]. The remaining files are then deleted by a later call.
    pub fn remove_replaced(&self, before: u64) -> Result<(), LogError> {
        let is_over =
            |(number, segment): &mut (u64, Arc<Segment>)| *number < before && Arc::strong_count(segment) == 1;
        let mut over: Vec<_> = locked(&self.shared.replaced).extract_if(.., is_over).collect();
        while let Some((number, segment)) = over.pop() {
            if let Err(error) = segment.remove_files() {
                over.push((number, segment));
                locked(&self.shared.replaced).append(&mut over);
                return Err(error.into());
            }
        }
        Ok(())
    }

    /// Rewrites the segment generations in a state received from a peer, so that segments that already exist
    /// locally are referenced by their local generation.
    pub fn claim(&self, state: &mut StateSnapshot) {
        let view = self.shared.view();
        let replaced = locked(&self.shared.replaced);
        for segment in &mut state.segments {
            let is_meant = |held: &SegmentInfo| {
                (held.base, held.next, held.len, held.crc)
                    == (segment.base, segment.next, segment.len, segment.crc)
            };
            // Compaction may have replaced the segment since it was found locally.
            let held = view.segments.get(&segment.base.0).into_iter();
            let mut held = held.chain(replaced.iter().map(|(_, one)| one)).map(|one| one.info());
            segment.generation = held.find(is_meant).map_or(0, |held| held.generation);
        }
    }

    /// Returns true if any segment has bytes in this WAL file. Does not access the disk.
    #[must_use]
    pub fn uses_wal_file(&self, file: u64) -> bool {
        self.shared.view().segments.values().any(|segment| segment.uses_wal_file(file))
    }

    /// Copies all extents in a WAL file into the segments' own files and releases the WAL file. Used when
    /// only a small part of the file is still referenced. The WAL must no longer be using the file. Blocks on
    /// disk I/O. Extents that cannot be read, or for which there is no space, stay in the WAL file.
    ///
    /// # Errors
    /// After resource exhaustion ([`LogError::is_resource_exhausted`]) the call can be retried. Any other
    /// error is fatal to the broker (I3).
    pub fn copy_from_wal(&self, file: u64) -> Result<(), LogError> {
        self.shared.check()?;
        let segments: Vec<_> = self.shared.view().segments.values().cloned().collect();
        let copied = segments.iter().try_for_each(|segment| segment.copy_from_wal(file));
        self.shared.guard(copied)
    }

    /// Returns true if a segment is open for appends. The next append then needs a new file only if that
    /// segment is full.
    #[must_use]
    pub fn is_growing(&self) -> bool {
        self.shared.view().segments.last_key_value().is_some_and(|(_, segment)| !segment.is_sealed())
    }

    /// True if [`LogReader::start_writeback`] would do anything. Does not access the disk.
    #[must_use]
    pub fn wants_writeback(&self) -> bool {
        let view = self.shared.view();
        view.segments
            .last_key_value()
            .is_some_and(|(_, segment)| segment.wants_writeback(WRITEBACK_BYTES_MIN))
    }

    /// Starts write-back of the active segment without waiting, if enough has been appended since the last
    /// call, and returns the range. Call this every few tens of milliseconds while the log is being appended
    /// to.
    ///
    /// # Errors
    /// [`LogError::Disk`].
    pub fn start_writeback(&self) -> Result<Option<WrittenBack>, LogError> {
        let last = self.shared.view().segments.last_key_value().map(|(_, segment)| segment.clone());
        match last {
            Some(segment) => Ok(segment.start_writeback(WRITEBACK_BYTES_MIN)?),
            None => Ok(None),
        }
    }
}

fn segment_of(view: &View, offset: u64) -> Option<Arc<Segment>> {
    let (_, segment) = view.segments.range(..=offset).next_back()?;
    Some(segment.clone())
}

/// Reads batches from one segment for as long as they fit within the read's limits.
fn read_segment(scan: &mut BatchScan, epochs: &LeaderEpochs, read: &mut Read) -> Result<Step, LogError> {
    scan.want(read.room);
    match scan.skip_below(read.at)? {
        Scanned::Batch(()) => {}
        Scanned::WouldBlock => return Ok(Step::WouldBlock),
        Scanned::End => return Err(scan.corrupt("the segment ends before the requested offset")),
    }
    loop {
        let header = match scan.peek()? {
            Scanned::Batch(header) => header,
            Scanned::WouldBlock => return Ok(Step::WouldBlock),
            // The next segment begins here, or this is the log end.
            Scanned::End => return Ok(Step::More),
        };
        if !read.fits(&header) {
            // A corrupt header can contain any offsets, so verify the checksum before letting it end an empty
            // read.
            if read.out.is_empty() {
                scan.checked(&header)?;
            }
            return Ok(Step::Done);
        }
        let Some(batch) = scan.checked(&header)? else { return Ok(Step::WouldBlock) };
        // The checksum does not cover the leader epoch, so compare it with the epoch history. Look up the
        // last record, because it is above the log start and its epoch is therefore still known.
        let known = epochs.epoch_at(header.last_offset());
        if known.is_none_or(|epoch| i64::from(epoch.0) != i64::from(header.leader_epoch)) {
            let (segment, at) = (scan.segment(), Offset(header.base_offset));
            return Err(LogError::Corrupt { segment, at, what: "batch has an unexpected leader epoch" });
        }
        let next = header.next_offset().0;
        if header.record_count == 0 {
            read.pass(next)
        } else {
            read.take(batch, next)
        }
        scan.want(read.room);
    }
}

/// Returns the largest timestamp among the batch's records at or after `log_start`.
fn latest_from(header: &BatchHeader, batch: &Bytes, log_start: Offset) -> Option<i64> {
    let whole = Some(header.max_timestamp);
    if header.base_offset >= log_start.0 || header.has_append_time() {
        return whole;
    }
    let Ok(records) = decode_records(batch, INFLATED_BYTES_MAX) else { return whole };
    let left = records.into_iter().filter(|record| record.offset >= log_start);
    left.map(|record| record.timestamp_ms).max()
}

/// Returns the offset and timestamp of the batch's first record whose timestamp is at least `timestamp_ms`.
fn first_since(
    header: &BatchHeader,
    batch: &Bytes,
    timestamp_ms: i64,
    log_start: Offset,
) -> Option<(Offset, i64)> {
    let whole = Some((Offset(header.base_offset).max(log_start), header.max_timestamp));
    if header.has_append_time() {
        return whole;
    }
    match decode_records(batch, INFLATED_BYTES_MAX) {
        Ok(records) => records
            .into_iter()
            .find(|record| record.timestamp_ms >= timestamp_ms && record.offset >= log_start)
            .map(|record| (record.offset, record.timestamp_ms)),
        // If the producer sent a batch that cannot be decompressed, fall back to its header.
        Err(_) => whole,
    }
}
