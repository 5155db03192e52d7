//! The simulated directory tree: the entries that are visible, and the entries that would survive a power
//! failure.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::rng::SplitMix64;

/// The target of a directory entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DirEntryTarget {
    Directory,
    /// A file, identified by its inode number.
    File(u64),
}

/// A namespace change that has not been made durable by a directory sync.
#[derive(Debug, Clone)]
enum UnsyncedDirChange {
    Link(PathBuf, DirEntryTarget),
    Unlink(PathBuf),
    Rename { from: PathBuf, to: PathBuf, node: DirEntryTarget },
}

impl UnsyncedDirChange {
    fn is_within(&self, directory: &Path) -> bool {
        let within = |path: &Path| path.parent() == Some(directory);
        match self {
            Self::Link(path, _) | Self::Unlink(path) => within(path),
            Self::Rename { from, to, .. } => within(from) || within(to),
        }
    }

    fn apply(&self, entries: &mut BTreeMap<PathBuf, DirEntryTarget>) {
        match self {
            Self::Link(path, node) => {
                entries.insert(path.clone(), *node);
            }
            Self::Unlink(path) => {
                entries.remove(path);
            }
            Self::Rename { from, to, node } => {
                entries.remove(from);
                entries.insert(to.clone(), *node);
            }
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct SimulatedDirTree {
    live: BTreeMap<PathBuf, DirEntryTarget>,
    durable: BTreeMap<PathBuf, DirEntryTarget>,
    /// Unsynced changes, oldest first.
    pending: Vec<UnsyncedDirChange>,
    /// False if crashes are not simulated, in which case unsynced changes are not tracked.
    track_unsynced: bool,
}

impl SimulatedDirTree {
    pub(super) fn new(track_unsynced: bool) -> Self {
        Self { track_unsynced, ..Self::default() }
    }

    pub(super) fn get(&self, path: &Path) -> Option<DirEntryTarget> {
        if is_root(path) {
            return Some(DirEntryTarget::Directory);
        }
        self.live.get(path).copied()
    }

    /// Returns the entry at `path` and all entries under it.
    pub(super) fn subtree(&self, path: &Path) -> Vec<(PathBuf, DirEntryTarget)> {
        self.live
            .range(path.to_path_buf()..)
            .take_while(|(name, _)| name.starts_with(path))
            .map(|(name, node)| (name.clone(), *node))
            .collect()
    }

    /// Returns the direct children of a directory.
    pub(super) fn children(&self, directory: &Path) -> Vec<(String, DirEntryTarget)> {
        self.subtree(directory)
            .into_iter()
            .filter(|(path, _)| path.parent() == Some(directory))
            .filter_map(|(path, node)| Some((path.file_name()?.to_string_lossy().into_owned(), node)))
            .collect()
    }

    /// Returns the inode numbers of all visible files.
    pub(super) fn live_files(&self) -> impl Iterator<Item = u64> {
        self.live.values().filter_map(|node| match node {
            DirEntryTarget::File(inode) => Some(*inode),
            DirEntryTarget::Directory => None,
        })
    }

    pub(super) fn link(&mut self, path: &Path, node: DirEntryTarget) {
        self.change(UnsyncedDirChange::Link(path.to_path_buf(), node));
    }

    pub(super) fn unlink(&mut self, path: &Path) {
        self.change(UnsyncedDirChange::Unlink(path.to_path_buf()));
    }

    pub(super) fn rename(&mut self, from: &Path, to: &Path, node: DirEntryTarget) {
        self.change(UnsyncedDirChange::Rename { from: from.to_path_buf(), to: to.to_path_buf(), node });
    }

    fn change(&mut self, change: UnsyncedDirChange) {
        change.apply(&mut self.live);
        if self.track_unsynced {
            self.pending.push(change);
        }
    }

    /// Makes the changes in a directory durable.
    pub(super) fn sync(&mut self, directory: &Path) {
        let (synced, rest) = std::mem::take(&mut self.pending)
            .into_iter()
            .partition(|change: &UnsyncedDirChange| change.is_within(directory));
        let synced: Vec<UnsyncedDirChange> = synced;
        for change in &synced {
            change.apply(&mut self.durable);
        }
        self.pending = rest;
        let removed = synced.iter().filter_map(|change| match change {
            UnsyncedDirChange::Unlink(path) if !self.live.contains_key(path) => Some(path.as_path()),
            _ => None,
        });
        let removed: BTreeSet<&Path> = removed.collect();
        if !removed.is_empty() {
            self.remove_subtrees(&removed);
        }
    }

    /// Drops the contents of directories whose removal is durable. No crash can restore them, and no sync of
    /// these directories will ever apply their pending changes.
    fn remove_subtrees(&mut self, removed: &BTreeSet<&Path>) {
        let is_under_removed = |path: &Path| path.ancestors().skip(1).any(|parent| removed.contains(parent));
        self.pending.retain(|change| match change {
            UnsyncedDirChange::Link(path, _) | UnsyncedDirChange::Unlink(path) => !is_under_removed(path),
            UnsyncedDirChange::Rename { from, to, .. } => !(is_under_removed(from) && is_under_removed(to)),
        });
        for directory in removed {
            let names = self.durable.range(directory.to_path_buf()..).map(|(name, _)| name);
            let descendants: Vec<PathBuf> =
                names.take_while(|name| name.starts_with(directory)).cloned().collect();
            for name in descendants {
                self.durable.remove(&name);
            }
        }
    }

    /// Returns the files that a visible entry references, or that one could reference again after a crash.
    pub(super) fn referenced_files(&self) -> impl Iterator<Item = u64> {
        let pending = self.pending.iter().filter_map(|change| match change {
            UnsyncedDirChange::Link(_, node) | UnsyncedDirChange::Rename { node, .. } => Some(node),
            UnsyncedDirChange::Unlink(_) => None,
        });
        self.durable.values().chain(pending).chain(self.live.values()).filter_map(|node| match node {
            DirEntryTarget::File(inode) => Some(*inode),
            DirEntryTarget::Directory => None,
        })
    }

    /// Simulates a power failure: each pending change is kept or lost. Half of the crashes keep a prefix of
    /// the changes, like a journaling filesystem. The other half keep an arbitrary subset, as POSIX allows.
    /// Entries whose parent directory is lost are lost too.
    pub(super) fn crash(&mut self, rng: &mut SplitMix64) {
        let pending = std::mem::take(&mut self.pending);
        let keep_prefix = rng.next_below(2) == 0;
        let kept = usize::try_from(rng.next_below(pending.len() as u64 + 1)).unwrap_or(0);
        for (index, change) in pending.iter().enumerate() {
            let survives = if keep_prefix { index < kept } else { rng.next_below(2) == 0 };
            if survives {
                change.apply(&mut self.durable);
            }
        }
        let all = std::mem::take(&mut self.durable);
        for (path, node) in &all {
            // Sorted by name: parents come before their children.
            let parent = path.parent().unwrap_or(Path::new(""));
            if is_root(parent) || self.durable.get(parent) == Some(&DirEntryTarget::Directory) {
                self.durable.insert(path.clone(), *node);
            }
        }
        assert!(self.pending.is_empty(), "no pending changes may remain after a crash");
        self.live = self.durable.clone();
    }
}

/// Returns true for the root and the working directory, which always exist.
pub(super) fn is_root(path: &Path) -> bool {
    path == Path::new("/") || path == Path::new("") || path == Path::new(".")
}
