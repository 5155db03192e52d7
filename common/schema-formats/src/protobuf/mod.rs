//! Protobuf. `protox` parses `.proto` text, and `prost-reflect` links descriptors and maps messages to JSON.

mod built_in;
mod compatibility;
mod linker;
mod map_entries;
mod printer;
mod validator;

use std::collections::{BTreeMap, BTreeSet};

use base64::prelude::{BASE64_STANDARD, Engine};
use prost::Message;
use prost_reflect::{DynamicMessage, FileDescriptor, MessageDescriptor, SerializeOptions};
use serde_json::Value;

use self::linker::Linker;
pub use self::map_entries::{declare_map_entries, declare_map_entries_last, move_map_entries_last};
use crate::error::{PayloadError, SchemaError};
use crate::frame::{Frame, write_message_indexes};
use crate::limits::{ExpansionBudget, MAX_SCHEMA_BYTES};
use crate::policy::Policy;

pub(crate) struct ProtobufSchema {
    file: FileDescriptor,
    /// Why the text does not compile with its custom options and all of its imports.
    pub(crate) defect: Option<SchemaError>,
}

impl ProtobufSchema {
    /// If `text` is a descriptor in base64, returns it as `.proto` text. No `.proto` text is valid base64,
    /// because it contains a semicolon or a brace.
    pub(crate) fn print_if_serialized(
        text: &str,
        dependencies: &BTreeMap<&str, &str>,
    ) -> Result<Option<String>, SchemaError> {
        let Ok(descriptor) = BASE64_STANDARD.decode(text.trim()) else { return Ok(None) };
        let text = printer::print(&Linker::new(dependencies).link_descriptor(descriptor)?);
        let text = declare_map_entries(&text).unwrap_or(text);
        if text.len() > MAX_SCHEMA_BYTES {
            return Err(SchemaError::more_than(MAX_SCHEMA_BYTES, "bytes as text"));
        }
        Ok(Some(text))
    }

    /// Returns the schema and its normal form.
    pub(crate) fn parse(
        text: &str,
        dependencies: &BTreeMap<&str, &str>,
    ) -> Result<(Self, String), SchemaError> {
        let file = Linker::new(dependencies).link_text(text)?;
        let normal_form = printer::print(&file);
        Ok((Self { file, defect: None }, normal_form))
    }

    /// Parses a text that [`Self::parse`] has rejected with `defect`. Confluent's registry resolves neither custom
    /// options nor the imports that define them, and they do not affect payloads.
    pub(crate) fn parse_without_custom_options(
        text: &str,
        dependencies: &BTreeMap<&str, &str>,
        defect: SchemaError,
    ) -> Result<Self, SchemaError> {
        match Linker::new(dependencies).without_custom_options().link_text(text) {
            Ok(file) => Ok(Self { file, defect: Some(defect) }),
            Err(_) => Err(defect),
        }
    }

    pub(crate) fn serialized(&self) -> String {
        BASE64_STANDARD.encode(self.file.encode_to_vec())
    }

    pub(crate) fn incompatibilities(&self, writer: &Self, policy: Policy) -> Vec<String> {
        compatibility::compare(&self.file, &writer.file, policy)
    }

    pub(crate) fn validate(&self, frame: &Frame<'_>) -> Result<(), PayloadError> {
        let (indexes, payload) = frame.split_message_indexes()?;
        validator::validate(
            &self.message_at(&indexes)?,
            payload,
            ExpansionBudget::for_validating(payload.len()),
        )
    }

    /// True if two fields of a message use their own names in JSON because their default JSON names are equal.
    pub(crate) fn has_json_name_collision(&self) -> bool {
        self.file.parent_pool().all_messages().any(|message| {
            let mut defaults = BTreeSet::new();
            let mut fields = message.fields().filter(|field| field.json_name() == field.name());
            fields.any(|field| !defaults.insert(printer::default_json_name(field.name())))
        })
    }

    /// The full name of the payload's message.
    pub(crate) fn message_name(&self, frame: &Frame<'_>) -> Option<String> {
        let (indexes, _) = frame.split_message_indexes().ok()?;
        Some(self.message_at(&indexes).ok()?.full_name().to_owned())
    }

    pub(crate) fn decode(&self, frame: &Frame<'_>) -> Result<Value, PayloadError> {
        let (indexes, payload) = frame.split_message_indexes()?;
        let descriptor = self.message_at(&indexes)?;
        // The library bounds neither its memory nor the nesting of `Any`.
        validator::validate(&descriptor, payload, ExpansionBudget::for_converting(payload.len()))?;
        let options = SerializeOptions::new().use_proto_field_name(true);
        let message = DynamicMessage::decode(descriptor, payload).map_err(PayloadError::new)?;
        message.serialize_with_options(serde_json::value::Serializer, &options).map_err(PayloadError::new)
    }

    pub(crate) fn encode(
        &self,
        name: Option<&str>,
        value: &Value,
        out: &mut Vec<u8>,
    ) -> Result<(), PayloadError> {
        let descriptor = name.map_or_else(|| self.message_at(&[0]), |name| self.message_named(name))?;
        let mut track = serde_path_to_error::Track::new();
        let deserializer = serde_path_to_error::Deserializer::new(value, &mut track);
        let message = DynamicMessage::deserialize(descriptor.clone(), deserializer)
            .map_err(|error| PayloadError::new(error).in_field(track.path().to_string().trim_matches('.')))?;
        let payload = message.encode_to_vec();
        // The library does not check required fields.
        validator::validate(&descriptor, &payload, ExpansionBudget::for_validating(payload.len()))?;
        // A descriptor's path alternates between a field number and an index.
        let indexes: Vec<i64> =
            descriptor.path().iter().skip(1).step_by(2).map(|&index| index.into()).collect();
        write_message_indexes(&indexes, out);
        out.extend(payload);
        Ok(())
    }

    fn message_at(&self, indexes: &[usize]) -> Result<MessageDescriptor, PayloadError> {
        let top_level = indexes.first().and_then(|&index| self.file.messages().nth(index));
        let message = top_level.and_then(|top_level| {
            indexes[1..].iter().try_fold(top_level, |parent, &index| {
                // No record has the entry type of a map, so the writer of such an index did not count entry types.
                let counted = parent.child_messages().nth(index).filter(|child| !child.is_map_entry());
                counted.or_else(|| parent.child_messages().filter(|child| !child.is_map_entry()).nth(index))
            })
        });
        message.ok_or_else(|| {
            PayloadError::new(format_args!("the schema has no message with the indexes {indexes:?}"))
        })
    }

    fn message_named(&self, name: &str) -> Result<MessageDescriptor, PayloadError> {
        [format!("{}.{name}", self.file.package_name()), name.to_owned()]
            .iter()
            .filter_map(|name| self.file.parent_pool().get_message_by_name(name))
            .find(|message| message.parent_file() == self.file && !message.is_map_entry())
            .ok_or_else(|| PayloadError::new(format_args!("the schema has no message `{name}`")))
    }
}
