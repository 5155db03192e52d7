//! Classic-protocol support in the group registry: stores the state that the coordinator persists, and
//! restricts other commands while classic members are present.

use std::collections::BTreeSet;
use std::sync::Arc;

use wire::ids::{GroupId, MemberId, TopicId, TopicIdPartition};

use super::{GroupEntry, Groups};
use crate::group::classic::{ClassicGroup, member_topics};
use crate::group::command::{Committer, GroupCommand, GroupReply};
use crate::group::error::GroupError;
use crate::group::one::{Group, limit};
use crate::group::{GROUP_BYTES_MAX, TopicCatalog};

impl GroupEntry {
    /// Attaches classic-protocol state loaded from storage.
    #[must_use]
    pub fn with_classic(mut self, classic: Option<ClassicGroup>) -> Self {
        self.weight.0 += classic.as_ref().map_or(0, ClassicGroup::bytes);
        self.classic = classic.map(Arc::new);
        self
    }

    /// Fails if the group has members.
    pub(super) fn check_empty(&self) -> Result<(), GroupError> {
        match self.members() {
            0 => Ok(()),
            members => Err(GroupError::NotEmpty { members: count(members) }),
        }
    }

    /// Fails if a classic member subscribes to the topic of one of these partitions, or if the members'
    /// subscriptions cannot be decoded.
    pub(super) fn check_unread(
        &self,
        partitions: &[TopicIdPartition],
        catalog: &dyn TopicCatalog,
    ) -> Result<(), GroupError> {
        let Some(classic) = self.classic.as_ref().filter(|classic| !classic.members.is_empty()) else {
            return Ok(());
        };
        let mut read: BTreeSet<TopicId> = BTreeSet::new();
        for member in classic.members.values() {
            let topics = member_topics(member.metadata(&classic.protocol));
            let Some(topics) = topics.filter(|_| classic.protocol_type == "consumer") else {
                return self.check_empty();
            };
            read.extend(topics.iter().filter_map(|name| catalog.by_name(name)).map(|topic| topic.id));
        }
        match partitions.iter().find(|at| read.contains(&at.topic)) {
            Some(at) => Err(GroupError::Owned { at: *at }),
            None => Ok(()),
        }
    }
}

impl Groups {
    /// Fails if the group has classic members and the command applies only to groups with broker-side
    /// assignment.
    pub(super) fn check_own_protocol(&self, id: &GroupId, command: &GroupCommand) -> Result<(), GroupError> {
        let classic = self.get(id).and_then(|entry| entry.classic.as_ref());
        let Some(classic) = classic.filter(|classic| !classic.members.is_empty()) else { return Ok(()) };
        match command {
            GroupCommand::Join(_) | GroupCommand::SetPaused { .. } => {
                Err(GroupError::OtherProtocol { spoken: classic.protocol_type.clone() })
            }
            _ => Ok(()),
        }
    }

    pub(super) fn check_committer(&self, id: &GroupId, by: Committer) -> Result<(), GroupError> {
        let entry = self.get(id);
        match by {
            Committer::Nobody => match entry.map_or(0, |entry| entry.members()) {
                0 => Ok(()),
                members => Err(GroupError::MembersOnly { members: count(members) }),
            },
            Committer::Member { member, epoch } => {
                let entry = entry.ok_or_else(|| GroupError::UnknownGroup { group: id.clone() })?;
                entry.group.fenced(member, epoch).map(drop)
            }
            Committer::Classic { member, generation: given } => {
                let classic = entry.and_then(|entry| entry.classic.as_ref());
                let classic = classic.filter(|classic| classic.members.contains_key(&member));
                let known = classic.ok_or(GroupError::UnknownMember { member })?.generation;
                // A newer generation is accepted because the latest one may not be stored yet. The
                // coordinator checks that it is current.
                if given >= known { Ok(()) } else { Err(GroupError::IllegalGeneration { given, known }) }
            }
        }
    }

    /// Replaces the group's classic-protocol state.
    pub(super) fn keep_classic(
        &mut self,
        id: &GroupId,
        kept: &ClassicGroup,
        time_ms: i64,
    ) -> Result<GroupReply, GroupError> {
        let known = self.get(id);
        if known.is_some_and(|entry| !entry.group.members.is_empty()) {
            return Err(GroupError::OtherProtocol { spoken: String::new() });
        }
        let before = known.and_then(|entry| entry.classic.as_ref()).map_or(0, |classic| classic.bytes());
        let after = kept.bytes();
        if after > before && after > GROUP_BYTES_MAX {
            return Err(limit("bytes of members and assignment per group", GROUP_BYTES_MAX));
        }
        self.check_total(after.saturating_sub(before))?;
        let group = match known {
            Some(entry) => Group::clone(&entry.group),
            None => self.room_for_one(time_ms)?,
        };
        self.set_classic(id, group, kept.clone());
        Ok(GroupReply::Done)
    }

    /// Removes members from the group's classic-protocol state.
    pub(super) fn remove_classic(&mut self, id: &GroupId, members: &[MemberId], time_ms: i64) -> GroupReply {
        let known = self
            .get(id)
            .and_then(|entry| Some((Group::clone(&entry.group), entry.classic.as_deref()?.clone())));
        if let Some((mut group, mut classic)) = known
            && classic.remove(members)
        {
            if classic.members.is_empty() {
                group.idle_since_ms = time_ms;
            }
            self.set_classic(id, group, classic);
        }
        GroupReply::Done
    }

    fn set_classic(&mut self, id: &GroupId, group: Group, classic: ClassicGroup) {
        self.change(id, |entry| entry.classic = Some(Arc::new(classic)));
        self.put(id, group);
    }
}

fn count(members: usize) -> u32 {
    u32::try_from(members).unwrap_or(u32::MAX)
}
