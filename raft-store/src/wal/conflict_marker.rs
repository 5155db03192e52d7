//! The conflict marker: a text file which records that a leader contradicted this broker's committed entries.
//!
//! **Invariant (I17):** the WAL does not open while the marker exists. The data directory may hold the last copy
//! of acknowledged records, and a later leader could overwrite them after the evidence has left its log.

use std::path::Path;

use disk::{Disk, DiskError, OpenOptions};

use super::WalError;
use crate::data_dir_layout;

/// Maximum number of bytes that are read from the marker.
const MAX_REASON_BYTES: usize = 4096;

/// Durably creates the marker.
pub(super) fn write(disk: &dyn Disk, root: &Path, reason: &str) -> Result<(), DiskError> {
    let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
    let file = disk.open(&data_dir_layout::conflict_marker(root), options)?;
    disk.sync_dir(root)?;
    // An empty marker has the same effect, and fits on a full disk.
    if file.write_at(reason.as_bytes(), 0).is_ok() { file.sync_data() } else { Ok(()) }
}

/// Fails with the recorded reason if the data directory has a conflict marker.
pub(super) fn ensure_no_conflict(disk: &dyn Disk, root: &Path) -> Result<(), WalError> {
    let marker = data_dir_layout::conflict_marker(root);
    let file = match disk.open(&marker, OpenOptions::default()) {
        Err(DiskError::NotFound { .. }) => return Ok(()),
        file => file?,
    };
    let mut reason = vec![0; MAX_REASON_BYTES];
    let len = file.read_at(&mut reason, 0)?;
    reason.truncate(len);
    if reason.is_empty() {
        reason.extend(b"do not erase this data directory. See \"Resolve a conflict\" in docs/recovery.md");
    }
    Err(WalError::Conflict {
        marker,
        reason: String::from_utf8_lossy(&reason).replace(char::is_control, " "),
    })
}
