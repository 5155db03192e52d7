//! Tests of the index's cost, of its limits, and of its recovery from sled's files.

mod crash_model;
mod growth;

use std::fs;
use std::path::{Path, PathBuf};

use disk::faulty::FaultyDisk;
use disk::{Disk, OsDisk};

use super::*;
use crate::table::LogAnchor;

const REPLICA: ReplicaKey = ReplicaKey { topic: 1, replica: 2, partition_count: 2 };
const KEYS: u64 = 300;

fn on_disk(disk: &FaultyDisk) -> KeyIndexLocation {
    KeyIndexLocation { disk: Arc::new(disk.clone()), dir: "/key-index".into(), has_database: false }
}

fn in_dir(dir: &Path) -> KeyIndexLocation {
    KeyIndexLocation { disk: Arc::new(OsDisk::new()), dir: dir.join("key-index"), has_database: true }
}

fn open(location: &KeyIndexLocation, cache_bytes: u64) -> KeyIndex {
    KeyIndex::open(KeyIndexConfig { location: location.clone(), cache_bytes, verifies_all: false }, [7; 32])
        .unwrap()
}

fn open_in_memory() -> KeyIndex {
    open(&on_disk(&FaultyDisk::without_crashes()), 64 << 10)
}

/// Returns the confirmed table of `REPLICA`.
fn assign(index: &KeyIndex, log_end: u64) -> (TableId, Table) {
    let (id, table) = index.assign_tables(&[(REPLICA, log_end)].into()).unwrap().pop_first().unwrap();
    index.resolve_anchor(id, true).unwrap();
    (id, table)
}

fn key(number: u64) -> Vec<u8> {
    format!("customer-{number}").into_bytes()
}

fn checkpoint(index: &KeyIndex) {
    let anchors = index.changed_replicas().into_iter().map(|replica| (replica, LogAnchor::default()));
    index.checkpoint(&anchors.collect()).unwrap();
}

/// Completes all merges, and removes their inputs.
fn settle(index: &KeyIndex) {
    for _ in 0..2 {
        checkpoint(index);
        while index.maintain(u64::MAX).unwrap() {}
    }
}

/// Gives key `n` the offset `round * KEYS + n`.
fn write_round(index: &KeyIndex, table: TableId, round: u64) {
    let mut changes = index.begin_changes(table);
    (0..KEYS).for_each(|number| changes.push(&key(number), Some(round * KEYS + number)));
    changes.commit(0..(round + 1) * KEYS).unwrap();
}

/// Writes three rounds that are merged into a file, and a fourth that stays in the database.
fn open_filled(location: &KeyIndexLocation) -> KeyIndex {
    let index = open(location, 64 << 10);
    let (table, _) = assign(&index, 0);
    for round in 0..4 {
        write_round(&index, table, round);
        settle(&index);
    }
    index
}

/// Reopens the index, checks that it has exactly the rounds that it claims, and returns their number.
fn recovered_rounds(location: &KeyIndexLocation) -> u64 {
    let config = KeyIndexConfig { location: location.clone(), cache_bytes: 64 << 10, verifies_all: true };
    let index = KeyIndex::open(config, [8; 32]).unwrap();
    let (id, table) = assign(&index, 0);
    let rounds = table.next_offset / KEYS;
    for number in 0..KEYS {
        assert_eq!(
            index.get(id, &key(number)).unwrap(),
            rounds.checked_sub(1).map(|last| last * KEYS + number)
        );
    }
    assert_eq!(index.has_lost_runs(), rounds < 4);
    rounds
}

fn list_files(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { list_files(&path) } else { vec![path] }).collect()
}

#[test]
fn crash_loses_only_the_changes_since_the_last_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    let location = in_dir(dir.path());
    let index = open_filled(&location);
    write_round(&index, assign(&index, 4 * KEYS).0, 4);
    drop(index);
    assert_eq!([recovered_rounds(&location), recovered_rounds(&location)], [4, 4]);
}

#[test]
fn corrupt_truncated_or_missing_file_loses_only_its_runs_and_newer_ones() {
    let corruptions: [fn(&Path); 4] = [
        |path| fs::remove_file(path).unwrap(),
        |path| fs::write(path, vec![0xa5; 4096]).unwrap(),
        |path| fs::write(path, &fs::read(path).unwrap()[..20]).unwrap(),
        |path| {
            // Corrupt only the newer data, so that sled recovers an older state.
            let mut bytes = fs::read(path).unwrap();
            let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
            bytes[end / 2..end].fill(0);
            fs::write(path, bytes).unwrap();
        },
    ];
    for (number, corrupt) in corruptions.iter().enumerate() {
        for (file, rounds) in [("manifest", 0), ("3.run", 0), ("db/db", 3)] {
            let dir = tempfile::tempdir().unwrap();
            let location = in_dir(dir.path());
            open_filled(&location).close();
            corrupt(&location.dir.join(file));
            assert_eq!(recovered_rounds(&location), rounds, "corruption {number} of {file}");
        }
    }
}

#[test]
fn directory_of_an_older_broker_is_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let location = in_dir(dir.path());
    open_filled(&location).close();
    fs::rename(location.dir.join("manifest"), location.dir.join("marker")).unwrap();
    assert_eq!(recovered_rounds(&location), 0);
    assert!(!location.dir.join("marker").exists() && !location.dir.join("3.run").exists());
}

#[test]
fn database_files_contain_no_key_and_no_secret() {
    let dir = tempfile::tempdir().unwrap();
    open_filled(&in_dir(dir.path())).close();
    let files = list_files(&dir.path().join("key-index/db"));
    let bytes: Vec<u8> = files.iter().flat_map(|path| fs::read(path).unwrap()).collect();
    let contains = |needle: &[u8]| bytes.windows(needle.len()).any(|window| window == needle);
    assert!(contains(&(4 * KEYS - 1).to_le_bytes()), "the offsets are stored");
    assert!(!contains(b"customer") && !contains(&[7; 32]));
}

#[test]
fn recovered_table_serves_nothing_until_its_anchor_is_found() {
    let location = on_disk(&FaultyDisk::without_crashes());
    open_filled(&location).close();
    for is_in_log in [true, false] {
        let index = open(&location, 64 << 10);
        let tables = || index.assign_tables(&[(REPLICA, 4 * KEYS)].into()).unwrap().pop_first().unwrap();
        let (id, table) = tables();
        assert_eq!(table.unconfirmed_anchor, Some(LogAnchor::default()));
        assert!(matches!(index.get(id, &key(1)), Err(KeyIndexError::Dropped)));
        assert!(index.begin_changes(id).commit(0..5 * KEYS).is_err());
        index.resolve_anchor(id, is_in_log).unwrap();
        let (id, table) = tables();
        assert_eq!(table.unconfirmed_anchor, None);
        assert_eq!(index.get(id, &key(1)).unwrap(), is_in_log.then_some(3 * KEYS + 1));
    }
}

#[test]
fn invalidated_index_and_table_without_an_anchor_do_not_survive_a_restart() {
    for is_invalidated in [true, false] {
        let disk = FaultyDisk::new(1);
        let index = open_filled(&on_disk(&disk));
        write_round(&index, assign(&index, 4 * KEYS).0, 4);
        if is_invalidated {
            index.invalidate(&KeyIndexError::Corrupt("repaired")).unwrap();
        }
        assert_eq!(index.checkpoint(&BTreeMap::new()).is_err(), is_invalidated);
        disk.crash();
        assert_eq!(assign(&open(&on_disk(&disk), 64 << 10), 5 * KEYS).1.next_offset, 0);
    }
}

#[test]
fn dropped_table_and_discarded_index_fail_instead_of_reporting_absence() {
    let disk = FaultyDisk::without_crashes();
    let index = open_filled(&on_disk(&disk));
    let (old, _) = assign(&index, 4 * KEYS);
    let (new, table) = assign(&index, KEYS);
    assert_eq!(table.next_offset, 0, "a table that is ahead of its log is replaced");
    assert!(matches!(index.get(old, &key(1)), Err(KeyIndexError::Dropped)));
    assert_eq!(index.get(new, &key(1)).unwrap(), None);
    settle(&index);
    assert_eq!((index.size().entries, index.size().disk_bytes), (0, 0));
    index.discard().unwrap();
    assert!(matches!(index.get(new, &key(1)), Err(KeyIndexError::Dropped)));
    assert!(!disk.exists(Path::new("/key-index")));
}

#[test]
fn retention_and_tombstones_free_their_entries() {
    for is_retention in [true, false] {
        let index = open_filled(&on_disk(&FaultyDisk::without_crashes()));
        let (table, _) = assign(&index, 4 * KEYS);
        let mut changes = index.begin_changes(table);
        (0..KEYS).filter(|_| !is_retention).for_each(|number| changes.push(&key(number), None));
        changes.commit(u64::from(is_retention) * 4 * KEYS..5 * KEYS).unwrap();
        settle(&index);
        assert_eq!((index.size().entries, index.size().disk_bytes), (0, 0));
    }
}

#[test]
fn full_disk_fails_a_checkpoint_and_a_merge_but_not_the_index() {
    let disk = FaultyDisk::without_crashes();
    let index = open(&on_disk(&disk), 64 << 10);
    let (table, _) = assign(&index, 0);
    for round in 0..3 {
        write_round(&index, table, round);
        disk.set_capacity(disk.bytes_used());
        assert!(index.checkpoint(&BTreeMap::new()).unwrap_err().is_transient());
        disk.set_capacity(u64::MAX);
        checkpoint(&index);
    }
    disk.set_capacity(disk.bytes_used());
    assert!(!index.maintain(0).unwrap());
    assert!(index.maintain(u64::MAX).unwrap_err().is_transient());
    disk.set_capacity(u64::MAX);
    settle(&index);
    assert_eq!((index.size().entries, index.get(table, &key(1)).unwrap()), (KEYS, Some(2 * KEYS + 1)));
    assert_eq!(disk.list(Path::new("/key-index")).unwrap().len(), 2, "the manifest and one run");
}

#[test]
fn backlog_of_merges_is_reported_until_they_have_run() {
    let index = open_in_memory();
    let (table, _) = assign(&index, 0);
    for round in 0..64 {
        assert!(!index.has_merge_backlog());
        write_round(&index, table, round);
        checkpoint(&index);
    }
    assert!(index.has_merge_backlog());
    assert!(index.maintain(u64::MAX).unwrap() && !index.has_merge_backlog());
}

#[test]
fn misplaced_key_counts_once_until_it_is_deleted_or_removed_also_across_restarts() {
    let location = on_disk(&FaultyDisk::without_crashes());
    let steps = [(1, true, 1), (1, true, 1), (2, false, 1), (2, true, 2), (1, false, 1), (1, false, 1)];
    for (offset, (number, has_value, expected)) in (0..).zip(steps) {
        let index = open(&location, 64 << 10);
        let mut changes = index.begin_changes(assign(&index, offset).0);
        changes.push_misplaced(&key(number), has_value.then_some(offset));
        assert_eq!(changes.commit(0..offset + 1).unwrap().misplaced.count_from(0), expected, "{offset}");
        settle(&index);
    }
    let misplaced = assign(&open(&location, 64 << 10), 6).1.misplaced;
    assert_eq!((misplaced.count_from(3), misplaced.count_from(4)), (1, 0));
}

#[test]
fn recently_written_or_read_key_is_served_from_memory() {
    let location = on_disk(&FaultyDisk::without_crashes());
    for offset in [Some(1), None, Some(3)] {
        let index = open(&location, 64 << 10);
        let (table, _) = assign(&index, 4);
        assert_eq!(index.get_from_memory(table, b"k"), None);
        let before = index.get(table, b"k").unwrap();
        assert_eq!(index.get_from_memory(table, b"k"), Some(before));
        let mut changes = index.begin_changes(table);
        changes.push(b"k", offset);
        changes.commit(0..4).unwrap();
        assert_eq!(index.get_from_memory(table, b"k"), Some(offset));
        settle(&index);
        assert_eq!(index.get_from_memory(table, b"k"), Some(offset));
        index.assign_tables(&BTreeMap::new()).unwrap();
        assert_eq!(index.get_from_memory(table, b"k"), None);
    }
}
