//! Seeded property tests: the fuzz entry points on mutated samples, and the soundness of compatibility checks.

use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::RngSeed;
use serde_json::json;

use super::*;
use crate::fuzzing::{fuzz_payload, fuzz_schema};

/// Replaces, removes and repeats parts of the input.
fn mutate(mut bytes: Vec<u8>, edits: &[(Index, u8, u8)]) -> Vec<u8> {
    for (position, kind, byte) in edits {
        let start = position.index(bytes.len() + 1);
        let end = bytes.len().min(start + usize::from(byte % 24));
        match kind % 3 {
            0 if start < bytes.len() => bytes[start] = *byte,
            1 => drop(bytes.drain(start..end)),
            _ => drop(bytes.splice(start..start, bytes[start..end].to_vec())),
        }
    }
    bytes
}

fn edits() -> impl Strategy<Value = Vec<(Index, u8, u8)>> {
    prop::collection::vec(any::<(Index, u8, u8)>(), 0..3)
}

fn json_schemas() -> impl Strategy<Value = Value> {
    let leaves = json!([true, false, {"type": "integer"}, {"type": "number"}, {"type": ["null", "string"]},
        {"type": "object"}, {"enum": [1, "a"]}, {"const": 1}, {"minimum": 1}, {"exclusiveMinimum": 1},
        {"maxLength": 1}, {"required": ["a"]}, {"type": "object", "required": ["a"]}, {"maxItems": 1}]);
    select(leaves.as_array().unwrap().clone()).prop_recursive(2, 6, 2, |inner| {
        (0..9, inner.clone(), inner).prop_map(|(kind, a, b)| match kind {
            0 => json!({"anyOf": [a, b]}),
            1 => json!({"oneOf": [a, b]}),
            2 => json!({"allOf": [a, b]}),
            3 => json!({"not": a}),
            4 => json!({"properties": {"a": a, "b": b}}),
            5 => json!({"properties": {"a": a}, "additionalProperties": b}),
            6 => json!({"patternProperties": {"^[ac]": a}, "additionalProperties": b}),
            7 => json!({"items": [a], "additionalItems": b}),
            _ => json!({"items": a}),
        })
    })
}

fn documents() -> Vec<Value> {
    let scalars =
        [json!(null), json!(0), json!(1), json!(1.5), json!("a"), json!("ab"), json!([]), json!({})];
    let wrap = |v: &Value| {
        [v.clone(), json!([v]), json!([1, v]), json!({"a": v}), json!({"b": v}), json!({"a": 1, "c": v})]
    };
    scalars.iter().flat_map(wrap).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn mutated_schemas_keep_the_invariants(
        sample in select(&SAMPLES[..]),
        edits in edits(),
        payload in prop::collection::vec(0..8_u8, 0..16),
    ) {
        fuzz_schema(&[mutate(sample.1.into(), &edits), vec![0], payload].concat());
    }

    #[test]
    fn mutated_descriptors_keep_the_invariants(edits in edits()) {
        use base64::prelude::{BASE64_STANDARD, Engine};
        static DESCRIPTOR: std::sync::LazyLock<String> =
            std::sync::LazyLock::new(|| sample(Format::Protobuf).serialized().unwrap());
        fuzz_schema(BASE64_STANDARD.encode(mutate(BASE64_STANDARD.decode(&*DESCRIPTOR).unwrap(), &edits)).as_bytes());
    }

    #[test]
    fn mutated_payloads_keep_the_invariants(edits in prop::collection::vec(edits(), 10)) {
        let payloads: [&[u8]; 3] = [
            b"\x03\x02\x04\xc3\xa9\0\x02\x04\xff\x6a\xcd\xcc\xcc\x3d\0\x02\x02a\x01\0\xff\0\0\0",
            b"\0\x08\x07\x12\x01a\x18\x01\x22\x02\x10\x01\x2a\x05\x0a\x01a\x10\x01\x32\x02\x08\x01\x42\x02\x08\x01",
            br#"{"id":1,"note":"a","items":[{"price":1.5}],"parent":{"id":2}}"#,
        ];
        for edits in &edits {
            payloads.iter().for_each(|payload| fuzz_payload(&mutate(payload.to_vec(), edits)));
        }
    }

    #[test]
    fn a_compatible_json_schema_accepts_the_writers_documents(texts in prop::collection::vec(json_schemas(), 4)) {
        let documents = documents();
        let schemas: Vec<Schema> = texts.iter().map(|text| parse(Format::Json, &text.to_string())).collect();
        let accepts = |schema: &Schema| documents.iter().map(|d| schema.encode(1, None, d).is_ok()).collect::<Vec<_>>();
        let accepted: Vec<Vec<bool>> = schemas.iter().map(accepts).collect();
        for (reader, writer) in (0..16).map(|pair| (pair / 4, pair % 4)) {
            let is_compatible = schemas[reader].incompatibilities(&schemas[writer], Policy::Strict).is_empty();
            let rejected = (0..documents.len()).find(|&i| accepted[writer][i] && !accepted[reader][i]);
            prop_assert!(is_compatible || reader != writer);
            prop_assert!(!is_compatible || rejected.is_none(), "{} rejects {:?} of {}", texts[reader], rejected.map(|i| &documents[i]), texts[writer]);
        }
    }
}
