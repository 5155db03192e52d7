//! Formatting helpers for broker responses, shared by several commands.

use serde_json::{Value, json};
use wire::api_error::ApiError;
use wire::pb;

use crate::exit_codes::CommandFailure;
use crate::output::{display_limit, join_truncated};
use crate::stderr_messages;
use crate::value_syntax::{format_count, format_duration_ms};

/// Formats a number, or `-` if there is none.
pub(crate) fn or_dash(number: Option<impl ToString>) -> String {
    number.map_or_else(|| "-".to_owned(), |number| number.to_string())
}

/// Formats broker IDs as "broker 2" or "brokers 2,3".
pub(crate) fn format_brokers(list: &[u32]) -> String {
    format!("broker{} {}", if list.len() == 1 { "" } else { "s" }, format_ids(list))
}

/// Formats IDs as `1,2,3`, or `-` if the list is empty.
pub(crate) fn format_ids(list: &[u32]) -> String {
    if list.is_empty() {
        return "-".to_owned();
    }
    list.iter().map(u32::to_string).collect::<Vec<_>>().join(",")
}

pub(crate) fn format_partitions(list: &[pb::PartitionRef], limit: usize) -> String {
    join_truncated(&partition_names(list), display_limit(limit), ", ")
}

fn partition_names(list: &[pb::PartitionRef]) -> Vec<String> {
    list.iter().map(|entry| format!("{}/{}", entry.topic, entry.partition)).collect()
}

pub(crate) fn partitions_json(list: &[pb::PartitionRef]) -> Value {
    json!(partition_names(list))
}

/// Returns the name of the broker's state.
pub(crate) fn broker_state(broker: &pb::BrokerInfo) -> &'static str {
    match broker.state() {
        pb::BrokerState::Alive => "alive",
        pb::BrokerState::Fenced => "fenced",
        pb::BrokerState::Draining => "draining",
        pb::BrokerState::Unspecified => "unknown",
    }
}

/// Summarizes the health of a topic from the state of its partitions.
pub(crate) fn topic_status(topic: &pb::TopicInfo) -> String {
    if topic.overridden.iter().any(|key| key == "restoring") {
        return "being restored".to_owned();
    }
    let leaderless = topic.partitions.iter().filter(|p| p.leader.is_none()).count();
    let replication_factor = usize::try_from(topic.replication_factor).unwrap_or(usize::MAX);
    let under_replicated =
        topic.partitions.iter().filter(|p| p.isr.len() < p.replicas.len().max(replication_factor)).count();
    match (leaderless, under_replicated) {
        (0, 0) => "ready".to_owned(),
        (0, n) => format!("{n} under-replicated"),
        (n, _) => format!("{n} without leader"),
    }
}

/// Formats the topic's retention for display.
pub(crate) fn format_retention(topic: &pb::TopicInfo) -> String {
    match topic.config.get("cleanup_policy").map(String::as_str) {
        Some("compact") => return "by key".to_owned(),
        Some("none") => return "unlimited".to_owned(),
        _ => {}
    }
    match topic.config.get("retention_ms").map(String::as_str) {
        None => "-".to_owned(),
        Some("" | "none") => "unlimited".to_owned(),
        Some(ms) => ms.parse().map_or_else(|_| ms.to_owned(), format_duration_ms),
    }
}

/// Warns that a response is based on stale metadata. The warning is printed for every output format, because
/// scripts must not mistake the data for current either.
pub(crate) fn warn_if_stale(stale_ms: Option<u64>) {
    if let Some(ms) = stale_ms {
        let age = format_duration_ms(ms / 1000 * 1000);
        stderr_messages::note(&format!("this data is {age} old: the cluster has lost its metadata quorum"));
    }
}

/// Converts the per-item error of a response, if any, into a `CommandFailure`.
pub(crate) fn check_item_error(error: Option<pb::ErrorDetail>) -> Result<(), CommandFailure> {
    match error {
        Some(detail) if !detail.code.is_empty() => Err(ApiError::from(detail).into()),
        _ => Ok(()),
    }
}

/// Maps the timestamp 0, which means unset, to `None`.
pub(crate) fn nonzero_time(ms: i64) -> Option<i64> {
    Some(ms).filter(|ms| *ms != 0)
}

/// Maps an empty string to `None`.
pub(crate) fn non_empty(value: &str) -> Option<&str> {
    Some(value).filter(|text| !text.is_empty())
}

/// Formats a record count, or `?` if it is unknown.
pub(crate) fn format_record_count(lag: Option<u64>) -> String {
    lag.map_or_else(|| "?".to_owned(), format_count)
}

/// Adds the recovery command to a status or job reason that calls for it. Brokers name no commands.
pub(crate) fn with_recovery_command(reason: &str) -> String {
    if !reason.ends_with("must be recovered") {
        return reason.to_owned();
    }
    format!("{reason}: altair-cli partition recover --all --dry-run")
}

/// Formats a time lag: `?` if it is unknown, `-` if it is zero.
pub(crate) fn format_time_lag(lag_ms: Option<u64>) -> String {
    match lag_ms {
        None => "?".to_owned(),
        Some(0) => "-".to_owned(),
        Some(ms) => format_duration_ms(ms),
    }
}
