//! The active WAL file, which receives all writes, and the creation of the next one.

use std::path::Path;
use std::sync::Arc;

use disk::{AlignedBuf, DiskError, DiskFile, OpenOptions};
use tokio::time::Instant;

use super::file_format::{BLOCK_SIZE, FileHeader};
use super::file_manager::{LiveFile, NextWalFileSource, open_file};
use super::shared_state::WalShared;
use crate::data_dir_layout;

/// Number of bytes that are zeroed at a time in a file that was not zeroed in advance.
const ZERO_AHEAD_BYTES: u64 = 256 << 10;
/// Zeroing doubles the bytes written, so it starts only after this many consecutive small writes.
const SMALL_WRITES_THRESHOLD: u32 = 16;
const SMALL_WRITE_BYTES_MAX: u64 = 16 << 10;

pub(super) struct ActiveFile {
    pub(super) seq: u64,
    pub(super) file: Arc<dyn DiskFile>,
    /// A second handle to the same file that writes through the page cache.
    pub(super) buffered: Arc<dyn DiskFile>,
    pub(super) salt: u64,
    pub(super) position: u64,
    pub(super) length: u64,
    /// The length of the file when its header was synced. A file that was created on demand grows later.
    pub(super) initial_len: u64,
    /// The end of the blocks that were zeroed, or written in an earlier use of the file.
    initialized_end: u64,
    consecutive_small_writes: u32,
}

impl ActiveFile {
    /// Prepares for a write of `bytes` at the current position by zeroing the next blocks, if writes are small.
    ///
    /// The first write to a block changes filesystem metadata, which the fsync must also write. With zeroing,
    /// one fsync does that for many writes. Only blocks after the last frame are touched.
    pub(super) fn zero_ahead(&mut self, bytes: u64) -> Result<(), DiskError> {
        self.consecutive_small_writes =
            if bytes <= SMALL_WRITE_BYTES_MAX { self.consecutive_small_writes.saturating_add(1) } else { 0 };
        if self.consecutive_small_writes < SMALL_WRITES_THRESHOLD
            || self.position + bytes <= self.initialized_end
        {
            return Ok(());
        }
        self.initialized_end = self.length.min(self.position + ZERO_AHEAD_BYTES);
        match self.file.zero_range(self.position, self.initialized_end - self.position) {
            // The write itself may still fit.
            Err(error) if error.is_resource_exhausted() => Ok(()),
            result => result,
        }
    }
}

/// Starts a new WAL file. Its header and its directory entry are durable when this function returns.
///
/// The header is synced before the file is renamed to its final name. A WAL file without a readable header
/// therefore indicates corruption and is never the result of a crash.
pub(super) fn start_file(
    shared: &Arc<WalShared>,
    seq: u64,
    first_lsn: u64,
    direct: bool,
    salt: u64,
) -> Result<(ActiveFile, bool), DiskError> {
    shared.files.remove_spares_with_old_key()?;
    let next_file = shared.files.take_next_file(Instant::now());
    let length = shared.config.file_bytes;
    let (number, initialized_end) = match next_file {
        NextWalFileSource::Spare(number) => (number, length),
        NextWalFileSource::Preallocated(number) => (number, 0),
        NextWalFileSource::OnDemand(number) => (number, ZERO_AHEAD_BYTES),
    };
    let path = data_dir_layout::recycle_file(&shared.root, number);
    let header = FileHeader { direct, seq, salt, first_lsn, previous_last_lsn: first_lsn - 1 };
    let result = write_header(shared, &path, header, next_file);
    let (file, direct) = result.inspect_err(|_| shared.files.return_to_pool(next_file))?;
    shared.disk.rename(&path, &data_dir_layout::wal_file(&shared.root, seq))?;
    shared.disk.sync_dir(&data_dir_layout::wal_dir(&shared.root))?;
    let buffered = match direct {
        true => shared.disk.open(
            &data_dir_layout::wal_file(&shared.root, seq),
            OpenOptions { write: true, ..OpenOptions::default() },
        )?,
        false => Arc::clone(&file),
    };
    let position = BLOCK_SIZE as u64;
    shared.files.add_live(seq, LiveFile::new(first_lsn, position));
    shared.budget.record_written(position);
    Ok((
        ActiveFile {
            seq,
            initial_len: file.len()?,
            file,
            buffered,
            salt,
            position,
            length,
            initialized_end,
            consecutive_small_writes: 0,
        },
        direct,
    ))
}

/// Frees some space after the frames of the files, each given by its sequence number and used bytes. Every start takes a new file,
/// so repeated starts on a full disk use up the spare ones. The newest file keeps the length that the end marker expects.
pub(super) fn free_unused_tails(shared: &WalShared, files: &[(u64, u64)]) -> Result<(), DiskError> {
    // Another application may take whatever this start does not need.
    let mut needed_bytes = 4 * ZERO_AHEAD_BYTES;
    for (seq, used_bytes) in files.iter().rev().skip(1) {
        let options = OpenOptions { write: true, ..OpenOptions::default() };
        let file = shared.disk.open(&data_dir_layout::wal_file(&shared.root, *seq), options)?;
        let len = file.len()?;
        let freed_bytes =
            len.saturating_sub(used_bytes.next_multiple_of(BLOCK_SIZE as u64)).min(needed_bytes);
        needed_bytes -= freed_bytes;
        file.set_len(len - freed_bytes)?;
        file.sync_data()?;
    }
    Ok(())
}

/// Durably writes the header block of a file that does not have its final name yet. Returns the file and
/// whether it is open for direct I/O.
fn write_header(
    shared: &WalShared,
    path: &Path,
    header: FileHeader,
    next_file: NextWalFileSource,
) -> Result<(Arc<dyn DiskFile>, bool), DiskError> {
    let (file, direct) = open_file(shared.disk.as_ref(), path, header.direct)?;
    if matches!(next_file, NextWalFileSource::OnDemand(_)) {
        file.zero_range(0, ZERO_AHEAD_BYTES.min(shared.config.file_bytes))?;
    }
    let mut block = AlignedBuf::with_capacity(BLOCK_SIZE);
    block.extend_from_slice(&FileHeader { direct, ..header }.encode());
    file.write_at(block.as_slice(), 0)?;
    file.sync_data()?;
    Ok((file, direct))
}
