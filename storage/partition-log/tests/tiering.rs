//! Tests the upload schedule, both retentions and the disk usage of a tiered log.

use disk::Disk;
use disk::faulty::FaultyDisk;
use partition_log::{
    LogConfig, LogError, LogStateSnapshot, MAX_REMOTE_SEGMENTS, PartitionLog, RetentionLimits, TieringChange,
};
use wire::ids::{LeaderEpoch, Offset};
use wire::record::filler;

use crate::common::{BatchSpec, LogTestHarness, add_remote, append, remote_ranges, small_config};

const LOCAL: RetentionLimits = RetentionLimits { age_ms: Some(1_000), size_bytes: None };

fn input(time_ms: i64) -> BatchSpec {
    BatchSpec { epoch: 1, timestamps: vec![time_ms], value_len: 150 }
}

fn batch_bytes() -> u64 {
    input(0).batch().len() as u64
}

/// Returns a log with five records per segment, whose append times equal their offsets.
fn tiered_log(records: i64) -> (LogTestHarness, PartitionLog) {
    let config =
        LogConfig { local_retention: Some(LOCAL), segment_bytes: 5 * batch_bytes(), ..small_config(0) };
    let host = LogTestHarness::with_wal(FaultyDisk::new(1), config);
    host.prepare().unwrap();
    let (mut log, _) = host.open().unwrap();
    for time_ms in 0..records {
        host.append(&mut log, &input(time_ms)).unwrap();
        if time_ms == 0 {
            // Only a log that was busy before its last flush links to WAL files.
            host.flush(&mut log).unwrap();
        }
    }
    (host, log)
}

fn commit(log: &mut PartitionLog, (base, next): (u64, u64)) {
    let change = add_remote(log.remote_segments().revision(), base..next, (next - base) * batch_bytes());
    log.apply_tiering_change(change).unwrap();
}

fn due(log: &PartitionLog, now_ms: i64) -> Option<(u64, u64)> {
    log.next_upload(LOCAL, now_ms).map(|range| (range.offsets.start.0, range.offsets.end.0))
}

fn set_local_start(log: &mut PartitionLog, offset: u64) {
    log.apply_tiering_change(TieringChange::SetLocalStart(Offset(offset))).unwrap();
}

#[test]
fn idle_log_is_uploaded_and_releases_its_segments_and_wal_files() {
    let (host, mut log) = tiered_log(17);
    log.set_log_start(Offset(2)).unwrap();
    assert_eq!((due(&log, 20), log.upload_lag_bytes(LOCAL, 20)), (Some((2, 5)), 13 * batch_bytes()));
    assert_eq!(log.local_retention_target(LOCAL, Some(9_000)), None, "nothing is uploaded");
    commit(&mut log, (2, 5));
    assert_eq!([due(&log, 104), due(&log, 105)], [None, Some((5, 15))], "small segments are merged");
    commit(&mut log, (5, 15));
    assert_eq!([due(&log, 1_014), due(&log, 1_015)], [None, Some((15, 17))]);
    commit(&mut log, (15, 17));
    let targets = [1_004, 1_005, 1_017].map(|now_ms| log.local_retention_target(LOCAL, Some(now_ms)));
    assert_eq!(targets, [None, Some(Offset(5)), Some(Offset(17))]);
    assert!(host.config.wal_files.referenced_bytes() > 0);
    set_local_start(&mut log, 17);
    host.flush(&mut log).unwrap();
    assert_eq!((log.size_bytes(), host.config.wal_files.referenced_bytes(), due(&log, 9_000)), (0, 0, None));
    assert!(host.disk.list(&host.dir).unwrap().iter().all(|entry| !entry.name.starts_with('0')));
    let floor = disk::framed_file::read_framed(&host.disk, &host.dir.join("log-start.floor"), *b"ALTRFLOR");
    assert_eq!(floor.unwrap().1, [2, 0, 0, 0, 0, 0, 0, 0, 17, 0, 0, 0, 0, 0, 0, 0]);
}

#[test]
fn replica_that_rolled_elsewhere_closes_its_segment_and_continues_at_the_remote_end() {
    let (_host, mut log) = tiered_log(8);
    commit(&mut log, (0, 7));
    append(&mut log, &input(8)).unwrap();
    assert_eq!((log.segment_count(), due(&log, 500)), (3, Some((7, 8))));
    assert_eq!(log.local_retention_target(LOCAL, Some(9_000)), Some(Offset(5)));
}

#[test]
fn only_an_adjacent_segment_within_the_log_is_added() {
    let (_host, mut log) = tiered_log(10);
    for range in [(1, 5), (0, 5), (4, 8), (6, 8), (5, 5), (5, 11)] {
        commit(&mut log, range);
    }
    assert_eq!(remote_ranges(&log), [(0, 5)]);
    log.skip_to(Offset(50)).unwrap();
    append(&mut log, &input(10)).unwrap();
    assert_eq!((remote_ranges(&log), due(&log, 9_000)), (vec![], Some((50, 51))));
}

#[test]
fn total_retention_counts_every_byte_once() {
    let (host, mut log) = tiered_log(20);
    commit(&mut log, (0, 5));
    commit(&mut log, (5, 10));
    for local_start in [0, 5, 10] {
        set_local_start(&mut log, local_start);
        assert_eq!(log.bytes_between(Offset(2)..Offset(20)), 18 * batch_bytes());
        for (records, target) in [(16, None), (15, Some(5)), (10, Some(10)), (1, Some(15))] {
            log.configure(LogConfig {
                retention_bytes: Some(records * batch_bytes()),
                ..host.config.clone()
            });
            assert_eq!(log.retention_target(None), target.map(Offset));
        }
        log.configure(LogConfig { retention_ms: Some(100), ..host.config.clone() });
        let targets = [104, 105, 115].map(|now_ms| log.retention_target(Some(now_ms)));
        assert_eq!(targets, [None, Some(Offset(5)), Some(Offset(15))]);
    }
    commit(&mut log, (10, 13));
    log.configure(LogConfig { retention_bytes: Some(16 * batch_bytes()), ..host.config.clone() });
    assert_eq!(log.retention_target(None), None, "a partly uploaded segment must not count twice");
}

#[test]
fn local_size_retention_counts_only_local_bytes() {
    let (_host, mut log) = tiered_log(20);
    commit(&mut log, (0, 20));
    let local = RetentionLimits { age_ms: None, size_bytes: Some(6 * batch_bytes()) };
    assert_eq!(log.local_retention_target(local, None), Some(Offset(10)));
    set_local_start(&mut log, 10);
    assert_eq!(log.local_retention_target(local, None), None);
}

#[test]
fn range_that_unclean_recovery_lost_does_not_block_uploads() {
    let (_host, mut log) = tiered_log(17);
    commit(&mut log, (0, 5));
    log.delete_local_below(Offset(10));
    assert!(log.next_upload(LOCAL, 500).unwrap().is_lost);
    assert_eq!(due(&log, 500), Some((5, 10)));
    commit(&mut log, (5, 10));
    assert!(!log.next_upload(LOCAL, 500).unwrap().is_lost);
}

#[test]
fn trickle_is_uploaded_less_often_as_the_list_grows() {
    let (host, mut log) = tiered_log(0);
    log.configure(LogConfig { segment_bytes: 1 << 30, ..host.config.clone() });
    for now_ms in (0..2_000).map(|second| second * 1_000) {
        append(&mut log, &input(now_ms)).unwrap();
        if let Some(range) = due(&log, now_ms) {
            commit(&mut log, range);
            set_local_start(&mut log, range.1);
        }
    }
    // Upload n waits n tenths of a second, so 2,000 seconds allow 200 uploads.
    assert!((180..=200).contains(&log.remote_segments().len()), "{}", log.remote_segments().len());
}

// Limit: Remote segments per partition
#[test]
fn full_list_stops_uploads() {
    let (host, _) = tiered_log(0);
    let end = MAX_REMOTE_SEGMENTS as u64;
    let state =
        LogStateSnapshot { local_start: Some(Offset(end)), next_offset: Offset(end), ..Default::default() };
    let (mut log, _) =
        PartitionLog::open(std::sync::Arc::new(host.disk), &host.dir, host.config, Some(state), None)
            .unwrap();
    for base in 0..end {
        log.apply_tiering_change(add_remote(base, base..base + 1, 1)).unwrap();
    }
    assert!(log.state().encode().len() < 8 << 20);
    append(&mut log, &input(0)).unwrap();
    assert_eq!(due(&log, i64::MAX), None);
    log.set_log_start(Offset(1)).unwrap();
    assert_eq!(due(&log, i64::MAX), Some((end, end + 1)));
}

#[test]
fn read_that_races_with_local_deletion_fails_only_as_below_local_start() {
    let (host, mut log) = tiered_log(100);
    commit(&mut log, (0, 100));
    let reader = log.reader();
    let reads = std::thread::spawn(move || {
        let mut from = Offset(0);
        while from < Offset(100) {
            match reader.read(from, Offset(100), usize::MAX, false) {
                Ok(_) => {}
                Err(LogError::BelowLocalStart { local_start, .. }) => from = local_start,
                Err(error) => panic!("{error:?}"),
            }
        }
    });
    for offset in (4..=100).step_by(4) {
        set_local_start(&mut log, offset);
        host.flush(&mut log).unwrap();
    }
    reads.join().unwrap();
}

#[test]
fn gap_does_not_dilute_size_estimates() {
    let (_host, mut log) = tiered_log(2);
    log.append(filler(0..1 << 31, LeaderEpoch(1)), LeaderEpoch(1), 2).unwrap();
    let after = log.append(input(3).batch(), LeaderEpoch(1), 3).unwrap();
    assert_eq!(log.bytes_between(Offset(0)..Offset(2)), 2 * batch_bytes());
    assert_eq!(log.bytes_between(after.base_offset..after.next_offset), batch_bytes());
}
