//! The failure detector: tracks which peers are alive, once per broker rather than once per Raft group.
//!
//! Every frame from a peer counts as contact, and heartbeats guarantee a minimum rate of frames. A false
//! positive costs at most an unnecessary election. It is never unsafe, because only votes decide leadership
//! (I2).
//!
//! False positives close connections and start elections, which adds load and causes more false positives.
//! Two rules break that loop: time during which this broker was stalled does not count as peer silence, and a
//! peer that was wrongly declared dead temporarily gets a longer timeout.
//!
//! A peer whose link works in only one direction is reported as dead by both ends. The working connections stay open,
//! so that the state does not flap.
//!
//! Two brokers that do not depend on each other send heartbeats [`SLOW_HEARTBEAT_FACTOR`] times less often.
//! Each heartbeat states whether its sender accepts that.
//!
//! **Invariant:** a broker sends slow heartbeats only to a peer that has accepted them, and it uses the long
//! timeout for every peer whose slow heartbeats it accepts.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use disk::locked;
use tokio::sync::watch;
use tokio::time::Instant;
use wire::collect_map::CollectMap;
use wire::ids::BrokerId;

use super::handshake::Hello;
use super::link_direction::{BrokenDirections, LinkDirection, OneWayLinkDetector};

/// Each false positive doubles a peer's timeout, up to this multiple of the configured timeout.
const MAX_TIMEOUT_FACTOR: u32 = 4;
/// A peer's timeout returns to the configured value this long after the last false positive.
const EXTENDED_TIMEOUT_PERIOD: Duration = Duration::from_secs(60);

/// A peer counts as unstable for this long after it reconnects without a restart, restarts twice within this time, or
/// has had a full disk.
const UNSTABLE_PERIOD: Duration = Duration::from_secs(10);
/// Slow heartbeats multiply the configured interval and timeout by this factor.
pub(crate) const SLOW_HEARTBEAT_FACTOR: u32 = 10;
/// How long a peer that is not a partner is monitored closely after a request to it.
const CLOSE_MONITORING_PERIOD: Duration = Duration::from_secs(5);

/// How often this broker and one peer send heartbeats to each other.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct HeartbeatPace {
    /// This broker needs fast heartbeats from the peer.
    pub(crate) needs_fast: bool,
    /// Neither broker needs fast heartbeats, so this broker sends slow ones.
    pub(crate) is_slow: bool,
    /// The peer may be sending slow heartbeats.
    pub(crate) has_long_timeout: bool,
}

/// The state of a peer according to the local failure detector.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PeerLiveness {
    /// The peer was in contact recently.
    Alive,
    /// The peer has been silent for at least half of the failure timeout, or has not been in contact yet.
    Suspect,
    /// The peer has been silent for the whole failure timeout, its process has exited, its disk hangs, or its link
    /// works in only one direction.
    Dead,
}

/// The failure detector's current view of one peer.
#[derive(Debug, Clone)]
pub struct PeerHealth {
    /// Whether the peer is alive, suspect or dead.
    pub liveness: PeerLiveness,
    /// The peer's latest handshake message.
    pub hello: Option<Arc<Hello>>,
    /// True while this broker has an open link to the peer.
    pub connected: bool,
    /// Time since the last contact.
    pub silence: Duration,
    /// Number of processes seen with this broker ID. Increases with each restart of the peer.
    pub process_count: u64,
    /// Total number of links that have been opened to the peer.
    pub link_count: u64,
}

/// A handshake was rejected because another live process uses the same broker ID.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "node.id {broker} is already in use by the live broker at {peer_addr}: give each broker a unique node.id"
)]
pub(crate) struct BrokerIdInUse {
    pub(crate) broker: BrokerId,
    /// Peer address of the live process.
    pub(crate) peer_addr: String,
}

struct TrackedPeer {
    last_contact: Instant,
    /// The part of the time since `last_contact` during which this broker itself was stalled, or accepted slow
    /// heartbeats that it no longer accepts.
    excused_silence: Duration,
    /// Multiple of the configured timeout that applies to this peer, and when it was last raised.
    extended_timeout: Option<(u32, Instant)>,
    /// The start of the latest [`UNSTABLE_PERIOD`].
    unstable_since: Option<Instant>,
    /// When the current process replaced an earlier one.
    restarted_at: Option<Instant>,
    liveness: PeerLiveness,
    directions: OneWayLinkDetector,
    /// At the latest sweep, the peer's silence was within its timeout, not counting an extension.
    is_responsive: bool,
    /// A connection has been refused since the last one was opened or the peer restarted.
    has_refused: bool,
    hello: Option<Arc<Hello>>,
    /// Number of open links: one by broker ID, plus one for each seed address that leads to the peer.
    open_links: u32,
    process_count: u64,
    link_count: u64,
    /// Incremented whenever the peer is declared dead or restarts. Traffic from older sessions does not count
    /// as contact.
    session: u64,
    /// A local Raft group depends on the peer.
    is_partner: bool,
    closely_monitored_until: Option<Instant>,
    /// Whether the peer accepts slow heartbeats. `None` if it does not support them, and so never sends them.
    accepts_slow: Option<bool>,
    pace: watch::Sender<HeartbeatPace>,
    #[cfg(test)]
    heartbeat_count: u64,
}

/// Tracks the liveness of all peers.
pub(crate) struct FailureDetector {
    dead_timeout: Duration,
    sweep_interval: Duration,
    last_sweep: Mutex<Instant>,
    detects_one_way_links: AtomicBool,
    peers: Mutex<BTreeMap<BrokerId, TrackedPeer>>,
    changes: watch::Sender<u64>,
}

impl FailureDetector {
    /// Creates a detector. The owner must call [`FailureDetector::sweep`] every `sweep_interval`.
    pub(crate) fn new(dead_timeout: Duration, sweep_interval: Duration) -> Self {
        Self {
            dead_timeout,
            sweep_interval,
            last_sweep: Mutex::new(Instant::now()),
            detects_one_way_links: AtomicBool::new(false),
            peers: Mutex::default(),
            changes: watch::Sender::new(0),
        }
    }

    /// Starts detecting one-way links. Both ends of a link must do so, or one would keep relying on the other.
    pub(crate) fn enable_one_way_detection(&self) {
        self.detects_one_way_links.store(true, Ordering::Relaxed);
    }

    pub(crate) fn notify_changed(&self) {
        self.changes.send_modify(|version| *version += 1);
    }

    /// Subscribes to changes of any peer's liveness, process or links.
    pub(crate) fn subscribe(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Starts monitoring a broker.
    pub(crate) fn monitor(&self, broker: BrokerId) {
        locked(&self.peers).entry(broker).or_insert_with(TrackedPeer::new);
    }

    /// Sets the peers that local Raft groups depend on.
    pub(crate) fn set_partners(&self, is_partner: impl Fn(BrokerId) -> bool) {
        let now = Instant::now();
        for (broker, peer) in locked(&self.peers).iter_mut() {
            peer.is_partner = is_partner(*broker);
            peer.update_pace(now);
        }
    }

    /// Treats a broker as a partner for [`CLOSE_MONITORING_PERIOD`].
    pub(crate) fn monitor_closely(&self, broker: BrokerId) {
        if let Some(peer) = locked(&self.peers).get_mut(&broker) {
            peer.monitor_closely();
        }
    }

    /// Records whether a peer's heartbeat accepts slow heartbeats in return.
    pub(crate) fn record_heartbeat(&self, broker: BrokerId, accepts_slow: Option<bool>) {
        if let Some(peer) = locked(&self.peers).get_mut(&broker) {
            peer.accepts_slow = accepts_slow;
            peer.update_pace(Instant::now());
            #[cfg(test)]
            {
                peer.heartbeat_count += 1;
            }
        }
    }

    #[cfg(test)]
    pub(crate) fn heartbeat_count(&self, broker: BrokerId) -> u64 {
        locked(&self.peers).get(&broker).map_or(0, |peer| peer.heartbeat_count)
    }

    /// Subscribes to the heartbeat pace for a broker. For an unknown broker, the pace is fast and never changes.
    pub(crate) fn subscribe_pace(&self, broker: BrokerId) -> watch::Receiver<HeartbeatPace> {
        let known = locked(&self.peers).get(&broker).map(|peer| peer.pace.subscribe());
        known.unwrap_or_else(|| watch::channel(HeartbeatPace::default()).1)
    }

    /// Stops monitoring a broker that left the cluster.
    pub(crate) fn remove_peer(&self, broker: BrokerId) {
        if locked(&self.peers).remove(&broker).is_some() {
            self.notify_changed();
        }
    }

    /// Checks that the broker ID in `hello` is not used by another process. While a process is alive, any
    /// other process with its ID is rejected, regardless of the data directory. The exception is a process
    /// that responds at the live process's own address, because it must have replaced that process.
    pub(crate) fn check_broker_id(
        &self,
        hello: &Hello,
        dialed_addr: Option<&str>,
    ) -> Result<(), BrokerIdInUse> {
        locked(&self.peers)
            .get_mut(&hello.broker_id)
            .map_or(Ok(()), |peer| peer.check_broker_id(hello, dialed_addr))
    }

    /// Records a handshake on a new connection. `dialed_addr` is the address that this broker connected to,
    /// or `None` for an inbound connection. Returns the session number to pass to
    /// [`FailureDetector::record_contact`].
    ///
    /// # Errors
    /// [`BrokerIdInUse`], as for [`FailureDetector::check_broker_id`]. The state is unchanged in that case.
    pub(crate) fn record_handshake(
        &self,
        hello: &Arc<Hello>,
        dialed_addr: Option<&str>,
    ) -> Result<u64, BrokerIdInUse> {
        let mut peers = locked(&self.peers);
        let peer = peers.entry(hello.broker_id).or_insert_with(TrackedPeer::new);
        peer.check_broker_id(hello, dialed_addr)?;
        let restarted = peer.hello.as_ref().is_none_or(|old| old.process_id != hello.process_id);
        let changed = restarted || peer.liveness != PeerLiveness::Alive || peer.hello.as_ref() != Some(hello);
        if restarted {
            peer.extended_timeout = None;
            (peer.directions, peer.has_refused) = (OneWayLinkDetector::default(), false);
            let is_crash_loop = peer.restarted_at.is_some_and(|at| at.elapsed() < UNSTABLE_PERIOD);
            peer.unstable_since = is_crash_loop.then(Instant::now);
            peer.restarted_at = peer.hello.is_some().then(Instant::now);
            peer.accepts_slow = None;
            peer.update_pace(Instant::now());
            peer.liveness = PeerLiveness::Alive;
        }
        // A disk that has just been full may soon be full again.
        if !restarted && peer.hello.as_ref().is_some_and(|old| old.rejects_writes && old.low_on_disk) {
            peer.unstable_since = Some(Instant::now());
        }
        peer.process_count += u64::from(restarted);
        // Bytes still in transit from the previous process must not count as contact from this one.
        peer.session += u64::from(restarted);
        // A peer's messages arrive on several connections, so an outdated one can arrive last.
        if restarted || peer.hello.as_ref().is_none_or(|old| old.identity_version <= hello.identity_version) {
            peer.hello = Some(hello.clone());
        }
        // An inbound handshake does not prove that the peer receives anything. Its next frame does.
        let awaits_frame = peer.liveness == PeerLiveness::Dead
            && dialed_addr.is_none()
            && self.detects_one_way_links.load(Ordering::Relaxed);
        if !awaits_frame {
            peer.record_contact(self.dead_timeout);
        }
        let session = peer.session;
        drop(peers);
        if changed {
            self.notify_changed();
        }
        Ok(session)
    }

    /// Records contact from a peer. Returns false if the peer was declared dead or restarted since the
    /// session began, in which case the caller must close the connection. A seed link has no `direction`.
    pub(crate) fn record_contact(
        &self,
        broker: BrokerId,
        session: u64,
        direction: Option<LinkDirection>,
    ) -> bool {
        let mut peers = locked(&self.peers);
        let Some(peer) = peers.get_mut(&broker) else { return false };
        if peer.session != session {
            return false;
        }
        let revived = peer.liveness != PeerLiveness::Alive;
        peer.record_contact(self.dead_timeout);
        let is_repaired = direction.is_some_and(|direction| peer.directions.record_frame(direction));
        if is_repaired {
            peer.unstable_since = Some(Instant::now());
        }
        drop(peers);
        if revived || is_repaired {
            self.notify_changed();
        }
        true
    }

    /// Returns true if the peer has not been declared dead or restarted since the session began.
    pub(crate) fn is_session_current(&self, broker: BrokerId, session: u64) -> bool {
        locked(&self.peers).get(&broker).is_some_and(|peer| peer.session == session)
    }

    /// Records that a link to the broker was opened.
    pub(crate) fn on_link_opened(&self, broker: BrokerId) {
        if let Some(peer) = locked(&self.peers).get_mut(&broker) {
            peer.open_links += 1;
            peer.link_count += 1;
            peer.has_refused = false;
        }
        self.notify_changed();
    }

    /// Records that a link to the broker was closed.
    pub(crate) fn on_link_closed(&self, broker: BrokerId) {
        if let Some(peer) = locked(&self.peers).get_mut(&broker) {
            peer.open_links = peer.open_links.saturating_sub(1);
        }
        self.notify_changed();
    }

    /// Records that the broker's host refused a connection. No process is listening there, so a previously
    /// seen broker without open links is declared dead. If the same process then connects, a firewall is refusing,
    /// and further refusals are ignored.
    pub(crate) fn on_connection_refused(&self, broker: BrokerId) {
        let mut peers = locked(&self.peers);
        let Some(peer) = peers.get_mut(&broker) else { return };
        let is_repeated = std::mem::replace(&mut peer.has_refused, peer.open_links == 0)
            && self.detects_one_way_links.load(Ordering::Relaxed);
        let changed = peer.hello.is_some()
            && peer.open_links == 0
            && peer.liveness != PeerLiveness::Dead
            && !is_repeated;
        if changed {
            peer.mark_dead();
        }
        drop(peers);
        if changed {
            tracing::warn!(broker = %broker, "peer marked dead: connection refused");
            self.notify_changed();
        }
    }

    /// Marks silent peers as suspect or dead.
    pub(crate) fn sweep(&self) {
        let now = Instant::now();
        let since_last_sweep =
            now.saturating_duration_since(std::mem::replace(&mut *locked(&self.last_sweep), now));
        // A late sweep means that this process was not scheduled, so heartbeats may be waiting unread in its
        // sockets. Every sweep still counts as one interval, so a CPU-starved broker eventually detects a
        // real failure.
        let stall = since_last_sweep.saturating_sub(self.sweep_interval);
        let mut died = Vec::new();
        let mut changed = false;
        for (broker, peer) in locked(&self.peers).iter_mut() {
            peer.update_pace(now);
            let elapsed = now.saturating_duration_since(peer.last_contact);
            peer.excused_silence = (peer.excused_silence + stall).min(elapsed);
            let silence = elapsed.saturating_sub(peer.excused_silence);
            let is_long = peer.pace.borrow().has_long_timeout;
            let factor = if is_long { SLOW_HEARTBEAT_FACTOR } else { peer.timeout_factor(now) };
            let timeout = self.dead_timeout * factor;
            if silence >= timeout && peer.liveness != PeerLiveness::Dead {
                peer.mark_dead();
                died.push((*broker, silence));
            } else if silence >= timeout / 2 && peer.liveness == PeerLiveness::Alive {
                peer.liveness = PeerLiveness::Suspect;
                changed = true;
            }
            let base_timeout = if is_long { timeout } else { self.dead_timeout };
            peer.is_responsive =
                peer.hello.is_some() && peer.liveness != PeerLiveness::Dead && silence < base_timeout;
            if peer.is_responsive
                && self.detects_one_way_links.load(Ordering::Relaxed)
                && peer.directions.advance(self.sweep_interval, base_timeout)
            {
                tracing::warn!(%broker, broken = ?peer.directions.broken(), "peer marked dead: its link works in only one direction");
                changed = true;
            }
        }
        for (broker, silence) in &died {
            tracing::warn!(%broker, heartbeat_age_ms = silence.as_millis(), "peer marked dead: heartbeat timeout");
        }
        if changed || !died.is_empty() {
            self.notify_changed();
        }
    }

    /// Returns the liveness of a broker. Unknown brokers are reported as dead.
    pub(crate) fn liveness(&self, broker: BrokerId) -> PeerLiveness {
        locked(&self.peers).get(&broker).map_or(PeerLiveness::Dead, TrackedPeer::reported_liveness)
    }

    /// Returns the broken directions of the link to a broker. Both are broken if the broker is silent or unknown.
    pub(crate) fn broken_directions(&self, broker: BrokerId) -> BrokenDirections {
        let peers = locked(&self.peers);
        let running = peers.get(&broker).filter(|peer| peer.liveness != PeerLiveness::Dead);
        running.map_or(BrokenDirections::BOTH, |peer| peer.directions.broken())
    }

    /// Returns true if a broker is running, but its link works in only one direction.
    pub(crate) fn has_one_way_link(&self, broker: BrokerId) -> bool {
        let broken = self.broken_directions(broker);
        broken.outbound != broken.inbound
    }

    /// Records a heartbeat or its reply on a link that is not a seed link.
    pub(crate) fn confirm_direction(&self, broker: BrokerId, direction: LinkDirection) {
        if let Some(peer) = locked(&self.peers).get_mut(&broker) {
            peer.directions.record_heartbeat(direction);
        }
    }

    /// Returns true if the current process of a broker has exchanged heartbeats on the connections of both ends.
    pub(crate) fn has_two_way_link(&self, broker: BrokerId) -> bool {
        locked(&self.peers).get(&broker).is_some_and(|peer| peer.directions.is_two_way())
    }

    /// Returns true if frames of a broker arrive in any direction, so that its latest heartbeat is current.
    pub(crate) fn is_responsive(&self, broker: BrokerId) -> bool {
        locked(&self.peers).get(&broker).is_some_and(|peer| peer.is_responsive)
    }

    /// Returns true if a broker is neither dead nor in an [`UNSTABLE_PERIOD`].
    pub(crate) fn is_stable(&self, broker: BrokerId) -> bool {
        locked(&self.peers).get(&broker).is_some_and(|peer| {
            peer.reported_liveness() != PeerLiveness::Dead
                && peer.unstable_since.is_none_or(|at| at.elapsed() >= UNSTABLE_PERIOD)
        })
    }

    /// Returns the health of all peers.
    pub(crate) fn health(&self) -> BTreeMap<BrokerId, PeerHealth> {
        let now = Instant::now();
        locked(&self.peers).iter().map(|(broker, peer)| (*broker, peer.health(now))).collect_map()
    }

    pub(crate) fn hello(&self, broker: BrokerId) -> Option<Arc<Hello>> {
        locked(&self.peers).get(&broker).and_then(|peer| peer.hello.clone())
    }
}

impl TrackedPeer {
    fn new() -> Self {
        Self {
            last_contact: Instant::now(),
            excused_silence: Duration::ZERO,
            extended_timeout: None,
            unstable_since: None,
            restarted_at: None,
            liveness: PeerLiveness::Suspect,
            directions: OneWayLinkDetector::default(),
            is_responsive: false,
            has_refused: false,
            hello: None,
            open_links: 0,
            process_count: 0,
            link_count: 0,
            session: 0,
            is_partner: false,
            closely_monitored_until: None,
            accepts_slow: None,
            pace: watch::Sender::default(),
            #[cfg(test)]
            heartbeat_count: 0,
        }
    }

    fn monitor_closely(&mut self) {
        let now = Instant::now();
        self.closely_monitored_until = Some(now + CLOSE_MONITORING_PERIOD);
        self.update_pace(now);
    }

    fn update_pace(&mut self, now: Instant) {
        let needs_fast = self.is_partner || self.closely_monitored_until.is_some_and(|until| now < until);
        let pace = HeartbeatPace {
            needs_fast,
            is_slow: !needs_fast && self.accepts_slow == Some(true),
            has_long_timeout: !needs_fast && self.accepts_slow.is_some(),
        };
        let previous = *self.pace.borrow();
        if previous.has_long_timeout && !pace.has_long_timeout {
            // The peer was allowed to be silent until now.
            self.excused_silence = now.saturating_duration_since(self.last_contact);
            self.directions.restart_timers();
        }
        if pace != previous {
            self.pace.send_replace(pace);
        }
    }

    fn check_broker_id(&mut self, hello: &Hello, dialed_addr: Option<&str>) -> Result<(), BrokerIdInUse> {
        match &self.hello {
            Some(holder)
                if self.liveness != PeerLiveness::Dead
                    && holder.process_id != hello.process_id
                    && dialed_addr != Some(holder.peer_addr.as_str()) =>
            {
                let error = BrokerIdInUse { broker: hello.broker_id, peer_addr: holder.peer_addr.clone() };
                // The holder may have died, and its successor is waiting for this broker to notice.
                self.monitor_closely();
                Err(error)
            }
            _ => Ok(()),
        }
    }

    fn record_contact(&mut self, dead_timeout: Duration) {
        if std::mem::replace(&mut self.liveness, PeerLiveness::Alive) == PeerLiveness::Dead {
            self.extend_timeout_if_only_slow(dead_timeout);
            self.unstable_since = Some(Instant::now());
        }
        self.last_contact = Instant::now();
        self.excused_silence = Duration::ZERO;
    }

    fn timeout_factor(&self, now: Instant) -> u32 {
        let current = self.extended_timeout.filter(|(_, raised)| now < *raised + EXTENDED_TIMEOUT_PERIOD);
        current.map_or(1, |(factor, _)| factor)
    }

    /// Called when a process that was declared dead reconnects. If the maximum timeout would have covered its
    /// silence, the detection was a false positive and the timeout is doubled. A longer silence was a real
    /// outage and changes nothing.
    fn extend_timeout_if_only_slow(&mut self, dead_timeout: Duration) {
        let now = Instant::now();
        let silence = now.saturating_duration_since(self.last_contact).saturating_sub(self.excused_silence);
        if silence <= dead_timeout * MAX_TIMEOUT_FACTOR {
            self.extended_timeout = Some(((self.timeout_factor(now) * 2).min(MAX_TIMEOUT_FACTOR), now));
        }
    }

    fn mark_dead(&mut self) {
        self.liveness = PeerLiveness::Dead;
        self.session += 1;
        self.directions.restart_timers();
    }

    /// A peer with a hung disk or a one-way link counts as dead, but keeps its sessions, over which it reports its state.
    fn reported_liveness(&self) -> PeerLiveness {
        let is_withdrawn = self.hello.as_ref().is_some_and(|hello| hello.disk_status.is_withdrawn());
        if is_withdrawn || self.directions.broken().any() { PeerLiveness::Dead } else { self.liveness }
    }

    fn health(&self, now: Instant) -> PeerHealth {
        PeerHealth {
            liveness: self.reported_liveness(),
            hello: self.hello.clone(),
            connected: self.open_links > 0,
            silence: now.saturating_duration_since(self.last_contact),
            process_count: self.process_count,
            link_count: self.link_count,
        }
    }
}

#[cfg(test)]
mod tests;
