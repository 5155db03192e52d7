//! Crash tests: cuts the power before each disk operation of a workload. Everything that the newest state
//! references must survive, and the rest must be replayable from the WAL.

use disk::faulty::FaultyDisk;
use partition_log::{LogConfig, LogError, PartitionLog, TieringChange};
use wire::ids::{LeaderEpoch, Offset};

use crate::common::{
    BatchSpec, LogTestHarness, ReferenceLogModel, add_remote, append, read_all, remote_ranges, replay,
    small_config,
};

const APPENDS: u64 = 40;

fn input(n: u64) -> BatchSpec {
    let records = 1 + n % 3;
    let timestamps = (0..records).map(|r| i64::try_from(10 * n + r).unwrap()).collect();
    BatchSpec {
        epoch: u32::try_from(1 + n / 15).unwrap(),
        timestamps,
        value_len: 60 + usize::try_from(n % 7).unwrap() * 20,
    }
}

fn inputs() -> Vec<BatchSpec> {
    (0..APPENDS).map(input).collect()
}

/// Returns the log start offset that the entries before entry `n` requested.
fn log_start_before(n: u64) -> u64 {
    match n {
        0..=18 => 0,
        19..=30 => 13,
        _ => 37,
    }
}

/// Appends, flushes every fourth append, and moves the log start twice.
fn run_workload(host: &LogTestHarness, log: &mut PartitionLog, from: u64) -> Result<(), LogError> {
    for n in from..APPENDS {
        log.set_log_start(Offset(log_start_before(n)))?;
        host.append(log, &input(n))?;
        if n % 4 == 3 {
            host.flush(log)?;
        }
    }
    host.flush(log)
}

fn model(batches: u64) -> ReferenceLogModel {
    let mut model = ReferenceLogModel::default();
    inputs().iter().take(usize::try_from(batches).unwrap()).for_each(|input| model.push(input));
    model
}

type LogHarnessFactory = fn(FaultyDisk, LogConfig) -> LogTestHarness;

/// Both kinds of log: one that writes all bytes itself, and one that keeps most of them in WAL files.
const HOST_FACTORIES: [LogHarnessFactory; 2] = [LogTestHarness::new, LogTestHarness::with_wal];

fn start(seed: u64) -> LogTestHarness {
    start_with(LogTestHarness::new, seed)
}

fn start_with(factory: LogHarnessFactory, seed: u64) -> LogTestHarness {
    let host = factory(FaultyDisk::new(seed), small_config(500));
    host.prepare().unwrap();
    host
}

/// Recovers the log, verifies it, replays from the WAL and finishes the workload.
fn recover_and_finish(host: &LogTestHarness) -> Result<(), LogError> {
    let state = host.load("state");
    let (mut log, _) = host.open()?;
    let expected_end = state.as_ref().map_or(0, |state| state.next_offset.0);
    let full = model(APPENDS);
    assert_eq!(log.next_offset().0, expected_end);
    let batches = full.batches.iter().filter(|stored| stored.next <= expected_end).count();
    assert_eq!(log.producers(), &state.map(|state| state.producers).unwrap_or_default());
    let restored = ReferenceLogModel { log_start: log.log_start().0, ..full.clone() };
    assert_eq!(Some(read_all(&log)?), restored.read(restored.log_start, expected_end, usize::MAX));
    run_workload(host, &mut log, batches as u64)?;
    let log_start = log_start_before(APPENDS);
    assert_eq!((log.next_offset().0, log.log_start().0), (full.next_offset(), log_start));
    let final_model = ReferenceLogModel { log_start, ..full };
    assert_eq!(Some(read_all(&log)?), final_model.read(log_start, final_model.next_offset(), usize::MAX));
    Ok(())
}

#[test]
fn power_failure_at_any_operation_keeps_persisted_state() {
    HOST_FACTORIES.into_iter().for_each(check_power_failure_at_each_operation);
}

fn check_power_failure_at_each_operation(factory: LogHarnessFactory) {
    let baseline = start_with(factory, 0);
    let before = baseline.disk.stats().mutations;
    let (mut log, _) = baseline.open().unwrap();
    run_workload(&baseline, &mut log, 0).unwrap();
    let operations = baseline.disk.stats().mutations - before;
    assert!(operations > 200, "the workload has too few operations for a meaningful test: {operations}");
    assert!(log.segment_count() > 2 && log.log_start() > Offset(0));
    let has_extents = baseline.config.wal_files.referenced_bytes() > 0;
    assert_eq!(
        has_extents,
        baseline.wal.is_some(),
        "segments should reference WAL files exactly when there is a WAL"
    );
    for fail_at in 1..=operations {
        let host = start_with(factory, fail_at);
        host.disk.power_off_at(fail_at);
        let result = host.open().and_then(|(mut log, _)| run_workload(&host, &mut log, 0));
        assert!(result.is_err(), "the workload should have failed when the power was cut");
        host.disk.crash();
        recover_and_finish(&host)
            .unwrap_or_else(|error| panic!("power failure at operation {fail_at}: {error:?}"));
    }
}

#[test]
fn log_survives_second_power_failure_during_recovery() {
    HOST_FACTORIES.into_iter().for_each(check_second_power_failure);
}

fn check_second_power_failure(factory: LogHarnessFactory) {
    for fail_at in (1..400).step_by(7) {
        for second_fail_at in 1..12 {
            let host = start_with(factory, second_fail_at * 1000 + fail_at);
            host.disk.power_off_at(fail_at);
            let result = host.open().and_then(|(mut log, _)| run_workload(&host, &mut log, 0));
            if result.is_ok() {
                return;
            }
            host.disk.crash();
            host.disk.power_off_at(second_fail_at);
            let _ = recover_and_finish(&host);
            host.disk.crash();
            recover_and_finish(&host).unwrap_or_else(|error| {
                panic!("power failures at operations {fail_at} and {second_fail_at}: {error:?}")
            });
        }
    }
}

#[test]
fn previous_state_can_also_be_restored() {
    HOST_FACTORIES.into_iter().for_each(check_previous_state_restore);
}

fn check_previous_state_restore(factory: LogHarnessFactory) {
    for fail_at in 1..300 {
        let host = start_with(factory, fail_at);
        host.disk.power_off_at(fail_at);
        if host.open().and_then(|(mut log, _)| run_workload(&host, &mut log, 0)).is_ok() {
            return;
        }
        host.disk.crash();
        host.revert_to_previous_state().unwrap();
        recover_and_finish(&host)
            .unwrap_or_else(|error| panic!("power failure at operation {fail_at}: {error:?}"));
    }
}

/// Appends one record per batch from the log end on. Every eighth offset, uploads the log and deletes it locally
/// in the same flush, so that the restored state may know neither change.
fn run_tiered_workload(host: &LogTestHarness) -> Result<PartitionLog, LogError> {
    let (mut log, _) = host.open()?;
    read_all(&log)?;
    for n in log.next_offset().0..20 {
        if n > 0 && n % 8 == 0 {
            log.apply_tiering_change(add_remote(n / 8 - 1, n - 8..n, 1))?;
            log.apply_tiering_change(TieringChange::SetLocalStart(Offset(n)))?;
            log.set_log_start(Offset(3))?;
        }
        host.append(&mut log, &input(3 * n))?;
        if n % 4 == 3 {
            host.flush(&mut log)?;
        }
    }
    Ok(log)
}

#[test]
fn power_failure_during_local_deletion_never_moves_the_log_start() {
    for (factory, use_previous_state) in HOST_FACTORIES.into_iter().flat_map(|f| [(f, false), (f, true)]) {
        let expected = read_all(&run_tiered_workload(&start_with(factory, 0)).unwrap()).unwrap();
        for fail_at in 1.. {
            let host = start_with(factory, fail_at);
            host.disk.power_off_at(fail_at);
            if run_tiered_workload(&host).is_ok() {
                assert!(fail_at > 50, "the workload has too few operations: {fail_at}");
                break;
            }
            host.disk.crash();
            if use_previous_state {
                host.revert_to_previous_state().unwrap();
            }
            let log = run_tiered_workload(&host).unwrap_or_else(|error| panic!("{fail_at}: {error:?}"));
            assert_eq!((log.log_start(), log.local_start()), (Offset(3), Offset(16)), "{fail_at}");
            assert_eq!(remote_ranges(&log), [(0, 8), (8, 16)]);
            assert_eq!(log.epochs().epoch_at(Offset(3)), Some(LeaderEpoch(1)));
            assert_eq!(read_all(&log).unwrap(), expected);
        }
    }
}

#[test]
fn deletion_that_unclean_recovery_lost_spares_new_records_at_the_same_offsets() {
    let deletions: [fn(&mut PartitionLog); 2] = [
        |log| log.set_log_start(log.next_offset()).unwrap(),
        |log| log.delete_local_below(log.next_offset()),
    ];
    for delete_all in deletions {
        let host = start(1);
        let (mut log, _) = host.open().unwrap();
        append(&mut log, &input(0)).unwrap();
        host.flush(&mut log).unwrap();
        append(&mut log, &input(2)).unwrap();
        delete_all(&mut log);
        // The files are deleted, but neither the state nor the WAL has the last two entries.
        log.flush().unwrap();
        host.disk.crash();
        let (mut log, _) = host.open().unwrap();
        append(&mut log, &input(1)).unwrap();
        host.flush(&mut log).unwrap();
        host.disk.crash();
        assert_eq!(read_all(&host.open().unwrap().0).ok(), model(2).read(1, 3, usize::MAX));
    }
}

#[test]
fn log_rejects_writes_after_failed_sync_or_write() {
    let host = start(1);
    let (mut log, _) = host.open().unwrap();
    append(&mut log, &input(0)).unwrap();
    host.disk.fail_sync(1);
    assert!(matches!(log.flush(), Err(LogError::Disk(_))));
    assert!(matches!(log.flush(), Err(LogError::Failed)));
    assert!(matches!(append(&mut log, &input(1)), Err(LogError::Failed)));

    let host = start(2);
    let (mut log, _) = host.open().unwrap();
    append(&mut log, &input(0)).unwrap();
    host.disk.fail_write(1);
    assert!(matches!(append(&mut log, &input(1)), Err(LogError::Disk(_))));
    assert!(matches!(log.flush(), Err(LogError::Failed)));
    // Data that was readable before the failure stays readable.
    assert_eq!(read_all(&log).unwrap(), model(1).read(0, 99, usize::MAX).unwrap());
}

#[test]
fn rejected_batch_leaves_the_log_unchanged() {
    let host = start(1);
    let (mut log, _) = host.open().unwrap();
    append(&mut log, &BatchSpec { epoch: 5, ..input(0) }).unwrap();
    let state = log.state();
    assert!(matches!(log.append(input(1).batch(), LeaderEpoch(4), 0), Err(LogError::StaleEpoch { .. })));
    let batch = input(1).batch();
    assert!(matches!(log.append(batch.slice(..70), LeaderEpoch(5), 0), Err(LogError::BadBatch(_))));
    assert!(matches!(log.append(batch.slice(..7), LeaderEpoch(5), 0), Err(LogError::BadBatch(_))));
    assert_eq!(log.state(), state);
    append(&mut log, &BatchSpec { epoch: 5, ..input(1) }).unwrap();
}

#[test]
fn append_reports_a_full_disk() {
    let host = start(1);
    let (mut log, _) = host.open().unwrap();
    host.disk.set_capacity(2 * 4096);
    let failed = (0..100).map(|n| append(&mut log, &input(n))).find_map(Result::err);
    assert!(matches!(failed, Some(LogError::Disk(disk::DiskError::Full { .. }))), "{failed:?}");
}

#[test]
fn missing_segment_makes_the_log_unrestorable() {
    let host = start(1);
    let (mut log, _) = host.open().unwrap();
    run_workload(&host, &mut log, 0).unwrap();
    let state = log.state();
    drop(log);
    let first = host.dir.join(format!("{:020}.log", state.segments[0].base.0));
    disk::Disk::remove(&host.disk, &first).unwrap();
    assert!(
        matches!(host.open(), Err(LogError::Unrestorable { segment, .. }) if segment == state.segments[0].base)
    );
}

#[test]
fn replay_restores_the_model() {
    // Checks the helper that other tests rely on, with a log that was never flushed.
    let host = start(4);
    let (mut log, _) = host.open().unwrap();
    let model = ReferenceLogModel { log_start: 5, ..model(10) };
    replay(&mut log, &model, &inputs()[..10]).unwrap();
    assert_eq!(Some(read_all(&log).unwrap()), model.read(5, model.next_offset(), usize::MAX));
}
