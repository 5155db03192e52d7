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
//! A broker with an empty disk has no trusted time. It adopts the time of the peers whose clocks are known to
//! be correct, and until then it confirms no other clock. Only the brokers that bootstrap a cluster start by
//! trusting their own clocks.
//!
//! **Invariant:** a time that only one clock reports never causes an immediate deletion.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use disk::locked;
use tokio::sync::Notify;
use tokio::time::Instant;
use wire::collect_map::CollectMap;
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
    fn from_clocks(clocks: &mut [i64], local_ms: i64) -> Self {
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
    /// The last trusted time. On a broker without a persisted time, it is `None` until the broker adopts the
    /// time of its peers or bootstraps a cluster.
    trusted: Option<WallClockSample>,
    /// Notified when `trusted` gets its first value.
    first_trusted: Arc<Notify>,
    /// True if `trusted` started from this broker's disk or clock, and was not adopted from a peer.
    has_own_time: bool,
    /// True once a reading was accepted. Until then, a jump may only be the downtime before the start.
    has_accepted_reading: bool,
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
    /// The last trusted time, extrapolated to this moment. 0 if there is none.
    trusted_ms: i64,
    uncertainty: Option<ClockUncertainty>,
}

/// The cluster time, and how far it may go back when wrong clocks are corrected.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ClusterTimeSample {
    /// Unix time in milliseconds.
    pub now_ms: i64,
    /// The size of a forward jump that is included in `now_ms` but not confirmed yet. Normally 0.
    pub unconfirmed_ms: i64,
}

impl ClusterClockReading {
    fn sample(self, now_ms: i64) -> ClusterTimeSample {
        ClusterTimeSample { now_ms, unconfirmed_ms: now_ms.saturating_sub(self.trusted_ms).max(0) }
    }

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
        locked(&self.table).start_from(WallClockSample { ms, at: Instant::now() });
    }

    /// Trusts the local clock, unless a time was restored. For a broker that bootstraps a cluster, which has no
    /// time yet. This overrides an adopted time, so that the first initial voter does not decide for all.
    pub fn trust_local_clock(&self) {
        let mut table = locked(&self.table);
        if !table.has_own_time {
            table.start_from(WallClockSample { ms: self.clock.now_ms(), at: Instant::now() });
        }
    }

    /// Returns true once a time has been restored, adopted or taken from the local clock.
    #[must_use]
    pub fn has_trusted_time(&self) -> bool {
        locked(&self.table).trusted.is_some()
    }

    /// Returns true if the time has been certain since this broker started, so that no downtime explains a jump.
    #[must_use]
    pub fn has_accepted_reading(&self) -> bool {
        locked(&self.table).has_accepted_reading
    }

    /// Completes when a time has been restored, adopted or taken from the local clock. For a single waiter.
    pub(crate) async fn first_trusted(&self) {
        let notify = locked(&self.table).first_trusted.clone();
        notify.notified().await;
    }

    /// Returns the time to persist, or `None` while the brokers do not agree on one.
    pub fn for_storage(&self) -> Option<i64> {
        let reading = self.reading();
        matches!(reading.uncertainty, None | Some(ClockUncertainty::LocalSkew(_)))
            .then_some(reading.median.earlier)
    }

    /// Like [`ClusterTime::now_ms`], for callers that store deadlines.
    #[must_use]
    pub fn for_deadlines(&self) -> ClusterTimeSample {
        let reading = self.reading();
        reading.sample(reading.median.later)
    }

    /// Returns the timestamp for an event that happens now, as Unix time in milliseconds.
    #[must_use]
    pub fn now_ms(&self) -> i64 {
        self.reading().median.later
    }

    /// Like [`ClusterTime::now_ms`], but never before the trusted time. A record whose append time came from
    /// clocks that were all set back would expire as soon as they are corrected.
    pub fn for_append(&self) -> i64 {
        let reading = self.reading();
        reading.median.later.max(reading.trusted_ms)
    }

    /// How far append times are ahead of [`ClusterTime::now_ms`]. Zero except after the clocks were set back.
    #[must_use]
    pub fn append_lead_ms(&self) -> i64 {
        let reading = self.reading();
        reading.trusted_ms.saturating_sub(reading.median.later).max(0)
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
    pub fn for_release(&self) -> ClusterTimeSample {
        let reading = self.reading();
        reading.sample(reading.release_ms())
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
        skews.filter(|(_, skew_ms)| skew_ms.unsigned_abs() > MAX_SKEW_MS).collect_map()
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
    pub fn observe(&self, broker: BrokerId, payload: &[u8]) {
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
    fn start_from(&mut self, time: WallClockSample) {
        (self.trusted, self.startup, self.has_own_time) = (Some(time), None, true);
        self.has_accepted_reading = false;
        self.first_trusted.notify_one();
    }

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
        let Some(trusted) = self.trusted.or_else(|| self.adopt_time(local_ms, now)) else {
            let median = self.peer_median(|status| status != OwnClockAssessment::Wrong, now);
            let median = median.unwrap_or(MedianTime { earlier: local_ms, later: local_ms });
            let uncertainty = Some(self.uncertainty(median, now));
            return ClusterClockReading { local_ms, median, trusted_ms: 0, uncertainty };
        };
        let expected = trusted.extrapolate(now);
        self.peers.retain(|_, peer| {
            now - peer.last_heartbeat <= PEER_CLOCK_TIMEOUT
                || peer.clock.extrapolate(now).abs_diff(expected) <= MAX_SKEW_MS
        });
        let mut clocks = self.clocks(local_ms, now);
        let current = MedianTime::from_clocks(&mut clocks, local_ms);
        clocks.push(expected);
        let with_tiebreaker = MedianTime::from_clocks(&mut clocks, local_ms);
        self.detect_startup_sync(current, expected, now);
        let fallback = Some(with_tiebreaker).filter(|median| self.is_undisputed(*median, now));
        let accepted = [Some(current), fallback]
            .into_iter()
            .flatten()
            .find(|median| self.is_trusted(*median, expected, now));
        if let Some(median) = accepted.or_else(|| self.accept_after_grace_period(current, now)) {
            self.trusted = Some(WallClockSample { ms: median.later, at: now });
            (self.unconfirmed, self.has_accepted_reading) = (None, true);
            let skew_ms = local_ms.saturating_sub(median.later);
            let uncertainty =
                (skew_ms.unsigned_abs() > MAX_SKEW_MS).then_some(ClockUncertainty::LocalSkew(skew_ms));
            return ClusterClockReading { local_ms, median, trusted_ms: median.later, uncertainty };
        }
        let uncertainty = Some(self.uncertainty(current, now));
        ClusterClockReading { local_ms, median: with_tiebreaker, trusted_ms: expected, uncertainty }
    }

    fn clocks(&self, local_ms: i64, now: Instant) -> Vec<i64> {
        // Every produce request reads the time, and adds one more clock as a tiebreaker.
        let mut clocks = Vec::with_capacity(self.peers.len() + 2);
        clocks.extend(self.peers.values().map(|peer| peer.clock.extrapolate(now)).chain([local_ms]));
        clocks
    }

    /// Sets the first trusted time from the peers with correct clocks. Without such peers, the median of all
    /// clocks is trusted after [`JUMP_GRACE_PERIOD`].
    fn adopt_time(&mut self, local_ms: i64, now: Instant) -> Option<WallClockSample> {
        self.peers.retain(|_, peer| now - peer.last_heartbeat <= PEER_CLOCK_TIMEOUT);
        let confirmed = self.peer_median(|status| status == OwnClockAssessment::Correct, now);
        let current = MedianTime::from_clocks(&mut self.clocks(local_ms, now), local_ms);
        let confirmed = confirmed.filter(|median| median.is_unambiguous());
        let median = confirmed.or_else(|| self.accept_after_grace_period(current, now))?;
        self.trusted = Some(WallClockSample { ms: median.later, at: now });
        self.first_trusted.notify_one();
        self.trusted
    }

    /// Returns the median of the peers with a matching assessment, or `None` if there are no such peers.
    fn peer_median(&self, matches: fn(OwnClockAssessment) -> bool, now: Instant) -> Option<MedianTime> {
        let peers = self.peers.values().filter(|peer| matches(peer.status));
        let mut clocks: Vec<i64> = peers.map(|peer| peer.clock.extrapolate(now)).collect();
        clocks.first().copied().map(|first| MedianTime::from_clocks(&mut clocks, first))
    }

    /// Returns the reason why `current` is not trusted.
    fn uncertainty(&self, current: MedianTime, now: Instant) -> ClockUncertainty {
        let since = self.unconfirmed.map_or(Duration::ZERO, |unconfirmed| now - unconfirmed.at);
        if current.is_unambiguous() {
            ClockUncertainty::UnconfirmedJump(JUMP_GRACE_PERIOD.saturating_sub(since))
        } else {
            ClockUncertainty::NoMajority
        }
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
mod tests;
