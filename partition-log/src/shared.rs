//! State that the writer of a log shares with its readers.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use disk::locked;

use crate::LogError;
use crate::leader_epochs::LeaderEpochs;
use crate::segment::{Place, Segment};
use crate::tail_cache::TailCache;
use crate::taken::{self, SegmentTimes};

/// State that the writer shares with its readers.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) place: Place,
    view: Mutex<View>,
    /// Segments below the log start whose files have not been deleted yet.
    pub(crate) graveyard: Mutex<Vec<Arc<Segment>>>,
    /// Segments that compaction has replaced, each with its replacement number. Persisted states may still
    /// reference them.
    pub(crate) replaced: Mutex<Vec<(u64, Arc<Segment>)>>,
    /// Generation of the newest segment that compaction wrote.
    pub(crate) generations: AtomicU32,
    /// True after a failed write or sync; never cleared.
    pub(crate) failed: AtomicBool,
    /// True if files were created since the last directory sync.
    pub(crate) names_unsynced: AtomicBool,
    /// The append times currently stored in the `segments.taken` file.
    recorded: Mutex<SegmentTimes>,
}

/// The state of the log that readers see. The lock is held only for lookups, never during disk I/O.
#[derive(Debug)]
pub(crate) struct View {
    pub(crate) segments: BTreeMap<u64, Arc<Segment>>,
    pub(crate) log_start: u64,
    pub(crate) next_offset: u64,
    pub(crate) epochs: Arc<LeaderEpochs>,
    pub(crate) tail: TailCache,
    /// Number of times that compaction has replaced segments since the log was opened.
    pub(crate) replacements: u64,
}

impl Shared {
    pub(crate) fn new(place: Place, view: View, recorded: SegmentTimes, generations: u32) -> Self {
        Self {
            place,
            view: Mutex::new(view),
            graveyard: Mutex::default(),
            replaced: Mutex::default(),
            generations: AtomicU32::new(generations),
            failed: AtomicBool::new(false),
            names_unsynced: AtomicBool::new(false),
            recorded: Mutex::new(recorded),
        }
    }

    pub(crate) fn recorded(&self) -> MutexGuard<'_, SegmentTimes> {
        locked(&self.recorded)
    }

    /// Durably stores the append times of the segments.
    pub(crate) fn record(&self, times: &SegmentTimes) -> Result<(), LogError> {
        taken::write(&*self.place.disk, &self.place.dir, times)?;
        self.recorded().clone_from(times);
        Ok(())
    }

    pub(crate) fn view(&self) -> MutexGuard<'_, View> {
        // Nothing panics while the lock is held, and every field would stay valid even if something did.
        locked(&self.view)
    }

    /// Returns an error if an earlier write or sync failed.
    pub(crate) fn check(&self) -> Result<(), LogError> {
        if self.failed.load(Ordering::Acquire) { Err(LogError::Failed) } else { Ok(()) }
    }

    /// Marks the log as failed if `result` is an error other than resource exhaustion, which leaves the log
    /// unchanged.
    pub(crate) fn guard<T>(&self, result: Result<T, LogError>) -> Result<T, LogError> {
        if result.as_ref().is_err_and(|error| !error.is_shortage()) {
            self.failed.store(true, Ordering::Release);
        }
        result
    }
}
