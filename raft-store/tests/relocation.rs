//! Tests that a WAL under pressure copies only the entries that nothing else can release.

use std::path::Path;
use std::sync::Arc;

use disk::faulty::FaultyDisk;
use openraft::storage::RaftLogStorage;
use raft_store::{LogPosition, ReplicaFlushPosition, Wal, WalConfig, WalThread};

use crate::common::{TestLog, append, entry, group_spec, open_with_thread, small_config};
use crate::sim::ROOT;

const GROUPS: u64 = 60;
const ENTRIES: u64 = 5;

/// Returns a WAL that is more than half full, and in whose oldest file every group has an entry.
async fn half_full_wal() -> (Wal, WalThread) {
    let config = WalConfig { file_bytes: 2 << 20, max_outstanding_bytes: 12 << 20, ..small_config() };
    let (wal, thread, _) = open_with_thread(Arc::new(FaultyDisk::new(1)), Path::new(ROOT), config);
    for group in 1..=GROUPS {
        wal.create_group(group_spec(group)).await.unwrap();
    }
    for (index, group) in (0..ENTRIES).flat_map(|index| (1..=GROUPS).map(move |group| (index, group))) {
        let mut log: TestLog = wal.log(group, group + 100).unwrap();
        append(&mut log, vec![entry(1, index, &[7; 20_000])]).await.unwrap();
    }
    assert!(wal.pressure().outstanding > wal.pressure().max / 2);
    (wal, thread)
}

fn flush_mark(group: u64) -> ReplicaFlushPosition {
    let applied = LogPosition { term: 1, index: ENTRIES - 1 };
    ReplicaFlushPosition { group, replica: group + 100, applied, ..ReplicaFlushPosition::default() }
}

#[tokio::test]
async fn checkpoint_copies_neither_flushed_entries_nor_those_of_many_busy_groups() {
    let (wal, _thread) = half_full_wal().await;
    assert_eq!(wal.checkpoint(Vec::new()).await.unwrap().relocated, 0);
    assert_eq!(wal.checkpoint((2..=GROUPS).map(flush_mark).collect()).await.unwrap().relocated, ENTRIES);
}

#[tokio::test]
async fn groups_that_cannot_be_flushed_do_not_block_the_wal() {
    let (wal, _thread) = half_full_wal().await;
    let mut flushed: TestLog = wal.log(1, 101).unwrap();
    flushed.purge(flush_mark(1).applied.log_id()).await.unwrap();
    let active_file = *wal.live_files().end();
    assert_eq!(wal.relocate_stalled_groups(active_file).await.unwrap(), (GROUPS - 1) * ENTRIES);
    for _ in 0..2 {
        wal.checkpoint(Vec::new()).await.unwrap();
    }
    assert!(wal.oldest_existing_file() >= active_file);
}

#[tokio::test]
async fn group_that_keeps_only_flushed_entries_is_not_due_for_a_flush() {
    let config = WalConfig { relocate_after_files: 2, ..small_config() };
    let (wal, _thread, _) = open_with_thread(Arc::new(FaultyDisk::new(1)), Path::new(ROOT), config);
    wal.create_group(group_spec(1)).await.unwrap();
    let mut log: TestLog = wal.log(1, 101).unwrap();
    for index in 0..ENTRIES {
        append(&mut log, vec![entry(1, index, &[7; 60_000])]).await.unwrap();
    }
    assert_eq!(wal.groups_pinning_old_files(), [1].into());
    wal.checkpoint(vec![flush_mark(1)]).await.unwrap();
    assert_eq!((wal.groups_pinning_old_files(), wal.pressure().oldest_groups), ([].into(), vec![1]));
}
