//! Table and JSON output for mirrors.

use serde_json::Value;
use wire::pb;

use crate::command::format_helpers::non_empty;
use crate::output::{CommandOutput, Row, kind, render};

kind! {
    pub(super) MIRRORS = "mirrors" [
        name "MIRROR", from "FROM", state "STATE", "TOPICS" = count_topics_by_state(mirror), lag_records "LAG" Count,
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
    replication_factor: "number or null", "replication factor of the copies; null for the default" = mirror.replication_factor;
    source_user: "string or null", "user name with which the mirror authenticates to the source cluster" = non_empty(&mirror.source_user);
    source_tls: "boolean", "true if connections to the source cluster use TLS" = mirror.source_tls;
    lag_records: "number", "total lag of the topics" = mirror.topics.iter().map(|topic| topic.lag_records).sum::<u64>();
    lag_ms: "number", "highest lag of any topic, in milliseconds" = mirror.topics.iter().map(|topic| topic.lag_ms).max().unwrap_or(0);
    lost_records: "number", "records that the source cluster deleted before they were copied"
        = mirror.topics.iter().map(|topic| topic.lost_records).sum::<u64>();
    topics: "array of object",
        "topic, partitions, state (mirroring, unreachable, stopped or promoted), reason, lag_records, lag_ms, lost_records"
        = mirror.topics.iter().map(|topic| topic_row(topic).json).collect::<Vec<Value>>();
    deleted: "boolean", "delete: true if the mirror was deleted";
}

kind! {
    TOPICS = "topics" [
        topic "TOPIC", partitions "PARTITIONS" Number, state "STATE", lag_records "LAG" Count, lag_ms "LAG TIME" Lag,
        lost_records "LOST" Count
    ] topic_row(copy: &pb::MirroredTopic)
    topic: "string", "topic name" = copy.topic;
    partitions: "number", "number of partitions" = copy.partitions;
    state: "string", "mirroring, unreachable, stopped or promoted" = copy.state;
    reason: "string or null", "why the topic is unreachable or stopped" = non_empty(&copy.reason);
    lag_records: "number", "offsets that remain to be copied" = copy.lag_records;
    lag_ms: "number", "lag time in milliseconds" = copy.lag_ms;
    lost_records: "number", "records that the source cluster deleted before they were copied" = copy.lost_records;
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
    lines.extend(mirror.warnings.iter().map(|warning| format!("warning: {warning}")));
    let no_topics = format!("no topic that matches {} has been copied yet", mirror.patterns.join(", "));
    let output = CommandOutput::single(&MIRRORS, mirror_row(mirror)).detail(lines.join("\n"));
    let stopped = mirror.topics.iter().filter(|topic| topic.state == "stopped");
    stopped
        .map(|topic| {
            format!(
                "to rename the copy and start again: altair-cli mirror resync {} --topic {}",
                mirror.name, topic.topic
            )
        })
        .fold(output.note_if(rows.is_empty(), no_topics), CommandOutput::note)
}

/// Formats the number of topics in each state, such as "11 mirroring, 1 stopped".
fn count_topics_by_state(mirror: &pb::Mirror) -> String {
    let mut states: Vec<&str> = mirror.topics.iter().map(|topic| topic.state.as_str()).collect();
    states.sort_unstable();
    let counts: Vec<String> =
        states.chunk_by(|a, b| a == b).map(|same| format!("{} {}", same.len(), same[0])).collect();
    if counts.is_empty() { "-".to_owned() } else { counts.join(", ") }
}
