//! Tests that running out of disk space or file descriptors stalls the WAL, but neither fails it nor loses
//! data.
#![allow(clippy::unwrap_used, reason = "tests should panic on unexpected errors")]

mod common;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use common::{Log, append, entry, open_with_thread, small_config, spec};
use disk::faulty::{FaultyDisk, OpKind, Verdict};
use disk::{Disk, Reserve};
use futures::{FutureExt, StreamExt};
use openraft::RaftLogReader;
use openraft::storage::RaftLogStorage;
use raft_store::{LogPosition, WalConfig};
use tokio::time::Instant;

const ROOT: &str = "/data/broker-1";
const PATIENCE: Duration = Duration::from_secs(30);

/// Injects `fault` into all disk operations of these kinds. Returns a counter of the failed operations.
fn refuse(disk: &FaultyDisk, kinds: &'static [OpKind], verdict: Verdict) -> Arc<AtomicU64> {
    let refused = Arc::new(AtomicU64::new(0));
    let count = refused.clone();
    disk.set_hook(move |op| {
        if !kinds.contains(&op.kind) {
            return Verdict::Proceed;
        }
        count.fetch_add(1, Ordering::SeqCst);
        verdict
    });
    refused
}

async fn reaches(count: &AtomicU64, least: u64) {
    let deadline = Instant::now() + PATIENCE;
    while count.load(Ordering::SeqCst) < least {
        assert!(Instant::now() < deadline, "timed out waiting for {least} failed disk operations");
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn writes_without_room_or_descriptors_wait_and_are_all_there_afterwards() {
    for (kinds, verdict) in
        [(&[OpKind::Write][..], Verdict::Full), (&[OpKind::Open, OpKind::SyncDir], Verdict::TooManyOpen)]
    {
        let disk = FaultyDisk::new(1);
        let (wal, thread, _) = open_with_thread(Arc::new(disk.clone()), Path::new(ROOT), small_config());
        wal.create_group(spec(1)).await.unwrap();
        let mut log: Log = wal.log(1, 101).unwrap();
        append(&mut log, vec![entry(1, 0, b"before")]).await.unwrap();
        let refused = refuse(&disk, kinds, verdict);
        // The entries add up to more than one file, so a new file is needed.
        let body = vec![7; 50 << 10];
        let mut others = log.clone();
        let mut written = Box::pin(async {
            for index in 1..8 {
                append(&mut others, vec![entry(1, index, &body)]).await.unwrap();
            }
        });
        tokio::select! {
            () = &mut written => panic!("{verdict:?} did not delay the write"),
            () = reaches(&refused, 5) => {}
        }
        assert!(wal.failed().borrow().is_none() && wal.pressure().disk_full);
        disk.clear_hook();
        written.await;
        assert!(wal.failed().borrow().is_none());
        thread.close();
        disk.crash();
        let (wal, _thread, _) = open_with_thread(Arc::new(disk), Path::new(ROOT), small_config());
        let mut log: Log = wal.log(1, 101).unwrap();
        assert_eq!(log.try_get_log_entries(0..9).await.unwrap().len(), 8);
    }
}

#[tokio::test]
async fn a_wal_that_waits_for_room_can_be_closed() {
    let disk = FaultyDisk::new(1);
    let (wal, thread, _) = open_with_thread(Arc::new(disk.clone()), Path::new(ROOT), small_config());
    wal.create_group(spec(1)).await.unwrap();
    let refused = refuse(&disk, &[OpKind::Write], Verdict::Full);
    let mut log: Log = wal.log(1, 101).unwrap();
    let mut waiting = Box::pin(append(&mut log, vec![entry(1, 0, b"never")]));
    assert!((&mut waiting).now_or_never().is_none());
    reaches(&refused, 2).await;
    thread.close();
    assert!(waiting.await.is_err());
}

#[tokio::test]
async fn a_checkpoint_without_room_leaves_the_wal_as_it_was() {
    let disk = FaultyDisk::new(1);
    let (wal, _thread, _) = open_with_thread(Arc::new(disk.clone()), Path::new(ROOT), small_config());
    wal.create_group(spec(1)).await.unwrap();
    let first = wal.checkpoint(Vec::new()).await.unwrap();
    disk.set_hook(|op| match op.path.extension().is_some_and(|end| end == "tmp") {
        true => Verdict::Full,
        false => Verdict::Proceed,
    });
    assert!(wal.checkpoint(Vec::new()).await.unwrap_err().is_shortage());
    let mut log: Log = wal.log(1, 101).unwrap();
    append(&mut log, vec![entry(1, 0, b"goes on")]).await.unwrap();
    disk.clear_hook();
    assert_eq!(wal.checkpoint(Vec::new()).await.unwrap().id, first.id + 1);
}

#[tokio::test]
async fn files_that_wait_leave_the_reserve_and_go_when_room_is_short() {
    let disk = FaultyDisk::new(1);
    disk.set_capacity(4 << 20);
    let keep_free = Reserve { bytes: 1 << 20, percent: 50 };
    let config = WalConfig { keep_free, pool_files: 100, ..small_config() };
    let (wal, _thread, _) = open_with_thread(Arc::new(disk.clone()), Path::new(ROOT), config);
    wal.create_group(spec(1)).await.unwrap();
    let mut log: Log = wal.log(1, 101).unwrap();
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
    wal.set_disk_short(true).await.unwrap();
    // The simulated disk keeps removed files until the directory is synced, because a power failure could
    // restore them.
    disk.sync_dir(&Path::new(ROOT).join("wal")).unwrap();
    assert!(free(&disk) > before + (1 << 20), "{before} bytes were free before");
    assert!(wal.budget().available() > 0);
}

#[tokio::test]
async fn a_log_that_lacks_entries_is_not_taken_for_one_that_ends() {
    let disk = FaultyDisk::new(1);
    let (wal, _thread, _) = open_with_thread(Arc::new(disk), Path::new(ROOT), small_config());
    wal.create_group(spec(1)).await.unwrap();
    let mut log: Log = wal.log(1, 101).unwrap();
    append(&mut log, (0..6).map(|index| entry(1, index, b"x")).collect()).await.unwrap();
    log.purge(LogPosition { term: 1, index: 2 }.log_id()).await.unwrap();
    let to_apply: Vec<_> = log.entries_stream(1..5).await.collect().await;
    assert!(
        to_apply.last().unwrap().is_err(),
        "the stream must fail, or openraft would treat 1..5 as applied"
    );
    let whole: Vec<_> = log.entries_stream(3..9).await.collect().await;
    assert!(whole.len() == 3 && whole.iter().all(Result::is_ok));
    // A leader that is deposed during a read gets an empty result and retries. In the meantime it learns that
    // it was deposed.
    assert!(log.limited_get_log_entries(1, 5).await.unwrap().is_empty());
    log.truncate_after(Some(LogPosition { term: 1, index: 3 }.log_id())).await.unwrap();
    assert!(log.limited_get_log_entries(4, 6).await.unwrap().is_empty());
    assert_eq!(log.limited_get_log_entries(3, 4).await.unwrap().len(), 1);
}
