//! The state of one consumer group: membership, rebalancing and epoch validation.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use mutant::Mutant;
use serde::{Deserialize, Serialize};
use wire::ids::{Generation, MemberEpoch, MemberId, TopicId, TopicIdPartition};

use super::assignor::{Assignor, AssignorInput};
use super::command::{GroupReply, JoinFields};
use super::error::GroupError;
use super::group_members::GroupMembers;
use super::member::Member;
use super::partition_ownership::{GroupAssignment, OwningGroupMember, PartitionOwnership};
use super::rebalance_reason::RebalanceReason;
use super::topic_catalog::TopicCatalog;
use super::{SUBSCRIPTION_BYTES_MAX, SUBSCRIPTIONS_MAX};

/// A summary of a group's last rebalance. Field order is part of the stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebalanceSummary {
    /// The event that triggered the rebalance.
    pub reason: RebalanceReason,
    /// The cluster time of the rebalance, as Unix time in milliseconds. `None` if it was triggered by a topic
    /// change without a timestamp.
    pub time_ms: Option<i64>,
    /// Number of partitions revoked from members that remain in the group.
    pub moved: u32,
}

/// The state of a consumer group, as reported to users.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GroupPhase {
    /// The group has no members.
    Empty,
    /// Some partitions are moving between members.
    Rebalancing,
    /// Every partition is owned by its target member.
    Stable,
}

impl GroupPhase {
    /// The state name that Kafka's tools expect.
    pub fn kafka_name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Rebalancing => "Reconciling",
            Self::Stable => "Stable",
        }
    }

    /// The name shown to users.
    pub fn name(self) -> &'static str {
        match self {
            Self::Empty => "empty",
            Self::Rebalancing => "rebalancing",
            Self::Stable => "stable",
        }
    }
}

/// A consumer group's members and assignment, without its offsets. A clone shares both. Field order is part of the stored format.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Group {
    /// Number of rebalances so far.
    pub generation: Generation,
    /// The group epoch, which increases with every assignment change.
    pub epoch: MemberEpoch,
    /// The group's members, by ID.
    pub members: GroupMembers,
    /// The current and target owner of each partition.
    pub assignment: GroupAssignment,
    /// The assignor of the last rebalance.
    pub assignor: Assignor,
    /// True if consumption is paused for all members.
    pub paused: bool,
    /// The last rebalance.
    pub last_rebalance: Option<RebalanceSummary>,
    /// When the last member left or, if none has, when the group was created, as Unix time in milliseconds.
    pub idle_since_ms: i64,
}

impl Group {
    /// Creates an empty group.
    pub(super) fn new(time_ms: i64) -> Self {
        Self { idle_since_ms: time_ms, ..Self::default() }
    }

    /// The group's state.
    pub fn phase(&self) -> GroupPhase {
        if self.members.is_empty() {
            GroupPhase::Empty
        } else if self.assignment.is_stable() {
            GroupPhase::Stable
        } else {
            GroupPhase::Rebalancing
        }
    }

    /// Returns the member after checking that `epoch` is within the range of epochs issued to it.
    ///
    /// # Errors
    /// [`GroupError::UnknownMember`], [`GroupError::FencedEpoch`].
    pub fn validate_member(&self, id: MemberId, epoch: MemberEpoch) -> Result<&Member, GroupError> {
        let member = self.members.get(&id).ok_or(GroupError::UnknownMember { member: id })?;
        if epoch < member.join_epoch || epoch > member.epoch {
            return Err(GroupError::FencedEpoch { requested: epoch, current: member.epoch });
        }
        Ok(member)
    }

    /// Returns the member after checking that it holds the instance ID, if the request has one.
    ///
    /// # Errors
    /// [`GroupError::UnknownMember`], [`GroupError::UnknownInstance`], [`GroupError::FencedInstance`].
    pub fn identify_member(&self, id: MemberId, instance: Option<&str>) -> Result<&Member, GroupError> {
        if let Some(instance) = instance {
            GroupError::check_instance_holder(
                instance,
                self.instance(instance).map(|(holder, _)| holder),
                id,
            )?;
        }
        self.members.get(&id).ok_or(GroupError::UnknownMember { member: id })
    }

    /// Finds the static member with the given instance ID.
    pub fn instance(&self, instance: &str) -> Option<(MemberId, &Member)> {
        self.members.with_instance(instance)
    }

    /// Adds a member or changes its subscription. Returns the reason for a rebalance if one is needed.
    pub(super) fn join(
        &mut self,
        JoinFields { join, is_kafka_reader, change }: JoinFields<'_>,
        max_members: usize,
    ) -> Result<Option<RebalanceReason>, GroupError> {
        if join.subscription.len() > SUBSCRIPTIONS_MAX {
            return Err(limit_error("topics and patterns per subscription", SUBSCRIPTIONS_MAX));
        }
        if join.subscription.bytes() > SUBSCRIPTION_BYTES_MAX {
            return Err(limit_error("bytes of topic names per subscription", SUBSCRIPTION_BYTES_MAX));
        }
        let holder = join.instance.as_deref().and_then(|instance| self.instance(instance));
        let holder = holder.map(|(id, member)| (id, member.clone())).filter(|(id, _)| *id != join.member);
        if let Some((_, old)) = &holder
            && !old.is_away
            // A static classic member stops without leaving the group.
            && old.classic.is_none()
            && !join.take_over
        {
            return Err(GroupError::InstanceInUse { instance: join.instance.clone().unwrap_or_default() });
        }
        let existing = self.members.get(&join.member).cloned();
        if existing.is_none() && holder.is_none() && self.members.len() >= max_members {
            return Err(limit_error("members per group", max_members));
        }
        let previous = existing.clone().or_else(|| holder.as_ref().map(|(_, old)| old.clone()));
        if existing.is_none() {
            self.epoch.0 += 1;
        }
        let (join_epoch, epoch) = existing
            .as_ref()
            .map_or((self.epoch, self.epoch), |existing| (existing.join_epoch, existing.epoch));
        let member = Member {
            instance: join.instance.clone(),
            client_id: join.client_id.clone(),
            host: join.host.clone(),
            subscription: Arc::new(join.subscription.clone()),
            assignor: join.assignor,
            session_timeout_ms: join.session_timeout_ms,
            join_epoch,
            epoch,
            joined_ms: existing.as_ref().map_or(join.time_ms, |existing| existing.joined_ms),
            is_away: false,
            classic: None,
            is_kafka_reader,
            regex: change.map(|change| Arc::new(change.regex.clone())),
        };
        let has_changed = |old: &Member| {
            old.subscription != member.subscription
                || old.assignor != member.assignor
                || old.effective_regex() != member.effective_regex()
        };
        let has_changed = previous.as_ref().map(has_changed);
        self.members.insert(join.member, member);
        // Only now, so that the matches of a regular expression that both members have are kept.
        if let Some((old, _)) = holder {
            self.members.remove(&old);
            self.assignment.replace_member(old, join.member, self.epoch);
        }
        let changed_topic = change.and_then(|change| self.members.change_matches(change));
        let client_id = join.client_id.clone();
        Ok(match has_changed {
            None => Some(RebalanceReason::Joined { client_id }),
            Some(true) => Some(RebalanceReason::SubscriptionChanged { client_id }),
            // A retry or a rejoining static member does not need a rebalance.
            Some(false) => changed_topic.map(|name| RebalanceReason::TopicChanged { name: name.clone() }),
        })
    }

    /// Builds the reply to a successful join.
    pub(super) fn join_reply(&self, member: MemberId) -> GroupReply {
        let epoch = self.members.get(&member).map_or(self.epoch, |member| member.epoch);
        GroupReply::Joined { epoch, generation: self.generation }
    }

    /// Returns true if every topic that the member subscribes to is already part of the assignment.
    pub(super) fn has_all_topics_assigned(&self, member: MemberId, catalog: &dyn TopicCatalog) -> bool {
        let topics = self.members.resolve(&self.members[&member], catalog);
        topics.into_iter().all(|topic| self.assignment.has_topic(topic))
    }

    pub(super) fn release(
        &mut self,
        member: MemberId,
        member_epoch: MemberEpoch,
        partitions: &[TopicIdPartition],
    ) -> Result<(), GroupError> {
        self.validate_member(member, member_epoch)?;
        let next_epoch = MemberEpoch(self.epoch.0 + 1);
        let to_notify = self.assignment.release(member, member_epoch, partitions, next_epoch);
        self.notify_members(&to_notify, next_epoch);
        Ok(())
    }

    /// Removes a member, or marks a static one as away. Returns the reason for a rebalance if one is needed;
    /// an earlier attempt may already have removed the member.
    pub(super) fn leave(
        &mut self,
        id: MemberId,
        keep_assignment: bool,
        time_ms: i64,
    ) -> Option<RebalanceReason> {
        if keep_assignment && self.members.get(&id)?.instance.is_some() {
            self.members.mark_away(id);
            return None;
        }
        Some(RebalanceReason::Left { client_id: self.remove(id, time_ms)? })
    }

    /// Removes a member whose session timed out. Returns the reason for a rebalance if the member was there.
    pub(super) fn expire(&mut self, id: MemberId, time_ms: i64) -> Option<RebalanceReason> {
        Some(RebalanceReason::Expired { client_id: self.remove(id, time_ms)? })
    }

    /// Removes a member and returns its client ID.
    fn remove(&mut self, id: MemberId, time_ms: i64) -> Option<String> {
        let member = self.members.remove(&id)?;
        self.assignment.remove_member(id);
        if self.members.is_empty() {
            self.idle_since_ms = time_ms;
        }
        Some(member.client_id.clone())
    }

    /// Pauses or resumes the group, and notifies all members if the state changed.
    pub(super) fn set_paused(&mut self, paused: bool) {
        if self.paused != paused {
            self.paused = paused;
            let all_members = self.members.keys().copied().collect();
            self.notify_members(&all_members, MemberEpoch(self.epoch.0 + 1));
        }
    }

    /// True if a running member with `group.protocol=consumer` owns one of the partitions, or subscribes to its
    /// topic in a group that is not paused.
    pub(super) fn has_kafka_reader(
        &self,
        mut partitions: impl Iterator<Item = TopicIdPartition>,
        catalog: &dyn TopicCatalog,
    ) -> bool {
        let is_reader = |member: &Member| member.is_kafka_reader && !member.is_away;
        let readers = self.members.values().filter(|member| is_reader(member) && !self.paused);
        let distinct: BTreeMap<_, _> = readers.map(|member| (member.subscription_key(), member)).collect();
        let topics: BTreeSet<TopicId> =
            distinct.values().flat_map(|member| self.members.resolve(member, catalog)).collect();
        partitions.any(|tp| {
            let owner = self.assignment.owner(tp).and_then(|owner| self.members.get(&owner.member));
            topics.contains(&tp.topic) || owner.is_some_and(is_reader)
        })
    }

    /// Reassigns the partitions to their current owners at a new epoch, which makes in-flight commits stale.
    pub(super) fn bump_partition_epochs(&mut self, partitions: impl Iterator<Item = TopicIdPartition>) {
        let next_epoch = MemberEpoch(self.epoch.0 + 1);
        let owners = partitions.filter_map(|tp| self.assignment.bump_epoch(tp, next_epoch)).collect();
        self.notify_members(&owners, next_epoch);
    }

    /// True if the creation, change or deletion of this topic affects the group.
    pub(super) fn is_affected_by_topic(&self, name: &str, id: TopicId) -> bool {
        self.members.subscriptions().any(|subscription| subscription.covers(name))
            || self.members.regexes().any(|(_, matches)| matches.contains(name))
            || self.assignment.has_topic(id)
    }

    /// Recomputes the targets. No member loses a partition before it releases it.
    pub(super) fn rebalance(
        &mut self,
        catalog: &dyn TopicCatalog,
        reason: RebalanceReason,
        time_ms: Option<i64>,
    ) {
        let mut by_join_order: Vec<_> = self.members.iter().collect();
        by_join_order.sort_by_key(|(id, member)| (member.join_epoch, **id));
        // The order of the keys does not affect the result.
        let (mut resolved, mut members) = (BTreeMap::new(), Vec::with_capacity(by_join_order.len()));
        for (id, member) in by_join_order {
            let topics = resolved.entry(member.subscription_key());
            members.push((
                *id,
                Rc::clone(topics.or_insert_with(|| Rc::new(self.members.resolve(member, catalog)))),
            ));
        }
        let mut topics = BTreeMap::new();
        for id in resolved.values().flat_map(|topics| topics.iter()) {
            topics.entry(*id).or_insert_with(|| catalog.by_id(*id).map_or(0, |topic| topic.partitions));
        }
        self.assignor = self.elect_assignor();
        let current_owners = self.assignment.current_owners();
        let mut targets = self.assignor.assign(&AssignorInput {
            members: &members,
            topics: &topics,
            current_owners: &current_owners,
        });
        if mutant::is_active(Mutant::PartitionLeftOut) {
            targets.pop_last();
        }
        let next_epoch = MemberEpoch(self.epoch.0 + 1);
        let to_notify = self.assignment.retarget(&targets, |tp| catalog.has_partition(tp), next_epoch);
        self.generation.0 += 1;
        let is_moving =
            |slot: &&PartitionOwnership| slot.owner.is_some_and(|owner| Some(owner.member) != slot.target);
        let moved = self.assignment.slots().values().filter(is_moving).count();
        self.last_rebalance =
            Some(RebalanceSummary { reason, time_ms, moved: u32::try_from(moved).unwrap_or(u32::MAX) });
        self.notify_members(&to_notify, next_epoch);
        self.assert_assignment_invariants();
    }

    /// Returns the assignor that most members prefer. Ties are broken in the order sticky, range, round
    /// robin.
    fn elect_assignor(&self) -> Assignor {
        let mut votes: BTreeMap<Assignor, usize> = BTreeMap::new();
        for assignor in self.members.values().filter_map(|member| member.assignor) {
            *votes.entry(assignor).or_default() += 1;
        }
        let max_votes = votes.values().max().copied();
        votes
            .into_iter()
            .find(|(_, count)| Some(*count) == max_votes)
            .map(|(assignor, _)| assignor)
            .unwrap_or_default()
    }

    /// Asserts the member invariants, which must hold after every command, for the members that changed since `before`.
    pub(super) fn assert_member_invariants(&self, before: &Self) {
        for member in self.members.changes_since(&before.members).filter_map(|change| change.after) {
            assert!(member.join_epoch <= member.epoch, "a member's epoch must not precede its join epoch");
            assert!(member.epoch <= self.epoch, "a member's epoch must not exceed the group epoch");
        }
    }

    /// Asserts the assignment invariants, which must hold after every rebalance.
    fn assert_assignment_invariants(&self) {
        let is_member = |id: MemberId| self.members.contains_key(&id);
        for PartitionOwnership { owner, target } in self.assignment.slots().values() {
            assert!(target.is_none_or(is_member), "a partition's target must be a member");
            let Some(OwningGroupMember { member, assigned_epoch, revoke_epoch }) = *owner else { continue };
            assert!(is_member(member), "a partition's owner must be a member (I12)");
            assert!(assigned_epoch <= self.epoch, "an assignment epoch must not exceed the group epoch");
            assert!(
                revoke_epoch.is_none_or(|revoked_at| revoked_at <= self.epoch),
                "a revocation epoch must not exceed the group epoch"
            );
        }
    }

    /// Advances the given members, and with them the group, to `epoch`, which signals that they have an
    /// update to fetch.
    fn notify_members(&mut self, to_notify: &BTreeSet<MemberId>, epoch: MemberEpoch) {
        for id in to_notify {
            if self.members.set_epoch(*id, epoch) {
                self.epoch = epoch;
            }
        }
    }
}

pub(super) fn limit_error(resource: &str, max: usize) -> GroupError {
    GroupError::limit(resource, max)
}
