//! Classic-protocol support in the group registry: stores the state that the coordinator persists, and
//! restricts other commands while classic members are present.

use std::collections::BTreeSet;
use std::sync::Arc;

use wire::ids::{GroupId, MemberId, TopicId, TopicIdPartition};

use super::{ConsumerGroupRegistry, GroupWithOffsets};
use crate::group::classic::{ClassicGroup, member_topics};
use crate::group::command::{CommitterIdentity, GroupCommand, GroupReply};
use crate::group::consumer_group::{Group, limit_error};
use crate::group::error::GroupError;
use crate::group::{GROUP_BYTES_MAX, TopicCatalog};

impl GroupWithOffsets {
    /// Attaches classic-protocol state loaded from storage.
    #[must_use]
    pub fn with_classic(mut self, classic: Option<ClassicGroup>) -> Self {
        self.sizes.0 += classic.as_ref().map_or(0, ClassicGroup::bytes);
        self.classic = classic.map(Arc::new);
        self
    }

    /// Fails if the group has members.
    pub(super) fn check_empty(&self) -> Result<(), GroupError> {
        match self.member_count() {
            0 => Ok(()),
            members => Err(GroupError::NotEmpty { members: saturating_u32(members) }),
        }
    }

    /// Fails if a classic member subscribes to the topic of one of these partitions, or if the members'
    /// subscriptions cannot be decoded.
    pub(super) fn check_not_subscribed(
        &self,
        partitions: &[TopicIdPartition],
        catalog: &dyn TopicCatalog,
    ) -> Result<(), GroupError> {
        let Some(classic) = self.classic.as_ref().filter(|classic| !classic.members.is_empty()) else {
            return Ok(());
        };
        let mut subscribed: BTreeSet<TopicId> = BTreeSet::new();
        for member in classic.members.values() {
            let topics = member_topics(member.metadata(&classic.protocol));
            let Some(topics) = topics.filter(|_| classic.protocol_type == "consumer") else {
                return self.check_empty();
            };
            subscribed.extend(topics.iter().filter_map(|name| catalog.by_name(name)).map(|topic| topic.id));
        }
        match partitions.iter().find(|tp| subscribed.contains(&tp.topic)) {
            Some(tp) => Err(GroupError::PartitionInUse { topic_partition: *tp }),
            None => Ok(()),
        }
    }
}

impl ConsumerGroupRegistry {
    /// Fails if the group has classic members and the command applies only to groups with broker-side
    /// assignment.
    pub(super) fn check_no_classic_members(
        &self,
        id: &GroupId,
        command: &GroupCommand,
    ) -> Result<(), GroupError> {
        let classic = self.get(id).and_then(|entry| entry.classic.as_ref());
        let Some(classic) = classic.filter(|classic| !classic.members.is_empty()) else { return Ok(()) };
        match command {
            GroupCommand::Join(_) | GroupCommand::SetPaused { .. } => {
                Err(GroupError::InconsistentProtocol { protocol_type: classic.protocol_type.clone() })
            }
            _ => Ok(()),
        }
    }

    pub(super) fn check_committer(
        &self,
        id: &GroupId,
        committer: CommitterIdentity,
    ) -> Result<(), GroupError> {
        let entry = self.get(id);
        match committer {
            CommitterIdentity::NonMember => match entry.map_or(0, |entry| entry.member_count()) {
                0 => Ok(()),
                members => Err(GroupError::MembersOnly { members: saturating_u32(members) }),
            },
            CommitterIdentity::Member { member, epoch } => {
                let entry = entry.ok_or_else(|| GroupError::UnknownGroup { group: id.clone() })?;
                entry.group.validate_member(member, epoch).map(drop)
            }
            CommitterIdentity::Classic { member, generation: requested } => {
                let classic = entry.and_then(|entry| entry.classic.as_ref());
                let classic = classic.filter(|classic| classic.members.contains_key(&member));
                let current = classic.ok_or(GroupError::UnknownMember { member })?.generation;
                // A newer generation is accepted because the latest one may not be stored yet. The
                // coordinator checks that it is current.
                if requested >= current {
                    Ok(())
                } else {
                    Err(GroupError::IllegalGeneration { requested, current })
                }
            }
        }
    }

    /// Replaces the group's classic-protocol state.
    pub(super) fn store_classic(
        &mut self,
        id: &GroupId,
        new_state: &ClassicGroup,
        time_ms: i64,
    ) -> Result<GroupReply, GroupError> {
        let existing = self.get(id);
        if existing.is_some_and(|entry| !entry.group.members.is_empty()) {
            return Err(GroupError::InconsistentProtocol { protocol_type: String::new() });
        }
        let before = existing.and_then(|entry| entry.classic.as_ref()).map_or(0, |classic| classic.bytes());
        let after = new_state.bytes();
        if after > before && after > GROUP_BYTES_MAX {
            return Err(limit_error("bytes of members and assignment per group", GROUP_BYTES_MAX));
        }
        self.check_total_size(after.saturating_sub(before))?;
        let group = match existing {
            Some(entry) => Group::clone(&entry.group),
            None => self.try_new_group(time_ms)?,
        };
        self.set_classic(id, group, new_state.clone());
        Ok(GroupReply::Done)
    }

    /// Removes members from the group's classic-protocol state.
    pub(super) fn remove_classic(&mut self, id: &GroupId, members: &[MemberId], time_ms: i64) -> GroupReply {
        let existing = self
            .get(id)
            .and_then(|entry| Some((Group::clone(&entry.group), entry.classic.as_deref()?.clone())));
        if let Some((mut group, mut classic)) = existing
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
        self.update(id, |entry| entry.classic = Some(Arc::new(classic)));
        self.put(id, group);
    }
}

fn saturating_u32(members: usize) -> u32 {
    u32::try_from(members).unwrap_or(u32::MAX)
}
