//! The interface to other brokers that higher layers use: addresses, handshakes, liveness and RPCs.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::Instant;
use wire::ids::BrokerId;

use super::agreed_time::AgreedTime;
use super::error::PeerError;
use super::identity::Hello;
use super::last_time;
use super::liveness::{PeerHealth, Verdict};
use super::peer_links::{CALL_MAX, PeerLinks, PeerService};
use super::peer_state::PeerAddress;
use super::proofs::Proofs;
use super::transport::connection::TrafficClass;
use super::transport::frame::{Frame, Kind};

/// Backoff between attempts to reach a seed.
const SEED_RETRY: Duration = Duration::from_millis(50);

/// A handle for communicating with the other brokers. Cheap to clone.
#[derive(Clone)]
pub struct Peers(pub(crate) Arc<PeerLinks>);

impl Peers {
    /// Sets the addresses of the cluster's brokers, from the metadata image. Closes links to brokers that
    /// left.
    pub fn set_directory(&self, brokers: BTreeMap<BrokerId, PeerAddress>) {
        self.0.set_directory(brokers);
    }

    /// Raises the cluster's feature level. Brokers that do not support it are rejected from then on.
    pub fn set_level(&self, level: u32) {
        self.0.set_level(level);
    }

    /// Sets whether this broker has just restarted and may have missed metadata changes that affect its
    /// partitions. While this is set, up to a timeout, its partition replicas do not start elections.
    pub fn await_news(&self, awaits: bool) {
        self.0.await_news(awaits);
    }

    /// Sends an RPC to a service on another broker of the cluster. Fails immediately if the link is down.
    ///
    /// # Errors
    /// Any [`PeerError`]. Only [`PeerError::Timeout`] leaves it unknown whether the request was processed.
    pub async fn call(
        &self,
        broker: BrokerId,
        service: u8,
        body: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, PeerError> {
        let frame = call_frame(service, body)?;
        self.0.link(broker).call(TrafficClass::Control, frame, deadline).await
    }

    /// Like [`Peers::call`], but for large or slow requests. Uses the bulk connection, so that votes and
    /// heartbeats are never queued behind them.
    ///
    /// # Errors
    /// Same as [`Peers::call`].
    pub async fn call_beside(
        &self,
        broker: BrokerId,
        service: u8,
        body: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, PeerError> {
        let frame = call_frame(service, body)?;
        self.0.link(broker).call(TrafficClass::Bulk, frame, deadline).await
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
        deadline: Duration,
    ) -> Result<Bytes, PeerError> {
        let until = Instant::now() + deadline;
        let frame = call_frame(service, body)?;
        loop {
            let left = until.saturating_duration_since(Instant::now());
            match self.0.seed(addr).call(TrafficClass::Control, frame.clone(), left).await {
                Err(PeerError::Unreachable(_)) if left > SEED_RETRY => tokio::time::sleep(SEED_RETRY).await,
                Err(PeerError::Unreachable(why)) => {
                    // Report a rejected handshake as a rejection, because the caller may have to stop
                    // retrying.
                    let refusal = self.0.seed(addr).refusal();
                    return Err(refusal.map_or(PeerError::Unreachable(why), PeerError::Refused));
                }
                answer => return answer,
            }
        }
    }

    /// Registers the handler for a service number, replacing any previous handler.
    pub fn serve(&self, service: u8, handler: Arc<dyn PeerService>) {
        self.0.offer(service, handler);
    }

    /// Returns the liveness of a broker. The local broker is always `Alive`.
    #[must_use]
    pub fn verdict(&self, broker: BrokerId) -> Verdict {
        if broker == self.0.me() { Verdict::Alive } else { self.0.liveness.verdict(broker) }
    }

    /// Returns the brokers of other clusters that keep connecting to this broker as if it were a member of
    /// their cluster.
    #[must_use]
    pub fn strangers(&self) -> BTreeSet<BrokerId> {
        self.0.strangers()
    }

    /// Returns the health of every peer.
    #[must_use]
    pub fn health(&self) -> BTreeMap<BrokerId, PeerHealth> {
        self.0.liveness.all()
    }

    /// Returns the cluster time.
    #[must_use]
    pub fn time(&self) -> AgreedTime {
        self.0.time.clone()
    }

    /// Starts persisting the cluster time in the data directory periodically. `last` is the previously
    /// persisted time, or `None` if the directory is new.
    pub fn keep_time(&self, root: PathBuf, last: Option<i64>) {
        last.into_iter().for_each(|last| self.0.time.remember(last));
        let (tasks, time) = (&self.0.tasks, self.0.time.clone());
        tasks.spawn("last-time", 0, last_time::keep(time, self.0.seams.clone(), root, tasks.token()));
    }

    /// Returns the latest handshake message of a broker.
    #[must_use]
    pub fn hello(&self, broker: BrokerId) -> Option<Arc<Hello>> {
        self.0.liveness.hello(broker)
    }

    /// Subscribes to a counter that increases whenever a peer's liveness, process or links change.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.0.liveness.subscribe()
    }

    /// Returns this broker's own handshake message.
    #[must_use]
    pub fn own_hello(&self) -> Hello {
        self.0.hello_to(None)
    }

    /// Returns the known incarnations, which are used to detect outdated data directories.
    pub(crate) fn proofs(&self) -> &Proofs {
        &self.0.proofs
    }
}

fn call_frame(service: u8, body: Bytes) -> Result<Frame, PeerError> {
    if body.len() > CALL_MAX {
        return Err(PeerError::Unreachable(format!("request of {} bytes is too large", body.len())));
    }
    Ok(Frame::new(Kind::Call, u64::from(service), vec![body]))
}
