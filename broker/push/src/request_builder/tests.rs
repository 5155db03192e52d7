use std::collections::BTreeMap;
use std::sync::Arc;

use api::{QueueSettings, Secret, SigningSecret};
use futures::FutureExt as _;
use http_body_util::BodyExt as _;
use proptest::prelude::*;
use wire::ids::{GroupId, Offset, PartitionIndex};
use wire::record::OwnedRecord;

use super::*;

fn new_builder(push: PushSettings) -> Result<RequestBuilder, InvalidCustomHeader> {
    let queue = QueueDefinition {
        id: QueueId(Default::default()),
        name: GroupId("billing für alle".into()),
        version: 1,
        created_ms: 0,
        settings: QueueSettings::default(),
    };
    RequestBuilder::new(&queue, &push, &"https://hooks.example/in?token=1".parse().unwrap())
}

fn signed_settings() -> PushSettings {
    let secret = SigningSecret { secret: Secret("whsec_bmV3".into()), until_ms: None };
    PushSettings { secrets: vec![secret], ..PushSettings::default() }
}

fn record(offset: u64, value: Option<&[u8]>) -> LeasedRecord {
    let record = OwnedRecord {
        offset: Offset(offset),
        timestamp_ms: 255,
        key: None,
        value: value.map(Bytes::copy_from_slice),
        headers: Vec::new(),
    };
    LeasedRecord {
        topic: "orders.eu".into(),
        partition: PartitionIndex(3),
        record: Arc::new(record),
        lease: String::new(),
        attempt: 1,
        failures: 0,
        lease_until_ms: 0,
    }
}

fn modified(mut leased: LeasedRecord, change: impl FnOnce(&mut OwnedRecord)) -> LeasedRecord {
    change(Arc::make_mut(&mut leased.record));
    leased
}

fn header_text<'a>(request: &'a Request<Full<Bytes>>, name: &str) -> &'a str {
    request.headers().get(name).map_or("", |value| value.to_str().unwrap())
}

fn body(request: Request<Full<Bytes>>) -> Bytes {
    request.into_body().collect().now_or_never().unwrap().unwrap().to_bytes()
}

#[test]
fn single_record_is_posted_verbatim_with_metadata_in_headers() {
    let leased = modified(record(4711, Some(br#" {"total": 3}"#)), |record| {
        record.key = Some(Bytes::from_static(b"customer 7\r\nx: y"));
        record.headers =
            vec![("type".into(), "order&=1".into()), ("type".into(), Bytes::from_static(b"\xff+"))];
    });
    let (id, request) = new_builder(signed_settings()).unwrap().build(&[leased], &[], 1_700_000_000_999);
    assert_eq!((request.method(), request.uri().to_string()), (&Method::POST, "/in?token=1".to_owned()));
    for (name, value) in [
        ("host", "hooks.example"),
        ("content-type", "application/json"),
        ("webhook-id", "00000000000000000000000000000000-orders~eu-3-4711-ff"),
        ("webhook-timestamp", "1700000000"),
        ("altair-queue", "billing%20f%C3%BCr%20alle"),
        ("altair-topic", "orders.eu"),
        ("altair-partition", "3"),
        ("altair-offset", "4711"),
        ("altair-timestamp", "255"),
        ("altair-attempt", "1"),
        ("altair-key", "customer%207%0D%0Ax:%20y"),
        ("altair-headers", "type=order%26%3D1&type=%FF%2B"),
        ("altair-no-value", ""),
        ("altair-left-out", ""),
    ] {
        assert_eq!(header_text(&request, name), value, "{name}");
    }
    assert_eq!(header_text(&request, "webhook-id"), id);
    assert!(header_text(&request, "webhook-signature").starts_with("v1,"));
    assert_eq!(body(request), br#" {"total": 3}"#.as_slice());
}

#[test]
fn content_type_is_inferred_from_value() {
    let schema_header = [(VALUE_SCHEMA_HEADER.to_owned(), Bytes::from_static(&[1; 17]))];
    assert_eq!(detect_content_type(b"T", &schema_header), "application/octet-stream");
    assert_eq!(detect_content_type(b"{}", &schema_header), "application/json");
    for (value, content_type) in [
        (br#"{"a":1}"#.as_slice(), "application/json"),
        (b"\n[1, 2]\n", "application/json"),
        (b"{not json}", "text/plain; charset=utf-8"),
        (b"\0\0\0\0\x01\x04", "application/octet-stream"),
        (b"42", "text/plain; charset=utf-8"),
        ("grüße".as_bytes(), "text/plain; charset=utf-8"),
        (b"", "text/plain; charset=utf-8"),
        (b"{\"a\":\"\xff\"}", "application/octet-stream"),
    ] {
        assert_eq!(detect_content_type(value, &[]), content_type, "{value:?}");
    }
    assert_eq!(
        detect_content_type("[".repeat(1_000_000).as_bytes(), &[]),
        "text/plain; charset=utf-8",
        "deep nesting does not overflow the stack"
    );
}

#[test]
fn oversized_key_and_headers_are_omitted_and_listed() {
    let key = |bytes: usize, byte: u8| {
        let leased = modified(record(1, None), |record| record.key = Some(vec![byte; bytes].into()));
        let (_, request) = new_builder(signed_settings()).unwrap().build(&[leased], &[], 0);
        (header_text(&request, "altair-key").len(), header_text(&request, "altair-left-out").to_owned())
    };
    assert_eq!(key(4_096, b'a'), (4_096, String::new()));
    assert_eq!(key(4_097, b'a'), (0, "altair-key".to_owned()));
    assert_eq!(key(2_000, b' '), (0, "altair-key".to_owned()), "the limit applies to the encoded size");
    let leased =
        modified(record(1, None), |record| record.headers = vec![("a".into(), vec![b'a'; 5_000].into())]);
    let (_, request) = new_builder(signed_settings()).unwrap().build(&[leased], &[], 0);
    assert_eq!(header_text(&request, "altair-left-out"), "altair-headers");
    assert_eq!(header_text(&request, "altair-no-value"), "true");
}

/// Servers with an 8 KiB header limit must be able to receive every record. Uses keys and record headers of
/// up to 4 KiB each, and large custom headers.
#[test]
fn request_headers_fit_in_8_kib() {
    let measure_headers =
        |key: usize, headers: usize, custom: usize| {
            let custom = BTreeMap::from([("authorization".to_owned(), Secret("x".repeat(custom)))]);
            let leased = modified(record(1, None), |record| {
                record.key = Some(vec![b'k'; key].into());
                record.headers = vec![("h".into(), vec![b'v'; headers].into())];
            });
            let (_, request) = new_builder(PushSettings { headers: custom, ..signed_settings() })
                .unwrap()
                .build(&[leased], &[], 0);
            let lines = request.headers().iter().map(|(name, value)| name.as_str().len() + value.len() + 4);
            (lines.sum::<usize>(), header_text(&request, "altair-left-out").to_owned())
        };
    for (sizes, expected_omitted) in [
        ((2_000, 2_000, 0), ""),
        ((3_900, 3_900, 0), "altair-headers"),
        ((4_100, 3_900, 0), "altair-key"),
        ((3_900, 100, 4_000), "altair-key"),
        ((3_900, 3_900, 6_000), "altair-key, altair-headers"),
    ] {
        let (bytes, omitted) = measure_headers(sizes.0, sizes.1, sizes.2);
        assert!(bytes < 7_500, "{sizes:?}: {bytes}");
        assert_eq!(omitted, expected_omitted, "{sizes:?}");
    }
    assert_eq!(
        measure_headers(100, 100, 9_000).1,
        "",
        "nothing is omitted if the custom headers alone exceed the limit"
    );
}

#[test]
fn record_id_is_stable_and_unique() {
    let builder = new_builder(signed_settings()).unwrap();
    let id = |leased: LeasedRecord| builder.build(&[leased], &[], 0).0;
    let retried = LeasedRecord { attempt: 9, lease: "another".into(), ..record(1, None) };
    assert_eq!(id(record(1, None)), id(retried));
    assert_ne!(id(record(1, None)), id(record(2, None)));
    let later = modified(record(1, None), |record| record.timestamp_ms = 256);
    assert_ne!(id(record(1, None)), id(later), "a record of a recreated topic has a different ID");
    assert!(!id(record(1, None)).contains('.'));
}

#[test]
fn batch_is_json_array_with_its_own_id() {
    let builder = new_builder(PushSettings { batch: 10, ..signed_settings() }).unwrap();
    let records = [record(1, Some(b"a")), record(2, Some(b"b"))];
    let (id, request) = builder.build(&records, &[], 0);
    assert_eq!(header_text(&request, "altair-records"), "2");
    assert_eq!(header_text(&request, "content-type"), "application/json");
    let entries: serde_json::Value = serde_json::from_slice(&body(request)).unwrap();
    assert_eq!((&entries[0]["value"], &entries[1]["offset"]), (&"a".into(), &2.into()));
    assert_eq!(id, builder.build(&records, &[], 9_000).0);
    assert_ne!(id, builder.build(&records[..1], &[], 0).0);
    let (_, single) = builder.build(&records[..1], &[], 0);
    assert!(body(single).starts_with(b"["), "a batch of one record is still an array");
}

#[test]
fn custom_headers_are_sent_and_reserved_headers_are_rejected() {
    let with_header = |name: &str, value: &str| {
        let headers = BTreeMap::from([(name.to_owned(), Secret(value.to_owned()))]);
        new_builder(PushSettings { headers, ..signed_settings() })
    };
    let (_, request) = with_header("Authorization", "Bearer x").unwrap().build(&[record(1, None)], &[], 0);
    assert_eq!(header_text(&request, "authorization"), "Bearer x");
    assert!(!format!("{request:?}").contains("Bearer"), "debug output must not contain header values");
    let (_, request) = with_header("content-type", "application/cloudevents+json").unwrap().build(
        &[record(1, None)],
        &[],
        0,
    );
    assert_eq!(header_text(&request, "content-type"), "application/cloudevents+json");
    for (name, value) in [
        ("Host", "x"),
        ("content-length", "5"),
        ("Transfer-Encoding", "chunked"),
        ("webhook-id", "x"),
        ("altair-topic", "x"),
        ("a b", "x"),
        ("", "x"),
        ("x", "a\r\nb: c"),
    ] {
        let error = with_header(name, value).err().map(|error| error.to_string());
        assert_eq!(
            error,
            Some(format!("header {name:?} is invalid or reserved and cannot be sent to an endpoint"))
        );
    }
}

proptest! {
    /// Arbitrary record contents produce a single well-formed request and cannot inject headers.
    #[test]
    fn arbitrary_record_produces_valid_request(key: Vec<u8>, name: String, value: Vec<u8>) {
        let leased = modified(record(1, Some(&value)), |record| {
            record.key = Some(key.clone().into());
            record.headers = vec![(name, value.clone().into())];
        });
        let (_, request) = new_builder(signed_settings()).unwrap().build(&[leased], &[], 0);
        for (_, value) in request.headers() {
            prop_assert!(value.as_bytes().iter().all(|byte| *byte == b' ' || byte.is_ascii_graphic()));
        }
        let encoded_key = header_text(&request, "altair-key");
        prop_assert_eq!(encoded_key.len() - encoded_key.matches('%').count() * 2, key.len());
        prop_assert_eq!(body(request), value);
    }
}

#[test]
fn only_valid_trace_context_of_single_record_is_propagated() {
    const TRACE_PARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    let traced = |trace_parent: &str, state: &str| {
        let headers = [("traceparent", trace_parent), ("tracestate", state)];
        let headers = headers.map(|(name, value)| (name.to_owned(), Bytes::from(value.to_owned())));
        modified(record(1, Some(b"x")), |record| record.headers = headers.to_vec())
    };
    let (_, request) =
        new_builder(signed_settings()).unwrap().build(&[traced(TRACE_PARENT, "shop=1")], &[], 0);
    assert_eq!(
        (header_text(&request, "traceparent"), header_text(&request, "tracestate")),
        (TRACE_PARENT, "shop=1")
    );
    for (trace_parent, state) in
        [("00-1-2-01", "shop=1"), (TRACE_PARENT, "shop=1\r\nx: y"), (TRACE_PARENT, &"x".repeat(513))]
    {
        let (_, request) =
            new_builder(signed_settings()).unwrap().build(&[traced(trace_parent, state)], &[], 0);
        assert!(!request.headers().contains_key("tracestate"), "{trace_parent} {state}");
        assert_eq!(header_text(&request, "traceparent") == TRACE_PARENT, trace_parent == TRACE_PARENT);
    }
    let batched = PushSettings { batch: 2, ..signed_settings() };
    let (_, request) =
        new_builder(batched).unwrap().build(&[traced(TRACE_PARENT, ""), traced(TRACE_PARENT, "")], &[], 0);
    assert!(!request.headers().contains_key("traceparent"), "a batch carries trace context in its body");
}
