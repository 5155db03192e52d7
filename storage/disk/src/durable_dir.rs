//! Creates directories that survive a power failure.

use std::io::ErrorKind;
use std::path::Path;

use crate::{Disk, DiskError, Result};

/// Creates a directory and its missing parents, and syncs the parent of each. A synced file is still lost in
/// a power failure if the entry of its directory was never synced.
///
/// An existing directory may have been created by a process that was killed before it synced the parent, so
/// the last `levels` path components are always synced. If this process is not permitted to sync the parent
/// of an existing directory (a mount point, for example), the error is ignored: something else created that
/// directory and is responsible for its durability.
///
/// # Errors
/// Returns any disk error.
pub fn create_dir_durably(disk: &dyn Disk, path: &Path, levels: usize) -> Result<()> {
    let missing = path.ancestors().take_while(|path| !is_path_root(path) && !disk.exists(path)).count();
    disk.create_dir_all(path)?;
    let dirs = path.ancestors().take_while(|path| !is_path_root(path));
    for (level, dir) in dirs.take(missing.max(levels)).enumerate() {
        let Some(parent) = dir.parent() else { break };
        let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
        match disk.sync_dir(parent) {
            Err(error) if level < missing || !is_not_permitted(&error) => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Returns true for the root directory, or for the working directory of a relative path.
fn is_path_root(path: &Path) -> bool {
    path.as_os_str().is_empty() || path.parent().is_none()
}

fn is_not_permitted(error: &DiskError) -> bool {
    let DiskError::Io { source, .. } = error else { return false };
    matches!(source.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem)
}
