//! The links to the other brokers, and the Raft groups and RPC services that this broker exposes to them.
//! Higher layers use this module through [`Peers`](crate::raft::Peers).

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use disk::locked;
use futures::future::BoxFuture;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use wire::ids::BrokerId;

use super::handshake::{Hello, LocalIdentity};
use super::state::{PeerAddressAndDirectoryId, PeerHeartbeatConfig, SharedPeerContext};
use crate::raft::running_group::{GroupElectionView, RunningGroupTable};
use crate::raft::transport::follower_pacing::FollowerPacing;
use crate::raft::transport::frame::{HEADER_LEN, MAX_FRAME_BYTES};
use crate::raft::transport::outbound_link::{LinkTarget, OutboundPeerLink};
use crate::runtime::Env;

/// Maximum size of an RPC request or response body, in bytes.
pub const MAX_RPC_BYTES: usize = MAX_FRAME_BYTES - HEADER_LEN;

/// Why the election scheduler should check a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ElectionTrigger {
    /// The group may have no leader: it was just opened, its leader is silent, or its candidate cannot win.
    NoLeader,
    /// A voter that follows another leader rejected the local candidate, although the candidate's log is up
    /// to date.
    VoteRejected,
}

/// Reserved space in the WAL; released when dropped.
pub(crate) type WalReservation = Box<dyn std::any::Any + Send>;
/// Waits until the WAL has space for this many bytes.
pub(crate) type ReserveWalSpaceFn = Arc<dyn Fn(usize) -> BoxFuture<'static, WalReservation> + Send + Sync>;

/// A service that handles RPCs from peers. There is one implementation per service.
pub trait PeerService: Send + Sync + 'static {
    /// Handles one request. An `Err` reaches the caller as [`crate::raft::PeerRpcError::Rejected`].
    fn handle(&self, from: Arc<Hello>, body: Bytes) -> BoxFuture<'static, Result<Bytes, String>>;
}

/// State shared by the inbound sessions, the Raft groups and the election scheduler.
pub struct PeerTransportState {
    pub(crate) state: Arc<SharedPeerContext>,
    pub(crate) groups: RunningGroupTable,
    pub(crate) reserve_wal: ReserveWalSpaceFn,
    pub(crate) follower_pacing: FollowerPacing,
    services: Mutex<BTreeMap<u8, Arc<dyn PeerService>>>,
    links: Mutex<LinkTable>,
    /// Groups whose leader is known to be lost even if its broker is alive, with that leader's term. See the
    /// `election_scheduler` module.
    lost_leaders: Mutex<BTreeMap<u64, u64>>,
    /// Groups in which another voter has a longer log and should become leader, with the time at which that
    /// was observed.
    outranked: Mutex<BTreeMap<u64, Instant>>,
    /// Queue of groups for the election scheduler to check.
    election_triggers: mpsc::Sender<(u64, ElectionTrigger)>,
}

#[derive(Default)]
struct LinkTable {
    brokers: BTreeMap<BrokerId, Arc<OutboundPeerLink>>,
    /// Links to seeds, by address.
    seeds: BTreeMap<String, Arc<OutboundPeerLink>>,
}

/// Gives access to the state shared with the links.
impl std::ops::Deref for PeerTransportState {
    type Target = SharedPeerContext;
    fn deref(&self) -> &SharedPeerContext {
        &self.state
    }
}

impl PeerTransportState {
    pub(crate) fn new(
        env: Env,
        identity: watch::Receiver<Arc<LocalIdentity>>,
        config: PeerHeartbeatConfig,
        reserve_wal: ReserveWalSpaceFn,
        election_triggers: mpsc::Sender<(u64, ElectionTrigger)>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::new(SharedPeerContext::new(env, identity, config)),
            groups: RunningGroupTable::default(),
            reserve_wal,
            follower_pacing: FollowerPacing::default(),
            services: Mutex::default(),
            links: Mutex::default(),
            lost_leaders: Mutex::default(),
            outranked: Mutex::default(),
            election_triggers,
        })
    }

    /// Records the address from a peer's handshake, which the metadata image may not have yet, and opens a
    /// link to the peer.
    pub(crate) fn learn_peer(self: &Arc<Self>, hello: &Hello) {
        if self.learn_address(hello) {
            // Heartbeats must flow in both directions.
            self.link(hello.broker_id).skip_backoff();
        }
    }

    /// Sets the addresses of the cluster's brokers. Closes links to brokers that left.
    pub(crate) fn set_brokers(self: &Arc<Self>, brokers: BTreeMap<BrokerId, PeerAddressAndDirectoryId>) {
        let broker_ids: Vec<BrokerId> = brokers.keys().copied().collect();
        for broker in self.set_addresses(brokers) {
            let link = locked(&self.links).brokers.remove(&broker);
            if let Some(link) = link {
                link.close();
            }
            self.failure_detector.remove_peer(broker);
            self.time.remove_peer(broker);
            self.performance.remove_peer(broker);
            self.service.remove_peer(broker);
            self.conflicts.record_peer(broker, false);
        }
        let local_id = self.local_id();
        broker_ids
            .into_iter()
            .filter(|broker| *broker != local_id)
            .for_each(|broker| drop(self.link(broker)));
    }

    /// Returns the link to a broker, opening it if necessary.
    pub(crate) fn link(self: &Arc<Self>, broker: BrokerId) -> Arc<OutboundPeerLink> {
        let mut links = locked(&self.links);
        if let Some(link) = links.brokers.get(&broker) {
            return link.clone();
        }
        let link = Arc::new(OutboundPeerLink::new(LinkTarget::Broker(broker)));
        links.brokers.insert(broker, link.clone());
        drop(links);
        self.failure_detector.monitor(broker);
        self.tasks.spawn("peer-link", self.clone().run_link(link.clone()));
        link
    }

    /// Expedites the metadata appends to one broker, or to all brokers.
    pub(crate) fn expedite_metadata(&self, broker: Option<BrokerId>) {
        let links = locked(&self.links);
        let selected = links.brokers.iter().filter(|(id, _)| broker.is_none_or(|broker| broker == **id));
        selected.for_each(|(_, link)| link.learner_pacer.expedite());
    }

    /// Returns the link to the broker at `addr`, opening it if necessary.
    pub(crate) fn seed_link(self: &Arc<Self>, addr: &str) -> Arc<OutboundPeerLink> {
        let mut links = locked(&self.links);
        if let Some(link) = links.seeds.get(addr) {
            link.mark_used();
            return link.clone();
        }
        let link = Arc::new(OutboundPeerLink::new(LinkTarget::Address(addr.to_owned())));
        links.seeds.insert(addr.to_owned(), link.clone());
        drop(links);
        let (links, addr, task_link) = (self.clone(), addr.to_owned(), link.clone());
        self.tasks.spawn("peer-seed", async move {
            links.clone().run_link(task_link).await;
            locked(&links.links).seeds.remove(&addr);
        });
        link
    }

    /// Keeps a link open while it is needed.
    async fn run_link(self: Arc<Self>, link: Arc<OutboundPeerLink>) {
        let state = self.state.clone();
        link.run(state, move |hello: &Hello| self.learn_peer(hello)).await;
    }

    /// Registers the handler for a service number, replacing any previous handler.
    pub(crate) fn register_service(&self, service: u8, handler: Arc<dyn PeerService>) {
        locked(&self.services).insert(service, handler);
    }

    /// Drops all services and groups. They refer back to this state, which would keep a stopped broker in memory.
    pub(crate) fn unregister_all(&self) {
        let services = std::mem::take(&mut *locked(&self.services));
        drop((services, self.groups.take_all()));
    }

    pub(crate) async fn handle_rpc(
        &self,
        service: u64,
        from: &Arc<Hello>,
        body: Bytes,
    ) -> Result<Bytes, String> {
        let handler =
            u8::try_from(service).ok().and_then(|number| locked(&self.services).get(&number).cloned());
        let Some(handler) = handler else {
            return Err(format!("service {service} is not registered on this broker"));
        };
        let response = handler.handle(from.clone(), body).await?;
        if response.len() > MAX_RPC_BYTES { Err("response is too large".to_owned()) } else { Ok(response) }
    }

    /// Returns true if the local voter may ignore its leader's lease, because the leader's broker is dead or has
    /// withdrawn, or the leader of the current term is known to be lost.
    pub(crate) fn can_ignore_lease(&self, group: u64, summary: &GroupElectionView) -> bool {
        if summary.is_leader {
            return false;
        }
        let Some((_, broker)) = summary.leader else { return false };
        !self.service_state(broker).serves_clients() || self.is_leader_lost(group, summary.term)
    }

    /// Returns true if a candidate has withdrawn, and the group has a leader that serves clients. The candidate merely
    /// cannot reach that leader, and an idle leader has no lease to protect it.
    pub(crate) fn is_disruptive_candidate(
        &self,
        candidate: BrokerId,
        group: u64,
        summary: &GroupElectionView,
    ) -> bool {
        self.service_state(candidate).withdrawal().is_some()
            && summary.leader.is_some_and(|(_, leader)| self.service_state(leader).serves_clients())
            && !self.is_leader_lost(group, summary.term)
    }

    pub(crate) fn is_leader_lost(&self, group: u64, term: u64) -> bool {
        locked(&self.lost_leaders).get(&group) == Some(&term)
    }

    pub(crate) fn mark_leader_lost(&self, group: u64, term: u64) {
        locked(&self.lost_leaders).insert(group, term);
        self.groups.activate(group);
    }

    pub(crate) fn clear_election_state(&self, group: u64) {
        locked(&self.lost_leaders).remove(&group);
        locked(&self.outranked).remove(&group);
    }

    /// Records that a voter rejected the local candidate because the voter's log is longer.
    pub(crate) fn mark_outranked(&self, group: u64) {
        locked(&self.outranked).insert(group, Instant::now());
    }

    /// Returns true if a voter with a longer log rejected the local candidate within `window`.
    pub(crate) fn is_outranked(&self, group: u64, window: Duration) -> bool {
        locked(&self.outranked).get(&group).is_some_and(|at| at.elapsed() < window)
    }

    /// Asks the election scheduler to check a group now. If the queue is full, the next sweep finds the
    /// group.
    pub(crate) fn trigger_election(&self, group: u64, trigger: ElectionTrigger) {
        if self.election_triggers.try_send((group, trigger)).is_err() {
            self.groups.activate(group);
        }
    }
}
