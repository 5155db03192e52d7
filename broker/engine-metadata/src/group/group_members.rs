//! The members of a consumer group, with the indexes and totals that keep a change to one member from visiting
//! the others. Only the members and the matches of their regular expressions are stored.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use wire::ids::{MemberEpoch, MemberId, TopicId};

use super::member::{ClassicMembership, Member, Subscription, name_bytes};
use super::regex_subscription::{RegexMatchChange, RegexMatches, TopicRegex};
use super::topic_catalog::TopicCatalog;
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
    /// Each distinct regular expression. Snapshots store them in a separate section.
    regexes: ChunkedMap<Arc<TopicRegex>, RegexMatches>,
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

    /// Returns the names of the topics that match a regular expression, if a member has it.
    pub fn regex_matches(&self, regex: &TopicRegex) -> Option<&Arc<BTreeSet<String>>> {
        Some(&self.regexes.get(regex)?.topics)
    }

    /// Iterates over the distinct regular expressions, with the names of their matches.
    pub fn regexes(&self) -> impl Iterator<Item = (&TopicRegex, &BTreeSet<String>)> {
        self.regexes.iter().map(|(regex, matches)| (&**regex, &*matches.topics))
    }

    /// Iterates over the names of the topics that match a member's regular expression.
    pub fn matching_names<'a>(&'a self, member: &Member) -> impl Iterator<Item = &'a String> + use<'a> {
        let matches = member.regex.as_deref().and_then(|regex| self.regex_matches(regex));
        matches.into_iter().flat_map(|topics| topics.iter())
    }

    /// Returns the IDs of the existing topics that a member subscribes to.
    pub(super) fn resolve(&self, member: &Member, catalog: &dyn TopicCatalog) -> BTreeSet<TopicId> {
        let mut topics = member.subscription.resolve(catalog);
        topics.extend(self.matching_names(member).filter_map(|name| Some(catalog.by_name(name)?.id)));
        topics
    }

    /// Changes the matches of a regular expression that a member has. Returns the first name that was affected.
    pub(crate) fn change_matches<'a>(&mut self, change: &'a RegexMatchChange) -> Option<&'a String> {
        let (matches, mut first) = (self.regexes.get_mut(&change.regex)?, None);
        self.bytes -= matches.bytes;
        for name in &change.removed {
            if Arc::make_mut(&mut matches.topics).remove(name) {
                (matches.bytes, first) = (matches.bytes - name_bytes(name), first.or(Some(name)));
            }
        }
        for name in &change.added {
            if Arc::make_mut(&mut matches.topics).insert(name.clone()) {
                (matches.bytes, first) = (matches.bytes + name_bytes(name), first.or(Some(name)));
            }
        }
        self.bytes += matches.bytes;
        first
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
        if let Some(regex) = &member.regex {
            self.regexes.get_or_default(regex).member_count += 1;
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
        if let Some(regex) = &member.regex {
            let matches = self.regexes.get_or_default(regex);
            matches.member_count -= 1;
            if matches.member_count == 0 {
                self.bytes -= matches.bytes;
                self.regexes.remove(regex);
            }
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

    pub(crate) fn set_regex(&mut self, id: MemberId, regex: Arc<TopicRegex>) -> bool {
        let Some(member) = self.get(&id).cloned() else { return false };
        self.insert(id, Member { regex: Some(regex), ..member });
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
        totals(self) == totals(other)
            && self.regexes == other.regexes
            && self.changes_since(other).next().is_none()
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
