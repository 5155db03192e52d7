//! Rewrites spellings that Confluent's registry accepts, and the library does not, to their standard form.
//! The stored text and the normal form keep the original spelling.

use std::collections::HashSet;
use std::fmt::Write;

use jsonschema::Draft;
use serde_json::Value;

use super::graph::DESCENDING;

/// Rewrites a schema and its subschemas. `is_schema` is false below an unknown keyword, where an object can be
/// the target of a `$ref`, but also a container of such targets.
pub(super) fn standardize(value: &mut Value, draft: Draft, is_schema: bool) {
    if let Value::Array(items) = value {
        items.iter_mut().for_each(|item| standardize(item, draft, is_schema));
    }
    let Value::Object(members) = value else { return };
    members.retain(|keyword, member| match (keyword.as_str(), member) {
        ("required", Value::Array(names)) => {
            let mut seen = HashSet::new();
            names.retain(|name| seen.insert(name.to_string()));
            !names.is_empty()
        }
        ("examples", examples) => examples.is_array() || !is_schema || draft == Draft::Draft4,
        ("$id", Value::String(id)) => {
            !id.starts_with("#/") || matches!(draft, Draft::Draft4 | Draft::Draft6 | Draft::Draft7)
        }
        _ => true,
    });
    if let Some(Value::Object(patterns)) = members.get_mut("patternProperties") {
        for pattern in patterns.keys().cloned().collect::<Vec<_>>() {
            let escaped = escape_hyphens(&pattern);
            if !patterns.contains_key(&escaped)
                && let Some(schema) = patterns.remove(&pattern)
            {
                patterns.insert(escaped, schema);
            }
        }
    }
    for (keyword, member) in members {
        match (keyword.as_str(), member) {
            ("const" | "enum" | "default" | "examples" | "dependentRequired", _) => {}
            ("pattern", Value::String(pattern)) => *pattern = escape_hyphens(pattern),
            ("$ref", Value::String(reference)) => *reference = percent_encode(reference),
            (
                "properties" | "patternProperties" | "definitions" | "$defs" | "dependencies"
                | "dependentSchemas",
                Value::Object(named),
            ) => named.values_mut().for_each(|schema| standardize(schema, draft, is_schema)),
            ("allOf" | "anyOf" | "oneOf" | "not" | "if" | "then" | "else" | "additionalItems", schema) => {
                standardize(schema, draft, is_schema);
            }
            (keyword, other) => standardize(other, draft, is_schema && DESCENDING.contains(&keyword)),
        }
    }
}

/// Encodes the characters that a URI cannot contain.
pub(super) fn percent_encode(reference: &str) -> String {
    let (mut encoded, mut in_fragment) = (String::new(), false);
    for byte in reference.bytes() {
        in_fragment |= byte == b'#';
        if !byte.is_ascii_graphic()
            || b"\"<>\\^`{|}".contains(&byte)
            || (in_fragment && b"[]".contains(&byte))
        {
            let _ = write!(encoded, "%{byte:02X}");
        } else {
            encoded.push(char::from(byte));
        }
    }
    encoded
}

/// In Java and JavaScript, the hyphen in `[\w-.]` is a literal, because a class cannot start a range.
fn escape_hyphens(pattern: &str) -> String {
    let (mut escaped, mut characters) = (String::new(), pattern.chars());
    let mut in_brackets = false;
    while let Some(character) = characters.next() {
        escaped.push(character);
        match character {
            '[' | ']' => in_brackets = character == '[',
            '\\' => {
                let rest = characters.as_str();
                let is_property = rest.starts_with("p{") || rest.starts_with("P{");
                let length =
                    if is_property { rest.chars().take_while(|&next| next != '}').count() + 1 } else { 1 };
                escaped.extend(characters.by_ref().take(length));
                let is_class = is_property || rest.starts_with(['d', 'D', 's', 'S', 'w', 'W']);
                let after = characters.as_str().strip_prefix('-');
                if in_brackets && is_class && after.is_some_and(|after| !after.starts_with([']', '-'])) {
                    escaped.push('\\');
                }
            }
            _ => {}
        }
    }
    escaped
}
