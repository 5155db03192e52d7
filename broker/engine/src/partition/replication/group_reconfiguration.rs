//! Changes that a partition leader makes to its Raft group: leadership transfers to the preferred replica,
//! and replica reassignment.
//!
//! Each group has at most one change in progress (I10). Groups do not wait for each other, except that
//! leadership transfers are rate limited.
//!
//! A group that is led by its preferred replica and needs no changes is skipped until its Raft state or the
//! cluster state changes, so idle partitions cost almost nothing.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use disk::locked;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use openraft::ChangeMembers;
use raft_store::ReplicaHostBroker;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use wire::ids::{BrokerId, RaftGroupId, ReplicaId};

use super::isr_report::{LagMeasurementInputs, activate_changed};
use super::leader_transfer::{
    LeaderTransferLimiter, MAX_PROMOTION_LAG, best_successor, find_urgent_successor, must_step_down,
    transfer_leadership, transfer_target, transfer_to_target, try_transfer,
};
use super::leader_transfer_backoff::LeaderTransferBackoff;
use crate::metadata::command::Command;
use crate::metadata::feature_level;
use crate::metadata::image::{BrokerEntry, MetadataImage, Partition, Replica as MetaReplica};
use crate::metadata::job::JobSpec;
use crate::partition::manager_context::PartitionManagerContext;
use crate::partition::replica::Replica;
use crate::partition::shared_replica_state::SharedReplicaState;
use crate::raft::{DiskStatus, PeerLiveness, RaftGroupStatus, RaftHandle, RaftMember};

/// Interval between checks of the groups that this broker leads.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Check interval during a reassignment. It takes four steps, and waiting between them would dominate for
/// small partitions.
const ACTIVE_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum number of groups changed concurrently. Each change waits for the disks of a majority,
/// independently of the others.
const MAX_CONCURRENT_CHANGES: usize = 32;
/// The limit of concurrent changes on a demoted broker, on which each leadership transfer can take seconds.
const MAX_CONCURRENT_CHANGES_WHILE_DEMOTED: usize = 512;
/// Delay before a new leader resumes its predecessor's unfinished membership change.
const RESUME_CHANGE_DELAY: Duration = Duration::from_secs(3);
/// How long to wait for a membership change. A slower change continues in the background and is checked again
/// later.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the target broker of a reassignment may be offline before the reassignment is cancelled. Longer
/// than a restart, because the copy would start over on another broker.
const TARGET_OFFLINE_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for one renewal of the leader lease.
const LEASE_RENEWAL_TIMEOUT: Duration = Duration::from_secs(1);
/// Drives leadership transfers and reassignments until `stop` is cancelled.
pub(crate) async fn run(shared: Arc<PartitionManagerContext>, stop: CancellationToken) {
    let mut ticks = tokio::time::interval(CHECK_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let limiter = Mutex::default();
    let mut active = shared.groups.active_groups();
    let liveness = shared.groups.peers().subscribe();
    let mut view =
        LagMeasurementInputs { image: shared.metadata.image(), liveness_version: *liveness.borrow() };
    // Track all these values, because the rejection reason describes only one exhausted resource.
    let storage_state = || {
        (
            shared.disk_guard.rejects_produce(),
            shared.is_wal_full(),
            shared.rejection_reason(),
            shared.disk_status(),
        )
    };
    let mut last_storage = storage_state();
    let (mut due, mut checks) = (VecDeque::<Arc<Replica>>::new(), FuturesUnordered::new());
    // Groups that are being checked.
    let mut busy = BTreeSet::new();
    loop {
        while checks.len() < max_concurrent_changes(&shared)
            && let Some(replica) = due.pop_front()
        {
            busy.insert(replica.group());
            checks.push(check_group(&shared, view.image.clone(), replica, &limiter));
        }
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            Some((group, is_settled)) = checks.next() => {
                busy.remove(&group);
                if !is_settled {
                    active.activate(group);
                }
                continue;
            }
            _ = ticks.tick() => {}
        }
        let latest =
            LagMeasurementInputs { image: shared.metadata.image(), liveness_version: *liveness.borrow() };
        let storage = storage_state();
        let changed = latest.changed_since(&view).filter(|_| storage == last_storage);
        activate_changed(&mut active, changed.as_ref());
        // A group that is not checked in this round stays active.
        busy.iter()
            .copied()
            .chain(due.iter().map(|replica| replica.group()))
            .for_each(|group| active.activate(group));
        (view, last_storage) = (latest, storage);
        let (has_waiting, mut open) = {
            let mut limiter = locked(&limiter);
            let has_waiting = !limiter.waiting.is_empty();
            match &changed {
                Some(changed) => changed.iter().for_each(|group| _ = limiter.waiting.remove(group)),
                None => limiter.waiting.clear(),
            }
            limiter.dequeue_ready().into_iter().for_each(|group| active.activate(group));
            let open = shared
                .take_active(&mut active)
                .into_iter()
                .filter(|(group, _)| !limiter.waiting.contains(group));
            (has_waiting, Vec::from_iter(open.filter_map(|(_, replica)| replica)))
        };
        open.retain(|replica| replica.is_leader());
        let is_moving = |replica: &Arc<Replica>| {
            // Without a majority no progress is possible, and faster checks would only repeat the same
            // warning.
            !replica.core().lacks_majority()
                && view.image.group(replica.group()).is_some_and(|(_, partition)| partition.is_moving())
        };
        if has_waiting || open.iter().any(is_moving) {
            ticks.reset_after(ACTIVE_CHECK_INTERVAL);
        }
        let (running, next): (Vec<_>, Vec<_>) =
            open.into_iter().partition(|replica| busy.contains(&replica.group()));
        // The running check may have read the state before it changed.
        running.iter().for_each(|replica| active.activate(replica.group()));
        due = next.into();
    }
}

fn max_concurrent_changes(shared: &PartitionManagerContext) -> usize {
    let is_demoted = shared.groups.peers().is_demoted_or_worse(shared.broker);
    if is_demoted { MAX_CONCURRENT_CHANGES_WHILE_DEMOTED } else { MAX_CONCURRENT_CHANGES }
}

/// Makes the changes that a group needs. Returns the group and the result of [`advance_group`].
async fn check_group(
    shared: &Arc<PartitionManagerContext>,
    image: Arc<MetadataImage>,
    replica: Arc<Replica>,
    limiter: &Mutex<LeaderTransferLimiter>,
) -> (RaftGroupId, bool) {
    (replica.group(), advance_group(shared, &image, &replica, limiter).await)
}

/// Makes the changes that a group led by this replica needs. Returns true if none are needed and none will
/// become due merely because time passes.
async fn advance_group(
    shared: &Arc<PartitionManagerContext>,
    image: &MetadataImage,
    replica: &Replica,
    limiter: &Mutex<LeaderTransferLimiter>,
) -> bool {
    let Some((_, partition)) = image.group(replica.group()) else { return false };
    let Some(status) = shared.groups.status(replica.group()).filter(RaftGroupStatus::is_leader) else {
        return false;
    };
    if partition.removing.is_none() {
        replica.core().log.damage.forget_removal();
    }
    if !shared.groups.peers().is_demoted_or_worse(shared.broker) {
        locked(limiter).demotion_backoff = LeaderTransferBackoff::default();
    }
    let urgent_successor = find_urgent_successor(shared, image, partition, &status, replica);
    if let Some(to) = urgent_successor
        .filter(|_| locked(limiter).demotion_backoff.try_urgent_attempt(replica.group(), Instant::now()))
    {
        // As in a failover, clients suffer more from waiting than from many leader changes at once.
        transfer_leadership(shared, replica, partition, to).await;
    } else if (partition.adding.is_some() || partition.removing.is_some())
        && (replica.core().log.is_damaged() || shared.disk_status() == DiskStatus::Unreadable)
        && let Some(to) = best_successor(shared, image, partition, &status)
        && !replica.core().log.damage.is_peer_damaged(to)
        && partition.removing != Some(to)
    {
        // A new replica cannot copy corrupt segments, and a removal waits until the leader's segments are intact.
        // Only another leader can finish the change.
        try_transfer(shared, replica, partition, to, limiter).await;
    } else if let Some(adding) = partition.adding {
        // Wait until the image shows the current leader. From then on, reports from an earlier leader about
        // the new replica are rejected.
        if partition.leader != Some(replica.id()) || partition.leader_epoch != replica.leader_epoch() {
            return false;
        }
        advance_reassignment(shared, image, replica, partition, adding, &status, limiter).await;
    } else if let Some(leaver) = partition.removing {
        advance_removal(shared, image, replica, partition, leaver, &status, limiter).await;
    } else if let Some(voter) = find_removed_voter(shared, image, partition, replica, &status) {
        advance_reassignment(shared, image, replica, partition, voter, &status, limiter).await;
    } else if remove_stray_members(replica, image, partition, &status).await {
    } else if let Some(to) = transfer_target(shared, image, partition, &status, replica, limiter) {
        transfer_to_target(shared, image, replica, partition, to, limiter).await;
    } else {
        // A leader without a successor can also go idle: a new candidate shows up as a change in the Raft metrics,
        // the image or the peer states. Otherwise every step of a broker replacement would check all partitions.
        let stays = partition.preferred == replica.id()
            || !partition.isr.contains(&partition.preferred) && !replica.core().log.damage.is_confirmed()
            || must_step_down(shared, image, replica);
        return stays && urgent_successor.is_none() && !status.membership_changing;
    }
    false
}

/// Returns a listed replica whose removal the recovered metadata has missed. It still has its log and its vote, so it
/// can join again under its ID. A broker that has deleted it requests a replacement instead (I4).
fn find_removed_voter(
    shared: &PartitionManagerContext,
    image: &MetadataImage,
    partition: &Partition,
    leader: &Replica,
    status: &RaftGroupStatus,
) -> Option<MetaReplica> {
    partition.replicas.iter().copied().find(|listed| {
        image.predates_recovery(listed.id)
            // Otherwise the image can lack a removal by the previous leader.
            && partition.leader_epoch == leader.leader_epoch()
            && !status.members.iter().any(|member| member.replica == listed.id && member.is_voter)
            && shared.groups.peers().liveness(listed.broker) == PeerLiveness::Alive
            && !cannot_join(shared, image, *listed)
    })
}

/// The next step of replacing a replica.
#[derive(Debug, PartialEq, Eq)]
enum ReassignmentStep {
    /// Add the new replica as a learner.
    AddLearner,
    /// The new replica is still catching up.
    Wait,
    /// Set the voters to exactly these replicas.
    SetVoters(BTreeSet<u64>),
    /// Report completion to the metadata group.
    Complete,
    /// The new replica can never join: remove it as a learner and report the cancellation to the metadata
    /// group.
    Cancel,
}

/// Returns the next step toward a membership in which `new` is a voter and no voter satisfies `is_leaving`.
/// Every step is idempotent, so a new leader continues where its predecessor stopped.
fn next_step(
    status: &RaftGroupStatus,
    new: ReplicaId,
    is_leaving: impl Fn(ReplicaId) -> bool,
) -> ReassignmentStep {
    let Some(member) = status.members.iter().find(|member| member.replica == new) else {
        return ReassignmentStep::AddLearner;
    };
    let all_removed = !status.members.iter().any(|member| member.is_voter && is_leaving(member.replica));
    if member.is_voter && all_removed && !status.membership_changing {
        return ReassignmentStep::Complete;
    }
    let matched = status.matched.get(&new).copied().flatten();
    let is_caught_up =
        matched.is_some_and(|matched| matched + MAX_PROMOTION_LAG >= status.last_index.unwrap_or(0));
    if !member.is_voter && !is_caught_up {
        return ReassignmentStep::Wait;
    }
    let voters = status.members.iter().filter(|member| member.is_voter && !is_leaving(member.replica));
    ReassignmentStep::SetVoters(voters.map(|member| member.replica.0).chain([new.0]).collect())
}

/// Returns true if a member should be removed from the group, because it is being replaced or belongs to an
/// abandoned reassignment. If such members kept their votes, lost disks would accumulate until they
/// outnumbered the live ones. A member whose id is newer than the image is kept.
fn is_obsolete(image: &MetadataImage, partition: &Partition, id: ReplicaId) -> bool {
    let unlisted = id < image.next_replica && partition.replica(id).is_none();
    unlisted || partition.removing == Some(id)
}

async fn advance_reassignment(
    shared: &PartitionManagerContext,
    image: &MetadataImage,
    replica: &Replica,
    partition: &Partition,
    new: MetaReplica,
    status: &RaftGroupStatus,
    limiter: &Mutex<LeaderTransferLimiter>,
) {
    // The previous leader may have left a change unfinished; it is resumed after a delay.
    if status.membership_changing && replica.time_as_leader().is_none_or(|led| led < RESUME_CHANGE_DELAY) {
        return;
    }
    let is_voter = status.members.iter().any(|member| member.replica == new.id && member.is_voter);
    let is_full = is_out_of_space(shared, new.broker);
    let is_too_large = replica.core().log.learner_disk_full.is_persistent(new.id);
    let mut step = match next_step(status, new.id, |id| is_obsolete(image, partition, id)) {
        _ if !is_voter && cannot_join(shared, image, new) => ReassignmentStep::Cancel,
        _ if !is_voter
            && (is_full || is_too_large)
            && has_alternative_target(shared, image, partition, new) =>
        {
            ReassignmentStep::Cancel
        }
        // Delay the promotion, because a replica on a full disk may soon fall behind. A lost voter is
        // replaced immediately, though, because one more failure would take the partition offline.
        ReassignmentStep::SetVoters(_)
            if !is_voter && is_full && !replaces_lost_voter(shared, image, partition, status) =>
        {
            ReassignmentStep::Wait
        }
        step => step,
    };
    if let ReassignmentStep::SetVoters(voters) = &mut step
        && !voters.contains(&replica.id().0)
    {
        // A leader does not remove itself: it transfers leadership first. A sole voter first adds the new
        // replica as a second voter.
        if let Some(to) = best_successor(shared, image, partition, status) {
            try_transfer(shared, replica, partition, to, limiter).await;
            return;
        }
        if is_voter && (is_full || cannot_join(shared, image, new)) {
            // The new replica cannot take over, and the partition would depend on it while it votes, so
            // remove it from the voters.
            *voters = member_ids(
                status.members.iter().filter(|member| member.is_voter && member.replica != new.id),
            );
        } else if status.members.iter().filter(|member| member.is_voter).count() > 1 {
            return;
        } else {
            voters.insert(replica.id().0);
        }
    }

    if let ReassignmentStep::SetVoters(voters) = &step
        && let Some(leaver) = partition.removing.and_then(|id| partition.replica(id))
        && !voters.contains(&leaver.id.0)
        && !may_replace(shared, image, partition, replica, leaver, status)
    {
        return;
    }
    let change = execute_step(shared, replica, partition, new, status, &step);
    let result = timeout(CHANGE_TIMEOUT, change).await;
    if let Ok(result) = &result {
        shared.tasks.failures().record("moving a replica", replica.group(), result);
    }
    match result {
        Ok(Ok(())) if step == ReassignmentStep::Wait => {}
        Ok(Ok(())) => {
            tracing::info!(partition = %replica.name(), new = %new.id, ?step, "completed reassignment step")
        }
        Ok(Err(error)) => {
            tracing::warn!(partition = %replica.name(), new = %new.id, error, "reassignment step failed, will retry")
        }
        Err(_) => {
            tracing::warn!(partition = %replica.name(), new = %new.id, "reassignment step timed out waiting for a majority")
        }
    }
}

/// Returns true if a move may drop the leaving replica. It does not wait for one that is lost or down, unless the leader
/// knows that it needs another copy.
fn may_replace(
    shared: &PartitionManagerContext,
    image: &MetadataImage,
    partition: &Partition,
    leader: &Replica,
    leaver: MetaReplica,
    status: &RaftGroupStatus,
) -> bool {
    if image.awaits_rebuild(partition, leaver) {
        return true;
    }
    if shared.groups.peers().liveness(leaver.broker) != PeerLiveness::Dead {
        return is_ready_for_removal(leader, leaver.id, status);
    }
    // A comparison with an unreachable replica finds no difference, so it is repeated if the replica returns.
    let damage = &leader.core().log.damage;
    damage.forget_removal();
    image.broker(leaver.broker).is_none_or(|broker| broker.fenced) && !damage.is_confirmed()
}

/// Returns true once the leader has verified its segments and compared them with those of the leaving replica, which
/// may have the only intact copy of a record (I17).
fn is_ready_for_removal(leader: &Replica, leaver: ReplicaId, status: &RaftGroupStatus) -> bool {
    let log = &leader.core().log;
    status.members.iter().all(|member| member.replica != leaver)
        || status.membership_changing
        || !log.can_repair()
        || log.damage.is_verified_for_removal(leaver, leader.leader_epoch(), &log.reader())
}

/// Returns true if an outgoing voter is already unavailable, because its broker is unresponsive or lost its
/// disk.
fn replaces_lost_voter(
    shared: &PartitionManagerContext,
    image: &MetadataImage,
    partition: &Partition,
    status: &RaftGroupStatus,
) -> bool {
    let peers = shared.groups.peers();
    let is_lost = |member: &RaftMember| {
        let replica = MetaReplica { id: member.replica, broker: member.broker };
        let is_local = member.replica == status.replica;
        image.is_lost(replica) || !is_local && peers.liveness(member.broker) != PeerLiveness::Alive
    };
    let is_leaving = |member: &&RaftMember| member.is_voter && is_obsolete(image, partition, member.replica);
    status.members.iter().filter(is_leaving).any(is_lost)
}

/// Executes one step of a reassignment.
async fn execute_step(
    shared: &PartitionManagerContext,
    replica: &Replica,
    partition: &Partition,
    new: MetaReplica,
    status: &RaftGroupStatus,
    step: &ReassignmentStep,
) -> Result<(), String> {
    let core = replica.core();
    match step {
        ReassignmentStep::Wait => Ok(()),
        ReassignmentStep::AddLearner => {
            let node = ReplicaHostBroker { broker: new.broker.0 };
            let result = with_fresh_lease(core).await.add_learner(new.id.0, node, false).await;
            result.map(drop).map_err(|error| error.to_string())
        }
        ReassignmentStep::SetVoters(voters) => {
            let result = with_fresh_lease(core).await.change_membership(voters.clone(), false).await;
            result.map(drop).map_err(|error| error.to_string())
        }
        ReassignmentStep::Cancel => {
            if status.members.iter().any(|member| member.replica == new.id) {
                let change = ChangeMembers::RemoveNodes(BTreeSet::from([new.id.0]));
                let result = with_fresh_lease(core).await.change_membership(change, false).await;
                result.map_err(|error| error.to_string())?;
            }
            let (group, epoch) = (replica.group(), partition.leader_epoch);
            let command = Command::CancelAddReplica { group, new: new.id, epoch };
            let result = shared.metadata.propose(command, CHANGE_TIMEOUT).await;
            result.map(drop).map_err(|error| error.to_string())
        }
        ReassignmentStep::Complete => {
            let command = Command::CompleteReplace { group: replica.group(), new: new.id };
            let result = shared.metadata.propose(command, CHANGE_TIMEOUT).await;
            result.map(drop).map_err(|error| error.to_string())
        }
    }
}

/// Returns true if a broker rejects records because it is low on disk space, and not merely because it has
/// just started.
fn is_out_of_space(shared: &PartitionManagerContext, broker: BrokerId) -> bool {
    let hello = shared.groups.peers().hello(broker);
    hello.is_some_and(|hello| hello.rejects_writes && hello.low_on_disk)
}

/// Returns true if another broker could host a replica that does not fit on its target. A replica that is
/// tied to its target keeps its partial copy and waits instead, because otherwise it would be copied over and
/// over.
fn has_alternative_target(
    shared: &PartitionManagerContext,
    image: &MetadataImage,
    partition: &Partition,
    new: MetaReplica,
) -> bool {
    let is_explicit_move =
        |spec: &JobSpec| matches!(spec, JobSpec::Reassign { group, .. } if *group == partition.group);
    let is_rebuild = partition.replicas.iter().any(|replica| replica.broker == new.broker);
    let can_host = |broker: &BrokerEntry| {
        let hello = shared.groups.peers().hello(broker.id);
        let has_space = hello.is_some_and(|hello| !hello.rejects_writes && !hello.low_on_disk);
        has_space && broker.is_eligible() && partition.replica_on(broker.id).is_none()
    };
    image.feature_level >= feature_level::SECOND_RELEASE
        && !is_rebuild
        && !image.running_jobs().any(|job| is_explicit_move(&job.start.spec))
        && image.brokers.values().any(|broker| can_host(broker))
}

/// Returns true if a new replica can never join, because its broker is removed, draining or offline for too
/// long, or lost its disk.
fn cannot_join(shared: &PartitionManagerContext, image: &MetadataImage, new: MetaReplica) -> bool {
    let offline_too_long = |since_ms: i64| {
        // `since_ms` is in cluster time, so compare it with cluster time.
        let offline_ms = shared.groups.peers().time().now_ms().saturating_sub(since_ms);
        u64::try_from(offline_ms)
            .is_ok_and(|offline_ms| Duration::from_millis(offline_ms) >= TARGET_OFFLINE_TIMEOUT)
    };
    let broker = image.broker(new.broker);
    image.feature_level >= feature_level::SECOND_RELEASE
        && (image.is_lost(new)
            || broker
                .is_none_or(|broker| broker.draining || broker.fenced && offline_too_long(broker.since_ms)))
}

/// Performs the next step of removing a replica without a replacement.
async fn advance_removal(
    shared: &PartitionManagerContext,
    image: &MetadataImage,
    replica: &Replica,
    partition: &Partition,
    leaver: ReplicaId,
    status: &RaftGroupStatus,
    limiter: &Mutex<LeaderTransferLimiter>,
) {
    if status.membership_changing && replica.time_as_leader().is_none_or(|led| led < RESUME_CHANGE_DELAY) {
        return;
    }
    if leaver == replica.id() {
        // Transfer leadership first. The next leader removes this replica.
        if let Some(to) = best_successor(shared, image, partition, status) {
            try_transfer(shared, replica, partition, to, limiter).await;
        }
        return;
    }
    let remaining: Vec<&RaftMember> = status
        .members
        .iter()
        .filter(|member| member.is_voter && !is_obsolete(image, partition, member.replica))
        .collect();
    // The change also needs a majority of the remaining voters.
    let peers = shared.groups.peers();
    let is_alive = |member: &&&RaftMember| {
        member.replica == replica.id() || peers.liveness(member.broker) == PeerLiveness::Alive
    };
    if !status.membership_changing && 2 * remaining.iter().filter(is_alive).count() <= remaining.len() {
        return;
    }
    if !is_ready_for_removal(replica, leaver, status) {
        return;
    }
    let change = async {
        if status.members.iter().any(|member| member.replica == leaver) || status.membership_changing {
            let voters = member_ids(remaining.iter().copied());
            let change = ChangeMembers::ReplaceAllVoters(voters);
            let result = with_fresh_lease(replica.core()).await.change_membership(change, false).await;
            result.map(drop).map_err(|error| error.to_string())
        } else {
            let command = Command::CompleteDrop { group: replica.group(), replica: leaver };
            let result = shared.metadata.propose(command, CHANGE_TIMEOUT).await;
            result.map(drop).map_err(|error| error.to_string())
        }
    };
    let result = timeout(CHANGE_TIMEOUT, change).await;
    if let Ok(result) = &result {
        shared.tasks.failures().record("removing a replica", replica.group(), result);
    }
    match result {
        Ok(Ok(())) => {
            tracing::info!(partition = %replica.name(), leaving_replica = %leaver, "completed replica removal step")
        }
        Ok(Err(error)) => {
            tracing::warn!(partition = %replica.name(), leaving_replica = %leaver, error, "failed to remove replica, will retry")
        }
        Err(_) => {
            tracing::warn!(partition = %replica.name(), leaving_replica = %leaver, "replica removal timed out waiting for a majority")
        }
    }
}

/// Renews the leader lease and returns the Raft group. openraft rejects membership changes without a valid
/// lease, and nothing else renews the lease of an idle partition.
async fn with_fresh_lease(core: &SharedReplicaState) -> &RaftHandle {
    core.renew_lease(LEASE_RENEWAL_TIMEOUT).await;
    &core.group
}

/// Removes members that an abandoned replacement left behind, and finishes an unfinished membership change.
/// True if there was anything to do.
async fn remove_stray_members(
    replica: &Replica,
    image: &MetadataImage,
    partition: &Partition,
    status: &RaftGroupStatus,
) -> bool {
    let stray = |member: &&RaftMember| is_obsolete(image, partition, member.replica);
    // The previous leader's unfinished change is resumed after a delay.
    let is_interrupted =
        status.membership_changing && replica.time_as_leader().is_some_and(|led| led >= RESUME_CHANGE_DELAY);
    let has_strays = status.members.iter().any(|member| stray(&member));
    if !is_interrupted && (status.membership_changing || !has_strays) {
        return false;
    }
    let voters: BTreeSet<u64> =
        member_ids(status.members.iter().filter(|member| member.is_voter && !stray(member)));
    let has_stray_voters = status.members.iter().any(|member| member.is_voter && stray(&member));
    let change = if is_interrupted || has_stray_voters {
        ChangeMembers::ReplaceAllVoters(voters)
    } else {
        ChangeMembers::RemoveNodes(member_ids(status.members.iter().filter(stray)))
    };
    let change = async { with_fresh_lease(replica.core()).await.change_membership(change, false).await };
    if let Ok(Err(error)) = timeout(CHANGE_TIMEOUT, change).await {
        tracing::warn!(partition = %replica.name(), error = %error, "failed to remove replicas that are no longer assigned to the partition from its Raft group");
    }
    true
}

fn member_ids<'a>(members: impl Iterator<Item = &'a RaftMember>) -> BTreeSet<u64> {
    members.map(|member| member.replica.0).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::raft::{RaftMember, RaftRole};

    fn status(members: &[(u64, bool)], matched: &[(u64, u64)], changing: bool) -> RaftGroupStatus {
        RaftGroupStatus {
            replica: ReplicaId(1),
            role: RaftRole::Leader,
            term: 1,
            leader: None,
            last_index: Some(1000),
            committed: None,
            leader_committed: None,
            applied: None,
            snapshot: None,
            purged: None,
            members: members
                .iter()
                .map(|(id, is_voter)| RaftMember {
                    replica: ReplicaId(*id),
                    broker: BrokerId(1),
                    is_voter: *is_voter,
                })
                .collect(),
            membership_changing: changing,
            membership_index: None,
            running: Ok(()),
            matched: matched
                .iter()
                .map(|(id, index)| (ReplicaId(*id), Some(*index)))
                .collect::<BTreeMap<_, _>>(),
            quorum_age_ms: None,
        }
    }

    #[test]
    fn reassignment_adds_learner_then_promotes_then_completes() {
        let (new, is_leaving) = (ReplicaId(4), |id| id == ReplicaId(3));
        let three = [(1, true), (2, true), (3, true)];
        let step = |members: &[(u64, bool)], matched| {
            next_step(&status(members, &[(4, matched)], false), new, is_leaving)
        };
        assert_eq!(step(&three, 0), ReassignmentStep::AddLearner);
        let with_learner = [three.as_slice(), &[(4, false)]].concat();
        assert_eq!(step(&with_learner, 10), ReassignmentStep::Wait);
        assert_eq!(step(&with_learner, 990), ReassignmentStep::SetVoters(BTreeSet::from([1, 2, 4])));
        assert_eq!(step(&[(1, true), (2, true), (4, true)], 990), ReassignmentStep::Complete);
    }

    #[test]
    fn interrupted_membership_change_is_resumed() {
        let joint = status(&[(1, true), (2, true), (3, true), (4, true)], &[(4, 1000)], true);
        let step = next_step(&joint, ReplicaId(4), |id| id == ReplicaId(3));
        assert_eq!(step, ReassignmentStep::SetVoters(BTreeSet::from([1, 2, 4])));
    }

    #[test]
    fn superseded_replacement_is_removed_from_voters() {
        // The disk of replica 3 was lost. Replica 4 had begun to replace it when its disk was lost as well.
        let is_leaving = |id| [ReplicaId(3), ReplicaId(4)].contains(&id);
        let joint = [(1, true), (2, true), (3, true), (4, true), (5, false)];
        let step = next_step(&status(&joint, &[(5, 1000)], true), ReplicaId(5), is_leaving);
        assert_eq!(step, ReassignmentStep::SetVoters(BTreeSet::from([1, 2, 5])));
        let left = [(1, true), (2, true), (4, true), (5, true)];
        let step = next_step(&status(&left, &[(5, 1000)], false), ReplicaId(5), is_leaving);
        assert_eq!(step, ReassignmentStep::SetVoters(BTreeSet::from([1, 2, 5])));
    }
}
