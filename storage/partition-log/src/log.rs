//! `PartitionLog`: the single writer of a partition log.

use std::ops::{Range, RangeInclusive};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use disk::{DiskError, locked};
use mutant::Mutant;
use wire::ids::{LeaderEpoch, Offset};
use wire::limits::OFFSET_GAP_MIN;
use wire::record::{BatchHeader, RecordError};

use crate::append_time_index::AppendTimeIndex;
use crate::cached_range::CachedRange;
use crate::flush::FlushPlan;
use crate::leader_epochs::LeaderEpochs;
use crate::log_state_accessors::log_state_accessors;
use crate::offset_assigned_batch::OffsetAssignedBatch;
use crate::producer_state::ProducerStateTable;
use crate::reader::LogReader;
use crate::remote_segment_list::RemoteSegmentList;
use crate::retention_calculation::{self, RetentionUnit};
use crate::segment::{BatchToAppend, Segment};
use crate::segment_append_times::{self, AppendTimeRange, AppendTimesBySegment};
use crate::segment_data_file::WalBatchLocation;
use crate::shared_log_state::SharedLog;
use crate::state_snapshot::{LogStateSnapshot, RecoveryPoint, SegmentInfo};
use crate::write_rate::UnflushedAppends;
use crate::{LogConfig, LogError};

/// Maximum segment size, because index positions have 32 bits.
const SEGMENT_BYTES_MAX: u64 = u32::MAX as u64;
/// A log with this many segments rolls no segment below `LARGE_SEGMENT_BYTES`, whatever its settings are. The disk
/// then bounds the number of segments.
pub const MAX_SMALL_SEGMENTS: usize = 100_000;
const LARGE_SEGMENT_BYTES: u64 = 1 << 30;
/// Only the empty batches of a gap cover more offsets per byte.
const GAP_OFFSETS_PER_BYTE: u64 = 1 << 16;

/// A segment is rolled once its append times span the retention time divided by this number. Otherwise a slow
/// trickle of new records would retain old records forever. The retention sizes are divided likewise.
const ROLLS_PER_RETENTION: u64 = 8;
/// The smallest segment size that is derived from the retention size.
const MIN_ROLL_BYTES: u64 = 1 << 20;
/// The same for the local retention size, which does not bound the number of objects in remote storage.
const MIN_LOCAL_ROLL_BYTES: u64 = 16 << 20;
/// Segments grow once a log has this many. That bounds the number of files if writes outpace retention, or if an open
/// transaction, a mirror or failing uploads hold it back.
const SEGMENTS_PER_DOUBLING: u64 = 32;

/// The offsets assigned to an appended batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AppendedOffsets {
    /// Offset of the batch's first record.
    pub base_offset: Offset,
    /// Offset of the next record.
    pub next_offset: Offset,
}

/// The single writer of a partition's log. Use [`PartitionLog::reader`] to create readers.
#[derive(Debug)]
pub struct PartitionLog {
    pub(crate) shared: Arc<SharedLog>,
    pub(crate) config: LogConfig,
    /// The segment that receives appends. `None` until the first append to an empty log.
    pub(crate) active: Option<Arc<Segment>>,
    /// Full segments whose `.sealed` file has not been written yet. Only readers may keep a removed segment's files.
    pub(crate) unsealed: Vec<Weak<Segment>>,
    pub(crate) unflushed: UnflushedAppends,
    /// True if enough was appended before the last flush to make hard links to WAL files worthwhile.
    pub(crate) busy: bool,
    pub(crate) producers: ProducerStateTable,
    pub(crate) append_time_index: AppendTimeIndex,
}

impl PartitionLog {
    /// Assigns the next offset and `epoch` to `batch` and appends it. The bytes are shared, not copied.
    ///
    /// `batch` must be one complete batch that the API layer has validated. `time_ms` is the timestamp of the
    /// Raft entry that carries it. The batch is readable immediately. It is durable in the log after a flush;
    /// until then the WAL provides durability.
    ///
    /// # Errors
    /// [`LogError::BadBatch`], [`LogError::StaleEpoch`] and resource exhaustion
    /// ([`LogError::is_resource_exhausted`]) leave the log unchanged. After any other error, the log rejects
    /// further writes.
    pub fn append(
        &mut self,
        batch: Bytes,
        epoch: LeaderEpoch,
        time_ms: i64,
    ) -> Result<AppendedOffsets, LogError> {
        let header = BatchHeader::parse(&batch).map_err(LogError::BadBatch)?;
        self.append_parsed(header, batch, epoch, time_ms, None)
    }

    /// Returns true if [`PartitionLog::append_parsed`] would reference a batch of this length in the WAL
    /// instead of writing it again.
    #[must_use]
    pub fn prefers_wal_extent(&self, len: usize) -> bool {
        self.busy && len >= self.config.write_once_bytes
    }

    /// Like [`PartitionLog::append`], for a batch whose header is already parsed. If `wal_location` is given,
    /// the segment may reference the batch in the WAL file instead of writing it again, and keeps that file
    /// alive with a hard link.
    ///
    /// # Errors
    /// Same as [`PartitionLog::append`].
    pub fn append_parsed(
        &mut self,
        header: BatchHeader,
        batch: Bytes,
        epoch: LeaderEpoch,
        time_ms: i64,
        wal_location: Option<&WalBatchLocation>,
    ) -> Result<AppendedOffsets, LogError> {
        self.shared.check_not_failed()?;
        debug_assert_eq!(
            BatchHeader::parse(&batch).ok(),
            Some(header),
            "the header must belong to the batch"
        );
        if header.total_len() != batch.len() {
            let (needed, have) = (header.total_len(), batch.len());
            return Err(LogError::BadBatch(RecordError::Truncated { needed, have }));
        }
        let (base, epochs) = {
            let view = self.shared.view();
            let epochs = (view.epochs.latest() != Some(epoch)).then(|| view.epochs.clone());
            (view.next_offset, epochs)
        };
        let next = base + (header.next_offset().0 - header.base_offset);
        assert!(next > base, "a batch must cover at least one offset");
        let new_epochs = epochs.map(|epochs| with_epoch(&epochs, epoch, Offset(base))).transpose()?;
        let stamped = OffsetAssignedBatch { base, next, epoch, batch };
        let segment = self.segment_for(base, next, stamped.len() as u64, time_ms)?;
        let request = BatchToAppend {
            batch: &stamped,
            max_timestamp: header.max_timestamp,
            time_ms,
            index_interval: self.config.index_interval_bytes,
            wal_location: wal_location.filter(|_| self.prefers_wal_extent(stamped.len())),
        };
        let appended = match segment.append(request) {
            // An encrypted file reads its last block before a write, which fails if the file was truncated.
            Err(LogError::Disk(DiskError::ShortRead { .. })) if segment.len() > 0 => {
                self.roll_segment(base)?.append(request)
            }
            appended => appended,
        };
        self.shared.track_failure(appended)?;
        self.unflushed.record(stamped.len() as u64, time_ms);
        let mut view = self.shared.view();
        self.append_time_index.record(base, time_ms, view.log_start);
        assert_eq!(
            view.next_offset, base,
            "offsets must be contiguous because the log has a single writer (I6)"
        );
        if let Some(epochs) = new_epochs {
            view.epochs = Arc::new(epochs);
        }
        view.tail.push(stamped);
        view.next_offset = next;
        drop(view);
        Ok(AppendedOffsets { base_offset: Offset(base), next_offset: Offset(next) })
    }

    /// Returns the idempotent producer state.
    #[must_use]
    pub fn producers(&self) -> &ProducerStateTable {
        &self.producers
    }

    /// Returns the idempotent producer state for updating when entries are applied.
    pub fn producers_mut(&mut self) -> &mut ProducerStateTable {
        &mut self.producers
    }

    log_state_accessors!();

    /// Returns the total size of the local segments in bytes.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.shared.view().segments.values().map(|segment| segment.len()).sum()
    }

    /// Returns the total size of the local segments whose base offset is at or after `offset`.
    #[must_use]
    pub fn bytes_from(&self, offset: Offset) -> u64 {
        self.shared.view().segments.range(offset.0..).map(|(_, segment)| segment.len()).sum()
    }

    /// Estimates the size of an offset range in bytes. A segment that partly overlaps the range counts in
    /// proportion to the overlap. Offsets below the local start count with their size in remote storage.
    #[must_use]
    pub fn bytes_between(&self, offsets: Range<Offset>) -> u64 {
        let prorate = |bytes: u64, base: u64, next: u64, end: u64| {
            let overlap = next.min(end).saturating_sub(base.max(offsets.start.0));
            bytes.saturating_mul(overlap).div_ceil((next - base).max(1))
        };
        let view = self.shared.view();
        let local =
            view.segments.values().map(|s| prorate(s.len(), s.base(), s.next_offset(), offsets.end.0));
        let local_bytes: u64 = local.sum();
        let remote_end = offsets.end.0.min(view.segments.keys().next().copied().unwrap_or(u64::MAX));
        let list = view.remote.clone();
        drop(view);
        let remote = list.segments_from(offsets.start).iter().take_while(|s| s.base.0 < remote_end);
        local_bytes + remote.map(|s| prorate(s.size_bytes, s.base.0, s.next.0, remote_end)).sum::<u64>()
    }

    /// Number of local segments.
    #[must_use]
    pub fn segment_count(&self) -> usize {
        self.shared.view().segments.len()
    }

    /// Returns the current configuration.
    #[must_use]
    pub fn config(&self) -> &LogConfig {
        &self.config
    }

    /// Updates the configuration. The caches and counters shared with other logs stay as they were when the
    /// log was opened.
    pub fn configure(&mut self, config: LogConfig) {
        self.shared.view().tail.set_bytes_max(config.tail_cache_bytes);
        self.config = LogConfig {
            cache: self.config.cache.clone(),
            wal_files: self.config.wal_files.clone(),
            tail_budget: self.config.tail_budget.clone(),
            ..config
        };
    }

    /// Returns a reader for this log.
    #[must_use]
    pub fn reader(&self) -> LogReader {
        LogReader::new(self.shared.clone())
    }

    /// Sets the start and end offset of a log that has never had a record, as if everything before `offset`
    /// had been deleted. Returns false and changes nothing if the log has had a record.
    ///
    /// # Errors
    /// [`LogError::Failed`].
    pub fn set_initial_offset(&mut self, offset: Offset) -> Result<bool, LogError> {
        // Check the end offset, because only that is identical on every replica at every Raft entry.
        if self.next_offset() != Offset(0) {
            return Ok(false);
        }
        self.advance_start(offset, true)?;
        Ok(true)
    }

    /// Moves the start and the end of the log to `offset`, which must be beyond the end, as if records up to it
    /// had been appended and deleted.
    ///
    /// # Errors
    /// [`LogError::Failed`].
    pub fn skip_to(&mut self, offset: Offset) -> Result<(), LogError> {
        assert!(offset > self.next_offset(), "a log must not be truncated");
        self.advance_start(offset, true)
    }

    /// Advances the log start offset to `offset`, at most to the log end offset. A lower offset has no
    /// effect. New readers do not see segments that are entirely below it. Their files are deleted by a later
    /// flush, once no reader references them.
    ///
    /// # Errors
    /// [`LogError::Failed`].
    pub fn set_log_start(&mut self, offset: Offset) -> Result<(), LogError> {
        self.advance_start(offset, false)
    }

    fn advance_start(&mut self, offset: Offset, also_set_end: bool) -> Result<(), LogError> {
        self.shared.check_not_failed()?;
        let mut view = self.shared.view();
        if also_set_end {
            view.next_offset = offset.0;
        }
        let start = offset.0.min(view.next_offset);
        if start <= view.log_start {
            return Ok(());
        }
        view.log_start = start;
        let mut epochs = view.epochs.as_ref().clone();
        epochs.truncate_from_start(Offset(start));
        view.epochs = Arc::new(epochs);
        if view.remote.segments().first().is_some_and(|first| first.next.0 <= start) {
            Arc::make_mut(&mut view.remote).remove_below(Offset(start));
        }
        // Readers must never see a local start below the log start.
        view.local_start = view.local_start.max(start);
        drop(view);
        self.delete_local_below(Offset(start));
        Ok(())
    }

    /// Advances the local start offset to `offset`, at most to the log end offset, whatever this replica knows
    /// about remote segments. A committed command must have set a start offset that is at least as high. A
    /// later flush deletes the files.
    pub fn delete_local_below(&mut self, offset: Offset) {
        let mut view = self.shared.view();
        let start = offset.0.min(view.next_offset).max(view.local_start);
        view.local_start = start;
        let mut obsolete = Vec::new();
        // Keep an empty segment: the next batch is appended to it, and the file is named after that batch's
        // offset.
        let is_obsolete = |segment: &Arc<Segment>| segment.next_offset() <= start && segment.base() < start;
        while let Some(first) = view.segments.first_entry().filter(|first| is_obsolete(first.get())) {
            obsolete.push(first.remove());
        }
        assert!(
            view.log_start <= view.next_offset,
            "the log start offset must not exceed the log end offset"
        );
        let first = view.segments.keys().next();
        assert!(first.is_none_or(|first| *first <= start), "every readable offset must be in a segment");
        view.tail.evict_below(start);
        // A pinned segment must be in one of the two lists at all times.
        locked(&self.shared.pending_deletion).append(&mut obsolete);
        drop(view);
        self.unsealed.retain(|segment| segment.upgrade().is_some_and(|segment| !is_obsolete(&segment)));
        if self.active.as_ref().is_some_and(is_obsolete) {
            self.active = None;
        }
    }

    /// Estimates append times for segments that have none, or whose times are wrong: too far ahead of
    /// `now_ms`, or within `wrong_range`. Returns true if any segment was updated; the next flush persists
    /// the new times.
    pub fn estimate_append_times(&mut self, now_ms: i64, wrong_range: Option<RangeInclusive<i64>>) -> bool {
        let is_wrong = |append_times: AppendTimeRange| {
            let is_ahead =
                append_times.last_ms > now_ms.saturating_add(retention_calculation::MAX_FUTURE_SKEW_MS);
            is_ahead
                || wrong_range.as_ref().is_some_and(|wrong_range| wrong_range.contains(&append_times.last_ms))
        };
        let estimates = retention_calculation::estimate_append_times(
            &self.segments(),
            self.config.retention_ms,
            now_ms,
            is_wrong,
        );
        self.append_time_index.correct_wrong_times(is_wrong, now_ms);
        let view = self.shared.view();
        for (base, append_times) in &estimates {
            if let Some(segment) = view.segments.get(&base.0) {
                segment.set_append_times(*append_times);
            }
        }
        !estimates.is_empty()
    }

    /// Returns the log start offset that the retention settings require at `now_ms`, if it is above the
    /// current one. If `now_ms` is `None`, only size retention applies. The leader proposes the result
    /// through Raft.
    #[must_use]
    pub fn retention_target(&self, now_ms: Option<i64>) -> Option<Offset> {
        let list = self.remote_segments();
        let remote_end = list.end().unwrap_or_default();
        // A partly uploaded segment counts only with its remote part, so that no byte is counted twice.
        let unit = |segment: &SegmentInfo| RetentionUnit {
            size_bytes: if segment.base < remote_end { 0 } else { segment.len },
            ..RetentionUnit::from(segment)
        };
        let segments = self.segments();
        let local = segments.iter().filter(|segment| segment.next > remote_end).map(unit);
        let total_bytes = list.size_bytes() + local.clone().map(|unit| unit.size_bytes).sum::<u64>();
        let units = list.segments().iter().map(RetentionUnit::from).chain(local);
        retention_calculation::target_start(units, total_bytes, self.config.retention(), now_ms)
            .filter(|&target| target > self.log_start())
    }

    /// Makes everything appended so far durable and returns the recovery point. Blocks on disk I/O. A caller
    /// that guards the log with a lock should use [`PartitionLog::flush_plan`] instead.
    ///
    /// # Errors
    /// Same as [`FlushPlan::run`].
    pub fn flush(&mut self) -> Result<RecoveryPoint, LogError> {
        self.flush_plan()?.run()
    }

    /// Plans a flush of everything appended so far. The plan runs without access to the log. A
    /// [`PartitionLog::state`] taken before the next append matches the plan's recovery point. Only one plan
    /// may run at a time.
    ///
    /// # Errors
    /// [`LogError::Failed`].
    pub fn flush_plan(&mut self) -> Result<FlushPlan, LogError> {
        self.shared.check_not_failed()?;
        self.unsealed.retain(|segment| segment.upgrade().is_some_and(|segment| !segment.is_sealed()));
        self.busy = std::mem::take(&mut self.unflushed).is_busy(self.config.segment_bytes);
        let times = segment_append_times::times_to_persist(
            &self.shared.persisted_times(),
            &self.segment_times(),
            self.config.local_retention.and_then(|local| local.age_ms).or(self.config.retention_ms),
        );
        let times = times.map(|times| self.append_time_index.with_segment_times(times));
        // This must match the state snapshot, which omits an empty last segment.
        let last = self.shared.view().segments.values().rev().find(|segment| segment.len() > 0).cloned();
        let recovery_point = last
            .map_or(RecoveryPoint { segment_base: self.next_offset(), synced_len: 0 }, |segment| {
                RecoveryPoint { segment_base: Offset(segment.base()), synced_len: segment.len() }
            });
        Ok(FlushPlan {
            shared: self.shared.clone(),
            full_segments: self.unsealed.iter().filter_map(Weak::upgrade).collect(),
            active: self.active.clone(),
            times,
            recovery_point,
        })
    }

    /// Starts write-back of the active segment without waiting; see [`LogReader::start_writeback`].
    ///
    /// # Errors
    /// [`LogError::Disk`].
    pub fn start_writeback(&self) -> Result<Option<CachedRange>, LogError> {
        self.reader().start_writeback()
    }

    /// Returns a snapshot of the current state. It can be restored once a flush that was planned at the same
    /// moment has completed.
    #[must_use]
    pub fn state(&self) -> LogStateSnapshot {
        let view = self.shared.view();
        let producers = match mutant::is_active(Mutant::ProducersNotInSnapshot) {
            true => ProducerStateTable::default(),
            false => self.producers.clone(),
        };
        let state = LogStateSnapshot {
            log_start: Offset(view.log_start),
            local_start: (view.local_start > view.log_start).then_some(Offset(view.local_start)),
            remote: view.remote.clone(),
            next_offset: Offset(view.next_offset),
            epochs: view.epochs.as_ref().clone(),
            // The last segment is empty if its first batch is waiting for disk space.
            segments: view.segments.values().map(|s| s.info()).filter(|info| info.len > 0).collect(),
            producers,
        };
        assert_eq!(state.validate(), Ok(()), "the state snapshot must be consistent");
        state
    }

    /// Returns how many times compaction has replaced segments. Read before [`PartitionLog::state`], it
    /// identifies the replaced segments that this state no longer references.
    #[must_use]
    pub fn replacement_count(&self) -> u64 {
        self.shared.view().replacement_count
    }

    /// Returns the append times of each segment, where known.
    #[must_use]
    pub fn segment_times(&self) -> AppendTimesBySegment {
        let view = self.shared.view();
        view.segments.iter().filter_map(|(base, segment)| Some((*base, segment.append_times()?))).collect()
    }

    /// Returns bounds on the append time of the record at `offset`, at most a tenth of its age apart, or
    /// `None` if the time is unknown.
    #[must_use]
    pub fn append_time_at(&self, offset: Offset) -> Option<AppendTimeRange> {
        let indexed = self.append_time_index.lookup(offset.0);
        let Some(remote) = self.shared.view().remote.find(offset).map(|segment| segment.append_times) else {
            return indexed;
        };
        // A replica that was built from a snapshot has not indexed the records that it did not copy.
        let narrowed = indexed.map(|indexed| AppendTimeRange {
            first_ms: indexed.first_ms.max(remote.first_ms),
            last_ms: indexed.last_ms.min(remote.last_ms),
        });
        narrowed.filter(|times| times.first_ms <= times.last_ms).or(Some(remote))
    }

    pub(crate) fn segments(&self) -> Vec<SegmentInfo> {
        self.shared.view().segments.values().map(|segment| segment.info()).collect()
    }

    /// Returns the segment for the next batch. Rolls a new segment if the active one is full or there is
    /// none.
    fn segment_for(
        &mut self,
        base: u64,
        next: u64,
        len: u64,
        time_ms: i64,
    ) -> Result<Arc<Segment>, LogError> {
        if let Some(active) = &self.active {
            let age_ms =
                active.append_times().map_or(0, |append_times| time_ms.saturating_sub(append_times.first_ms));
            if !self.is_full(active, next, len, age_ms) && !self.is_closed_by_tiering(active, time_ms) {
                return Ok(active.clone());
            }
        }
        self.roll_segment(base)
    }

    /// Rolls a new active segment that starts at `base`, the log end offset.
    pub(crate) fn roll_segment(&mut self, base: u64) -> Result<Arc<Segment>, LogError> {
        // Set the flag first. At worst, a concurrent flush syncs the directory once too often.
        self.shared.dir_needs_sync.store(true, Ordering::Release);
        let created = Segment::create(self.shared.log_dir.clone(), base).map_err(LogError::from);
        let segment = Arc::new(self.shared.track_failure(created)?);
        self.shared.dir_needs_sync.store(true, Ordering::Release);
        self.shared.view().segments.insert(base, segment.clone());
        self.unsealed.extend(self.active.replace(segment.clone()).as_ref().map(Arc::downgrade));
        Ok(segment)
    }

    /// Longest time that the records of one segment may span; `None` without time retention.
    pub(crate) fn roll_interval_ms(&self) -> Option<u64> {
        self.config.retention_ms.map(|retention| (retention / ROLLS_PER_RETENTION).max(1))
    }

    /// The segment size that keeps the log close to its retention sizes. Replicas need not agree on it, because the
    /// leader replicates each new start offset.
    fn retention_roll_bytes(&self) -> Option<u64> {
        // A size of 0 is enforced as an age of 0.
        let fraction = |limit: Option<u64>, min_bytes: u64| {
            limit.filter(|limit| *limit > 0).map(|limit| (limit / ROLLS_PER_RETENTION).max(min_bytes))
        };
        let total = fraction(self.config.retention_bytes, MIN_ROLL_BYTES);
        let local =
            fraction(self.config.local_retention.and_then(|local| local.size_bytes), MIN_LOCAL_ROLL_BYTES);
        total.into_iter().chain(local).min().filter(|_| self.config.rolls_by_retention_size)
    }

    /// Maximum size of the segments that compaction writes.
    pub(crate) fn compacted_segment_bytes(&self) -> u64 {
        self.retention_roll_bytes()
            .map_or(u64::MAX, |bytes| bytes.max(self.size_bytes() / SEGMENTS_PER_DOUBLING))
            .min(self.config.segment_bytes)
    }

    fn exceeds_segment_size(&self, len: u64) -> bool {
        let growth = || 1_u64 << (self.segment_count() as u64 / SEGMENTS_PER_DOUBLING).min(32);
        len > self.config.segment_bytes.min(SEGMENT_BYTES_MAX)
            || self.retention_roll_bytes().is_some_and(|bytes| len > bytes.saturating_mul(growth()))
    }

    /// Returns true if the active segment is due for upload or partly uploaded. Further appends would keep its
    /// uploaded records on the disk.
    fn is_closed_by_tiering(&self, active: &Segment, time_ms: i64) -> bool {
        self.config.local_retention.is_some_and(|local| {
            self.is_aged(active.append_times(), local, time_ms)
                || self.shared.view().remote.end().is_some_and(|end| active.base() < end.0)
        })
    }

    fn is_full(&self, active: &Segment, next: u64, len: u64, age_ms: i64) -> bool {
        let too_old =
            self.roll_interval_ms().is_some_and(|span| u64::try_from(age_ms).is_ok_and(|age| age >= span));
        let too_large = self.exceeds_segment_size(active.len().saturating_add(len));
        let too_many_offsets = next - active.base() > u64::from(u32::MAX);
        let may_roll = || active.len() >= LARGE_SEGMENT_BYTES || self.segment_count() < MAX_SMALL_SEGMENTS;
        // Size estimates assume that a segment's bytes are spread evenly over its offsets, so gaps get their own segments.
        let is_gap =
            |offsets: u64, bytes: u64| offsets >= OFFSET_GAP_MIN && offsets / GAP_OFFSETS_PER_BYTE > bytes;
        let end = active.next_offset();
        let borders_gap = is_gap(next.saturating_sub(end), len) != is_gap(end - active.base(), active.len());
        active.len() > 0 && (too_many_offsets || (too_old || too_large || borders_gap) && may_roll())
    }
}

/// Returns a copy of `epochs` with a new epoch that begins at offset `start`.
fn with_epoch(epochs: &LeaderEpochs, epoch: LeaderEpoch, start: Offset) -> Result<LeaderEpochs, LogError> {
    let mut epochs = epochs.clone();
    epochs.assign(epoch, start)?;
    Ok(epochs)
}
