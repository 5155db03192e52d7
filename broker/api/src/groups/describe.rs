//! Lists and describes consumer groups.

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

/// Maximum number of groups in one describe request.
const DESCRIBED_MAX: usize = 1_000;

impl GroupSummary {
    /// The name of the assignor that the group uses.
    #[must_use]
    pub fn assignor_name(&self) -> &str {
        self.own_assignor.as_deref().unwrap_or_else(|| self.assignor.name())
    }
}

/// A request to describe consumer groups.
#[derive(Debug, Clone, Default)]
pub struct DescribeGroupsRequest {
    /// The group ids.
    pub groups: Vec<String>,
    /// If true, query the partition leaders and include each group's lag.
    pub lag: bool,
}

/// The response to a [`DescribeGroupsRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupDescriptions {
    /// The group coordinator, if one is known.
    pub coordinator: Option<BrokerId>,
    /// The results, in the order of the request.
    pub groups: Vec<NamedGroup>,
}

/// The result of describing one group id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamedGroup {
    /// The requested group id.
    pub id: GroupId,
    /// The group's description, or the error if the group cannot be described.
    pub result: Result<GroupDescription, ApiError>,
}

impl ConsumerGroups {
    /// Lists the groups whose id contains `filter` and that are visible to the caller.
    ///
    /// # Errors
    /// Only the errors common to all requests.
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

    /// Describes groups with their members, assignment, offsets and, if requested, lag.
    ///
    /// # Errors
    /// If a group id is invalid, or the request has no groups or too many.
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

/// All partitions of the topics that the group consumes, including those without a committed offset, which
/// also count toward lag.
pub(super) fn partitions_of(image: &MetadataImage, entry: &GroupEntry) -> BTreeSet<TopicIdPartition> {
    let partitions = |(topic, known): (TopicId, &'_ Arc<Topic>)| {
        let all = known.partitions.iter().map(|one| one.index);
        all.map(|partition| TopicIdPartition { topic, partition }).collect::<Vec<_>>()
    };
    topics_of(image, entry).into_iter().flat_map(partitions).collect()
}

/// The topics that the group subscribes to, is assigned or has offsets for, by id. A deleted topic is
/// replaced by the current topic of the same name, because members subscribe by name.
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

/// The generation of the classic protocol group, or 0 if there is none.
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

/// Returns the current owner and, if the partition is moving to another member, the next owner.
fn holders(slot: Slot) -> (Option<MemberId>, Option<MemberId>) {
    let owner = slot.owner.map(|owner| owner.member);
    (owner, slot.target.filter(|target| Some(*target) != owner))
}
