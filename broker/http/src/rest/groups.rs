//! REST operations for consumer groups: members, lag, committed offsets and offset resets.

use api::{
    CommitOffsetsRequest, ConsumerLag, DeleteGroupRequest, DescribeGroupsRequest, FetchOffsetsRequest,
    GroupDescription, GroupMember, GroupPartitionDescription, GroupSummary, OffsetAndMetadata,
    PartitionCommit, PartitionResetResult, PauseGroupRequest, RejectedCommit, ResetOffsetsRequest,
    ResetPartitionSelection,
};
use http::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use wire::api_error::ApiError;
use wire::ids::{BrokerId, MemberId, Offset, PartitionIndex, TopicPartition};

use super::framework::argument_lookup;
use super::framework::operation_definition::{JsonResponse, RestRequest, operations};
use super::framework::query_params::{DRY_RUN, ParameterSpec};
use crate::problem_json::{HttpProblem, ProblemDocument};
use crate::response_struct_macro::document;

/// Default page size. All groups on a page are described in one request.
const DEFAULT_PAGE_SIZE: usize = 1_000;

const LIST_PARAMETERS: &[ParameterSpec] = &[
    ParameterSpec::text("name", "Return only groups whose ID contains this text"),
    ParameterSpec::number("limit", 1, 1_000, "Maximum number of groups (default: 1000)"),
    ParameterSpec::text("after", "Pagination cursor: the `next` value of the previous response"),
    ParameterSpec::flag(
        "recent",
        "Return a single page, with the groups that have members or were active last",
    ),
];

operations! {
    "GET /api/v1/groups" "List consumer groups" => new(list), parameters(LIST_PARAMETERS);
    "GET /api/v1/groups/{group}" "Describe a group, its members and its lag" => new(describe);
    "DELETE /api/v1/groups/{group}" "Delete a group that has no members" => new(delete), parameters(DRY_RUN);
    "GET /api/v1/groups/{group}/lag" "Get the lag of a group" => new(get_lag);
    "GET /api/v1/groups/{group}/offsets" "List committed offsets" => new(list_offsets);
    "POST /api/v1/groups/{group}/offsets" "Commit offsets for a group that has no members" => with_json_body(commit);
    "POST /api/v1/groups/{group}/offsets/reset" "Reset committed offsets" => with_json_body(reset_offsets);
    "POST /api/v1/groups/{group}/pause" "Pause consumption by the group's members"
        => new(|req| set_paused(req, true));
    "POST /api/v1/groups/{group}/resume" "Resume consumption by the group's members" => new(|req| set_paused(req, false));
}

/// A page of consumer groups.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Groups")]
struct GroupPageDocument {
    /// The groups, sorted by ID.
    groups: Vec<GroupSummaryDocument>,
    /// The `after` value for the next page, or null on the last page.
    next: Option<String>,
}

document! {
    /// A summary of a consumer group.
     #[schemars(rename = "Summary")] struct GroupSummaryDocument from (group, lag): (GroupSummary, Option<ConsumerLag>) {
        /// The group ID.
        group_id: String = group.id.0,
        /// The group's state: `empty`, `rebalancing` or `stable`.
        state: &'static str = group.phase.name(),
        /// True if consumption is paused.
        paused: bool = group.paused,
        /// True if the group can be paused, which is not possible while its members use the Kafka classic
        /// protocol.
        pausable: bool = !group.has_classic_members,
        /// Number of members.
        member_count: u32 = group.members,
        /// Number of partitions in the group's topics.
        partition_count: u32 = group.partitions,
        /// The topics that the group consumes or has committed offsets for.
        topics: Vec<String> = group.topics,
        /// The partition assignor: `sticky`, `range`, `round_robin`, or the one that the Kafka clients
        /// negotiated.
        assignor: String = assignor,
        /// The group generation, which increases with each rebalance.
        generation: u64 = group.generation.0,
        /// Since when the group has had no members and no commits, as Unix time in milliseconds. Null if the
        /// group is active.
        idle_since_ms: Option<i64> = group.idle_since_ms,
        /// The lag in records. Null if the group has no partitions, or if a partition leader was not queried
        /// or did not respond.
        lag_records: Option<u64> = lag.map(|lag| lag.records),
        /// Age of the oldest uncommitted record, in milliseconds.
        lag_ms: Option<u64> = lag.map(|lag| lag.ms),
        /// Number of records after the committed offsets that were deleted before they were consumed.
        lost_records: Option<u64> = lag.map(|lag| lag.lost),
    } where {
        // The lag is unknown for a group that has not consumed any partition yet.
        let lag = lag.filter(|_| group.partitions > 0);
        let assignor = group.assignor_name().to_owned();
    }
}

document! {
    /// A consumer group.
     #[schemars(rename = "Group")] struct GroupDocument from (group, coordinator): (GroupDescription, Option<BrokerId>) {
        #[serde(flatten)]
        summary: GroupSummaryDocument = (group.summary, group.lag).into(),
        /// The broker that coordinates the group, or null if it is unknown.
        coordinator: Option<u32> = coordinator.map(|broker| broker.0),
        /// The most recent rebalance.
        last_rebalance: Option<LastRebalance> = last_rebalance,
        /// The members of the group.
        members: Vec<GroupMemberDocument> = group.members.into_iter().map(GroupMemberDocument::from).collect(),
        /// The group's position in each partition.
        partitions: Vec<GroupPartitionDocument> = group.partitions.into_iter().map(GroupPartitionDocument::from).collect(),
    } where {
        let last_rebalance = group.last_rebalance.map(|last| LastRebalance {
            reason: last.reason.to_string(),
            time_ms: last.time_ms,
            moved: last.moved,
        });
    }
}

/// The most recent rebalance of a group.
#[derive(Serialize, JsonSchema)]
struct LastRebalance {
    /// The reason for the rebalance.
    reason: String,
    /// When the rebalance happened, as Unix time in milliseconds, or null if unknown.
    time_ms: Option<i64>,
    /// Number of partitions that were revoked from members that remain in the group.
    moved: u32,
}

document! {
    /// A member of a consumer group.
     #[schemars(rename = "Member")] struct GroupMemberDocument from one: GroupMember {
        /// The member ID.
        member_id: String = one.id.to_string(),
        /// The `group.instance.id` of a static member, which keeps its partitions across restarts.
        instance_id: Option<String> = member.instance,
        /// The member's client ID.
        client_id: String = member.client_id,
        /// The address that the member connects from.
        host: String = member.host,
        /// The topics that the member subscribes to.
        topics: Vec<String> = member.subscription.topics.iter().cloned().collect(),
        /// The topic patterns that the member subscribes to.
        patterns: Vec<String> = member.subscription.patterns.iter().map(ToString::to_string).collect(),
        /// The member's preferred assignor.
        assignor: Option<&'static str> = member.assignor.map(|assignor| assignor.name()),
        /// The member is evicted if it sends no heartbeat for this many milliseconds.
        session_timeout_ms: u32 = member.session_timeout_ms,
        /// When the member joined, as Unix time in milliseconds.
        joined_ms: i64 = member.joined_ms,
        /// True for a static member that has disconnected and is expected to rejoin.
        disconnected | away: bool = member.is_away,
        /// Number of partitions that the member owns.
        partitions: u32 = one.partitions,
    } where {
        let member = one.member;
    }
}

document! {
    /// The position of a consumer group in one partition.
    #[schemars(rename = "Reading")]
    struct GroupPartitionDocument from partition: GroupPartitionDescription {
        /// The topic name.
        topic: String = partition.topic_partition.topic,
        /// The partition index.
        partition: u32 = partition.topic_partition.partition.0,
        /// The member that owns the partition.
        member_id: Option<String> = id(partition.owner),
        /// The member that receives the partition once the current owner releases it.
        next_member_id: Option<String> = id(partition.next_owner),
        /// The offset of the next record to read, or null if nothing has been committed.
        committed_offset: Option<u64> = committed.map(|committed| committed.offset.0),
        /// The metadata string that the consumer committed with the offset.
        metadata: String = committed.map(|committed| committed.metadata.clone()).unwrap_or_default(),
        /// When the offset was committed, as Unix time in milliseconds.
        committed_ms: Option<i64> = committed.map(|committed| committed.time_ms),
        /// The first available offset, or null if the leader did not respond.
        log_start_offset: Option<u64> = position.map(|position| position.log_start.0),
        /// The offset after the last record.
        high_watermark: Option<u64> = position.map(|position| position.high_watermark.0),
        /// The lag in records.
        lag_records: Option<u64> = position.map(|position| position.lag.records),
        /// Age of the oldest uncommitted record, in milliseconds.
        lag_ms: Option<u64> = position.map(|position| position.lag.ms),
        /// Number of records after the committed offset that were deleted before they were consumed.
        lost_records: Option<u64> = position.map(|position| position.lag.lost),
    } where {
        let id = |member: Option<MemberId>| member.map(|id| id.to_string());
        let position = partition.position.and_then(Result::ok);
        let committed = partition.committed.as_ref();
    }
}

/// The lag of a consumer group.
#[derive(Serialize, JsonSchema)]
struct GroupLag {
    /// The group ID.
    group_id: String,
    /// The lag in records. Null if the group has no partitions or a partition leader did not respond.
    lag_records: Option<u64>,
    /// Age of the oldest uncommitted record, in milliseconds.
    lag_ms: Option<u64>,
    /// Number of records after the committed offsets that were deleted before they were consumed.
    lost_records: Option<u64>,
    /// The lag of each partition.
    partitions: Vec<GroupPartitionDocument>,
}

/// The committed offsets of a group.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Offsets")]
struct CommittedOffsetList {
    /// One entry per partition.
    offsets: Vec<CommittedOffset>,
}

document! {
    /// The committed offset of a partition.
    struct CommittedOffset from (of, committed): (TopicPartition, OffsetAndMetadata) {
        /// The topic name.
        topic: String = of.topic,
        /// The partition index.
        partition: u32 = of.partition.0,
        /// The offset of the next record to read.
        offset: u64 = committed.offset.0,
        /// The metadata string that the consumer committed with the offset.
        metadata: String = committed.metadata,
        /// When the offset was committed, as Unix time in milliseconds.
        committed_ms: i64 = committed.time_ms,
    }
}

/// A request to commit offsets.
#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "Commit")]
#[serde(deny_unknown_fields)]
struct CommitOffsetsBody {
    /// One entry per partition.
    offsets: Vec<OffsetToCommit>,
}

/// An offset to commit.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "NewOffset")]
struct OffsetToCommit {
    /// The topic name.
    topic: String,
    /// The partition index.
    partition: u32,
    /// The offset of the next record to read: the last processed offset plus one.
    #[schemars(range(max = 9_223_372_036_854_775_807_i64))]
    offset: u64,
    /// An optional metadata string to store with the offset.
    #[serde(default)]
    metadata: String,
}

/// The result of an offset commit.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "CommitAnswer")]
struct CommitResult {
    /// The offsets that were committed.
    offsets: Vec<OffsetToCommit>,
    /// The offsets that were rejected, each with its error.
    refused: Vec<RejectedCommitDocument>,
}

document! {
    /// An offset that was not committed.
    #[schemars(rename = "RefusedOffset")]
    struct RejectedCommitDocument from refused: RejectedCommit {
        /// The topic name.
        topic: String = refused.topic_partition.topic,
        /// The partition index.
        partition: u32 = refused.topic_partition.partition.0,
        /// Why the offset was rejected.
        error: ProblemDocument = refused.error.into(),
    }
}

/// A request to reset committed offsets.
#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "Reset")]
#[serde(deny_unknown_fields)]
struct OffsetResetBody {
    /// The new position: `earliest`, `latest`, an offset, `-100` (100 records before the end), or a time such
    /// as `@2026-11-20T10:00Z` or `@-15m`.
    to: String,
    /// Reset only this topic. By default, all of the group's offsets are reset.
    topic: Option<String>,
    /// Reset only these partitions of the topic. An empty list resets nothing.
    partitions: Option<Vec<u32>>,
    /// Return the new offsets without changing anything.
    dry_run: Option<bool>,
}

/// The result of an offset reset.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Moved")]
struct OffsetResetResult {
    /// One entry per partition.
    offsets: Vec<PartitionResetDocument>,
    /// True if this was a dry run and nothing was changed.
    dry_run: bool,
}

document! {
    /// The old and new offset of one partition in an offset reset.
     #[schemars(rename = "MovedOffset")] struct PartitionResetDocument from moved: PartitionResetResult {
        /// The topic name.
        topic: String = moved.topic_partition.topic,
        /// The partition index.
        partition: u32 = moved.topic_partition.partition.0,
        /// The previous committed offset, or null if there was none.
        from: Option<u64> = moved.before.map(|offset| offset.0),
        /// The new committed offset.
        to: u64 = moved.after.0,
        /// The first available offset.
        log_start_offset: u64 = moved.log_start.0,
        /// The offset after the last record.
        high_watermark: u64 = moved.high_watermark.0,
    }
}

/// The result of deleting a group.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "DeletedGroup")]
struct DeleteGroupResultDocument {
    /// The group ID.
    group_id: String,
    /// False if this was a dry run.
    deleted: bool,
}

async fn list(req: RestRequest) -> Result<JsonResponse<GroupPageDocument>, HttpProblem> {
    let [name, after] = ["name", "after"].map(|parameter| req.query.text(parameter).unwrap_or_default());
    let by_activity = req.query.flag("recent");
    // One further group shows whether there is a next page.
    let limit = Some(req.query.count("limit").unwrap_or(DEFAULT_PAGE_SIZE) + usize::from(!by_activity));
    let listed =
        req.api.groups.list_groups(&req.context, api::GroupListQuery { name, after, limit, by_activity })?;
    let ids: Vec<String> = listed.into_iter().map(|group| group.id.0).collect();
    let (page_ids, next) = req.query.paginate(DEFAULT_PAGE_SIZE, ids, String::as_str);
    if page_ids.is_empty() {
        return Ok(GroupPageDocument { groups: Vec::new(), next }.into());
    }
    let request = DescribeGroupsRequest { groups: page_ids, include_lag: true };
    let described = req.api.groups.describe_groups(&req.context, request).await?;
    // A group may have been deleted since it was listed.
    let existing = described.groups.into_iter().filter_map(|entry| entry.result.ok());
    let groups = existing.map(|group| (group.summary, group.lag).into()).collect();
    Ok(GroupPageDocument { groups, next }.into())
}

/// Describes the `{group}` of the path, even if it was just created through another broker.
async fn load_group(req: &RestRequest, with_lag: bool) -> Result<GroupDocument, HttpProblem> {
    let group = req.path_param("group");
    let first = try_load_group(req, &group, with_lag).await;
    if first.is_ok() {
        return first.map_err(HttpProblem::from);
    }
    // A linearizable offset fetch makes this broker catch up with the metadata.
    let request = FetchOffsetsRequest { group: group.clone(), linearizable: true, ..Default::default() };
    req.api.groups.fetch_offsets(&req.context, request).await?;
    try_load_group(req, &group, with_lag).await.map_err(HttpProblem::from)
}

async fn try_load_group(req: &RestRequest, group: &str, with_lag: bool) -> Result<GroupDocument, ApiError> {
    let request = DescribeGroupsRequest { groups: vec![group.to_owned()], include_lag: with_lag };
    let described = req.api.groups.describe_groups(&req.context, request).await?;
    let entry = described.groups.into_iter().next().ok_or_else(argument_lookup::missing_result)?;
    Ok((entry.result?, described.coordinator).into())
}

async fn describe(req: RestRequest) -> Result<JsonResponse<GroupDocument>, HttpProblem> {
    Ok(load_group(&req, true).await?.into())
}

async fn get_lag(req: RestRequest) -> Result<JsonResponse<GroupLag>, HttpProblem> {
    let GroupDocument { summary, partitions, .. } = load_group(&req, true).await?;
    let GroupSummaryDocument { group_id, lag_records, lag_ms, lost_records, .. } = summary;
    Ok(GroupLag { group_id, lag_records, lag_ms, lost_records, partitions }.into())
}

async fn delete(req: RestRequest) -> Result<JsonResponse<DeleteGroupResultDocument>, HttpProblem> {
    let (group_id, dry_run) = (req.path_param("group"), req.query.flag("dry_run"));
    let request = DeleteGroupRequest { group: group_id.clone(), dry_run };
    req.api.groups.delete_group(&req.context, request).await?;
    Ok(DeleteGroupResultDocument { group_id, deleted: !dry_run }.into())
}

async fn list_offsets(req: RestRequest) -> Result<JsonResponse<CommittedOffsetList>, HttpProblem> {
    let request =
        FetchOffsetsRequest { group: req.path_param("group"), linearizable: true, ..Default::default() };
    let committed = req.api.groups.fetch_offsets(&req.context, request).await?;
    let entries =
        committed.into_iter().filter_map(|item| Some((item.topic_partition, item.result.ok()??).into()));
    Ok(CommittedOffsetList { offsets: entries.collect() }.into())
}

async fn commit(
    req: RestRequest,
    commit: CommitOffsetsBody,
) -> Result<JsonResponse<CommitResult>, HttpProblem> {
    let to_commit = |offset: &OffsetToCommit| PartitionCommit {
        topic_partition: TopicPartition {
            topic: offset.topic.clone(),
            partition: PartitionIndex(offset.partition),
        },
        offset: Offset(offset.offset),
        leader_epoch: None,
        metadata: offset.metadata.clone(),
    };
    let request = CommitOffsetsRequest {
        group: req.path_param("group"),
        member: None,
        offsets: commit.offsets.iter().map(to_commit).collect(),
    };
    let rejected = req.api.groups.commit_offsets_up_to_end(&req.context, request).await?;
    if let Some(first) = rejected.first().filter(|_| rejected.len() >= commit.offsets.len()) {
        return Err(first.error.clone().into());
    }
    let is_rejected = |offset: &OffsetToCommit| {
        rejected.iter().any(|entry| {
            entry.topic_partition.topic == offset.topic
                && entry.topic_partition.partition.0 == offset.partition
        })
    };
    let offsets = commit.offsets.iter().filter(|offset| !is_rejected(offset)).cloned().collect();
    let status = if rejected.is_empty() { StatusCode::OK } else { StatusCode::MULTI_STATUS };
    let rejected = rejected.into_iter().map(RejectedCommitDocument::from);
    Ok(JsonResponse { status, header: None, body: CommitResult { offsets, refused: rejected.collect() } })
}

async fn reset_offsets(
    req: RestRequest,
    reset: OffsetResetBody,
) -> Result<JsonResponse<OffsetResetResult>, HttpProblem> {
    let to = argument_lookup::parse_reset_target(&req.api, &reset.to)?;
    if reset.topic.is_none() && reset.partitions.is_some() {
        return Err(HttpProblem::invalid(
            "the field `partitions` requires the field `topic`",
            "set `topic` to the name of the topic that the partitions belong to",
        ));
    }
    // The API reads an empty list as all partitions, so such a request is only authorized and validated.
    let selects_nothing = reset.partitions.as_ref().is_some_and(Vec::is_empty);
    let partitions = reset.partitions.into_iter().flatten().map(PartitionIndex).collect();
    let scope = reset.topic.map(|topic| ResetPartitionSelection { topic, partitions });
    let dry_run = reset.dry_run.unwrap_or(false);
    let request = ResetOffsetsRequest {
        group: req.path_param("group"),
        scope: scope.into_iter().collect(),
        target: to,
        dry_run: dry_run || selects_nothing,
    };
    let mut moved = req.api.groups.reset_offsets(&req.context, request).await?;
    if selects_nothing {
        moved.clear();
    }
    Ok(OffsetResetResult { offsets: moved.into_iter().map(PartitionResetDocument::from).collect(), dry_run }
        .into())
}

async fn set_paused(req: RestRequest, paused: bool) -> Result<JsonResponse<GroupDocument>, HttpProblem> {
    let request = PauseGroupRequest { group: req.path_param("group"), paused };
    req.api.groups.pause_group(&req.context, request).await?;
    Ok(load_group(&req, false).await?.into())
}
