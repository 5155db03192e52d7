//! The one writer of the WAL.
//!
//! [`WalWriter::step`] gathers the waiting requests, encodes them, writes them in one run of blocks, makes them
//! durable with one `fdatasync` and completes them. While the device works, the next requests gather. A
//! thread or a task drives it, see [`super::drive`].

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

/// Idle time after which the last write is marked as durable, so that later damage in it can be told from a
/// torn write.
pub(super) const MARK_AFTER: Duration = Duration::from_millis(5);

/// Payloads are evicted in parts of a file, because recent ones still have to be applied and sent to
/// followers.
const EVICTED_PARTS: u64 = 8;

/// Whether [`WalWriter::step`] may block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wait {
    /// Block the thread until there is work or a durable mark is due.
    Block,
    /// Do what is waiting and return.
    No,
    /// As `No`, but write a durable mark if nothing is waiting and one is owed: the caller has waited for
    /// `MARK_AFTER`.
    Mark,
}

/// Result of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Nothing was waiting.
    Idle,
    /// One write went to the device.
    Wrote {
        /// Frames of groups in it.
        frames: usize,
        /// Bytes with padding.
        bytes: u64,
    },
    /// Disk space or descriptors ran out: the write waits, and the next step tries again. Nothing is lost,
    /// and nothing is acknowledged meanwhile.
    Starved,
    /// The WAL was closed and everything is written.
    Closed,
    /// The WAL has failed; no further step does anything.
    Failed,
}

/// Writes the WAL. There is one, owned by whoever drives it.
pub struct WalWriter {
    pub(super) shared: Arc<Shared>,
    random: Box<dyn FnMut() -> u64 + Send>,
    encoder: Encoder,
    active: Active,
    direct: bool,
    /// Every frame up to here is on disk. Does not move without fsync.
    durable_lsn: u64,
    mark_owed: bool,
    gather_policy: GatherPolicy,
    /// Entries before this place have no payload in memory.
    evicted: Place,
    /// A write that waits for disk space or descriptors.
    unwritten: Option<Unwritten>,
    failed: bool,
}

impl std::fmt::Debug for WalWriter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WalWriter").field("last_lsn", &self.encoder.last_lsn()).finish_non_exhaustive()
    }
}

impl WalWriter {
    /// Continues from what recovery found and starts a new file: the old one ends after its last valid frame.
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

    /// Gathers the waiting requests, writes them, makes them durable and completes them.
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
            // If the WAL is being closed, do not wait for space.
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

    /// True while a durable mark is owed, to be written after `MARK_AFTER` without requests.
    #[must_use]
    pub fn mark_owed(&self) -> bool {
        self.mark_owed
    }

    /// The requests of the next write; empty for a durable mark.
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
            // A snapshot request ends the write: it must see the places of everything before it, and nothing
            // after it.
            let take = !after_snapshot && (bytes == 0 || bytes + cost <= most);
            bytes += cost;
            after_snapshot = matches!(request.op, Op::Snapshot { .. });
            take
        })
    }

    /// Writes the buffer. After a shortage it may be called again with the same write.
    fn write(&mut self, write: &mut Unwritten) -> Result<Step, DiskError> {
        // Everything before this write is already durable, so the next file may start now.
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
        // A sync of either descriptor is one of the whole file.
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
                // In this order the disk works on both parts at the same time.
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

    /// Records the place of each entry, in a write that begins at `base`.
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

    /// Evicts the oldest payloads while they take more memory than allowed, but none of the file that is
    /// being written.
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

    /// Completes requests in the order in which they came. Of one group's appends, only the newest is
    /// reported: openraft takes the newest completed write as a watermark.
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

    /// The content of a checkpoint at the current LSN.
    fn snapshot(&self, id: u64) -> Checkpoint {
        let mut floor_file = self.active.seq;
        let mut groups = BTreeMap::new();
        for group in self.shared.lock_groups().values() {
            let mut state = group.lock();
            // A group whose creation is still in the queue did not exist at this LSN.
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

/// True for requests that only wait for earlier writes. An empty list is a durable mark, not a question.
fn is_question(requests: &[Request]) -> bool {
    !requests.is_empty() && requests.iter().all(|request| !request.op.is_written())
}
