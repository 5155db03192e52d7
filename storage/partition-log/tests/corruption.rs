//! Corruption tests: flips bits in a log's files, truncates them and deletes them. Reads must either report the
//! corruption or return the correct bytes.

use std::path::{Path, PathBuf};

use disk::faulty::FaultyDisk;
use disk::{Disk, OpenOptions};
use partition_log::{LogConfig, LogError, OpenSegmentCache, PartitionLog, ReadOutcome};
use wire::ids::Offset;

use crate::common::{BatchSpec, LogTestHarness, ReferenceLogModel, append, read_all, small_config};

fn populated_log() -> (LogTestHarness, PartitionLog, ReferenceLogModel) {
    // Without a tail cache, every read goes to the disk. With a segment cache of one entry, sealed segments
    // are reopened repeatedly.
    let config = LogConfig { cache: OpenSegmentCache::new(1), ..small_config(0) };
    let host = LogTestHarness::new(FaultyDisk::new(1), config);
    host.prepare().unwrap();
    let (mut log, _) = host.open().unwrap();
    let mut model = ReferenceLogModel::default();
    for n in 0..12_u32 {
        let input =
            BatchSpec { epoch: 1 + n / 5, timestamps: vec![i64::from(n), i64::from(n)], value_len: 100 };
        append(&mut log, &input).unwrap();
        model.push(&input);
    }
    host.flush(&mut log).unwrap();
    assert!(log.segment_count() >= 2);
    (host, log, model)
}

fn files(host: &LogTestHarness, suffix: &str) -> Vec<(PathBuf, u64)> {
    let entries = host.disk.list(&host.dir).unwrap();
    let matching = entries.into_iter().filter(|entry| entry.name.ends_with(suffix));
    matching.map(|entry| (host.dir.join(&entry.name), entry.len)).collect()
}

#[test]
fn flipped_bit_in_log_file_is_detected_and_never_returned() {
    let (host, log, model) = populated_log();
    let expected = model.read(0, model.next_offset(), usize::MAX).unwrap();
    for (path, len) in files(&host, ".log") {
        for position in 0..len {
            let bit = u8::try_from(position % 8).unwrap();
            assert!(host.disk.flip_bit(&path, position, bit));
            assert!(
                matches!(read_all(&log), Err(LogError::Corrupt { .. })),
                "{} at {position}",
                path.display()
            );
            let base = path.file_stem().unwrap().to_str().unwrap().parse().unwrap();
            assert!(matches!(log.reader().verify_segment(Offset(base)), Err(LogError::Corrupt { .. })));
            for from in (0..model.next_offset()).step_by(5) {
                match log.reader().read(Offset(from), log.next_offset(), 1, false) {
                    Ok(ReadOutcome::Data(found)) => {
                        assert_eq!(found.to_vec(), model.read(from, model.next_offset(), 1).unwrap())
                    }
                    Err(LogError::Corrupt { .. }) => {}
                    other => panic!("{other:?}"),
                }
            }
            host.disk.flip_bit(&path, position, bit);
        }
    }
    assert_eq!(read_all(&log).unwrap(), expected);
    log.reader().verify_segment(log.log_start()).unwrap();
}

#[test]
fn batches_before_the_corruption_stay_readable() {
    let (host, log, model) = populated_log();
    let (path, len) = files(&host, ".log").pop().unwrap();
    assert!(host.disk.flip_bit(&path, len - 1, 0));
    let end_offset = log.next_offset();
    let before_last = model.next_offset() - 2;
    let read = |from: u64| log.reader().read(Offset(from), end_offset, usize::MAX, false);
    assert_eq!(read(0).unwrap(), ReadOutcome::Data(model.read(0, before_last, usize::MAX).unwrap().into()));
    assert!(matches!(read(before_last), Err(LogError::Corrupt { .. })));
}

/// Reopens the log and compares every read and every lookup by time with the model.
fn assert_reopened_log_matches(host: &LogTestHarness, model: &ReferenceLogModel) {
    let (log, _) = host.open().unwrap();
    for from in 0..model.next_offset() {
        let found = log.reader().read(Offset(from), log.next_offset(), 400, false).unwrap();
        assert_eq!(found, ReadOutcome::Data(model.read(from, model.next_offset(), 400).unwrap().into()));
        let time = i64::try_from(from / 2).unwrap();
        let by_time = log.reader().offset_for_time(time, log.next_offset(), &|_| false).unwrap();
        assert_eq!(
            by_time.map(|(offset, time)| (offset.0, time)),
            model.offset_for_time(time, model.next_offset())
        );
    }
}

#[test]
fn corrupt_or_missing_indexes_and_footers_are_rebuilt() {
    for suffix in [".index", ".timeindex", ".sealed"] {
        let (host, ..) = populated_log();
        for (path, len) in files(&host, suffix) {
            for position in 0..len {
                let (host, log, model) = populated_log();
                drop(log);
                assert!(host.disk.flip_bit(&path, position, 3));
                assert_reopened_log_matches(&host, &model);
            }
            let (host, log, model) = populated_log();
            drop(log);
            host.disk.remove(&path).unwrap();
            assert_reopened_log_matches(&host, &model);
        }
    }
}

#[test]
fn truncated_log_file_is_corrupt() {
    let (host, log, _) = populated_log();
    let (path, len) = files(&host, ".log").pop().unwrap();
    let write = OpenOptions { write: true, ..OpenOptions::default() };
    host.disk.open(&path, write).unwrap().set_len(len - 1).unwrap();
    assert!(matches!(read_all(&log), Err(LogError::Corrupt { .. })));
}

#[test]
fn rebuilt_index_of_a_sealed_segment_is_saved() {
    for suffix in [".index", ".timeindex"] {
        let (host, log, model) = populated_log();
        drop(log);
        host.disk.remove(&files(&host, suffix)[0].0).unwrap();
        assert_reopened_log_matches(&host, &model);
        // Another rebuild would scan the whole segment and fail at this bit.
        let (path, len) = files(&host, ".log").remove(0);
        assert!(host.disk.flip_bit(&path, len - 1, 0));
        let (log, _) = host.open().unwrap();
        let found = log.reader().read(Offset(0), log.next_offset(), 1, false).unwrap();
        assert_eq!(found, ReadOutcome::Data(model.read(0, model.next_offset(), 1).unwrap().into()));
    }
}

/// Returns the path and length of every file below `dir`.
fn list_recursively(host: &LogTestHarness, dir: &Path) -> Vec<(PathBuf, u64)> {
    let entries = host.disk.list(dir).unwrap().into_iter();
    entries
        .flat_map(|entry| match entry.is_dir {
            true => list_recursively(host, &dir.join(&entry.name)),
            false => vec![(dir.join(&entry.name), entry.len)],
        })
        .collect()
}

fn truncate(host: &LogTestHarness, path: &Path, len: u64) {
    host.disk
        .open(path, OpenOptions { write: true, ..OpenOptions::default() })
        .unwrap()
        .set_len(len)
        .unwrap();
}

fn assert_open_fails_and_keeps_all_files(host: &LogTestHarness) {
    let before = list_recursively(host, &host.dir);
    let result = host.open().map(|(_, report)| report);
    assert!(matches!(result, Err(LogError::Unrestorable { .. } | LogError::Corrupt { .. })), "{result:?}");
    assert_eq!(list_recursively(host, &host.dir), before);
}

#[test]
fn log_with_a_missing_segment_keeps_its_unflushed_segments() {
    let (host, mut log, _) = populated_log();
    for _ in 0..3 {
        append(&mut log, &BatchSpec { epoch: 9, timestamps: vec![20], value_len: 1000 }).unwrap();
    }
    drop(log);
    host.disk.remove(&files(&host, ".log")[0].0).unwrap();
    assert_open_fails_and_keeps_all_files(&host);
}

#[test]
fn log_with_lost_extents_does_not_open_and_keeps_its_wal_files() {
    let damages: [fn(&LogTestHarness, &Path); 4] = [
        |host, dir| host.disk.remove(&dir.join("table")).unwrap(),
        |host, dir| truncate(host, &dir.join("table"), 0),
        |host, dir| assert!(host.disk.flip_bit(&dir.join("table"), 50, 0)),
        |host, dir| truncate(host, &dir.join("00000000000000000000"), 100),
    ];
    for damage in damages {
        let host = LogTestHarness::with_wal(FaultyDisk::new(1), small_config(0));
        host.prepare().unwrap();
        let (mut log, _) = host.open().unwrap();
        let input = BatchSpec { epoch: 1, timestamps: vec![1], value_len: 100 };
        for _ in 0..3 {
            host.append(&mut log, &input).unwrap();
            host.flush(&mut log).unwrap();
        }
        // This batch gives the log file its full length.
        append(&mut log, &input).unwrap();
        host.flush(&mut log).unwrap();
        drop(log);
        damage(&host, &files(&host, ".extents")[0].0);
        assert_open_fails_and_keeps_all_files(&host);
    }
}

#[test]
fn segment_that_is_deleted_or_truncated_in_an_open_log_is_corrupt() {
    let damages: [fn(&LogTestHarness, &Path); 2] =
        [|host, path| host.disk.remove(path).unwrap(), |host, path| truncate(host, path, 10)];
    for damage in damages {
        let (host, ..) = populated_log();
        let (log, _) = host.open().unwrap();
        damage(&host, &files(&host, ".log")[0].0);
        assert!(matches!(read_all(&log), Err(LogError::Corrupt { .. })));
        let copied = log.reader().read_segment_range(Offset(0), 0, 0, 100);
        assert!(matches!(copied, Err(LogError::Corrupt { .. })), "{copied:?}");
    }
}
