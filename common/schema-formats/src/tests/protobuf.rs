//! Protobuf's normal form, imports, payloads and compatibility.

use base64::prelude::{BASE64_STANDARD, Engine};
use prost::Message;
use serde_json::json;

use super::*;
use crate::{declare_map_entries, declare_map_entries_last, move_map_entries_last};

fn proto(text: &str) -> Schema {
    let syntax = if text.contains("required") || text.starts_with("/*2*/") { "proto2" } else { "proto3" };
    parse(Format::Protobuf, &format!("syntax = \"{syntax}\"; {text}"))
}

#[test]
fn the_normal_form_matches_the_golden_text() {
    let compiled = declare_map_entries(sample(Format::Protobuf).text()).unwrap();
    assert_eq!(
        parse(Format::Protobuf, &compiled).normal_form,
        include_str!("../../samples/order.normal.proto")
    );
}

#[test]
fn text_and_descriptor_have_the_same_fingerprint_and_message_indexes() {
    let proto2 = proto(
        r#"import "google/protobuf/descriptor.proto";
        message A {
          required string s = 1 [default = "é\n\""];
          optional bytes b = 2 [default = "\x00\xff'"];
          optional float f = 3 [default = -inf, (unit) = 1e30];
          repeated group G = 4 { optional E e = 1 [default = Y]; }
          message Inner {}
          oneof o { int32 i = 6; group H = 5 {} }
          extensions 100 to max;
          enum E { option allow_alias = true; Y = 5; X = -1; Z = 5; reserved 7 to max; }
        }
        extend A { optional int32 more = 100; }
        extend google.protobuf.FieldOptions { optional double unit = 50000; }"#,
    );
    for (schema, message, index) in [(sample(Format::Protobuf), "Order.Item", 0), (proto2, "A.Inner", 2)] {
        let from_descriptor = parse(Format::Protobuf, &schema.serialized().unwrap());
        assert_eq!(from_descriptor.text(), schema.normal_form);
        assert_eq!(from_descriptor.fingerprint(&[]), schema.fingerprint(&[]));
        for schema in [schema, from_descriptor] {
            assert_eq!(schema.encode(1, Some(message), &json!({})).unwrap(), [0, 0, 0, 0, 1, 4, 0, index]);
        }
    }
}

#[test]
fn imports_come_from_references_or_are_built_in() {
    let root = r#"syntax = "proto3"; import "a.proto"; import "a.proto"; message R { A a = 1; }"#;
    let a = r#"syntax = "proto3"; import "dir/b.proto"; message A { B b = 1; }"#;
    let b = r#"syntax = "proto3"; message B { int32 n = 1; }"#;
    let schema = parse_with(Format::Protobuf, root, &[("a.proto", a), ("dir/b.proto", b)]).unwrap();
    assert_eq!(
        decode(&schema, b"\0\0\0\0\x01\0\x0a\x04\x0a\x02\x08\x07").unwrap(),
        json!({"a": {"b": {"n": 7}}})
    );
    let changed = [("a.proto", a), ("dir/b.proto", &b.replace("int32", "string"))];
    let changed = parse_with(Format::Protobuf, root, &changed).unwrap();
    assert_contains(&changed.incompatibilities(&schema, Policy::Strict)[0], "field `B.n` (number 1)");

    let error = |dependencies: &[(&str, &str)]| parse_with(Format::Protobuf, root, dependencies).unwrap_err();
    assert_contains(error(&[("a.proto", a)]), "`dir/b.proto` is not provided");
    assert_contains(error(&[("a.proto", a), ("dir/b.proto", root)]), "`a.proto` imports itself");

    let google = "calendar_period color date datetime dayofweek decimal expr fraction interval latlng localized_text \
        money month phone_number postal_address quaternion timeofday";
    let imports: String =
        google.split_whitespace().map(|name| format!("import 'google/type/{name}.proto';")).collect();
    proto(&format!(
        "{imports} import 'confluent/types/decimal.proto'; import 'confluent/type/variant.proto';
        message M {{ google.type.Money m = 1; confluent.type.Decimal d = 2 [(confluent.field_meta).doc = 'x']; }}"
    ));
}

#[test]
fn invalid_schemas_are_rejected_with_the_reason() {
    for (text, reason) in [
        ("syntax = \"proto3\";\nmessage M { int32 a = ; }", "line 2:"),
        ("syntax = \"proto3\"; message M { N a = 1; }", "'N' is not defined"),
        ("syntax = \"proto3\"; message M { int32 a = 1; int32 b = 1; }", "already used"),
        ("syntax = \"proto3\"; import \"/a.proto\";", "import"),
        ("abcd", "neither `.proto` text nor a descriptor"),
        (" ", "empty"),
    ] {
        assert_contains(parse_with(Format::Protobuf, text, &[]).unwrap_err(), reason);
    }
}

#[test]
fn json_is_encoded_and_decoded() {
    let schema = sample(Format::Protobuf);
    let order = json!({"id": 7, "note": "", "state": "PAID", "items": [{"unit_price": 1.5, "codes": ["-1"]}],
        "flags": {"a": true}, "created": "1970-01-01T00:00:01Z",
        "source": {"@type": "type.googleapis.com/shop.Refund", "reason": "YQ=="}});
    let record = schema.encode(258, None, &order).unwrap();
    assert_eq!(record[..12], *b"\0\0\0\x01\x02\0\x08\x07\x12\0\x18\x01");
    assert_eq!(decode(&schema, &record).unwrap(), order);

    let refund = schema.encode(1, Some("shop.Refund"), &json!({"reason": "YQ=="})).unwrap();
    assert_eq!(refund, b"\0\0\0\0\x01\x02\x02\x0a\x01a");
    assert_eq!(
        decode(&schema, &[0, 0, 0, 0, 1, 4, 0, 0, 0x12, 2, 1, 2]).unwrap(),
        json!({"codes": ["-1", "1"]})
    );
    assert_eq!(
        decode(&schema, b"\0\0\0\0\x01\0\x08\x01\x48\x01").unwrap(),
        json!({"id": 1}),
        "unknown field 9"
    );
}

#[test]
fn errors_name_the_field() {
    let schema = sample(Format::Protobuf);
    let error = |value| schema.encode(1, None, &value).unwrap_err();
    assert_contains(error(json!({"items": [{}, {"unit_price": true}]})), "field `items[1].unit_price`");
    assert_contains(error(json!({"extra": 1})), "extra");
    assert_contains(schema.encode(1, Some("google.protobuf.Any"), &json!({})).unwrap_err(), "no message");
    for (payload, expected) in [
        (&b""[..], "message indexes"),
        (b"\x02\x0a", "no message with the indexes [5]"),
        (b"\0\x0a\0", "field `id`: expected int32, but found wire type 2"),
        (b"\0\x12\x01\xff", "field `note`: the string is not valid UTF-8"),
        (b"\0\x22\0\x22\x02\x09\0", "field `items[1].unit_price`: the value needs 8 bytes"),
        (b"\0\0", "a field tag is invalid"),
    ] {
        assert_contains(violation(&schema, payload), expected);
    }
    let required = proto("message M { required int32 a = 1; }");
    assert_eq!(violation(&required, b"\0"), "field `a`: the required field is missing");
    assert_contains(required.encode(1, None, &json!({})).unwrap_err(), "field `a`");
}

#[test]
fn compatibility_rejects_changes_that_lose_or_misread_data() {
    // A row without a declaration describes the fields of a message.
    let parse = |text: &str| match text.contains("message") {
        true => proto(text),
        false => proto(&format!("message M {{ {text} }} message N {{}} enum E {{ Z = 0; }}")),
    };
    let (a, ab, oneof) =
        ("int32 a = 1;", "int32 a = 1; int32 b = 2;", "oneof o { int32 a = 1; int32 b = 2; }");
    let (optional, required) =
        ("/*2*/ message M { optional int32 a = 1; }", "message M { required int32 a = 1; }");
    assert_pairs(
        parse,
        Policy::Strict,
        &[
            (a, ab, ""),
            (ab, a, ""),
            (a, "uint64 renamed = 1;", ""),
            (a, "E a = 1;", ""),
            (a, "optional bool a = 1;", ""),
            ("optional int32 a = 1;", "", ""),
            (
                a,
                "sint32 a = 1;",
                "field `M.a` (number 1): the reader's type sint32 cannot read the writer's type int32",
            ),
            ("string a = 1;", "repeated bytes a = 1;", ""),
            ("fixed32 a = 1;", "sfixed32 a = 1;", ""),
            ("fixed32 a = 1;", "fixed64 a = 1;", "cannot read"),
            ("float a = 1;", "double a = 1;", "cannot read"),
            ("N a = 1;", "M a = 1;", "type M cannot read the writer's type N"),
            ("N a = 1;", "bytes a = 1;", "cannot read"),
            (a, "repeated int32 a = 1;", "between singular and repeated"),
            ("map<string, int32> a = 1;", "map<string, int64> b = 1;", ""),
            ("map<string, int32> a = 1;", "map<string, string> a = 1;", "cannot read"),
            ("map<string, int32> a = 1;", "", ""),
            (a, oneof, ""),
            (ab, oneof, "the reader keeps only one of `a`, `b`"),
            (oneof, ab, ""),
            (oneof, "oneof o { int32 a = 1; } int32 b = 2;", ""),
            (oneof, "oneof renamed { int32 a = 1; }", "oneof `renamed` lacks this member"),
            (oneof, "oneof o { int32 a = 1; }", "oneof `o` lacks this member"),
            (oneof, "oneof renamed { int32 a = 1; int32 b = 2; }", ""),
            (
                "/*2*/ message M {}",
                required,
                "the reader requires this field, but the writer lacks the field",
            ),
            (required, "/*2*/ message M {}", "the writer requires this field"),
            (optional, required, "may omit the field"),
            (required, optional, ""),
            ("message M {}", "message M {} message N {}", ""),
            ("message M { message N {} }", "message M {}", "lacks the writer's message `M.N`"),
            ("package a; message M {}", "package b; message M {}", "package"),
        ],
    );
}

#[test]
fn an_index_names_the_same_message_in_the_text_the_descriptor_and_a_record() {
    for syntax in ["proto2", "proto3"] {
        let text = format!(
            "syntax = '{syntax}';\r\nmessage Event {{ /* é */\tmap<string,\n Paid>tags = 1;
            message Paid {{ optional int32 paid = 1; }} map<int32, bytes> more = 2;
            message Refunded {{ optional int32 refunded = 1; }} map<bool, bool> last = 3; }}"
        );
        let compiled = protox::file::File::from_source("a.proto", &text).unwrap();
        let descriptor = BASE64_STANDARD.encode(compiled.file_descriptor_proto().encode_to_vec());
        let declared = declare_map_entries(&text).unwrap();
        let moved = move_map_entries_last(&declared).unwrap();
        let unambiguous = declare_map_entries_last(&text).unwrap();
        assert_eq!(declare_map_entries(&unambiguous), None, "a compiler agrees with the text");
        assert_eq!(declare_map_entries_last(&declared), None);
        let fingerprint = |text: &str| parse(Format::Protobuf, text).fingerprint(&[]);
        assert_eq!(fingerprint(&unambiguous), fingerprint(&text));
        let spellings = [(&text, [0_u8, 1]), (&descriptor, [1, 3]), (&declared, [1, 3]), (&moved, [0, 1])];
        let fingerprints = spellings.map(|(spelling, indexes)| {
            let schema = parse(Format::Protobuf, parse(Format::Protobuf, spelling).text());
            let served = BASE64_STANDARD.decode(schema.serialized().unwrap()).unwrap();
            let served = prost_types::FileDescriptorProto::decode(served.as_slice()).unwrap();
            for (name, index) in ["Paid", "Refunded"].into_iter().zip(indexes) {
                let in_text = schema.text().split("message ").nth(2 + usize::from(index)).unwrap();
                assert!(in_text.starts_with(name), "{}", schema.text());
                assert_eq!(served.message_type[0].nested_type[usize::from(index)].name(), name);
                let (value, record) =
                    (json!({name.to_lowercase(): 5}), [0, 0, 0, 0, 1, 4, 0, 2 * index, 8, 5]);
                assert_eq!(schema.encode(1, Some(&format!("Event.{name}")), &value).unwrap(), record);
                assert_eq!(decode(&schema, &record).unwrap(), value);
            }
            let event = json!({"tags": {"a": {"paid": 1}}});
            assert_eq!(decode(&schema, &schema.encode(1, None, &event).unwrap()).unwrap(), event);
            assert_contains(violation(&schema, &[4, 0, 4]), "no message with the indexes [0, 2]");
            schema.fingerprint(&[])
        });
        assert_ne!(fingerprints[0], fingerprints[1]);
        assert_eq!((fingerprints[0], fingerprints[1]), (fingerprints[3], fingerprints[2]));
    }
}

#[test]
fn the_confluent_policy_accepts_changed_labels_and_packages() {
    let imports = [
        ("a.proto", "syntax = 'proto3'; package a; message T { int32 n = 1; }"),
        ("b.proto", "syntax = 'proto3'; package b; message T { int64 n = 1; }"),
        ("c.proto", "syntax = 'proto3'; package c; message T { string n = 1; }"),
    ];
    let parse = |fields: &str| {
        let header = "syntax = 'proto3'; import 'a.proto'; import 'b.proto'; import 'c.proto';";
        parse_with(Format::Protobuf, &format!("{header} message M {{ {fields} }}"), &imports).unwrap()
    };
    let oneof = "oneof o { int32 x = 1; int32 y = 2; }";
    for (writer, reader, strict, confluent) in [
        ("int32 x = 1;", "repeated int32 x = 1;", "repeated", ""),
        ("optional int32 x = 1;", "repeated int32 x = 1;", "repeated", "repeated"),
        ("a.T x = 1;", "b.T x = 1;", "cannot read", ""),
        ("a.T x = 1;", "c.T x = 1;", "cannot read", "field `c.T.n`"),
        ("oneof o { int32 x = 1; } oneof p { int32 y = 2; }", oneof, "only one", ""),
        ("int32 x = 1; int32 y = 2;", oneof, "only one", "only one"),
    ] {
        assert_pairs(parse, Policy::Strict, &[(writer, reader, strict)]);
        assert_pairs(parse, Policy::Confluent, &[(writer, reader, confluent)]);
    }
}

#[test]
fn proto2_fields_can_have_the_same_default_json_name() {
    let text = "syntax = 'proto2'; message M { message N { optional int32 user_id = 1; optional int32 userId = 2; } }";
    let compiled = protox::file::File::from_source("a.proto", text).unwrap();
    let descriptor = BASE64_STANDARD.encode(compiled.file_descriptor_proto().encode_to_vec());
    let [first, second] = [text, descriptor.as_str()].map(|spelling| {
        let (schema, value) = (parse(Format::Protobuf, spelling), json!({"user_id": 5, "userId": 6}));
        let record = schema.encode(1, Some("M.N"), &value).unwrap();
        assert_eq!(record[8..], [8, 5, 16, 6]);
        assert_eq!(decode(&schema, &record).unwrap(), value);
        schema.fingerprint(&[])
    });
    assert_eq!(first, second);
}
