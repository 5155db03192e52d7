//! Tests that a lagging replica appends what it lacks to its active segment.

use std::sync::Arc;

use disk::Disk;
use disk::faulty::{FaultAction, OpKind};
use partition_log::{
    LogConfig, LogError, LogStateSnapshot, PartitionLog, PeerSegmentInstaller, SegmentExtension, SegmentInfo,
};

use crate::catch_up::{download, host, input, install, installer, with_extents, write};
use crate::common::{LogTestHarness, append, read_all, small_config};

/// The follower's 25 batches and 15 more fit into the first segment.
fn config() -> LogConfig {
    LogConfig { segment_bytes: 9000, ..small_config(0) }
}

fn leader(batches: u32) -> (PartitionLog, LogStateSnapshot) {
    let (mut log, _) = LogTestHarness { config: config(), ..host(1) }.open().unwrap();
    write(&mut log, 0..batches);
    let state = log.state();
    (log, state)
}

/// Writes at most `max_chunks` chunks of the missing bytes.
fn extend(
    leader: &PartitionLog,
    log: &mut PartitionLog,
    target: &SegmentInfo,
    max_chunks: usize,
) -> Result<SegmentExtension, LogError> {
    let extension = log.extend_segment(target).unwrap();
    for position in (extension.downloaded_bytes()..target.len).step_by(700).take(max_chunks) {
        let len = usize::try_from(target.len - position).unwrap().min(700);
        extension.write_at(
            log,
            position,
            &leader.reader().read_segment_range(target.base, 0, position, len)?,
        )?;
    }
    Ok(extension)
}

#[test]
fn replica_neither_reads_nor_rewrites_the_bytes_that_it_has() {
    // The extended segment stays the active one, or is followed by another.
    for batches in [35, 60] {
        let ((leader, state), (follower, mut log)) = (leader(batches), with_extents(2, config()));
        let (first, before) = (&state.segments[0], read_all(&log).unwrap());
        assert_eq!(state.segments.len(), if batches == 35 { 1 } else { 2 });
        // The first attempt fails, and the second one gets a longer segment.
        let shorter = self::leader(30).1.segments[0];
        let interrupted = extend(&leader, &mut log, &shorter, 1).unwrap().downloaded_bytes();
        assert_eq!(
            (interrupted, log.extend_segment(first).unwrap().downloaded_bytes()),
            (log.size_bytes() + 700, interrupted)
        );
        assert_eq!(read_all(&log).unwrap(), before);

        // Nearly all of the follower's batches are in WAL files.
        follower.disk.set_hook(|op| {
            let is_wal_link =
                op.path.parent().is_some_and(|dir| dir.extension().is_some_and(|name| name == "extents"));
            assert!(
                !(op.kind == OpKind::Read && is_wal_link && !op.path.ends_with("table")),
                "{:?} was read",
                op.path
            );
            FaultAction::Proceed
        });
        extend(&leader, &mut log, first, usize::MAX).unwrap().finish().unwrap();
        follower.disk.clear_hook();
        for info in &state.segments[1..] {
            download(&leader, &follower, info, info.len).finish(info).unwrap();
        }
        let (mut installed, report) = install(&follower, &state).unwrap();
        // A downloaded segment has another index interval than this configuration.
        assert_eq!(report.segments_rescanned, state.segments.len() - 1);
        assert_eq!(read_all(&installed).unwrap(), read_all(&leader).unwrap());
        write(&mut installed, batches..batches + 1);
    }
}

#[test]
fn power_failure_at_any_step_leaves_the_old_or_the_new_log() {
    for batches in [35, 60] {
        let (leader, state) = leader(batches);
        let mut outcomes = [0, 0];
        for fail_at in 1.. {
            let (follower, mut log) = with_extents(fail_at, config());
            let before = read_all(&log).unwrap();
            for info in &state.segments[1..] {
                download(&leader, &follower, info, info.len).finish(info).unwrap();
            }
            follower.disk.power_off_at(fail_at);
            let result = extend(&leader, &mut log, &state.segments[0], usize::MAX)
                .and_then(|extension| extension.finish())
                .and_then(|()| installer(&follower, &state).with_journal(state.encode()).run());
            drop(log);
            follower.disk.crash();
            let has_journal =
                PeerSegmentInstaller::pending_snapshot(&follower.disk, &follower.dir).unwrap().is_some();
            let (mut log, _) =
                if has_journal { installer(&follower, &state).resume() } else { follower.open() }.unwrap();
            if !has_journal {
                assert_eq!(read_all(&log).unwrap(), before, "power failure at operation {fail_at}");
                (25..batches).for_each(|n| append(&mut log, &input(n)).unwrap());
            }
            assert_eq!(
                read_all(&log).unwrap(),
                read_all(&leader).unwrap(),
                "power failure at operation {fail_at}"
            );
            outcomes[usize::from(has_journal)] += 1;
            if result.is_ok() {
                break;
            }
        }
        assert!(outcomes.iter().all(|count| *count > 3), "{outcomes:?}");
    }
}

#[test]
fn log_can_apply_entries_during_and_after_an_extension() {
    let (leader, state) = leader(35);
    let target = &state.segments[0];
    let (follower, mut log) = with_extents(2, config());
    let extension = extend(&leader, &mut log, target, 1).unwrap();
    let position = extension.downloaded_bytes();
    (25..30).for_each(|n| follower.append(&mut log, &input(n)).unwrap());
    assert!(matches!(extension.write_at(&mut log, position, b"?"), Err(LogError::NoSuchRange { .. })));
    extend(&leader, &mut log, target, usize::MAX).unwrap().finish().unwrap();
    (30..32).for_each(|n| follower.append(&mut log, &input(n)).unwrap());
    follower.flush(&mut log).unwrap();
    assert_eq!(read_all(&install(&follower, &state).unwrap().0).unwrap(), read_all(&leader).unwrap());
}

#[test]
fn footer_of_an_abandoned_extension_does_not_pass_for_a_sync() {
    let ((leader, state), abandoned) = (leader(35), self::leader(28).1.segments[0]);
    for seed in 2..12 {
        let follower = LogTestHarness { config: config(), ..host(seed) };
        let (mut log, _) = follower.open().unwrap();
        write(&mut log, 0..25);
        extend(&leader, &mut log, &abandoned, usize::MAX).unwrap().finish().unwrap();
        write(&mut log, 25..35);
        drop(install(&follower, &state).unwrap());
        follower.disk.crash();
        let disk: Arc<dyn Disk> = Arc::new(follower.disk.clone());
        let (log, _) = PartitionLog::open(disk, &follower.dir, config(), Some(state.clone()), None).unwrap();
        assert_eq!(read_all(&log).unwrap(), read_all(&leader).unwrap());
    }
}

#[test]
fn segment_with_another_beginning_is_not_extended_twice() {
    let (leader, state) = leader(35);
    let (follower, mut log) = with_extents(2, config());
    let (before, other) =
        (read_all(&log).unwrap(), SegmentInfo { crc: state.segments[0].crc ^ 1, ..state.segments[0] });
    assert!(log.extend_segment(&SegmentInfo { generation: 1, ..other }).is_none(), "it was compacted");
    let extension = extend(&leader, &mut log, &other, usize::MAX).unwrap();
    assert!(matches!(extension.finish(), Err(LogError::Corrupt { .. })));
    assert!(log.extend_segment(&other).is_none());
    assert_eq!(read_all(&log).unwrap(), before);
    let info = &state.segments[0];
    download(&leader, &follower, info, info.len).finish(info).unwrap();
    assert_eq!(read_all(&install(&follower, &state).unwrap().0).unwrap(), read_all(&leader).unwrap());
}

#[test]
fn validation_in_steps_continues_after_a_flush_and_restarts_after_an_append() {
    for (appended, expected_steps) in [(25..25, 7), (25..26, 9)] {
        let ((leader, state), (follower, mut log)) = (leader(35), with_extents(2, config()));
        let extension = extend(&leader, &mut log, &state.segments[0], usize::MAX).unwrap();
        (0..3).for_each(|_| assert!(extension.validate_step(1).unwrap()));
        appended.for_each(|number| append(&mut log, &input(number)).unwrap());
        follower.flush(&mut log).unwrap();
        assert_eq!((0..).take_while(|_| extension.validate_step(1).unwrap()).count() + 1, expected_steps);
        extension.finish().unwrap();
        assert_eq!(read_all(&install(&follower, &state).unwrap().0).unwrap(), read_all(&leader).unwrap());
    }
}

#[test]
fn extension_ends_when_its_segment_is_rolled() {
    let (leader, state) = leader(35);
    let (follower, mut log) = with_extents(2, config());
    let (before, extension) =
        (read_all(&log).unwrap(), extend(&leader, &mut log, &state.segments[0], 1).unwrap());
    log.close_segment(state.segments[0].base).unwrap();
    follower.flush(&mut log).unwrap();
    let position = extension.downloaded_bytes();
    for result in [extension.write_at(&mut log, position, b"?"), extension.finish()] {
        assert!(matches!(result, Err(LogError::NoSuchRange { .. })));
    }
    let disk: Arc<dyn Disk> = Arc::new(follower.disk.clone());
    let file = partition_log::open_segment(&disk, &follower.dir, state.segments[0].base).unwrap();
    assert_eq!(file.len().unwrap(), log.size_bytes(), "sealing removes the downloaded bytes");
    follower.disk.crash();
    assert_eq!(read_all(&follower.open().unwrap().0).unwrap(), before);
}

#[test]
fn validation_beside_the_sealing_of_its_segment_reports_no_corruption() {
    let (leader, state) = leader(35);
    let (follower, mut log) = with_extents(2, config());
    let extension = extend(&leader, &mut log, &state.segments[0], usize::MAX).unwrap();
    log.close_segment(state.segments[0].base).unwrap();
    // The flush has removed the downloaded bytes by the time that it opens the index.
    follower.disk.set_hook(|op| match op.path.extension() {
        Some(extension) if extension == "index" && op.kind == OpKind::Open => FaultAction::Full,
        _ => FaultAction::Proceed,
    });
    follower.flush(&mut log).unwrap_err();
    assert!(matches!(extension.validate_step(1), Err(LogError::NoSuchRange { .. })));
}

#[test]
fn deleted_segment_is_not_extended() {
    let (leader, state) = leader(35);
    let (follower, mut log) = with_extents(2, config());
    let extension = extend(&leader, &mut log, &state.segments[0], usize::MAX).unwrap();
    follower.disk.remove(&state.segments[0].log_file(&follower.dir)).unwrap();
    assert!(log.extend_segment(&state.segments[0]).is_none());
    assert!(matches!(extension.finish(), Err(LogError::Corrupt { .. })));
}
