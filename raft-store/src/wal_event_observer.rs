//! WAL events, and the observer that receives them. The simulator uses them to check invariants while it
//! runs.
//!
//! In production there is no observer, and no events are constructed.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use crate::types::{LogPosition, ReplicaId, Vote};

/// Identifies one replica of one Raft group. Replica IDs are never reused, so this permanently identifies a
/// log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupReplicaId {
    /// The Raft group ID.
    pub group: u64,
    /// The replica ID.
    pub replica: ReplicaId,
}

impl fmt::Display for GroupReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "group {} replica {}", self.group, self.replica)
    }
}

/// An entry that was found during WAL recovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecoveredEntry {
    /// The term and index of the entry.
    pub position: LogPosition,
    /// The entry's digest, as computed by `raft_type_codec::digest`.
    pub digest: u32,
    /// The sequence number of the WAL file that contains the entry.
    pub file: u64,
}

/// The state of one replica as recorded in a durable checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckpointedReplica {
    /// The replica that owns the log.
    pub owner: GroupReplicaId,
    /// The replica's latest vote.
    pub vote: Option<Vote>,
    /// The last purged entry.
    pub purged: Option<LogPosition>,
    /// The last entry that has been flushed to the replica's own files.
    pub applied: Option<LogPosition>,
}

/// An event in the WAL. The events of each replica are delivered in the order in which they occurred.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WalEvent {
    /// A replica's log was recovered while opening the WAL.
    Recovered {
        /// The replica that owns the log.
        owner: GroupReplicaId,
        /// The replica's latest vote.
        vote: Option<Vote>,
        /// The last purged entry.
        purged: Option<LogPosition>,
        /// The last entry known to be committed.
        committed: Option<LogPosition>,
        /// The last entry that has been flushed to the replica's own files.
        applied: Option<LogPosition>,
        /// Whether the log lost durable frames. If so, the replica must not rejoin its group.
        corrupt: bool,
        /// The recovered entries, in order and without gaps.
        entries: Vec<RecoveredEntry>,
    },
    /// The WAL is open, and a `Recovered` event has been sent for every log in it.
    Opened,
    /// The creation of a log is durable.
    Created {
        /// The replica that owns the log.
        owner: GroupReplicaId,
    },
    /// A log is about to be deleted. If the write fails, the log may or may not exist afterwards.
    Deleting {
        /// The replica that owns the log.
        owner: GroupReplicaId,
    },
    /// The deletion of a log is durable.
    Deleted {
        /// The replica that owned the log.
        owner: GroupReplicaId,
    },
    /// A vote is about to be persisted.
    Vote {
        /// The replica that owns the log.
        owner: GroupReplicaId,
        /// The vote being persisted.
        vote: Vote,
    },
    /// A vote is durable.
    VoteDurable {
        /// The replica that owns the log.
        owner: GroupReplicaId,
        /// The persisted vote.
        vote: Vote,
    },
    /// An entry was appended and is readable, but is not durable yet.
    Appended {
        /// The replica that owns the log.
        owner: GroupReplicaId,
        /// The term and index of the entry.
        position: LogPosition,
        /// The entry's digest, as computed by `raft_type_codec::digest`.
        digest: u32,
        /// The voters, if the entry is a membership change: one set, or two sets during joint consensus.
        voters: Option<Vec<BTreeSet<ReplicaId>>>,
    },
    /// An entry is durable.
    EntryDurable {
        /// The replica that owns the log.
        owner: GroupReplicaId,
        /// The term and index of the entry.
        position: LogPosition,
        /// The entry's digest, as computed by `raft_type_codec::digest`.
        digest: u32,
        /// The sequence number of the WAL file that contains the entry.
        file: u64,
        /// Whether the entry was already durable and has only been relocated to a newer file.
        relocated: bool,
    },
    /// The log was truncated: all entries at or after `from` were removed.
    Truncated {
        /// The replica that owns the log.
        owner: GroupReplicaId,
        /// The index of the first removed entry.
        from: u64,
    },
    /// A truncation is durable.
    TruncateDurable {
        /// The replica that owns the log.
        owner: GroupReplicaId,
        /// The index of the first removed entry.
        from: u64,
    },
    /// The entries up to and including `upto` were purged because they are no longer needed.
    Purged {
        /// The replica that owns the log.
        owner: GroupReplicaId,
        /// The last purged entry.
        upto: LogPosition,
    },
    /// Raft reported that the log is committed up to this entry.
    Committed {
        /// The replica that owns the log.
        owner: GroupReplicaId,
        /// The last committed entry.
        upto: LogPosition,
    },
    /// The recorded committed position is durable.
    CommittedDurable {
        /// The replica that owns the log.
        owner: GroupReplicaId,
        /// The last committed entry.
        upto: LogPosition,
    },
    /// A checkpoint is durable.
    Checkpoint {
        /// The checkpoint ID. The two newest checkpoints are kept.
        id: u64,
        /// The state that the checkpoint records for each replica.
        replicas: Vec<CheckpointedReplica>,
    },
    /// A WAL file was released, so its entries can no longer be read.
    FileReleased {
        /// The sequence number of the released file.
        file: u64,
    },
}

type WalEventCallback = dyn Fn(&WalEvent) + Send + Sync;

/// An optional listener for WAL events. The default has no listener. Cheap to clone.
///
/// The listener is called from the Raft group tasks and from the writer thread. It must not call back into
/// the WAL.
#[derive(Clone, Default)]
pub struct WalEventObserver(Option<Arc<WalEventCallback>>);

impl WalEventObserver {
    /// Creates an observer that passes every event to `listener`.
    pub fn new(listener: impl Fn(&WalEvent) + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(listener)))
    }

    /// Returns `true` if a listener is installed.
    #[must_use]
    pub fn has_listener(&self) -> bool {
        self.0.is_some()
    }

    /// Emits an event. The event is only constructed if a listener is installed.
    pub(crate) fn emit(&self, event: impl FnOnce() -> WalEvent) {
        if let Some(listener) = &self.0 {
            listener(&event());
        }
    }
}

impl fmt::Debug for WalEventObserver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.has_listener() { "Observer(listening)" } else { "Observer(none)" })
    }
}
