//! Table and JSON output for subscriptions.

use wire::pb;

use super::super::queue::output_format::{queue_json, state, summary_json};
use crate::output::{Row, kind};

kind! {
    pub(super) SUBSCRIPTIONS = "subscriptions" [
        group_id "SUBSCRIPTION", topics "TOPICS", state "STATE", lag_records "BACKLOG" Count, lag_ms "LAG TIME" Lag,
        dead_letters "DEAD LETTERS" Count, "ENDPOINT", set_by "SET BY", paused_reason "PAUSE REASON" + wide
    ]
    group_id: "string", "subscription name, which is also its group ID";
    mode: "string", "keyed-queue if records are delivered in order per key, otherwise queue";
    state: "string", "active or paused";
    paused: "boolean", "true if delivery is paused";
    paused_reason: "string or null", "reason why delivery is paused";
    paused_ms: "number or null", "time when delivery was paused, in milliseconds since the Unix epoch";
    created_ms: "number or null", "creation time in milliseconds since the Unix epoch";
    topics: "array of string", "subscribed topics and patterns";
    set_by: "string or null", "list and describe: user who last set the topics or the destination";
    lag_records: "number or null", "records that the endpoint has not accepted yet; null if a leader did not respond";
    lag_ms: "number or null", "age of the oldest undelivered record";
    leased_records: "number", "records in flight";
    waiting_records: "number", "failed records awaiting retry";
    suspect_records: "number", "crash suspects that wait for a worker to run them alone";
    memory_limited_records: "number", "records that a broker's memory limit keeps from being tried";
    dead_letters: "number or null",
        "dead letters that have not been redriven or dropped; null if a leader did not respond";
    settings: "object",
        "start, lease_ms, max_attempts, backoff_initial_ms, backoff_max_ms, ttl_ms, dead_letter_topic, \
             discard, filter; in create, update, list and describe also rate and log_topic";
    endpoint: "object or null",
        "url, headers (names only), batch, rate, timeout_ms, max_in_flight, connect_timeout_ms, \
             probe_every_ms, decode, circuit (closed or open), open_since_ms, unreachable_since_ms, last_fault, \
             in_flight, window, delivered, failed, pause_ms (remaining delay requested by the endpoint), \
             attempts (as in sub test)";
    partitions: "array of object",
        "describe: topic, partition, committed_offset, high_watermark, lag_records, lag_ms, leased_records, waiting_records, error";
    secrets: "array of string", "create and rotate-secret: the signing secrets";
    deleted: "boolean", "delete: true if the subscription was deleted";
    dry_run: "boolean", "true if nothing was changed";
}

pub(super) fn row(subscription: &pb::QueueDescription) -> Row {
    let is_failing = subscription.endpoint.as_ref().is_some_and(|endpoint| endpoint.circuit == "open");
    let state = if is_failing && subscription.paused.is_empty() { "failing" } else { state(subscription) };
    Row::from_json_with_cells(
        &SUBSCRIPTIONS,
        queue_json(subscription),
        [("STATE", state.to_owned()), ("ENDPOINT", format_url(subscription))],
    )
}

pub(super) fn changed_row(subscription: &pb::QueueDescription) -> Row {
    Row::from_json_with_cells(
        &SUBSCRIPTIONS,
        summary_json(subscription),
        [("ENDPOINT", format_url(subscription))],
    )
}

fn format_url(subscription: &pb::QueueDescription) -> String {
    let push = subscription.settings.as_ref().and_then(|settings| settings.push.as_ref());
    push.and_then(|push| push.url.as_deref()).unwrap_or("-").to_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::super::super::queue::output_format::tests::sample_queue as example;
    use super::*;

    #[test]
    fn state_column_shows_paused_or_failing_endpoint() {
        let mut subscription = example();
        subscription.secrets = vec!["whsec_planted".into()];
        let paused_row = row(&subscription);
        assert_eq!(
            (paused_row.cells.len(), paused_row.cells[2].as_str()),
            (SUBSCRIPTIONS.columns.len(), "paused")
        );
        assert!(!paused_row.cells.iter().any(|cell| cell.contains("planted")));
        let Value::Object(json) = paused_row.json else { panic!("expected a JSON object") };
        assert!(json.keys().all(|key| SUBSCRIPTIONS.fields.iter().any(|(name, ..)| name == key)), "{json:?}");
        subscription.paused.clear();
        assert_eq!(row(&subscription).cells[2], "failing");
        assert_eq!(changed_row(&subscription).cells[2..4], ["active", "-"]);
    }
}
