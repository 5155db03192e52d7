//! Table and JSON output for groups, lag and offset resets.

use wire::pb;

use super::super::format_helpers::{non_empty, nonzero_time};
use crate::output::kind;

kind! {
    pub(super) GROUPS = "groups" [
        group_id "GROUP", mode "MODE", state "STATE" = format_state(group), member_count "MEMBERS" Number,
        partition_count "PARTITIONS" Number, topics "TOPICS", set_by "SET BY", assignor "ASSIGNOR" + wide,
        generation "GENERATION" Number + wide
    ] group_row(group: &pb::GroupSummary)
    group_id: "string", "group ID" = group.group_id;
    mode: "string",
        "stream (partitions are assigned to members), queue (records are distributed to workers), or \
             keyed-queue (a queue with FIFO order per key)"
        = "stream";
    state: "string", "empty, rebalancing or stable; for a queue: active or paused" = group.state;
    paused: "boolean", "true if consumption is paused; see group pause" = group.paused;
    member_count: "number", "number of members; for a queue, its Kafka share consumers" = group.members;
    partition_count: "number", "number of partitions that are assigned or have a committed offset" = group.partitions;
    topics: "array of string", "subscribed topics; for a queue also patterns" = group.topics;
    assignor: "string", "partition assignment strategy: sticky, range or round_robin" = group.assignor;
    generation: "number", "number of rebalances so far" = group.generation;
    idle_since_ms: "number or null", "time at which the group became idle (no members and no commits), in milliseconds since the Unix \
         epoch"
        = nonzero_time(group.idle_since_ms);
    coordinator: "number or null", "describe: broker ID of the group coordinator";
    lag_records: "number or null", "describe: number of unprocessed records; null if a leader did not respond";
    lag_ms: "number or null", "describe: age of the oldest unprocessed record";
    lost_records: "number or null",
        "describe: records that were deleted before the group consumed them; omitted for queues";
    last_rebalance: "object or null", "describe: reason, time_ms (or null), moved";
    members: "array of object",
        "describe: member_id, instance_id, client_id, host, topics, patterns, assignor, session_timeout_ms, joined_ms, disconnected, partitions; \
             for a queue, its Kafka share consumers: member_id, client_id, host, topics";
    partitions: "array of object",
        "describe: topic, partition, member_id, next_member_id, committed_offset, metadata, \
             committed_ms, log_start_offset, high_watermark, lag_records, lag_ms, lost_records; for a queue \
             also leased_records, waiting_records, error";
    created_ms: "number or null", "queue: creation time in milliseconds since the Unix epoch";
    set_by: "string or null", "queue, in list and describe: user who last set the topics or the destination";
    paused_reason: "string or null", "queue: reason why it is paused";
    paused_ms: "number or null", "queue: time when it was paused";
    leased_records: "number", "queue: records in flight (leased to workers)";
    waiting_records: "number", "queue: failed or released records awaiting redelivery";
    suspect_records: "number", "queue: crash suspects that wait for a worker to run them alone";
    memory_limited_records: "number", "queue: records that a broker's memory limit keeps from being tried";
    dead_letters: "number or null", "queue: dead letters that have not been redriven or dropped";
    settings: "object",
        "queue: start, lease_ms, max_attempts, backoff_initial_ms, backoff_max_ms, ttl_ms, \
             dead_letter_topic, discard, filter; in create, update, list and describe also rate and log_topic";
    endpoint: "object or null", "queue: the webhook endpoint, as in sub describe";
    deleted: "boolean", "delete: true if the group was deleted";
    dry_run: "boolean", "true if nothing was changed";
}

kind! {
    pub(super) LAGS = "groups" [
        group_id "GROUP", state "STATE" = format_state(summary), member_count "MEMBERS" Number,
        partition_count "PARTITIONS" Number, lag_records "LAG" Count, lag_ms "LAG TIME" Lag, lost_records "LOST" Count
    ] lag_row(summary: &pb::GroupSummary, group: &pb::GroupDescription)
    group_id: "string", "group ID" = summary.group_id;
    state: "string", "empty, rebalancing or stable" = summary.state;
    member_count: "number", "number of members" = summary.members;
    partition_count: "number", "number of partitions that are assigned or have a committed offset" = summary.partitions;
    lag_records: "number or null", "lag in records; null if a leader did not respond" = group.lag_records;
    lag_ms: "number or null", "age of the oldest uncommitted record" = group.lag_ms;
    lost_records: "number or null", "records that were deleted before they were read; for a queue, counted since the current leaders \
         were elected"
        = group.lost_records;
}

kind! {
    pub(super) PARTITION_LAGS = "partitions" [
        group_id "GROUP", partition "PARTITION" TopicPartition, "MEMBER", committed_offset "COMMITTED" Number,
        high_watermark "END" Number, lag_records "LAG" Count, lag_ms "LAG TIME" Lag, lost_records "LOST" Number
    ] partition_row(entry: &pb::GroupPartition)
    group_id: "string", "group ID";
    topic: "string", "topic name" = entry.topic;
    partition: "number", "partition number" = entry.partition;
    member_id: "string or null", "member that the partition is assigned to" = non_empty(&entry.member_id);
    next_member_id: "string or null", "member that receives the partition after the current owner releases it"
        = non_empty(&entry.next_member_id);
    committed_offset: "number or null", "offset of the next record to read" = entry.committed_offset;
    metadata: "string", "metadata that the consumer committed with the offset" = entry.metadata;
    committed_ms: "number or null", "commit time in milliseconds since the Unix epoch" = nonzero_time(entry.committed_ms);
    log_start_offset: "number or null", "offset of the oldest retained record" = entry.log_start_offset;
    high_watermark: "number or null", "offset after the last committed record" = entry.high_watermark;
    lag_records: "number or null", "lag in records; null if the leader did not respond" = entry.lag_records;
    lag_ms: "number or null", "age of the oldest uncommitted record" = entry.lag_ms;
    lost_records: "number or null", "records that were deleted before they were read; for a queue, counted since the current leaders \
         were elected"
        = entry.lost_records;
}

kind! {
    pub(crate) SEEKS = "partitions" [
        partition "PARTITION" TopicPartition, before "BEFORE" Number, after "AFTER" Number, log_start_offset "START" Number,
        high_watermark "END" Number
    ] seek_row(entry: &pb::ResetOffset, dry_run: bool)
    topic: "string", "topic name" = entry.topic;
    partition: "number", "partition number" = entry.partition;
    before: "number or null", "committed offset before the reset" = entry.before;
    after: "number", "committed offset after the reset" = entry.after;
    log_start_offset: "number", "offset of the oldest retained record" = entry.log_start_offset;
    high_watermark: "number", "offset after the last committed record" = entry.high_watermark;
    dry_run: "boolean", "true if nothing was changed" = dry_run;
}

kind! {
    pub(super) DELETED_OFFSETS = "partitions" [
        partition "PARTITION" TopicPartition, committed_offset "OFFSET" Number
    ] deleted_offset_row(entry: &pb::CommittedOffset, dry_run: bool)
    topic: "string", "topic name" = entry.topic;
    partition: "number", "partition number" = entry.partition;
    committed_offset: "number", "committed offset before the deletion" = entry.offset;
    dry_run: "boolean", "true if nothing was changed" = dry_run;
}

/// Formats the group state, for example `stable` or `stable, paused`.
pub(super) fn format_state(group: &pb::GroupSummary) -> String {
    if group.paused { format!("{}, paused", group.state) } else { group.state.clone() }
}
