//! Tests of the rewrite of a segment that contains the log start.

use disk::faulty::FaultyDisk;
use partition_log::{LogConfig, LogError, PartitionLog};
use wire::ids::Offset;
use wire::record::decode_records;

use crate::common::{BatchSpec, LogTestHarness, read_all};

const RECORDS: u64 = 36;

/// Returns a log with one segment of 12 batches, each with three records.
fn populated_log(seed: u64) -> (LogTestHarness, PartitionLog) {
    let config = LogConfig { segment_bytes: 100_000, tail_cache_bytes: 0, ..LogConfig::default() };
    let host = LogTestHarness::with_wal(FaultyDisk::new(seed), config);
    host.prepare().unwrap();
    let (mut log, _) = host.open().unwrap();
    for _ in 0..RECORDS / 3 {
        host.append(&mut log, &BatchSpec { epoch: 1, timestamps: vec![1, 2, 3], value_len: 100 }).unwrap();
        host.flush(&mut log).unwrap();
    }
    (host, log)
}

fn remove_prefix(host: &LogTestHarness, log: &mut PartitionLog) -> Result<(), LogError> {
    if let Some(mut removal) = log.start_prefix_removal()? {
        while removal.step()?.is_some() {}
    }
    host.flush(log)?;
    assert_eq!(log.reader().has_replaced_segments(), log.reader().has_deletable_segments());
    host.flush(log)?;
    log.reader().remove_replaced(u64::MAX)
}

/// Returns the offsets of the records in the batches from the log start on.
fn stored_offsets(log: &PartitionLog) -> Vec<u64> {
    let batches = read_all(log).unwrap();
    batches
        .iter()
        .flat_map(|batch| decode_records(batch, 1 << 20).unwrap())
        .map(|record| record.offset.0)
        .collect()
}

#[test]
fn rewrite_keeps_exactly_the_records_from_the_log_start() {
    for log_start in 1..RECORDS {
        let (host, mut log) = populated_log(1);
        assert_eq!(log.reader().measure_deleted_prefix().unwrap(), None);
        log.set_log_start(Offset(log_start)).unwrap();
        let (deleted, retained) = log.reader().measure_deleted_prefix().unwrap().unwrap();
        assert_eq!(deleted + retained, log.size_bytes());
        remove_prefix(&host, &mut log).unwrap();
        assert_eq!(log.reader().measure_deleted_prefix().unwrap(), None, "{log_start}");
        assert_eq!(host.config.wal_files.referenced_bytes(), 0);
        host.append(&mut log, &BatchSpec { epoch: 1, timestamps: vec![4], value_len: 1 }).unwrap();
        host.flush(&mut log).unwrap();
        host.disk.crash();
        assert_eq!(stored_offsets(&host.open().unwrap().0), Vec::from_iter(log_start..=RECORDS));
    }
}

#[test]
fn log_start_may_advance_during_the_rewrite() {
    for log_start in [20, RECORDS] {
        let (host, mut log) = populated_log(1);
        log.set_log_start(Offset(4)).unwrap();
        let mut removal = log.start_prefix_removal().unwrap().unwrap();
        log.set_log_start(Offset(log_start)).unwrap();
        while removal.step().unwrap().is_some() {}
        drop(removal);
        remove_prefix(&host, &mut log).unwrap();
        assert_eq!(stored_offsets(&host.open().unwrap().0), Vec::from_iter(log_start..RECORDS));
    }
}

#[test]
fn power_failure_at_any_operation_keeps_the_retained_records() {
    for fail_at in 1.. {
        let (host, mut log) = populated_log(fail_at);
        log.set_log_start(Offset(10)).unwrap();
        host.flush(&mut log).unwrap();
        host.disk.power_off_at(fail_at);
        if remove_prefix(&host, &mut log).is_ok() {
            assert!(fail_at > 20, "the rewrite has too few operations: {fail_at}");
            break;
        }
        host.disk.crash();
        let (mut log, _) = host.open().unwrap();
        assert!(stored_offsets(&log).ends_with(&Vec::from_iter(10..RECORDS)), "{fail_at}");
        remove_prefix(&host, &mut log).unwrap();
        assert_eq!(stored_offsets(&log), Vec::from_iter(10..RECORDS));
    }
}
