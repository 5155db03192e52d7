//! Avro's normal form, references, payloads and compatibility.

use serde_json::json;

use super::*;

fn avro(text: &str) -> Schema {
    parse(Format::Avro, text)
}

#[test]
fn the_normal_form_matches_the_golden_text() {
    let spellings = [
        r#"{"type":"record","namespace":"a","name":"R","doc":"d","aliases":["Z","b.Y"],"x":1,"fields":[
            {"type":{"type":"int"},"name":"i","default":1},
            {"name":"e","type":{"type":"enum","name":"E","symbols":["B","A"]}},
            {"name":"u","type":["null",{"type":"array","items":"E"},{"type":"int","logicalType":"date"}]}]}"#,
        r#"{"x":1,"name":"a.R","namespace":"ignored","type":"record","doc":"d","aliases":["b.Y","a.Z"],"fields":[
            {"default":1,"name":"i","type":"int"},
            {"name":"e","type":{"type":"enum","name":"E","namespace":"a","symbols":["B","A"]}},
            {"name":"u","type":["null",{"items":{"type":"a.E"},"type":"array"},{"logicalType":"date","type":"int"}]}]}"#,
    ];
    let golden = concat!(
        r#"{"aliases":["a.Z","b.Y"],"doc":"d","fields":[{"default":1,"name":"i","type":"int"},"#,
        r#"{"name":"e","type":{"name":"a.E","symbols":["B","A"],"type":"enum"}},"#,
        r#"{"name":"u","type":["null",{"items":"a.E","type":"array"},{"logicalType":"date","type":"int"}]}],"#,
        r#""name":"a.R","type":"record","x":1}"#
    );
    for spelling in spellings {
        assert_eq!(avro(spelling).normal_form, golden);
    }
}

#[test]
fn invalid_schemas_are_rejected_with_the_reason() {
    let record = |fields: &str| format!(r#"{{"type":"record","name":"R","fields":[{fields}]}}"#);
    for (text, reason) in [
        ("{".to_owned(), "not valid JSON"),
        ("7".to_owned(), "not an Avro type"),
        (r#""strin""#.to_owned(), "`strin` is neither defined"),
        (r#"["int","int"]"#.to_owned(), "duplicate"),
        (r#"{"type":"array"}"#.to_owned(), "`items` is missing"),
        (r#"{"type":"enum","name":"E","symbols":["1"]}"#.to_owned(), "symbol"),
        (record(r#"{"name":"a"}"#), "`type` is missing"),
        (record(r#"{"name":"a-b","type":"int"}"#), "a-b"),
        (record(r#"{"name":"a","type":"int"},{"name":"a","type":"int"}"#), "a"),
        (record(r#"{"name":"a","type":"int","default":"x"}"#), "the default of field `R.a`"),
        (record(r#"{"name":"a","type":"R","default":{}}"#), "the default of field `R.a`"),
        (record(r#"{"name":"a","type":{"type":"fixed","name":"R","size":1}}"#), "`R` is defined twice"),
    ] {
        assert_contains(parse_with(Format::Avro, &text, &[]).unwrap_err(), reason);
    }
}

#[test]
fn references_resolve_in_any_order() {
    let a = r#"{"type":"record","name":"n.A","fields":[{"name":"z","type":"Z"}]}"#;
    let z = r#"{"type":"record","name":"n.Z","fields":[{"name":"e","type":
        {"type":"enum","name":"E","namespace":"","symbols":["X"]}},{"name":"f","type":"E"}]}"#;
    let schema = parse_with(Format::Avro, r#"["n.A","E"]"#, &[("n.A", a), ("n.Z", z)]).unwrap();
    assert_eq!(decode(&schema, &[0, 0, 0, 0, 1, 0, 0, 0]).unwrap(), json!({"z": {"e": "X", "f": "X"}}));

    assert_contains(
        parse_with(Format::Avro, r#""n.A""#, &[("n.A", a)]).unwrap_err(),
        "`n.Z` is neither defined",
    );
    let cyclic = r#"{"type":"record","name":"n.Z","fields":[{"name":"a","type":"A"}]}"#;
    assert!(parse_with(Format::Avro, r#""n.A""#, &[("n.A", a), ("n.Z", cyclic)]).is_err());

    let changed =
        parse_with(Format::Avro, r#"["n.A","E"]"#, &[("n.A", a), ("n.Z", &z.replace('X', "Y"))]).unwrap();
    assert_contains(&changed.incompatibilities(&schema, Policy::Strict)[0], "lacks the symbols X");
}

#[test]
fn json_is_encoded_with_defaults_and_decoded() {
    let schema = sample(Format::Avro);
    let order =
        json!({"id": -2, "note": "é", "items": [{"price": -1.5, "weight": 0.1}], "flags": {"a": true}});
    let record = schema.encode(7, None, &order).unwrap();
    assert_eq!(hex(&record), "0000000007030204c3a9000204ff6acdcccc3d000202610100ff000000");
    let expected = json!({"id": -2, "note": "é", "state": "NEW", "items": [{"price": "-1.50", "weight": 0.1}],
        "flags": {"a": true}, "hash": "/wA=", "created": 0, "parent": null});
    assert_eq!(decode(&schema, &record).unwrap(), expected);
    assert_eq!(schema.encode(7, None, &expected).unwrap(), record);
}

#[test]
fn a_union_takes_the_most_exact_branch_or_the_labelled_one() {
    let schema = avro(r#"["bytes","float","double","int","long","string","null"]"#);
    for (value, branch) in [
        (json!("YQ=="), 5),
        (json!(1), 3),
        (json!(1_i64 << 40), 4),
        (json!(0.5), 2),
        (json!(null), 6),
        (json!({"long": 1}), 4),
        (json!({"bytes": "YQ=="}), 0),
    ] {
        assert_eq!(schema.encode(1, None, &value).unwrap()[5], 2 * branch, "{value}");
    }
}

#[test]
fn errors_name_the_field() {
    let schema = sample(Format::Avro);
    for (value, expected) in [
        (json!({}), "field `id`: the field is missing and has no default"),
        (json!({"id": "7"}), "field `id`: expected long, but found a string"),
        (json!({"id": 1, "extra": 1}), "field `extra`: the schema has no such field"),
        (json!({"id": 1, "note": 5}), "field `note`: expected null or string, but found a number"),
        (json!({"id": 1, "state": "LOST"}), "field `state`: expected a symbol of enum `shop.State`"),
        (json!({"id": 1, "hash": "YQ=="}), "field `hash`: expected 2 bytes in base64"),
        (
            json!({"id": 1, "items": [{"price": 1}, {"price": 0.001}]}),
            "field `items[1].price`: expected a decimal",
        ),
        (json!({"id": 1, "items": [{"price": "1e999999999"}]}), "field `items[0].price`: expected a decimal"),
        (
            json!({"id": 1, "parent": {"id": 1, "flags": {"a": 1}}}),
            "field `parent.flags.a`: expected boolean",
        ),
    ] {
        assert_contains(schema.encode(1, None, &value).unwrap_err(), expected);
    }
    for (payload, expected) in [
        (&b""[..], "field `id`: the payload ends"),
        (b"\x02\x04", "field `note`: there is no union branch with index 2"),
        (b"\x02\x02\x02\xff", "field `note`: the string is not valid UTF-8"),
        (b"\x02\x00\x06", "field `state`: there is no enum symbol with index 3"),
        (
            b"\x02\x00\x00\x02\x02\x01\x00",
            "field `items[0].weight`: the value needs 4 bytes, but only 1 remain",
        ),
        (b"\x02\x00\x00\x00\x02\x02a\x02", "field `flags.a`: 2 is not a boolean"),
        (b"\x02\x00\x00\x00\x00ab\x00\x00!", "1 bytes remain"),
    ] {
        assert_contains(violation(&schema, payload), expected);
    }
}

#[test]
fn blocks_with_a_size_are_read() {
    let schema = avro(r#"{"type":"array","items":"int"}"#);
    assert_eq!(decode(&schema, &[0, 0, 0, 0, 1, 3, 4, 2, 4, 2, 6, 0]).unwrap(), json!([1, 2, 3]));
    assert_contains(violation(&schema, &[3, 6, 2, 4, 0]), "size of a block");
}

#[test]
fn decimal_that_the_json_parser_may_have_rounded_is_rejected() {
    let schema = avro(r#"{"type":"bytes","logicalType":"decimal","precision":30,"scale":2}"#);
    let encode = |text: &str| schema.encode(1, None, &serde_json::from_str(text).unwrap());
    for text in ["1234567890123456.78", "10000000000000000000.01", "123456789012345678901234"] {
        assert_contains(encode(text).unwrap_err(), "in a string");
    }
    for (text, expected) in [
        ("1234567890123.45", "1234567890123.45"),
        ("1234567890123456789", "1234567890123456789.00"),
        (r#""1234567890123456.78""#, "1234567890123456.78"),
    ] {
        assert_eq!(decode(&schema, &encode(text).unwrap()).unwrap(), json!(expected));
    }
}

#[test]
fn compatibility_follows_schema_resolution() {
    // A row that starts with a field describes a record.
    let parse = |text: &str| match text.starts_with("{'name'") {
        true => avro(&format!("{{'type':'record','name':'R','fields':[{text}]}}").replace('\'', "\"")),
        false => avro(&text.replace('\'', "\"")),
    };
    let a = "{'name':'a','type':'int'}";
    let ab = "{'type':'enum','name':'E','symbols':['A','B']}";
    let empty = "{'type':'record','name':'x.Old','fields':[]}";
    let list = "{'name':'next','type':['null','R']},{'name':'v','type':'long'}";
    assert_pairs(
        parse,
        Policy::Strict,
        &[
            ("'int'", "'double'", ""),
            ("'long'", "'int'", "the reader's int cannot read the writer's long"),
            ("'string'", "'bytes'", ""),
            ("'int'", "{'type':'long','logicalType':'timestamp-millis'}", ""),
            ("'int'", "['null','long']", ""),
            ("['null','int']", "'int'", "cannot read the writer's null"),
            ("['int','string']", "['null','long']", "no branch for the writer's string"),
            (
                "{'type':'map','values':'float'}",
                "{'type':'map','values':'int'}",
                "cannot read the writer's float",
            ),
            (
                "{'type':'array','items':'int'}",
                "{'type':'map','values':'int'}",
                "cannot read the writer's array",
            ),
            ("{'type':'fixed','name':'F','size':1}", "{'type':'fixed','name':'F','size':2}", "has 2 bytes"),
            (ab, "{'type':'enum','name':'E','symbols':['C','B','A']}", ""),
            (ab, "{'type':'enum','name':'E','symbols':['A']}", "lacks the symbols B"),
            (ab, "{'type':'enum','name':'E','symbols':['A'],'default':'A'}", ""),
            (empty, "{'type':'record','name':'y.Old','fields':[]}", ""),
            (empty, "{'type':'record','name':'x.New','fields':[]}", "add the writer's name as an alias"),
            (empty, "{'type':'record','name':'x.New','aliases':['Old'],'fields':[]}", ""),
            (a, "{'name':'b','type':['null','int'],'default':null}", ""),
            (a, "{'name':'b','type':['null','int']}", "field `R.b`: the writer lacks this field"),
            (a, "{'name':'b','type':'long','aliases':['a']}", ""),
            (a, "{'name':'a','type':'string','default':''}", "field `R.a`: the reader's string cannot read"),
            (a, "{'name':'b','type':'int'},{'name':'c','type':'int'}", "; field `R.c`"),
            (list, &list.replace("long", "double"), ""),
            (list, &list.replace("long", "int"), "field `R.v`"),
        ],
    );
}

#[test]
fn comments_and_null_docs_are_removed() {
    let plain =
        r#"{"type":"record","name":"R","fields":[{"name":"a","type":"string","default":"\"/*é*/ //\\"}]}"#;
    for text in
        [format!("/* \" */ {plain} // end"), plain.replace(r#""name""#, "\"doc\":null, // x\n\"name\"")]
    {
        let stored: Value = serde_json::from_str(avro(&text).text()).unwrap();
        assert_eq!(stored, serde_json::from_str::<Value>(plain).unwrap());
    }
    assert_eq!(avro(plain).text(), plain);
    assert!(parse_with(Format::Avro, r#""int" /* open"#, &[]).is_err());
}

#[test]
fn stored_schemas_that_violate_the_specification_still_decode() {
    let e = "{'type':'enum','name':'E','symbols':['A','B']}";
    for (namespace, fields, expected) in [
        ("n", "{'name':'a','type':'string','default':null}".to_owned(), json!({"a": "\0"})),
        ("n", "{'name':'a','type':['null','int'],'default':'null'}".to_owned(), json!({"a": 0})),
        ("my-shop.2024", "{'name':'a','type':['null','int']}".to_owned(), json!({"a": 0})),
        ("n", "{'name':'größe','type':['null','int']}".to_owned(), json!({"größe": 0})),
        ("n", format!("{{'name':'a','type':'E'}},{{'name':'b','type':{e}}}"), json!({"a": "B", "b": "A"})),
        ("n", format!("{{'name':'a','type':{e}}},{{'name':'b','type':{e}}}"), json!({"a": "B", "b": "A"})),
    ] {
        let text =
            format!("{{'type':'record','name':'{namespace}.R','fields':[{fields}]}}").replace('\'', "\"");
        assert!(parse_with(Format::Avro, &text, &[]).is_err(), "{text}");
        let (schema, record) = (Schema::parse_stored(Format::Avro, &text, &[]), [0, 0, 0, 0, 1, 2, 0]);
        assert_eq!(decode(&schema, &record).unwrap(), expected);
        assert_eq!(schema.encode(1, None, &expected).unwrap(), record);
        assert_eq!(schema.incompatibilities(&schema, Policy::Strict), [""; 0]);
    }
}

#[test]
fn opaque_schema_has_a_fingerprint_but_passes_no_check() {
    let stored = |text| Schema::parse_stored(Format::Avro, text, &[]);
    let schema = stored(r#"{"type":"array","items":"Missing"}"#);
    assert_eq!(schema.fingerprint(&[]), stored(r#"{"items": "Missing", "type": "array"}"#).fingerprint(&[]));
    assert_ne!(schema.fingerprint(&[]), stored(r#""Missing""#).fingerprint(&[]));
    assert_contains(violation(&schema, &[0]), "`Missing` is neither defined");
    assert_contains(&avro(r#""int""#).incompatibilities(&schema, Policy::Strict)[0], "cannot be parsed");
}

#[test]
fn resolved_text_defines_each_type_at_its_first_use() {
    let record = |name: &str, a: &Value, b: &Value| json!({"type": "record", "name": name, "fields": [{"name": "a", "type": a}, {"name": "b", "type": b}]});
    let e = json!({"type": "enum", "name": "E", "namespace": "", "symbols": ["X"]});
    let f = json!({"type": "fixed", "name": "n.F", "size": 1});
    let root = record("n.R", &json!("F"), &json!(["null", "Z"])).to_string();
    let schema = parse_with(Format::Avro, &root, &[("n.Z", &record("n.Z", &e, &f).to_string())]).unwrap();
    let expanded = record("n.R", &f, &json!(["null", record("n.Z", &e, &json!("n.F"))])).to_string();
    assert_eq!(schema.resolved(), Some(expanded.as_str()));
    assert!(schema.resolves_to(&avro(&expanded)) && !schema.resolves_to(&avro(&expanded.replace('X', "Y"))));
}
