//! Schemas and payloads that try to exhaust the stack, memory or CPU. Test threads have a 2 MiB stack.

use prost::encoding::encode_varint;
use serde_json::json;

use super::*;

fn join(count: usize, separator: &str, item: impl Fn(usize) -> String) -> String {
    (0..count).map(item).collect::<Vec<_>>().join(separator)
}

fn nest(open: &str, inner: &str, close: &str, depth: usize) -> String {
    format!("{}{inner}{}", open.repeat(depth), close.repeat(depth))
}

fn error(format: Format, text: &str) -> SchemaError {
    parse_with(format, text, &[]).unwrap_err()
}

/// A JSON Schema that starts at `d0`. `definition` gets a reference to the next definition.
fn chain(count: usize, definition: impl Fn(&str) -> String, last: &str) -> String {
    let all = join(count, ",", |i| {
        format!(r#""d{i}":{}"#, definition(&format!(r##"{{"$ref":"#/$defs/d{}"}}"##, i + 1)))
    });
    format!(r##"{{"$ref":"#/$defs/d0","$defs":{{{all},"d{count}":{last}}}}}"##)
}

fn delimited(tag: u8, bytes: &[u8]) -> Vec<u8> {
    let mut field = vec![tag];
    encode_varint(bytes.len() as u64, &mut field);
    [&field, bytes].concat()
}

#[test]
fn oversized_schemas_are_rejected() {
    let million = format!(
        r#"{{"type":"record","name":"R","fields":[{}]}}"#,
        r#"{"name":"f","type":"int"},"#.repeat(1_000_000)
    );
    let references = join(12, ",", |i| format!(r#""p{i}":{{"$ref":"d{i}"}}"#));
    let resources = join(12, ",", |i| format!(r#""d{i}":{{"$id":"d{i}","properties":{{{references}}}}}"#));
    let long = "n".repeat(100_000);
    for (format, text) in [
        (Format::Avro, million),
        (
            Format::Avro,
            format!(
                r#"{{"type":"enum","name":"E","symbols":[{}]}}"#,
                join(60_000, ",", |i| format!(r#""s{i}""#))
            ),
        ),
        (Format::Avro, format!(r#"{{"type":"record","name":"R","namespace":"{long}","fields":[]}}"#)),
        (Format::Protobuf, format!("package {long}; message M {{}}")),
        (Format::Protobuf, format!("option (a) = {};", nest("{a", "{}", "}", 50_000))),
        (Format::Protobuf, format!("option (a){} = 1;", ".a".repeat(1000))),
        (Format::Json, format!(r#"{{"allOf":[{}]}}"#, join(60_000, ",", |_| "true".into()))),
        (
            Format::Json,
            format!(r#"{{"allOf":[{}]}}"#, join(2000, ",", |i| format!(r#"{{"pattern":"{i}"}}"#))),
        ),
        (
            Format::Json,
            format!(r#"{{"properties":{{"{long}":{{"allOf":[{}]}}}}}}"#, join(9000, ",", |_| "true".into())),
        ),
        (Format::Json, chain(12, |next| format!(r#"{{"$dynamicAnchor":"a","items":{next}}}"#), "true")),
        (Format::Json, format!(r#"{{"items":{{"$ref":"d0"}},"definitions":{{{resources}}}}}"#)),
        (Format::Json, chain(30, |next| format!(r#"{{"allOf":[{next},{next}]}}"#), "true")),
    ] {
        assert!(matches!(error(format, &text), SchemaError::TooLarge(_)), "{}", &text[..60]);
    }
    assert_contains(error(Format::Json, r#"{"pattern":"((\\p{L}{99}){99}){99}"}"#), "pattern");
}

#[test]
fn deeply_nested_schemas_do_not_overflow_the_stack() {
    for (format, open, inner, close, allowed) in [
        (Format::Avro, r#"{"type":"array","items":"#, r#""int""#, "}", 120),
        (Format::Json, r#"{"items":"#, "true", "}", 120),
        (Format::Protobuf, "message M {", "", "}", 30),
    ] {
        let schema = parse(format, &nest(open, inner, close, allowed));
        assert_eq!(schema.incompatibilities(&schema, Policy::Strict), [""; 0]);
        error(format, &nest(open, inner, close, 20_000));
    }
    error(Format::Protobuf, &format!("message M {{ {} }}", nest("optional group G = 1 {", "", "}", 20_000)));
}

#[test]
fn long_chains_of_types_do_not_overflow_the_stack() {
    let record = |i: usize| match i {
        0 => r#"{"type":"record","name":"R0","fields":[]}"#.to_owned(),
        _ => format!(r#"{{"type":"record","name":"R{i}","fields":[{{"name":"f","type":"R{}"}}]}}"#, i - 1),
    };
    let avro = parse(Format::Avro, &format!("[{}]", join(200, ",", record)));
    assert_eq!(avro.incompatibilities(&avro, Policy::Strict), [""; 0]);
    assert_contains(violation(&avro, &[0x8e, 0x03]), "nested more than 100 levels");

    let json = |last| parse(Format::Json, &chain(1200, |next| format!(r#"{{"items":{next}}}"#), last));
    assert_contains(&json("false").incompatibilities(&json("true"), Policy::Strict)[0], "too complex");
}

#[test]
fn references_to_urls_and_files_are_never_fetched() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let url = format!("http://{}/a.json", listener.local_addr().unwrap());
    let file = concat!("file://", env!("CARGO_MANIFEST_DIR"), "/samples/order.json");
    for target in [&url, file, "samples/order.json"] {
        assert_contains(error(Format::Json, &json!({"$ref": target}).to_string()), "never fetched");
    }
    parse(Format::Json, &json!({"$schema": url}).to_string());
    assert!(listener.accept().is_err());
    assert_contains(
        error(Format::Protobuf, r#"import "samples/order.proto";"#),
        "not provided by a reference",
    );
}

#[test]
fn reference_cycles_are_rejected() {
    assert_contains(error(Format::Json, r##"{"$ref":"#"}"##), "cycle");
    assert_contains(
        error(Format::Json, &chain(2, str::to_owned, r##"{"not":{"$ref":"#/$defs/d0"}}"##)),
        "cycle",
    );
    assert_contains(error(Format::Json, &chain(5000, str::to_owned, "true")), "chain");
    let endless = r#"{"items":{"$ref":"a/a.json"}}"#;
    assert_contains(parse_with(Format::Json, endless, &[("a/a.json", endless)]).unwrap_err(), "recursive");
}

#[test]
fn exponential_work_is_cut_off() {
    let record = |i: usize| match i {
        0 => r#"{"type":"record","name":"R0","fields":[]}"#.to_owned(),
        _ => {
            let field = |name| format!(r#"{{"name":"{name}","type":"R{}"}}"#, i - 1);
            format!(r#"{{"type":"record","name":"R{i}","fields":[{},{}]}}"#, field("a"), field("b"))
        }
    };
    let doubling = format!("[{}]", join(60, ",", record));
    assert_contains(violation(&parse(Format::Avro, &doubling), &[118]), "too many values");
    let with_defaults = doubling.replace(r#"{"name":"#, r#"{"default":{},"name":"#);
    assert_contains(error(Format::Avro, &with_defaults), "the default of field");

    let branch = r##"{"type":"array","items":{"$ref":"#"}}"##;
    let schema = parse(Format::Json, &format!(r#"{{"anyOf":[{branch},{branch},{branch}]}}"#));
    violation(&schema, nest("[", "1", "]", 90).as_bytes());

    let stack_heavy = format!(
        r##"{{"$defs":{{"a":{}}},"$ref":"#/$defs/a"}}"##,
        nest(r#"{"anyOf":[false,"#, branch, "]}", 40)
    );
    violation(&parse(Format::Json, &stack_heavy), nest("[", "1", "]", 99).as_bytes());

    let union = r#"{"anyOf":[{"minimum":1},{"minimum":2}]}"#;
    let writer = parse(Format::Json, &format!(r#"{{"allOf":[{}]}}"#, join(40, ",", |_| union.into())));
    assert_contains(
        &parse(Format::Json, r#"{"minimum":3}"#).incompatibilities(&writer, Policy::Strict)[0],
        "too complex",
    );
}

#[test]
fn payloads_that_claim_huge_lengths_are_rejected() {
    let huge = b"\xfe\xff\xff\xff\xff\xff\xff\xff\x7f";
    for (text, expected) in [
        (r#""bytes""#, "needs 4611686018427387903 bytes"),
        (r#"{"type":"fixed","name":"F","size":1000000000000}"#, "needs 1000000000000 bytes"),
        (r#"{"type":"array","items":"long"}"#, "field `[0]`: the payload ends"),
        (r#"{"type":"array","items":"null"}"#, "too many values"),
        (r#"{"type":"array","items":{"type":"record","name":"R","fields":[]}}"#, "too many values"),
    ] {
        assert_contains(violation(&parse(Format::Avro, text), huge), expected);
    }
    let schema = sample(Format::Protobuf);
    assert_contains(violation(&schema, &[b"\0\x12", &huge[..]].concat()), "field `note`: the value needs");
    assert_contains(violation(&schema, huge), "message indexes");
}

#[test]
fn defaults_cannot_inflate_an_encoded_record_without_bound() {
    let field = json!({"name": "f", "type": "string", "default": "x".repeat(1_500)});
    let record = json!({"type": "record", "name": "R", "fields": [field]});
    let schema = parse(Format::Avro, &json!({"type": "array", "items": record}).to_string());
    let encode =
        |count: usize| schema.encode(1, None, &Value::Array(vec![json!({}); count])).map(|out| out.len());
    assert!(encode(1_000).unwrap() > 1_500_000);
    assert_contains(encode(50_000).unwrap_err(), "too many values");
}

#[test]
fn payloads_are_nested_up_to_the_limit() {
    for format in Format::ALL {
        let schema = sample(format);
        let nested =
            |depth| (1..depth).fold(json!({"id": 1}), |parent, _| json!({"id": 1, "parent": parent}));
        let record = schema.encode(1, None, &nested(99)).unwrap();
        assert_eq!(decode(&schema, &record).unwrap()["parent"]["parent"]["id"], 1);
        assert_contains(schema.encode(1, None, &nested(101)).unwrap_err(), "nested more than 100 levels");
    }
    let list =
        parse(Format::Avro, r#"{"type":"record","name":"L","fields":[{"name":"next","type":["null","L"]}]}"#);
    assert_contains(violation(&list, &[2; 100_000]), "nested more than 100 levels");
    assert_contains(violation(&sample(Format::Json), &[b'['; 100_000]), "recursion limit");

    let schema = sample(Format::Protobuf);
    let type_url = delimited(0x0a, b"x/google.protobuf.Any");
    let any = (0..1000).fold(Vec::new(), |inner, _| [type_url.clone(), delimited(0x12, &inner)].concat());
    assert_contains(
        violation(&schema, &[vec![0], delimited(0x3a, &any)].concat()),
        "nested more than 100 levels",
    );
    let merged = [vec![0], delimited(0x3a, &type_url), delimited(0x3a, &delimited(0x12, &any))].concat();
    assert_contains(violation(&schema, &merged), "occurs twice");
    assert_contains(
        violation(&schema, &[&[0][..], &[0x4b; 100_000]].concat()),
        "nested more than 100 levels",
    );
}
