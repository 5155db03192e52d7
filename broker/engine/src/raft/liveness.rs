//! Decides which brokers are alive, once per broker instead of once per group.
//!
//! Every frame from a broker is a sign of life, and beats make sure that there are enough of them. A wrong
//! verdict costs at most an unnecessary election; it is never unsafe, because only votes decide who leads
//! (I2).
//!
//! Wrong verdicts close connections and start elections, which adds load and causes more wrong verdicts. Two
//! rules break that loop. Time during which this broker was not running does not count as a peer's silence,
//! and a peer that was declared dead by mistake gets a longer timeout for a while.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use disk::locked;
use tokio::sync::watch;
use tokio::time::Instant;
use wire::ids::BrokerId;

use super::identity::Hello;

/// Each false verdict doubles a peer's timeout, up to this multiple of the configured one.
const TIMEOUT_FACTOR_MAX: u32 = 4;
/// A peer's timeout returns to the configured one this long after the last false verdict.
const EXTENDED_TIMEOUT_PERIOD: Duration = Duration::from_secs(60);

/// This broker's verdict on another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// Heard from recently.
    Alive,
    /// Silent for more than half of the time after which it counts as dead, or not heard from yet.
    Suspect,
    /// Silent for too long, or its process is gone.
    Dead,
}

/// What is known about one peer.
#[derive(Debug, Clone)]
pub struct PeerHealth {
    /// Whether it is alive.
    pub verdict: Verdict,
    /// Its last greeting.
    pub hello: Option<Arc<Hello>>,
    /// True while this broker holds an open link to it.
    pub connected: bool,
    /// Time since it was last heard from.
    pub silent: Duration,
    /// Number of processes that greeted as this broker; it increases with each restart.
    pub starts: u64,
    /// Number of links opened to it.
    pub links: u64,
}

/// Refused because another live process uses the same broker id.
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
    /// Links that stand: one by its number, and one by each address that leads to it.
    open_links: u32,
    starts: u64,
    links: u64,
    /// Increases with each verdict of death and each new process. Sessions that greeted before no longer
    /// count as signs of life.
    session: u64,
}

/// The verdicts on all peers.
pub(crate) struct Liveness {
    dead_after: Duration,
    sweep_interval: Duration,
    last_sweep: Mutex<Instant>,
    table: Mutex<BTreeMap<BrokerId, Seen>>,
    changes: watch::Sender<u64>,
}

impl Liveness {
    /// The owner calls [`Liveness::sweep`] every `sweep_interval`.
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

    /// Notifies of every change of a verdict, process or link.
    pub(crate) fn subscribe(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Starts to expect signs of life from a broker.
    pub(crate) fn expect(&self, broker: BrokerId) {
        locked(&self.table).entry(broker).or_insert_with(Seen::unknown);
    }

    /// Forgets a broker that left the cluster.
    pub(crate) fn forget(&self, broker: BrokerId) {
        if locked(&self.table).remove(&broker).is_some() {
            self.changed();
        }
    }

    /// Whether to accept a greeting. Only one process may use a broker id: while it lives, any other is
    /// refused, whatever data directory it has. The exception is a process that answers at the live one's own
    /// address: it has replaced it.
    pub(crate) fn admits(&self, hello: &Hello, at: Option<&str>) -> Result<(), Taken> {
        locked(&self.table).get(&hello.broker_id).map_or(Ok(()), |seen| seen.admits(hello, at))
    }

    /// A broker greeted on a new connection: it answered `at` an address, or it connected by itself. Returns
    /// the session to pass to [`Liveness::heard`].
    ///
    /// # Errors
    /// [`Taken`], as for [`Liveness::admits`]; nothing has changed then.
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
        // Bytes still in transit from the previous process are not a sign of life of this one.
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

    /// Records a sign of life. False if the broker was declared dead since the session began: then its
    /// connection must be closed.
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

    /// True if the broker was not declared dead since the session began.
    pub(crate) fn current(&self, broker: BrokerId, session: u64) -> bool {
        locked(&self.table).get(&broker).is_some_and(|seen| seen.session == session)
    }

    /// The link to a broker was opened.
    pub(crate) fn linked(&self, broker: BrokerId) {
        if let Some(seen) = locked(&self.table).get_mut(&broker) {
            seen.open_links += 1;
            seen.links += 1;
        }
        self.changed();
    }

    /// The link to a broker broke.
    pub(crate) fn unlinked(&self, broker: BrokerId) {
        if let Some(seen) = locked(&self.table).get_mut(&broker) {
            seen.open_links = seen.open_links.saturating_sub(1);
        }
        self.changed();
    }

    /// A broker's host refused a connection. Nobody listens there, so a broker that was heard from before is
    /// dead.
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

    /// Updates the verdicts on silent brokers.
    pub(crate) fn sweep(&self) {
        let now = Instant::now();
        let since_last_sweep =
            now.saturating_duration_since(std::mem::replace(&mut *locked(&self.last_sweep), now));
        // A late sweep means that this process was not scheduled, so heartbeats may be waiting unread in its
        // sockets. Every sweep still counts one interval, so a starved broker detects a real failure in the end.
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

    /// The verdict on one broker; unknown brokers are dead.
    pub(crate) fn verdict(&self, broker: BrokerId) -> Verdict {
        locked(&self.table).get(&broker).map_or(Verdict::Dead, |seen| seen.verdict)
    }

    /// All peers.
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

    /// Called when a process that was declared dead reconnects. If the longest timeout would have covered its
    /// silence, the verdict was false. A longer silence was a real outage and changes nothing.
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
