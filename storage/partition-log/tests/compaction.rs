//! Tests log compaction against a model of the records that must remain.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use disk::Disk;
use disk::faulty::FaultyDisk;
use partition_log::{
    CompactionBounds, CompactionStepOutcome, LogConfig, LogStateSnapshot, PartitionLog, ReadOutcome,
};
use proptest::prelude::*;
use wire::ids::{LeaderEpoch, Offset, ProducerId};
use wire::limits::INFLATED_BYTES_MAX;
use wire::record::{Compression, RecordBatchBuilder, decode_records, marker};

/// The key and value of a record. Both are optional.
type KeyValue = (Option<u8>, Option<u16>);
type RecordsByOffset = BTreeMap<u64, KeyValue>;

fn config(segment_bytes: u64) -> LogConfig {
    LogConfig { segment_bytes, tail_cache_bytes: 0, ..LogConfig::default() }
}

fn open(disk: &FaultyDisk, segment_bytes: u64, state: Option<LogStateSnapshot>) -> PartitionLog {
    PartitionLog::open(Arc::new(disk.clone()), Path::new("/log"), config(segment_bytes), state, None)
        .unwrap()
        .0
}

fn batch(records: &[KeyValue], compression: Compression) -> Bytes {
    let mut builder = RecordBatchBuilder::new(compression);
    for (n, (key, value)) in (0_i64..).zip(records) {
        let value = value.map(|value| [&value.to_le_bytes()[..], &[7; 60]].concat());
        builder.push(n, key.as_ref().map(std::slice::from_ref), value.as_deref(), &[]);
    }
    builder.build().unwrap()
}

fn append(log: &mut PartitionLog, records: &[KeyValue], all: &mut RecordsByOffset) {
    let compression = if records.len().is_multiple_of(2) { Compression::Lz4 } else { Compression::None };
    let epoch = LeaderEpoch(u32::try_from(all.len() / 40).unwrap());
    let appended = log.append(batch(records, compression), epoch, 5).unwrap();
    all.extend((appended.base_offset.0..).zip(records.iter().copied()));
}

/// Reads the entire log like a consumer, continuing from the end of each response.
fn read(log: &PartitionLog) -> RecordsByOffset {
    let (reader, end) = (log.reader(), log.next_offset());
    let (mut position, mut remaining) = (log.log_start(), RecordsByOffset::new());
    while position < end {
        let ReadOutcome::Data(batches) = reader.read(position, end, 500, false).unwrap() else {
            panic!("a blocking read never returns WouldBlock")
        };
        let mut last = None;
        for record in batches.iter().flat_map(|batch| decode_records(batch, INFLATED_BYTES_MAX).unwrap()) {
            last = Some(record.offset);
            let value = record.value.map(|value| u16::from_le_bytes([value[0], value[1]]));
            if record.offset >= position {
                remaining.insert(record.offset.0, (record.key.map(|key| key[0]), value));
            }
        }
        assert!(
            last.is_some_and(|last| last >= position),
            "a read at offset {position} should make progress"
        );
        position = Offset(last.unwrap().0 + 1);
    }
    remaining
}

fn compact(log: &mut PartitionLog, bounds: CompactionBounds) -> u64 {
    let mut round = log.start_compaction(bounds, []).unwrap();
    loop {
        if let CompactionStepOutcome::Done { removed, .. } = round.step().unwrap() {
            return removed;
        }
    }
}

/// The model: applies the compaction rules to all records that were ever appended.
fn expected_records(all: &RecordsByOffset, bounds: CompactionBounds) -> RecordsByOffset {
    let below = || all.iter().filter(|(offset, _)| **offset < bounds.end.0);
    let newest: BTreeMap<u8, u64> =
        below().filter_map(|(offset, (key, _))| Some(((*key)?, *offset))).collect();
    let last = below().next_back().map(|(offset, _)| *offset);
    let is_retained = |offset: u64, (key, value): KeyValue| {
        let is_newest = key.is_none_or(|key| newest.get(&key) == Some(&offset));
        let is_deleted = key.is_some() && value.is_none() && offset < bounds.tombstone_end.0;
        offset >= bounds.end.0 || Some(offset) == last || is_newest && !is_deleted
    };
    all.iter()
        .filter(|(offset, pair)| is_retained(**offset, **pair))
        .map(|(offset, pair)| (*offset, *pair))
        .collect()
}

/// What a broker has persisted for a log: its last state, and that state's end offset.
type SavedState = (LogStateSnapshot, u64);

/// Flushes the log and deletes the replaced segments that no state references any more.
fn save(log: &mut PartitionLog) -> SavedState {
    let (replacements, state) = (log.replacement_count(), log.state());
    log.flush().unwrap();
    log.reader().remove_replaced(replacements + 1).unwrap();
    let state = LogStateSnapshot::decode(&state.encode()).unwrap();
    let end = state.next_offset.0;
    (state, end)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Mixes compaction rounds with increasing bounds (some interrupted), appends and power failures. The
    /// remaining records must match the last bounds.
    #[test]
    fn newest_record_per_key_survives_compaction_and_power_failures(
        steps in proptest::collection::vec((records(), 0_u8..12), 10..60),
        segment_bytes in 300_u64..3000,
        seed in any::<u64>(),
    ) {
        let disk = FaultyDisk::new(seed);
        let mut log = open(&disk, segment_bytes, None);
        let mut saved = save(&mut log);
        let (mut all, mut bounds) = (RecordsByOffset::new(), CompactionBounds::default());
        let mut unflushed = Vec::new();
        for (records, action) in steps {
            append(&mut log, &records, &mut all);
            unflushed.push(records);
            match action {
                0..=2 => {
                    bounds = CompactionBounds { end: log.next_offset(), tombstone_end: bounds.end };
                    compact(&mut log, bounds);
                    prop_assert_eq!(read(&log), expected_records(&all, bounds));
                }
                3 => {
                    bounds.end = log.next_offset();
                    let mut round = log.start_compaction(bounds, []).unwrap();
                    (0..seed % 7).for_each(|_| _ = round.step().unwrap());
                }
                4 | 5 => (saved, unflushed) = (save(&mut log), Vec::new()),
                6 => {
                    disk.crash();
                    log = open(&disk, segment_bytes, Some(saved.0.clone()));
                    // Replay the rest, as the WAL would.
                    let mut replayed = all.range(..saved.1).map(|(offset, pair)| (*offset, *pair)).collect();
                    unflushed.iter().for_each(|records| append(&mut log, records, &mut replayed));
                    prop_assert_eq!(&replayed, &all);
                    compact(&mut log, bounds);
                    prop_assert_eq!(read(&log), expected_records(&all, bounds));
                }
                _ => {}
            }
        }
        bounds = CompactionBounds { end: log.next_offset(), tombstone_end: log.next_offset() };
        compact(&mut log, bounds);
        prop_assert_eq!(read(&log), expected_records(&all, bounds));
    }
}

fn records() -> impl Strategy<Value = Vec<KeyValue>> {
    let (key, value) =
        (proptest::option::weighted(0.9, 0_u8..12), proptest::option::weighted(0.8, any::<u16>()));
    proptest::collection::vec((key, value), 1..9)
}

#[test]
fn replaced_segments_are_deleted_once_unreferenced() {
    let disk = FaultyDisk::new(1);
    let mut log = open(&disk, 64 << 10, None);
    let mut all = RecordsByOffset::new();
    (0..2000_u16).for_each(|n| append(&mut log, &[(Some(3), Some(n)), (Some(4), Some(n))], &mut all));
    let end = log.next_offset();
    let segments = || {
        let names = disk.list(Path::new("/log")).unwrap().into_iter().map(|entry| entry.name);
        names.filter(|name| name.ends_with(".log") || name.starts_with("compacted")).collect::<Vec<_>>()
    };
    let before = segments().len();
    assert_eq!(compact(&mut log, CompactionBounds { end, ..CompactionBounds::default() }), 3998);
    assert_eq!(
        (read(&log).len(), log.segment_count()),
        (2, 2),
        "expected one compacted segment and one active segment"
    );
    assert!(log.size_bytes() < 500, "{}", log.size_bytes());
    log.reader().remove_replaced(log.replacement_count()).unwrap();
    assert_eq!(
        segments().len(),
        before + 2,
        "replaced segments should remain while the last persisted state references them"
    );
    (0..2).for_each(|_| _ = save(&mut log));
    assert_eq!(segments(), ["00000000000000004000.log", "compacted-1"]);
    assert_eq!(read(&log).len(), 2);
}

#[test]
fn records_expire_on_time_however_often_their_segments_are_rewritten() {
    let mut log = open(&FaultyDisk::new(1), 1 << 20, None);
    log.configure(LogConfig { retention_ms: Some(8_000), ..config(1 << 20) });
    // Each batch has a unique key, plus a shared key that makes the next round rewrite its segment.
    for step in 0..100_u8 {
        let now_ms = i64::from(step) * 250;
        let records = [(Some(step), Some(1)), (Some(255), Some(1))];
        log.append(batch(&records, Compression::None), LeaderEpoch(0), now_ms).unwrap();
        let end = log.next_offset();
        compact(&mut log, CompactionBounds { end, ..CompactionBounds::default() });
        if let Some(target) = log.retention_target(Some(now_ms)) {
            log.set_log_start(target).unwrap();
        }
        let oldest = read(&log).into_values().find_map(|(key, _)| key).unwrap();
        let age_ms = now_ms - i64::from(oldest) * 250;
        assert!(
            (now_ms.min(8_000)..=9_000).contains(&age_ms),
            "the oldest record is {age_ms} ms old at {now_ms}"
        );
        assert!(log.segment_count() <= 10, "segments within one roll interval should still be merged");
    }
}

#[test]
fn abort_marker_is_removed_below_the_tombstone_bound() {
    let mut log = open(&FaultyDisk::new(1), 1 << 20, None);
    for _ in 0..2 {
        log.append(marker(ProducerId(1), 0, false, 5).unwrap(), LeaderEpoch(0), 5).unwrap();
    }
    log.append(batch(&[(Some(1), Some(1))], Compression::None), LeaderEpoch(0), 5).unwrap();
    let end = log.next_offset();
    for (tombstones, remaining) in [(0, &[0, 1, 2][..]), (1, &[1, 2]), (3, &[2])] {
        compact(&mut log, CompactionBounds { end, tombstone_end: Offset(tombstones) });
        assert_eq!(read(&log).into_keys().collect::<Vec<_>>(), remaining);
    }
}
