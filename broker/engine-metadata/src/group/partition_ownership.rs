//! Current owners and intended owners (targets) of partitions. They converge as owners release partitions.

use std::collections::{BTreeMap, BTreeSet};

use mutant::Mutant;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use wire::ids::{MemberEpoch, MemberId, PartitionIndex, TopicId, TopicIdPartition};

use crate::chunked_map::ChunkedMap;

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

/// The assignment of a group's partitions. Clones share the partitions that have not changed. It is stored as the map
/// of its slots.
#[derive(Debug, Clone, Default)]
pub struct GroupAssignment {
    slots: ChunkedMap<TopicIdPartition, PartitionOwnership>,
    /// The partitions of which each member is the owner or the target.
    by_member: ChunkedMap<(MemberId, TopicIdPartition), ()>,
    /// Number of partitions that their target does not own.
    unstable_count: usize,
}

impl GroupAssignment {
    /// Every partition with an owner or a target.
    pub fn slots(&self) -> &ChunkedMap<TopicIdPartition, PartitionOwnership> {
        &self.slots
    }

    /// Returns the current owner of a partition.
    pub fn owner(&self, tp: TopicIdPartition) -> Option<&OwningGroupMember> {
        self.slots.get(&tp)?.owner.as_ref()
    }

    /// True if a partition of the topic has an owner or a target.
    pub(super) fn has_topic(&self, topic: TopicId) -> bool {
        let first = TopicIdPartition { topic, partition: PartitionIndex(0) };
        self.slots.iter_from(&first).next().is_some_and(|(tp, _)| tp.topic == topic)
    }

    /// Returns the partitions that a member owns, including those that it has been asked to release.
    pub fn owned_by(&self, member: MemberId) -> impl Iterator<Item = (TopicIdPartition, &OwningGroupMember)> {
        self.partitions_of(member)
            .filter_map(move |tp| Some((tp, self.owner(tp).filter(|owner| owner.member == member)?)))
    }

    /// Returns the partitions of which a member is the owner or the target, in order.
    fn partitions_of(&self, member: MemberId) -> impl Iterator<Item = TopicIdPartition> {
        let first = TopicIdPartition { topic: TopicId(uuid::Uuid::nil()), partition: PartitionIndex(0) };
        let entries = self.by_member.iter_from(&(member, first));
        entries.map_while(move |((other, tp), ())| (*other == member).then_some(*tp))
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
        self.unstable_count == 0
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
        let new = targets.keys().filter(|tp| !self.slots.contains_key(*tp)).map(|tp| (*tp, None));
        let mut changes = Vec::new();
        for (tp, before) in self.slots.iter().map(|(tp, slot)| (*tp, Some(*slot))).chain(new) {
            let mut slot = before.unwrap_or_default();
            let after = if exists(tp) {
                slot.target = targets.get(&tp).copied();
                to_notify.extend(slot.advance(epoch));
                Some(slot).filter(|slot| slot.owner.is_some() || slot.target.is_some())
            } else {
                to_notify.extend(slot.owner.map(|owner| owner.member));
                None
            };
            changes.extend((after != before).then_some((tp, after)));
        }
        changes.into_iter().for_each(|(tp, slot)| self.set_slot(tp, slot));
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
            let Some(mut slot) = self.slots.get(tp).copied() else { continue };
            let revoked_at =
                slot.owner.filter(|owner| owner.member == member).and_then(|owner| owner.revoke_epoch);
            if revoked_at.is_none_or(|revoked_at| revoked_at > member_epoch) {
                continue;
            }
            slot.owner = None;
            to_notify.insert(member);
            to_notify.extend(slot.advance(epoch));
            self.set_slot(*tp, slot.target.map(|_| slot));
        }
        to_notify
    }

    /// Removes a member as owner and as target of all partitions.
    pub(super) fn remove_member(&mut self, member: MemberId) {
        self.update_slots_of(member, |slot| {
            slot.owner = slot.owner.filter(|owner| owner.member != member);
            slot.target = slot.target.filter(|target| *target != member);
        });
    }

    /// Transfers all partitions and targets from a static member's old ID to the new ID that it rejoined
    /// with. Commits under the old ID become stale.
    pub(super) fn replace_member(&mut self, old: MemberId, new: MemberId, epoch: MemberEpoch) {
        assert_ne!(old, new, "the old and new member IDs must differ");
        self.update_slots_of(old, |slot| {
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
        });
    }

    /// Reassigns a partition to its current owner at a new epoch, so that commits sent earlier become stale.
    /// Returns the owner.
    pub(super) fn bump_epoch(&mut self, tp: TopicIdPartition, epoch: MemberEpoch) -> Option<MemberId> {
        let owner = self.slots.get_mut(&tp)?.owner.as_mut()?;
        assert!(owner.assigned_epoch <= epoch, "a partition's assignment epoch must not decrease");
        owner.assigned_epoch = epoch;
        Some(owner.member)
    }

    /// Changes the slots of which a member is the owner or the target.
    fn update_slots_of(&mut self, member: MemberId, update: impl Fn(&mut PartitionOwnership)) {
        for tp in self.partitions_of(member).collect::<Vec<_>>() {
            let mut slot = self.slots[&tp];
            update(&mut slot);
            self.set_slot(tp, Some(slot));
        }
    }

    /// Replaces or removes a slot. Every change of an owner or a target must use this method.
    fn set_slot(&mut self, tp: TopicIdPartition, slot: Option<PartitionOwnership>) {
        let previous = match slot {
            Some(slot) => self.slots.insert(tp, slot),
            None => self.slots.remove(&tp),
        };
        let [before, after] = [previous, slot].map(|slot| slot.unwrap_or_default().owner_and_target());
        for member in before.iter().filter(|member| !after.contains(member)).flatten() {
            self.by_member.remove(&(*member, tp));
        }
        for member in after.iter().filter(|member| !before.contains(member)).flatten() {
            self.by_member.insert((*member, tp), ());
        }
        self.unstable_count += usize::from(after[0] != after[1]);
        self.unstable_count -= usize::from(before[0] != before[1]);
    }
}

impl PartialEq for GroupAssignment {
    fn eq(&self, other: &Self) -> bool {
        (self.unstable_count, self.by_member.len()) == (other.unstable_count, other.by_member.len())
            && self.slots.changes_since(&other.slots, PartialEq::eq).next().is_none()
    }
}

impl Eq for GroupAssignment {}

impl Serialize for GroupAssignment {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(Vec::from_iter(&self.slots))
    }
}

impl<'de> Deserialize<'de> for GroupAssignment {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut assignment = Self::default();
        for (tp, slot) in BTreeMap::<TopicIdPartition, PartitionOwnership>::deserialize(deserializer)? {
            assignment.set_slot(tp, Some(slot));
        }
        Ok(assignment)
    }
}

impl PartitionOwnership {
    fn owner_and_target(self) -> [Option<MemberId>; 2] {
        [self.owner.map(|owner| owner.member), self.target]
    }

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
