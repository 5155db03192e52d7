//! Log compaction: keeps only the newest record of each key, at its original offset.
//!
//! A [`Compaction`] runs in short steps, concurrently with appends and reads. It reads the log up to an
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
use disk::mutant::{self, Mutant};
use wire::ids::{LeaderEpoch, Offset, ProducerId};
use wire::record::{BatchHeader, filler, keys, thinned};

use crate::leader_epochs::LeaderEpochs;
use crate::scan::{BatchScan, Scanned, Wait};
use crate::segment::Segment;
use crate::shared::Shared;
use crate::superseded::{Keys, Records, Search};
use crate::taken::Taken;
use crate::{LogError, PartitionLog};

/// Number of log bytes that one step reads.
const STEP_BYTES: usize = 1 << 20;
/// Number of bytes per write. Each chunk gets one index entry.
const CHUNK_BYTES: usize = 64 << 10;
/// Maximum number of offsets that one filler batch covers.
const FILLER_MAX: u64 = 1 << 31;

/// The offsets up to which a log is compacted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Bounds {
    /// A record below this offset is removed if a newer record with the same key is also below it.
    pub upto: Offset,
    /// Tombstones and abort markers below this offset are removed too.
    pub tombstones: Offset,
}

/// The result of one compaction step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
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
        left: u64,
        /// Number of bytes by which the log shrank.
        freed: u64,
    },
}

/// One round of compaction over the entire log.
#[derive(Debug)]
pub struct Compaction {
    shared: Arc<Shared>,
    bounds: Bounds,
    /// Offset ranges of aborted transactions by producer, in ascending order.
    aborted: BTreeMap<ProducerId, Vec<Range<u64>>>,
    segment_bytes: u64,
    /// Longest time that the records of merged segments may span; `None` without time retention.
    roll_interval_ms: Option<u64>,
    inputs: Vec<Arc<Segment>>,
    /// Ordinal (position within this round) of the first record of each input segment.
    firsts: Vec<u64>,
    /// Number of records scanned so far.
    seen: u64,
    /// Index in `inputs` of the segment being read.
    at: usize,
    scan: Option<BatchScan>,
    phase: Phase,
    freed: u64,
}

#[derive(Debug)]
enum Phase {
    /// Reads the keys of all records.
    Reading(Keys),
    /// Finds the records that are superseded by a newer one.
    Searching(Search),
    /// Writes the retained records to new segments.
    Writing { superseded: Records, removed: u64, writer: Option<Writer> },
    /// A step failed.
    Ended,
}

impl PartitionLog {
    /// Starts a round of compaction. If the active segment has records below the bound, it is rolled first.
    /// `aborted` lists the offset ranges of aborted transactions below the bound, each with its producer and
    /// extending to its abort marker, ordered by end offset.
    ///
    /// # Errors
    /// [`LogError::Failed`], or [`LogError::Disk`] if there is no space for the new segment.
    pub fn compaction(
        &mut self,
        bounds: Bounds,
        aborted: impl IntoIterator<Item = (ProducerId, Range<u64>)>,
    ) -> Result<Compaction, LogError> {
        self.shared.check()?;
        let is_meant = |active: &Arc<Segment>| active.len() > 0 && active.base() < bounds.upto.0;
        if self.active.as_ref().is_some_and(is_meant) {
            self.begin_segment(self.next_offset().0)?;
        }
        let segments =
            self.shared.view().segments.range(..bounds.upto.0).map(|(_, one)| one.clone()).collect();
        let place = &self.shared.place;
        let mut of_producers: BTreeMap<ProducerId, Vec<Range<u64>>> = BTreeMap::new();
        for (producer, range) in aborted {
            of_producers.entry(producer).or_default().push(range);
        }
        Ok(Compaction {
            bounds,
            aborted: of_producers,
            segment_bytes: self.config().segment_bytes,
            roll_interval_ms: self.roll_interval_ms(),
            inputs: segments,
            firsts: Vec::new(),
            seen: 0,
            at: 0,
            scan: None,
            phase: Phase::Reading(Keys::new(place.disk.clone(), place.dir.join("compacting"))),
            freed: 0,
            shared: self.shared.clone(),
        })
    }
}

impl Compaction {
    /// Performs one bounded step of the round. Blocks on disk I/O.
    ///
    /// # Errors
    /// Same as for reads and flushes. An error ends the round, and a new round may be started. Segments that
    /// were already replaced stay replaced.
    pub fn step(&mut self) -> Result<Step, LogError> {
        match std::mem::replace(&mut self.phase, Phase::Ended) {
            Phase::Reading(keys) if self.at < self.inputs.len() => self.read(keys),
            Phase::Reading(keys) => {
                self.firsts.push(self.seen);
                self.phase = Phase::Searching(keys.search(self.seen)?);
                Ok(Step::More { bytes: 0 })
            }
            Phase::Searching(mut search) => {
                self.phase = match search.step()? {
                    Some(()) => Phase::Searching(search),
                    None => {
                        let superseded = search.end();
                        let removed = superseded.count(0, self.seen);
                        self.at = 0;
                        Phase::Writing { superseded, removed, writer: None }
                    }
                };
                Ok(Step::More { bytes: 0 })
            }
            Phase::Writing { superseded, removed, writer } => {
                self.phase = Phase::Writing { superseded, removed, writer };
                self.write()
            }
            Phase::Ended => Err(LogError::Failed),
        }
    }

    fn read(&mut self, mut seen: Keys) -> Result<Step, LogError> {
        let segment = &self.inputs[self.at];
        let mut scan = match self.scan.take() {
            Some(scan) => scan,
            None => {
                self.firsts.push(self.seen);
                scan_of(segment)?
            }
        };
        let mut bytes = 0;
        while bytes < STEP_BYTES {
            let found = match scan.next()? {
                Scanned::Batch(found) if found.0.next_offset() <= self.bounds.upto => found,
                _ => {
                    self.at += 1;
                    self.phase = Phase::Reading(seen);
                    return Ok(Step::More { bytes });
                }
            };
            let (header, batch) = found;
            let mut of_batch = Vec::new();
            let mut number = self.seen;
            if header.is_control() || is_aborted(&self.aborted, &header) {
                // Commit markers are no longer needed. An abort marker is kept as long as a tombstone,
                // because a consumer that has read aborted batches, possibly from a slower replica, waits for
                // it.
                let mut goes = !header.is_control() || header.base_offset < self.bounds.tombstones.0;
                let read =
                    keys(&batch, |record| goes |= record.key.is_some_and(|key| key.last() == Some(&1)));
                let numbers = number..number + u64::from(header.record_count.cast_unsigned());
                if goes && read.is_ok() {
                    numbers.clone().try_for_each(|number| seen.drop(number))?;
                }
                self.seen = numbers.end;
                bytes += batch.len();
                continue;
            }
            let read = keys(&batch, |record| {
                if let Some(key) = record.key {
                    let is_over =
                        record.offset < self.bounds.tombstones || mutant::on(Mutant::TombstoneEarly);
                    of_batch.push((key.to_vec(), number, record.is_tombstone && is_over));
                }
                number += 1;
            });
            // A batch that cannot be decoded is kept unchanged.
            if read.is_ok() {
                of_batch.iter().try_for_each(|(key, number, goes)| seen.add(key, *number, *goes))?;
            }
            self.seen += u64::from(header.record_count.cast_unsigned());
            bytes += batch.len();
        }
        self.scan = Some(scan);
        self.phase = Phase::Reading(seen);
        Ok(Step::More { bytes })
    }

    fn write(&mut self) -> Result<Step, LogError> {
        let Phase::Writing { superseded, removed, writer } = &mut self.phase else {
            return Ok(Step::More { bytes: 0 });
        };
        let Some(segment) = self.inputs.get(self.at) else {
            if let Some(writer) = writer.take() {
                self.freed += writer.finish()?;
            }
            let left = self.firsts.last().map_or(0, |all| all - *removed);
            return Ok(Step::Done { removed: *removed, left, freed: self.freed });
        };
        let records = |at: usize| self.firsts[at]..self.firsts[at + 1];
        let is_whole = |at: usize| superseded.count(records(at).start, records(at).end) == 0;
        if self.scan.is_none() {
            let is_large = |at: usize| self.inputs[at].len() >= self.segment_bytes / 2;
            let fits = |first: &Arc<Segment>| may_merge(first, segment, self.roll_interval_ms);
            if let Some(writer) = writer.take_if(|open| !open.inputs.first().is_none_or(fits)) {
                self.freed += writer.finish()?;
            }
            // Small segments are merged, unless there is no segment to merge with.
            let joins_next = self.inputs.get(self.at + 1).is_some_and(|next| {
                !(is_whole(self.at + 1) && is_large(self.at + 1))
                    && may_merge(segment, next, self.roll_interval_ms)
            });
            if is_whole(self.at) && (is_large(self.at) || writer.is_none() && !joins_next) {
                if let Some(writer) = writer.take() {
                    self.freed += writer.finish()?;
                }
                self.at += 1;
                return Ok(Step::More { bytes: 0 });
            }
            self.seen = records(self.at).start;
            writer
                .get_or_insert_with(|| Writer::new(&self.shared, self.segment_bytes, segment.base()))
                .inputs
                .push(segment.clone());
        }
        let mut scan = self.scan.take().map_or_else(|| scan_of(segment), Ok)?;
        let Some(writing) = writer else { return Ok(Step::More { bytes: 0 }) };
        let mut bytes = 0;
        while bytes < STEP_BYTES {
            let Scanned::Batch((header, batch)) = scan.next()? else {
                // The output must end where the next segment begins, even if the last records were removed.
                writing.fill(segment.next())?;
                self.at += 1;
                if writing.written >= self.segment_bytes / 2
                    && let Some(writer) = writer.take()
                {
                    self.freed += writer.finish()?;
                }
                return Ok(Step::More { bytes });
            };
            bytes += batch.len();
            if header.next_offset() > self.bounds.upto {
                writing.add(&header, &batch)?;
                continue;
            }
            let first = self.seen;
            self.seen += u64::from(header.record_count.cast_unsigned());
            let gone = superseded.count(first, self.seen);
            if gone == 0 && header.record_count > 0 {
                writing.add(&header, &batch)?;
            } else if gone < self.seen - first {
                let mut record = first..;
                let thin = thinned(&batch, |_| !record.next().is_some_and(|record| superseded.has(record)));
                if let Some(thin) = thin.map_err(LogError::BadBatch)? {
                    writing.add(&BatchHeader::parse(&thin).map_err(LogError::BadBatch)?, &thin)?;
                }
            }
        }
        self.scan = Some(scan);
        Ok(Step::More { bytes })
    }
}

/// Returns true if the records of both segments were appended within one roll interval, or if their age is
/// irrelevant or unknown.
fn may_merge(older: &Segment, newer: &Segment, roll_interval_ms: Option<u64>) -> bool {
    let (Some(interval_ms), Some(older), Some(newer)) = (roll_interval_ms, older.taken(), newer.taken())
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
        let at = ranges.partition_point(|range| range.end <= header.base_offset);
        ranges.get(at).is_some_and(|range| range.contains(&header.base_offset))
    })
}

fn scan_of(segment: &Segment) -> Result<BatchScan, LogError> {
    let scan = segment.scan_for_offset(segment.base(), Wait::Allowed)?;
    // Only a non-blocking read can return `None`.
    scan.ok_or(LogError::NoSuchRange { segment: Offset(segment.base()) })
}

/// Writes the compacted segments that replace a run of input segments.
#[derive(Debug)]
struct Writer {
    shared: Arc<Shared>,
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

impl Writer {
    fn new(shared: &Arc<Shared>, segment_bytes: u64, next: u64) -> Self {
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
        self.fill(header.base_offset)?;
        self.push(batch, header.next_offset().0, header.max_timestamp)
    }

    fn fill(&mut self, upto: u64) -> Result<(), LogError> {
        while self.next < upto {
            let end = upto.min(self.next + FILLER_MAX);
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
            self.write()?;
        }
        if is_full || self.outputs.is_empty() {
            self.outputs.push(Arc::new(self.create()?));
        }
        if self.chunk.is_empty() {
            self.offsets.start = self.next;
        }
        self.chunk.extend_from_slice(bytes);
        self.max_timestamp = self.max_timestamp.max(max_timestamp);
        (self.next, self.offsets.end) = (next, next);
        if self.chunk.len() >= CHUNK_BYTES { self.write() } else { Ok(()) }
    }

    fn create(&self) -> Result<Segment, LogError> {
        let generation = self.shared.generations.fetch_add(1, Ordering::AcqRel) + 1;
        let place = self.shared.place.of(generation);
        place.disk.remove_dir_all(&place.dir)?;
        place.disk.create_dir_all(&place.dir)?;
        Ok(Segment::create(place, self.next)?)
    }

    fn write(&mut self) -> Result<(), LogError> {
        if let Some(last) = self.outputs.last().filter(|_| !self.chunk.is_empty()) {
            last.append_stored(&self.chunk, self.offsets.clone(), self.max_timestamp)?;
            self.written += self.chunk.len() as u64;
            self.chunk.clear();
            self.max_timestamp = i64::MIN;
        }
        Ok(())
    }

    /// Makes the output segments durable and swaps them in for the input segments. Returns the number of
    /// bytes freed.
    fn finish(mut self) -> Result<u64, LogError> {
        self.write()?;
        let times: Vec<Taken> = self.inputs.iter().filter_map(|input| input.taken()).collect();
        let first_ms = times.iter().map(|taken| taken.first_ms).min();
        let taken = first_ms.zip(times.iter().map(|taken| taken.last_ms).max());
        for output in &self.outputs {
            taken.into_iter().for_each(|(first_ms, last_ms)| output.set_taken(Taken { first_ms, last_ms }));
            output.seal()?;
            self.shared.place.disk.sync_dir(output.dir())?;
        }
        self.shared.place.disk.sync_dir(&self.shared.place.dir)?;
        Ok(self.replace())
    }

    fn replace(&mut self) -> u64 {
        let mut view = self.shared.view();
        let mut written = 0;
        let mut replaced = Vec::new();
        for input in &self.inputs {
            // Retention may have deleted the first inputs in the meantime.
            if view.segments.get(&input.base()).is_some_and(|there| Arc::ptr_eq(there, input)) {
                replaced.extend(view.segments.remove(&input.base()));
            }
        }
        if replaced.is_empty() {
            return 0;
        }
        let log_start = view.log_start;
        for output in self.outputs.extract_if(.., |output| output.next() > log_start) {
            written += output.len();
            view.segments.insert(output.base(), output);
        }
        view.tail.drop_below(self.next);
        view.replacements += 1;
        let number = view.replacements;
        drop(view);
        let freed = replaced.iter().map(|segment| segment.len()).sum::<u64>().saturating_sub(written);
        locked(&self.shared.replaced).extend(replaced.into_iter().map(|segment| (number, segment)));
        freed
    }
}

impl Drop for Writer {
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
