//! Table, text and JSON output for dead letters.

use wire::pb;

use super::super::format_helpers::{non_empty, nonzero_time};
use super::super::record_format::{contents_json, contents_text, format_preview};
use crate::output::kind;
use crate::terminal_escaping;
use crate::value_syntax::{pluralize, time_text};

kind! {
    pub(super) TOPICS = "topics" [topic "TOPIC", letters "DEAD LETTERS" Count, "GROUPS" = topic.queues.join(",")]
    topic_row(topic: &pb::DeadLetterTopic)
    topic: "string", "dead-letter topic" = topic.topic;
    letters: "number", "number of dead letters that have not been redriven or dropped" = topic.letters;
    groups: "array of string", "queues that use this dead-letter topic" = topic.queues;
}

kind! {
    pub(super) DEAD_LETTERS = "letters" [
        id "ID", reason "REASON", attempts "ATTEMPTS" Number, time_ms "TIME" Time, origin "FROM", group_id "GROUP",
        "KEY" = format_preview(original_record(dead_letter).key.as_ref()),
        "ERROR" = terminal_escaping::escape_line(dead_letter.error.lines().next().unwrap_or_default()).into_owned()
    ] dead_letter_row(dead_letter: &pb::DeadLetter)
    id: "string", "dead letter ID (topic/partition@offset), as accepted by --id" = dead_letter.id;
    reason: "string", "attempts (maximum delivery attempts reached), expired, or rejected" = dead_letter.reason;
    attempts: "number", "number of delivery attempts" = dead_letter.attempts;
    error: "string or null", "error reported by the last worker" = non_empty(&dead_letter.error);
    time_ms: "number or null", "time when the record was dead-lettered, in milliseconds since the Unix epoch" = nonzero_time(dead_letter.time_ms);
    origin: "string", "original location of the record, for example orders/3@4711" = dead_letter.origin;
    group_id: "string", "queue that dead-lettered the record" = dead_letter.queue;
    record: "object", "the original record: key, value, headers, timestamp_ms; accepted by produce --format json"
        = contents_json(&original_record(dead_letter));
}

kind! {
    pub(super) SETTLED = "settled" [topic "TOPIC", letters "DEAD LETTERS" Count, outcome "OUTCOME"]
    topic: "string", "dead-letter topic";
    letters: "number", "number of dead letters affected";
    outcome: "string", "action applied to the dead letters";
    dry_run: "boolean", "true if nothing was changed";
}

/// Formats a dead letter with its metadata and full record, for `dlq inspect`.
pub(super) fn format_dead_letter(dead_letter: &pb::DeadLetter) -> String {
    let attempts = pluralize(u64::from(dead_letter.attempts), "attempt");
    let cause = match dead_letter.reason.as_str() {
        "attempts" => format!("maximum attempts reached, {attempts}"),
        "expired" => format!("expired, {attempts}"),
        reason => format!("{reason}, {attempts}"),
    };
    let error = if dead_letter.error.is_empty() {
        String::new()
    } else {
        format!("\n  error: {}", terminal_escaping::escape_line(&dead_letter.error))
    };
    format!(
        "{}   {cause}   {}\nfrom {}   dead-lettered by {}{error}\n{}",
        dead_letter.id,
        time_text(dead_letter.time_ms),
        dead_letter.origin,
        terminal_escaping::escape_line(&dead_letter.queue),
        contents_text(&original_record(dead_letter))
    )
}

fn original_record(dead_letter: &pb::DeadLetter) -> pb::Record {
    dead_letter.record.clone().unwrap_or_default().record.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn dead_letter_output_shows_reason_and_origin() {
        let record = pb::Record {
            key: Some(Bytes::from_static(b"7")),
            value: Some(Bytes::from_static(b"x")),
            ..Default::default()
        };
        let dead_letter = pb::DeadLetter {
            id: "orders.dlq/0@12".into(),
            record: Some(pb::StoredRecord { offset: 12, record: Some(record) }),
            reason: "rejected".into(),
            attempts: 1,
            error: "no such\ncustomer".into(),
            origin: "orders/3@4711".into(),
            queue: "billing".into(),
            time_ms: 0,
        };
        assert_eq!(
            format_dead_letter(&dead_letter),
            "orders.dlq/0@12   rejected, 1 attempt   1970-01-01T00:00:00.000Z\nfrom \
                 orders/3@4711   dead-lettered by billing\n  error: no such\\ncustomer\n  key: 7\n  value: \
                 x"
        );
        let row = dead_letter_row(&dead_letter);
        assert_eq!(
            (row.cells.len(), &row.json["record"]["value"]),
            (DEAD_LETTERS.columns.len(), &json!("x"))
        );
        let Value::Object(json) = row.json else { panic!("expected a JSON object") };
        assert!(json.keys().all(|key| DEAD_LETTERS.fields.iter().any(|(name, ..)| name == key)));
    }
}
