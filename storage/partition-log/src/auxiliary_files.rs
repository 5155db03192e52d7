//! Verifies and rewrites the files of a log that hold no records. No flush may run at the same time.

use std::path::PathBuf;
use std::sync::atomic::Ordering;

use disk::evict_from_cache;
use wire::ids::Offset;

use crate::log_start_floor_file::{read_floor, write_floor};
use crate::paths::{append_times_file, floor_file};
use crate::{LogError, LogReader, segment_append_times};

impl LogReader {
    /// Rewrites the damaged index and footer files of a segment, and returns their paths.
    ///
    /// # Errors
    /// The errors of a read, or [`LogError::Disk`].
    pub fn repair_indexes(&self, base: Offset) -> Result<Vec<PathBuf>, LogError> {
        self.segment_at(base).map_or(Ok(Vec::new()), |segment| segment.repair_indexes())
    }

    /// Rewrites the append times and the log start floor if they are damaged, and returns their paths.
    ///
    /// # Errors
    /// [`LogError::Disk`].
    pub fn repair_auxiliary_files(&self) -> Result<Vec<PathBuf>, LogError> {
        let (disk, dir, mut repaired) = (&*self.shared.log_dir.disk, &self.shared.log_dir.dir, Vec::new());
        self.shared.log_dir.recreate_if_missing()?;
        let times = self.shared.persisted_times().clone();
        evict_from_cache(disk, &append_times_file(dir));
        if !segment_append_times::read(disk, dir).is_ok_and(|stored| stored == times) {
            self.shared.persist_times(&times)?;
            repaired.push(append_times_file(dir));
        }
        let floor = self.shared.stored_floor.load(Ordering::Relaxed);
        evict_from_cache(disk, &floor_file(dir));
        if !read_floor(disk, dir).is_ok_and(|stored| stored.local_start >= floor) {
            write_floor(disk, dir, self.log_start().0.min(floor), floor)?;
            repaired.push(floor_file(dir));
        }
        Ok(repaired)
    }
}
