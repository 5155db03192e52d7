//! Tests of the public API.

mod avro;
mod bad_input;
mod json;
mod properties;
mod protobuf;

use serde_json::Value;

use crate::fuzzing::SAMPLES;
use crate::{Dependency, Format, Frame, PayloadError, Policy, Reference, Schema, SchemaError, SchemaId};

#[track_caller]
fn parse(format: Format, text: &str) -> Schema {
    Schema::parse(format, text, &[]).unwrap_or_else(|error| panic!("{error}\n{text}"))
}

fn parse_with(format: Format, text: &str, dependencies: &[(&str, &str)]) -> Result<Schema, SchemaError> {
    let dependencies: Vec<_> = dependencies
        .iter()
        .map(|&(name, text)| Dependency { name: name.into(), text: text.into() })
        .collect();
    Schema::parse(format, text, &dependencies)
}

fn sample(format: Format) -> Schema {
    parse(format, SAMPLES.iter().find(|sample| sample.0 == format).unwrap().1)
}

fn decode(schema: &Schema, record: &[u8]) -> Result<Value, PayloadError> {
    schema.decode(&Frame::parse(record, None)?)
}

/// Returns the error of a payload, which validation and decoding must both reject.
#[track_caller]
fn violation(schema: &Schema, payload: &[u8]) -> String {
    let record = [&[0, 0, 0, 0, 1], payload].concat();
    assert!(decode(schema, &record).is_err());
    schema.validate(&Frame::parse(&record, None).unwrap()).unwrap_err().to_string()
}

#[track_caller]
fn assert_contains(text: impl ToString, expected: &str) {
    let text = text.to_string();
    assert!(text.contains(expected), "`{text}` lacks `{expected}`");
}

/// Checks rows of a writer, a reader and a part of the reason, which is empty if they are compatible.
#[track_caller]
fn assert_pairs(parse: impl Fn(&str) -> Schema, policy: Policy, pairs: &[(&str, &str, &str)]) {
    let mut failures = String::new();
    for (writer, reader, expected) in pairs {
        let reasons = parse(reader).incompatibilities(&parse(writer), policy).join("; ");
        if reasons.is_empty() != expected.is_empty() || !reasons.contains(expected) {
            failures +=
                &format!("writer {writer}\nreader {reader}\nexpected `{expected}`, got `{reasons}`\n\n");
        }
    }
    assert!(failures.is_empty(), "{failures}");
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn fingerprints_and_guids_match_the_golden_values() {
    let a = Reference { name: "a", subject: "s", version: 1 };
    let b = Reference { name: "b", subject: "t", version: 258 };
    let schema = parse(Format::Json, r#"{"type": "string"}"#);
    assert_eq!(
        hex(&schema.fingerprint(&[b, a])),
        "24073d135f186c3590df03951ca92f1e84baa08e9acc3673345156e5c4f23a36"
    );
    assert_eq!(schema.fingerprint(&[a, b]), schema.fingerprint(&[b, a]));
    assert_ne!(schema.fingerprint(&[a]), schema.fingerprint(&[Reference { version: 2, ..a }]));
    assert_eq!(hex(&schema.guid(&[a, b])), "958da15fbde037a8bf12ea1fa3279117");

    let avro = parse(Format::Avro, r#"{"type": "string"}"#);
    assert_ne!(avro.fingerprint(&[]), schema.fingerprint(&[]));
    assert_ne!(avro.guid(&[]), schema.guid(&[]));
    assert_contains(
        &avro.incompatibilities(&schema, Policy::Strict)[0],
        "format is AVRO, but the writer's is JSON",
    );
}

#[test]
fn a_bom_and_crlf_do_not_change_a_schema() {
    for (format, text) in SAMPLES {
        let windows = parse(format, &format!("\u{feff}{}", text.replace('\n', "\r\n")));
        assert_eq!(windows.fingerprint(&[]), sample(format).fingerprint(&[]));
        assert!(!windows.text().starts_with('\u{feff}'));
    }
}

#[test]
fn a_header_takes_precedence_over_the_prefix() {
    let guid = [&[1][..], &[7; 16]].concat();
    assert_eq!(Frame::parse(&[0, 0, 0, 1, 2, 9], None).unwrap().id, SchemaId::Id(258));
    assert_eq!(Frame::parse(&[0, 0, 0, 1, 2, 9], Some(&guid)).unwrap().id, SchemaId::Guid([7; 16]));
    for (data, header) in
        [(&b""[..], None), (b"\0\0\0\0", None), (b"plain text", None), (b"\0\0\0\0\0", Some(&guid[..9]))]
    {
        assert_contains(Frame::parse(data, header).unwrap_err(), "schema id");
    }
    let second_message = [&guid[..], &[2, 2]].concat();
    let frame = Frame::parse(b"\x0a\x01a", Some(&second_message)).unwrap();
    assert_eq!(sample(Format::Protobuf).decode(&frame).unwrap(), serde_json::json!({"reason": "YQ=="}));
}

#[test]
fn stored_schemas_with_lookahead_or_unresolved_options_are_compared() {
    let proto = r#"syntax="proto3"; import "checks.proto"; message M { string id=1 [(checks.rule).min=7]; }"#;
    for (format, text, other_type, payload, decoded) in [
        (Format::Protobuf, proto, "double", &b"\0\x0a\x01a"[..], Some(serde_json::json!({"id": "a"}))),
        (Format::Json, r#"{"type":"string","pattern":"^(?!7)"}"#, "number", &b"\"7\""[..], None),
    ] {
        assert!(parse_with(format, text, &[]).is_err());
        let stored = |text: &str| Schema::parse_stored(format, text, &[]);
        let schema = stored(text);
        assert_eq!(stored(text).incompatibilities(&schema, Policy::Strict), [""; 0]);
        assert_ne!(
            stored(&text.replace("string", other_type)).incompatibilities(&schema, Policy::Strict),
            [""; 0]
        );
        assert_ne!(stored(&text.replace('7', "8")).fingerprint(&[]), schema.fingerprint(&[]));
        assert_eq!(decode(&schema, &[&[0, 0, 0, 0, 1], payload].concat()).ok(), decoded);
    }
}
