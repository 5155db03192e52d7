//! Parses JSON objects into records. Accepts one object per line, as `consume -o json` prints them, as well
//! as arrays and multi-line objects, as other tools export them.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use plain_text::Place;
use serde_json::Value;
use serde_json::value::RawValue;
use wire::limits::BATCH_BYTES_MAX;
use wire::record::null;

use super::Stop;
use super::piece::{Content, Fault, Parts};
use super::text::Text;

/// Maximum size of the JSON text of one record. JSON can encode one byte as six (`\u0000`).
const OBJECT_BYTES_MAX: usize = 6 * BATCH_BYTES_MAX + (1 << 20);
const FIELDS: &str =
    "a record needs value (or value_base64), and may have key, headers, timestamp_ms and partition";

/// The parser's state between two objects, which determines what may come next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Between {
    /// Outside an array. Expects an object or `[`.
    Objects,
    /// After `[`. Expects an object or `]`.
    ListBegun,
    /// After an array element. Expects `,` or `]`.
    AfterElement,
    /// After `,`. Expects an object.
    AfterComma,
    /// Parsing started in the middle of the input, so any of these is accepted.
    Unknown,
}

/// Parses a sequence or an array of JSON objects into records. An object may span several lines. Everything
/// before line `first_line` is skipped without being parsed.
pub(crate) fn cut(mut text: Text<'_>, first: u64) -> Result<(), Stop> {
    let mut between = if first > 1 { Between::Unknown } else { Between::Objects };
    text.skip_to(first)?;
    let mut warned = false;
    loop {
        let place = text.place;
        text.begun = place.line();
        let Some(sign) = text.next()? else { break };
        between = between.then(sign, place)?;
        if sign == '{' {
            let (parts, warning) = record(place, &object(&mut text, place)?)?;
            if let Some(warning) = warning.filter(|_| !warned) {
                crate::terminal::warn(&[format!("line {}: {warning}", place.line())]);
                warned = true;
            }
            text.put(place.line(), Content::Parts(Box::new(parts)));
        }
    }
    match between {
        Between::Objects | Between::Unknown => Ok(()),
        _ => Err(cut_off("unterminated JSON array", text.place)),
    }
}

fn cut_off(what: &str, place: Place) -> Stop {
    let hint = "the input may be truncated; the records before this position were written";
    Fault::new(place.line(), what, hint).at(place).into()
}

/// Reads the text of an object whose opening brace has been consumed.
fn object(text: &mut Text<'_>, begun: Place) -> Result<String, Stop> {
    let mut object = "{".to_owned();
    let (mut depth, mut in_text, mut is_escaped) = (1, false, false);
    // The size of the object at the last syntax check.
    let mut checked = 0;
    while depth > 0 {
        let Some(sign) = text.next()? else { return Err(cut_off("unterminated JSON object", begun)) };
        object.push(sign);
        match sign {
            _ if is_escaped => is_escaped = false,
            '\\' if in_text => is_escaped = true,
            '"' => in_text = !in_text,
            _ if in_text => {}
            '{' | '[' => depth += 1,
            '}' | ']' => depth -= 1,
            _ => {}
        }
        // Detect a malformed object before it consumes the rest of the input. The check runs each time the
        // size has doubled, so all checks together read each byte about twice.
        if sign == '\n' && (in_text || object.len() >= 2 * checked) {
            checked = object.len();
            if let Err(error) = serde_json::from_str::<&RawValue>(&object)
                && !error.is_eof()
            {
                return Err(malformed(begun, &error).into());
            }
        }
        if object.len() > OBJECT_BYTES_MAX {
            let hint = "each JSON object is a record";
            return Err(Fault::too_long(begun.line(), OBJECT_BYTES_MAX, hint).into());
        }
    }
    Ok(object)
}

impl Between {
    /// Returns the next state after a character that is outside any object or that starts one.
    fn then(self, sign: char, place: Place) -> Result<Self, Fault> {
        use Between::{AfterComma, AfterElement, ListBegun, Objects, Unknown};
        Ok(match (sign, self) {
            (sign, between) if sign.is_ascii_whitespace() => between,
            ('{', between @ (Objects | Unknown)) => between,
            ('{', ListBegun | AfterComma) => AfterElement,
            ('[', Objects | Unknown) => ListBegun,
            (']', ListBegun | AfterElement | Unknown) => Objects,
            (',', AfterElement | Unknown) => AfterComma,
            ('{', AfterElement) => {
                let message = "missing comma between two array elements";
                return Err(Fault::new(place.line(), message, "").at(place));
            }
            _ => {
                let message = format!("expected a JSON object, found {sign:?}");
                let hint = "use --format lines to write each line as a value";
                return Err(Fault::new(place.line(), message, hint).at(place));
            }
        })
    }
}

/// Converts a syntax error in the object that starts at `start` to an error with its position in the input.
fn malformed(begun: Place, error: &serde_json::Error) -> Fault {
    let text = error.to_string();
    let what = text.rsplit_once(" at line ").map_or(text.as_str(), |(what, _)| what);
    // Column 0 refers to the end of the previous line.
    let lines = error.line().saturating_sub(1 + usize::from(error.column() == 0)) as u64;
    let column = error.column() as u64;
    let column = if lines == 0 { begun.column() - 1 + column } else { column };
    let fault = Fault::new(begun.line(), format!("invalid JSON: {what}"), "");
    Fault { line: begun.line() + lines, column, ..fault }
}

/// The fields of an object as raw JSON text, so that numbers keep all their digits.
type Fields = BTreeMap<String, Box<RawValue>>;

/// Parses an object into the fields of a record and an optional warning.
fn record(begun: Place, object: &str) -> Result<(Parts, Option<String>), Fault> {
    let fields: Fields = serde_json::from_str(object).map_err(|error| malformed(begun, &error))?;
    parts(fields).map_err(|(message, hint)| Fault::new(begun.line(), message, hint))
}

/// An invalid field: the error message and a hint.
type Refusal = (String, &'static str);

/// An optional, nullable field. The outer `None` means absent, and the inner `None` means `null`.
type Field<T> = Option<Option<T>>;

fn parts(fields: Fields) -> Result<(Parts, Option<String>), Refusal> {
    let (mut key, mut value): (Field<Bytes>, Field<Bytes>) = (None, None);
    let (mut time, mut time_ms, mut warning) = (None, None, None);
    let mut parts = Parts::default();
    for (name, raw) in fields {
        let known = name.to_ascii_lowercase();
        if known == "value" {
            put(&mut value, content(&raw)?, "value")?;
            continue;
        }
        let field: Value = serde_json::from_str(raw.get()).map_err(|error| misread(&error))?;
        match known.as_str() {
            "key" => put(&mut key, text(&name, field)?, "key")?,
            "key_base64" => put(&mut key, base64(&name, field)?, "key")?,
            "value_base64" => put(&mut value, base64(&name, field)?, "value")?,
            "headers" => parts.headers = headers(field)?,
            "timestamp_ms" => time_ms = number(&name, &field)?,
            "timestamp" => (time, warning) = (timestamp(&field)?, unit_warning(&field)),
            "partition" => parts.partition = number(&name, &field)?,
            "partitions" => parts.partitions = number(&name, &field)?,
            // Ignore the fields that `consume` and `queue receive` add about the record's origin and lease.
            "topic" | "offset" | "lease" | "attempt" | "lease_until_ms" => {}
            _ => return Err((format!("unknown field {:?}", short(&name)), FIELDS)),
        }
    }
    parts.key = key.flatten();
    parts.value =
        value.ok_or_else(|| ("missing field value".to_owned(), "for a tombstone, use \"value\": null"))?;
    parts.timestamp_ms = time_ms.or(time);
    Ok((parts, warning.filter(|_| time_ms.is_none())))
}

/// Warns if a numeric `timestamp` is probably in seconds, microseconds or nanoseconds, because the field's
/// name does not state a unit.
fn unit_warning(field: &Value) -> Option<String> {
    /// From March 1973 to the year 5138.
    const PLAUSIBLE_MS: std::ops::Range<i64> = 100_000_000_000..100_000_000_000_000;
    let number = field.as_i64().or_else(|| field.as_str()?.parse().ok())?;
    (number > 0 && !PLAUSIBLE_MS.contains(&number)).then(|| {
        format!(
            "timestamp {number} was read as milliseconds ({}); convert it to milliseconds or RFC 3339, or name the field timestamp_ms \
            if this is intended",
            crate::convert::time_text(number)
        )
    })
}

fn put<T>(field: &mut Field<T>, found: Option<T>, name: &str) -> Result<(), Refusal> {
    match field.replace(found) {
        None => Ok(()),
        Some(_) => Err((format!("{name} is given twice"), "specify it either as a string or in base64")),
    }
}

/// Converts the `value` field to bytes, as the REST API does: a string becomes its content, and any other
/// JSON is kept verbatim.
fn content(raw: &RawValue) -> Result<Option<Bytes>, Refusal> {
    match raw.get() {
        "null" => Ok(None),
        text if text.starts_with('"') => serde_json::from_str::<String>(text)
            .map(|text| Some(text.into()))
            .map_err(|error| misread(&error)),
        json => Ok(Some(Bytes::copy_from_slice(json.as_bytes()))),
    }
}

fn misread(error: &serde_json::Error) -> Refusal {
    (error.to_string(), "")
}

fn text(name: &str, field: Value) -> Result<Option<Bytes>, Refusal> {
    match field {
        Value::Null => Ok(None),
        Value::String(text) => Ok(Some(Bytes::from(text))),
        _ => Err((format!("{name} must be a string or null"), "enclose it in quotes")),
    }
}

fn base64(name: &str, field: Value) -> Result<Option<Bytes>, Refusal> {
    let Some(text) = text(name, field)? else { return Ok(None) };
    let decoded = STANDARD.decode(&text).map_err(|_| {
        (format!("{name} is not valid base64"), "use standard base64 (RFC 4648) with = padding")
    })?;
    Ok(Some(Bytes::from(decoded)))
}

fn number<T: TryFrom<i64>>(name: &str, field: &Value) -> Result<Option<T>, Refusal> {
    if field.is_null() {
        return Ok(None);
    }
    let number = field.as_i64().and_then(|number| T::try_from(number).ok());
    number.map(Some).ok_or_else(|| {
        (format!("{name} is not an integer in the allowed range"), "see altair-cli consume orders -o help")
    })
}

/// Parses a timestamp as `consume` prints it: RFC 3339, or Unix milliseconds if it is outside the range of
/// that format.
fn timestamp(field: &Value) -> Result<Option<i64>, Refusal> {
    let Value::String(text) = field else { return number("timestamp", field) };
    let since =
        humantime::parse_rfc3339(text).ok().and_then(|time| time.duration_since(std::time::UNIX_EPOCH).ok());
    let time = since.and_then(|since| i64::try_from(since.as_millis()).ok()).or_else(|| text.parse().ok());
    time.map(Some).ok_or_else(|| {
        (
            format!("invalid timestamp {:?}", short(text)),
            "use a time such as 2026-11-20T10:00:00.000Z, or Unix milliseconds in timestamp_ms",
        )
    })
}

/// Truncates text for use in an error message.
fn short(text: &str) -> String {
    text.chars().take(60).collect()
}

/// Parses headers, given as an array of objects with `key` and `value`, or as one object with a field per
/// header.
fn headers(field: Value) -> Result<Vec<(String, Bytes)>, Refusal> {
    const SHAPE: &str = "headers are [{\"key\": \"a\", \"value\": \"1\"}] or {\"a\": \"1\"}";
    let wrong = || ("invalid header format".to_owned(), SHAPE);
    let header = |field: Value| {
        let Value::Object(mut map) = field else { return Err(wrong()) };
        let Some(Value::String(key)) = map.remove("key") else { return Err(wrong()) };
        let value = match (map.remove("value"), map.remove("value_base64")) {
            (Some(value), None) => text("value", value)?,
            (None, Some(value)) => base64("value_base64", value)?,
            _ => return Err(wrong()),
        };
        if map.is_empty() { Ok((key, value.unwrap_or_else(null))) } else { Err(wrong()) }
    };
    match field {
        Value::Null => Ok(Vec::new()),
        Value::Array(list) => list.into_iter().map(header).collect(),
        Value::Object(map) => {
            let named = |(key, value): (String, Value)| {
                text(&key, value).map(|value| (key, value.unwrap_or_else(null)))
            };
            map.into_iter().map(named).collect()
        }
        _ => Err(wrong()),
    }
}

#[cfg(test)]
mod tests {
    use plain_text::Decoder;
    use proptest::prelude::*;
    use wire::record::is_null;

    use super::super::piece::Piece;
    use super::super::tests::{self, whole};
    use super::*;

    /// Parses `text` from line `first_line` on, feeding it in chunks of `step` bytes.
    fn from_line(first: u64, text: &str, step: usize) -> Result<Vec<Piece>, Fault> {
        whole(tests::cut(text.as_bytes(), step, move |source| cut(Text::new(source, Decoder::new()), first)))
    }

    /// Parses all records and returns each with its line number.
    fn all(text: &str, step: usize) -> Result<Vec<(u64, Parts)>, Fault> {
        let parts = |piece: Piece| match piece.content {
            Content::Parts(parts) => (piece.number, *parts),
            Content::Plain(line) => panic!("expected fields, found raw record {line:?}"),
        };
        Ok(from_line(1, text, step)?.into_iter().map(parts).collect())
    }

    fn read(text: &str) -> Result<Parts, Fault> {
        all(text, 1_000).map(|mut all| all.remove(0).1)
    }

    #[test]
    fn records_are_read_from_lists_and_over_several_lines_and_values_as_they_stand_there() {
        let text = concat!(
            "{\"value\": \"a\"} {\"value\": \"}\\\"{\"}\r\n[\r\n  {\n    \"key\": \"k\",\n    \"value\": ",
            "{\"b\": [1.10, {\"c\": 12345678901234567890123}]}\n  },\n  {\"value\": 5}\n]\n[] [{\"value\": null}]"
        );
        let wanted = [
            (1, Some("a")),
            (1, Some("}\"{")),
            (3, Some("{\"b\": [1.10, {\"c\": 12345678901234567890123}]}")),
            (7, Some("5")),
            (9, None),
        ];
        for step in [1, 2, 7, 1_000] {
            let found = all(text, step).unwrap();
            let found: Vec<_> = found
                .iter()
                .map(|(line, parts)| {
                    (*line, parts.value.as_ref().map(|value| std::str::from_utf8(value).unwrap()))
                })
                .collect();
            assert_eq!(found, wanted, "step {step}");
        }
    }

    #[test]
    fn reading_goes_on_in_the_middle_of_a_list() {
        let text = "[\n{\"value\": 1},\n{\"value\": 2}\n,{\"value\": 3}]\n";
        let out = from_line(3, text, 100).unwrap();
        assert_eq!(out.iter().map(|piece| piece.number).collect::<Vec<_>>(), [3, 4]);
    }

    #[test]
    fn what_does_not_end_is_named_before_it_swallows_the_rest() {
        for (text, line, said) in [
            ("{\"value\": \"a\"\n{\"value\": \"b\"}\n", 2, "expected `,` or `}`"),
            ("{\"value\": \"a\n\"}\n", 1, "control character"),
            ("{\"value\": \"a\"}\n{\"value\":", 2, "unterminated JSON object"),
            ("[{\"value\": \"a\"},\n{\"value\": \"b\"}", 2, "unterminated JSON array"),
            ("[{\"value\": \"a\"}\n{\"value\": \"b\"}]", 2, "missing comma"),
        ] {
            let fault = all(text, 3).unwrap_err();
            assert!(fault.error.message.contains(said), "{text}: {}", fault.error);
            assert_eq!(fault.line, line, "{text}");
        }
    }

    #[test]
    fn what_consume_prints_is_a_record_again() {
        let line = r#"{"topic":"a","partition":2,"partitions":3,"offset":7,"timestamp":"1970-01-01T00:00:01.500Z","timestamp_ms":1500,
            "key":null,"value_base64":"/wA=","headers":[{"key":"h","value":"1"},{"key":"h","value_base64":"/w=="}]}"#;
        let expected = Parts {
            key: None,
            value: Some(Bytes::from_static(b"\xff\0")),
            headers: vec![("h".into(), Bytes::from_static(b"1")), ("h".into(), Bytes::from_static(b"\xff"))],
            timestamp_ms: Some(1_500),
            partition: Some(2),
            partitions: Some(3),
        };
        assert_eq!(read(line), Ok(expected));
        let none =
            read(r#"{"value": "a", "headers": [{"key": "h", "value": null}, {"key": "h", "value": ""}]}"#);
        let are_null = none.unwrap().headers.into_iter().map(|(_, value)| is_null(&value));
        assert_eq!(are_null.collect::<Vec<_>>(), [true, false]);
        let parts = read(
            r#"{"Key": "a", "VALUE": null, "headers": {"b": "c"}, "timestamp": "1970-01-01T00:00:02Z"}"#,
        )
        .unwrap();
        assert_eq!(
            (parts.key.as_deref(), parts.value, parts.timestamp_ms),
            (Some(&b"a"[..]), None, Some(2_000))
        );
        assert_eq!(parts.headers, [("b".to_owned(), Bytes::from_static(b"c"))]);
    }

    #[test]
    fn what_is_no_record_is_refused_with_its_cause() {
        for (line, said) in [
            (r#"{"key": "a"}"#, "missing field value"),
            (r#"{"vaule": "a"}"#, "unknown field \"vaule\""),
            (r#"{"value": "a", "key": 7}"#, "key must be a string or null"),
            (r#"{"value": "a", "value_base64": "YQ=="}"#, "twice"),
            (r#"{"value_base64": "YQ"}"#, "not valid base64"),
            (r#"{"value": "a", "partition": -1}"#, "partition is not an integer"),
            (r#"{"value": "a", "timestamp": "noon"}"#, "invalid timestamp"),
            (r#"{"value": "a", "headers": [{"key": "a"}]}"#, "header"),
            (r#"[[{"value": "a"}]]"#, "found '['"),
            ("{", "unterminated"),
            ("5", "found '5'"),
            ("hello", "expected a JSON object"),
            (r#"{"value": "a",}"#, "trailing comma"),
            ("{“value”: \"a\"}", "invalid JSON"),
        ] {
            let fault = read(line).unwrap_err();
            assert!(fault.error.message.contains(said), "{line}: {}", fault.error);
        }
        assert_eq!(all(" \t\n\n", 1), Ok(Vec::new()));
    }

    proptest! {
        #[test]
        fn any_text_is_read_or_refused(text in r#"[{}\[\]":,a-z0-9\\ \r\n]{0,40}"#, step in 1_usize..9) {
            let _ = all(&text, step);
        }
    }
}
