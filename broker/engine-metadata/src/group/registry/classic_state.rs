//! Classic-protocol support in the group registry: stores the state that the coordinator persists, converts
//! between classic and mixed groups, and restricts other commands while classic members are present.

use std::collections::BTreeSet;
use std::sync::Arc;

use wire::ids::{GroupId, MemberEpoch, MemberId, TopicId, TopicIdPartition};

use super::{ConsumerGroupRegistry, GroupWithOffsets};
use crate::group::classic::{CONSUMER_PROTOCOL_TYPE, ClassicGroup, member_topics};
use crate::group::command::{CommitterIdentity, GroupCommand, GroupReply, RebalanceStatus, RebalanceTiming};
use crate::group::consumer_group::{Group, limit_error};
use crate::group::error::GroupError;
use crate::group::{GROUP_BYTES_MAX, Member, RebalanceReason, TopicCatalog};

impl GroupWithOffsets {
    /// Attaches classic-protocol state loaded from storage.
    #[must_use]
    pub fn with_classic(mut self, classic: Option<ClassicGroup>) -> Self {
        self.sizes.0 += classic.as_ref().map_or(0, ClassicGroup::bytes);
        self.classic = classic.map(Arc::new);
        self
    }

    /// True if a member uses the classic protocol, in a classic or a mixed group.
    pub fn has_classic_members(&self) -> bool {
        self.classic_member_count() > 0 || self.group.classic_members().next().is_some()
    }

    /// True if the broker assigns the group's partitions, or did so for its last members.
    pub fn has_broker_assignment(&self) -> bool {
        !self.group.members.is_empty() || self.group.generation.0 > 0 && self.classic.is_none()
    }

    /// True if the broker has assigned the group's partitions since the group epoch was `epoch`. The epoch of a
    /// classic group does not change.
    pub(crate) fn is_converted_since(&self, epoch: MemberEpoch) -> bool {
        self.group.epoch > epoch || !self.group.members.is_empty()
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
            let Some(topics) = topics.filter(|_| classic.protocol_type == CONSUMER_PROTOCOL_TYPE) else {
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
    /// Like [`ConsumerGroupRegistry::apply`], except that a join converts a classic group.
    pub(crate) fn apply_with_upgrade(
        &mut self,
        id: &GroupId,
        command: &GroupCommand,
        catalog: &dyn TopicCatalog,
        timing: RebalanceTiming,
    ) -> Result<(GroupReply, RebalanceStatus), GroupError> {
        let entry = self.get(id).filter(|entry| entry.classic.is_some() && entry.group.members.is_empty());
        let (Some(fields), Some(entry)) = (command.as_join(), entry) else {
            return self.apply(id, command, catalog, timing);
        };
        let (join, mut group) = (fields.join, Group::clone(&entry.group));
        if let Some(classic) = entry.classic.as_deref().filter(|classic| !classic.members.is_empty()) {
            group.upgrade(classic, catalog, self.limits.members)?;
        }
        group.join(fields, self.limits.members)?;
        group.rebalance(
            catalog,
            RebalanceReason::Joined { client_id: join.client_id.clone() },
            Some(join.time_ms),
        );
        self.check_size_limits(id, &group)?;
        let reply = group.join_reply(join.member);
        self.set_classic(id, group, None);
        Ok((reply, RebalanceStatus::Completed))
    }

    /// Applies the join of a classic member to a group with broker-side assignment.
    pub(super) fn join_mixed(
        &mut self,
        id: &GroupId,
        join: impl FnOnce(&mut Group) -> Result<GroupReply, GroupError>,
    ) -> Result<GroupReply, GroupError> {
        // If the group was downgraded after the proposal, the member joins the classic group next.
        let entry = self.get(id).filter(|entry| !entry.group.members.is_empty());
        let mut group = Group::clone(&entry.ok_or(GroupError::Rebalancing)?.group);
        let reply = join(&mut group)?;
        self.check_size_limits(id, &group)?;
        let classic = group.downgrade();
        self.set_classic(id, group, classic);
        Ok(reply)
    }

    /// Fails if the group has classic members and the command applies only to groups with broker-side
    /// assignment.
    pub(super) fn check_no_classic_members(
        &self,
        id: &GroupId,
        command: &GroupCommand,
    ) -> Result<(), GroupError> {
        if matches!(command, GroupCommand::SetPaused { paused: true })
            && self.get(id).is_some_and(|entry| entry.group.classic_members().next().is_some())
        {
            return Err(GroupError::InconsistentProtocol {
                protocol_type: CONSUMER_PROTOCOL_TYPE.to_owned(),
            });
        }
        let classic = self.get(id).and_then(|entry| entry.classic.as_ref());
        let Some(classic) = classic.filter(|classic| !classic.members.is_empty()) else { return Ok(()) };
        if command.as_join().is_some() || matches!(command, GroupCommand::SetPaused { .. }) {
            return Err(GroupError::InconsistentProtocol { protocol_type: classic.protocol_type.clone() });
        }
        Ok(())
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
            CommitterIdentity::Member { member, epoch }
            | CommitterIdentity::KafkaMember { member, epoch } => {
                let entry = entry.ok_or_else(|| GroupError::UnknownGroup { group: id.clone() })?;
                entry.group.validate_member(member, epoch).map(drop)
            }
            CommitterIdentity::Classic { member, generation: requested } => {
                if let Some(mixed) = entry.filter(|entry| !entry.group.members.is_empty()) {
                    return mixed.group.validate_classic_member(member, None, requested).map(drop);
                }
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
        self.set_classic(id, group, Some(new_state.clone()));
        Ok(GroupReply::Done)
    }

    /// Removes members from the group's classic-protocol state.
    pub(super) fn remove_classic(
        &mut self,
        id: &GroupId,
        members: &[MemberId],
        time_ms: i64,
        catalog: &dyn TopicCatalog,
    ) -> GroupReply {
        // The group may have been converted after the coordinator removed the members.
        for member in members {
            if let Some((entry, Member { classic: Some(_), .. })) = self.member(id, *member) {
                let mut group = Group::clone(&entry.group);
                if let Some(reason) = group.leave(*member, false, time_ms) {
                    group.rebalance(catalog, reason, Some(time_ms));
                }
                self.put(id, group);
            }
        }
        let existing = self
            .get(id)
            .and_then(|entry| Some((Group::clone(&entry.group), entry.classic.as_deref()?.clone())));
        if let Some((mut group, mut classic)) = existing
            && classic.remove(members)
        {
            if classic.members.is_empty() {
                group.idle_since_ms = time_ms;
            }
            self.set_classic(id, group, Some(classic));
        }
        GroupReply::Done
    }

    pub(super) fn set_classic(&mut self, id: &GroupId, group: Group, classic: Option<ClassicGroup>) {
        self.update(id, |entry| entry.classic = classic.map(Arc::new));
        self.put(id, group);
    }
}

fn saturating_u32(members: usize) -> u32 {
    u32::try_from(members).unwrap_or(u32::MAX)
}
