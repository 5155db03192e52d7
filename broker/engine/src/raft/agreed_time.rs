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
const APART_MS: u64 = 60 * 1000;
/// Largest time jump that is accepted without confirmation by another broker. Large enough to cover a
/// restart.
const LEAP_MS: u64 = 10 * 60 * 1000;
/// An unconfirmed time jump is accepted after this long.
const BELIEVED_AFTER: Duration = Duration::from_secs(60 * 60);
/// A machine without a battery-backed clock is expected to synchronize its clock within this long after
/// startup.
const SET_WITHIN: Duration = Duration::from_secs(10 * 60);
/// After this much silence, a peer's clock is discarded if it disagrees with the locally trusted time. A
/// clock that agrees is kept, so that a wrong local clock does not become trusted just because the peer is
/// unreachable.
const HAS_SAY: Duration = Duration::from_secs(5 * 60);
/// A peer's clock is considered set back once all of its heartbeats have reported a slower time for this
/// long.
const SLOWER_AFTER: Duration = Duration::from_secs(30);
/// A longer gap between heartbeats resets a [`SlowClockStreak`], because the heartbeats that follow may have
/// been sent before the gap.
const SILENCE: Duration = Duration::from_secs(1);
/// Clock skew is reported only for peers that sent a heartbeat within this window.
const HEARD_WITHIN: Duration = Duration::from_secs(60);

/// A wall-clock time, and the monotonic instant at which it was read.
#[derive(Debug, Clone, Copy)]
struct Mark {
    ms: i64,
    at: Instant,
}

impl Mark {
    /// Extrapolates the wall-clock time to `now`, assuming that the clock advanced steadily.
    fn on(self, now: Instant) -> i64 {
        let gone = now.saturating_duration_since(self.at).as_millis();
        self.ms.saturating_add(i64::try_from(gone).unwrap_or(i64::MAX))
    }
}

/// The estimate of a peer's clock, built from its heartbeats.
#[derive(Debug, Clone, Copy)]
struct PeerClock {
    clock: Mark,
    verdict: ClockVerdict,
    /// Arrival time of the last heartbeat that was consistent with `clock`.
    heard: Instant,
    /// Set while heartbeats report a time behind `clock`.
    slower: Option<Slower>,
}

/// Consecutive heartbeats that report a time behind the current estimate of the peer's clock.
#[derive(Debug, Clone, Copy)]
struct Slower {
    first: Instant,
    last: Instant,
    /// The time reported by the least delayed heartbeat of the streak.
    clock: Mark,
}

/// A broker's assessment of its own clock. The discriminants are sent in heartbeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ClockVerdict {
    /// The broker cannot tell whether its clock is correct.
    Unknown = 0,
    /// The clock agrees with the cluster time.
    Right = 1,
    /// The clock differs both from the other brokers' clocks and from the previously trusted time.
    Wrong = 2,
}

impl ClockVerdict {
    fn of(doubt: Option<Doubt>) -> Self {
        match doubt {
            None => Self::Right,
            Some(Doubt::Apart(_)) => Self::Wrong,
            Some(Doubt::Divided | Doubt::New(_)) => Self::Unknown,
        }
    }

    fn from_byte(byte: u8) -> Self {
        [Self::Right, Self::Wrong].into_iter().find(|one| *one as u8 == byte).unwrap_or(Self::Unknown)
    }
}

impl PeerClock {
    fn new(clock: Mark, verdict: ClockVerdict) -> Self {
        Self { clock, verdict, heard: clock.at, slower: None }
    }

    /// Updates the estimate with the time from a heartbeat that has just arrived.
    fn hear(&mut self, heard: Mark, verdict: ClockVerdict) {
        let (now, shown) = (heard.at, self.clock.on(heard.at));
        if heard.ms >= shown {
            *self = Self::new(heard, verdict);
            return;
        }
        let mut slower = self.slower.filter(|slower| now - slower.last <= SILENCE).unwrap_or(Slower {
            first: now,
            last: now,
            clock: heard,
        });
        slower.last = now;
        if heard.ms > slower.clock.on(now) {
            slower.clock = heard;
        }
        if now - slower.first >= SLOWER_AFTER {
            *self = Self { heard: now, ..Self::new(slower.clock, verdict) };
            return;
        }
        self.slower = Some(slower);
        // A status reported after the clock was set back does not apply to the old estimate.
        if shown.abs_diff(heard.ms) <= APART_MS {
            (self.heard, self.verdict) = (now, verdict);
        }
    }

    fn is_at(&self, median: Median, now: Instant) -> bool {
        self.clock.on(now).abs_diff(median.later) <= APART_MS
    }
}

/// The median of several clocks. The two middle values can differ if the number of clocks is even.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Median {
    earlier: i64,
    later: i64,
}

impl Median {
    fn of(mut clocks: Vec<i64>, own: i64) -> Self {
        clocks.sort_unstable();
        let at = |place: usize| clocks.get(place).copied().unwrap_or(own);
        Self { earlier: at(clocks.len().saturating_sub(1) / 2), later: at(clocks.len() / 2) }
    }

    fn is_one(self) -> bool {
        self.earlier.abs_diff(self.later) <= APART_MS
    }
}

/// Why the cluster time is uncertain. Age-based deletion is suspended while it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Doubt {
    /// The local clock differs from the other brokers' clocks by this many milliseconds (positive if it is
    /// ahead).
    Apart(i64),
    /// No majority agrees on a time.
    Divided,
    /// The time jumped, or there is no earlier time to compare it with. The new time will be accepted after
    /// this duration.
    New(Duration),
}

/// Formats a clock skew, rounded to minutes, as a sentence fragment such as "5m ahead of" or "2h behind".
#[must_use]
pub fn away(by_ms: i64) -> String {
    let minutes = by_ms.unsigned_abs().saturating_add(30_000) / 60_000;
    let by = humantime::format_duration(Duration::from_secs(minutes * 60));
    if by_ms > 0 { format!("{by} ahead of") } else { format!("{by} behind") }
}

/// The wall-clock time that the brokers agree on. Cheap to clone.
#[derive(Clone)]
pub struct AgreedTime {
    clock: Clock,
    table: Arc<Mutex<Table>>,
}

#[derive(Debug, Default)]
struct Table {
    peers: BTreeMap<BrokerId, PeerClock>,
    /// The last trusted time. On a broker without a persisted time, it is `None` until the clocks are first
    /// read.
    known: Option<Mark>,
    /// The unconfirmed time, sampled when the uncertainty began.
    doubted: Option<Mark>,
    /// The time at broker startup.
    began: Option<Mark>,
    /// Range of timestamps that may have been assigned before the clock was synchronized.
    early: Option<RangeInclusive<i64>>,
}

/// The result of reading all clocks at one moment.
#[derive(Debug, Clone, Copy)]
struct Reading {
    own: i64,
    median: Median,
    doubt: Option<Doubt>,
}

impl Reading {
    fn release_ms(self) -> i64 {
        match self.doubt {
            // All clocks agree on a jump, as after a long outage. Overdue records must not be delayed for
            // another hour.
            Some(Doubt::New(_)) => self.median.later,
            None | Some(Doubt::Apart(_) | Doubt::Divided) => self.median.earlier,
        }
    }
}

impl AgreedTime {
    pub(crate) fn new(clock: Clock) -> Self {
        Self { clock, table: Arc::default() }
    }

    /// Restores the last trusted time that was persisted before a restart.
    pub fn remember(&self, ms: i64) {
        locked(&self.table).known = Some(Mark { ms, at: Instant::now() });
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
    pub fn for_removal(&self) -> Result<i64, Doubt> {
        let reading = self.reading();
        reading.doubt.map_or(Ok(reading.median.earlier), Err)
    }

    /// The time that decides whether a delayed record is due, as Unix time in milliseconds. Of two candidate
    /// times it is the earlier one, so that one fast clock among several releases nothing early.
    #[must_use]
    pub fn for_release(&self) -> i64 {
        self.reading().release_ms()
    }

    /// Returns the range of timestamps that may be too old, because this broker assigned them after startup
    /// but before its clock was synchronized.
    #[must_use]
    pub fn noted_early(&self) -> Option<RangeInclusive<i64>> {
        locked(&self.table).early.clone()
    }

    /// Returns the clock skew, in milliseconds (positive if ahead), of each recently seen peer whose clock
    /// differs from the cluster time by more than the tolerance.
    #[must_use]
    pub fn apart(&self) -> BTreeMap<BrokerId, i64> {
        let (reading, now) = (self.reading(), Instant::now());
        let table = locked(&self.table);
        let heard = table.peers.iter().filter(|(_, peer)| now - peer.heard <= HEARD_WITHIN);
        let away =
            heard.map(|(broker, peer)| (*broker, peer.clock.on(now).saturating_sub(reading.median.later)));
        away.filter(|(_, by)| by.unsigned_abs() > APART_MS).collect()
    }

    /// Encodes the payload of a heartbeat: the local clock (Unix time in milliseconds, little-endian `i64`),
    /// followed by one status byte (1 if the clock is known to be correct, 2 if it is known to be wrong,
    /// otherwise 0).
    pub(crate) fn word(&self) -> Bytes {
        let reading = self.reading();
        let mut word = BytesMut::with_capacity(9);
        word.put_i64_le(reading.own);
        word.put_u8(ClockVerdict::of(reading.doubt) as u8);
        word.freeze()
    }

    /// Records the clock from a peer's heartbeat payload. Older brokers send an empty payload, which is
    /// ignored.
    pub(crate) fn hear(&self, broker: BrokerId, word: &[u8]) {
        let Some((ms, [verdict, ..])) = word.split_first_chunk::<8>() else { return };
        let heard = Mark { ms: i64::from_le_bytes(*ms), at: Instant::now() };
        locked(&self.table).hear(broker, heard, ClockVerdict::from_byte(*verdict));
    }

    /// Discards the clock of a broker that left the cluster.
    pub(crate) fn forget(&self, broker: BrokerId) {
        locked(&self.table).peers.remove(&broker);
    }

    fn reading(&self) -> Reading {
        locked(&self.table).reading(self.clock.now_ms(), Instant::now())
    }
}

impl Table {
    fn hear(&mut self, broker: BrokerId, heard: Mark, verdict: ClockVerdict) {
        let fresh = PeerClock::new(heard, verdict);
        self.peers.entry(broker).or_insert(fresh).hear(heard, verdict);
    }

    fn reading(&mut self, own: i64, now: Instant) -> Reading {
        let expected = self.known.get_or_insert(Mark { ms: own, at: now }).on(now);
        self.peers.retain(|_, peer| {
            now - peer.heard <= HAS_SAY || peer.clock.on(now).abs_diff(expected) <= APART_MS
        });
        let mut clocks: Vec<i64> = self.peers.values().map(|peer| peer.clock.on(now)).collect();
        clocks.push(own);
        let present = Median::of(clocks.clone(), own);
        clocks.push(expected);
        let with_past = Median::of(clocks, own);
        self.notice_setting(present, expected, now);
        let by_past = Some(with_past).filter(|median| self.is_undisputed(*median, now));
        let believed = [Some(present), by_past]
            .into_iter()
            .flatten()
            .find(|median| self.is_believed(*median, expected, now));
        if let Some(median) = believed.or_else(|| self.outlasted(present, now)) {
            self.known = Some(Mark { ms: median.later, at: now });
            self.doubted = None;
            let by = own.saturating_sub(median.later);
            let doubt = (by.unsigned_abs() > APART_MS).then_some(Doubt::Apart(by));
            return Reading { own, median, doubt };
        }
        let since = self.doubted.map_or(Duration::ZERO, |doubted| now - doubted.at);
        let doubt =
            if present.is_one() { Doubt::New(BELIEVED_AFTER.saturating_sub(since)) } else { Doubt::Divided };
        Reading { own, median: with_past, doubt: Some(doubt) }
    }

    /// Detects that the clock was set forward shortly after startup. Timestamps assigned before that are too
    /// old by the size of the jump.
    fn notice_setting(&mut self, present: Median, expected: i64, now: Instant) {
        let began = *self.began.get_or_insert(Mark { ms: expected, at: now });
        let leapt = present.earlier.saturating_sub(expected) > LEAP_MS.cast_signed();
        if leapt && self.early.is_none() && now - began.at <= SET_WITHIN {
            self.early = Some(began.ms..=expected);
        }
    }

    /// Returns true if the time advanced as expected, or if a peer that knows its clock to be correct
    /// confirms it.
    fn is_believed(&self, median: Median, expected: i64, now: Instant) -> bool {
        let confirms = |peer: &PeerClock| peer.verdict == ClockVerdict::Right && peer.is_at(median, now);
        median.is_one() && (expected.abs_diff(median.later) <= LEAP_MS || self.peers.values().any(confirms))
    }

    /// Returns true if every peer either agrees with `median` or knows that its own clock is wrong.
    fn is_undisputed(&self, median: Median, now: Instant) -> bool {
        self.peers.values().all(|peer| peer.verdict == ClockVerdict::Wrong || peer.is_at(median, now))
    }

    /// Tracks the unconfirmed time, and returns it once it has advanced steadily for [`JUMP_GRACE_PERIOD`].
    fn outlasted(&mut self, present: Median, now: Instant) -> Option<Median> {
        let goes_on = |doubted: &Mark| doubted.on(now).abs_diff(present.later) <= APART_MS;
        let since = self.doubted.filter(goes_on).unwrap_or(Mark { ms: present.later, at: now });
        self.doubted = Some(since);
        (present.is_one() && now - since.at >= BELIEVED_AFTER).then_some(present)
    }
}

#[cfg(test)]
mod tests {
    use super::ClockVerdict::{Right, Unknown, Wrong};
    use super::*;

    const T: i64 = 1_800_000_000_000;
    const DAY: i64 = 24 * 3600 * 1000;

    /// One broker's clock table, with a simulated monotonic clock that the test advances.
    struct View {
        table: Table,
        now: Instant,
        began: Instant,
    }

    impl View {
        /// Creates a broker whose last trusted time is `trusted`.
        fn new(known: Option<i64>) -> Self {
            let began = Instant::now();
            let known = known.map(|ms| Mark { ms, at: began });
            Self { table: Table { known, ..Table::default() }, now: began, began }
        }

        /// Returns the current reading of a clock that showed `ms` at the start of the test.
        fn clock(&self, ms: i64) -> i64 {
            Mark { ms, at: self.began }.on(self.now)
        }

        fn tell(&mut self, broker: u32, ms: i64, verdict: ClockVerdict) {
            let clock = Mark { ms: self.clock(ms), at: self.now };
            self.table.peers.insert(BrokerId(broker), PeerClock::new(clock, verdict));
        }

        /// Returns the time for timestamps and the time for deletion, both minus the time elapsed in the
        /// test.
        fn reading(&mut self, own: i64) -> (i64, Result<i64, Doubt>) {
            let reading = self.table.reading(self.clock(own), self.now);
            let gone = self.clock(0);
            (reading.median.later - gone, reading.doubt.map_or(Ok(reading.median.earlier - gone), Err))
        }

        /// Delivers a heartbeat that was delayed by `delay_ms`.
        fn hear_late(&mut self, broker: u32, ms: i64, late_ms: i64) {
            let heard = Mark { ms: self.clock(ms) - late_ms, at: self.now };
            self.table.hear(BrokerId(broker), heard, Right);
        }

        fn pass(&mut self, minutes: u64) {
            self.now += Duration::from_secs(60 * minutes);
        }
    }

    #[test]
    fn one_wrong_clock_of_three_changes_nothing_and_removes_nothing() {
        for wrong in [T + 8 * DAY, T - 8 * DAY, i64::MAX, i64::MIN] {
            let mut right = View::new(Some(T));
            right.tell(2, T, Right);
            right.tell(3, wrong, Unknown);
            assert_eq!(right.reading(T), (T, Ok(T)));
            let mut own = View::new(Some(T));
            own.tell(1, T, Right);
            own.tell(2, T, Unknown);
            assert_eq!(own.reading(wrong), (T, Err(Doubt::Apart(wrong.saturating_sub(T)))));
        }
    }

    #[test]
    fn of_two_clocks_the_one_is_right_that_went_on() {
        let mut right = View::new(Some(T));
        right.tell(2, T + 8 * DAY, Wrong);
        assert_eq!(right.reading(T), (T, Ok(T)));
        let mut wrong = View::new(Some(T));
        wrong.tell(1, T, Right);
        assert_eq!(wrong.reading(T + 8 * DAY), (T, Err(Doubt::Apart(8 * DAY))));
        // The two brokers have always disagreed.
        for own in [T, T + 8 * DAY] {
            let mut one = View::new(None);
            one.tell(2, 2 * T + 8 * DAY - own, Right);
            assert_eq!(one.reading(own).1, Err(Doubt::Divided));
        }
    }

    #[test]
    fn one_fast_clock_releases_no_delayed_record_early() {
        let release_ms = |view: &mut View, own| view.table.reading(own, view.now).release_ms();
        for fast in [T + 1_000, T + 60_000, T + 8 * DAY] {
            // The third broker has been down since this one started.
            for (own, peer) in [(T, fast), (fast, T)] {
                let mut view = View::new(Some(T));
                view.tell(2, peer, Right);
                assert_eq!(release_ms(&mut view, own), T, "own clock {own}, peer's {peer}");
            }
        }
        let mut after_outage = View::new(Some(T - DAY));
        assert_eq!(release_ms(&mut after_outage, T), T, "overdue records are released at once");
    }

    #[test]
    fn a_beat_that_is_held_up_does_not_make_its_senders_clock_slow() {
        let mut view = View::new(Some(T));
        for beat in 0..600_i64 {
            // Every tenth heartbeat is on time. The others are up to 4 s late, for all peers at once.
            let late_ms = if beat % 10 == 0 { 0 } else { beat % 10 * 450 };
            for peer in 2..=5 {
                view.hear_late(peer, T, late_ms);
            }
            assert_eq!(view.reading(T), (T, Ok(T)), "heartbeat {beat}");
            view.now += Duration::from_millis(100);
        }
        // A broker that was paused first reads heartbeats that arrived long ago.
        view.pass(2);
        view.hear_late(2, T, 120_000);
        view.hear_late(3, T, 120_000);
        view.hear_late(4, T, 120_000);
        assert_eq!(view.reading(T), (T, Ok(T)));
    }

    #[test]
    fn a_clock_that_is_set_back_is_believed_after_a_while() {
        let mut view = View::new(Some(T));
        let of_two = |view: &View| view.clock(0) - view.table.peers[&BrokerId(2)].clock.on(view.now);
        for back_ms in [5_000, DAY] {
            let began = view.now;
            view.tell(2, T, Right);
            while view.now - began < SLOWER_AFTER {
                view.hear_late(2, T - back_ms, i64::from(view.now != began) * 70);
                assert_eq!(of_two(&view), -T);
                view.now += Duration::from_millis(100);
            }
            view.hear_late(2, T - back_ms, 70);
            assert_eq!(of_two(&view), back_ms - T, "the least delayed heartbeat is used");
        }
    }

    #[test]
    fn a_leap_that_nobody_confirms_is_believed_after_a_while() {
        let mut alone = View::new(Some(T));
        assert_eq!(alone.reading(T + 8 * DAY), (T + 8 * DAY, Err(Doubt::New(BELIEVED_AFTER))));
        alone.pass(30);
        assert_eq!(alone.reading(T + 8 * DAY), (T + 8 * DAY, Err(Doubt::New(BELIEVED_AFTER / 2))));
        // Once the clock is corrected, the uncertainty ends immediately.
        assert_eq!(alone.reading(T), (T, Ok(T)));
        assert_eq!(alone.reading(T + 9 * DAY).1, Err(Doubt::New(BELIEVED_AFTER)));
        alone.pass(59);
        assert!(alone.reading(T + 9 * DAY).1.is_err());
        alone.pass(1);
        assert_eq!(alone.reading(T + 9 * DAY), (T + 9 * DAY, Ok(T + 9 * DAY)));
    }

    #[test]
    fn a_broker_that_is_gone_keeps_no_other_from_removing_and_makes_no_wrong_clock_right() {
        let mut left = View::new(Some(T));
        left.tell(2, T + 8 * DAY, Right);
        assert_eq!(left.reading(T).1, Err(Doubt::Divided));
        left.pass(5);
        assert_eq!(left.reading(T).1, Err(Doubt::Divided));
        left.pass(1);
        assert_eq!(left.reading(T), (T, Ok(T)));
        let mut cut_off = View::new(Some(T));
        cut_off.tell(2, T, Right);
        cut_off.tell(3, T, Right);
        for _ in 0..3 {
            assert_eq!(cut_off.reading(T + 8 * DAY), (T, Err(Doubt::Apart(8 * DAY))));
            cut_off.pass(90);
        }
    }

    #[test]
    fn a_whole_cluster_waits_after_a_long_stop_and_one_broker_does_not() {
        let mut one = View::new(Some(T - 8 * DAY));
        one.tell(2, T, Unknown);
        one.tell(3, T, Unknown);
        assert_eq!(one.reading(T), (T, Err(Doubt::New(BELIEVED_AFTER))));
        one.tell(3, T, Right);
        assert_eq!(one.reading(T), (T, Ok(T)));
    }

    #[test]
    fn a_clock_that_stands_before_what_is_known_is_not_noted() {
        let mut alone = View::new(Some(T));
        assert_eq!(alone.reading(5), (T, Err(Doubt::New(BELIEVED_AFTER))));
        assert_eq!(View::new(None).reading(5), (5, Ok(5)), "a broker without data has nothing to lose");
    }

    #[test]
    fn what_was_noted_before_the_clock_was_set_is_known() {
        let mut machine = View::new(Some(T));
        assert_eq!(machine.reading(5).0, T);
        machine.pass(1);
        assert_eq!((machine.reading(5).0, machine.table.early.clone()), (T, None));
        assert_eq!(machine.reading(T + 30 * DAY).0, T + 30 * DAY);
        assert_eq!(machine.table.early, Some(T..=T + 60_000));
        // A machine that was suspended is different: the timestamps that it assigned were correct.
        let mut sleeper = View::new(Some(T));
        assert!(sleeper.reading(T).1.is_ok());
        sleeper.pass(11);
        assert!(sleeper.reading(T).1.is_ok());
        assert!(sleeper.reading(T + 30 * DAY).1.is_err());
        assert_eq!(sleeper.table.early, None);
    }

    #[test]
    fn a_beat_carries_the_clock_and_whether_it_removes() {
        let time = AgreedTime::new(Clock::simulated(|| 258));
        assert_eq!(time.word(), &[2, 1, 0, 0, 0, 0, 0, 0, 1][..]);
        time.remember(T);
        assert_eq!(time.word(), &[2, 1, 0, 0, 0, 0, 0, 0, 0][..]);
        let other = AgreedTime::new(Clock::simulated(|| T));
        for word in [&[][..], &[1; 8], &[2, 1, 0, 0, 0, 0, 0, 0, 0, 77]] {
            other.hear(BrokerId(2), word);
        }
        assert_eq!(other.apart().into_keys().collect::<Vec<_>>(), [BrokerId(2)]);
        other.forget(BrokerId(2));
        assert!(other.apart().is_empty());
    }
}
