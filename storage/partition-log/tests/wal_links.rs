//! Tests of WAL files that several logs share: their holes, and the conversion of small extents.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use disk::faulty::{FaultAction, FaultyDisk, OpKind};
use disk::{Disk, OpenOptions};
use partition_log::{
    HolePunchOutcome, HolePunchScope, LinkedWalFiles, LogConfig, LogError, LogStateSnapshot, PartitionLog,
    WalBatchLocation,
};
use wire::ids::{LeaderEpoch, Offset};
use wire::record::{BatchHeader, Compression, RecordBatchBuilder};

use crate::common::read_all;

const VALUE_BYTES: usize = 20_000;
const ROUNDS_PER_FILE: u64 = 4;
const FILES: u64 = 3;
const ERASE: HolePunchScope = HolePunchScope::AllBytes { writes_stamp: true };

/// Two logs whose batches alternate in three released WAL files. Each value repeats the name of its log.
struct SharedFiles {
    disk: FaultyDisk,
    config: LogConfig,
    logs: Vec<PartitionLog>,
    states: Vec<LogStateSnapshot>,
    expected: Vec<Vec<Bytes>>,
}

const NAMES: [u8; 2] = *b"AB";

fn log_dir(index: usize) -> PathBuf {
    format!("/log-{index}").into()
}

fn batch(name: u8) -> Bytes {
    let mut builder = RecordBatchBuilder::new(Compression::None);
    builder.push(1, None, Some(&vec![name; VALUE_BYTES]), &[]);
    builder.build().unwrap()
}

/// Writes `batch` to the end of a WAL file, and appends it to `log`.
fn append(disk: &FaultyDisk, log: &mut PartitionLog, file: u64, batch: Bytes) {
    let path = PathBuf::from(format!("/{file}.wal"));
    let wal = disk.open(&path, OpenOptions { create: true, write: true, ..OpenOptions::default() }).unwrap();
    let offset = wal.len().unwrap().max(4096) + 70;
    wal.write_at(&batch, offset).and_then(|()| wal.sync_data()).unwrap();
    let (header, location) = (BatchHeader::parse(&batch).unwrap(), WalBatchLocation { file, path, offset });
    log.append_parsed(header, batch, LeaderEpoch(1), 1, Some(&location)).unwrap();
}

impl SharedFiles {
    fn new(seed: u64) -> Self {
        let disk = FaultyDisk::new(seed);
        // Each log has two sealed segments and an active one.
        let config = LogConfig {
            segment_bytes: 110_000,
            write_once_bytes: 1_000,
            tail_cache_bytes: 0,
            ..LogConfig::default()
        };
        let open =
            |index| PartitionLog::open(Arc::new(disk.clone()), &log_dir(index), config.clone(), None, None);
        let mut logs: Vec<_> = (0..2).map(|index| open(index).unwrap().0).collect();
        for (log, name) in logs.iter_mut().zip(NAMES) {
            // A log links to WAL files once a flush has found it busy.
            log.append(batch(name), LeaderEpoch(1), 1).unwrap();
            log.flush().unwrap();
        }
        for round in 0..FILES * ROUNDS_PER_FILE {
            logs.iter_mut()
                .zip(NAMES)
                .for_each(|(log, name)| append(&disk, log, round / ROUNDS_PER_FILE, batch(name)));
        }
        logs.iter_mut().for_each(|log| _ = log.flush().unwrap());
        (0..FILES).for_each(|file| disk.remove(Path::new(&format!("/{file}.wal"))).unwrap());
        disk.sync_dir(Path::new("/")).unwrap();
        config.wal_files.mark_released_below(FILES);
        let (states, expected) = logs.iter().map(|log| (log.state(), read_all(log).unwrap())).unzip();
        Self { disk, config, logs, states, expected }
    }

    /// Restarts with only the first `count` logs.
    fn reopen(&mut self, count: usize) {
        self.config.wal_files = LinkedWalFiles::default();
        self.config.wal_files.mark_released_below(FILES);
        let open = |index: usize| {
            let (disk, state) = (Arc::new(self.disk.clone()), Some(self.states[index].clone()));
            PartitionLog::open(disk, &log_dir(index), self.config.clone(), state, None).unwrap().0
        };
        self.logs = (0..count).map(open).collect();
    }

    fn punch_holes(&self, scope: HolePunchScope) -> Result<Vec<HolePunchOutcome>, LogError> {
        let wal_files = &self.config.wal_files;
        wal_files.segments().iter().for_each(|segment| drop(segment.load()));
        let linked = wal_files.collect_references(&all_files())?;
        linked.iter().map(|file| Ok(file.punch_holes(&self.disk, scope)?)).collect()
    }

    fn delete_second_log(&mut self) {
        self.logs.truncate(1);
        self.config.wal_files.remove_dir(&self.disk, &log_dir(1)).unwrap();
        self.disk.sync_dir(Path::new("/")).unwrap();
    }

    fn convert(&self, index: usize) -> Result<(), LogError> {
        while self.logs[index].reader().copy_from_wal(&all_files(), u64::MAX)? > 0 {}
        Ok(())
    }

    fn assert_intact(&self) {
        for (log, expected) in self.logs.iter().zip(&self.expected) {
            assert!(read_all(log).unwrap() == *expected);
        }
    }

    /// Returns the paths of the files below `dir`.
    fn list_files(&self, dir: &Path) -> Vec<PathBuf> {
        let list = |entry: disk::DirEntry| match dir.join(entry.name) {
            path if entry.is_dir => self.list_files(&path),
            path => vec![path],
        };
        self.disk.list(dir).unwrap().into_iter().flat_map(list).collect()
    }

    fn has_value_of_second_log(&self) -> bool {
        self.list_files(Path::new("/")).iter().any(|path| {
            let file = self.disk.open(path, OpenOptions::default()).unwrap();
            let mut bytes = vec![0; usize::try_from(file.len().unwrap()).unwrap()];
            file.read_exact_at(&mut bytes, 0).unwrap();
            bytes.windows(4).any(|window| window == [NAMES[1]; 4])
        })
    }
}

fn all_files() -> BTreeSet<u64> {
    (0..FILES).collect()
}

fn is_done(outcome: &HolePunchOutcome) -> bool {
    matches!(outcome, HolePunchOutcome::Done { .. })
}

#[test]
fn removed_log_frees_its_space_on_a_full_disk_and_leaves_no_trace() {
    let mut shared = SharedFiles::new(1);
    shared.disk.set_capacity(0);
    shared.delete_second_log();
    assert_eq!(shared.config.wal_files.take_unlinked(), all_files());
    let before = shared.disk.bytes_used();
    assert!(shared.punch_holes(HolePunchScope::WholeBlocks).unwrap().iter().all(is_done));
    let freed_per_batch = (before - shared.disk.bytes_used()) / (FILES * ROUNDS_PER_FILE);
    assert!(freed_per_batch >= VALUE_BYTES as u64 - 8192, "{freed_per_batch}");
    assert!(shared.has_value_of_second_log(), "the ends of each batch share a block with other batches");
    assert!(shared.punch_holes(ERASE).unwrap().iter().all(is_done));
    assert!(!shared.has_value_of_second_log());
    shared.assert_intact();
}

#[test]
fn stamp_skips_a_file_until_it_loses_a_reference() {
    let mut shared = SharedFiles::new(1);
    shared.logs[1].set_log_start(Offset(5)).unwrap();
    shared.logs[1].flush().unwrap();
    assert_ne!(shared.punch_holes(ERASE).unwrap(), [HolePunchOutcome::Done { holes: 0 }; 3]);
    shared.reopen(2);
    assert_eq!(shared.punch_holes(ERASE).unwrap(), [HolePunchOutcome::Done { holes: 0 }; 3]);
    shared.delete_second_log();
    shared.reopen(1);
    shared.punch_holes(ERASE).unwrap();
    assert!(!shared.has_value_of_second_log());
}

#[test]
fn file_gets_no_holes_while_a_log_that_is_not_open_links_to_it() {
    let mut shared = SharedFiles::new(1);
    shared.reopen(1);
    assert_eq!(shared.punch_holes(ERASE).unwrap(), [HolePunchOutcome::HasUnknownLink; 3]);
    shared.reopen(2);
    shared.assert_intact();
}

#[test]
fn hard_linked_copy_keeps_its_records() {
    let mut shared = SharedFiles::new(1);
    let files = shared.list_files(&log_dir(1));
    let copy_of = |path: &Path| Path::new("/copy").join(path.strip_prefix(log_dir(1)).unwrap());
    for path in &files {
        shared.disk.create_dir_all(copy_of(path).parent().unwrap()).unwrap();
        shared.disk.hard_link(path, &copy_of(path)).unwrap();
    }
    shared.delete_second_log();
    assert_eq!(shared.punch_holes(ERASE).unwrap(), [HolePunchOutcome::HasUnknownLink; 3]);
    let (disk, state) = (Arc::new(shared.disk.clone()), Some(shared.states[1].clone()));
    let (copy, _) = PartitionLog::open(disk, Path::new("/copy"), LogConfig::default(), state, None).unwrap();
    assert!(read_all(&copy).unwrap() == shared.expected[1]);
}

#[test]
fn records_behind_a_damaged_table_are_kept_until_it_is_put_back() {
    for is_damaged_before_start in [false, true] {
        let mut shared = SharedFiles::new(1);
        let table = log_dir(1).join(format!("{:020}.extents/table", 0));
        assert!(shared.disk.flip_bit(&table, 50, 0));
        if is_damaged_before_start {
            shared.reopen(2);
            let errors =
                shared.config.wal_files.segments().into_iter().filter_map(|segment| segment.load().err());
            assert_eq!(errors.map(|error| error.damaged_segment()).collect::<Vec<_>>(), [Some(Offset(0))]);
        }
        assert_eq!(shared.punch_holes(ERASE).unwrap()[0], HolePunchOutcome::HasUnknownLink);
        shared.convert(1).unwrap();
        assert!(shared.disk.flip_bit(&table, 50, 0));
        shared.reopen(2);
        shared.assert_intact();
    }
}

#[test]
fn released_file_accepts_no_new_extent() {
    let mut shared = SharedFiles::new(1);
    let referenced = shared.config.wal_files.referenced_bytes();
    append(&shared.disk, &mut shared.logs[0], FILES - 1, batch(b'C'));
    assert_eq!(shared.config.wal_files.referenced_bytes(), referenced);
    append(&shared.disk, &mut shared.logs[0], FILES, batch(b'C'));
    assert_eq!(shared.config.wal_files.referenced_bytes(), referenced + batch(b'C').len() as u64);
}

#[test]
fn conversion_survives_a_kill_or_a_power_failure_at_any_operation() {
    let run = |shared: &SharedFiles| {
        shared.punch_holes(ERASE)?;
        shared.convert(1)?;
        shared.punch_holes(ERASE)?;
        shared.convert(0)
    };
    for (fail_at, is_killed_first) in (1..).flat_map(|fail_at| [(fail_at, false), (fail_at, true)]) {
        let mut shared = SharedFiles::new(fail_at);
        shared.disk.power_off_at(fail_at);
        if run(&shared).is_ok() {
            assert!(fail_at > 40, "the conversion has too few operations: {fail_at}");
            break;
        }
        if is_killed_first {
            shared.disk.kill();
            shared.reopen(2);
            shared.punch_holes(ERASE).unwrap();
        }
        shared.disk.crash();
        shared.reopen(2);
        shared.assert_intact();
        run(&shared).unwrap();
        assert_eq!(shared.config.wal_files.referenced_bytes(), 0);
        shared.assert_intact();
    }
}

#[test]
fn conversion_keeps_its_links_on_a_full_disk_and_spares_large_extents() {
    let shared = SharedFiles::new(1);
    let referenced = shared.config.wal_files.referenced_bytes();
    assert_eq!(shared.logs[0].reader().copy_from_wal(&all_files(), VALUE_BYTES as u64).unwrap(), 0);
    shared
        .disk
        .set_hook(|op| if op.kind == OpKind::Write { FaultAction::Full } else { FaultAction::Proceed });
    assert!(shared.convert(0).unwrap_err().is_resource_exhausted());
    assert_eq!(shared.config.wal_files.referenced_bytes(), referenced);
    shared.disk.clear_hook();
    shared.convert(0).unwrap();
    assert_eq!(shared.config.wal_files.referenced_bytes(), referenced / 2);
    shared.assert_intact();
}

#[test]
fn start_reads_no_table_of_a_sealed_segment() {
    let mut shared = SharedFiles::new(1);
    shared.reopen(2);
    let active_bytes = 2 * 3 * batch(0).len() as u64;
    assert_eq!(shared.config.wal_files.referenced_bytes(), active_bytes);
    shared.config.wal_files.segments().iter().for_each(|segment| segment.load().unwrap());
    assert_eq!(
        shared.config.wal_files.referenced_bytes(),
        2 * FILES * ROUNDS_PER_FILE * batch(0).len() as u64
    );
}

#[test]
fn late_load_of_a_closed_log_does_not_hide_its_successor() {
    let mut files = SharedFiles::new(1);
    files.reopen(2);
    let closed = files.config.wal_files.segments();
    let (disk, state) = (Arc::new(files.disk.clone()), Some(files.states[0].clone()));
    files.logs[0] = PartitionLog::open(disk, &log_dir(0), files.config.clone(), state, None).unwrap().0;
    closed.into_iter().for_each(|segment| segment.load().unwrap());
    assert!(!files.punch_holes(ERASE).unwrap().contains(&HolePunchOutcome::HasUnknownLink));
    files.assert_intact();
}

/// The directory of a running broker may be replaced by a copy in which a segment has more extents.
#[test]
fn holes_spare_the_extents_of_a_table_that_is_longer_than_expected() {
    let mut files = SharedFiles::new(1);
    files.reopen(2);
    let (disk, state) = (Arc::new(files.disk.clone()), Some(files.states[0].clone()));
    let config =
        LogConfig { wal_files: LinkedWalFiles::default(), segment_bytes: 1 << 20, ..files.config.clone() };
    let mut other = PartitionLog::open(disk, &log_dir(0), config, state, None).unwrap().0;
    other.append(batch(b'A'), LeaderEpoch(1), 1).unwrap();
    other.flush().unwrap();
    let link =
        files.list_files(&log_dir(0)).into_iter().rfind(|path| path.ends_with(format!("{:020}", FILES - 1)));
    let wal_file = PathBuf::from(format!("/{}.wal", FILES - 1));
    files.disk.hard_link(&link.unwrap(), &wal_file).unwrap();
    append(&files.disk, &mut other, FILES - 1, batch(b'A'));
    other.flush().unwrap();
    files.disk.remove(&wal_file).unwrap();
    let expected = read_all(&other).unwrap();
    assert!(!files.punch_holes(ERASE).unwrap().contains(&HolePunchOutcome::HasUnknownLink));
    assert!(read_all(&other).unwrap() == expected);
}
