//! Manages the Raft groups of this broker: opening, closing, status queries and leadership transfer.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::alias::WatchReceiverOf;
use raft_store::{GroupSpec, Wal};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use uuid::Uuid;
use wire::ids::{RaftGroupId, ReplicaId};

use super::acceptor;
use super::barred::Barred;
use super::elections::Elections;
use super::error::GroupError;
use super::identity::LocalIdentity;
use super::machine::{Group, Machine};
use super::peer_links::{Nudge, PeerLinks, Room};
use super::peer_state::PeerConfig;
use super::peers::Peers;
use super::running_group::RunningGroup;
use super::snapshot::SnapshotExchange;
use super::status::GroupStatus;
use super::transport::connection::TrafficClass;
use super::transport::frame::{Frame, Kind};
use super::transport::network::GroupNetwork;
use super::types::{Profile, Types};
use crate::runtime::{Listener, ProbeEvent, ReplicaProbe, Seams};

/// Capacity of the queue of election triggers.
const OPENED_MAX: usize = 16 << 10;
/// A leadership transfer that takes longer is considered stuck: its target has died, and the old leader would
/// reject writes forever.
const TRANSFER_PATIENCE: Duration = Duration::from_secs(1);
/// Interval between checks for contact from the leader that a replica knew before it was reopened. The leader
/// is considered lost after `MAX_SILENT_CHECKS` consecutive checks that find it silent while its broker is
/// alive.
const LOOK_FOR_LEADER: Duration = Duration::from_secs(1);
const SILENT_LOOKS: u32 = 3;
/// Maximum number of entries by which the target may lag when a leadership transfer starts. It catches up
/// during the transfer.
const TRANSFER_LAG_MAX: u64 = 1_000;
/// Approximate number of bytes that a group reapplies when it opens after an unclean shutdown.
const REAPPLIED_BYTES: usize = 1 << 20;
/// Timeout for a quorum to renew the leader lease. Waiting longer does not help.
const WARM_PATIENCE: Duration = Duration::from_millis(500);

/// Parameters for opening a Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenGroup {
    /// The group to open.
    pub group: RaftGroupId,
    /// The local replica of the group.
    pub replica: ReplicaId,
    /// The group's timing profile.
    pub profile: Profile,
    /// Topic id; nil for the metadata group.
    pub topic: Uuid,
    /// Partition number.
    pub partition: u32,
    /// Replicas whose messages are rejected.
    pub barred: Barred,
}

/// All Raft groups of a broker, with the WAL, peer links and failure detector that they share. Cheap to
/// clone.
#[derive(Clone)]
pub struct Groups(Arc<Inner>);

struct Inner {
    links: Arc<PeerLinks>,
    wal: Wal,
}

impl Groups {
    /// Starts the peer listener, the failure detector and the election scheduler. Groups are opened
    /// afterwards.
    #[must_use]
    pub fn start(
        seams: &Seams,
        wal: Wal,
        identity: watch::Receiver<Arc<LocalIdentity>>,
        listener: Box<dyn Listener>,
        config: PeerConfig,
    ) -> Self {
        let budget = wal.budget().clone();
        let room = move |bytes: usize| {
            let budget = budget.clone();
            async move {
                let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
                Box::new(budget.acquire(bytes).await) as Room
            }
            .boxed()
        };
        let (nudges, queue) = mpsc::channel(OPENED_MAX);
        let links = PeerLinks::new(seams.clone(), identity, config, Arc::new(room), nudges);
        let tasks = &links.tasks;
        tasks.spawn("peer-listener", 0, acceptor::listen(links.clone(), listener));
        tasks.spawn("peer-silence", 0, links.watch_silence());
        tasks.spawn("elections", 0, Elections::new(links.clone(), queue).run());
        tasks.spawn("wal-watch", 0, watch_wal(links.clone(), wal.failed()));
        Self(Arc::new(Inner { links, wal }))
    }

    pub(super) fn links(&self) -> &Arc<PeerLinks> {
        &self.0.links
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
    /// [`GroupError::AlreadyOpen`] if the group is already running, [`GroupError::Wal`] if the WAL has no
    /// usable log for this replica, or [`GroupError::Stopped`] if openraft cannot start from the stored
    /// state.
    pub async fn open(
        &self,
        spec: OpenGroup,
        state_machine: Machine,
        snapshots: Arc<dyn SnapshotExchange>,
    ) -> Result<Group, GroupError> {
        let OpenGroup { group, replica, profile, topic, partition, barred } = spec;
        if self.0.links.ports.get(group.0).is_some() {
            return Err(GroupError::Open(group));
        }
        let wal_error = |source| GroupError::Wal { group, source };
        // Required even if the WAL already lists the log: an earlier attempt to create it may still be in
        // progress, or may have failed.
        let spec = GroupSpec { group: group.0, replica: replica.0, topic, partition };
        self.0.wal.create_group(spec).await.map_err(wal_error)?;
        let mut log = self.0.wal.log(group.0, replica.0).map_err(wal_error)?;
        if snapshots.admits(REAPPLIED_BYTES).is_err() {
            log = log.without_committed();
        }
        let stopped = |reason: String| GroupError::Stopped { group, reason };
        let config = profile.config().map_err(|error| stopped(error.to_string()))?;
        let links = self.0.links.clone();
        let network = GroupNetwork { links, group: group.0, me: replica.0, snapshots: snapshots.clone() };
        let tasks = self.0.links.tasks.child("group");
        let raft = tasks
            .owning(openraft::Raft::new(replica.0, config, network, log, state_machine))
            .await
            .map_err(|fatal| stopped(fatal.to_string()))?;
        let metrics = raft.metrics();
        let probe = self.0.links.seams.probe.of_replica(group.0, replica.0);
        if probe.listens() {
            tasks.spawn("leads", group.0, tell_leading(raft.server_metrics(), probe.clone()));
        }
        let port = Arc::new(RunningGroup {
            group: group.0,
            raft: raft.clone(),
            snapshots,
            metrics,
            tasks: tasks.clone(),
            receiving: tokio::sync::Mutex::default(),
            probe,
            last_hand_over: Mutex::default(),
            fatal: self.0.links.seams.fatal.clone(),
            barred,
        });
        if !self.0.links.ports.insert(group.0, port.clone()) {
            port.stop().await;
            return Err(GroupError::Open(group));
        }
        tasks.spawn("group-birth", group.0, announce(group.0, port, self.0.links.clone()));
        Ok(raft)
    }

    /// Stops a group and unregisters it, but keeps its log. Does nothing if the group is not running.
    pub async fn close(&self, group: RaftGroupId) {
        if let Some(port) = self.0.links.ports.remove(group.0) {
            self.0.links.adopted(group.0);
            port.stop().await;
        }
    }

    /// Stops a group and deletes its log, durably. The caller removes the replica's directory.
    ///
    /// # Errors
    /// [`GroupError::Wal`], if the WAL holds another replica's log or failed.
    pub async fn delete(&self, group: RaftGroupId, replica: ReplicaId) -> Result<(), GroupError> {
        self.close(group).await;
        let deleted = self.0.wal.delete_group(group.0, replica.0).await;
        deleted.map_err(|source| GroupError::Wal { group, source })
    }

    /// Returns the status of a group, or `None` if it is not running on this broker.
    #[must_use]
    pub fn status(&self, group: RaftGroupId) -> Option<GroupStatus> {
        self.0.links.ports.get(group.0).map(|port| port.status())
    }

    /// Returns the IDs of the groups that are running on this broker.
    #[must_use]
    pub fn ids(&self) -> Vec<RaftGroupId> {
        self.0.links.ports.ids()
    }

    pub(super) fn port(&self, group: RaftGroupId) -> Result<Arc<RunningGroup>, GroupError> {
        self.0.links.ports.get(group.0).ok_or(GroupError::NotHere(group))
    }

    /// Ensures that the leader lease is valid before a write, because an idle leader does not renew it.
    /// Returns immediately if a quorum acknowledged the leader recently; otherwise takes one round trip.
    ///
    /// # Errors
    /// [`GroupError::NotRunning`], [`GroupError::NotLeader`], or [`GroupError::Timeout`] if no quorum
    /// responds.
    pub async fn ensure_warm(&self, group: RaftGroupId, profile: Profile) -> Result<(), GroupError> {
        let port = self.port(group)?;
        let fresh =
            |port: &Arc<RunningGroup>| port.quorum_age_ms().is_some_and(|age| age < profile.lease_ms() / 2);
        if fresh(&port) {
            return Ok(());
        }
        let summary = port.summary();
        if !summary.leading {
            return Err(GroupError::NotLeader(group));
        }
        if summary.voters().count() == 1 {
            return Ok(());
        }
        port.beat().await;
        let warm = wait_for(&port, WARM_PATIENCE, || fresh(&port)).await;
        if warm { Ok(()) } else { Err(GroupError::Timeout(group)) }
    }

    /// Transfers leadership to a live voter that is nearly caught up. If the transfer gets stuck, the other
    /// live voters are asked to take over instead, because a leader that waits for a dead successor rejects
    /// writes forever.
    ///
    /// # Errors
    /// [`GroupError::NotRunning`], [`GroupError::NotLeader`], [`GroupError::IneligibleTarget`], or
    /// [`GroupError::Timeout`] if the target did not become leader in time.
    pub async fn transfer(
        &self,
        group: RaftGroupId,
        to: ReplicaId,
        deadline: Duration,
    ) -> Result<(), GroupError> {
        let port = self.port(group)?;
        self.check_fit(group, &port.status(), to)?;
        let until = Instant::now() + deadline;
        let probe = self.0.links.seams.probe.of_replica(group.0, port.me());
        probe.note(|of| ProbeEvent::TransferBegun { of, to: to.0 });
        port.hand_over(to).await;
        let led_by_other = || !port.summary().leading;
        if wait_for(&port, TRANSFER_PATIENCE.min(deadline), led_by_other).await {
            let arrived = || port.summary().leader.is_some_and(|(leader, _)| leader == to);
            let left = until.saturating_duration_since(Instant::now());
            return if wait_for(&port, left, arrived).await {
                probe.note(|of| ProbeEvent::TransferDone { of, to: to.0 });
                Ok(())
            } else {
                Err(GroupError::Timeout(group))
            };
        }
        tracing::warn!(group = %group, to = %to, "leadership transfer is stuck; trying the other voters");
        self.redirect_hand_over(group, &port, to).await;
        Err(GroupError::Timeout(group))
    }

    fn check_fit(&self, group: RaftGroupId, status: &GroupStatus, to: ReplicaId) -> Result<(), GroupError> {
        if !status.is_leader() {
            return Err(GroupError::NotLeader(group));
        }
        let unfit = |reason: &str| GroupError::Unfit { group, to, reason: reason.to_owned() };
        let member = status.members.iter().find(|member| member.replica == to && member.votes);
        let member = member.ok_or_else(|| unfit("the replica is not a voter"))?;
        if to == status.replica {
            return Err(unfit("the replica is already the leader"));
        }
        if !self.0.links.is_alive(member.broker) {
            return Err(unfit("the replica's broker is not alive"));
        }
        let matched = status.matched.get(&to).copied().flatten();
        let lag = status.last_index.unwrap_or(0).saturating_sub(matched.unwrap_or(0));
        if lag > TRANSFER_LAG_MAX { Err(unfit("the replica is too far behind")) } else { Ok(()) }
    }

    /// Recovers from a stuck leadership transfer by asking the other live voters to take over, one at a time,
    /// until this replica is no longer the leader.
    async fn redirect_hand_over(&self, group: RaftGroupId, port: &Arc<RunningGroup>, failed: ReplicaId) {
        let status = port.status();
        let others = status.members.iter().filter(|member| {
            member.votes
                && member.replica != failed
                && member.replica != status.replica
                && self.0.links.is_alive(member.broker)
        });
        for member in others {
            let Some(request) = port.transfer_request(member.replica) else { return };
            let frame = Frame::to_replica(Kind::Transfer, group.0, request.to, vec![request.encode()]);
            let link = self.0.links.link(member.broker);
            let asked = link.call(TrafficClass::Control, frame, TRANSFER_PATIENCE).await;
            if asked.is_ok() && wait_for(port, TRANSFER_PATIENCE, || !port.summary().leading).await {
                return;
            }
        }
    }

    /// Stops all groups, then the links.
    pub fn shutdown(&self, deadline: Duration) -> BoxFuture<'_, ()> {
        self.close_all(deadline).boxed()
    }

    async fn close_all(&self, deadline: Duration) {
        let stops = self.ids().into_iter().map(|group| self.close(group));
        let _ = tokio::time::timeout(deadline, futures::future::join_all(stops)).await;
        self.0.links.tasks.shutdown(deadline).await;
    }
}

/// Waits until a condition on a group's metrics holds. Returns false on timeout or if the group stops.
async fn wait_for(port: &Arc<RunningGroup>, patience: Duration, holds: impl Fn() -> bool) -> bool {
    let waiting = async {
        loop {
            // Subscribe before checking the condition, so that no change is missed.
            let changed = port.changed();
            if holds() {
                return true;
            }
            if !changed.await {
                return false;
            }
        }
    };
    tokio::time::timeout(patience, waiting).await.unwrap_or_else(|_| holds())
}

/// Notifies the election scheduler once the group has voters, then monitors the previously known leader. A
/// new replica has no voters until it is initialized or contacted by its leader.
async fn announce(group: u64, port: Arc<RunningGroup>, links: Arc<PeerLinks>) {
    loop {
        let changed = port.changed();
        if port.summary().voters().next().is_some() {
            break;
        }
        if !changed.await {
            return;
        }
    }
    links.nudge(group, Nudge::NoLeader);
    await_leader(group, port, links).await;
}

/// Checks that the leader known from before the group was opened still exists. A leader sends a heartbeat as
/// soon as its link is up. If it stays silent while its broker is alive, it is no longer the leader, for
/// example because its disk was wiped while this broker was down. Without this check the group would wait for
/// it forever.
async fn await_leader(group: u64, port: Arc<RunningGroup>, links: Arc<PeerLinks>) {
    let (opened, remembered) = (Instant::now(), port.summary());
    // There is nothing to wait for if this replica is the leader.
    let Some((_, broker)) = remembered.leader.filter(|_| !remembered.leading) else { return };
    let mut silent = 0;
    while silent < SILENT_LOOKS {
        tokio::time::sleep(LOOK_FOR_LEADER).await;
        let summary = port.summary();
        if (summary.leader, summary.term) != (remembered.leader, remembered.term) || summary.fatal.is_some() {
            return;
        }
        if port.leader_silence().await < opened.elapsed() {
            return;
        }
        silent = if links.is_alive(broker) { silent + 1 } else { 0 };
    }
    tracing::info!(group, broker = %broker, "previous leader is silent; scheduling an election");
    links.note_lost_leader(group, remembered.term);
    links.nudge(group, Nudge::NoLeader);
}

/// Reports a probe event each time this replica becomes leader.
async fn tell_leading(mut metrics: WatchReceiverOf<Types, RaftServerMetrics<Types>>, probe: ReplicaProbe) {
    let mut told = None;
    loop {
        let (leads, term) = {
            let now = metrics.borrow_and_update();
            (now.state.is_leader(), now.vote.leader_id.term)
        };
        if leads && told != Some(term) {
            probe.note(|of| ProbeEvent::Leads { of, term });
        }
        told = leads.then_some(term);
        if metrics.changed().await.is_err() {
            return;
        }
    }
}

/// Stops the broker if the WAL fails (I3).
async fn watch_wal(links: Arc<PeerLinks>, mut failed: watch::Receiver<Option<String>>) {
    let stop = links.tasks.token();
    tokio::select! {
        () = stop.cancelled() => {}
        Ok(reason) = failed.wait_for(Option::is_some) => {
            let reason = reason.clone().unwrap_or_default();
            links.seams.fatal.stop(format!("the write-ahead log failed: {reason}"));
        }
    }
}
