//! The simulated directory tree: the entries that are visible, and the entries that would survive a power
//! failure.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::seed::Seed;

/// The target of a directory entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Node {
    Directory,
    /// A file, identified by its inode number.
    File(u64),
}

/// A namespace change that has not been made durable by a directory sync.
#[derive(Debug, Clone)]
enum Change {
    Link(PathBuf, Node),
    Unlink(PathBuf),
    Rename { from: PathBuf, to: PathBuf, node: Node },
}

impl Change {
    fn is_within(&self, directory: &Path) -> bool {
        let within = |path: &Path| path.parent() == Some(directory);
        match self {
            Self::Link(path, _) | Self::Unlink(path) => within(path),
            Self::Rename { from, to, .. } => within(from) || within(to),
        }
    }

    fn apply(&self, names: &mut BTreeMap<PathBuf, Node>) {
        match self {
            Self::Link(path, node) => {
                names.insert(path.clone(), *node);
            }
            Self::Unlink(path) => {
                names.remove(path);
            }
            Self::Rename { from, to, node } => {
                names.remove(from);
                names.insert(to.clone(), *node);
            }
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Names {
    live: BTreeMap<PathBuf, Node>,
    durable: BTreeMap<PathBuf, Node>,
    /// Unsynced changes, oldest first.
    pending: Vec<Change>,
    /// False if crashes are not simulated, in which case unsynced changes are not tracked.
    track: bool,
}

impl Names {
    pub(super) fn new(track: bool) -> Self {
        Self { track, ..Self::default() }
    }

    pub(super) fn get(&self, path: &Path) -> Option<Node> {
        if is_root(path) {
            return Some(Node::Directory);
        }
        self.live.get(path).copied()
    }

    /// Returns the entry at `path` and all entries under it.
    pub(super) fn files_below(&self, path: &Path) -> Vec<(PathBuf, Node)> {
        self.live
            .range(path.to_path_buf()..)
            .take_while(|(name, _)| name.starts_with(path))
            .map(|(name, node)| (name.clone(), *node))
            .collect()
    }

    /// Returns the direct children of a directory.
    pub(super) fn children(&self, directory: &Path) -> Vec<(String, Node)> {
        self.files_below(directory)
            .into_iter()
            .filter(|(path, _)| path.parent() == Some(directory))
            .filter_map(|(path, node)| Some((path.file_name()?.to_string_lossy().into_owned(), node)))
            .collect()
    }

    /// Returns the inode numbers of all visible files.
    pub(super) fn live_files(&self) -> impl Iterator<Item = u64> {
        self.live.values().filter_map(|node| match node {
            Node::File(number) => Some(*number),
            Node::Directory => None,
        })
    }

    pub(super) fn link(&mut self, path: &Path, node: Node) {
        self.change(Change::Link(path.to_path_buf(), node));
    }

    pub(super) fn unlink(&mut self, path: &Path) {
        self.change(Change::Unlink(path.to_path_buf()));
    }

    pub(super) fn rename(&mut self, from: &Path, to: &Path, node: Node) {
        self.change(Change::Rename { from: from.to_path_buf(), to: to.to_path_buf(), node });
    }

    fn change(&mut self, change: Change) {
        change.apply(&mut self.live);
        if self.track {
            self.pending.push(change);
        }
    }

    /// Makes the changes in a directory durable.
    pub(super) fn sync(&mut self, directory: &Path) {
        let (done, rest) = std::mem::take(&mut self.pending)
            .into_iter()
            .partition(|change: &Change| change.is_within(directory));
        let done: Vec<Change> = done;
        for change in &done {
            change.apply(&mut self.durable);
        }
        self.pending = rest;
        let removed = done.iter().filter_map(|change| match change {
            Change::Unlink(path) if !self.live.contains_key(path) => Some(path.as_path()),
            _ => None,
        });
        let removed: BTreeSet<&Path> = removed.collect();
        if !removed.is_empty() {
            self.forget_below(&removed);
        }
    }

    /// Drops the contents of directories whose removal is durable. No crash can restore them, and no sync of
    /// these directories will ever apply their pending changes.
    fn forget_below(&mut self, removed: &BTreeSet<&Path>) {
        let is_below = |path: &Path| path.ancestors().skip(1).any(|parent| removed.contains(parent));
        self.pending.retain(|change| match change {
            Change::Link(path, _) | Change::Unlink(path) => !is_below(path),
            Change::Rename { from, to, .. } => !(is_below(from) && is_below(to)),
        });
        for directory in removed {
            let names = self.durable.range(directory.to_path_buf()..).map(|(name, _)| name);
            let below: Vec<PathBuf> = names.take_while(|name| name.starts_with(directory)).cloned().collect();
            for name in below {
                self.durable.remove(&name);
            }
        }
    }

    /// Returns true if a durable or pending entry could still reference the file after a crash.
    pub(super) fn may_return(&self, number: u64) -> bool {
        let node = Node::File(number);
        self.durable.values().any(|&found| found == node)
            || self.pending.iter().any(|change| match change {
                Change::Link(_, found) | Change::Rename { node: found, .. } => *found == node,
                Change::Unlink(_) => false,
            })
    }

    /// Simulates a power failure: each pending change is kept or lost. Half of the crashes keep a prefix of
    /// the changes, like a journaling filesystem. The other half keep an arbitrary subset, as POSIX allows.
    /// Entries whose parent directory is lost are lost too.
    pub(super) fn crash(&mut self, seed: &mut Seed) {
        let pending = std::mem::take(&mut self.pending);
        let prefix = seed.below(2) == 0;
        let kept = usize::try_from(seed.below(pending.len() as u64 + 1)).unwrap_or(0);
        for (at, change) in pending.iter().enumerate() {
            let stays = if prefix { at < kept } else { seed.below(2) == 0 };
            if stays {
                change.apply(&mut self.durable);
            }
        }
        let all = std::mem::take(&mut self.durable);
        for (path, node) in &all {
            // Sorted by name: parents come before their children.
            let parent = path.parent().unwrap_or(Path::new(""));
            if is_root(parent) || self.durable.get(parent) == Some(&Node::Directory) {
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
