//! Log compaction: keeps only the newest record of each key, at its original offset.
//!
//! A [`CompactionRound`] runs in short steps, concurrently with appends and reads. It reads the log up to an
//! offset, finds the records that are superseded by a newer record with the same key, and writes the
//! remaining records to new segments, oldest first. Each new segment replaces its input segments as soon as
//! it is durable. Empty filler batches cover the offsets of removed batches, so that offsets stay contiguous.
//!
//! [`CompactionRound::removing_offsets`] selects the records by offset instead. The rules for keys and for the last
//! record do not apply to it.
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

use mutant::Mutant;
use wire::ids::{Offset, ProducerId};
use wire::record::{BatchHeader, keys, retain_records};

use crate::batch_scanner::{BatchScanner, BlockingIoMode, ScanStepOutcome};
use crate::replacement_writer::ReplacementWriter;
use crate::segment::Segment;
use crate::shared_log_state::SharedLog;
use crate::superseded_records::{KeyHashCollector, RecordBitmap, SupersededRecordFinder};
use crate::{LogError, PartitionLog};

/// Number of log bytes that one step reads.
const STEP_BYTES: usize = 1 << 20;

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
    /// If set, the round removes the records in these ascending ranges, and ignores keys.
    offsets_to_remove: Option<Vec<Range<u64>>>,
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
    Writing { superseded: RecordBitmap, removed: u64, writer: Option<ReplacementWriter> },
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
            offsets_to_remove: None,
            segment_bytes: self.compacted_segment_bytes(),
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
    /// Makes the round remove the records in these ascending ranges of offsets, instead of superseded records.
    #[must_use]
    pub fn removing_offsets(self, ranges: Vec<Range<u64>>) -> Self {
        Self { offsets_to_remove: Some(ranges), ..self }
    }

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
                        let superseded = match self.offsets_to_remove {
                            Some(_) => search.finish_with_last_record(),
                            None => search.finish(),
                        };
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
            let (mut batch_keys, mut removed_ordinals) = (Vec::new(), Vec::new());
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
                if let Some(ranges) = &self.offsets_to_remove {
                    removed_ordinals.extend(contains_offset(ranges, record.offset.0).then_some(ordinal));
                } else if let Some(key) = record.key {
                    let is_expired = record.offset < self.bounds.tombstone_end
                        || mutant::is_active(Mutant::TombstoneEarly);
                    batch_keys.push((key.to_vec(), ordinal, record.is_tombstone && is_expired));
                }
                ordinal += 1;
            });
            // A batch that cannot be decoded is kept unchanged.
            if parsed.is_ok() {
                removed_ordinals.into_iter().try_for_each(|ordinal| key_set.add_removed(ordinal))?;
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
                    ReplacementWriter::new(&self.shared, self.segment_bytes, segment.base())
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
    ranges.is_some_and(|ranges| contains_offset(ranges, header.base_offset))
}

fn contains_offset(ascending: &[Range<u64>], offset: u64) -> bool {
    let index = ascending.partition_point(|range| range.end <= offset);
    ascending.get(index).is_some_and(|range| range.contains(&offset))
}

fn open_scan(segment: &Segment) -> Result<BatchScanner, LogError> {
    let scan = segment.scan_for_offset(segment.base(), usize::MAX, BlockingIoMode::Allowed)?;
    // Only a non-blocking read can return `None`.
    scan.ok_or(LogError::NoSuchRange { segment: Offset(segment.base()) })
}
