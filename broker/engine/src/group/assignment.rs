//! Current owners and intended owners (targets) of partitions. They converge as owners release partitions.

use std::collections::{BTreeMap, BTreeSet};

use disk::mutant::{self, Mutant};
use serde::{Deserialize, Serialize};
use wire::ids::{MemberEpoch, MemberId, PartitionIndex, TopicId, TopicIdPartition};

/// The member that currently owns a partition and may read it. Field order is part of the stored format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    /// The ID of the owning member.
    pub member: MemberId,
    /// The epoch at which the partition was assigned to the member. The member may commit only after it has
    /// received this epoch or a later one.
    pub since: MemberEpoch,
    /// The epoch at which the member was asked to release the partition. The member remains the owner until
    /// it does.
    pub revoking: Option<MemberEpoch>,
}

/// The assignment state of one partition. Field order is part of the stored format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Slot {
    /// Current owner.
    pub owner: Option<Owner>,
    /// Intended owner, or `None` if no member subscribes to the partition's topic.
    pub target: Option<MemberId>,
}

/// The assignment of a group's partitions.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Assignment {
    slots: BTreeMap<TopicIdPartition, Slot>,
}

impl Assignment {
    /// Every partition with an owner or a target.
    pub fn slots(&self) -> &BTreeMap<TopicIdPartition, Slot> {
        &self.slots
    }

    /// Returns the current owner of a partition.
    pub fn owner(&self, at: TopicIdPartition) -> Option<&Owner> {
        self.slots.get(&at)?.owner.as_ref()
    }

    /// True if a partition of the topic has an owner or a target.
    pub(super) fn has_topic(&self, topic: TopicId) -> bool {
        let at = |n| TopicIdPartition { topic, partition: PartitionIndex(n) };
        self.slots.range(at(0)..=at(u32::MAX)).next().is_some()
    }

    /// Returns the partitions that a member owns, including those that it has been asked to release.
    pub fn owned_by(&self, member: MemberId) -> impl Iterator<Item = (TopicIdPartition, &Owner)> {
        self.slots.iter().filter_map(move |(at, slot)| {
            Some((*at, slot.owner.as_ref().filter(|owner| owner.member == member)?))
        })
    }

    /// Returns true if every partition is owned by its target.
    pub fn is_settled(&self) -> bool {
        self.slots.values().all(|slot| slot.owner.map(|owner| owner.member) == slot.target)
    }

    /// Returns each partition's owner, or its target if it has no owner. This is the input for the sticky
    /// assignor.
    pub(super) fn holders(&self) -> BTreeMap<TopicIdPartition, MemberId> {
        let holder = |slot: &Slot| slot.owner.map(|owner| owner.member).or(slot.target);
        self.slots.iter().filter_map(|(at, slot)| Some((*at, holder(slot)?))).collect()
    }

    /// Applies new targets: assigns free partitions, asks owners to release the others, and drops partitions
    /// that `exists` rejects. Returns the members to notify.
    pub(super) fn retarget(
        &mut self,
        targets: &BTreeMap<TopicIdPartition, MemberId>,
        exists: impl Fn(TopicIdPartition) -> bool,
        epoch: MemberEpoch,
    ) -> BTreeSet<MemberId> {
        let mut concerned = BTreeSet::new();
        for at in targets.keys() {
            self.slots.entry(*at).or_default();
        }
        self.slots.retain(|at, slot| {
            if !exists(*at) {
                concerned.extend(slot.owner.map(|owner| owner.member));
                return false;
            }
            slot.target = targets.get(at).copied();
            concerned.extend(slot.move_on(epoch));
            slot.owner.is_some() || slot.target.is_some()
        });
        assert!(targets.len() <= self.slots.len(), "every target must refer to an existing partition");
        concerned
    }

    /// Releases the partitions that `member` was asked to release at or before `member_epoch`. Other
    /// partitions are ignored, because the request is then a delayed one that refers to an earlier
    /// assignment. Returns the members to notify.
    pub(super) fn release(
        &mut self,
        member: MemberId,
        told: MemberEpoch,
        partitions: &[TopicIdPartition],
        epoch: MemberEpoch,
    ) -> BTreeSet<MemberId> {
        assert!(told < epoch, "the member's epoch must precede the new epoch");
        let mut concerned = BTreeSet::new();
        for at in partitions {
            let Some(slot) = self.slots.get_mut(at) else { continue };
            let asked = slot.owner.filter(|owner| owner.member == member).and_then(|owner| owner.revoking);
            if asked.is_none_or(|asked| asked > told) {
                continue;
            }
            slot.owner = None;
            concerned.insert(member);
            concerned.extend(slot.move_on(epoch));
            if slot.target.is_none() {
                self.slots.remove(at);
            }
        }
        concerned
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
    pub(super) fn hand_over(&mut self, old: MemberId, new: MemberId, epoch: MemberEpoch) {
        assert_ne!(old, new, "the old and new member IDs must differ");
        for slot in self.slots.values_mut() {
            if let Some(owner) = slot.owner.as_mut().filter(|owner| owner.member == old) {
                // The old ID has stopped reading, but the new member must still confirm a pending release.
                *owner = Owner { member: new, since: epoch, revoking: owner.revoking.map(|_| epoch) };
            }
            if slot.target == Some(old) {
                slot.target = Some(new);
            }
        }
    }

    /// Reassigns a partition to its current owner at a new epoch, so that commits sent earlier become stale.
    /// Returns the owner.
    pub(super) fn renew(&mut self, at: TopicIdPartition, epoch: MemberEpoch) -> Option<MemberId> {
        let owner = self.slots.get_mut(&at)?.owner.as_mut()?;
        assert!(owner.since <= epoch, "a partition's assignment epoch must not decrease");
        owner.since = epoch;
        Some(owner.member)
    }
}

impl Slot {
    /// Moves the partition one step towards its target. Returns the member to notify.
    fn move_on(&mut self, epoch: MemberEpoch) -> Option<MemberId> {
        match (&mut self.owner, self.target) {
            (None, None) => None,
            (None, Some(target)) => {
                self.owner = Some(Owner { member: target, since: epoch, revoking: None });
                Some(target)
            }
            (Some(owner), target) if target == Some(owner.member) => {
                owner.revoking.take().map(|_| owner.member)
            }
            (Some(owner), Some(target)) if mutant::on(Mutant::GrantBeforeRelease) => {
                *owner = Owner { member: target, since: epoch, revoking: None };
                Some(target)
            }
            (Some(owner), _) if owner.revoking.is_none() => {
                owner.revoking = Some(epoch);
                Some(owner.member)
            }
            (Some(_), _) => None,
        }
    }
}
