//! The state that all handles of a simulated disk share: directory tree, file contents, locks and scheduled
//! faults.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use super::content::Content;
use super::names::{Names, Node};
use super::plan::{OpKind, Plan, failed};
use super::seed::Seed;
use crate::{DiskError, Result, locked};

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) world: Mutex<World>,
    /// False for disks created with `without_crashes`, which keep no page pre-images and no unsynced
    /// directory changes.
    pub(super) track: bool,
}

#[derive(Debug)]
pub(super) struct World {
    pub(super) seed: Seed,
    pub(super) names: Names,
    pub(super) files: BTreeMap<u64, Arc<Mutex<Content>>>,
    pub(super) next_file: u64,
    pub(super) locks: BTreeSet<PathBuf>,
    /// Generation of the current simulated process. Handles from earlier generations are invalid.
    pub(super) life: u64,
    pub(super) plan: Plan,
    pub(super) pages_used: u64,
}

impl Shared {
    pub(super) fn world(&self) -> MutexGuard<'_, World> {
        locked(&self.world)
    }

    /// Begins an operation: checks that the calling process is alive, counts the operation and applies the
    /// fault plan.
    pub(super) fn begin(
        &self,
        kind: OpKind,
        path: &Path,
        life: Option<u64>,
    ) -> Result<MutexGuard<'_, World>> {
        let mut world = self.world();
        if life.is_some_and(|life| life != world.life) {
            return Err(failed(kind, path, "the process that opened the file is dead"));
        }
        world.plan.admit(kind, path)?;
        Ok(world)
    }
}

impl World {
    pub(super) fn next_life(&mut self) {
        self.life += 1;
        self.locks.clear();
        self.plan.reset();
    }

    /// Removes files that have no directory entry. Called only after a crash, because until then an open
    /// handle may still use such a file.
    pub(super) fn drop_unreachable(&mut self) {
        let reachable: BTreeSet<u64> = self.names.live_files().collect();
        self.files.retain(|number, _| reachable.contains(number));
        self.pages_used = self.files.values().map(|content| locked(content).pages()).sum();
    }

    /// Frees the content of an unlinked file, unless it has another link or a crash could restore one. Open
    /// handles keep their reference to the content.
    pub(super) fn release(&mut self, number: u64) {
        if self.names.may_return(number) || self.names.live_files().any(|other| other == number) {
            return;
        }
        if let Some(content) = self.files.remove(&number) {
            self.pages_used = self.pages_used.saturating_sub(locked(&content).pages());
        }
    }

    /// Frees unlinked files that a crash can no longer restore.
    pub(super) fn release_unnamed(&mut self) {
        let live: BTreeSet<u64> = self.names.live_files().collect();
        let gone: Vec<u64> = self.files.keys().copied().filter(|number| !live.contains(number)).collect();
        for number in gone {
            self.release(number);
        }
    }

    pub(super) fn parent_must_exist(&self, path: &Path) -> Result<()> {
        let parent = path.parent().unwrap_or(Path::new(""));
        match self.names.get(parent) {
            Some(Node::Directory) => Ok(()),
            _ => Err(DiskError::NotFound { path: parent.to_path_buf() }),
        }
    }

    pub(super) fn create(&mut self, path: &Path) -> Result<u64> {
        self.parent_must_exist(path)?;
        let number = self.next_file;
        self.next_file += 1;
        self.files.insert(number, Arc::default());
        self.names.link(path, Node::File(number));
        Ok(number)
    }
}
