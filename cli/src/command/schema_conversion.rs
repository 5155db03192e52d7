//! Converts keys and values between JSON and the formats of the schema registry.

use std::collections::HashMap;
use std::io::{self, IsTerminal as _};

use bytes::Bytes;
use clap::Args;
use client::codec::ResolvedSchema;
use client::{Client, ConsumedRecord, ProducerRecord};
use schema_formats::{Dependency, Format, Frame, KEY_SCHEMA_HEADER, Schema, SchemaId, VALUE_SCHEMA_HEADER};
use serde_json::Value;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;
use wire::record::is_null;

use super::record_format::{record_json, to_consumed_record};
use crate::stderr_messages;

/// Number of cached schemas above which the cache is cleared.
const MAX_SCHEMAS: usize = 256;
/// Number of unknown ids after which no more are looked up. Binary data can look like endlessly many ids.
const MAX_UNKNOWN_IDS: usize = 200;

#[derive(Debug, Args)]
pub(crate) struct EncodeArgs {
    /// Read each value as JSON and encode it with the latest schema of this subject
    #[arg(long, value_name = "SUBJECT")]
    schema: Option<String>,
    /// Name of the Protobuf message type in --schema [default: the first one]
    #[arg(long, value_name = "NAME", requires = "schema")]
    schema_message: Option<String>,
    /// Read each key as JSON and encode it with the latest schema of this subject
    #[arg(long, value_name = "SUBJECT")]
    key_schema: Option<String>,
    /// Name of the Protobuf message type in --key-schema [default: the first one]
    #[arg(long, value_name = "NAME", requires = "key_schema")]
    key_schema_message: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct DecodeArgs {
    /// Print keys and values that were written with a registered schema as JSON; the default on a terminal
    #[arg(long, overrides_with = "no_decode")]
    decode: bool,
    /// Do not decode, even on a terminal
    #[arg(long)]
    no_decode: bool,
}

/// Encodes JSON with the latest version of a subject.
pub(crate) struct SubjectEncoder {
    subject: String,
    message: Option<String>,
    id: u32,
    schema: Schema,
}

impl SubjectEncoder {
    /// Returns `None` if there is no subject.
    pub(crate) async fn load(
        client: &Client,
        subject: Option<&String>,
        message: Option<&String>,
    ) -> Result<Option<Self>, ApiError> {
        let Some(subject) = subject.cloned() else { return Ok(None) };
        let request =
            pb::GetSchemaVersionRequest { subject: subject.clone(), version: 0, include_deleted: false };
        let version = client.schemas().get_schema_version(request).await.map_err(|error| error.into_api())?;
        let (id, schema) = parse(client, version.schema.unwrap_or_default()).await?;
        Ok(Some(Self { subject, message: message.cloned(), id, schema }))
    }

    /// `part` is `key` or `value`. For a schema of a string, the text needs no quotes.
    pub(crate) fn encode(&self, part: &str, text: &[u8]) -> Result<Bytes, ApiError> {
        let encode = |value: &Value| self.schema.encode(self.id, self.message.as_deref(), value);
        let encoded = serde_json::from_slice(text)
            .map_err(|error| format!("it is not valid JSON: {error}"))
            .and_then(|value| encode(&value).map_err(|error| error.to_string()));
        let unquoted =
            str::from_utf8(text).ok().filter(|text| !text.trim_start().starts_with(['{', '[', '"']));
        let encoded =
            encoded.or_else(|reason| unquoted.and_then(|text| encode(&text.into()).ok()).ok_or(reason));
        encoded.map(Bytes::from).map_err(|reason| {
            let Self { subject, id, .. } = self;
            let message = format!("the {part} does not match schema {id} of subject {subject:?}: {reason}");
            ApiError::new(ErrorCode::SchemaViolation, message)
                .hint(format!("show the schema: altair-cli schema get --id {id}"))
        })
    }
}

/// Encodes the keys and values that `produce` has a schema for.
pub(crate) struct RecordEncoder {
    key: Option<SubjectEncoder>,
    value: Option<SubjectEncoder>,
}

impl RecordEncoder {
    pub(crate) async fn load(client: &Client, args: &EncodeArgs) -> Result<Self, ApiError> {
        let load = |subject, message| Box::pin(SubjectEncoder::load(client, subject, message));
        Ok(Self {
            key: load(args.key_schema.as_ref(), args.key_schema_message.as_ref()).await?,
            value: load(args.schema.as_ref(), args.schema_message.as_ref()).await?,
        })
    }

    /// A null key or value stays null.
    pub(crate) fn encode(&self, mut record: ProducerRecord) -> Result<ProducerRecord, ApiError> {
        for (part, header, encoder, data) in [
            ("key", KEY_SCHEMA_HEADER, &self.key, &mut record.key),
            ("value", VALUE_SCHEMA_HEADER, &self.value, &mut record.value),
        ] {
            if let (Some(encoder), Some(data)) = (encoder, data) {
                // A header that was copied from another record would take precedence over the new schema id.
                record.headers.retain(|(name, _)| name != header);
                *data = encoder.encode(part, data)?;
            }
        }
        Ok(record)
    }
}

/// Decodes the keys and values that were written with a registered schema, and leaves all others as they are.
#[derive(Default)]
pub(crate) struct RecordDecoder {
    /// `None` if decoding is off.
    client: Option<Client>,
    /// Whether the user asked for decoding, so that failures must be reported.
    is_requested: bool,
    /// `None` for an id that is unknown, or that the user may not read.
    schemas: HashMap<SchemaId, Option<(u32, Schema)>>,
    unknown_ids: usize,
}

impl RecordDecoder {
    pub(crate) fn new(client: &Client, args: &DecodeArgs) -> Self {
        let is_on = args.decode || (!args.no_decode && io::stdout().is_terminal());
        Self {
            client: is_on.then(|| client.clone()),
            is_requested: args.decode,
            schemas: HashMap::new(),
            unknown_ids: 0,
        }
    }

    /// Fetches the schemas of records that are about to be printed.
    pub(crate) async fn load(&mut self, records: &[ConsumedRecord]) -> Result<(), ApiError> {
        let Some(client) = &self.client else { return Ok(()) };
        if self.schemas.len() > MAX_SCHEMAS + self.unknown_ids {
            self.schemas.retain(|_, schema| schema.is_none());
        }
        for id in records.iter().flat_map(frames).flatten().map(|frame| frame.id).collect::<Vec<_>>() {
            if self.schemas.contains_key(&id) || self.unknown_ids >= MAX_UNKNOWN_IDS {
                continue;
            }
            let schema = match Box::pin(fetch(client, id)).await {
                // `Denied` means that the user may not read a subject that the schema references.
                Err(error)
                    if self.is_requested
                        && !matches!(
                            error.code,
                            ErrorCode::UnknownSchema | ErrorCode::Denied | ErrorCode::InvalidSchema
                        ) =>
                {
                    return Err(error);
                }
                Err(error) if self.is_requested && self.unknown_ids == 0 => {
                    stderr_messages::note(&format!("some records are not decoded: {}", error.message));
                    None
                }
                fetched => fetched.ok(),
            };
            self.unknown_ids += usize::from(schema.is_none());
            self.schemas.insert(id, schema);
        }
        Ok(())
    }

    /// Returns the schema id and the JSON of the key and of the value.
    fn decode(&self, record: &ConsumedRecord) -> [Option<(u32, Value)>; 2] {
        if self.schemas.is_empty() {
            return [None, None];
        }
        frames(record).map(|frame| {
            let frame = frame?;
            let (id, schema) = self.schemas.get(&frame.id)?.as_ref()?;
            Some((*id, schema.decode(&frame).ok()?))
        })
    }

    /// Returns the key and the value, as JSON text if they can be decoded.
    pub(crate) fn readable(&self, record: &ConsumedRecord) -> (Option<Bytes>, Option<Bytes>) {
        let [key, value] =
            self.decode(record).map(|decoded| decoded.map(|(_, json)| Bytes::from(json.to_string())));
        (key.or_else(|| record.key.clone()), value.or_else(|| record.value.clone()))
    }

    /// Decodes a record of a response: replaces its key and value with their JSON text, and adds the decoded
    /// fields to `json`.
    pub(crate) async fn decode_in_place(
        &mut self,
        record: &mut pb::Record,
        json: &mut Value,
    ) -> Result<(), ApiError> {
        let consumed =
            to_consumed_record("", 0, Some(pb::StoredRecord { offset: 0, record: Some(record.clone()) }));
        self.load(std::slice::from_ref(&consumed)).await?;
        self.add_decoded_fields(&consumed, json);
        (record.key, record.value) = self.readable(&consumed);
        Ok(())
    }

    /// Like [`record_json`], with additional fields for a key or value that can be decoded.
    pub(crate) fn record_json(&self, record: &ConsumedRecord, partitions: Option<u32>) -> Value {
        let mut json = record_json(record, partitions);
        self.add_decoded_fields(record, &mut json);
        json
    }

    /// Adds the fields for a key or value that can be decoded to the JSON of a record.
    fn add_decoded_fields(&self, record: &ConsumedRecord, json: &mut Value) {
        for (part, decoded) in ["key", "value"].into_iter().zip(self.decode(record)) {
            if let Some((id, decoded)) = decoded {
                json[format!("{part}_schema_id")] = id.into();
                json[format!("{part}_json")] = decoded;
            }
        }
    }
}

/// The key and the value, if they have a schema id.
fn frames(record: &ConsumedRecord) -> [Option<Frame<'_>>; 2] {
    [(&record.key, KEY_SCHEMA_HEADER), (&record.value, VALUE_SCHEMA_HEADER)].map(|(data, header)| {
        let header = record.headers.iter().rfind(|(name, _)| name == header).map(|(_, value)| value);
        Frame::parse(data.as_ref()?, header.filter(|value| !is_null(value)).map(Bytes::as_ref)).ok()
    })
}

async fn fetch(client: &Client, id: SchemaId) -> Result<(u32, Schema), ApiError> {
    let request = match id {
        SchemaId::Id(id) => pb::GetSchemaRequest { id, guid: String::new() },
        SchemaId::Guid(guid) => {
            pb::GetSchemaRequest { id: 0, guid: uuid::Uuid::from_bytes(guid).to_string() }
        }
    };
    parse(client, client.schemas().get_schema(request).await.map_err(|error| error.into_api())?).await
}

async fn parse(client: &Client, schema: pb::Schema) -> Result<(u32, Schema), ApiError> {
    let ResolvedSchema { schema, dependencies, .. } =
        ResolvedSchema::fetch(&client.schemas(), schema).await.map_err(|error| error.into_api())?;
    let dependencies: Vec<_> =
        dependencies.into_iter().map(|(name, used)| Dependency { name, text: used.text }).collect();
    let invalid = |reason| {
        ApiError::new(ErrorCode::InvalidSchema, format!("cannot parse schema {}: {reason}", schema.id))
    };
    let format =
        Format::from_name(&schema.schema_type).ok_or_else(|| invalid("its type is unknown".to_owned()))?;
    let declared = if schema.text_indexes { None } else { schema_formats::declare_map_entries(&schema.text) };
    let parsed = Schema::parse_stored(format, declared.as_ref().unwrap_or(&schema.text), &dependencies);
    if let Some(defect) = parsed.defect().filter(|_| !parsed.supports_payloads()) {
        return Err(invalid(defect.to_string()));
    }
    Ok((schema.id, parsed))
}
