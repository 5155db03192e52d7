//! Cuts the power at every operation of the disk. Nothing acknowledged is lost, nothing is invented, votes
//! never go back, and no torn write is taken for damage.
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

/// Operations of one trace.
const ACTS: usize = 90;

/// Runs a trace until it ends or the power is cut.
fn run(sim: &mut Sim) {
    for _ in 0..ACTS {
        if !sim.act() {
            break;
        }
    }
}

/// Number of disk operations in the whole trace that change something.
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
        // The first start itself was interrupted: the next one must succeed.
        disk.crash();
        Sim::open(&disk, seed).unwrap();
        return;
    };
    run(&mut sim);
    let mut sim = sim.crash(seed + 1);
    // The run continues and must survive the next crash as well, including one during recovery.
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

/// A killed process leaves writes that were not synced, and a failed fsync leaves pages that the cache takes
/// for durable. The next start reads both and reports them as durable.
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

/// A leader's large entry is submitted first, and shares its write with a follower's, which goes past the page cache.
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
            // Later steps may begin a file as well.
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
