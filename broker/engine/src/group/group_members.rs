//! The members of a consumer group, with the indexes and totals that keep a change to one member from visiting
//! the others. Only the members are stored.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use wire::ids::{MemberEpoch, MemberId};

use super::member::{ClassicMembership, Member, Subscription};
use crate::chunked_map::{ChunkedMap, EntryChange};

/// A group's members by ID. Clones share the members that have not changed, and members with equal subscriptions share
/// one. It is stored as a map.
#[derive(Debug, Clone, Default)]
pub struct GroupMembers {
    by_id: ChunkedMap<MemberId, Arc<Member>>,
    /// The instance IDs of the static members.
    instances: ChunkedMap<(Arc<str>, MemberId), ()>,
    /// Each distinct subscription, with its number of members.
    subscriptions: ChunkedMap<Arc<Subscription>, usize>,
    classic_count: usize,
    bytes: usize,
}

impl GroupMembers {
    /// Returns the number of members.
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Returns true if there are no members.
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Looks up a member.
    pub fn get(&self, id: &MemberId) -> Option<&Member> {
        self.by_id.get(id).map(Arc::as_ref)
    }

    /// Returns true if a member has this ID.
    pub fn contains_key(&self, id: &MemberId) -> bool {
        self.by_id.contains_key(id)
    }

    /// Iterates over the members in the order of their IDs.
    pub fn iter(&self) -> impl Iterator<Item = (&MemberId, &Member)> + Clone {
        self.by_id.iter().map(|(id, member)| (id, &**member))
    }

    /// Iterates over the member IDs in order.
    pub fn keys(&self) -> impl Iterator<Item = &MemberId> {
        self.by_id.keys()
    }

    /// Like [`Self::iter`], without the IDs.
    pub fn values(&self) -> impl Iterator<Item = &Member> {
        self.by_id.values().map(Arc::as_ref)
    }

    /// Iterates over the distinct subscriptions.
    pub fn subscriptions(&self) -> impl Iterator<Item = &Subscription> {
        self.subscriptions.keys().map(Arc::as_ref)
    }

    /// Returns the members that were removed, added or changed since `before`, without visiting most others.
    pub(crate) fn changes_since<'a>(
        &'a self,
        before: &'a Self,
    ) -> impl Iterator<Item = EntryChange<'a, MemberId, Arc<Member>>> {
        self.by_id.changes_since(&before.by_id, PartialEq::eq)
    }

    /// Finds the static member with this instance ID.
    pub(super) fn with_instance(&self, instance: &str) -> Option<(MemberId, &Member)> {
        let first = (Arc::from(instance), MemberId(uuid::Uuid::nil()));
        let ((_, id), ()) = self.instances.iter_from(&first).next().filter(|(key, ())| key.0 == first.0)?;
        Some((*id, self.get(id)?))
    }

    /// Returns the number of members that use the classic protocol.
    pub(super) fn classic_count(&self) -> usize {
        self.classic_count
    }

    /// Returns the total size of the members in bytes, in which a shared subscription counts for each of them.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds or replaces a member.
    pub(super) fn insert(&mut self, id: MemberId, mut member: Member) {
        // The previous entry can be the last one that holds the shared subscription.
        let shared = self.subscriptions.iter_from(&member.subscription).next().map(|(shared, _)| shared);
        if let Some(shared) = shared.filter(|shared| **shared == member.subscription) {
            member.subscription = shared.clone();
        }
        self.remove(&id);
        *self.subscriptions.get_or_default(&member.subscription) += 1;
        if let Some(instance) = member.instance.as_deref() {
            self.instances.insert((instance.into(), id), ());
        }
        self.classic_count += usize::from(member.classic.is_some());
        self.bytes += member.bytes();
        self.by_id.insert(id, Arc::new(member));
    }

    /// Removes a member and returns it.
    pub(super) fn remove(&mut self, id: &MemberId) -> Option<Arc<Member>> {
        let member = self.by_id.remove(id)?;
        let count = self.subscriptions.get_or_default(&member.subscription);
        *count -= 1;
        if *count == 0 {
            self.subscriptions.remove(&member.subscription);
        }
        if let Some(instance) = member.instance.as_deref() {
            self.instances.remove(&(Arc::<str>::from(instance), *id));
        }
        self.classic_count -= usize::from(member.classic.is_some());
        self.bytes -= member.bytes();
        Some(member)
    }

    /// Sets a member's epoch. Like the other setters, it returns false if there is no such member.
    pub(super) fn set_epoch(&mut self, id: MemberId, epoch: MemberEpoch) -> bool {
        self.member_mut(id).map(|member| member.epoch = epoch).is_some()
    }

    pub(super) fn mark_away(&mut self, id: MemberId) -> bool {
        self.member_mut(id).map(|member| member.is_away = true).is_some()
    }

    pub(crate) fn mark_kafka_reader(&mut self, id: MemberId) -> bool {
        self.member_mut(id).map(|member| member.is_kafka_reader = true).is_some()
    }

    pub(crate) fn set_classic(&mut self, id: MemberId, classic: ClassicMembership) -> bool {
        let Some(member) = self.get(&id).cloned() else { return false };
        self.insert(id, Member { classic: Some(Arc::new(classic)), ..member });
        true
    }

    /// The caller must not change a field on which the indexes or totals depend.
    fn member_mut(&mut self, id: MemberId) -> Option<&mut Member> {
        self.by_id.get_mut(&id).map(Arc::make_mut)
    }
}

impl FromIterator<(MemberId, Member)> for GroupMembers {
    fn from_iter<I: IntoIterator<Item = (MemberId, Member)>>(entries: I) -> Self {
        let mut members = Self::default();
        entries.into_iter().for_each(|(id, member)| members.insert(id, member));
        members
    }
}

impl std::ops::Index<&MemberId> for GroupMembers {
    type Output = Member;

    fn index(&self, id: &MemberId) -> &Member {
        &self.by_id[id]
    }
}

impl PartialEq for GroupMembers {
    fn eq(&self, other: &Self) -> bool {
        let totals = |members: &Self| {
            (members.bytes, members.classic_count, members.instances.len(), members.subscriptions.len())
        };
        totals(self) == totals(other) && self.changes_since(other).next().is_none()
    }
}

impl Eq for GroupMembers {}

impl Serialize for GroupMembers {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(Vec::from_iter(self.iter()))
    }
}

impl<'de> Deserialize<'de> for GroupMembers {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(BTreeMap::<MemberId, Member>::deserialize(deserializer)?.into_iter().collect())
    }
}
