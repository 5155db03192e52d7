//! Describes members of Kafka's classic group protocol like any other member, by decoding their consumer
//! protocol subscriptions and assignments.

use std::collections::{BTreeMap, BTreeSet};

use engine::group::classic::{ClassicGroup, ClassicMember, assigned_partitions, member_topics};
use engine::group::{GroupEntry, Member, Phase, Subscription};
use engine::metadata::image::MetadataImage;
use wire::ids::{MemberEpoch, MemberId, TopicIdPartition};

use crate::count;
use crate::groups::description::GroupMember;

/// The classic protocol members of a group, and the owner of each assigned partition.
#[derive(Debug, Default)]
pub(super) struct ClassicMembers {
    pub(super) members: Vec<GroupMember>,
    pub(super) owners: BTreeMap<TopicIdPartition, MemberId>,
}

impl ClassicMembers {
    pub(super) fn of(image: &MetadataImage, entry: &GroupEntry) -> Self {
        let mut all = Self::default();
        let Some(classic) = entry.classic.as_deref() else { return all };
        for (id, member) in &classic.members {
            let read = partitions(image, classic, member);
            let partitions = count(read.len());
            all.owners.extend(read.into_iter().map(|at| (at, *id)));
            all.members.push(GroupMember { id: *id, member: shown(classic, member), partitions });
        }
        all
    }
}

/// The phase of a group, whichever protocol its members use.
pub(super) fn phase(entry: &GroupEntry) -> Phase {
    match entry.classic.as_deref().filter(|classic| !classic.members.is_empty()) {
        None => entry.group.phase(),
        Some(classic) if classic.settled => Phase::Stable,
        Some(_) => Phase::Rebalancing,
    }
}

/// The assignor that the classic protocol members selected, or `None` if they have not selected one yet.
pub(super) fn assignor(entry: &GroupEntry) -> Option<String> {
    let classic = entry.classic.as_deref().filter(|classic| !classic.members.is_empty())?;
    Some(classic.protocol.clone()).filter(|name| !name.is_empty())
}

/// The names of the topics that the classic protocol members subscribe to.
pub(super) fn topics(entry: &GroupEntry) -> BTreeSet<String> {
    let Some(classic) = entry.classic.as_deref() else { return BTreeSet::new() };
    classic.members.values().flat_map(|member| subscribed(classic, member)).collect()
}

fn subscribed(classic: &ClassicGroup, member: &ClassicMember) -> Vec<String> {
    // The metadata of other protocol types is opaque to the broker.
    let consumes = classic.protocol_type == "consumer";
    let topics = consumes.then(|| member_topics(member.metadata(&classic.protocol))).flatten();
    topics.unwrap_or_default()
}

fn partitions(
    image: &MetadataImage,
    classic: &ClassicGroup,
    member: &ClassicMember,
) -> BTreeSet<TopicIdPartition> {
    let consumes = classic.protocol_type == "consumer";
    let assigned = consumes.then(|| assigned_partitions(&member.assignment)).flatten().unwrap_or_default();
    let known = assigned.into_iter().filter_map(|(name, partitions)| {
        let topic = image.topic(&name)?.id;
        Some(partitions.into_iter().map(move |partition| TopicIdPartition { topic, partition }))
    });
    known.flatten().collect()
}

fn shown(classic: &ClassicGroup, member: &ClassicMember) -> Member {
    let topics = subscribed(classic, member).into_iter().collect();
    Member {
        instance: member.instance.clone(),
        client_id: member.client_id.clone(),
        host: member.host.clone(),
        subscription: Subscription { topics, ..Subscription::default() },
        assignor: None,
        session_timeout_ms: member.session_timeout_ms,
        joined: MemberEpoch(0),
        epoch: MemberEpoch(0),
        joined_ms: member.joined_ms,
        away: false,
    }
}
