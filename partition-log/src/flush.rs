//! Flushing: makes appended bytes durable, seals full segments and deletes segments below the log start,
//! concurrently with appends and reads.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use disk::locked;

use crate::LogError;
use crate::floor::raise_floor;
use crate::segment::Segment;
use crate::shared::Shared;
use crate::state::CutMark;
use crate::taken::SegmentTimes;

/// The work of one flush, created by [`crate::PartitionLog::flush_plan`].
#[derive(Debug)]
#[must_use = "a plan does nothing until it runs"]
pub struct FlushPlan {
    pub(crate) shared: Arc<Shared>,
    pub(crate) full: Vec<Arc<Segment>>,
    pub(crate) active: Option<Arc<Segment>>,
    /// The append times to persist, if the `segments.taken` file needs an update.
    pub(crate) times: Option<SegmentTimes>,
    pub(crate) mark: CutMark,
}

impl FlushPlan {
    /// Syncs the full segments and writes their `.sealed` files, then syncs the active segment and the
    /// directory. Finally deletes the segments below the log start that are no longer referenced. Returns the
    /// recovery point as of the creation of the plan.
    ///
    /// # Errors
    /// After resource exhaustion ([`LogError::is_resource_exhausted`]), a later plan redoes all of the work.
    /// Any other error is fatal to the broker (I3), and the log rejects further writes.
    pub fn run(self) -> Result<CutMark, LogError> {
        self.shared.check()?;
        let shared = self.shared.clone();
        shared.guard(self.sync())?;
        let mark = self.mark;
        // The plan itself references segments. Drop it first, so that any of them that have since fallen
        // below the log start can be deleted.
        drop(self);
        shared.guard(reap(&shared))?;
        Ok(mark)
    }

    fn sync(&self) -> Result<(), LogError> {
        for segment in &self.full {
            segment.seal()?;
            // The `.sealed` file is a new directory entry.
            self.shared.names_unsynced.store(true, Ordering::Release);
        }
        if let Some(active) = &self.active {
            active.flush()?;
        }
        if let Some(times) = &self.times {
            self.shared.record(times)?;
        }
        // Clear the flag before the sync, so that a file created concurrently sets it again.
        if self.shared.names_unsynced.swap(false, Ordering::AcqRel) {
            let synced = self.shared.place.disk.sync_dir(&self.shared.place.dir);
            synced.inspect_err(|_| self.shared.names_unsynced.store(true, Ordering::Release))?;
        }
        Ok(())
    }
}

/// Deletes the files of segments below the log start that no reader references.
///
/// A state that is restored later may still reference these segments, so the log start floor is persisted
/// first. A missing segment below the floor was deleted by a committed command; a missing segment above it is
/// lost (I11).
fn reap(shared: &Shared) -> Result<(), LogError> {
    let graveyard = || locked(&shared.graveyard);
    // The list holds the only reference, and no new reference can be created.
    let mut dead: Vec<_> = graveyard().extract_if(.., |segment| Arc::strong_count(segment) == 1).collect();
    let removed = remove(shared, &dead);
    if removed.is_err() {
        graveyard().append(&mut dead);
    }
    removed
}

fn remove(shared: &Shared, dead: &[Arc<Segment>]) -> Result<(), LogError> {
    let Some(floor) = dead.iter().map(|segment| segment.next()).max() else { return Ok(()) };
    let (disk, dir) = (&*shared.place.disk, &shared.place.dir);
    raise_floor(disk, dir, floor)?;
    dead.iter().try_for_each(|segment| segment.remove_files())?;
    Ok(disk.sync_dir(dir)?)
}
