//! Crash recovery tests that simulate a power failure at every disk operation. They check that no
//! acknowledged data is lost, no phantom entries appear, votes never regress, and torn writes are not
//! mistaken for corruption.

use std::path::Path;
use std::sync::Arc;

use disk::faulty::FaultyDisk;
use futures::FutureExt as _;
use openraft::storage::{IOFlushed, RaftLogReader as _, RaftLogStorage as _};
use openraft::type_config::TypeConfigExt as _;
use raft_store::{Payload, WalConfig, WriterStepWaitMode};

use crate::common::{TestLog, TestTypeConfig, entry, group_spec, leader_entry, open, small_config};
use crate::sim::WalHarness;

/// Number of random operations in one workload.
const OPS_PER_WORKLOAD: usize = 90;

/// Runs a random workload until it finishes or the power fails.
fn run_workload(sim: &mut WalHarness) {
    for _ in 0..OPS_PER_WORKLOAD {
        if !sim.run_random_op() {
            break;
        }
    }
}

/// Returns the number of mutating disk operations in the complete workload for this seed.
fn count_disk_writes(seed: u64) -> u64 {
    let disk = FaultyDisk::new(seed);
    let (mut sim, _) = WalHarness::open(&disk, seed).unwrap();
    run_workload(&mut sim);
    let stats = disk.stats();
    stats.mutations
}

fn crash_at(seed: u64, nth: u64) {
    let disk = FaultyDisk::new(seed.wrapping_mul(1_000_003) ^ nth);
    disk.power_off_at(nth);
    let Ok((mut sim, _)) = WalHarness::open(&disk, seed) else {
        // The initial open was interrupted. The next one must succeed.
        disk.crash();
        WalHarness::open(&disk, seed).unwrap();
        return;
    };
    run_workload(&mut sim);
    let mut sim = sim.crash(seed + 1);
    // The workload continues and must also survive further crashes, including crashes during recovery.
    for _ in 0..20 {
        sim.run_random_op();
    }
    let mut sim = sim.crash(seed + 2);
    sim.step(raft_store::WriterStepWaitMode::WriteMarker);
    for attempt in 1..4 {
        let models = sim.models.clone();
        drop(sim);
        disk.crash();
        disk.power_off_at(attempt);
        drop(WalHarness::open(&disk, seed + 3));
        disk.crash();
        let (reopened, recovery) = WalHarness::open(&disk, seed + 4 + attempt).unwrap();
        assert!(recovery.report.corrupt_groups.is_empty());
        for (group, model) in &models {
            assert_eq!(&WalHarness::read_state(&reopened.wal, &recovery, *group), model.current());
        }
        sim = reopened;
        sim.models = models;
    }
}

#[test]
fn crash_at_any_operation_loses_no_acknowledged_data() {
    for seed in 1..=3 {
        let operations = count_disk_writes(seed);
        assert!(operations > 50, "the workload has too few disk operations: {operations}");
        for nth in 1..=operations {
            crash_at(seed, nth);
        }
    }
}

#[test]
fn unsynced_data_recovered_after_kill_survives_power_failure() {
    for seed in 1..=3 {
        for nth in 1..=count_disk_writes(seed) {
            let disk = FaultyDisk::new(seed.wrapping_mul(1_000_003) ^ nth);
            disk.power_off_at(nth);
            let Ok((mut sim, _)) = WalHarness::open(&disk, seed) else { continue };
            run_workload(&mut sim);
            let mut sim = sim.kill(seed + 1);
            for _ in 0..3 {
                sim.run_random_op();
            }
            sim.crash(seed + 2);
        }
    }
}

#[test]
fn repeated_crashes_lose_no_acknowledged_data() {
    for seed in 100..130 {
        let disk = FaultyDisk::new(seed);
        let (mut sim, _) = WalHarness::open(&disk, seed).unwrap();
        for round in 0..12 {
            let op_count = sim.random_below(60);
            for _ in 0..op_count {
                sim.run_random_op();
            }
            sim = sim.crash(seed * 100 + round);
        }
    }
}

/// A killed process leaves unsynced writes, and a failed fsync leaves unwritten pages marked as clean in the
/// page cache. Recovery reads both and reports them as durable, so it must also make them durable.
#[test]
fn recovered_state_survives_next_power_failure() {
    for seed in 0..150 {
        let disk = FaultyDisk::new(seed);
        let (mut sim, _) = WalHarness::open(&disk, seed).unwrap();
        for round in 0..6 {
            if round % 2 == 0 {
                disk.fail_sync(1 + sim.random_below(40));
            }
            let op_count = 20 + sim.random_below(40);
            for _ in 0..op_count {
                if !sim.run_random_op() {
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
async fn split_write_is_acknowledged_only_when_complete_and_tears_without_corruption() {
    let reopen = |disk: &FaultyDisk| {
        let config = WalConfig { file_bytes: 512 << 10, ..small_config() };
        open(Arc::new(disk.clone()), Path::new("/data"), config, 1).unwrap()
    };
    let body = |group: u64, index: u64| vec![(group * 16 + index) as u8; 20_000 + 50_000 * group as usize];
    let mut was_interrupted = false;
    for nth in 1..=40 {
        let disk = FaultyDisk::new(nth);
        let (wal, mut writer, _) = reopen(&disk);
        for group in [1, 2] {
            let mut create = Box::pin(wal.create_group(group_spec(group)));
            assert!((&mut create).now_or_never().is_none());
            writer.step(WriterStepWaitMode::NonBlocking);
            create.await.unwrap();
        }
        disk.power_off_at(nth);
        let mut acknowledged = [0, 0];
        for index in 0..4 {
            let mut receivers = Vec::new();
            for (group, entry) in
                [(1, leader_entry(1, index, &body(1, index))), (2, entry(1, index, &body(2, index)))]
            {
                let (mut log, (sender, receiver)): (TestLog, _) =
                    (wal.log(group, group + 100).unwrap(), TestTypeConfig::oneshot());
                drop(log.append(vec![entry], IOFlushed::signal(sender)).await);
                receivers.push(receiver);
            }
            // Only the first step is checked, because later steps may also start a new file.
            let before = disk.stats().writes;
            writer.step(WriterStepWaitMode::NonBlocking);
            assert!(
                nth < 40 || index > 0 || disk.stats().writes == before + 2,
                "expected one direct write and one buffered write"
            );
            for (count, receiver) in acknowledged.iter_mut().zip(receivers) {
                *count += usize::from(matches!(receiver.now_or_never(), Some(Ok(Ok(())))));
            }
        }
        assert_eq!(acknowledged[0], acknowledged[1], "both groups must share every write");
        was_interrupted |= (1..4).contains(&acknowledged[0]);
        assert!(
            nth < 40 || acknowledged[0] == 4,
            "the last run must finish before the power failure, so that every operation is covered"
        );
        drop((wal, writer));
        disk.crash();
        let (wal, _writer, recovery) = reopen(&disk);
        assert!(recovery.report.corrupt_groups.is_empty());
        for group in [1, 2] {
            let mut log: TestLog = wal.log(group, group + 100).unwrap();
            let entries = log.try_get_log_entries(0..).await.unwrap();
            assert!(entries.len() >= acknowledged[0], "power failure at operation {nth}");
            for (index, entry) in (0..).zip(entries) {
                assert!(matches!(entry.payload, Payload::Normal(data) if data.body == body(group, index)));
            }
        }
    }
    assert!(was_interrupted, "at least one run must lose power between the first and the last write");
}
