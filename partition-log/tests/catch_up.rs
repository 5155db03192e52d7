//! Tests segment installation on lagging or new replicas, retention, and reads that run concurrently with
//! retention.

#![expect(clippy::unwrap_used, reason = "a failed step should fail the test")]

mod common;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use common::{Host, Input, Model, append, read_all, small};
use disk::Disk;
use disk::faulty::{FaultyDisk, OpKind, Verdict as Fate};
use partition_log::{
    Installation, LogConfig, LogError, OpenReport, PartitionLog, ReadOutcome, SegmentInfo, SegmentWriter,
    StateSnapshot, Verdict, discard_incoming, keep_collected,
};
use wire::ids::{LeaderEpoch, Offset, ProducerId};
use wire::record::ProducerStamp;

fn host(seed: u64) -> Host {
    let config = LogConfig { index_interval_bytes: 4096, ..small(0) };
    let host = Host::new(FaultyDisk::new(seed), config);
    host.prepare().unwrap();
    host
}

fn input(n: u32) -> Input {
    Input { epoch: 1 + n / 10, timestamps: vec![i64::from(n)], value_len: 150 }
}

fn stamp_of(n: u32) -> ProducerStamp {
    ProducerStamp { id: ProducerId(5), epoch: 0, first_sequence: n, last_sequence: n }
}

fn write(log: &mut PartitionLog, numbers: std::ops::Range<u32>) {
    for n in numbers {
        let base = log.next_offset();
        assert_eq!(log.producers().check(&stamp_of(n)), Verdict::Append);
        append(log, &input(n)).unwrap();
        log.producers_mut().record(&stamp_of(n), base, i64::from(n));
    }
}

/// Creates a leader with 40 records and log start offset 7.
fn leader() -> (Host, PartitionLog, StateSnapshot) {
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
fn pull(from: &PartitionLog, to: &Host, info: &SegmentInfo, upto: u64) -> SegmentWriter {
    let writer = SegmentWriter::open(Arc::new(to.disk.clone()), &to.dir, info.base).unwrap();
    let mut at = writer.collected().unwrap();
    while at < upto {
        let piece = from.reader().read_segment_range((info.base, 0), at, 64).unwrap();
        writer.write_at(at, &piece).unwrap();
        at += piece.len() as u64;
    }
    writer
}

fn installation(to: &Host, state: &StateSnapshot) -> Installation {
    Installation::new(Arc::new(to.disk.clone()), &to.dir, to.config.clone(), state.clone())
}

fn install(to: &Host, state: &StateSnapshot) -> Result<(PartitionLog, OpenReport), LogError> {
    let installed = installation(to, state).run()?;
    discard_incoming(&to.disk, &to.dir)?;
    Ok(installed)
}

#[test]
fn a_new_replica_holds_what_its_peer_held() {
    let (_, leader, state) = leader();
    let follower = host(2);
    drop(follower.open().unwrap());
    for info in &state.segments {
        // The process dies halfway, and the download is resumed.
        drop(pull(&leader, &follower, info, info.len / 2));
        follower.disk.kill();
        pull(&leader, &follower, info, info.len).finish(info).unwrap();
    }
    let (mut log, report) = install(&follower, &state).unwrap();
    assert_eq!(report.segments_rescanned, 0, "the indexes of downloaded segments should be valid");
    assert_eq!(read_all(&log).unwrap(), read_all(&leader).unwrap());
    assert_eq!(log.state(), state);
    assert_eq!(log.producers().check(&stamp_of(39)), Verdict::Duplicate { base_offset: Offset(39) });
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
fn segments_that_are_held_need_not_be_pulled() {
    let (_, leader, state) = leader();
    let follower = host(2);
    let (mut log, _) = follower.open().unwrap();
    write(&mut log, 0..25);
    follower.flush(&mut log).unwrap();
    let reader = log.reader();
    let (held, missing): (Vec<SegmentInfo>, Vec<SegmentInfo>) =
        state.segments.iter().copied().partition(|info| reader.holds(info));
    assert!(held.len() > 1 && missing.len() > 1);
    drop((log, reader));
    // Nothing is changed while a segment is missing.
    assert!(matches!(install(&follower, &state), Err(LogError::Unrestorable { .. })));
    for info in &missing {
        pull(&leader, &follower, info, info.len).finish(info).unwrap();
    }
    let (log, _) = install(&follower, &state).unwrap();
    assert_eq!(read_all(&log).unwrap(), read_all(&leader).unwrap());
}

// A local segment may exist only in the page cache. The checkpoint after the installation releases the Raft
// entries, so a power failure could otherwise lose those records.
#[test]
fn held_segments_are_on_disk_once_they_are_installed() {
    let (_, leader, state) = leader();
    for seed in 2..12 {
        let follower = host(seed);
        let (mut log, _) = follower.open().unwrap();
        write(&mut log, 0..40);
        assert!(state.segments.iter().all(|info| log.reader().holds(info)));
        drop(log);
        drop(install(&follower, &state).unwrap());
        follower.disk.crash();
        let (disk, config) = (Arc::new(follower.disk.clone()), follower.config.clone());
        let (log, _) = PartitionLog::open(disk, &follower.dir, config, Some(state.clone()), None).unwrap();
        assert_eq!(read_all(&log).unwrap(), read_all(&leader).unwrap());
    }
}

/// Creates a host with a WAL, and a log that has extents in that WAL.
fn with_extents(seed: u64, config: LogConfig) -> (Host, PartitionLog) {
    let host = Host::with_wal(FaultyDisk::new(seed), LogConfig { tail_cache_bytes: 0, ..config });
    host.prepare().unwrap();
    let (mut log, _) = host.open().unwrap();
    for n in 0..25 {
        host.append(&mut log, &input(n)).unwrap();
        host.flush(&mut log).unwrap();
    }
    assert!(host.config.wal_usage.total() > 0);
    (host, log)
}

#[test]
fn segments_with_extents_are_whole_until_those_of_a_peer_replace_them() {
    let (mut leader, _) = host(1).open().unwrap();
    write(&mut leader, 0..40);
    let state = leader.state();
    for cut in 1.. {
        let (follower, log) = with_extents(cut, LogConfig { index_interval_bytes: 4096, ..small(0) });
        // Take the expected data from the leader, so that the follower's reader has no files open.
        let before = &read_all(&leader).unwrap()[..25];
        for info in &state.segments {
            pull(&leader, &follower, info, info.len).finish(info).unwrap();
        }
        follower.disk.power_off_at(cut);
        if let Ok((installed, _)) = install(&follower, &state) {
            assert!(cut > 10, "the installation has too few operations for a meaningful test");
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
        assert_eq!(read_all(&log).unwrap(), before, "power failure at operation {cut}");
    }
}

/// The peer has deleted segments that the previous state references, and its other segments replace local
/// segments that have extents. The power fails at each operation in turn, and again while the installation is
/// resumed.
#[test]
fn power_cut_during_a_journaled_installation_leaves_the_old_or_the_new_log() {
    let (_, mut leader, _) = leader();
    leader.set_log_start(Offset(15)).unwrap();
    let state = leader.state();
    let mut resumed = 0;
    for cut in 1.. {
        let (follower, log) = with_extents(cut, LogConfig { index_interval_bytes: 4096, ..small(0) });
        let before = read_all(&log).unwrap();
        for info in state.segments.iter().filter(|info| !log.reader().holds(info)) {
            pull(&leader, &follower, info, info.len).finish(info).unwrap();
        }
        drop(log);
        follower.disk.power_off_at(cut);
        let is_complete = installation(&follower, &state).with_journal(state.encode()).run().is_ok();
        follower.disk.crash();
        let Some(snapshot) = Installation::pending(&follower.disk, &follower.dir).unwrap() else {
            assert_eq!(
                read_all(&follower.open().unwrap().0).unwrap(),
                before,
                "power failure at operation {cut}"
            );
            continue;
        };
        // The broker's snapshot encoding does not include append times.
        let mut decoded = StateSnapshot::decode(&snapshot).unwrap();
        decoded.segments.iter_mut().for_each(|info| info.taken = None);
        let resume = || installation(&follower, &decoded).resume();
        follower.disk.power_off_at(1 + cut % 7);
        drop(resume());
        follower.disk.crash();
        let (log, _) = resume().unwrap();
        assert_eq!(read_all(&log).unwrap(), read_all(&leader).unwrap(), "power failure at operation {cut}");
        assert_eq!(log.times(), leader.times(), "power failure at operation {cut}");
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
fn an_installation_that_a_shortage_stopped_goes_on_where_it_stopped() {
    let (_, leader, state) = leader();
    for shortage in [Fate::Full, Fate::TooManyOpen] {
        for at in 1.. {
            let (follower, log) = with_extents(at, small(0));
            drop(log);
            for info in &state.segments {
                pull(&leader, &follower, info, info.len).finish(info).unwrap();
            }
            let count = AtomicU64::new(0);
            follower.disk.set_hook(move |op| {
                let opens = matches!(op.kind, OpKind::Open | OpKind::SyncDir);
                let can_meet_it = match shortage {
                    Fate::TooManyOpen => opens,
                    _ => !opens && !matches!(op.kind, OpKind::Read | OpKind::Sync),
                };
                let is_it = can_meet_it && count.fetch_add(1, Ordering::SeqCst) + 1 == at;
                if is_it { shortage } else { Fate::Proceed }
            });
            let mut begun = installation(&follower, &state).with_journal(state.encode());
            let (installed, _) = match begun.run() {
                Err(error) => {
                    assert!(error.is_shortage(), "{error:?} at operation {at}");
                    begun.run().unwrap()
                }
                Ok(_) => {
                    assert!(at > 10, "the installation has too few operations for a meaningful test");
                    break;
                }
            };
            assert_eq!(read_all(&installed).unwrap(), read_all(&leader).unwrap(), "{shortage:?} at {at}");
            discard_incoming(&follower.disk, &follower.dir).unwrap();
            let names = follower.disk.list(&follower.dir).unwrap();
            assert!(!names.iter().any(|entry| entry.is_dir), "unexpected leftover directory: {names:?}");
            drop(installed);
            follower.disk.crash();
            let (disk, config) = (Arc::new(follower.disk.clone()), follower.config.clone());
            let (log, _) =
                PartitionLog::open(disk, &follower.dir, config, Some(state.clone()), None).unwrap();
            assert_eq!(read_all(&log).unwrap(), read_all(&leader).unwrap(), "{shortage:?} at {at}");
        }
    }
}

#[test]
fn a_segment_that_is_not_what_the_peer_named_is_refused() {
    let (_, leader, state) = leader();
    let follower = host(2);
    drop(follower.open().unwrap());
    let info = &state.segments[1];
    let writer = pull(&leader, &follower, info, info.len);
    writer.write_at(info.len / 2, b"?").unwrap();
    assert!(matches!(writer.finish(info), Err(LogError::Corrupt { .. })));
    // A segment whose checksum differs from the peer's is rejected too.
    let other = SegmentInfo { crc: info.crc ^ 1, ..*info };
    assert!(matches!(pull(&leader, &follower, info, info.len).finish(&other), Err(LogError::Corrupt { .. })));
    // The rejected bytes were deleted, so the segment is downloaded from the start.
    let writer = SegmentWriter::open(Arc::new(follower.disk.clone()), &follower.dir, info.base).unwrap();
    assert_eq!(writer.collected().unwrap(), 0);
    pull(&leader, &follower, info, info.len).finish(info).unwrap();
    discard_incoming(&follower.disk, &follower.dir).unwrap();
    assert!(!follower.disk.exists(&follower.dir.join("incoming")));
}

#[test]
fn what_was_collected_of_removed_segments_gives_its_room_back() {
    let (_, leader, state) = leader();
    let follower = host(2);
    drop(follower.open().unwrap());
    let [gone, stays] = [state.segments[0], state.segments[1]];
    pull(&leader, &follower, &gone, gone.len).finish(&gone).unwrap();
    drop(pull(&leader, &follower, &stays, stays.len / 2));
    let kept = keep_collected(&follower.disk, &follower.dir, &state.segments[1..]).unwrap();
    assert_eq!(kept, (stays.len / 2).next_multiple_of(64));
    let left = follower.disk.list(&follower.dir.join("incoming")).unwrap();
    assert_eq!(left.len(), 1, "{left:?}");
}

#[test]
fn a_range_of_a_segment_that_is_gone_is_not_there() {
    let (_, mut leader, state) = leader();
    let first = state.segments[0];
    let reader = leader.reader();
    assert_eq!(reader.read_segment_range((first.base, 0), first.len, 10).unwrap().len(), 0);
    let past = reader.read_segment_range((first.base, 0), first.len + 1, 10);
    assert!(matches!(past, Err(LogError::NoSuchRange { .. })));
    leader.set_log_start(Offset(20)).unwrap();
    let gone = reader.read_segment_range((first.base, 0), 0, 10);
    assert!(matches!(gone, Err(LogError::NoSuchRange { .. })));
}

#[test]
fn files_below_the_log_start_go_at_a_flush_and_stay_gone() {
    let (host, mut log, state) = leader();
    let first = host.dir.join(format!("{:020}.log", state.segments[0].base.0));
    let used = log.size_bytes();
    log.set_log_start(Offset(30)).unwrap();
    assert!(host.disk.exists(&first), "no file should be deleted before the flush");
    host.flush(&mut log).unwrap();
    assert!(!host.disk.exists(&first) && log.size_bytes() < used);
    // The previous state still references the deleted segments, but can be restored anyway.
    host.disk.crash();
    host.fall_back().unwrap();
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
fn a_log_trimmed_to_its_end_is_empty_and_goes_on() {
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
fn retention_names_whole_old_segments_and_slow_trickles_are_rolled() {
    let host = host(1);
    let config = LogConfig { retention_ms: Some(800), segment_bytes: 1 << 30, ..small(0) };
    let mut log =
        PartitionLog::open(Arc::new(host.disk.clone()), Path::new("/data/x"), config, None, None).unwrap().0;
    for n in 0..20 {
        // One record every 50 ms gives a new segment every 100 ms, an eighth of the retention.
        append(&mut log, &Input { epoch: 1, timestamps: vec![50 * n], value_len: 10 }).unwrap();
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
fn age_counts_from_when_the_records_were_taken_on_every_replica_and_after_a_restart() {
    let host = Host { config: LogConfig { retention_ms: Some(640), ..small(0) }, ..host(1) };
    let (mut log, _) = host.open().unwrap();
    for (time_ms, timestamp) in [(1000, -1), (2000, i64::MAX)] {
        let record = Input { epoch: 1, timestamps: vec![timestamp], value_len: 1500 };
        log.append(record.batch(), LeaderEpoch(1), time_ms).unwrap();
    }
    let goes_at =
        |log: &PartitionLog| [1640, 1641, 2640, 2641, 2700].map(|now| log.retention_target(Some(now)));
    let on_time = [None, Some(1), Some(1), Some(2), Some(2)].map(|offset| offset.map(Offset));
    assert_eq!(goes_at(&log), on_time);

    let state = log.state();
    let follower = Host { config: host.config.clone(), ..self::host(2) };
    drop(follower.open().unwrap());
    state.segments.iter().for_each(|info| pull(&log, &follower, info, info.len).finish(info).unwrap());
    drop(install(&follower, &state).unwrap());
    follower.disk.crash();
    let (disk, encoded) = (Arc::new(follower.disk.clone()), StateSnapshot::decode(&state.encode()).unwrap());
    let config = follower.config.clone();
    let (pulled, _) = PartitionLog::open(disk, &follower.dir, config, Some(encoded), None).unwrap();
    assert_eq!(goes_at(&pulled), on_time);

    host.flush(&mut log).unwrap();
    host.disk.crash();
    // Expiry is slightly later, because the persisted times include a margin of part of the retention time.
    let (mut log, _) = host.open().unwrap();
    let later = [None, Some(1), Some(1), Some(1), Some(2)].map(|offset| offset.map(Offset));
    assert_eq!(goes_at(&log), later);
    assert!(!log.estimate_times(2700, None));
    // The broker's clock was corrected after the second record.
    assert!(log.estimate_times(9000, Some(1900..=2100)));
    assert_eq!([9640, 9641].map(|now| log.retention_target(Some(now)).map(|to| to.0)), [Some(1), Some(2)]);

    // An older version does not write this file. Nothing may be deleted immediately, and nothing may be
    // retained forever.
    host.disk.remove(&host.dir.join("segments.taken")).unwrap();
    let (mut log, _) = host.open().unwrap();
    assert_eq!(log.retention_target(Some(i64::MAX)), None);
    assert!(log.estimate_times(9000, None));
    assert_eq!(
        [9000, 9080, 9081, 9641].map(|now| log.retention_target(Some(now)).map(|to| to.0)),
        [None, None, Some(1), Some(2)]
    );
}

#[test]
fn readers_live_through_appends_seals_and_retention() {
    // A reader thread reads the log repeatedly while the writer appends, flushes and advances the log start.
    let host = host(3);
    let (mut log, _) = host.open().unwrap();
    let mut model = Model::default();
    (0..400).for_each(|n| model.push(&input(n)));
    let (reader, done) = (log.reader(), Arc::new(AtomicBool::new(false)));
    let (model_of_reader, done_of_reader) = (model.clone(), done.clone());
    let (first_read, has_read) = std::sync::mpsc::channel();
    let walk = std::thread::spawn(move || {
        let mut batches = 0_usize;
        while !done_of_reader.load(Ordering::Acquire) {
            let mut at = reader.log_start();
            while let Ok(ReadOutcome::Data(found)) = reader.read(at, reader.next_offset(), 700, false) {
                for batch in &found {
                    let stored = &model_of_reader.batches[usize::try_from(at.0).unwrap()];
                    assert_eq!(*batch, stored.bytes);
                    at = Offset(stored.next);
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
            match reader.read(at, reader.next_offset(), 1, false) {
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
    assert!(walk.join().unwrap() > 0, "the reader read nothing");
    host.flush(&mut log).unwrap();
    let files =
        host.disk.list(&host.dir).unwrap().iter().filter(|entry| entry.name.ends_with(".log")).count();
    assert_eq!(files, log.segment_count(), "the files of deleted segments should be gone");
}
