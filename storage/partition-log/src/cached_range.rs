//! Log ranges that were written or read, and that will later be evicted from the page cache.

use std::sync::Weak;

use disk::DiskFile;

use crate::LogError;

/// A byte range of a segment in the page cache. It does not keep the file open.
#[derive(Debug, Clone)]
pub struct CachedRange {
    pub(crate) file: Weak<dyn DiskFile>,
    pub(crate) position: u64,
    pub(crate) len: u64,
}

impl CachedRange {
    /// Length in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.len
    }

    /// Evicts the pages of the range that have reached the disk from the page cache. Does nothing if the file
    /// is closed.
    ///
    /// # Errors
    /// [`LogError::Disk`].
    pub fn release(self) -> Result<(), LogError> {
        match self.file.upgrade() {
            Some(file) => Ok(file.release_cache(self.position, self.len)?),
            None => Ok(()),
        }
    }
}
