//! Recovery epochs of the metadata group. An unclean recovery starts a new epoch with one surviving broker as
//! the only voter. Brokers from an earlier epoch quarantine their metadata and rejoin.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use disk::DiskError;
use raft_store::codec::CodecError;
use raft_store::{
    BrokerRef, EntryData, Era, GroupReplica, IdentityError, LogPosition, NodeIdentity, Wal,
    set_metadata_aside,
};
use tokio_util::sync::CancellationToken;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::RaftGroupId;

use super::command::{Command, encode_commands};
use super::core::{Core, unwritten};
use crate::raft::GroupError;
use crate::runtime::Seams;

/// Delay before the surviving broker restarts, so that its response can reach the broker that requested the
/// recovery.
const ANSWER_LEAVES: Duration = Duration::from_millis(300);
/// Number of ids to skip after a recovery. The lost brokers may have assigned ids to topics and replicas that
/// no survivor knows about.
const IDS_LEFT_OUT: u64 = 1 << 20;

/// An error from entering a new recovery epoch at startup.
#[derive(Debug, thiserror::Error)]
pub enum EraError {
    /// The metadata log could not be modified.
    #[error("failed to modify the metadata log")]
    Group(#[from] GroupError),
    /// The metadata from an earlier epoch could not be quarantined.
    #[error("failed to quarantine the metadata from before the cluster recovery")]
    Aside(#[from] DiskError),
    /// The first entry of the new epoch could not be encoded.
    #[error(transparent)]
    Encode(#[from] CodecError),
    /// The data directory's identity could not be updated.
    #[error(transparent)]
    Identity(#[from] IdentityError),
}

/// Durably records that a new recovery epoch starts with this broker, and schedules a restart.
pub(super) async fn begin_era(core: &Core) -> Result<(), ApiError> {
    let token = core.seams.random.u64();
    let noted = core.change_node(|node| {
        if !node.alone {
            (node.era, node.alone) = (node.era.next(token), true);
        }
    });
    noted.await.map_err(|error| ApiError::new(ErrorCode::Unavailable, unwritten(&error)))?;
    let fatal = core.seams.fatal.clone();
    core.seams.tasks.spawn("metadata-era", 0, async move {
        tokio::time::sleep(ANSWER_LEAVES).await;
        fatal.answer_and_start_again(
            "unclean recovery: a majority of the metadata voters was declared lost, so the cluster \
                 continues with this broker as the only voter",
        );
    });
    Ok(())
}

/// Waits until a peer reports a later recovery epoch, then restarts this broker in that epoch with a new
/// metadata replica id. Returns early if `token` is cancelled.
pub(super) async fn fall_in(core: Arc<Core>, token: CancellationToken) {
    let mut later = core.groups.peers().proofs().later_era();
    let era = tokio::select! {
        biased;
        () = token.cancelled() => return,
        era = later.wait_for(Option::is_some) => era.ok().and_then(|era| *era),
    };
    let Some(era) = era else { return };
    let replica = core.seams.random.nonzero_u64();
    let changed = core.change_node(|node| {
        (node.era, node.alone, node.metadata_replica) = (era, false, replica);
    });
    match changed.await {
        Ok(_) => core.seams.fatal.answer_and_start_again(
            "the cluster was recovered after losing its metadata quorum: this broker keeps its records \
                 and will fetch the metadata again",
        ),
        Err(error) => core.seams.fatal.stop(unwritten(&error)),
    }
}

/// Quarantines any metadata from an earlier recovery epoch. The replica that it belonged to never runs again
/// (I4).
pub(super) async fn forget_earlier(
    seams: &Seams,
    wal: &Wal,
    (root, node): (&Path, &NodeIdentity),
) -> Result<(), EraError> {
    let group = RaftGroupId::METADATA;
    let found = wal.found(group.0).map_or(0, |found| found.replica);
    if node.era == Era::default() || found == 0 || found == node.metadata_replica {
        return Ok(());
    }
    let (disk, from) = (seams.disk.clone(), root.to_path_buf());
    // Move the state before deleting the log. After a crash in between, the next start finds the log and
    // repeats both steps.
    let aside = seams.io.run(move || set_metadata_aside(disk.as_ref(), &from, found)).await?;
    tracing::warn!(aside = %aside.display(), "quarantined the metadata from before the cluster recovery");
    let deleted = wal.delete_group(group.0, found).await;
    Ok(deleted.map_err(|source| GroupError::Wal { group, source })?)
}

/// Makes this broker the only member of the metadata group if it is the survivor of a pending recovery.
/// `applied` is the position of the last entry in its restored state.
pub(super) async fn settle(
    seams: &Seams,
    wal: &Wal,
    (root, node): (&Path, &mut NodeIdentity),
    known: LogPosition,
) -> Result<(), EraError> {
    if !node.alone {
        return Ok(());
    }
    let group = RaftGroupId::METADATA;
    let of = GroupReplica { group: group.0, replica: node.metadata_replica };
    let leave_out = encode_commands(&[Command::LeaveOutIds { count: IDS_LEFT_OUT }])?;
    let leave_out = Some(EntryData::new(leave_out));
    let alone = wal.go_on_alone(of, BrokerRef { broker: node.broker_id }, known, leave_out).await;
    let at = alone.map_err(|source| GroupError::Wal { group, source })?;
    tracing::warn!(%at, era = %node.era, "recovered the metadata group with this broker as the only voter");
    node.alone = false;
    let (disk, root, saved) = (seams.disk.clone(), root.to_path_buf(), node.clone());
    Ok(seams.io.run(move || saved.save(disk.as_ref(), &root)).await?)
}
