//! Tests that recovery notices a missing end of the log, and keeps the evidence of what was committed.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use disk::faulty::FaultyDisk;
use disk::{Disk, DiskFile, OpenOptions};
use openraft::storage::RaftLogStorage;
use raft_store::{LogPosition, Wal, WalError, WalRecoveryResult, WalThread, data_dir_layout, inspect};

use crate::common::{self, TestLog, append, entry, group_spec, small_config};

fn root() -> &'static Path {
    Path::new("/data")
}

/// Opens a WAL with markers, and appends to group 1 until the second file is in use. The last index is 39.
async fn populate(disk: &FaultyDisk) -> (Wal, WalThread, TestLog) {
    let (wal, thread, _) = common::open_with_thread(Arc::new(disk.clone()), root(), small_config());
    wal.enable_markers();
    wal.create_group(group_spec(1)).await.unwrap();
    let mut log = wal.log(1, 101).unwrap();
    for index in 0..40 {
        append(&mut log, vec![entry(1, index, b"record")]).await.unwrap();
    }
    (wal, thread, log)
}

fn reopen(disk: &FaultyDisk) -> Result<WalRecoveryResult, WalError> {
    disk.kill();
    common::open(Arc::new(disk.clone()), root(), small_config(), 9).map(|(_, _, recovery)| recovery)
}

fn newest_file(disk: &FaultyDisk) -> PathBuf {
    data_dir_layout::wal_file(root(), inspect::wal_files(disk, root()).unwrap().last().unwrap().seq)
}

fn writable(disk: &FaultyDisk, path: &Path) -> Arc<dyn DiskFile> {
    disk.open(path, OpenOptions { create: true, write: true, ..OpenOptions::default() }).unwrap()
}

fn read(disk: &FaultyDisk, path: &Path) -> Vec<u8> {
    let file = writable(disk, path);
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read_exact_at(&mut bytes, 0).unwrap();
    bytes
}

#[tokio::test]
async fn missing_or_short_newest_file_is_refused_until_it_is_restored() {
    for seed in 0..24 {
        let disk = FaultyDisk::new(seed);
        drop(populate(&disk).await);
        if seed % 2 == 0 {
            disk.crash();
        }
        let path = newest_file(&disk);
        let intact = read(&disk, &path);
        match seed % 3 {
            0 => disk.remove(&path).unwrap(),
            1 => writable(&disk, &path).set_len(0).unwrap(),
            _ => writable(&disk, &path).set_len(4096).unwrap(),
        }
        for _ in 0..2 {
            assert!(
                matches!(reopen(&disk), Err(WalError::MissingEnd { file, .. }) if file == path),
                "seed {seed}"
            );
        }
        writable(&disk, &path).write_at(&intact, 0).unwrap();
        let group = &reopen(&disk).unwrap().groups[&1];
        assert_eq!((group.corrupt, group.last.unwrap().index), (false, 39), "seed {seed}");
    }
}

#[tokio::test]
async fn older_version_of_the_newest_file_is_refused() {
    for has_marker in [true, false] {
        let disk = FaultyDisk::new(1);
        drop(populate(&disk).await);
        let (wal, thread, _) = common::open_with_thread(Arc::new(disk.clone()), root(), small_config());
        let path = newest_file(&disk);
        let older = read(&disk, &path);
        append(&mut wal.log(1, 101).unwrap(), vec![entry(1, 40, b"last")]).await.unwrap();
        if !has_marker {
            wal.checkpoint(Vec::new()).await.unwrap();
            disk.remove(&data_dir_layout::wal_end_marker(root())).unwrap();
        }
        thread.close();
        writable(&disk, &path).write_at(&older, 0).unwrap();
        assert!(matches!(reopen(&disk), Err(WalError::MissingEnd { .. })), "has_marker: {has_marker}");
    }
}

#[tokio::test]
async fn damaged_marker_loses_nothing() {
    for seed in 0..40 {
        let (disk, mut random) = (FaultyDisk::new(seed), common::seeded_rng(seed));
        drop(populate(&disk).await);
        let marker = writable(&disk, &data_dir_layout::wal_end_marker(root()));
        marker.write_at(&random().to_le_bytes(), random() % 3 * 512 + random() % 48).unwrap();
        marker.set_len(random() % 4096).unwrap();
        let group = &reopen(&disk).unwrap().groups[&1];
        assert_eq!((group.corrupt, group.last.unwrap().index), (false, 39), "seed {seed}");
    }
}

#[tokio::test]
async fn write_needs_one_fsync_and_its_commit_index_survives_a_crash_without_another() {
    use raft_store::WriterStepWaitMode::NonBlocking;

    let disk = FaultyDisk::new(1);
    drop(populate(&disk).await);
    let (wal, mut writer, _) = common::open(Arc::new(disk.clone()), root(), small_config(), 3).unwrap();
    let mut log: TestLog = wal.log(1, 101).unwrap();
    let mut syncs = 0;
    for index in 40..42 {
        syncs = disk.stats().syncs;
        let step = async { writer.step(NonBlocking) };
        futures::future::join(append(&mut log, vec![entry(1, index, b"last")]), step).await.0.unwrap();
    }
    let committed = LogPosition { term: 1, index: 41 };
    log.save_committed(Some(committed.log_id())).await.unwrap();
    writer.step(NonBlocking);
    assert_eq!(disk.stats().syncs, syncs + 1);
    assert_eq!(reopen(&disk).unwrap().groups[&1].committed, Some(committed));
    // A power failure can tear the marker, so recovery has moved the index to the WAL.
    disk.crash();
    writable(&disk, &data_dir_layout::wal_end_marker(root())).set_len(0).unwrap();
    assert_eq!(reopen(&disk).unwrap().groups[&1].committed, Some(committed));
}

#[tokio::test]
async fn entry_with_a_reused_term_and_index_is_recognized_by_its_content() {
    let (_wal, _thread, log) = populate(&FaultyDisk::new(1)).await;
    let resent = [entry(1, 37, b"record"), entry(2, 38, b"of a later leader"), entry(1, 40, b"new")];
    assert_eq!(log.find_different_entry(&resent), None);
    assert_eq!(log.find_different_entry(&[entry(1, 39, b"other")]), Some(LogPosition { term: 1, index: 39 }));
}

#[tokio::test]
async fn recorded_conflict_keeps_the_wal_closed_until_the_marker_is_removed() {
    let disk = FaultyDisk::new(1);
    let (wal, thread, _) = populate(&disk).await;
    wal.record_conflict("entry 7 differs".to_owned()).await.unwrap();
    thread.close();
    disk.crash();
    let Err(WalError::Conflict { marker, reason }) = reopen(&disk) else { panic!("the WAL must not open") };
    assert_eq!(reason, "entry 7 differs");
    disk.remove(&marker).unwrap();
    assert_eq!(reopen(&disk).unwrap().groups[&1].last.unwrap().index, 39);
}
