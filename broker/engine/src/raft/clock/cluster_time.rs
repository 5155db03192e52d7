//! Cluster time: a wall-clock time that the brokers agree on. It is used for all creation timestamps and for
//! all age-based deletion.
//!
//! Every heartbeat between brokers carries the sender's wall clock. Cluster time is the median of all clocks,
//! so a single wrong clock has no effect. The last time that this broker trusted is extrapolated with the
//! monotonic clock and breaks ties, for example when the broker is alone or one of two. This tie-breaker is
//! local: if two brokers have always disagreed, neither is known to be correct.
//!
//! A heartbeat reports the sender's clock at the moment it was sent, so network delay can only make that
//! clock look slow. The least delayed heartbeat, which makes the clock look fastest, is therefore the most
//! accurate. A slower reading is accepted only if all heartbeats for [`SLOW_CLOCK_PERIOD`] are slower too,
//! which means that the clock was set back. Until then the previous estimate stays in use, which is always
//! safe.
//!
//! While the time is uncertain, data is kept. Of two candidate times, the later one is used for timestamps
//! and the earlier one for deletion. If the time jumps (after a long shutdown, or when a clock is set) and no
//! running broker confirms the jump, nothing is deleted until the new time has advanced steadily for
//! [`JUMP_GRACE_PERIOD`]. This gives operators time to notice and correct a wrong clock.
//!
//! **Invariant:** a time that only one clock reports never causes an immediate deletion.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use disk::locked;
use tokio::time::Instant;
use wire::ids::BrokerId;

use crate::runtime::Clock;

/// Maximum tolerated skew. Two clocks that differ by more cannot both be correct.
const MAX_SKEW_MS: u64 = 60 * 1000;
/// Largest time jump that is accepted without confirmation by another broker. Large enough to cover a
/// restart.
const MAX_JUMP_MS: u64 = 10 * 60 * 1000;
/// An unconfirmed time jump is accepted after this long.
const JUMP_GRACE_PERIOD: Duration = Duration::from_secs(60 * 60);
/// A machine without a battery-backed clock is expected to synchronize its clock within this long after
/// startup.
const STARTUP_SYNC_WINDOW: Duration = Duration::from_secs(10 * 60);
/// After this much silence, a peer's clock is discarded if it disagrees with the locally trusted time. A
/// clock that agrees is kept, so that a wrong local clock does not become trusted just because the peer is
/// unreachable.
const PEER_CLOCK_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// A peer's clock is considered set back once all of its heartbeats have reported a slower time for this
/// long.
const SLOW_CLOCK_PERIOD: Duration = Duration::from_secs(30);
/// A longer gap between heartbeats resets a [`SlowPeerClockStreak`], because the heartbeats that follow may have
/// been sent before the gap. Twice the default interval of slow heartbeats.
const MAX_HEARTBEAT_GAP: Duration = Duration::from_secs(2);
/// Size of the clock at the start of a heartbeat.
pub(crate) const CLOCK_PAYLOAD_BYTES: usize = 9;
/// Clock skew is reported only for peers that sent a heartbeat within this window.
const SKEW_REPORT_WINDOW: Duration = Duration::from_secs(60);

/// A wall-clock time, and the monotonic instant at which it was read.
#[derive(Debug, Clone, Copy)]
struct WallClockSample {
    ms: i64,
    at: Instant,
}

impl WallClockSample {
    /// Extrapolates the wall-clock time to `now`, assuming that the clock advanced steadily.
    fn extrapolate(self, now: Instant) -> i64 {
        let elapsed_ms = now.saturating_duration_since(self.at).as_millis();
        self.ms.saturating_add(i64::try_from(elapsed_ms).unwrap_or(i64::MAX))
    }
}

/// The estimate of a peer's clock, built from its heartbeats.
#[derive(Debug, Clone, Copy)]
struct PeerClockEstimate {
    clock: WallClockSample,
    status: OwnClockAssessment,
    /// Arrival time of the last heartbeat that was consistent with `clock`.
    last_heartbeat: Instant,
    /// Set while heartbeats report a time behind `clock`.
    slow_streak: Option<SlowPeerClockStreak>,
}

/// Consecutive heartbeats that report a time behind the current estimate of the peer's clock.
#[derive(Debug, Clone, Copy)]
struct SlowPeerClockStreak {
    first_at: Instant,
    last_at: Instant,
    /// The time reported by the least delayed heartbeat of the streak.
    clock: WallClockSample,
}

/// A broker's assessment of its own clock. The discriminants are sent in heartbeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OwnClockAssessment {
    /// The broker cannot tell whether its clock is correct.
    Unknown = 0,
    /// The clock agrees with the cluster time.
    Correct = 1,
    /// The clock differs both from the other brokers' clocks and from the previously trusted time.
    Wrong = 2,
}

impl OwnClockAssessment {
    fn from_uncertainty(uncertainty: Option<ClockUncertainty>) -> Self {
        match uncertainty {
            None => Self::Correct,
            Some(ClockUncertainty::LocalSkew(_)) => Self::Wrong,
            Some(ClockUncertainty::NoMajority | ClockUncertainty::UnconfirmedJump(_)) => Self::Unknown,
        }
    }

    fn from_byte(byte: u8) -> Self {
        [Self::Correct, Self::Wrong].into_iter().find(|status| *status as u8 == byte).unwrap_or(Self::Unknown)
    }
}

impl PeerClockEstimate {
    fn new(clock: WallClockSample, status: OwnClockAssessment) -> Self {
        Self { clock, status, last_heartbeat: clock.at, slow_streak: None }
    }

    /// Updates the estimate with the time from a heartbeat that has just arrived.
    fn observe(&mut self, sample: WallClockSample, status: OwnClockAssessment) {
        let (now, estimate_ms) = (sample.at, self.clock.extrapolate(sample.at));
        if sample.ms >= estimate_ms {
            *self = Self::new(sample, status);
            return;
        }
        let mut streak = self
            .slow_streak
            .filter(|streak| now - streak.last_at <= MAX_HEARTBEAT_GAP)
            .unwrap_or(SlowPeerClockStreak { first_at: now, last_at: now, clock: sample });
        streak.last_at = now;
        if sample.ms > streak.clock.extrapolate(now) {
            streak.clock = sample;
        }
        if now - streak.first_at >= SLOW_CLOCK_PERIOD {
            *self = Self { last_heartbeat: now, ..Self::new(streak.clock, status) };
            return;
        }
        self.slow_streak = Some(streak);
        // A status reported after the clock was set back does not apply to the old estimate.
        if estimate_ms.abs_diff(sample.ms) <= MAX_SKEW_MS {
            (self.last_heartbeat, self.status) = (now, status);
        }
    }

    fn agrees_with(&self, median: MedianTime, now: Instant) -> bool {
        self.clock.extrapolate(now).abs_diff(median.later) <= MAX_SKEW_MS
    }
}

/// The median of several clocks. The two middle values can differ if the number of clocks is even.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct MedianTime {
    earlier: i64,
    later: i64,
}

impl MedianTime {
    fn from_clocks(mut clocks: Vec<i64>, local_ms: i64) -> Self {
        clocks.sort_unstable();
        let clock_at = |index: usize| clocks.get(index).copied().unwrap_or(local_ms);
        Self { earlier: clock_at(clocks.len().saturating_sub(1) / 2), later: clock_at(clocks.len() / 2) }
    }

    fn is_unambiguous(self) -> bool {
        self.earlier.abs_diff(self.later) <= MAX_SKEW_MS
    }
}

/// Why the cluster time is uncertain. Age-based deletion is suspended while it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClockUncertainty {
    /// The local clock differs from the other brokers' clocks by this many milliseconds (positive if it is
    /// ahead).
    LocalSkew(i64),
    /// No majority agrees on a time.
    NoMajority,
    /// The time jumped, or there is no earlier time to compare it with. The new time will be accepted after
    /// this duration.
    UnconfirmedJump(Duration),
}

/// Formats a clock skew, rounded to minutes, as a sentence fragment such as "5m ahead of" or "2h behind".
#[must_use]
pub fn format_skew(skew_ms: i64) -> String {
    let minutes = skew_ms.unsigned_abs().saturating_add(30_000) / 60_000;
    let skew = humantime::format_duration(Duration::from_secs(minutes * 60));
    if skew_ms > 0 { format!("{skew} ahead of") } else { format!("{skew} behind") }
}

/// The wall-clock time that the brokers agree on. Cheap to clone.
#[derive(Clone)]
pub struct ClusterTime {
    clock: Clock,
    table: Arc<Mutex<ClockTable>>,
}

#[derive(Debug, Default)]
struct ClockTable {
    peers: BTreeMap<BrokerId, PeerClockEstimate>,
    /// The last trusted time. On a broker without a persisted time, it is `None` until the clocks are first
    /// read.
    trusted: Option<WallClockSample>,
    /// The unconfirmed time, sampled when the uncertainty began.
    unconfirmed: Option<WallClockSample>,
    /// The time at broker startup.
    startup: Option<WallClockSample>,
    /// Range of timestamps that may have been assigned before the clock was synchronized.
    unsynced_range: Option<RangeInclusive<i64>>,
}

/// The result of reading all clocks at one moment.
#[derive(Debug, Clone, Copy)]
struct ClusterClockReading {
    local_ms: i64,
    median: MedianTime,
    uncertainty: Option<ClockUncertainty>,
}

impl ClusterClockReading {
    fn release_ms(self) -> i64 {
        match self.uncertainty {
            // All clocks agree on a jump, as after a long outage. Overdue records must not be delayed for
            // another hour.
            Some(ClockUncertainty::UnconfirmedJump(_)) => self.median.later,
            None | Some(ClockUncertainty::LocalSkew(_) | ClockUncertainty::NoMajority) => self.median.earlier,
        }
    }
}

impl ClusterTime {
    pub(crate) fn new(clock: Clock) -> Self {
        Self { clock, table: Arc::default() }
    }

    /// Restores the last trusted time that was persisted before a restart.
    pub fn restore(&self, ms: i64) {
        locked(&self.table).trusted = Some(WallClockSample { ms, at: Instant::now() });
    }

    /// Returns the timestamp for an event that happens now, as Unix time in milliseconds.
    #[must_use]
    pub fn now_ms(&self) -> i64 {
        self.reading().median.later
    }

    /// Returns the time to use for age-based deletion, as Unix time in milliseconds.
    ///
    /// # Errors
    /// [`ClockUncertainty`] if the time is uncertain. Nothing may be deleted by age in that case.
    pub fn for_removal(&self) -> Result<i64, ClockUncertainty> {
        let reading = self.reading();
        reading.uncertainty.map_or(Ok(reading.median.earlier), Err)
    }

    /// The time that decides whether a delayed record is due, as Unix time in milliseconds. Of two candidate
    /// times it is the earlier one, so that one fast clock among several releases nothing early. During an
    /// unconfirmed jump it is the later one.
    #[must_use]
    pub fn for_release(&self) -> i64 {
        self.reading().release_ms()
    }

    /// Returns the range of timestamps that may be too old, because this broker assigned them after startup
    /// but before its clock was synchronized.
    #[must_use]
    pub fn unsynced_range(&self) -> Option<RangeInclusive<i64>> {
        locked(&self.table).unsynced_range.clone()
    }

    /// Returns the clock skew, in milliseconds (positive if ahead), of each recently seen peer whose clock
    /// differs from the cluster time by more than the tolerance.
    #[must_use]
    pub fn skewed_peers(&self) -> BTreeMap<BrokerId, i64> {
        let (reading, now) = (self.reading(), Instant::now());
        let table = locked(&self.table);
        let recent = table.peers.iter().filter(|(_, peer)| now - peer.last_heartbeat <= SKEW_REPORT_WINDOW);
        let skews = recent.map(|(broker, peer)| {
            (*broker, peer.clock.extrapolate(now).saturating_sub(reading.median.later))
        });
        skews.filter(|(_, skew_ms)| skew_ms.unsigned_abs() > MAX_SKEW_MS).collect()
    }

    /// Encodes the payload of a heartbeat: the local clock (Unix time in milliseconds, little-endian `i64`),
    /// followed by one status byte (1 if the clock is known to be correct, 2 if it is known to be wrong,
    /// otherwise 0).
    pub(crate) fn heartbeat_payload(&self) -> Bytes {
        let reading = self.reading();
        let mut payload = BytesMut::with_capacity(CLOCK_PAYLOAD_BYTES);
        payload.put_i64_le(reading.local_ms);
        payload.put_u8(OwnClockAssessment::from_uncertainty(reading.uncertainty) as u8);
        payload.freeze()
    }

    /// Records the clock from a peer's heartbeat payload. Older brokers send an empty payload, which is
    /// ignored.
    pub(crate) fn observe(&self, broker: BrokerId, payload: &[u8]) {
        let Some((ms, [status, ..])) = payload.split_first_chunk::<8>() else { return };
        let sample = WallClockSample { ms: i64::from_le_bytes(*ms), at: Instant::now() };
        locked(&self.table).observe(broker, sample, OwnClockAssessment::from_byte(*status));
    }

    /// Discards the clock of a broker that left the cluster.
    pub(crate) fn remove_peer(&self, broker: BrokerId) {
        locked(&self.table).peers.remove(&broker);
    }

    /// True if the time is uncertain and a heartbeat from one of the `peers` other brokers could still settle it.
    #[must_use]
    pub fn awaits_peer_clocks(&self, peers: usize) -> bool {
        locked(&self.table).awaits_peer_clocks(peers, self.clock.now_ms(), Instant::now())
    }

    fn reading(&self) -> ClusterClockReading {
        locked(&self.table).reading(self.clock.now_ms(), Instant::now())
    }
}

impl ClockTable {
    fn observe(&mut self, broker: BrokerId, sample: WallClockSample, status: OwnClockAssessment) {
        let initial = PeerClockEstimate::new(sample, status);
        self.peers.entry(broker).or_insert(initial).observe(sample, status);
    }

    fn awaits_peer_clocks(&mut self, peers: usize, local_ms: i64, now: Instant) -> bool {
        match self.reading(local_ms, now).uncertainty {
            Some(ClockUncertainty::UnconfirmedJump(_)) => self.peers.is_empty() && peers > 0,
            Some(ClockUncertainty::NoMajority) => self.peers.len() < peers,
            None | Some(ClockUncertainty::LocalSkew(_)) => false,
        }
    }

    fn reading(&mut self, local_ms: i64, now: Instant) -> ClusterClockReading {
        let expected = self.trusted.get_or_insert(WallClockSample { ms: local_ms, at: now }).extrapolate(now);
        self.peers.retain(|_, peer| {
            now - peer.last_heartbeat <= PEER_CLOCK_TIMEOUT
                || peer.clock.extrapolate(now).abs_diff(expected) <= MAX_SKEW_MS
        });
        let mut clocks: Vec<i64> = self.peers.values().map(|peer| peer.clock.extrapolate(now)).collect();
        clocks.push(local_ms);
        let current = MedianTime::from_clocks(clocks.clone(), local_ms);
        clocks.push(expected);
        let with_tiebreaker = MedianTime::from_clocks(clocks, local_ms);
        self.detect_startup_sync(current, expected, now);
        let fallback = Some(with_tiebreaker).filter(|median| self.is_undisputed(*median, now));
        let accepted = [Some(current), fallback]
            .into_iter()
            .flatten()
            .find(|median| self.is_trusted(*median, expected, now));
        if let Some(median) = accepted.or_else(|| self.accept_after_grace_period(current, now)) {
            self.trusted = Some(WallClockSample { ms: median.later, at: now });
            self.unconfirmed = None;
            let skew_ms = local_ms.saturating_sub(median.later);
            let uncertainty =
                (skew_ms.unsigned_abs() > MAX_SKEW_MS).then_some(ClockUncertainty::LocalSkew(skew_ms));
            return ClusterClockReading { local_ms, median, uncertainty };
        }
        let since = self.unconfirmed.map_or(Duration::ZERO, |unconfirmed| now - unconfirmed.at);
        let uncertainty = if current.is_unambiguous() {
            ClockUncertainty::UnconfirmedJump(JUMP_GRACE_PERIOD.saturating_sub(since))
        } else {
            ClockUncertainty::NoMajority
        };
        ClusterClockReading { local_ms, median: with_tiebreaker, uncertainty: Some(uncertainty) }
    }

    /// Detects that the clock was set forward shortly after startup. Timestamps assigned before that are too
    /// old by the size of the jump.
    fn detect_startup_sync(&mut self, current: MedianTime, expected: i64, now: Instant) {
        let startup = *self.startup.get_or_insert(WallClockSample { ms: expected, at: now });
        let jumped = current.earlier.saturating_sub(expected) > MAX_JUMP_MS.cast_signed();
        if jumped && self.unsynced_range.is_none() && now - startup.at <= STARTUP_SYNC_WINDOW {
            self.unsynced_range = Some(startup.ms..=expected);
        }
    }

    /// Returns true if the time advanced as expected, or if a peer that knows its clock to be correct
    /// confirms it.
    fn is_trusted(&self, median: MedianTime, expected: i64, now: Instant) -> bool {
        let confirms = |peer: &PeerClockEstimate| {
            peer.status == OwnClockAssessment::Correct && peer.agrees_with(median, now)
        };
        median.is_unambiguous()
            && (expected.abs_diff(median.later) <= MAX_JUMP_MS || self.peers.values().any(confirms))
    }

    /// Returns true if every peer either agrees with `median` or knows that its own clock is wrong.
    fn is_undisputed(&self, median: MedianTime, now: Instant) -> bool {
        self.peers
            .values()
            .all(|peer| peer.status == OwnClockAssessment::Wrong || peer.agrees_with(median, now))
    }

    /// Tracks the unconfirmed time, and returns it once it has advanced steadily for [`JUMP_GRACE_PERIOD`].
    fn accept_after_grace_period(&mut self, current: MedianTime, now: Instant) -> Option<MedianTime> {
        let is_steady = |unconfirmed: &WallClockSample| {
            unconfirmed.extrapolate(now).abs_diff(current.later) <= MAX_SKEW_MS
        };
        let since =
            self.unconfirmed.filter(is_steady).unwrap_or(WallClockSample { ms: current.later, at: now });
        self.unconfirmed = Some(since);
        (current.is_unambiguous() && now - since.at >= JUMP_GRACE_PERIOD).then_some(current)
    }
}

#[cfg(test)]
mod tests {
    use super::OwnClockAssessment::{Correct, Unknown, Wrong};
    use super::*;

    const BASE_MS: i64 = 1_800_000_000_000;
    const DAY_MS: i64 = 24 * 3600 * 1000;

    /// One broker's clock table, with a simulated monotonic clock that the test advances.
    struct ClockTableFixture {
        table: ClockTable,
        now: Instant,
        started_at: Instant,
    }

    impl ClockTableFixture {
        /// Creates a broker whose last trusted time is `trusted`.
        fn new(trusted: Option<i64>) -> Self {
            let started_at = Instant::now();
            let trusted = trusted.map(|ms| WallClockSample { ms, at: started_at });
            Self { table: ClockTable { trusted, ..ClockTable::default() }, now: started_at, started_at }
        }

        /// Returns the current reading of a clock that showed `ms` at the start of the test.
        fn clock(&self, ms: i64) -> i64 {
            WallClockSample { ms, at: self.started_at }.extrapolate(self.now)
        }

        fn set_peer_clock(&mut self, broker: u32, ms: i64, status: OwnClockAssessment) {
            let clock = WallClockSample { ms: self.clock(ms), at: self.now };
            self.table.peers.insert(BrokerId(broker), PeerClockEstimate::new(clock, status));
        }

        /// Returns the time for timestamps and the time for deletion, both minus the time elapsed in the
        /// test.
        fn reading(&mut self, local_ms: i64) -> (i64, Result<i64, ClockUncertainty>) {
            let reading = self.table.reading(self.clock(local_ms), self.now);
            let elapsed_ms = self.clock(0);
            (
                reading.median.later - elapsed_ms,
                reading.uncertainty.map_or(Ok(reading.median.earlier - elapsed_ms), Err),
            )
        }

        /// Delivers a heartbeat that was delayed by `delay_ms`.
        fn observe_delayed(&mut self, broker: u32, ms: i64, delay_ms: i64) {
            let sample = WallClockSample { ms: self.clock(ms) - delay_ms, at: self.now };
            self.table.observe(BrokerId(broker), sample, Correct);
        }

        fn advance_minutes(&mut self, minutes: u64) {
            self.now += Duration::from_secs(60 * minutes);
        }
    }

    #[test]
    fn restarted_broker_with_a_clock_jump_awaits_a_peer_clock() {
        let wrong = BASE_MS + 8 * DAY_MS;
        let mut broker = ClockTableFixture::new(Some(BASE_MS));
        assert!(broker.table.awaits_peer_clocks(2, wrong, broker.now));
        assert!(!broker.table.awaits_peer_clocks(0, wrong, broker.now), "a single broker has no peers");
        broker.set_peer_clock(2, BASE_MS, Correct);
        assert!(!broker.table.awaits_peer_clocks(2, wrong, broker.now));
        assert_eq!(broker.reading(wrong).0, BASE_MS);

        let mut broker = ClockTableFixture::new(Some(BASE_MS));
        assert!(
            !broker.table.awaits_peer_clocks(2, BASE_MS, broker.now),
            "the clock continues the stored time"
        );
    }

    #[test]
    fn one_wrong_clock_of_three_is_outvoted_and_suspends_local_deletion() {
        for wrong in [BASE_MS + 8 * DAY_MS, BASE_MS - 8 * DAY_MS, i64::MAX, i64::MIN] {
            let mut correct = ClockTableFixture::new(Some(BASE_MS));
            correct.set_peer_clock(2, BASE_MS, Correct);
            correct.set_peer_clock(3, wrong, Unknown);
            assert_eq!(correct.reading(BASE_MS), (BASE_MS, Ok(BASE_MS)));
            let mut skewed = ClockTableFixture::new(Some(BASE_MS));
            skewed.set_peer_clock(1, BASE_MS, Correct);
            skewed.set_peer_clock(2, BASE_MS, Unknown);
            assert_eq!(
                skewed.reading(wrong),
                (BASE_MS, Err(ClockUncertainty::LocalSkew(wrong.saturating_sub(BASE_MS))))
            );
        }
    }

    #[test]
    fn clock_that_advanced_steadily_wins_between_two_brokers() {
        let mut correct = ClockTableFixture::new(Some(BASE_MS));
        correct.set_peer_clock(2, BASE_MS + 8 * DAY_MS, Wrong);
        assert_eq!(correct.reading(BASE_MS), (BASE_MS, Ok(BASE_MS)));
        let mut wrong = ClockTableFixture::new(Some(BASE_MS));
        wrong.set_peer_clock(1, BASE_MS, Correct);
        assert_eq!(
            wrong.reading(BASE_MS + 8 * DAY_MS),
            (BASE_MS, Err(ClockUncertainty::LocalSkew(8 * DAY_MS)))
        );
        // The two brokers have always disagreed.
        for local_ms in [BASE_MS, BASE_MS + 8 * DAY_MS] {
            let mut view = ClockTableFixture::new(None);
            view.set_peer_clock(2, 2 * BASE_MS + 8 * DAY_MS - local_ms, Correct);
            assert_eq!(view.reading(local_ms).1, Err(ClockUncertainty::NoMajority));
        }
    }

    #[test]
    fn one_fast_clock_releases_no_delayed_record_early() {
        let release_ms =
            |view: &mut ClockTableFixture, local_ms| view.table.reading(local_ms, view.now).release_ms();
        for fast in [BASE_MS + 1_000, BASE_MS + 60_000, BASE_MS + 8 * DAY_MS] {
            // The third broker has been down since this one started.
            for (local_ms, peer) in [(BASE_MS, fast), (fast, BASE_MS)] {
                let mut view = ClockTableFixture::new(Some(BASE_MS));
                view.set_peer_clock(2, peer, Correct);
                assert_eq!(release_ms(&mut view, local_ms), BASE_MS, "own clock {local_ms}, peer's {peer}");
            }
        }
        let mut after_outage = ClockTableFixture::new(Some(BASE_MS - DAY_MS));
        assert_eq!(release_ms(&mut after_outage, BASE_MS), BASE_MS, "overdue records are released at once");
    }

    #[test]
    fn delayed_heartbeat_does_not_slow_the_peer_clock_estimate() {
        let mut view = ClockTableFixture::new(Some(BASE_MS));
        for heartbeat in 0..600_i64 {
            // Every tenth heartbeat is on time. The others are up to 4 s late, for all peers at once.
            let delay_ms = if heartbeat % 10 == 0 { 0 } else { heartbeat % 10 * 450 };
            for peer in 2..=5 {
                view.observe_delayed(peer, BASE_MS, delay_ms);
            }
            assert_eq!(view.reading(BASE_MS), (BASE_MS, Ok(BASE_MS)), "heartbeat {heartbeat}");
            view.now += Duration::from_millis(100);
        }
        // A broker that was paused first reads heartbeats that arrived long ago.
        view.advance_minutes(2);
        view.observe_delayed(2, BASE_MS, 120_000);
        view.observe_delayed(3, BASE_MS, 120_000);
        view.observe_delayed(4, BASE_MS, 120_000);
        assert_eq!(view.reading(BASE_MS), (BASE_MS, Ok(BASE_MS)));
    }

    #[test]
    fn clock_set_back_is_accepted_after_the_slow_clock_period() {
        let mut view = ClockTableFixture::new(Some(BASE_MS));
        let peer_offset = |view: &ClockTableFixture| {
            view.clock(0) - view.table.peers[&BrokerId(2)].clock.extrapolate(view.now)
        };
        for back_ms in [5_000, DAY_MS] {
            let started_at = view.now;
            view.set_peer_clock(2, BASE_MS, Correct);
            while view.now - started_at < SLOW_CLOCK_PERIOD {
                view.observe_delayed(2, BASE_MS - back_ms, i64::from(view.now != started_at) * 70);
                assert_eq!(peer_offset(&view), -BASE_MS);
                view.now += Duration::from_millis(100);
            }
            view.observe_delayed(2, BASE_MS - back_ms, 70);
            assert_eq!(peer_offset(&view), back_ms - BASE_MS, "the least delayed heartbeat is used");
        }
    }

    #[test]
    fn unconfirmed_jump_is_accepted_after_the_grace_period() {
        let mut alone = ClockTableFixture::new(Some(BASE_MS));
        assert_eq!(
            alone.reading(BASE_MS + 8 * DAY_MS),
            (BASE_MS + 8 * DAY_MS, Err(ClockUncertainty::UnconfirmedJump(JUMP_GRACE_PERIOD)))
        );
        alone.advance_minutes(30);
        assert_eq!(
            alone.reading(BASE_MS + 8 * DAY_MS),
            (BASE_MS + 8 * DAY_MS, Err(ClockUncertainty::UnconfirmedJump(JUMP_GRACE_PERIOD / 2)))
        );
        // Once the clock is corrected, the uncertainty ends immediately.
        assert_eq!(alone.reading(BASE_MS), (BASE_MS, Ok(BASE_MS)));
        assert_eq!(
            alone.reading(BASE_MS + 9 * DAY_MS).1,
            Err(ClockUncertainty::UnconfirmedJump(JUMP_GRACE_PERIOD))
        );
        alone.advance_minutes(59);
        assert!(alone.reading(BASE_MS + 9 * DAY_MS).1.is_err());
        alone.advance_minutes(1);
        assert_eq!(alone.reading(BASE_MS + 9 * DAY_MS), (BASE_MS + 9 * DAY_MS, Ok(BASE_MS + 9 * DAY_MS)));
    }

    #[test]
    fn silent_peer_neither_blocks_deletion_nor_validates_a_wrong_clock() {
        let mut survivor = ClockTableFixture::new(Some(BASE_MS));
        survivor.set_peer_clock(2, BASE_MS + 8 * DAY_MS, Correct);
        assert_eq!(survivor.reading(BASE_MS).1, Err(ClockUncertainty::NoMajority));
        survivor.advance_minutes(5);
        assert_eq!(survivor.reading(BASE_MS).1, Err(ClockUncertainty::NoMajority));
        survivor.advance_minutes(1);
        assert_eq!(survivor.reading(BASE_MS), (BASE_MS, Ok(BASE_MS)));
        let mut isolated = ClockTableFixture::new(Some(BASE_MS));
        isolated.set_peer_clock(2, BASE_MS, Correct);
        isolated.set_peer_clock(3, BASE_MS, Correct);
        for _ in 0..3 {
            assert_eq!(
                isolated.reading(BASE_MS + 8 * DAY_MS),
                (BASE_MS, Err(ClockUncertainty::LocalSkew(8 * DAY_MS)))
            );
            isolated.advance_minutes(90);
        }
    }

    #[test]
    fn jump_after_long_shutdown_is_uncertain_until_a_peer_confirms_it() {
        let mut view = ClockTableFixture::new(Some(BASE_MS - 8 * DAY_MS));
        view.set_peer_clock(2, BASE_MS, Unknown);
        view.set_peer_clock(3, BASE_MS, Unknown);
        assert_eq!(
            view.reading(BASE_MS),
            (BASE_MS, Err(ClockUncertainty::UnconfirmedJump(JUMP_GRACE_PERIOD)))
        );
        view.set_peer_clock(3, BASE_MS, Correct);
        assert_eq!(view.reading(BASE_MS), (BASE_MS, Ok(BASE_MS)));
    }

    #[test]
    fn clock_behind_the_trusted_time_is_not_used_for_timestamps() {
        let mut alone = ClockTableFixture::new(Some(BASE_MS));
        assert_eq!(alone.reading(5), (BASE_MS, Err(ClockUncertainty::UnconfirmedJump(JUMP_GRACE_PERIOD))));
        assert_eq!(
            ClockTableFixture::new(None).reading(5),
            (5, Ok(5)),
            "a broker without data has nothing to lose"
        );
    }

    #[test]
    fn timestamps_assigned_before_clock_sync_are_tracked() {
        let mut machine = ClockTableFixture::new(Some(BASE_MS));
        assert_eq!(machine.reading(5).0, BASE_MS);
        machine.advance_minutes(1);
        assert_eq!((machine.reading(5).0, machine.table.unsynced_range.clone()), (BASE_MS, None));
        assert_eq!(machine.reading(BASE_MS + 30 * DAY_MS).0, BASE_MS + 30 * DAY_MS);
        assert_eq!(machine.table.unsynced_range, Some(BASE_MS..=BASE_MS + 60_000));
        // A machine that was suspended is different: the timestamps that it assigned were correct.
        let mut suspended = ClockTableFixture::new(Some(BASE_MS));
        assert!(suspended.reading(BASE_MS).1.is_ok());
        suspended.advance_minutes(11);
        assert!(suspended.reading(BASE_MS).1.is_ok());
        assert!(suspended.reading(BASE_MS + 30 * DAY_MS).1.is_err());
        assert_eq!(suspended.table.unsynced_range, None);
    }

    #[test]
    fn heartbeat_payload_carries_the_clock_and_its_status() {
        let time = ClusterTime::new(Clock::simulated(|| 258));
        assert_eq!(time.heartbeat_payload(), &[2, 1, 0, 0, 0, 0, 0, 0, 1][..]);
        time.restore(BASE_MS);
        assert_eq!(time.heartbeat_payload(), &[2, 1, 0, 0, 0, 0, 0, 0, 0][..]);
        let other = ClusterTime::new(Clock::simulated(|| BASE_MS));
        for payload in [&[][..], &[1; 8], &[2, 1, 0, 0, 0, 0, 0, 0, 0, 77]] {
            other.observe(BrokerId(2), payload);
        }
        assert_eq!(other.skewed_peers().into_keys().collect::<Vec<_>>(), [BrokerId(2)]);
        other.remove_peer(BrokerId(2));
        assert!(other.skewed_peers().is_empty());
    }
}
