//! Text and JSON output for queues and webhook subscriptions.

use std::fmt::Write;

use serde_json::{Value, json};
use wire::api_error::ApiError;
use wire::pb;
use wire::topic_name::DISCARD_DEAD_LETTERS;

use super::super::format_helpers::{format_record_count, format_time_lag, non_empty, nonzero_time};
use super::extended_properties::ExtendedQueueProperties;
use crate::output::{Row, display_limit, kind, merge_json, render};
use crate::terminal_escaping;
use crate::value_syntax::{format_duration_ms, pluralize, time_text};

/// Maximum number of characters of an endpoint's response that are shown in a table.
const MAX_RESPONSE_CHARS: usize = 60;

/// Returns `active` or `paused`.
pub(crate) fn state(queue: &pb::QueueDescription) -> &'static str {
    if queue.paused.is_empty() { "active" } else { "paused" }
}

/// Returns `queue` or `keyed-queue`.
pub(crate) fn mode(queue: &pb::QueueDescription) -> &str {
    queue.settings.as_ref().and_then(|settings| settings.mode.as_deref()).unwrap_or("queue")
}

/// Formats the queue's topic names and patterns as a comma-separated list.
pub(crate) fn topics(queue: &pb::QueueDescription) -> String {
    let topics = queue.settings.as_ref().map(|settings| settings.topics.join(","));
    topics.filter(|topics| !topics.is_empty()).unwrap_or_else(|| "-".to_owned())
}

/// Returns the number of dead letters, or `None` if a partition leader did not respond.
pub(crate) fn dead_letter_count(queue: &pb::QueueDescription) -> Option<u64> {
    queue.partitions.iter().all(|partition| partition.error.is_none()).then_some(queue.dead)
}

/// Returns the backlog in records and the age of the oldest unacknowledged record. Both are `None` if a
/// partition leader did not respond.
pub(crate) fn lag(queue: &pb::QueueDescription) -> (Option<u64>, Option<u64>) {
    let is_known = queue.partitions.iter().all(|partition| partition.error.is_none());
    (is_known.then_some(queue.open), is_known.then_some(queue.oldest_ms))
}

/// Builds the queue's JSON for lists and for the results of changes. Signing secrets are included only if the
/// response has them, which is the case only for the request that created them.
pub(crate) fn summary_json(queue: &pb::QueueDescription) -> Value {
    let settings = queue.settings.clone().unwrap_or_default();
    let mut json = json!({
        "group_id": queue.name, "mode": mode(queue), "state": state(queue), "paused": !queue.paused.is_empty(),
        "paused_reason": non_empty(&queue.paused), "paused_ms": nonzero_time(queue.paused_ms), "created_ms": nonzero_time(queue.created_ms),
        "topics": settings.topics, "settings": settings_json(&settings),
        "endpoint": settings.push.as_ref().map(|push| endpoint_json(push, queue.endpoint.as_ref())),
    });
    if !queue.secrets.is_empty() {
        merge_json(&mut json, json!({ "secrets": queue.secrets }));
    }
    json
}

/// Builds the queue's full JSON, including backlog and per-partition state.
pub(crate) fn queue_json(queue: &pb::QueueDescription) -> Value {
    let (backlog, oldest_ms) = lag(queue);
    let mut json = summary_json(queue);
    let status = json!({
        "lag_records": backlog, "lag_ms": oldest_ms, "leased_records": queue.leased, "waiting_records": queue.waiting,
        "dead_letters": dead_letter_count(queue), "partitions": queue.partitions.iter().map(partition_json).collect::<Vec<_>>(),
    });
    merge_json(&mut json, status);
    json
}

fn settings_json(settings: &pb::QueueSettings) -> Value {
    let pb::QueueSettings {
        topics: _,
        mode: _,
        start,
        lease_ms,
        max_attempts,
        backoff_first_ms,
        backoff_most_ms,
        ttl_ms,
        dead_letters: _,
        filter,
        push: _,
    } = settings;
    json!({
        "start": start, "lease_ms": lease_ms, "max_attempts": max_attempts,
        "backoff_first_ms": backoff_first_ms, "backoff_most_ms": backoff_most_ms,
        "ttl_ms": ttl_ms, "dead_letter_topic": dead_letter_topic(settings), "filter": filter,
        "discard": discards(settings),
    })
}

fn discards(settings: &pb::QueueSettings) -> bool {
    settings.dead_letters.as_deref() == Some(DISCARD_DEAD_LETTERS)
}

fn dead_letter_topic(settings: &pb::QueueSettings) -> Option<String> {
    if discards(settings) { Some(String::new()) } else { settings.dead_letters.clone() }
}

fn endpoint_json(push: &pb::PushSettings, state: Option<&pb::EndpointState>) -> Value {
    let pb::PushSettings {
        url,
        headers,
        batch,
        rate,
        timeout_ms,
        only_these_headers: _,
        max_in_flight,
        connect_timeout_ms,
        probe_every_ms,
        decode,
    } = push;
    let mut json = json!({
        "url": url, "headers": headers.keys().collect::<Vec<_>>(), "batch": batch, "rate": rate,
        "timeout_ms": timeout_ms, "max_in_flight": max_in_flight,
        "connect_timeout_ms": connect_timeout_ms, "probe_every_ms": probe_every_ms, "decode": decode.unwrap_or(false),
    });
    if let Some(state) = state {
        let attempts: Vec<Value> = state.attempts.iter().map(|attempt| plain_attempt(attempt).json).collect();
        let endpoint_status = json!({
            "circuit": state.circuit, "in_flight": state.in_flight, "window": state.window,
            "delivered": state.delivered, "failed": state.failed, "pause_ms": state.pause_ms,
            "open_since_ms": nonzero_time(state.open_since_ms), "last_fault": non_empty(&state.last_fault),
            "silent_since_ms": nonzero_time(state.silent_since_ms), "attempts": attempts,
        });
        merge_json(&mut json, endpoint_status);
    }
    json
}

fn partition_json(partition: &pb::QueuePartition) -> Value {
    let if_available = |value: u64| partition.error.is_none().then_some(value);
    json!({
        "topic": partition.topic, "partition": partition.partition, "committed_offset": if_available(partition.floor),
        "high_watermark": if_available(partition.high_watermark), "lag_records": if_available(partition.open), "lag_ms": if_available(partition.oldest_ms),
        "leased_records": if_available(partition.leased), "waiting_records": if_available(partition.waiting), "lost_records": if_available(partition.lost),
        "error": partition.error.clone().map(|error| format!("{:#}", ApiError::from(error))),
    })
}

kind! {
    PARTITIONS = "partitions" [
        partition "PARTITION" TopicPartition, committed_offset "COMMITTED" NumberOrUnknown, high_watermark "END" NumberOrUnknown,
        lag_records "BACKLOG" NumberOrUnknown, leased_records "IN FLIGHT" NumberOrUnknown, waiting_records "AWAITING RETRY" NumberOrUnknown, lag_ms "LAG TIME" Lag
    ]
}

kind! {
    /// Delivery attempts to a webhook endpoint.
    pub(crate) ATTEMPTS = "attempts" [
        time_ms "TIME" Time, status "STATUS" Number, took_ms "DURATION" Duration, webhook_id "WEBHOOK ID",
        "RESPONSE" = format_response(attempt)
    ] plain_attempt(attempt: &pb::DeliveryAttempt)
    time_ms: "number", "send time in milliseconds since the Unix epoch" = nonzero_time(attempt.time_ms);
    webhook_id: "string", "value of the webhook-id header; the same for every attempt to deliver these records" = attempt.id;
    status: "number or null", "HTTP status of the response; null if there was no response"
        = Some(attempt.status).filter(|status| *status != 0);
    took_ms: "number", "response time" = attempt.took_ms;
    error: "string or null", "error message" = non_empty(&attempt.error);
    fault: "string or null",
        "error category, such as refused, dns, timeout, tls_expired or status_503" = non_empty(&attempt.fault);
    answer: "string", "start of the response body" = attempt.answer;
}

pub(crate) fn attempt_row(attempt: &pb::DeliveryAttempt) -> Row {
    Row { name: attempt.id.clone(), ..plain_attempt(attempt) }
}

fn format_response(attempt: &pb::DeliveryAttempt) -> String {
    let detail = if attempt.error.is_empty() { &attempt.answer } else { &attempt.error };
    let line: String = detail.chars().take(display_limit(MAX_RESPONSE_CHARS)).collect();
    terminal_escaping::escape_line(&line).into_owned()
}

/// Formats the full description of a queue for `group describe` and `sub describe`.
pub(crate) fn format_queue(queue: &pb::QueueDescription, extended: &ExtendedQueueProperties) -> String {
    let settings = queue.settings.clone().unwrap_or_default();
    let mut output = format!("name {}   delivery mode {}   state {}", queue.name, mode(queue), state(queue));
    // Writing to a String cannot fail.
    if !queue.paused.is_empty() {
        let since =
            nonzero_time(queue.paused_ms).map(|ms| format!(" since {}", time_text(ms))).unwrap_or_default();
        let _ = write!(output, "{since}: {}", terminal_escaping::escape_line(&queue.paused));
    }
    let (backlog, oldest_ms) = lag(queue);
    let _ = write!(output, "\ntopics {}\nbacklog {} records", topics(queue), format_record_count(backlog));
    if oldest_ms.is_some_and(|ms| ms > 0) {
        let _ = write!(output, ", oldest {}", format_time_lag(oldest_ms));
    }
    let _ = write!(
        output,
        "\n{} in flight, {} awaiting retry, {}",
        format_record_count(Some(queue.leased)),
        format_record_count(Some(queue.waiting)),
        dead_letter_count(queue)
            .map_or_else(|| "? dead letters".to_owned(), |count| pluralize(count, "dead letter"))
    );
    if extended.suspects > 0 {
        let _ = write!(output, ", {}", pluralize(extended.suspects, "crash suspect"));
    }
    if extended.memory_limited > 0 {
        let records = pluralize(extended.memory_limited, "record");
        let _ = write!(
            output,
            "\n{records} never tried: reading has stopped at a broker's memory limit for queues"
        );
    }
    write_settings(&mut output, &settings, extended);
    if let Some(push) = &settings.push {
        write_endpoint(&mut output, push, queue.endpoint.as_ref(), !queue.paused.is_empty());
    }
    if !queue.partitions.is_empty() {
        let rows: Vec<Row> = queue
            .partitions
            .iter()
            .map(|partition| Row::from_json(&PARTITIONS, partition_json(partition)))
            .collect();
        let _ = write!(output, "\n\n{}", render(&PARTITIONS, &rows, false));
    }
    for partition in &queue.partitions {
        if let Some(error) = partition.error.clone() {
            let _ =
                write!(output, "\n{}/{}: {:#}", partition.topic, partition.partition, ApiError::from(error));
        }
    }
    output
}

fn write_settings(output: &mut String, settings: &pb::QueueSettings, extended: &ExtendedQueueProperties) {
    let pb::QueueSettings {
        topics: _,
        mode: _,
        start: _,
        lease_ms,
        max_attempts,
        backoff_first_ms,
        backoff_most_ms,
        ttl_ms,
        dead_letters: _,
        filter,
        push: _,
    } = settings;
    let format_duration = |ms: Option<u64>| ms.filter(|ms| *ms > 0).map(format_duration_ms);
    let configured = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
    let backoff = match (format_duration(*backoff_first_ms), format_duration(*backoff_most_ms)) {
        (Some(first), Some(longest)) if first != longest => {
            Some(format!("{first}, increasing up to {longest}"))
        }
        (first, longest) => first.or(longest),
    };
    let lines = [
        ("lease", format_duration(lease_ms.map(u64::from))),
        ("attempts", max_attempts.filter(|limit| *limit > 0).map(|limit| format!("at most {limit}"))),
        ("retry backoff", backoff),
        ("time to live", format_duration(*ttl_ms)),
        ("dead-letter topic", configured(&dead_letter_topic(settings))),
        ("dead letters", discards(settings).then(|| "discarded".to_owned())),
        ("filter", configured(filter)),
        ("rate limit", configured(&extended.rate)),
        ("log topic", configured(&extended.log_topic)),
    ];
    for (name, value) in lines {
        if let Some(value) = value {
            let _ = write!(output, "\n  {name}: {}", terminal_escaping::escape_line(&value));
        }
    }
}

fn write_endpoint(
    output: &mut String,
    push: &pb::PushSettings,
    state: Option<&pb::EndpointState>,
    is_paused: bool,
) {
    let pb::PushSettings {
        url,
        headers,
        batch,
        rate: _,
        timeout_ms,
        only_these_headers: _,
        max_in_flight,
        connect_timeout_ms,
        probe_every_ms,
        decode,
    } = push;
    let _ = write!(output, "\n\nendpoint {}", terminal_escaping::escape_line(url.as_deref().unwrap_or("-")));
    if !headers.is_empty() {
        let names: Vec<&str> = headers.keys().map(String::as_str).collect();
        let _ = write!(output, "\n  headers: {}", names.join(", "));
    }
    if let Some(batch) = batch.filter(|batch| *batch > 1) {
        let _ = write!(output, "\n  records per request: up to {batch}");
    }
    if let Some(ms) = *timeout_ms {
        let _ = write!(output, "\n  request timeout: {}", format_duration_ms(u64::from(ms)));
    }
    if let Some(ms) = *connect_timeout_ms {
        let _ = write!(output, ", connect timeout: {}", format_duration_ms(u64::from(ms)));
    }
    if let Some(limit) = max_in_flight.filter(|limit| *limit > 0) {
        let _ = write!(output, "\n  concurrent requests: at most {limit}");
    }
    if decode.unwrap_or(false) {
        output.push_str("\n  records with a schema: decoded to JSON");
    }
    match *probe_every_ms {
        Some(0) => output.push_str("\n  reachability check while idle: disabled"),
        Some(ms) => {
            let _ = write!(
                output,
                "\n  reachability check while idle: every {}",
                format_duration_ms(u64::from(ms))
            );
        }
        None => {}
    }
    let Some(state) = state else { return };
    let circuit = if is_paused { "paused: nothing is sent".to_owned() } else { format_circuit_state(state) };
    let _ = write!(
        output,
        "\n{}\n{} in flight, concurrency limit {}; {} succeeded, {} failed",
        circuit,
        pluralize(u64::from(state.in_flight), "request"),
        state.window,
        format_record_count(Some(state.delivered)),
        format_record_count(Some(state.failed))
    );
    if !state.attempts.is_empty() {
        let rows: Vec<Row> = state.attempts.iter().map(attempt_row).collect();
        let _ = write!(output, "\n\n{}", render(&ATTEMPTS, &rows, false));
    }
}

fn format_circuit_state(state: &pb::EndpointState) -> String {
    if state.pause_ms > 0 {
        // Round up to whole seconds, the unit in which the endpoint specified the delay.
        let pause = format_duration_ms(state.pause_ms.div_ceil(1_000) * 1_000);
        return format!("the endpoint requested a delay: nothing is sent for {pause}");
    }
    let fault = non_empty(&state.last_fault).map(|fault| format!(" ({fault})")).unwrap_or_default();
    if state.circuit != "open" {
        return match nonzero_time(state.silent_since_ms) {
            Some(ms) => format!("the endpoint has not responded since {}{fault}", time_text(ms)),
            None => "circuit breaker closed: requests are being sent".to_owned(),
        };
    }
    let since =
        nonzero_time(state.open_since_ms).map(|ms| format!(" since {}", time_text(ms))).unwrap_or_default();
    format!(
        "circuit breaker open{since}: the endpoint is failing{fault}, and only occasional trial requests \
         are sent"
    )
}

#[cfg(test)]
pub(crate) mod tests {
    use wire::error_code::ErrorCode;

    use super::*;

    /// Returns a sample queue with a webhook endpoint and most settings populated.
    pub(crate) fn sample_queue() -> pb::QueueDescription {
        let push = pb::PushSettings {
            url: Some("https://shop.example/hook".into()),
            headers: [("authorization".to_owned(), String::new())].into(),
            batch: Some(100),
            rate: Some(50),
            timeout_ms: Some(10_000),
            ..Default::default()
        };
        let attempt = pb::DeliveryAttempt {
            id: "msg_1".into(),
            status: 500,
            took_ms: 12,
            answer: "no\nway".into(),
            ..Default::default()
        };
        let queue_partition = |partition, error: Option<pb::ErrorDetail>| pb::QueuePartition {
            topic: "orders".into(),
            partition,
            error,
            floor: 5,
            high_watermark: 9,
            open: 4,
            leased: 1,
            oldest_ms: 41_000,
            ..Default::default()
        };
        let no_leader = ApiError::new(ErrorCode::NoLeader, "the partition has no leader");
        pb::QueueDescription {
            name: "billing".into(),
            settings: Some(pb::QueueSettings {
                topics: vec!["orders".into(), "pay.>".into()],
                mode: Some("keyed-queue".into()),
                max_attempts: Some(5),
                backoff_first_ms: Some(1_000),
                backoff_most_ms: Some(600_000),
                dead_letters: Some("orders.dlq".into()),
                filter: Some("key = 7".into()),
                push: Some(push),
                ..Default::default()
            }),
            paused: "the endpoint is gone".into(),
            open: 1_204,
            leased: 20,
            waiting: 3,
            oldest_ms: 41_000,
            partitions: vec![queue_partition(0, None), queue_partition(1, Some(no_leader.into()))],
            endpoint: Some(pb::EndpointState {
                circuit: "open".into(),
                window: 16,
                attempts: vec![attempt],
                ..Default::default()
            }),
            dead: 1,
            ..Default::default()
        }
    }

    fn describe(queue: &pb::QueueDescription) -> String {
        format_queue(queue, &ExtendedQueueProperties::new(queue, None))
    }

    #[test]
    fn describe_shows_the_rate_the_log_topic_and_suspects() {
        assert!(describe(&sample_queue()).contains("  rate limit: 50/s\n"));
        let extended = ExtendedQueueProperties {
            rate: Some("9/m".into()),
            log_topic: Some("log".into()),
            suspects: 10,
            memory_limited: 0,
        };
        let text = format_queue(&sample_queue(), &extended);
        assert!(text.contains(", 10 crash suspects\n") && text.contains("9/m\n  log topic: log\n"), "{text}");
    }

    #[test]
    fn describe_shows_queue_status_and_endpoint_health() {
        let mut queue = sample_queue();
        let text = describe(&queue);
        for part in [
            "name billing   delivery mode keyed-queue   state paused: the endpoint is gone\ntopics \
             orders,pay.>\nbacklog ? records\n",
            "20 in flight, 3 awaiting retry, ? dead letters\n",
            "  attempts: at most 5\n  retry backoff: 1s, increasing up to 10m\n",
            "endpoint https://shop.example/hook\n  headers: authorization\n",
            "paused: nothing is sent",
            "500      12ms  msg_1       no\\nway",
            "orders/0           5    9        4          1               0       41s",
            "orders/1: ALT-5002: the partition has no leader",
        ] {
            assert!(text.contains(part), "{part:?} in\n{text}");
        }
        queue.partitions.pop();
        queue.paused.clear();
        queue.endpoint.as_mut().unwrap().pause_ms = 119_001;
        assert!(describe(&queue).contains("a delay: nothing is sent for 2m\n"), "{}", describe(&queue));
        let endpoint = queue.endpoint.as_mut().unwrap();
        (endpoint.pause_ms, endpoint.open_since_ms, endpoint.last_fault) = (0, 1_000, "refused".into());
        let failing = "circuit breaker open since 1970-01-01T00:00:01.000Z: the endpoint is failing (refused), and only";
        assert!(describe(&queue).contains(failing), "{}", describe(&queue));
        let endpoint = queue.endpoint.as_mut().unwrap();
        (endpoint.circuit, endpoint.silent_since_ms) = ("closed".into(), 2_000);
        let unresponsive = "the endpoint has not responded since 1970-01-01T00:00:02.000Z (refused)\n";
        assert!(describe(&queue).contains(unresponsive), "{}", describe(&queue));
        let text = describe(&queue);
        assert!(text.contains("backlog 1,204 records, oldest 41s") && text.contains(" 1 dead letter\n"));
    }

    #[test]
    fn secrets_are_shown_only_if_the_response_contains_them() {
        let mut queue = sample_queue();
        assert!(queue_json(&queue).get("secrets").is_none());
        assert!(!describe(&queue).contains("whsec_"));
        queue.secrets = vec!["whsec_planted".into()];
        assert_eq!(queue_json(&queue)["secrets"][0], "whsec_planted");
    }
}
