//! Writes the first entry of a partition's Raft log, its initial membership. Without it, a replica cannot start an
//! election. The entry is the same on every replica, so any initial member with an empty log may write it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use raft_store::{GroupReplicaId, ReplicaHostBroker};
use tokio::time::Instant;
use wire::collect_map::CollectMap;
use wire::ids::ReplicaId;

use super::unclean_recovery::{close_for_reopen, effective_members};
use crate::metadata::image::{DesiredLocalReplica, MetadataImage, Partition, Replica as AssignedReplica};
use crate::partition::manager_context::PartitionManagerContext;
use crate::partition::replica::Replica;
use crate::partition::shared_replica_state::SharedReplicaState;
use crate::raft::RaftGroups;
use crate::runtime::format_error_chain;

/// Maximum number of attempts at a new group's first election. The other replicas may open a moment later.
const MAX_FIRST_ELECTION_ATTEMPTS: u32 = 40;
const FIRST_ELECTION_BACKOFF: Duration = Duration::from_millis(100);
/// A demoted broker gives the controller this long to designate another initializer, which becomes the first leader.
const DEMOTED_INITIALIZER_DELAY: Duration = Duration::from_secs(2);
/// A replica waits this long for the first entry of a live candidate, which may have lost its log.
pub(in crate::partition) const LIVE_CANDIDATE_TIMEOUT: Duration = Duration::from_secs(5);

/// Initializes the Raft group on a replica that has voted for a lost one, which openraft refuses to do. Returns
/// true if this replica was closed and must be reopened.
pub(crate) async fn take_over_initialization(
    shared: &Arc<PartitionManagerContext>,
    replica: &Arc<Replica>,
    local: &DesiredLocalReplica,
) -> bool {
    let has_voted = is_initializer(replica, &local.partition)
        && replica.core().group.is_initialized().await.unwrap_or(false)
        && effective_members(replica).await.is_some_and(|members| members.is_empty());
    if !has_voted || awaits_live_candidate(replica, &local.partition).await {
        return false;
    }
    // A new leader may have sent entries or a snapshot in the meantime.
    if close_for_reopen(shared, replica).await != Some(0) {
        return !shared.is_open(replica);
    }
    let group_replica = GroupReplicaId { group: replica.group().0, replica: replica.id().0 };
    match shared.wal.initialize_group(group_replica, initial_members(&local.partition)).await {
        Ok(true) => {
            tracing::info!(partition = %replica.name(), "initializing the partition's Raft group because the replica that should have initialized it was \
                 lost");
        }
        // The log has entries that were not applied yet.
        Ok(false) => {}
        Err(error) => shared.record_failure(
            replica.group(),
            &format!("failed to initialize Raft group, will retry: {}", format_error_chain(&error)),
        ),
    }
    true
}

/// The controller also replaces an initializer that is only impaired, and may be winning its election. A voter that
/// reopened now would miss the first entries, and then depose that leader.
async fn awaits_live_candidate(replica: &Replica, partition: &Partition) -> bool {
    let vote = replica.core().group.with_raft_state(|state| state.vote_ref().leader_id.voted_for).await;
    let candidate = vote.ok().and_then(|id| partition.replica(ReplicaId(id)));
    candidate.is_some_and(|candidate| {
        candidate.id != replica.id() && !is_lost_or_fenced(&replica.core().metadata.image(), candidate)
    }) && replica.awaits_candidate_since.get_or_init(Instant::now).elapsed() < LIVE_CANDIDATE_TIMEOUT
}

fn is_lost_or_fenced(image: &MetadataImage, member: AssignedReplica) -> bool {
    image.is_lost(member) || image.broker(member.broker).is_none_or(|broker| broker.fenced)
}

/// Initializes the Raft group on a replica that has neither entries nor a vote.
pub(crate) async fn initialize_group(
    shared: &Arc<PartitionManagerContext>,
    replica: &Replica,
    local: &DesiredLocalReplica,
) {
    let (partition, core) = (&local.partition, replica.core());
    if shared.groups.peers().is_demoted_or_worse(shared.broker)
        && partition.initial_members.len() > 1
        && replica.opened_at.elapsed() < DEMOTED_INITIALIZER_DELAY
    {
        return;
    }
    if !is_initializer(replica, partition) || core.group.is_initialized().await.unwrap_or(true) {
        return;
    }
    if let Err(error) = core.group.initialize(initial_members(partition)).await {
        tracing::debug!(partition = %replica.name(), error = %error, "failed to initialize Raft group");
        return;
    }
    let (core, stop) = (core.clone(), core.stop.clone());
    let groups = shared.groups.clone();
    shared.tasks.spawn("first-election", async move {
        tokio::select! {
            () = stop.cancelled() => {}
            () = run_first_election(&core, &groups) => {}
        }
    });
}

/// Returns true if this replica should write the first entry unless it has one.
fn is_initializer(replica: &Replica, partition: &Partition) -> bool {
    if partition.leader_epoch.0 == 0 {
        return partition.initializer == replica.id() && partition.leader.is_none();
    }
    // The first leader may have failed after its election, before any other replica stored an entry.
    let image = replica.core().metadata.image();
    let is_gone = |member: AssignedReplica| member.id != replica.id() && is_lost_or_fenced(&image, member);
    let (members, leader) =
        (&partition.initial_members, partition.leader.and_then(|id| partition.replica(id)));
    partition.replicas == *members
        && members.iter().any(|member| member.id == replica.id())
        && leader.map_or_else(|| members.iter().copied().any(is_gone), is_gone)
}

/// Returns the initial membership of the group.
fn initial_members(partition: &Partition) -> BTreeMap<u64, ReplicaHostBroker> {
    let members = partition.initial_members.iter();
    members.map(|member| (member.id.0, ReplicaHostBroker { broker: member.broker.0 })).collect_map()
}

async fn run_first_election(core: &SharedReplicaState, groups: &RaftGroups) {
    for _ in 0..MAX_FIRST_ELECTION_ATTEMPTS {
        tokio::time::sleep(FIRST_ELECTION_BACKOFF).await;
        // Another attempt would discard the pre-votes and votes that are in flight.
        tokio::time::sleep(2 * groups.quorum_response_time(core.group_id())).await;
        let has_leader = core.group.metrics().borrow_watched().current_leader.is_some();
        if has_leader || core.group.trigger().elect(true).await.is_err() {
            return;
        }
    }
}
