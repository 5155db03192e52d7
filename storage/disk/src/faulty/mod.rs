//! `FaultyDisk`: an in-memory disk with seeded fault injection (lost, torn and failed writes).
//!
//! It replaces [`crate::OsDisk`] in tests and in the simulator. Without faults, it also backs
//! `storage.mode: memory`. The same seed and the same calls always produce the same bytes.
//!
//! - Written bytes are durable after [`DiskFile::sync_data`], and directory entries after [`Disk::sync_dir`].
//!   [`FaultyDisk::crash`] decides whether each unsynced 512-byte sector is kept, lost or torn, and whether
//!   each unsynced file length and directory entry is kept.
//! - As on Linux, a failed sync marks the dirty pages clean, and they are lost in the next crash. A caller
//!   that retries the sync and trusts the result loses data.
//! - Handles and locks opened before a crash or a [`FaultyDisk::kill`] are invalid afterwards, so a dead
//!   process cannot write after its successor has started.

mod dir_tree;
mod fault_plan;
mod file_content;
mod file_handle;
mod rng;
mod shared_disk_state;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dir_tree::{DirEntryTarget, SimulatedDirTree, is_root};
pub use fault_plan::{DiskOp, DiskStats, FaultAction, OpKind};
use fault_plan::{FaultPlan, io_error};
use file_content::{PAGE_SIZE, SECTOR_SIZE};
use file_handle::{FaultyFile, FaultyLock};
use rng::SplitMix64;
use shared_disk_state::{DiskState, SharedDisk};

use crate::{DirEntry, Disk, DiskError, DiskFile, DiskLock, FilesystemSpace, OpenOptions, Result, locked};

/// Default size of the simulated filesystem; see [`FaultyDisk::set_capacity`].
const DEFAULT_CAPACITY: u64 = 1 << 40;

/// A simulated disk with fault injection. Clones share the same disk.
#[derive(Debug, Clone)]
pub struct FaultyDisk {
    shared: Arc<SharedDisk>,
}

impl FaultyDisk {
    /// Creates a disk that can simulate crashes. Other faults occur only once they are scheduled.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self::build(seed, true)
    }

    /// Creates a disk that cannot simulate crashes and keeps only the current content, for
    /// `storage.mode: memory`.
    #[must_use]
    pub fn without_crashes() -> Self {
        Self::build(0, false)
    }

    fn build(seed: u64, track_unsynced: bool) -> Self {
        let state = DiskState {
            rng: SplitMix64::new(seed),
            namespace: SimulatedDirTree::new(track_unsynced),
            files: BTreeMap::new(),
            next_inode: 1,
            locks: BTreeSet::new(),
            generation: 1,
            plan: FaultPlan::new(DEFAULT_CAPACITY),
            pages_used: 0,
        };
        Self { shared: Arc::new(SharedDisk { state: Mutex::new(state), track_unsynced }) }
    }

    /// Simulates a power failure. Unsynced data may be lost or torn, open handles become invalid, scheduled
    /// faults are cleared and power is restored. The capacity and the hook are kept.
    pub fn crash(&self) {
        let mut state = self.shared.state();
        let mut rng = state.rng.clone();
        state.namespace.crash(&mut rng);
        for content in state.files.values() {
            locked(content).crash(&mut rng, state.plan.atomic_write_bytes);
        }
        state.rng = rng;
        state.drop_unreachable();
        state.next_generation();
    }

    /// Simulates a process kill without a power failure: handles and locks become invalid, but the page cache
    /// survives.
    pub fn kill(&self) {
        self.shared.state().next_generation();
    }

    /// Makes every operation fail until the next [`FaultyDisk::crash`] or [`FaultyDisk::kill`].
    pub fn power_off(&self) {
        self.shared.state().plan.powered_off = true;
    }

    /// Cuts the power just before the `nth` mutating operation from now (1 is the next). See
    /// [`OpKind::is_mutating`].
    pub fn power_off_at(&self, nth: u64) {
        self.shared.state().plan.power_off_in = Some(nth);
    }

    /// Makes the `nth` file or directory sync from now (1 is the next) fail with an I/O error.
    pub fn fail_sync(&self, nth: u64) {
        let mut state = self.shared.state();
        state.plan.sync_fails_in = Some(nth);
        state.plan.sync_fails_under = None;
    }

    /// Like [`FaultyDisk::fail_sync`], but counts only syncs of paths under `directory`.
    pub fn fail_sync_under(&self, directory: &Path, nth: u64) {
        let mut state = self.shared.state();
        state.plan.sync_fails_in = Some(nth);
        state.plan.sync_fails_under = Some(directory.to_path_buf());
    }

    /// Makes the `nth` write from now (1 is the next) fail with an I/O error after a partial write.
    pub fn fail_write(&self, nth: u64) {
        self.shared.state().plan.write_fails_in = Some(nth);
    }

    /// Makes the `nth` read from now (1 is the next) fail with an I/O error.
    pub fn fail_read(&self, nth: u64) {
        self.shared.state().plan.read_fails_in = Some(nth);
    }

    /// Sets the size of the filesystem; writes beyond it fail with [`DiskError::Full`].
    pub fn set_capacity(&self, bytes: u64) {
        self.shared.state().plan.capacity = bytes;
    }

    /// Makes torn and failed writes end only at multiples of `bytes`, a power of two up to 512. The default
    /// of 1 is stricter than any device. Encrypted files rely on atomic writes of one cipher block.
    pub fn set_atomic_write_bytes(&self, bytes: usize) {
        assert!(bytes.is_power_of_two() && bytes <= SECTOR_SIZE, "the unit must divide a sector");
        self.shared.state().plan.atomic_write_bytes = bytes;
    }

    /// Makes the disk reject direct I/O, as tmpfs does.
    pub fn set_direct_io_unsupported(&self, unsupported: bool) {
        self.shared.state().plan.direct_io_unsupported = unsupported;
    }

    /// Simulates a cold page cache: [`DiskFile::read_nowait`] always misses.
    pub fn set_cold_cache(&self, cold: bool) {
        self.shared.state().plan.cold_cache = cold;
    }

    /// Sets the sync latency. This disk never sleeps; the simulator reads the value with
    /// [`FaultyDisk::sync_latency`].
    pub fn set_sync_latency(&self, latency: Duration) {
        self.shared.state().plan.sync_latency = latency;
    }

    /// Returns the latency set by [`FaultyDisk::set_sync_latency`].
    #[must_use]
    pub fn sync_latency(&self) -> Duration {
        self.shared.state().plan.sync_latency
    }

    /// Installs a hook that runs before each operation and can make it fail. The hook must not use this disk.
    pub fn set_hook(&self, hook: impl Fn(&DiskOp<'_>) -> FaultAction + Send + Sync + 'static) {
        self.shared.state().plan.hook = Some(Arc::new(hook));
    }

    /// Removes the hook.
    pub fn clear_hook(&self) {
        self.shared.state().plan.hook = None;
    }

    /// Flips bit `bit % 8` of the byte at `offset`, both in the page cache and on the device. Returns false
    /// if the byte does not exist.
    pub fn flip_bit(&self, path: &Path, offset: u64, bit: u8) -> bool {
        let state = self.shared.state();
        match state.namespace.get(path) {
            Some(DirEntryTarget::File(inode)) => {
                state.files.get(&inode).is_some_and(|content| locked(content).flip_bit(offset, bit))
            }
            _ => false,
        }
    }

    /// Returns the operation counters since the disk was created.
    #[must_use]
    pub fn stats(&self) -> DiskStats {
        self.shared.state().plan.stats
    }

    /// Returns the number of bytes of memory that hold file content.
    #[must_use]
    pub fn bytes_used(&self) -> u64 {
        self.shared.state().pages_used * PAGE_SIZE as u64
    }
}

impl Disk for FaultyDisk {
    fn open(&self, path: &Path, options: OpenOptions) -> Result<Arc<dyn DiskFile>> {
        let mut state = self.shared.begin_op(OpKind::Open, path, None)?;
        if options.direct && state.plan.direct_io_unsupported {
            return Err(DiskError::DirectIoUnsupported { path: path.to_path_buf() });
        }
        let inode = match state.namespace.get(path) {
            Some(DirEntryTarget::Directory) => return Err(io_error(OpKind::Open, path, "is a directory")),
            Some(DirEntryTarget::File(_)) if options.create_new => {
                return Err(DiskError::AlreadyExists { path: path.to_path_buf() });
            }
            Some(DirEntryTarget::File(inode)) => inode,
            None if options.create || options.create_new => {
                state.plan.admit(OpKind::Create, path)?;
                state.create(path)?
            }
            None => return Err(DiskError::NotFound { path: path.to_path_buf() }),
        };
        let Some(content) = state.files.get(&inode).cloned() else {
            return Err(DiskError::NotFound { path: path.to_path_buf() });
        };
        let writable = options.write || options.create || options.create_new;
        let generation = state.generation;
        drop(state);
        let path = path.to_path_buf();
        Ok(Arc::new(FaultyFile {
            shared: self.shared.clone(),
            content,
            path,
            generation,
            writable,
            direct: options.direct,
            unsynced_bytes: 0.into(),
        }))
    }

    fn create_dir_all(&self, path: &Path) -> Result<()> {
        let mut state = self.shared.begin_op(OpKind::Create, path, None)?;
        let mut missing: Vec<&Path> = Vec::new();
        for ancestor in path.ancestors().filter(|ancestor| !is_root(ancestor)) {
            match state.namespace.get(ancestor) {
                Some(DirEntryTarget::Directory) => break,
                Some(DirEntryTarget::File(_)) => {
                    return Err(io_error(OpKind::Create, ancestor, "is not a directory"));
                }
                None => missing.push(ancestor),
            }
        }
        for directory in missing.into_iter().rev() {
            state.namespace.link(directory, DirEntryTarget::Directory);
        }
        Ok(())
    }

    fn sync_dir(&self, path: &Path) -> Result<()> {
        let mut state = self.shared.begin_op(OpKind::SyncDir, path, None)?;
        if state.namespace.get(path) != Some(DirEntryTarget::Directory) {
            return Err(DiskError::NotFound { path: path.to_path_buf() });
        }
        if state.plan.sync_fails(path) {
            return Err(io_error(OpKind::SyncDir, path, "injected failure"));
        }
        state.namespace.sync(path);
        if self.shared.track_unsynced {
            state.release_unlinked();
        }
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        let mut state = self.shared.begin_op(OpKind::Rename, from, None)?;
        state.check_parent_exists(to)?;
        let Some(node) = state.namespace.get(from) else {
            return Err(DiskError::NotFound { path: from.to_path_buf() });
        };
        let replaced = state.namespace.get(to);
        if replaced == Some(DirEntryTarget::Directory) {
            return Err(io_error(OpKind::Rename, to, "is a directory"));
        }
        for (path, child_node) in state.namespace.subtree(from) {
            if let Ok(rest) = path.strip_prefix(from)
                && rest != Path::new("")
            {
                state.namespace.rename(&path, &to.join(rest), child_node);
            }
        }
        state.namespace.rename(from, to, node);
        if let Some(DirEntryTarget::File(inode)) = replaced {
            state.release(inode);
        }
        Ok(())
    }

    fn hard_link(&self, from: &Path, to: &Path) -> Result<()> {
        let mut state = self.shared.begin_op(OpKind::Create, to, None)?;
        state.check_parent_exists(to)?;
        if state.namespace.get(to).is_some() {
            return Err(DiskError::AlreadyExists { path: to.to_path_buf() });
        }
        match state.namespace.get(from) {
            Some(node @ DirEntryTarget::File(_)) => state.namespace.link(to, node),
            Some(DirEntryTarget::Directory) => return Err(io_error(OpKind::Create, from, "is a directory")),
            None => return Err(DiskError::NotFound { path: from.to_path_buf() }),
        }
        Ok(())
    }

    fn link_count(&self, path: &Path) -> Result<u64> {
        let state = self.shared.begin_op(OpKind::Read, path, None)?;
        match state.namespace.get(path) {
            Some(DirEntryTarget::File(inode)) => {
                Ok(state.namespace.live_files().filter(|other_inode| *other_inode == inode).count() as u64)
            }
            Some(DirEntryTarget::Directory) => Err(io_error(OpKind::Read, path, "is a directory")),
            None => Err(DiskError::NotFound { path: path.to_path_buf() }),
        }
    }

    fn file_id(&self, path: &Path) -> Result<u128> {
        match self.shared.begin_op(OpKind::Read, path, None)?.namespace.get(path) {
            Some(DirEntryTarget::File(inode)) => Ok(inode.into()),
            Some(DirEntryTarget::Directory) => Err(io_error(OpKind::Read, path, "is a directory")),
            None => Err(DiskError::NotFound { path: path.to_path_buf() }),
        }
    }

    fn remove(&self, path: &Path) -> Result<()> {
        let mut state = self.shared.begin_op(OpKind::Remove, path, None)?;
        match state.namespace.get(path) {
            Some(DirEntryTarget::File(inode)) => {
                state.namespace.unlink(path);
                state.release(inode);
                Ok(())
            }
            Some(DirEntryTarget::Directory) => Err(io_error(OpKind::Remove, path, "is a directory")),
            None => Err(DiskError::NotFound { path: path.to_path_buf() }),
        }
    }

    fn remove_dir_all(&self, path: &Path) -> Result<()> {
        let mut state = self.shared.begin_op(OpKind::Remove, path, None)?;
        // Remove children before their parent directory, as a real filesystem does.
        for (name, node) in state.namespace.subtree(path).into_iter().rev() {
            state.namespace.unlink(&name);
            if let DirEntryTarget::File(inode) = node {
                state.release(inode);
            }
        }
        Ok(())
    }

    fn list(&self, path: &Path) -> Result<Vec<DirEntry>> {
        let state = self.shared.begin_op(OpKind::Read, path, None)?;
        if state.namespace.get(path) != Some(DirEntryTarget::Directory) {
            return Err(DiskError::NotFound { path: path.to_path_buf() });
        }
        let mut entries: Vec<DirEntry> = state
            .namespace
            .children(path)
            .into_iter()
            .map(|(name, node)| match node {
                DirEntryTarget::Directory => DirEntry { name, is_dir: true, len: 0 },
                DirEntryTarget::File(inode) => {
                    let len = state.files.get(&inode).map_or(0, |content| locked(content).len());
                    DirEntry { name, is_dir: false, len }
                }
            })
            .collect();
        entries.sort();
        Ok(entries)
    }

    fn space(&self, path: &Path) -> Result<FilesystemSpace> {
        let state = self.shared.begin_op(OpKind::Read, path, None)?;
        let total = state.plan.capacity;
        Ok(FilesystemSpace { free: total.saturating_sub(state.pages_used * PAGE_SIZE as u64), total })
    }

    fn lock(&self, path: &Path) -> Result<Box<dyn DiskLock>> {
        let mut state = self.shared.begin_op(OpKind::Open, path, None)?;
        if state.namespace.get(path).is_none() {
            state.create(path)?;
        }
        if !state.locks.insert(path.to_path_buf()) {
            return Err(DiskError::Locked { path: path.to_path_buf() });
        }
        let generation = state.generation;
        drop(state);
        Ok(Box::new(FaultyLock { shared: self.shared.clone(), path: path.to_path_buf(), generation }))
    }

    fn exists(&self, path: &Path) -> bool {
        self.shared.state().namespace.get(path).is_some()
    }
}
