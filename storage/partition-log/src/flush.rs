//! Flushing: makes appended bytes durable, seals full segments and deletes segments below the local start,
//! concurrently with appends and reads.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use disk::locked;

use crate::LogError;
use crate::log_start_floor_file::{StartOffsetFloor, raise_floor};
use crate::segment::Segment;
use crate::segment_append_times::AppendTimesBySegment;
use crate::shared_log_state::SharedLog;
use crate::state_snapshot::RecoveryPoint;

/// The work of one flush, created by [`crate::PartitionLog::flush_plan`].
#[derive(Debug)]
#[must_use = "a plan does nothing until it runs"]
pub struct FlushPlan {
    pub(crate) shared: Arc<SharedLog>,
    pub(crate) full_segments: Vec<Arc<Segment>>,
    pub(crate) active: Option<Arc<Segment>>,
    /// The append times to persist, if the `segments.taken` file needs an update.
    pub(crate) times: Option<AppendTimesBySegment>,
    pub(crate) recovery_point: RecoveryPoint,
}

impl FlushPlan {
    /// Syncs the full segments and writes their `.sealed` files, then syncs the active segment and the
    /// directory. Finally deletes the segments below the local start that are no longer referenced. Returns the
    /// recovery point as of the creation of the plan.
    ///
    /// # Errors
    /// After resource exhaustion ([`LogError::is_resource_exhausted`]), a later plan redoes all of the work.
    /// Any other error is fatal to the broker (I3), and the log rejects further writes.
    pub fn run(self) -> Result<RecoveryPoint, LogError> {
        self.shared.check_not_failed()?;
        let shared = self.shared.clone();
        shared.track_failure(self.sync())?;
        let recovery_point = self.recovery_point;
        // The plan itself references segments. Drop it first, so that any of them that have since fallen
        // below the local start can be deleted.
        drop(self);
        shared.track_failure(delete_unreferenced(&shared))?;
        Ok(recovery_point)
    }

    fn sync(&self) -> Result<(), LogError> {
        self.shared.log_dir.recreate_if_missing()?;
        for segment in &self.full_segments {
            segment.seal()?;
            // The `.sealed` file is a new directory entry.
            self.shared.dir_needs_sync.store(true, Ordering::Release);
        }
        if let Some(active) = &self.active {
            active.flush()?;
        }
        if let Some(times) = &self.times {
            self.shared.persist_times(times)?;
        }
        // Clear the flag before the sync, so that a file created concurrently sets it again.
        if self.shared.dir_needs_sync.swap(false, Ordering::AcqRel) {
            let synced = self.shared.log_dir.disk.sync_dir(&self.shared.log_dir.dir);
            synced.inspect_err(|_| self.shared.dir_needs_sync.store(true, Ordering::Release))?;
        }
        Ok(())
    }
}

/// Deletes the files of segments below the local start that no reader references.
///
/// A state that is restored later may still reference these segments, so the log start floor is persisted
/// first. A missing segment below the floor was deleted by a committed command; a missing segment above it is
/// lost (I11).
fn delete_unreferenced(shared: &SharedLog) -> Result<(), LogError> {
    let pending_deletion = || locked(&shared.pending_deletion);
    // The list holds the only reference, and none can be created once the segment has left the list.
    let mut segments: Vec<_> =
        pending_deletion().extract_if(.., |segment| Arc::strong_count(segment) == 1).collect();
    let result = delete_segments(shared, &segments);
    if result.is_err() {
        pending_deletion().append(&mut segments);
    }
    result
}

fn delete_segments(shared: &SharedLog, segments: &[Arc<Segment>]) -> Result<(), LogError> {
    let Some(floor) = segments.iter().map(|segment| segment.next_offset()).max() else { return Ok(()) };
    let (disk, dir) = (&*shared.log_dir.disk, &shared.log_dir.dir);
    let log_start = shared.view().log_start.min(floor);
    raise_floor(disk, dir, StartOffsetFloor { log_start, local_start: floor })?;
    shared.stored_floor.fetch_max(floor, Ordering::Relaxed);
    segments.iter().try_for_each(|segment| segment.remove_files())?;
    Ok(disk.sync_dir(dir)?)
}
