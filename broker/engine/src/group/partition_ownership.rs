//! Current owners and intended owners (targets) of partitions. They converge as owners release partitions.

use std::collections::{BTreeMap, BTreeSet};

use mutant::Mutant;
use serde::{Deserialize, Serialize};
use wire::ids::{MemberEpoch, MemberId, PartitionIndex, TopicId, TopicIdPartition};

/// The member that currently owns a partition and may read it. Field order is part of the stored format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwningGroupMember {
    /// The ID of the owning member.
    pub member: MemberId,
    /// The epoch at which the partition was assigned to the member. The member may commit only after it has
    /// received this epoch or a later one.
    pub assigned_epoch: MemberEpoch,
    /// The epoch at which the member was asked to release the partition. The member remains the owner until
    /// it does.
    pub revoke_epoch: Option<MemberEpoch>,
}

/// The assignment state of one partition. Field order is part of the stored format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PartitionOwnership {
    /// Current owner.
    pub owner: Option<OwningGroupMember>,
    /// Intended owner, or `None` if no member subscribes to the partition's topic.
    pub target: Option<MemberId>,
}

/// The assignment of a group's partitions.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct GroupAssignment {
    slots: BTreeMap<TopicIdPartition, PartitionOwnership>,
}

impl GroupAssignment {
    /// Every partition with an owner or a target.
    pub fn slots(&self) -> &BTreeMap<TopicIdPartition, PartitionOwnership> {
        &self.slots
    }

    /// Returns the current owner of a partition.
    pub fn owner(&self, tp: TopicIdPartition) -> Option<&OwningGroupMember> {
        self.slots.get(&tp)?.owner.as_ref()
    }

    /// True if a partition of the topic has an owner or a target.
    pub(super) fn has_topic(&self, topic: TopicId) -> bool {
        let partition_id = |n| TopicIdPartition { topic, partition: PartitionIndex(n) };
        self.slots.range(partition_id(0)..=partition_id(u32::MAX)).next().is_some()
    }

    /// Returns the partitions that a member owns, including those that it has been asked to release.
    pub fn owned_by(&self, member: MemberId) -> impl Iterator<Item = (TopicIdPartition, &OwningGroupMember)> {
        self.slots.iter().filter_map(move |(tp, slot)| {
            Some((*tp, slot.owner.as_ref().filter(|owner| owner.member == member)?))
        })
    }

    /// Returns the revoked partitions that a Kafka client at `known_epoch` is not reading: those missing from
    /// the `owned` partitions that it reports, and those that it never received. A client does not acknowledge
    /// the latter, because its assignment appears unchanged.
    pub fn releasable(
        &self,
        member: MemberId,
        known_epoch: MemberEpoch,
        owned: Option<&BTreeSet<TopicIdPartition>>,
    ) -> Vec<TopicIdPartition> {
        let unread = self.owned_by(member).filter(|(tp, owner)| {
            owner.revoke_epoch.is_some()
                && owned.map_or(owner.assigned_epoch > known_epoch, |owned| !owned.contains(tp))
        });
        unread.map(|(tp, _)| tp).collect()
    }

    /// Returns true if every partition is owned by its target.
    pub fn is_stable(&self) -> bool {
        self.slots.values().all(|slot| slot.owner.map(|owner| owner.member) == slot.target)
    }

    /// Returns each partition's owner, or its target if it has no owner. This is the input for the sticky
    /// assignor.
    pub(super) fn current_owners(&self) -> BTreeMap<TopicIdPartition, MemberId> {
        let owner_or_target =
            |slot: &PartitionOwnership| slot.owner.map(|owner| owner.member).or(slot.target);
        self.slots.iter().filter_map(|(tp, slot)| Some((*tp, owner_or_target(slot)?))).collect()
    }

    /// Applies new targets: assigns free partitions, asks owners to release the others, and drops partitions
    /// that `exists` rejects. Returns the members to notify.
    pub(super) fn retarget(
        &mut self,
        targets: &BTreeMap<TopicIdPartition, MemberId>,
        exists: impl Fn(TopicIdPartition) -> bool,
        epoch: MemberEpoch,
    ) -> BTreeSet<MemberId> {
        let mut to_notify = BTreeSet::new();
        for tp in targets.keys() {
            self.slots.entry(*tp).or_default();
        }
        self.slots.retain(|tp, slot| {
            if !exists(*tp) {
                to_notify.extend(slot.owner.map(|owner| owner.member));
                return false;
            }
            slot.target = targets.get(tp).copied();
            to_notify.extend(slot.advance(epoch));
            slot.owner.is_some() || slot.target.is_some()
        });
        assert!(targets.len() <= self.slots.len(), "every target must refer to an existing partition");
        to_notify
    }

    /// Releases the partitions that `member` was asked to release at or before `member_epoch`. Other
    /// partitions are ignored, because the request is then a delayed one that refers to an earlier
    /// assignment. Returns the members to notify.
    pub(super) fn release(
        &mut self,
        member: MemberId,
        member_epoch: MemberEpoch,
        partitions: &[TopicIdPartition],
        epoch: MemberEpoch,
    ) -> BTreeSet<MemberId> {
        assert!(member_epoch < epoch, "the member's epoch must precede the new epoch");
        let mut to_notify = BTreeSet::new();
        for tp in partitions {
            let Some(slot) = self.slots.get_mut(tp) else { continue };
            let revoked_at =
                slot.owner.filter(|owner| owner.member == member).and_then(|owner| owner.revoke_epoch);
            if revoked_at.is_none_or(|revoked_at| revoked_at > member_epoch) {
                continue;
            }
            slot.owner = None;
            to_notify.insert(member);
            to_notify.extend(slot.advance(epoch));
            if slot.target.is_none() {
                self.slots.remove(tp);
            }
        }
        to_notify
    }

    /// Removes a member as owner and as target of all partitions.
    pub(super) fn remove_member(&mut self, member: MemberId) {
        for slot in self.slots.values_mut() {
            slot.owner = slot.owner.filter(|owner| owner.member != member);
            slot.target = slot.target.filter(|target| *target != member);
        }
    }

    /// Transfers all partitions and targets from a static member's old ID to the new ID that it rejoined
    /// with. Commits under the old ID become stale.
    pub(super) fn replace_member(&mut self, old: MemberId, new: MemberId, epoch: MemberEpoch) {
        assert_ne!(old, new, "the old and new member IDs must differ");
        for slot in self.slots.values_mut() {
            if let Some(owner) = slot.owner.as_mut().filter(|owner| owner.member == old) {
                // The old ID has stopped reading, but the new member must still confirm a pending release.
                *owner = OwningGroupMember {
                    member: new,
                    assigned_epoch: epoch,
                    revoke_epoch: owner.revoke_epoch.map(|_| epoch),
                };
            }
            if slot.target == Some(old) {
                slot.target = Some(new);
            }
        }
    }

    /// Reassigns a partition to its current owner at a new epoch, so that commits sent earlier become stale.
    /// Returns the owner.
    pub(super) fn bump_epoch(&mut self, tp: TopicIdPartition, epoch: MemberEpoch) -> Option<MemberId> {
        let owner = self.slots.get_mut(&tp)?.owner.as_mut()?;
        assert!(owner.assigned_epoch <= epoch, "a partition's assignment epoch must not decrease");
        owner.assigned_epoch = epoch;
        Some(owner.member)
    }
}

impl PartitionOwnership {
    /// Moves the partition one step towards its target. Returns the member to notify.
    fn advance(&mut self, epoch: MemberEpoch) -> Option<MemberId> {
        match (&mut self.owner, self.target) {
            (None, None) => None,
            (None, Some(target)) => {
                self.owner =
                    Some(OwningGroupMember { member: target, assigned_epoch: epoch, revoke_epoch: None });
                Some(target)
            }
            (Some(owner), target) if target == Some(owner.member) => {
                owner.revoke_epoch.take().map(|_| owner.member)
            }
            (Some(owner), Some(target)) if mutant::is_active(Mutant::GrantBeforeRelease) => {
                *owner = OwningGroupMember { member: target, assigned_epoch: epoch, revoke_epoch: None };
                Some(target)
            }
            (Some(owner), _) if owner.revoke_epoch.is_none() => {
                owner.revoke_epoch = Some(epoch);
                Some(owner.member)
            }
            (Some(_), _) => None,
        }
    }
}
