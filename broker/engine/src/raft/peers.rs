//! The peers of this broker, as higher layers see them: addresses, greetings, and calls.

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

/// Pause between attempts to reach a seed.
const SEED_RETRY: Duration = Duration::from_millis(50);

/// The other brokers, as higher layers see them. Cheap to clone.
#[derive(Clone)]
pub struct Peers(pub(crate) Arc<PeerLinks>);

impl Peers {
    /// Sets the addresses of the cluster's brokers, from the metadata image. Closes links to brokers that
    /// left.
    pub fn set_directory(&self, brokers: BTreeMap<BrokerId, PeerAddress>) {
        self.0.set_directory(brokers);
    }

    /// Sets the cluster's feature level. Brokers that do not support it are refused from then on.
    pub fn set_level(&self, level: u32) {
        self.0.set_level(level);
    }

    /// Sets whether this broker has just come back and may have missed what was decided about its partitions: until it
    /// knows, none of them stands for election.
    pub fn await_news(&self, awaits: bool) {
        self.0.await_news(awaits);
    }

    /// Calls a service of a broker in the cluster. Fails at once if there is no link to it.
    ///
    /// # Errors
    /// [`PeerError`]; only after [`PeerError::Timeout`] is it unknown whether the call was served.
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

    /// As [`Peers::call`], for bodies that may be large and answers that may take long: they travel on a connection of their own,
    /// so that votes and beats never wait behind them.
    ///
    /// # Errors
    /// As [`Peers::call`].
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

    /// Calls a service of the broker at `host:port`, such as a seed; connects first if necessary.
    ///
    /// # Errors
    /// As [`Peers::call`].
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
                    // A refused greeting is a final answer: the caller may have to give up.
                    let refusal = self.0.seed(addr).refusal();
                    return Err(refusal.map_or(PeerError::Unreachable(why), PeerError::Refused));
                }
                answer => return answer,
            }
        }
    }

    /// Offers a service to the peers. A second handler for the same number replaces the first.
    pub fn serve(&self, service: u8, handler: Arc<dyn PeerService>) {
        self.0.offer(service, handler);
    }

    /// This broker's verdict on another; on itself it is always `Alive`.
    #[must_use]
    pub fn verdict(&self, broker: BrokerId) -> Verdict {
        if broker == self.0.me() { Verdict::Alive } else { self.0.liveness.verdict(broker) }
    }

    /// Members of other clusters that take this broker for one of theirs, and call it again and again.
    #[must_use]
    pub fn strangers(&self) -> BTreeSet<BrokerId> {
        self.0.strangers()
    }

    /// What is known about every peer.
    #[must_use]
    pub fn health(&self) -> BTreeMap<BrokerId, PeerHealth> {
        self.0.liveness.all()
    }

    /// The time that the brokers agree on.
    #[must_use]
    pub fn time(&self) -> AgreedTime {
        self.0.time.clone()
    }

    /// Saves the agreed time in the data directory regularly. `last` is the saved time; `None` if the
    /// directory is new.
    pub fn keep_time(&self, root: PathBuf, last: Option<i64>) {
        last.into_iter().for_each(|last| self.0.time.remember(last));
        let (tasks, time) = (&self.0.tasks, self.0.time.clone());
        tasks.spawn("last-time", 0, last_time::keep(time, self.0.seams.clone(), root, tasks.token()));
    }

    /// The last greeting of a broker.
    #[must_use]
    pub fn hello(&self, broker: BrokerId) -> Option<Arc<Hello>> {
        self.0.liveness.hello(broker)
    }

    /// A number that increases whenever a verdict, a process or a link changes.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.0.liveness.subscribe()
    }

    /// This broker's own greeting.
    #[must_use]
    pub fn own_hello(&self) -> Hello {
        self.0.hello_to(None)
    }

    /// What is known about copies of data directories.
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
