//! The single writer of the WAL.
//!
//! [`WalWriter::step`] takes a batch of queued requests, encodes them, writes them as one contiguous range of
//! blocks, makes them durable with one `fdatasync`, and completes them. The next batch accumulates while the
//! disk is busy. The writer is run by [`super::drive_in_thread`] or [`super::drive_in_task`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use disk::mutant::{self, Mutant};
use disk::{DiskError, DiskFile};
use tokio::time::Instant;

use super::active::{Active, begin_file};
use super::config::DirectMode;
use super::encoder::{Encoder, Placed, Unwritten};
use super::error::WalError;
use super::frame::BLOCK;
use super::gather_policy::GatherPolicy;
use super::group::Place;
use super::queue::{Done, Op, Request, Waited};
use super::recovery::Tail;
use super::shared::Shared;
use crate::checkpoint::{Checkpoint, CheckpointGroup};

/// Idle time after which a durability marker is written. The marker is an empty write that proves that the
/// previous write was durable, so that recovery can distinguish later corruption of it from a torn write.
pub(super) const MARK_AFTER: Duration = Duration::from_millis(5);

/// Payloads are evicted in this many steps per file, because recent entries still have to be applied and
/// replicated to followers.
const EVICTED_PARTS: u64 = 8;

/// Whether [`WalWriter::step`] may block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wait {
    /// Block the thread until a request is queued or a durability marker is due.
    Block,
    /// Process the queued requests, if any, and return.
    No,
    /// Like `NonBlocking`, but write a pending durability marker if the queue is empty. The caller has
    /// already waited for `DURABILITY_MARKER_DELAY`.
    Mark,
}

/// The outcome of one [`WalWriter::step`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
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
    Starved,
    /// The WAL was closed and all requests have been written.
    Closed,
    /// The WAL has failed, and further steps do nothing.
    Failed,
}

/// Writes queued requests to the WAL files. Each WAL has exactly one writer, owned by the thread or task that
/// runs it.
pub struct WalWriter {
    pub(super) shared: Arc<Shared>,
    random: Box<dyn FnMut() -> u64 + Send>,
    encoder: Encoder,
    active: Active,
    direct: bool,
    /// All frames up to this LSN are durable. It does not advance if fsync is disabled.
    durable_lsn: u64,
    mark_owed: bool,
    gather_policy: GatherPolicy,
    /// Entries before this location have had their payloads evicted from memory.
    evicted: Place,
    /// An encoded write that is waiting for disk space or file descriptors.
    unwritten: Option<Unwritten>,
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
        shared: &Arc<Shared>,
        tail: Tail,
        mut random: Box<dyn FnMut() -> u64 + Send>,
    ) -> Result<Self, WalError> {
        for (seq, file) in tail.files {
            shared.budget.wrote(file.bytes);
            shared.files.add_used(seq, file);
        }
        for number in tail.ready {
            shared.files.add_ready(number);
        }
        for seq in tail.unused {
            shared.files.retire(seq)?;
        }
        let direct = shared.config.direct == DirectMode::Auto;
        let (active, direct) = begin_file(shared, tail.next_seq, tail.next_lsn, direct, random())?;
        let mut writer = Self {
            shared: Arc::clone(shared),
            random,
            encoder: Encoder::new(shared, tail.next_lsn),
            active,
            direct,
            durable_lsn: tail.next_lsn - 1,
            mark_owed: false,
            gather_policy: GatherPolicy::new(Instant::now()),
            evicted: Place { file: 0, offset: 0 },
            unwritten: None,
            failed: false,
        };
        writer.count_recovered();
        writer.evict();
        shared.update_levels();
        Ok(writer)
    }

    /// Takes a batch of queued requests, writes them, makes them durable and completes them.
    pub fn step(&mut self, wait: Wait) -> Step {
        if self.failed || self.shared.failed.borrow().is_some() {
            self.failed = true;
            return Step::Failed;
        }
        let mut write = match self.unwritten.take() {
            Some(write) => write,
            None => match self.gather(wait) {
                Ok(requests) if is_question(&requests) => {
                    self.complete(requests);
                    return Step::Idle;
                }
                Ok(requests) => {
                    self.encoder.is_direct = self.direct;
                    self.encoder.encode(requests, self.active.salt, self.durable_lsn)
                }
                Err(step) => return step,
            },
        };
        match self.write(&mut write) {
            Ok(step) => {
                self.shared.note_starved(None);
                self.complete(write.requests);
                step
            }
            // Do not wait for space if the WAL is being closed.
            Err(error) if error.is_shortage() && !self.shared.queue.is_closed() => {
                self.shared.note_starved(Some(&error));
                self.unwritten = Some(write);
                Step::Starved
            }
            Err(error) => {
                self.failed = true;
                let failure = self.shared.fail(&error);
                for request in write.requests {
                    request.done.complete(Err(&failure));
                }
                Step::Failed
            }
        }
    }

    /// Returns `true` if a durability marker must be written after `DURABILITY_MARKER_DELAY` without
    /// requests.
    #[must_use]
    pub fn mark_owed(&self) -> bool {
        self.mark_owed
    }

    /// Returns the requests for the next write. An empty batch stands for a durability marker.
    fn gather(&mut self, wait: Wait) -> Result<Vec<Request>, Step> {
        let timeout = self.mark_owed.then_some(MARK_AFTER);
        let waited = match wait {
            Wait::Block => self.shared.queue.wait(timeout),
            Wait::No | Wait::Mark => self.shared.queue.wait(Some(Duration::ZERO)),
        };
        match waited {
            Waited::Work => {
                if let (Wait::Block, Some(gathering)) = (wait, self.gather_policy.gathering) {
                    self.shared.queue.let_gather(gathering);
                }
                Ok(self.take())
            }
            Waited::Closed if self.mark_owed => Ok(Vec::new()),
            Waited::Closed => Err(Step::Closed),
            Waited::Timeout if self.mark_owed && wait != Wait::No => Ok(Vec::new()),
            Waited::Timeout => Err(Step::Idle),
        }
    }

    fn take(&self) -> Vec<Request> {
        let most = self.shared.config.gather_max();
        let mut bytes = 0;
        let mut after_snapshot = false;
        self.shared.queue.take_while(|request| {
            let cost = request.op.cost();
            // A `CaptureCheckpoint` request ends the batch. It must see the locations of all earlier entries
            // and of no later ones.
            let take = !after_snapshot && (bytes == 0 || bytes + cost <= most);
            bytes += cost;
            after_snapshot = matches!(request.op, Op::Snapshot { .. });
            take
        })
    }

    /// Writes the encoded buffer. After resource exhaustion, it can be called again with the same write.
    fn write(&mut self, write: &mut Unwritten) -> Result<Step, DiskError> {
        // All earlier writes are already durable, so it is safe to start the next file now.
        let salt_of_frames = self.active.salt;
        let bytes = self.encoder.buf.len() as u64;
        if self.active.position + bytes > self.active.length {
            self.rotate(write.first_lsn)?;
            self.encoder.buf.seal_again(salt_of_frames, self.active.salt);
        }
        self.write_out()?;
        self.encoder.tell(self.active.seq);
        self.set_places(self.active.position - bytes, std::mem::take(&mut write.placed));
        self.evict();
        let (frames, requests) = (write.frames, write.requests.len());
        self.gather_policy.note(&write.groups, requests, Instant::now());
        self.encoder.wrote(write.first_lsn, std::mem::take(&mut write.groups));
        self.mark_owed = requests > 0 && self.shared.config.fsync;
        if requests > 0 {
            let frames = u32::try_from(frames).unwrap_or(u32::MAX);
            self.shared.metrics.frames_per_write.observe(f64::from(frames));
        }
        Ok(Step::Wrote { frames, bytes })
    }

    fn write_out(&mut self) -> Result<(), DiskError> {
        let (buf, position) = (&self.encoder.buf, self.active.position);
        let bytes = buf.len() as u64;
        assert!(position.is_multiple_of(BLOCK as u64), "a write must start on a block boundary");
        assert!(bytes.is_multiple_of(BLOCK as u64), "a write must consist of whole blocks");
        assert!(position + bytes <= self.active.length, "a write must not extend past the end of its file");
        let (direct, cached) = buf.parts();
        // An fsync on either file descriptor syncs the whole file.
        let file = if cached.is_empty() { &self.active.file } else { &self.active.cached };
        if mutant::on(Mutant::AckBeforeFsync) {
            file.sync_data()?;
        }
        let border = position + direct.len() as u64;
        if !cached.is_empty() {
            file.write_vectored_at(&cached, border)?;
        }
        if !direct.is_empty() {
            if !cached.is_empty() {
                // Start the writeback first, so that the disk processes both parts concurrently.
                file.start_writeback(border, position + bytes - border)?;
            }
            self.active.file.write_at(direct, position)?;
        }
        if self.shared.config.fsync {
            let begun = Instant::now();
            self.sync(&**file)?;
            let took = begun.elapsed();
            self.shared.metrics.sync_seconds.observe(took.as_secs_f64());
            let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
            self.shared.metrics.syncs.add([1, took_us], took_us);
            self.durable_lsn = self.encoder.last_lsn();
        }
        self.active.position += bytes;
        self.shared.files.wrote(self.active.seq, bytes);
        self.shared.budget.wrote(bytes);
        let metrics = &self.shared.metrics;
        metrics.writes.inc();
        metrics.written_bytes.inc_by(bytes);
        metrics.outstanding_bytes.set(self.shared.budget.outstanding());
        Ok(())
    }

    fn sync(&self, file: &dyn DiskFile) -> Result<(), DiskError> {
        let every_64th = self.shared.metrics.writes.get() % 64 == 63;
        if mutant::on(Mutant::AckBeforeFsync) || (mutant::on(Mutant::SkipFsync) && every_64th) {
            return Ok(());
        }
        let synced = file.sync_data();
        if mutant::on(Mutant::FsyncErrorRetried) && synced.is_err() {
            return file.sync_data();
        }
        synced
    }

    fn rotate(&mut self, first_lsn: u64) -> Result<(), DiskError> {
        if self.shared.config.fsync {
            assert_eq!(
                first_lsn,
                self.durable_lsn + 1,
                "all earlier frames must be durable before the next file is started"
            );
        }
        let salt = (self.random)();
        let (active, direct) = begin_file(&self.shared, self.active.seq + 1, first_lsn, self.direct, salt)?;
        self.active = active;
        self.direct = direct;
        self.shared.make_files();
        self.shared.update_levels();
        Ok(())
    }

    /// Records the on-disk location of each entry of a write that starts at file offset `base`.
    fn set_places(&self, base: u64, placed: Vec<Placed>) {
        assert!(base >= BLOCK as u64, "a write must not overlap the file header block");
        self.shared.metrics.entries.inc_by(placed.len() as u64);
        for Placed { group, index, ticket, offset, relocated } in placed {
            let mut state = group.lock();
            let Some(slot) = state.slot_mut(index).filter(|slot| slot.ticket == ticket) else { continue };
            slot.place = Some(Place { file: self.active.seq, offset: base + offset });
            state.scattered |= relocated;
        }
    }

    /// Evicts the oldest payloads while the cache exceeds its limit. Entries in the active file are never
    /// evicted.
    fn evict(&mut self) {
        let config = &self.shared.config;
        let oldest = Place { file: self.shared.files.oldest().unwrap_or(0), offset: 0 };
        self.evicted = self.evicted.max(oldest);
        while self.shared.cached.load(Ordering::Relaxed) > config.tail_cache_bytes
            && self.evicted.file < self.active.seq
        {
            self.evicted.offset += config.file_bytes / EVICTED_PARTS;
            if self.evicted.offset >= config.file_bytes {
                self.evicted = Place { file: self.evicted.file + 1, offset: 0 };
            }
            let groups: Vec<_> = self.shared.lock_groups().values().cloned().collect();
            let freed = groups.iter().map(|group| group.lock().evict(self.evicted)).sum();
            self.shared.uncache(freed);
        }
    }

    fn count_recovered(&self) {
        let groups = self.shared.lock_groups();
        let cached = groups.values().map(|group| group.lock().cached_bytes()).sum();
        self.shared.cached.store(cached, Ordering::Relaxed);
        self.shared.metrics.cached_bytes.set(cached);
    }

    /// Completes requests in submission order. For each group, only the newest coalescable append is
    /// reported, because openraft treats it as a watermark that covers the earlier ones.
    fn complete(&self, requests: Vec<Request>) {
        if self.shared.config.fsync {
            assert_eq!(
                self.durable_lsn,
                self.encoder.last_lsn(),
                "requests must not be completed before the fsync (I2)"
            );
        }
        let mut newest = BTreeMap::new();
        for (at, request) in requests.iter().enumerate() {
            if let Done::Append { group, coalesce: true, .. } = &request.done {
                newest.insert(*group, at);
            }
        }
        for (at, request) in requests.into_iter().enumerate() {
            match (request.op, request.done) {
                (Op::Snapshot { id, reply }, _) => {
                    let _ = reply.send(self.snapshot(id));
                }
                (_, Done::Append { group, coalesce: true, tokens, .. })
                    if newest.get(&group) != Some(&at) =>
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
    fn snapshot(&self, id: u64) -> Checkpoint {
        let mut floor_file = self.active.seq;
        let mut groups = BTreeMap::new();
        for group in self.shared.lock_groups().values() {
            let mut state = group.lock();
            // A group whose creation is still queued does not exist yet at this LSN.
            if state.created_lsn == 0 {
                continue;
            }
            floor_file = floor_file.min(state.oldest_file().unwrap_or(floor_file));
            groups.insert(
                group.group,
                CheckpointGroup {
                    group: group.group,
                    replica: group.replica,
                    topic: group.topic,
                    partition: group.partition,
                    created_lsn: state.created_lsn,
                    vote: state.vote,
                    purged: state.purged,
                    committed: state.committed,
                    mark: state.mark,
                    damaged: state.damaged,
                },
            );
        }
        let floor_lsn = self.shared.files.first_lsn(floor_file).unwrap_or(0);
        Checkpoint { id, lsn: self.encoder.last_lsn(), floor_file, floor_lsn, groups }
    }
}

/// Returns `true` if all requests only wait for earlier writes. An empty batch is a durability marker and
/// must be written, so it returns `false`.
fn is_question(requests: &[Request]) -> bool {
    !requests.is_empty() && requests.iter().all(|request| !request.op.is_written())
}
