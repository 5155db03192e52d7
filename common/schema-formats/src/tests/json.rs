//! JSON Schema's normal form, references, payloads and compatibility.

use serde_json::json;

use super::*;

/// Parses a schema that is written with single quotes.
fn schema(text: &str) -> Schema {
    parse(Format::Json, &text.replace('\'', "\""))
}

#[test]
fn the_normal_form_matches_the_golden_text() {
    let normal_form = schema(
        "{ 'type': 'object', 'title': '\\u00e9',\n 'properties': {'b': true, 'a': {'maximum': 1.5}} }",
    )
    .normal_form;
    assert_eq!(normal_form, r#"{"properties":{"a":{"maximum":1.5},"b":true},"title":"é","type":"object"}"#);
}

#[test]
fn invalid_schemas_are_rejected_with_the_reason() {
    for (text, reason) in [
        ("{", "not valid JSON"),
        ("7", "7"),
        (r#"{"pattern":"a(?=b)"}"#, "lookaround"),
        (r#"{"properties":{"a":{"type":"strin"}}}"#, "#/properties/a/type"),
        (r#"{"pattern":"("}"#, "pattern"),
        (r##"{"$ref":"#/definitions/missing"}"##, "/definitions/missing"),
    ] {
        assert_contains(parse_with(Format::Json, text, &[]).unwrap_err(), reason);
    }
}

#[test]
fn references_resolve_by_name() {
    let root = r#"{"$id":"https://shop.example/order.json","properties":{"a":{"$ref":"types/a.json#/definitions/a"}}}"#;
    let a = r#"{"$schema":"http://example.invalid/own","definitions":{"a":{"items":{"$ref":"../b.json"}}}}"#;
    let with_b = |b| parse_with(Format::Json, root, &[("types/a.json", a), ("../b.json", b)]).unwrap();
    let integers = with_b(r#"{"type":"integer"}"#);
    assert!(integers.encode(1, None, &json!({"a": [1]})).is_ok());
    assert_contains(integers.encode(1, None, &json!({"a": [1, "x"]})).unwrap_err(), "field `a[1]`");
    assert_contains(
        &with_b(r#"{"type":"null"}"#).incompatibilities(&integers, Policy::Strict)[0],
        "property `a[]`",
    );
    assert!(parse_with(Format::Json, r#"{"$ref":"b.json"}"#, &[("b.json", "{}")]).is_ok());
}

#[test]
fn documents_are_validated_and_errors_name_the_field() {
    let schema = sample(Format::Json);
    let record = schema.encode(1, None, &json!({"id": 7})).unwrap();
    assert_eq!(record, b"\0\0\0\0\x01{\"id\":7}");
    assert_eq!(decode(&schema, &record).unwrap(), json!({"id": 7}));
    for (payload, expected) in [
        (r#"{"id":1} x"#, "not valid JSON"),
        ("{}", "field `id`: the required property is missing"),
        (r#"{"id":0}"#, "field `id`: the value is less than the minimum of 1"),
        (r#"{"id":1,"extra":1}"#, "extra"),
        (r#"{"id":1,"parent":{"id":1,"items":[{"price":"x"}]}}"#, "field `parent.items[0].price`"),
    ] {
        assert_contains(violation(&schema, payload.as_bytes()), expected);
    }
}

#[test]
fn compatibility_of_scalars_arrays_and_unions() {
    let draft4 = "{'$schema':'http://json-schema.org/draft-04/schema#','minimum':0,'exclusiveMinimum':true}";
    let tuple = "{'$schema':'https://json-schema.org/draft/2020-12/schema','prefixItems':[{'type':'null'}],'items':false}";
    let nullable = "{'oneOf':[{'type':'null'},{'type':'string'}]}";
    assert_pairs(
        schema,
        Policy::Strict,
        &[
            ("{'type':'integer'}", "{'type':'number','title':'x','connect.index':1}", ""),
            ("{'type':'number'}", "{'type':'integer'}", "the writer allows the type number"),
            ("false", "{'type':'null'}", ""),
            ("true", "false", "the reader does not"),
            ("{'enum':[1,2]}", "{'type':'integer','enum':[2,1,3]}", ""),
            ("{'enum':[1,2]}", "{'const':1}", "the value 2"),
            ("{'type':'string'}", "{'enum':['a']}", "only listed values"),
            ("{'minimum':2,'maximum':5}", "{'exclusiveMinimum':1,'maximum':5}", ""),
            ("{'maximum':9223372036854775807}", "{'maximum':9223372036854775806}", "`maximum`"),
            (draft4, "{'exclusiveMinimum':0}", ""),
            ("{'minimum':0}", draft4, "`exclusiveMinimum`"),
            ("{'multipleOf':4}", "{'multipleOf':2}", ""),
            ("{'multipleOf':2}", "{'multipleOf':4}", "`multipleOf`"),
            ("{'maxLength':5}", "{'maxLength':4}", "`maxLength` of 4"),
            ("{'type':'integer'}", "{'maxLength':4}", ""),
            ("{'pattern':'a'}", "{'pattern':'b'}", "`pattern`"),
            ("{'items':{'type':'number'}}", "{'items':{'type':'integer'}}", "property `[]`"),
            ("{}", "{'uniqueItems':true}", "`uniqueItems`"),
            (tuple, "{'items':[{'type':'null'},{'type':'string'}],'additionalItems':false}", ""),
            ("{'items':[{'type':'null'}]}", tuple, "property `[]`"),
            ("{'type':['null','string']}", nullable, ""),
            (nullable, "{'type':['null','string','array']}", ""),
            (nullable, "{'anyOf':[{'type':'null'},{'type':'array'}]}", "no alternative"),
            ("{'type':'integer'}", "{'oneOf':[{'type':'integer'},{'minimum':1}]}", "can match both"),
            ("{'oneOf':[{'minimum':1},{'maximum':5}]}", "{'oneOf':[{'maximum':5},{'minimum':1}]}", ""),
            ("{'allOf':[{'minimum':1},{'maximum':5}]}", "{'minimum':0,'maximum':6}", ""),
            ("{'minimum':1}", "{'allOf':[{'minimum':1},{'maximum':5}]}", "`maximum`"),
            ("{'not':{'const':1},'minimum':0}", "{'not':{'const':1}}", ""),
            ("{'not':{'const':1}}", "{'not':{'const':2}}", "`not` was added or changed"),
            ("{'if':{'const':1},'then':true}", "{'if':{'const':1},'then':false}", "was added or changed"),
        ],
    );
}

#[test]
fn compatibility_of_objects() {
    let open = "{'properties':{'a':{'type':'string'}}}";
    let open_b = "{'properties':{'a':{'type':'string'},'b':{'type':'string'}}}";
    let closed = "{'properties':{'a':{'type':'string'}},'additionalProperties':false}";
    let closed_b =
        "{'properties':{'a':{'type':'string'},'b':{'type':'string'}},'additionalProperties':false}";
    let patterned = "{'patternProperties':{'^b':{'type':'null'}},'additionalProperties':false}";
    let tree = "{'properties':{'v':{'type':'integer'},'children':{'items':{'$ref':'#'}}}}";
    let tagged = |tags: &[u8]| {
        let case =
            |tag| format!("{{'type':'object','required':['t'],'properties':{{'t':{{'const':{tag}}}}}}}");
        format!("{{'oneOf':[{}]}}", tags.iter().map(case).collect::<Vec<_>>().join(","))
    };
    assert_pairs(
        schema,
        Policy::Strict,
        &[
            (
                open,
                open_b,
                "property `b`: the reader's schema constrains this property, but the writer's schema allows",
            ),
            (open_b, open, ""),
            (closed, closed_b, ""),
            (closed_b, closed, "property `b`: the writer allows a value here"),
            (closed, open_b, ""),
            (open, closed, "property `*`"),
            (open, "{'required':['a']}", "the reader requires `a`"),
            ("{'required':['a','b']}", "{'required':['b']}", ""),
            (closed, "{'additionalProperties':{'type':'null'}}", "property `a`"),
            (patterned, open, ""),
            (patterned, open_b, "property `b`"),
            (patterned, closed, "property `*`"),
            (closed_b, "{'patternProperties':{'^b':{'type':'null'}}}", "property `b`"),
            ("{}", "{'dependencies':{'a':['b']}}", "`dependencies`"),
            ("{}", "{'propertyNames':{'maxLength':1}}", "`maxLength`"),
            (
                open,
                "{'properties':{'a':{'$ref':'#/definitions/s'}},'definitions':{'s':{'type':'string'}}}",
                "",
            ),
            (tree, &tree.replace("integer", "number"), ""),
            (tree, &tree.replace("integer", "null"), "property `v`"),
            (&tagged(&[1, 2]), &tagged(&[1, 2, 3]), ""),
            (&tagged(&[1, 2]), &tagged(&[1, 3]), "no alternative"),
        ],
    );
    assert_pairs(
        schema,
        Policy::Lenient,
        &[
            (open, open_b, ""),
            (open, closed, ""),
            (open_b, closed, "property `b`"),
            (open, &open.replace("string", "null"), "property `a`"),
            (open, "{'properties':{'b':{}},'required':['b']}", "the reader requires `b`"),
        ],
    );
}

#[test]
fn the_lenient_policy_compares_properties_wherever_the_writer_declares_them() {
    let paid = "{'properties':{'kind':{'const':'paid'},'amount':{'type':'string'}}}";
    let closed = "{'properties':{'kind':{'const':'closed'}}}";
    let integer = "{'properties':{'amount':{'type':'integer'}}}";
    for keyword in ["oneOf", "anyOf"] {
        let union = format!("{{'type':'object','required':['kind'],'{keyword}':[{paid},{closed}]}}");
        let arrays = format!("{{'{keyword}':[{{'items':{paid}}},{{'type':'null'}}]}}");
        assert_pairs(
            schema,
            Policy::Lenient,
            &[
                (&union, &union.replace("string", "integer"), "property `amount`"),
                (&union, &union.replace(&format!(",{closed}"), ""), "no alternative"),
                (&union, &union.replace("'amount'", "'new':{'type':'null'},'amount'"), ""),
                (&union, integer, "property `amount`"),
                (&arrays, &arrays.replace("string", "integer"), "property `[].amount`"),
                (&format!("{{'if':{{'required':['a']}},'then':{paid}}}"), integer, "property `amount`"),
                (
                    "{'patternProperties':{'^a':{'type':'null'}}}",
                    "{'additionalProperties':false}",
                    "property `*`",
                ),
            ],
        );
    }
}

#[test]
fn provably_safe_changes_are_accepted() {
    let recent =
        |body: &str| schema(&format!("{{'$schema':'https://json-schema.org/draft/2020-12/schema',{body}}}"));
    let properties = "'properties':{'k':{'const':0},'s':{'enum':[1]}}";
    for policy in [Policy::Strict, Policy::Lenient] {
        for open in [
            properties.to_owned(),
            format!("'$ref':'#/$defs/a','$defs':{{'a':{{{properties}}}}}"),
            format!(
                "'type':'object','required':['k'],'oneOf':[{{{properties}}},{{'properties':{{'k':{{'const':9}}}}}}]"
            ),
            format!("{properties},'if':{{'required':['k']}},'then':{{'properties':{{'t':true}}}}"),
        ] {
            let closed = format!("{open},'unevaluatedProperties':false");
            assert_pairs(
                recent,
                policy,
                &[
                    (&closed, &closed.replace("[1]", "[1,2]"), ""),
                    (&closed, &closed.replace("'s'", "'new':{'type':'null'},'s'"), ""),
                    (&closed, &closed.replace("[1]", "[2]"), "property `s`"),
                    (&closed, &closed.replace("'s'", "'renamed'"), "property `s`"),
                ],
            );
        }
    }
    let tuple = "'prefixItems':[{'enum':[1]}],'unevaluatedItems':false";
    assert_pairs(
        recent,
        Policy::Strict,
        &[
            ("'title':''", "'unevaluatedProperties':false", "property `*`"),
            (tuple, &tuple.replace("[1]", "[1,2]"), ""),
            (tuple, "'unevaluatedItems':false", "property `[0]`"),
            ("'multipleOf':0.05", "'multipleOf':0.01", ""),
            ("'multipleOf':300", "'multipleOf':1e2", ""),
            ("'type':'integer'", "'multipleOf':0.1", ""),
            ("'multipleOf':0.05", "'multipleOf':0.02", "`multipleOf`"),
            ("'multipleOf':0.01", "'multipleOf':0.1", "`multipleOf`"),
            ("'multipleOf':9007199254740993", "'multipleOf':2", "`multipleOf`"),
            ("'not':{'enum':[1,2]}", "'not':{'const':1}", ""),
            ("'not':{'const':1}", "'not':{'enum':[1,2]}", "`not`"),
            ("'dependentRequired':{'a':['b','c']}", "'dependentRequired':{'a':['b']}", ""),
            ("'dependentRequired':{'a':['b']}", "'dependentRequired':{'a':['c']}", "`dependentRequired`"),
            ("'dependentSchemas':{'a':{'required':['b']}}", "'dependentSchemas':{'a':{}}", ""),
        ],
    );
}

#[test]
fn the_confluent_policies_accept_what_confluent_does_not_compare() {
    let closed = "{'additionalProperties':false}";
    let defaulted = "{'properties':{'n':{'default':0}},'required':['n'],'additionalProperties':false}";
    for (writer, reader, reason) in [
        (closed, defaulted, "requires `n`"),
        ("{'type':'string'}", "{'type':'string','format':'email'}", "`format`"),
        ("{'type':'array'}", "{'type':'array','contains':{'const':1}}", "`contains`"),
        ("{'type':'object'}", "{'type':'object','patternProperties':{'a':false}}", "/a/"),
        ("{'if':{'const':1},'then':true}", "{'if':{'const':1},'then':false}", "changed"),
        ("{'type':'integer'}", "{'oneOf':[{'type':'integer'},{'minimum':1}]}", "both"),
    ] {
        assert_pairs(schema, Policy::Strict, &[(writer, reader, reason)]);
        assert_pairs(schema, Policy::Confluent, &[(writer, reader, "")]);
        assert_pairs(schema, Policy::ConfluentLenient, &[(writer, reader, "")]);
    }
    let string = "{'properties':{'a':{'type':'string'}}}";
    for (policy, added) in [(Policy::Confluent, "property `a`"), (Policy::ConfluentLenient, "")] {
        assert_pairs(
            schema,
            policy,
            &[
                ("{'type':'object'}", string, added),
                (string, &string.replace("string", "null"), "property `a`"),
                (closed, &defaulted.replace("'default':0", ""), "requires `n`"),
            ],
        );
    }
}

#[test]
fn spellings_that_confluent_accepts_keep_their_meaning() {
    for (text, valid, invalid) in [
        (r"{'pattern':'^[\\w-.]+$'}", json!("a-b.c"), json!("a,b")),
        (r"{'patternProperties':{'^[\\p{L}-_]$':false}}", json!({"1": 1}), json!({"-": 1})),
        ("{'$ref':'#/definitions/Größe','definitions':{'Größe':{'const':1}}}", json!(1), json!(2)),
        ("{'$ref':'#/x/examples/List[A B]','x':{'examples':{'List[A B]':{'const':1}}}}", json!(1), json!(2)),
        (
            "{'$schema':'http://json-schema.org/draft-04/schema#','required':[],'type':'object'}",
            json!({}),
            json!(1),
        ),
        ("{'required':['a','a'],'examples':{'a':1}}", json!({"a": 1}), json!({})),
        (
            "{'$schema':'https://json-schema.org/draft/2019-09/schema','items':{'$id':'#/items','const':1}}",
            json!([1]),
            json!([2]),
        ),
        (
            "{'properties':{'examples':{'const':{'required':[]}}}}",
            json!({"examples": {"required": []}}),
            json!({"examples": {}}),
        ),
    ] {
        let referrer =
            parse_with(Format::Json, r#"{"$ref":"ä.json"}"#, &[("ä.json", &text.replace('\'', "\""))]);
        for schema in [schema(text), referrer.unwrap()] {
            assert!(schema.encode(1, None, &valid).is_ok(), "{text}");
            assert!(schema.encode(1, None, &invalid).is_err(), "{text}");
        }
    }
}
