//! The body of a batched webhook request: a JSON array of records in the format of
//! `GET /api/v1/topics/{topic}/messages`, each with its ID and attempt number.

use std::borrow::Cow;
use std::collections::BTreeMap;

use api::{DecodedRecord, LeasedRecord};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use serde::Serialize;
use serde_json::value::RawValue;
use wire::place::time_text;
use wire::record::is_null;

/// One record in a batch body. A key or value that is not valid UTF-8 is base64-encoded under a separate
/// field name.
#[derive(Debug, Serialize)]
pub(crate) struct WebhookBatchRecord<'a> {
    /// The record's ID. Like the `webhook-id` of a request, it is the same for every attempt.
    id: String,
    attempt: u32,
    topic: &'a str,
    partition: u32,
    offset: u64,
    timestamp: String,
    timestamp_ms: i64,
    #[serde(flatten)]
    key: TextOrBase64Field<'a>,
    #[serde(flatten)]
    value: TextOrBase64Field<'a>,
    headers: Vec<BatchRecordHeader<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_schema_id: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_json: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_schema_id: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_json: Option<&'a RawValue>,
}

#[derive(Debug, Serialize)]
struct BatchRecordHeader<'a> {
    key: &'a str,
    #[serde(flatten)]
    value: TextOrBase64Field<'a>,
}

/// A single JSON field whose name indicates whether its value is plain text or base64.
type TextOrBase64Field<'a> = BTreeMap<&'static str, Option<Cow<'a, str>>>;

impl<'a> WebhookBatchRecord<'a> {
    /// Creates the entry for a leased record with the given ID.
    pub(crate) fn new(leased: &'a LeasedRecord, decoded: Option<&'a DecodedRecord>, id: String) -> Self {
        let (key_schema_id, key_json) =
            decoded.and_then(|decoded| decoded.key.as_ref()).map(|(id, json)| (*id, &**json)).unzip();
        let (value_schema_id, value_json) =
            decoded.and_then(|decoded| decoded.value.as_ref()).map(|(id, json)| (*id, &**json)).unzip();
        let record = &*leased.record;
        let header = |(key, value): &'a (String, Bytes)| BatchRecordHeader {
            key,
            value: encode_field("value", "value_base64", Some(value).filter(|value| !is_null(value))),
        };
        Self {
            id,
            attempt: leased.attempt,
            topic: &leased.topic,
            partition: leased.partition.0,
            offset: record.offset.0,
            timestamp: time_text(record.timestamp_ms),
            timestamp_ms: record.timestamp_ms,
            key: encode_field("key", "key_base64", record.key.as_ref()),
            value: encode_field("value", "value_base64", record.value.as_ref()),
            headers: record.headers.iter().map(header).collect(),
            key_schema_id,
            key_json,
            value_schema_id,
            value_json,
        }
    }
}

/// Encodes bytes under the field name `plain` if they are valid UTF-8, and under the name `base64` otherwise.
fn encode_field<'a>(
    plain: &'static str,
    base64: &'static str,
    bytes: Option<&'a Bytes>,
) -> TextOrBase64Field<'a> {
    let encoded = bytes.map(|bytes| std::str::from_utf8(bytes).map_err(|_| BASE64_STANDARD.encode(bytes)));
    let field = match encoded {
        None => (plain, None),
        Some(Ok(text)) => (plain, Some(text.into())),
        Some(Err(text)) => (base64, Some(text.into())),
    };
    BTreeMap::from([field])
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;
    use wire::ids::{Offset, PartitionIndex};
    use wire::record::OwnedRecord;

    use super::*;

    #[test]
    fn batch_entry_matches_rest_record_format() {
        let record = OwnedRecord {
            offset: Offset(7),
            timestamp_ms: 0,
            key: Some(Bytes::from_static(&[0xff, 0])),
            value: None,
            headers: vec![
                ("via".into(), Bytes::from_static(b"curl")),
                ("raw".into(), Bytes::from_static(b"\xff")),
            ],
        };
        let leased = LeasedRecord {
            topic: "orders".into(),
            partition: PartitionIndex(3),
            record: Arc::new(record),
            lease: String::new(),
            attempt: 2,
            failures: 1,
            lease_until_ms: 0,
        };
        let expected = json!({
            "id": "x", "attempt": 2, "topic": "orders", "partition": 3, "offset": 7,
            "timestamp": "1970-01-01T00:00:00.000Z", "timestamp_ms": 0, "key_base64": "/wA=", "value": null,
            "headers": [{"key": "via", "value": "curl"}, {"key": "raw", "value_base64": "/w=="}],
        });
        assert_eq!(
            serde_json::to_value(WebhookBatchRecord::new(&leased, None, "x".into())).unwrap(),
            expected
        );
    }
}
