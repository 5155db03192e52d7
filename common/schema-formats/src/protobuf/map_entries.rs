//! The entry types of maps, which affect the message indexes of the messages that are declared after them.
//!
//! Message indexes count the messages that the text of a schema declares. A `map` field declares none, but a
//! compiler generates an entry type at its position. So that text and descriptor agree, generated entry types
//! are moved to the end when text is parsed, and are declared explicitly when a descriptor is printed.

use std::collections::HashMap;

use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorProto};
use protox::file::File;

use crate::limits::MAX_SCHEMA_BYTES;

/// Field numbers in `descriptor.proto`, of which the path of a source location consists.
const FILE_MESSAGES: i32 = 4;
const MESSAGE_FIELDS: i32 = 2;
const MESSAGE_NESTED_TYPES: i32 = 3;
const FIELD_TYPE_NAME: i32 = 6;

/// Rewrites `.proto` text so that its message indexes are those of the descriptor that `protoc` compiles from it.
/// Returns `None` if they already are, or if the text is invalid.
pub fn declare_map_entries(text: &str) -> Option<String> {
    declare_entries(text, false)
}

/// Rewrites `.proto` text so that the descriptor that `protoc` compiles from it has the message indexes of the
/// original text. Returns `None` if it already has, or if the text is invalid.
pub fn declare_map_entries_last(text: &str) -> Option<String> {
    declare_entries(text, true)
}

/// Declares generated entry types next to their fields, or at the end of their messages.
fn declare_entries(text: &str, at_end: bool) -> Option<String> {
    let (text, file) = parse_if_it_has_maps(text)?;
    let label = if file.syntax() == "proto3" { "" } else { "optional " };
    let (spans, mut edits) = (spans(text, &file), Vec::new());
    for (path, message) in messages(&file) {
        let last_declared = message.nested_type.iter().rposition(|nested| !is_generated(nested));
        let mut end = last_declared.unwrap_or(0);
        if at_end && message.nested_type.iter().take(end).any(is_generated) {
            end = message.nested_type.len();
        }
        let entries: HashMap<&str, &DescriptorProto> = (message.nested_type.iter())
            .take(end)
            .filter(|nested| is_generated(nested))
            .map(|entry| (entry.name(), entry))
            .collect();
        for (index, field) in (0..).zip(&message.field) {
            let Some(entry) = entries.get(field.type_name()) else { continue };
            let (name, key, value) =
                (entry.name(), type_of(entry.field.first()?), type_of(entry.field.last()?));
            let body = format!("option map_entry = true; {label}{key} key = 1; {label}{value} value = 2;");
            let (start, end) =
                *spans.get([&path[..], &[MESSAGE_FIELDS, index, FIELD_TYPE_NAME]].concat().as_slice())?;
            // Another field can use the entry type by its name.
            if text.get(start..end)?.ends_with('>') {
                let position = if at_end { spans.get(path.as_slice())?.1 - 1 } else { start };
                edits.push((position, position, format!("message {name} {{ {body} }} ")));
                edits.push((start, end, format!("repeated {name} ")));
            }
        }
    }
    splice(text, edits)
}

/// Rewrites `.proto` text so that its message indexes do not count the entry types that it declares explicitly.
/// Returns `None` if they already do not, or if the text is invalid.
pub fn move_map_entries_last(text: &str) -> Option<String> {
    let (text, file) = parse_if_it_has_maps(text)?;
    let (spans, mut edits) = (spans(text, &file), Vec::new());
    for (path, message) in messages(&file) {
        let last =
            message.nested_type.iter().rposition(|nested| !is_generated(nested) && !is_declared(nested));
        for (index, nested) in (0..).zip(&message.nested_type).take(last.unwrap_or(0)) {
            if is_declared(nested) {
                let (start, end) =
                    *spans.get([&path[..], &[MESSAGE_NESTED_TYPES, index]].concat().as_slice())?;
                let brace = spans.get(path.as_slice())?.1 - 1;
                edits.push((start, end, String::new()));
                edits.push((brace, brace, format!("{}\n", text.get(start..end)?)));
            }
        }
    }
    splice(text, edits)
}

/// Gives a message that was parsed from text the indexes of that text.
pub(super) fn move_generated_last(message: &mut DescriptorProto) {
    message.nested_type.sort_by_key(is_generated);
    message.nested_type.iter_mut().for_each(move_generated_last);
}

/// Before linking, the options in the text are uninterpreted, so only the parser can have set this one.
fn is_generated(message: &DescriptorProto) -> bool {
    message.options.as_ref().is_some_and(|options| options.map_entry())
}

fn is_declared(message: &DescriptorProto) -> bool {
    message.options.iter().flat_map(|options| &options.uninterpreted_option).any(|option| {
        option.identifier_value() == "true" && option.name.iter().all(|part| part.name_part == "map_entry")
    })
}

fn parse_if_it_has_maps(text: &str) -> Option<(&str, FileDescriptorProto)> {
    let text = text.trim_start_matches('\u{feff}');
    if text.len() > MAX_SCHEMA_BYTES || !text.contains("map") {
        return None;
    }
    let file = std::panic::catch_unwind(|| File::from_source("", text).ok()).ok()??;
    Some((text, file.into()))
}

/// All messages of a file, with the paths of their source locations.
fn messages(file: &FileDescriptorProto) -> Vec<(Vec<i32>, &DescriptorProto)> {
    let mut pending: Vec<(Vec<i32>, &DescriptorProto)> =
        (0..).zip(&file.message_type).map(|(index, message)| (vec![FILE_MESSAGES, index], message)).collect();
    let mut all = Vec::new();
    while let Some((path, message)) = pending.pop() {
        for (index, nested) in (0..).zip(&message.nested_type) {
            pending.push(([&path[..], &[MESSAGE_NESTED_TYPES, index]].concat(), nested));
        }
        all.push((path, message));
    }
    all
}

fn type_of(field: &FieldDescriptorProto) -> String {
    let scalar = || field.r#type().as_str_name().trim_start_matches("TYPE_").to_lowercase();
    field.type_name.clone().unwrap_or_else(scalar)
}

/// The start and end offsets of each source location, by its path.
fn spans(text: &str, file: &FileDescriptorProto) -> HashMap<Vec<i32>, (usize, usize)> {
    let lines: Vec<usize> =
        std::iter::once(0).chain(text.match_indices('\n').map(|(at, _)| at + 1)).collect();
    let offset = |line: i32, column: i32| -> Option<usize> {
        Some(lines.get(usize::try_from(line).ok()?)? + usize::try_from(column).ok()?)
    };
    let locations = file.source_code_info.iter().flat_map(|info| &info.location);
    locations
        .filter_map(|location| {
            let span = match location.span[..] {
                [line, start, end] => (offset(line, start)?, offset(line, end)?),
                [first, start, last, end] => (offset(first, start)?, offset(last, end)?),
                _ => return None,
            };
            Some((location.path.clone(), span))
        })
        .collect()
}

/// Replaces the text between each start and end offset. Returns `None` if there are no edits.
fn splice(text: &str, mut edits: Vec<(usize, usize, String)>) -> Option<String> {
    edits.sort_by_key(|edit| edit.0);
    let (mut out, mut position) = (String::new(), 0);
    for (start, end, replacement) in &edits {
        out.extend([text.get(position..*start)?, replacement.as_str()]);
        position = *end;
    }
    out.push_str(text.get(position..)?);
    (!edits.is_empty()).then_some(out)
}
