//! Golden-file tests for format stability: data written by other encoders or by earlier versions must always
//! decode the same way.

use std::path::PathBuf;

use altair_wire::ids::{LeaderEpoch, Offset, ProducerId};
use altair_wire::record::{
    BatchHeader, Compression, OwnedRecord, RecordBatchBuilder, decode_records, split_batches, stamp,
    validate_batch,
};
use bytes::Bytes;

const DECOMPRESSION_LIMIT: usize = 1 << 20;

fn path(name: &str) -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "tests", "golden", name].iter().collect()
}

fn golden(name: &str) -> Vec<u8> {
    std::fs::read(path(name)).unwrap_or_else(|e| panic!("{name}: {e}"))
}

/// Compares `bytes` with a golden file. A missing file is created if `ALTAIR_BLESS` is set; an existing file
/// is never overwritten.
fn expect_golden(name: &str, bytes: &[u8]) {
    if std::env::var_os("ALTAIR_BLESS").is_some() && !path(name).exists() {
        std::fs::write(path(name), bytes).unwrap();
    }
    assert_eq!(golden(name), bytes, "{name}");
}

/// The records that every golden batch contains.
fn expected_records(append_time: bool) -> Vec<OwnedRecord> {
    (0..12_u64)
        .map(|i| OwnedRecord {
            offset: Offset(i),
            timestamp_ms: 1_700_000_000_000 + if append_time { 110 } else { i.cast_signed() * 10 },
            key: (i != 0).then(|| format!("key-{i}").into()),
            value: (i != 1).then(|| format!("value {i} ").repeat(20).into()),
            headers: if i % 3 == 0 {
                vec![("trace-id".into(), Bytes::from_static(&[0, 1])), ("empty".into(), Bytes::new())]
            } else {
                Vec::new()
            },
        })
        .collect()
}

fn build_batch(compression: Compression) -> Bytes {
    let mut builder = RecordBatchBuilder::new(compression).producer(ProducerId(4_711), 3, 100);
    for record in expected_records(false) {
        let headers: Vec<_> = record.headers.iter().map(|(k, v)| (k.as_str(), v.as_ref())).collect();
        builder.push(record.timestamp_ms, record.key.as_deref(), record.value.as_deref(), &headers);
    }
    builder.build().unwrap()
}

fn check_header(header: &BatchHeader) {
    assert_eq!(header.record_count, 12);
    assert_eq!((header.base_timestamp, header.max_timestamp), (1_700_000_000_000, 1_700_000_000_110));
    let producer = header.producer().unwrap();
    assert_eq!(
        (producer.id, producer.epoch, producer.first_sequence, producer.last_sequence),
        (ProducerId(4_711), 3, 100, 111)
    );
}

#[test]
fn kafka_python_batches_decode_with_every_codec() {
    for compression in Compression::ALL {
        let bytes = golden(&format!("kafka-python-{compression}.bin"));
        let header = validate_batch(&bytes).unwrap();
        assert_eq!(header.compression().unwrap(), compression);
        check_header(&header);
        assert_eq!(
            decode_records(&bytes, DECOMPRESSION_LIMIT).unwrap(),
            expected_records(false),
            "{compression}"
        );
    }
}

#[test]
fn raw_snappy_decodes_like_framed_snappy() {
    let bytes = golden("kafka-python-snappy-raw.bin");
    assert_eq!(decode_records(&bytes, DECOMPRESSION_LIMIT).unwrap(), expected_records(false));
}

#[test]
fn append_time_replaces_the_time_of_every_record() {
    let bytes = golden("kafka-python-append-time.bin");
    assert!(validate_batch(&bytes).unwrap().has_append_time());
    assert_eq!(decode_records(&bytes, DECOMPRESSION_LIMIT).unwrap(), expected_records(true));
}

#[test]
fn uncompressed_batch_matches_kafka_python_bytes() {
    let kafka_python = golden("kafka-python-none.bin");
    let altair = build_batch(Compression::None);
    // kafka-python writes leader epoch 0, while the Java producer and Altair write -1. The checksum does not
    // cover this field.
    assert_eq!(altair[..12], kafka_python[..12]);
    assert_eq!(altair[12..16], (-1_i32).to_be_bytes());
    assert_eq!(altair[16..], kafka_python[16..]);
}

#[test]
fn batches_from_earlier_versions_decode_with_every_codec() {
    expect_golden("altair-none.bin", &build_batch(Compression::None));
    for compression in Compression::ALL {
        let name = format!("altair-{compression}.bin");
        if std::env::var_os("ALTAIR_BLESS").is_some() && !path(&name).exists() {
            std::fs::write(path(&name), build_batch(compression)).unwrap();
        }
        let bytes = golden(&name);
        check_header(&validate_batch(&bytes).unwrap());
        assert_eq!(validate_batch(&bytes).unwrap().compression().unwrap(), compression);
        assert_eq!(
            decode_records(&bytes, DECOMPRESSION_LIMIT).unwrap(),
            expected_records(false),
            "{compression}"
        );
    }
}

#[test]
fn stamp_changes_only_offset_and_epoch_bytes() {
    let mut bytes = golden("altair-zstd.bin");
    let before = bytes.clone();
    stamp(&mut bytes, Offset(0x0102_0304_0506), LeaderEpoch(0x0a0b));
    assert_eq!(bytes[..8], [0, 0, 1, 2, 3, 4, 5, 6]);
    assert_eq!(bytes[8..12], before[8..12]);
    assert_eq!(bytes[12..16], [0, 0, 0x0a, 0x0b]);
    assert_eq!(bytes[16..], before[16..]);
    assert_eq!(decode_records(&bytes, DECOMPRESSION_LIMIT).unwrap()[2].offset, Offset(0x0102_0304_0508));
}

#[test]
fn concatenated_batches_split_at_boundaries() {
    let first = golden("kafka-python-none.bin");
    let second = golden("altair-lz4.bin");
    let both = Bytes::from([first.as_slice(), second.as_slice()].concat());
    let parts: Vec<_> = split_batches(both).map(|part| part.unwrap().1).collect();
    assert_eq!(parts, [Bytes::from(first), Bytes::from(second)]);
}

#[cfg(feature = "grpc")]
mod protobuf {
    use altair_wire::api_error::{ApiError, LeaderHint};
    use altair_wire::error_code::ErrorCode;
    use altair_wire::ids::BrokerId;
    use altair_wire::pb;
    use prost::Message;

    use super::*;

    fn assert_matches_golden<M: Message + Default + PartialEq + std::fmt::Debug>(name: &str, message: &M) {
        expect_golden(name, &message.encode_to_vec());
        assert_eq!(&M::decode(golden(name).as_slice()).unwrap(), message, "{name}");
    }

    fn error() -> pb::ErrorDetail {
        ApiError::new(ErrorCode::NotLeader, "broker 2 leads orders/3")
            .reason("elected 3 s ago")
            .hint("ask broker 2")
            .retry_after_ms(20)
            .leader(LeaderHint { broker: BrokerId(2), address: "host:7400".into(), epoch: LeaderEpoch(5) })
            .into()
    }

    fn record() -> pb::Record {
        pb::Record {
            key: Some(Bytes::from_static(b"k")),
            value: Some(Bytes::from_static(b"v")),
            headers: vec![pb::Header { key: "h".into(), value: Bytes::from_static(b"1") }],
            timestamp_ms: 1_700_000_000_000,
            ..Default::default()
        }
    }

    #[test]
    fn error_detail_encoding_is_stable() {
        assert_matches_golden("error-detail.bin", &error());
    }

    #[test]
    fn produce_request_encoding_is_stable() {
        let partition = pb::PartitionProduce {
            topic: "orders".into(),
            partition: Some(3),
            batches: golden("kafka-python-none.bin").into(),
            records: vec![record()],
        };
        let acks = pb::Acks::Leader.into();
        assert_matches_golden(
            "produce-request.bin",
            &pb::ProduceRequest { correlation_id: 9, acks, timeout_ms: 1_500, partitions: vec![partition] },
        );
    }

    #[test]
    fn fetch_response_encoding_is_stable() {
        let partition = pb::PartitionFetched {
            topic: "orders".into(),
            partition: 3,
            error: Some(error()),
            high_watermark: 1_000,
            log_start_offset: 10,
            batches: golden("kafka-python-lz4.bin").into(),
            records: vec![pb::StoredRecord { offset: 12, record: Some(record()) }],
            leader_epoch: 7,
            ..Default::default()
        };
        assert_matches_golden("fetch-response.bin", &pb::FetchResponse { partitions: vec![partition] });
    }

    #[test]
    fn topic_info_encoding_is_stable() {
        let topic = pb::TopicInfo {
            name: "orders".into(),
            topic_id: "0190b5a0-0000-7000-8000-000000000001".into(),
            error: None,
            replication_factor: 3,
            partitions: vec![pb::PartitionInfo {
                partition: 0,
                leader: Some(1),
                leader_epoch: 4,
                preferred_leader: 1,
                replicas: vec![1, 2, 3],
                isr: vec![1, 3],
                raft_group: 17,
            }],
            config: [("retention_ms".into(), "604800000".into()), ("segment_bytes".into(), "1".into())]
                .into(),
            overridden: vec!["segment_bytes".into()],
            ..Default::default()
        };
        assert_matches_golden("topic-info.bin", &topic);
    }
}
