//! Log ranges whose write-back has been started and that will later be evicted from the page cache.

use std::sync::Weak;

use disk::DiskFile;

use crate::LogError;

/// A byte range of a segment whose write-back has been started. It does not keep the file open.
#[derive(Debug, Clone)]
pub struct WritebackRange {
    pub(crate) file: Weak<dyn DiskFile>,
    pub(crate) position: u64,
    pub(crate) len: u64,
}

impl WritebackRange {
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
