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

mod content;
mod file;
mod names;
mod plan;
mod seed;
mod world;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use content::PAGE;
use file::{FaultyFile, FaultyLock};
use names::{Names, Node, is_root};
pub use plan::{DiskStats, Op, OpKind, Verdict};
use plan::{Plan, failed};
use seed::Seed;
use world::{Shared, World};

use crate::{DirEntry, Disk, DiskError, DiskFile, DiskLock, OpenOptions, Result, Space, locked};

/// Default size of the simulated filesystem; see [`FaultyDisk::set_capacity`].
const CAPACITY: u64 = 1 << 40;

/// A simulated disk with fault injection. Clones share the same disk.
#[derive(Debug, Clone)]
pub struct FaultyDisk {
    shared: Arc<Shared>,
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
    pub fn quiet() -> Self {
        Self::build(0, false)
    }

    fn build(seed: u64, track: bool) -> Self {
        let world = World {
            seed: Seed::new(seed),
            names: Names::new(track),
            files: BTreeMap::new(),
            next_file: 1,
            locks: BTreeSet::new(),
            life: 1,
            plan: Plan::new(CAPACITY),
            pages_used: 0,
        };
        Self { shared: Arc::new(Shared { world: Mutex::new(world), track }) }
    }

    /// Simulates a power failure. Unsynced data may be lost or torn, open handles become invalid, scheduled
    /// faults are cleared and power is restored. The capacity and the hook are kept.
    pub fn crash(&self) {
        let mut world = self.shared.world();
        let mut seed = world.seed.clone();
        world.names.crash(&mut seed);
        for content in world.files.values() {
            locked(content).crash(&mut seed);
        }
        world.seed = seed;
        world.drop_unreachable();
        world.next_life();
    }

    /// Simulates a process kill without a power failure: handles and locks become invalid, but the page cache
    /// survives.
    pub fn kill(&self) {
        self.shared.world().next_life();
    }

    /// Makes every operation fail until the next [`FaultyDisk::crash`] or [`FaultyDisk::kill`].
    pub fn power_off(&self) {
        self.shared.world().plan.off = true;
    }

    /// Cuts the power just before the `nth` mutating operation from now (1 is the next). See
    /// [`OpKind::is_mutating`].
    pub fn power_off_at(&self, nth: u64) {
        self.shared.world().plan.off_in = Some(nth);
    }

    /// Makes the `nth` file or directory sync from now (1 is the next) fail with an I/O error.
    pub fn fail_sync(&self, nth: u64) {
        let mut world = self.shared.world();
        world.plan.sync_fails_in = Some(nth);
        world.plan.sync_fails_below = None;
    }

    /// Like [`FaultyDisk::fail_sync`], but counts only syncs of paths under `directory`.
    pub fn fail_sync_below(&self, directory: &Path, nth: u64) {
        let mut world = self.shared.world();
        world.plan.sync_fails_in = Some(nth);
        world.plan.sync_fails_below = Some(directory.to_path_buf());
    }

    /// Makes the `nth` write from now (1 is the next) fail with an I/O error after a partial write.
    pub fn fail_write(&self, nth: u64) {
        self.shared.world().plan.write_fails_in = Some(nth);
    }

    /// Makes the `nth` read from now (1 is the next) fail with an I/O error.
    pub fn fail_read(&self, nth: u64) {
        self.shared.world().plan.read_fails_in = Some(nth);
    }

    /// Sets the size of the filesystem; writes beyond it fail with [`DiskError::Full`].
    pub fn set_capacity(&self, bytes: u64) {
        self.shared.world().plan.capacity = bytes;
    }

    /// Makes the disk reject direct I/O, as tmpfs does.
    pub fn set_direct_refused(&self, refused: bool) {
        self.shared.world().plan.direct_refused = refused;
    }

    /// Simulates a cold page cache: [`DiskFile::read_nowait`] always misses.
    pub fn set_cold(&self, cold: bool) {
        self.shared.world().plan.cold = cold;
    }

    /// Sets the sync latency. This disk never sleeps; the simulator reads the value with
    /// [`FaultyDisk::sync_latency`].
    pub fn set_slow(&self, latency: Duration) {
        self.shared.world().plan.slow = latency;
    }

    /// Returns the latency set by [`FaultyDisk::set_sync_latency`].
    #[must_use]
    pub fn slow(&self) -> Duration {
        self.shared.world().plan.slow
    }

    /// Installs a hook that runs before each operation and can make it fail. The hook must not use this disk.
    pub fn set_hook(&self, hook: impl Fn(&Op<'_>) -> Verdict + Send + Sync + 'static) {
        self.shared.world().plan.hook = Some(Arc::new(hook));
    }

    /// Removes the hook.
    pub fn clear_hook(&self) {
        self.shared.world().plan.hook = None;
    }

    /// Flips bit `bit % 8` of the byte at `offset`, both in the page cache and on the device. Returns false
    /// if the byte does not exist.
    pub fn flip_bit(&self, path: &Path, offset: u64, bit: u8) -> bool {
        let world = self.shared.world();
        match world.names.get(path) {
            Some(Node::File(number)) => {
                world.files.get(&number).is_some_and(|content| locked(content).flip_bit(offset, bit))
            }
            _ => false,
        }
    }

    /// Returns the operation counters since the disk was created.
    #[must_use]
    pub fn stats(&self) -> DiskStats {
        self.shared.world().plan.stats
    }

    /// Returns the number of bytes of memory that hold file content.
    #[must_use]
    pub fn bytes_used(&self) -> u64 {
        self.shared.world().pages_used * PAGE as u64
    }
}

impl Disk for FaultyDisk {
    fn open(&self, path: &Path, options: OpenOptions) -> Result<Arc<dyn DiskFile>> {
        let mut world = self.shared.begin(OpKind::Open, path, None)?;
        if options.direct && world.plan.direct_refused {
            return Err(DiskError::DirectRefused { path: path.to_path_buf() });
        }
        let number = match world.names.get(path) {
            Some(Node::Directory) => return Err(failed(OpKind::Open, path, "is a directory")),
            Some(Node::File(_)) if options.create_new => {
                return Err(DiskError::AlreadyExists { path: path.to_path_buf() });
            }
            Some(Node::File(number)) => number,
            None if options.create || options.create_new => {
                world.plan.admit(OpKind::Create, path)?;
                world.create(path)?
            }
            None => return Err(DiskError::NotFound { path: path.to_path_buf() }),
        };
        let Some(content) = world.files.get(&number).cloned() else {
            return Err(DiskError::NotFound { path: path.to_path_buf() });
        };
        let writable = options.write || options.create || options.create_new;
        let life = world.life;
        drop(world);
        let path = path.to_path_buf();
        Ok(Arc::new(FaultyFile {
            shared: self.shared.clone(),
            content,
            path,
            life,
            writable,
            direct: options.direct,
        }))
    }

    fn create_dir_all(&self, path: &Path) -> Result<()> {
        let mut world = self.shared.begin(OpKind::Create, path, None)?;
        let mut missing: Vec<&Path> = Vec::new();
        for ancestor in path.ancestors().filter(|ancestor| !is_root(ancestor)) {
            match world.names.get(ancestor) {
                Some(Node::Directory) => break,
                Some(Node::File(_)) => {
                    return Err(failed(OpKind::Create, ancestor, "is not a directory"));
                }
                None => missing.push(ancestor),
            }
        }
        for directory in missing.into_iter().rev() {
            world.names.link(directory, Node::Directory);
        }
        Ok(())
    }

    fn sync_dir(&self, path: &Path) -> Result<()> {
        let mut world = self.shared.begin(OpKind::SyncDir, path, None)?;
        if world.names.get(path) != Some(Node::Directory) {
            return Err(DiskError::NotFound { path: path.to_path_buf() });
        }
        if world.plan.sync_fails(path) {
            return Err(failed(OpKind::SyncDir, path, "injected failure"));
        }
        world.names.sync(path);
        if self.shared.track {
            world.release_unnamed();
        }
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        let mut world = self.shared.begin(OpKind::Rename, from, None)?;
        world.parent_must_exist(to)?;
        let Some(node) = world.names.get(from) else {
            return Err(DiskError::NotFound { path: from.to_path_buf() });
        };
        let replaced = world.names.get(to);
        if replaced == Some(Node::Directory) {
            return Err(failed(OpKind::Rename, to, "is a directory"));
        }
        for (path, below) in world.names.files_below(from) {
            if let Ok(rest) = path.strip_prefix(from)
                && rest != Path::new("")
            {
                world.names.rename(&path, &to.join(rest), below);
            }
        }
        world.names.rename(from, to, node);
        if let Some(Node::File(number)) = replaced {
            world.release(number);
        }
        Ok(())
    }

    fn link(&self, from: &Path, to: &Path) -> Result<()> {
        let mut world = self.shared.begin(OpKind::Create, to, None)?;
        world.parent_must_exist(to)?;
        if world.names.get(to).is_some() {
            return Err(DiskError::AlreadyExists { path: to.to_path_buf() });
        }
        match world.names.get(from) {
            Some(node @ Node::File(_)) => world.names.link(to, node),
            Some(Node::Directory) => return Err(failed(OpKind::Create, from, "is a directory")),
            None => return Err(DiskError::NotFound { path: from.to_path_buf() }),
        }
        Ok(())
    }

    fn links(&self, path: &Path) -> Result<u64> {
        let world = self.shared.begin(OpKind::Read, path, None)?;
        match world.names.get(path) {
            Some(Node::File(number)) => {
                Ok(world.names.live_files().filter(|other| *other == number).count() as u64)
            }
            Some(Node::Directory) => Err(failed(OpKind::Read, path, "is a directory")),
            None => Err(DiskError::NotFound { path: path.to_path_buf() }),
        }
    }

    fn remove(&self, path: &Path) -> Result<()> {
        let mut world = self.shared.begin(OpKind::Remove, path, None)?;
        match world.names.get(path) {
            Some(Node::File(number)) => {
                world.names.unlink(path);
                world.release(number);
                Ok(())
            }
            Some(Node::Directory) => Err(failed(OpKind::Remove, path, "is a directory")),
            None => Err(DiskError::NotFound { path: path.to_path_buf() }),
        }
    }

    fn remove_dir_all(&self, path: &Path) -> Result<()> {
        let mut world = self.shared.begin(OpKind::Remove, path, None)?;
        // Remove children before their parent directory, as a real filesystem does.
        for (name, node) in world.names.files_below(path).into_iter().rev() {
            world.names.unlink(&name);
            if let Node::File(number) = node {
                world.release(number);
            }
        }
        Ok(())
    }

    fn list(&self, path: &Path) -> Result<Vec<DirEntry>> {
        let world = self.shared.begin(OpKind::Read, path, None)?;
        if world.names.get(path) != Some(Node::Directory) {
            return Err(DiskError::NotFound { path: path.to_path_buf() });
        }
        let mut entries: Vec<DirEntry> = world
            .names
            .children(path)
            .into_iter()
            .map(|(name, node)| match node {
                Node::Directory => DirEntry { name, is_dir: true, len: 0 },
                Node::File(number) => {
                    let len = world.files.get(&number).map_or(0, |content| locked(content).len());
                    DirEntry { name, is_dir: false, len }
                }
            })
            .collect();
        entries.sort();
        Ok(entries)
    }

    fn space(&self, path: &Path) -> Result<Space> {
        let world = self.shared.begin(OpKind::Read, path, None)?;
        let total = world.plan.capacity;
        Ok(Space { free: total.saturating_sub(world.pages_used * PAGE as u64), total })
    }

    fn lock(&self, path: &Path) -> Result<Box<dyn DiskLock>> {
        let mut world = self.shared.begin(OpKind::Open, path, None)?;
        if world.names.get(path).is_none() {
            world.create(path)?;
        }
        if !world.locks.insert(path.to_path_buf()) {
            return Err(DiskError::Locked { path: path.to_path_buf() });
        }
        let life = world.life;
        drop(world);
        Ok(Box::new(FaultyLock { shared: self.shared.clone(), path: path.to_path_buf(), life }))
    }

    fn exists(&self, path: &Path) -> bool {
        self.shared.world().names.get(path).is_some()
    }
}
