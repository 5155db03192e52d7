//! Verifies the files of a running WAL, and repairs them from memory before a restart depends on them.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use disk::{DiskError, evict_from_cache, locked};
use disk_scheduler::DiskWork;

use super::file_manager::LiveFile;
use super::frame_verifier::FrameVerifier;
use super::{Wal, WalError, WalShared, end_marker};
use crate::checkpoint_format::WalCheckpoint;
use crate::data_dir_layout;

/// A file is damaged if this many checks fail. One check can overlap a write or meet a transient error.
const CHECK_ATTEMPTS: usize = 3;

impl Wal {
    /// Returns the sequence numbers of the files that a restart would read.
    #[must_use]
    pub fn live_files(&self) -> RangeInclusive<u64> {
        self.shared.files.oldest().unwrap_or(1)..=self.shared.files.newest()
    }

    /// Returns the number of reads that have met a corrupt entry, by group.
    #[must_use]
    pub fn corrupt_reads(&self) -> BTreeMap<u64, u64> {
        locked(&self.shared.corrupt_reads).clone()
    }

    /// Reads every frame of a file from the disk, within the scrub's share and `bytes_per_second`. Returns the number of
    /// bytes, or `None` if the file is damaged. Cancel safe.
    ///
    /// # Errors
    /// Resource exhaustion.
    pub async fn verify_file(
        &self,
        seq: u64,
        bytes_per_second: Option<u64>,
    ) -> Result<Option<u64>, WalError> {
        for _ in 0..CHECK_ATTEMPTS {
            let Some(live) = self.shared.files.live_file(seq) else { return Ok(Some(0)) };
            if has_passed(self.has_valid_frames(seq, &live, bytes_per_second).await)? {
                return Ok(Some(live.bytes));
            }
        }
        Ok(self.shared.files.live_file(seq).is_none().then_some(0))
    }

    /// Returns false as soon as the file is released, because it may then be reused.
    async fn has_valid_frames(
        &self,
        seq: u64,
        live: &LiveFile,
        bytes_per_second: Option<u64>,
    ) -> Result<bool, DiskError> {
        let (shared, scheduler) = (Arc::clone(&self.shared), &self.shared.scheduler);
        let (bytes, first_lsn) = (live.bytes, live.first_lsn);
        let open = move || FrameVerifier::open(&*shared.disk, &shared.root, seq, bytes, first_lsn);
        let mut verifier = scheduler.run(DiskWork::Scrub, open).await?;
        while let step_bytes @ 1.. = verifier.next_step_bytes() {
            scheduler.wait_for_limit(DiskWork::Scrub, step_bytes as u64, bytes_per_second).await;
            let is_valid;
            (is_valid, verifier) = scheduler.run(DiskWork::Scrub, move || (verifier.step(), verifier)).await;
            if !is_valid? || self.shared.files.live_file(seq).is_none() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Starts a new file, copies all live entries into it, and releases the earlier files. The caller should
    /// first purge as many entries as it can.
    ///
    /// # Errors
    /// [`WalError::CorruptEntry`] if a live entry is damaged and not in memory, or as [`Wal::checkpoint`].
    pub async fn replace_files(&self) -> Result<(), WalError> {
        self.roll().await?;
        let no_other_relocation = self.shared.checkpoints.lock().await;
        let groups: Vec<_> = self.shared.lock_groups().values().cloned().collect();
        for group in groups {
            if self.shared.relocate(&group).await? > 0 {
                self.wait_durable().await?;
            }
        }
        drop(no_other_relocation);
        // A file is released when neither of the two retained checkpoints needs it.
        self.checkpoint(Vec::new()).await?;
        self.checkpoint(Vec::new()).await.map(drop)
    }

    /// Rewrites the checkpoints, the end marker and the spare files that are damaged, and returns their paths.
    ///
    /// # Errors
    /// [`WalError::Disk`], or an error if the WAL has failed.
    pub async fn repair_auxiliary_files(&self) -> Result<Vec<PathBuf>, WalError> {
        let retained = self.shared.checkpoints.lock().await;
        let (shared, checkpoints) = (Arc::clone(&self.shared), retained.checkpoints.clone());
        let repair = move || {
            Ok([shared.repair_checkpoints(&checkpoints)?, shared.files.remove_damaged_spares()?].concat())
        };
        let mut repaired = self.shared.io.run(repair).await.map_err(|error| self.to_wal_error(error))?;
        drop(retained);
        self.shared.replenish_spare_files();
        if self.is_end_marker_damaged().await? {
            let (disk, path) =
                (Arc::clone(&self.shared.disk), data_dir_layout::wal_end_marker(&self.shared.root));
            repaired.push(path.clone());
            drop(self.shared.io.run(move || disk.remove(&path)).await);
            // The writer opens the marker again for each file.
            self.roll().await?;
        }
        Ok(repaired)
    }

    pub(super) async fn roll(&self) -> Result<(), WalError> {
        self.shared.roll_requested.store(true, Ordering::Relaxed);
        self.wait_durable().await
    }

    async fn is_end_marker_damaged(&self) -> Result<bool, WalError> {
        for _ in 0..CHECK_ATTEMPTS {
            // The writer does not update the marker on a full disk.
            if !self.shared.config.fsync || !self.shared.has_markers() || self.shared.files.is_low_on_space()
            {
                return Ok(false);
            }
            let (shared, lsn) = (Arc::clone(&self.shared), self.acknowledged_lsn());
            self.wait_durable().await?;
            if has_passed(
                self.shared.io.run(move || end_marker::is_intact(&*shared.disk, &shared.root, lsn)).await,
            )? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

impl WalShared {
    fn repair_checkpoints(&self, checkpoints: &[WalCheckpoint]) -> Result<Vec<PathBuf>, DiskError> {
        let mut repaired = Vec::new();
        for checkpoint in checkpoints {
            let path = data_dir_layout::checkpoint_file(&self.root, checkpoint.id);
            evict_from_cache(&*self.disk, &path);
            let stored = WalCheckpoint::load(&*self.disk, &self.root, checkpoint.id)?;
            if stored.is_none_or(|stored| stored.encode() != checkpoint.encode()) {
                checkpoint.save(&*self.disk, &self.root)?;
                repaired.push(path);
            }
        }
        Ok(repaired)
    }
}

/// Counts an error as a failed check, unless it says nothing about the file.
fn has_passed(check: Result<bool, DiskError>) -> Result<bool, DiskError> {
    check.or_else(|error| if error.is_resource_exhausted() { Err(error) } else { Ok(false) })
}
