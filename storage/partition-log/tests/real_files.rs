//! Tests the log on real files: append, roll, flush, reopen and advance the log start.

use std::sync::Arc;

use disk::{Disk, OsDisk};
use partition_log::PartitionLog;
use wire::ids::Offset;

use crate::common::{BatchSpec, append, read_all, small_config};

#[test]
fn log_on_real_files_can_be_reopened_and_trimmed() {
    let temp_dir = tempfile::tempdir().unwrap();
    let (disk, dir) = (Arc::new(OsDisk::new()), temp_dir.path().join("groups/00/7-1"));
    let (mut log, _) = PartitionLog::open(disk.clone(), &dir, small_config(0), None, None).unwrap();
    for n in 0..60 {
        append(&mut log, &BatchSpec { epoch: 1, timestamps: vec![n], value_len: 200 }).unwrap();
        log.start_writeback().unwrap();
    }
    let (state, recovery_point) = (log.state(), log.flush().unwrap());
    let all = read_all(&log).unwrap();
    // The state does not reference this record, so recovery truncates it.
    append(&mut log, &BatchSpec { epoch: 1, timestamps: vec![60], value_len: 2000 }).unwrap();
    drop(log);
    let (mut log, report) =
        PartitionLog::open(disk.clone(), &dir, small_config(0), Some(state), Some(recovery_point)).unwrap();
    assert!(report.bytes_truncated > 2000 && report.segments_rescanned == 0, "{report:?}");
    assert_eq!(read_all(&log).unwrap(), all);
    log.set_log_start(Offset(50)).unwrap();
    log.flush().unwrap();
    let files = disk.list(&dir).unwrap().iter().filter(|entry| entry.name.ends_with(".log")).count();
    assert_eq!(files, log.segment_count());
    assert_eq!(
        log.reader().offset_for_time(55, log.next_offset(), &|_| false).unwrap(),
        Some((Offset(55), 55))
    );
}
