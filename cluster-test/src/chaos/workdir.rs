//! The working directory of a run. It is removed when the run ends, or by the next run if this one is killed.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// Name prefix of all working directories.
const DIR_PREFIX: &str = "altair-chaos-run-";
/// Name of the file that stays locked while the run is in progress.
const LOCK_FILE: &str = "lock";

/// The working directory of one run. Dropping it removes the directory and its contents.
#[derive(Debug)]
pub struct WorkDir {
    dir: tempfile::TempDir,
    #[expect(clippy::disallowed_types, reason = "the lock must be a real operating system file lock")]
    _lock: std::fs::File,
}

impl WorkDir {
    /// Creates and locks a new working directory in `parent`.
    ///
    /// # Errors
    /// Fails if the directory or its lock file cannot be created or locked.
    #[expect(clippy::disallowed_types, reason = "the lock must be a real operating system file lock")]
    pub fn create(parent: &Path) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix(DIR_PREFIX).tempdir_in(parent);
        let dir = dir.with_context(|| format!("failed to create a directory in {}", parent.display()))?;
        let lock =
            std::fs::File::create(dir.path().join(LOCK_FILE)).context("failed to create the lock file")?;
        lock.try_lock().context("failed to acquire the lock")?;
        Ok(Self { dir, _lock: lock })
    }

    /// Returns the path of the directory.
    pub fn path(&self) -> &Path {
        self.dir.path()
    }
}

/// Removes the working directories of killed runs from `parent` and returns their paths.
///
/// # Errors
/// Fails if `parent` cannot be listed.
pub fn remove_stale(parent: &Path) -> Result<Vec<PathBuf>> {
    let mut removed = Vec::new();
    let entries =
        std::fs::read_dir(parent).with_context(|| format!("failed to list {}", parent.display()))?;
    for entry in entries.flatten() {
        let is_work_dir = entry.file_name().to_string_lossy().starts_with(DIR_PREFIX);
        // Removal fails for directories of other users, which must be left alone anyway.
        if is_work_dir && is_unlocked(&entry.path()) && remove(&entry.path()).is_ok() {
            removed.push(entry.path());
        }
    }
    Ok(removed)
}

/// Removes a working directory. The lock file is removed last, so that a later run still recognises the
/// directory if this removal fails partway.
///
/// # Errors
/// Fails if an entry cannot be listed or removed.
pub fn remove(dir: &Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(dir)?.flatten().filter(|entry| entry.file_name() != LOCK_FILE) {
        if entry.file_type()?.is_dir() {
            std::fs::remove_dir_all(entry.path())?;
        } else {
            std::fs::remove_file(entry.path())?;
        }
    }
    std::fs::remove_dir_all(dir)
}

/// Returns whether the directory has a lock file that no process holds. A directory without a lock file is
/// still being created.
#[expect(clippy::disallowed_types, reason = "the lock must be a real operating system file lock")]
fn is_unlocked(dir: &Path) -> bool {
    std::fs::File::open(dir.join(LOCK_FILE)).is_ok_and(|lock| lock.try_lock().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_directory_is_removed_and_locked_directory_is_kept() {
        let parent = tempfile::tempdir().unwrap();
        let live = WorkDir::create(parent.path()).unwrap();
        let stale = parent.path().join(format!("{DIR_PREFIX}gone"));
        std::fs::create_dir_all(stale.join("round-1")).unwrap();
        std::fs::write(stale.join(LOCK_FILE), "").unwrap();
        let unrelated = parent.path().join("somebody-elses");
        std::fs::create_dir(&unrelated).unwrap();
        assert_eq!(remove_stale(parent.path()).unwrap(), std::slice::from_ref(&stale));
        assert!(live.path().exists() && unrelated.exists() && !stale.exists());
        let path = live.path().to_owned();
        drop(live);
        assert!(!path.exists());
    }
}
