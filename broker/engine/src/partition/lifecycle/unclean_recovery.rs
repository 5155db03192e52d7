//! Unclean recovery: when a partition has permanently lost its majority, the metadata group can make the
//! surviving replica its only voter.
//!
//! The metadata image lists the fenced replicas. While the survivor's Raft group still has a fenced member,
//! the survivor is closed, a membership entry that makes it the only member is appended to its log, and it is
//! reopened. The decision depends only on durable state, so after a crash at any point the next start repeats
//! the procedure.

use std::sync::Arc;

use disk::locked;
use partition_log::PeerSegmentInstaller;
use raft_store::{GroupReplicaId, LogPosition, ReplicaHostBroker};
use wire::ids::ReplicaId;

use super::lost_offset_reset;
use crate::metadata::image::DesiredLocalReplica;
use crate::partition::manager_context::PartitionManagerContext;
use crate::partition::replica::Replica;
use crate::partition::storage::flush;
use crate::partition::storage::flush::FlushScope;
use crate::runtime::format_error_chain;

/// Makes an open replica the only member of its group, if the image requires that and it has not happened
/// yet. Returns true if the replica was closed and must be reopened.
pub(crate) async fn force_single_voter(
    shared: &Arc<PartitionManagerContext>,
    replica: &Arc<Replica>,
    local: &DesiredLocalReplica,
) -> bool {
    if local.fenced_replicas.except != replica.id() || !needs_unclean_recovery(replica, local).await {
        return false;
    }
    let (group, id) = (replica.group(), replica.id());
    tracing::warn!(partition = %replica.name(), "unclean recovery: the other replicas are excluded, making this replica the only voter");
    let Some(applied) = close_for_reopen(shared, replica).await else { return false };
    let last_known = LogPosition { term: u64::from(local.partition.leader_epoch.0), index: applied };
    let group_replica = GroupReplicaId { group: group.0, replica: id.0 };
    let broker = ReplicaHostBroker { broker: shared.broker.0 };
    if let Err(error) = shared.wal.force_single_voter(group_replica, broker, last_known, None).await {
        // The replica reopens unchanged, and the recovery is retried later.
        shared.record_failure(
            group,
            &format!("unclean recovery failed, will retry: {}", format_error_chain(&error)),
        );
    } else {
        lost_offset_reset::after_unclean_recovery(shared, replica.topic_partition());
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

/// Returns true if the group has a fenced member, or had a leader but has no known membership.
async fn needs_unclean_recovery(replica: &Replica, local: &DesiredLocalReplica) -> bool {
    let Some(members) = effective_members(replica).await else { return false };
    // If the partition never had a leader, only this replica can initialize its group. See
    // `group_initialization::initialize_group`.
    let is_unknown = members.is_empty() && local.partition.leader_epoch.0 > 0;
    is_unknown || members.into_iter().any(|member| local.fenced_replicas.contains(member))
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
