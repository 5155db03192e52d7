//! The fault plan of the simulated disk: decides which operations fail, and counts operations.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crate::{DiskError, Result};

/// Kind of a disk operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum OpKind {
    /// Opening a file or taking a lock.
    Open,
    /// Creating a file or directory.
    Create,
    /// Reading data, a file length or a directory listing.
    Read,
    /// Writing bytes or zeros.
    Write,
    /// Syncing a file.
    Sync,
    /// Syncing a directory.
    SyncDir,
    /// Renaming.
    Rename,
    /// Removing a file or tree.
    Remove,
    /// Changing a file's length.
    SetLen,
}

impl OpKind {
    /// Returns true if the operation can change the state that a crash leaves behind.
    #[must_use]
    pub fn changes(self) -> bool {
        !matches!(self, Self::Open | Self::Read)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Create => "create",
            Self::Read => "read",
            Self::Write => "write",
            Self::Sync => crate::SYNC_FILE,
            Self::SyncDir => crate::SYNC_DIRECTORY,
            Self::Rename => "rename",
            Self::Remove => "remove",
            Self::SetLen => "ftruncate",
        }
    }
}

/// A disk operation that is about to run, as passed to a hook.
#[derive(Debug, Clone, Copy)]
pub struct Op<'a> {
    /// The kind of operation.
    pub kind: OpKind,
    /// The file or directory.
    pub path: &'a Path,
    /// Sequence number of the mutating operation, starting at 1. Reads and opens carry the number of the last
    /// mutating operation before them.
    pub number: u64,
}

/// The action that a hook chooses for an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The operation runs normally.
    Proceed,
    /// The operation fails with an I/O error and has no effect.
    Fail,
    /// The operation fails with ENOSPC and has no effect. For a sync this is equivalent to
    /// [`FaultAction::Fail`], because a failed sync never counts as resource exhaustion.
    Full,
    /// The operation fails with EMFILE and has no effect. Applies only to operations that open a file; all
    /// others proceed.
    TooManyOpen,
    /// The power is cut: this operation and all later ones fail until a crash or a kill.
    PowerOff,
}

/// Operation counters of a simulated disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DiskStats {
    /// Number of mutating operations; see [`OpKind::is_mutating`].
    pub changes: u64,
    /// Number of reads of data, file lengths or directory listings.
    pub reads: u64,
    /// Number of writes.
    pub writes: u64,
    /// Bytes written.
    pub bytes_written: u64,
    /// Number of file syncs.
    pub syncs: u64,
    /// Number of directory syncs.
    pub dir_syncs: u64,
}

type Hook = Arc<dyn Fn(&Op<'_>) -> Verdict + Send + Sync>;

pub(super) struct Plan {
    pub(super) off: bool,
    pub(super) off_in: Option<u64>,
    pub(super) sync_fails_in: Option<u64>,
    /// If set, only syncs of paths under this directory count towards `sync_fails_in`.
    pub(super) sync_fails_below: Option<PathBuf>,
    pub(super) write_fails_in: Option<u64>,
    pub(super) read_fails_in: Option<u64>,
    pub(super) capacity: u64,
    pub(super) direct_refused: bool,
    pub(super) cold: bool,
    pub(super) slow: Duration,
    pub(super) hook: Option<Hook>,
    pub(super) stats: DiskStats,
}

impl Plan {
    pub(super) fn new(capacity: u64) -> Self {
        Self {
            off: false,
            off_in: None,
            sync_fails_in: None,
            sync_fails_below: None,
            write_fails_in: None,
            read_fails_in: None,
            capacity,
            direct_refused: false,
            cold: false,
            slow: Duration::ZERO,
            hook: None,
            stats: DiskStats::default(),
        }
    }

    /// Restores power and clears the scheduled faults, which do not outlive a process.
    pub(super) fn reset(&mut self) {
        self.off = false;
        self.off_in = None;
        self.sync_fails_in = None;
        self.write_fails_in = None;
        self.read_fails_in = None;
    }

    /// Counts the operation and returns an error if a fault applies to it.
    pub(super) fn admit(&mut self, kind: OpKind, path: &Path) -> Result<()> {
        self.count(kind);
        if kind.changes() && count_down(&mut self.off_in) {
            self.off = true;
        }
        if self.off {
            return Err(failed(kind, path, "power is off"));
        }
        let Some(hook) = &self.hook else { return Ok(()) };
        match hook(&Op { kind, path, number: self.stats.changes }) {
            Verdict::Proceed => Ok(()),
            Verdict::Fail => Err(failed(kind, path, "failure injected by hook")),
            Verdict::Full if matches!(kind, OpKind::Sync | OpKind::SyncDir) => {
                Err(failed(kind, path, "no space left on device"))
            }
            Verdict::Full => Err(DiskError::Full { path: path.to_path_buf() }),
            Verdict::TooManyOpen if matches!(kind, OpKind::Open | OpKind::SyncDir) => {
                Err(DiskError::TooManyOpen { path: path.to_path_buf(), limit: 0 })
            }
            Verdict::TooManyOpen => Ok(()),
            Verdict::PowerOff => {
                self.off = true;
                Err(failed(kind, path, "power is off"))
            }
        }
    }

    pub(super) fn sync_fails(&mut self, path: &Path) -> bool {
        let counts = self.sync_fails_below.as_ref().is_none_or(|directory| path.starts_with(directory));
        counts && count_down(&mut self.sync_fails_in)
    }

    pub(super) fn write_fails(&mut self) -> bool {
        count_down(&mut self.write_fails_in)
    }

    pub(super) fn read_fails(&mut self) -> bool {
        count_down(&mut self.read_fails_in)
    }

    fn count(&mut self, kind: OpKind) {
        let stats = &mut self.stats;
        stats.changes += u64::from(kind.changes());
        match kind {
            OpKind::Read => stats.reads += 1,
            OpKind::Write => stats.writes += 1,
            OpKind::Sync => stats.syncs += 1,
            OpKind::SyncDir => stats.dir_syncs += 1,
            OpKind::Open | OpKind::Create | OpKind::Rename | OpKind::Remove | OpKind::SetLen => {}
        }
    }
}

impl fmt::Debug for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FaultPlan")
            .field("powered_off", &self.off)
            .field("stats", &self.stats)
            .finish_non_exhaustive()
    }
}

/// Decrements the counter. Returns true and clears the counter when it reaches zero.
fn count_down(counter: &mut Option<u64>) -> bool {
    let Some(left) = counter else { return false };
    *left = left.saturating_sub(1);
    let over = *left == 0;
    if over {
        *counter = None;
    }
    over
}

/// Builds an I/O error like one that the operating system would return.
pub(super) fn failed(kind: OpKind, path: &Path, why: &'static str) -> DiskError {
    DiskError::Io { operation: kind.name(), path: path.to_path_buf(), source: io::Error::other(why) }
}
