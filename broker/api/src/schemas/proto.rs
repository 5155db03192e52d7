//! Converts schemas from protobuf, for the gRPC frontend and for mirrors.

use engine::schema::{SchemaFormat, SchemaReference};
use wire::api_error::ApiError;
use wire::pb;

use crate::{ImportedVersion, MessageNumbering, SchemaDefinition, parse_guid};

impl TryFrom<pb::Schema> for SchemaDefinition {
    type Error = ApiError;

    fn try_from(schema: pb::Schema) -> Result<Self, ApiError> {
        let pb::Schema { schema_type, text, references, text_indexes, .. } = schema;
        let format = if schema_type.is_empty() { SchemaFormat::default() } else { schema_type.parse()? };
        let reference =
            |pb::SchemaReference { name, subject, version }| SchemaReference { name, subject, version };
        let references = references.into_iter().map(reference).collect();
        Ok(Self { format, text, references, numbering: MessageNumbering::from_text_indexes(text_indexes) })
    }
}

impl TryFrom<pb::SchemaVersion> for ImportedVersion {
    type Error = ApiError;

    fn try_from(version: pb::SchemaVersion) -> Result<Self, ApiError> {
        let pb::SchemaVersion { subject, version, deleted, schema } = version;
        let schema = schema.unwrap_or_default();
        let guid = if schema.guid.is_empty() { None } else { Some(parse_guid(&schema.guid)?) };
        Ok(Self { subject, version, deleted, id: schema.id, guid, definition: schema.try_into()? })
    }
}
