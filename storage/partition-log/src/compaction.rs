//! Log compaction: keeps only the newest record of each key, at its original offset.
//!
//! A [`CompactionRound`] runs in short steps, concurrently with appends and reads. It reads the log up to an
//! offset, finds the records that are superseded by a newer record with the same key, and writes the
//! remaining records to new segments, oldest first. Each new segment replaces its input segments as soon as
//! it is durable. Empty filler batches cover the offsets of removed batches, so that offsets stay contiguous.
//!
//! - **Invariant:** a record is removed only if a newer record with its key is below the same bound, or if it
//!   is a tombstone that every replica has applied. The last record below the bound is always kept.
//! - **Invariant:** the result depends only on the records and the bounds, not on segment boundaries or
//!   earlier rounds.
//! - **Invariant:** with time retention, segments are merged only within one roll interval. A segment expires
//!   with its newest record, so merging old records with new ones would retain them forever.
//! - **Invariant:** replaced segments are kept until no persisted state references them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use disk::locked;
use mutant::Mutant;
use wire::ids::{LeaderEpoch, Offset, ProducerId};
use wire::record::{BatchHeader, filler, keys, retain_records};

use crate::batch_scanner::{BatchScanner, BlockingIoMode, ScanStepOutcome};
use crate::leader_epochs::LeaderEpochs;
use crate::segment::Segment;
use crate::segment_append_times::AppendTimeRange;
use crate::shared_log_state::SharedLog;
use crate::superseded_records::{KeyHashCollector, RecordBitmap, SupersededRecordFinder};
use crate::{LogError, PartitionLog};

/// Number of log bytes that one step reads.
const STEP_BYTES: usize = 1 << 20;
/// Number of bytes per write. Each chunk gets one index entry.
const CHUNK_BYTES: usize = 64 << 10;
/// Maximum number of offsets that one filler batch covers.
const MAX_FILLER_OFFSETS: u64 = 1 << 31;

/// The offsets up to which a log is compacted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CompactionBounds {
    /// A record below this offset is removed if a newer record with the same key is also below it.
    pub end: Offset,
    /// Tombstones and abort markers below this offset are removed too.
    pub tombstone_end: Offset,
}

/// The result of one compaction step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CompactionStepOutcome {
    /// More steps are needed.
    More {
        /// Number of log bytes that this step read.
        bytes: usize,
    },
    /// The round is complete.
    Done {
        /// Number of records removed.
        removed: u64,
        /// Number of records that remain below the bound.
        retained: u64,
        /// Number of bytes by which the log shrank.
        freed: u64,
    },
}

/// One round of compaction over the entire log.
#[derive(Debug)]
pub struct CompactionRound {
    shared: Arc<SharedLog>,
    bounds: CompactionBounds,
    /// Offset ranges of aborted transactions by producer, in ascending order.
    aborted: BTreeMap<ProducerId, Vec<Range<u64>>>,
    segment_bytes: u64,
    /// Longest time that the records of merged segments may span; `None` without time retention.
    roll_interval_ms: Option<u64>,
    inputs: Vec<Arc<Segment>>,
    /// Ordinal (position within this round) of the first record of each input segment.
    first_ordinals: Vec<u64>,
    /// Number of records scanned so far.
    seen: u64,
    /// Index in `inputs` of the segment being read.
    current: usize,
    scan: Option<BatchScanner>,
    phase: CompactionPhase,
    freed: u64,
}

#[derive(Debug)]
enum CompactionPhase {
    /// Reads the keys of all records.
    Reading(KeyHashCollector),
    /// Finds the records that are superseded by a newer one.
    Searching(SupersededRecordFinder),
    /// Writes the retained records to new segments.
    Writing { superseded: RecordBitmap, removed: u64, writer: Option<CompactedSegmentWriter> },
    /// A step failed.
    Failed,
}

impl PartitionLog {
    /// Starts a round of compaction. If the active segment has records below the bound, it is rolled first.
    /// `aborted` lists the offset ranges of aborted transactions below the bound, each with its producer and
    /// extending to its abort marker, ordered by end offset.
    ///
    /// # Errors
    /// [`LogError::Failed`], or [`LogError::Disk`] if there is no space for the new segment.
    pub fn start_compaction(
        &mut self,
        bounds: CompactionBounds,
        aborted: impl IntoIterator<Item = (ProducerId, Range<u64>)>,
    ) -> Result<CompactionRound, LogError> {
        self.shared.check_not_failed()?;
        let needs_roll = |active: &Arc<Segment>| active.len() > 0 && active.base() < bounds.end.0;
        if self.active.as_ref().is_some_and(needs_roll) {
            self.roll_segment(self.next_offset().0)?;
        }
        let segments =
            self.shared.view().segments.range(..bounds.end.0).map(|(_, segment)| segment.clone()).collect();
        let log_dir = &self.shared.log_dir;
        let mut by_producer: BTreeMap<ProducerId, Vec<Range<u64>>> = BTreeMap::new();
        for (producer, range) in aborted {
            by_producer.entry(producer).or_default().push(range);
        }
        Ok(CompactionRound {
            bounds,
            aborted: by_producer,
            segment_bytes: self.config().segment_bytes,
            roll_interval_ms: self.roll_interval_ms(),
            inputs: segments,
            first_ordinals: Vec::new(),
            seen: 0,
            current: 0,
            scan: None,
            phase: CompactionPhase::Reading(KeyHashCollector::new(
                log_dir.disk.clone(),
                log_dir.dir.join("compacting"),
            )),
            freed: 0,
            shared: self.shared.clone(),
        })
    }
}

impl CompactionRound {
    /// Performs one bounded step of the round. Blocks on disk I/O.
    ///
    /// # Errors
    /// Same as for reads and flushes. An error ends the round, and a new round may be started. Segments that
    /// were already replaced stay replaced.
    pub fn step(&mut self) -> Result<CompactionStepOutcome, LogError> {
        match std::mem::replace(&mut self.phase, CompactionPhase::Failed) {
            CompactionPhase::Reading(keys) if self.current < self.inputs.len() => self.read_keys(keys),
            CompactionPhase::Reading(keys) => {
                self.first_ordinals.push(self.seen);
                self.phase = CompactionPhase::Searching(keys.into_search(self.seen)?);
                Ok(CompactionStepOutcome::More { bytes: 0 })
            }
            CompactionPhase::Searching(mut search) => {
                self.phase = match search.step()? {
                    Some(()) => CompactionPhase::Searching(search),
                    None => {
                        let superseded = search.finish();
                        let removed = superseded.count(0, self.seen);
                        self.current = 0;
                        CompactionPhase::Writing { superseded, removed, writer: None }
                    }
                };
                Ok(CompactionStepOutcome::More { bytes: 0 })
            }
            CompactionPhase::Writing { superseded, removed, writer } => {
                self.phase = CompactionPhase::Writing { superseded, removed, writer };
                self.write_retained()
            }
            CompactionPhase::Failed => Err(LogError::Failed),
        }
    }

    fn read_keys(&mut self, mut key_set: KeyHashCollector) -> Result<CompactionStepOutcome, LogError> {
        let segment = &self.inputs[self.current];
        let mut scan = match self.scan.take() {
            Some(scan) => scan,
            None => {
                self.first_ordinals.push(self.seen);
                open_scan(segment)?
            }
        };
        let mut bytes = 0;
        while bytes < STEP_BYTES {
            let found = match scan.next()? {
                ScanStepOutcome::Batch(found) if found.0.next_offset() <= self.bounds.end => found,
                _ => {
                    self.current += 1;
                    self.phase = CompactionPhase::Reading(key_set);
                    return Ok(CompactionStepOutcome::More { bytes });
                }
            };
            let (header, batch) = found;
            let mut batch_keys = Vec::new();
            let mut ordinal = self.seen;
            if header.is_control() || is_aborted(&self.aborted, &header) {
                // Commit markers are no longer needed. An abort marker is kept as long as a tombstone,
                // because a consumer that has read aborted batches, possibly from a slower replica, waits for
                // it.
                let mut remove = !header.is_control() || header.base_offset < self.bounds.tombstone_end.0;
                let parsed =
                    keys(&batch, |record| remove |= record.key.is_some_and(|key| key.last() == Some(&1)));
                let ordinals = ordinal..ordinal + u64::from(header.record_count.cast_unsigned());
                if remove && parsed.is_ok() {
                    ordinals.clone().try_for_each(|ordinal| key_set.add_removed(ordinal))?;
                }
                self.seen = ordinals.end;
                bytes += batch.len();
                continue;
            }
            let parsed = keys(&batch, |record| {
                if let Some(key) = record.key {
                    let is_expired = record.offset < self.bounds.tombstone_end
                        || mutant::is_active(Mutant::TombstoneEarly);
                    batch_keys.push((key.to_vec(), ordinal, record.is_tombstone && is_expired));
                }
                ordinal += 1;
            });
            // A batch that cannot be decoded is kept unchanged.
            if parsed.is_ok() {
                batch_keys
                    .iter()
                    .try_for_each(|(key, ordinal, remove)| key_set.add(key, *ordinal, *remove))?;
            }
            self.seen += u64::from(header.record_count.cast_unsigned());
            bytes += batch.len();
        }
        self.scan = Some(scan);
        self.phase = CompactionPhase::Reading(key_set);
        Ok(CompactionStepOutcome::More { bytes })
    }

    fn write_retained(&mut self) -> Result<CompactionStepOutcome, LogError> {
        let CompactionPhase::Writing { superseded, removed, writer } = &mut self.phase else {
            return Ok(CompactionStepOutcome::More { bytes: 0 });
        };
        let Some(segment) = self.inputs.get(self.current) else {
            if let Some(writer) = writer.take() {
                self.freed += writer.finish()?;
            }
            let retained = self.first_ordinals.last().map_or(0, |all| all - *removed);
            return Ok(CompactionStepOutcome::Done { removed: *removed, retained, freed: self.freed });
        };
        let records = |index: usize| self.first_ordinals[index]..self.first_ordinals[index + 1];
        let is_clean = |index: usize| superseded.count(records(index).start, records(index).end) == 0;
        if self.scan.is_none() {
            let is_large = |index: usize| self.inputs[index].len() >= self.segment_bytes / 2;
            let fits = |first: &Arc<Segment>| can_merge(first, segment, self.roll_interval_ms);
            if let Some(writer) = writer.take_if(|open| !open.inputs.first().is_none_or(fits)) {
                self.freed += writer.finish()?;
            }
            // Small segments are merged, unless there is no segment to merge with.
            let merge_next = self.inputs.get(self.current + 1).is_some_and(|next| {
                !(is_clean(self.current + 1) && is_large(self.current + 1))
                    && can_merge(segment, next, self.roll_interval_ms)
            });
            if is_clean(self.current) && (is_large(self.current) || writer.is_none() && !merge_next) {
                if let Some(writer) = writer.take() {
                    self.freed += writer.finish()?;
                }
                self.current += 1;
                return Ok(CompactionStepOutcome::More { bytes: 0 });
            }
            self.seen = records(self.current).start;
            writer
                .get_or_insert_with(|| {
                    CompactedSegmentWriter::new(&self.shared, self.segment_bytes, segment.base())
                })
                .inputs
                .push(segment.clone());
        }
        let mut scan = self.scan.take().map_or_else(|| open_scan(segment), Ok)?;
        let Some(writing) = writer else { return Ok(CompactionStepOutcome::More { bytes: 0 }) };
        let mut bytes = 0;
        while bytes < STEP_BYTES {
            let ScanStepOutcome::Batch((header, batch)) = scan.next()? else {
                // The output must end where the next segment begins, even if the last records were removed.
                writing.fill_to(segment.next_offset())?;
                self.current += 1;
                if writing.written >= self.segment_bytes / 2
                    && let Some(writer) = writer.take()
                {
                    self.freed += writer.finish()?;
                }
                return Ok(CompactionStepOutcome::More { bytes });
            };
            bytes += batch.len();
            if header.next_offset() > self.bounds.end {
                writing.add(&header, &batch)?;
                continue;
            }
            let first = self.seen;
            self.seen += u64::from(header.record_count.cast_unsigned());
            let dropped = superseded.count(first, self.seen);
            if dropped == 0 && header.record_count > 0 {
                writing.add(&header, &batch)?;
            } else if dropped < self.seen - first {
                let mut record = first..;
                let filtered = retain_records(&batch, |_| {
                    !record.next().is_some_and(|record| superseded.contains(record))
                });
                if let Some(filtered) = filtered.map_err(LogError::BadBatch)? {
                    writing.add(&BatchHeader::parse(&filtered).map_err(LogError::BadBatch)?, &filtered)?;
                }
            }
        }
        self.scan = Some(scan);
        Ok(CompactionStepOutcome::More { bytes })
    }
}

/// Returns true if the records of both segments were appended within one roll interval, or if their age is
/// irrelevant or unknown.
fn can_merge(older: &Segment, newer: &Segment, roll_interval_ms: Option<u64>) -> bool {
    let (Some(interval_ms), Some(older), Some(newer)) =
        (roll_interval_ms, older.append_times(), newer.append_times())
    else {
        return true;
    };
    newer.last_ms <= older.first_ms.saturating_add_unsigned(interval_ms)
}

/// Returns true if the batch belongs to an aborted transaction. Such a batch must not supersede older records
/// with the same key.
fn is_aborted(aborted: &BTreeMap<ProducerId, Vec<Range<u64>>>, header: &BatchHeader) -> bool {
    let ranges =
        header.producer().filter(|_| header.is_transactional()).and_then(|stamp| aborted.get(&stamp.id));
    ranges.is_some_and(|ranges| {
        let index = ranges.partition_point(|range| range.end <= header.base_offset);
        ranges.get(index).is_some_and(|range| range.contains(&header.base_offset))
    })
}

fn open_scan(segment: &Segment) -> Result<BatchScanner, LogError> {
    let scan = segment.scan_for_offset(segment.base(), usize::MAX, BlockingIoMode::Allowed)?;
    // Only a non-blocking read can return `None`.
    scan.ok_or(LogError::NoSuchRange { segment: Offset(segment.base()) })
}

/// Writes the compacted segments that replace a run of input segments.
#[derive(Debug)]
struct CompactedSegmentWriter {
    shared: Arc<SharedLog>,
    epochs: Arc<LeaderEpochs>,
    segment_bytes: u64,
    inputs: Vec<Arc<Segment>>,
    outputs: Vec<Arc<Segment>>,
    /// Offset of the next batch.
    next: u64,
    /// Total bytes written to the output segments.
    written: u64,
    /// Buffered batches that have not been written yet, with their offset range and maximum timestamp.
    chunk: Vec<u8>,
    offsets: Range<u64>,
    max_timestamp: i64,
}

impl CompactedSegmentWriter {
    fn new(shared: &Arc<SharedLog>, segment_bytes: u64, next: u64) -> Self {
        let epochs = shared.view().epochs.clone();
        let (inputs, outputs, chunk, offsets) = (Vec::new(), Vec::new(), Vec::new(), next..next);
        let shared = shared.clone();
        Self {
            shared,
            epochs,
            segment_bytes,
            inputs,
            outputs,
            next,
            written: 0,
            chunk,
            offsets,
            max_timestamp: i64::MIN,
        }
    }

    /// Appends a batch, preceded by a filler batch for any offset gap before it.
    fn add(&mut self, header: &BatchHeader, batch: &[u8]) -> Result<(), LogError> {
        self.fill_to(header.base_offset)?;
        self.push(batch, header.next_offset().0, header.max_timestamp)
    }

    fn fill_to(&mut self, end_offset: u64) -> Result<(), LogError> {
        while self.next < end_offset {
            let end = end_offset.min(self.next + MAX_FILLER_OFFSETS);
            // Offsets below the log start no longer have an epoch, but they are never read.
            let epoch = self.epochs.epoch_at(Offset(end - 1)).unwrap_or(LeaderEpoch(0));
            self.push(&filler(self.next..end, epoch), end, i64::MIN)?;
        }
        Ok(())
    }

    fn push(&mut self, bytes: &[u8], next: u64, max_timestamp: i64) -> Result<(), LogError> {
        let is_full = self.outputs.last().is_some_and(|last| {
            let len = last.len() + (self.chunk.len() + bytes.len()) as u64;
            len > self.segment_bytes || next - last.base() > u64::from(u32::MAX)
        });
        if is_full {
            self.write_chunk()?;
        }
        if is_full || self.outputs.is_empty() {
            self.outputs.push(Arc::new(self.create_segment()?));
        }
        if self.chunk.is_empty() {
            self.offsets.start = self.next;
        }
        self.chunk.extend_from_slice(bytes);
        self.max_timestamp = self.max_timestamp.max(max_timestamp);
        (self.next, self.offsets.end) = (next, next);
        if self.chunk.len() >= CHUNK_BYTES { self.write_chunk() } else { Ok(()) }
    }

    fn create_segment(&self) -> Result<Segment, LogError> {
        let generation = self.shared.last_generation.fetch_add(1, Ordering::AcqRel) + 1;
        let log_dir = self.shared.log_dir.for_generation(generation);
        log_dir.disk.remove_dir_all(&log_dir.dir)?;
        log_dir.disk.create_dir_all(&log_dir.dir)?;
        Ok(Segment::create(log_dir, self.next)?)
    }

    fn write_chunk(&mut self) -> Result<(), LogError> {
        if let Some(last) = self.outputs.last().filter(|_| !self.chunk.is_empty()) {
            last.append_stamped(&self.chunk, self.offsets.clone(), self.max_timestamp)?;
            self.written += self.chunk.len() as u64;
            self.chunk.clear();
            self.max_timestamp = i64::MIN;
        }
        Ok(())
    }

    /// Makes the output segments durable and swaps them in for the input segments. Returns the number of
    /// bytes freed.
    fn finish(mut self) -> Result<u64, LogError> {
        self.write_chunk()?;
        let times: Vec<AppendTimeRange> =
            self.inputs.iter().filter_map(|input| input.append_times()).collect();
        let first_ms = times.iter().map(|append_times| append_times.first_ms).min();
        let append_times = first_ms.zip(times.iter().map(|append_times| append_times.last_ms).max());
        for output in &self.outputs {
            append_times.into_iter().for_each(|(first_ms, last_ms)| {
                output.set_append_times(AppendTimeRange { first_ms, last_ms })
            });
            output.seal()?;
            self.shared.log_dir.disk.sync_dir(output.dir())?;
        }
        self.shared.log_dir.disk.sync_dir(&self.shared.log_dir.dir)?;
        Ok(self.replace_inputs())
    }

    fn replace_inputs(&mut self) -> u64 {
        let mut view = self.shared.view();
        let mut written = 0;
        let mut replaced = Vec::new();
        for input in &self.inputs {
            // Retention may have deleted the first inputs in the meantime.
            if view.segments.get(&input.base()).is_some_and(|existing| Arc::ptr_eq(existing, input)) {
                replaced.extend(view.segments.remove(&input.base()));
            }
        }
        if replaced.is_empty() {
            return 0;
        }
        let local_start = view.local_start;
        for output in self.outputs.extract_if(.., |output| output.next_offset() > local_start) {
            written += output.len();
            view.segments.insert(output.base(), output);
        }
        view.tail.evict_below(self.next);
        view.replacement_count += 1;
        let replacement = view.replacement_count;
        drop(view);
        let freed = replaced.iter().map(|segment| segment.len()).sum::<u64>().saturating_sub(written);
        locked(&self.shared.replaced).extend(replaced.into_iter().map(|segment| (replacement, segment)));
        freed
    }
}

impl Drop for CompactedSegmentWriter {
    fn drop(&mut self) {
        // Outputs that were swapped into the log have already been removed from `outputs`.
        for output in self.outputs.drain(..) {
            if let Err(error) = output.remove_files() {
                tracing::warn!(%error, "failed to delete files of an interrupted compaction; they will be deleted at the next \
                     startup");
            }
        }
    }
}
