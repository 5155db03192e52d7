//! Recovery epochs of the metadata group. An unclean recovery starts a new epoch with one surviving broker as
//! the only voter. Brokers from an earlier epoch quarantine their metadata and rejoin.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use disk::DiskError;
use raft_store::envelope_codec::CodecError;
use raft_store::{
    EntryData, GroupReplicaId, IdentityFileError, LogPosition, NodeIdentity, RecoveryEpoch,
    ReplicaHostBroker, Wal, quarantine_metadata,
};
use tokio_util::sync::CancellationToken;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::RaftGroupId;

use crate::metadata::command::{Command, encode_commands};
use crate::metadata::recovery::SKIPPED_IDS;
use crate::metadata::shared_context::{SharedMetadataContext, identity_write_error};
use crate::raft::RaftGroupError;
use crate::runtime::Env;

/// Delay before the surviving broker restarts, so that its response can reach the broker that requested the
/// recovery.
const RESTART_DELAY: Duration = Duration::from_millis(300);

/// An error from entering a new recovery epoch at startup.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryEpochError {
    /// The metadata log could not be modified.
    #[error("failed to modify the metadata log")]
    Group(#[from] RaftGroupError),
    /// The metadata from an earlier epoch could not be quarantined.
    #[error("failed to quarantine the metadata from before the cluster recovery")]
    Quarantine(#[from] DiskError),
    /// The first entry of the new epoch could not be encoded.
    #[error(transparent)]
    Encode(#[from] CodecError),
    /// The data directory's identity could not be updated.
    #[error(transparent)]
    Identity(#[from] IdentityFileError),
}

/// Durably records that a new recovery epoch starts with this broker, and schedules a restart.
pub(crate) async fn start_recovery_epoch(core: &SharedMetadataContext) -> Result<(), ApiError> {
    let token = core.env.random.u64();
    let update = core.update_node_identity(|node| {
        if !node.recovery_pending {
            (node.recovery_epoch, node.recovery_pending) = (node.recovery_epoch.next(token), true);
        }
    });
    update.await.map_err(|error| ApiError::new(ErrorCode::Unavailable, identity_write_error(&error)))?;
    let fatal = core.env.fatal.clone();
    core.env.tasks.spawn("metadata-era", async move {
        tokio::time::sleep(RESTART_DELAY).await;
        fatal.drain_and_restart(
            "unclean recovery: a majority of the metadata voters was declared lost, so the cluster \
                 continues with this broker as the only voter",
        );
    });
    Ok(())
}

/// Waits until a peer reports a later recovery epoch, then restarts this broker in that epoch with a new
/// metadata replica id. Returns early if `token` is cancelled.
pub(crate) async fn follow_later_epoch(core: Arc<SharedMetadataContext>, token: CancellationToken) {
    let mut later_epoch = core.groups.peers().incarnations().subscribe_later_epoch();
    let epoch = tokio::select! {
        biased;
        () = token.cancelled() => return,
        epoch = later_epoch.wait_for(Option::is_some) => epoch.ok().and_then(|epoch| *epoch),
    };
    let Some(epoch) = epoch else { return };
    let replica = core.env.random.nonzero_u64();
    let changed = core.update_node_identity(|node| {
        (node.recovery_epoch, node.recovery_pending, node.metadata_replica) = (epoch, false, replica);
    });
    match changed.await {
        Ok(_) => core.env.fatal.drain_and_restart(
            "the cluster was recovered after losing its metadata quorum: this broker keeps its records \
                 and will fetch the metadata again",
        ),
        Err(error) => core.env.fatal.stop(identity_write_error(&error)),
    }
}

/// Quarantines any metadata from an earlier recovery epoch. The replica that it belonged to never runs again
/// (I4).
pub(crate) async fn quarantine_old_metadata(
    env: &Env,
    wal: &Wal,
    root: &Path,
    node: &NodeIdentity,
) -> Result<(), RecoveryEpochError> {
    let group = RaftGroupId::METADATA;
    let old_replica = wal.group_state(group.0).map_or(0, |old_replica| old_replica.replica);
    if node.recovery_epoch == RecoveryEpoch::default()
        || old_replica == 0
        || old_replica == node.metadata_replica
    {
        return Ok(());
    }
    let (disk, from) = (env.disk.clone(), root.to_path_buf());
    // Move the state before deleting the log. After a crash in between, the next start finds the log and
    // repeats both steps.
    let quarantine_dir = env.io.run(move || quarantine_metadata(disk.as_ref(), &from, old_replica)).await?;
    tracing::warn!(quarantine_dir = %quarantine_dir.display(), "quarantined the metadata from before the cluster recovery");
    let deleted = wal.delete_group(group.0, old_replica).await;
    Ok(deleted.map_err(|source| RaftGroupError::Wal { group, source })?)
}

/// Makes this broker the only member of the metadata group if it is the survivor of a pending recovery.
/// `applied` is the position of the last entry in its restored state.
pub(crate) async fn complete_recovery(
    env: &Env,
    wal: &Wal,
    root: &Path,
    node: &mut NodeIdentity,
    applied: LogPosition,
) -> Result<(), RecoveryEpochError> {
    if !node.recovery_pending {
        return Ok(());
    }
    let group = RaftGroupId::METADATA;
    let replica = GroupReplicaId { group: group.0, replica: node.metadata_replica };
    let skip_ids = encode_commands(&[Command::SkipIds { count: SKIPPED_IDS }])?;
    let skip_ids = vec![EntryData::new(skip_ids)];
    let result = wal
        .force_single_voter(replica, ReplicaHostBroker { broker: node.broker_id }, applied, skip_ids)
        .await;
    let position = result.map_err(|source| RaftGroupError::Wal { group, source })?;
    tracing::warn!(at = %position, recovery_epoch = %node.recovery_epoch, "recovered the metadata group with this broker as the only voter");
    node.recovery_pending = false;
    let (disk, root, saved) = (env.disk.clone(), root.to_path_buf(), node.clone());
    Ok(env.io.run(move || saved.save(disk.as_ref(), &root)).await?)
}
