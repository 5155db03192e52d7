//! Parses JSON request bodies. Errors include their location and suggest a correction for misspelled fields.

use std::fmt;
use std::marker::PhantomData;

use serde::de::{DeserializeOwned, Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_path_to_error::{Path, Segment};

use super::lookup::nearest;
use crate::problem::{Place, Problem};

/// Limit on how much of the body an error can echo: bytes of the JSON pointer, and characters of the parser's
/// message.
const QUOTED_MAX: usize = 400;

/// Parses a JSON body.
///
/// # Errors
/// The parse error, with its line, column and JSON pointer.
pub(super) fn read<T: DeserializeOwned>(body: &[u8]) -> Result<T, Problem> {
    let mut json = serde_json::Deserializer::from_slice(body);
    let read = serde_path_to_error::deserialize(&mut json).map_err(|error| {
        let pointer = pointer(error.path());
        wrong(error.inner(), Some(pointer))
    })?;
    json.end().map_err(|error| wrong(&error, None))?;
    Ok(read)
}

/// Deserializes a list of at most `max_len` items. It fails at the first excess item, before allocating
/// memory for the rest. `item_name` names the items in the error.
pub(super) fn list<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
    most: usize,
    what: &'static str,
) -> Result<Vec<T>, D::Error> {
    struct Reading<T>(usize, &'static str, PhantomData<T>);

    impl<'de, T: Deserialize<'de>> Visitor<'de> for Reading<T> {
        type Value = Vec<T>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(f, "a list of {}", self.1)
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
            let Self(most, what, _) = self;
            let mut items = Vec::new();
            while let Some(item) = list.next_element()? {
                if items.len() == most {
                    return Err(A::Error::custom(format!("a request can contain at most {most} {what}")));
                }
                items.push(item);
            }
            Ok(items)
        }
    }

    deserializer.deserialize_seq(Reading(most, what, PhantomData))
}

/// Formats a path as a JSON pointer (RFC 6901).
fn pointer(path: &Path) -> String {
    let part = |segment: &Segment| match segment {
        Segment::Seq { index } => format!("/{index}"),
        Segment::Map { key } => format!("/{}", key.replace('~', "~0").replace('/', "~1")),
        Segment::Enum { .. } | Segment::Unknown => String::new(),
    };
    path.iter().map(part).collect()
}

fn wrong(error: &serde_json::Error, pointer: Option<String>) -> Problem {
    let text = error.to_string();
    let place = format!(" at line {} column {}", error.line(), error.column());
    let text: String = text.strip_suffix(&place).unwrap_or(&text).chars().take(QUOTED_MAX).collect();
    // Replace the Rust type names in serde's messages.
    let text = text
        .replace("expected a nonzero u32", "expected a positive integer")
        .replace("expected u32", "expected a non-negative integer");
    let text = if text == "EOF while parsing a value" { "the body is empty or truncated" } else { &text };
    let hint = meant(text).unwrap_or_else(|| {
        "fix the request body at the reported position; /api/openapi.json has the schema".to_owned()
    });
    let pointer = pointer.filter(|pointer| pointer.len() <= QUOTED_MAX);
    let position = (error.line() > 0).then(|| (error.line(), error.column()));
    Problem::invalid(format!("invalid JSON body: {text}"), hint).at(Place { pointer, position })
}

/// Builds a hint with the known field name that is closest to an unknown one. serde exposes both only in its
/// message, in backticks.
fn meant(message: &str) -> Option<String> {
    let mut names = message.strip_prefix("unknown field `")?.split('`').step_by(2);
    let unknown = names.next()?;
    let known: Vec<&str> = names.collect();
    let near = nearest(unknown, &known)?;
    Some(format!("did you mean {near}? Valid fields: {}", known.join(", ")))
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
    fn an_error_says_where_it_is_and_what_was_meant() {
        let problem = |text: &str| {
            serde_json::to_value(read::<Topic>(text.as_bytes()).unwrap_err().document()).unwrap()
        };
        let wrong_type = problem("{\n \"name\": \"t\", \"partitions\": [1, \"x\"]}");
        assert_eq!((&wrong_type["pointer"], &wrong_type["line"]), (&json!("/partitions/1"), &json!(2)));
        let misspelt = problem(r#"{"name":"t","partitons":[]}"#);
        assert!(misspelt["hint"].as_str().unwrap().starts_with("did you mean partitions?"), "{misspelt}");
        let cut = problem(r#"{"name":"t""#);
        assert_eq!((&cut["status"], &cut["column"]), (&json!(400), &json!(11)), "{cut}");
        assert!(problem(r#"{"name":"t"} x"#)["detail"].as_str().unwrap().contains("trailing"));
        assert_eq!(problem("")["status"], 400);
        let long = problem(&format!("{{\"{}\":1}}", "x".repeat(1 << 20)));
        assert!(long.to_string().len() < 2_000, "the error echoes only the start of the input");
    }
}
