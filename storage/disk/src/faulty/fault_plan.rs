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
    /// Punching a hole into a file.
    PunchHole,
}

impl OpKind {
    /// Returns true if the operation can change the state that a crash leaves behind.
    #[must_use]
    pub fn is_mutating(self) -> bool {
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
            Self::PunchHole => "punch a hole into",
        }
    }
}

/// A disk operation that is about to run, as passed to a hook.
#[derive(Debug, Clone, Copy)]
pub struct DiskOp<'a> {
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
pub enum FaultAction {
    /// The operation runs normally.
    Proceed,
    /// The operation fails with an I/O error and has no effect.
    Fail,
    /// The operation fails with ENOSPC and has no effect. For a sync this is equivalent to
    /// [`FaultAction::Fail`], because a failed sync never counts as resource exhaustion.
    Full,
    /// The operation fails with EMFILE and has no effect. Applies only to operations that open a file; all
    /// others proceed.
    TooManyOpenFiles,
    /// The power is cut: this operation and all later ones fail until a crash or a kill.
    PowerOff,
}

/// Operation counters of a simulated disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DiskStats {
    /// Number of mutating operations; see [`OpKind::is_mutating`].
    pub mutations: u64,
    /// Number of reads of data, file lengths or directory listings.
    pub reads: u64,
    /// Number of writes.
    pub writes: u64,
    /// Bytes written.
    pub bytes_written: u64,
    /// Bytes that were synced, or read by calls that may wait for the device.
    pub transferred_bytes: u64,
    /// The size into which the latest scheduled job had to split its transfers.
    pub max_request_bytes: u64,
    /// Number of file syncs.
    pub syncs: u64,
    /// Number of directory syncs.
    pub dir_syncs: u64,
}

type FaultInjectionHook = Arc<dyn Fn(&DiskOp<'_>) -> FaultAction + Send + Sync>;

pub(super) struct FaultPlan {
    pub(super) powered_off: bool,
    pub(super) power_off_in: Option<u64>,
    pub(super) sync_fails_in: Option<u64>,
    /// If set, only syncs of paths under this directory count towards `sync_fails_in`.
    pub(super) sync_fails_under: Option<PathBuf>,
    pub(super) write_fails_in: Option<u64>,
    pub(super) read_fails_in: Option<u64>,
    pub(super) capacity: u64,
    pub(super) atomic_write_bytes: usize,
    pub(super) direct_io_unsupported: bool,
    pub(super) cold_cache: bool,
    pub(super) sync_latency: Duration,
    pub(super) hook: Option<FaultInjectionHook>,
    pub(super) stats: DiskStats,
}

impl FaultPlan {
    pub(super) fn new(capacity: u64) -> Self {
        Self {
            powered_off: false,
            power_off_in: None,
            sync_fails_in: None,
            sync_fails_under: None,
            write_fails_in: None,
            read_fails_in: None,
            capacity,
            atomic_write_bytes: 1,
            direct_io_unsupported: false,
            cold_cache: false,
            sync_latency: Duration::ZERO,
            hook: None,
            stats: DiskStats::default(),
        }
    }

    /// Restores power and clears the scheduled faults, which do not outlive a process.
    pub(super) fn reset(&mut self) {
        self.powered_off = false;
        self.power_off_in = None;
        self.sync_fails_in = None;
        self.write_fails_in = None;
        self.read_fails_in = None;
    }

    /// Counts the operation and returns an error if a fault applies to it.
    pub(super) fn admit(&mut self, kind: OpKind, path: &Path) -> Result<()> {
        self.count(kind);
        if kind.is_mutating() && count_down(&mut self.power_off_in) {
            self.powered_off = true;
        }
        if self.powered_off {
            return Err(io_error(kind, path, "power is off"));
        }
        let Some(hook) = &self.hook else { return Ok(()) };
        match hook(&DiskOp { kind, path, number: self.stats.mutations }) {
            FaultAction::Proceed => Ok(()),
            FaultAction::Fail => Err(io_error(kind, path, "failure injected by hook")),
            FaultAction::Full if matches!(kind, OpKind::Sync | OpKind::SyncDir) => {
                Err(io_error(kind, path, "no space left on device"))
            }
            FaultAction::Full => Err(DiskError::Full { path: path.to_path_buf() }),
            FaultAction::TooManyOpenFiles if matches!(kind, OpKind::Open | OpKind::SyncDir) => {
                Err(DiskError::TooManyOpenFiles { path: path.to_path_buf(), limit: 0 })
            }
            FaultAction::TooManyOpenFiles => Ok(()),
            FaultAction::PowerOff => {
                self.powered_off = true;
                Err(io_error(kind, path, "power is off"))
            }
        }
    }

    pub(super) fn sync_fails(&mut self, path: &Path) -> bool {
        let in_scope = self.sync_fails_under.as_ref().is_none_or(|directory| path.starts_with(directory));
        in_scope && count_down(&mut self.sync_fails_in)
    }

    pub(super) fn write_fails(&mut self) -> bool {
        count_down(&mut self.write_fails_in)
    }

    pub(super) fn read_fails(&mut self) -> bool {
        count_down(&mut self.read_fails_in)
    }

    fn count(&mut self, kind: OpKind) {
        let stats = &mut self.stats;
        stats.mutations += u64::from(kind.is_mutating());
        match kind {
            OpKind::Read => stats.reads += 1,
            OpKind::Write => stats.writes += 1,
            OpKind::Sync => stats.syncs += 1,
            OpKind::SyncDir => stats.dir_syncs += 1,
            OpKind::Open
            | OpKind::Create
            | OpKind::Rename
            | OpKind::Remove
            | OpKind::SetLen
            | OpKind::PunchHole => {}
        }
    }
}

impl fmt::Debug for FaultPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FaultPlan")
            .field("powered_off", &self.powered_off)
            .field("stats", &self.stats)
            .finish_non_exhaustive()
    }
}

/// Decrements the counter. Returns true and clears the counter when it reaches zero.
fn count_down(counter: &mut Option<u64>) -> bool {
    let Some(remaining) = counter else { return false };
    *remaining = remaining.saturating_sub(1);
    let expired = *remaining == 0;
    if expired {
        *counter = None;
    }
    expired
}

/// Builds an I/O error like one that the operating system would return.
pub(super) fn io_error(kind: OpKind, path: &Path, reason: &'static str) -> DiskError {
    DiskError::Io { operation: kind.name(), path: path.to_path_buf(), source: io::Error::other(reason) }
}
