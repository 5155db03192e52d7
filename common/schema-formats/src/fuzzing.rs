//! The entry points of the fuzz targets, which the property tests also call. They panic if an invariant fails.

use std::sync::LazyLock;

use crate::frame::{Frame, id_prefix};
use crate::policy::Policy;
use crate::schema::{Format, Schema};

/// A schema of each format that uses most of its features.
pub(crate) const SAMPLES: [(Format, &str); 3] = [
    (Format::Avro, include_str!("../samples/order.avsc")),
    (Format::Protobuf, include_str!("../samples/order.proto")),
    (Format::Json, include_str!("../samples/order.json")),
];

static SAMPLE_SCHEMAS: LazyLock<Vec<Schema>> = LazyLock::new(|| {
    SAMPLES.iter().filter_map(|&(format, text)| Schema::parse(format, text, &[]).ok()).collect()
});

/// Parses the input in every format. The bytes after the first zero byte are used as a payload.
pub fn fuzz_schema(input: &[u8]) {
    let mut parts = input.splitn(2, |&byte| byte == 0);
    let (text, payload) = (String::from_utf8_lossy(parts.next().unwrap_or_default()), parts.next());
    for sample in SAMPLE_SCHEMAS.iter() {
        let Ok(schema) = Schema::parse(sample.format(), &text, &[]) else { continue };
        for spelling in [schema.text().to_owned()].into_iter().chain(schema.serialized()) {
            let again = Schema::parse(schema.format(), &spelling, &[]);
            assert_eq!(again.map(|again| again.normal_form).as_ref(), Ok(&schema.normal_form));
        }
        assert_eq!(schema.incompatibilities(&schema, Policy::Strict), [""; 0]);
        schema.incompatibilities(sample, Policy::Strict);
        sample.incompatibilities(&schema, Policy::Lenient);
        sample.incompatibilities(&schema, Policy::Confluent);
        check_payload(&schema, payload.unwrap_or_default());
    }
}

/// Decodes the input as a payload of each sample schema.
pub fn fuzz_payload(input: &[u8]) {
    assert_eq!(SAMPLE_SCHEMAS.len(), SAMPLES.len());
    SAMPLE_SCHEMAS.iter().for_each(|schema| check_payload(schema, input));
}

/// A payload that decodes must be valid, and whatever is encoded from its JSON must be valid too.
fn check_payload(schema: &Schema, payload: &[u8]) {
    let validate = |record: &[u8]| schema.validate(&Frame::parse(record, None)?);
    let record = [&id_prefix(1), payload].concat();
    let validity = validate(&record);
    let Ok(value) = Frame::parse(&record, None).and_then(|frame| schema.decode(&frame)) else { return };
    assert_eq!(validity, Ok(()));
    if let Ok(encoded) = schema.encode(1, None, &value) {
        assert_eq!(validate(&encoded), Ok(()));
    }
}
