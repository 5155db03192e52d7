//! Erases purged entries from the WAL's files. They otherwise stay in the active file until it is full, which may never
//! happen, and in a recycled file until they are overwritten.

use std::sync::Arc;

use disk_scheduler::DiskWork;

use disk::DiskError;

use super::{Wal, WalError};
use crate::data_dir_layout;

impl Wal {
    /// Replaces the recycled spare files, starts a new file that has never held an entry, and returns its number. The
    /// earlier files are deleted instead of being recycled. Once [`Wal::release_files_below`] has released them, no file of
    /// the WAL has an entry that was purged before this call.
    ///
    /// # Errors
    /// Resource exhaustion if the disk has no space for new files. Fails if the WAL has failed.
    pub async fn start_erasure(&self) -> Result<u64, WalError> {
        // Checkpoints recycle files.
        let no_checkpoint = self.shared.checkpoints.lock().await;
        let shared = Arc::clone(&self.shared);
        self.shared.io.run(move || shared.files.stop_recycling()).await?;
        drop(no_checkpoint);
        let result = self.roll_to_new_file().await;
        let newest = self.shared.files.newest();
        self.shared.files.recycle_from(newest);
        self.shared.replenish_spare_files();
        result.map(|()| newest)
    }

    async fn roll_to_new_file(&self) -> Result<(), WalError> {
        let shared = Arc::clone(&self.shared);
        let replaced = self
            .shared
            .scheduler
            .run(DiskWork::Cleanup, move || shared.files.replace_recycled_spares())
            .await;
        replaced.map_err(|error| self.to_wal_error(error))?;
        // The writer may be rotating to a recycled file that it took before.
        self.wait_durable().await?;
        self.roll().await
    }

    /// Relocates the live entries of the files below `file`, and releases these files durably. Returns false if one of
    /// them is still needed, because it has a corrupt entry, or one of a group that is too large to relocate.
    ///
    /// # Errors
    /// As [`Wal::checkpoint`].
    pub async fn release_files_below(&self, file: u64) -> Result<bool, WalError> {
        if self.oldest_existing_file() < file {
            self.relocate_stalled_groups(file).await?;
            // A file is released when neither of the two retained checkpoints needs it.
            self.checkpoint(Vec::new()).await?;
            self.checkpoint(Vec::new()).await?;
        }
        let (disk, dir) = (Arc::clone(&self.shared.disk), data_dir_layout::wal_dir(&self.shared.root));
        let is_released = self.oldest_existing_file() >= file;
        self.shared.io.run(move || disk.sync_dir(&dir)).await.map_err(|error| self.to_wal_error(error))?;
        Ok(is_released)
    }

    /// A failed sync also fails the WAL (I3).
    pub(super) fn to_wal_error(&self, error: DiskError) -> WalError {
        if error.is_failed_sync() { self.shared.fail(&error) } else { error.into() }
    }
}
