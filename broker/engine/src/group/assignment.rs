//! Current owners and intended owners (targets) of partitions. They converge as owners release partitions.

use std::collections::{BTreeMap, BTreeSet};

use disk::mutant::{self, Mutant};
use serde::{Deserialize, Serialize};
use wire::ids::{MemberEpoch, MemberId, PartitionIndex, TopicId, TopicIdPartition};

/// The member that may read a partition. Field order is part of the stored format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    /// The member.
    pub member: MemberId,
    /// Epoch at which it got the partition. It may commit only after it was told this epoch or a later one.
    pub since: MemberEpoch,
    /// Epoch at which it was asked to release the partition; it remains the owner until it does.
    pub revoking: Option<MemberEpoch>,
}

/// One partition. Field order is part of the stored format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Slot {
    /// Current owner.
    pub owner: Option<Owner>,
    /// Intended owner; `None` if no member reads the partition.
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

    /// The owner of a partition.
    pub fn owner(&self, at: TopicIdPartition) -> Option<&Owner> {
        self.slots.get(&at)?.owner.as_ref()
    }

    /// True if a partition of the topic has an owner or a target.
    pub(super) fn has_topic(&self, topic: TopicId) -> bool {
        let at = |n| TopicIdPartition { topic, partition: PartitionIndex(n) };
        self.slots.range(at(0)..=at(u32::MAX)).next().is_some()
    }

    /// What a member owns, including partitions that it was asked to release.
    pub fn owned_by(&self, member: MemberId) -> impl Iterator<Item = (TopicIdPartition, &Owner)> {
        self.slots.iter().filter_map(move |(at, slot)| {
            Some((*at, slot.owner.as_ref().filter(|owner| owner.member == member)?))
        })
    }

    /// True if every partition belongs to its target.
    pub fn is_settled(&self) -> bool {
        self.slots.values().all(|slot| slot.owner.map(|owner| owner.member) == slot.target)
    }

    /// Input of a sticky assignment: who owns each partition, or was about to.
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

    /// A member released partitions that it was asked for at epoch `told` or before. Anything else is a late
    /// message about an earlier assignment and is ignored. Returns the members to notify.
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

    /// A member left: it loses all partitions and targets.
    pub(super) fn remove_member(&mut self, member: MemberId) {
        for slot in self.slots.values_mut() {
            slot.owner = slot.owner.filter(|owner| owner.member != member);
            slot.target = slot.target.filter(|target| *target != member);
        }
    }

    /// A static member returned with a new id: it inherits everything from the old id, whose commits are now
    /// stale.
    pub(super) fn hand_over(&mut self, old: MemberId, new: MemberId, epoch: MemberEpoch) {
        assert_ne!(old, new, "the old and new member IDs must differ");
        for slot in self.slots.values_mut() {
            if let Some(owner) = slot.owner.as_mut().filter(|owner| owner.member == old) {
                // The old id no longer reads, but the new one must confirm the release itself.
                *owner = Owner { member: new, since: epoch, revoking: owner.revoking.map(|_| epoch) };
            }
            if slot.target == Some(old) {
                slot.target = Some(new);
            }
        }
    }

    /// Restarts a partition with the same owner: commits sent before are stale. Returns the owner.
    pub(super) fn renew(&mut self, at: TopicIdPartition, epoch: MemberEpoch) -> Option<MemberId> {
        let owner = self.slots.get_mut(&at)?.owner.as_mut()?;
        assert!(owner.since <= epoch, "a partition's assignment epoch must not decrease");
        owner.since = epoch;
        Some(owner.member)
    }
}

impl Slot {
    /// Moves one partition a step towards its target. Returns the member to notify.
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
