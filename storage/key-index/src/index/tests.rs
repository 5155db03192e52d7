//! Tests of the index against a model, and of the rules for reusing and discarding it.

use std::fs;
use std::path::Path;

use disk::OsDisk;
use proptest::prelude::*;

use super::*;

const REPLICA: ReplicaKey = ReplicaKey { topic: 1, replica: 2, partition_count: 2 };
const KEYS: u64 = 300;

fn open(dir: Option<&Path>) -> KeyIndex {
    let location =
        dir.map(|dir| KeyIndexLocation { disk: Arc::new(OsDisk::new()), dir: dir.join("key-index") });
    KeyIndex::open(KeyIndexConfig { location, cache_bytes: 64 << 10 }, [7; 32]).unwrap()
}

fn assign(index: &KeyIndex, log_end: u64) -> (TableId, Table) {
    index.assign_tables(&[(REPLICA, log_end)].into()).unwrap().pop_first().unwrap()
}

fn key(number: u64) -> Vec<u8> {
    format!("customer-{number}").into_bytes()
}

/// Creates an index in which key `n` has offset `KEYS + n`, after an older version of it was stored.
fn open_filled(dir: &Path) -> KeyIndex {
    let index = open_unmerged(dir);
    index.merge_buffer().unwrap();
    index
}

/// Like [`open_filled`], with the newer versions still in the write buffer.
fn open_unmerged(dir: &Path) -> KeyIndex {
    let index = open(Some(dir));
    let (table, _) = assign(&index, 0);
    for base in [0, KEYS] {
        index.merge_buffer().unwrap();
        let mut changes = index.begin_changes(table);
        (0..KEYS).for_each(|number| changes.push(&key(number), Some(base + number)));
        changes.commit(0..base + KEYS).unwrap();
    }
    index
}

/// Reopens the index and checks that it is complete or empty. Returns true if it was reused.
fn is_reused(dir: &Path) -> bool {
    let index = open(Some(dir));
    let (id, table) = assign(&index, 2 * KEYS);
    let is_reused = table.next_offset > 0;
    for number in 0..KEYS {
        assert_eq!(index.get(id, &key(number)).unwrap(), is_reused.then_some(KEYS + number));
    }
    is_reused
}

fn list_files(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { list_files(&path) } else { vec![path] }).collect()
}

#[test]
fn index_is_reused_only_after_a_clean_shutdown() {
    let dir = tempfile::tempdir().unwrap();
    open_filled(dir.path()).close().unwrap();
    assert!(is_reused(dir.path()));
    assert!(!is_reused(dir.path()), "the previous start ended without closing the index");
}

#[test]
fn corrupt_truncated_or_missing_files_never_give_a_stale_offset() {
    let corruptions: [fn(&Path); 4] = [
        |path| fs::remove_file(path).unwrap(),
        |path| fs::write(path, vec![0xa5; 4096]).unwrap(),
        |path| fs::write(path, &fs::read(path).unwrap()[..20]).unwrap(),
        |path| {
            // Corrupt only the newest data, so that sled recovers the older offsets.
            let mut bytes = fs::read(path).unwrap();
            let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
            bytes[end - end / 4..end].fill(0);
            fs::write(path, bytes).unwrap();
        },
    ];
    for (number, corrupt) in corruptions.iter().enumerate() {
        for file in ["marker", "db/db"] {
            let dir = tempfile::tempdir().unwrap();
            open_filled(dir.path()).close().unwrap();
            corrupt(&dir.path().join("key-index").join(file));
            assert!(!is_reused(dir.path()), "corruption {number} of {file}");
        }
    }
}

#[test]
fn database_files_contain_no_key_and_no_secret() {
    let dir = tempfile::tempdir().unwrap();
    open_filled(dir.path()).close().unwrap();
    let files = list_files(&dir.path().join("key-index/db"));
    let bytes: Vec<u8> = files.iter().flat_map(|path| fs::read(path).unwrap()).collect();
    let contains = |needle: &[u8]| bytes.windows(needle.len()).any(|window| window == needle);
    assert!(contains(&(2 * KEYS - 1).to_le_bytes()), "the offsets are stored");
    assert!(!contains(b"customer") && !contains(&[7; 32]));
}

#[test]
fn dropped_table_and_discarded_index_fail_instead_of_reporting_absence() {
    let dir = tempfile::tempdir().unwrap();
    let index = open_filled(dir.path());
    let (old, _) = assign(&index, 2 * KEYS);
    let (new, table) = assign(&index, KEYS);
    assert_eq!(table.next_offset, 0, "a table that is ahead of its log is replaced");
    assert!(matches!(index.get(old, &key(1)), Err(KeyIndexError::Dropped)));
    assert_eq!(index.get(new, &key(1)).unwrap(), None);
    index.discard().unwrap();
    assert!(matches!(index.get(new, &key(1)), Err(KeyIndexError::Dropped)));
    assert!(!dir.path().join("key-index").exists());
}

#[test]
fn merge_drops_entries_below_the_log_start() {
    let index = open(None);
    let (table, _) = assign(&index, 0);
    let mut changes = index.begin_changes(table);
    (0..10).for_each(|number| changes.push(&key(number), Some(number)));
    changes.commit(6..10).unwrap();
    index.merge_buffer().unwrap();
    assert_eq!(index.size().entries, 4);
}

#[test]
fn shutdown_saves_the_write_buffer_instead_of_starting_or_completing_a_merge() {
    for is_merging in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let index = open_unmerged(dir.path());
        if is_merging {
            index.is_closing.store(true, Ordering::Relaxed);
            index.merge_buffer().unwrap();
        }
        index.close().unwrap();
        let index = open(Some(dir.path()));
        assert_eq!(index.size().entries, 2 * KEYS, "each key is both stored and buffered");
        index.merge_buffer().unwrap();
        assert_eq!(index.size().entries, KEYS);
        index.close().unwrap();
        assert!(is_reused(dir.path()));
    }
}

#[test]
fn entries_of_a_dropped_table_do_not_count_as_live() {
    let dir = tempfile::tempdir().unwrap();
    let index = open_unmerged(dir.path());
    index.assign_tables(&[(ReplicaKey { topic: 9, ..REPLICA }, 0)].into()).unwrap();
    assert_eq!(index.size().entries, 0);
}

#[test]
fn misplaced_key_count_survives_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let steps = [(1, true, 1), (2, true, 2), (1, true, 2), (2, false, 1)];
    for (offset, (number, has_value, expected)) in (0..).zip(steps) {
        let index = open(Some(dir.path()));
        let mut changes = index.begin_changes(assign(&index, offset).0);
        changes.push_misplaced(&key(number), has_value.then_some(offset));
        assert_eq!(changes.commit(0..offset + 1).unwrap().misplaced.count_from(0), expected, "{offset}");
        index.close().unwrap();
    }
}

#[test]
fn misplaced_key_counts_once_until_it_is_deleted_or_removed() {
    let index = open(None);
    let (table, _) = assign(&index, 0);
    let steps = [(1, true, 1), (1, true, 1), (2, false, 1), (2, true, 2), (1, false, 1), (1, false, 1)];
    for (offset, (number, has_value, expected)) in (0..).zip(steps) {
        let mut changes = index.begin_changes(table);
        changes.push_misplaced(&key(number), has_value.then_some(offset));
        assert_eq!(changes.commit(0..offset + 1).unwrap().misplaced.count_from(0), expected, "{offset}");
        index.merge_buffer().unwrap();
    }
    let misplaced = assign(&index, 6).1.misplaced;
    assert_eq!((misplaced.count_from(3), misplaced.count_from(4)), (1, 0));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn index_matches_a_map(steps in proptest::collection::vec((0..2_usize, 0..12_u64, 0..6_u8), 0..60)) {
        let index = open(None);
        let replicas = [(REPLICA, 0), (ReplicaKey { replica: 3, ..REPLICA }, 0)].into();
        let tables: Vec<TableId> = index.assign_tables(&replicas).unwrap().into_keys().collect();
        let mut model = BTreeMap::new();
        for (offset, (table, number, action)) in (0..).zip(steps) {
            let mut changes = index.begin_changes(tables[table]);
            let newest = (action > 1).then_some(offset);
            changes.push(&key(number), newest);
            changes.commit(0..offset + 1).unwrap();
            model.insert((tables[table], number), newest);
            if action % 3 == 0 {
                index.merge_buffer().unwrap();
                prop_assert_eq!(index.size().entries, model.values().flatten().count() as u64);
            }
            for ((table, number), expected) in &model {
                prop_assert_eq!(index.get(*table, &key(*number)).unwrap(), *expected);
            }
        }
    }
}

#[test]
fn recent_read_is_served_from_memory_until_its_key_changes() {
    let index = open(None);
    let (table, _) = assign(&index, 0);
    for offset in [Some(1), None, Some(3)] {
        let mut changes = index.begin_changes(table);
        changes.push(b"k", offset);
        changes.commit(0..4).unwrap();
        assert_eq!(index.get_from_memory(table, b"k"), Some(offset));
        index.merge_buffer().unwrap();
        assert_eq!(index.get_from_memory(table, b"k"), None);
        assert_eq!(index.get(table, b"k").unwrap(), offset);
        assert_eq!(index.get_from_memory(table, b"k"), Some(offset));
    }
    index.assign_tables(&BTreeMap::new()).unwrap();
    assert_eq!(index.get_from_memory(table, b"k"), None);
}
