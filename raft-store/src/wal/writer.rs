//! The single writer of the WAL.
//!
//! [`WalWriter::step`] takes a batch of queued requests, encodes them, writes them as one contiguous range of
//! blocks, makes them durable with one `fdatasync`, and completes them. The next batch accumulates while the
//! disk is busy. The writer is run by [`super::drive_in_thread`] or [`super::drive_in_task`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use disk::{DeviceRequest, DiskError, DiskFile, locked};
use mutant::Mutant;
use tokio::time::Instant;

use super::active_file::{ActiveFile, free_unused_tails, start_file};
use super::config::DirectIoMode;
use super::cpu_pressure::CpuPressureGauge;
use super::end_marker::{DurableWalEnd, EndMarkerWriter, MAX_COMMIT_HINTS};
use super::error::WalError;
use super::file_format::BLOCK_SIZE;
use super::frame_encoder::{EncodedEntry, EncodedRequestBatch, FrameEncoder};
use super::group_commit_policy::{GroupCommitPolicy, WriteSample};
use super::group_state::FrameLocation;
use super::recovery::WriterResumeState;
use super::request::{CompletionNotifier, WalOp, WalRequest};
use super::request_queue::RequestQueueWaitOutcome;
use super::shared_state::WalShared;
use crate::checkpoint_format::{CheckpointedGroupState, WalCheckpoint};

/// Idle time after which a durability marker is written. The marker is an empty write that proves that the
/// previous write was durable, so that recovery can distinguish later corruption of it from a torn write.
pub(super) const DURABILITY_MARKER_DELAY: Duration = Duration::from_millis(5);

/// Payloads are evicted in this many steps per file, because recent entries still have to be applied and
/// replicated to followers.
const EVICTION_STEPS_PER_FILE: u64 = 8;

/// The scheduler's size of a write shrinks in proportion to the WAL's free space between these percentages.
const FULL_SPEED_FREE_PERCENT: u64 = 40;
const SLOWEST_FREE_PERCENT: u64 = 4;

/// Whether [`WalWriter::step`] may block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriterStepWaitMode {
    /// Block the thread until a request is queued or a durability marker is due.
    Block,
    /// Process the queued requests, if any, and return.
    NonBlocking,
    /// Like `NonBlocking`, but write a pending durability marker if the queue is empty. The caller has
    /// already waited for `DURABILITY_MARKER_DELAY`.
    WriteMarker,
}

/// The outcome of one [`WalWriter::step`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriterStepOutcome {
    /// There was nothing to write.
    Idle,
    /// One write was sent to the disk.
    Wrote {
        /// Number of Raft group frames in the write.
        frames: usize,
        /// Size of the write in bytes, including padding.
        bytes: u64,
    },
    /// Disk space or file descriptors ran out, and the next step retries the write. No data is lost, and
    /// nothing is acknowledged in the meantime.
    Stalled,
    /// The WAL was closed and all requests have been written.
    Closed,
    /// The WAL has failed, and further steps do nothing.
    Failed,
}

/// Writes queued requests to the WAL files. Each WAL has exactly one writer, owned by the thread or task that
/// runs it.
pub struct WalWriter {
    pub(super) shared: Arc<WalShared>,
    random: Box<dyn FnMut() -> u64 + Send>,
    encoder: FrameEncoder,
    active: ActiveFile,
    /// `None` until the end marker durably names the active file.
    end_marker: Option<EndMarkerWriter>,
    direct: bool,
    /// All frames up to this LSN are durable.
    durable_lsn: u64,
    marker_pending: bool,
    group_commit: GroupCommitPolicy,
    /// Set if the writer has a thread of its own.
    pub(super) cpu_pressure: Option<CpuPressureGauge>,
    /// How long the current step waited for its executor. The simulator puts the device's latency there.
    pub(super) start_delay: Duration,
    /// Entries before this location have had their payloads evicted from memory.
    evicted_upto: FrameLocation,
    /// An encoded write that is waiting for disk space or file descriptors.
    stalled_write: Option<EncodedRequestBatch>,
    failed: bool,
}

impl std::fmt::Debug for WalWriter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WalWriter").field("last_lsn", &self.encoder.last_lsn()).finish_non_exhaustive()
    }
}

impl WalWriter {
    /// Creates the writer from the recovered state and starts a new file. The previous file ends after its
    /// last valid frame.
    pub(super) fn start(
        shared: &Arc<WalShared>,
        resume: WriterResumeState,
        mut random: Box<dyn FnMut() -> u64 + Send>,
    ) -> Result<Self, WalError> {
        let used_bytes: Vec<_> = resume.files.iter().map(|(seq, file)| (*seq, file.bytes)).collect();
        for (seq, file) in resume.files {
            shared.budget.record_written(file.bytes);
            shared.files.add_live(seq, file);
        }
        for number in resume.spare {
            shared.files.add_spare(number);
        }
        for seq in resume.unused {
            shared.files.retire(seq)?;
        }
        let direct = shared.config.direct == DirectIoMode::Auto;
        let mut start = || start_file(shared, resume.next_seq, resume.next_lsn, direct, random());
        let (active, direct) = match start() {
            Err(DiskError::Full { .. }) => free_unused_tails(shared, &used_bytes).and_then(|()| start()),
            started => started,
        }?;
        let mut writer = Self {
            shared: Arc::clone(shared),
            random,
            encoder: FrameEncoder::new(shared, resume.next_lsn),
            active,
            end_marker: None,
            direct,
            durable_lsn: resume.next_lsn - 1,
            marker_pending: false,
            group_commit: GroupCommitPolicy::new(Instant::now()),
            cpu_pressure: None,
            start_delay: Duration::ZERO,
            evicted_upto: FrameLocation { file: 0, offset: 0 },
            stalled_write: None,
            failed: false,
        };
        writer.init_cached_bytes();
        writer.evict();
        writer.write_recovered_commit_hints()?;
        shared.update_metrics_and_budget();
        Ok(writer)
    }

    /// Moves the commit indexes of the end marker to the WAL, so that no later recovery finds lower ones.
    fn write_recovered_commit_hints(&mut self) -> Result<(), DiskError> {
        if locked(&self.shared.pending_commit_hints).is_empty() {
            return Ok(());
        }
        self.encoder.is_direct = self.direct;
        let mut write = self.encoder.encode(Vec::new(), self.active.salt, self.durable_lsn);
        match self.write(&mut write) {
            Err(error) if error.is_resource_exhausted() => self.stalled_write = Some(write),
            result => _ = result?,
        }
        Ok(())
    }

    /// Takes a batch of queued requests, writes them, makes them durable and completes them.
    pub fn step(&mut self, wait: WriterStepWaitMode) -> WriterStepOutcome {
        if self.failed || self.shared.failed.borrow().is_some() {
            self.failed = true;
            return WriterStepOutcome::Failed;
        }
        let mut write = match self.stalled_write.take() {
            Some(write) => write,
            None => match self.next_batch(wait) {
                Ok(requests)
                    if needs_no_write(&requests) && !self.shared.roll_requested.load(Ordering::Relaxed) =>
                {
                    if let Err(error) =
                        self.sync_up_to(self.encoder.last_lsn()).and_then(|()| self.store_commit_hints())
                    {
                        return self.fail(&error, requests);
                    }
                    self.complete(requests);
                    return WriterStepOutcome::Idle;
                }
                Ok(requests) => {
                    self.encoder.is_direct = self.direct;
                    self.encoder.encode(requests, self.active.salt, self.durable_lsn)
                }
                Err(WriterStepOutcome::Closed) => {
                    return match self.sync_up_to(self.encoder.last_lsn()) {
                        Ok(()) => WriterStepOutcome::Closed,
                        Err(error) => self.fail(&error, Vec::new()),
                    };
                }
                Err(step) => return step,
            },
        };
        match self.write(&mut write) {
            Ok(step) => {
                self.shared.set_stalled(None);
                self.complete(write.requests);
                step
            }
            // Do not wait for space if the WAL is being closed.
            Err(error) if error.is_resource_exhausted() && !self.shared.queue.is_closed() => {
                self.shared.set_stalled(Some(&error));
                self.shared.queue.finish_write();
                // The work that frees space need not yield to a WAL that cannot write.
                self.shared
                    .scheduler
                    .record_wal_write(DeviceRequest { bytes: 0, latency: Duration::ZERO }, false);
                self.stalled_write = Some(write);
                WriterStepOutcome::Stalled
            }
            Err(error) => self.fail(&error, write.requests),
        }
    }

    fn fail(&mut self, error: &DiskError, requests: Vec<WalRequest>) -> WriterStepOutcome {
        self.failed = true;
        let failure = self.shared.fail(error);
        for request in requests {
            request.completion.complete(Err(&failure));
        }
        WriterStepOutcome::Failed
    }

    /// Stores the pending commit indexes in the end marker, because no write is due that could include them.
    fn store_commit_hints(&mut self) -> Result<(), DiskError> {
        let groups: Vec<_> = locked(&self.shared.pending_commit_hints).values().cloned().collect();
        // A durability marker carries the indexes that do not fit.
        self.marker_pending |= groups.len() > MAX_COMMIT_HINTS;
        let hints: Vec<_> =
            groups.iter().filter_map(|group| Some((group.owner(), group.lock().committed?))).collect();
        self.update_end_marker(|marker, _| marker.write_commit_hints(&hints))
    }

    /// Calls `update` with the end marker and the current end of the WAL, if the marker is in use.
    fn update_end_marker(
        &mut self,
        update: impl FnOnce(&EndMarkerWriter, DurableWalEnd) -> Result<(), DiskError>,
    ) -> Result<(), DiskError> {
        let shared = &self.shared;
        if !shared.config.fsync || !shared.has_markers() {
            return Ok(());
        }
        let lsn = shared.acknowledged_lsn.load(Ordering::Relaxed);
        let end = DurableWalEnd { file: self.active.seq, file_len: self.active.initial_len, lsn };
        let marker = self
            .end_marker
            .take()
            .map_or_else(|| EndMarkerWriter::open(&*shared.disk, &shared.root, end), Ok);
        match marker.and_then(|marker| update(self.end_marker.insert(marker), end)) {
            // The writes that free space must succeed. The marker stays valid, and the next write retries.
            Err(error) if error.is_resource_exhausted() => Ok(()),
            // An encrypted marker was truncated. The next write opens it again.
            Err(DiskError::ShortRead { .. }) => {
                self.end_marker = None;
                Ok(())
            }
            result => result,
        }
    }

    /// Returns `true` if a durability marker must be written after `DURABILITY_MARKER_DELAY` without
    /// requests.
    #[must_use]
    pub fn marker_pending(&self) -> bool {
        self.marker_pending
    }

    /// Returns the requests for the next write. An empty batch stands for a durability marker.
    fn next_batch(&mut self, wait: WriterStepWaitMode) -> Result<Vec<WalRequest>, WriterStepOutcome> {
        let timeout = self.marker_pending.then_some(DURABILITY_MARKER_DELAY);
        let was_idle = self.shared.queue.is_empty();
        let outcome = match wait {
            WriterStepWaitMode::Block => self.shared.queue.wait(timeout),
            WriterStepWaitMode::NonBlocking | WriterStepWaitMode::WriteMarker => {
                self.shared.queue.wait(Some(Duration::ZERO))
            }
        };
        match outcome {
            RequestQueueWaitOutcome::Ready => {
                if let (WriterStepWaitMode::Block, Some(delay)) =
                    (wait, self.group_commit.delay(was_idle, Instant::now()))
                {
                    self.shared.queue.wait_for_batch(delay);
                }
                Ok(self.shared.queue.take_batch(self.max_batch_bytes()))
            }
            RequestQueueWaitOutcome::Closed if self.marker_pending => Ok(Vec::new()),
            RequestQueueWaitOutcome::Closed => Err(WriterStepOutcome::Closed),
            RequestQueueWaitOutcome::Timeout
                if self.marker_pending && wait != WriterStepWaitMode::NonBlocking =>
            {
                Ok(Vec::new())
            }
            RequestQueueWaitOutcome::Timeout => Err(WriterStepOutcome::Idle),
        }
    }

    /// Returns the size up to which requests share one write. It shrinks as the WAL fills up, which leaves more of the disk to
    /// the flushes that free it. Heavy writers thus slow down gradually, instead of stopping at a full WAL. A checkpoint is
    /// part of a flush and waits for the queue, so it gets the full size.
    fn max_batch_bytes(&self) -> u64 {
        let config = &self.shared.config;
        let limit = config.max_outstanding_bytes - config.reserved_bytes;
        let free_percent = limit.saturating_sub(self.shared.budget.outstanding()) * 100 / limit;
        let is_slowed = free_percent < FULL_SPEED_FREE_PERCENT && !self.shared.queue.has_checkpoint_request();
        let scale = if is_slowed { free_percent.max(SLOWEST_FREE_PERCENT) } else { FULL_SPEED_FREE_PERCENT };
        config
            .max_batch_bytes()
            .min(self.shared.scheduler.max_wal_write_bytes() * scale / FULL_SPEED_FREE_PERCENT)
    }

    /// Writes the encoded buffer. After resource exhaustion, it can be called again with the same write.
    fn write(&mut self, write: &mut EncodedRequestBatch) -> Result<WriterStepOutcome, DiskError> {
        let encoded_salt = self.active.salt;
        let bytes = self.encoder.buf.len() as u64;
        if self.active.position + bytes > self.active.length
            || self.shared.roll_requested.load(Ordering::Relaxed)
        {
            self.rotate(write.first_lsn)?;
            self.encoder.buf.update_salt(encoded_salt, self.active.salt);
        }
        if self.shared.config.fsync {
            self.active.zero_ahead(bytes)?;
        }
        let started_at = Instant::now();
        self.write_and_sync(
            self.shared.config.fsync || write.requests.iter().any(|request| request.op.must_be_durable()),
        )?;
        let duration = started_at.elapsed();
        self.shared.scheduler.record_wal_write(
            DeviceRequest { bytes, latency: duration + self.start_delay },
            self.shared.queue.bytes() > self.max_batch_bytes(),
        );
        self.encoder.emit_durable_events(self.active.seq);
        if self.shared.config.fsync && !write.requests.is_empty() {
            self.shared.acknowledged_lsn.store(self.durable_lsn, Ordering::Relaxed);
            self.update_end_marker(EndMarkerWriter::write_end)?;
        }
        self.record_locations(self.active.position - bytes, std::mem::take(&mut write.entries));
        self.evict();
        let (frames, requests) = (write.frames, write.requests.len());
        let frame_bytes = write.requests.iter().map(|request| request.op.estimated_bytes()).sum();
        self.group_commit.record_write(
            &write.groups,
            WriteSample { requests, frame_bytes, duration },
            Instant::now(),
            |elapsed| self.cpu_pressure.as_mut()?.sample(elapsed),
        );
        self.encoder.finish_write(write.first_lsn, std::mem::take(&mut write.groups));
        self.marker_pending = requests > 0 && self.shared.config.fsync;
        if requests > 0 {
            let frames = u32::try_from(frames).unwrap_or(u32::MAX);
            self.shared.metrics.frames_per_write.observe(f64::from(frames));
        }
        Ok(WriterStepOutcome::Wrote { frames, bytes })
    }

    fn write_and_sync(&mut self, must_be_durable: bool) -> Result<(), DiskError> {
        let (buf, position) = (&self.encoder.buf, self.active.position);
        let bytes = buf.len() as u64;
        assert!(position.is_multiple_of(BLOCK_SIZE as u64), "a write must start on a block boundary");
        assert!(bytes.is_multiple_of(BLOCK_SIZE as u64), "a write must consist of whole blocks");
        assert!(position + bytes <= self.active.length, "a write must not extend past the end of its file");
        self.shared.metrics.buffer_bytes.set(buf.capacity() as u64);
        let (direct, buffered) = buf.split_for_write();
        // An fsync on either file descriptor syncs the whole file.
        let file = if buffered.is_empty() { &self.active.file } else { &self.active.buffered };
        if mutant::is_active(Mutant::AckBeforeFsync) {
            file.sync_data()?;
        }
        let buffered_start = position + direct.len() as u64;
        if !buffered.is_empty() {
            file.write_vectored_at(&buffered, buffered_start)?;
        }
        if !direct.is_empty() {
            if !buffered.is_empty() {
                // Start the writeback first, so that the disk processes both parts concurrently.
                file.start_writeback(buffered_start, position + bytes - buffered_start)?;
            }
            self.active.file.write_at(direct, position)?;
        }
        if must_be_durable {
            let started_at = Instant::now();
            self.sync(&**file)?;
            let elapsed = started_at.elapsed();
            self.shared.metrics.sync_seconds.observe(elapsed.as_secs_f64());
            let elapsed_us = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
            self.shared.metrics.recent_syncs.add([1, elapsed_us], elapsed_us);
            self.durable_lsn = self.encoder.last_lsn();
        }
        self.active.position += bytes;
        self.shared.files.record_written(self.active.seq, bytes);
        self.shared.budget.record_written(bytes);
        let metrics = &self.shared.metrics;
        metrics.writes.inc();
        metrics.written_bytes.inc_by(bytes);
        metrics.outstanding_bytes.set(self.shared.budget.outstanding());
        Ok(())
    }

    fn sync(&self, file: &dyn DiskFile) -> Result<(), DiskError> {
        let every_64th = self.shared.metrics.writes.get() % 64 == 63;
        if mutant::is_active(Mutant::AckBeforeFsync) || (mutant::is_active(Mutant::SkipFsync) && every_64th) {
            return Ok(());
        }
        let synced = file.sync_data();
        if mutant::is_active(Mutant::FsyncErrorRetried) && synced.is_err() {
            return file.sync_data();
        }
        synced
    }

    /// Makes the written frames, which end at `last_lsn`, durable. With fsync enabled, they already are.
    fn sync_up_to(&mut self, last_lsn: u64) -> Result<(), DiskError> {
        if self.durable_lsn < last_lsn {
            assert!(!self.shared.config.fsync, "every write must be followed by an fsync (I2)");
            self.active.buffered.sync_data()?;
            self.durable_lsn = last_lsn;
        }
        Ok(())
    }

    fn rotate(&mut self, first_lsn: u64) -> Result<(), DiskError> {
        // Recovery takes a file as proof that all earlier frames were durable.
        if !mutant::is_active(Mutant::RotationWithoutSync) {
            self.sync_up_to(first_lsn - 1)?;
        }
        let salt = (self.random)();
        let (active, direct) = start_file(&self.shared, self.active.seq + 1, first_lsn, self.direct, salt)?;
        self.active = active;
        self.shared.roll_requested.store(false, Ordering::Relaxed);
        self.end_marker = None;
        self.direct = direct;
        self.shared.replenish_spare_files();
        self.shared.update_metrics_and_budget();
        Ok(())
    }

    /// Records the on-disk location of each entry of a write that starts at file offset `base`.
    fn record_locations(&self, base: u64, entries: Vec<EncodedEntry>) {
        assert!(base >= BLOCK_SIZE as u64, "a write must not overlap the file header block");
        self.shared.metrics.entries.inc_by(entries.len() as u64);
        for EncodedEntry { group, index, append_id, offset, relocated } in entries {
            let mut state = group.lock();
            let Some(slot) = state.slot_mut(index).filter(|slot| slot.append_id == append_id) else {
                continue;
            };
            slot.location = Some(FrameLocation { file: self.active.seq, offset: base + offset });
            state.out_of_order |= relocated;
        }
    }

    /// Evicts the oldest payloads while the cache exceeds its limit. Entries in the active file are never
    /// evicted.
    fn evict(&mut self) {
        let config = &self.shared.config;
        let oldest = FrameLocation { file: self.shared.files.oldest().unwrap_or(0), offset: 0 };
        self.evicted_upto = self.evicted_upto.max(oldest);
        while self.shared.cached_bytes.load(Ordering::Relaxed) > config.tail_cache_bytes
            && self.evicted_upto.file < self.active.seq
        {
            self.evicted_upto.offset += config.file_bytes / EVICTION_STEPS_PER_FILE;
            if self.evicted_upto.offset >= config.file_bytes {
                self.evicted_upto = FrameLocation { file: self.evicted_upto.file + 1, offset: 0 };
            }
            let groups: Vec<_> = self.shared.lock_groups().values().cloned().collect();
            let freed = groups.iter().map(|group| group.lock().evict(self.evicted_upto)).sum();
            self.shared.release_cache_bytes(freed);
        }
    }

    fn init_cached_bytes(&self) {
        let groups = self.shared.lock_groups();
        let cached = groups.values().map(|group| group.lock().cached_bytes()).sum();
        self.shared.cached_bytes.store(cached, Ordering::Relaxed);
        self.shared.metrics.cached_bytes.set(cached);
    }

    /// Completes requests in the order in which they were written. For each group, only the newest coalescable append is
    /// reported, because openraft treats it as a watermark that covers the earlier ones.
    fn complete(&self, requests: Vec<WalRequest>) {
        self.shared.queue.finish_write();
        if self.shared.config.fsync {
            assert_eq!(
                self.durable_lsn,
                self.encoder.last_lsn(),
                "requests must not be completed before the fsync (I2)"
            );
        }
        let mut newest = BTreeMap::new();
        for (index, request) in requests.iter().enumerate() {
            if let CompletionNotifier::Append { group, coalesce: true, .. } = &request.completion {
                newest.insert(*group, index);
            }
        }
        for (index, request) in requests.into_iter().enumerate() {
            match (request.op, request.completion) {
                (WalOp::CaptureCheckpoint { id, reply }, _) => {
                    let _ = reply.send(self.capture_checkpoint(id));
                }
                (_, CompletionNotifier::Append { group, coalesce: true, tokens, .. })
                    if newest.get(&group) != Some(&index) =>
                {
                    for (position, token) in tokens {
                        token.fire(position);
                    }
                }
                (_, done) => done.complete(Ok(())),
            }
        }
    }

    /// Captures the state of all groups at the current LSN as a checkpoint.
    fn capture_checkpoint(&self, id: u64) -> WalCheckpoint {
        let mut oldest_needed_file = self.active.seq;
        let mut groups = BTreeMap::new();
        for group in self.shared.lock_groups().values() {
            let mut state = group.lock();
            // A group whose creation is still queued does not exist yet at this LSN.
            if state.created_lsn == 0 {
                continue;
            }
            oldest_needed_file = oldest_needed_file.min(state.oldest_file().unwrap_or(oldest_needed_file));
            groups.insert(
                group.group,
                CheckpointedGroupState {
                    group: group.group,
                    replica: group.replica,
                    topic: group.topic,
                    partition: group.partition,
                    created_lsn: state.created_lsn,
                    vote: state.vote,
                    purged: state.purged,
                    committed: state.committed,
                    flush_mark: state.flush_mark,
                    corrupt: state.corrupt,
                },
            );
        }
        let oldest_needed_lsn = self.shared.files.first_lsn(oldest_needed_file).unwrap_or(0);
        WalCheckpoint { id, lsn: self.encoder.last_lsn(), oldest_needed_file, oldest_needed_lsn, groups }
    }
}

/// Returns `true` if all requests only wait for earlier writes. An empty batch is a durability marker and
/// must be written, so it returns `false`.
fn needs_no_write(requests: &[WalRequest]) -> bool {
    !requests.is_empty() && requests.iter().all(|request| !request.op.writes_frame())
}
