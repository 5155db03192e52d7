//! Tests that record batches round-trip and that corrupt batches are rejected.

use bytes::Bytes;

use super::*;
use crate::ids::{LeaderEpoch, Offset, ProducerId};

fn sample(compression: Compression) -> Bytes {
    let mut builder = RecordBatchBuilder::new(compression).producer(ProducerId(7), 2, 40);
    for i in 0..20_u8 {
        builder.push(
            1_700_000_000_000 + i64::from(i),
            Some(&[i]),
            Some(b"the same text again and again"),
            &[],
        );
    }
    builder.build().unwrap()
}

#[test]
fn batch_round_trips_with_every_codec() {
    for compression in Compression::ALL {
        let batch = sample(compression);
        let header = validate_batch(&batch).unwrap();
        assert_eq!(header.compression().unwrap(), compression);
        assert_eq!(header.record_count, 20);
        let stamp = header.producer().unwrap();
        assert_eq!((stamp.id, stamp.epoch), (ProducerId(7), 2));
        assert_eq!((stamp.first_sequence, stamp.last_sequence), (40, 59));
        let records = decode_records(&batch, 1 << 20).unwrap();
        assert_eq!(records.len(), 20);
        assert_eq!(records[3].key.as_deref(), Some(&[3][..]));
        assert_eq!(records[3].timestamp_ms, 1_700_000_000_003);
    }
}

#[test]
fn null_header_value_is_distinct_from_empty() {
    let mut builder = RecordBatchBuilder::new(Compression::None);
    let (none, empty) = (null(), bytes::Bytes::new());
    builder.push(1, None, None, &[("none", &none), ("empty", &empty), ("empty too", b"x".get(1..).unwrap())]);
    let headers = decode_records(&builder.build().unwrap(), 1 << 20).unwrap().remove(0).headers;
    let are_null = |headers: &[(String, bytes::Bytes)]| -> Vec<bool> {
        headers.iter().map(|(_, value)| is_null(value)).collect()
    };
    assert_eq!(are_null(&headers), [true, false, false]);
    #[cfg(feature = "grpc")]
    {
        use prost::Message as _;
        let sent = crate::pb::Record::default().with_headers(headers.clone()).encode_to_vec();
        let mut read = crate::pb::Record::decode(sent.as_slice()).unwrap();
        assert_eq!(are_null(&read.take_headers()), [true, false, false]);
    }
    assert_eq!(headers[0].1, empty, "a null header value compares equal to an empty one");
}

#[test]
fn stamping_keeps_checksum_valid() {
    let mut bytes = sample(Compression::None).to_vec();
    stamp(&mut bytes, Offset(1_000), LeaderEpoch(9));
    let header = validate_batch(&bytes).unwrap();
    assert_eq!((header.base_offset, header.leader_epoch), (1_000, 9));
    assert_eq!((header.last_offset(), header.next_offset()), (Offset(1_019), Offset(1_020)));
    assert_eq!(decode_records(&bytes, 1 << 20).unwrap()[19].offset, Offset(1_019));
}

#[test]
fn checksum_is_verified_unless_disabled() {
    let mut batch = sample(Compression::None).to_vec();
    batch[batch_header::CRC_POS] ^= 1;
    assert!(matches!(decode_records(&batch, 1 << 20), Err(RecordError::Crc { .. })));
    let (header, records) = decode_batch(&batch, 1 << 20, false).unwrap();
    assert_eq!((header.record_count, records.len()), (20, 20));
    assert!(decode_batch(&batch[..batch.len() - 1], 1 << 20, false).is_err(), "the other checks still apply");
}

#[test]
fn field_accessors_match_header() {
    let mut batch = sample(Compression::Lz4).to_vec();
    assert_eq!((records_in(&batch), is_outside_transactions(&batch)), (20, true));
    set_transaction(&mut batch, ProducerId(7), 2, 40);
    assert!(!is_outside_transactions(&batch));
    assert_eq!((records_in(&batch[..10]), is_outside_transactions(&batch[..10])), (0, false));
}
