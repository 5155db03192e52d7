//! Builds the partition assignment that is sent to a group member.

use disk::mutant::{self, Mutant};
use engine::metadata::image::MetadataImage;
use wire::ids::{LeaderEpoch, MemberEpoch, Offset, TopicId, TopicIdPartition, TopicPartition};

use crate::groups::Found;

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
    pub of: TopicPartition,
    /// The epoch at which the partition was assigned. If it changes, the member must restart from the
    /// committed offset.
    pub since: MemberEpoch,
    /// The committed offset (the next record to read), which no previous owner can change any more. `None` if
    /// nothing was committed.
    pub committed: Option<Offset>,
    /// The leader epoch of the last consumed record, if the commit included one.
    pub leader_epoch: Option<LeaderEpoch>,
    /// True if the partition was created after the group started consuming. Without a committed offset, such
    /// a partition is read from its first record, regardless of the offset reset policy.
    pub is_later: bool,
}

/// The newest epoch that can be reported to a member that is at `known_epoch`.
///
/// An assignment carries the offsets to start from, so a newly assigned partition is withheld while an open transaction can still commit an
/// offset for it. The member stays at an earlier epoch meanwhile, which makes every broker send the assignment once the transaction ends.
pub(super) fn stable_epoch(image: &MetadataImage, found: &Found<'_>, known: MemberEpoch) -> MemberEpoch {
    if found.epoch() <= known {
        return found.epoch();
    }
    let pending = found.group.assignment.owned_by(found.id).filter(|(at, owner)| {
        owner.since > known && owner.revoking.is_none() && image.transactions.blocks_new_owner(found.name, at)
    });
    pending.map(|(_, owner)| MemberEpoch(owner.since.0 - 1)).min().unwrap_or(found.epoch())
}

/// Returns the member's assignment as of `epoch`, with the starting offsets. Both come from the same image,
/// so the offsets include every commit of a previous owner, and that owner cannot commit any more.
pub(super) fn of(image: &MetadataImage, found: &Found<'_>, epoch: MemberEpoch) -> MemberAssignment {
    let mut assignment = MemberAssignment { paused: found.group.paused, ..Default::default() };
    for (at, owner) in found.group.assignment.owned_by(found.id) {
        let Some(of) = name(image, at) else { continue };
        if owner.revoking.is_some() {
            assignment.revoked.push(of);
            continue;
        }
        if epoch < found.epoch() && owner.since > epoch {
            continue;
        }
        let committed = found.entry.committed(at);
        let too_far = u64::from(mutant::on(Mutant::AssignedOneTooFar));
        assignment.partitions.push(AssignedPartition {
            of,
            since: owner.since,
            committed: committed.map(|committed| Offset(committed.offset.0 + too_far)),
            leader_epoch: committed.and_then(|committed| committed.leader_epoch),
            is_later: image.is_later(found.name, at),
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
pub(super) fn name(image: &MetadataImage, at: TopicIdPartition) -> Option<TopicPartition> {
    Some(TopicPartition { topic: topic_name(image, at.topic)?, partition: at.partition })
}
