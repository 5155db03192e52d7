//! Replacement of corrupt replicas.
//!
//! Lost votes or entries are detected when a replica is opened, and such a replica never runs again. A
//! damaged segment is normally repaired in place, by `scrub`. Before the cluster's feature level allows that, a
//! running replica whose stored records turn out to be corrupt keeps voting and accepting entries until the
//! other in-sync replicas form a majority. Only then is it retired, and a new replica pulls a complete copy.
//!
//! **Invariant (I4):** the new replica has a new id. **Invariant (I11):** a copy that may be the last intact
//! one is never retired, and files are deleted only when the image explicitly permits it.

use std::time::Duration;

use disk::locked;
use raft_store::RecoveredGroup;
use wire::ids::{RaftGroupId, ReplicaId};

use super::retired_replica_cleanup::retire;
use crate::metadata::command::Command;
use crate::metadata::image::{DesiredLocalReplica, MetadataImage, Partition, Replica as AssignedReplica};
use crate::partition::manager_context::{PartitionManagerContext, RetiredReplica};
use crate::partition::replica::Replica;
use crate::partition::replication::leader_transfer;
use crate::runtime::InternalBrokerEvent;

/// Timeout for one proposal to the metadata group.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns true if the in-sync replicas other than `excluded` form a majority, and therefore hold every
/// committed entry.
pub(crate) fn has_isr_majority_without(partition: &Partition, excluded: ReplicaId) -> bool {
    let others = partition.replicas.iter().filter(|other| other.id != excluded);
    let in_sync = others.filter(|other| partition.isr.contains(&other.id)).count();
    in_sync > partition.replicas.len() / 2
}

/// Requests a replacement for a running replica if it has corrupt records, or has diverged from its leader.
pub(crate) async fn replace_if_corrupt(
    shared: &PartitionManagerContext,
    image: &MetadataImage,
    replica: &Replica,
) {
    if let Some(reason) = replica.core().log.divergence.get() {
        // No client may read its records. The next attempt to open the replica requests the replacement.
        shared.close(replica).await;
        shared.record_failure(replica.group(), reason);
        if let Some(state) = shared.wal.group_state(replica.group().0) {
            locked(&shared.recovered).insert(replica.group().0, RecoveredGroup { corrupt: true, ..state });
        }
        return;
    }
    let Some(reason) = replica.core().log.corruption.reason() else { return };
    let Some((_, partition)) = image.group(replica.group()) else { return };
    if has_isr_majority_without(partition, replica.id()) {
        shared.record_failure(replica.group(), &reason);
        request_replacement(shared, partition, replica.id()).await;
    } else {
        let detail = "too few other replicas are in sync to replace this corrupt replica, so the replica \
            keeps running. Reads of the corrupt data fail, and followers that need the corrupt segment \
            cannot catch up. Start a broker that has an intact replica";
        shared.record_failure(replica.group(), &format!("{reason}; {detail}"));
    }
}

/// Handles a replica that could not be opened because it is corrupt.
pub(crate) async fn replace_unopened(
    shared: &PartitionManagerContext,
    local: &DesiredLocalReplica,
    reason: &str,
) {
    let (partition, id) = (&local.partition, local.replica.id);
    shared.unclean_start.resolve(partition.group);
    if partition.replicas.len() == 1 && !shared.may_have_removed(partition.group, id) {
        let detail = "this is the only replica, so its files are left unchanged; restore them from a backup";
        let remedy = shared.metadata.image().lost_partition_remedy(partition.group);
        shared.record_failure(partition.group, &format!("{reason}; {detail} or {remedy}"));
        return;
    }
    shared.record_failure(partition.group, reason);
    report_unfit(shared, partition.group, id, reason);
    // WAL recovery did not detect this corruption. Flag the replica so that a new one may replace it.
    if let Some(recovered) =
        locked(&shared.recovered).get_mut(&partition.group.0).filter(|recovered| recovered.replica == id.0)
    {
        recovered.corrupt = true;
    }
    request_replacement(shared, partition, id).await;
}

/// Requests a replacement. The metadata group gives it a new id (I4).
async fn request_replacement(shared: &PartitionManagerContext, partition: &Partition, old: ReplicaId) {
    if partition.adding.is_some_and(|adding| adding.id != old) {
        return;
    }
    let command = Command::ReplaceReplica { group: partition.group, old, to: shared.broker };
    match shared.metadata.propose(command, PROPOSE_TIMEOUT).await {
        Ok(_) => tracing::warn!(raft_group = %partition.group, "replacing corrupt replica"),
        Err(error) => {
            tracing::warn!(raft_group = %partition.group, error = %error, "failed to request replica replacement, will retry")
        }
    }
}

/// Reports to the probe that a replica is stopping permanently.
pub(crate) fn report_unfit(
    shared: &PartitionManagerContext,
    group: RaftGroupId,
    replica: ReplicaId,
    reason: &str,
) {
    let probe = shared.env.probe.for_replica(group.0, replica.0);
    probe.emit(|of| InternalBrokerEvent::DataLost { replica: of, reason: reason.to_owned() });
}

/// When two replicas of a group are assigned to this broker, returns true if the older one can be retired so
/// that the newer one can run.
pub(crate) fn can_retire(shared: &PartitionManagerContext, older: &DesiredLocalReplica) -> bool {
    let (group, id) = (older.partition.group, older.replica.id);
    let recovered =
        locked(&shared.recovered).get(&group.0).is_some_and(|found| found.replica == id.0 && !found.corrupt);
    let can_run = recovered || shared.replicas.get_by_group(group).is_some_and(|open| open.id() == id);
    !can_run || has_isr_majority_without(&older.partition, id)
}

/// Closes and retires a running replica that a newer one will replace. Transfers leadership first, and does
/// nothing while no other replica can take over.
pub(crate) async fn step_down_and_retire(shared: &PartitionManagerContext, replica: &Replica) {
    // A returning disk opens its replicas from its old image. A sole voter then leads, and would never find a successor.
    let is_lost =
        shared.metadata.image().is_lost(AssignedReplica { id: replica.id(), broker: shared.broker });
    if replica.is_leader() && !is_lost {
        leader_transfer::step_down(shared, replica).await;
        if replica.is_leader() {
            return;
        }
    }
    let (group, id) = (replica.group(), replica.id());
    report_unfit(shared, group, id, &replica.core().log.corruption.reason().unwrap_or_default());
    shared.close(replica).await;
    if let Err(error) =
        retire(shared, RetiredReplica { topic: replica.core().topic, group, replica: id, was_open: true })
            .await
    {
        tracing::warn!(raft_group = %group, error = %error, "failed to delete corrupt replica from the WAL");
        return;
    }
    tracing::warn!(raft_group = %group, replica = %id, "took the corrupt replica out of service");
}
