//! An era of the metadata group: it begins with one broker that goes on alone, and whoever is of an earlier one begins anew in it.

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

/// The one that goes on starts again this much later, so that a broker that asked it hears its answer.
const ANSWER_LEAVES: Duration = Duration::from_millis(300);
/// Ids that are left out: the lost brokers may have given some to topics and replicas of which nobody else heard.
const IDS_LEFT_OUT: u64 = 1 << 20;

/// Why a broker cannot begin in its era.
#[derive(Debug, thiserror::Error)]
pub enum EraError {
    /// The log cannot be changed.
    #[error("failed to modify the metadata log")]
    Group(#[from] GroupError),
    /// Metadata of an earlier era cannot be set aside.
    #[error("failed to quarantine the metadata from before the cluster recovery")]
    Aside(#[from] DiskError),
    /// The first entry of the era cannot be written down.
    #[error(transparent)]
    Encode(#[from] CodecError),
    /// The identity of the data directory cannot be changed.
    #[error(transparent)]
    Identity(#[from] IdentityError),
}

/// Notes that an era begins with this broker, and starts it again.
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

/// Waits until a peer tells of a later era, and begins anew in it. Ends with the token.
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

/// Sets aside what the directory has of the metadata of an earlier era. The replica that it belonged to never runs again (I4).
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
    // First the state, then the log: whoever finds the log does both again.
    let aside = seams.io.run(move || set_metadata_aside(disk.as_ref(), &from, found)).await?;
    tracing::warn!(aside = %aside.display(), "quarantined the metadata from before the cluster recovery");
    let deleted = wal.delete_group(group.0, found).await;
    Ok(deleted.map_err(|source| GroupError::Wal { group, source })?)
}

/// Makes this broker the only member of the metadata group, if an era begins with it. `known`: the last entry of its state.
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
