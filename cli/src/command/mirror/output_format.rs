//! Table and JSON output for mirrors.

use serde_json::Value;
use wire::pb;

use crate::command::format_helpers::non_empty;
use crate::output::{CommandOutput, Row, kind, render};
use crate::value_syntax::{format_count, format_duration_ms, pluralize};

kind! {
    pub(super) MIRRORS = "mirrors" [
        name "MIRROR", from "FROM", state "STATE", "TOPICS" = count_topics_by_state(mirror),
        lag_records "LAG" Count = lag_cell(&mirror.topics),
        lag_ms "LAG TIME" Lag, lost_records "LOST" Count, patterns "PATTERNS" + wide, source_cluster "SOURCE CLUSTER" + wide
    ] mirror_row(mirror: &pb::Mirror)
    name: "string", "mirror name" = mirror.name;
    from: "array of string", "bootstrap addresses of the source cluster" = mirror.from;
    patterns: "array of string", "topic names and patterns that select the topics" = mirror.patterns;
    state: "string", "active, paused, switching (a switchover is in progress) or promoted (the copies are \
        writable)" = mirror.state;
    warnings: "array of string", "warnings, such as unsupported topic settings or the reason why a \
        switchover is waiting" = mirror.warnings;
    source_cluster: "string", "ID of the source cluster" = mirror.source_cluster;
    created_ms: "number", "creation time in milliseconds since the Unix epoch" = mirror.created_ms;
    schemas: "boolean", "true if the schema registry is copied" = mirror.schemas;
    users: "boolean", "true if users, API tokens, ACLs and quotas are copied" = mirror.users;
    excluded_groups: "array of string", "consumer groups and queues that are not copied" = mirror.excluded_groups;
    replication_factor: "number or null", "replication factor of the copies; null for the default" = mirror.replication_factor;
    source_user: "string or null", "user name with which the mirror authenticates to the source cluster" = non_empty(&mirror.source_user);
    source_tls: "boolean", "true if connections to the source cluster use TLS" = mirror.source_tls;
    lag_records: "number", "total lag of the topics" = mirror.topics.iter().map(|topic| topic.lag_records).sum::<u64>();
    lag_unknown: "boolean", "true if lag_records is only a lower bound" = mirror.topics.iter().any(is_lag_unknown);
    lag_ms: "number", "highest lag of any topic, in milliseconds" = mirror.topics.iter().map(|topic| topic.lag_ms).max().unwrap_or(0);
    lost_records: "number", "records that the source cluster deleted before they were copied"
        = mirror.topics.iter().map(|topic| topic.lost_records).sum::<u64>();
    topics: "array of object",
        "topic, partitions, state (mirroring, unreachable, stopped or promoted), reason, lag_records, lag_unknown, \
        lag_ms, lost_records, local_records"
        = mirror.topics.iter().map(|topic| topic_row(topic).json).collect::<Vec<Value>>();
    deleted: "boolean", "delete: true if the mirror was deleted";
}

kind! {
    TOPICS = "topics" [
        topic "TOPIC", partitions "PARTITIONS" Number, state "STATE",
        lag_records "LAG" Count = lag_cell(std::slice::from_ref(copy)), lag_ms "LAG TIME" Lag, lost_records "LOST" Count
    ] topic_row(copy: &pb::MirroredTopic)
    topic: "string", "topic name" = copy.topic;
    partitions: "number", "number of partitions" = copy.partitions;
    state: "string", "mirroring, unreachable, stopped or promoted" = copy.state;
    reason: "string or null", "why the topic is unreachable or stopped" = non_empty(&copy.reason);
    lag_records: "number", "offsets that remain to be copied" = copy.lag_records;
    lag_unknown: "boolean", "true if lag_records is only a lower bound" = is_lag_unknown(copy);
    lag_ms: "number", "lag time in milliseconds" = copy.lag_ms;
    lost_records: "number", "records that the source cluster deleted before they were copied" = copy.lost_records;
    local_records: "number or null", "offsets in this cluster's topic; null if unknown" = copy.local_records;
}

kind! {
    pub(super) UNSEALED_TOPICS = "topics" [topic "TOPIC", status "STATUS"] unsealed_row(name: &str)
    topic: "string", "topic name" = name;
    status: "string", "writable" = "writable";
}

/// Builds the output of `mirror status`: a heading, a table of the topics, and their problems.
pub(super) fn status(mirror: &pb::Mirror) -> CommandOutput {
    let mut lines =
        vec![format!("mirror {}   from {}   {}", mirror.name, mirror.from.join(","), mirror.state)];
    let rows: Vec<Row> = mirror.topics.iter().map(topic_row).collect();
    lines.push(render(&TOPICS, &rows, false));
    let failing = mirror.topics.iter().filter(|topic| !topic.reason.is_empty());
    lines.extend(failing.map(|topic| format!("{}: {}", topic.topic, topic.reason)));
    lines.extend(mirror.users.then(|| "includes users, API tokens, ACLs and quotas".to_owned()));
    if !mirror.excluded_groups.is_empty() {
        lines.push(format!("excluded groups: {}", mirror.excluded_groups.join(", ")));
    }
    lines.extend(mirror.warnings.iter().map(|warning| format!("warning: {warning}")));
    let no_topics = format!("no topic that matches {} has been copied yet", mirror.patterns.join(", "));
    let output = CommandOutput::single(&MIRRORS, mirror_row(mirror)).detail(lines.join("\n"));
    let stopped = mirror.topics.iter().filter(|topic| topic.state == "stopped" && mirror.state != "promoted");
    stopped
        .map(|topic| {
            format!(
                "to rename the copy and start again: altair-cli mirror resync {} --topic {}",
                mirror.name, topic.topic
            )
        })
        .fold(output.note_if(rows.is_empty(), no_topics), CommandOutput::note)
}

/// Describes the records that a failover would leave behind.
pub(super) fn failover_loss(topic: &pb::MirroredTopic) -> String {
    let (records, time) = (pluralize(topic.lag_records, "record"), format_duration_ms(topic.lag_ms));
    if !is_lag_unknown(topic) {
        return format!("{}: the last known lag is {records} and {time}", topic.topic);
    }
    let mut text = format!("warning: {}: the lag is unknown", topic.topic);
    text.extend((topic.lag_records > 0).then(|| format!(", but at least {records}")));
    text.extend((topic.lag_ms > 0).then(|| format!("; the writes of the last {time} may be missing")));
    text.extend(
        (!topic.reason.is_empty()).then(|| format!("; the topic is {}: {}", topic.state, topic.reason)),
    );
    text
}

/// Older brokers do not set `lag_unknown`.
fn is_lag_unknown(topic: &pb::MirroredTopic) -> bool {
    topic.lag_unknown || matches!(topic.state.as_str(), "stopped" | "unreachable")
}

fn lag_cell(topics: &[pb::MirroredTopic]) -> String {
    match (topics.iter().map(|topic| topic.lag_records).sum::<u64>(), topics.iter().any(is_lag_unknown)) {
        (records, false) => format_count(records),
        (0, true) => "?".to_owned(),
        (records, true) => format!(">={}", format_count(records)),
    }
}

/// Formats the number of topics in each state, such as "11 mirroring, 1 stopped".
fn count_topics_by_state(mirror: &pb::Mirror) -> String {
    let mut states: Vec<&str> = mirror.topics.iter().map(|topic| topic.state.as_str()).collect();
    states.sort_unstable();
    let counts: Vec<String> =
        states.chunk_by(|a, b| a == b).map(|same| format!("{} {}", same.len(), same[0])).collect();
    if counts.is_empty() { "-".to_owned() } else { counts.join(", ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_lag_is_not_shown_as_a_count() {
        for (state, lag_unknown, lag_records, cell, loss) in [
            ("mirroring", false, 0, "0", "the last known lag is 0 records"),
            ("mirroring", true, 7, ">=7", "unknown, but at least 7 records"),
            ("stopped", false, 0, "?", "unknown; the topic is stopped: deleted"),
        ] {
            let (state, reason) = (state.to_owned(), "deleted".to_owned());
            let topic = pb::MirroredTopic { state, reason, lag_unknown, lag_records, ..Default::default() };
            assert_eq!(topic_row(&topic).cells[3], cell);
            assert!(failover_loss(&topic).contains(loss), "{}", failover_loss(&topic));
        }
    }
}
