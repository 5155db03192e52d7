//! Leadership transfers: when a partition leader steps down, which replica takes over, and the rate limit.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use disk::locked;
use mutant::Mutant;
use tokio::time::Instant;
use wire::ids::{RaftGroupId, ReplicaId};

use super::leader_transfer_backoff::LeaderTransferBackoff;
use crate::metadata::feature_level::LEASE_TRANSFER;
use crate::metadata::image::{MetadataImage, Partition};
use crate::partition::keys::index_readiness::{is_index_behind, lacks_index};
use crate::partition::manager_context::PartitionManagerContext;
use crate::partition::replica::Replica;
use crate::raft::{DiskStatus, PeerLiveness, RaftGroupStatus, ServiceState};

/// Minimum interval between leadership transfers. Limited to 20 per second per broker, because clients must
/// discover each new leader. A demoted broker is exempt.
const TRANSFER_INTERVAL: Duration = Duration::from_millis(50);
/// Unused transfer slots stay available for this long, because a busy broker checks its groups less often.
const TRANSFER_BURST_WINDOW: Duration = Duration::from_millis(200);
/// Timeout for one leadership transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// A learner that lags by at most this many entries may be promoted to voter, and a voter to leader.
pub(super) const MAX_PROMOTION_LAG: u64 = 64;

/// Rate limits the leadership transfers of this broker.
#[derive(Default)]
pub(super) struct LeaderTransferLimiter {
    pub(super) backoff: LeaderTransferBackoff,
    /// The transfers during the current demotion, which need no slot.
    pub(super) demotion_backoff: LeaderTransferBackoff,
    /// Earliest time at which the next transfer may start.
    next: Option<Instant>,
    /// Groups waiting for a transfer slot. They are not checked until one is available.
    pub(super) waiting: BTreeSet<RaftGroupId>,
}

impl LeaderTransferLimiter {
    /// Takes a transfer slot for `group`. If none is available, queues the group and returns false.
    fn try_acquire(&mut self, group: RaftGroupId) -> bool {
        let now = Instant::now();
        let next = self.next_slot(now);
        let acquired = next <= now;
        if acquired {
            self.next = Some(next + TRANSFER_INTERVAL);
        } else {
            self.waiting.insert(group);
        }
        acquired
    }

    /// Dequeues one waiting group per available slot. Dequeuing all of them would recheck thousands of groups for
    /// each slot.
    pub(super) fn dequeue_ready(&mut self) -> Vec<RaftGroupId> {
        let now = Instant::now();
        let (mut next, mut ready) = (self.next_slot(now), Vec::new());
        while next <= now
            && let Some(group) = self.waiting.pop_first()
        {
            ready.push(group);
            next += TRANSFER_INTERVAL;
        }
        ready
    }

    fn next_slot(&self, now: Instant) -> Instant {
        let window_start = now.checked_sub(TRANSFER_BURST_WINDOW).unwrap_or(now);
        self.next.map_or(now, |next| next.max(window_start))
    }
}

/// Returns true if this replica should transfer leadership to any other eligible replica.
pub(super) fn must_step_down(
    shared: &PartitionManagerContext,
    image: &MetadataImage,
    replica: &Replica,
) -> bool {
    if shared.disk_status() == DiskStatus::Unreadable {
        return true;
    }
    let draining = image.broker(shared.broker).is_some_and(|broker| broker.draining);
    // A leader with corrupt records also cannot send them to followers that need them.
    let is_corrupt = replica.core().log.corruption.reason().is_some();
    draining || is_corrupt || replica.core().storage_error().is_some() || shared.is_wal_full()
}

/// Returns the replica that should take over leadership, or `None` if this replica should keep it or no other
/// is eligible.
pub(super) fn transfer_target(
    shared: &PartitionManagerContext,
    image: &MetadataImage,
    partition: &Partition,
    status: &RaftGroupStatus,
    replica: &Replica,
    limiter: &Mutex<LeaderTransferLimiter>,
) -> Option<ReplicaId> {
    if must_step_down(shared, image, replica) {
        return best_successor(shared, image, partition, status);
    }
    let preferred = partition.preferred;
    if preferred == replica.id() || !partition.isr.contains(&preferred) {
        replica.balancing_gate.reset();
    }
    // Only an intact replica takes over, or two damaged ones would pass the leadership back and forth.
    let damage = &replica.core().log.damage;
    if damage.is_confirmed() {
        return best_successor(shared, image, partition, status).filter(|to| !damage.is_peer_damaged(*to));
    }
    let (peers, broker) = (shared.groups.peers(), partition.replica(preferred)?.broker);
    if damage.is_peer_damaged(preferred)
        || peers.disk_status(broker) != DiskStatus::Normal
        || !peers.accepts_leadership(broker, replica.group())
        || preferred != replica.id() && lacks_index(shared, replica, broker) && !is_index_behind(replica)
    {
        return None;
    }
    let wait = locked(limiter).backoff.delay(replica.group(), Instant::now());
    let backoff_elapsed = replica.time_as_leader().is_some_and(|led| led >= wait);
    (preferred != replica.id() && backoff_elapsed && can_lead(shared, image, partition, status, preferred))
        .then_some(preferred)
}

/// Picks the transfer target for a leader that must step down: the preferred replica if it is eligible,
/// otherwise the most up-to-date one. Replicas that lack their key index, and then demoted, withdrawn and damaged
/// ones come last.
pub(crate) fn best_successor(
    shared: &PartitionManagerContext,
    image: &MetadataImage,
    partition: &Partition,
    status: &RaftGroupStatus,
) -> Option<ReplicaId> {
    let mut candidates: Vec<ReplicaId> = partition
        .all_replicas()
        .map(|replica| replica.id)
        .filter(|id| *id != status.replica && partition.removing != Some(*id))
        .filter(|id| can_lead(shared, image, partition, status, *id))
        .collect();
    let (log, leader) = (shared.log(partition.group), shared.replicas.get_by_group(partition.group));
    candidates.sort_by_cached_key(|id| {
        (
            log.as_ref().is_some_and(|log| log.damage.is_peer_damaged(*id)),
            partition.replica(*id).map(|replica| {
                shared.groups.peers().service_state(replica.broker).max(ServiceState::Impaired)
            }),
            leader
                .as_ref()
                .zip(partition.replica(*id))
                .is_some_and(|(leader, to)| lacks_index(shared, leader, to.broker)),
            *id != partition.preferred,
            std::cmp::Reverse(status.matched.get(id).copied().flatten()),
        )
    });
    candidates.first().copied()
}

/// Returns the replica to which a demoted or withdrawn leader transfers its leadership, or `None` if this broker is
/// neither or no replica would be a better leader.
pub(super) fn find_urgent_successor(
    shared: &PartitionManagerContext,
    image: &MetadataImage,
    partition: &Partition,
    status: &RaftGroupStatus,
    replica: &Replica,
) -> Option<ReplicaId> {
    if !shared.groups.peers().should_give_up_leadership(status) || mutant::is_active(Mutant::SlowLeaderStays)
    {
        return None;
    }
    let to = partition.replica(best_successor(shared, image, partition, status)?)?;
    let peers = shared.groups.peers();
    let is_better = peers.is_suitable_successor(to.broker) || peers.can_relay_leadership(to.broker, status);
    (is_better && !replica.core().log.damage.is_peer_damaged(to.id)).then_some(to.id)
}

/// Returns true if a replica can take over leadership immediately: it is alive, accepts records, is in
/// sync and is caught up. A transfer to a dead replica would block the group.
fn can_lead(
    shared: &PartitionManagerContext,
    image: &MetadataImage,
    partition: &Partition,
    status: &RaftGroupStatus,
    id: ReplicaId,
) -> bool {
    let Some(target) = partition.replica(id) else { return false };
    let peers = shared.groups.peers();
    let alive = peers.liveness(target.broker) == PeerLiveness::Alive;
    // A broker that rejects records or cannot read would immediately transfer leadership again.
    let rejects_records = peers
        .hello(target.broker)
        .is_some_and(|hello| hello.rejects_writes || hello.disk_status == DiskStatus::Unreadable);
    // A broker that has withdrawn may never learn that the target is no longer fenced. Even a draining target
    // serves clients, and passes the leadership on.
    let eligible = image.broker(target.broker).is_some_and(|broker| broker.is_eligible())
        || !peers.service_state(shared.broker).serves_clients();
    let is_voter = status.members.iter().any(|member| member.replica == id && member.is_voter);
    let matched = status.matched.get(&id).copied().flatten();
    let is_caught_up =
        matched.is_some_and(|matched| matched + MAX_PROMOTION_LAG >= status.last_index.unwrap_or(0));
    // The metadata of a slow leader may not show yet that a replica has caught up.
    let is_in_sync = partition.isr.contains(&id) || peers.is_demoted_or_worse(shared.broker);
    alive && !rejects_records && eligible && is_voter && is_caught_up && is_in_sync && !image.is_lost(target)
}

/// Transfers leadership to the best eligible replica, if there is one.
pub(crate) async fn step_down(shared: &PartitionManagerContext, replica: &Replica) {
    let image = shared.metadata.image();
    let Some((_, partition)) = image.group(replica.group()) else { return };
    let Some(status) = shared.groups.status(replica.group()).filter(RaftGroupStatus::is_leader) else {
        return;
    };
    if let Some(to) = best_successor(shared, &image, partition, &status) {
        transfer_leadership(shared, replica, partition, to).await;
    }
}

/// Transfers leadership to the result of [`transfer_target`]. A transfer that only balances leaders can be postponed.
pub(super) async fn transfer_to_target(
    shared: &PartitionManagerContext,
    image: &MetadataImage,
    replica: &Replica,
    partition: &Partition,
    to: ReplicaId,
    limiter: &Mutex<LeaderTransferLimiter>,
) {
    let is_urgent = must_step_down(shared, image, replica)
        || replica.core().log.damage.is_confirmed()
        || shared.groups.peers().is_demoted_or_worse(shared.broker);
    let transfer = Box::pin(async {
        let has_slot = locked(limiter).try_acquire(replica.group());
        let is_due = has_slot && (is_urgent || responds_quickly(shared, replica, to).await);
        if is_due {
            transfer_leadership(shared, replica, partition, to).await;
        }
        is_due
    });
    let was_attempted = if is_urgent || image.feature_level >= LEASE_TRANSFER {
        transfer.await
    } else {
        replica.balancing_gate.try_run(replica.leader_epoch(), transfer).await.unwrap_or(false)
    };
    if was_attempted && to == partition.preferred {
        locked(limiter).backoff.record_attempt(replica.group(), Instant::now());
    }
}

/// A replica on a broker that has just started can be in sync, and yet not be open, or be seconds behind.
async fn responds_quickly(shared: &PartitionManagerContext, replica: &Replica, follower: ReplicaId) -> bool {
    let Some(timeout) = replica.balancing_gate.probe_timeout(replica.leader_epoch()) else { return true };
    let timeout = timeout + shared.groups.quorum_response_time(replica.group());
    shared.groups.probe_follower(replica.group(), follower, timeout).await
}

/// Transfers leadership of one group if the rate limit allows it.
pub(super) async fn try_transfer(
    shared: &PartitionManagerContext,
    replica: &Replica,
    partition: &Partition,
    to: ReplicaId,
    limiter: &Mutex<LeaderTransferLimiter>,
) {
    let acquired = locked(limiter).try_acquire(replica.group());
    if acquired {
        transfer_leadership(shared, replica, partition, to).await;
    }
}

/// Transfers the leadership of one group.
pub(super) async fn transfer_leadership(
    shared: &PartitionManagerContext,
    replica: &Replica,
    partition: &Partition,
    to: ReplicaId,
) {
    let broker = partition.replica(to).map(|replica| replica.broker.0);
    let _transfer = replica.transfer_subscribers.prepare(replica.group()).await;
    let timeout = TRANSFER_TIMEOUT + 4 * shared.groups.quorum_response_time(replica.group());
    let result = shared.groups.transfer_leadership(replica.group(), to, timeout).await;
    // The transfer has served its purpose if any other replica has taken over.
    shared.tasks.failures().record(
        "transferring the leadership",
        replica.group(),
        if replica.is_leader() { &result } else { &Ok(()) },
    );
    match result {
        Ok(()) => tracing::info!(partition = %replica.name(), broker, "transferred leadership"),
        Err(crate::raft::RaftGroupError::TransferOvertaken { leader }) => {
            tracing::info!(partition = %replica.name(), broker = leader.0, "transferred leadership");
        }
        Err(error) => {
            tracing::warn!(partition = %replica.name(), broker, error = %error, "failed to transfer leadership")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn limiter_wakes_one_group_per_available_slot() {
        let mut limiter = LeaderTransferLimiter::default();
        let started = (0..100).filter(|id| limiter.try_acquire(RaftGroupId(*id))).count();
        assert_eq!((started, limiter.waiting.len()), (1, 99));
        assert_eq!(limiter.dequeue_ready(), []);
        tokio::time::advance(2 * TRANSFER_INTERVAL).await;
        assert_eq!(limiter.dequeue_ready(), [1, 2].map(RaftGroupId));
        assert_eq!(limiter.waiting.len(), 97);
        assert!([1, 2].into_iter().all(|id| limiter.try_acquire(RaftGroupId(id))));
        assert!(!limiter.try_acquire(RaftGroupId(3)));
    }
}
