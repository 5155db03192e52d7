//! Writes checkpoints and releases the WAL files that they no longer need.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use disk::DiskError;
use mutant::Mutant;
use tokio::sync::oneshot;

use super::Wal;
use super::error::WalError;
use super::request::{CompletionNotifier, WalOp, WalRequest};
use super::retained_checkpoints::{CheckpointReport, RetainedCheckpoints};
use super::shared_state::WalShared;
use crate::checkpoint_format::{ReplicaFlushPosition, WalCheckpoint};
use crate::data_dir_layout;

impl Wal {
    /// Writes a checkpoint that updates the flush marks of the previous one with `marks`, and releases the
    /// files that neither of the two retained checkpoints needs.
    ///
    /// The caller must have fsynced the data that the marks refer to. Marks of groups that no longer exist
    /// are ignored. A checkpoint lists all groups, so the calls that arrive during one share the next.
    ///
    /// # Errors
    /// Fails if the WAL has failed. An error while writing the checkpoint is fatal to the WAL, like any other
    /// write error. Resource exhaustion ([`WalError::is_resource_exhausted`]) is not fatal: the earlier
    /// checkpoints remain valid, and the next checkpoint also includes these marks.
    pub async fn checkpoint(&self, marks: Vec<ReplicaFlushPosition>) -> Result<CheckpointReport, WalError> {
        let shared = &self.shared;
        shared.update_flush_marks(marks);
        let request = shared.checkpoint_requests.fetch_add(1, Ordering::SeqCst) + 1;
        let mut retained = shared.checkpoints.lock().await;
        if let Some((_, report)) = retained.last_written.filter(|(served, _)| *served >= request) {
            return Ok(report);
        }
        let served = shared.checkpoint_requests.load(Ordering::SeqCst);
        let relocated = shared.relocate_stragglers().await?;
        let id = retained.next_id;
        let (reply, captured) = oneshot::channel();
        shared.queue.push([WalRequest {
            op: WalOp::CaptureCheckpoint { id, reply },
            completion: CompletionNotifier::Ignore,
        }])?;
        let checkpoint = captured.await.map_err(|_| shared.failure())?;
        let lsn = checkpoint.lsn;
        shared.save_checkpoint(&mut retained, checkpoint).await?;
        let released_files = shared.release_files(&retained).await?;
        shared.replenish_spare_files();
        shared.metrics.checkpoints.inc();
        let report = CheckpointReport { id, lsn, released_files, relocated };
        retained.last_written = Some((served, report));
        Ok(report)
    }
}

impl WalShared {
    fn update_flush_marks(&self, marks: Vec<ReplicaFlushPosition>) {
        let groups = self.lock_groups();
        for mark in marks {
            if let Some(group) = groups.get(&mark.group).filter(|group| group.replica == mark.replica) {
                let mut state = group.lock();
                (state.flush_mark, state.has_new_flush_mark) = (Some(mark), true);
            }
        }
    }

    async fn save_checkpoint(
        &self,
        retained: &mut RetainedCheckpoints,
        checkpoint: WalCheckpoint,
    ) -> Result<(), WalError> {
        let (disk, root) = (Arc::clone(&self.disk), self.root.clone());
        let surplus: Vec<u64> = match retained.checkpoints.len() {
            0 | 1 => Vec::new(),
            _ => retained.checkpoints.iter().take(retained.checkpoints.len() - 1).map(|old| old.id).collect(),
        };
        let removed = surplus.clone();
        let saved = self.io.run(move || {
            checkpoint.save(&*disk, &root)?;
            for id in surplus {
                match disk.remove(&data_dir_layout::checkpoint_file(&root, id)) {
                    Err(DiskError::NotFound { .. }) | Ok(()) => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(checkpoint)
        });
        let checkpoint = saved.await.map_err(|error| match error.is_resource_exhausted() {
            true => WalError::Disk(error),
            false => self.fail(&error),
        })?;
        let newest = retained.checkpoints.last().map(|newest| newest.id);
        assert!(newest < Some(checkpoint.id), "checkpoint IDs must increase");
        retained.next_id = checkpoint.id + 1;
        retained.checkpoints.retain(|old| !removed.contains(&old.id));
        self.emit(|| checkpoint.to_event());
        retained.checkpoints.push(checkpoint);
        assert!(retained.checkpoints.len() <= 2, "at most two checkpoints may be retained");
        Ok(())
    }

    async fn release_files(self: &Arc<Self>, retained: &RetainedCheckpoints) -> Result<usize, WalError> {
        // Wait for a second checkpoint. If the only checkpoint were lost after a release, recovery would have
        // no starting point.
        if retained.checkpoints.len() < 2 {
            return Ok(0);
        }
        let mut oldest_needed =
            retained.checkpoints.iter().map(|checkpoint| checkpoint.oldest_needed_file).min().unwrap_or(0);
        if mutant::is_active(Mutant::WalReleasedEarly) {
            oldest_needed = (oldest_needed + 1).min(self.files.newest());
        }
        let shared = Arc::clone(self);
        let (count, bytes) = self
            .io
            .run(move || shared.files.release(oldest_needed))
            .await
            .map_err(|error| self.fail(&error))?;
        self.budget.record_released(bytes);
        self.update_metrics_and_budget();
        Ok(count)
    }
}
