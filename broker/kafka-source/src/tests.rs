//! Tests how Kafka's responses are interpreted, with logs in the form in which Kafka stores them.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use wire::error_code::ErrorCode;
use wire::ids::{LeaderEpoch, Offset, ProducerId};
use wire::limits::INFLATED_BYTES_MAX;
use wire::record::{self, Compression, RecordBatchBuilder};

use super::cluster_metadata::format_address;
use super::committed_batches::{CommittedBatches, extract_committed};
use super::fuzz::fuzz_response;
use super::topic_settings::convert_configs;
use kafka_server::apis::fetch::AbortedTransaction;
use kafka_server::topic_configs::{ConfigEntry, SOURCE_BROKER, SOURCE_DEFAULT, SOURCE_TOPIC};

const TIMESTAMP_MS: i64 = 1_700_000_000_000;

fn data_batch(base_offset: u64, count: u64, compression: Compression) -> Vec<u8> {
    let mut builder = RecordBatchBuilder::new(compression);
    for offset in base_offset..base_offset + count {
        builder.push(TIMESTAMP_MS, None, Some(offset.to_string().as_bytes()), &[]);
    }
    let mut batch = builder.build().unwrap().to_vec();
    record::stamp(&mut batch, Offset(base_offset), LeaderEpoch(0));
    batch
}

/// Builds a marker as Kafka does: with a producer ID, but without a sequence number.
fn kafka_marker(offset: u64, producer: u64, is_commit: bool) -> Vec<u8> {
    let mut batch = record::marker(ProducerId(producer), 0, is_commit, TIMESTAMP_MS).unwrap().to_vec();
    record::set_producer(&mut batch, ProducerId(producer), 0, u32::MAX);
    record::stamp(&mut batch, Offset(offset), LeaderEpoch(0));
    batch
}

fn records(committed: &CommittedBatches) -> Vec<record::OwnedRecord> {
    let batches = record::split_batches(Bytes::copy_from_slice(&committed.batches)).map(Result::unwrap);
    batches.flat_map(|(_, batch)| record::decode_records(&batch, INFLATED_BYTES_MAX).unwrap()).collect()
}

fn offsets(committed: &CommittedBatches) -> Vec<u64> {
    records(committed).iter().map(|record| record.offset.0).collect()
}

/// A partition with interleaved transactions, and the offsets that a `read_committed` consumer must see.
#[derive(Debug, Default)]
struct ModelLog {
    /// Each batch with the offset after it.
    batches: Vec<(u64, Vec<u8>)>,
    end: u64,
    open: BTreeMap<u64, Vec<u64>>,
    /// Each aborted transaction with the offset of its marker.
    aborted: Vec<(AbortedTransaction, u64)>,
    committed: Vec<u64>,
}

impl ModelLog {
    /// Producer 0 writes outside transactions.
    fn write(&mut self, producer: u64, count: u64, compression: Compression) {
        let mut batch = data_batch(self.end, count, compression);
        if producer == 0 {
            self.committed.extend(self.end..self.end + count);
        } else {
            record::set_transaction(&mut batch, ProducerId(producer), 0, 0);
            self.open.entry(producer).or_default().extend(self.end..self.end + count);
        }
        self.end += count;
        self.batches.push((self.end, batch));
    }

    fn end_transaction(&mut self, producer: u64, is_commit: bool) {
        let Some(offsets) = self.open.remove(&producer) else { return };
        if is_commit {
            self.committed.extend(offsets);
        } else {
            let (producer_id, first_offset) = (producer.cast_signed(), offsets[0].cast_signed());
            self.aborted.push((AbortedTransaction { producer_id, first_offset }, self.end));
        }
        self.batches.push((self.end + 1, kafka_marker(self.end, producer, is_commit)));
        self.end += 1;
    }

    fn last_stable_offset(&self) -> u64 {
        self.open.values().map(|offsets| offsets[0]).min().unwrap_or(self.end)
    }

    /// Responds as Kafka does: with the first batch in full, and then up to the size limit.
    fn fetch(&self, offset: u64, max_bytes: usize) -> CommittedBatches {
        let batches: Vec<&[u8]> =
            self.batches.iter().filter(|(end, _)| *end > offset).map(|(_, batch)| batch.as_slice()).collect();
        let mut log = batches.concat();
        log.truncate(max_bytes.max(batches[0].len()));
        let aborted = self.aborted.iter().filter(|(_, marker)| *marker >= offset);
        let aborted = aborted.map(|(transaction, _)| transaction.clone()).collect();
        extract_committed(log.into(), offset..self.last_stable_offset(), aborted).unwrap()
    }
}

fn model_log() -> impl Strategy<Value = ModelLog> {
    let codecs =
        vec![Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];
    proptest::collection::vec((0_u64..4, 0_u64..5, select(codecs)), 1..25).prop_map(|steps| {
        let mut log = ModelLog::default();
        log.write(0, 2, Compression::None);
        for (producer, action, compression) in steps {
            match action {
                0 | 4 => log.end_transaction(producer, action == 4),
                count => log.write(producer, count, compression),
            }
        }
        log.committed.sort_unstable();
        log
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn fetches_of_any_size_return_exactly_the_committed_records(
        log in model_log(),
        start in any::<Index>(),
        max_bytes in 1_usize..600,
    ) {
        let stable = log.last_stable_offset();
        let start = start.index(usize::try_from(stable).unwrap()) as u64;
        let (mut position, mut copied) = (start, Vec::new());
        while position < stable {
            let fetched = log.fetch(position, max_bytes);
            prop_assert!(fetched.next_offset > position && !fetched.has_compacted_gap);
            copied.extend(offsets(&fetched).into_iter().filter(|offset| *offset >= start));
            position = fetched.next_offset;
        }
        let expected: Vec<u64> = log.committed.iter().copied().filter(|offset| (start..stable).contains(offset)).collect();
        prop_assert_eq!((copied, position), (expected, stable));
    }

    #[test]
    fn corrupt_logs_yield_only_valid_batches(
        log in model_log(),
        changes in proptest::collection::vec((any::<Index>(), any::<u8>()), 0..4),
    ) {
        let mut input = vec![0_u8];
        input.extend(log.batches.iter().flat_map(|(_, batch)| batch));
        for (position, byte) in changes {
            let position = position.index(input.len());
            input[position] = byte;
        }
        fuzz_response(&input);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    /// Small bytes are plausible lengths, so that decoding gets deep into the message.
    #[test]
    fn arbitrary_responses_do_not_panic(input in proptest::collection::vec(prop_oneof![0_u8..4, any::<u8>()], 0..200)) {
        fuzz_response(&input);
    }
}

#[test]
fn compacted_batches_keep_their_offsets_and_timestamps() {
    let thinned = record::retain_records(&data_batch(10, 5, Compression::Lz4), |offset| offset.0 % 2 == 1);
    let mut with_delete_horizon = thinned.unwrap().unwrap().to_vec();
    with_delete_horizon[22] |= 1 << 6;
    record::seal(&mut with_delete_horizon);
    let empty = record::filler(14..20, LeaderEpoch(0)).to_vec();
    let mut with_append_time = data_batch(20, 1, Compression::None);
    record::set_append_time(&mut with_append_time, 42);
    let log = [with_delete_horizon, empty, with_append_time].concat();
    let committed = extract_committed(log.into(), 3..21, Vec::new()).unwrap();
    let found: Vec<_> =
        records(&committed).iter().map(|record| (record.offset.0, record.timestamp_ms)).collect();
    assert_eq!(found, [(11, TIMESTAMP_MS), (13, TIMESTAMP_MS), (20, 42)]);
    assert_eq!((committed.next_offset, committed.has_compacted_gap), (21, true));
}

#[test]
fn records_before_an_unusable_batch_are_copied_and_then_it_is_reported() {
    let mut legacy = vec![0; 34];
    (legacy[11], legacy[16]) = (22, 1);
    let mut corrupt = data_batch(2, 1, Compression::None);
    record::set_transaction(&mut corrupt, ProducerId(1), 0, 0);
    corrupt[30] ^= 1;
    for (batch, code, text) in [
        (legacy, ErrorCode::UnsupportedVersion, "message format v1"),
        (corrupt, ErrorCode::CorruptBatch, "checksum"),
    ] {
        let log = [data_batch(0, 2, Compression::None), batch.clone()].concat();
        assert_eq!(offsets(&extract_committed(log.into(), 0..9, Vec::new()).unwrap()), [0, 1]);
        let error = extract_committed(batch.into(), 2..9, Vec::new()).unwrap_err();
        assert!(error.code == code && error.message.contains(text), "{error}");
    }
}

fn config(name: &str, value: &str, config_source: i8) -> ConfigEntry {
    ConfigEntry { name: name.to_owned(), value: Some(value.to_owned()), config_source, ..Default::default() }
}

fn pairs(map: &BTreeMap<String, String>) -> Vec<(&str, &str)> {
    map.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect()
}

#[test]
fn effective_configs_are_copied_and_unsupported_ones_are_listed() {
    let converted = convert_configs(&[
        config("retention.ms", "-1", SOURCE_BROKER),
        config("delete.retention.ms", "86400000", SOURCE_DEFAULT),
        config("segment.bytes", "1073741824", SOURCE_DEFAULT),
        config("segment.ms", "1000", SOURCE_TOPIC),
        config("flush.ms", "1000", SOURCE_BROKER),
        config("max.message.bytes", "20000000", SOURCE_BROKER),
        config("unclean.leader.election.enable", "true", SOURCE_TOPIC),
        config("vendor.\u{1b}option", "1", SOURCE_TOPIC),
    ]);
    assert_eq!(
        pairs(&converted.settings),
        [("delete_retention_ms", "86400000"), ("max_batch_bytes", "11534336"), ("retention_ms", "none")]
    );
    assert_eq!(pairs(&converted.labels), [("kafka/segment.ms", "1000")]);
    assert_eq!(
        converted.unsupported,
        ["max.message.bytes", "unclean.leader.election.enable", "vendor.option"]
    );
}

#[test]
fn empty_cleanup_policy_is_copied() {
    let converted = convert_configs(&[
        config("cleanup.policy", "", SOURCE_TOPIC),
        config("retention.ms", "1000", SOURCE_TOPIC),
    ]);
    assert_eq!(pairs(&converted.settings), [("cleanup_policy", "none"), ("retention_ms", "1000")]);
}

#[test]
fn advertised_hosts_become_safe_addresses() {
    assert_eq!(format_address("::1", 9092), "[::1]:9092");
    assert_eq!(format_address("kafka-1\n<b>", 9092), "kafka-1??b?:9092");
}
