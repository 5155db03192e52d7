//! State that the writer of a log shares with its readers.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use disk::locked_for_io;

use crate::LogError;
use crate::leader_epochs::LeaderEpochs;
use crate::remote_segment_list::RemoteSegmentList;
use crate::segment::{LogDirContext, Segment};
use crate::segment_append_times::{self, AppendTimesBySegment};
use crate::tail_cache::TailCache;

/// State that the writer shares with its readers.
#[derive(Debug)]
pub(crate) struct SharedLog {
    pub(crate) log_dir: LogDirContext,
    view: Mutex<ReaderVisibleLogState>,
    /// Segments below the local start whose files have not been deleted yet.
    pub(crate) pending_deletion: Mutex<Vec<Arc<Segment>>>,
    /// Segments that compaction has replaced, each with its replacement number. Persisted states may still
    /// reference them.
    pub(crate) replaced: Mutex<Vec<(u64, Arc<Segment>)>>,
    /// Generation of the newest segment that compaction wrote.
    pub(crate) last_generation: AtomicU32,
    /// The local start offset that the `log-start.floor` file must have at least.
    pub(crate) stored_floor: AtomicU64,
    /// True after a failed write or sync; never cleared.
    pub(crate) failed: AtomicBool,
    /// True if files were created since the last directory sync.
    pub(crate) dir_needs_sync: AtomicBool,
    /// The append times currently stored in the `segments.taken` file.
    persisted_times: Mutex<AppendTimesBySegment>,
}

/// The state of the log that readers see. The lock is held only for lookups, never during disk I/O.
#[derive(Debug)]
pub(crate) struct ReaderVisibleLogState {
    pub(crate) segments: BTreeMap<u64, Arc<Segment>>,
    pub(crate) log_start: u64,
    /// The first offset that is readable from `segments`. It exceeds `log_start` only with tiered storage.
    pub(crate) local_start: u64,
    pub(crate) remote: Arc<RemoteSegmentList>,
    pub(crate) next_offset: u64,
    pub(crate) epochs: Arc<LeaderEpochs>,
    pub(crate) tail: TailCache,
    /// Number of times that compaction has replaced segments since the log was opened.
    pub(crate) replacement_count: u64,
}

impl SharedLog {
    pub(crate) fn new(
        log_dir: LogDirContext,
        view: ReaderVisibleLogState,
        persisted_times: AppendTimesBySegment,
        last_generation: u32,
    ) -> Self {
        Self {
            log_dir,
            view: Mutex::new(view),
            pending_deletion: Mutex::default(),
            replaced: Mutex::default(),
            last_generation: AtomicU32::new(last_generation),
            stored_floor: AtomicU64::new(0),
            failed: AtomicBool::new(false),
            dir_needs_sync: AtomicBool::new(false),
            persisted_times: Mutex::new(persisted_times),
        }
    }

    pub(crate) fn persisted_times(&self) -> MutexGuard<'_, AppendTimesBySegment> {
        locked_for_io(&self.persisted_times)
    }

    /// Durably stores the append times of the segments.
    pub(crate) fn persist_times(&self, times: &AppendTimesBySegment) -> Result<(), LogError> {
        segment_append_times::write(&*self.log_dir.disk, &self.log_dir.dir, times)?;
        self.persisted_times().clone_from(times);
        Ok(())
    }

    pub(crate) fn view(&self) -> MutexGuard<'_, ReaderVisibleLogState> {
        // Nothing panics while the lock is held, and every field would stay valid even if something did.
        locked_for_io(&self.view)
    }

    /// Returns an error if an earlier write or sync failed.
    pub(crate) fn check_not_failed(&self) -> Result<(), LogError> {
        if self.failed.load(Ordering::Acquire) { Err(LogError::Failed) } else { Ok(()) }
    }

    /// Marks the log as failed if `result` is an error other than resource exhaustion, which leaves the log
    /// unchanged.
    pub(crate) fn track_failure<T>(&self, result: Result<T, LogError>) -> Result<T, LogError> {
        if result.as_ref().is_err_and(|error| !error.is_resource_exhausted()) {
            self.failed.store(true, Ordering::Release);
        }
        result
    }
}
