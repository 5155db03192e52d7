//! Unclean recovery: when a partition has permanently lost its majority, the metadata group can make the
//! surviving replica its only voter.
//!
//! The metadata image lists the fenced replicas. While the survivor's Raft group still has a fenced member,
//! the survivor is closed, its log gets the gap (I6) and a membership entry that makes it the only member, and it is
//! reopened. The decision depends only on durable state, so after a crash at any point the next start repeats
//! the procedure.

use std::sync::Arc;

use disk::locked;
use partition_log::PeerSegmentInstaller;
use raft_store::{EntryData, GroupReplicaId, LogPosition, ReplicaHostBroker};
use wire::ids::{RaftGroupId, ReplicaId};

use crate::metadata::image::{MetadataImage, Replica as AssignedReplica, Topic};
use crate::offset_gaps::DEFAULT_GAP;
use crate::partition::apply::command::Command;
use crate::partition::apply::offset_gap::encode_gap;
use crate::partition::manager_context::PartitionManagerContext;
use crate::partition::mirror::write_mode::WriteMode;
use crate::partition::replica::Replica;
use crate::partition::storage::flush;
use crate::partition::storage::flush::FlushScope;
use crate::runtime::format_error_chain;

/// Makes an open replica the only member of its group, if the image requires that and it has not happened
/// yet. Returns true if the replica was closed and must be reopened.
pub(crate) async fn force_single_voter(
    shared: &Arc<PartitionManagerContext>,
    replica: &Arc<Replica>,
) -> bool {
    let (group, id, image) = (replica.group(), replica.id(), shared.metadata.image());
    let Some((topic, partition)) = image.group(group) else { return false };
    if !needs_unclean_recovery(replica, &image).await {
        return false;
    }
    tracing::warn!(partition = %replica.name(), "unclean recovery: the other replicas are excluded, making this replica the only voter");
    let Some(applied) = close_for_reopen(shared, replica).await else {
        return replica.core().stop.is_cancelled();
    };
    let last_known = LogPosition { term: u64::from(partition.leader_epoch.0), index: applied };
    let group_replica = GroupReplicaId { group: group.0, replica: id.0 };
    let broker = ReplicaHostBroker { broker: shared.broker.0 };
    let commands = gap_commands(replica, &image, topic);
    let has_gap = !commands.is_empty();
    if let Err(error) = shared.wal.force_single_voter(group_replica, broker, last_known, commands).await {
        shared.record_failure(
            group,
            &format!("unclean recovery failed, will retry: {}", format_error_chain(&error)),
        );
    } else if has_gap {
        shared.unclean_start.resolve(group);
    }
    true
}

fn gap_commands(replica: &Replica, image: &MetadataImage, topic: &Topic) -> Vec<EntryData> {
    // Below its feature level, a recovery cannot store its gap.
    let gap = image.recoveries.get(&replica.group()).map_or(DEFAULT_GAP, |recovery| recovery.gap);
    if gap == 0 || !image.allows_gaps(topic) || mutant::is_active(mutant::Mutant::RecoveryWithoutGap) {
        return Vec::new();
    }
    let time_ms = replica.core().now_ms();
    // A survivor that has missed a mirror's failover would reject the gap.
    let make_writable = image.mirrors.topic(topic.id).map(|state| {
        Command::SetWriteMode { time_ms, mode: WriteMode::Writable, generation: state.generation }.encode()
    });
    make_writable.map(EntryData::new).into_iter().chain([encode_gap(time_ms, gap)]).collect()
}

/// Returns true if this broker has a replica whose disk has returned, and from which a recovery can continue. It must
/// neither run (I4) nor give way to its empty replacement until then.
pub(super) async fn keep_returned_replica(
    shared: &Arc<PartitionManagerContext>,
    image: &MetadataImage,
    group: RaftGroupId,
) -> bool {
    let Some((_, partition)) = image.group(group) else { return false };
    let is_returned = |voter: &AssignedReplica| {
        voter.broker == shared.broker
            && image.can_reinstate(partition, *voter)
            && locked(&shared.recovered).get(&group.0).is_some_and(|found| {
                found.replica == voter.id.0 && !found.corrupt && found.last.is_some_and(|last| last.index > 0)
            })
    };
    if !partition.replicas.iter().any(is_returned) {
        return false;
    }
    if let Some(replica) = shared.replicas.get_by_group(group) {
        close_for_reopen(shared, &replica).await;
    }
    true
}

/// Flushes and closes a replica so that it reopens at the current end of its files, not at the position
/// recovered at broker startup. Returns the index of the last entry in those files, or `None` if the Raft log
/// must not be modified yet.
pub(super) async fn close_for_reopen(
    shared: &Arc<PartitionManagerContext>,
    replica: &Arc<Replica>,
) -> Option<u64> {
    if let Err(reason) = flush::flush(shared, FlushScope::Dirty).await {
        shared.env.fatal.stop(reason);
        return None;
    }
    shared.close(replica).await;
    let group = replica.group().0;
    let recovered_group = shared.wal.group_state(group);
    let applied = recovered_group
        .as_ref()
        .and_then(|recovered_group| recovered_group.flush_mark)
        .map_or(0, |mark| mark.applied.index);
    locked(&shared.recovered).extend(recovered_group.map(|recovered_group| (group, recovered_group)));
    // Closing may have interrupted a snapshot installation. The next open completes it, which moves `applied`.
    let (disk, dir) = (shared.env.disk.clone(), replica.core().log.env.identity.dir.clone());
    let pending =
        shared.env.io.run(move || PeerSegmentInstaller::pending_snapshot(disk.as_ref(), &dir)).await;
    matches!(pending, Ok(None)).then_some(applied)
}

/// Returns true for the survivor of a recovery whose membership is from before it.
pub(super) async fn needs_unclean_recovery(replica: &Replica, image: &MetadataImage) -> bool {
    let is_survivor = image.fenced_replicas(replica.group()).except == replica.id();
    let Some((_, partition)) = image.group(replica.group()).filter(|_| is_survivor) else { return false };
    let Some(members) = effective_members(replica).await else { return false };
    if members.iter().any(|member| image.fenced_replicas(partition.group).contains(*member)) {
        return true;
    }
    let Some(recovery) = image.recoveries.get(&partition.group) else {
        // If the partition never had a leader, only this replica can initialize its group. See
        // `group_initialization::initialize_group`.
        return members.is_empty() && partition.leader_epoch.0 > 0;
    };
    let term = replica.core().group.with_raft_state(|state| {
        state.membership_state.effective().log_id().as_ref().map_or(0, |entry| entry.leader_id.term)
    });
    term.await.is_ok_and(|term| term <= u64::from(recovery.previous_epoch.0))
}

/// Returns the effective membership. Reads the Raft state because the metrics are still empty right after a
/// group is opened.
pub(super) async fn effective_members(replica: &Replica) -> Option<Vec<ReplicaId>> {
    let members = replica.core().group.with_raft_state(|state| {
        let membership = state.membership_state.effective().membership();
        membership.nodes().map(|(id, _)| ReplicaId(*id)).collect()
    });
    members.await.ok()
}
