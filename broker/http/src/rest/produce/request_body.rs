//! The JSON bodies of produce requests, and their conversion to records.

use api::{Acks, UnencodedRecord};
use bytes::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use wire::ids::PartitionIndex;

use crate::problem_json::{BodyErrorLocation, HttpProblem};
use crate::rest::framework::json_body_parser;
use crate::rest::framework::time_format::{DurationOrNone, HumanDuration, UtcTimestamp};
use crate::rest::record_headers_input::{RecordHeaderPairs, from_base64};
use crate::rest::schema_conversion::{RecordSchemas, SchemaChoice};

/// Maximum number of records in one request. Each record uses a few hundred bytes of memory, however short it
/// is.
const MESSAGES_MAX: usize = 20_000;

/// When the broker acknowledges a write.
#[derive(Clone, Copy, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum WriteAcks {
    /// After a majority of the replicas have the record on disk.
    #[default]
    All,
    /// After the leader has the record on disk. The record is lost if the leader fails before replicating it.
    Leader,
    /// Immediately, with no durability guarantee.
    None,
}

/// Declares a request struct with its own fields plus the common record fields. `#[serde(flatten)]` is not
/// used because it loses error locations.
macro_rules! message {
    ($(#[$about:meta])* $visible:vis struct $name:ident { $($(#[$meta:meta])* $field:ident: $kind:ty,)* }) => {
        $(#[$about])*
        #[derive(Deserialize, JsonSchema)]
        #[serde(deny_unknown_fields)]
        $visible struct $name {
            $($(#[$meta])* pub(super) $field: $kind,)*
            /// The record value. A string is written as its text, null as a null value, and anything else as
            /// JSON.
            #[serde(default, deserialize_with = "nullable_json")]
            #[schemars(with = "Option<serde_json::Value>")]
            value: Option<Box<RawValue>>,
            /// The value as base64, instead of `value`.
            value_base64: Option<String>,
            /// A subject of the schema registry. `value` is encoded with its latest version.
            schema: Option<String>,
            /// The name of the Protobuf message type in `schema` (default: the first one).
            schema_message: Option<String>,
            /// The record key: a string, or any JSON with `key_schema`. Records with the same key go to the same
            /// partition, in order.
            #[schemars(with = "Option<serde_json::Value>")]
            #[schemars(extend("type" = ["string", "null", "object", "array", "number", "boolean"]))]
            key: Option<Box<RawValue>>,
            /// A subject of the schema registry. `key` is encoded with its latest version.
            key_schema: Option<String>,
            /// The name of the Protobuf message type in `key_schema` (default: the first one).
            key_schema_message: Option<String>,
            /// The key as base64, instead of `key`.
            key_base64: Option<String>,
            /// The record headers.
            headers: Option<RecordHeaderPairs>,
            /// The target partition. By default it is chosen by the key.
            pub(super) partition: Option<u32>,
            /// The record timestamp, as Unix time in milliseconds. If omitted or 0, the current time is used.
            timestamp_ms: Option<i64>,
            /// Delay before the record appears in its topic, for example `10m`.
            delay: Option<HumanDuration>,
            /// Time at which the record appears in its topic, for example `2026-12-24T18:00Z`.
            deliver_at: Option<UtcTimestamp>,
            /// Time to live: queues and webhook subscriptions dead-letter the record once it is older than
            /// this.
            ttl: Option<DurationOrNone>,
        }

        impl $name {
            /// Converts the request to a record. `at` is the JSON pointer to it in the request body, for
            /// errors.
            pub(super) fn into_record(self, at: &str) -> Result<(UnencodedRecord, RecordSchemas), HttpProblem> {
                let schemas = RecordSchemas {
                    key: schema(at, "key_schema", self.key_schema, self.key_schema_message, &self.key_base64)?,
                    value: schema(at, "schema", self.schema, self.schema_message, &self.value_base64)?,
                };
                let record = UnencodedRecord {
                    value: value(at, self.value, self.value_base64, schemas.value.is_some())?,
                    key: key(at, self.key, self.key_base64, schemas.key.is_some())?,
                    headers: self.headers.map(|headers| headers.0).unwrap_or_default(),
                    timestamp_ms: self.timestamp_ms.unwrap_or(0),
                    deliver_at_ms: self.deliver_at.map_or(0, |time| time.0),
                    delay: self.delay.unwrap_or_default().0,
                    ttl: self.ttl.unwrap_or_default().0,
                };
                Ok((record, schemas))
            }
        }
    };
}

message! {
    /// A record to produce.
    pub(crate) struct ProduceRecordBody {
        /// The topic name.
        topic: String,
        /// When the write is acknowledged (default: `all`).
        #[serde(default)]
        acks: WriteAcks,
    }
}

message! {
    /// One record of a batch.
    pub(super) struct ProduceBatchRecord {}
}

message! {
    /// A record that succeeds or fails on its own.
    pub(super) struct IndependentRecordBody {
        /// The topic name.
        topic: String,
        /// Has no effect: every record is acknowledged as with `all`.
        #[serde(default, rename = "acks")]
        _acks: WriteAcks,
        /// Like the `Idempotency-Key` header of a request with only this record. The record is then not ordered with
        /// the others in the request.
        idempotency_key: Option<String>,
        /// For a retry, the `producer_id` of the record's first request, if it differs from that of this one.
        producer_id: Option<String>,
        /// For a retry, the `sequence` of the record's first request, if it differs from that of this one.
        #[schemars(range(max = 30_000))]
        sequence: Option<u16>,
        /// Like the `traceparent` header of a request with only this record.
        traceparent: Option<String>,
        /// Like the `tracestate` header of a request with only this record.
        tracestate: Option<String>,
    }
}

/// A batch of records to produce to one topic.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "NewMessages")]
pub(super) struct ProduceBatchBody {
    /// The topic name.
    pub(super) topic: String,
    /// When the write is acknowledged (default: `all`).
    #[serde(default)]
    pub(super) acks: WriteAcks,
    /// Write either all records or none, and make them visible to consumers at the same time.
    #[serde(default)]
    pub(super) atomic: bool,
    /// The records (1 to 20,000).
    #[serde(deserialize_with = "bounded_messages")]
    #[schemars(length(min = 1, max = 20_000), extend("examples" = [[{ "value": "a" }, { "value": "b" }]]))]
    pub(super) messages: Vec<ProduceBatchRecord>,
}

/// Deserializes a raw JSON value so that an explicit null can be distinguished from a missing field.
fn nullable_json<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Box::<RawValue>::deserialize(deserializer).map(Some)
}

fn bounded_messages<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<ProduceBatchRecord>, D::Error> {
    json_body_parser::bounded_list(deserializer, MESSAGES_MAX, "messages")
}

/// Builds the error for an invalid `field` of the record at the JSON pointer `pointer`.
fn invalid_field(pointer: &str, field: &str, message: &str, hint: &str) -> HttpProblem {
    let location = BodyErrorLocation { pointer: Some(format!("{pointer}/{field}")), position: None };
    HttpProblem::invalid(message, hint).with_location(location)
}

fn decode_base64_field(pointer: &str, field: &str, text: &str) -> Result<Option<Bytes>, HttpProblem> {
    from_base64(text)
        .map(Some)
        .map_err(|error| invalid_field(pointer, field, &error, "use standard base64 with padding (RFC 4648)"))
}

/// Validates the schema `field` of a record. `base64` is the key or value that it applies to, if that is binary.
fn schema(
    pointer: &str,
    field: &str,
    subject: Option<String>,
    message: Option<String>,
    base64: &Option<String>,
) -> Result<Option<SchemaChoice>, HttpProblem> {
    let invalid = |message: String, hint| Err(invalid_field(pointer, field, &message, hint));
    match subject {
        Some(_) if base64.is_some() => {
            invalid(format!("{field} cannot encode base64"), "send the data as JSON")
        }
        None if message.is_some() => {
            invalid(format!("{field}_message is set without {field}"), "name a subject")
        }
        subject => Ok(subject.map(|subject| SchemaChoice { subject, message })),
    }
}

fn value(
    pointer: &str,
    value: Option<Box<RawValue>>,
    base64: Option<String>,
    has_schema: bool,
) -> Result<Option<Bytes>, HttpProblem> {
    let invalid_value = |message: &str, hint: &str| invalid_field(pointer, "value", message, hint);
    match (value, base64) {
        (Some(value), None) => match value.get() {
            "null" => Ok(None),
            text if text.starts_with('"') && !has_schema => serde_json::from_str(text)
                .map(|text: String| Some(text.into()))
                .map_err(|error| invalid_value(&error.to_string(), "send binary data as value_base64")),
            json => Ok(Some(Bytes::copy_from_slice(json.as_bytes()))),
        },
        (None, Some(text)) => decode_base64_field(pointer, "value_base64", &text),
        (None, None) => Err(invalid_value(
            "the record has no value",
            "set value or value_base64; for a null value, set value to null",
        )),
        (Some(_), Some(_)) => {
            Err(invalid_value("both value and value_base64 are set", "remove either value or value_base64"))
        }
    }
}

fn key(
    pointer: &str,
    key: Option<Box<RawValue>>,
    base64: Option<String>,
    has_schema: bool,
) -> Result<Option<Bytes>, HttpProblem> {
    match (key, base64) {
        (None, None) => Ok(None),
        (Some(json), None) if has_schema => Ok(Some(Bytes::copy_from_slice(json.get().as_bytes()))),
        (Some(json), None) => {
            serde_json::from_str(json.get()).map(|text: String| Some(text.into())).map_err(|_| {
                invalid_field(
                    pointer,
                    "key",
                    "the key is not a string",
                    "send a string, or set key_base64 or key_schema",
                )
            })
        }
        (None, Some(text)) => decode_base64_field(pointer, "key_base64", &text),
        (Some(_), Some(_)) => Err(invalid_field(
            pointer,
            "key",
            "both key and key_base64 are set",
            "remove either key or key_base64",
        )),
    }
}

/// A validated record with its destination.
pub(crate) struct ValidatedProduceRecord {
    pub(crate) topic: String,
    /// `None` selects the partition by key.
    pub(crate) partition: Option<PartitionIndex>,
    pub(crate) acks: Acks,
    pub(crate) record: UnencodedRecord,
    pub(crate) schemas: RecordSchemas,
}

impl ProduceRecordBody {
    /// Validates the request and converts it to a record with its destination.
    ///
    /// # Errors
    /// `InvalidRequest` if the key or value is invalid.
    pub(crate) fn into_outgoing(self) -> Result<ValidatedProduceRecord, HttpProblem> {
        let (topic, acks) = (self.topic.clone(), self.acks.into());
        let partition = self.partition.map(PartitionIndex);
        let (record, schemas) = self.into_record("")?;
        Ok(ValidatedProduceRecord { topic, partition, acks, record, schemas })
    }
}

impl From<WriteAcks> for Acks {
    fn from(acks: WriteAcks) -> Self {
        match acks {
            WriteAcks::All => Self::All,
            WriteAcks::Leader => Self::Leader,
            WriteAcks::None => Self::None,
        }
    }
}

#[cfg(test)]
mod tests {
    use wire::record::is_null;

    use super::*;

    fn record(json: &str) -> Result<UnencodedRecord, HttpProblem> {
        json_body_parser::parse::<ProduceBatchRecord>(json.as_bytes())?
            .into_record("/messages/3")
            .map(|(record, _)| record)
    }

    #[test]
    fn string_value_is_unquoted_and_other_json_is_kept_verbatim() {
        let value = |json: &str| record(json).unwrap().value;
        assert_eq!(value(r#"{"value":"two\ncoffees"}"#).unwrap(), "two\ncoffees");
        assert_eq!(value(r#"{"value":{"b":1.50, "a":[]}}"#).unwrap(), r#"{"b":1.50, "a":[]}"#);
        assert_eq!(value(r#"{"value":17}"#).unwrap(), "17");
        assert_eq!(value(r#"{"value":null}"#), None);
        assert_eq!(value(r#"{"value_base64":"/wA="}"#).unwrap().as_ref(), [0xff, 0]);
        for invalid in
            ["{}", r#"{"value":1,"value_base64":""}"#, r#"{"value_base64":"?"}"#, r#"{"value":"\ud800"}"#]
        {
            let problem = serde_json::to_value(record(invalid).unwrap_err().to_document()).unwrap();
            assert!(
                problem["pointer"].as_str().unwrap().starts_with("/messages/3/value"),
                "{invalid}: {problem}"
            );
        }
    }

    #[test]
    fn null_header_value_differs_from_empty_value() {
        for json in [r#"{"a":null,"b":""}"#, r#"[{"key":"a","value":null},{"key":"b","value":""}]"#] {
            let headers = record(&format!(r#"{{"value":1,"headers":{json}}}"#)).unwrap().headers;
            assert_eq!(headers.iter().map(|(_, value)| is_null(value)).collect::<Vec<_>>(), [true, false]);
        }
    }

    #[test]
    fn headers_are_an_object_or_a_list() {
        let headers =
            |json: &str| record(&format!(r#"{{"value":1,"headers":{json}}}"#)).map(|record| record.headers);
        let expected = vec![("b".to_owned(), Bytes::from("1")), ("a".to_owned(), Bytes::from("2"))];
        assert_eq!(headers(r#"{"b":"1","a":"2"}"#).unwrap(), expected);
        assert_eq!(
            headers(r#"[{"key":"b","value":"1"},{"key":"a","value_base64":"Mg=="}]"#).unwrap(),
            expected
        );
        assert!(
            headers(r#"{"a":1}"#).is_err() && headers(r#"[{"key":"a"}]"#).is_err() && headers("7").is_err()
        );
    }
}
