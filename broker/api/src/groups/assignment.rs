//! What a member is told to read.

use disk::mutant::{self, Mutant};
use engine::metadata::image::MetadataImage;
use wire::ids::{LeaderEpoch, MemberEpoch, Offset, TopicId, TopicIdPartition, TopicPartition};

use crate::groups::Found;

/// What a member shall read, as of its epoch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemberAssignment {
    /// Partitions to read.
    pub partitions: Vec<AssignedPartition>,
    /// Partitions to stop reading; they go to others once a heartbeat says that they are released.
    pub revoked: Vec<TopicPartition>,
    /// The group is paused: read nothing, keep everything.
    pub paused: bool,
}

/// A partition that a member owns, and where it begins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AssignedPartition {
    /// The partition.
    pub of: TopicPartition,
    /// Epoch at which it was assigned; another one than before means: begin again from the committed offset.
    pub since: MemberEpoch,
    /// The next record to read, which nobody else can change any more; `None` = nothing was committed.
    pub committed: Option<Offset>,
    /// Leader epoch of the last record that was read, if it was told.
    pub leader_epoch: Option<LeaderEpoch>,
    /// It came after the group began. Without a committed offset it is read from its first record, wherever the group wanted to
    /// begin.
    pub is_later: bool,
}

/// The newest epoch that can be reported to a member that knows the epoch `known`.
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

/// The assignment as of `epoch`, with the offsets where it begins. Both are of one image: whatever an earlier
/// owner committed is in it, and nothing more of it can come.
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

/// Name of a topic that is not deleted.
pub(super) fn topic_name(image: &MetadataImage, topic: TopicId) -> Option<String> {
    let topic = image.topic_by_id(topic).filter(|topic| topic.deleted_ms.is_none())?;
    Some(topic.name.clone())
}

/// A partition by name, if its topic is not deleted.
pub(super) fn name(image: &MetadataImage, at: TopicIdPartition) -> Option<TopicPartition> {
    Some(TopicPartition { topic: topic_name(image, at.topic)?, partition: at.partition })
}
