//! The controller loop, which runs on the metadata leader. It reconciles the image with the observed state of
//! the brokers and proposes the necessary changes.
//!
//! All durable state is in the image, so a new leader resumes where the previous one stopped.

pub mod broker_load;
pub mod job_dry_run;
pub(crate) mod move_planner;
pub(crate) mod move_planner_driver;
mod observed_state;
pub(crate) mod reconcile;
mod voter_selection;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mutant::Mutant;
use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use raft_store::ReplicaHostBroker;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::collect_map::CollectMap;
use wire::ids::{BrokerId, RaftGroupId, TopicId};

use super::command::Command;
use super::feature_level;
use super::image::MetadataImage;
use super::replication::pending_leader_requests::ProposeOutcome;
use super::replication::proposer::propose_local;
use super::shared_context::SharedMetadataContext;
use crate::raft::{DiskStatus, PeerHealth, PeerLiveness, RaftGroupStatus, WithdrawalCause};
use crate::runtime::TaskSubject;
use move_planner_driver::BalancerState;
use observed_state::ObservedClusterState;
use reconcile::{ControllerPlan, MetadataMembershipChange, reconcile};
use voter_selection::target_voter_count;

/// Maximum interval between two reconciliations. A change of the image or of a peer's liveness triggers one
/// earlier.
pub(super) const MAX_RECONCILE_INTERVAL: Duration = Duration::from_millis(500);
/// Minimum interval between two reconciliations, which limits the cost of a burst of changes.
const MIN_RECONCILE_INTERVAL: Duration = Duration::from_millis(20);
/// How long a new leader waits for heartbeats before it declares any broker dead.
const NEW_LEADER_GRACE_PERIOD: Duration = Duration::from_millis(1_500);
/// A metadata voter that has been dead for this long is replaced by a caught-up learner, because another
/// failure could otherwise cost the quorum. The timeout is only slightly longer than a restart, since the log
/// is short and replacing a voter is cheap.
const VOTER_REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(10);
/// After each run, the balancer idles for this multiple of the run's duration. It scans every partition, so
/// without the limit each new topic would be more expensive to create than the previous one.
const BALANCER_IDLE_FACTOR: u32 = 19;
/// Timeout for one proposal or membership change.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs the controller until `token` is cancelled. It does nothing while another broker is the metadata
/// leader.
pub(crate) async fn run(core: Arc<SharedMetadataContext>, token: CancellationToken) {
    let mut image = core.shared.topology.subscribe();
    let mut liveness = core.groups.peers().subscribe();
    let mut state: Option<ControllerState> = None;
    loop {
        if core.is_leader() {
            reconcile_once(&core, state.get_or_insert_with(ControllerState::new)).await;
        } else {
            state = None;
        }
        tokio::select! {
            biased;
            () = token.cancelled() => return,
            () = tokio::time::sleep(MIN_RECONCILE_INTERVAL) => {}
        }
        tokio::select! {
            biased;
            () = token.cancelled() => return,
            changed = image.changed() => if changed.is_err() { return },
            changed = liveness.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(MAX_RECONCILE_INTERVAL) => {}
        }
    }
}

/// The controller's in-memory state, which lasts while this broker is the metadata leader.
struct ControllerState {
    leader_since: Instant,
    /// When this leader first observed each currently dead broker as dead.
    dead_since: BTreeMap<BrokerId, Instant>,
    /// The deletions, with their times, that this leader found in its first current image. See [`Self::kept_topics`].
    inherited_deletions: Option<BTreeSet<(TopicId, i64)>>,
    balancer: BalancerState,
    balancer_limiter: DutyCycleLimiter,
}

impl ControllerState {
    fn new() -> Self {
        let leader_since = Instant::now();
        let balancer_limiter = DutyCycleLimiter { idle_until: leader_since };
        Self {
            leader_since,
            dead_since: BTreeMap::new(),
            inherited_deletions: None,
            balancer: BalancerState::default(),
            balancer_limiter,
        }
    }

    /// Runs the balancer, unless its duty cycle limit applies, and returns the commands to propose.
    fn balance(&mut self, core: &SharedMetadataContext, image: &Arc<MetadataImage>) -> Vec<Command> {
        let failed_brokers = self.dead_for(core.config.replace_after);
        self.balancer_limiter
            .try_run(|| self.balancer.next_commands(core, image, failed_brokers))
            .unwrap_or_default()
    }

    /// Returns the deleted topics that must not be purged yet. Below level 16, a recovery neither marks the deleted topics
    /// nor restarts their retention, so each new controller keeps those that it finds for one retention period.
    fn kept_topics(&mut self, image: &MetadataImage, retention: Duration) -> BTreeSet<TopicId> {
        if image.feature_level >= feature_level::OFFSET_GAPS || self.leader_since.elapsed() >= retention {
            return BTreeSet::new();
        }
        let deletions: BTreeSet<(TopicId, i64)> = (image.topics.values())
            .filter(|topic| image.may_have_lost_undelete(topic))
            .filter_map(|topic| Some((topic.id, topic.deleted_ms?)))
            .collect();
        let inherited = self.inherited_deletions.get_or_insert_with(|| deletions.clone());
        inherited.intersection(&deletions).map(|(id, _)| *id).collect()
    }

    /// Updates the set of dead brokers, keeping the time at which each was first observed as dead.
    fn record_dead(&mut self, dead: &BTreeSet<BrokerId>) {
        self.dead_since.retain(|broker, _| dead.contains(broker));
        dead.iter().for_each(|broker| {
            self.dead_since.entry(*broker).or_insert_with(Instant::now);
        });
    }

    /// Returns the brokers that this leader has observed as dead for at least `duration`. Earlier downtime
    /// does not count, so brokers that start late after a full cluster shutdown are not replaced.
    fn dead_for(&self, duration: Duration) -> BTreeSet<BrokerId> {
        self.dead_since
            .iter()
            .filter(|(_, since)| since.elapsed() >= duration)
            .map(|(broker, _)| *broker)
            .collect()
    }
}

/// Limits work that scans the whole cluster to a small fraction of the time, no matter how often it is
/// triggered.
struct DutyCycleLimiter {
    idle_until: Instant,
}

impl DutyCycleLimiter {
    /// Runs `work` and starts the idle period. Returns `None` without running it during an idle period.
    fn try_run<T>(&mut self, work: impl FnOnce() -> T) -> Option<T> {
        let started_at = Instant::now();
        if started_at < self.idle_until {
            return None;
        }
        let result = work();
        self.idle_until = Instant::now() + started_at.elapsed() * BALANCER_IDLE_FACTOR;
        Some(result)
    }
}

async fn reconcile_once(core: &SharedMetadataContext, state: &mut ControllerState) {
    let (peers, identity) = (core.groups.peers(), core.identity.borrow().clone());
    // On a full disk, the WAL stalls sooner or later, and the pending commands would then wait for their timeout.
    let is_full = identity.rejects_writes && identity.low_on_disk;
    // This comes first, because each of the other steps can take seconds on a slow broker.
    if (is_full || core.status().is_some_and(|status| peers.should_give_up_leadership(&status)))
        && state.leader_since.elapsed() >= NEW_LEADER_GRACE_PERIOD
        && !mutant::is_active(Mutant::SlowControllerStays)
    {
        // A demoted, full or leaving successor would give the leadership back.
        let is_better = |broker| {
            peers.is_suitable_successor(broker)
                && !core.full_brokers().contains(&broker)
                && !core.image().is_leaving(broker)
        };
        transfer_leadership_among(core, PROPOSE_TIMEOUT, is_better).await;
        if !core.is_leader() {
            return;
        }
    }
    let Some(status) = core.status() else { return };
    // A new leader's image can lack committed changes. Planning from it could purge a topic that must be kept.
    let is_caught_up = core.shared.applied_term() == status.term;
    let image = core.image();
    let health = core.groups.peers().health();
    let is_dead = |id: &BrokerId| health.get(id).is_none_or(|peer| peer.liveness == PeerLiveness::Dead);
    let voters = image.metadata_voters.iter().map(|member| member.broker);
    let known = voters.chain(image.brokers.keys().copied());
    state.record_dead(&known.filter(|id| *id != core.broker_id() && is_dead(id)).collect());
    let long_dead = state.dead_for(VOTER_REPLACEMENT_TIMEOUT);
    let observe = |(id, health): (BrokerId, PeerHealth)| {
        (id, (effective_liveness(core, id, &health), health.hello.map(|hello| hello.directory_id)))
    };
    let matched =
        status.matched.iter().filter_map(|(replica, index)| Some((*replica, (*index)?))).collect_map();
    let retention = core.config.delete_retention;
    let view = ObservedClusterState {
        image: &image,
        me: core.broker_id(),
        peers: health.into_iter().map(observe).collect_map(),
        levels: core.supported_levels(),
        low_on_disk: core.brokers_reporting(|broker| broker.low_on_disk),
        rejecting_writes: core.brokers_reporting(|broker| broker.rejects_writes),
        impaired: image.brokers.keys().copied().filter(|id| core.groups.peers().is_impaired(*id)).collect(),
        // Over one-way links, a controller could still commit the fencing of the majority.
        is_failure_detection_reliable: state.leader_since.elapsed() >= NEW_LEADER_GRACE_PERIOD
            && core.quorum().lost_for.is_none(),
        last_index: status.last_index.unwrap_or(0),
        matched,
        membership_changing: status.membership_changing,
        joint_voters: joint_consensus_voters(core),
        long_dead,
        target_voters: target_voter_count(core.config.metadata_voters, &image),
        now_ms: core.now_ms(),
        retention_time_ms: core.retention_time_ms(),
        kept_topics: if is_caught_up { state.kept_topics(&image, retention) } else { BTreeSet::new() },
        delete_retention_ms: i64::try_from(retention.as_millis()).unwrap_or(i64::MAX),
    };
    let mut actions = if is_caught_up { reconcile(&view) } else { ControllerPlan::default() };
    let is_failure_detection_reliable = view.is_failure_detection_reliable;
    if is_caught_up && actions.commands.is_empty() && is_failure_detection_reliable {
        actions.commands = state.balance(core, &image);
    }
    if !actions.commands.is_empty() {
        let count = actions.commands.len();
        match propose_local(core, actions.commands, PROPOSE_TIMEOUT).await {
            ProposeOutcome::Applied(replies) => {
                for error in replies.results.into_iter().filter_map(Result::err) {
                    tracing::debug!(%error, "a change planned by the controller was rejected because the metadata has changed \
                         since it was planned");
                }
            }
            other => {
                tracing::debug!(count, attempt = ?other, "failed to apply the controller's planned metadata changes, will retry")
            }
        }
    }
    // A broker that is being removed transfers leadership, so that the next leader can remove it.
    let must_step_down = image.is_leaving(core.broker_id())
        || core.groups.peers().disk_status(core.broker_id()) == DiskStatus::Unreadable;
    if let Some(change) = actions.membership_change {
        change_membership(core, change).await;
    } else if is_failure_detection_reliable && !status.membership_changing && must_step_down {
        transfer_leadership(core, PROPOSE_TIMEOUT).await;
    }
}

/// A broker that lacks a link to another member is fenced like one that lacks its link to the controller.
fn effective_liveness(core: &SharedMetadataContext, broker: BrokerId, health: &PeerHealth) -> PeerLiveness {
    match core.groups.peers().service_state(broker).withdrawal() {
        Some(WithdrawalCause::BrokenLink) => PeerLiveness::Dead,
        _ => health.liveness,
    }
}

/// Transfers leadership of the metadata group to the most up-to-date live voter, if there is one. A demoted voter
/// comes last.
pub(crate) async fn transfer_leadership(core: &SharedMetadataContext, timeout: Duration) {
    transfer_leadership_among(core, timeout, |_| true).await;
}

async fn transfer_leadership_among(
    core: &SharedMetadataContext,
    timeout: Duration,
    is_candidate: impl Fn(BrokerId) -> bool,
) {
    let Some(status) = core.status().filter(RaftGroupStatus::is_leader) else { return };
    let peers = core.groups.peers();
    let mut others: Vec<_> = status
        .members
        .iter()
        .filter(|member| member.is_voter && member.replica != status.replica)
        .filter(|member| peers.liveness(member.broker) == PeerLiveness::Alive)
        .filter(|member| peers.disk_status(member.broker) != DiskStatus::Unreadable)
        .filter(|member| is_candidate(member.broker))
        .map(|member| {
            (
                !peers.is_demoted_or_worse(member.broker),
                status.matched.get(&member.replica).copied().flatten(),
                member.replica,
            )
        })
        .collect();
    others.sort_unstable();
    if let Some((.., best)) = others.pop()
        && let Err(error) = core.groups.transfer_leadership(RaftGroupId::METADATA, best, timeout).await
    {
        tracing::info!(error = %error, "failed to transfer metadata leadership");
    }
}

/// Returns the new voter set if the metadata group is in joint consensus.
fn joint_consensus_voters(core: &SharedMetadataContext) -> Option<BTreeSet<u64>> {
    let metrics = core.group.metrics();
    let current = metrics.borrow_watched();
    match current.membership_config.membership().get_joint_config().as_slice() {
        [_, .., new] => Some(new.clone()),
        _ => None,
    }
}

async fn change_membership(core: &SharedMetadataContext, change: MetadataMembershipChange) {
    tracing::info!(change = ?change, "changing metadata group membership");
    let group = &core.group;
    let request = async {
        match change {
            MetadataMembershipChange::AddLearner(member) => {
                let node = ReplicaHostBroker { broker: member.broker.0 };
                group.add_learner(member.replica.0, node, false).await
            }
            // Removed voters are not retained as learners. A broker that should stay is either a learner
            // already or is added again later.
            MetadataMembershipChange::SetVoters(voters) => {
                group.change_membership(ChangeMembers::ReplaceAllVoters(voters), false).await
            }
            MetadataMembershipChange::RemoveLearners(learners) => {
                group.change_membership(ChangeMembers::RemoveNodes(learners), false).await
            }
        }
    };
    let result = match tokio::time::timeout(PROPOSE_TIMEOUT, request).await {
        Ok(result) => result.map_err(|error| error.to_string()),
        Err(_) => Err("timed out".to_owned()),
    };
    core.env.tasks.failures().record("changing the metadata voters", TaskSubject::Broker, &result);
    if let Err(error) = result {
        tracing::warn!(error, "failed to change metadata group membership");
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn limiter_idles_after_slow_work_but_not_after_fast_work() {
        let mut limiter = DutyCycleLimiter { idle_until: Instant::now() };
        let duration = Duration::from_millis(10);
        let work = || _ = tokio::time::advance(duration).now_or_never();
        assert!(limiter.try_run(work).is_some() && limiter.try_run(work).is_none());
        tokio::time::advance(duration * BALANCER_IDLE_FACTOR).await;
        assert!(limiter.try_run(|| ()).is_some() && limiter.try_run(|| ()).is_some());
    }
}
