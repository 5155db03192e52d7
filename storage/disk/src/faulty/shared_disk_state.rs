//! The state that all handles of a simulated disk share: directory tree, file contents, locks and scheduled
//! faults.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use super::dir_tree::{DirEntryTarget, SimulatedDirTree};
use super::fault_plan::{FaultPlan, OpKind, io_error};
use super::file_content::FileContent;
use super::rng::SplitMix64;
use crate::saturating_usize;
use crate::{DiskError, Result, locked};

#[derive(Debug)]
pub(super) struct SharedDisk {
    pub(super) state: Mutex<DiskState>,
    /// False for disks created with `without_crashes`, which keep no page pre-images and no unsynced
    /// directory changes.
    pub(super) track_unsynced: bool,
}

#[derive(Debug)]
pub(super) struct DiskState {
    pub(super) rng: SplitMix64,
    pub(super) namespace: SimulatedDirTree,
    pub(super) files: BTreeMap<u64, Arc<Mutex<FileContent>>>,
    pub(super) next_inode: u64,
    pub(super) locks: BTreeSet<PathBuf>,
    /// Generation of the current simulated process. Handles from earlier generations are invalid.
    pub(super) generation: u64,
    pub(super) plan: FaultPlan,
    pub(super) pages_used: u64,
}

impl SharedDisk {
    pub(super) fn state(&self) -> MutexGuard<'_, DiskState> {
        locked(&self.state)
    }

    /// Begins an operation: checks that the calling process is alive, counts the operation and applies the
    /// fault plan.
    pub(super) fn begin_op(
        &self,
        kind: OpKind,
        path: &Path,
        generation: Option<u64>,
    ) -> Result<MutexGuard<'_, DiskState>> {
        let mut state = self.state();
        if generation.is_some_and(|generation| generation != state.generation) {
            return Err(io_error(kind, path, "the process that opened the file is dead"));
        }
        state.plan.admit(kind, path)?;
        Ok(state)
    }
}

impl DiskState {
    pub(super) fn next_generation(&mut self) {
        self.generation += 1;
        self.locks.clear();
        self.plan.reset();
    }

    /// Removes files that have no directory entry. Called only after a crash, because until then an open
    /// handle may still use such a file.
    pub(super) fn drop_unreachable(&mut self) {
        let reachable: BTreeSet<u64> = self.namespace.live_files().collect();
        self.files.retain(|inode, _| reachable.contains(inode));
        self.pages_used = self.files.values().map(|content| locked(content).page_count()).sum();
    }

    /// Frees the content of an unlinked file, unless it has another link or a crash could restore one. Open
    /// handles keep their reference to the content.
    pub(super) fn release(&mut self, inode: u64) {
        if !self.namespace.referenced_files().any(|other_inode| other_inode == inode) {
            self.free(inode);
        }
    }

    fn free(&mut self, inode: u64) {
        if let Some(content) = self.files.remove(&inode) {
            self.pages_used = self.pages_used.saturating_sub(locked(&content).page_count());
        }
    }

    /// Frees unlinked files that a crash can no longer restore.
    pub(super) fn release_unlinked(&mut self) {
        let mut is_referenced = vec![false; saturating_usize(self.next_inode)];
        self.namespace.referenced_files().for_each(|inode| is_referenced[saturating_usize(inode)] = true);
        let unlinked: Vec<u64> =
            self.files.keys().copied().filter(|inode| !is_referenced[saturating_usize(*inode)]).collect();
        for inode in unlinked {
            self.free(inode);
        }
    }

    pub(super) fn check_parent_exists(&self, path: &Path) -> Result<()> {
        let parent = path.parent().unwrap_or(Path::new(""));
        match self.namespace.get(parent) {
            Some(DirEntryTarget::Directory) => Ok(()),
            _ => Err(DiskError::NotFound { path: parent.to_path_buf() }),
        }
    }

    pub(super) fn create(&mut self, path: &Path) -> Result<u64> {
        self.check_parent_exists(path)?;
        let inode = self.next_inode;
        self.next_inode += 1;
        self.files.insert(inode, Arc::default());
        self.namespace.link(path, DirEntryTarget::File(inode));
        Ok(inode)
    }
}
