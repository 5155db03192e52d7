//! Tests that settings cannot give a log an unbounded number of small segments.

use disk::faulty::FaultyDisk;
use partition_log::{LogConfig, LogStateSnapshot, MAX_SMALL_SEGMENTS};
use wire::ids::{LeaderEpoch, Offset};

use crate::common::{BatchSpec, LogTestHarness, small_config};

// Limit: Local segments per partition
#[test]
fn log_with_the_most_small_segments_lets_its_active_segment_grow() {
    let host =
        LogTestHarness::new(FaultyDisk::without_crashes(), LogConfig { segment_bytes: 1, ..small_config(0) });
    host.prepare().unwrap();
    let (mut log, _) = host.open().unwrap();
    let batch = BatchSpec { epoch: 1, timestamps: vec![0], value_len: 1 }.batch();
    for _ in 0..MAX_SMALL_SEGMENTS + 2 {
        log.append(batch.clone(), LeaderEpoch(1), 0).unwrap();
    }
    let stored = LogStateSnapshot::decode(&log.state().encode()).unwrap();
    assert_eq!((stored.segments.len(), stored.next_offset), (100_000, Offset(100_002)));
    log.set_log_start(Offset(2)).unwrap();
    log.append(batch, LeaderEpoch(1), 0).unwrap();
    assert_eq!(log.segment_count(), 99_999);
}
