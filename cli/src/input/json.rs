//! Parses JSON objects into records. Accepts one object per line, as `consume -o json` prints them, as well
//! as arrays and multi-line objects, as other tools export them.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::Value;
use serde_json::value::RawValue;
use text_encoding::TextPosition;
use wire::limits::BATCH_BYTES_MAX;
use wire::record::null;

use super::ParseStopReason;
use super::charset_reader::CharsetDecodingReader;
use super::input_record::{InputError, RecordContent, StructuredRecordFields};

/// Maximum size of the JSON text of one record. JSON can encode one byte as six (`\u0000`).
const MAX_OBJECT_BYTES: usize = 6 * BATCH_BYTES_MAX + (1 << 20);
const SYNTAX_HINT: &str = "correct the JSON syntax, or use --format lines to write each line as a value";
const FIELDS_HINT: &str =
    "a record needs value (or value_base64), and may have key, headers, timestamp_ms and partition";

/// The parser's state between two objects, which determines what may come next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum JsonBetweenObjectsState {
    /// Outside an array. Expects an object or `[`.
    TopLevel,
    /// After `[`. Expects an object or `]`.
    ArrayStart,
    /// After an array element. Expects `,` or `]`.
    AfterElement,
    /// After `,`. Expects an object.
    AfterComma,
    /// Parsing started in the middle of the input, so any of these is accepted.
    Unknown,
}

/// Parses a sequence or an array of JSON objects into records. An object may span several lines. Everything
/// before line `first_line` is skipped without being parsed.
pub(crate) fn parse(mut text: CharsetDecodingReader<'_>, first_line: u64) -> Result<(), ParseStopReason> {
    let mut state =
        if first_line > 1 { JsonBetweenObjectsState::Unknown } else { JsonBetweenObjectsState::TopLevel };
    text.skip_to(first_line)?;
    let mut warned = false;
    loop {
        let position = text.position;
        text.record_start_line = position.line();
        let Some(character) = text.next()? else { break };
        state = state.transition(character, position)?;
        if character == '{' {
            let (record_fields, warning) = parse_record(position, &read_object(&mut text, position)?)?;
            if let Some(warning) = warning.filter(|_| !warned) {
                crate::stderr_messages::warn(&[format!("line {}: {warning}", position.line())]);
                warned = true;
            }
            text.emit(position.line(), RecordContent::Fields(Box::new(record_fields)));
        }
    }
    match state {
        JsonBetweenObjectsState::TopLevel | JsonBetweenObjectsState::Unknown => Ok(()),
        _ => Err(truncated_input_error("unterminated JSON array", text.position)),
    }
}

fn truncated_input_error(message: &str, position: TextPosition) -> ParseStopReason {
    let hint = "the input may be truncated; the records before this position were written";
    InputError::new(position.line(), message, hint).with_position(position).into()
}

/// Reads the text of an object whose opening brace has been consumed.
fn read_object(text: &mut CharsetDecodingReader<'_>, start: TextPosition) -> Result<String, ParseStopReason> {
    let mut object = "{".to_owned();
    let (mut depth, mut in_string, mut is_escaped) = (1, false, false);
    // The size of the object at the last syntax check.
    let mut checked_len = 0;
    while depth > 0 {
        let Some(character) = text.next()? else {
            return Err(truncated_input_error("unterminated JSON object", start));
        };
        object.push(character);
        match character {
            _ if is_escaped => is_escaped = false,
            '\\' if in_string => is_escaped = true,
            '"' => in_string = !in_string,
            _ if in_string => {}
            '{' | '[' => depth += 1,
            '}' | ']' => depth -= 1,
            _ => {}
        }
        // Detect a malformed object before it consumes the rest of the input. The check runs each time the
        // size has doubled, so all checks together read each byte about twice.
        if character == '\n' && (in_string || object.len() >= 2 * checked_len) {
            checked_len = object.len();
            if let Err(error) = serde_json::from_str::<&RawValue>(&object)
                && !error.is_eof()
            {
                return Err(syntax_error(start, &error).into());
            }
        }
        if object.len() > MAX_OBJECT_BYTES {
            let hint = "each JSON object is a record";
            return Err(InputError::too_long(start.line(), MAX_OBJECT_BYTES, hint).into());
        }
    }
    Ok(object)
}

impl JsonBetweenObjectsState {
    /// Returns the next state after a character that is outside any object or that starts one.
    fn transition(self, character: char, position: TextPosition) -> Result<Self, InputError> {
        use JsonBetweenObjectsState::{AfterComma, AfterElement, ArrayStart, TopLevel, Unknown};
        Ok(match (character, self) {
            (character, state) if character.is_ascii_whitespace() => state,
            ('{', state @ (TopLevel | Unknown)) => state,
            ('{', ArrayStart | AfterComma) => AfterElement,
            ('[', TopLevel | Unknown) => ArrayStart,
            (']', ArrayStart | AfterElement | Unknown) => TopLevel,
            (',', AfterElement | Unknown) => AfterComma,
            ('{', AfterElement) => {
                let message = "missing comma between two array elements";
                return Err(InputError::new(position.line(), message, "").with_position(position));
            }
            _ => {
                let message = format!("expected a JSON object, found {character:?}");
                let hint = "use --format lines to write each line as a value";
                return Err(InputError::new(position.line(), message, hint).with_position(position));
            }
        })
    }
}

/// Converts a syntax error in the object that starts at `start` to an error with its position in the input.
fn syntax_error(start: TextPosition, error: &serde_json::Error) -> InputError {
    let text = error.to_string();
    let message = text.rsplit_once(" at line ").map_or(text.as_str(), |(message, _)| message);
    // Column 0 refers to the end of the previous line.
    let lines = error.line().saturating_sub(1 + usize::from(error.column() == 0)) as u64;
    let column = error.column() as u64;
    let column = if lines == 0 { start.column() - 1 + column } else { column };
    let input_error = InputError::new(start.line(), format!("invalid JSON: {message}"), SYNTAX_HINT);
    InputError { line: start.line() + lines, column, ..input_error }
}

/// The fields of an object as raw JSON text, so that numbers keep all their digits.
type RawJsonFields = BTreeMap<String, Box<RawValue>>;

/// Parses an object into the fields of a record and an optional warning.
fn parse_record(
    start: TextPosition,
    object: &str,
) -> Result<(StructuredRecordFields, Option<String>), InputError> {
    let fields: RawJsonFields = serde_json::from_str(object).map_err(|error| syntax_error(start, &error))?;
    to_record_fields(fields).map_err(|(message, hint)| InputError::new(start.line(), message, hint))
}

/// An invalid field: the error message and a hint.
type FieldErrorAndHint = (String, &'static str);

/// An optional, nullable field. The outer `None` means absent, and the inner `None` means `null`.
type NullableField<T> = Option<Option<T>>;

fn to_record_fields(
    fields: RawJsonFields,
) -> Result<(StructuredRecordFields, Option<String>), FieldErrorAndHint> {
    let (mut key, mut value): (NullableField<Bytes>, NullableField<Bytes>) = (None, None);
    let (mut time, mut time_ms, mut warning) = (None, None, None);
    let mut record = StructuredRecordFields::default();
    for (name, raw) in fields {
        let lowercase_name = name.to_ascii_lowercase();
        if lowercase_name == "value" {
            set_once(&mut value, parse_value(&raw)?, "value")?;
            continue;
        }
        let field: Value = serde_json::from_str(raw.get()).map_err(|error| to_field_error(&error))?;
        match lowercase_name.as_str() {
            "key" => set_once(&mut key, parse_string(&name, field)?, "key")?,
            "key_base64" => set_once(&mut key, parse_base64(&name, field)?, "key")?,
            "value_base64" => set_once(&mut value, parse_base64(&name, field)?, "value")?,
            "headers" => record.headers = parse_headers(field)?,
            "timestamp_ms" => time_ms = parse_integer(&name, &field)?,
            "timestamp" => (time, warning) = (parse_timestamp(&field)?, unit_warning(&field)),
            "partition" => record.partition = parse_integer(&name, &field)?,
            "partitions" => record.source_partition_count = parse_integer(&name, &field)?,
            // Ignore the fields that `consume` and `queue receive` add about the record's origin, lease and schemas.
            "topic" | "offset" | "lease" | "attempt" | "lease_until_ms" => {}
            "key_json" | "key_schema_id" | "value_json" | "value_schema_id" => {}
            _ => return Err((format!("unknown field {:?}", truncate(&name)), FIELDS_HINT)),
        }
    }
    record.key = key.flatten();
    record.value =
        value.ok_or_else(|| ("missing field value".to_owned(), "for a tombstone, use \"value\": null"))?;
    record.timestamp_ms = time_ms.or(time);
    Ok((record, warning.filter(|_| time_ms.is_none())))
}

/// Warns if a numeric `timestamp` is probably in seconds, microseconds or nanoseconds, because the
/// field's name does not state a unit.
fn unit_warning(field: &Value) -> Option<String> {
    /// From March 1973 to the year 5138.
    const PLAUSIBLE_MS: std::ops::Range<i64> = 100_000_000_000..100_000_000_000_000;
    let number = field.as_i64().or_else(|| field.as_str()?.parse().ok())?;
    (number > 0 && !PLAUSIBLE_MS.contains(&number)).then(|| {
        format!(
            "timestamp {number} was read as milliseconds ({}); if that time is wrong, convert the timestamp \
             to milliseconds or RFC 3339; if that time is correct, name the field timestamp_ms",
            crate::value_syntax::time_text(number)
        )
    })
}

fn set_once<T>(field: &mut NullableField<T>, value: Option<T>, name: &str) -> Result<(), FieldErrorAndHint> {
    match field.replace(value) {
        None => Ok(()),
        Some(_) => Err((format!("{name} is given twice"), "specify it either as a string or in base64")),
    }
}

/// Converts the `value` field to bytes, as the REST API does: a string becomes its content, and any other
/// JSON is kept verbatim.
fn parse_value(raw: &RawValue) -> Result<Option<Bytes>, FieldErrorAndHint> {
    match raw.get() {
        "null" => Ok(None),
        text if text.starts_with('"') => serde_json::from_str::<String>(text)
            .map(|text| Some(text.into()))
            .map_err(|error| to_field_error(&error)),
        json => Ok(Some(Bytes::copy_from_slice(json.as_bytes()))),
    }
}

fn to_field_error(error: &serde_json::Error) -> FieldErrorAndHint {
    (error.to_string(), SYNTAX_HINT)
}

fn parse_string(name: &str, field: Value) -> Result<Option<Bytes>, FieldErrorAndHint> {
    match field {
        Value::Null => Ok(None),
        Value::String(text) => Ok(Some(Bytes::from(text))),
        _ => Err((format!("{name} must be a string or null"), "enclose it in quotes")),
    }
}

fn parse_base64(name: &str, field: Value) -> Result<Option<Bytes>, FieldErrorAndHint> {
    let Some(text) = parse_string(name, field)? else { return Ok(None) };
    let decoded = STANDARD.decode(&text).map_err(|_| {
        (format!("{name} is not valid base64"), "use standard base64 (RFC 4648) with = padding")
    })?;
    Ok(Some(Bytes::from(decoded)))
}

fn parse_integer<T: TryFrom<i64>>(name: &str, field: &Value) -> Result<Option<T>, FieldErrorAndHint> {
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
fn parse_timestamp(field: &Value) -> Result<Option<i64>, FieldErrorAndHint> {
    let Value::String(text) = field else { return parse_integer("timestamp", field) };
    let since_epoch =
        humantime::parse_rfc3339(text).ok().and_then(|time| time.duration_since(std::time::UNIX_EPOCH).ok());
    let time = since_epoch
        .and_then(|since_epoch| i64::try_from(since_epoch.as_millis()).ok())
        .or_else(|| text.parse().ok());
    time.map(Some).ok_or_else(|| {
        (
            format!("invalid timestamp {:?}", truncate(text)),
            "use a time such as 2026-11-20T10:00:00.000Z, or Unix milliseconds in timestamp_ms",
        )
    })
}

/// Truncates text for use in an error message.
fn truncate(text: &str) -> String {
    text.chars().take(60).collect()
}

/// Parses headers, given as an array of objects with `key` and `value`, or as one object with a field per
/// header.
fn parse_headers(field: Value) -> Result<Vec<(String, Bytes)>, FieldErrorAndHint> {
    const FORMAT_HINT: &str = "headers are [{\"key\": \"a\", \"value\": \"1\"}] or {\"a\": \"1\"}";
    let invalid = || ("invalid header format".to_owned(), FORMAT_HINT);
    let header = |field: Value| {
        let Value::Object(mut map) = field else { return Err(invalid()) };
        let Some(Value::String(key)) = map.remove("key") else { return Err(invalid()) };
        let value = match (map.remove("value"), map.remove("value_base64")) {
            (Some(value), None) => parse_string("value", value)?,
            (None, Some(value)) => parse_base64("value_base64", value)?,
            _ => return Err(invalid()),
        };
        if map.is_empty() { Ok((key, value.unwrap_or_else(null))) } else { Err(invalid()) }
    };
    match field {
        Value::Null => Ok(Vec::new()),
        Value::Array(list) => list.into_iter().map(header).collect(),
        Value::Object(map) => {
            let from_entry = |(key, value): (String, Value)| {
                parse_string(&key, value).map(|value| (key, value.unwrap_or_else(null)))
            };
            map.into_iter().map(from_entry).collect()
        }
        _ => Err(invalid()),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use text_encoding::CharsetDecoder;
    use wire::record::is_null;

    use super::super::input_record::InputRecord;
    use super::super::tests::{self, into_result};
    use super::*;

    /// Parses `text` from line `first_line` on, feeding it in chunks of `step` bytes.
    fn parse_from_line(first_line: u64, text: &str, step: usize) -> Result<Vec<InputRecord>, InputError> {
        into_result(tests::parse_bytes(text.as_bytes(), step, move |source| {
            parse(CharsetDecodingReader::new(source, CharsetDecoder::new()), first_line)
        }))
    }

    /// Parses all records and returns each with its line number.
    fn parse_all(text: &str, step: usize) -> Result<Vec<(u64, StructuredRecordFields)>, InputError> {
        let fields = |record: InputRecord| match record.content {
            RecordContent::Fields(fields) => (record.number, *fields),
            RecordContent::Raw(line) => panic!("expected fields, found raw record {line:?}"),
        };
        Ok(parse_from_line(1, text, step)?.into_iter().map(fields).collect())
    }

    fn parse_first(text: &str) -> Result<StructuredRecordFields, InputError> {
        parse_all(text, 1_000).map(|mut all| all.remove(0).1)
    }

    #[test]
    fn arrays_and_multi_line_objects_parse_and_keep_values_verbatim() {
        let text = concat!(
            "{\"value\": \"a\"} {\"value\": \"}\\\"{\"}\r\n[\r\n  {\n    \"key\": \"k\",\n    \"value\": ",
            "{\"b\": [1.10, {\"c\": 12345678901234567890123}]}\n  },\n  {\"value\": 5}\n]\n[] [{\"value\": null}]"
        );
        let expected = [
            (1, Some("a")),
            (1, Some("}\"{")),
            (3, Some("{\"b\": [1.10, {\"c\": 12345678901234567890123}]}")),
            (7, Some("5")),
            (9, None),
        ];
        for step in [1, 2, 7, 1_000] {
            let found = parse_all(text, step).unwrap();
            let found: Vec<_> = found
                .iter()
                .map(|(line, fields)| {
                    (*line, fields.value.as_ref().map(|value| std::str::from_utf8(value).unwrap()))
                })
                .collect();
            assert_eq!(found, expected, "step {step}");
        }
    }

    #[test]
    fn parsing_can_start_in_the_middle_of_an_array() {
        let text = "[\n{\"value\": 1},\n{\"value\": 2}\n,{\"value\": 3}]\n";
        let out = parse_from_line(3, text, 100).unwrap();
        assert_eq!(out.iter().map(|record| record.number).collect::<Vec<_>>(), [3, 4]);
    }

    #[test]
    fn unterminated_input_is_reported_at_its_line() {
        for (text, line, expected) in [
            ("{\"value\": \"a\"\n{\"value\": \"b\"}\n", 2, "expected `,` or `}`"),
            ("{\"value\": \"a\n\"}\n", 1, "control character"),
            ("{\"value\": \"a\"}\n{\"value\":", 2, "unterminated JSON object"),
            ("[{\"value\": \"a\"},\n{\"value\": \"b\"}", 2, "unterminated JSON array"),
            ("[{\"value\": \"a\"}\n{\"value\": \"b\"}]", 2, "missing comma"),
        ] {
            let error = parse_all(text, 3).unwrap_err();
            assert!(error.error.message.contains(expected), "{text}: {}", error.error);
            assert_eq!(error.line, line, "{text}");
        }
    }

    #[test]
    fn consume_output_parses_as_a_record() {
        let line = r#"{"topic":"a","partition":2,"partitions":3,"offset":7,"timestamp":"1970-01-01T00:00:01.500Z","timestamp_ms":1500,
            "key":null,"value_base64":"/wA=","headers":[{"key":"h","value":"1"},{"key":"h","value_base64":"/w=="}]}"#;
        let expected = StructuredRecordFields {
            key: None,
            value: Some(Bytes::from_static(b"\xff\0")),
            headers: vec![("h".into(), Bytes::from_static(b"1")), ("h".into(), Bytes::from_static(b"\xff"))],
            timestamp_ms: Some(1_500),
            partition: Some(2),
            source_partition_count: Some(3),
        };
        assert_eq!(parse_first(line), Ok(expected));
        let null_headers = parse_first(
            r#"{"value": "a", "headers": [{"key": "h", "value": null}, {"key": "h", "value": ""}]}"#,
        );
        let are_null = null_headers.unwrap().headers.into_iter().map(|(_, value)| is_null(&value));
        assert_eq!(are_null.collect::<Vec<_>>(), [true, false]);
        let fields = parse_first(
            r#"{"Key": "a", "VALUE": null, "headers": {"b": "c"}, "timestamp": "1970-01-01T00:00:02Z"}"#,
        )
        .unwrap();
        assert_eq!(
            (fields.key.as_deref(), fields.value, fields.timestamp_ms),
            (Some(&b"a"[..]), None, Some(2_000))
        );
        assert_eq!(fields.headers, [("b".to_owned(), Bytes::from_static(b"c"))]);
    }

    #[test]
    fn invalid_record_is_rejected_with_its_reason() {
        for (line, expected) in [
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
            let error = parse_first(line).unwrap_err();
            assert!(error.error.message.contains(expected), "{line}: {}", error.error);
            assert!(!error.error.next_step().contains("set a key"), "{line}: {}", error.error);
        }
        assert_eq!(parse_all(" \t\n\n", 1), Ok(Vec::new()));
    }

    proptest! {
        #[test]
        fn arbitrary_input_does_not_panic(text in r#"[{}\[\]":,a-z0-9\\ \r\n]{0,40}"#, step in 1_usize..9) {
            let _ = parse_all(&text, step);
        }
    }
}
