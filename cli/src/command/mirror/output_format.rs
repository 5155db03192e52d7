//! Table and JSON output for mirrors.

use serde_json::Value;
use wire::pb;

use crate::command::format_helpers::non_empty;
use crate::output::{CommandOutput, Row, kind, render};

kind! {
    pub(super) MIRRORS = "mirrors" [
        name "MIRROR", from "FROM", state "STATE", "TOPICS" = count_topics_by_state(mirror), lag_records "LAG" Count,
        lag_ms "LAG TIME" Lag, lost_records "LOST" Count, patterns "PATTERNS" + wide, reason "REASON" + wide
    ] mirror_row(mirror: &pb::Mirror)
    name: "string", "mirror name" = mirror.name;
    from: "array of string", "bootstrap addresses of the source" = mirror.from;
    patterns: "array of string", "topic names and patterns that select the topics" = mirror.patterns;
    state: "string", "active, paused, switching or promoted" = mirror.state;
    reason: "string or null", "what keeps the mirror or its switchover from making progress" = non_empty(&mirror.reason);
    schemas: "boolean", "true if the schema registry is copied" = mirror.schemas;
    replication_factor: "number or null", "replication factor of the copies; null for the default" = mirror.replication_factor;
    source_user: "string or null", "user name at the source" = non_empty(&mirror.source_user);
    source_tls: "boolean", "true if connections to the source use TLS" = mirror.source_tls;
    lag_records: "number or null", "total lag of the topics; null if unknown"
        = mirror.topics.iter().map(|topic| topic.lag_records).sum::<Option<u64>>();
    lag_ms: "number or null", "highest lag time of the topics; null if unknown"
        = mirror.topics.iter().try_fold(0, |max: u64, topic| topic.lag_ms.map(|ms| max.max(ms)));
    lost_records: "number", "records that the source deleted before they were copied"
        = mirror.topics.iter().map(|topic| topic.lost_records).sum::<u64>();
    topics: "array of object",
        "topic, partitions, state (mirroring, unreachable, stopped or promoted), reason, lag_records, lag_ms, lost_records, warnings"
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
    lag_records: "number or null", "offsets that remain to be copied" = copy.lag_records;
    lag_ms: "number or null", "age of the copy in milliseconds" = copy.lag_ms;
    lost_records: "number", "records that the source deleted before they were copied" = copy.lost_records;
    warnings: "array of string", "for example, unsupported topic settings" = copy.warnings;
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
    lines.extend(non_empty(&mirror.reason).map(str::to_owned));
    let rows: Vec<Row> = mirror.topics.iter().map(topic_row).collect();
    lines.push(render(&TOPICS, &rows, false));
    for topic in &mirror.topics {
        let problems = std::iter::once(&topic.reason).chain(&topic.warnings).filter(|text| !text.is_empty());
        lines.extend(problems.map(|text| format!("{}: {text}", topic.topic)));
    }
    let no_topics = format!("no topic of the source matches {} yet", mirror.patterns.join(", "));
    let output = CommandOutput::single(&MIRRORS, mirror_row(mirror)).detail(lines.join("\n"));
    let stopped = mirror.topics.iter().filter(|topic| topic.state == "stopped");
    stopped
        .map(|topic| format!("next: altair-cli mirror resync {} --topic {}", mirror.name, topic.topic))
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
