//! Crash recovery tests that simulate a power failure at every disk operation. They check that no
//! acknowledged data is lost, no phantom entries appear, votes never regress, and torn writes are not
//! mistaken for corruption.
#![allow(
    clippy::unwrap_used,
    clippy::cast_possible_truncation,
    reason = "tests should panic on unexpected errors"
)]

mod common;
#[path = "common/sim.rs"]
mod sim;

use std::path::Path;
use std::sync::Arc;

use common::{Log, Types, entry, open, own_entry, small_config, spec};
use disk::faulty::FaultyDisk;
use futures::FutureExt as _;
use openraft::storage::{IOFlushed, RaftLogReader as _, RaftLogStorage as _};
use openraft::type_config::TypeConfigExt as _;
use raft_store::{Payload, Wait, WalConfig};
use sim::Sim;

/// Number of random operations in one workload.
const ACTS: usize = 90;

/// Runs a random workload until it finishes or the power fails.
fn run(sim: &mut Sim) {
    for _ in 0..ACTS {
        if !sim.act() {
            break;
        }
    }
}

/// Returns the number of mutating disk operations in the complete workload for this seed.
fn operations(seed: u64) -> u64 {
    let disk = FaultyDisk::new(seed);
    let (mut sim, _) = Sim::open(&disk, seed).unwrap();
    run(&mut sim);
    let stats = disk.stats();
    stats.changes
}

fn crash_at(seed: u64, nth: u64) {
    let disk = FaultyDisk::new(seed.wrapping_mul(1_000_003) ^ nth);
    disk.power_off_at(nth);
    let Ok((mut sim, _)) = Sim::open(&disk, seed) else {
        // The initial open was interrupted. The next one must succeed.
        disk.crash();
        Sim::open(&disk, seed).unwrap();
        return;
    };
    run(&mut sim);
    let mut sim = sim.crash(seed + 1);
    // The workload continues and must also survive further crashes, including crashes during recovery.
    for _ in 0..20 {
        sim.act();
    }
    let mut sim = sim.crash(seed + 2);
    sim.step(raft_store::Wait::Mark);
    for again in 1..4 {
        let models = sim.models.clone();
        drop(sim);
        disk.crash();
        disk.power_off_at(again);
        drop(Sim::open(&disk, seed + 3));
        disk.crash();
        let (reopened, recovery) = Sim::open(&disk, seed + 4 + again).unwrap();
        assert!(recovery.report.damaged_groups.is_empty());
        for (group, model) in &models {
            assert_eq!(&Sim::state_of(&reopened.wal, &recovery, *group), model.now());
        }
        sim = reopened;
        sim.models = models;
    }
}

#[test]
fn a_crash_at_any_operation_loses_nothing_acknowledged() {
    for seed in 1..=3 {
        let operations = operations(seed);
        assert!(operations > 50, "the workload has too few disk operations: {operations}");
        for nth in 1..=operations {
            crash_at(seed, nth);
        }
    }
}

#[test]
fn what_a_killed_process_left_unsynced_outlives_a_power_cut_once_it_was_believed() {
    for seed in 1..=3 {
        for nth in 1..=operations(seed) {
            let disk = FaultyDisk::new(seed.wrapping_mul(1_000_003) ^ nth);
            disk.power_off_at(nth);
            let Ok((mut sim, _)) = Sim::open(&disk, seed) else { continue };
            run(&mut sim);
            let mut sim = sim.kill(seed + 1);
            for _ in 0..3 {
                sim.act();
            }
            sim.crash(seed + 2);
        }
    }
}

#[test]
fn many_crashes_of_one_directory_lose_nothing_acknowledged() {
    for seed in 100..130 {
        let disk = FaultyDisk::new(seed);
        let (mut sim, _) = Sim::open(&disk, seed).unwrap();
        for round in 0..12 {
            let acts = sim.below(60);
            for _ in 0..acts {
                sim.act();
            }
            sim = sim.crash(seed * 100 + round);
        }
    }
}

/// A killed process leaves unsynced writes, and a failed fsync leaves unwritten pages marked as clean in the
/// page cache. Recovery reads both and reports them as durable, so it must also make them durable.
#[test]
fn what_a_restart_finds_survives_the_next_loss_of_power() {
    for seed in 0..150 {
        let disk = FaultyDisk::new(seed);
        let (mut sim, _) = Sim::open(&disk, seed).unwrap();
        for round in 0..6 {
            if round % 2 == 0 {
                disk.fail_sync(1 + sim.below(40));
            }
            let acts = 20 + sim.below(40);
            for _ in 0..acts {
                if !sim.act() {
                    break;
                }
            }
            sim = sim.kill(seed * 100 + round);
            sim = sim.crash(seed * 100 + round + 50);
        }
    }
}

/// A leader's large entry, which goes through the page cache, is submitted first and shares a write with a
/// follower's entry, which uses direct I/O.
#[tokio::test]
async fn a_write_in_two_parts_is_acknowledged_only_with_both_and_torn_without_damage() {
    let reopen = |disk: &FaultyDisk| {
        let config = WalConfig { file_bytes: 512 << 10, ..small_config() };
        open(Arc::new(disk.clone()), Path::new("/data"), config, 1).unwrap()
    };
    let body = |group: u64, index: u64| vec![(group * 16 + index) as u8; 20_000 + 50_000 * group as usize];
    let mut was_cut = false;
    for nth in 1..=40 {
        let disk = FaultyDisk::new(nth);
        let (wal, mut writer, _) = reopen(&disk);
        for group in [1, 2] {
            let mut create = Box::pin(wal.create_group(spec(group)));
            assert!((&mut create).now_or_never().is_none());
            writer.step(Wait::No);
            create.await.unwrap();
        }
        disk.power_off_at(nth);
        let mut acknowledged = [0, 0];
        for index in 0..4 {
            let mut answers = Vec::new();
            for (group, entry) in
                [(1, own_entry(1, index, &body(1, index))), (2, entry(1, index, &body(2, index)))]
            {
                let (mut log, (sender, answer)): (Log, _) =
                    (wal.log(group, group + 100).unwrap(), Types::oneshot());
                drop(log.append(vec![entry], IOFlushed::signal(sender)).await);
                answers.push(answer);
            }
            // Only the first step is checked, because later steps may also start a new file.
            let before = disk.stats().writes;
            writer.step(Wait::No);
            assert!(
                nth < 40 || index > 0 || disk.stats().writes == before + 2,
                "expected one direct write and one buffered write"
            );
            for (count, answer) in acknowledged.iter_mut().zip(answers) {
                *count += usize::from(matches!(answer.now_or_never(), Some(Ok(Ok(())))));
            }
        }
        assert_eq!(acknowledged[0], acknowledged[1], "both groups must share every write");
        was_cut |= (1..4).contains(&acknowledged[0]);
        assert!(
            nth < 40 || acknowledged[0] == 4,
            "the last run must finish before the power failure, so that every operation is covered"
        );
        drop((wal, writer));
        disk.crash();
        let (wal, _writer, recovery) = reopen(&disk);
        assert!(recovery.report.damaged_groups.is_empty());
        for group in [1, 2] {
            let mut log: Log = wal.log(group, group + 100).unwrap();
            let entries = log.try_get_log_entries(0..).await.unwrap();
            assert!(entries.len() >= acknowledged[0], "power failure at operation {nth}");
            for (index, entry) in (0..).zip(entries) {
                assert!(matches!(entry.payload, Payload::Normal(data) if data.body == body(group, index)));
            }
        }
    }
    assert!(was_cut, "at least one run must lose power between the first and the last write");
}
