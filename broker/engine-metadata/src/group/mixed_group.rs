//! Mixed groups, in which the broker also assigns partitions to members that use Kafka's classic protocol. They
//! let an application change its protocol in a rolling restart (the online upgrade and downgrade of KIP-848).
//!
//! A classic group becomes a mixed group when a member of another protocol joins, and becomes a classic group
//! again when only classic members remain. In between, a classic member is an ordinary [`Member`] with a
//! [`ClassicMembership`]. There is no join barrier and no group leader:
//!
//! - `JoinGroup` releases the revoked partitions that the member does not report as owned, and stores the
//!   member's next assignment.
//! - `SyncGroup` returns that assignment. The member owns those partitions at least until it rejoins (I12).
//! - `Heartbeat` asks the member to rejoin after a rebalance, or when it has gained partitions.
//!
//! All of this state is replicated, so a new coordinator continues where the previous one stopped.

use std::collections::{BTreeMap, BTreeSet};

use wire::collect_map::CollectMap;
use wire::ids::{Generation, MemberId, PartitionIndex, TopicId, TopicIdPartition};

use super::classic::{
    CONSUMER_PROTOCOL_TYPE, ClassicGroup, ClassicJoinRequest, ClassicLeaveRequest, ClassicMember,
    ClassicResponse, ClassicSyncRequest, ConsumerSubscription, PartitionsByTopicName, assigned_partitions,
    encode_assignment, has_assignor_data,
};
use super::command::{GroupReply, JoinCommand};
use super::consumer_group::Group;
use super::error::GroupError;
use super::group_members::GroupMembers;
use super::member::{ClassicMembership, Member, Subscription};
use super::partition_ownership::GroupAssignment;
use super::topic_catalog::TopicCatalog;

/// With this standard assignor, librdkafka copies user data into the assignment, but does not depend on it.
const COOPERATIVE_STICKY: &str = "cooperative-sticky";

impl Group {
    /// The members that use the classic protocol.
    pub fn classic_members(&self) -> impl Iterator<Item = (MemberId, &ClassicMembership)> {
        let classic = self.members.iter().filter_map(|(id, member)| Some((*id, member.classic.as_deref()?)));
        classic.take(self.members.classic_count())
    }

    /// True if `member` uses the classic protocol and has to send `JoinGroup` to catch up with the group.
    pub(crate) fn must_rejoin(&self, member: &Member) -> bool {
        member.classic.as_ref().is_some_and(|classic| {
            classic.generation < self.classic_generation() || classic.epoch < member.epoch
        })
    }

    /// Checks the identity in a request from a classic member.
    pub(crate) fn validate_classic_member(
        &self,
        id: MemberId,
        instance: Option<&str>,
        generation: i32,
    ) -> Result<(&Member, &ClassicMembership), GroupError> {
        let member = self.identify_member(id, instance)?;
        let classic = member.classic.as_deref().ok_or(GroupError::UnknownMember { member: id })?;
        // A member is ahead of its stored generation if the conversion interrupted a classic rebalance.
        if !(classic.generation..=self.classic_generation()).contains(&generation) {
            return Err(GroupError::IllegalGeneration { requested: generation, current: classic.generation });
        }
        Ok((member, classic))
    }

    /// Checks a `JoinGroup` request, and returns the ID that the member joins with.
    pub(crate) fn validate_classic_join(&self, request: &ClassicJoinRequest) -> Result<MemberId, GroupError> {
        if request.protocol_type != CONSUMER_PROTOCOL_TYPE {
            return Err(inconsistent_protocol());
        }
        let id = request.member.unwrap_or(request.new_member_id);
        self.check_classic_member(id, request.member.is_none(), &request.details).map(|()| id)
    }

    /// Responds to a `SyncGroup` request.
    pub(crate) fn sync_classic(&self, request: ClassicSyncRequest) -> Result<ClassicResponse, GroupError> {
        let (_, classic) =
            self.validate_classic_member(request.member, request.instance.as_deref(), request.generation)?;
        let protocol = request.protocol.unwrap_or_else(|| classic.details.preferred_protocol().to_owned());
        let protocol_type = request.protocol_type.unwrap_or_else(|| CONSUMER_PROTOCOL_TYPE.to_owned());
        if protocol_type != CONSUMER_PROTOCOL_TYPE || !classic.details.supports(&protocol) {
            return Err(inconsistent_protocol());
        }
        if classic.generation < self.classic_generation() && !classic.is_revoking {
            return Err(GroupError::Rebalancing);
        }
        Ok(ClassicResponse::Synced {
            protocol_type,
            protocol,
            assignment: classic.details.assignment.clone(),
        })
    }

    /// Finds the member that a `LeaveGroup` request names. Admin tools also remove members of other protocols.
    pub(crate) fn leaving_member(&self, request: &ClassicLeaveRequest) -> Result<MemberId, GroupError> {
        if let Some(id) = request.member {
            return self.identify_member(id, request.instance.as_deref()).map(|_| id);
        }
        let instance = request.instance.clone().unwrap_or_default();
        self.instance(&instance).map(|(id, _)| id).ok_or(GroupError::UnknownInstance { instance })
    }

    /// Applies the `JoinGroup` request of a classic member. The reply has the member's generation.
    pub(super) fn join_classic(
        &mut self,
        id: MemberId,
        is_new_id: bool,
        details: &ClassicMember,
        catalog: &dyn TopicCatalog,
        max_members: usize,
    ) -> Result<GroupReply, GroupError> {
        self.check_classic_member(id, is_new_id, details)?;
        let subscription = ConsumerSubscription::decode(details.metadata(details.preferred_protocol()))
            .ok_or_else(inconsistent_protocol)?;
        let previous = self.members.get(&id).and_then(|member| member.classic.clone());
        if let Some(reason) = self.join((&join_command(id, details, &subscription)).into(), max_members)? {
            self.rebalance(catalog, reason, Some(details.joined_ms));
        }
        let unknown = || GroupError::UnknownMember { member: id };
        let epoch = self.members.get(&id).ok_or_else(unknown)?.epoch;
        let owned = resolve_partitions(&subscription.owned, catalog);
        self.release(id, epoch, &self.assignment.releasable(id, epoch, Some(&owned)))?;

        let is_revoking = self.assignment.owned_by(id).any(|(_, owner)| owner.revoke_epoch.is_some());
        // The generation advances with the release, which fences late commits for the released partitions.
        let generation = previous
            .filter(|_| is_revoking)
            .map_or(self.classic_generation(), |previous| previous.generation);
        let assignment =
            encode_assignment(subscription.version, &self.active_partitions(id, &subscription, catalog));
        let member = self.members.get(&id).ok_or_else(unknown)?;
        let details = ClassicMember { assignment, joined_ms: member.joined_ms, ..details.clone() };
        let epoch = member.epoch;
        self.members.set_classic(id, ClassicMembership { details, generation, epoch, is_revoking });
        Ok(GroupReply::Joined { epoch, generation: Generation(generation.unsigned_abs().into()) })
    }

    /// Adds the members of a classic group to this empty group, as the owners of every partition that they may
    /// be reading. The stored state suffices, because no member receives an assignment before it is stored. The
    /// caller must rebalance the group.
    pub(super) fn upgrade(
        &mut self,
        classic: &ClassicGroup,
        catalog: &dyn TopicCatalog,
        max_members: usize,
    ) -> Result<(), GroupError> {
        let not_convertible = |reason: &str| GroupError::NotConvertible { reason: reason.to_owned() };
        if classic.protocol_type != CONSUMER_PROTOCOL_TYPE {
            return Err(not_convertible("its members are not consumers"));
        }
        let mut owners = BTreeMap::new();
        for (id, details) in &classic.members {
            let (subscription, assigned) = ConsumerSubscription::decode(details.metadata(&classic.protocol))
                .zip(assigned_partitions(&details.assignment))
                .ok_or_else(|| not_convertible("a subscription or an assignment is malformed"))?;
            if has_assignor_data(&details.assignment) && classic.protocol != COOPERATIVE_STICKY {
                return Err(not_convertible("its assignor sends custom data to the members"));
            }
            // The join would remove the other member, which owns partitions. Older brokers can store such a group.
            if details.instance.as_deref().is_some_and(|instance| self.instance(instance).is_some()) {
                return Err(not_convertible("two of its members have the same instance ID"));
            }
            // A cooperative member may still be revoking partitions that this generation assigned to no member.
            for partition in resolve_partitions(&subscription.owned, catalog) {
                owners.entry(partition).or_insert(*id);
            }
            owners
                .extend(resolve_partitions(&assigned, catalog).into_iter().map(|partition| (partition, *id)));
            self.join((&join_command(*id, details, &subscription)).into(), max_members)?;
            if let Some(member) = self.members.get(id) {
                let (details, generation, epoch) = (details.clone(), classic.generation, member.epoch);
                self.members
                    .set_classic(*id, ClassicMembership { details, generation, epoch, is_revoking: false });
            }
        }
        self.generation = self.generation.max(Generation(classic.generation.unsigned_abs().into()));
        self.assignment = GroupAssignment::default();
        self.assignment.retarget(&owners, |_| true, self.epoch);
        classic.members.keys().for_each(|id| _ = self.members.set_epoch(*id, self.epoch));
        Ok(())
    }

    /// If only classic members remain, removes them and returns them as a classic group. That group starts with
    /// a rebalance, because it needs a leader that watches the subscribed topics.
    pub(super) fn downgrade(&mut self) -> Option<ClassicGroup> {
        if self.members.classic_count() < self.members.len() {
            return None;
        }
        let members: BTreeMap<MemberId, ClassicMember> =
            self.classic_members().map(|(id, classic)| (id, classic.details.clone())).collect_map();
        let mut offered = members.values().next()?.protocols.iter().map(|offered| &offered.name);
        let protocol = offered.find(|name| members.values().all(|member| member.supports(name)))?.clone();
        let generation = self.classic_members().map(|(_, classic)| classic.generation).max()?;
        self.members = GroupMembers::default();
        self.assignment = GroupAssignment::default();
        let protocol_type = CONSUMER_PROTOCOL_TYPE.to_owned();
        Some(ClassicGroup { generation, is_stable: false, protocol_type, protocol, leader: None, members })
    }

    /// The generation of the classic members that have caught up with the last rebalance.
    fn classic_generation(&self) -> i32 {
        i32::try_from(self.generation.0).unwrap_or(i32::MAX)
    }

    fn check_classic_member(
        &self,
        id: MemberId,
        is_new_id: bool,
        details: &ClassicMember,
    ) -> Result<(), GroupError> {
        let is_replaced =
            |other: &ClassicMember| details.instance.is_some() && other.instance == details.instance;
        // The classic members need a common assignor after a downgrade.
        let has_common_protocol = details.protocols.iter().any(|offered| {
            self.classic_members().all(|(other_id, other)| {
                other_id == id || is_replaced(&other.details) || other.details.supports(&offered.name)
            })
        });
        if !has_common_protocol {
            return Err(inconsistent_protocol());
        }
        if self.paused && !self.members.contains_key(&id) {
            return Err(GroupError::NotConvertible { reason: "it is paused".to_owned() });
        }
        if details.instance.is_some() && !is_new_id {
            self.identify_member(id, details.instance.as_deref())?;
        }
        Ok(())
    }

    /// The partitions that a member owns and keeps.
    fn active_partitions(
        &self,
        id: MemberId,
        subscription: &ConsumerSubscription,
        catalog: &dyn TopicCatalog,
    ) -> PartitionsByTopicName {
        let mut by_topic: BTreeMap<TopicId, Vec<PartitionIndex>> = BTreeMap::new();
        for (tp, _) in self.assignment.owned_by(id).filter(|(_, owner)| owner.revoke_epoch.is_none()) {
            by_topic.entry(tp.topic).or_default().push(tp.partition);
        }
        let named = |name: &String| Some((name.clone(), by_topic.remove(&catalog.by_name(name)?.id)?));
        subscription.topics.iter().filter_map(named).collect()
    }
}

fn join_command(
    member: MemberId,
    details: &ClassicMember,
    subscription: &ConsumerSubscription,
) -> JoinCommand {
    JoinCommand {
        member,
        instance: details.instance.clone(),
        client_id: details.client_id.clone(),
        host: details.host.clone(),
        subscription: Subscription {
            topics: subscription.topics.iter().cloned().collect(),
            ..Subscription::default()
        },
        assignor: None,
        session_timeout_ms: details.session_timeout_ms,
        // In the classic protocol, the newest process with an instance ID fences the others.
        take_over: true,
        time_ms: details.joined_ms,
    }
}

/// Resolves topic names, and skips partitions that do not exist.
fn resolve_partitions(
    named: &PartitionsByTopicName,
    catalog: &dyn TopicCatalog,
) -> BTreeSet<TopicIdPartition> {
    let mut resolved = BTreeSet::new();
    for (name, partitions) in named {
        let Some(topic) = catalog.by_name(name) else { continue };
        let existing = partitions.iter().filter(|partition| partition.0 < topic.partitions);
        resolved
            .extend(existing.map(|partition| TopicIdPartition { topic: topic.id, partition: *partition }));
    }
    resolved
}

fn inconsistent_protocol() -> GroupError {
    GroupError::InconsistentProtocol { protocol_type: CONSUMER_PROTOCOL_TYPE.to_owned() }
}
