//! Trigger points: the steps of a broker's work at which a targeted fault can be injected.

use disk::faulty::{DiskOp, OpKind};
use engine::runtime::InternalBrokerEvent;
use raft_store::WalEvent;

/// A step that a broker is performing or has just completed, at which a targeted fault can fire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FaultTriggerPoint {
    /// The broker granted its vote to a candidate.
    Voted,
    /// The broker is persisting a vote.
    PersistingVote,
    /// The broker was elected leader.
    Elected,
    /// An entry is durable in the broker's log, but not yet applied.
    EntryDurable,
    /// The broker learned that an entry is committed, but has not applied it yet.
    Committed,
    /// The broker applied an entry, but has not responded yet.
    Applied,
    /// The broker truncated entries of a deposed leader.
    Truncated,
    /// The first entry after a truncation became durable.
    Overwritten,
    /// Like [`FaultTriggerPoint::Overwritten`], but the log is shorter than before the truncation.
    Shortened,
    /// The broker created a replica's log.
    ReplicaCreated,
    /// The broker wrote a checkpoint.
    Checkpointed,
    /// The broker purged its log.
    Purged,
    /// The broker wrote a range of a snapshot's segment.
    RangeDownloaded,
    /// The broker made a snapshot's segment durable.
    SegmentDownloaded,
    /// The broker started to replace a replica's files with a snapshot.
    InstallingSnapshot,
    /// The broker finished replacing a replica's files with a snapshot.
    SnapshotInstalled,
    /// The broker started a leadership transfer.
    TransferStarted,
    /// The broker completed a leadership transfer.
    TransferCompleted,
    /// The broker is sending a chunk to remote storage.
    UploadingChunk,
    /// Remote storage confirmed a chunk.
    ChunkUploaded,
    /// The broker is sending the index of a remote segment.
    UploadingIndex,
    /// Remote storage confirmed an index, and the broker is about to propose the segment.
    IndexUploaded,
    /// The broker is the first to add a remote segment to its list.
    RemoteSegmentAdded,
    /// The broker is the first to advance a start offset of a tiered partition.
    StartOffsetMoved,
    /// The broker received the listing for a cleanup.
    ObjectsListed,
    /// The broker is sending the removal of an object.
    RemovingObject,
    /// The broker is punching a hole into a linked WAL file, or is syncing or stamping that file.
    PunchingHoles,
    /// The broker is removing a segment's link to a WAL file, or all of them.
    RemovingLink,
    /// The broker is writing or removing a segment that replaces another.
    RewritingSegment,
    /// The broker is removing a released or spare WAL file.
    RemovingWalFile,
}

impl FaultTriggerPoint {
    /// The trigger points of tiered storage.
    pub(super) const TIERED: [Self; 8] = [
        Self::UploadingChunk,
        Self::ChunkUploaded,
        Self::UploadingIndex,
        Self::IndexUploaded,
        Self::RemoteSegmentAdded,
        Self::StartOffsetMoved,
        Self::ObjectsListed,
        Self::RemovingObject,
    ];

    /// The trigger points that are disk operations of a cleanup.
    pub(super) const CLEANUP: [Self; 4] =
        [Self::PunchingHoles, Self::RemovingLink, Self::RewritingSegment, Self::RemovingWalFile];

    /// Returns the trigger point that corresponds to a disk operation, if any.
    pub(super) fn from_disk_operation(operation: &DiskOp<'_>) -> Option<Self> {
        let path = operation.path.to_str().filter(|_| operation.kind.is_mutating())?;
        let is_link = path.contains(".extents/0");
        match operation.kind {
            OpKind::PunchHole | OpKind::Write | OpKind::Sync if is_link => Some(Self::PunchingHoles),
            OpKind::Remove if path.contains(".extents") => Some(Self::RemovingLink),
            OpKind::Remove if path.contains("/wal/") => Some(Self::RemovingWalFile),
            _ => path.contains("/compacted-").then_some(Self::RewritingSegment),
        }
    }

    /// Returns the trigger point that corresponds to an event, if any.
    pub(super) fn from_event(event: &InternalBrokerEvent) -> Option<Self> {
        Some(match event {
            InternalBrokerEvent::Voted { .. } => Self::Voted,
            InternalBrokerEvent::BecameLeader { .. } => Self::Elected,
            InternalBrokerEvent::Applied { .. } => Self::Applied,
            InternalBrokerEvent::RangeDownloaded { .. } => Self::RangeDownloaded,
            InternalBrokerEvent::SegmentDownloaded { .. } => Self::SegmentDownloaded,
            InternalBrokerEvent::Installing { .. } => Self::InstallingSnapshot,
            InternalBrokerEvent::Installed { .. } => Self::SnapshotInstalled,
            InternalBrokerEvent::TransferStarted { .. } => Self::TransferStarted,
            InternalBrokerEvent::TransferDone { .. } => Self::TransferCompleted,
            InternalBrokerEvent::Wal(event) => match event {
                WalEvent::Vote { .. } => Self::PersistingVote,
                WalEvent::EntryDurable { .. } => Self::EntryDurable,
                WalEvent::Committed { .. } => Self::Committed,
                WalEvent::Truncated { .. } => Self::Truncated,
                WalEvent::Created { .. } => Self::ReplicaCreated,
                WalEvent::Checkpoint { .. } => Self::Checkpointed,
                WalEvent::Purged { .. } => Self::Purged,
                _ => return None,
            },
            _ => return None,
        })
    }
}
