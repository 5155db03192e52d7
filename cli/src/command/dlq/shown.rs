//! Table, text and JSON output for dead letters.

use wire::pb;

use super::super::record::{brief, contents_json, contents_text};
use super::super::shown::{text, time};
use crate::convert::{counted, time_text};
use crate::output::kind;
use crate::visible;

kind! {
    pub(super) TOPICS = "topics" [topic "TOPIC", letters "DEAD LETTERS" Count, "GROUPS" = topic.queues.join(",")]
    topic_row(topic: &pb::DeadLetterTopic)
    topic: "string", "dead-letter topic" = topic.topic;
    letters: "number", "number of dead letters that have not been redriven or dropped" = topic.letters;
    groups: "array of string", "queues that use this dead-letter topic" = topic.queues;
}

kind! {
    pub(super) LETTERS = "letters" [
        id "ID", reason "REASON", attempts "ATTEMPTS" Number, time_ms "TIME" Time, origin "FROM", group_id "GROUP",
        "KEY" = brief(contents(letter).key.as_ref()), "ERROR" = visible::line(&letter.error).into_owned()
    ] letter_row(letter: &pb::DeadLetter)
    id: "string", "dead letter ID (topic/partition@offset), as accepted by --id" = letter.id;
    reason: "string", "attempts (maximum delivery attempts reached), expired, or rejected" = letter.reason;
    attempts: "number", "number of delivery attempts" = letter.attempts;
    error: "string or null", "error reported by the last worker" = text(&letter.error);
    time_ms: "number or null", "time when the record was dead-lettered, in milliseconds since the Unix epoch" = time(letter.time_ms);
    origin: "string", "original location of the record, for example orders/3@4711" = letter.origin;
    group_id: "string", "queue that dead-lettered the record" = letter.queue;
    record: "object", "the original record: key, value, headers, timestamp_ms; accepted by produce --format json"
        = contents_json(&contents(letter));
}

kind! {
    pub(super) SETTLED = "settled" [topic "TOPIC", letters "DEAD LETTERS" Count, outcome "OUTCOME"]
    topic: "string", "dead-letter topic";
    letters: "number", "number of dead letters affected";
    outcome: "string", "action applied to the dead letters";
    dry_run: "boolean", "true if nothing was changed";
}

/// Formats a dead letter with its metadata and full record, for `dlq inspect`.
pub(super) fn letter_text(letter: &pb::DeadLetter) -> String {
    let attempts = counted(u64::from(letter.attempts), "attempt");
    let why = match letter.reason.as_str() {
        "attempts" => format!("maximum attempts reached, {attempts}"),
        "expired" => format!("expired, {attempts}"),
        reason => format!("{reason}, {attempts}"),
    };
    let error = if letter.error.is_empty() {
        String::new()
    } else {
        format!("\n  error: {}", visible::line(&letter.error))
    };
    format!(
        "{}   {why}   {}\nfrom {}   dead-lettered by {}{error}\n{}",
        letter.id,
        time_text(letter.time_ms),
        letter.origin,
        visible::line(&letter.queue),
        contents_text(&contents(letter))
    )
}

fn contents(letter: &pb::DeadLetter) -> pb::Record {
    letter.record.clone().unwrap_or_default().record.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_dead_letter_says_why_and_where_it_came_from() {
        let record = pb::Record {
            key: Some(Bytes::from_static(b"7")),
            value: Some(Bytes::from_static(b"x")),
            ..Default::default()
        };
        let letter = pb::DeadLetter {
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
            letter_text(&letter),
            "orders.dlq/0@12   rejected, 1 attempt   1970-01-01T00:00:00.000Z\nfrom \
                 orders/3@4711   dead-lettered by billing\n  error: no such\\ncustomer\n  key: 7\n  value: \
                 x"
        );
        let row = letter_row(&letter);
        assert_eq!((row.cells.len(), &row.json["record"]["value"]), (LETTERS.columns.len(), &json!("x")));
        let Value::Object(json) = row.json else { panic!("expected a JSON object") };
        assert!(json.keys().all(|key| LETTERS.fields.iter().any(|(name, ..)| name == key)));
    }
}
