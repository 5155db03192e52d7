//! What the metadata image knows of unclean recoveries and their gaps.

use wire::ids::{Offset, ReplicaId, TopicIdPartition, TopicPartition};

use super::feature_level;
use super::image::{MetadataImage, Partition, Replica, Topic};
use super::mirror::TopicRole;
use crate::offset_gaps::{MAX_GAP, NO_GAPS, OffsetGaps};

/// A recovery of the metadata group skips this many IDs of each type, because the lost brokers may have assigned some.
/// No cluster creates as many replicas, so the ID of a replica or Raft group also shows how many recoveries preceded it.
pub(crate) const SKIPPED_IDS: u64 = 1 << 32;

impl MetadataImage {
    /// Returns the gaps that the replicas of a partition have reported.
    pub fn offset_gaps(&self, partition: TopicIdPartition) -> &OffsetGaps {
        self.offset_gaps.get(&partition).unwrap_or(&NO_GAPS)
    }

    /// Like [`MetadataImage::offset_gaps`], by topic name.
    pub fn offset_gaps_by_name(&self, tp: &TopicPartition) -> &OffsetGaps {
        let id =
            self.topic(&tp.topic).map(|topic| TopicIdPartition { topic: topic.id, partition: tp.partition });
        id.map_or(&NO_GAPS, |id| self.offset_gaps(id))
    }

    /// Returns false if a mirror, a failback or a restore can write the lost records again, or if older brokers
    /// could not apply an empty batch.
    pub fn allows_gaps(&self, topic: &Topic) -> bool {
        self.feature_level >= feature_level::COMPACTION
            && self.mirrors.role(topic.id) == TopicRole::Writable
            && !topic.is_restoring()
    }

    /// Returns how many offsets after `end` are known to have been used: by a group, by retention, by an earlier gap, or up to
    /// `remote_end` in remote storage. Clients can commit any number, so one that no gap could reach is ignored.
    pub fn used_offsets_after(&self, id: TopicIdPartition, end: Offset, remote_end: Option<Offset>) -> u64 {
        let groups = self.consumer_groups.with_offsets_in(id.topic);
        let committed = groups.filter_map(|(_, group)| Some(group.committed(id)?.offset));
        let log_start = self.reported_log_starts.get(&id).map(|report| report.log_start);
        let used = committed.chain(log_start).chain(self.offset_gaps(id).end()).chain(remote_end);
        let distances = used.map(|offset| offset.0.saturating_sub(end.0));
        distances.filter(|distance| *distance <= 2 * MAX_GAP).max().unwrap_or(0)
    }

    /// Returns true if the metadata group has been through an unclean recovery.
    pub fn is_recovered(&self) -> bool {
        self.predates_recovery(ReplicaId(0))
    }

    /// Returns true if the topic is deleted, and a recovery may have lost its undelete. Below level 16, the image shows
    /// only whether the topic's creation preceded the recovery.
    pub fn may_have_lost_undelete(&self, topic: &Topic) -> bool {
        if self.feature_level >= feature_level::OFFSET_GAPS {
            topic.attributes.may_have_lost_undelete
        } else {
            let recoveries = self.next_replica.0 / SKIPPED_IDS;
            topic.deleted_ms.is_some()
                && topic.partitions.iter().any(|partition| partition.group.0 / SKIPPED_IDS < recoveries)
        }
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
