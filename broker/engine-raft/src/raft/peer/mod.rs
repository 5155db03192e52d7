//! The interface to other brokers that higher layers use: addresses, handshakes, liveness and RPCs.

pub(crate) mod acceptor;
pub(crate) mod advertised_listeners;
pub(crate) mod disk_status;
pub(crate) mod failure_detector;
pub(crate) mod handshake;
pub(crate) mod incarnation_check;
pub(crate) mod link_direction;
pub(crate) mod partner_table;
pub(crate) mod peer_registry;
pub(crate) mod state;
mod wal_witness;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::Instant;
use wire::ids::{BrokerId, RaftGroupId};

use super::clock::cluster_time::ClusterTime;
use super::clock::persisted_time;
use super::error::PeerRpcError;
use super::transport::connection::TrafficClass;
use super::transport::frame::{Frame, FrameKind};
use crate::raft::demotion::table::{LocalPerformance, MAX_ROUND_TRIP};
use crate::raft::peer::disk_status::DiskStatus;
use crate::raft::service::state::ServiceState;
use crate::raft::service::table::BrokenLink;
use failure_detector::{PeerHealth, PeerLiveness};
use handshake::Hello;
use incarnation_check::KnownIncarnations;
use peer_registry::{MAX_RPC_BYTES, PeerService, PeerTransportState};
use state::PeerAddressAndDirectoryId;

/// Backoff between attempts to reach a seed.
const SEED_RETRY_BACKOFF: Duration = Duration::from_millis(50);

/// A handle for communicating with the other brokers. Cheap to clone.
#[derive(Clone)]
pub struct Peers(pub(crate) Arc<PeerTransportState>);

impl Peers {
    /// Sets the addresses of the cluster's brokers, from the metadata image. Closes links to brokers that
    /// left.
    pub fn set_brokers(&self, brokers: BTreeMap<BrokerId, PeerAddressAndDirectoryId>) {
        self.0.set_brokers(brokers);
    }

    /// Raises the cluster's feature level. Brokers that do not support it are rejected from then on.
    pub fn set_feature_level(&self, level: u32) {
        self.0.set_feature_level(level);
    }

    /// Sets whether this broker has just restarted and may have missed metadata changes that affect its
    /// partitions. While this is set, up to a timeout, its partition replicas do not start elections.
    pub fn set_awaiting_metadata(&self, awaiting: bool) {
        self.0.set_awaiting_metadata(awaiting);
    }

    /// Sends an RPC to a service on another broker of the cluster. Fails immediately if the link is down.
    ///
    /// # Errors
    /// Any [`PeerRpcError`]. Only [`PeerRpcError::Timeout`] leaves it unknown whether the request was processed.
    pub async fn call(
        &self,
        broker: BrokerId,
        service: u8,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, PeerRpcError> {
        let frame = call_frame(service, body)?;
        self.monitor_closely(broker);
        self.0.link(broker).call(TrafficClass::Control, frame, timeout).await
    }

    /// Like [`Peers::call`], but for large or slow requests. Uses the bulk connection, so that votes and
    /// heartbeats are never queued behind them.
    ///
    /// # Errors
    /// Same as [`Peers::call`].
    pub async fn call_bulk(
        &self,
        broker: BrokerId,
        service: u8,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, PeerRpcError> {
        let frame = call_frame(service, body)?;
        self.monitor_closely(broker);
        self.0.link(broker).call(TrafficClass::Bulk, frame, timeout).await
    }

    /// Like [`Peers::call_bulk`], for a response with many records. The timeout starts again while a slow link makes
    /// progress, up to twenty times.
    ///
    /// # Errors
    /// Same as [`Peers::call`].
    pub async fn transfer(
        &self,
        broker: BrokerId,
        service: u8,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, PeerRpcError> {
        let frame = call_frame(service, body)?;
        self.monitor_closely(broker);
        self.0.link(broker).transfer(frame, timeout).await
    }

    /// Sends an RPC to a service on the broker at `host:port`, such as a seed. Connects first if necessary.
    ///
    /// # Errors
    /// Same as [`Peers::call`].
    pub async fn call_addr(
        &self,
        addr: &str,
        service: u8,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, PeerRpcError> {
        let expires_at = Instant::now() + timeout;
        let frame = call_frame(service, body)?;
        loop {
            let remaining = expires_at.saturating_duration_since(Instant::now());
            match self.0.seed_link(addr).call(TrafficClass::Control, frame.clone(), remaining).await {
                Err(PeerRpcError::Unreachable(_)) if remaining > SEED_RETRY_BACKOFF => {
                    tokio::time::sleep(SEED_RETRY_BACKOFF).await
                }
                Err(PeerRpcError::Unreachable(reason)) => {
                    // Report a rejected handshake as a rejection, because the caller may have to stop
                    // retrying.
                    let rejection = self.0.seed_link(addr).rejection();
                    return Err(rejection.map_or(PeerRpcError::Unreachable(reason), PeerRpcError::Rejected));
                }
                result => return result,
            }
        }
    }

    /// Detects a failure of the broker as quickly as that of a partner, for the next few seconds.
    pub fn monitor_closely(&self, broker: BrokerId) {
        self.0.failure_detector.monitor_closely(broker);
    }

    /// On the metadata leader, sends new entries without delay to a learner on which a request waits for them.
    /// `None` means all learners.
    pub fn expedite_metadata(&self, broker: Option<BrokerId>) {
        self.0.expedite_metadata(broker);
    }

    /// Registers the handler for a service number, replacing any previous handler.
    pub fn register_service(&self, service: u8, handler: Arc<dyn PeerService>) {
        self.0.register_service(service, handler);
    }

    /// Returns the liveness of a broker. The local broker is always `Alive`.
    #[must_use]
    pub fn liveness(&self, broker: BrokerId) -> PeerLiveness {
        if broker == self.0.local_id() {
            PeerLiveness::Alive
        } else {
            self.0.failure_detector.liveness(broker)
        }
    }

    /// Returns the brokers of other clusters that keep connecting to this broker as if it were a member of
    /// their cluster.
    #[must_use]
    pub fn foreign_peers(&self) -> BTreeSet<BrokerId> {
        self.0.foreign_peers()
    }

    /// Returns the brokers that have committed entries that their leader lacks, which can include this broker.
    #[must_use]
    pub fn conflicting_brokers(&self) -> BTreeSet<BrokerId> {
        let mut brokers = self.0.conflicts.peers();
        brokers.extend(self.0.conflicts.has_local().then(|| self.local_hello().broker_id));
        brokers
    }

    /// Returns the health of every peer.
    #[must_use]
    pub fn health(&self) -> BTreeMap<BrokerId, PeerHealth> {
        let (mut health, local) = (self.0.failure_detector.health(), self.0.local_id());
        // A broker can have a link to itself, whose silence says nothing about the broker.
        health.retain(|broker, peer| *broker != local || peer.liveness == PeerLiveness::Alive);
        health
    }

    /// Returns true if the broker may send slow heartbeats, so that `peer.dead_ms` does not apply to it.
    #[must_use]
    pub fn has_long_timeout(&self, broker: BrokerId) -> bool {
        self.0.failure_detector.subscribe_pace(broker).borrow().has_long_timeout
    }

    /// Returns the cluster time.
    #[must_use]
    pub fn time(&self) -> ClusterTime {
        self.0.time.clone()
    }

    /// Starts persisting the cluster time in the data directory periodically. `last` is the previously
    /// persisted time, or `None` if the directory has none.
    pub fn start_persisting_time(&self, root: PathBuf, last: Option<i64>) {
        last.into_iter().for_each(|last| self.0.time.restore(last));
        let (tasks, time) = (&self.0.tasks, self.0.time.clone());
        tasks.spawn(
            "last-time",
            persisted_time::persist_periodically(time, self.0.env.clone(), root, tasks.token()),
        );
    }

    /// Returns the disk status that a broker, which may be this one, has announced.
    #[must_use]
    pub fn disk_status(&self, broker: BrokerId) -> DiskStatus {
        if broker == self.0.local_id() {
            return self.0.local_disk_status();
        }
        self.hello(broker).map(|hello| hello.disk_status).unwrap_or_default()
    }

    /// Returns the state of a broker, which may be this one.
    #[must_use]
    pub fn service_state(&self, broker: BrokerId) -> ServiceState {
        self.0.service_state(broker)
    }

    /// Subscribes to the state of this broker.
    #[must_use]
    pub fn watch_local_state(&self) -> watch::Receiver<ServiceState> {
        self.0.service.local_state.subscribe()
    }

    /// Returns true if a broker, which may be this one, is [impaired](ServiceState::Impaired) or in a worse state.
    #[must_use]
    pub fn is_impaired(&self, broker: BrokerId) -> bool {
        self.service_state(broker) >= ServiceState::Impaired
    }

    /// Returns true if a broker, which may be this one, is [demoted](ServiceState::Demoted) or in a worse state.
    #[must_use]
    pub fn is_demoted_or_worse(&self, broker: BrokerId) -> bool {
        self.0.is_demoted_or_worse(broker)
    }

    /// Returns true if this broker has withdrawn, or is demoted while the group has a majority in a better state.
    /// Without that majority, every write needs a slow broker anyway, and a transfer would only interrupt the writes.
    pub fn should_give_up_leadership(&self, group: &super::RaftGroupStatus) -> bool {
        let voters = || group.members.iter().filter(|member| member.is_voter).map(|member| member.broker);
        match self.0.local_state() {
            ServiceState::Demoted => {
                voters().filter(|broker| !self.is_demoted_or_worse(*broker)).count() > voters().count() / 2
            }
            state => !state.serves_clients(),
        }
    }

    /// Returns true if a peer may get a leadership that this broker gives up. A slow leader is better than one that has
    /// withdrawn.
    pub fn is_suitable_successor(&self, broker: BrokerId) -> bool {
        match self.service_state(broker) {
            ServiceState::Demoted => !self.0.local_state().serves_clients(),
            state => state.serves_clients(),
        }
    }

    /// Returns true if this broker has withdrawn, and a peer has links to more voters of the group. Even if that peer has
    /// withdrawn too, it can pass the leadership on to a broker that this one does not reach.
    pub fn can_relay_leadership(&self, peer: BrokerId, group: &super::RaftGroupStatus) -> bool {
        let voters = || group.members.iter().filter(|member| member.is_voter).map(|member| member.broker);
        let unlinked = voters().filter(|voter| self.service_state(*voter) == ServiceState::Dead).count();
        !self.0.local_state().serves_clients()
            && self.0.service.report(peer).is_some_and(|report| {
                voters().filter(|voter| report.broken_links.contains_key(voter)).count() < unlinked
            })
    }

    /// Returns true if a broker is dead, and not merely because its link works in only one direction.
    pub fn is_gone(&self, broker: BrokerId) -> bool {
        self.0.is_dead(broker) && !self.0.failure_detector.has_one_way_link(broker)
    }

    /// Returns the serving brokers whose links to this one have not worked in both directions since its start.
    #[must_use]
    pub fn unconfirmed_peers(&self) -> Vec<BrokerId> {
        let unconfirmed = disk::locked(&self.0.service.unconfirmed_peers).clone();
        unconfirmed.map_or_else(|| self.0.other_brokers(), Vec::from_iter)
    }

    /// Returns the lasting faults between running brokers that this broker knows of.
    #[must_use]
    pub fn broken_links(&self) -> BTreeSet<BrokenLink> {
        disk::locked(&self.0.service.broken_links).clone()
    }

    /// Returns true if another broker is ready to get back the leadership of a group. After a demotion, that holds
    /// for a growing share of the groups.
    pub fn accepts_leadership(&self, broker: BrokerId, group: RaftGroupId) -> bool {
        // The multiplier spreads consecutive IDs over all percentages.
        let percentile = group.0.wrapping_mul(61) % 100;
        !self.is_impaired(broker)
            && percentile < u64::from(self.0.performance.peer(broker).leadership_percent())
    }

    /// Makes the other brokers treat this one as demoted until it restarts, so that they return no leadership to it.
    pub fn decline_leadership(&self) {
        self.0.performance.mark_stopping();
    }

    /// Returns true after [`Peers::decline_leadership`].
    #[must_use]
    pub fn declines_leadership(&self) -> bool {
        self.0.performance.is_stopping()
    }

    /// Extends the timeout of a request that is forwarded to a leader, which then needs a quorum, by these two round
    /// trips.
    #[must_use]
    pub fn forwarding_timeout(&self, base: Duration) -> Duration {
        base + 2 * self.local_performance().round_trip.min(2 * MAX_ROUND_TRIP)
    }

    /// Returns this broker's findings about its own speed.
    #[must_use]
    pub fn local_performance(&self) -> LocalPerformance {
        self.0.performance.local()
    }

    /// Returns the latest handshake message of a broker.
    #[must_use]
    pub fn hello(&self, broker: BrokerId) -> Option<Arc<Hello>> {
        self.0.failure_detector.hello(broker)
    }

    /// Subscribes to a counter that increases whenever a peer's liveness, process or links change.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.0.failure_detector.subscribe()
    }

    /// Returns this broker's own handshake message.
    #[must_use]
    pub fn local_hello(&self) -> Hello {
        self.0.hello_to(None)
    }

    /// Returns the known incarnations, which are used to detect outdated data directories.
    pub fn incarnations(&self) -> &KnownIncarnations {
        &self.0.incarnations
    }
}

fn call_frame(service: u8, body: Bytes) -> Result<Frame, PeerRpcError> {
    if body.len() > MAX_RPC_BYTES {
        return Err(PeerRpcError::Unreachable(format!("request of {} bytes is too large", body.len())));
    }
    Ok(Frame::new(FrameKind::Call, u64::from(service), vec![body]))
}
