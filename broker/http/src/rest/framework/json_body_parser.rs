//! Parses JSON request bodies. Errors include their location and suggest a correction for misspelled fields.

use std::fmt;
use std::marker::PhantomData;

use serde::de::{DeserializeOwned, Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_path_to_error::{Path, Segment};

use super::argument_lookup::closest_match;
use crate::problem_json::{BodyErrorLocation, HttpProblem};

/// Limit on how much of the body an error can echo: bytes of the JSON pointer, and characters of the parser's
/// message.
const MAX_ECHOED_LEN: usize = 400;

/// Parses a JSON body.
///
/// # Errors
/// The parse error, with its line, column and JSON pointer.
pub(crate) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, HttpProblem> {
    let mut json = serde_json::Deserializer::from_slice(body);
    let value = serde_path_to_error::deserialize(&mut json).map_err(|error| {
        let pointer = json_pointer(error.path());
        parse_error(error.inner(), Some(pointer))
    })?;
    json.end().map_err(|error| parse_error(&error, None))?;
    Ok(value)
}

/// Like [`parse`], but rejects a list, whose items serde would assign to a struct's fields in order.
pub(crate) fn parse_object<T: DeserializeOwned>(body: &[u8]) -> Result<T, HttpProblem> {
    let value = parse(body)?;
    if body.trim_ascii_start().starts_with(b"[") {
        let message = "invalid JSON body: expected an object, got a list";
        return Err(HttpProblem::invalid(message, "/api/openapi.json has the schema"));
    }
    Ok(value)
}

/// Deserializes a list of at most `max_len` items. It fails at the first excess item, before allocating
/// memory for the rest. `item_name` names the items in the error.
pub(crate) fn bounded_list<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
    max_len: usize,
    item_name: &'static str,
) -> Result<Vec<T>, D::Error> {
    struct BoundedListVisitor<T>(usize, &'static str, PhantomData<T>);

    impl<'de, T: Deserialize<'de>> Visitor<'de> for BoundedListVisitor<T> {
        type Value = Vec<T>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(f, "a list of {}", self.1)
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Self::Value, A::Error> {
            let Self(max_len, item_name, _) = self;
            let mut items = Vec::new();
            while let Some(item) = seq.next_element()? {
                if items.len() == max_len {
                    return Err(A::Error::custom(format!(
                        "a request can contain at most {max_len} {item_name}"
                    )));
                }
                items.push(item);
            }
            Ok(items)
        }
    }

    deserializer.deserialize_seq(BoundedListVisitor(max_len, item_name, PhantomData))
}

/// Formats a path as a JSON pointer (RFC 6901).
fn json_pointer(path: &Path) -> String {
    let format_segment = |segment: &Segment| match segment {
        Segment::Seq { index } => format!("/{index}"),
        Segment::Map { key } => format!("/{}", key.replace('~', "~0").replace('/', "~1")),
        Segment::Enum { .. } | Segment::Unknown => String::new(),
    };
    path.iter().map(format_segment).collect()
}

fn parse_error(error: &serde_json::Error, pointer: Option<String>) -> HttpProblem {
    let text = error.to_string();
    let location_suffix = format!(" at line {} column {}", error.line(), error.column());
    let text: String =
        text.strip_suffix(&location_suffix).unwrap_or(&text).chars().take(MAX_ECHOED_LEN).collect();
    // Replace the Rust type names in serde's messages.
    let text = text
        .replace("expected a nonzero u32", "expected a positive integer")
        .replace("expected u32", "expected a non-negative integer");
    let text = if text == "EOF while parsing a value" { "the body is empty or truncated" } else { &text };
    let hint = suggest_field(text).unwrap_or_else(|| {
        "fix the request body at the reported position; /api/openapi.json has the schema".to_owned()
    });
    let pointer = pointer.filter(|pointer| pointer.len() <= MAX_ECHOED_LEN);
    let position = (error.line() > 0).then(|| (error.line(), error.column()));
    HttpProblem::invalid(format!("invalid JSON body: {text}"), hint)
        .with_location(BodyErrorLocation { pointer, position })
}

/// Builds a hint with the known field name that is closest to an unknown one. serde exposes both only in its
/// message, in backticks.
fn suggest_field(message: &str) -> Option<String> {
    let mut names = message.strip_prefix("unknown field `")?.split('`').step_by(2);
    let unknown = names.next()?;
    let known: Vec<&str> = names.collect();
    let suggestion = closest_match(unknown, &known)?;
    Some(format!("did you mean {suggestion}? Valid fields: {}", known.join(", ")))
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;
    use serde_json::json;

    use super::*;

    #[derive(Debug, Deserialize)]
    #[serde(deny_unknown_fields)]
    #[expect(dead_code, reason = "the test only inspects parse errors")]
    struct Topic {
        name: String,
        partitions: Option<Vec<u32>>,
    }

    #[test]
    fn parse_error_has_location_and_suggestion() {
        let problem = |text: &str| {
            serde_json::to_value(parse::<Topic>(text.as_bytes()).unwrap_err().to_document()).unwrap()
        };
        let wrong_type = problem("{\n \"name\": \"t\", \"partitions\": [1, \"x\"]}");
        assert_eq!((&wrong_type["pointer"], &wrong_type["line"]), (&json!("/partitions/1"), &json!(2)));
        let misspelt = problem(r#"{"name":"t","partitons":[]}"#);
        assert!(misspelt["hint"].as_str().unwrap().starts_with("did you mean partitions?"), "{misspelt}");
        let truncated = problem(r#"{"name":"t""#);
        assert_eq!((&truncated["status"], &truncated["column"]), (&json!(400), &json!(11)), "{truncated}");
        assert!(problem(r#"{"name":"t"} x"#)["detail"].as_str().unwrap().contains("trailing"));
        assert_eq!(problem("")["status"], 400);
        let long = problem(&format!("{{\"{}\":1}}", "x".repeat(1 << 20)));
        assert!(long.to_string().len() < 2_000, "the error echoes only the start of the input");
    }
}
