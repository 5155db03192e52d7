//! The active WAL file, which receives all writes, and the creation of the next one.

use std::path::Path;
use std::sync::Arc;

use disk::{AlignedBuf, DiskError, DiskFile, OpenOptions};
use tokio::time::Instant;

use super::files::{Taken, UsedFile, open_file};
use super::frame::{BLOCK, FileHeader};
use super::shared::Shared;
use crate::layout;

/// Number of bytes zeroed at the start of a file that was not preallocated. It is no more than a single write
/// covers.
const HURRIED_ZEROS: u64 = 256 << 10;

pub(super) struct Active {
    pub(super) seq: u64,
    pub(super) file: Arc<dyn DiskFile>,
    /// A second handle to the same file that writes through the page cache.
    pub(super) cached: Arc<dyn DiskFile>,
    pub(super) salt: u64,
    pub(super) position: u64,
    pub(super) length: u64,
}

/// Starts a new WAL file. Its header and its directory entry are durable when this function returns.
///
/// The header is synced before the file is renamed to its final name. A WAL file without a readable header
/// therefore indicates corruption and is never the result of a crash.
pub(super) fn begin_file(
    shared: &Arc<Shared>,
    seq: u64,
    first_lsn: u64,
    direct: bool,
    salt: u64,
) -> Result<(Active, bool), DiskError> {
    let taken = shared.files.take_ready(Instant::now());
    let (Taken::Ready(number) | Taken::Hurried(number)) = taken;
    let path = layout::recycle_file(&shared.root, number);
    let header = FileHeader { direct, seq, salt, first_lsn, previous_last_lsn: first_lsn - 1 };
    let begun = write_header(shared, &path, header, taken);
    let (file, direct) = begun.inspect_err(|_| shared.files.give_back(taken))?;
    shared.disk.rename(&path, &layout::wal_file(&shared.root, seq))?;
    shared.disk.sync_dir(&layout::wal_dir(&shared.root))?;
    let cached = match direct {
        true => shared.disk.open(
            &layout::wal_file(&shared.root, seq),
            OpenOptions { write: true, ..OpenOptions::default() },
        )?,
        false => Arc::clone(&file),
    };
    let position = BLOCK as u64;
    shared.files.add_used(seq, UsedFile::new(first_lsn, position));
    shared.budget.wrote(position);
    Ok((Active { seq, file, cached, salt, position, length: shared.config.file_bytes }, direct))
}

/// Durably writes the header block of a file that does not have its final name yet. Returns the file and
/// whether it is open for direct I/O.
fn write_header(
    shared: &Shared,
    path: &Path,
    header: FileHeader,
    taken: Taken,
) -> Result<(Arc<dyn DiskFile>, bool), DiskError> {
    let (file, direct) = open_file(shared.disk.as_ref(), path, header.direct)?;
    if matches!(taken, Taken::Hurried(_)) {
        file.zero(0, HURRIED_ZEROS.min(shared.config.file_bytes))?;
    }
    let mut block = AlignedBuf::with_capacity(BLOCK);
    block.extend_from_slice(&FileHeader { direct, ..header }.encode());
    file.write_at(block.as_slice(), 0)?;
    if shared.config.fsync {
        file.sync_data()?;
    }
    Ok((file, direct))
}
