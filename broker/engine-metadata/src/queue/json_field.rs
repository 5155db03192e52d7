//! Looks up fields in JSON record values. Fields are compared as raw text, so numbers lose no precision.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

/// Maximum nesting depth that is searched. Each level parses the text again.
const DEPTH_MAX: usize = 64;

/// True if any value at `path` in the JSON text satisfies `predicate`. A path descends into all elements of
/// an array unless it gives an index. Strings are unescaped first; other values are passed as raw JSON.
pub(super) fn any_matches(json: &[u8], path: &[String], predicate: &mut dyn FnMut(&str) -> bool) -> bool {
    // Skip parsing if a field name does not occur in the text, which is the common case. If the text has a
    // backslash, a name may be escaped.
    let contains = |part: &[u8]| json.windows(part.len()).any(|found| found == part);
    let is_number = |name: &str| name.bytes().all(|byte| byte.is_ascii_digit());
    let may_match = path.iter().all(|name| is_number(name) || contains(name.as_bytes())) || contains(b"\\");
    may_match && serde_json::from_slice::<&RawValue>(json).is_ok_and(|value| walk(value, path, 0, predicate))
}

fn walk(value: &RawValue, path: &[String], depth: usize, predicate: &mut dyn FnMut(&str) -> bool) -> bool {
    let text = value.get();
    let Some((name, rest)) = path.split_first() else {
        let unescaped = serde_json::from_str::<String>(text);
        return predicate(unescaped.as_deref().unwrap_or(text));
    };
    if depth == DEPTH_MAX {
        return false;
    }
    if text.starts_with('{') {
        let members: BTreeMap<String, &RawValue> = serde_json::from_str(text).unwrap_or_default();
        return members.get(name).is_some_and(|member| walk(member, rest, depth + 1, predicate));
    }
    if !text.starts_with('[') {
        return false;
    }
    let members: Vec<&RawValue> = serde_json::from_str(text).unwrap_or_default();
    match name.parse::<usize>() {
        Ok(index) => members.get(index).is_some_and(|member| walk(member, rest, depth + 1, predicate)),
        Err(_) => members.iter().any(|member| walk(member, path, depth + 1, predicate)),
    }
}
