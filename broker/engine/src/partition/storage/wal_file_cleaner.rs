//! Frees the space of the WAL files that only segments still link to.
//!
//! A file gets holes when the WAL releases it, and again whenever one of its segments is removed. That needs no free
//! space. Segments that consist of small extents, which earlier versions wrote, are converted: they copy the extents
//! into their own files, a few WAL files at a time.
//!
//! The task stores no progress. After a start, it visits each linked file once.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use partition_log::{HolePunchOutcome, HolePunchScope, SegmentLinks, WalFileReferences};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::disk_guard::DiskSpaceState;
use crate::partition::manager_context::PartitionManagerContext;
use crate::partition::replica::Replica;
use crate::runtime::DiskWork;
use crate::runtime::{TaskSubject, format_error_chain};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of files whose references are collected together.
pub(super) const FILES_PER_STEP: usize = 64;
/// Number of files that are converted together. More files give each segment longer writes and fewer syncs, but need
/// more free space and page cache.
const FILES_PER_CONVERSION: usize = 4;
/// Interval between the steps that retry files with an unknown link or an error.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Delay before the files that a conversion has skipped are tried again.
const CONVERSION_RETRY_DELAY: Duration = Duration::from_secs(30);
/// A snapshot installation can hold a replica's files until this task has freed space, so the wait needs a limit.
const FILE_LOCK_TIMEOUT: Duration = Duration::from_secs(1);

struct WalFileCleaner {
    shared: Arc<PartitionManagerContext>,
    stop: CancellationToken,
    released_below: u64,
    /// The files that were released or have lost a link since they last got holes.
    changed: BTreeSet<u64>,
    /// The files from before the start that have not been visited.
    unvisited: Range<u64>,
    /// The files that could not get holes. They are retried in turn, from `retry_from` on.
    postponed: BTreeSet<u64>,
    retry_from: u64,
    next_retry: Instant,
    convert_from: u64,
    /// When the conversion starts over, for the segments that it had to skip or whose replica opened late.
    next_conversion: Option<Instant>,
}

/// Runs until `stop` is cancelled.
pub(crate) async fn run(shared: Arc<PartitionManagerContext>, stop: CancellationToken) {
    // Until its replica is open, a link is unknown.
    if stop.run_until_cancelled(shared.wait_until_ready()).await.is_none() {
        return;
    }
    let released_below = shared.wal.oldest_existing_file();
    let mut cleaner = WalFileCleaner {
        shared,
        stop: stop.clone(),
        released_below,
        changed: BTreeSet::new(),
        unvisited: 0..released_below,
        postponed: BTreeSet::new(),
        retry_from: 0,
        next_retry: Instant::now(),
        convert_from: 0,
        next_conversion: None,
    };
    while !stop.is_cancelled() && cleaner.shared.env.fatal.reason().is_none() {
        if !cleaner.step().await {
            stop.run_until_cancelled(sleep(CHECK_INTERVAL)).await;
        }
    }
}

impl WalFileCleaner {
    /// Does the most urgent work. Returns false if there is none.
    async fn step(&mut self) -> bool {
        let (shared, released_below) = (self.shared.clone(), self.shared.wal.oldest_existing_file());
        shared.wal_files.mark_released_below(released_below);
        self.changed.extend(self.released_below..released_below);
        self.released_below = self.released_below.max(released_below);
        self.changed.extend(shared.wal_files.take_unlinked().range(..released_below));
        load_tables(&shared, &self.stop, |segment| !segment.has_failed_to_load()).await;
        let mut files: BTreeSet<u64> =
            std::iter::from_fn(|| self.changed.pop_first()).take(FILES_PER_STEP).collect();
        if files.is_empty() && !self.unvisited.is_empty() {
            files = shared.wal_files.next_linked(self.unvisited.clone(), FILES_PER_STEP, |_| true);
            self.unvisited.start = files.last().map_or(self.unvisited.end, |last| last + 1);
        }
        let has_backlog = !self.changed.is_empty() || !self.unvisited.is_empty();
        if !self.postponed.is_empty() && Instant::now() >= self.next_retry {
            load_tables(&shared, &self.stop, SegmentLinks::has_failed_to_load).await;
            files.append(&mut self.take_postponed());
        }
        if !files.is_empty() && shared.has_links_and_holes() {
            self.punch_holes(files).await;
        }
        has_backlog || self.convert_next_files().await
    }

    fn take_postponed(&mut self) -> BTreeSet<u64> {
        let in_turn = self.postponed.range(self.retry_from..).chain(self.postponed.range(..self.retry_from));
        let files: Vec<u64> = in_turn.take(FILES_PER_STEP).copied().collect();
        self.retry_from = files.last().map_or(0, |last| last + 1);
        self.next_retry = Instant::now() + RETRY_INTERVAL;
        files.into_iter().collect()
    }

    async fn punch_holes(&mut self, files: BTreeSet<u64>) {
        let (shared, mut result) = (&self.shared, Ok(()));
        match collect_references(shared, files.clone()).await {
            Ok(linked) => {
                self.postponed.retain(|file| !files.contains(file));
                for references in linked.into_iter().take_while(|_| !self.stop.is_cancelled()) {
                    let file = references.file();
                    let outcome = punch_holes(shared, references, HolePunchScope::WholeBlocks).await;
                    if !matches!(outcome, Ok(HolePunchOutcome::Done { .. })) {
                        self.postponed.insert(file);
                    }
                    result = result.and(outcome.map(drop));
                }
            }
            Err(error) => {
                self.postponed.extend(files);
                result = Err(error);
            }
        }
        shared.tasks.failures().record(
            "punching holes into released WAL files",
            TaskSubject::Broker,
            &result,
        );
    }

    /// Converts the next files that hold small extents. Returns false if there are none.
    async fn convert_next_files(&mut self) -> bool {
        if self.next_conversion.take_if(|due| Instant::now() >= *due).is_some() {
            self.convert_from = 0;
        }
        let (shared, min_extent_bytes) = (self.shared.clone(), self.shared.min_extent_bytes());
        let is_ample = shared.disk_guard.space_state() == DiskSpaceState::Ample;
        let count = if is_ample { FILES_PER_CONVERSION } else { 1 };
        let has_small_extents = |segment: &SegmentLinks| segment.has_extents_below(min_extent_bytes);
        let files =
            shared.wal_files.next_linked(self.convert_from..self.released_below, count, has_small_extents);
        let Some(&last) = files.last() else {
            if self.convert_from > 0 {
                self.next_conversion.get_or_insert(Instant::now() + CONVERSION_RETRY_DELAY);
            }
            return false;
        };
        self.convert_from = last + 1;
        let result = self.convert(files, min_extent_bytes).await;
        shared.tasks.failures().record_slow(
            "converting old segments",
            TaskSubject::Broker,
            CONVERSION_RETRY_DELAY,
            &result,
        );
        true
    }

    async fn convert(&self, files: BTreeSet<u64>, min_extent_bytes: u64) -> Result<(), String> {
        let shared = &self.shared;
        let linked = collect_references(shared, files.clone()).await?;
        let mut bytes_by_log = BTreeMap::new();
        for (segment, bytes) in
            linked.iter().flat_map(|references| references.segments_to_copy(min_extent_bytes))
        {
            *bytes_by_log.entry(segment.log_dir().to_path_buf()).or_insert(0) += bytes;
        }
        // The copy frees at least as much as it takes, so it may use the reserve. A full disk is reported elsewhere.
        let reservation = shared.disk_guard.reserve_for_copy(bytes_by_log.values().sum(), false);
        if bytes_by_log.is_empty() || reservation.is_none() {
            return Ok(());
        }
        for references in linked {
            let disk = shared.env.disk.clone();
            let read = move || references.read_ahead(&*disk, min_extent_bytes);
            self.wait_for_limit(shared.env.disk_scheduler.run(DiskWork::Cleanup, read).await).await;
        }
        let (_no_collection, files) = (shared.erasure.extent_copy.lock().await, Arc::new(files));
        for replica in shared.replicas.all_by_group() {
            if bytes_by_log.contains_key(&replica.core().log.env.identity.dir) {
                while let bytes @ 1.. = self.copy_extents(&replica, files.clone(), min_extent_bytes).await? {
                    self.wait_for_limit(bytes).await;
                }
            }
        }
        Ok(())
    }

    /// Copies a part of a replica's extents, and returns their size.
    async fn copy_extents(
        &self,
        replica: &Arc<Replica>,
        files: Arc<BTreeSet<u64>>,
        min_extent_bytes: u64,
    ) -> Result<u64, String> {
        let (shared, log) = (&self.shared, &replica.core().log);
        let Ok(_files) = timeout(FILE_LOCK_TIMEOUT, log.files.lock()).await else { return Ok(0) };
        if self.stop.is_cancelled() || !shared.is_open(replica) {
            return Ok(0);
        }
        let reader = log.reader();
        let copy = move || reader.copy_from_wal(&files, min_extent_bytes);
        shared.env.disk_scheduler.run(DiskWork::Cleanup, copy).await.map_err(|error| {
            let reason = format!("failed to copy records out of a WAL file: {}", format_error_chain(&error));
            if !error.is_resource_exhausted() {
                shared.env.fatal.stop(reason.clone());
            }
            reason
        })
    }

    async fn wait_for_limit(&self, bytes: u64) {
        self.stop.run_until_cancelled(self.shared.wait_for_copy_limit(DiskWork::Cleanup, bytes)).await;
    }
}

/// Loads the extent tables that a start has skipped and that satisfy `filter`. Reports each damaged one once.
async fn load_tables(
    shared: &PartitionManagerContext,
    stop: &CancellationToken,
    filter: fn(&SegmentLinks) -> bool,
) {
    let mut segments = shared.wal_files.segments();
    segments.retain(|segment| !segment.is_loaded() && filter(segment));
    for segment in segments.into_iter().take_while(|_| !stop.is_cancelled()) {
        let (is_reported, log_dir) = (segment.has_failed_to_load(), segment.log_dir().to_path_buf());
        if let Err(error) = shared.env.io.run(move || segment.load()).await
            && !is_reported
            && let Some(log) = shared.logs().into_iter().find(|log| log.env.identity.dir == log_dir)
            // The segment may have been removed meanwhile. If it was replaced, the report only causes a check.
            && error.damaged_segment().is_some_and(|base| log.reader().segment_from(base).is_some_and(|found| found.base == base))
        {
            log.record_read_error(&error);
        }
    }
}

/// Returns what the open segments need of those among `files` that the WAL has released.
pub(super) async fn collect_references(
    shared: &PartitionManagerContext,
    files: BTreeSet<u64>,
) -> Result<Vec<WalFileReferences>, String> {
    let (_no_copy, wal_files) = (shared.erasure.extent_copy.lock().await, shared.wal_files.clone());
    let result = shared.env.io.run(move || wal_files.collect_references(&files)).await;
    result
        .inspect_err(|error| shared.env.fatal.stop_on_failed_sync(error))
        .map_err(|error| format_error_chain(&error))
}

pub(super) async fn punch_holes(
    shared: &PartitionManagerContext,
    references: WalFileReferences,
    scope: HolePunchScope,
) -> Result<HolePunchOutcome, String> {
    if let Some(reason) = shared.env.fatal.reason() {
        // After a failed sync, the references may not be those on the disk (I3).
        return Err(reason);
    }
    let disk = shared.env.disk.clone();
    let result =
        shared.env.disk_scheduler.run(DiskWork::Cleanup, move || references.punch_holes(&*disk, scope)).await;
    result
        .inspect_err(|error| shared.env.fatal.stop_on_failed_sync(error))
        .map_err(|error| format_error_chain(&error))
}
