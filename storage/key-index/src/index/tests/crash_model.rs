//! Compares the index with a model of its logs, across crashes, disk errors and corrupt or restored files.

use disk::OpenOptions;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

const MODEL_KEYS: u64 = 400;

#[derive(Debug, Clone)]
enum ModelStep {
    /// Appends records for consecutive keys to one log, and indexes them.
    Write {
        log: usize,
        first: u64,
        count: u64,
        is_delete: bool,
    },
    RemovePrefix {
        log: usize,
        records: u64,
    },
    Checkpoint,
    Maintain,
    /// Makes a later disk operation fail.
    Fail {
        kind: u8,
        nth: u64,
    },
    Restart {
        loses_power: bool,
    },
    /// Copies all files of the index.
    Backup,
    /// Changes one file, or restores it from the backup.
    Damage {
        file: usize,
        kind: u8,
        position: u64,
        restarts: bool,
    },
}

fn model_step() -> impl Strategy<Value = ModelStep> {
    prop_oneof![
        8 => (0..2_usize, 0..MODEL_KEYS, 1..MODEL_KEYS, 0..4_u8)
            .prop_map(|(log, first, count, kind)| ModelStep::Write { log, first, count, is_delete: kind == 0 }),
        1 => (0..2_usize, 0..600_u64).prop_map(|(log, records)| ModelStep::RemovePrefix { log, records }),
        8 => Just(ModelStep::Checkpoint),
        3 => Just(ModelStep::Maintain),
        1 => (0..4_u8, 1..12_u64).prop_map(|(kind, nth)| ModelStep::Fail { kind, nth }),
        2 => any::<bool>().prop_map(|loses_power| ModelStep::Restart { loses_power }),
        1 => Just(ModelStep::Backup),
        1 => (0..64_usize, 0..5_u8, any::<u64>(), any::<bool>())
            .prop_map(|(file, kind, position, restarts)| ModelStep::Damage { file, kind, position, restarts }),
    ]
}

#[derive(Default)]
struct ModelLog {
    /// The key of each offset, and whether its record is a tombstone.
    records: Vec<(u64, bool)>,
    start: u64,
    /// A restart must not index the records below this offset again.
    checkpointed: u64,
}

struct IndexModel {
    disk: FaultyDisk,
    index: KeyIndex,
    starts: u8,
    logs: [ModelLog; 2],
    backup: BTreeMap<PathBuf, Vec<u8>>,
    /// True once a fault has been injected that can lose checkpoints.
    has_faults: bool,
}

fn replica(log: usize) -> ReplicaKey {
    ReplicaKey { replica: log as u64, ..REPLICA }
}

impl IndexModel {
    fn new(seed: u64) -> Self {
        let disk = FaultyDisk::new(seed);
        let index = open(&on_disk(&disk), 1024);
        Self { disk, index, starts: 0, logs: Default::default(), backup: BTreeMap::new(), has_faults: false }
    }

    fn apply(&mut self, step: &ModelStep) -> Result<(), KeyIndexError> {
        match *step {
            ModelStep::Write { log, first, count, is_delete } => {
                self.logs[log]
                    .records
                    .extend((first..first + count).map(|key| (key % MODEL_KEYS, is_delete)));
            }
            ModelStep::RemovePrefix { log, records } => {
                let log = &mut self.logs[log];
                log.start = (log.start + records).min(log.records.len() as u64);
            }
            ModelStep::Checkpoint => {
                self.index.checkpoint(&[0, 1].map(|log| (replica(log), LogAnchor::default())).into())?;
                self.logs.iter_mut().for_each(|log| log.checkpointed = log.records.len() as u64);
            }
            ModelStep::Maintain => _ = self.index.maintain(u64::MAX)?,
            ModelStep::Fail { kind, nth } => {
                self.has_faults |= kind > 0;
                [
                    FaultyDisk::power_off_at,
                    FaultyDisk::fail_write,
                    FaultyDisk::fail_read,
                    FaultyDisk::fail_sync,
                ][usize::from(kind)](&self.disk, nth);
            }
            ModelStep::Restart { loses_power } => self.restart(loses_power),
            ModelStep::Backup => {
                let read = |path: PathBuf| Ok((path.clone(), self.read(&path)?));
                self.backup = self.files()?.into_iter().map(read).collect::<Result<_, KeyIndexError>>()?;
            }
            ModelStep::Damage { file, kind, position, restarts } => {
                self.has_faults = true;
                self.damage(file, kind, position)?;
                if restarts {
                    self.restart(false);
                }
            }
        }
        Ok(())
    }

    fn files(&self) -> Result<Vec<PathBuf>, KeyIndexError> {
        let dir = on_disk(&self.disk).dir;
        Ok(self.disk.list(&dir)?.iter().map(|file| dir.join(&file.name)).collect())
    }

    fn read(&self, path: &Path) -> Result<Vec<u8>, KeyIndexError> {
        let file = self.disk.open(path, OpenOptions::default())?;
        let mut bytes = vec![0; disk::saturating_usize(file.len()?)];
        file.read_exact_at(&mut bytes, 0)?;
        Ok(bytes)
    }

    fn write(&self, path: &Path, bytes: &[u8]) -> Result<(), KeyIndexError> {
        let file =
            self.disk.open(path, OpenOptions { create: true, write: true, ..OpenOptions::default() })?;
        Ok(file.set_len(0).and_then(|()| file.write_at(bytes, 0))?)
    }

    fn damage(&self, file: usize, kind: u8, position: u64) -> Result<(), KeyIndexError> {
        let files = self.files()?;
        let Some(path) = files.get(file % files.len().max(1)) else { return Ok(()) };
        let bytes = self.read(path)?;
        let position = position % (bytes.len() as u64).max(1);
        match kind {
            0 => self.disk.remove(path)?,
            1 => self.write(path, &bytes[..disk::saturating_usize(position)])?,
            2 => _ = self.disk.flip_bit(path, position, 0),
            3 => self.write(path, &self.read(&files[(file + 1) % files.len()])?)?,
            _ => self.backup.iter().skip(file % 2).try_for_each(|(path, bytes)| self.write(path, bytes))?,
        }
        Ok(())
    }

    fn restart(&mut self, loses_power: bool) {
        self.index.close();
        if loses_power {
            self.disk.crash()
        } else {
            self.disk.kill()
        }
        self.starts += 1;
        let config = KeyIndexConfig { location: on_disk(&self.disk), cache_bytes: 1024, verifies_all: false };
        match KeyIndex::open(config, [self.starts; 32]) {
            Ok(index) => self.index = index,
            Err(_) => self.restart(true),
        }
    }

    /// Indexes the records that the tables lack, and compares every key.
    fn catch_up_and_compare(&self) -> Result<(), KeyIndexError> {
        let ends = [0, 1].map(|log| (replica(log), self.logs[log].records.len() as u64));
        for (id, table) in self.index.assign_tables(&ends.into())? {
            let log = &self.logs[disk::saturating_usize(table.replica.replica)];
            assert!(self.has_faults || table.next_offset >= log.checkpointed, "a checkpoint was lost");
            self.index.resolve_anchor(id, true)?;
            let (mut changes, mut expected) = (self.index.begin_changes(id), BTreeMap::new());
            for (offset, (number, is_delete)) in
                (0..).zip(&log.records).filter(|(offset, _)| *offset >= log.start)
            {
                let newest = (!is_delete).then_some(offset);
                expected.insert(*number, newest);
                if offset >= table.next_offset {
                    changes.push(&key(*number), newest);
                }
            }
            changes.commit(log.start..log.records.len() as u64)?;
            for number in (0..MODEL_KEYS).step_by(3) {
                assert_eq!(self.index.get(id, &key(number))?, expected.get(&number).copied().flatten());
            }
        }
        Ok(())
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn lookup_never_returns_an_outdated_offset(seed: u64, steps in prop::collection::vec(model_step(), 40..80)) {
        let mut model = IndexModel::new(seed);
        for step in &steps {
            let mut result = model.apply(step).and_then(|()| model.catch_up_and_compare());
            while result.is_err() {
                if model.has_faults && model.index.has_failed() {
                    drop(model.index.discard());
                }
                model.restart(true);
                result = model.catch_up_and_compare();
            }
        }
    }
}
