//! The links to the other brokers, and the Raft groups and RPC services that this broker exposes to them.
//! Higher layers use this module through [`Peers`](super::peers::Peers).

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use disk::locked;
use futures::future::BoxFuture;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use wire::ids::BrokerId;

use super::identity::{Hello, LocalIdentity};
use super::peer_state::{PeerAddress, PeerConfig, PeerState};
use super::running_group::{GroupSummary, Ports};
use super::transport::frame::{FRAME_MAX, HEADER_LEN};
use super::transport::link::{Link, Target};
use crate::runtime::Seams;

/// Maximum size of an RPC request or response body, in bytes.
pub const CALL_MAX: usize = FRAME_MAX - HEADER_LEN;

/// Why the election scheduler should check a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Nudge {
    /// The group may have no leader: it was just opened, its leader is silent, or its candidate cannot win.
    NoLeader,
    /// A voter that follows another leader rejected the local candidate, although the candidate's log is up
    /// to date.
    Refused,
}

/// Reserved space in the WAL; released when dropped.
pub(crate) type Room = Box<dyn std::any::Any + Send>;
/// Waits until the WAL has space for this many bytes.
pub(crate) type Budget = Arc<dyn Fn(usize) -> BoxFuture<'static, Room> + Send + Sync>;

/// A service that handles RPCs from peers. SEAM: one implementation per service.
pub trait PeerService: Send + Sync + 'static {
    /// Handles one request. An `Err` reaches the caller as [`super::PeerError::Rejected`].
    fn handle(&self, from: Arc<Hello>, body: Bytes) -> BoxFuture<'static, Result<Bytes, String>>;
}

/// State shared by the inbound sessions, the Raft groups and the election scheduler.
pub(crate) struct PeerLinks {
    state: Arc<PeerState>,
    pub(crate) ports: Ports,
    pub(crate) budget: Budget,
    services: Mutex<BTreeMap<u8, Arc<dyn PeerService>>>,
    links: Mutex<Links>,
    /// Groups whose leader died or restarted, with that leader's term. See the `elections` module.
    lost_leaders: Mutex<BTreeMap<u64, u64>>,
    /// Groups in which another voter has a longer log and should become leader, with the time at which that
    /// was observed.
    outranked: Mutex<BTreeMap<u64, Instant>>,
    /// Queue of groups for the election scheduler to check.
    nudges: mpsc::Sender<(u64, Nudge)>,
}

#[derive(Default)]
struct Links {
    brokers: BTreeMap<BrokerId, Arc<Link>>,
    /// Links to seeds, by address.
    seeds: BTreeMap<String, Arc<Link>>,
}

/// Gives access to the state shared with the links.
impl std::ops::Deref for PeerLinks {
    type Target = PeerState;
    fn deref(&self) -> &PeerState {
        &self.state
    }
}

impl PeerLinks {
    pub(crate) fn new(
        seams: Seams,
        identity: watch::Receiver<Arc<LocalIdentity>>,
        config: PeerConfig,
        budget: Budget,
        nudges: mpsc::Sender<(u64, Nudge)>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::new(PeerState::new(seams, identity, config)),
            ports: Ports::default(),
            budget,
            services: Mutex::default(),
            links: Mutex::default(),
            lost_leaders: Mutex::default(),
            outranked: Mutex::default(),
            nudges,
        })
    }

    /// Runs the failure detector until the task scope is cancelled.
    pub(crate) fn watch_silence(&self) -> impl Future<Output = ()> + Send + use<> {
        self.state.clone().watch_silence()
    }

    /// Records the address from a peer's handshake, which the metadata image may not have yet, and opens a
    /// link to the peer.
    pub(crate) fn learned(self: &Arc<Self>, hello: &Hello) {
        if self.learn_address(hello) {
            // Heartbeats must flow in both directions.
            drop(self.link(hello.broker_id));
        }
    }

    /// Sets the addresses of the cluster's brokers. Closes links to brokers that left.
    pub(crate) fn set_directory(self: &Arc<Self>, brokers: BTreeMap<BrokerId, PeerAddress>) {
        let all: Vec<BrokerId> = brokers.keys().copied().collect();
        for broker in self.set_addresses(brokers) {
            let link = locked(&self.links).brokers.remove(&broker);
            if let Some(link) = link {
                link.abandon();
            }
            self.liveness.forget(broker);
            self.time.forget(broker);
        }
        let me = self.me();
        all.into_iter().filter(|broker| *broker != me).for_each(|broker| drop(self.link(broker)));
    }

    /// Returns the link to a broker, opening it if necessary.
    pub(crate) fn link(self: &Arc<Self>, broker: BrokerId) -> Arc<Link> {
        let mut links = locked(&self.links);
        if let Some(link) = links.brokers.get(&broker) {
            return link.clone();
        }
        let link = Arc::new(Link::new(Target::Broker(broker)));
        links.brokers.insert(broker, link.clone());
        drop(links);
        self.liveness.expect(broker);
        self.tasks.spawn("peer-link", u64::from(broker.0), self.clone().keep(link.clone()));
        link
    }

    /// Returns the link to the broker at `addr`, opening it if necessary.
    pub(crate) fn seed(self: &Arc<Self>, addr: &str) -> Arc<Link> {
        let mut links = locked(&self.links);
        if let Some(link) = links.seeds.get(addr) {
            link.use_again();
            return link.clone();
        }
        let link = Arc::new(Link::new(Target::Address(addr.to_owned())));
        links.seeds.insert(addr.to_owned(), link.clone());
        drop(links);
        let (links, addr, kept) = (self.clone(), addr.to_owned(), link.clone());
        self.tasks.spawn("peer-seed", 0, async move {
            links.clone().keep(kept).await;
            locked(&links.links).seeds.remove(&addr);
        });
        link
    }

    /// Keeps a link open while it is needed.
    async fn keep(self: Arc<Self>, link: Arc<Link>) {
        let state = self.state.clone();
        link.run(state, move |hello: &Hello| self.learned(hello)).await;
    }

    /// Registers the handler for a service number, replacing any previous handler.
    pub(crate) fn offer(&self, service: u8, handler: Arc<dyn PeerService>) {
        locked(&self.services).insert(service, handler);
    }

    pub(crate) async fn serve_call(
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
        let answer = handler.handle(from.clone(), body).await?;
        if answer.len() > CALL_MAX { Err("response is too large".to_owned()) } else { Ok(answer) }
    }

    /// Returns true if the local voter may ignore its leader's lease, because the local failure detector has
    /// declared the leader's broker dead or the leader of the current term is known to be lost.
    pub(crate) fn waives_lease(&self, group: u64, summary: &GroupSummary) -> bool {
        if summary.leading {
            return false;
        }
        let Some((_, broker)) = summary.leader else { return false };
        self.is_dead(broker) || self.lost_leader(group, summary.term)
    }

    pub(crate) fn lost_leader(&self, group: u64, term: u64) -> bool {
        locked(&self.lost_leaders).get(&group) == Some(&term)
    }

    pub(crate) fn note_lost_leader(&self, group: u64, term: u64) {
        locked(&self.lost_leaders).insert(group, term);
    }

    pub(crate) fn adopted(&self, group: u64) {
        locked(&self.lost_leaders).remove(&group);
        locked(&self.outranked).remove(&group);
    }

    /// Records that a voter rejected the local candidate because the voter's log is longer.
    pub(crate) fn outranked(&self, group: u64) {
        locked(&self.outranked).insert(group, Instant::now());
    }

    /// Returns true if a voter with a longer log rejected the local candidate within `window`.
    pub(crate) fn is_outranked(&self, group: u64, within: Duration) -> bool {
        locked(&self.outranked).get(&group).is_some_and(|at| at.elapsed() < within)
    }

    /// Asks the election scheduler to check a group now. If the queue is full, the next sweep finds the
    /// group.
    pub(crate) fn nudge(&self, group: u64, why: Nudge) {
        let _ = self.nudges.try_send((group, why));
    }
}
