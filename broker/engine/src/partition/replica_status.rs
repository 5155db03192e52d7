//! State of one replica for `describe`, health and metrics.

use wire::ids::{BrokerId, LeaderEpoch, Offset, PartitionIndex, RaftGroupId, ReplicaId, TopicId};

use super::replica::Replica;
use crate::raft::{RaftGroupStatus, RaftRole};

/// State of one replica.
#[derive(Debug, Clone)]
pub struct ReplicaStatus {
    /// The topic.
    pub topic: TopicId,
    /// The topic's name.
    pub topic_name: String,
    /// The partition.
    pub partition: PartitionIndex,
    /// The partition's Raft group.
    pub group: RaftGroupId,
    /// This replica's id.
    pub replica: ReplicaId,
    /// This replica's Raft role; `None` if the group has stopped.
    pub role: Option<RaftRole>,
    /// The leader, if this replica knows it.
    pub leader: Option<(ReplicaId, BrokerId)>,
    /// The current leader epoch as known to this replica.
    pub leader_epoch: LeaderEpoch,
    /// First offset stored.
    pub log_start: Offset,
    /// First offset that is not readable.
    pub last_stable_offset: Offset,
    /// Size of the segments.
    pub size_bytes: u64,
    /// Number of segments.
    pub segments: usize,
    /// Number of in-sync replicas. Meaningful only on the leader.
    pub in_sync: usize,
    /// Raft index of the last applied entry.
    pub applied_index: u64,
    /// Raft index of the last entry of the log.
    pub last_index: u64,
    /// Raft's full state.
    pub raft: Option<RaftGroupStatus>,
    /// Why the group stopped, if it did.
    pub stopped: Option<String>,
}

impl Replica {
    /// Estimates the stored size of an offset range in bytes, from the segments that hold it.
    #[must_use]
    pub fn estimate_bytes(&self, offsets: std::ops::Range<Offset>) -> u64 {
        self.core().log.lock().log.bytes_between(offsets)
    }

    /// Returns the size of the segments. This is much cheaper than [`Self::status`].
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.core().log.lock().log.size_bytes()
    }

    /// Returns the current state of this replica.
    #[must_use]
    pub fn status(&self) -> ReplicaStatus {
        let core = self.core();
        let raft = core.groups.status(core.group_id());
        let (size_bytes, segments) = {
            let inner = core.log.lock();
            (inner.log.size_bytes(), inner.log.segment_count())
        };
        ReplicaStatus {
            topic: core.topic,
            topic_name: String::clone(&core.topic_name.load()),
            partition: core.partition,
            group: core.group_id(),
            replica: core.id,
            role: raft.as_ref().map(|raft| raft.role),
            leader: raft.as_ref().and_then(|raft| raft.leader),
            leader_epoch: core.epoch(),
            log_start: core.log.log_start(),
            last_stable_offset: core.log.last_stable_offset.get(),
            size_bytes,
            segments,
            in_sync: core.in_sync.load(std::sync::atomic::Ordering::Relaxed),
            applied_index: core.log.applied_index(),
            last_index: raft.as_ref().and_then(|raft| raft.last_index).unwrap_or(0),
            stopped: raft.as_ref().and_then(|raft| raft.running.clone().err()),
            raft,
        }
    }
}
