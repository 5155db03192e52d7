//! Describes members of Kafka's classic group protocol like any other member, by decoding their consumer
//! protocol subscriptions and assignments.

use std::collections::{BTreeMap, BTreeSet};

use engine::group::classic::{
    CONSUMER_PROTOCOL_TYPE, ClassicGroup, ClassicMember, assigned_partitions, member_topics,
};
use engine::group::{GroupPhase, GroupWithOffsets, Member, Subscription};
use engine::metadata::image::MetadataImage;
use wire::ids::{MemberEpoch, MemberId, TopicIdPartition};

use crate::count;
use crate::groups::description_types::GroupMember;

/// The classic protocol members of a group, and the owner of each assigned partition.
#[derive(Debug, Default)]
pub(super) struct ClassicMembers {
    pub(super) members: Vec<GroupMember>,
    pub(super) owners: BTreeMap<TopicIdPartition, MemberId>,
}

impl ClassicMembers {
    pub(super) fn from_entry(image: &MetadataImage, entry: &GroupWithOffsets) -> Self {
        let mut result = Self::default();
        let Some(classic) = entry.classic.as_deref() else { return result };
        for (id, member) in &classic.members {
            let assigned = owned_partitions(image, classic, member);
            let partition_count = count(assigned.len());
            result.owners.extend(assigned.into_iter().map(|partition_id| (partition_id, *id)));
            let member = to_member(classic, member);
            result.members.push(GroupMember {
                id: *id,
                requested: member.subscription.clone(),
                member,
                partitions: partition_count,
            });
        }
        result
    }
}

/// The phase of a group, whichever protocol its members use.
pub(super) fn phase(entry: &GroupWithOffsets) -> GroupPhase {
    match entry.classic.as_deref().filter(|classic| !classic.members.is_empty()) {
        None => entry.group.phase(),
        Some(classic) if classic.is_stable => GroupPhase::Stable,
        Some(_) => GroupPhase::Rebalancing,
    }
}

/// The assignor that the classic protocol members selected, or `None` if they have not selected one yet.
pub(super) fn assignor(entry: &GroupWithOffsets) -> Option<String> {
    let classic = entry.classic.as_deref().filter(|classic| !classic.members.is_empty())?;
    Some(classic.protocol.clone()).filter(|name| !name.is_empty())
}

/// The names of the topics that the classic protocol members subscribe to.
pub(super) fn topics(entry: &GroupWithOffsets) -> BTreeSet<String> {
    let Some(classic) = entry.classic.as_deref() else { return BTreeSet::new() };
    classic.members.values().flat_map(|member| subscribed_topics(classic, member)).collect()
}

fn subscribed_topics(classic: &ClassicGroup, member: &ClassicMember) -> Vec<String> {
    // The metadata of other protocol types is opaque to the broker.
    let is_consumer = classic.protocol_type == CONSUMER_PROTOCOL_TYPE;
    let topics = is_consumer.then(|| member_topics(member.metadata(&classic.protocol))).flatten();
    topics.unwrap_or_default()
}

fn owned_partitions(
    image: &MetadataImage,
    classic: &ClassicGroup,
    member: &ClassicMember,
) -> BTreeSet<TopicIdPartition> {
    let is_consumer = classic.protocol_type == CONSUMER_PROTOCOL_TYPE;
    let assigned = is_consumer.then(|| assigned_partitions(&member.assignment)).flatten().unwrap_or_default();
    let resolved = assigned.into_iter().filter_map(|(name, partitions)| {
        let topic = image.topic(&name)?.id;
        Some(partitions.into_iter().map(move |partition| TopicIdPartition { topic, partition }))
    });
    resolved.flatten().collect()
}

fn to_member(classic: &ClassicGroup, member: &ClassicMember) -> Member {
    let topics = subscribed_topics(classic, member).into_iter().collect();
    Member {
        instance: member.instance.clone(),
        client_id: member.client_id.clone(),
        host: member.host.clone(),
        subscription: Subscription { topics, ..Subscription::default() }.into(),
        assignor: None,
        session_timeout_ms: member.session_timeout_ms,
        join_epoch: MemberEpoch(0),
        epoch: MemberEpoch(0),
        joined_ms: member.joined_ms,
        is_away: false,
        classic: None,
        is_kafka_reader: false,
        regex: None,
    }
}
