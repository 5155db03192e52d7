//! Consumer groups: who reads, how far they are, and where they go on.

use api::{
    CommitOffsetsRequest, Committed, DeleteGroupRequest, DescribeGroupsRequest, FetchOffsetsRequest,
    GroupDescription, GroupMember, GroupPartition, GroupSummary, Lag, PartitionCommit, PauseGroupRequest,
    RefusedCommit, ResetOffset, ResetOffsetsRequest, ResetScope,
};
use http::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use wire::api_error::ApiError;
use wire::ids::{BrokerId, MemberId, Offset, PartitionIndex, TopicPartition};

use super::lookup;
use super::operation::{Answered, Asked, operations};
use super::query::{DRY_RUN, Parameter};
use crate::document::document;
use crate::problem::{Problem, ProblemDocument};

/// Groups of one page; so many are described at once.
const PAGE: usize = 1_000;

const LIST: &[Parameter] = &[
    Parameter::text("name", "Return only groups whose ID contains this text"),
    Parameter::number("limit", (1, 1_000), "Maximum number of groups (default: 1000)"),
    Parameter::text("after", "Pagination cursor: the `next` value of the previous response"),
];

operations! {
    "GET /api/v1/groups" "List consumer groups" => new(list), parameters(LIST);
    "GET /api/v1/groups/{group}" "Describe a group, its members and its lag" => new(describe);
    "DELETE /api/v1/groups/{group}" "Delete a group that has no members" => new(delete), parameters(DRY_RUN);
    "GET /api/v1/groups/{group}/lag" "Get the lag of a group" => new(lag);
    "GET /api/v1/groups/{group}/offsets" "List committed offsets" => new(offsets);
    "POST /api/v1/groups/{group}/offsets" "Commit offsets for a group that has no members" => taking(commit);
    "POST /api/v1/groups/{group}/offsets/reset" "Reset committed offsets" => taking(move_offsets);
    "POST /api/v1/groups/{group}/pause" "Pause consumption by the group's members"
        => new(|asked| set_paused(asked, true));
    "POST /api/v1/groups/{group}/resume" "Resume consumption by the group's members" => new(|asked| set_paused(asked, false));
}

/// Consumer groups.
#[derive(Serialize, JsonSchema)]
struct Groups {
    /// By id.
    groups: Vec<Summary>,
    /// Where the next page begins; null = this is the last one.
    next: Option<String>,
}

document! {
    /// A consumer group in short.
    struct Summary from (group, lag): (GroupSummary, Option<Lag>) {
        /// Its id.
        group_id: String = group.id.0,
        /// `empty`, `rebalancing` or `stable`.
        state: &'static str = group.phase.name(),
        /// True if its members shall not read.
        paused: bool = group.paused,
        /// False while its members use the Kafka classic protocol.
        pausable: bool = group.own_assignor.is_none(),
        /// How many members it has.
        member_count: u32 = group.members,
        /// Partitions of the topics that it reads.
        partition_count: u32 = group.partitions,
        /// These topics.
        topics: Vec<String> = group.topics,
        /// How partitions are shared out: `sticky`, `range`, `round_robin`, or what Kafka's clients have agreed on.
        assignor: String = assignor,
        /// Rebalances so far.
        generation: u64 = group.generation.0,
        /// Since when it has neither members nor commits; null = it has.
        idle_since_ms: Option<i64> = group.idle_since_ms,
        /// Records behind; null = a leader did not answer.
        lag_records: Option<u64> = lag.map(|lag| lag.records),
        /// Age of the oldest record that is not committed.
        lag_ms: Option<u64> = lag.map(|lag| lag.ms),
        /// Records that were removed before they were committed, and would be the next to read.
        lost_records: Option<u64> = lag.map(|lag| lag.lost),
    } where {
        // Who has read nothing yet is behind by nobody knows how much.
        let lag = lag.filter(|_| group.partitions > 0);
        let assignor = group.assignor_name().to_owned();
    }
}

document! {
    /// A consumer group.
    struct Group from (group, coordinator): (GroupDescription, Option<BrokerId>) {
        #[serde(flatten)]
        summary: Summary = (group.summary, group.lag).into(),
        /// The broker that keeps the sessions; null = none is known.
        coordinator: Option<u32> = coordinator.map(|broker| broker.0),
        /// The last rebalance.
        last_rebalance: Option<LastRebalance> = last_rebalance,
        /// Its members.
        members: Vec<Member> = group.members.into_iter().map(Member::from).collect(),
        /// Its partitions.
        partitions: Vec<Reading> = group.partitions.into_iter().map(Reading::from).collect(),
    } where {
        let last_rebalance = group.last_rebalance.map(|last| LastRebalance {
            reason: last.cause.to_string(),
            time_ms: last.time_ms,
            moved: last.moved,
        });
    }
}

/// The last time that partitions changed hands.
#[derive(Serialize, JsonSchema)]
struct LastRebalance {
    /// Why.
    reason: String,
    /// When; null = it is not known.
    time_ms: Option<i64>,
    /// Partitions that left a member which was there.
    moved: u32,
}

document! {
    /// A member of a group.
    struct Member from one: GroupMember {
        /// Its id.
        member_id: String = one.id.to_string(),
        /// `group.instance.id` of a member that keeps its partitions while it restarts.
        instance_id: Option<String> = member.instance,
        /// What it calls itself.
        client_id: String = member.client_id,
        /// Where it connects from.
        host: String = member.host,
        /// Topics that it reads.
        topics: Vec<String> = member.subscription.topics.into_iter().collect(),
        /// Patterns of topics that it reads.
        patterns: Vec<String> = member.subscription.patterns.iter().map(ToString::to_string).collect(),
        /// The assignor that it would like.
        assignor: Option<&'static str> = member.assignor.map(|assignor| assignor.name()),
        /// Silence after which it is expelled.
        session_timeout_ms: u32 = member.session_timeout_ms,
        /// When it joined.
        joined_ms: i64 = member.joined_ms,
        /// It closed and is expected back.
        away: bool = member.away,
        /// Partitions that it owns.
        partitions: u32 = one.partitions,
    } where {
        let member = one.member;
    }
}

document! {
    /// Where a group stands in a partition.
    struct Reading from partition: GroupPartition {
        /// The topic.
        topic: String = partition.of.topic,
        /// The partition.
        partition: u32 = partition.of.partition.0,
        /// Who reads it.
        member_id: Option<String> = id(partition.owner),
        /// Who gets it once that one has let go.
        next_member_id: Option<String> = id(partition.next_owner),
        /// The next record to read; null = nothing was committed.
        committed_offset: Option<u64> = committed.map(|committed| committed.offset.0),
        /// The consumer's own text.
        metadata: String = committed.map(|committed| committed.metadata.clone()).unwrap_or_default(),
        /// When it was committed.
        committed_ms: Option<i64> = committed.map(|committed| committed.time_ms),
        /// First offset there is; null = the leader did not answer.
        log_start_offset: Option<u64> = position.map(|position| position.log_start.0),
        /// One past the last record.
        high_watermark: Option<u64> = position.map(|position| position.high_watermark.0),
        /// Records behind.
        lag_records: Option<u64> = position.map(|position| position.lag.records),
        /// Age of the oldest record that is not committed.
        lag_ms: Option<u64> = position.map(|position| position.lag.ms),
        /// Records that were removed before they were committed, and would be the next to read.
        lost_records: Option<u64> = position.map(|position| position.lag.lost),
    } where {
        let id = |member: Option<MemberId>| member.map(|id| id.to_string());
        let position = partition.position.and_then(Result::ok);
        let committed = partition.committed.as_ref();
    }
}

/// How far a group is behind.
#[derive(Serialize, JsonSchema)]
struct GroupLag {
    /// The group.
    group_id: String,
    /// Records behind; null = a leader did not answer.
    lag_records: Option<u64>,
    /// Age of the oldest record that is not committed.
    lag_ms: Option<u64>,
    /// Records that were removed before they were committed, and would be the next to read.
    lost_records: Option<u64>,
    /// The same of each partition.
    partitions: Vec<Reading>,
}

/// What a group has committed.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Offsets")]
struct Offsets {
    /// One for each partition.
    offsets: Vec<CommittedOffset>,
}

document! {
    /// What is committed for a partition.
    struct CommittedOffset from (of, committed): (TopicPartition, Committed) {
        /// The topic.
        topic: String = of.topic,
        /// The partition.
        partition: u32 = of.partition.0,
        /// The next record to read.
        offset: u64 = committed.offset.0,
        /// The consumer's own text.
        metadata: String = committed.metadata,
        /// When it was committed.
        committed_ms: i64 = committed.time_ms,
    }
}

/// Offsets to commit.
#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "Commit")]
#[serde(deny_unknown_fields)]
struct Commit {
    /// One for each partition.
    offsets: Vec<NewOffset>,
}

/// An offset to commit.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct NewOffset {
    /// The topic.
    topic: String,
    /// The partition.
    partition: u32,
    /// The next record to read: one more than the last that is done.
    #[schemars(range(max = 9_223_372_036_854_775_807_i64))]
    offset: u64,
    /// The consumer's own text.
    #[serde(default)]
    metadata: String,
}

/// What became of a commit.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "CommitAnswer")]
struct CommitAnswer {
    /// What was committed.
    offsets: Vec<NewOffset>,
    /// What was not, and why.
    refused: Vec<RefusedOffset>,
}

document! {
    /// An offset that was not committed.
    struct RefusedOffset from refused: RefusedCommit {
        /// The topic.
        topic: String = refused.of.topic,
        /// The partition.
        partition: u32 = refused.of.partition.0,
        /// Why.
        error: ProblemDocument = refused.error.into(),
    }
}

/// Where committed offsets shall go.
#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "Reset")]
#[serde(deny_unknown_fields)]
struct Reset {
    /// `earliest`, `latest`, an offset, `-100` for a hundred records before the end, `@2026-11-20T10:00Z` or `@-15m`.
    to: String,
    /// Only offsets of this topic; else all that the group has.
    topic: Option<String>,
    /// Only these partitions of the topic.
    partitions: Option<Vec<u32>>,
    /// Say where the offsets would go, and change nothing.
    dry_run: Option<bool>,
}

/// Offsets that were moved.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Moved")]
struct Moved {
    /// One for each partition.
    offsets: Vec<MovedOffset>,
    /// True if nothing was changed.
    dry_run: bool,
}

document! {
    /// Where the offset of a partition went, or would go.
    struct MovedOffset from moved: ResetOffset {
        /// The topic.
        topic: String = moved.of.topic,
        /// The partition.
        partition: u32 = moved.of.partition.0,
        /// What was committed; null = nothing.
        from: Option<u64> = moved.before.map(|offset| offset.0),
        /// What is committed now.
        to: u64 = moved.after.0,
        /// First offset there is.
        log_start_offset: u64 = moved.log_start.0,
        /// One past the last record.
        high_watermark: u64 = moved.high_watermark.0,
    }
}

/// A group that was deleted.
#[derive(Serialize, JsonSchema)]
struct DeletedGroup {
    /// Its id.
    group_id: String,
    /// False after a dry run.
    deleted: bool,
}

async fn list(asked: Asked) -> Result<Answered<Groups>, Problem> {
    let all = asked.api.list_groups(&asked.context, asked.query.text("name").unwrap_or_default())?;
    let ids: Vec<String> = all.into_iter().map(|group| group.id.0).collect();
    let (wanted, next) = asked.query.page(PAGE, ids, String::as_str);
    if wanted.is_empty() {
        return Ok(Groups { groups: Vec::new(), next }.into());
    }
    let request = DescribeGroupsRequest { groups: wanted, lag: true };
    let described = asked.api.describe_groups(&asked.context, request).await?;
    // One may have been deleted since it was listed.
    let found = described.groups.into_iter().filter_map(|named| named.result.ok());
    let groups = found.map(|group| (group.summary, group.lag).into()).collect();
    Ok(Groups { groups, next }.into())
}

/// The group, also if another broker heard of it a moment ago.
async fn found(asked: &Asked, with_lag: bool) -> Result<Group, Problem> {
    let group = asked.parameter("group");
    let first = look(asked, &group, with_lag).await;
    if first.is_ok() {
        return first.map_err(Problem::from);
    }
    // Asked for what is committed now, the broker catches up with the metadata.
    let request = FetchOffsetsRequest { group: group.clone(), linearizable: true, ..Default::default() };
    asked.api.fetch_offsets(&asked.context, request).await?;
    look(asked, &group, with_lag).await.map_err(Problem::from)
}

async fn look(asked: &Asked, group: &str, with_lag: bool) -> Result<Group, ApiError> {
    let request = DescribeGroupsRequest { groups: vec![group.to_owned()], lag: with_lag };
    let described = asked.api.describe_groups(&asked.context, request).await?;
    let named = described.groups.into_iter().next().ok_or_else(lookup::nothing)?;
    Ok((named.result?, described.coordinator).into())
}

async fn describe(asked: Asked) -> Result<Answered<Group>, Problem> {
    Ok(found(&asked, true).await?.into())
}

async fn lag(asked: Asked) -> Result<Answered<GroupLag>, Problem> {
    let Group { summary, partitions, .. } = found(&asked, true).await?;
    let Summary { group_id, lag_records, lag_ms, lost_records, .. } = summary;
    Ok(GroupLag { group_id, lag_records, lag_ms, lost_records, partitions }.into())
}

async fn delete(asked: Asked) -> Result<Answered<DeletedGroup>, Problem> {
    let (group_id, dry_run) = (asked.parameter("group"), asked.query.flag("dry_run"));
    let request = DeleteGroupRequest { group: group_id.clone(), dry_run };
    asked.api.delete_group(&asked.context, request).await?;
    Ok(DeletedGroup { group_id, deleted: !dry_run }.into())
}

async fn offsets(asked: Asked) -> Result<Answered<Offsets>, Problem> {
    let request =
        FetchOffsetsRequest { group: asked.parameter("group"), linearizable: true, ..Default::default() };
    let committed = asked.api.fetch_offsets(&asked.context, request).await?;
    let known = committed.into_iter().filter_map(|item| Some((item.of, item.result.ok()??).into()));
    Ok(Offsets { offsets: known.collect() }.into())
}

async fn commit(asked: Asked, commit: Commit) -> Result<Answered<CommitAnswer>, Problem> {
    let wanted = |offset: &NewOffset| PartitionCommit {
        of: TopicPartition { topic: offset.topic.clone(), partition: PartitionIndex(offset.partition) },
        offset: Offset(offset.offset),
        leader_epoch: None,
        metadata: offset.metadata.clone(),
    };
    let request = CommitOffsetsRequest {
        group: asked.parameter("group"),
        member: None,
        offsets: commit.offsets.iter().map(wanted).collect(),
    };
    let refused = asked.api.commit_offsets_up_to_end(&asked.context, request).await?;
    if let Some(first) = refused.first().filter(|_| refused.len() >= commit.offsets.len()) {
        return Err(first.error.clone().into());
    }
    let is_refused = |offset: &NewOffset| {
        refused.iter().any(|one| one.of.topic == offset.topic && one.of.partition.0 == offset.partition)
    };
    let offsets = commit.offsets.iter().filter(|offset| !is_refused(offset)).cloned().collect();
    let status = if refused.is_empty() { StatusCode::OK } else { StatusCode::MULTI_STATUS };
    let refused = refused.into_iter().map(RefusedOffset::from);
    Ok(Answered { status, header: None, body: CommitAnswer { offsets, refused: refused.collect() } })
}

async fn move_offsets(asked: Asked, reset: Reset) -> Result<Answered<Moved>, Problem> {
    let to = lookup::target(&asked.api, &reset.to)?;
    let partitions = reset.partitions.unwrap_or_default().into_iter().map(PartitionIndex).collect::<Vec<_>>();
    if reset.topic.is_none() && !partitions.is_empty() {
        return Err(Problem::invalid(
            "partitions requires topic",
            "set topic to the topic that the partitions belong to",
        ));
    }
    let scope = reset.topic.map(|topic| ResetScope { topic, partitions });
    let dry_run = reset.dry_run.unwrap_or(false);
    let request = ResetOffsetsRequest {
        group: asked.parameter("group"),
        scope: scope.into_iter().collect(),
        to,
        dry_run,
    };
    let moved = asked.api.reset_offsets(&asked.context, request).await?;
    Ok(Moved { offsets: moved.into_iter().map(MovedOffset::from).collect(), dry_run }.into())
}

async fn set_paused(asked: Asked, paused: bool) -> Result<Answered<Group>, Problem> {
    let request = PauseGroupRequest { group: asked.parameter("group"), paused };
    asked.api.pause_group(&asked.context, request).await?;
    Ok(found(&asked, false).await?.into())
}
