//! Topics: their settings, their partitions, and where those are.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::time::Duration;

use api::{
    CreateTopicRequest, CreatedTopic, DeleteTopicRequest, DeletedTopicDescription, DescribePartitionsRequest,
    PartitionDescription, ReplicaDescription, TopicDescription, UndeleteTopicRequest, UpdateTopicRequest,
};
use http::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use wire::ids::TopicId;
use wire::topic_label::Selector;
use wire::topic_pattern::TopicPattern;

use super::lookup::{self, millis};
use super::operation::{Answered, Asked, operations};
use super::query::{DRY_RUN, Parameter, shown};
use crate::document::document;
use crate::problem::Problem;

/// How long a creation waits until its partitions can be written.
const READY_WITHIN: Duration = Duration::from_secs(10);
/// Topics of one page.
const PAGE: usize = 1_000;

const LIST: &[Parameter] = &[
    Parameter::text(
        "name",
        "A substring of the name, or a pattern: `orders.*` matches one more name segment, `orders.>` \
             one or more",
    ),
    Parameter::text(
        "label",
        "Return only topics with this label: `team=shop`, or `team` for any value. If repeated, all \
             must match",
    )
    .repeated(),
    Parameter::number("limit", (1, 10_000), "Maximum number of topics (default: 1000)"),
    Parameter::text("after", "Pagination cursor: the `next` value of the previous response"),
];
const UNDELETE: &[Parameter] = &[
    Parameter::text(
        "id",
        "The topic ID, if several deleted topics had this name (default: the most recently deleted)",
    ),
    Parameter::text("as", "Restore the topic under this new name"),
    Parameter::flag("dry_run", "Validate the request without changing anything"),
];

operations! {
    "GET /api/v1/topics" "List topics by name" => new(list), parameters(LIST);
    "POST /api/v1/topics" "Create a topic" => taking(create), succeeds_with(StatusCode::CREATED);
    "GET /api/v1/topics/{topic}" "Describe a topic and its partitions" => new(describe);
    "PATCH /api/v1/topics/{topic}" "Update a topic's settings or add partitions" => taking(update);
    "DELETE /api/v1/topics/{topic}" "Delete a topic and its records" => new(delete), parameters(DRY_RUN);
    "GET /api/v1/deleted-topics" "List deleted topics that can be restored" => new(deleted);
    "POST /api/v1/topics/{topic}/undelete"
        "Restore a deleted topic with its records and committed offsets"
        => new(undelete), parameters(UNDELETE);
}

/// Topics, by name.
#[derive(Serialize, JsonSchema)]
struct Topics {
    /// The topics; what only their leaders know is null here.
    topics: Vec<Topic>,
    /// Where the next page begins; null = this is the last one.
    next: Option<String>,
}

document! {
    /// A topic.
    struct Topic from topic: TopicDescription {
        /// Its name.
        name: String = topic.name,
        /// Its identity: a later topic of the same name has another one. Null = it is only planned.
        topic_id: Option<String> = topic.id.map(|id| id.to_string()),
        /// How many partitions it has.
        partition_count: usize = topic.partitions.len(),
        /// Replicas of each partition.
        replication_factor: u32 = topic.replication_factor,
        /// `ready`, or what is missing.
        status: String = status,
        /// The value in force of every setting, as text.
        config: BTreeMap<String, String> = topic.config,
        /// Settings that were set for this topic; the others are defaults.
        overridden: Vec<String> = topic.overridden,
        /// What people say of it, such as `team`: `shop`.
        labels: BTreeMap<String, String> = topic.labels,
        /// True = it can neither be deleted nor told to keep less, until this is lifted.
        protected: bool = topic.protected,
        /// Its partitions, by number.
        partitions: Vec<Partition> = topic.partitions.into_iter().map(Partition::from).collect(),
        /// What the broker wants to be known.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        warnings: Vec<String> = Vec::new(),
        /// After a creation: how long until every partition could be written.
        #[serde(skip_serializing_if = "Option::is_none")]
        ready_ms: Option<u64> = None,
        /// True if nothing was changed.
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
    struct Partition from partition: PartitionDescription {
        /// Its number, from 0.
        partition: u32 = partition.index.0,
        /// The broker that leads it; null = there is none now.
        leader: Option<u32> = partition.leader.map(|broker| broker.0),
        /// Grows with each new leader.
        leader_epoch: u32 = partition.leader_epoch.0,
        /// The broker that leads when all is well.
        preferred_leader: Option<u32> = partition.preferred_leader.map(|broker| broker.0),
        /// Brokers that have a replica.
        replicas: Vec<u32> = ids(&partition.replicas),
        /// Those of them that are in sync.
        isr: Vec<u32> = ids(&partition.isr),
        /// First offset there is; null = nobody asked, or the leader did not answer.
        log_start_offset: Option<u64> = None,
        /// One past the last record.
        high_watermark: Option<u64> = None,
        /// Bytes on the leader's disk.
        size_bytes: Option<u64> = None,
    } where {
        let ids = |brokers: &[wire::ids::BrokerId]| brokers.iter().map(|broker| broker.0).collect();
    }
}

impl Topic {
    fn changed(changed: CreatedTopic, dry_run: bool) -> Self {
        let ready_ms = changed.ready.map(millis);
        let topic = Self { warnings: changed.warnings, ready_ms, dry_run, ..Self::from(changed.topic) };
        // A plan has no leaders yet, which is no fault of it.
        if dry_run { Self { status: "not changed".to_owned(), ..topic } } else { topic }
    }

    /// Takes over what the leaders say.
    fn fill(&mut self, replicas: &[ReplicaDescription]) {
        for partition in &mut self.partitions {
            let leads = |replica: &&ReplicaDescription| {
                replica.of.partition.0 == partition.partition
                    && Some(replica.broker.0) == partition.leader
                    && replica.error.is_empty()
            };
            if let Some(leader) = replicas.iter().find(leads) {
                partition.log_start_offset = Some(leader.log_start.0);
                partition.high_watermark = Some(leader.high_watermark.0);
                partition.size_bytes = Some(leader.size_bytes);
            }
        }
    }
}

/// Value of a setting.
#[derive(Deserialize, JsonSchema)]
#[serde(untagged, expecting = "a setting must be a string or a number")]
enum Setting {
    /// As text: `7d`, `64MiB`, `none`.
    Text(String),
    /// As a number of its unit.
    Number(u64),
    /// As a share, such as 0.5.
    Share(f64),
}

impl Setting {
    fn into_text(self) -> String {
        match self {
            Self::Text(text) => text,
            Self::Number(number) => number.to_string(),
            Self::Share(share) => share.to_string(),
        }
    }
}

/// A topic to create.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct NewTopic {
    /// 1 to 249 characters of a–z, A–Z, 0–9, `.`, `_` and `-`.
    #[schemars(regex(pattern = r"^[A-Za-z0-9-][A-Za-z0-9._-]{0,248}$"))]
    name: String,
    /// How many partitions it has; the broker's default unless told.
    #[schemars(range(max = 10_000))]
    partitions: Option<NonZeroU32>,
    /// Replicas of each partition; the broker's default unless told.
    #[schemars(range(max = 7))]
    replication_factor: Option<NonZeroU32>,
    /// Settings that differ from the defaults.
    #[schemars(extend("examples" = [{ "retention": "7d" }]))]
    config: Option<BTreeMap<String, Setting>>,
    /// Up to 32 short texts by which people find it.
    #[schemars(extend("examples" = [{ "team": "shop" }]))]
    labels: Option<BTreeMap<String, String>>,
    /// True = it can neither be deleted nor told to keep less, until that is lifted.
    protected: Option<bool>,
    /// Check everything, change nothing.
    dry_run: Option<bool>,
}

/// What to change of a topic.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct TopicChange {
    /// New number of partitions, not below the present one.
    #[schemars(range(max = 10_000))]
    partitions: Option<NonZeroU32>,
    /// Settings to change; null = back to the default.
    #[schemars(extend("examples" = [{ "retention": "7d" }]))]
    config: Option<BTreeMap<String, Option<Setting>>>,
    /// Labels to put in place; null = remove it. The others stay.
    #[schemars(extend("examples" = [{ "team": "billing", "old": null }]))]
    labels: Option<BTreeMap<String, Option<String>>>,
    /// True = it can neither be deleted nor told to keep less; false lifts that.
    protected: Option<bool>,
    /// Check everything, change nothing.
    dry_run: Option<bool>,
}

/// A topic that was deleted.
#[derive(Serialize, JsonSchema)]
struct DeletedTopic {
    /// Its name.
    name: String,
    /// False after a dry run.
    deleted: bool,
    /// When the disks have its room back, at the latest.
    removed_after_ms: u64,
}

async fn list(asked: Asked) -> Result<Answered<Topics>, Problem> {
    let name = asked.query.text("name").unwrap_or_default();
    let pattern = TopicPattern::is_pattern(name).then(|| TopicPattern::parse(name)).transpose()?;
    let labels = asked.query.all("label").map(Selector::parse).collect::<Result<Vec<_>, _>>()?;
    let all = asked.api.describe_topics(&asked.context, &[])?;
    let fits = |topic: &TopicDescription| match &pattern {
        Some(pattern) => pattern.matches(&topic.name),
        None => topic.name.contains(name),
    };
    let found: Vec<TopicDescription> = all
        .into_iter()
        .filter_map(|named| named.result.ok())
        .filter(fits)
        .filter(|topic| labels.iter().all(|label| label.matches(&topic.labels)))
        .collect();
    let (found, next) = asked.query.page(PAGE, found, |topic| &topic.name);
    Ok(Topics { topics: found.into_iter().map(Topic::from).collect(), next }.into())
}

async fn create(asked: Asked, new: NewTopic) -> Result<Answered<Topic>, Problem> {
    let dry_run = new.dry_run.unwrap_or(false);
    let config = new.config.unwrap_or_default().into_iter();
    let request = CreateTopicRequest {
        name: new.name,
        partitions: new.partitions.map_or(0, NonZeroU32::get),
        replication_factor: new.replication_factor.map_or(0, NonZeroU32::get),
        config: config.map(|(key, value)| (key, value.into_text())).collect(),
        labels: new.labels.unwrap_or_default(),
        protected: new.protected.unwrap_or(false),
        dry_run,
        wait: Some(READY_WITHIN),
    };
    let topic = Topic::changed(asked.api.create_topic(&asked.context, request).await?, dry_run);
    Ok(Answered::created(format!("/api/v1/topics/{}", topic.name), topic))
}

async fn describe(asked: Asked) -> Result<Answered<Topic>, Problem> {
    let name = asked.parameter("topic");
    let mut topic = Topic::from(lookup::topic(&asked.api, &asked.context, &name).await?);
    let request = DescribePartitionsRequest { topic: Some(name), ..Default::default() };
    topic.fill(&asked.api.describe_partitions(&asked.context, request).await?);
    Ok(topic.into())
}

async fn update(asked: Asked, change: TopicChange) -> Result<Answered<Topic>, Problem> {
    let dry_run = change.dry_run.unwrap_or(false);
    let (mut set, mut reset) = (BTreeMap::new(), Vec::new());
    for (key, value) in change.config.unwrap_or_default() {
        match value {
            Some(value) => drop(set.insert(key, value.into_text())),
            None => reset.push(key),
        }
    }
    let name = asked.parameter("topic");
    lookup::topic(&asked.api, &asked.context, &name).await?;
    let request = UpdateTopicRequest {
        name,
        partitions: change.partitions.map_or(0, NonZeroU32::get),
        set,
        reset,
        labels: change.labels.unwrap_or_default(),
        protected: change.protected,
        dry_run,
    };
    let changed = asked.api.update_topic(&asked.context, request).await?;
    Ok(Topic::changed(changed, dry_run).into())
}

/// Deleted topics that can come back.
#[derive(Serialize, JsonSchema)]
struct DeletedTopics {
    /// The one that was deleted last comes first.
    topics: Vec<Restorable>,
}

document! {
    /// A deleted topic whose data is still there.
    #[schemars(rename = "RestorableTopic")]
    struct Restorable from deleted: DeletedTopicDescription {
        /// Its name.
        name: String = deleted.topic.name,
        /// Its identity.
        topic_id: Option<String> = deleted.topic.id.map(|id| id.to_string()),
        /// When it was deleted, ms since 1970.
        deleted_ms: i64 = deleted.deleted_ms,
        /// When its data goes, ms since 1970; sooner if a disk runs short.
        removed_ms: i64 = deleted.removed_ms,
        /// How long that is from now.
        left_ms: u64 = deleted.left_ms,
        /// What people say of it.
        labels: BTreeMap<String, String> = deleted.topic.labels,
    }
}

async fn deleted(asked: Asked) -> Result<Answered<DeletedTopics>, Problem> {
    let topics = asked.api.deleted_topics(&asked.context)?.into_iter().map(Restorable::from).collect();
    Ok(DeletedTopics { topics }.into())
}

async fn undelete(asked: Asked) -> Result<Answered<Topic>, Problem> {
    let (name, dry_run) = (asked.parameter("topic"), asked.query.flag("dry_run"));
    let id = asked.query.text("id").map(topic_id).transpose()?;
    let new_name = asked.query.text("as").map(str::to_owned);
    let request = UndeleteTopicRequest { name, id, new_name, dry_run };
    Ok(Topic::from(asked.api.undelete_topic(&asked.context, request).await?).into())
}

fn topic_id(text: &str) -> Result<TopicId, Problem> {
    let hint = "find the ID with GET /api/v1/deleted-topics";
    text.parse().map_err(|_| Problem::invalid(format!("invalid topic ID {}", shown(text)), hint))
}

async fn delete(asked: Asked) -> Result<Answered<DeletedTopic>, Problem> {
    let (name, dry_run) = (asked.parameter("topic"), asked.query.flag("dry_run"));
    lookup::topic(&asked.api, &asked.context, &name).await?;
    let request = DeleteTopicRequest { name: name.clone(), dry_run };
    let deleted = asked.api.delete_topic(&asked.context, request).await?;
    Ok(DeletedTopic { name, deleted: !dry_run, removed_after_ms: deleted.removed_after_ms }.into())
}
