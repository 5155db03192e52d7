//! Groups as operators see them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engine::group::{GroupEntry, Losses, Member, Slot};
use engine::metadata::image::{MetadataImage, Topic};
use engine::security::ResourceKind;
use futures::future::BoxFuture;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, Generation, GroupId, MemberId, TopicId, TopicIdPartition};

use crate::groups::classic_members::ClassicMembers;
use crate::groups::description::{GroupDescription, GroupMember, GroupPartition, GroupSummary};
use crate::groups::{ConsumerGroups, assignment, check, classic_members};
use crate::{Operation, RequestContext, count};

/// Groups that one request may describe.
const DESCRIBED_MAX: usize = 1_000;

impl GroupSummary {
    /// Name of how its partitions are shared out.
    #[must_use]
    pub fn assignor_name(&self) -> &str {
        self.own_assignor.as_deref().unwrap_or_else(|| self.assignor.name())
    }
}

/// Groups to describe.
#[derive(Debug, Clone, Default)]
pub struct DescribeGroupsRequest {
    /// Their ids.
    pub groups: Vec<String>,
    /// Ask the partitions' leaders how far each group is behind.
    pub lag: bool,
}

/// Groups that were asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupDescriptions {
    /// The broker that keeps the sessions, if one is known.
    pub coordinator: Option<BrokerId>,
    /// The groups, in the order in which they were named.
    pub groups: Vec<NamedGroup>,
}

/// What there is under an id that was asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamedGroup {
    /// The id.
    pub id: GroupId,
    /// The group, or why there is none.
    pub result: Result<GroupDescription, ApiError>,
}

impl ConsumerGroups {
    /// All groups whose id contains a text.
    ///
    /// # Errors
    /// Those of every request.
    pub fn list_groups(&self, context: &RequestContext, filter: &str) -> Result<Vec<GroupSummary>, ApiError> {
        self.admit(context, Operation::ListGroups, &[])?;
        let image = self.parts().metadata.image();
        let wanted = image
            .consumer_groups
            .all()
            .iter()
            .filter(|(id, _)| id.0.contains(filter) && self.sees(context, ResourceKind::Group, &id.0));
        Ok(wanted.map(|(id, entry)| summary(&image, id, entry)).collect())
    }

    /// Groups with members, assignment and offsets, and if wanted how far they are behind.
    ///
    /// # Errors
    /// An id that cannot be, or too many.
    pub fn describe_groups(
        &self,
        context: &RequestContext,
        request: DescribeGroupsRequest,
    ) -> BoxFuture<'_, Result<GroupDescriptions, ApiError>> {
        let (deadline, context) = (context.deadline, context.clone());
        self.serve(
            self.admit(
                &context,
                Operation::DescribeGroups,
                &request.groups.iter().map(String::as_str).collect::<Vec<_>>(),
            ),
            async move {
                if request.groups.is_empty() || request.groups.len() > DESCRIBED_MAX {
                    let message = format!("the request must include between 1 and {DESCRIBED_MAX} groups");
                    return Err(ApiError::new(ErrorCode::InvalidRequest, message));
                }
                let ids =
                    request.groups.iter().map(|id| check::group_id(id)).collect::<Result<Vec<_>, _>>()?;
                let image = self.parts().metadata.image();
                let named = |id: GroupId| {
                    let result = describe(&image, &id).map_err(|error| self.in_doubt(error));
                    NamedGroup { result, id }
                };
                let mut groups: Vec<NamedGroup> = ids.into_iter().map(named).collect();
                for group in groups.iter_mut().filter_map(|group| group.result.as_mut().ok()) {
                    group.partitions.retain(|one| self.sees(&context, ResourceKind::Topic, &one.of.topic));
                }
                if request.lag {
                    let found = groups.iter_mut().filter_map(|group| group.result.as_mut().ok()).collect();
                    self.fill_lag(&image, found, deadline).await;
                }
                Ok(GroupDescriptions { coordinator: self.controller(), groups })
            },
        )
    }
}

/// Every partition of the topics that the group reads: where it has no offset yet, it begins, and is behind, all the same.
pub(super) fn partitions_of(image: &MetadataImage, entry: &GroupEntry) -> BTreeSet<TopicIdPartition> {
    let partitions = |(topic, known): (TopicId, &'_ Arc<Topic>)| {
        let all = known.partitions.iter().map(|one| one.index);
        all.map(|partition| TopicIdPartition { topic, partition }).collect::<Vec<_>>()
    };
    topics_of(image, entry).into_iter().flat_map(partitions).collect()
}

/// Topics of which something is assigned or has an offset, by id. In the place of a deleted one stands the topic that has its
/// name now: the group's members ask for names.
pub(super) fn topics_of<'a>(
    image: &'a MetadataImage,
    entry: &GroupEntry,
) -> BTreeMap<TopicId, &'a Arc<Topic>> {
    let mut known: BTreeSet<TopicId> = entry.offsets.keys().copied().collect();
    known.extend(entry.group.assignment.slots().keys().map(|at| at.topic));
    known.extend(classic_members::topics(entry).iter().filter_map(|name| Some(image.topic(name)?.id)));
    let now = |id| image.topic_by_id(id).and_then(|topic| image.topic(&topic.name));
    known.into_iter().filter_map(now).map(|topic| (topic.id, topic)).collect()
}

fn summary(image: &MetadataImage, id: &GroupId, entry: &GroupEntry) -> GroupSummary {
    let group = &entry.group;
    let topics = topics_of(image, entry);
    let mut names: Vec<String> = topics.values().map(|topic| topic.name.clone()).collect();
    names.sort_unstable();
    GroupSummary {
        id: id.clone(),
        phase: classic_members::phase(entry),
        paused: group.paused,
        members: count(entry.members()),
        assignor: group.assignor,
        own_assignor: classic_members::assignor(entry),
        generation: group.generation.max(met(entry)),
        partitions: count(topics.values().map(|topic| topic.partitions.len()).sum()),
        topics: names,
        idle_since_ms: entry.idle_since_ms(),
    }
}

fn describe(image: &MetadataImage, id: &GroupId) -> Result<GroupDescription, ApiError> {
    let entry = image.consumer_groups.get(id).ok_or_else(|| check::unknown(id))?;
    let group = &entry.group;
    let mut owned: BTreeMap<MemberId, u32> = BTreeMap::new();
    for owner in group.assignment.slots().values().filter_map(|slot| slot.owner) {
        *owned.entry(owner.member).or_default() += 1;
    }
    let member = |(id, member): (&MemberId, &Member)| GroupMember {
        id: *id,
        member: member.clone(),
        partitions: owned.get(id).copied().unwrap_or(0),
    };
    let classic = ClassicMembers::of(image, entry);
    let members = group.members.iter().map(member).chain(classic.members).collect();
    let partitions = partitions_of(image, entry).into_iter();
    let losses = image.losses(id);
    Ok(GroupDescription {
        summary: summary(image, id, entry),
        epoch: group.epoch,
        last_rebalance: group.last_rebalance.clone(),
        members,
        partitions: partitions
            .filter_map(|at| partition(image, (id, entry), &classic.owners, &losses, at))
            .collect(),
        lag: None,
    })
}

/// How often members of Kafka's classic protocol have met.
fn met(entry: &GroupEntry) -> Generation {
    let generation = entry.classic.as_ref().and_then(|classic| u64::try_from(classic.generation).ok());
    Generation(generation.unwrap_or(0))
}

fn partition(
    image: &MetadataImage,
    (id, entry): (&GroupId, &GroupEntry),
    classic: &BTreeMap<TopicIdPartition, MemberId>,
    losses: &Losses,
    at: TopicIdPartition,
) -> Option<GroupPartition> {
    let slot = entry.group.assignment.slots().get(&at).copied().unwrap_or_default();
    let (owner, next_owner) = holders(slot);
    let owner = owner.or_else(|| classic.get(&at).copied());
    let of = assignment::name(image, at)?;
    let (committed, is_later) = (entry.committed(at).cloned(), image.is_later(id, at));
    let loss = losses.get(&at).copied().unwrap_or_default();
    Some(GroupPartition { of, owner, next_owner, committed, is_later, loss, position: None })
}

/// The owner, and the other member that the partition goes to.
fn holders(slot: Slot) -> (Option<MemberId>, Option<MemberId>) {
    let owner = slot.owner.map(|owner| owner.member);
    (owner, slot.target.filter(|target| Some(*target) != owner))
}
