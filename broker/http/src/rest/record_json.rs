//! Consumed records and their JSON representation.

use std::fmt::Write as _;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::value::RawValue;
use wire::ids::TopicId;
use wire::place::time_text;
use wire::record::{OwnedRecord, is_null};

use crate::response_struct_macro::document;

/// A record with its topic and partition.
#[derive(Debug, Clone)]
pub(crate) struct RecordWithTopicPartition {
    pub(crate) topic: Arc<str>,
    /// Identifies the topic among others that had the same name, if known.
    pub(crate) id_prefix: Option<TopicIdPrefix>,
    pub(crate) partition: u32,
    pub(crate) record: OwnedRecord,
    pub(crate) decoded: DecodedFields,
}

/// The key and the value as JSON, if `decode` is set and they were written with a schema that the client may
/// read.
#[derive(Debug, Clone, Default, Serialize, JsonSchema)]
#[schemars(rename = "DecodedContent")]
pub(crate) struct DecodedFields {
    /// The decoded key.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<serde_json::Value>")]
    pub(crate) key_json: Option<Arc<RawValue>>,
    /// The ID of the key's schema, if the key was decoded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) key_schema_id: Option<u32>,
    /// The decoded value.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<serde_json::Value>")]
    pub(crate) value_json: Option<Arc<RawValue>>,
    /// The ID of the value's schema, if the value was decoded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) value_schema_id: Option<u32>,
}

/// The first four bytes of a topic ID, which distinguish a topic from a later one with the same name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TopicIdPrefix(pub(crate) u32);

impl From<TopicId> for TopicIdPrefix {
    fn from(id: TopicId) -> Self {
        let [a, b, c, d, ..] = *id.0.as_bytes();
        Self(u32::from_be_bytes([a, b, c, d]))
    }
}

impl TopicIdPrefix {
    /// Returns true if both prefixes are known and belong to different topics.
    pub(crate) fn differ(first: Option<Self>, second: Option<Self>) -> bool {
        first.zip(second).is_some_and(|(first, second)| first != second)
    }
}

impl RecordWithTopicPartition {
    /// Returns the approximate size of the record in a response, in bytes.
    pub(crate) fn estimated_size(&self) -> usize {
        const OVERHEAD_BYTES: usize = 200;
        let headers: usize = self.record.headers.iter().map(|(name, value)| name.len() + value.len()).sum();
        let len_or_zero = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
        let json = self.decoded.key_json.iter().chain(&self.decoded.value_json).map(|json| json.get().len());
        OVERHEAD_BYTES
            + json.sum::<usize>()
            + headers
            + len_or_zero(&self.record.key)
            + len_or_zero(&self.record.value)
    }
}

document! {
    /// A record. Data that is not valid UTF-8 is returned as base64 in a separate field, so that it cannot be
    /// mistaken for text.
    #[derive(Debug)]
    #[schemars(rename = "Message")]
    pub(crate) struct RecordDocument from (topic, partition, record): (&str, u32, &OwnedRecord) {
        /// The topic name.
        topic: String = topic.to_owned(),
        /// The partition index.
        partition: u32 = partition,
        /// The record's offset in the partition.
        offset: u64 = record.offset.0,
        /// The record timestamp, in RFC 3339 format.
        timestamp: String = time_text(record.timestamp_ms),
        /// The record timestamp, as Unix time in milliseconds.
        timestamp_ms: i64 = record.timestamp_ms,
        #[serde(flatten)]
        pub(crate) content: RecordContentDocument = RecordContentDocument::new(record.key.as_ref(), record.value.as_ref(), &record.headers),
    }
}

/// The key, value and headers of a record.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "MessageContent")]
pub(crate) struct RecordContentDocument {
    /// The key as text, or null if the record has no key.
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<Option<String>>,
    /// The key as base64, if it is not valid UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    /// The value as text, or null if the record has no value.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Option<String>>,
    /// The value as base64, if it is not valid UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    /// The headers, in the order in which they were written.
    headers: Vec<HeaderDocument>,
    #[serde(flatten)]
    pub(crate) decoded: DecodedFields,
}

/// A record header.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "MessageHeader")]
struct HeaderDocument {
    /// The header name.
    key: String,
    /// The header value as text, or null if it has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Option<String>>,
    /// The header value as base64, if it is not valid UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
}

/// Returns the text field and the base64 field for `bytes`. Missing data becomes a null text field.
pub(super) fn text_or_base64(bytes: Option<&Bytes>) -> (Option<Option<String>>, Option<String>) {
    match bytes.map(|bytes| std::str::from_utf8(bytes).map_err(|_| BASE64_STANDARD.encode(bytes))) {
        None => (Some(None), None),
        Some(Ok(text)) => (Some(Some(text.to_owned())), None),
        Some(Err(base64)) => (None, Some(base64)),
    }
}

impl RecordContentDocument {
    pub(crate) fn new(key: Option<&Bytes>, value: Option<&Bytes>, headers: &[(String, Bytes)]) -> Self {
        let ((key, key_base64), (value, value_base64)) = (text_or_base64(key), text_or_base64(value));
        let header = |(name, value): &(String, Bytes)| {
            let (value, value_base64) = text_or_base64(Some(value).filter(|value| !is_null(value)));
            HeaderDocument { key: name.clone(), value, value_base64 }
        };
        Self {
            key,
            key_base64,
            value,
            value_base64,
            headers: headers.iter().map(header).collect(),
            decoded: DecodedFields::default(),
        }
    }
}

impl From<&RecordWithTopicPartition> for RecordDocument {
    fn from(
        RecordWithTopicPartition { topic, partition, record, decoded, .. }: &RecordWithTopicPartition,
    ) -> Self {
        let mut document = Self::from((&**topic, *partition, record));
        document.content.decoded = decoded.clone();
        document
    }
}

/// Appends `document` to `out` as one line of JSON.
pub(crate) fn append_json_line(out: &mut String, document: &impl Serialize) {
    // Serialization cannot fail, because all map keys are strings.
    let _ = write!(out, "{}", serde_json::to_string(document).unwrap_or_default());
    out.push('\n');
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use wire::ids::Offset;

    use super::*;

    #[test]
    fn non_utf8_bytes_use_the_base64_field() {
        let record = OwnedRecord {
            offset: Offset(7),
            timestamp_ms: 0,
            key: Some(Bytes::from_static(&[0xff, 0])),
            value: None,
            headers: vec![("via".into(), Bytes::from_static(b"curl"))],
        };
        let record = RecordWithTopicPartition {
            topic: "orders".into(),
            id_prefix: None,
            partition: 3,
            record,
            decoded: DecodedFields::default(),
        };
        let document = serde_json::to_value(RecordDocument::from(&record)).unwrap();
        let expected = json!({
            "topic": "orders", "partition": 3, "offset": 7, "timestamp": "1970-01-01T00:00:00.000Z", "timestamp_ms": 0,
            "key_base64": "/wA=", "value": null, "headers": [{"key": "via", "value": "curl"}],
        });
        assert_eq!(document, expected);
    }
}
