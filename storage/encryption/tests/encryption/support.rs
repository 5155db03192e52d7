//! Keys, data directories and file helpers that the tests share.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use disk::faulty::{FaultAction, FaultyDisk};
use disk::{Disk, DiskFile, OpenOptions};
use encryption::{
    BLOCK_BYTES, EncryptedDisk, EncryptionError, RandomBytes, RootKeys, generate_key_line, system_random,
    unlock_data_dir,
};
use raft_store::NodeIdentity;

pub(crate) const ROOT: &str = "/data";

/// Returns a key source with one line for each number.
pub(crate) fn keys(numbers: &[u8]) -> RootKeys {
    let line = |&number: &u8| generate_key_line(&(Arc::new(move || [number; 32]) as RandomBytes));
    RootKeys::parse(numbers.iter().map(line).collect::<Vec<_>>().join("\n").as_bytes()).unwrap()
}

pub(crate) fn new_disk(seed: u64) -> FaultyDisk {
    let disk = FaultyDisk::new(seed);
    disk.set_atomic_write_bytes(BLOCK_BYTES);
    disk::create_dir_durably(&disk, Path::new(ROOT), 1).unwrap();
    disk
}

/// Opens a directory as a broker does. No key numbers means no key source.
pub(crate) fn unlock_at(
    disk: &FaultyDisk,
    root: &str,
    numbers: &[u8],
) -> Result<Option<EncryptedDisk>, EncryptionError> {
    let (disk, keys): (Arc<dyn Disk>, _) =
        (Arc::new(disk.clone()), (!numbers.is_empty()).then(|| keys(numbers)));
    unlock_data_dir(&disk, Path::new(root), keys.as_ref(), system_random(), 1)
}

pub(crate) fn unlock(disk: &FaultyDisk, numbers: &[u8]) -> EncryptedDisk {
    unlock_at(disk, ROOT, numbers).unwrap().unwrap()
}

pub(crate) fn save_identity(disk: &dyn Disk) {
    NodeIdentity::record_start(None, disk, Path::new(ROOT), 1, || 7).unwrap();
}

pub(crate) fn path(name: &str) -> PathBuf {
    Path::new(ROOT).join(name)
}

pub(crate) fn open(disk: &dyn Disk, name: &str) -> Arc<dyn DiskFile> {
    disk.open(&path(name), OpenOptions { create: true, write: true, ..OpenOptions::default() }).unwrap()
}

/// Durably creates a file.
pub(crate) fn write(disk: &dyn Disk, name: &str, content: &[u8]) {
    let parent = path(name).parent().unwrap().to_owned();
    disk::create_dir_durably(disk, &parent, 1).unwrap();
    let file = open(disk, name);
    file.set_len(0).unwrap();
    file.write_at(content, 0).unwrap();
    file.sync_data().unwrap();
    disk.sync_dir(&parent).unwrap();
}

pub(crate) fn content(file: &dyn DiskFile) -> Vec<u8> {
    let mut bytes = vec![0xee; disk::saturating_usize(file.len().unwrap()) + 40];
    let read = file.read_at(&mut bytes, 0).unwrap();
    assert_eq!(read + 40, bytes.len(), "a read must stop at the file's length");
    bytes.truncate(read);
    bytes
}

pub(crate) fn read(disk: &dyn Disk, name: &str) -> Vec<u8> {
    content(&*disk.open(&path(name), OpenOptions::default()).unwrap())
}

/// Returns the content of every file below `root`, by relative path.
pub(crate) fn tree(disk: &dyn Disk, root: &str) -> BTreeMap<String, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in disk.list(Path::new(root)).unwrap() {
        let path = format!("{root}/{}", entry.name);
        if entry.is_dir {
            files.extend(
                tree(disk, &path).into_iter().map(|(name, bytes)| (format!("{}/{name}", entry.name), bytes)),
            );
        } else {
            files.insert(entry.name, read(disk, &path));
        }
    }
    files
}

/// The ways in which a step of a rotation or conversion is interrupted.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Interruption {
    PowerCut,
    Kill,
    FullDisk,
}

impl Interruption {
    pub(crate) const ALL: [Self; 3] = [Self::PowerCut, Self::Kill, Self::FullDisk];

    /// Runs `work`, with all modifications from the `step`th on failing. Returns true if `work` succeeded.
    pub(crate) fn run(self, disk: &FaultyDisk, step: u64, work: impl FnOnce() -> bool) -> bool {
        let first_failure = disk.stats().mutations + step;
        disk.set_hook(move |op| match self {
            _ if !op.kind.is_mutating() || op.number < first_failure => FaultAction::Proceed,
            Self::FullDisk => FaultAction::Full,
            Self::PowerCut | Self::Kill => FaultAction::PowerOff,
        });
        let succeeded = work();
        disk.clear_hook();
        match self {
            Self::PowerCut => disk.crash(),
            Self::Kill => disk.kill(),
            Self::FullDisk => {}
        }
        succeeded
    }
}
