//! Tests that running out of disk space or file descriptors stalls the WAL, but neither fails it nor loses
//! data.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use disk::faulty::{FaultAction, FaultyDisk, OpKind};
use disk::{Disk, FreeSpaceReserve};
use futures::{FutureExt, StreamExt};
use openraft::RaftLogReader;
use openraft::storage::RaftLogStorage;
use raft_store::{LogPosition, WalConfig};
use tokio::time::Instant;

use crate::common::{TestLog, append, entry, group_spec, open_with_thread, small_config};

const ROOT: &str = "/data/broker-1";
const TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Injects `fault` into all disk operations of these kinds. Returns a counter of the failed operations.
fn inject_fault(disk: &FaultyDisk, kinds: &'static [OpKind], fault: FaultAction) -> Arc<AtomicU64> {
    let failures = Arc::new(AtomicU64::new(0));
    let count = failures.clone();
    disk.set_hook(move |op| {
        if !kinds.contains(&op.kind) {
            return FaultAction::Proceed;
        }
        count.fetch_add(1, Ordering::SeqCst);
        fault
    });
    failures
}

async fn wait_for_count(count: &AtomicU64, minimum: u64) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    while count.load(Ordering::SeqCst) < minimum {
        assert!(Instant::now() < deadline, "timed out waiting for {minimum} failed disk operations");
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn writes_stall_on_resource_exhaustion_and_resume_without_data_loss() {
    for (kinds, fault) in [
        (&[OpKind::Write][..], FaultAction::Full),
        (&[OpKind::Open, OpKind::SyncDir], FaultAction::TooManyOpenFiles),
    ] {
        let disk = FaultyDisk::new(1);
        let (wal, thread, _) = open_with_thread(Arc::new(disk.clone()), Path::new(ROOT), small_config());
        wal.create_group(group_spec(1)).await.unwrap();
        let mut log: TestLog = wal.log(1, 101).unwrap();
        append(&mut log, vec![entry(1, 0, b"before")]).await.unwrap();
        let failures = inject_fault(&disk, kinds, fault);
        // The entries add up to more than one file, so a new file is needed.
        let body = vec![7; 50 << 10];
        let mut writer_log = log.clone();
        let mut appends = Box::pin(async {
            for index in 1..8 {
                append(&mut writer_log, vec![entry(1, index, &body)]).await.unwrap();
            }
        });
        tokio::select! {
            () = &mut appends => panic!("{fault:?} did not delay the write"),
            () = wait_for_count(&failures, 5) => {}
        }
        assert!(wal.watch_failure().borrow().is_none() && wal.pressure().disk_full);
        disk.clear_hook();
        appends.await;
        assert!(wal.watch_failure().borrow().is_none());
        thread.close();
        disk.crash();
        let (wal, _thread, _) = open_with_thread(Arc::new(disk), Path::new(ROOT), small_config());
        let mut log: TestLog = wal.log(1, 101).unwrap();
        assert_eq!(log.try_get_log_entries(0..9).await.unwrap().len(), 8);
    }
}

#[tokio::test]
async fn stalled_wal_can_be_closed() {
    let disk = FaultyDisk::new(1);
    let (wal, thread, _) = open_with_thread(Arc::new(disk.clone()), Path::new(ROOT), small_config());
    wal.create_group(group_spec(1)).await.unwrap();
    let failures = inject_fault(&disk, &[OpKind::Write], FaultAction::Full);
    let mut log: TestLog = wal.log(1, 101).unwrap();
    let mut pending = Box::pin(append(&mut log, vec![entry(1, 0, b"never")]));
    assert!((&mut pending).now_or_never().is_none());
    wait_for_count(&failures, 2).await;
    thread.close();
    assert!(pending.await.is_err());
}

#[tokio::test]
async fn checkpoint_on_full_disk_leaves_wal_usable() {
    let disk = FaultyDisk::new(1);
    let (wal, _thread, _) = open_with_thread(Arc::new(disk.clone()), Path::new(ROOT), small_config());
    wal.create_group(group_spec(1)).await.unwrap();
    let first = wal.checkpoint(Vec::new()).await.unwrap();
    disk.set_hook(|op| match op.path.extension().is_some_and(|extension| extension == "tmp") {
        true => FaultAction::Full,
        false => FaultAction::Proceed,
    });
    assert!(wal.checkpoint(Vec::new()).await.unwrap_err().is_resource_exhausted());
    let mut log: TestLog = wal.log(1, 101).unwrap();
    append(&mut log, vec![entry(1, 0, b"goes on")]).await.unwrap();
    disk.clear_hook();
    assert_eq!(wal.checkpoint(Vec::new()).await.unwrap().id, first.id + 1);
}

#[tokio::test]
async fn spare_files_respect_disk_reserve_and_are_removed_on_low_space() {
    let disk = FaultyDisk::new(1);
    disk.set_capacity(4 << 20);
    let disk_reserve = FreeSpaceReserve { bytes: 1 << 20, percent: 50 };
    let config = WalConfig { disk_reserve, pool_files: 100, ..small_config() };
    let (wal, _thread, _) = open_with_thread(Arc::new(disk.clone()), Path::new(ROOT), config);
    wal.create_group(group_spec(1)).await.unwrap();
    let mut log: TestLog = wal.log(1, 101).unwrap();
    let free = |disk: &FaultyDisk| disk.space(Path::new(ROOT)).unwrap().free;
    let mut index = 0;
    // Nothing is purged, so each full file requires a new one.
    while !wal.pressure().disk_full {
        append(&mut log, vec![entry(1, index, &[7; 50 << 10])]).await.unwrap();
        index += 1;
        assert!(free(&disk) >= 512 << 10, "after {index} entries");
    }
    log.purge(LogPosition { term: 1, index: index - 1 }.log_id()).await.unwrap();
    for _ in 0..3 {
        wal.checkpoint(Vec::new()).await.unwrap();
    }
    let before = free(&disk);
    wal.set_low_disk_space(true).await.unwrap();
    // The simulated disk keeps removed files until the directory is synced, because a power failure could
    // restore them.
    disk.sync_dir(&Path::new(ROOT).join("wal")).unwrap();
    assert!(free(&disk) > before + (1 << 20), "{before} bytes were free before");
    assert!(wal.budget().available() > 0);
}

#[tokio::test]
async fn missing_entries_are_not_reported_as_end_of_log() {
    let disk = FaultyDisk::new(1);
    let (wal, _thread, _) = open_with_thread(Arc::new(disk), Path::new(ROOT), small_config());
    wal.create_group(group_spec(1)).await.unwrap();
    let mut log: TestLog = wal.log(1, 101).unwrap();
    append(&mut log, (0..6).map(|index| entry(1, index, b"x")).collect()).await.unwrap();
    log.purge(LogPosition { term: 1, index: 2 }.log_id()).await.unwrap();
    let to_apply: Vec<_> = log.entries_stream(1..5).await.collect().await;
    assert!(
        to_apply.last().unwrap().is_err(),
        "the stream must fail, or openraft would treat 1..5 as applied"
    );
    let remaining: Vec<_> = log.entries_stream(3..9).await.collect().await;
    assert!(remaining.len() == 3 && remaining.iter().all(Result::is_ok));
    // A leader that is deposed during a read gets an empty result and retries. In the meantime it learns that
    // it was deposed.
    assert!(log.limited_get_log_entries(1, 5).await.unwrap().is_empty());
    log.truncate_after(Some(LogPosition { term: 1, index: 3 }.log_id())).await.unwrap();
    assert!(log.limited_get_log_entries(4, 6).await.unwrap().is_empty());
    assert_eq!(log.limited_get_log_entries(3, 4).await.unwrap().len(), 1);
}

#[tokio::test]
async fn repeated_starts_succeed_on_a_disk_that_is_full() {
    let disk = FaultyDisk::new(1);
    for index in 0..8 {
        let config = WalConfig { file_bytes: 4 << 20, ..small_config() };
        let (wal, thread, recovery) = open_with_thread(Arc::new(disk.clone()), Path::new(ROOT), config);
        assert_eq!(
            recovery.groups.get(&1).and_then(|group| group.last).map_or(0, |last| last.index + 1),
            index
        );
        wal.create_group(group_spec(1)).await.unwrap();
        append(&mut wal.log(1, 101).unwrap(), vec![entry(1, index, b"record")]).await.unwrap();
        while index == 0 && wal.metrics().pool_files.get() < 2 {
            tokio::task::yield_now().await;
        }
        thread.close();
        if index == 0 {
            disk.set_capacity(disk.bytes_used());
        }
    }
}
