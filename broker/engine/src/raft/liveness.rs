//! The failure detector: tracks which peers are alive, once per broker rather than once per Raft group.
//!
//! Every frame from a peer counts as contact, and heartbeats guarantee a minimum rate of frames. A false
//! positive costs at most an unnecessary election. It is never unsafe, because only votes decide leadership
//! (I2).
//!
//! False positives close connections and start elections, which adds load and causes more false positives.
//! Two rules break that loop: time during which this broker was stalled does not count as peer silence, and a
//! peer that was wrongly declared dead temporarily gets a longer timeout.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use disk::locked;
use tokio::sync::watch;
use tokio::time::Instant;
use wire::ids::BrokerId;

use super::identity::Hello;

/// Each false positive doubles a peer's timeout, up to this multiple of the configured timeout.
const TIMEOUT_FACTOR_MAX: u32 = 4;
/// A peer's timeout returns to the configured value this long after the last false positive.
const EXTENDED_TIMEOUT_PERIOD: Duration = Duration::from_secs(60);

/// The state of a peer according to the local failure detector.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// The peer was in contact recently.
    Alive,
    /// The peer has been silent for at least half of the failure timeout, or has not been in contact yet.
    Suspect,
    /// The peer has been silent for the whole failure timeout, or its process has exited.
    Dead,
}

/// The failure detector's current view of one peer.
#[derive(Debug, Clone)]
pub struct PeerHealth {
    /// Whether the peer is alive, suspect or dead.
    pub verdict: Verdict,
    /// The peer's latest handshake message.
    pub hello: Option<Arc<Hello>>,
    /// True while this broker has an open link to the peer.
    pub connected: bool,
    /// Time since the last contact.
    pub silent: Duration,
    /// Number of processes seen with this broker ID. Increases with each restart of the peer.
    pub starts: u64,
    /// Total number of links that have been opened to the peer.
    pub links: u64,
}

/// A handshake was rejected because another live process uses the same broker ID.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("node.id {broker} is already in use by the live broker at {peer}: give each broker a unique node.id")]
pub(crate) struct Taken {
    pub(crate) broker: BrokerId,
    /// Peer address of the live process.
    pub(crate) peer: String,
}

struct Seen {
    last: Instant,
    /// The part of the time since `last` during which this broker itself was stalled.
    local_stall: Duration,
    /// Multiple of the configured timeout that applies to this peer, and when it was last raised.
    extended_timeout: Option<(u32, Instant)>,
    verdict: Verdict,
    hello: Option<Arc<Hello>>,
    /// Number of open links: one by broker ID, plus one for each seed address that leads to the peer.
    open_links: u32,
    starts: u64,
    links: u64,
    /// Incremented whenever the peer is declared dead or restarts. Traffic from older sessions does not count
    /// as contact.
    session: u64,
}

/// Tracks the liveness of all peers.
pub(crate) struct Liveness {
    dead_after: Duration,
    sweep_interval: Duration,
    last_sweep: Mutex<Instant>,
    table: Mutex<BTreeMap<BrokerId, Seen>>,
    changes: watch::Sender<u64>,
}

impl Liveness {
    /// Creates a detector. The owner must call [`FailureDetector::sweep`] every `sweep_interval`.
    pub(crate) fn new(dead_after: Duration, sweep_interval: Duration) -> Self {
        Self {
            dead_after,
            sweep_interval,
            last_sweep: Mutex::new(Instant::now()),
            table: Mutex::default(),
            changes: watch::Sender::new(0),
        }
    }

    fn changed(&self) {
        self.changes.send_modify(|version| *version += 1);
    }

    /// Subscribes to changes of any peer's liveness, process or links.
    pub(crate) fn subscribe(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Starts monitoring a broker.
    pub(crate) fn expect(&self, broker: BrokerId) {
        locked(&self.table).entry(broker).or_insert_with(Seen::unknown);
    }

    /// Stops monitoring a broker that left the cluster.
    pub(crate) fn forget(&self, broker: BrokerId) {
        if locked(&self.table).remove(&broker).is_some() {
            self.changed();
        }
    }

    /// Checks that the broker ID in `hello` is not used by another process. While a process is alive, any
    /// other process with its ID is rejected, regardless of the data directory. The exception is a process
    /// that responds at the live process's own address, because it must have replaced that process.
    pub(crate) fn admits(&self, hello: &Hello, at: Option<&str>) -> Result<(), Taken> {
        locked(&self.table).get(&hello.broker_id).map_or(Ok(()), |seen| seen.admits(hello, at))
    }

    /// Records a handshake on a new connection. `dialed_addr` is the address that this broker connected to,
    /// or `None` for an inbound connection. Returns the session number to pass to
    /// [`FailureDetector::record_contact`].
    ///
    /// # Errors
    /// [`BrokerIdInUse`], as for [`FailureDetector::check_broker_id`]. The state is unchanged in that case.
    pub(crate) fn greeted(&self, hello: &Arc<Hello>, at: Option<&str>) -> Result<u64, Taken> {
        let mut table = locked(&self.table);
        let seen = table.entry(hello.broker_id).or_insert_with(Seen::unknown);
        seen.admits(hello, at)?;
        let restarted = seen.hello.as_ref().is_none_or(|old| old.process != hello.process);
        let news = restarted || seen.verdict != Verdict::Alive || seen.hello.as_ref() != Some(hello);
        if restarted {
            seen.extended_timeout = None;
        } else if seen.verdict == Verdict::Dead {
            seen.extend_timeout_if_only_slow(self.dead_after);
        }
        seen.starts += u64::from(restarted);
        // Bytes still in transit from the previous process must not count as contact from this one.
        seen.session += u64::from(restarted);
        seen.hello = Some(hello.clone());
        seen.verdict = Verdict::Alive;
        seen.record_contact();
        let session = seen.session;
        drop(table);
        if news {
            self.changed();
        }
        Ok(session)
    }

    /// Records contact from a peer. Returns false if the peer was declared dead or restarted since the
    /// session began, in which case the caller must close the connection.
    pub(crate) fn heard(&self, broker: BrokerId, session: u64) -> bool {
        let mut table = locked(&self.table);
        let Some(seen) = table.get_mut(&broker) else { return false };
        if seen.session != session {
            return false;
        }
        seen.record_contact();
        let revived = std::mem::replace(&mut seen.verdict, Verdict::Alive) != Verdict::Alive;
        drop(table);
        if revived {
            self.changed();
        }
        true
    }

    /// Returns true if the peer has not been declared dead or restarted since the session began.
    pub(crate) fn current(&self, broker: BrokerId, session: u64) -> bool {
        locked(&self.table).get(&broker).is_some_and(|seen| seen.session == session)
    }

    /// Records that a link to the broker was opened.
    pub(crate) fn linked(&self, broker: BrokerId) {
        if let Some(seen) = locked(&self.table).get_mut(&broker) {
            seen.open_links += 1;
            seen.links += 1;
        }
        self.changed();
    }

    /// Records that a link to the broker was closed.
    pub(crate) fn unlinked(&self, broker: BrokerId) {
        if let Some(seen) = locked(&self.table).get_mut(&broker) {
            seen.open_links = seen.open_links.saturating_sub(1);
        }
        self.changed();
    }

    /// Records that the broker's host refused a connection. No process is listening there, so a previously
    /// seen broker without open links is declared dead.
    pub(crate) fn refused(&self, broker: BrokerId) {
        let mut table = locked(&self.table);
        let Some(seen) = table.get_mut(&broker) else { return };
        let news = seen.hello.is_some() && seen.open_links == 0 && seen.verdict != Verdict::Dead;
        if news {
            seen.die();
        }
        drop(table);
        if news {
            tracing::warn!(broker = %broker, "peer marked dead: connection refused");
            self.changed();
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
        let mut news = false;
        for (broker, seen) in locked(&self.table).iter_mut() {
            let elapsed = now.saturating_duration_since(seen.last);
            seen.local_stall = (seen.local_stall + stall).min(elapsed);
            let silent = elapsed.saturating_sub(seen.local_stall);
            let timeout = self.dead_after * seen.timeout_factor(now);
            if silent >= timeout && seen.verdict != Verdict::Dead {
                seen.die();
                died.push((*broker, silent));
            } else if silent >= timeout / 2 && seen.verdict == Verdict::Alive {
                seen.verdict = Verdict::Suspect;
                news = true;
            }
        }
        for (broker, silent) in &died {
            tracing::warn!(broker = %broker, silent_ms = silent.as_millis(), "peer marked dead: heartbeat timeout");
        }
        if news || !died.is_empty() {
            self.changed();
        }
    }

    /// Returns the liveness of a broker. Unknown brokers are reported as dead.
    pub(crate) fn verdict(&self, broker: BrokerId) -> Verdict {
        locked(&self.table).get(&broker).map_or(Verdict::Dead, |seen| seen.verdict)
    }

    /// Returns the health of all peers.
    pub(crate) fn all(&self) -> BTreeMap<BrokerId, PeerHealth> {
        let now = Instant::now();
        locked(&self.table).iter().map(|(broker, seen)| (*broker, seen.health(now))).collect()
    }

    pub(crate) fn hello(&self, broker: BrokerId) -> Option<Arc<Hello>> {
        locked(&self.table).get(&broker).and_then(|seen| seen.hello.clone())
    }
}

impl Seen {
    fn unknown() -> Self {
        Self {
            last: Instant::now(),
            local_stall: Duration::ZERO,
            extended_timeout: None,
            verdict: Verdict::Suspect,
            hello: None,
            open_links: 0,
            starts: 0,
            links: 0,
            session: 0,
        }
    }

    fn admits(&self, hello: &Hello, at: Option<&str>) -> Result<(), Taken> {
        match &self.hello {
            Some(holder)
                if self.verdict != Verdict::Dead
                    && holder.process != hello.process
                    && at != Some(holder.peer.as_str()) =>
            {
                Err(Taken { broker: hello.broker_id, peer: holder.peer.clone() })
            }
            _ => Ok(()),
        }
    }

    fn record_contact(&mut self) {
        self.last = Instant::now();
        self.local_stall = Duration::ZERO;
    }

    fn timeout_factor(&self, now: Instant) -> u32 {
        let current = self.extended_timeout.filter(|(_, raised)| now < *raised + EXTENDED_TIMEOUT_PERIOD);
        current.map_or(1, |(factor, _)| factor)
    }

    /// Called when a process that was declared dead reconnects. If the maximum timeout would have covered its
    /// silence, the detection was a false positive and the timeout is doubled. A longer silence was a real
    /// outage and changes nothing.
    fn extend_timeout_if_only_slow(&mut self, dead_after: Duration) {
        let now = Instant::now();
        let silent = now.saturating_duration_since(self.last).saturating_sub(self.local_stall);
        if silent <= dead_after * TIMEOUT_FACTOR_MAX {
            self.extended_timeout = Some(((self.timeout_factor(now) * 2).min(TIMEOUT_FACTOR_MAX), now));
        }
    }

    fn die(&mut self) {
        self.verdict = Verdict::Dead;
        self.session += 1;
    }

    fn health(&self, now: Instant) -> PeerHealth {
        PeerHealth {
            verdict: self.verdict,
            hello: self.hello.clone(),
            connected: self.open_links > 0,
            silent: now.saturating_duration_since(self.last),
            starts: self.starts,
            links: self.links,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use super::{BrokerId, Hello, Liveness, Verdict};

    fn hello(process: u64) -> Arc<Hello> {
        let mut hello = crate::raft::identity::tests::hello();
        hello.process = process;
        Arc::new(hello)
    }

    const PEER: BrokerId = BrokerId(3);

    const INTERVAL: Duration = Duration::from_millis(100);
    const TIMEOUT: Duration = Duration::from_millis(700);

    /// Sweeps after each `gap` until the peer is dead, and returns the number of sweeps.
    async fn sweeps_until_dead(liveness: &Liveness, gap: Duration) -> u32 {
        for sweeps in 1..1_000 {
            tokio::time::advance(gap).await;
            liveness.sweep();
            if liveness.verdict(PEER) == Verdict::Dead {
                return sweeps;
            }
        }
        panic!("the peer is never declared dead");
    }

    #[tokio::test(start_paused = true)]
    async fn silent_peer_becomes_suspect_and_then_dead() {
        let liveness = Liveness::new(TIMEOUT, INTERVAL);
        assert_eq!(liveness.verdict(PEER), Verdict::Dead);
        let session = liveness.greeted(&hello(1), None).unwrap();
        assert_eq!(liveness.verdict(PEER), Verdict::Alive);
        for _ in 0..4 {
            tokio::time::advance(INTERVAL).await;
            liveness.sweep();
        }
        assert_eq!(liveness.verdict(PEER), Verdict::Suspect);
        assert!(liveness.heard(PEER, session));
        assert_eq!(liveness.verdict(PEER), Verdict::Alive);
        assert_eq!(sweeps_until_dead(&liveness, INTERVAL).await, 7);
    }

    #[tokio::test(start_paused = true)]
    async fn local_stall_does_not_count_as_silence_of_the_peer() {
        let liveness = Liveness::new(TIMEOUT, INTERVAL);
        let session = liveness.greeted(&hello(1), None).unwrap();
        tokio::time::advance(10 * TIMEOUT).await;
        liveness.sweep();
        assert_eq!(liveness.verdict(PEER), Verdict::Alive);
        assert!(liveness.heard(PEER, session), "the connection stays open");
        assert_eq!(sweeps_until_dead(&liveness, 10 * TIMEOUT).await, 7, "a real failure is still detected");
    }

    #[tokio::test(start_paused = true)]
    async fn false_verdict_extends_the_timeout_for_a_while() {
        let liveness = Liveness::new(TIMEOUT, INTERVAL);
        for expected in [7, 14, 28, 28] {
            liveness.greeted(&hello(1), None).unwrap();
            assert_eq!(sweeps_until_dead(&liveness, INTERVAL).await, expected);
        }
        let session = liveness.greeted(&hello(1), None).unwrap();
        tokio::time::advance(super::EXTENDED_TIMEOUT_PERIOD).await;
        liveness.sweep();
        assert!(liveness.heard(PEER, session));
        assert_eq!(sweeps_until_dead(&liveness, INTERVAL).await, 7);
    }

    #[tokio::test(start_paused = true)]
    async fn restart_or_long_outage_does_not_extend_the_timeout() {
        let liveness = Liveness::new(TIMEOUT, INTERVAL);
        liveness.greeted(&hello(1), None).unwrap();
        sweeps_until_dead(&liveness, INTERVAL).await;
        liveness.greeted(&hello(2), None).unwrap();
        assert_eq!(sweeps_until_dead(&liveness, INTERVAL).await, 7);
        for _ in 0..50 {
            sweeps_until_dead(&liveness, INTERVAL).await;
        }
        liveness.greeted(&hello(2), None).unwrap();
        assert_eq!(sweeps_until_dead(&liveness, INTERVAL).await, 7);
    }

    #[test]
    fn the_dead_rise_by_a_new_greeting_only() {
        let liveness = Liveness::new(TIMEOUT, INTERVAL);
        let old = liveness.greeted(&hello(1), None).unwrap();
        liveness.refused(PEER);
        assert_eq!(liveness.verdict(PEER), Verdict::Dead);
        assert!(!liveness.heard(PEER, old), "bytes from an old session do not count as contact");
        assert_eq!(liveness.verdict(PEER), Verdict::Dead);
        let new = liveness.greeted(&hello(2), None).unwrap();
        assert!(liveness.heard(PEER, new));
        assert_eq!(liveness.all()[&PEER].starts, 2);
    }

    #[test]
    fn a_living_broker_keeps_its_number_until_it_is_dead_or_gone_from_its_address() {
        let liveness = Liveness::new(TIMEOUT, INTERVAL);
        let session = liveness.greeted(&hello(1), None).unwrap();
        let refused = liveness.greeted(&hello(2), None).unwrap_err();
        assert_eq!(refused.peer, "c:3", "the error names the current holder of the ID");
        assert!(
            liveness.greeted(&hello(2), Some("d:4")).is_err(),
            "the live process is at a different address"
        );
        assert!(liveness.heard(PEER, session), "the live process is unaffected");
        assert_eq!((liveness.hello(PEER).unwrap().process, liveness.all()[&PEER].starts), (1, 1));

        let restarted = liveness.greeted(&hello(2), Some("c:3")).unwrap();
        assert!(!liveness.heard(PEER, session) && liveness.heard(PEER, restarted));
        liveness.refused(PEER);
        assert!(liveness.greeted(&hello(3), None).is_ok(), "the ID is free again");
    }

    #[test]
    fn a_refusal_says_nothing_of_a_broker_that_holds_a_link_or_never_spoke() {
        let liveness = Liveness::new(TIMEOUT, INTERVAL);
        liveness.expect(PEER);
        liveness.refused(PEER);
        assert_eq!(liveness.verdict(PEER), Verdict::Suspect);
        liveness.greeted(&hello(1), None).unwrap();
        liveness.linked(PEER);
        liveness.refused(PEER);
        assert_eq!(liveness.verdict(PEER), Verdict::Alive);
    }

    #[test]
    fn a_broker_is_connected_until_its_last_link_breaks() {
        let liveness = Liveness::new(TIMEOUT, INTERVAL);
        liveness.greeted(&hello(1), None).unwrap();
        let is_connected = || liveness.all().iter().any(|(_, health)| health.connected);
        (0..2).for_each(|_| liveness.linked(PEER));
        liveness.unlinked(PEER);
        assert!(is_connected(), "one of the two links is still open");
        liveness.unlinked(PEER);
        assert!(!is_connected());
    }
}
