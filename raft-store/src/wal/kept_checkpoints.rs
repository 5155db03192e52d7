//! Loads and tracks the retained checkpoints. The two newest are kept in case one of them is lost.

use std::path::Path;

use disk::Disk;

use super::error::WalError;
use super::recovered::RecoveryReport;
use crate::checkpoint::Checkpoint;
use crate::layout;

/// The retained checkpoints, oldest first. There are at most two.
#[derive(Debug, Default)]
pub(crate) struct KeptCheckpoints {
    pub(crate) kept: Vec<Checkpoint>,
    pub(crate) next_id: u64,
}

/// Returns the sequence number of the oldest WAL file that any retained checkpoint needs.
pub(super) fn oldest_needed(checkpoints: &KeptCheckpoints, base: &Checkpoint) -> u64 {
    checkpoints.kept.iter().map(|checkpoint| checkpoint.floor_file).min().unwrap_or(base.floor_file)
}

pub(super) fn load_checkpoints(
    disk: &dyn Disk,
    root: &Path,
    report: &mut RecoveryReport,
) -> Result<KeptCheckpoints, WalError> {
    let mut kept = KeptCheckpoints { kept: Vec::new(), next_id: 1 };
    for item in disk.list(&layout::checkpoint_dir(root))? {
        let Some(id) = layout::parse_checkpoint_name(&item.name).filter(|_| !item.is_dir) else { continue };
        kept.next_id = kept.next_id.max(id.saturating_add(1));
        match Checkpoint::load(disk, root, id)? {
            Some(checkpoint) => kept.kept.push(checkpoint),
            None => {
                report.damaged_checkpoints += 1;
                tracing::error!(checkpoint = id, "checkpoint is corrupt; moving it to quarantine");
                let aside = layout::quarantine_dir(root);
                disk.create_dir_all(&aside)?;
                disk.rename(&layout::checkpoint_file(root, id), &aside.join(&item.name))?;
            }
        }
    }
    // The listing is sorted by name, so the newest checkpoints come last. There are three if the broker
    // crashed after writing a checkpoint but before removing the oldest one.
    let surplus = kept.kept.len().saturating_sub(2);
    for old in kept.kept.drain(..surplus) {
        disk.remove(&layout::checkpoint_file(root, old.id))?;
    }
    Ok(kept)
}
