//! The `partition` command: list, transfer-leader, recover, skip-offsets and move.

pub(crate) mod args;
pub(super) mod recover;
mod skip_offsets;

use std::collections::BTreeMap;

use serde_json::{Value, json};
use wire::error_code::ErrorCode;
use wire::pb;
use wire::pb::start_job_request::Order;

use self::args::PartitionCommand;
use super::format_helpers::{check_item_error, or_dash};
use super::job;
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::output::{CommandOutput, Row, kind};
use crate::value_syntax::parse_partition_name;

kind! {
    PARTITIONS = "partitions" [
        partition "PARTITION" TopicPartition, leader "LEADER" Number, leader_epoch "EPOCH" Number, replicas "REPLICAS",
        isr "IN SYNC", log_start_offset "START" Number, high_watermark "END" Number, size_bytes "SIZE" Size,
        "SEGMENTS" Number + wide = or_dash(leader.map(|status| status.segments)), raft_group "GROUP" Number + wide,
        "COMMITTED" Number + wide = or_dash(leader.map(|status| status.committed_index)),
        "APPLIED" Number + wide = or_dash(leader.map(|status| status.applied_index)),
        local_start_offset "LOCAL START" Number + wide, remote_end_offset "REMOTE END" Number + wide,
        remote_bytes "REMOTE SIZE" Size + wide,
        "ERRORS" + wide = format_replica_errors(replicas)
    ]
    row(topic: &str, partition: &pb::PartitionInfo, leader: Option<&pb::ReplicaStatus>, replicas: &[pb::ReplicaStatus])
    topic: "string", "topic name" = topic;
    partition: "number", "partition number" = partition.partition;
    leader: "number or null", "broker ID of the leader" = partition.leader;
    leader_epoch: "number", "incremented on every leader change" = partition.leader_epoch;
    preferred_leader: "number", "broker that leads the partition when all brokers are healthy" = partition.preferred_leader;
    replicas: "array of number", "brokers that host a replica" = partition.replicas;
    isr: "array of number", "brokers whose replica is in sync (ISR)" = partition.isr;
    raft_group: "number", "ID of the partition's Raft group" = partition.raft_group;
    log_start_offset: "number or null", "offset of the oldest retained record"
        = leader.map(|s| s.log_start_offset);
    high_watermark: "number or null", "offset after the last committed record" = leader.map(|s| s.high_watermark);
    size_bytes: "number or null", "size on the leader's disk in bytes" = leader.map(|s| s.size_bytes);
    local_start_offset: "number or null", "first offset that is read from disk instead of remote storage"
        = leader.map(local_start_offset);
    remote_end_offset: "number or null", "offset after the last record in remote storage"
        = leader.and_then(|s| s.remote_end_offset);
    remote_bytes: "number or null", "size in remote storage in bytes" = leader.map(|s| s.remote_bytes);
    replica_status: "array of object",
        "status of each replica that responded: broker_id, replica_id, role, term, last_log_index, \
             committed_index, applied_index, purged_index, log_start_offset, high_watermark, size_bytes, \
             segments, local_start_offset, remote_end_offset, remote_bytes, error"
        = replicas.iter().map(replica_json).collect::<Vec<Value>>();
    transferred: "boolean", "transfer-leader only: true if leadership was transferred";
}

pub(crate) async fn run(context: &CommandContext, command: PartitionCommand) -> Result<(), CommandFailure> {
    match command {
        PartitionCommand::List { .. } | PartitionCommand::TransferLeader { .. } => {
            context.out.exit_if_field_help(&PARTITIONS)?
        }
        PartitionCommand::Recover { .. }
        | PartitionCommand::SkipOffsets { .. }
        | PartitionCommand::Move { .. } => {}
    }
    match command {
        PartitionCommand::List { topic, watch } => {
            context.watch(&watch, || list(context, topic.as_deref())).await
        }
        PartitionCommand::TransferLeader { partition, to } => transfer(context, &partition, to).await,
        PartitionCommand::Recover { names, all, accepts_loss, dry_run, gap } => {
            recover::run(context, (!all).then_some(names), accepts_loss, dry_run, gap).await
        }
        PartitionCommand::SkipOffsets { names, all, gap } => {
            skip_offsets::run(context, names, all, gap).await
        }
        PartitionCommand::Move { partition, to, manner } => {
            let (topic, partition) = parse_partition_name(&partition)?;
            let order = Order::Move(pb::MovePartition { topic, partition, brokers: to });
            job::start(context, order, manner).await
        }
    }
}

async fn list(context: &CommandContext, topic: Option<&str>) -> Result<(), CommandFailure> {
    context.out.show(CommandOutput::list(&PARTITIONS, rows(context, topic).await?))
}

/// Returns one row per partition of `topic`, or of all topics if it is `None`.
pub(super) async fn rows(context: &CommandContext, topic: Option<&str>) -> Result<Vec<Row>, CommandFailure> {
    let admin = context.client()?.admin();
    let names: Vec<String> = topic.iter().map(|name| (*name).to_owned()).collect();
    let request = context.log_request("Admin/DescribeTopics", pb::DescribeTopicsRequest { names });
    let topics = admin.describe_topics(request).await?.topics;
    if let (Some(name), true) = (topic, topics.is_empty()) {
        return Err(CommandFailure::new(ErrorCode::UnknownTopic, format!("topic {name:?} does not exist")));
    }
    let request =
        pb::DescribePartitionsRequest { topic: topic.unwrap_or_default().to_owned(), ..Default::default() };
    let response =
        admin.describe_partitions(context.log_request("Admin/DescribePartitions", request)).await?;
    let mut statuses: BTreeMap<(String, u32), Vec<pb::ReplicaStatus>> = BTreeMap::new();
    for status in response.replicas {
        statuses.entry((status.topic.clone(), status.partition)).or_default().push(status);
    }
    let mut rows = Vec::new();
    for topic in &topics {
        check_item_error(topic.error.clone())?;
        for partition in &topic.partitions {
            let key = (topic.name.clone(), partition.partition);
            let replicas = statuses.remove(&key).unwrap_or_default();
            // Show the leader's view. If the leader did not respond, its columns stay empty.
            let is_leader =
                |r: &&pb::ReplicaStatus| Some(r.broker_id) == partition.leader && r.error.is_empty();
            rows.push(row(&topic.name, partition, replicas.iter().find(is_leader), &replicas));
        }
    }
    Ok(rows)
}

fn format_replica_errors(replicas: &[pb::ReplicaStatus]) -> String {
    let failed = replicas.iter().filter(|replica| !replica.error.is_empty());
    let messages: Vec<String> =
        failed.map(|replica| format!("broker {}: {}", replica.broker_id, replica.error)).collect();
    messages.join("; ")
}

fn replica_json(status: &pb::ReplicaStatus) -> Value {
    json!({
        "broker_id": status.broker_id, "replica_id": status.replica_id, "role": status.role, "term": status.term,
        "last_log_index": status.last_log_index, "committed_index": status.committed_index,
        "applied_index": status.applied_index, "purged_index": status.purged_index,
        "log_start_offset": status.log_start_offset, "high_watermark": status.high_watermark,
        "size_bytes": status.size_bytes, "segments": status.segments, "error": status.error,
        "local_start_offset": local_start_offset(status), "remote_end_offset": status.remote_end_offset,
        "remote_bytes": status.remote_bytes,
    })
}

/// Older brokers omit the field, and store every record locally.
fn local_start_offset(status: &pb::ReplicaStatus) -> u64 {
    status.local_start_offset.unwrap_or(status.log_start_offset)
}

async fn transfer(context: &CommandContext, partition: &str, to: Option<u32>) -> Result<(), CommandFailure> {
    let (topic, index) = parse_partition_name(partition)?;
    let request = pb::TransferLeaderRequest {
        topic: topic.clone(),
        partition: index,
        to_broker: to,
        timeout_ms: context.timeout_ms(),
    };
    let admin = context.client()?.admin();
    let response = admin
        .transfer_leader(context.log_request("Admin/TransferLeader", request))
        .await
        .map_err(|error| {
            // Older brokers return `NotReplica`, which is meant for consumers and suggests retrying on
            // another broker. Here it is a usage error.
            if error.code() == ErrorCode::NotReplica {
                CommandFailure::usage(
                    error.into_api().message,
                    "choose a broker that hosts a replica of the partition",
                )
            } else {
                error.into()
            }
        })?;
    let text = format!("broker {} leads {partition} in epoch {}", response.leader, response.leader_epoch);
    let json = json!({
        "topic": topic, "partition": index, "leader": response.leader, "leader_epoch": response.leader_epoch,
        "transferred": true,
    });
    let next = format!("next: altair-cli partition list {topic}");
    context
        .out
        .show(CommandOutput::single(&PARTITIONS, Row::without_cells(partition, json)).detail(text).note(next))
}
