//! Makes appended bytes durable, seals full segments and removes trimmed ones, concurrently with appends and
//! reads.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use disk::locked;

use crate::LogError;
use crate::floor::raise_floor;
use crate::segment::Segment;
use crate::shared::Shared;
use crate::state::CutMark;
use crate::taken::SegmentTimes;

/// Work of one flush, made by [`crate::PartitionLog::flush_plan`].
#[derive(Debug)]
#[must_use = "a plan does nothing until it runs"]
pub struct FlushPlan {
    pub(crate) shared: Arc<Shared>,
    pub(crate) full: Vec<Arc<Segment>>,
    pub(crate) active: Option<Arc<Segment>>,
    /// When the segments' records arrived, if the file has to be updated.
    pub(crate) times: Option<SegmentTimes>,
    pub(crate) mark: CutMark,
}

impl FlushPlan {
    /// Syncs full segments and writes their `.sealed` files, then syncs the active segment and the directory.
    /// Finally removes segments below the log start that nobody holds any more. Returns the mark for the
    /// moment of the plan.
    ///
    /// # Errors
    /// After a shortage ([`LogError::is_shortage`]) a later plan does all of the work. Any other error is
    /// fatal to the broker (I3); the log takes no more writes.
    pub fn run(self) -> Result<CutMark, LogError> {
        self.shared.check()?;
        let shared = self.shared.clone();
        shared.guard(self.sync())?;
        let mark = self.mark;
        // The plan itself holds segments. Drop it first, so that those trimmed meanwhile can be removed.
        drop(self);
        shared.guard(reap(&shared))?;
        Ok(mark)
    }

    fn sync(&self) -> Result<(), LogError> {
        for segment in &self.full {
            segment.seal()?;
            // The `.sealed` file is a new name.
            self.shared.names_unsynced.store(true, Ordering::Release);
        }
        if let Some(active) = &self.active {
            active.flush()?;
        }
        if let Some(times) = &self.times {
            self.shared.record(times)?;
        }
        // Cleared before the sync: a file created meanwhile sets it again.
        if self.shared.names_unsynced.swap(false, Ordering::AcqRel) {
            let synced = self.shared.place.disk.sync_dir(&self.shared.place.dir);
            synced.inspect_err(|_| self.shared.names_unsynced.store(true, Ordering::Release))?;
        }
        Ok(())
    }
}

/// Removes the files of segments below the log start that no reader holds.
///
/// A state that is restored later may still name them. So the floor is made durable first: below it, a
/// missing segment was removed by a committed command; above it, a missing segment is lost (I11).
fn reap(shared: &Shared) -> Result<(), LogError> {
    let graveyard = || locked(&shared.graveyard);
    // The list itself is the only holder, and no new holder can appear.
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
