//! REST operations for topics: their settings, partitions and replica placement.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::time::Duration;

use api::{
    CreateOrUpdateTopicResult, CreateTopicRequest, DeleteTopicRequest, DeletedTopicDescription,
    DescribePartitionsRequest, PartitionDescription, PurgeTopicRequest, ReplicaDescription, TopicDescription,
    UndeleteTopicRequest, UpdateTopicRequest,
};
use engine::metadata::topic::setting_table::setting_key_list;
use http::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use wire::collect_map::CollectMap;
use wire::ids::TopicId;
use wire::topic_label::Selector;
use wire::topic_pattern::TopicPattern;

use super::framework::argument_lookup;
use super::framework::argument_lookup::millis;
use super::framework::operation_definition::{JsonResponse, RestRequest, operations};
use super::framework::query_params::{DRY_RUN, ParameterSpec, quote_input};
use crate::problem_json::HttpProblem;
use crate::response_struct_macro::document;

/// How long topic creation waits for the partitions to become writable.
const READY_TIMEOUT: Duration = Duration::from_secs(10);
/// Default number of topics per page.
const DEFAULT_PAGE_SIZE: usize = 1_000;

const LIST_PARAMETERS: &[ParameterSpec] = &[
    ParameterSpec::text(
        "name",
        "A substring of the name, or a pattern: `orders.*` matches one more name segment, `orders.>` \
             one or more",
    ),
    ParameterSpec::text(
        "label",
        "Return only topics with this label: `team=shop`, or `team` for any value. If repeated, all \
             must match",
    )
    .repeated(),
    ParameterSpec::number("limit", 1, 10_000, "Maximum number of topics (default: 1000)"),
    ParameterSpec::text("after", "Pagination cursor: the `next` value of the previous response"),
];
const PURGE_PARAMETERS: &[ParameterSpec] = &[
    ParameterSpec::text("id", "The topic ID, if several deleted topics had this name (default: all of them)"),
    ParameterSpec::flag("dry_run", "Validate the request without changing anything"),
];
const UNDELETE_PARAMETERS: &[ParameterSpec] = &[
    ParameterSpec::text(
        "id",
        "The topic ID, if several deleted topics had this name (default: the most recently deleted)",
    ),
    ParameterSpec::text("as", "Restore the topic under this new name"),
    ParameterSpec::flag("dry_run", "Validate the request without changing anything"),
];

operations! {
    "GET /api/v1/topics" "List topics by name" => new(list), parameters(LIST_PARAMETERS);
    "POST /api/v1/topics" "Create a topic" => with_json_body(create), succeeds_with(StatusCode::CREATED);
    "GET /api/v1/topics/{topic}" "Describe a topic and its partitions" => new(describe);
    "PATCH /api/v1/topics/{topic}" "Update a topic's settings or add partitions" => with_json_body(update);
    "DELETE /api/v1/topics/{topic}" "Delete a topic and its records" => new(delete), parameters(DRY_RUN);
    "GET /api/v1/deleted-topics" "List deleted topics that can be restored" => new(list_deleted);
    "DELETE /api/v1/deleted-topics/{topic}" "Permanently remove the deleted topics that have this name"
        => new(purge), parameters(PURGE_PARAMETERS);
    "POST /api/v1/topics/{topic}/undelete"
        "Restore a deleted topic with its records and committed offsets"
        => new(undelete), parameters(UNDELETE_PARAMETERS);
}

/// A page of topics, sorted by name.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Topics")]
struct TopicPageDocument {
    /// The topics. Fields that only the partition leaders know are null in this list.
    topics: Vec<TopicDocument>,
    /// The `after` value for the next page, or null on the last page.
    next: Option<String>,
}

document! {
    /// A topic.
     #[schemars(rename = "Topic")] struct TopicDocument from topic: TopicDescription {
        /// The topic name.
        name: String = topic.name,
        /// The unique topic ID. A later topic with the same name gets a different ID. Null if the topic has
        /// not been created (dry run).
        topic_id: Option<String> = topic.id.map(|id| id.to_string()),
        /// Number of partitions.
        partition_count: usize = topic.partitions.len(),
        /// Number of replicas per partition.
        replication_factor: u32 = topic.replication_factor,
        /// `ready`, or the number of partitions that have no leader or are under-replicated. `not changed` in
        /// a dry run.
        status: String = status,
        /// The effective value of every setting, as a string.
        config: BTreeMap<String, String> = topic.config,
        /// The settings that were set explicitly for this topic. The others have their default values, except
        /// that the tiering settings are listed only while the topic is tiered.
        overridden: Vec<String> = topic.overridden,
        /// User-defined labels, such as `team`: `shop`.
        labels: BTreeMap<String, String> = topic.labels,
        /// True if the topic is protected: it cannot be deleted, and its retention cannot be reduced.
        protected: bool = topic.protected,
        /// Why the topic is read-only, if it is: `mirrored` (a mirror writes it), `sealed` (a switchover
        /// moved it to another cluster) or `detached` (it is no longer mirrored).
        #[serde(skip_serializing_if = "Option::is_none")]
        read_only: Option<&'static str> = topic.read_only,
        /// The mirror that writes the topic, if there is one.
        #[serde(skip_serializing_if = "Option::is_none")]
        mirror: Option<String> = topic.mirror,
        /// The partitions, sorted by index.
        partitions: Vec<PartitionDocument> = topic.partitions.into_iter().map(PartitionDocument::from).collect(),
        /// Warnings from the broker.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        warnings: Vec<String> = Vec::new(),
        /// After creation, the time in milliseconds until all partitions were writable.
        #[serde(skip_serializing_if = "Option::is_none")]
        ready_ms: Option<u64> = None,
        /// True if this was a dry run and nothing was changed.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        dry_run: bool = false,
    } where {
        let leaderless = topic.partitions.iter().filter(|one| one.leader.is_none()).count();
        let wanted = usize::try_from(topic.replication_factor).unwrap_or(usize::MAX);
        let behind =
            topic.partitions.iter().filter(|one| one.isr.len() < one.replicas.len().max(wanted)).count();
        let status = match (leaderless, behind) {
            (0, 0) => "ready".to_owned(),
            (0, behind) => format!("{behind} under-replicated"),
            (leaderless, _) => format!("{leaderless} without leader"),
        };
    }
}

document! {
    /// A partition of a topic.
     #[schemars(rename = "Partition")] struct PartitionDocument from partition: PartitionDescription {
        /// The partition index, starting at 0.
        partition: u32 = partition.index.0,
        /// The current leader, or null if there is none.
        leader: Option<u32> = partition.leader.map(|broker| broker.0),
        /// Increases with each leader change.
        leader_epoch: u32 = partition.leader_epoch.0,
        /// The broker that leads the partition in normal operation.
        preferred_leader: Option<u32> = partition.preferred_leader.map(|broker| broker.0),
        /// The brokers that host a replica.
        replicas: Vec<u32> = ids(&partition.replicas),
        /// The in-sync replicas (ISR).
        isr: Vec<u32> = ids(&partition.isr),
        /// The first available offset. Null if the leader was not queried or did not respond.
        log_start_offset: Option<u64> = None,
        /// The offset after the last record.
        high_watermark: Option<u64> = None,
        /// Number of offsets between these two, without the gaps that recoveries have left.
        records: Option<u64> = None,
        /// Size on the leader's disk, in bytes.
        size_bytes: Option<u64> = None,
        /// The first offset that is read from the leader's disk. Earlier records are read from remote storage.
        local_start_offset: Option<u64> = None,
        /// The offset after the last record in remote storage. Null if there are no remote segments.
        remote_end_offset: Option<u64> = None,
        /// Size in remote storage, in bytes. A record can count both here and in `size_bytes`.
        remote_bytes: Option<u64> = None,
    } where {
        let ids = |brokers: &[wire::ids::BrokerId]| brokers.iter().map(|broker| broker.0).collect();
    }
}

impl TopicDocument {
    fn from_change(from_change: CreateOrUpdateTopicResult, dry_run: bool) -> Self {
        let ready_ms = from_change.ready_after.map(millis);
        let topic =
            Self { warnings: from_change.warnings, ready_ms, dry_run, ..Self::from(from_change.topic) };
        // A dry run has no leaders yet, so do not report them as missing.
        if dry_run { Self { status: "not changed".to_owned(), ..topic } } else { topic }
    }

    /// Fills in the offsets and sizes that the partition leaders report.
    fn add_leader_stats(&mut self, api: &api::Api, replicas: &[ReplicaDescription]) {
        for partition in &mut self.partitions {
            let is_leader = |replica: &&ReplicaDescription| {
                replica.topic_partition.partition.0 == partition.partition
                    && Some(replica.broker.0) == partition.leader
                    && replica.error.is_empty()
            };
            if let Some(leader) = replicas.iter().find(is_leader) {
                partition.log_start_offset = Some(leader.log_start.0);
                partition.high_watermark = Some(leader.last_stable_offset.0);
                let gaps = api.records.offset_gaps(&leader.topic_partition);
                partition.records = Some(gaps.count_records(leader.log_start..leader.last_stable_offset));
                partition.size_bytes = Some(leader.size_bytes);
                partition.local_start_offset = Some(leader.local_start.0);
                partition.remote_end_offset = leader.remote_end.map(|offset| offset.0);
                partition.remote_bytes = Some(leader.remote_bytes);
            }
        }
    }
}

/// The value of a topic setting.
#[derive(Deserialize, JsonSchema)]
#[serde(untagged, expecting = "a setting must be a string or a number")]
#[schemars(rename = "Setting")]
enum TopicSettingValue {
    /// A string, such as `7d`, `64MiB` or `none`.
    Text(String),
    /// An integer in the setting's unit.
    Number(u64),
    /// A ratio, such as 0.5.
    Share(f64),
}

impl TopicSettingValue {
    fn into_text(self) -> String {
        match self {
            Self::Text(text) => text,
            Self::Number(number) => number.to_string(),
            Self::Share(ratio) => ratio.to_string(),
        }
    }
}

/// A topic to create.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "NewTopic")]
struct CreateTopicBody {
    /// The topic name: 1 to 249 characters from a–z, A–Z, 0–9, `.`, `_` and `-`.
    #[schemars(regex(pattern = r"^[A-Za-z0-9-][A-Za-z0-9._-]{0,248}$"))]
    name: String,
    /// Number of partitions. Defaults to the broker's setting.
    #[schemars(range(max = 10_000))]
    partitions: Option<NonZeroU32>,
    /// Number of replicas per partition. Defaults to the broker's setting.
    #[schemars(range(max = 7))]
    replication_factor: Option<NonZeroU32>,
    #[schemars(description = format!("Settings that differ from the defaults: {}.", setting_key_list()))]
    #[schemars(extend("examples" = [{ "retention": "7d" }]))]
    config: Option<BTreeMap<String, TopicSettingValue>>,
    /// Up to 32 labels for finding the topic.
    #[schemars(extend("examples" = [{ "team": "shop" }]))]
    labels: Option<BTreeMap<String, String>>,
    /// Protect the topic, so that it cannot be deleted and its retention cannot be reduced.
    protected: Option<bool>,
    /// Validate the request without changing anything.
    dry_run: Option<bool>,
}

/// Changes to a topic.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "TopicChange")]
struct UpdateTopicBody {
    /// The new number of partitions. It cannot be lower than the current number.
    #[schemars(range(max = 10_000))]
    partitions: Option<NonZeroU32>,
    #[schemars(description = format!("Settings to change: {}. A null value restores the default.", setting_key_list()))]
    #[schemars(extend("examples" = [{ "retention": "7d" }]))]
    config: Option<BTreeMap<String, Option<TopicSettingValue>>>,
    /// Labels to set. A null value removes the label. Other labels are unchanged.
    #[schemars(extend("examples" = [{ "team": "billing", "old": null }]))]
    labels: Option<BTreeMap<String, Option<String>>>,
    /// True protects the topic from deletion and from reduced retention; false removes the protection.
    protected: Option<bool>,
    /// Validate the request without changing anything.
    dry_run: Option<bool>,
}

/// The result of deleting a topic.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "DeletedTopic")]
struct DeleteTopicResultDocument {
    /// The topic name.
    name: String,
    /// False if this was a dry run.
    deleted: bool,
    /// Maximum time until the disk space is reclaimed, in milliseconds.
    removed_after_ms: u64,
}

async fn list(req: RestRequest) -> Result<JsonResponse<TopicPageDocument>, HttpProblem> {
    let name = req.query.text("name").unwrap_or_default();
    let pattern = TopicPattern::is_pattern(name).then(|| TopicPattern::parse(name)).transpose()?;
    let labels = req.query.all("label").map(Selector::parse).collect::<Result<Vec<_>, _>>()?;
    let all = req.api.topics.describe_topics(&req.context, &[])?;
    let name_matches = |topic: &TopicDescription| match &pattern {
        Some(pattern) => pattern.matches(&topic.name),
        None => topic.name.contains(name),
    };
    let matching: Vec<TopicDescription> = all
        .into_iter()
        .filter_map(|named| named.result.ok())
        .filter(name_matches)
        .filter(|topic| labels.iter().all(|label| label.matches(&topic.labels)))
        .collect();
    let (matching, next) = req.query.paginate(DEFAULT_PAGE_SIZE, matching, |topic| &topic.name);
    Ok(TopicPageDocument { topics: matching.into_iter().map(TopicDocument::from).collect(), next }.into())
}

async fn create(req: RestRequest, body: CreateTopicBody) -> Result<JsonResponse<TopicDocument>, HttpProblem> {
    let dry_run = body.dry_run.unwrap_or(false);
    let config = body.config.unwrap_or_default().into_iter();
    let request = CreateTopicRequest {
        name: body.name,
        partitions: body.partitions.map_or(0, NonZeroU32::get),
        replication_factor: body.replication_factor.map_or(0, NonZeroU32::get),
        config: config.map(|(key, value)| (key, value.into_text())).collect_map(),
        labels: body.labels.unwrap_or_default(),
        protected: body.protected.unwrap_or(false),
        dry_run,
        wait: Some(READY_TIMEOUT),
        accepts_kafka_values: false,
        assignment: Vec::new(),
    };
    let topic =
        TopicDocument::from_change(req.api.topics.create_topic(&req.context, request).await?, dry_run);
    Ok(JsonResponse::created(format!("/api/v1/topics/{}", topic.name), topic))
}

async fn describe(req: RestRequest) -> Result<JsonResponse<TopicDocument>, HttpProblem> {
    let name = req.path_param("topic");
    let mut topic = TopicDocument::from(argument_lookup::find_topic(&req.api, &req.context, &name).await?);
    let request = DescribePartitionsRequest { topic: Some(name), ..Default::default() };
    topic.add_leader_stats(&req.api, &req.api.describe_partitions(&req.context, request).await?);
    Ok(topic.into())
}

async fn update(
    req: RestRequest,
    change: UpdateTopicBody,
) -> Result<JsonResponse<TopicDocument>, HttpProblem> {
    let dry_run = change.dry_run.unwrap_or(false);
    let (mut set, mut reset) = (BTreeMap::new(), Vec::new());
    for (key, value) in change.config.unwrap_or_default() {
        match value {
            Some(value) => drop(set.insert(key, value.into_text())),
            None => reset.push(key),
        }
    }
    let name = req.path_param("topic");
    argument_lookup::find_topic(&req.api, &req.context, &name).await?;
    let request = UpdateTopicRequest {
        name,
        partitions: change.partitions.map_or(0, NonZeroU32::get),
        set,
        reset,
        labels: change.labels.unwrap_or_default(),
        protected: change.protected,
        accepts_kafka_values: false,
        assignment: Vec::new(),
        dry_run,
    };
    let changed = req.api.topics.update_topic(&req.context, request).await?;
    Ok(TopicDocument::from_change(changed, dry_run).into())
}

/// The deleted topics that can be restored.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "DeletedTopics")]
struct RestorableTopicList {
    /// The topics, most recently deleted first.
    topics: Vec<DeletedTopicDocument>,
}

document! {
    /// A deleted topic whose data still exists.
    #[schemars(rename = "RestorableTopic")]
    struct DeletedTopicDocument from deleted: DeletedTopicDescription {
        /// The topic name.
        name: String = deleted.topic.name,
        /// The unique topic ID.
        topic_id: Option<String> = deleted.topic.id.map(|id| id.to_string()),
        /// When the topic was deleted, as Unix time in milliseconds.
        deleted_ms: i64 = deleted.deleted_ms,
        /// When the data will be removed, as Unix time in milliseconds. It is removed earlier if its disk space
        /// or its replicas are needed.
        removed_ms: i64 = deleted.purge_at_ms,
        /// Time remaining until the data is removed, in milliseconds.
        remaining_ms | left_ms: u64 = deleted.remaining_ms,
        /// User-defined labels.
        labels: BTreeMap<String, String> = deleted.topic.labels,
    }
}

async fn list_deleted(req: RestRequest) -> Result<JsonResponse<RestorableTopicList>, HttpProblem> {
    let topics =
        req.api.topics.deleted_topics(&req.context)?.into_iter().map(DeletedTopicDocument::from).collect();
    Ok(RestorableTopicList { topics }.into())
}

async fn undelete(req: RestRequest) -> Result<JsonResponse<TopicDocument>, HttpProblem> {
    let (name, dry_run) = (req.path_param("topic"), req.query.flag("dry_run"));
    let id = req.query.text("id").map(parse_topic_id).transpose()?;
    let new_name = req.query.text("as").map(str::to_owned);
    let request = UndeleteTopicRequest { name, id, new_name, dry_run };
    let topic = req.api.topics.undelete_topic(&req.context, request).await?;
    let restored = CreateOrUpdateTopicResult { topic, warnings: Vec::new(), ready_after: None };
    Ok(TopicDocument::from_change(restored, dry_run).into())
}

/// The result of a purge.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "PurgedTopics")]
struct PurgeResultDocument {
    /// The name of the topics.
    name: String,
    /// The IDs of the purged topics, most recently deleted first.
    topic_ids: Vec<String>,
    /// True if nothing was changed.
    dry_run: bool,
}

async fn purge(req: RestRequest) -> Result<JsonResponse<PurgeResultDocument>, HttpProblem> {
    let (name, dry_run) = (req.path_param("topic"), req.query.flag("dry_run"));
    // An ID that a script has left empty must not select all topics.
    let id = req.query.text_allow_empty("id").map(parse_topic_id).transpose()?;
    let request = PurgeTopicRequest { name: name.clone(), id, dry_run };
    let ids = req.api.topics.purge_topic(&req.context, request).await?;
    Ok(PurgeResultDocument { name, topic_ids: ids.iter().map(ToString::to_string).collect(), dry_run }.into())
}

fn parse_topic_id(text: &str) -> Result<TopicId, HttpProblem> {
    let hint = "find the ID with GET /api/v1/deleted-topics";
    text.parse().map_err(|_| HttpProblem::invalid(format!("invalid topic ID {}", quote_input(text)), hint))
}

async fn delete(req: RestRequest) -> Result<JsonResponse<DeleteTopicResultDocument>, HttpProblem> {
    let (name, dry_run) = (req.path_param("topic"), req.query.flag("dry_run"));
    argument_lookup::find_topic(&req.api, &req.context, &name).await?;
    let request = DeleteTopicRequest { name: name.clone(), dry_run };
    let deleted = req.api.topics.delete_topic(&req.context, request).await?;
    Ok(DeleteTopicResultDocument { name, deleted: !dry_run, removed_after_ms: deleted.removed_after_ms }
        .into())
}
