//! Checks that no untrusted input can cause a crash, a hang or excessive memory use (I14). Every decoder is
//! tested with random bytes, corrupted batches, and invalid batches with a correct checksum.

use altair_wire::ids::ProducerId;
use altair_wire::record::{
    BATCH_HEADER_LEN, BatchHeader, Compression, RecordBatchBuilder, RecordError, admit_batch,
    admit_batch_within, decode_records, inflate_limit, split_batches, validate_batch,
};
use bytes::Bytes;
use proptest::prelude::*;

const DECOMPRESSION_LIMIT: usize = 4 << 20;
/// The default decompression limit of consumers.
const CONSUMER_DECOMPRESSION_LIMIT: usize = altair_wire::limits::INFLATED_BYTES_MAX;

fn codec() -> impl Strategy<Value = Compression> {
    prop::sample::select(Compression::ALL.as_slice())
}

type PlainRecord = (i64, Option<Vec<u8>>, Option<Vec<u8>>, Vec<(String, Vec<u8>)>);

fn record() -> impl Strategy<Value = PlainRecord> {
    let bytes = || prop::collection::vec(any::<u8>(), 0..80);
    (
        any::<i64>(),
        prop::option::of(bytes()),
        prop::option::of(bytes()),
        prop::collection::vec((".{0,8}", bytes()), 0..3),
    )
}

fn build(compression: Compression, records: &[PlainRecord]) -> Bytes {
    let mut builder = RecordBatchBuilder::new(compression).producer(ProducerId(3), 0, 5);
    for (time, key, value, headers) in records {
        let headers: Vec<_> = headers.iter().map(|(k, v)| (k.as_str(), v.as_slice())).collect();
        builder.push(*time, key.as_deref(), value.as_deref(), &headers);
    }
    builder.build().unwrap()
}

/// Recomputes the length and checksum, so that the corruption reaches the later validation steps.
fn reseal(batch: &mut [u8]) {
    let length = i32::try_from(batch.len() - 12).unwrap();
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    let crc = crc32c::crc32c(&batch[21..]);
    batch[17..21].copy_from_slice(&crc.to_be_bytes());
}

/// Builds a batch with a valid checksum around an arbitrary record section.
fn batch_with(compression: Compression, count: i32, section: &[u8]) -> Vec<u8> {
    let mut batch = build(Compression::None, &[(0, None, None, Vec::new())]).to_vec();
    batch.truncate(BATCH_HEADER_LEN);
    batch[22] = compression.id();
    batch[23..27].copy_from_slice(&(count - 1).to_be_bytes());
    batch[57..61].copy_from_slice(&count.to_be_bytes());
    batch.extend_from_slice(section);
    reseal(&mut batch);
    batch
}

fn run_all_decoders(bytes: &[u8]) {
    let _ = BatchHeader::parse(bytes);
    let _ = validate_batch(bytes);
    if let Ok(records) = decode_records(bytes, DECOMPRESSION_LIMIT) {
        assert!(!records.is_empty());
    }
    let batches = split_batches(Bytes::copy_from_slice(bytes)).count();
    assert!(batches <= bytes.len() / BATCH_HEADER_LEN + 1);
    assert_admission_matches_decoding(bytes);
}

/// Asserts that a broker admits exactly the batches that consumers can decode, and corrects their max
/// timestamp. The exceptions are control batches, which only brokers write, and transactional batches without
/// a producer: both are always rejected.
fn assert_admission_matches_decoding(bytes: &[u8]) {
    let is_forbidden =
        |header: BatchHeader| header.is_control() || header.is_transactional() && header.producer().is_none();
    if BatchHeader::parse(bytes).is_ok_and(is_forbidden) {
        assert!(admit_batch(Bytes::copy_from_slice(bytes)).is_err());
        return;
    }
    match (admit_batch(Bytes::copy_from_slice(bytes)), decode_records(bytes, CONSUMER_DECOMPRESSION_LIMIT)) {
        (Ok((header, admitted)), Ok(records)) => {
            assert_eq!(validate_batch(&admitted).unwrap(), header);
            assert_eq!(Some(header.max_timestamp), records.iter().map(|record| record.timestamp_ms).max());
            assert_eq!(decode_records(&admitted, CONSUMER_DECOMPRESSION_LIMIT).unwrap(), records);
        }
        (Err(_), Err(_)) => {}
        (admitted, read) => panic!("admitted: {admitted:?}, read: {read:?}"),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_000))]

    #[test]
    fn records_round_trip(
        compression in codec(), records in prop::collection::vec(record(), 1..20),
    ) {
        let batch = build(compression, &records);
        let (_, admitted) = admit_batch(batch.clone()).unwrap();
        prop_assert_eq!(admitted.as_ptr(), batch.as_ptr(), "a batch that needs no correction must not be copied");
        let read = decode_records(&batch, DECOMPRESSION_LIMIT).unwrap();
        prop_assert_eq!(read.len(), records.len());
        for (i, (got, (time, key, value, headers))) in read.iter().zip(&records).enumerate() {
            prop_assert_eq!(got.offset.0, i as u64);
            prop_assert_eq!(got.timestamp_ms, *time);
            prop_assert_eq!(got.key.as_deref(), key.as_deref());
            prop_assert_eq!(got.value.as_deref(), value.as_deref());
            let got: Vec<_> = got.headers.iter().map(|(k, v)| (k.clone(), v.to_vec())).collect();
            prop_assert_eq!(&got, headers);
        }
    }

    #[test]
    fn random_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        run_all_decoders(&bytes);
    }

    #[test]
    fn bit_flip_in_checksummed_data_is_detected(
        compression in codec(), records in prop::collection::vec(record(), 1..5), position in any::<prop::sample::Index>(),
        bit in 0..8_u32,
    ) {
        let mut batch = build(compression, &records).to_vec();
        let position = 17 + position.index(batch.len() - 17);
        batch[position] ^= 1 << bit;
        prop_assert!(validate_batch(&batch).is_err());
        run_all_decoders(&batch);
    }

    #[test]
    fn corrupt_batch_with_valid_checksum_never_panics(
        compression in codec(), records in prop::collection::vec(record(), 1..8), position in any::<prop::sample::Index>(),
        noise in prop::collection::vec(any::<u8>(), 1..12), cut in any::<prop::sample::Index>(),
    ) {
        let mut batch = build(compression, &records).to_vec();
        let position = 21 + position.index(batch.len() - 21);
        for (byte, noise) in batch[position..].iter_mut().zip(&noise) {
            *byte = *noise;
        }
        reseal(&mut batch);
        run_all_decoders(&batch);
        batch.truncate(BATCH_HEADER_LEN + cut.index(batch.len() - BATCH_HEADER_LEN + 1));
        reseal(&mut batch);
        run_all_decoders(&batch);
    }

    #[test]
    fn random_compressed_block_never_panics(
        compression in codec(), count in 1..1_000_i32, section in prop::collection::vec(any::<u8>(), 0..200),
    ) {
        run_all_decoders(&batch_with(compression, count, &section));
    }

    #[test]
    fn truncated_batch_is_reported_as_truncated(records in prop::collection::vec(record(), 1..5), cut in any::<prop::sample::Index>()) {
        let batch = build(Compression::None, &records);
        let truncated_len = cut.index(batch.len());
        let rejected = matches!(validate_batch(&batch[..truncated_len]), Err(RecordError::Truncated { .. }));
        prop_assert!(rejected);
    }
}

#[test]
fn admission_matches_decoding_for_all_attributes() {
    for attributes in 0..=u16::MAX {
        let mut batch = build(Compression::None, &[(0, None, None, Vec::new())]).to_vec();
        batch[21..23].copy_from_slice(&attributes.to_be_bytes());
        reseal(&mut batch);
        run_all_decoders(&batch);
    }
}

#[test]
fn impossible_record_count_is_rejected_without_decompressing() {
    for compression in Compression::ALL {
        let batch = batch_with(compression, i32::MAX, &[0; 40]);
        assert!(matches!(validate_batch(&batch), Err(RecordError::Count { .. })), "{compression}");
    }
}

#[test]
fn snappy_block_with_huge_declared_size_is_rejected() {
    // The block declares a length of 2^32 - 1 as a varint, followed by meaningless data.
    let batch = batch_with(Compression::Snappy, 1, &[0xff, 0xff, 0xff, 0xff, 0x0f, 0, 0]);
    assert!(matches!(decode_records(&batch, DECOMPRESSION_LIMIT), Err(RecordError::InflatedTooLarge { .. })));
    // A declared length of 1 MiB is within the limit, but seven bytes cannot decompress to that size.
    let batch = batch_with(Compression::Snappy, 1, &[0x80, 0x80, 0x40, 0, 0, 0, 0]);
    assert!(matches!(decode_records(&batch, DECOMPRESSION_LIMIT), Err(RecordError::Inflate { .. })));
}

#[test]
fn zstd_window_above_8_mib_is_rejected() {
    // Magic, a frame header without content size, window descriptor of 2^30.
    let batch = batch_with(Compression::Zstd, 1, &[0x28, 0xb5, 0x2f, 0xfd, 0x00, 20 << 3, 0x01, 0, 0]);
    assert!(matches!(decode_records(&batch, DECOMPRESSION_LIMIT), Err(RecordError::Inflate { .. })));
    assert!(matches!(admit_batch(batch.into()), Err(RecordError::Inflate { .. })));
}

#[test]
fn non_utf8_header_key_is_rejected_regardless_of_compression() {
    // One record: attributes, two deltas, null key and value, one header with a key of one byte and no value.
    let record = [18, 0, 0, 0, 1, 1, 2, 2, 0xff, 1];
    let sections = [
        (Compression::None, record.to_vec()),
        (Compression::Zstd, zstd::bulk::compress(&record, 3).unwrap()),
        (Compression::Snappy, snap::raw::Encoder::new().compress_vec(&record).unwrap()),
    ];
    for (compression, section) in sections {
        let rejected = admit_batch(batch_with(compression, 1, &section).into()).unwrap_err();
        assert_eq!(
            rejected.to_string(),
            "record batch is malformed: a header key is not UTF-8",
            "{compression}"
        );
    }
}

#[test]
fn admission_corrects_max_timestamp() {
    let records = [(7_000, None, None, Vec::new()), (9_000, None, None, Vec::new())];
    for compression in Compression::ALL {
        for wrong_timestamp in [0, -1, i64::MAX] {
            let mut batch = build(compression, &records).to_vec();
            batch[35..43].copy_from_slice(&i64::to_be_bytes(wrong_timestamp));
            reseal(&mut batch);
            let (header, admitted) = admit_batch(batch.into()).unwrap();
            assert_eq!(header.max_timestamp, 9_000);
            assert_eq!(admitted, build(compression, &records));
        }
    }
}

#[test]
fn decompression_bomb_stops_at_limit() {
    // Compress 64 MiB of zeros with each codec and use the result as the record section of a batch.
    use std::io::Write;
    let zeros = vec![0; 64 << 20];
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    gzip.write_all(&zeros).unwrap();
    let mut lz4 = lz4_flex::frame::FrameEncoder::new(Vec::new());
    lz4.write_all(&zeros).unwrap();
    let bombs = [
        (Compression::Gzip, gzip.finish().unwrap()),
        (Compression::Lz4, lz4.finish().unwrap()),
        (Compression::Zstd, zstd::bulk::compress(&zeros, 3).unwrap()),
        (Compression::Snappy, snap::raw::Encoder::new().compress_vec(&zeros).unwrap()),
    ];
    for (compression, bomb) in bombs {
        let batch = batch_with(compression, 1, &bomb);
        let limit = inflate_limit(bomb.len(), DECOMPRESSION_LIMIT);
        assert!(limit <= DECOMPRESSION_LIMIT);
        match decode_records(&batch, DECOMPRESSION_LIMIT) {
            Err(RecordError::InflatedTooLarge { limit: hit }) => assert_eq!(hit, limit, "{compression}"),
            other => panic!("{compression}: {other:?}"),
        }
        let rejected = admit_batch(batch.into());
        assert!(matches!(rejected, Err(RecordError::InflatedTooLarge { .. })), "{compression}");
    }
}

#[test]
fn batches_of_one_request_share_decompression_budget() {
    let zeros = build(Compression::Zstd, &[(0, None, Some(vec![0; 600_000]), Vec::new())]);
    let mut budget = 1_000_000;
    admit_batch_within(zeros.clone(), &mut budget).unwrap();
    assert!((300_000..400_000).contains(&budget), "{budget}");
    let rejected = admit_batch_within(zeros.clone(), &mut budget);
    assert!(
        matches!(rejected, Err(RecordError::InflatedTooLarge { limit }) if limit == budget),
        "{rejected:?}"
    );
    admit_batch(zeros).unwrap();
}

#[test]
fn builder_output_never_exceeds_ratio_limit() {
    // 5 MiB of zeros would compress by a factor of about 1,000, so the builder stores them uncompressed.
    for compression in Compression::ALL {
        let zeros = vec![0; 5 << 20];
        let batch = build(compression, &[(0, None, Some(zeros.clone()), Vec::new())]);
        let records = decode_records(&batch, 8 << 20).unwrap();
        assert_eq!(records[0].value.as_deref(), Some(zeros.as_slice()), "{compression}");
    }
}

#[test]
fn large_text_stays_compressed_and_round_trips() {
    let text: Vec<u8> =
        (0..600_000_u32).flat_map(|i| format!("{} ", i.wrapping_mul(2_654_435_761)).into_bytes()).collect();
    for compression in [Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd] {
        let batch = build(compression, &[(0, None, Some(text.clone()), Vec::new())]);
        assert_eq!(validate_batch(&batch).unwrap().compression().unwrap(), compression);
        assert_eq!(decode_records(&batch, 16 << 20).unwrap()[0].value.as_deref(), Some(text.as_slice()));
    }
}

#[test]
fn split_stops_at_first_corrupt_batch() {
    let good = build(Compression::None, &[(0, None, None, Vec::new())]);
    let bytes = Bytes::from([good.as_ref(), &[0xff; 100], good.as_ref()].concat());
    let batches: Vec<_> = split_batches(bytes).collect();
    assert_eq!(batches.len(), 2);
    assert!(batches[0].is_ok() && batches[1].is_err());
}

#[cfg(feature = "grpc")]
mod protobuf {
    use altair_wire::pb;
    use prost::Message;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(1_000))]

        #[test]
        fn decoding_random_protobuf_bytes_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let _ = pb::ProduceRequest::decode(bytes.as_slice());
            let _ = pb::FetchRequest::decode(bytes.as_slice());
            let _ = pb::FetchResponse::decode(bytes.as_slice());
            let _ = pb::CreateTopicRequest::decode(bytes.as_slice());
            let _ = pb::GetMetadataResponse::decode(bytes.as_slice());
            if let Ok(detail) = pb::ErrorDetail::decode(bytes.as_slice()) {
                let _ = altair_wire::api_error::ApiError::from(detail).to_string();
            }
        }
    }
}
