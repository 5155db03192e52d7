//! The files of an extents directory: the table of a segment's extents, and its links to WAL files.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use disk::{Disk, DiskError, DiskFile, OpenOptions, saturating_usize};

/// Number of leading bytes of an extent that are stored in the table, because they contain the fields that
/// the log stamps on a batch.
pub(crate) const HEAD_LEN: usize = 16;
/// Length of an extent table entry in bytes.
pub(crate) const ENTRY_LEN: usize = 44;
pub(crate) const TABLE_FILE: &str = "table";

/// A byte range of the segment that is stored in a WAL file.
///
/// | offset | size | field, little endian |
/// |---|---|---|
/// | 0 | 4 | position in the segment |
/// | 4 | 4 | length |
/// | 8 | 8 | number of the file |
/// | 16 | 8 | offset in the file |
/// | 24 | 16 | the first bytes, as they are in the segment |
/// | 40 | 4 | CRC-32C of bytes 0..40 |
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WalBackedExtent {
    pub(crate) position: u32,
    pub(crate) len: u32,
    pub(crate) file: u64,
    pub(crate) offset: u64,
    pub(crate) head: [u8; HEAD_LEN],
}

impl WalBackedExtent {
    pub(crate) fn end(&self) -> u64 {
        u64::from(self.position) + u64::from(self.len)
    }

    /// Returns the bytes of the WAL file that a read needs, which are those after the head.
    pub(crate) fn wal_range(&self) -> Range<u64> {
        self.offset + HEAD_LEN as u64..self.offset + u64::from(self.len)
    }

    pub(crate) fn encode(&self) -> [u8; ENTRY_LEN] {
        let mut bytes = [0; ENTRY_LEN];
        bytes[..4].copy_from_slice(&self.position.to_le_bytes());
        bytes[4..8].copy_from_slice(&self.len.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.file.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.offset.to_le_bytes());
        bytes[24..40].copy_from_slice(&self.head);
        let crc = crc32c::crc32c(&bytes[..40]);
        bytes[40..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Returns `None` if the entry is corrupt or all zeros.
    pub(crate) fn decode(bytes: &[u8; ENTRY_LEN]) -> Option<Self> {
        let (body, crc) = bytes.split_last_chunk::<4>()?;
        if crc32c::crc32c(body) != u32::from_le_bytes(*crc) {
            return None;
        }
        Some(Self {
            position: u32::from_le_bytes(*body.first_chunk()?),
            len: u32::from_le_bytes(*body[4..].first_chunk()?),
            file: u64::from_le_bytes(*body[8..].first_chunk()?),
            offset: u64::from_le_bytes(*body[16..].first_chunk()?),
            head: *body[24..].first_chunk()?,
        })
    }
}

/// Returns the path of the link to the WAL file with this number.
pub(crate) fn link_path(dir: &Path, file: u64) -> PathBuf {
    dir.join(format!("{file:020}"))
}

/// Returns the numbers of the WAL files that are linked in `dir`, which need not exist.
pub(crate) fn list_links(disk: &dyn Disk, dir: &Path) -> Result<BTreeSet<u64>, DiskError> {
    if !disk.exists(dir) {
        return Ok(BTreeSet::new());
    }
    Ok(disk.list(dir)?.iter().filter_map(|entry| entry.name.parse().ok()).collect())
}

/// Reads a table up to its first corrupt entry: entries torn by a crash were not part of any persisted state.
pub(crate) fn read_table(disk: &dyn Disk, dir: &Path) -> Result<Vec<WalBackedExtent>, DiskError> {
    let Some(table) = open_table(disk, dir)? else { return Ok(Vec::new()) };
    read_entries(&*table, 0..saturating_usize(table.len()?) / ENTRY_LEN)
}

/// Reads only the last entry of a table. Returns `None` if it is missing or corrupt.
pub(crate) fn read_last_entry(disk: &dyn Disk, dir: &Path) -> Result<Option<WalBackedExtent>, DiskError> {
    let Some(table) = open_table(disk, dir)? else { return Ok(None) };
    let count = saturating_usize(table.len()?) / ENTRY_LEN;
    Ok(read_entries(&*table, count.saturating_sub(1)..count)?.pop())
}

/// Returns `None` if there is no table. A power failure can lose one that was never synced, and keep its links.
pub(crate) fn open_table(disk: &dyn Disk, dir: &Path) -> Result<Option<Arc<dyn DiskFile>>, DiskError> {
    match disk.open(&dir.join(TABLE_FILE), OpenOptions::default()) {
        Err(DiskError::NotFound { .. }) => Ok(None),
        table => table.map(Some),
    }
}

/// Reads the entries with these numbers, up to the first one that is missing or corrupt.
pub(crate) fn read_entries(
    table: &dyn DiskFile,
    numbers: Range<usize>,
) -> Result<Vec<WalBackedExtent>, DiskError> {
    let mut bytes = vec![0; numbers.len() * ENTRY_LEN];
    let read = table.read_at(&mut bytes, (numbers.start * ENTRY_LEN) as u64)?;
    let mut extents: Vec<WalBackedExtent> = Vec::with_capacity(read / ENTRY_LEN);
    for entry in bytes[..read].as_chunks::<ENTRY_LEN>().0 {
        match WalBackedExtent::decode(entry) {
            Some(extent) if extents.last().is_none_or(|last| last.end() <= extent.position.into()) => {
                extents.push(extent);
            }
            _ => break,
        }
    }
    Ok(extents)
}
