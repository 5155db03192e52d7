//! Tests that the API table is consistent and enforced, and that arbitrary input cannot crash the broker.

use bytes::{BufMut as _, Bytes, BytesMut};
use proptest::prelude::*;
use proptest::sample::select;

use super::{ApiDispatchEntry, TABLE, fuzz_request};
use crate::request_header::{RequestDecodeError, RequestHeader};

/// Builds a request frame for `api` with a valid header and the given body.
fn frame(api: &ApiDispatchEntry, version: i16, body: &[u8]) -> Bytes {
    let mut frame = BytesMut::new();
    frame.put_i16(api.supported.key);
    frame.put_i16(version);
    frame.put_i32(7);
    frame.put_i16(-1);
    if version >= api.first_flexible_version {
        frame.put_u8(0);
    }
    frame.put_slice(body);
    frame.freeze()
}

#[test]
fn table_has_unique_sorted_keys_and_valid_ranges() {
    assert!(TABLE.windows(2).all(|pair| pair[0].supported.key < pair[1].supported.key));
    assert!(TABLE.iter().all(|api| api.supported.min_version <= api.supported.max_version));
}

#[test]
fn unsupported_keys_and_versions_are_rejected() {
    let produce = &TABLE[0];
    assert!(RequestHeader::read(&frame(produce, produce.supported.max_version, &[])).is_ok());
    let newer = RequestHeader::read(&frame(produce, produce.supported.max_version + 1, &[]));
    assert!(
        matches!(&newer, Err(RequestDecodeError::UnsupportedVersion { api, .. }) if api.name == "Produce"),
        "{newer:?}"
    );
    let unknown = RequestHeader::read(&Bytes::from_static(&[0x7f, 0, 0, 0, 0, 0, 0, 1]));
    assert!(matches!(unknown, Err(RequestDecodeError::UnknownApiKey(0x7f00))), "{unknown:?}");
    assert!(matches!(
        RequestHeader::read(&Bytes::from_static(&[0, 0, 0])),
        Err(RequestDecodeError::Malformed(_))
    ));
}

/// The manual page that documents the supported APIs.
const KAFKA_DOCS: &str = include_str!("../../../../docs/kafka-reference.md");

#[test]
fn documented_apis_match_the_table() {
    let (_, rows) = KAFKA_DOCS.split_once("| API | Versions | Notes |\n|---|---|---|\n").unwrap();
    let rows = rows.lines().take_while(|line| line.starts_with('|'));
    let documented: Vec<String> =
        rows.map(|row| row.split('|').take(3).collect::<Vec<_>>().join("|")).collect();
    let versions = |api: &ApiDispatchEntry| match api.supported.min_version == api.supported.max_version {
        true => api.supported.max_version.to_string(),
        false => format!("{}–{}", api.supported.min_version, api.supported.max_version),
    };
    let supported: Vec<String> =
        TABLE.iter().map(|api| format!("| {} | {} ", api.supported.name, versions(api))).collect();
    assert_eq!(documented, supported);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    /// Any request that decodes must round-trip. All other input must be rejected without a panic.
    #[test]
    fn arbitrary_bytes_round_trip_or_are_rejected(
        api in select(TABLE.iter().collect::<Vec<_>>()),
        version_offset in 0_i16..20,
        // Favor small bytes, which are plausible lengths, so that decoding gets deep into the message.
        body in proptest::collection::vec(prop_oneof![0_u8..4, any::<u8>()], 0..200),
    ) {
        let version = api.supported.min_version + version_offset % (api.supported.max_version - api.supported.min_version + 1);
        fuzz_request(&frame(api, version, &body));
    }
}
