//! Loads and tracks the retained checkpoints. The two newest are kept in case one of them is lost.

use std::path::Path;

use disk::Disk;

use super::error::WalError;
use super::recovery_result::RecoveryReport;
use crate::checkpoint_format::WalCheckpoint;
use crate::data_dir_layout;

/// The result of writing a checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckpointReport {
    /// The ID of the checkpoint.
    pub id: u64,
    /// The last LSN that the checkpoint covers.
    pub lsn: u64,
    /// Number of WAL files released.
    pub released_files: usize,
    /// Number of entries that were relocated because they prevented an old file from being released.
    pub relocated: u64,
}

/// The retained checkpoints, oldest first. There are at most two.
#[derive(Debug, Default)]
pub(crate) struct RetainedCheckpoints {
    pub(crate) checkpoints: Vec<WalCheckpoint>,
    pub(crate) next_id: u64,
    /// The newest checkpoint since the start, and the number of requests that were made before it began.
    pub(crate) last_written: Option<(u64, CheckpointReport)>,
}

/// Returns the sequence number of the oldest WAL file that any retained checkpoint needs.
pub(super) fn oldest_needed(retained: &RetainedCheckpoints, base: &WalCheckpoint) -> u64 {
    retained
        .checkpoints
        .iter()
        .map(|checkpoint| checkpoint.oldest_needed_file)
        .min()
        .unwrap_or(base.oldest_needed_file)
}

pub(super) fn load_checkpoints(
    disk: &dyn Disk,
    root: &Path,
    report: &mut RecoveryReport,
) -> Result<RetainedCheckpoints, WalError> {
    let mut retained = RetainedCheckpoints { next_id: 1, ..RetainedCheckpoints::default() };
    for dir_entry in disk.list(&data_dir_layout::checkpoint_dir(root))? {
        let Some(id) = data_dir_layout::parse_checkpoint_name(&dir_entry.name).filter(|_| !dir_entry.is_dir)
        else {
            continue;
        };
        retained.next_id = retained.next_id.max(id.saturating_add(1));
        match WalCheckpoint::load(disk, root, id)? {
            Some(checkpoint) => retained.checkpoints.push(checkpoint),
            None => {
                report.corrupt_checkpoints += 1;
                tracing::error!(checkpoint = id, "checkpoint is corrupt; moving it to quarantine");
                let quarantine_dir = data_dir_layout::quarantine_dir(root);
                disk.create_dir_all(&quarantine_dir)?;
                disk.rename(
                    &data_dir_layout::checkpoint_file(root, id),
                    &quarantine_dir.join(&dir_entry.name),
                )?;
            }
        }
    }
    // The listing is sorted by name, so the newest checkpoints come last. There are three if the broker
    // crashed after writing a checkpoint but before removing the oldest one.
    let surplus = retained.checkpoints.len().saturating_sub(2);
    for old in retained.checkpoints.drain(..surplus) {
        disk.remove(&data_dir_layout::checkpoint_file(root, old.id))?;
    }
    Ok(retained)
}
