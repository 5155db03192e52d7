//! `LogReader`: concurrent reads from a partition log. Readers hold a lock only for lookups, never during
//! disk I/O.

use std::cmp::Reverse;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use disk::{locked, saturating_usize};
use wire::ids::Offset;
use wire::limits::INFLATED_BYTES_MAX;
use wire::record::{BatchHeader, RecordError, decode_records};

use crate::LogError;
use crate::batch_scanner::{BatchScanner, BlockingIoMode, ScanStepOutcome};
use crate::buffer_backed_batches::BufferBackedBatches;
use crate::cached_range::CachedRange;
use crate::leader_epochs::LeaderEpochs;
use crate::log_state_accessors::log_state_accessors;
use crate::offset_assigned_batch::concat_batches;
use crate::paths::segment_file;
use crate::remote_segment_list::RemoteSegmentList;
use crate::segment::Segment;
use crate::shared_log_state::{ReaderVisibleLogState, SharedLog};
use crate::state_snapshot::{LogStateSnapshot, SegmentInfo};

/// Write-back of the active segment starts once this many bytes are dirty, which is the largest request that a rented
/// volume counts as one. Every partition can hold this much, and the WAL may have to wait for all of it at once.
const WRITEBACK_BYTES_MIN: u64 = 256 << 10;
/// Number of bytes per read when verifying a segment's checksum.
const VERIFY_CHUNK_BYTES: usize = 1 << 20;

/// The result of a read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadOutcome {
    /// Complete batches in offset order. The first contains the requested offset and may start before it.
    /// Empty at the log end.
    Data(BufferBackedBatches),
    /// The data is not in memory, so the read would have to wait for the disk.
    WouldBlock,
}

/// What a copy of a log has from a requested offset on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredRange {
    /// The offset up to which this result applies.
    pub end: Offset,
    /// All batches with records in the range, or `None` if the range is damaged.
    pub batches: Option<Vec<Bytes>>,
}

impl StoredRange {
    /// Describes a read that has reached `read_end`, without the batches that begin at or after `limit`.
    ///
    /// # Errors
    /// Fails if a batch has an invalid header.
    pub fn intact(
        read: impl IntoIterator<Item = Bytes>,
        read_end: Offset,
        limit: Offset,
    ) -> Result<Self, RecordError> {
        let (mut end, mut batches) = (read_end.min(limit), Vec::new());
        for batch in read {
            let header = BatchHeader::parse(&batch)?;
            if header.base_offset < limit.0 {
                end = end.max(header.next_offset());
                batches.extend((header.record_count > 0).then_some(batch));
            }
        }
        Ok(Self { end, batches: Some(batches) })
    }
}

/// A reader of a partition log. Clones are cheap. It stays valid while the log is appended to, segments are
/// sealed and the log start advances.
#[derive(Debug, Clone)]
pub struct LogReader {
    pub(crate) shared: Arc<SharedLog>,
}

/// The state of a read in progress.
struct ReadCursor {
    batches: Vec<Bytes>,
    /// The buffer that the last batches were sliced from.
    buffer: Bytes,
    offset: u64,
    end_offset: u64,
    remaining_bytes: usize,
    blocking: BlockingIoMode,
    /// Whether data that had to be read from disk is evicted from the page cache again.
    releases_cold_pages: bool,
}

impl ReadCursor {
    fn new(from: Offset, end_offset: Offset, max_bytes: usize) -> Self {
        Self {
            batches: Vec::new(),
            buffer: Bytes::new(),
            offset: from.0,
            end_offset: end_offset.0,
            remaining_bytes: max_bytes,
            blocking: BlockingIoMode::Allowed,
            releases_cold_pages: false,
        }
    }

    fn push(&mut self, batch: Bytes, next: u64) {
        assert!(next > self.offset, "a read must only move forward");
        assert!(next <= self.end_offset, "a read must not pass its end offset (I5)");
        self.remaining_bytes = self.remaining_bytes.saturating_sub(batch.len());
        self.offset = next;
        self.batches.push(batch);
    }

    /// Skips offsets that have no records because compaction removed them.
    fn skip_to(&mut self, next: u64) {
        assert!(
            self.offset < next && next <= self.end_offset,
            "a read must only move forward and must not pass its end offset (I5)"
        );
        self.offset = next;
    }

    fn fits(&self, header: &BatchHeader) -> bool {
        header.next_offset().0 <= self.end_offset
            && (self.batches.is_empty() || header.total_len() <= self.remaining_bytes)
    }
}

enum ReadStepOutcome {
    More,
    Done,
    WouldBlock,
}

impl LogReader {
    pub(crate) fn new(shared: Arc<SharedLog>) -> Self {
        Self { shared }
    }

    log_state_accessors!();

    /// Returns the size of the local log from `offset` to its end, measured from the preceding entry of the
    /// offset index. With `nowait`, returns `None` if that index is not in memory.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] or [`LogError::Disk`].
    pub fn bytes_to_end(&self, offset: Offset, nowait: bool) -> Result<Option<u64>, LogError> {
        let view = self.shared.view();
        if offset.0 >= view.next_offset {
            return Ok(Some(0));
        }
        let later_bytes: u64 = view.segments.range(offset.0..).map(|(_, segment)| segment.len()).sum();
        let partial = segment_containing(&view, offset.0).filter(|segment| segment.base() < offset.0);
        drop(view);
        let Some(segment) = partial else { return Ok(Some(later_bytes)) };
        let blocking = if nowait { BlockingIoMode::Never } else { BlockingIoMode::Allowed };
        let scan = segment.scan_for_offset(offset.0, 0, blocking)?;
        Ok(scan.map(|scan| later_bytes + segment.len().saturating_sub(scan.position())))
    }

    /// Reads complete batches, starting with the one that contains `from` (or the next one, if that record
    /// was removed by compaction). Returns only batches that end at or below `end_offset`, up to `max_bytes`
    /// in total but at least one batch. With `nowait`, reads only from memory and returns
    /// [`ReadOutcome::WouldBlock`] if nothing is cached.
    ///
    /// Batches read from disk are validated first, which costs about 0.1 s of CPU time per GiB.
    ///
    /// # Errors
    /// [`LogError::OffsetOutOfRange`], [`LogError::BelowLocalStart`], [`LogError::Corrupt`] or
    /// [`LogError::Disk`].
    pub fn read(
        &self,
        from: Offset,
        end_offset: Offset,
        max_bytes: usize,
        nowait: bool,
    ) -> Result<ReadOutcome, LogError> {
        let blocking = if nowait { BlockingIoMode::Never } else { BlockingIoMode::Allowed };
        self.run(ReadCursor { blocking, ..ReadCursor::new(from, end_offset, max_bytes) })
    }

    /// Like a blocking [`LogReader::read`], for a single pass over the log. What was in the page cache stays
    /// there, and what was not is evicted again, so that the pass does not displace recent records.
    ///
    /// # Errors
    /// As [`LogReader::read`].
    pub fn read_once(
        &self,
        from: Offset,
        end_offset: Offset,
        max_bytes: usize,
    ) -> Result<BufferBackedBatches, LogError> {
        match self
            .run(ReadCursor { releases_cold_pages: true, ..ReadCursor::new(from, end_offset, max_bytes) })?
        {
            ReadOutcome::Data(batches) => Ok(batches),
            ReadOutcome::WouldBlock => unreachable!("a blocking read waits for the disk"),
        }
    }

    /// Reads the start of `offsets` to repair or compare a replica. Unlike other reads, it reports how far a gap or
    /// damage extends. The offsets must begin below the log end offset.
    ///
    /// # Errors
    /// [`LogError::OffsetOutOfRange`], [`LogError::BelowLocalStart`], or resource exhaustion.
    pub fn read_stored(&self, offsets: Range<Offset>, max_bytes: usize) -> Result<StoredRange, LogError> {
        let Range { start, end } = offsets;
        let mut read =
            ReadCursor { releases_cold_pages: true, ..ReadCursor::new(start, self.next_offset(), max_bytes) };
        match self.step(&mut read) {
            Err(_) if read.offset > start.0 => {}
            Err(error) if error.damaged_segment().is_some() => {
                let segment = segment_containing(&self.shared.view(), start.0).ok_or(error)?;
                return Ok(StoredRange {
                    end: Offset(segment.offset_after_damage(start.0)).min(end),
                    batches: None,
                });
            }
            step => _ = step?,
        }
        StoredRange::intact(read.batches, Offset(read.offset), end).map_err(LogError::BadBatch)
    }

    pub(crate) fn segment_at(&self, base: Offset) -> Option<Arc<Segment>> {
        self.shared.view().segments.get(&base.0).cloned()
    }

    /// Returns the memory of the local and remote segment lists, with the indexes of unsealed segments.
    #[must_use]
    pub fn segment_memory_bytes(&self) -> usize {
        let view = self.shared.view();
        let (local, remote): (Vec<_>, _) =
            (view.segments.values().cloned().collect(), size_of_val(view.remote.segments()));
        drop(view);
        remote + local.iter().map(|segment| segment.memory_bytes()).sum::<usize>()
    }

    /// Returns the base offset of the newest segment if its log file no longer exists. Appends to the open file
    /// would still succeed.
    #[must_use]
    pub fn deleted_active_segment(&self) -> Option<Offset> {
        let newest = self.shared.view().segments.last_key_value()?.1.clone();
        let path = segment_file(newest.dir(), newest.base(), "log");
        (!self.shared.log_dir.disk.exists(&path)).then(|| Offset(newest.base()))
    }

    fn run(&self, mut read: ReadCursor) -> Result<ReadOutcome, LogError> {
        loop {
            match self.step(&mut read) {
                Ok(ReadStepOutcome::More) => {}
                Ok(ReadStepOutcome::WouldBlock) if read.batches.is_empty() => {
                    return Ok(ReadOutcome::WouldBlock);
                }
                Err(error) if read.batches.is_empty() => return Err(error),
                // Batches read before an error are valid. The next read will hit the error again.
                Ok(ReadStepOutcome::Done | ReadStepOutcome::WouldBlock) | Err(_) => {
                    return Ok(ReadOutcome::Data(BufferBackedBatches::from_buffer(
                        read.buffer,
                        read.batches,
                    )));
                }
            }
        }
    }

    /// Reads from the tail cache, or from one segment.
    fn step(&self, read: &mut ReadCursor) -> Result<ReadStepOutcome, LogError> {
        let view = self.shared.view();
        let requested = Offset(read.offset);
        if read.offset < view.log_start || read.offset > view.next_offset {
            if !read.batches.is_empty() {
                // The log start moved past this read, but the batches read so far are still valid.
                return Ok(ReadStepOutcome::Done);
            }
            let (start, end) = (Offset(view.log_start), Offset(view.next_offset));
            return Err(LogError::OffsetOutOfRange { requested, start, end });
        }
        if read.offset < view.local_start {
            return Err(LogError::BelowLocalStart { requested, local_start: Offset(view.local_start) });
        }
        let full = read.remaining_bytes == 0 && !read.batches.is_empty();
        if full || read.offset >= read.end_offset.min(view.next_offset) {
            return Ok(ReadStepOutcome::Done);
        }
        if let Some(found) =
            view.tail.collect(read.offset, read.end_offset, read.remaining_bytes, read.batches.is_empty())
        {
            // Copy the batches without holding the lock.
            drop(view);
            read.buffer = concat_batches(&found);
            let mut rest = read.buffer.clone();
            read.batches.extend(found.iter().map(|batch| rest.split_to(batch.len())));
            return Ok(ReadStepOutcome::Done);
        }
        let Some(segment) = segment_containing(&view, read.offset) else {
            let (segment, reason) = (requested, "no segment contains the offset");
            return Err(LogError::Corrupt { segment, offset: requested, reason });
        };
        let epochs = view.epochs.clone();
        drop(view);
        let Some(mut scan) = segment.scan_for_offset(read.offset, read.remaining_bytes, read.blocking)?
        else {
            return Ok(ReadStepOutcome::WouldBlock);
        };
        if read.releases_cold_pages {
            scan = scan.blocking(BlockingIoMode::Never);
        }
        let mut step = read_segment(&mut scan, &epochs, read);
        if read.releases_cold_pages && matches!(step, Ok(ReadStepOutcome::WouldBlock)) {
            let cold_start = scan.position();
            scan = scan.blocking(BlockingIoMode::Allowed);
            step = read_segment(&mut scan, &epochs, read);
            scan.release_cache_from(cold_start);
        }
        read.buffer = scan.into_buffer();
        step
    }

    /// Returns the offset and timestamp of the first local record below `end_offset` whose timestamp is at least
    /// `timestamp_ms`. Blocks on disk I/O and decompresses the batch that contains the record. Skips
    /// transaction markers and batches for which `is_hidden` returns true.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] or [`LogError::Disk`].
    pub fn offset_for_time(
        &self,
        timestamp_ms: i64,
        end_offset: Offset,
        is_hidden: &dyn Fn(&BatchHeader) -> bool,
    ) -> Result<Option<(Offset, i64)>, LogError> {
        let view = self.shared.view();
        let local_start = Offset(view.local_start);
        let candidates: Vec<Arc<Segment>> = view
            .segments
            .values()
            .filter(|segment| segment.base() < end_offset.0 && segment.max_timestamp() >= timestamp_ms)
            .cloned()
            .collect();
        drop(view);
        for segment in candidates {
            let Some(mut scan) = segment.scan_for_time(timestamp_ms)? else { continue };
            while let ScanStepOutcome::Batch((header, batch)) = scan.next()? {
                if header.base_offset >= end_offset.0 {
                    return Ok(None);
                }
                if header.max_timestamp < timestamp_ms || header.next_offset() <= local_start {
                    continue;
                }
                if header.is_control() || is_hidden(&header) {
                    continue;
                }
                if let Some((offset, time)) = find_record_by_time(&header, &batch, timestamp_ms, local_start)
                {
                    return Ok((offset < end_offset).then_some((offset, time)));
                }
            }
        }
        Ok(None)
    }

    /// Returns the offset and timestamp of the local record below `end_offset` with the largest timestamp (the
    /// first one, if there is a tie). Blocks on disk I/O. Skips the same batches as
    /// [`LogReader::offset_for_time`].
    ///
    /// # Errors
    /// [`LogError::Corrupt`] or [`LogError::Disk`].
    pub fn offset_of_max_timestamp(
        &self,
        end_offset: Offset,
        is_hidden: &dyn Fn(&BatchHeader) -> bool,
    ) -> Result<Option<(Offset, i64)>, LogError> {
        let latest = {
            let view = self.shared.view();
            let segments = view.segments.values().filter(|segment| segment.base() < end_offset.0);
            segments.map(|segment| segment.max_timestamp()).max()
        };
        let Some(latest) = latest else { return Ok(None) };
        match self.offset_for_time(latest, end_offset, is_hidden)? {
            // The record with a segment's maximum timestamp may be below the local start, skipped, or not yet
            // readable.
            None => self.scan_for_max_timestamp(end_offset, is_hidden),
            found => Ok(found),
        }
    }

    fn scan_for_max_timestamp(
        &self,
        end_offset: Offset,
        is_hidden: &dyn Fn(&BatchHeader) -> bool,
    ) -> Result<Option<(Offset, i64)>, LogError> {
        let (local_start, mut segments) = {
            let view = self.shared.view();
            (Offset(view.local_start), view.segments.values().cloned().collect::<Vec<Arc<Segment>>>())
        };
        let mut latest: Option<i64> = None;
        // In this order the first segment usually rules out all others.
        segments.sort_by_cached_key(|segment| Reverse(segment.max_timestamp()));
        for segment in segments.iter().filter(|segment| segment.base() < end_offset.0) {
            if latest >= Some(segment.max_timestamp()) {
                continue;
            }
            let Some(mut scan) = segment.scan_for_time(i64::MIN)? else { continue };
            while let ScanStepOutcome::Batch((header, batch)) = scan.next()? {
                if header.base_offset >= end_offset.0 {
                    break;
                }
                if header.next_offset() > local_start && !header.is_control() && !is_hidden(&header) {
                    latest = latest.max(max_timestamp_from(&header, &batch, local_start));
                }
            }
        }
        latest.map_or(Ok(None), |latest| self.offset_for_time(latest, end_offset, is_hidden))
    }

    /// Reads raw bytes from the log file of the segment with this base offset and generation, for a replica
    /// that is catching up and validates the bytes itself. Returns fewer than `len` bytes only at the end of
    /// the segment.
    ///
    /// # Errors
    /// [`LogError::NoSuchRange`] if the segment is gone or shorter than `position`; [`LogError::Disk`].
    pub fn read_segment_range(
        &self,
        base: Offset,
        generation: u32,
        position: u64,
        len: usize,
    ) -> Result<Bytes, LogError> {
        let found = match self.segment_on_disk(base, generation) {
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
    pub fn verify_segment(&self, base: Offset) -> Result<(), LogError> {
        let segment = self.segment_at(base).ok_or(LogError::NoSuchRange { segment: base })?;
        let (info, mut crc, mut position) = (segment.info(), 0, 0);
        while position < info.len {
            let remaining = saturating_usize(info.len - position);
            let bytes = segment.read_range(position, remaining.min(VERIFY_CHUNK_BYTES))?;
            let bytes = bytes.ok_or(LogError::NoSuchRange { segment: base })?;
            crc = crc32c::crc32c_append(crc, &bytes);
            position += bytes.len() as u64;
        }
        match crc == info.crc {
            true => Ok(()),
            false => {
                Err(LogError::Corrupt { segment: base, offset: base, reason: "segment checksum mismatch" })
            }
        }
    }

    /// Returns true if the log has a segment with exactly this content, so that it does not need to be
    /// downloaded.
    #[must_use]
    pub fn has_segment(&self, info: &SegmentInfo) -> bool {
        let local = self.shared.view().segments.get(&info.base.0).map(|segment| segment.info());
        local.is_some_and(|local| (local.next, local.len, local.crc) == (info.next, info.len, info.crc))
    }

    /// Deletes the files of segments whose compaction replacement number is below `before`, unless a reader
    /// still references them. No persisted state may reference them any more.
    ///
    /// # Errors
    /// [`LogError::Disk`]. The remaining files are then deleted by a later call.
    pub fn remove_replaced(&self, before: u64) -> Result<(), LogError> {
        let is_obsolete =
            |(number, segment): &mut (u64, Arc<Segment>)| *number < before && Arc::strong_count(segment) == 1;
        let mut obsolete: Vec<_> = locked(&self.shared.replaced).extract_if(.., is_obsolete).collect();
        while let Some((number, segment)) = obsolete.pop() {
            if let Err(error) = segment.remove_files() {
                obsolete.push((number, segment));
                locked(&self.shared.replaced).append(&mut obsolete);
                return Err(error.into());
            }
        }
        Ok(())
    }

    /// Rewrites the segment generations in a state received from a peer, so that segments that already exist
    /// locally are referenced by their local generation.
    pub fn assign_local_generations(&self, state: &mut LogStateSnapshot) {
        let view = self.shared.view();
        let replaced = locked(&self.shared.replaced);
        for segment in &mut state.segments {
            let is_match = |local: &SegmentInfo| {
                (local.base, local.next, local.len, local.crc)
                    == (segment.base, segment.next, segment.len, segment.crc)
            };
            // Compaction may have replaced the segment since it was found locally.
            let local = view.segments.get(&segment.base.0).into_iter();
            let mut local = local
                .chain(replaced.iter().map(|(_, candidate)| candidate))
                .map(|candidate| candidate.info());
            segment.generation = local.find(is_match).map_or(0, |local| local.generation);
        }
    }

    /// Returns true if segments below the local start are waiting for a flush to delete their files.
    #[must_use]
    pub fn has_pending_deletions(&self) -> bool {
        !locked(&self.shared.pending_deletion).is_empty()
    }

    /// Returns true if a flush would free the space of removed segments, because no reader uses one of them.
    #[must_use]
    pub fn has_deletable_segments(&self) -> bool {
        let is_unused = |segment: &Arc<Segment>| Arc::strong_count(segment) == 1;
        locked(&self.shared.pending_deletion).iter().any(is_unused)
            || locked(&self.shared.replaced).iter().any(|(_, segment)| is_unused(segment))
    }

    /// Returns true if a segment is open for appends. The next append then needs a new file only if that
    /// segment is full.
    #[must_use]
    pub fn has_active_segment(&self) -> bool {
        self.shared.view().segments.last_key_value().is_some_and(|(_, segment)| !segment.is_sealed())
    }

    /// True if [`LogReader::start_writeback`] would do anything. Does not access the disk.
    #[must_use]
    pub fn needs_writeback(&self) -> bool {
        let view = self.shared.view();
        view.segments
            .last_key_value()
            .is_some_and(|(_, segment)| segment.needs_writeback(WRITEBACK_BYTES_MIN))
    }

    /// Starts write-back of the active segment, if enough has been appended since the last call, and returns the range.
    /// Within a job of the disk scheduler, it waits for the disk.
    ///
    /// # Errors
    /// [`LogError::Disk`].
    pub fn start_writeback(&self) -> Result<Option<CachedRange>, LogError> {
        let last = self.shared.view().segments.last_key_value().map(|(_, segment)| segment.clone());
        match last {
            Some(segment) => Ok(segment.start_writeback(WRITEBACK_BYTES_MIN)?),
            None => Ok(None),
        }
    }
}

fn segment_containing(view: &ReaderVisibleLogState, offset: u64) -> Option<Arc<Segment>> {
    let (_, segment) = view.segments.range(..=offset).next_back()?;
    Some(segment.clone())
}

/// Reads batches from one segment for as long as they fit within the read's limits.
fn read_segment(
    scan: &mut BatchScanner,
    epochs: &LeaderEpochs,
    read: &mut ReadCursor,
) -> Result<ReadStepOutcome, LogError> {
    scan.set_read_hint(read.remaining_bytes);
    match scan.skip_below(read.offset)? {
        ScanStepOutcome::Batch(()) => {}
        ScanStepOutcome::WouldBlock => return Ok(ReadStepOutcome::WouldBlock),
        ScanStepOutcome::End => return Err(scan.corrupt("the segment ends before the requested offset")),
    }
    loop {
        let header = match scan.peek()? {
            ScanStepOutcome::Batch(header) => header,
            ScanStepOutcome::WouldBlock => return Ok(ReadStepOutcome::WouldBlock),
            // The next segment begins here, or this is the log end.
            ScanStepOutcome::End => return Ok(ReadStepOutcome::More),
        };
        if !read.fits(&header) {
            // A corrupt header can contain any offsets, so verify the checksum before letting it end an empty
            // read.
            if read.batches.is_empty() {
                scan.read_verified(&header)?;
            }
            return Ok(ReadStepOutcome::Done);
        }
        let Some(batch) = scan.read_verified(&header)? else { return Ok(ReadStepOutcome::WouldBlock) };
        if !epochs.matches(&header) {
            let (segment, offset) = (scan.segment(), Offset(header.base_offset));
            return Err(LogError::Corrupt {
                segment,
                offset,
                reason: "batch has an unexpected leader epoch",
            });
        }
        let next = header.next_offset().0;
        if header.record_count == 0 {
            read.skip_to(next)
        } else {
            read.push(batch, next)
        }
        if read.remaining_bytes == 0 && !read.batches.is_empty() {
            // Nothing more fits, so the next header is not worth a read.
            return Ok(ReadStepOutcome::Done);
        }
        scan.set_read_hint(read.remaining_bytes);
    }
}

/// Returns the largest timestamp among the batch's records at or after `log_start`.
#[must_use]
pub fn max_timestamp_from(header: &BatchHeader, batch: &Bytes, log_start: Offset) -> Option<i64> {
    let from_header = Some(header.max_timestamp);
    if header.base_offset >= log_start.0 || header.has_append_time() {
        return from_header;
    }
    let Ok(records) = decode_records(batch, INFLATED_BYTES_MAX) else { return from_header };
    let remaining = records.into_iter().filter(|record| record.offset >= log_start);
    remaining.map(|record| record.timestamp_ms).max()
}

/// Returns the offset and timestamp of the batch's first record whose timestamp is at least `timestamp_ms`.
#[must_use]
pub fn find_record_by_time(
    header: &BatchHeader,
    batch: &Bytes,
    timestamp_ms: i64,
    log_start: Offset,
) -> Option<(Offset, i64)> {
    let from_header = Some((Offset(header.base_offset).max(log_start), header.max_timestamp));
    if header.has_append_time() {
        return from_header;
    }
    match decode_records(batch, INFLATED_BYTES_MAX) {
        Ok(records) => records
            .into_iter()
            .find(|record| record.timestamp_ms >= timestamp_ms && record.offset >= log_start)
            .map(|record| (record.offset, record.timestamp_ms)),
        // If the producer sent a batch that cannot be decompressed, fall back to its header.
        Err(_) => from_header,
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use disk::faulty::{FaultAction, FaultyDisk, OpKind};
    use wire::ids::LeaderEpoch;
    use wire::record::{Compression, RecordBatchBuilder};

    use super::*;
    use crate::{LogConfig, PartitionLog};

    #[test]
    fn single_pass_evicts_only_what_was_not_cached() {
        let (disk, config) =
            (Arc::new(FaultyDisk::new(1)), LogConfig { tail_cache_bytes: 0, ..LogConfig::default() });
        let (mut log, _) = PartitionLog::open(disk.clone(), Path::new("/log"), config, None, None).unwrap();
        for _ in 0..3 {
            let mut builder = RecordBatchBuilder::new(Compression::None);
            builder.push(1, None, Some(b"value"), &[]);
            log.append(builder.build().unwrap(), LeaderEpoch(1), 1).unwrap();
        }
        let evictions = Arc::new(AtomicUsize::new(0));
        let counter = evictions.clone();
        // This disk reports an eviction as `Open`.
        disk.set_hook(move |operation| {
            counter.fetch_add(usize::from(operation.kind == OpKind::Open), Ordering::Relaxed);
            FaultAction::Proceed
        });
        for is_cold in [false, true] {
            disk.set_cold_cache(is_cold);
            let expected = log.reader().read(Offset(1), Offset(3), 1000, false).unwrap();
            assert_eq!(
                ReadOutcome::Data(log.reader().read_once(Offset(1), Offset(3), 1000).unwrap()),
                expected
            );
            assert_eq!(evictions.load(Ordering::Relaxed), usize::from(is_cold));
        }
    }
}
