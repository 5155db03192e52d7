//! Tests that the API table is consistent and enforced, and that arbitrary input cannot crash the broker.

use bytes::{BufMut as _, Bytes, BytesMut};
use proptest::prelude::*;
use proptest::sample::select;

use super::{Api, TABLE, replay};
use crate::header::{Header, Refused};

/// Builds a request frame for `api` with a valid header and the given body.
fn frame(api: &Api, version: i16, body: &[u8]) -> Bytes {
    let mut frame = BytesMut::new();
    frame.put_i16(api.known.key);
    frame.put_i16(version);
    frame.put_i32(7);
    frame.put_i16(-1);
    if version >= api.flexible {
        frame.put_u8(0);
    }
    frame.put_slice(body);
    frame.freeze()
}

#[test]
fn apis_stand_once_and_by_their_keys() {
    assert!(TABLE.windows(2).all(|pair| pair[0].known.key < pair[1].known.key));
    assert!(TABLE.iter().all(|api| api.known.oldest <= api.known.newest));
}

#[test]
fn what_is_not_in_the_table_is_refused() {
    let produce = &TABLE[0];
    assert!(Header::read(&frame(produce, produce.known.newest, &[])).is_ok());
    let newer = Header::read(&frame(produce, produce.known.newest + 1, &[]));
    assert!(matches!(newer, Err(Refused::Version { name: "Produce", .. })), "{newer:?}");
    let unknown = Header::read(&Bytes::from_static(&[0x7f, 0, 0, 0, 0, 0, 0, 1]));
    assert!(matches!(unknown, Err(Refused::Unknown(0x7f00))), "{unknown:?}");
    assert!(matches!(Header::read(&Bytes::from_static(&[0, 0, 0])), Err(Refused::Malformed(_))));
}

/// The manual page that documents the supported APIs.
const PAGE: &str = include_str!("../../../../docs/kafka.md");

#[test]
fn the_manual_names_what_the_table_has() {
    let (_, rows) = PAGE.split_once("| API | versions | |\n|---|---|---|\n").unwrap();
    let rows = rows.lines().take_while(|line| line.starts_with('|'));
    let told: Vec<String> = rows.map(|row| row.split('|').take(3).collect::<Vec<_>>().join("|")).collect();
    let versions = |api: &Api| match api.known.oldest == api.known.newest {
        true => api.known.newest.to_string(),
        false => format!("{}–{}", api.known.oldest, api.known.newest),
    };
    let has: Vec<String> =
        TABLE.iter().map(|api| format!("| {} | {} ", api.known.name, versions(api))).collect();
    assert_eq!(told, has);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    /// Any request that decodes must round-trip. All other input must be rejected without a panic.
    #[test]
    fn any_bytes_are_a_request_or_refused(
        api in select(TABLE.iter().collect::<Vec<_>>()),
        newer in 0_i16..20,
        // Favor small bytes, which are plausible lengths, so that decoding gets deep into the message.
        body in proptest::collection::vec(prop_oneof![0_u8..4, any::<u8>()], 0..200),
    ) {
        let version = api.known.oldest + newer % (api.known.newest - api.known.oldest + 1);
        replay(&frame(api, version, &body));
    }
}
