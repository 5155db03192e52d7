//! Decodes records to JSON for the webhook subscriptions that have the `decode` option.

use std::collections::HashMap;
use std::sync::Arc;

use engine::schema::SchemaRegistry;
use futures::future::BoxFuture;
use schema_formats::{Frame, KEY_SCHEMA_HEADER, SchemaId, VALUE_SCHEMA_HEADER};
use serde_json::value::{RawValue, to_raw_value};
use tokio::time::Instant;
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::record::{OwnedRecord, is_null};

use crate::schemas::{REFRESH_TIMEOUT, SchemaLayer};

/// Maximum size of the JSON in one request. Field names and defaults can make it much larger than the records.
const MAX_DECODED_BYTES: usize = 16 << 20;

/// The schema id and the JSON of a record's key and value, as far as they can be decoded.
#[derive(Debug, Default)]
pub struct DecodedRecord {
    /// The decoded key.
    pub key: Option<(u32, Box<RawValue>)>,
    /// The decoded value.
    pub value: Option<(u32, Box<RawValue>)>,
}

impl DecodedRecord {
    /// The size of the JSON, in bytes.
    pub fn json_bytes(&self) -> usize {
        self.key.iter().chain(&self.value).map(|(_, json)| json.get().len()).sum()
    }
}

impl SchemaLayer {
    /// Decodes records, each given with its topic. A subscription acts for no user, so with security enabled
    /// only the subjects of the record's topic are used. Otherwise a producer could reveal any schema.
    ///
    /// # Errors
    /// `NoQuorum` if a schema is unknown and the registry may be stale; `RecordTooLarge`.
    pub fn decode_for_webhook(
        &self,
        records: Vec<(String, Arc<OwnedRecord>)>,
    ) -> BoxFuture<'_, Result<Vec<DecodedRecord>, ApiError>> {
        Box::pin(async move {
            let (image, is_restricted) = (self.image(), self.access.is_security_enabled());
            let has_unknown_schema = records.iter().any(|(topic, record)| {
                let topic = is_restricted.then_some(topic.as_str());
                frames(record)
                    .iter()
                    .flatten()
                    .any(|frame| resolve(&image.schemas, frame.id, topic).is_none())
            });
            if has_unknown_schema {
                self.refresh(Instant::now() + REFRESH_TIMEOUT).await?;
            }
            let registry = self.image().schemas.clone();
            self.run_parser(move |cache| {
                let (mut schemas, mut decoded, mut bytes) = (HashMap::new(), Vec::new(), 0);
                for (topic, record) in &records {
                    let [key, value] = frames(record).map(|frame| {
                        let frame = frame?;
                        let id = resolve(&registry, frame.id, is_restricted.then_some(topic.as_str()))?;
                        let schema =
                            schemas.entry(id).or_insert_with(|| cache.get_or_parse(&registry, id).ok());
                        Some((id, to_raw_value(&schema.as_ref()?.decode(&frame).ok()?).ok()?))
                    });
                    let record = DecodedRecord { key, value };
                    bytes += record.json_bytes();
                    if bytes > MAX_DECODED_BYTES {
                        let message = format!("the decoded records exceed {} MiB", MAX_DECODED_BYTES >> 20);
                        return Err(ApiError::new(ErrorCode::RecordTooLarge, message)
                            .hint("reduce the subscription's batch size, or turn off decoding"));
                    }
                    decoded.push(record);
                }
                Ok(decoded)
            })
            .await
        })
    }
}

/// Returns the key and the value, if they have a schema id.
fn frames(record: &OwnedRecord) -> [Option<Frame<'_>>; 2] {
    [(&record.key, KEY_SCHEMA_HEADER), (&record.value, VALUE_SCHEMA_HEADER)].map(|(data, header)| {
        let header = record.headers.iter().rfind(|(name, _)| name == header).map(|(_, value)| value);
        Frame::parse(data.as_ref()?, header.filter(|value| !is_null(value)).map(|value| &value[..])).ok()
    })
}

/// Returns the id of a registered schema. With `topic`, the schema must be in one of that topic's subjects.
fn resolve(registry: &SchemaRegistry, id: SchemaId, topic: Option<&str>) -> Option<u32> {
    let is_usable = |id: &u32| {
        registry.versions_of(*id, true).any(|(subject, _)| {
            topic.is_none_or(|topic| matches!(subject.strip_prefix(topic), Some("-key" | "-value")))
        })
    };
    match id {
        SchemaId::Id(id) => Some(id).filter(is_usable),
        SchemaId::Guid(guid) => registry.ids_with_guid(Uuid::from_bytes(guid)).find(is_usable),
    }
}
