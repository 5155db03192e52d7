//! What the metadata remembers of unclean recoveries.

use serde::{Deserialize, Serialize};
use wire::ids::{LeaderEpoch, Offset, RaftGroupId, ReplicaId};

use super::feature_level;
use super::image::{MetadataImage, Partition, Replica};

/// A recovery of the metadata group skips this many IDs of each type, because the lost brokers may have assigned some.
/// No cluster creates as many replicas, so a replica's ID also shows how many recoveries preceded it.
pub(crate) const SKIPPED_IDS: u64 = 1 << 32;

/// The decision to continue a partition from one replica. Field order is part of the storage format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoverPartition {
    /// The partition's Raft group.
    pub group: RaftGroupId,
    /// The replica to keep. If its disk has returned, it no longer counts as lost.
    pub survivor: ReplicaId,
    /// The replicas that the proposer saw. The command is rejected if they differ from the current ones.
    pub known: Vec<ReplicaId>,
    /// The survivor has at least the offsets below this one.
    pub end: Offset,
    /// The number of offsets that the survivor skips.
    pub gap: u64,
}

/// The latest unclean recovery of a partition. Field order is part of the storage format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionRecovery {
    /// The number of offsets that the survivor skips.
    pub gap: u64,
    /// The last reported epoch before the recovery. The survivor forces its membership in a later one.
    pub previous_epoch: LeaderEpoch,
}

impl MetadataImage {
    /// Returns true if the metadata group has been through an unclean recovery.
    pub fn is_recovered(&self) -> bool {
        self.predates_recovery(ReplicaId(0))
    }

    /// Returns true if the metadata group was recovered after the replica's creation. The image may then have missed
    /// that creation, or the replica's removal.
    pub fn predates_recovery(&self, replica: ReplicaId) -> bool {
        replica.0 / SKIPPED_IDS < self.next_replica.0 / SKIPPED_IDS
    }

    /// Returns true for a lost voter that cannot be rebuilt now. If its disk returns, a recovery can continue from it.
    pub fn can_reinstate(&self, partition: &Partition, replica: Replica) -> bool {
        self.feature_level >= feature_level::OFFSET_GAPS
            && partition.replicas.contains(&replica)
            && self.is_lost(replica)
            && lacks_majority(partition, |voter| {
                !self.is_lost(voter) && self.broker(voter.broker).is_some_and(|broker| !broker.fenced)
            })
    }

    /// Returns true if the voters that still have their disks are too few to elect a leader.
    pub fn has_lost_majority(&self, partition: &Partition) -> bool {
        lacks_majority(partition, |voter| !self.is_lost(voter))
    }
}

fn lacks_majority(partition: &Partition, can_vote: impl Fn(Replica) -> bool) -> bool {
    partition.replicas.iter().filter(|voter| can_vote(**voter)).count() <= partition.replicas.len() / 2
}
