//! Shared peer state: the local identity, the addresses of the peers, and the checks that decide which peers
//! are accepted.

mod refusals;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use disk::locked;
use tokio::sync::watch;
use tokio::time::{Instant, Interval, MissedTickBehavior};
use uuid::Uuid;
use wire::ids::BrokerId;

use super::agreed_time::AgreedTime;
use super::identity::{Hello, LocalIdentity};
use super::liveness::{Liveness, Taken, Verdict};
use super::proofs::{Outdated, Proofs};
use crate::runtime::{Seams, Tasks};
use refusals::Refusals;

/// Maximum time for which a restarted broker delays partition elections while it waits for current metadata.
/// The wait is bounded because no metadata arrives while the metadata group has no quorum.
const NEWS_WITHIN: Duration = Duration::from_secs(3);

/// Session number of a broker's link to itself, which the failure detector never ends.
const OWN_SESSION: u64 = 0;

/// Timing of heartbeats and failure detection between brokers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerConfig {
    /// Interval between heartbeats (`peer.beat_ms`).
    pub beat: Duration,
    /// A peer that is silent for this long is declared dead (`peer.dead_ms`).
    pub dead: Duration,
}

impl Default for PeerConfig {
    fn default() -> Self {
        Self { beat: Duration::from_millis(100), dead: Duration::from_millis(700) }
    }
}

/// The address of a broker of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerAddress {
    /// `host:port` of the broker's peer listener.
    pub addr: String,
    /// ID of the broker's data directory.
    pub incarnation: Uuid,
}

/// A broker does not support the cluster's feature level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster is at feature level {needed}, but broker {broker} supports only up to level {known}: \
         upgrade it to a newer version"
)]
pub(crate) struct TooOld {
    pub(crate) broker: BrokerId,
    /// Highest feature level that the broker supports.
    pub(crate) known: u32,
    /// The cluster's feature level.
    pub(crate) needed: u32,
}

/// A broker and its data directory were permanently removed from the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "broker {0} was removed from the cluster permanently; it can rejoin as a new broker with an empty \
         data directory"
)]
pub(crate) struct Removed(pub(crate) BrokerId);

/// State shared by the outbound links, the inbound sessions and the election scheduler.
pub(crate) struct PeerState {
    pub(crate) seams: Seams,
    pub(crate) tasks: Tasks,
    config: PeerConfig,
    identity: watch::Receiver<Arc<LocalIdentity>>,
    process: u64,
    began: Instant,
    pub(crate) liveness: Liveness,
    pub(crate) time: AgreedTime,
    pub(crate) proofs: Proofs,
    /// The cluster's feature level, as far as this broker knows it.
    level: AtomicU32,
    /// True while this broker may have missed metadata changes that affect its partitions.
    awaits_news: AtomicBool,
    addresses: Mutex<Addresses>,
    refusals: Refusals,
}

#[derive(Default)]
struct Addresses {
    /// Addresses from the metadata image.
    known: BTreeMap<BrokerId, PeerAddress>,
    /// Addresses from handshakes, used for brokers that are not in the metadata image yet.
    learned: BTreeMap<BrokerId, String>,
}

impl PeerState {
    pub(crate) fn new(
        seams: Seams,
        identity: watch::Receiver<Arc<LocalIdentity>>,
        config: PeerConfig,
    ) -> Self {
        Self {
            tasks: seams.tasks.child("raft"),
            process: seams.random.nonzero_u64(),
            began: Instant::now(),
            liveness: Liveness::new(config.dead, config.beat),
            time: AgreedTime::new(seams.clock.clone()),
            seams,
            config,
            identity,
            proofs: Proofs::default(),
            level: AtomicU32::default(),
            awaits_news: AtomicBool::new(false),
            addresses: Mutex::default(),
            refusals: Refusals::default(),
        }
    }

    pub(crate) fn identity(&self) -> watch::Receiver<Arc<LocalIdentity>> {
        self.identity.clone()
    }

    pub(crate) fn me(&self) -> BrokerId {
        self.identity.borrow().broker_id
    }

    /// Builds this broker's handshake message. If the receiver's data directory is known, the message
    /// includes that directory's last registered incarnation.
    pub(crate) fn hello_to(&self, directory: Option<(BrokerId, Uuid)>) -> Hello {
        let identity = self.identity.borrow().as_ref().clone();
        let your_start = directory.and_then(|(broker, disk)| self.proofs.last_start(broker, disk));
        Hello { identity, process: self.process, your_start }
    }

    /// Returns the broker's ID paired with its data directory ID from the metadata image.
    pub(crate) fn disk_of(&self, broker: BrokerId) -> Option<(BrokerId, Uuid)> {
        locked(&self.addresses).known.get(&broker).map(|peer| (broker, peer.incarnation))
    }

    /// Raises the cluster's feature level. Brokers that do not support it are rejected from then on.
    pub(crate) fn set_level(&self, level: u32) {
        self.level.fetch_max(level, Ordering::Relaxed);
    }

    /// Sets whether this broker may have missed metadata changes that affect its partitions.
    pub(crate) fn await_news(&self, awaits: bool) {
        self.awaits_news.store(awaits, Ordering::Relaxed);
    }

    /// Returns true while local partition replicas must not start elections, because they may have been
    /// fenced.
    pub(crate) fn awaits_news(&self) -> bool {
        self.awaits_news.load(Ordering::Relaxed) && self.began.elapsed() < NEWS_WITHIN
    }

    /// Checks whether a peer is accepted. `dialed_addr` is the address that this broker connected to, or
    /// `None` for an inbound connection.
    pub(crate) fn judge(&self, theirs: &Hello, at: Option<&str>) -> Result<(), String> {
        self.judge_name(theirs, at)?;
        self.judge_directory(theirs, at).map_err(|old| old.to_string())
    }

    /// Checks that a peer belongs to this cluster, supports its feature level and has a unique broker ID.
    pub(crate) fn judge_name(&self, theirs: &Hello, at: Option<&str>) -> Result<(), String> {
        let ours = self.identity.borrow();
        if self.proofs.is_removed(theirs.incarnation) {
            return Err(Removed(theirs.broker_id).to_string());
        }
        match (ours.cluster_id, theirs.cluster_id) {
            (Some(ours), Some(theirs)) if ours != theirs => {
                return Err(format!(
                    "wrong cluster: this broker belongs to cluster {ours}, but the peer belongs to \
                         cluster {theirs}"
                ));
            }
            // Matching cluster IDs are sufficient, so that a cluster can be renamed one broker at a time.
            (Some(_), Some(_)) => {}
            _ if theirs.cluster_name.is_empty() || theirs.cluster_name == ours.cluster_name => {}
            _ => {
                return Err(format!(
                    "wrong cluster: cluster.name is {:?} on broker {} but {:?} on broker {}",
                    ours.cluster_name, ours.broker_id, theirs.cluster_name, theirs.broker_id
                ));
            }
        }
        let needed = self.level.load(Ordering::Relaxed);
        if theirs.level < needed {
            return Err(TooOld { broker: theirs.broker_id, known: theirs.level, needed }.to_string());
        }
        // A copy of this data directory that runs elsewhere also counts as another process.
        if ours.broker_id == theirs.broker_id && self.process != theirs.process {
            return Err(Taken { broker: ours.broker_id, peer: ours.peer.clone() }.to_string());
        }
        if ours.broker_id == theirs.broker_id {
            return Ok(());
        }
        self.liveness.admits(theirs, at).map_err(|taken| taken.to_string())
    }

    /// Logs that a peer was rejected, unless the same rejection was logged recently.
    pub(crate) fn note_refusal(&self, theirs: &Hello, why: &str) {
        if self.refusals.note(theirs, why) {
            tracing::warn!(broker = %theirs.broker_id, reason = why, "rejected peer");
        }
    }

    /// Returns the brokers of other clusters that keep connecting to this broker.
    pub(crate) fn strangers(&self) -> BTreeSet<BrokerId> {
        self.identity.borrow().cluster_id.map(|own| self.refusals.strangers(own)).unwrap_or_default()
    }

    /// Checks that neither this broker nor the peer runs on an outdated data directory.
    pub(crate) fn judge_directory(&self, theirs: &Hello, at: Option<&str>) -> Result<(), Outdated> {
        let ours = self.identity.borrow();
        if ours.broker_id == theirs.broker_id { Ok(()) } else { self.proofs.judge(&ours, theirs, at) }
    }

    /// Accepts a peer's handshake and returns its session number. Nothing in `hello` may take effect before
    /// this call. `dialed_addr` is `None` for an inbound connection.
    ///
    /// # Errors
    /// Returns the reason if the handshake is rejected.
    pub(crate) fn greeted(&self, hello: &Arc<Hello>, at: Option<&str>) -> Result<u64, String> {
        if hello.broker_id == self.me() {
            return Ok(OWN_SESSION);
        }
        self.liveness.greeted(hello, at).map_err(|taken| taken.to_string())
    }

    /// Records contact from a peer, like [`FailureDetector::record_contact`]. A broker can have a link to
    /// itself, because one of its seeds may be its own address under another name.
    pub(crate) fn heard(&self, broker: BrokerId, session: u64) -> bool {
        broker == self.me() || self.liveness.heard(broker, session)
    }

    /// Records a peer's clock. Ignores this broker's own clock on a link to itself, which would otherwise
    /// count twice.
    pub(crate) fn hear_time(&self, broker: BrokerId, word: &[u8]) {
        if broker != self.me() {
            self.time.hear(broker, word);
        }
    }

    /// Like [`FailureDetector::is_session_current`], but always true for a link to this broker itself.
    pub(crate) fn current(&self, broker: BrokerId, session: u64) -> bool {
        broker == self.me() || self.liveness.current(broker, session)
    }

    /// Revalidates an accepted peer against its latest handshake message, which may be newer than the link.
    pub(crate) fn judge_again(&self, peer: BrokerId) -> Result<(), String> {
        self.liveness.hello(peer).map_or(Ok(()), |hello| self.judge(&hello, None))
    }

    /// Like [`PeerState::revalidate_peer`], but only if the known incarnations have changed since
    /// `validated_version` was last updated.
    pub(crate) fn judge_news(&self, peer: BrokerId, judged: &AtomicU64) -> Result<(), String> {
        let version = self.proofs.version();
        let is_old = judged.swap(version, Ordering::Relaxed) != version;
        if is_old { self.judge_again(peer) } else { Ok(()) }
    }

    /// Records the address that a peer advertises, which the metadata image may not have yet. Returns false
    /// if `hello` is from this broker itself or has no address.
    pub(crate) fn learn_address(&self, hello: &Hello) -> bool {
        if hello.broker_id == self.me() || hello.peer.is_empty() {
            return false;
        }
        locked(&self.addresses).learned.insert(hello.broker_id, hello.peer.clone());
        true
    }

    /// Sets the addresses of the cluster's brokers. Returns the brokers that left.
    pub(crate) fn set_addresses(&self, brokers: BTreeMap<BrokerId, PeerAddress>) -> Vec<BrokerId> {
        let mut addresses = locked(&self.addresses);
        let before = std::mem::replace(&mut addresses.known, brokers);
        let gone: Vec<BrokerId> =
            before.into_keys().filter(|broker| !addresses.known.contains_key(broker)).collect();
        for broker in &gone {
            addresses.learned.remove(broker);
        }
        gone
    }

    pub(crate) fn address(&self, broker: BrokerId) -> Option<String> {
        let addresses = locked(&self.addresses);
        let known = addresses.known.get(&broker).map(|peer| peer.addr.clone());
        known.or_else(|| addresses.learned.get(&broker).cloned())
    }

    pub(crate) fn is_dead(&self, broker: BrokerId) -> bool {
        broker != self.me() && self.liveness.verdict(broker) == Verdict::Dead
    }

    pub(crate) fn is_alive(&self, broker: BrokerId) -> bool {
        broker == self.me() || self.liveness.verdict(broker) == Verdict::Alive
    }

    /// Returns the heartbeat timer, whose first tick comes within one interval. All links of a broker tick
    /// together, so that an idle broker wakes up once per interval rather than once per link.
    pub(crate) fn beats(&self) -> Interval {
        let beat = self.config.beat;
        let into = self.began.elapsed().as_nanos().checked_rem(beat.as_nanos()).unwrap_or_default();
        let left = beat.saturating_sub(Duration::from_nanos(u64::try_from(into).unwrap_or_default()));
        let mut every = tokio::time::interval_at(Instant::now() + left, beat);
        // Skip late ticks, so that the links stay synchronized.
        every.set_missed_tick_behavior(MissedTickBehavior::Skip);
        every
    }

    /// Runs the failure detector until the task scope is cancelled.
    pub(crate) async fn watch_silence(self: Arc<Self>) {
        let stop = self.tasks.token();
        let mut every = self.beats();
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                _ = every.tick() => self.liveness.sweep(),
            }
        }
    }
}
