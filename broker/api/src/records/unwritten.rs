//! The `audit-trail` file in the data directory, which spools audit log entries that could not be written
//! before the broker stopped. The next start writes them to the audit topic. The file is framed, with a JSON
//! payload.

use std::path::Path;

use disk::frame::{FrameError, read_framed, write_framed};
use disk::{Disk, DiskError};
use raft_store::layout::audit_trail_file;
use serde::{Deserialize, Serialize};

use crate::access::trail::Written;

const MAGIC: [u8; 8] = *b"ALTRAUDT";
const VERSION: u16 = 1;

/// Audit log entries that are written together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Batch {
    /// The idempotency key, which ensures that retries write the entries only once.
    pub(crate) key: String,
    pub(crate) entries: Vec<Written>,
}

/// Loads the batches spooled by the previous run. Logs an error and returns none if the file is unreadable.
pub(crate) fn read(disk: &dyn Disk, root: &Path) -> Vec<Batch> {
    let read = match read_framed(disk, &audit_trail_file(root), MAGIC) {
        Err(FrameError::Missing { .. }) => return Vec::new(),
        Err(error) => Err(error.to_string()),
        Ok((_, payload)) => serde_json::from_slice(&payload).map_err(|error| error.to_string()),
    };
    read.unwrap_or_else(|error| {
        tracing::error!(error, "failed to read the audit log entries spooled by the previous run");
        Vec::new()
    })
}

/// Replaces the spool file's contents with `batches`. Removes the file if there are none.
///
/// # Errors
/// If a disk operation fails.
pub(crate) fn leave(disk: &dyn Disk, root: &Path, batches: &[Batch]) -> Result<(), DiskError> {
    let file = audit_trail_file(root);
    if !batches.is_empty() {
        // Serializing strings and integers cannot fail.
        let payload = serde_json::to_vec(batches).unwrap_or_default();
        return write_framed(disk, &file, MAGIC, VERSION, &payload);
    }
    if disk.exists(&file) { disk.remove(&file) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use disk::faulty::FaultyDisk;

    use super::*;

    #[test]
    fn what_is_left_is_found_again_until_it_is_written() {
        let (disk, root) = (FaultyDisk::quiet(), Path::new("/data"));
        disk.create_dir_all(root).unwrap();
        assert_eq!(read(&disk, root), []);
        let batches = [Batch { key: "audit-1".into(), entries: vec![(7, r#"{"user":"anna"}"#.into())] }];
        leave(&disk, root, &batches).unwrap();
        assert_eq!(read(&disk, root), batches);
        leave(&disk, root, &[]).unwrap();
        assert_eq!(read(&disk, root), []);
        leave(&disk, root, &[]).unwrap();
    }
}
