//! Reads stored schemas.

use std::sync::Arc;

use engine::schema::{SchemaErrorKind as Kind, SchemaFormat, SchemaRegistry, StoredSchema};
use schema_formats::{MAX_SCHEMA_BYTES, declare_map_entries};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

/// A skippable zstd frame. It follows the text of a Protobuf schema whose records number messages as that text does.
pub(super) const TEXT_INDEXES_MARKER: &[u8] = b"\x50\x2a\x4d\x18\x04\0\0\0text";

/// Looks up a schema by id.
pub(super) fn stored(registry: &SchemaRegistry, id: u32) -> Result<&Arc<StoredSchema>, ApiError> {
    registry.schema(id).ok_or_else(|| Kind::UnknownSchema.error(format!("schema {id} not found")).into())
}

/// Whether the records of a schema count the entry types of maps, even if the stored text does not declare them.
pub(super) fn has_compiled_indexes(schema: &StoredSchema) -> bool {
    schema.format == SchemaFormat::Protobuf && !schema.compressed_text.ends_with(TEXT_INDEXES_MARKER)
}

/// The text of a stored schema. Protobuf text declares every type that affects the message indexes of its records.
pub(super) fn decompress(schema: &StoredSchema) -> Result<String, ApiError> {
    let length = zstd::zstd_safe::get_frame_content_size(&schema.compressed_text).ok().flatten();
    let length = length.and_then(|length| usize::try_from(length).ok()).unwrap_or(MAX_SCHEMA_BYTES);
    let bytes = zstd::bulk::decompress(&schema.compressed_text, length.min(MAX_SCHEMA_BYTES)).ok();
    let text = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
    let declared = text.as_deref().filter(|_| has_compiled_indexes(schema)).and_then(declare_map_entries);
    declared
        .or(text)
        .ok_or_else(|| ApiError::new(ErrorCode::Internal, "failed to decompress a stored schema"))
}
