//! On-disk snapshots of the metadata group. The newest two are kept, as `metadata/<index>.snap`.
//!
//! **Invariant:** a missing or corrupt snapshot never causes data to be deleted (I11). The previous snapshot
//! is used instead. Its log still exists, because the log is only purged up to the older of the two
//! snapshots. If no valid snapshot is left, the broker does not start.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use disk::framed_file::{self, FramedFileError};
use disk::{BlockingIoRunner, Disk, DiskError, locked_for_io};
use raft_store::data_dir_layout;

use super::codec::MetadataDecodeError;
use super::snapshot_format::AppliedMetadataState;

const MAGIC: [u8; 8] = *b"ALTMETAS";
const VERSION: u16 = 1;
/// Number of snapshot files to keep: the newest and one fallback.
const RETAINED_SNAPSHOTS: usize = 2;

/// Interval between attempts to save a snapshot while the disk is full. There is no notification when space
/// becomes free.
const SAVE_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Why the snapshots on disk cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotLoadError {
    /// Snapshot files exist, but all of them are corrupt.
    #[error(
        "none of the {count} metadata snapshots in {dir} is valid ({reason}); nothing was deleted: \
             restore the directory, or move the entire data directory away and let the broker join as a new \
             broker"
    )]
    AllCorrupt {
        /// Number of snapshot files found.
        count: usize,
        /// The snapshot directory.
        dir: PathBuf,
        /// Why the newest snapshot is invalid.
        reason: String,
    },
    /// A disk operation failed.
    #[error("failed to access the metadata snapshots")]
    Disk(#[from] DiskError),
}

/// An encoded snapshot, in the form in which it is stored and sent to peers.
#[derive(Debug, Clone)]
pub struct EncodedMetadataSnapshot {
    /// Raft index of the last entry that the snapshot includes.
    pub index: u64,
    /// The encoded snapshot.
    pub bytes: Bytes,
}

/// Reads and writes the files in the snapshot directory.
#[derive(Debug, Clone)]
#[doc(hidden)]
pub struct SnapshotStore {
    disk: Arc<dyn Disk>,
    io: BlockingIoRunner,
    dir: PathBuf,
    /// The indexes of the files that should exist. Locked while the directory changes.
    retained: Arc<Mutex<Vec<u64>>>,
}

/// The newest valid snapshot on disk, in decoded and encoded form.
pub struct NewestValidSnapshot {
    /// The decoded state.
    pub applied: AppliedMetadataState,
    pub(crate) snapshot: EncodedMetadataSnapshot,
}

impl SnapshotStore {
    /// Creates the store of the data directory `root`.
    pub fn new(disk: Arc<dyn Disk>, io: BlockingIoRunner, root: &Path) -> Self {
        Self { disk, io, dir: data_dir_layout::metadata_dir(root), retained: Arc::default() }
    }

    /// Loads the newest valid snapshot. Returns `None` if there are no snapshot files.
    ///
    /// # Errors
    /// [`SnapshotLoadError::AllCorrupt`] if files exist but none is usable.
    pub fn load(&self) -> Result<Option<NewestValidSnapshot>, SnapshotLoadError> {
        if self.disk.exists(&self.dir) {
            // A killed process may have left a directory entry that was never synced. Sync it now, because
            // the log will be purged up to the snapshot that is loaded here.
            self.disk.sync_dir(&self.dir)?;
        }
        let indexes = self.list_indexes()?;
        locked_for_io(&self.retained).clone_from(&indexes);
        let mut newest_reason = None;
        for index in indexes.iter().rev() {
            match self.read(*index) {
                Ok(loaded) => return Ok(Some(loaded)),
                Err(reason) => {
                    tracing::error!(index, reason, "metadata snapshot is corrupt, trying the previous one");
                    newest_reason.get_or_insert(reason);
                }
            }
        }
        match newest_reason {
            None => Ok(None),
            Some(reason) => {
                Err(SnapshotLoadError::AllCorrupt { count: indexes.len(), dir: self.dir.clone(), reason })
            }
        }
    }

    /// Writes a snapshot durably and removes all but the newest two.
    ///
    /// # Errors
    /// Returns the disk error. Existing snapshot files are kept.
    pub(crate) async fn save(&self, snapshot: EncodedMetadataSnapshot) -> Result<(), SnapshotLoadError> {
        loop {
            let (store, snapshot) = (self.clone(), snapshot.clone());
            match self.io.run(move || store.save_blocking(snapshot.index, &snapshot.bytes)).await {
                // Retry instead of failing, because openraft treats any error here as fatal for the group.
                Err(SnapshotLoadError::Disk(error)) if error.is_resource_exhausted() => {
                    tracing::warn!(%error, "failed to save metadata snapshot: out of disk space or file descriptors, retrying");
                    tokio::time::sleep(SAVE_RETRY_INTERVAL).await;
                }
                other => return other,
            }
        }
    }

    /// Runs blocking work on the disk I/O executor.
    pub(crate) async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        self.io.run(work).await
    }

    /// Returns the index of the older retained snapshot. The log up to that index is no longer needed.
    pub(crate) fn fallback_index(&self) -> Result<Option<u64>, SnapshotLoadError> {
        let indexes = self.list_indexes()?;
        Ok((indexes.len() >= RETAINED_SNAPSHOTS).then(|| indexes.first().copied()).flatten())
    }

    /// Durably saves the snapshot at `index`, and removes the oldest ones.
    pub fn save_blocking(&self, index: u64, bytes: &[u8]) -> Result<(), SnapshotLoadError> {
        let mut retained = locked_for_io(&self.retained);
        disk::create_dir_durably(self.disk.as_ref(), &self.dir, 1)?;
        framed_file::write_framed(self.disk.as_ref(), &self.file_path(index), MAGIC, VERSION, bytes)?;
        let indexes = self.list_indexes()?;
        *retained = indexes[indexes.len().saturating_sub(RETAINED_SNAPSHOTS)..].to_vec();
        for old in indexes.iter().rev().skip(RETAINED_SNAPSHOTS) {
            self.disk.remove(&self.file_path(*old))?;
        }
        Ok(())
    }

    /// Rewrites the file of the `current` snapshot if it is damaged, and gives up a damaged fallback, which the next
    /// snapshot replaces. Returns the damaged files.
    pub(crate) fn repair(&self, current: &EncodedMetadataSnapshot) -> Result<Vec<PathBuf>, DiskError> {
        let (disk, mut retained, mut repaired) = (&*self.disk, locked_for_io(&self.retained), Vec::new());
        for index in retained.clone().into_iter().rev().filter(|index| *index <= current.index) {
            let path = self.file_path(index);
            disk::evict_from_cache(disk, &path);
            // The second read rules out a transient error.
            if self.read_verified(index).or_else(|_| self.read_verified(index)).is_ok() {
                continue;
            }
            if index == current.index {
                disk::create_dir_durably(disk, &self.dir, 1)?;
                framed_file::write_framed(disk, &path, MAGIC, VERSION, &current.bytes)?;
            } else {
                disk.exists(&path).then(|| disk.remove(&path)).transpose()?;
                retained.retain(|other| *other != index);
            }
            repaired.push(path);
        }
        Ok(repaired)
    }

    fn read(&self, index: u64) -> Result<NewestValidSnapshot, String> {
        let bytes = self.read_verified(index)?;
        let applied = AppliedMetadataState::decode_snapshot(&bytes)
            .map_err(|error: MetadataDecodeError| error.to_string())?;
        Ok(NewestValidSnapshot { applied, snapshot: EncodedMetadataSnapshot { index, bytes } })
    }

    /// Reads a file and checks it without building its state, which would double the broker's memory for metadata.
    fn read_verified(&self, index: u64) -> Result<Bytes, String> {
        let path = self.file_path(index);
        let (version, payload) =
            framed_file::read_framed(self.disk.as_ref(), &path, MAGIC).map_err(|error| match error {
                FramedFileError::Disk(source) => format!("failed to read {}: {source}", path.display()),
                other => other.to_string(),
            })?;
        if version != VERSION {
            return Err(format!(
                "{} has format version {version}, but this build supports version {VERSION}",
                path.display()
            ));
        }
        if AppliedMetadataState::decode_index(&payload).map_err(|error| error.to_string())? != index {
            return Err(format!("the index stored in {} does not match its file name", path.display()));
        }
        Ok(payload.into())
    }

    /// Returns the indexes of the existing snapshot files in ascending order. Other files in the directory
    /// are ignored.
    fn list_indexes(&self) -> Result<Vec<u64>, SnapshotLoadError> {
        let entries = match self.disk.list(&self.dir) {
            Ok(entries) => entries,
            Err(DiskError::NotFound { .. }) => return Ok(Vec::new()),
            Err(error) => return Err(error.into()),
        };
        let mut indexes: Vec<u64> = entries.iter().filter_map(|entry| parse_file_name(&entry.name)).collect();
        indexes.sort_unstable();
        Ok(indexes)
    }

    fn file_path(&self, index: u64) -> PathBuf {
        self.dir.join(format!("{index:020}.snap"))
    }
}

fn parse_file_name(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".snap")?;
    if digits.len() == 20 && digits.bytes().all(|b| b.is_ascii_digit()) { digits.parse().ok() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use disk::OpenOptions;
    use disk::faulty::FaultyDisk;
    use raft_store::LogPosition;

    fn store(disk: &FaultyDisk) -> SnapshotStore {
        SnapshotStore::new(Arc::new(disk.clone()), BlockingIoRunner::inline(), Path::new("/data"))
    }

    fn snapshot(index: u64) -> Bytes {
        let applied = AppliedMetadataState {
            last: Some(LogPosition { term: 1, index }),
            ..AppliedMetadataState::default()
        };
        applied.encode_snapshot().unwrap().into()
    }

    fn corrupt(disk: &FaultyDisk, path: &Path) {
        let options = OpenOptions { write: true, ..OpenOptions::default() };
        disk.open(path, options).unwrap().write_at(b"rot", 40).unwrap();
    }

    fn loaded_index(store: &SnapshotStore) -> Option<u64> {
        store.load().unwrap().and_then(|loaded| loaded.applied.last).map(|last| last.index)
    }

    #[test]
    fn newest_snapshot_is_loaded_and_only_two_are_kept() {
        let disk = FaultyDisk::new(1);
        let store = store(&disk);
        assert!(store.load().unwrap().is_none());
        assert_eq!(store.fallback_index().unwrap(), None);
        for index in [5, 9, 12] {
            store.save_blocking(index, &snapshot(index)).unwrap();
        }
        assert_eq!(store.list_indexes().unwrap(), [9, 12]);
        assert_eq!(store.fallback_index().unwrap(), Some(9));
        assert_eq!(loaded_index(&store), Some(12));
    }

    #[test]
    fn corrupt_snapshot_falls_back_to_previous_and_deletes_nothing() {
        let disk = FaultyDisk::new(1);
        let store = store(&disk);
        for index in [5, 9] {
            store.save_blocking(index, &snapshot(index)).unwrap();
        }
        corrupt(&disk, &store.file_path(9));
        assert_eq!(loaded_index(&store), Some(5));
        corrupt(&disk, &store.file_path(5));
        let error = store.load().err().unwrap();
        assert!(matches!(error, SnapshotLoadError::AllCorrupt { count: 2, .. }), "{error}");
        assert_eq!(store.list_indexes().unwrap(), [5, 9], "nothing was deleted");
    }

    #[test]
    fn snapshot_with_mismatched_index_is_rejected() {
        let disk = FaultyDisk::new(1);
        let store = store(&disk);
        store.save_blocking(7, &snapshot(6)).unwrap();
        assert!(matches!(store.load(), Err(SnapshotLoadError::AllCorrupt { .. })));
    }

    #[test]
    fn saved_snapshot_survives_a_crash() {
        let disk = FaultyDisk::new(3);
        let store = store(&disk);
        disk.create_dir_all(Path::new("/data")).unwrap();
        disk.sync_dir(Path::new("/")).unwrap();
        store.save_blocking(5, &snapshot(5)).unwrap();
        disk.crash();
        assert_eq!(loaded_index(&store), Some(5));
    }
}
