//! Tests that the retention sizes limit the size of segments.

use disk::faulty::FaultyDisk;
use partition_log::{CompactionBounds, CompactionStepOutcome, LogConfig, PartitionLog, RetentionLimits};
use wire::ids::{LeaderEpoch, Offset};

use crate::common::{BatchSpec, LogTestHarness};

const MIB: u64 = 1 << 20;

/// Returns a log whose records have a little less than half a MiB each.
fn filled_log(config: LogConfig, records: usize) -> PartitionLog {
    let config = LogConfig { rolls_by_retention_size: true, ..config };
    let host = LogTestHarness::new(FaultyDisk::without_crashes(), config);
    host.prepare().unwrap();
    let (mut log, _) = host.open().unwrap();
    let batch = BatchSpec { epoch: 1, timestamps: vec![0], value_len: 520_000 }.batch();
    for _ in 0..records {
        log.append(batch.clone(), LeaderEpoch(1), 0).unwrap();
    }
    log
}

fn limited_to(bytes: u64) -> LogConfig {
    LogConfig { retention_bytes: Some(bytes), ..LogConfig::default() }
}

#[test]
fn log_keeps_its_retention_size_and_at_most_an_eighth_more() {
    let mut log = filled_log(limited_to(16 * MIB), 42);
    assert_eq!(log.segment_count(), 11);
    log.set_log_start(log.retention_target(None).unwrap()).unwrap();
    assert!((16 * MIB..18 * MIB).contains(&log.size_bytes()), "{}", log.size_bytes());
}

#[test]
fn compaction_does_not_merge_the_segments_that_retention_needs() {
    let mut log = filled_log(limited_to(MIB), 8);
    let bounds = CompactionBounds { end: log.next_offset(), tombstone_end: Offset(0) };
    let mut round = log.start_compaction(bounds, []).unwrap();
    while !matches!(round.step().unwrap(), CompactionStepOutcome::Done { .. }) {}
    assert_eq!(log.retention_target(None), Some(Offset(4)));
}

#[test]
fn segments_grow_while_retention_is_held_back() {
    assert_eq!(filled_log(limited_to(1), 31 * 2 + 2 * 4).segment_count(), 33);
}

#[test]
fn small_local_retention_size_causes_uploads_but_no_small_objects() {
    let local = RetentionLimits { age_ms: None, size_bytes: Some(MIB) };
    let log = filled_log(LogConfig { local_retention: Some(local), ..LogConfig::default() }, 33);
    assert_eq!(log.next_upload(local, 0).unwrap().offsets, Offset(0)..Offset(32));
}
