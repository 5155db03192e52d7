//! Formats records as text and as JSON.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use client::ConsumedRecord;
use serde_json::{Value, json};
use wire::pb;
use wire::record::is_null;

use crate::terminal_escaping;
use crate::value_syntax::time_text;

/// Converts a stored record from a broker response into a `ConsumedRecord` of the given partition.
pub(crate) fn to_consumed_record(
    topic: &str,
    partition: u32,
    record: Option<pb::StoredRecord>,
) -> ConsumedRecord {
    let pb::StoredRecord { offset, record } = record.unwrap_or_default();
    let mut record = record.unwrap_or_default();
    ConsumedRecord {
        headers: record.take_headers(),
        topic: topic.into(),
        partition,
        offset,
        timestamp_ms: record.timestamp_ms,
        key: record.key,
        value: record.value,
    }
}

/// Encodes a record as JSON, in the format that `produce --format json` reads. `partitions` is the topic's
/// partition count, if known.
pub(crate) fn record_json(record: &ConsumedRecord, partitions: Option<u32>) -> Value {
    let headers = record.headers.iter().map(|(key, value)| header_json(key, value));
    let mut json = json!({
        "topic": &*record.topic, "partition": record.partition, "offset": record.offset,
        "timestamp": time_text(record.timestamp_ms), "timestamp_ms": record.timestamp_ms,
        "headers": headers.collect::<Value>(),
    });
    if let Some(count) = partitions {
        json["partitions"] = json!(count);
    }
    put_bytes(&mut json, "key", record.key.as_ref());
    put_bytes(&mut json, "value", record.value.as_ref());
    json
}

/// Encodes a record as JSON without its topic, partition and offset. The timestamp is omitted if the broker
/// will assign it.
pub(crate) fn contents_json(record: &pb::Record) -> Value {
    let headers = record.clone().take_headers();
    let headers = headers.iter().map(|(key, value)| header_json(key, value));
    let mut json = json!({ "headers": headers.collect::<Value>() });
    if record.timestamp_ms != 0 {
        json["timestamp_ms"] = json!(record.timestamp_ms);
    }
    put_bytes(&mut json, "key", record.key.as_ref());
    put_bytes(&mut json, "value", record.value.as_ref());
    json
}

fn header_json(key: &str, value: &Bytes) -> Value {
    let mut header = json!({ "key": key });
    put_bytes(&mut header, "value", Some(value).filter(|value| !is_null(value)));
    header
}

/// Stores UTF-8 data under `name`, and binary data as base64 under `<name>_base64`, so that the two cannot be
/// confused.
fn put_bytes(json: &mut Value, name: &str, bytes: Option<&Bytes>) {
    match bytes.map(|bytes| std::str::from_utf8(bytes).map_err(|_| bytes)) {
        None => json[name] = Value::Null,
        Some(Ok(text)) => json[name] = json!(text),
        Some(Err(bytes)) => json[format!("{name}_base64")] = json!(STANDARD.encode(bytes)),
    }
}

/// Formats bytes as a single line with control characters escaped.
pub(crate) fn format_bytes(bytes: Option<&Bytes>) -> String {
    bytes.map_or_else(
        || "-".to_owned(),
        |bytes| terminal_escaping::escape_line(&String::from_utf8_lossy(bytes)).into_owned(),
    )
}

/// Formats a truncated prefix of the bytes for a table cell.
pub(crate) fn format_preview(bytes: Option<&Bytes>) -> String {
    const MAX_PREVIEW_BYTES: usize = 200;
    let prefix = bytes.map(|bytes| bytes.slice(..bytes.len().min(MAX_PREVIEW_BYTES)));
    let ellipsis = if bytes.is_some_and(|bytes| bytes.len() > MAX_PREVIEW_BYTES) { "…" } else { "" };
    format_bytes(prefix.as_ref()) + ellipsis
}

/// Formats the key, each header and the value on separate lines.
pub(crate) fn contents_text(record: &pb::Record) -> String {
    let mut text = format!("  key: {}", format_bytes(record.key.as_ref()));
    for (key, value) in record.clone().take_headers() {
        let value = Some(&value).filter(|value| !is_null(value));
        text.push_str(&format!(
            "\n  header {}: {}",
            terminal_escaping::escape_line(&key),
            format_bytes(value)
        ));
    }
    text.push_str(&format!("\n  value: {}", format_bytes(record.value.as_ref())));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contents_text_escapes_newlines_and_control_characters() {
        let record = pb::Record {
            key: Some(Bytes::from_static(b"7")),
            value: Some(Bytes::from_static(b"a\n  key: 8\x1b[2J")),
            headers: vec![pb::Header { key: "h\n".into(), value: Bytes::from_static(b"1") }],
            ..Default::default()
        };
        let text = contents_text(&record);
        assert_eq!(text, "  key: 7\n  header h\\n: 1\n  value: a\\n  key: 8\\u{1b}[2J");
        let json = contents_json(&record);
        assert_eq!((&json["key"], json.get("timestamp_ms")), (&json!("7"), None));
    }
}
