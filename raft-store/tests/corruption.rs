//! Tests that corruption of durable data is distinguished from a torn tail and is attributed to the groups
//! that lost frames.

use std::collections::BTreeSet;
use std::path::Path;

use disk::faulty::FaultyDisk;
use disk::{Disk, OpenOptions};
use raft_store::inspect::{self, FrameContent};
use raft_store::{WalError, WriterStepWaitMode, data_dir_layout};

use crate::common;
use crate::sim::{ExpectedGroupLogState, ROOT, WalHarness};

const GROUP_COUNT: u64 = 4;
const BLOCK_SIZE: u64 = 4096;

/// Runs a random workload and closes the WAL cleanly. Returns the disk and the final state of each group.
fn populated_disk(seed: u64) -> (FaultyDisk, Vec<ExpectedGroupLogState>) {
    let disk = FaultyDisk::new(seed);
    let (mut sim, _) = WalHarness::open(&disk, seed).unwrap();
    for _ in 0..60 {
        assert!(sim.run_random_op());
    }
    while sim.step(WriterStepWaitMode::NonBlocking) != raft_store::WriterStepOutcome::Idle {}
    sim.step(WriterStepWaitMode::WriteMarker);
    let states = (0..GROUP_COUNT).map(|group| sim.models[&group].current().clone()).collect();
    drop(sim);
    disk.kill();
    (disk, states)
}

/// Returns the offset and length of each frame in a file, and the group whose durable state the frame's body
/// holds, if any.
fn frame_extents(disk: &FaultyDisk, seq: u64) -> Vec<(u64, u64, Option<u64>)> {
    let mut extents = Vec::new();
    let visit = |frame: inspect::InspectedWalFrame| {
        let holds_group_state = matches!(
            frame.content,
            FrameContent::Entry { .. } | FrameContent::Vote(_) | FrameContent::GroupCreate { .. }
        );
        extents.push((frame.offset, frame.len, holds_group_state.then_some(frame.group)));
        true
    };
    inspect::visit_frames(disk, Path::new(ROOT), seq, visit).unwrap();
    extents
}

fn reopen(disk: &FaultyDisk) -> (BTreeSet<u64>, Vec<ExpectedGroupLogState>) {
    let (sim, recovery) = WalHarness::open(disk, 77).unwrap();
    let corrupt: BTreeSet<u64> = recovery.report.corrupt_groups.iter().copied().collect();
    let state = |group: u64| {
        if corrupt.contains(&group) {
            ExpectedGroupLogState::default()
        } else {
            WalHarness::read_state(&sim.wal, &recovery, group)
        }
    };
    (corrupt.clone(), (0..GROUP_COUNT).map(state).collect())
}

#[test]
fn bit_flip_corrupts_at_most_the_group_that_owns_the_frame() {
    let mut detected = 0;
    for case in 0..400_u64 {
        let (disk, states) = populated_disk(case % 8);
        let files = inspect::wal_files(&disk, Path::new(ROOT)).unwrap();
        let mut random = common::seeded_rng(case);
        let file = files[usize::try_from(random() % files.len() as u64).unwrap()].seq;
        let extents = frame_extents(&disk, file);
        let Some((last, ..)) = extents.iter().rev().find(|(offset, ..)| offset % BLOCK_SIZE == 0) else {
            continue;
        };
        if *last <= BLOCK_SIZE {
            continue;
        }
        // Avoid the last write, because nothing can prove that it was durable.
        let offset = random() % last;
        let bit = u8::try_from(random() % 8).unwrap();
        assert!(disk.flip_bit(&data_dir_layout::wal_file(Path::new(ROOT), file), offset, bit));
        let hit = extents.iter().find(|(start, len, _)| (*start..start + len).contains(&offset));
        let expected: Option<u64> = hit.and_then(|(_, _, group)| *group);
        let (corrupt, recovered) = reopen(&disk);
        assert!(
            corrupt.iter().all(|group| Some(*group) == expected),
            "case {case}: groups {corrupt:?} are marked as corrupt, expected at most {expected:?}"
        );
        detected += corrupt.len();
        for (group, (recovered, state)) in recovered.iter().zip(&states).enumerate() {
            let group = group as u64;
            assert!(
                corrupt.contains(&group) || recovered == state,
                "case {case}: group {group} changed without being marked as corrupt"
            );
        }
    }
    assert!(detected > 20, "too few corrupt groups were detected: {detected}");
}

#[test]
fn lost_sectors_never_cause_silent_data_loss() {
    let mut detected = 0;
    for case in 0..300_u64 {
        let (disk, states) = populated_disk(100 + case % 8);
        let files = inspect::wal_files(&disk, Path::new(ROOT)).unwrap();
        let mut random = common::seeded_rng(case);
        let file = files[usize::try_from(random() % files.len() as u64).unwrap()].seq;
        let extents = frame_extents(&disk, file);
        let Some((last, ..)) = extents.iter().rev().find(|(offset, ..)| offset % BLOCK_SIZE == 0) else {
            continue;
        };
        let sectors = last / 512;
        if sectors == 0 {
            continue;
        }
        let offset = random() % sectors * 512;
        let options = OpenOptions { write: true, ..OpenOptions::default() };
        let handle = disk.open(&data_dir_layout::wal_file(Path::new(ROOT), file), options).unwrap();
        let len = (512 << (random() % 3)).min(last - offset);
        handle.write_at(&vec![0xee; usize::try_from(len).unwrap()], offset).unwrap();
        handle.sync_data().unwrap();
        drop(handle);
        let (corrupt, recovered) = reopen(&disk);
        detected += corrupt.len();
        for (group, (recovered, state)) in recovered.iter().zip(&states).enumerate() {
            let group = group as u64;
            assert!(
                corrupt.contains(&group) || recovered == state,
                "case {case}: group {group} changed without being marked as corrupt"
            );
        }
    }
    assert!(detected > 20, "too few corrupt groups were detected: {detected}");
}

#[test]
fn missing_file_marks_every_group_corrupt() {
    let (disk, _) = populated_disk(3);
    remove_oldest_needed(&disk);
    let (sim, recovery) = WalHarness::open(&disk, 5).unwrap();
    assert!(!recovery.groups.is_empty());
    assert_eq!(recovery.report.corrupt_groups.len(), recovery.groups.len());
    for (group, recovered) in &recovery.groups {
        let log = sim.wal.log::<common::TestTypeConfig>(*group, recovered.replica);
        assert!(matches!(log, Err(WalError::Corrupt { .. })));
    }
}

#[test]
fn corrupt_flag_persists_across_checkpoints_until_group_is_replaced() {
    let (disk, _) = populated_disk(3);
    remove_oldest_needed(&disk);
    let (mut sim, recovery) = WalHarness::open(&disk, 5).unwrap();
    assert!(sim.checkpoint() && sim.checkpoint());
    drop(sim);
    disk.crash();
    let (mut sim, second_recovery) = WalHarness::open(&disk, 6).unwrap();
    assert_eq!(second_recovery.report.corrupt_groups, recovery.report.corrupt_groups);
    let group = recovery.report.corrupt_groups[0];
    let spec = raft_store::GroupLogSpec { replica: 9_999, ..common::group_spec(group) };
    let wal = sim.wal.clone();
    assert!(sim.drive(async { wal.create_group(spec).await }).is_none());
    assert!(sim.drive(async { wal.delete_group(group, recovery.groups[&group].replica).await }).is_some());
    assert!(sim.drive(async { wal.create_group(spec).await }).is_some());
    assert!(wal.log::<common::TestTypeConfig>(group, 9_999).is_ok());
}

#[test]
fn corrupt_newest_checkpoint_loses_no_data() {
    for seed in 0..20 {
        let (disk, states) = populated_disk(200 + seed);
        let checkpoints = inspect::checkpoints(&disk, Path::new(ROOT)).unwrap();
        let Some(newest) = checkpoints.last() else { continue };
        assert!(disk.flip_bit(&data_dir_layout::checkpoint_file(Path::new(ROOT), newest.id), 60, 3));
        let opened = WalHarness::open(&disk, 5);
        if checkpoints.len() < 2 {
            // No file has been released yet, because there was only one checkpoint.
            assert!(opened.is_ok());
        }
        let (sim, recovery) = opened.unwrap();
        assert_eq!(recovery.report.corrupt_checkpoints, 1);
        assert!(recovery.report.corrupt_groups.is_empty());
        for (group, state) in (0..GROUP_COUNT).zip(&states) {
            let recovered = WalHarness::read_state(&sim.wal, &recovery, group);
            // Entries that were purged after the older checkpoint may reappear.
            assert!(recovered.entries.ends_with(&state.entries), "seed {seed}, group {group}");
            assert!(recovered.purged <= state.purged, "seed {seed}, group {group}");
            assert_eq!(
                (recovered.replica, recovered.vote),
                (state.replica, state.vote),
                "seed {seed}, group {group}"
            );
        }
    }
}

#[test]
fn open_fails_if_both_checkpoints_are_lost_after_a_release() {
    let disk = FaultyDisk::new(1);
    let (mut sim, _) = WalHarness::open(&disk, 1).unwrap();
    // Run until the first WAL file has been released.
    while inspect::wal_files(&disk, Path::new(ROOT)).unwrap()[0].seq == 1 {
        assert!(sim.run_random_op());
    }
    drop(sim);
    disk.kill();
    for checkpoint in inspect::checkpoints(&disk, Path::new(ROOT)).unwrap() {
        disk.flip_bit(&data_dir_layout::checkpoint_file(Path::new(ROOT), checkpoint.id), 60, 3);
    }
    assert!(matches!(WalHarness::open(&disk, 2), Err(WalError::Unrecoverable { .. })));
}

#[test]
fn garbage_files_never_cause_a_panic() {
    for case in 0..60_u64 {
        let (disk, _) = populated_disk(case % 4);
        let mut random = common::seeded_rng(case);
        for name in [
            "00000000000000000999.wal",
            "00000000000000000001.wal",
            "recycle-000777.wal",
            "x",
            "recycle-.wal",
        ] {
            write_garbage(&disk, &data_dir_layout::wal_dir(Path::new(ROOT)).join(name), &mut random);
        }
        for name in ["0000000000000999.ckpt", "0000000000000001.ckpt.tmp", "nonsense"] {
            write_garbage(&disk, &data_dir_layout::checkpoint_dir(Path::new(ROOT)).join(name), &mut random);
        }
        let _ = WalHarness::open(&disk, 1);
        for file in inspect::wal_files(&disk, Path::new(ROOT)).unwrap() {
            inspect::visit_frames(&disk, Path::new(ROOT), file.seq, |_| true).unwrap();
        }
        inspect::checkpoints(&disk, Path::new(ROOT)).unwrap();
    }
}

/// Removes the oldest file that the newest checkpoint needs.
fn remove_oldest_needed(disk: &FaultyDisk) {
    let oldest_needed = inspect::checkpoints(disk, Path::new(ROOT))
        .unwrap()
        .last()
        .map_or(1, |newest| newest.oldest_needed_file);
    disk.remove(&data_dir_layout::wal_file(Path::new(ROOT), oldest_needed)).unwrap();
}

fn write_garbage(disk: &FaultyDisk, path: &Path, random: &mut impl FnMut() -> u64) {
    let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
    let file = disk.open(path, options).unwrap();
    let bytes: Vec<u8> = (0..random() % 2000).flat_map(|_| random().to_le_bytes()).collect();
    file.write_at(&bytes, 0).unwrap();
}
