//! Tests that purged entries leave the files of the WAL.

use std::path::Path;
use std::sync::Arc;

use disk::faulty::FaultyDisk;
use disk::{Disk, OpenOptions};
use openraft::RaftLogReader;
use openraft::storage::RaftLogStorage;
use raft_store::{LogPosition, Wal, WalError, WalThread, data_dir_layout};

use crate::common::{TestLog, append, entry, group_spec, open_with_thread, small_config};
use crate::sim::ROOT;

const PURGED: u8 = 0xab;
const LIVE: [u8; 100] = [0xcd; 100];

/// Returns a WAL with one live entry, and with purged ones in its active file and in recycled files.
async fn wal_with_purged_entries(disk: &FaultyDisk) -> (Wal, WalThread) {
    let (wal, thread, _) = open_with_thread(Arc::new(disk.clone()), Path::new(ROOT), small_config());
    for group in [1, 2] {
        wal.create_group(group_spec(group)).await.unwrap();
    }
    let (mut live, mut purged): (TestLog, TestLog) = (wal.log(1, 101).unwrap(), wal.log(2, 102).unwrap());
    append(&mut live, vec![entry(1, 0, &LIVE)]).await.unwrap();
    for index in 0.. {
        append(&mut purged, vec![entry(1, index, &[PURGED; 20_000])]).await.unwrap();
        purged.purge(LogPosition { term: 1, index }.log_id()).await.unwrap();
        wal.checkpoint(Vec::new()).await.unwrap();
        if files_with_purged_entries(disk).iter().any(|name| name.starts_with("recycle")) {
            break;
        }
        assert!(index < 1_000, "no file is recycled");
    }
    (wal, thread)
}

fn files_with_purged_entries(disk: &FaultyDisk) -> Vec<String> {
    let dir = data_dir_layout::wal_dir(Path::new(ROOT));
    let scan = || {
        let mut names = Vec::new();
        for file in disk.list(&dir)? {
            let mut bytes = vec![0; usize::try_from(file.len).unwrap()];
            disk.open(&dir.join(&file.name), OpenOptions::default())?.read_exact_at(&mut bytes, 0)?;
            if bytes.windows(8).any(|window| window == [PURGED; 8]) {
                names.push(file.name);
            }
        }
        Ok(names)
    };
    loop {
        match scan() {
            // The WAL has renamed a listed file, whose contents the next scan reads under the new name.
            Err(disk::DiskError::NotFound { .. }) => {}
            result => return result.unwrap(),
        }
    }
}

async fn erase(wal: &Wal) -> Result<bool, WalError> {
    wal.release_files_below(wal.start_erasure().await?).await
}

#[tokio::test]
async fn erasure_survives_a_power_failure_at_any_operation_and_leaves_no_purged_entry() {
    for fail_at in 1.. {
        let disk = FaultyDisk::new(fail_at);
        let (wal, thread) = wal_with_purged_entries(&disk).await;
        disk.power_off_at(fail_at);
        let is_complete = erase(&wal).await.is_ok_and(|is_released| is_released);
        drop((wal, thread));
        disk.crash();
        let (wal, _thread, recovery) =
            open_with_thread(Arc::new(disk.clone()), Path::new(ROOT), small_config());
        assert!(recovery.report.corrupt_groups.is_empty());
        assert!(is_complete || erase(&wal).await.unwrap());
        assert_eq!(files_with_purged_entries(&disk), [""; 0], "{fail_at}");
        let mut live: TestLog = wal.log(1, 101).unwrap();
        assert_eq!(live.try_get_log_entries(0..1).await.unwrap().len(), 1);
        if is_complete {
            assert!(fail_at > 20, "the erasure has too few operations: {fail_at}");
            break;
        }
    }
}

#[tokio::test]
async fn erasure_on_a_full_disk_keeps_the_spare_files() {
    let disk = FaultyDisk::new(1);
    let (wal, _thread) = wal_with_purged_entries(&disk).await;
    let files = disk.list(&data_dir_layout::wal_dir(Path::new(ROOT))).unwrap();
    disk.set_capacity(disk.bytes_used());
    assert!(erase(&wal).await.unwrap_err().is_resource_exhausted());
    assert_eq!(disk.list(&data_dir_layout::wal_dir(Path::new(ROOT))).unwrap(), files);
}

#[tokio::test]
async fn erasure_does_not_relocate_a_large_log() {
    let disk = FaultyDisk::without_crashes();
    let (wal, _thread, _) = open_with_thread(Arc::new(disk), Path::new(ROOT), small_config());
    wal.create_group(group_spec(1)).await.unwrap();
    let mut log: TestLog = wal.log(1, 101).unwrap();
    for index in 0..250 {
        append(&mut log, vec![entry(1, index, &[PURGED; 20_000])]).await.unwrap();
    }
    assert!(!erase(&wal).await.unwrap());
    log.purge(LogPosition { term: 1, index: 248 }.log_id()).await.unwrap();
    assert!(erase(&wal).await.unwrap());
}
