//! Lists and describes consumer groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engine::config::GroupsConfig;
use engine::group::{GroupWithOffsets, Member, PartitionOwnership, RecordLossByPartition};
use engine::metadata::image::{MetadataImage, Topic};
use engine::security::ResourceKind;
use futures::future::BoxFuture;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, Generation, GroupId, MemberId, TopicId, TopicIdPartition};

use crate::groups::describe_classic_members::ClassicMembers;
use crate::groups::description_types::{
    GroupDescription, GroupMember, GroupPartitionDescription, GroupSummary,
};
use crate::groups::{ConsumerGroupLayer, describe_classic_members, member_assignment_view, validate};
use crate::{Operation, RequestContext, count};

/// Maximum number of groups in one describe request.
const MAX_DESCRIBED_GROUPS: usize = 1_000;

impl GroupSummary {
    /// The name of the assignor that the group uses.
    #[must_use]
    pub fn assignor_name(&self) -> &str {
        self.client_assignor.as_deref().unwrap_or_else(|| self.assignor.name())
    }
}

/// A request to describe consumer groups.
#[derive(Debug, Clone, Default)]
pub struct DescribeGroupsRequest {
    /// The group ids.
    pub groups: Vec<String>,
    /// If true, query the partition leaders and include each group's lag.
    pub include_lag: bool,
}

/// The response to a [`DescribeGroupsRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupDescriptions {
    /// The group coordinator, if one is known.
    pub coordinator: Option<BrokerId>,
    /// The results, in the order of the request.
    pub groups: Vec<DescribeGroupResult>,
}

/// The result of describing one group id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DescribeGroupResult {
    /// The requested group id.
    pub id: GroupId,
    /// The group's description, or the error if the group cannot be described.
    pub result: Result<GroupDescription, ApiError>,
}

/// The groups that a listing returns.
#[derive(Debug, Clone, Copy, Default)]
pub struct GroupListQuery<'a> {
    /// Text that the group ID must contain.
    pub name: &'a str,
    /// The group ID must sort after this text.
    pub after: &'a str,
    /// The maximum number of groups.
    pub limit: Option<usize>,
    /// True to order the groups by their last activity instead of their ID, starting with those that have members.
    pub by_activity: bool,
}

impl ConsumerGroupLayer {
    /// Lists the groups that match the query and are visible to the caller.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn list_groups(
        &self,
        context: &RequestContext,
        query: GroupListQuery<'_>,
    ) -> Result<Vec<GroupSummary>, ApiError> {
        self.access.admit(context, Operation::ListGroups, &[])?;
        let image = self.access.deps().metadata.image();
        let groups = &image.consumer_groups;
        let ids: &mut dyn Iterator<Item = &GroupId> = if query.by_activity {
            &mut groups.ids_by_activity()
        } else {
            &mut groups.all().iter_from(&GroupId(query.after.to_owned())).map(|(id, _)| id)
        };
        let matching = ids.filter(|GroupId(id)| {
            id.as_str() > query.after
                && id.contains(query.name)
                && self.access.may_describe(context, ResourceKind::Group, id)
        });
        Ok(matching
            .take(query.limit.unwrap_or(usize::MAX))
            .map(|id| summarize_group(&image, id, &groups.all()[id]))
            .collect())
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
        self.access.run_admitted(
            self.access.admit(
                &context,
                Operation::DescribeGroups,
                &request.groups.iter().map(String::as_str).collect::<Vec<_>>(),
            ),
            async move {
                if request.groups.is_empty() || request.groups.len() > MAX_DESCRIBED_GROUPS {
                    let message =
                        format!("the request must include between 1 and {MAX_DESCRIBED_GROUPS} groups");
                    return Err(ApiError::new(ErrorCode::InvalidRequest, message));
                }
                let ids = request
                    .groups
                    .iter()
                    .map(|id| validate::parse_group_id(id))
                    .collect::<Result<Vec<_>, _>>()?;
                let image = self.access.deps().metadata.image();
                let describe_one = |id: GroupId| {
                    let result = describe_group(&image, &id, &self.access.deps().config.groups)
                        .map_err(|error| self.access.not_ready_if_stale(error));
                    DescribeGroupResult { result, id }
                };
                let mut groups: Vec<DescribeGroupResult> = ids.into_iter().map(describe_one).collect();
                for group in groups.iter_mut().filter_map(|group| group.result.as_mut().ok()) {
                    group.partitions.retain(|partition| {
                        self.access.may_describe(
                            &context,
                            ResourceKind::Topic,
                            &partition.topic_partition.topic,
                        )
                    });
                }
                if request.include_lag {
                    let described =
                        groups.iter_mut().filter_map(|group| group.result.as_mut().ok()).collect();
                    self.fill_lag(&image, described, deadline).await;
                }
                Ok(GroupDescriptions { coordinator: self.access.controller(), groups })
            },
        )
    }
}

/// All partitions of the topics that the group consumes, including those without a committed offset, which
/// also count toward lag.
pub(super) fn group_partitions(
    image: &MetadataImage,
    entry: &GroupWithOffsets,
) -> BTreeSet<TopicIdPartition> {
    let partitions = |(topic, metadata): (TopicId, &'_ Arc<Topic>)| {
        let indexes = metadata.partitions.iter().map(|partition_meta| partition_meta.index);
        indexes.map(|partition| TopicIdPartition { topic, partition }).collect::<Vec<_>>()
    };
    group_topics(image, entry).into_iter().flat_map(partitions).collect()
}

/// The topics that the group subscribes to, is assigned or has offsets for, by id. A deleted topic is
/// replaced by the current topic of the same name, because members subscribe by name.
pub(crate) fn group_topics<'a>(
    image: &'a MetadataImage,
    entry: &GroupWithOffsets,
) -> BTreeMap<TopicId, &'a Arc<Topic>> {
    let mut topic_ids: BTreeSet<TopicId> = entry.offsets.keys().copied().collect();
    topic_ids.extend(entry.group.assignment.slots().keys().map(|partition_id| partition_id.topic));
    topic_ids.extend(
        describe_classic_members::topics(entry).iter().filter_map(|name| Some(image.topic(name)?.id)),
    );
    let current_topic = |id| image.topic_by_id(id).and_then(|topic| image.topic(&topic.name));
    topic_ids.into_iter().filter_map(current_topic).map(|topic| (topic.id, topic)).collect_map()
}

fn summarize_group(image: &MetadataImage, id: &GroupId, entry: &GroupWithOffsets) -> GroupSummary {
    let group = &entry.group;
    let topics = group_topics(image, entry);
    let mut names: Vec<String> = topics.values().map(|topic| topic.name.clone()).collect();
    names.sort_unstable();
    GroupSummary {
        id: id.clone(),
        phase: describe_classic_members::phase(entry),
        paused: group.paused,
        members: count(entry.member_count()),
        assignor: group.assignor,
        has_classic_members: entry.has_classic_members(),
        client_assignor: describe_classic_members::assignor(entry),
        generation: group.generation.max(classic_generation(entry)),
        partitions: count(topics.values().map(|topic| topic.partitions.len()).sum()),
        topics: names,
        idle_since_ms: entry.idle_since_ms(),
    }
}

fn describe_group(
    image: &MetadataImage,
    id: &GroupId,
    config: &GroupsConfig,
) -> Result<GroupDescription, ApiError> {
    let entry = image.consumer_groups.get(id).ok_or_else(|| validate::unknown_group(id))?;
    let group = &entry.group;
    let mut partition_counts: BTreeMap<MemberId, u32> = BTreeMap::new();
    for owner in group.assignment.slots().values().filter_map(|slot| slot.owner) {
        *partition_counts.entry(owner.member).or_default() += 1;
    }
    let mut with_matches = BTreeMap::new();
    let member = |(id, member): (&MemberId, &Member)| {
        let subscription = with_matches.entry(member.subscription_key()).or_insert_with(|| {
            let mut subscription = member.subscription.clone();
            for name in group.members.matching_names(member).take(engine::group::SUBSCRIPTIONS_MAX) {
                Arc::make_mut(&mut subscription).topics.insert(name.clone());
            }
            subscription
        });
        GroupMember {
            id: *id,
            member: Member { subscription: subscription.clone(), ..member.clone() },
            requested: member.subscription.clone(),
            partitions: partition_counts.get(id).copied().unwrap_or(0),
        }
    };
    let classic = ClassicMembers::from_entry(image, entry);
    let members = group.members.iter().map(member).chain(classic.members).collect();
    let partitions = group_partitions(image, entry).into_iter();
    let losses = image.losses(id);
    Ok(GroupDescription {
        summary: summarize_group(image, id, entry),
        epoch: group.epoch,
        last_rebalance: group.last_rebalance.clone(),
        members,
        partitions: partitions
            .filter_map(|partition_id| {
                describe_partition(image, id, entry, &classic.owners, &losses, partition_id, config)
            })
            .collect(),
        lag: None,
    })
}

/// The generation of the classic protocol group, or 0 if there is none.
fn classic_generation(entry: &GroupWithOffsets) -> Generation {
    let generation = entry.classic.as_ref().and_then(|classic| u64::try_from(classic.generation).ok());
    Generation(generation.unwrap_or(0))
}

fn describe_partition(
    image: &MetadataImage,
    id: &GroupId,
    entry: &GroupWithOffsets,
    classic_owners: &BTreeMap<TopicIdPartition, MemberId>,
    losses: &RecordLossByPartition,
    partition_id: TopicIdPartition,
    config: &GroupsConfig,
) -> Option<GroupPartitionDescription> {
    let slot = entry.group.assignment.slots().get(&partition_id).copied().unwrap_or_default();
    let (owner, next_owner) = current_and_next_owner(slot);
    let owner = owner.or_else(|| classic_owners.get(&partition_id).copied());
    let topic_partition = member_assignment_view::to_topic_partition(image, partition_id)?;
    let (committed, is_new_partition) =
        (entry.committed(partition_id).cloned(), image.is_new_partition(id, partition_id, config));
    let loss = losses.get(&partition_id).copied().unwrap_or_default();
    Some(GroupPartitionDescription {
        topic_partition,
        owner,
        next_owner,
        committed,
        is_new_partition,
        loss,
        position: None,
    })
}

/// Returns the current owner and, if the partition is moving to another member, the next owner.
fn current_and_next_owner(slot: PartitionOwnership) -> (Option<MemberId>, Option<MemberId>) {
    let owner = slot.owner.map(|owner| owner.member);
    (owner, slot.target.filter(|target| Some(*target) != owner))
}
