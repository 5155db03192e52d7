//! The `partition.name` file, which tells offline tools the topic and partition of a replica's directory.
//!
//! The broker never depends on this file: the metadata group is the only authority on topic names. The file
//! is therefore not synced, and a missing or torn file is written again when the replica is opened.

use std::path::{Path, PathBuf};

use disk::{Disk, DiskError, OpenOptions, framed_file};
use wire::ids::PartitionIndex;

const FILE_NAME: &str = "partition.name";
const MAGIC: [u8; 8] = *b"ALTPNAME";
const VERSION: u16 = 1;

/// The content of a `partition.name` file, which is a framed file with this payload:
///
/// | offset | size | field |
/// |---|---|---|
/// | 0 | 4 | partition index, little endian |
/// | 4 | … | topic name in UTF-8, to the end |
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PartitionName {
    /// The name of the topic.
    pub topic: String,
    /// The index of the partition.
    pub partition: PartitionIndex,
}

impl PartitionName {
    /// Reads the name from a replica's directory. Returns `None` if the file is missing or unreadable.
    #[must_use]
    pub fn load(disk: &dyn Disk, dir: &Path) -> Option<Self> {
        let (version, payload) = framed_file::read_framed(disk, &dir.join(FILE_NAME), MAGIC).ok()?;
        let (partition, topic) = payload.split_first_chunk().filter(|_| version == VERSION)?;
        let partition = PartitionIndex(u32::from_le_bytes(*partition));
        Some(Self { topic: String::from_utf8(topic.to_vec()).ok()?, partition })
    }

    /// Writes the name if the directory has no valid one, and then returns the path of the file.
    ///
    /// # Errors
    /// Returns the disk error.
    pub fn repair(&self, disk: &dyn Disk, dir: &Path) -> Result<Option<PathBuf>, DiskError> {
        let path = dir.join(FILE_NAME);
        disk::evict_from_cache(disk, &path);
        Self::load(disk, dir).is_none().then(|| self.save(disk, dir).map(|()| path)).transpose()
    }

    /// Writes the name to a replica's directory, unless the directory already has it.
    ///
    /// # Errors
    /// Returns the disk error.
    pub fn save(&self, disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
        if Self::load(disk, dir).as_ref() == Some(self) {
            return Ok(());
        }
        let path = dir.join(FILE_NAME);
        if disk.exists(&path) {
            disk.remove(&path)?;
        }
        let payload = [&self.partition.0.to_le_bytes(), self.topic.as_bytes()].concat();
        let file = disk.open(&path, OpenOptions { create: true, write: true, ..OpenOptions::default() })?;
        file.write_at(&framed_file::encode(MAGIC, VERSION, &payload), 0)
    }
}

#[cfg(test)]
mod tests {
    use disk::OsDisk;

    use super::*;

    fn name(topic: &str) -> PartitionName {
        PartitionName { topic: topic.to_owned(), partition: PartitionIndex(258) }
    }

    #[test]
    fn golden_bytes() {
        let dir = tempfile::tempdir().unwrap();
        name("orders").save(&OsDisk::new(), dir.path()).unwrap();
        let bytes = std::fs::read(dir.path().join("partition.name")).unwrap();
        assert_eq!(framed_file::decode(&bytes, *b"ALTPNAME"), Ok((1, &b"\x02\x01\0\0orders"[..])));
    }

    #[test]
    fn torn_or_outdated_file_is_replaced() {
        let (dir, disk) = (tempfile::tempdir().unwrap(), OsDisk::new());
        std::fs::write(dir.path().join(FILE_NAME), [0; 100]).unwrap();
        assert_eq!(PartitionName::load(&disk, dir.path()), None);
        for topic in ["orders.restored", "orders"] {
            name(topic).save(&disk, dir.path()).unwrap();
            assert_eq!(PartitionName::load(&disk, dir.path()), Some(name(topic)));
        }
    }
}
