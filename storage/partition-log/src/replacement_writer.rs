//! Writes new segments beside those of a log and swaps them in, for compaction and repairs.
//!
//! **Invariant:** a log has at most one writer of replacements at a time.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use disk::locked;
use wire::ids::{LeaderEpoch, Offset};
use wire::record::{BatchHeader, filler};

use crate::LogError;
use crate::leader_epochs::LeaderEpochs;
use crate::segment::Segment;
use crate::segment_append_times::AppendTimeRange;
use crate::shared_log_state::SharedLog;

/// Number of bytes per write. Each chunk gets one index entry.
const CHUNK_BYTES: usize = 64 << 10;
/// Maximum number of offsets that one filler batch covers.
const MAX_FILLER_OFFSETS: u64 = 1 << 31;

/// Writes the segments that replace a run of input segments.
#[derive(Debug)]
pub(crate) struct ReplacementWriter {
    pub(crate) shared: Arc<SharedLog>,
    pub(crate) epochs: Arc<LeaderEpochs>,
    segment_bytes: u64,
    pub(crate) inputs: Vec<Arc<Segment>>,
    pub(crate) outputs: Vec<Arc<Segment>>,
    /// Offset of the next batch.
    pub(crate) next: u64,
    /// Total bytes written to the output segments.
    pub(crate) written: u64,
    /// Buffered batches that have not been written yet, with their offset range and maximum timestamp.
    chunk: Vec<u8>,
    offsets: Range<u64>,
    max_timestamp: i64,
}

impl ReplacementWriter {
    pub(crate) fn new(shared: &Arc<SharedLog>, segment_bytes: u64, next: u64) -> Self {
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
    pub(crate) fn add(&mut self, header: &BatchHeader, batch: &[u8]) -> Result<(), LogError> {
        self.fill_to(header.base_offset)?;
        self.push(batch, header.next_offset().0, header.max_timestamp)
    }

    pub(crate) fn fill_to(&mut self, end_offset: u64) -> Result<(), LogError> {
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
    pub(crate) fn finish(mut self) -> Result<u64, LogError> {
        self.seal()?;
        Ok(self.replace_inputs())
    }

    /// Makes the output segments durable.
    pub(crate) fn seal(&mut self) -> Result<(), LogError> {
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
        Ok(self.shared.log_dir.disk.sync_dir(&self.shared.log_dir.dir)?)
    }

    pub(crate) fn replace_inputs(&mut self) -> u64 {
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

impl Drop for ReplacementWriter {
    fn drop(&mut self) {
        // Outputs that were swapped into the log have already been removed from `outputs`.
        for output in self.outputs.drain(..) {
            if let Err(error) = output.remove_files() {
                tracing::warn!(%error, "failed to delete files of an interrupted rewrite; they will be deleted at the next \
                     startup");
            }
        }
    }
}
