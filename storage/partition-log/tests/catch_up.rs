//! Tests segment installation on lagging or new replicas, retention, and reads that run concurrently with
//! retention.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use disk::Disk;
use disk::faulty::{FaultAction, FaultyDisk, OpKind};
use partition_log::{
    IncomingSegmentWriter, LogConfig, LogError, LogRecoveryReport, LogStateSnapshot, PartitionLog,
    PeerSegmentInstaller, ReadOutcome, SegmentInfo, SequenceCheckResult, TieringChange, discard_incoming,
    prune_incoming,
};
use wire::ids::{LeaderEpoch, Offset, ProducerId};
use wire::record::ProducerStamp;

use crate::common::{
    BatchSpec, LogTestHarness, ReferenceLogModel, add_remote, append, read_all, small_config,
};

pub(crate) fn host(seed: u64) -> LogTestHarness {
    let config = LogConfig { index_interval_bytes: 4096, ..small_config(0) };
    let host = LogTestHarness::new(FaultyDisk::new(seed), config);
    host.prepare().unwrap();
    host
}

pub(crate) fn input(n: u32) -> BatchSpec {
    BatchSpec { epoch: 1 + n / 10, timestamps: vec![i64::from(n)], value_len: 150 }
}

fn producer_stamp(n: u32) -> ProducerStamp {
    ProducerStamp { id: ProducerId(5), epoch: 0, first_sequence: n, last_sequence: n }
}

pub(crate) fn write(log: &mut PartitionLog, numbers: std::ops::Range<u32>) {
    for n in numbers {
        let base = log.next_offset();
        assert_eq!(log.producers().check(&producer_stamp(n), None), SequenceCheckResult::Append);
        append(log, &input(n)).unwrap();
        log.producers_mut().record(&producer_stamp(n), None, base, i64::from(n));
    }
}

/// Creates a leader with 40 records and log start offset 7.
fn leader() -> (LogTestHarness, PartitionLog, LogStateSnapshot) {
    let host = host(1);
    let (mut log, _) = host.open().unwrap();
    write(&mut log, 0..40);
    log.set_log_start(Offset(7)).unwrap();
    host.flush(&mut log).unwrap();
    let state = log.state();
    assert!(state.segments.len() > 3);
    (host, log, state)
}

/// Downloads a segment in small chunks up to `end_position`, resuming any partial download.
pub(crate) fn download(
    from: &PartitionLog,
    to: &LogTestHarness,
    info: &SegmentInfo,
    end_position: u64,
) -> IncomingSegmentWriter {
    let writer = IncomingSegmentWriter::open(Arc::new(to.disk.clone()), &to.dir, info.base).unwrap();
    let mut position = writer.downloaded_bytes().unwrap();
    while position < end_position {
        let chunk = from.reader().read_segment_range(info.base, 0, position, 64).unwrap();
        writer.write_at(position, &chunk).unwrap();
        position += chunk.len() as u64;
    }
    writer
}

pub(crate) fn installer(to: &LogTestHarness, state: &LogStateSnapshot) -> PeerSegmentInstaller {
    PeerSegmentInstaller::new(Arc::new(to.disk.clone()), &to.dir, to.config.clone(), state.clone())
}

pub(crate) fn install(
    to: &LogTestHarness,
    state: &LogStateSnapshot,
) -> Result<(PartitionLog, LogRecoveryReport), LogError> {
    let installed = installer(to, state).run()?;
    discard_incoming(&to.disk, &to.dir)?;
    Ok(installed)
}

#[test]
fn lagging_replica_of_a_tiered_log_copies_only_the_local_tail() {
    for (local_start, local_segments) in [(37, 1), (40, 0)] {
        let (_, mut leader, _) = leader();
        leader.apply_tiering_change(add_remote(0, 7..40, 1)).unwrap();
        leader.apply_tiering_change(TieringChange::SetLocalStart(Offset(local_start))).unwrap();
        let (state, follower) = (leader.state(), host(2));
        assert_eq!(state.segments.len(), local_segments);
        let (mut lagging, _) = follower.open().unwrap();
        write(&mut lagging, 0..15);
        // Its disk is full, so it deletes what the leader has deleted before it learns of any upload.
        lagging.delete_local_below(Offset(local_start));
        follower.flush(&mut lagging).unwrap();
        assert_eq!((lagging.size_bytes(), lagging.log_start()), (0, Offset(0)));
        for info in &state.segments {
            download(&leader, &follower, info, info.len).finish(info).unwrap();
        }
        installer(&follower, &state).with_journal(state.encode()).run().unwrap();
        follower.disk.crash();
        let snapshot =
            PeerSegmentInstaller::pending_snapshot(&follower.disk, &follower.dir).unwrap().unwrap();
        let (mut log, _) =
            installer(&follower, &LogStateSnapshot::decode(&snapshot).unwrap()).resume().unwrap();
        assert_eq!(log.state(), state);
        assert_eq!(read_all(&log).unwrap(), read_all(&leader).unwrap());
        assert!(log.append_time_at(Offset(20)).is_some_and(|times| times.first_ms == 7));
        write(&mut log, 40..41);
    }
}

#[test]
fn new_replica_matches_its_peer_after_installation() {
    let (_, leader, state) = leader();
    let follower = host(2);
    drop(follower.open().unwrap());
    for info in &state.segments {
        // The process dies halfway, and the download is resumed.
        drop(download(&leader, &follower, info, info.len / 2));
        follower.disk.kill();
        download(&leader, &follower, info, info.len).finish(info).unwrap();
    }
    let (mut log, report) = install(&follower, &state).unwrap();
    assert_eq!(report.segments_rescanned, 0, "the indexes of downloaded segments should be valid");
    assert_eq!(read_all(&log).unwrap(), read_all(&leader).unwrap());
    assert_eq!(log.state(), state);
    assert_eq!(
        log.producers().check(&producer_stamp(39), None),
        SequenceCheckResult::Duplicate { base_offset: Offset(39) }
    );
    assert!(!follower.disk.exists(&follower.dir.join("incoming")));
    // The new log accepts appends and survives a power failure.
    follower.flush(&mut log).unwrap();
    write(&mut log, 40..50);
    follower.flush(&mut log).unwrap();
    follower.disk.crash();
    let (log, _) = follower.open().unwrap();
    assert_eq!((log.log_start(), log.next_offset()), (Offset(7), Offset(50)));
    assert_eq!(read_all(&log).unwrap().len(), 43);
}

#[test]
fn local_segments_need_not_be_downloaded() {
    let (_, leader, state) = leader();
    let follower = host(2);
    let (mut log, _) = follower.open().unwrap();
    write(&mut log, 0..25);
    follower.flush(&mut log).unwrap();
    let reader = log.reader();
    let (local, missing): (Vec<SegmentInfo>, Vec<SegmentInfo>) =
        state.segments.iter().copied().partition(|info| reader.has_segment(info));
    assert!(local.len() > 1 && missing.len() > 1);
    drop((log, reader));
    // Nothing is changed while a segment is missing.
    assert!(matches!(install(&follower, &state), Err(LogError::Unrestorable { .. })));
    for info in &missing {
        download(&leader, &follower, info, info.len).finish(info).unwrap();
    }
    let (log, _) = install(&follower, &state).unwrap();
    assert_eq!(read_all(&log).unwrap(), read_all(&leader).unwrap());
}

// A local segment may exist only in the page cache. The checkpoint after the installation releases the Raft
// entries, so a power failure could otherwise lose those records.
#[test]
fn local_segments_are_durable_after_installation() {
    let (_, leader, state) = leader();
    for seed in 2..12 {
        let follower = host(seed);
        let (mut log, _) = follower.open().unwrap();
        write(&mut log, 0..40);
        assert!(state.segments.iter().all(|info| log.reader().has_segment(info)));
        drop(log);
        drop(install(&follower, &state).unwrap());
        follower.disk.crash();
        let (disk, config) = (Arc::new(follower.disk.clone()), follower.config.clone());
        let (log, _) = PartitionLog::open(disk, &follower.dir, config, Some(state.clone()), None).unwrap();
        assert_eq!(read_all(&log).unwrap(), read_all(&leader).unwrap());
    }
}

/// Creates a host with a WAL, and a log that has extents in that WAL.
pub(crate) fn with_extents(seed: u64, config: LogConfig) -> (LogTestHarness, PartitionLog) {
    let host = LogTestHarness::with_wal(FaultyDisk::new(seed), LogConfig { tail_cache_bytes: 0, ..config });
    host.prepare().unwrap();
    let (mut log, _) = host.open().unwrap();
    for n in 0..25 {
        host.append(&mut log, &input(n)).unwrap();
        host.flush(&mut log).unwrap();
    }
    assert!(host.config.wal_files.referenced_bytes() > 0);
    (host, log)
}

#[test]
fn segments_with_extents_stay_readable_until_replaced() {
    let (mut leader, _) = host(1).open().unwrap();
    write(&mut leader, 0..40);
    let state = leader.state();
    for fail_at in 1.. {
        let (follower, log) =
            with_extents(fail_at, LogConfig { index_interval_bytes: 4096, ..small_config(0) });
        // Take the expected data from the leader, so that the follower's reader has no files open.
        let before = &read_all(&leader).unwrap()[..25];
        for info in &state.segments {
            download(&leader, &follower, info, info.len).finish(info).unwrap();
        }
        follower.disk.power_off_at(fail_at);
        if let Ok((installed, _)) = install(&follower, &state) {
            assert!(fail_at > 10, "the installation has too few operations for a meaningful test");
            assert_eq!(read_all(&installed).unwrap(), read_all(&leader).unwrap());
            assert_eq!(
                read_all(&log).unwrap(),
                before,
                "a reader of the previous log should be able to continue"
            );
            return;
        }
        drop(log);
        follower.disk.crash();
        let (log, _) = follower.open().unwrap();
        assert_eq!(read_all(&log).unwrap(), before, "power failure at operation {fail_at}");
    }
}

/// The peer has deleted segments that the previous state references, and its other segments replace local
/// segments that have extents. The power fails at each operation in turn, and again while the installation is
/// resumed.
#[test]
fn journaled_installation_is_atomic_under_power_failure() {
    let (_, mut leader, _) = leader();
    leader.set_log_start(Offset(15)).unwrap();
    let state = leader.state();
    let mut resumed = 0;
    for fail_at in 1.. {
        let (follower, log) =
            with_extents(fail_at, LogConfig { index_interval_bytes: 4096, ..small_config(0) });
        let before = read_all(&log).unwrap();
        for info in state.segments.iter().filter(|info| !log.reader().has_segment(info)) {
            download(&leader, &follower, info, info.len).finish(info).unwrap();
        }
        drop(log);
        follower.disk.power_off_at(fail_at);
        let is_complete = installer(&follower, &state).with_journal(state.encode()).run().is_ok();
        follower.disk.crash();
        let Some(snapshot) = PeerSegmentInstaller::pending_snapshot(&follower.disk, &follower.dir).unwrap()
        else {
            assert_eq!(
                read_all(&follower.open().unwrap().0).unwrap(),
                before,
                "power failure at operation {fail_at}"
            );
            continue;
        };
        // The broker's snapshot encoding does not include append times.
        let mut decoded = LogStateSnapshot::decode(&snapshot).unwrap();
        decoded.segments.iter_mut().for_each(|info| info.append_times = None);
        let resume = || installer(&follower, &decoded).resume();
        follower.disk.power_off_at(1 + fail_at % 7);
        drop(resume());
        follower.disk.crash();
        let (log, _) = resume().unwrap();
        assert_eq!(
            read_all(&log).unwrap(),
            read_all(&leader).unwrap(),
            "power failure at operation {fail_at}"
        );
        assert_eq!(log.segment_times(), leader.segment_times(), "power failure at operation {fail_at}");
        resumed += 1;
        if is_complete {
            assert!(resumed > 10, "too few power failures happened after the journal was written");
            assert!(
                matches!(follower.open(), Err(LogError::Unrestorable { .. })),
                "the old state should no longer be restorable"
            );
            return;
        }
    }
}

/// Each operation of an installation fails once with resource exhaustion. The previous segments have extents;
/// any that were left behind would shadow the peer's bytes.
#[test]
fn installation_resumes_after_resource_exhaustion() {
    let (_, leader, state) = leader();
    for fault in [FaultAction::Full, FaultAction::TooManyOpenFiles] {
        for fail_at in 1.. {
            let (follower, log) = with_extents(fail_at, small_config(0));
            drop(log);
            for info in &state.segments {
                download(&leader, &follower, info, info.len).finish(info).unwrap();
            }
            let count = AtomicU64::new(0);
            follower.disk.set_hook(move |op| {
                let opens = matches!(op.kind, OpKind::Open | OpKind::SyncDir);
                let can_fail = match fault {
                    FaultAction::TooManyOpenFiles => opens,
                    _ => !opens && !matches!(op.kind, OpKind::Read | OpKind::Sync),
                };
                let should_fail = can_fail && count.fetch_add(1, Ordering::SeqCst) + 1 == fail_at;
                if should_fail { fault } else { FaultAction::Proceed }
            });
            let mut attempt = installer(&follower, &state).with_journal(state.encode());
            let (installed, _) = match attempt.run() {
                Err(error) => {
                    assert!(error.is_resource_exhausted(), "{error:?} at operation {fail_at}");
                    attempt.run().unwrap()
                }
                Ok(_) => {
                    assert!(fail_at > 10, "the installation has too few operations for a meaningful test");
                    break;
                }
            };
            assert_eq!(read_all(&installed).unwrap(), read_all(&leader).unwrap(), "{fault:?} at {fail_at}");
            discard_incoming(&follower.disk, &follower.dir).unwrap();
            let names = follower.disk.list(&follower.dir).unwrap();
            assert!(!names.iter().any(|entry| entry.is_dir), "unexpected leftover directory: {names:?}");
            drop(installed);
            follower.disk.crash();
            let (disk, config) = (Arc::new(follower.disk.clone()), follower.config.clone());
            let (log, _) =
                PartitionLog::open(disk, &follower.dir, config, Some(state.clone()), None).unwrap();
            assert_eq!(read_all(&log).unwrap(), read_all(&leader).unwrap(), "{fault:?} at {fail_at}");
        }
    }
}

#[test]
fn downloaded_segment_with_wrong_checksum_is_rejected() {
    let (_, leader, state) = leader();
    let follower = host(2);
    drop(follower.open().unwrap());
    let info = &state.segments[1];
    let writer = download(&leader, &follower, info, info.len);
    writer.write_at(info.len / 2, b"?").unwrap();
    assert!(matches!(writer.finish(info), Err(LogError::Corrupt { .. })));
    // A segment whose checksum differs from the peer's is rejected too.
    let other = SegmentInfo { crc: info.crc ^ 1, ..*info };
    assert!(matches!(
        download(&leader, &follower, info, info.len).finish(&other),
        Err(LogError::Corrupt { .. })
    ));
    // The rejected bytes were deleted, so the segment is downloaded from the start.
    let writer =
        IncomingSegmentWriter::open(Arc::new(follower.disk.clone()), &follower.dir, info.base).unwrap();
    assert_eq!(writer.downloaded_bytes().unwrap(), 0);
    download(&leader, &follower, info, info.len).finish(info).unwrap();
    discard_incoming(&follower.disk, &follower.dir).unwrap();
    assert!(!follower.disk.exists(&follower.dir.join("incoming")));
}

#[test]
fn download_is_validated_in_steps_that_a_write_or_another_version_restarts() {
    let (_, leader, state) = leader();
    let follower = host(2);
    drop(follower.open().unwrap());
    let info = &state.segments[1];
    let validated = || {
        let writer = download(&leader, &follower, info, info.len);
        let steps = (0..).take_while(|_| writer.validate_step(info, 1).unwrap()).count() + 1;
        assert_eq!(steps as u64, info.next.0 - info.base.0, "each step has one batch of one record");
        writer
    };
    let other = SegmentInfo { crc: info.crc ^ 1, ..*info };
    assert!(matches!(validated().finish(&other), Err(LogError::Corrupt { .. })));
    let writer = validated();
    writer.write_at(info.len / 2, b"?").unwrap();
    assert!(matches!(writer.validate_step(info, u64::MAX), Err(LogError::Corrupt { .. })));
    let writer = validated();
    follower.disk.remove(&info.log_file(&follower.dir.join("incoming"))).unwrap();
    assert!(matches!(writer.finish(info), Err(LogError::Corrupt { .. })), "the validated file is gone");
    let writer = validated();
    writer.finish(info).unwrap();
    assert!(!writer.validate_step(info, 1).unwrap(), "a finished segment is not read again");
}

#[test]
fn downloads_of_deleted_segments_are_pruned() {
    let (_, leader, state) = leader();
    let follower = host(2);
    drop(follower.open().unwrap());
    let [deleted, retained] = [state.segments[0], state.segments[1]];
    download(&leader, &follower, &deleted, deleted.len).finish(&deleted).unwrap();
    drop(download(&leader, &follower, &retained, retained.len / 2));
    let kept = prune_incoming(&follower.disk, &follower.dir, &state.segments[1..]).unwrap();
    assert_eq!(kept, (retained.len / 2).next_multiple_of(64));
    let remaining = follower.disk.list(&follower.dir.join("incoming")).unwrap();
    assert_eq!(remaining.len(), 1, "{remaining:?}");
}

#[test]
fn only_finished_downloads_survive_a_restart() {
    let (_, leader, state) = leader();
    let follower = host(2);
    drop(follower.open().unwrap());
    let [finished, grown, partial] = [state.segments[0], state.segments[1], state.segments[2]];
    download(&leader, &follower, &finished, finished.len).finish(&finished).unwrap();
    let writer = download(&leader, &follower, &grown, grown.len);
    writer.finish(&grown).unwrap();
    writer.write_at(grown.len, b"unsynced").unwrap();
    drop(download(&leader, &follower, &partial, partial.len));
    follower.disk.kill();
    partition_log::discard_unfinished_incoming(&follower.disk, &follower.dir).unwrap();
    assert_eq!(prune_incoming(&follower.disk, &follower.dir, &state.segments).unwrap(), finished.len);
    for info in &state.segments {
        download(&leader, &follower, info, info.len).finish(info).unwrap();
    }
    assert_eq!(read_all(&install(&follower, &state).unwrap().0).unwrap(), read_all(&leader).unwrap());
}

#[test]
fn reading_a_deleted_segment_returns_no_such_range() {
    let (host, mut leader, state) = leader();
    let first = state.segments[0];
    let reader = leader.reader();
    assert_eq!(reader.read_segment_range(first.base, 0, first.len, 10).unwrap().len(), 0);
    let past_end = reader.read_segment_range(first.base, 0, first.len + 1, 10);
    assert!(matches!(past_end, Err(LogError::NoSuchRange { .. })));
    let pin = reader.pin_segment(&first).unwrap();
    leader.set_log_start(Offset(20)).unwrap();
    host.flush(&mut leader).unwrap();
    assert_eq!(reader.read_segment_range(first.base, 0, 0, 10).unwrap().len(), 10, "the segment is pinned");
    drop(pin);
    host.flush(&mut leader).unwrap();
    let deleted = reader.read_segment_range(first.base, 0, 0, 10);
    assert!(matches!(deleted, Err(LogError::NoSuchRange { .. })));
}

#[test]
fn flush_durably_deletes_segments_below_log_start() {
    let (host, mut log, state) = leader();
    let first = host.dir.join(format!("{:020}.log", state.segments[0].base.0));
    let used = log.size_bytes();
    log.set_log_start(Offset(30)).unwrap();
    assert!(host.disk.exists(&first), "no file should be deleted before the flush");
    host.flush(&mut log).unwrap();
    assert!(!host.disk.exists(&first) && log.size_bytes() < used);
    // The previous state still references the deleted segments, but can be restored anyway.
    host.disk.crash();
    host.revert_to_previous_state().unwrap();
    let (log, _) = host.open().unwrap();
    assert_eq!(log.next_offset(), Offset(40));
    assert!(read_all(&log).is_ok());
}

#[test]
fn removing_an_older_segment_last_does_not_lower_the_floor() {
    let host = host(1);
    let (mut log, _) = host.open().unwrap();
    write(&mut log, 0..2);
    // A flush plan references the first segment, as a slow reader would.
    let holder = log.flush_plan().unwrap();
    write(&mut log, 2..40);
    log.flush().unwrap();
    let state = log.state();
    log.set_log_start(Offset(30)).unwrap();
    log.flush().unwrap();
    drop(holder);
    log.flush().unwrap();
    host.disk.crash();
    let (disk, config) = (Arc::new(host.disk.clone()), host.config.clone());
    let (restored, _) = PartitionLog::open(disk, &host.dir, config, Some(state), None).unwrap();
    assert!(read_all(&restored).unwrap().len() >= 10);
    assert_eq!(restored.next_offset(), Offset(40));
}

#[test]
fn fully_deleted_log_is_empty_and_accepts_appends() {
    let (host, mut log, _) = leader();
    log.set_log_start(Offset(999)).unwrap();
    assert_eq!((log.log_start(), log.segment_count(), log.size_bytes()), (Offset(40), 0, 0));
    host.flush(&mut log).unwrap();
    host.disk.crash();
    let (mut log, _) = host.open().unwrap();
    write(&mut log, 40..42);
    assert_eq!((read_all(&log).unwrap().len(), log.next_offset()), (2, Offset(42)));
    assert_eq!(log.epochs().epoch_at(Offset(41)).map(|epoch| epoch.0), Some(5));
}

#[test]
fn slow_log_is_rolled_and_retention_deletes_entire_segments() {
    let host = host(1);
    let config = LogConfig { retention_ms: Some(800), segment_bytes: 1 << 30, ..small_config(0) };
    let mut log =
        PartitionLog::open(Arc::new(host.disk.clone()), Path::new("/data/x"), config, None, None).unwrap().0;
    for n in 0..20 {
        // One record every 50 ms gives a new segment every 100 ms, an eighth of the retention.
        append(&mut log, &BatchSpec { epoch: 1, timestamps: vec![50 * n], value_len: 10 }).unwrap();
    }
    assert_eq!(log.segment_count(), 10);
    assert_eq!(log.retention_target(Some(800)), None);
    assert_eq!(log.retention_target(Some(1000)), Some(Offset(4)));
    log.set_log_start(log.retention_target(Some(1000)).unwrap()).unwrap();
    assert_eq!((log.segment_count(), log.retention_target(Some(1000))), (8, None));
    assert_eq!(log.retention_target(Some(100_000)), Some(Offset(20)));
}

/// The records have arbitrary timestamps: the first is from 1969 and the second from the far future. Their
/// append times are 1000 and 2000.
#[test]
fn retention_uses_append_time_on_every_replica_and_after_restart() {
    let host = LogTestHarness { config: LogConfig { retention_ms: Some(640), ..small_config(0) }, ..host(1) };
    let (mut log, _) = host.open().unwrap();
    for (time_ms, timestamp) in [(1000, -1), (2000, i64::MAX)] {
        let record = BatchSpec { epoch: 1, timestamps: vec![timestamp], value_len: 1500 };
        log.append(record.batch(), LeaderEpoch(1), time_ms).unwrap();
    }
    let retention_targets =
        |log: &PartitionLog| [1640, 1641, 2640, 2641, 2700].map(|now| log.retention_target(Some(now)));
    let on_time = [None, Some(1), Some(1), Some(2), Some(2)].map(|offset| offset.map(Offset));
    assert_eq!(retention_targets(&log), on_time);

    let state = log.state();
    let follower = LogTestHarness { config: host.config.clone(), ..self::host(2) };
    drop(follower.open().unwrap());
    state.segments.iter().for_each(|info| download(&log, &follower, info, info.len).finish(info).unwrap());
    drop(install(&follower, &state).unwrap());
    follower.disk.crash();
    let (disk, encoded) =
        (Arc::new(follower.disk.clone()), LogStateSnapshot::decode(&state.encode()).unwrap());
    let config = follower.config.clone();
    let (installed, _) = PartitionLog::open(disk, &follower.dir, config, Some(encoded), None).unwrap();
    assert_eq!(retention_targets(&installed), on_time);

    host.flush(&mut log).unwrap();
    host.disk.crash();
    // Expiry is slightly later, because the persisted times include a margin of part of the retention time.
    let (mut log, _) = host.open().unwrap();
    let later = [None, Some(1), Some(1), Some(1), Some(2)].map(|offset| offset.map(Offset));
    assert_eq!(retention_targets(&log), later);
    assert!(!log.estimate_append_times(2700, None));
    // The broker's clock was corrected after the second record.
    assert!(log.estimate_append_times(9000, Some(1900..=2100)));
    assert_eq!([9640, 9641].map(|now| log.retention_target(Some(now)).map(|to| to.0)), [Some(1), Some(2)]);

    // An older version does not write this file. Nothing may be deleted immediately, and nothing may be
    // retained forever.
    host.disk.remove(&host.dir.join("segments.taken")).unwrap();
    let (mut log, _) = host.open().unwrap();
    assert_eq!(log.retention_target(Some(i64::MAX)), None);
    assert!(log.estimate_append_times(9000, None));
    assert_eq!(
        [9000, 9080, 9081, 9641].map(|now| log.retention_target(Some(now)).map(|to| to.0)),
        [None, None, Some(1), Some(2)]
    );
}

#[test]
fn reads_stay_correct_during_appends_seals_and_retention() {
    // A reader thread reads the log repeatedly while the writer appends, flushes and advances the log start.
    let host = host(3);
    let (mut log, _) = host.open().unwrap();
    let mut model = ReferenceLogModel::default();
    (0..400).for_each(|n| model.push(&input(n)));
    let (reader, done) = (log.reader(), Arc::new(AtomicBool::new(false)));
    let (reader_model, reader_done) = (model.clone(), done.clone());
    let (first_read, has_read) = std::sync::mpsc::channel();
    let reader_thread = std::thread::spawn(move || {
        let mut batches = 0_usize;
        while !reader_done.load(Ordering::Acquire) {
            let mut offset = reader.log_start();
            while let Ok(ReadOutcome::Data(found)) = reader.read(offset, reader.next_offset(), 700, false) {
                for batch in &found {
                    let stored = &reader_model.batches[usize::try_from(offset.0).unwrap()];
                    assert_eq!(*batch, stored.bytes);
                    offset = Offset(stored.next);
                    batches += 1;
                    if batches == 1 {
                        // If the writer failed, the receiver has been dropped, and the writer reports the
                        // failure itself.
                        let _ = first_read.send(());
                    }
                }
                if found.is_empty() {
                    break;
                }
            }
            match reader.read(offset, reader.next_offset(), 1, false) {
                Ok(_) | Err(LogError::OffsetOutOfRange { .. }) => {}
                Err(error) => panic!("{error:?}"),
            }
        }
        batches
    });
    for n in 0..400 {
        append(&mut log, &input(n)).unwrap();
        if n % 10 == 9 {
            log.set_log_start(Offset(u64::from(n).saturating_sub(60))).unwrap();
            host.flush(&mut log).unwrap();
        }
        if n == 99 {
            // Wait for the first read, so that reads overlap with the remaining writes even if the thread
            // starts slowly.
            has_read.recv().unwrap();
        }
    }
    done.store(true, Ordering::Release);
    assert!(reader_thread.join().unwrap() > 0, "the reader read nothing");
    host.flush(&mut log).unwrap();
    let files =
        host.disk.list(&host.dir).unwrap().iter().filter(|entry| entry.name.ends_with(".log")).count();
    assert_eq!(files, log.segment_count(), "the files of deleted segments should be gone");
}
