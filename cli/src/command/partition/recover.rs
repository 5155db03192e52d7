//! `partition recover`: continues partitions that have permanently lost a majority of their replicas.

use std::collections::BTreeSet;

use futures::StreamExt as _;
use wire::error_code::ErrorCode;
use wire::pb;

use crate::command::format_helpers::{check_item_error, format_brokers};
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::output::{CommandOutput, Row, kind};
use crate::stderr_messages;
use crate::value_syntax::{format_duration_ms, parse_partition_name, pluralize};

kind! {
    RECOVERIES = "recoveries" [
        partition "PARTITION" TopicPartition, survivor "SURVIVOR" Number, given_up "EXCLUDED", end_offset "END" Number,
        gap "GAP" Number, "MISSING" = describe_data_loss(response)
    ] recovery_row(topic: &str, index: u32, response: &pb::RecoverPartitionResponse, gap: Option<u64>, dry_run: bool)
    topic: "string", "topic name" = topic;
    partition: "number", "partition number" = index;
    survivor: "number", "ID of the broker that hosts the surviving replica" = response.survivor;
    given_up: "array of number", "IDs of the brokers whose replicas are permanently excluded" = response.given_up;
    end_offset: "number", "offset after the last record that the surviving replica knows to be committed" = response.end_offset;
    entries_behind: "number", "number of entries in the surviving replica's log after end_offset; their \
        records are also kept" = response.entries_behind;
    gap: "number or null", "number of offsets between the surviving records and new ones; null if the broker does not report it" = gap;
    missing: "string",
        "acknowledged records that may be missing: nothing, recent, entries (at least missing_entries) or unknown"
        = response.missing;
    missing_entries: "number", "number of log entries that the surviving replica is known to be missing"
        = response.missing_entries;
    recent_ms: "number", "if the field missing is \"recent\": only records acknowledged within this many \
        milliseconds before the leader failed can be lost" = response.recent_ms;
    leader_epoch: "number or null", "leader epoch in which the surviving replica became leader" = response.leader_epoch;
    dry_run: "boolean", "true if this was a dry run and nothing was changed" = dry_run;
}

/// Recovers the named partitions and topics, or all of them.
pub(super) async fn run(
    context: &CommandContext,
    names: Option<Vec<String>>,
    accepts_loss: bool,
    dry_run: bool,
    gap: Option<u64>,
) -> Result<(), CommandFailure> {
    context.out.exit_if_field_help(&RECOVERIES)?;
    if !accepts_loss && !dry_run {
        return Err(loss_not_accepted());
    }
    let partitions = match names {
        Some(names) => resolve_targets(context, names).await?,
        None => find_unavailable(context, &[]).await?,
    };
    recover(context, partitions, accepts_loss, dry_run, gap).await
}

/// The error for a recovery without `--unsafe`. Data that only the lost brokers stored is gone afterwards, so
/// the operator must opt in.
pub(crate) fn loss_not_accepted() -> CommandFailure {
    CommandFailure::usage(
        "recovery can lose acknowledged records that only the lost brokers stored, and permanently excludes \
         the replicas on those brokers",
        "run with --dry-run to see what may be lost, then with --unsafe to proceed",
    )
}

/// Maximum number of partitions recovered concurrently. Each recovery waits for the partition's new leader.
const MAX_CONCURRENT_RECOVERIES: usize = 32;

/// The cluster's status lists at most this many partitions with each problem.
const MAX_LISTED_PARTITIONS: usize = 1_000;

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

/// Finds the partitions that may have no leader or no quorum in `topics`, or in all topics if `topics` is empty.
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
    // The broker skips the partitions that need no recovery, so it is safe to name all of them.
    let may_be_truncated =
        status.leaderless.len().max(status.without_majority.len()) >= MAX_LISTED_PARTITIONS;
    let all = status.leaderless.into_iter().chain(status.without_majority);
    let mut found: BTreeSet<_> = all.map(|found| (found.topic, found.partition)).collect();
    // Shortly after a failure, the metadata image may still list leaders that are gone, so also count live
    // replicas.
    let live_brokers = status.brokers.iter().filter(|broker| broker.state() != pb::BrokerState::Fenced);
    let live_brokers: BTreeSet<u32> = live_brokers.map(|broker| broker.id).collect();
    for topic in &topic_infos {
        let may_lack_quorum = |partition: &&pb::PartitionInfo| {
            let live_replicas =
                partition.replicas.iter().filter(|broker| live_brokers.contains(broker)).count();
            may_be_truncated || live_replicas * 2 <= partition.replicas.len()
        };
        let without_quorum = topic.partitions.iter().filter(may_lack_quorum);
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
    gap: Option<u64>,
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
        let admin = &admin;
        async move {
            let mut with_gap = pb::RecoverPartitionWithGapRequest::default();
            (with_gap.request, with_gap.gap) = (Some(request.clone()), gap);
            let with_gap = context.log_request("Admin/RecoverPartitionWithGap", with_gap);
            let response = match admin.recover_partition_with_gap(with_gap).await {
                Err(error) if error.code() == ErrorCode::UnsupportedVersion && gap.is_none() => {
                    let request = context.log_request("Admin/RecoverPartition", request);
                    admin.recover_partition(request).await.map(|response| (response, None))
                }
                result => result.map(|result| (result.response.unwrap_or_default(), Some(result.gap))),
            };
            if let Some((response, _)) = response.as_ref().ok().filter(|(response, _)| !response.needless) {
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
            Ok((response, _)) if response.needless => {}
            Ok((response, gap)) => {
                let name = format!("{topic}/{partition}");
                recoveries.push((name, format_recovery(&topic, partition, &response, gap, dry_run)));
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
        (true, [(name, _)]) if gap.is_none() => format!("next: altair-cli partition recover {name} --unsafe"),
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
    gap: Option<u64>,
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
    text += &format!("\n  records: before offset {}", response.end_offset);
    if response.entries_behind > 0 {
        text += &format!(", plus the records of {}", pluralize(response.entries_behind, "later write"));
    }
    text += &format!("\n  missing: {}", describe_data_loss(response));
    if let Some(gap) = gap {
        text += &format!("\n  gap: {}", describe_gap(response, gap));
    }
    if !response.given_up.is_empty() {
        let verb = if dry_run { "would be excluded" } else { "excluded" };
        text += &format!("\n  {verb}: replicas on {}", format_brokers(&response.given_up));
    }
    (recovery_row(topic, index, response, gap, dry_run), text)
}

fn describe_gap(response: &pb::RecoverPartitionResponse, gap: u64) -> String {
    match gap {
        0 if response.missing == "nothing" => "none".to_owned(),
        0 => "none, so the offsets of missing records are used again".to_owned(),
        _ if response.end_offset == 0 && response.entries_behind == 0 => {
            format!("{gap} offsets; choose a larger --gap if the partition has ever had more records")
        }
        _ => {
            format!("{gap} offsets, so that consumers skip no new records unless more than that are missing")
        }
    }
}

/// Describes which acknowledged records may have been lost.
fn describe_data_loss(response: &pb::RecoverPartitionResponse) -> String {
    match response.missing.as_str() {
        "nothing" => "no acknowledged records".to_owned(),
        "recent" => format!(
            "at most the records acknowledged in the last {} before the leader failed",
            format_duration_ms(response.recent_ms)
        ),
        "entries" => format!("any records in {} or more", pluralize(response.missing_entries, "write")),
        _ if response.end_offset == 0 && response.entries_behind == 0 => {
            "any records that it had, because the remaining replica shows none; if a volume is only missing, put it back first".to_owned()
        }
        _ if response.given_up.is_empty() => {
            "nothing, unless the returned volume is an outdated copy".to_owned()
        }
        _ => "unknown: this replica may have lagged behind the others".to_owned(),
    }
}
