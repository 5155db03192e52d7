//! Unclean recovery: when a partition has permanently lost its majority, the metadata group can make the
//! surviving replica its only voter.
//!
//! The metadata image lists the fenced replicas. While the survivor's Raft group still has a fenced member,
//! the survivor is closed, a membership entry that makes it the only member is appended to its log, and it is
//! reopened. The decision depends only on durable state, so after a crash at any point the next start repeats
//! the procedure.

use std::sync::Arc;

use disk::locked;
use partition_log::Installation;
use raft_store::{BrokerRef, GroupReplica, LogPosition};
use wire::ids::ReplicaId;

use super::flush::{self, Extent};
use super::open;
use super::replica::Replica;
use super::shared::Shared;
use crate::metadata::image::LocalReplica;
use crate::runtime::causes;

/// Makes an open replica the only member of its group, if the image requires that and it has not happened
/// yet. Returns true if the replica was closed and must be reopened.
pub(super) async fn go_on_alone(shared: &Arc<Shared>, replica: &Arc<Replica>, local: &LocalReplica) -> bool {
    if local.barred.but != replica.id() || !lacks_majority(replica, local).await {
        return false;
    }
    let (group, id) = (replica.group(), replica.id());
    tracing::warn!(partition = %replica.name(), "unclean recovery: the other replicas are fenced, making this replica the only voter");
    let Some(applied) = close(shared, replica).await else { return false };
    let known = LogPosition { term: u64::from(local.partition.leader_epoch.0), index: applied };
    let of = GroupReplica { group: group.0, replica: id.0 };
    let broker = BrokerRef { broker: shared.broker.0 };
    if let Err(error) = shared.wal.go_on_alone(of, broker, known, None).await {
        // The replica reopens unchanged, and the recovery is retried later.
        shared.note_failure(group, &format!("unclean recovery failed, will retry: {}", causes(&error)));
    }
    true
}

/// Initializes the Raft group of a partition that never had a leader, when the original initializer requested
/// votes and was then lost. Returns true if this replica was closed and must be reopened.
pub(super) async fn begin_after_another(
    shared: &Arc<Shared>,
    replica: &Arc<Replica>,
    local: &LocalReplica,
) -> bool {
    let has_voted = open::is_initializer(replica, &local.partition)
        && replica.core().group.is_initialized().await.unwrap_or(false)
        && members(replica).await.is_some_and(|members| members.is_empty());
    if !has_voted || close(shared, replica).await.is_none() {
        return false;
    }
    tracing::info!(partition = %replica.name(), "initializing Raft group because the original initializer was lost");
    let of = GroupReplica { group: replica.group().0, replica: replica.id().0 };
    if let Err(error) = shared.wal.begin_group(of, open::first_members(&local.partition)).await {
        shared.note_failure(
            replica.group(),
            &format!("failed to initialize Raft group, will retry: {}", causes(&error)),
        );
    }
    true
}

/// Flushes and closes a replica so that it reopens at the current end of its files, not at the position
/// recovered at broker startup. Returns the index of the last entry in those files, or `None` if the Raft log
/// must not be modified yet.
async fn close(shared: &Arc<Shared>, replica: &Arc<Replica>) -> Option<u64> {
    if let Err(reason) = flush::flush(shared, Extent::Dirty).await {
        shared.seams.fatal.stop(reason);
        return None;
    }
    shared.close(replica).await;
    let group = replica.group().0;
    let found = shared.wal.found(group);
    let applied = found.as_ref().and_then(|found| found.mark).map_or(0, |mark| mark.applied.index);
    locked(&shared.recovered).extend(found.map(|found| (group, found)));
    // Closing may have interrupted a snapshot installation. The next open completes it, which moves `applied`.
    let (disk, dir) = (shared.seams.disk.clone(), replica.core().log.seams.identity.dir.clone());
    let pending = shared.seams.io.run(move || Installation::pending(disk.as_ref(), &dir)).await;
    matches!(pending, Ok(None)).then_some(applied)
}

/// Returns true if the group has a fenced member, or had a leader but has no known membership.
async fn lacks_majority(replica: &Replica, local: &LocalReplica) -> bool {
    let Some(members) = members(replica).await else { return false };
    // If the partition never had a leader, only this replica can initialize its group. See
    // `open::initialize_group`.
    let is_unknown = members.is_empty() && local.partition.leader_epoch.0 > 0;
    is_unknown || members.into_iter().any(|member| local.barred.has(member))
}

/// Returns the effective membership. Reads the Raft state because the metrics are still empty right after a
/// group is opened.
async fn members(replica: &Replica) -> Option<Vec<ReplicaId>> {
    let members = replica.core().group.with_raft_state(|state| {
        let membership = state.membership_state.effective().membership();
        membership.nodes().map(|(id, _)| ReplicaId(*id)).collect()
    });
    members.await.ok()
}
