//! The end marker: a small file outside the WAL that records how far the WAL is durable. Without it, a missing,
//! truncated or outdated newest file would look like the end of the log (I15).
//!
//! **Invariant:** the marker only ever names data whose fsync has returned. Every version of the file is
//! therefore a lower bound, and a power failure cannot cause a false alarm. The marker is synced once per WAL
//! file. Later updates only reach the page cache, so that a write needs no second fsync.
//!
//! The file has three slots, each in the format of [`disk::framed_file`]. They share no sector, so a torn update
//! damages only its own slot. Every field is a little-endian `u64`.
//!
//! | offset | written | fields |
//! |---|---|---|
//! | 0 | and synced once per WAL file | sequence number of the file, its initial length, last durable LSN |
//! | 512 | before a write is acknowledged | the same |
//! | 1024 | when a commit index advances while the WAL is idle | [`MAX_COMMIT_HINTS`] × (group, replica, term, index), padded with zeros |

use std::path::Path;
use std::sync::Arc;

use disk::{Disk, DiskError, DiskFile, OpenOptions, framed_file};

use crate::data_dir_layout;
use crate::types::LogPosition;
use crate::wal_event_observer::GroupReplicaId;

const MAGIC: [u8; 8] = *b"ALTRWEND";
const VERSION: u16 = 1;
const SYNCED_END_OFFSET: u64 = 0;
const LATEST_END_OFFSET: u64 = 512;
const COMMIT_HINTS_OFFSET: u64 = 1024;
/// Number of commit indexes that the marker can hold.
pub(super) const MAX_COMMIT_HINTS: usize = 64;
const COMMIT_HINT_FIELDS: usize = 4 * MAX_COMMIT_HINTS;

/// A position up to which the WAL is durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct DurableWalEnd {
    /// The sequence number of the newest file.
    pub(super) file: u64,
    /// The length of that file when it was started. The newest file never shrinks.
    pub(super) file_len: u64,
    pub(super) lsn: u64,
}

/// The valid slots of a stored marker. A missing or corrupt marker proves nothing, and is written again.
#[derive(Debug, Default)]
pub(super) struct StoredEndMarker {
    pub(super) end: Option<DurableWalEnd>,
    pub(super) commit_hints: Vec<(GroupReplicaId, LogPosition)>,
}

impl StoredEndMarker {
    /// Reads the marker and syncs it, because the previous process may have left it in the page cache.
    pub(super) fn load(disk: &dyn Disk, root: &Path) -> Result<Self, DiskError> {
        let options = OpenOptions { write: true, ..OpenOptions::default() };
        let file = match disk.open(&data_dir_layout::wal_end_marker(root), options) {
            Err(DiskError::NotFound { .. }) => return Ok(Self::default()),
            file => file?,
        };
        file.sync_data()?;
        let end = read_slot(&*file, SYNCED_END_OFFSET)?.max(read_slot(&*file, LATEST_END_OFFSET)?);
        let hints = read_slot(&*file, COMMIT_HINTS_OFFSET)?.unwrap_or([0; COMMIT_HINT_FIELDS]);
        let hints = hints.as_chunks().0.iter().map(|&[group, replica, term, index]| {
            (GroupReplicaId { group, replica }, LogPosition { term, index })
        });
        Ok(Self {
            end: end.map(|[file, file_len, lsn]| DurableWalEnd { file, file_len, lsn }),
            commit_hints: hints.filter(|(owner, _)| owner.replica != 0).collect(),
        })
    }
}

/// Updates the marker while one WAL file is active.
pub(super) struct EndMarkerWriter {
    file: Arc<dyn DiskFile>,
}

impl EndMarkerWriter {
    /// Opens or creates the marker, and durably records `end`.
    pub(super) fn open(disk: &dyn Disk, root: &Path, end: DurableWalEnd) -> Result<Self, DiskError> {
        let path = data_dir_layout::wal_end_marker(root);
        // A file keeps its encryption key, so a key rotation could otherwise never finish.
        if disk.has_old_key(&path) {
            disk.remove(&path)?;
        }
        let file = disk.open(&path, OpenOptions { create: true, write: true, ..OpenOptions::default() })?;
        if file.len()? == 0 {
            disk.sync_dir(root)?;
        }
        let writer = Self { file };
        writer.write_slot(SYNCED_END_OFFSET, &[end.file, end.file_len, end.lsn])?;
        // From here on, an invalid slot is damage and not the result of a power failure.
        writer.write_end(end)?;
        if !matches!(read_slot::<COMMIT_HINT_FIELDS>(&*writer.file, COMMIT_HINTS_OFFSET), Ok(Some(_))) {
            writer.write_commit_hints(&[])?;
        }
        writer.file.sync_data()?;
        Ok(writer)
    }

    pub(super) fn write_end(&self, end: DurableWalEnd) -> Result<(), DiskError> {
        self.write_slot(LATEST_END_OFFSET, &[end.file, end.file_len, end.lsn])
    }

    /// Replaces the stored commit indexes with the first [`MAX_COMMIT_HINTS`] of `hints`.
    pub(super) fn write_commit_hints(
        &self,
        hints: &[(GroupReplicaId, LogPosition)],
    ) -> Result<(), DiskError> {
        let mut fields: Vec<u64> = hints
            .iter()
            .flat_map(|(owner, upto)| [owner.group, owner.replica, upto.term, upto.index])
            .collect();
        fields.resize(COMMIT_HINT_FIELDS, 0);
        self.write_slot(COMMIT_HINTS_OFFSET, &fields)
    }

    fn write_slot(&self, offset: u64, fields: &[u64]) -> Result<(), DiskError> {
        let payload: Vec<[u8; 8]> = fields.iter().map(|field| field.to_le_bytes()).collect();
        self.file.write_at(&framed_file::encode(MAGIC, VERSION, payload.as_flattened()), offset)
    }
}

/// Returns true if every slot of the stored marker is valid, and the marker has reached `lsn`.
pub(super) fn is_intact(disk: &dyn Disk, root: &Path, lsn: u64) -> Result<bool, DiskError> {
    let file = disk.open(&data_dir_layout::wal_end_marker(root), OpenOptions::default())?;
    Ok(read_slot::<3>(&*file, SYNCED_END_OFFSET)?.is_some()
        && read_slot(&*file, LATEST_END_OFFSET)?.is_some_and(|[_, _, stored]| stored >= lsn)
        && read_slot::<COMMIT_HINT_FIELDS>(&*file, COMMIT_HINTS_OFFSET)?.is_some())
}

/// Returns the fields of a slot, or `None` if the slot is invalid.
fn read_slot<const FIELDS: usize>(
    file: &dyn DiskFile,
    offset: u64,
) -> Result<Option<[u64; FIELDS]>, DiskError> {
    let mut bytes = vec![0; framed_file::FRAME_HEADER_LEN + 8 * FIELDS];
    file.read_at(&mut bytes, offset)?;
    let Ok((VERSION, payload)) = framed_file::decode(&bytes, MAGIC) else { return Ok(None) };
    Ok(payload.as_chunks().0.first_chunk().map(|fields| fields.map(u64::from_le_bytes)))
}
