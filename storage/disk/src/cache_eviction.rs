//! Evicts a file from the page cache, so that the next read verifies what is on the disk.

use std::path::Path;

use crate::{Disk, OpenOptions};

/// Evicts the clean pages of a file. Errors are left to the read that follows.
pub fn evict_from_cache(disk: &dyn Disk, path: &Path) {
    drop(disk.open(path, OpenOptions::default()).and_then(|file| file.release_cache(0, file.len()?)));
}
