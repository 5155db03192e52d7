//! Table and JSON output for topics.

use client::Client;
use serde_json::{Value, json};
use wire::pb;
use wire::topic_label::Selector;

use crate::command::format_helpers::{format_retention, non_empty, topic_status};
use crate::context::CommandContext;
use crate::output::{Row, kind};

kind! {
    /// The columns and JSON fields of a topic.
    pub(super) TOPICS = "topics" [
        name "TOPIC", partition_count "PARTITIONS" Number, replication_factor "RF" Number,
        "RETENTION" = format_retention(topic), status "STATUS", topic_id "ID" + wide, overridden "OVERRIDDEN" + wide,
        protected "PROTECTED" + wide, labels "LABELS" + wide, "DESCRIPTION" + wide = description(topic)
    ] topic_row(topic: &pb::TopicInfo)
    name: "string", "topic name" = topic.name;
    topic_id: "string", "unique topic ID; a recreated topic gets a new ID" = topic.topic_id;
    partition_count: "number", "number of partitions" = topic.partitions.len();
    replication_factor: "number", "number of replicas per partition" = topic.replication_factor;
    status: "string", "ready, or a summary of the problem" = topic_status(topic);
    config: "object", "effective value of every setting" = topic.config;
    overridden: "array of string", "settings that differ from the default" = topic.overridden;
    labels: "object", "labels, such as {\"team\": \"shop\"}" = topic.labels;
    protected: "boolean", "true if the topic cannot be deleted or have its retention reduced" = topic.protected;
    partitions: "array of object",
        "partition, leader (or null), leader_epoch, preferred_leader, replicas, isr, raft_group; describe adds \
         local_start_offset, remote_end_offset and remote_bytes for a tiered topic"
        = topic.partitions.iter().map(partition_json).collect::<Vec<_>>();
    read_only: "string or null", "list and describe: why the topic is read-only: mirrored (a mirror writes \
        it), sealed (moved by a switchover) or detached (no longer mirrored); null if the topic is writable";
    mirror: "string or null", "list and describe: the mirror that writes the topic";
    ready_ms: "number", "create: time until every partition had a leader";
    dry_run: "boolean", "true if nothing was changed";
    warnings: "array of string", "warnings returned by the broker";
    compacting_partitions: "number", "compact: number of partitions on which compaction started";
    deleted_ms: "number", "with --deleted: deletion time in milliseconds since the Unix epoch";
    removed_ms: "number", "with --deleted: time when the data is purged, in milliseconds since the Unix epoch";
    left_ms: "number", "with --deleted: time remaining until the data is purged";
    deleted: "boolean", "delete: true if the topic was deleted";
    removed_after_ms: "number", "delete: maximum time until the disk space is reclaimed";
}

/// The position of `STATUS` in [`TOPICS`].
const STATUS_COLUMN: usize = 4;

impl Row {
    /// Overrides the topic status that was derived from the partitions.
    pub(super) fn set_status(&mut self, status: String) {
        self.add("status", json!(status));
        if let Some(cell) = self.cells.get_mut(STATUS_COLUMN) {
            *cell = status;
        }
    }
}

/// Marks the rows of read-only topics, and returns those topics. If the request fails, for example on an
/// older broker, the rows stay unchanged.
pub(super) async fn mark_read_only(
    context: &CommandContext,
    client: &Client,
    rows: &mut [Row],
) -> Vec<pb::ReadOnlyTopic> {
    let request = context.log_request("Mirrors/ListReadOnlyTopics", pb::ListReadOnlyTopicsRequest {});
    let Ok(response) = client.mirrors().list_read_only_topics(request).await else { return Vec::new() };
    for row in rows {
        let found = response.topics.iter().find(|topic| topic.topic == row.name);
        row.add("read_only", json!(found.map(|topic| &topic.state)));
        row.add("mirror", json!(found.and_then(|topic| non_empty(&topic.mirror))));
        if let Some((topic, status)) = found.zip(row.cells.get_mut(STATUS_COLUMN)) {
            *status = format!("{status}, {}", topic.state);
        }
    }
    response.topics
}

/// The rows of `topic list`. Stale metadata still names the leaders from before the outage, so the status then comes from the
/// brokers that respond now.
pub(super) async fn current_rows(
    context: &CommandContext,
    topics: &[pb::TopicInfo],
    is_stale: bool,
) -> Vec<Row> {
    let mut rows: Vec<Row> = topics.iter().map(topic_row).collect();
    if !is_stale {
        return rows;
    }
    let request = context.log_request("Admin/ClusterStatus", pb::ClusterStatusRequest {});
    let cluster = match context.client() {
        Ok(client) => client.admin().cluster_status(request).await.ok(),
        Err(_) => None,
    };
    for (row, topic) in rows.iter_mut().zip(topics) {
        row.set_status(status_in_outage(topic, cluster.as_ref()));
    }
    rows
}

/// Computes a topic's status from the live cluster status. `cluster` is `None` if the caller is not
/// authorized to see it, or if the request failed.
fn status_in_outage(topic: &pb::TopicInfo, cluster: Option<&pb::ClusterStatusResponse>) -> String {
    /// The broker truncates each list of partitions to this length.
    const MAX_LISTED_PARTITIONS: usize = 1_000;
    let Some(cluster) = cluster else { return "unknown".to_owned() };
    let lists = [&cluster.leaderless, &cluster.without_majority];
    let is_complete = lists.iter().all(|list| list.len() < MAX_LISTED_PARTITIONS);
    match (lists.into_iter().flatten().filter(|partition| partition.topic == topic.name).count(), is_complete)
    {
        (0, true) => topic_status(topic),
        (0, false) => "unknown".to_owned(),
        (unavailable, true) => format!("{unavailable} unavailable"),
        (unavailable, false) => format!("at least {unavailable} unavailable"),
    }
}

pub(super) fn partition_json(partition: &pb::PartitionInfo) -> Value {
    json!({
        "partition": partition.partition, "leader": partition.leader, "leader_epoch": partition.leader_epoch,
        "preferred_leader": partition.preferred_leader, "replicas": partition.replicas, "isr": partition.isr,
        "raft_group": partition.raft_group,
    })
}

/// Formats labels as `team=shop, env=test`, or `-` if there are none.
pub(super) fn labels_text(topic: &pb::TopicInfo) -> String {
    let labels: Vec<String> = topic.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    if labels.is_empty() { "-".to_owned() } else { labels.join(", ") }
}

/// Returns the topic's description, or `-` if it has none.
pub(super) fn description(topic: &pb::TopicInfo) -> String {
    let text = topic.config.get("description").filter(|text| !text.is_empty());
    text.map_or_else(|| "-".to_owned(), String::clone)
}

/// Returns true if the topic's name contains `filter` and its labels match all selectors.
pub(super) fn matches_filter(topic: &pb::TopicInfo, filter: Option<&str>, labels: &[Selector]) -> bool {
    filter.is_none_or(|part| topic.name.contains(part))
        && labels.iter().all(|label| label.matches(&topic.labels))
}
