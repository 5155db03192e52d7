//! The `partition` command: list, transfer-leader, recover and move.

pub(crate) mod args;

use std::collections::{BTreeMap, BTreeSet};

use futures::StreamExt as _;
use serde_json::{Value, json};
use wire::error_code::ErrorCode;
use wire::pb;
use wire::pb::start_job_request::Order;

use self::args::PartitionCommand;
use super::format_helpers::{check_item_error, format_brokers, or_dash};
use super::job;
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::output::{CommandOutput, Row, kind};
use crate::stderr_messages;
use crate::value_syntax::{format_duration_ms, parse_partition_name, pluralize};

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

kind! {
    RECOVERIES = "recoveries" [
        partition "PARTITION" TopicPartition, survivor "SURVIVOR" Number, given_up "EXCLUDED", end_offset "END" Number,
        "MISSING" = describe_data_loss(response)
    ] recovery_row(topic: &str, index: u32, response: &pb::RecoverPartitionResponse, dry_run: bool)
    topic: "string", "topic name" = topic;
    partition: "number", "partition number" = index;
    survivor: "number", "ID of the broker that hosts the surviving replica" = response.survivor;
    given_up: "array of number", "IDs of the brokers whose replicas are permanently excluded" = response.given_up;
    end_offset: "number", "offset after the last record that the surviving replica knows to be committed" = response.end_offset;
    entries_behind: "number", "number of entries in the surviving replica's log after end_offset; their \
        records are also kept" = response.entries_behind;
    missing: "string",
        "acknowledged records that may be missing: nothing, recent, entries (at least missing_entries) or unknown"
        = response.missing;
    missing_entries: "number", "number of log entries that the surviving replica is known to be missing; \
        each has at least one record"
        = response.missing_entries;
    recent_ms: "number", "if the field missing is \"recent\": only records acknowledged within this many \
        milliseconds before the leader failed can be lost" = response.recent_ms;
    leader_epoch: "number or null", "leader epoch in which the surviving replica became leader" = response.leader_epoch;
    dry_run: "boolean", "true if this was a dry run and nothing was changed" = dry_run;
}

pub(crate) async fn run(context: &CommandContext, command: PartitionCommand) -> Result<(), CommandFailure> {
    match command {
        PartitionCommand::List { .. } | PartitionCommand::TransferLeader { .. } => {
            context.out.exit_if_field_help(&PARTITIONS)?
        }
        PartitionCommand::Recover { .. } => context.out.exit_if_field_help(&RECOVERIES)?,
        PartitionCommand::Move { .. } => {}
    }
    match command {
        PartitionCommand::List { topic, watch } => {
            context.watch(&watch, || list(context, topic.as_deref())).await
        }
        PartitionCommand::TransferLeader { partition, to } => transfer(context, &partition, to).await,
        PartitionCommand::Recover { accepts_loss: false, dry_run: false, .. } => Err(loss_not_accepted()),
        PartitionCommand::Recover { names, all, accepts_loss, dry_run } => {
            let found = if all {
                find_unavailable(context, &[]).await?
            } else {
                resolve_targets(context, names).await?
            };
            recover(context, found, accepts_loss, dry_run).await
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

/// The error for a recovery without `--unsafe`. Data that only the lost brokers stored is gone afterwards, so
/// the operator must opt in.
pub(super) fn loss_not_accepted() -> CommandFailure {
    CommandFailure::usage(
        "recovery can lose acknowledged records that only the lost brokers stored, and permanently excludes \
         the replicas on those brokers",
        "run with --dry-run to see what may be lost, then with --unsafe to proceed",
    )
}

/// Maximum number of partitions recovered concurrently. Each recovery waits for the partition's new leader.
const MAX_CONCURRENT_RECOVERIES: usize = 32;

/// A partition to recover.
struct PartitionToRecover {
    topic: String,
    partition: u32,
    /// True if the user named this partition. It is then an error if it needs no recovery; others are skipped.
    explicit: bool,
}

/// Resolves `names` to the explicitly named partitions, plus the partitions of the named topics that have
/// lost quorum.
async fn resolve_targets(
    context: &CommandContext,
    names: Vec<String>,
) -> Result<Vec<PartitionToRecover>, CommandFailure> {
    let (partitions, topics): (Vec<String>, Vec<String>) =
        names.into_iter().partition(|name| name.contains('/'));
    let mut targets = Vec::new();
    for name in &partitions {
        let (topic, partition) = parse_partition_name(name)?;
        targets.push(PartitionToRecover { topic, partition, explicit: true });
    }
    if !topics.is_empty() {
        targets.extend(find_unavailable(context, &topics).await?);
    }
    Ok(targets)
}

/// Finds the partitions that have no leader or no quorum in `topics`, or in all topics if `topics` is empty.
async fn find_unavailable(
    context: &CommandContext,
    topics: &[String],
) -> Result<Vec<PartitionToRecover>, CommandFailure> {
    let admin = context.client()?.admin();
    let request =
        context.log_request("Admin/DescribeTopics", pb::DescribeTopicsRequest { names: topics.to_vec() });
    let topic_infos = admin.describe_topics(request).await?.topics;
    topic_infos.iter().try_for_each(|topic| check_item_error(topic.error.clone()))?;
    let status =
        admin.cluster_status(context.log_request("Admin/ClusterStatus", pb::ClusterStatusRequest {})).await?;
    let all = status.leaderless.into_iter().chain(status.without_majority);
    let mut found: BTreeSet<_> = all.map(|found| (found.topic, found.partition)).collect();
    // Shortly after a failure, the metadata image may still list leaders that are gone, so also count live
    // replicas.
    let live_brokers = status.brokers.iter().filter(|broker| broker.state() != pb::BrokerState::Fenced);
    let live_brokers: BTreeSet<u32> = live_brokers.map(|broker| broker.id).collect();
    for topic in &topic_infos {
        let lacks_quorum = |partition: &&pb::PartitionInfo| {
            let live_replicas =
                partition.replicas.iter().filter(|broker| live_brokers.contains(broker)).count();
            live_replicas * 2 <= partition.replicas.len()
        };
        let without_quorum = topic.partitions.iter().filter(lacks_quorum);
        found.extend(without_quorum.map(|partition| (topic.name.clone(), partition.partition)));
    }
    let found = found.into_iter().filter(|(topic, _)| topics.is_empty() || topics.contains(topic));
    Ok(found.map(|(topic, partition)| PartitionToRecover { topic, partition, explicit: false }).collect())
}

/// Recovers the partitions. A rejected recovery does not stop the others.
async fn recover(
    context: &CommandContext,
    partitions: Vec<PartitionToRecover>,
    accepts_loss: bool,
    dry_run: bool,
) -> Result<(), CommandFailure> {
    let admin = context.client()?.admin();
    let (mut recoveries, mut last_error) = (Vec::new(), None);
    let send_request = |PartitionToRecover { topic, partition, explicit }| {
        let request = pb::RecoverPartitionRequest {
            topic: topic.clone(),
            partition,
            accepts_loss,
            dry_run,
            if_needed: !explicit,
        };
        let request = context.log_request("Admin/RecoverPartition", request);
        let admin = &admin;
        async move {
            let response = admin.recover_partition(request).await;
            if let Some(response) = response.as_ref().ok().filter(|response| !response.needless) {
                let warning =
                    Box::pin(remote_records_warning(context, &topic, partition, response.end_offset)).await;
                stderr_messages::warn(warning.as_slice());
            }
            (topic, partition, response)
        }
    };
    let mut responses =
        futures::stream::iter(partitions.into_iter().map(send_request)).buffered(MAX_CONCURRENT_RECOVERIES);
    while let Some((topic, partition, response)) = responses.next().await {
        match response {
            Ok(response) if response.needless => {}
            Ok(response) => {
                let name = format!("{topic}/{partition}");
                recoveries.push((name, format_recovery(&topic, partition, &response, dry_run)));
            }
            Err(error) => {
                if let Some(earlier) = last_error.replace(error.into_api()) {
                    stderr_messages::print_error(&earlier, None);
                }
            }
        }
    }
    let next = match (dry_run, recoveries.as_slice()) {
        (_, []) => "nothing to recover: every partition has a majority of its replicas".to_owned(),
        (true, [(name, _)]) => format!("next: altair-cli partition recover {name} --unsafe"),
        (true, _) => "next: run the same command with --unsafe".to_owned(),
        (false, _) => "next: altair-cli partition list".to_owned(),
    };
    if recoveries.len() == 1 {
        let (_, (row, text)) = recoveries.remove(0);
        context.out.show(CommandOutput::single(&RECOVERIES, row).detail(text).note(next))?;
    } else if last_error.is_none() || !recoveries.is_empty() {
        let rows = recoveries.into_iter().map(|(_, (row, _))| row).collect();
        context.out.show(CommandOutput::list(&RECOVERIES, rows).note(next))?;
    }
    last_error.map_or(Ok(()), |error| Err(error.into()))
}

/// Returns a warning if remote storage has, or may have, records beyond the `end` of the surviving replica.
async fn remote_records_warning(
    context: &CommandContext,
    topic: &str,
    index: u32,
    end: u64,
) -> Option<String> {
    let (admin, name) = (context.client().ok()?.admin(), format!("{topic}/{index}"));
    let described = admin.describe_topics(pb::DescribeTopicsRequest { names: vec![topic.to_owned()] }).await;
    described.ok()?.topics.first()?.config.get("remote_storage_enable").filter(|value| *value == "true")?;
    let request = pb::ExplainRequest { kind: "partition".to_owned(), name: name.clone(), with_facts: true };
    let response = admin.explain(context.log_request("Admin/Explain", request)).await.unwrap_or_default();
    let facts = diagnostics::Facts::from_json(&response.facts).unwrap_or_default();
    match facts.remote_storage_ends.get(&name) {
        Some(stored_end) if *stored_end <= end => None,
        Some(stored_end) => Some(format!(
            "remote storage has offsets {end} to {} of {name}; segments that the recovered partition lacks are \
             kept in quarantine, and `altair-cli backup restore-tiered --from URL --prefer-quarantined` \
             copies them into a new topic (see docs/recovery.md)",
            stored_end - 1
        )),
        None => {
            Some(format!("cannot check whether remote storage has records of {name} from offset {end} on"))
        }
    }
}

/// Formats a recovery result as a table row and as descriptive text.
fn format_recovery(
    topic: &str,
    index: u32,
    response: &pb::RecoverPartitionResponse,
    dry_run: bool,
) -> (Row, String) {
    let partition = format!("{topic}/{index}");
    let mut text = match (dry_run, response.leader_epoch) {
        (true, _) => {
            format!("{partition} would be recovered from the replica on broker {} only", response.survivor)
        }
        (false, Some(epoch)) => {
            format!(
                "{partition} was recovered from broker {}, which is the leader in epoch {epoch}",
                response.survivor
            )
        }
        (false, None) => {
            format!(
                "{partition} was recovered from broker {}, which will become the leader shortly",
                response.survivor
            )
        }
    };
    text += &format!("\n  records: up to offset {}", response.end_offset);
    if response.entries_behind > 0 {
        text += &format!(", plus the records of {}", pluralize(response.entries_behind, "later write"));
    }
    text += &format!("\n  missing: {}", describe_data_loss(response));
    let verb = if dry_run { "would be excluded" } else { "excluded" };
    text += &format!("\n  {verb}: replicas on {}", format_brokers(&response.given_up));
    (recovery_row(topic, index, response, dry_run), text)
}

/// Describes which acknowledged records may have been lost.
fn describe_data_loss(response: &pb::RecoverPartitionResponse) -> String {
    match response.missing.as_str() {
        "nothing" => "no acknowledged records".to_owned(),
        "recent" => format!(
            "at most the records acknowledged in the last {} before the leader failed",
            format_duration_ms(response.recent_ms)
        ),
        "entries" => format!("the records of {} or more", pluralize(response.missing_entries, "write")),
        _ if response.end_offset == 0 && response.entries_behind == 0 => {
            "all records, because the remaining replica is empty".to_owned()
        }
        _ => "unknown: this replica may have lagged behind the others".to_owned(),
    }
}
