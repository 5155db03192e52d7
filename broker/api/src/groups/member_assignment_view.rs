//! Builds the partition assignment that is sent to a group member.

use engine::config::GroupsConfig;
use engine::metadata::image::MetadataImage;
use mutant::Mutant;
use wire::ids::{LeaderEpoch, MemberEpoch, Offset, TopicId, TopicIdPartition, TopicPartition};

use crate::groups::BorrowedGroupMember;

/// A member's partition assignment as of its epoch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemberAssignment {
    /// The partitions that the member should consume.
    pub partitions: Vec<AssignedPartition>,
    /// The partitions that the member must stop consuming. They are reassigned once a heartbeat reports them
    /// as released.
    pub revoked: Vec<TopicPartition>,
    /// True if the group is paused: the member keeps its partitions but must not consume them.
    pub paused: bool,
}

/// A partition that a member owns, with the offset to start consuming from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AssignedPartition {
    /// The topic and partition.
    pub topic_partition: TopicPartition,
    /// The epoch at which the partition was assigned. If it changes, the member must restart from the
    /// committed offset.
    pub assigned_epoch: MemberEpoch,
    /// The committed offset (the next record to read), which no previous owner can change any more. `None` if
    /// nothing was committed.
    pub committed: Option<Offset>,
    /// The leader epoch of the last consumed record, if the commit included one.
    pub leader_epoch: Option<LeaderEpoch>,
    /// True if the partition was created after the group subscribed. Without a committed offset, such
    /// a partition is read from its first record, regardless of the offset reset policy.
    pub is_new_partition: bool,
}

/// The newest epoch that can be reported to a member that is at `known_epoch`.
///
/// An assignment carries the offsets to start from, so a newly assigned partition is withheld while an open transaction can still commit an
/// offset for it. The member stays at an earlier epoch meanwhile, which makes every broker send the assignment once the transaction ends.
pub(super) fn stable_epoch(
    image: &MetadataImage,
    member: &BorrowedGroupMember<'_>,
    known_epoch: MemberEpoch,
) -> MemberEpoch {
    if member.epoch() <= known_epoch {
        return member.epoch();
    }
    let pending = member.group.assignment.owned_by(member.id).filter(|(partition_id, owner)| {
        owner.assigned_epoch > known_epoch
            && owner.revoke_epoch.is_none()
            && image.transactions.blocks_new_owner(member.group_id, partition_id)
    });
    pending.map(|(_, owner)| MemberEpoch(owner.assigned_epoch.0 - 1)).min().unwrap_or(member.epoch())
}

/// Returns the member's assignment as of `epoch`, with the starting offsets. Both come from the same image,
/// so the offsets include every commit of a previous owner, and that owner cannot commit any more.
pub(super) fn member_assignment(
    image: &MetadataImage,
    member: &BorrowedGroupMember<'_>,
    epoch: MemberEpoch,
    config: &GroupsConfig,
) -> MemberAssignment {
    let mut assignment = MemberAssignment { paused: member.group.paused, ..Default::default() };
    for (partition_id, owner) in member.group.assignment.owned_by(member.id) {
        let Some(topic_partition) = to_topic_partition(image, partition_id) else { continue };
        if owner.revoke_epoch.is_some() {
            assignment.revoked.push(topic_partition);
            continue;
        }
        if epoch < member.epoch() && owner.assigned_epoch > epoch {
            continue;
        }
        let committed = member.entry.committed(partition_id);
        let mutant_skew = u64::from(mutant::is_active(Mutant::AssignedOneTooFar));
        assignment.partitions.push(AssignedPartition {
            topic_partition,
            assigned_epoch: owner.assigned_epoch,
            committed: committed.map(|committed| Offset(committed.offset.0 + mutant_skew)),
            leader_epoch: committed.and_then(|committed| committed.leader_epoch),
            is_new_partition: image.is_new_partition(member.group_id, partition_id, config),
        });
    }
    assignment
}

/// Returns the name of a topic, or `None` if the topic is deleted.
pub(super) fn topic_name(image: &MetadataImage, topic: TopicId) -> Option<String> {
    let topic = image.topic_by_id(topic).filter(|topic| topic.deleted_ms.is_none())?;
    Some(topic.name.clone())
}

/// Resolves a partition's topic id to the topic name. Returns `None` if the topic is deleted.
pub(super) fn to_topic_partition(
    image: &MetadataImage,
    partition_id: TopicIdPartition,
) -> Option<TopicPartition> {
    Some(TopicPartition { topic: topic_name(image, partition_id.topic)?, partition: partition_id.partition })
}
