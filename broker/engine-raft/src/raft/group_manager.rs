//! Manages the Raft groups of this broker: opening, closing, status queries and leadership transfer.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::alias::WatchReceiverOf;
use raft_store::{GroupLogSpec, Wal};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use uuid::Uuid;
use wire::ids::{RaftGroupId, ReplicaId};

use super::active_groups::ActiveGroups;
use super::append_validator::AppendValidator;
use super::boxed_state_machine::{BoxedStateMachine, RaftHandle};
use super::demotion::monitor::PerformanceMonitor;
use super::election_scheduler::ElectionScheduler;
use super::error::RaftGroupError;
use super::fenced_replicas::FencedReplicas;
use super::group_status::RaftGroupStatus;
use super::openraft_config::{RaftTimingProfile, TypeConfig};
use super::peer::Peers;
use super::peer::acceptor;
use super::peer::handshake::LocalIdentity;
use super::peer::peer_registry::{ElectionTrigger, PeerTransportState, WalReservation};
use super::peer::state::PeerHeartbeatConfig;
use super::purge_deadline::PurgeDeadline;
use super::running_group::RunningGroup;
use super::service::monitor::ServiceMonitor;
use super::snapshot_transfer::SnapshotExchange;
use super::transport::connection::TrafficClass;
use super::transport::follower_pacing::FollowerPacing;
use super::transport::frame::{Frame, FrameKind};
use super::transport::openraft_network::GroupNetworkFactory;
use crate::runtime::{Env, InternalBrokerEvent, Listener, ReplicaEventReporter, TaskFailures};

/// Capacity of the queue of election triggers.
const TRIGGER_QUEUE_CAPACITY: usize = 16 << 10;
/// A leadership transfer that takes longer is considered stuck: its target has died, and the old leader would
/// reject writes forever.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between checks for contact from the leader that a replica knew before it was reopened. The leader
/// is considered lost after `MAX_SILENT_CHECKS` consecutive checks that find it silent while its broker is
/// alive.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const MAX_SILENT_CHECKS: u32 = 3;
/// Maximum number of entries by which the target may lag when a leadership transfer starts. It catches up
/// during the transfer.
const MAX_TRANSFER_LAG: u64 = 1_000;
/// Approximate number of bytes that a group reapplies when it opens after an unclean shutdown.
const REAPPLIED_BYTES: usize = 1 << 20;
/// Timeout for a quorum to renew the leader lease, in addition to the round trips.
const LEASE_RENEWAL_TIMEOUT: Duration = Duration::from_millis(500);

/// Parameters for opening a Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenGroupSpec {
    /// The group to open.
    pub group: RaftGroupId,
    /// The local replica of the group.
    pub replica: ReplicaId,
    /// The group's timing profile.
    pub profile: RaftTimingProfile,
    /// Topic id; nil for the metadata group.
    pub topic: Uuid,
    /// Partition number.
    pub partition: u32,
    /// Replicas whose messages are rejected.
    pub fenced: FencedReplicas,
}

/// All Raft groups of a broker, with the WAL, peer links and failure detector that they share. Cheap to
/// clone.
#[derive(Clone)]
pub struct RaftGroups(Arc<RaftGroupsInner>);

struct RaftGroupsInner {
    links: Arc<PeerTransportState>,
    wal: Wal,
}

impl RaftGroups {
    /// Starts the peer listener, the failure detector and the election scheduler. Groups are opened
    /// afterwards.
    #[must_use]
    pub fn start(
        env: &Env,
        wal: Wal,
        identity: watch::Receiver<Arc<LocalIdentity>>,
        listener: Box<dyn Listener>,
        config: PeerHeartbeatConfig,
    ) -> Self {
        let budget = wal.budget().clone();
        let reserve = move |bytes: usize| {
            let budget = budget.clone();
            async move {
                let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
                Box::new(budget.acquire(bytes).await) as WalReservation
            }
            .boxed()
        };
        let (trigger_tx, trigger_rx) = mpsc::channel(TRIGGER_QUEUE_CAPACITY);
        let links = PeerTransportState::new(env.clone(), identity, config, Arc::new(reserve), trigger_tx);
        links.wal_witness.set_local_wal(wal.clone());
        let tasks = &links.tasks;
        tasks.spawn("peer-listener", acceptor::listen(links.clone(), listener));
        tasks.spawn_until_stopped("service-monitor", ServiceMonitor::new(links.clone()).run());
        tasks.spawn("elections", ElectionScheduler::new(links.clone(), trigger_rx).run());
        tasks.spawn_until_stopped(
            "performance-monitor",
            PerformanceMonitor::new(links.state.clone(), wal.clone()).run(),
        );
        tasks.spawn("wal-watch", watch_wal(links.clone(), wal.clone()));
        let (guard, stop) = (UnregisterGuard(links.clone()), tasks.token());
        tasks.spawn("peer-unregister", async move {
            stop.cancelled().await;
            drop(guard);
        });
        Self(Arc::new(RaftGroupsInner { links, wal }))
    }

    /// Outside this crate, only for tests.
    #[doc(hidden)]
    pub fn links(&self) -> &Arc<PeerTransportState> {
        &self.0.links
    }

    /// Returns the state that slows down proposals while a follower has a backlog.
    pub fn follower_pacing(&self) -> &FollowerPacing {
        &self.0.links.follower_pacing
    }

    /// Returns a handle for communicating with the other brokers.
    #[must_use]
    pub fn peers(&self) -> Peers {
        Peers(self.0.links.clone())
    }

    /// The WAL that all groups share.
    #[must_use]
    pub fn wal(&self) -> &Wal {
        &self.0.wal
    }

    /// Opens a group, creating its log in the WAL if necessary. Does not initialize the membership.
    ///
    /// # Errors
    /// [`RaftGroupError::AlreadyOpen`] if the group is already running, [`RaftGroupError::Wal`] if the WAL has no
    /// usable log for this replica, or [`RaftGroupError::Stopped`] if openraft cannot start from the stored
    /// state.
    pub fn open(
        &self,
        spec: OpenGroupSpec,
        state_machine: BoxedStateMachine,
        snapshots: Arc<dyn SnapshotExchange>,
    ) -> BoxFuture<'_, Result<RaftHandle, RaftGroupError>> {
        // Every crate that awaited an unboxed future would instantiate all of openraft.
        Box::pin(self.open_unboxed(spec, state_machine, snapshots))
    }

    async fn open_unboxed(
        &self,
        spec: OpenGroupSpec,
        mut state_machine: BoxedStateMachine,
        snapshots: Arc<dyn SnapshotExchange>,
    ) -> Result<RaftHandle, RaftGroupError> {
        let OpenGroupSpec { group, replica, profile, topic, partition, fenced } = spec;
        if self.0.links.groups.get(group.0).is_some() {
            return Err(RaftGroupError::AlreadyOpen(group));
        }
        let wal_error = |source| RaftGroupError::Wal { group, source };
        // Required even if the WAL already lists the log: an earlier attempt to create it may still be in
        // progress, or may have failed.
        let spec = GroupLogSpec { group: group.0, replica: replica.0, topic, partition };
        self.0.wal.create_group(spec).await.map_err(wal_error)?;
        let mut log = self.0.wal.log(group.0, replica.0).map_err(wal_error)?;
        if snapshots.check_space(REAPPLIED_BYTES).is_err() {
            log = log.without_committed();
        }
        let validator = AppendValidator {
            fenced,
            log: log.clone(),
            peers: self.0.links.state.clone(),
            may_lose_entries: profile == RaftTimingProfile::Partition
                && !self.0.wal.syncs_every_write()
                && !mutant::is_active(mutant::Mutant::PowerFailureAsRollback),
            replica: snapshots.clone(),
        };
        let stopped = |reason: String| RaftGroupError::Stopped { group, reason };
        let config = profile.config().map_err(|error| stopped(error.to_string()))?;
        let links = self.0.links.clone();
        let network = GroupNetworkFactory {
            links,
            group: group.0,
            local_replica: replica.0,
            snapshots: snapshots.clone(),
        };
        let log = state_machine.attach_log(log);
        let tasks = self.0.links.tasks.child("group");
        let raft = tasks
            .run_in_scope(openraft::Raft::new(replica.0, config, network, log, state_machine))
            .await
            .map_err(|fatal| stopped(fatal.to_string()))?;
        let metrics = raft.metrics();
        let probe = self.0.links.env.probe.for_replica(group.0, replica.0);
        if probe.is_enabled() {
            tasks.spawn("leads", report_leadership(raft.server_metrics(), probe.clone()));
        }
        let running = Arc::new(RunningGroup {
            group: group.0,
            raft: raft.clone(),
            snapshots,
            metrics,
            tasks: tasks.clone(),
            snapshot_lock: tokio::sync::Mutex::default(),
            probe,
            last_transfer: Mutex::default(),
            purge_deadline: PurgeDeadline::default(),
            validator,
        });
        if !self.0.links.groups.insert(group.0, running.clone()) {
            running.stop().await;
            return Err(RaftGroupError::AlreadyOpen(group));
        }
        tasks.spawn("new-group-monitor", monitor_new_group(group.0, running, self.0.links.clone()));
        Ok(raft)
    }

    /// Stops a group and unregisters it, but keeps its log. Does nothing if the group is not running.
    pub async fn close(&self, group: RaftGroupId) {
        if let Some(running) = self.0.links.groups.remove(group.0) {
            self.0.links.clear_election_state(group.0);
            running.stop().await;
        }
    }

    /// Stops a group and deletes its log, durably. The caller removes the replica's directory.
    ///
    /// # Errors
    /// [`RaftGroupError::Wal`], if the WAL holds another replica's log or failed.
    pub async fn delete(&self, group: RaftGroupId, replica: ReplicaId) -> Result<(), RaftGroupError> {
        self.close(group).await;
        let deleted = self.0.wal.delete_group(group.0, replica.0).await;
        deleted.map_err(|source| RaftGroupError::Wal { group, source })
    }

    /// Returns the status of a group, or `None` if it is not running on this broker.
    #[must_use]
    pub fn status(&self, group: RaftGroupId) -> Option<RaftGroupStatus> {
        self.0.links.groups.get(group.0).map(|running| running.status())
    }

    /// Returns the IDs of the groups that are running on this broker.
    #[must_use]
    pub fn ids(&self) -> Vec<RaftGroupId> {
        self.0.links.groups.ids()
    }

    /// Creates the set of groups to visit for one periodic task.
    pub fn active_groups(&self) -> ActiveGroups {
        ActiveGroups::new(self.0.links.clone())
    }

    /// Makes every periodic task visit a group, after a change that its Raft metrics do not show.
    pub fn activate(&self, group: RaftGroupId) {
        self.0.links.groups.activate(group.0);
    }

    /// Outside this crate, only for tests.
    #[doc(hidden)]
    pub fn running_group(&self, group: RaftGroupId) -> Result<Arc<RunningGroup>, RaftGroupError> {
        self.0.links.groups.get(group.0).ok_or(RaftGroupError::NotRunning(group))
    }

    /// Purges a group's log up to `index`, unless an earlier purge is still waiting for a follower. A follower that
    /// does not acknowledge these entries soon is left behind.
    pub async fn purge_log(&self, group: RaftGroupId, index: u64) {
        if let Ok(running) = self.running_group(group) {
            running.purge_log(index).await;
        }
    }

    /// Returns the target of a pending leadership transfer, if this broker is impaired. Such a leader learns of its
    /// successor only after its slow disk has stored the new vote, and clients should not wait for that.
    #[must_use]
    pub fn successor_if_impaired(&self, group: RaftGroupId) -> Option<ReplicaId> {
        if !self.0.links.is_locally_impaired() {
            return None;
        }
        self.running_group(group).ok()?.transfer_target()
    }

    /// Returns the term in which the local replica of a group last began to transfer its leadership, and when.
    pub fn last_transfer(&self, group: RaftGroupId) -> Option<(u64, Instant)> {
        self.running_group(group).ok()?.last_transfer()
    }

    /// Returns the time in which a majority of a group's voters stores a message and responds.
    pub fn quorum_response_time(&self, group: RaftGroupId) -> Duration {
        let Ok(running) = self.running_group(group) else { return Duration::ZERO };
        self.0.links.quorum_response_time(running.summary().voters().map(|(_, broker)| broker))
    }

    /// Ensures that the leader lease is valid before a write, because an idle leader does not renew it.
    /// Returns immediately if a quorum acknowledged the leader recently; otherwise takes one round trip.
    ///
    /// # Errors
    /// [`RaftGroupError::NotRunning`], [`RaftGroupError::NotLeader`], or [`RaftGroupError::Timeout`] if no quorum
    /// responds.
    pub async fn ensure_lease(
        &self,
        group: RaftGroupId,
        profile: RaftTimingProfile,
    ) -> Result<(), RaftGroupError> {
        let running = self.running_group(group)?;
        let lease_is_fresh = |running: &Arc<RunningGroup>| {
            running.quorum_age_ms().is_some_and(|age| age < profile.lease_ms() / 2)
        };
        if lease_is_fresh(&running) {
            return Ok(());
        }
        let summary = running.summary();
        if !summary.is_leader {
            return Err(RaftGroupError::NotLeader(group));
        }
        if summary.voters().count() == 1 {
            return Ok(());
        }
        running.send_heartbeat().await;
        let renewed =
            wait_for(&running, LEASE_RENEWAL_TIMEOUT + 2 * self.quorum_response_time(group), || {
                lease_is_fresh(&running)
            })
            .await;
        if renewed { Ok(()) } else { Err(RaftGroupError::Timeout(group)) }
    }

    /// Returns true if, within `timeout`, a follower responds to a new request and has every entry that this leader has now.
    pub async fn probe_follower(&self, group: RaftGroupId, follower: ReplicaId, timeout: Duration) -> bool {
        let Ok(running) = self.running_group(group) else { return false };
        let (started_at, last_index) = (Instant::now(), running.status().last_index);
        running.send_heartbeat().await;
        wait_for(&running, timeout, || {
            running.acked_within(follower.0, started_at.elapsed())
                && running.status().matched.get(&follower).is_some_and(|matched| *matched >= last_index)
        })
        .await
    }

    /// Transfers leadership to a live voter that is nearly caught up. If the transfer gets stuck, the other
    /// live voters are asked to take over instead, because a partition leader that waits for a dead successor
    /// rejects writes forever.
    ///
    /// # Errors
    /// [`RaftGroupError::NotRunning`], [`RaftGroupError::NotLeader`], [`RaftGroupError::IneligibleTarget`],
    /// [`RaftGroupError::TransferOvertaken`], or [`RaftGroupError::Timeout`] if no replica became leader in time.
    pub async fn transfer_leadership(
        &self,
        group: RaftGroupId,
        to: ReplicaId,
        timeout: Duration,
    ) -> Result<(), RaftGroupError> {
        let running = self.running_group(group)?;
        let status = running.status();
        self.check_transfer_target(group, &status, to)?;
        let expires_at = Instant::now() + timeout;
        let probe = self.0.links.env.probe.for_replica(group.0, running.replica_id());
        probe.emit(|replica| InternalBrokerEvent::TransferStarted { replica, to: to.0 });
        running.start_transfer(to).await;
        self.activate(group);
        let stepped_down = || {
            let summary = running.summary();
            !summary.is_leader || summary.term > status.term
        };
        let step_down_timeout = (TRANSFER_TIMEOUT + 2 * self.quorum_response_time(group)).min(timeout);
        if !wait_for(&running, step_down_timeout, stepped_down).await {
            tracing::debug!(group = %group, to = %to, "leadership transfer is stuck; trying the other voters");
            self.redirect_transfer(group, &running, to).await;
            if !stepped_down() {
                return Err(RaftGroupError::Timeout(group));
            }
        }
        let successor = || {
            let summary = running.summary();
            summary.leader.filter(|_| summary.term > status.term)
        };
        wait_for(&running, expires_at.saturating_duration_since(Instant::now()), || successor().is_some())
            .await;
        match successor() {
            Some((leader, _)) if leader == to => {
                probe.emit(|replica| InternalBrokerEvent::TransferDone { replica, to: to.0 });
                Ok(())
            }
            Some((_, leader)) => Err(RaftGroupError::TransferOvertaken { leader }),
            None => Err(RaftGroupError::Timeout(group)),
        }
    }

    /// Returns the failures of the broker's background tasks.
    pub fn task_failures(&self) -> &TaskFailures {
        self.0.links.tasks.failures()
    }

    fn check_transfer_target(
        &self,
        group: RaftGroupId,
        status: &RaftGroupStatus,
        to: ReplicaId,
    ) -> Result<(), RaftGroupError> {
        if !status.is_leader() {
            return Err(RaftGroupError::NotLeader(group));
        }
        let ineligible =
            |reason: &str| RaftGroupError::IneligibleTarget { group, to, reason: reason.to_owned() };
        let member = status.members.iter().find(|member| member.replica == to && member.is_voter);
        let member = member.ok_or_else(|| ineligible("the replica is not a voter"))?;
        if to == status.replica {
            return Err(ineligible("the replica is already the leader"));
        }
        if !self.0.links.is_alive(member.broker) {
            return Err(ineligible("the replica's broker is not alive"));
        }
        let matched = status.matched.get(&to).copied().flatten();
        let lag = status.last_index.unwrap_or(0).saturating_sub(matched.unwrap_or(0));
        if lag > MAX_TRANSFER_LAG { Err(ineligible("the replica is too far behind")) } else { Ok(()) }
    }

    /// Recovers from a stuck leadership transfer by asking the other live voters to take over, one at a time,
    /// until this replica is no longer the leader.
    async fn redirect_transfer(&self, group: RaftGroupId, running: &Arc<RunningGroup>, failed: ReplicaId) {
        let status = running.status();
        let others = status.members.iter().filter(|member| {
            member.is_voter
                && member.replica != failed
                && member.replica != status.replica
                && self.0.links.is_alive(member.broker)
        });
        for member in others {
            let Some(request) = running.transfer_request(member.replica) else { return };
            let frame = Frame::to_replica(FrameKind::Transfer, group.0, request.to, vec![request.encode()]);
            let link = self.0.links.link(member.broker);
            let response = link.call(TrafficClass::Control, frame, TRANSFER_TIMEOUT).await;
            if response.is_ok() && wait_for(running, TRANSFER_TIMEOUT, || !running.summary().is_leader).await
            {
                return;
            }
        }
    }

    /// Stops all groups, then the links.
    pub fn shutdown(&self, timeout: Duration) -> BoxFuture<'_, ()> {
        self.close_all(timeout).boxed()
    }

    async fn close_all(&self, timeout: Duration) {
        let stops = self.ids().into_iter().map(|group| self.close(group));
        let _ = tokio::time::timeout(timeout, futures::future::join_all(stops)).await;
        self.0.links.tasks.shutdown(timeout).await;
    }
}

/// Unregisters all services and groups when the transport's tasks stop or are aborted.
struct UnregisterGuard(Arc<PeerTransportState>);

impl Drop for UnregisterGuard {
    fn drop(&mut self) {
        self.0.unregister_all();
    }
}

/// Waits until a condition on a group's metrics holds. Returns false on timeout or if the group stops.
async fn wait_for(running: &Arc<RunningGroup>, timeout: Duration, condition: impl Fn() -> bool) -> bool {
    let wait = async {
        loop {
            // Subscribe before checking the condition, so that no change is missed.
            let changed = running.changed();
            if condition() {
                return true;
            }
            if !changed.await {
                return false;
            }
        }
    };
    tokio::time::timeout(timeout, wait).await.unwrap_or_else(|_| condition())
}

/// Notifies the election scheduler once the group has voters, then monitors the previously known leader. A
/// new replica has no voters until it is initialized or contacted by its leader.
pub(super) async fn monitor_new_group(
    group: u64,
    running: Arc<RunningGroup>,
    links: Arc<PeerTransportState>,
) {
    loop {
        let changed = running.changed();
        if running.summary().voters().next().is_some() {
            break;
        }
        if !changed.await {
            return;
        }
    }
    links.trigger_election(group, ElectionTrigger::NoLeader);
    verify_previous_leader(group, running, links).await;
}

/// Checks that the leader known from before the group was opened still exists. A leader sends a heartbeat as
/// soon as its link is up. If it stays silent while its broker is alive, it is no longer the leader, for
/// example because its disk was wiped while this broker was down. Without this check the group would wait for
/// it forever.
async fn verify_previous_leader(group: u64, running: Arc<RunningGroup>, links: Arc<PeerTransportState>) {
    let initial = running.summary();
    // There is nothing to wait for if this replica is the leader.
    let Some((_, broker)) = initial.leader.filter(|_| !initial.is_leader) else { return };
    let mut silent_checks = 0;
    while silent_checks < MAX_SILENT_CHECKS {
        tokio::time::sleep(LEADER_CHECK_INTERVAL).await;
        let summary = running.summary();
        if (summary.leader, summary.term) != (initial.leader, initial.term) || summary.fatal.is_some() {
            return;
        }
        if running.metrics.borrow_watched().last_leader_contact.is_some() {
            return;
        }
        silent_checks = if links.is_alive(broker) { silent_checks + 1 } else { 0 };
    }
    tracing::info!(group, broker = %broker, "the previous leader is not responding; scheduling an election");
    links.mark_leader_lost(group, initial.term);
    links.trigger_election(group, ElectionTrigger::NoLeader);
}

/// Reports a probe event each time this replica becomes leader.
async fn report_leadership(
    mut metrics: WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>,
    probe: ReplicaEventReporter,
) {
    let mut reported_term = None;
    loop {
        let (is_leader, term) = {
            let current = metrics.borrow_and_update();
            (current.state.is_leader(), current.vote.leader_id.term)
        };
        if is_leader && reported_term != Some(term) {
            probe.emit(|replica| InternalBrokerEvent::BecameLeader { replica, term });
        }
        reported_term = is_leader.then_some(term);
        if metrics.changed().await.is_err() {
            return;
        }
    }
}

/// Stops the broker if the WAL fails (I3), or if a leader contradicts its committed entries (I17).
async fn watch_wal(links: Arc<PeerTransportState>, wal: Wal) {
    let (stop, mut failed) = (links.tasks.token(), wal.watch_failure());
    tokio::select! {
        () = stop.cancelled() => {}
        () = links.conflicts.stop_on_conflict(&wal, &links.env.fatal) => {}
        Ok(reason) = failed.wait_for(Option::is_some) => {
            let reason = reason.clone().unwrap_or_default();
            links.env.fatal.stop(format!("the write-ahead log failed: {reason}"));
        }
    }
}
