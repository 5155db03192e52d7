//! Scrubs the files that belong to no replica. A running broker has their content in memory, and repairs them from
//! there before its next start needs them.

use std::sync::Arc;
use std::time::Duration;

use disk::DiskError;
use disk::locked;
use raft_store::{WalError, data_dir_layout};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::pass::{ScrubError, ScrubPass};
use super::report::{FindingState, ScrubFinding};
use super::scrubber::{relative_path, report, report_rewritten};
use crate::partition::manager_context::PartitionManagerContext;
use crate::partition::storage::flush::{FlushScope, flush};

/// Raft purges flushed entries in the background, so a damaged one can outlast the first attempts to replace its file.
const WAL_REPAIR_ATTEMPTS: usize = 5;
const WAL_REPAIR_BACKOFF: Duration = Duration::from_secs(1);
/// How often a scrub checks that the key index whose verification it awaits still exists.
const KEY_INDEX_POLL_INTERVAL: Duration = Duration::from_secs(5);

pub(super) async fn scrub(shared: &Arc<PartitionManagerContext>, pass: &ScrubPass) -> Result<(), ScrubError> {
    let (started_ms, fatal) = (shared.groups.peers().time().now_ms(), &shared.env.fatal);
    let mut damaged_wal_files = Vec::new();
    for seq in shared.wal.live_files() {
        let verified = pass.wait(shared.wal.verify_file(seq, pass.bytes_per_second)).await?;
        if verified.map_err(|error| ScrubError::from_storage(fatal, &error))?.is_none() {
            damaged_wal_files.push(data_dir_layout::wal_file(&shared.root, seq));
        }
    }
    let _only_repair = pass.wait(shared.scrub.broker_files.lock()).await?;
    let disk = shared.env.disk.clone();
    let repairs = [
        shared
            .env
            .io
            .run(move || disk.repair_key_material())
            .await
            .map_err(|error| ScrubError::from_storage(fatal, &error)),
        shared.metadata.repair_files().await.map_err(|error| ScrubError::from_storage(fatal, &error)),
        shared.wal.repair_auxiliary_files().await.map_err(|error| ScrubError::from_storage(fatal, &error)),
    ];
    repairs.iter().flatten().for_each(|paths| report_rewritten(shared, None, paths));
    let mut remaining = Vec::new();
    if let Some(first) = damaged_wal_files.first() {
        match replace_wal_files(shared, pass).await? {
            None => report_rewritten(shared, None, &damaged_wal_files),
            Some(reason) => {
                remaining.push((first.clone(), ScrubFinding::new(FindingState::NeedsNewDisk, reason)))
            }
        }
    }
    if let Some(original) = shared.scrub.lock_file_id.get()
        && lock_file_id(shared)
            .await
            .map_or_else(|error| matches!(error, DiskError::NotFound { .. }), |id| id != *original)
    {
        let reason =
            "the lock file is missing or was replaced, so a second broker could use the data directory";
        remaining.push((
            data_dir_layout::lock_file(&shared.root),
            ScrubFinding::new(FindingState::NeedsRestart, reason),
        ));
    }
    let remaining = remaining
        .into_iter()
        .map(|(path, finding)| ScrubFinding { file: relative_path(shared, &path), ..finding });
    *locked(&shared.scrub.broker_damage) =
        remaining.inspect(|finding| report(shared, None, finding.clone())).collect();
    repairs.into_iter().try_for_each(|result| result.map(drop))?;
    locked(&shared.scrub.stored).broker_files_ms = started_ms;
    Ok(())
}

pub(super) async fn lock_file_id(shared: &PartitionManagerContext) -> Result<u128, DiskError> {
    let (disk, path) = (shared.env.disk.clone(), data_dir_layout::lock_file(&shared.root));
    shared.env.io.run(move || disk.file_id(&path).or_else(|_| disk.file_id(&path))).await
}

/// Makes the WAL independent of its current files. Returns the reason if it still needs a damaged entry.
async fn replace_wal_files(
    shared: &Arc<PartitionManagerContext>,
    pass: &ScrubPass,
) -> Result<Option<String>, ScrubError> {
    let mut reason = None;
    for _ in 0..WAL_REPAIR_ATTEMPTS {
        if let Err(reason) = Box::pin(flush(shared, FlushScope::Everything)).await {
            shared.env.fatal.stop(reason);
            return Err(ScrubError::Interrupted);
        }
        match shared.wal.replace_files().await {
            Ok(()) => return Ok(None),
            Err(error @ WalError::CorruptEntry { .. }) => reason = Some(error.to_string()),
            Err(error) => return Err(ScrubError::from_storage(&shared.env.fatal, &error)),
        }
        pass.wait(sleep(WAL_REPAIR_BACKOFF)).await?;
    }
    Ok(reason)
}

/// Has the key index reopened, which verifies it. Lookups wait meanwhile, so the background scrub omits this.
pub(super) async fn verify_key_index(
    shared: &PartitionManagerContext,
    pass: &ScrubPass,
) -> Result<(), ScrubError> {
    let (key_index, (request, mut response)) = (&shared.key_index, oneshot::channel());
    *locked(&key_index.verification) = Some(request);
    key_index.replicas_changed.notify_one();
    while key_index.get().is_some() || locked(&key_index.verification).take().is_none() {
        if let Ok(was_damaged) = pass.wait(timeout(KEY_INDEX_POLL_INTERVAL, &mut response)).await? {
            if was_damaged == Ok(true) {
                report_rewritten(shared, None, &[data_dir_layout::key_index_dir(&shared.root)]);
            }
            break;
        }
    }
    Ok(())
}
