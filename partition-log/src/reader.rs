//! Readers of a partition log. They hold a lock only for lookups, never during disk access.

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

/// Write-back of the active segment starts once this much is dirty. So a flush finds little left to write,
/// and the WAL's own writes are not held up.
pub const WRITEBACK_BYTES_MIN: u64 = 4 << 20;
/// Bytes of a segment that are read and checked at a time.
const CHECKED_AT_ONCE: usize = 1 << 20;

/// What a read found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadOutcome {
    /// Whole batches in order; the first holds the wanted offset and may begin before it. Empty at the end.
    Data(ReadBatches),
    /// The data is not in memory, so the read would have to wait for the disk.
    WouldBlock,
}

/// A reader of a partition log; clones are cheap. It stays usable while the log is appended to, sealed and
/// trimmed.
#[derive(Debug, Clone)]
pub struct LogReader {
    shared: Arc<Shared>,
}

/// A read in progress.
struct Read {
    out: Vec<Bytes>,
    /// What the last of them was cut from.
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

    /// Goes on behind offsets that compaction left without records.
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

    /// First readable offset.
    #[must_use]
    pub fn log_start(&self) -> Offset {
        Offset(self.shared.view().log_start)
    }

    /// Offset that the next record gets.
    #[must_use]
    pub fn next_offset(&self) -> Offset {
        Offset(self.shared.view().next_offset)
    }

    /// The leader epochs.
    #[must_use]
    pub fn epochs(&self) -> Arc<LeaderEpochs> {
        self.shared.view().epochs.clone()
    }

    /// Reads whole batches from the one that contains `from`, or the next one if that record was compacted, of those that end at or below `upto`, up to
    /// `max_bytes` but at least one. With `nowait`, only what is in memory: [`ReadOutcome::WouldBlock`] if
    /// there is nothing.
    ///
    /// Batches from the disk are checked first, at about 0.1 s of a core per GiB.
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
                // Batches read before an error are valid; the next read meets the error again.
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
                // The log start moved past this read; the batches read so far are still right.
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
            // Batches are copied without the lock.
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

    /// The first record below `upto` with a timestamp of at least `timestamp_ms`, and its timestamp. Waits
    /// for the disk, and decompresses the batch that contains the record. Transaction markers never match, nor do
    /// batches for which `is_hidden` is true.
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

    /// The record below `upto` with the latest timestamp, the first if several have it, and that. Waits for the disk.
    /// Skips the same batches as [`LogReader::offset_for_time`].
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
            // The record that a segment remembers may lie below the log start, be skipped, or not be readable yet.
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

    /// Raw bytes of the log file of a segment, by its first offset and its generation, for a replica that catches up and checks them itself.
    /// Fewer than `len` only at the end of the segment.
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
        // The state on disk that was offered may still name it.
        let replaced =
            || locked(&self.shared.replaced).iter().map(|(_, segment)| segment).find(is_meant).cloned();
        let segment = segment.or_else(replaced);
        let found = match segment {
            Some(segment) => segment.read_range(position, len)?,
            None => None,
        };
        found.ok_or(LogError::NoSuchRange { segment: base })
    }

    /// Reads a whole segment and compares it with its recorded checksum, at about 0.1 s of a core per GiB.
    /// Waits for the disk.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] if it is damaged; [`LogError::NoSuchRange`] if it is gone; [`LogError::Disk`].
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

    /// True if a segment with exactly this content exists here, so that it need not be pulled.
    #[must_use]
    pub fn holds(&self, info: &SegmentInfo) -> bool {
        let held = self.shared.view().segments.get(&info.base.0).map(|segment| segment.info());
        held.is_some_and(|held| (held.next, held.len, held.crc) == (info.next, info.len, info.crc))
    }

    /// Removes the files of segments that compaction had replaced before the replacement of this number, unless somebody reads them. No
    /// state on disk may name them any more.
    ///
    /// # Errors
    /// [`LogError::Disk`]; they are removed later then.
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

    /// Lets a state that came from a peer name the segments that are here already as they are stored here.
    pub fn claim(&self, state: &mut StateSnapshot) {
        let view = self.shared.view();
        let replaced = locked(&self.shared.replaced);
        for segment in &mut state.segments {
            let is_meant = |held: &SegmentInfo| {
                (held.base, held.next, held.len, held.crc)
                    == (segment.base, segment.next, segment.len, segment.crc)
            };
            // A round of compaction may have replaced it after it was found here.
            let held = view.segments.get(&segment.base.0).into_iter();
            let mut held = held.chain(replaced.iter().map(|(_, one)| one)).map(|one| one.info());
            segment.generation = held.find(is_meant).map_or(0, |held| held.generation);
        }
    }

    /// True if a segment has bytes in this file of the write-ahead log. Does not access the disk.
    #[must_use]
    pub fn uses_wal_file(&self, file: u64) -> bool {
        self.shared.view().segments.values().any(|segment| segment.uses_wal_file(file))
    }

    /// Copies what segments have in a file of the write-ahead log into their own files, and releases the
    /// file. Used when little of the file is needed. The write-ahead log must not use it any more. Waits for
    /// the disk. Anything that cannot be read, or for which there is no space, stays where it is.
    ///
    /// # Errors
    /// After a shortage ([`LogError::is_shortage`]) it can be done later; any other error is fatal to the
    /// broker (I3).
    pub fn copy_from_wal(&self, file: u64) -> Result<(), LogError> {
        self.shared.check()?;
        let segments: Vec<_> = self.shared.view().segments.values().cloned().collect();
        let copied = segments.iter().try_for_each(|segment| segment.copy_from_wal(file));
        self.shared.guard(copied)
    }

    /// True if a segment is open for appends; the next append needs a new file only if that segment is full.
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

    /// Starts write-back of the active segment without waiting, if enough was appended since the last time;
    /// returns the range. Call it every few tens of milliseconds while the log is appended to.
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

/// Takes batches of one segment as long as they fit.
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
            // A damaged header may claim any offsets: before it ends a read that has nothing, it is checked.
            if read.out.is_empty() {
                scan.checked(&header)?;
            }
            return Ok(Step::Done);
        }
        let Some(batch) = scan.checked(&header)? else { return Ok(Step::WouldBlock) };
        // The checksum does not cover the epoch, so it is compared with the known one. Use the last record:
        // it is above the log start, so its epoch is still known.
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

/// The latest time of a batch's records from `log_start` on.
fn latest_from(header: &BatchHeader, batch: &Bytes, log_start: Offset) -> Option<i64> {
    let whole = Some(header.max_timestamp);
    if header.base_offset >= log_start.0 || header.has_append_time() {
        return whole;
    }
    let Ok(records) = decode_records(batch, INFLATED_BYTES_MAX) else { return whole };
    let left = records.into_iter().filter(|record| record.offset >= log_start);
    left.map(|record| record.timestamp_ms).max()
}

/// The first record of a batch with a timestamp of at least `timestamp_ms`.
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
        // A batch that the producer compressed wrongly stays readable as it is.
        Err(_) => whole,
    }
}
