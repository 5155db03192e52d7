//! Chooses the spelling of a Protobuf schema whose text numbers messages as the schema's records do.
//!
//! Below [`TEXT_MESSAGE_INDEXES`], all spellings share one id, and records count the entry types of maps. A schema
//! that was stored at such a level keeps both properties.

use engine::metadata::feature_level::TEXT_MESSAGE_INDEXES;
use engine::metadata::image::MetadataImage;
use engine::schema::{SchemaFormat, StoredSchema};
use schema_formats::{Schema, declare_map_entries, move_map_entries_last};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::schemas::parser::parse_definition;
use crate::schemas::stored_schemas::{TEXT_INDEXES_MARKER, has_compiled_indexes};
use crate::schemas::types::{MessageNumbering, SchemaDefinition};

/// Like [`parse_definition`], but applies the definition's numbering.
pub(super) fn parse_numbered(
    image: &MetadataImage,
    definition: &SchemaDefinition,
    imported_id: Option<u32>,
    include_deleted: bool,
) -> Result<(Schema, StoredSchema), ApiError> {
    let (registry, is_upgraded) = (&image.schemas, image.feature_level >= TEXT_MESSAGE_INDEXES);
    if definition.format != SchemaFormat::Protobuf {
        return parse_definition(registry, definition, include_deleted);
    }
    let parse = |rewritten: Option<String>| -> Result<(Schema, StoredSchema), ApiError> {
        let rewritten = rewritten.map(|text| SchemaDefinition { text, ..definition.clone() });
        let (parsed, mut stored) =
            parse_definition(registry, rewritten.as_ref().unwrap_or(definition), include_deleted)?;
        if is_upgraded {
            stored.compressed_text.extend_from_slice(TEXT_INDEXES_MARKER);
        }
        Ok((parsed, stored))
    };
    let compiled = declare_map_entries(&definition.text);
    let requested = match definition.numbering {
        MessageNumbering::Text => None,
        MessageNumbering::Compiled => compiled.clone(),
        MessageNumbering::Normalized => move_map_entries_last(&definition.text),
    };
    if requested == compiled {
        return parse(requested);
    }
    let (parsed, stored) = parse(compiled)?;
    let has_shared_id = (registry.ids_with_fingerprint(stored.fingerprint))
        .filter(|&id| imported_id.is_none_or(|imported| imported == id))
        .any(|id| registry.schema(id).is_some_and(|existing| has_compiled_indexes(existing)));
    if has_shared_id || (!is_upgraded && imported_id.is_none()) {
        Ok((parsed, stored))
    } else if is_upgraded {
        parse(requested)
    } else {
        let message = "a Protobuf schema that nests a message after a map cannot be imported until the cluster \
            upgrade is finalized";
        Err(ApiError::new(ErrorCode::NotSupported, message))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use engine::schema::{RegisterVersion, SchemaCommand, VersionOrigin};
    use schema_formats::Frame;
    use serde_json::json;

    use super::*;
    use crate::schemas::parser::ParsedSchemaCache;

    #[test]
    fn schema_from_an_earlier_level_keeps_its_id_and_its_records() {
        let text = "syntax = 'proto3'; message E { map<string, string> tags = 1;
            message Paid { int32 paid = 1; } message Refunded { int32 refunded = 1; } }";
        let definition =
            SchemaDefinition { format: SchemaFormat::Protobuf, text: text.to_owned(), ..Default::default() };
        let mut image = MetadataImage { feature_level: TEXT_MESSAGE_INDEXES - 1, ..MetadataImage::default() };
        let refused = parse_numbered(&image, &definition, Some(2), true).unwrap_err();
        assert_eq!(refused.code, ErrorCode::NotSupported);
        let (_, mut old) = parse_numbered(&image, &definition, None, false).unwrap();
        // Older brokers store the text as it was sent.
        old.compressed_text = zstd::bulk::compress(text.as_bytes(), 0).unwrap();
        image.feature_level = TEXT_MESSAGE_INDEXES;
        let (_, new) = parse_numbered(&image, &definition, None, false).unwrap();
        assert!(new.compressed_text.ends_with(b"P*M\x18\x04\0\0\0text"));
        let fingerprints = [old.fingerprint, new.fingerprint];
        for (id, schema, expected) in [(1, old, json!({"paid": 5})), (2, new, json!({"refunded": 5}))] {
            let (schema, origin) = (Arc::new(schema), VersionOrigin::Client { id: None, version: None });
            let register = RegisterVersion { subject: "s".to_owned(), schema, checked_at: 0, origin };
            image.schemas.apply(0, &SchemaCommand::Register(register)).unwrap();
            let parsed = ParsedSchemaCache::default().get_or_parse(&image.schemas, id).unwrap();
            let frame = Frame::parse(b"\0\0\0\0\0\x04\0\x02\x08\x05", None).unwrap();
            assert_eq!(parsed.decode(&frame).unwrap(), expected);
        }
        let fingerprint = |id| parse_numbered(&image, &definition, id, false).unwrap().1.fingerprint;
        assert_eq!([None, Some(3)].map(fingerprint), fingerprints);
    }
}
