//! Rewrites the text of an Avro schema for clients: without Java's extensions, or with its references inlined.

use std::collections::HashSet;

use serde_json::Value;

use super::types::{Definitions, short_name};

/// Maximum nesting of types in an inlined schema. The JSON parser accepts no more.
const MAX_INLINED_DEPTH: usize = 128;

/// Removes comments and `"doc": null`, which Java's parser accepts and those of other languages reject.
pub(crate) fn remove_java_extensions(text: &str) -> String {
    let text = remove_comments(text);
    let Ok(mut schema) = serde_json::from_str::<Value>(&text) else { return text };
    let (mut pending, mut is_changed) = (vec![&mut schema], false);
    while let Some(ty) = pending.pop() {
        if defined_name(ty).is_some() {
            is_changed |= remove_null_doc(ty);
            fields(ty).for_each(|field| is_changed |= remove_null_doc(field));
        }
        pending.extend(children(ty));
    }
    if is_changed { schema.to_string() } else { text }
}

fn remove_null_doc(object: &mut Value) -> bool {
    object["doc"].is_null() && object.as_object_mut().is_some_and(|object| object.remove("doc").is_some())
}

fn remove_comments(text: &str) -> String {
    let (mut kept, mut rest) = (String::with_capacity(text.len()), text);
    let (mut in_string, mut is_escaped) = (false, false);
    while let Some(next) = rest.chars().next() {
        if !in_string && rest.starts_with("//") {
            rest = rest.trim_start_matches(|c| c != '\n' && c != '\r');
        } else if !in_string && let Some(comment) = rest.strip_prefix("/*") {
            // The JSON parser reports an unterminated comment.
            let Some((_, after)) = comment.split_once("*/") else { return kept + rest };
            kept.push(' ');
            rest = after;
        } else {
            in_string ^= next == '"' && !is_escaped;
            is_escaped = in_string && next == '\\' && !is_escaped;
            kept.push(next);
            rest = &rest[next.len_utf8()..];
        }
    }
    kept
}

/// Returns a schema in normal form as a text that defines each named type at its first use, or `None` if that
/// text would be nested too deeply.
pub(super) fn inline_references(root: &Value, definitions: &Definitions<'_>) -> Option<String> {
    let (mut root, mut written) = (root.clone(), HashSet::new());
    let mut pending = vec![(&mut root, 0, false)];
    while let Some((ty, depth, mut in_namespace)) = pending.pop() {
        if depth > MAX_INLINED_DEPTH {
            return None;
        }
        let find = |name: &str| definitions.get(name).or_else(|| definitions.get(short_name(name))).copied();
        let used = ty.as_str().and_then(find);
        if let Some(name) = defined_name(used.unwrap_or(&*ty)).map(str::to_owned) {
            if !written.insert(name.clone()) {
                *ty = name.into();
                continue;
            }
            if let Some(definition) = used {
                ty.clone_from(definition);
            }
            if in_namespace && !name.contains('.') {
                ty["namespace"] = "".into();
            }
            in_namespace = name.contains('.');
        }
        pending.extend(children(ty).into_iter().rev().map(|child| (child, depth + 1, in_namespace)));
    }
    Some(root.to_string())
}

fn defined_name(ty: &Value) -> Option<&str> {
    ty["name"].as_str().filter(|_| matches!(ty["type"].as_str(), Some("record" | "error" | "enum" | "fixed")))
}

fn fields(ty: &mut Value) -> impl Iterator<Item = &mut Value> {
    ty.get_mut("fields").and_then(Value::as_array_mut).into_iter().flatten()
}

/// The types that a type directly contains, in order.
fn children(ty: &mut Value) -> Vec<&mut Value> {
    let attribute = match ty["type"].as_str() {
        Some("record" | "error") => return fields(ty).filter_map(|field| field.get_mut("type")).collect(),
        Some("enum" | "fixed") => return Vec::new(),
        Some("array") => "items",
        Some("map") => "values",
        _ => "type",
    };
    match ty {
        Value::Array(branches) => branches.iter_mut().collect(),
        other => other.get_mut(attribute).into_iter().collect(),
    }
}
