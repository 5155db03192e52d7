//! Trigger points: the steps of a broker's work at which a targeted fault can be injected.

use engine::runtime::ProbeEvent;
use raft_store::WalEvent;

/// A step that a broker is performing or has just completed, at which a targeted fault can fire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Moment {
    /// The broker granted its vote to a candidate.
    Voted,
    /// The broker is persisting a vote.
    Voting,
    /// The broker was elected leader.
    Elected,
    /// An entry is durable in the broker's log, but not yet applied.
    Written,
    /// The broker learned that an entry is committed, but has not applied it yet.
    Committed,
    /// The broker applied an entry, but has not responded yet.
    Applied,
    /// The broker truncated entries of a deposed leader.
    Truncated,
    /// The first entry after a truncation became durable.
    Overwritten,
    /// Like [`TriggerPoint::Overwritten`], but the log is shorter than before the truncation.
    Shortened,
    /// The broker created a replica's log.
    Created,
    /// The broker wrote a checkpoint.
    Checkpointed,
    /// The broker purged its log.
    Purged,
    /// The broker started to replace a replica's files with a snapshot.
    Installing,
    /// The broker finished replacing a replica's files with a snapshot.
    Installed,
    /// The broker started a leadership transfer.
    HandingOver,
    /// The broker completed a leadership transfer.
    HandedOver,
}

impl Moment {
    /// Returns the trigger point that corresponds to an event, if any.
    pub(super) fn of(event: &ProbeEvent) -> Option<Self> {
        Some(match event {
            ProbeEvent::Voted { .. } => Self::Voted,
            ProbeEvent::Leads { .. } => Self::Elected,
            ProbeEvent::Applied { .. } => Self::Applied,
            ProbeEvent::Installing { .. } => Self::Installing,
            ProbeEvent::Installed { .. } => Self::Installed,
            ProbeEvent::TransferBegun { .. } => Self::HandingOver,
            ProbeEvent::TransferDone { .. } => Self::HandedOver,
            ProbeEvent::Wal(event) => match event {
                WalEvent::Vote { .. } => Self::Voting,
                WalEvent::EntryDurable { .. } => Self::Written,
                WalEvent::Committed { .. } => Self::Committed,
                WalEvent::Truncated { .. } => Self::Truncated,
                WalEvent::Created { .. } => Self::Created,
                WalEvent::Checkpoint { .. } => Self::Checkpointed,
                WalEvent::Purged { .. } => Self::Purged,
                _ => return None,
            },
            _ => return None,
        })
    }
}
