//! The time that the brokers agree on. Everything that records when something was created, or removes
//! something because of its age, uses it.
//!
//! Each beat between brokers carries the sender's wall clock. The median of all clocks is the agreed time, so
//! a single wrong clock changes nothing. The time that this broker knew before keeps running like a clock of
//! its own; it decides where the others do not, for example when the broker is alone or one of two. It counts
//! for this broker only: if two brokers have always had different times, neither is known to be right.
//!
//! A beat says what its sender's clock showed when it left. However long it was on its way, the clock shows at
//! least that by now, so of all beats the least delayed one is right: it makes the clock look fastest. A beat
//! that makes it look slower is believed only if all others of [`SLOWER_AFTER`] do so too, because then the
//! clock was set back. Until then its sender's clock counts as if the beat had not come, which is always safe.
//!
//! In doubt, data is kept. If there are two candidate times, the later one is recorded and the earlier one
//! decides about removal. If the time jumped and no broker that was running confirms it (after a long stop,
//! or when a clock was set), nothing is removed until the new time has run steadily for [`BELIEVED_AFTER`].
//! That leaves time to notice and correct a wrong clock.
//!
//! **Invariant:** a time that only one clock shows never causes an immediate removal.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use disk::locked;
use tokio::time::Instant;
use wire::ids::BrokerId;

use crate::runtime::Clock;

/// Clocks further apart than this cannot both be right. Unit: ms.
const APART_MS: u64 = 60 * 1000;
/// A larger jump needs confirmation by another broker. A restart may take this long. Unit: ms.
const LEAP_MS: u64 = 10 * 60 * 1000;
/// An unconfirmed jump is accepted after this long.
const BELIEVED_AFTER: Duration = Duration::from_secs(60 * 60);
/// A machine without a battery-backed clock learns the time within this long after its start.
const SET_WITHIN: Duration = Duration::from_secs(10 * 60);
/// A broker that has been silent for this long no longer counts if it contradicts the time known here. If it
/// agrees, it still counts: a wrong clock must not become right because the other broker is cut off.
const HAS_SAY: Duration = Duration::from_secs(5 * 60);
/// A clock counts as slower than before once beats have come for this long and none of them says otherwise.
const SLOWER_AFTER: Duration = Duration::from_secs(30);
/// After a longer silence beats may come that were sent before it.
const SILENCE: Duration = Duration::from_secs(1);
/// Health reports the clocks of brokers that were heard from within this time.
const HEARD_WITHIN: Duration = Duration::from_secs(60);

/// A time, and the moment at which it was read.
#[derive(Debug, Clone, Copy)]
struct Mark {
    ms: i64,
    at: Instant,
}

impl Mark {
    /// The time at `now`, assuming that the clock ran steadily.
    fn on(self, now: Instant) -> i64 {
        let gone = now.saturating_duration_since(self.at).as_millis();
        self.ms.saturating_add(i64::try_from(gone).unwrap_or(i64::MAX))
    }
}

/// The clock that another broker reported.
#[derive(Debug, Clone, Copy)]
struct PeerClock {
    clock: Mark,
    verdict: ClockVerdict,
    /// When the last beat came that may be of this clock.
    heard: Instant,
    /// Set while beats make the clock look slower.
    slower: Option<Slower>,
}

/// Beats in a row that make a clock look slower than before.
#[derive(Debug, Clone, Copy)]
struct Slower {
    first: Instant,
    last: Instant,
    /// What the least delayed of them says.
    clock: Mark,
}

/// A broker's opinion of its own clock. The numbers are sent to other brokers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ClockVerdict {
    /// Not known.
    Unknown = 0,
    /// It is right.
    Right = 1,
    /// It is wrong: it differs from the others and from what this broker knew before.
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

    /// Takes in what a beat says that has just come.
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
        // What is said of a clock that was set back says nothing about the time that it showed before.
        if shown.abs_diff(heard.ms) <= APART_MS {
            (self.heard, self.verdict) = (now, verdict);
        }
    }

    fn is_at(&self, median: Median, now: Instant) -> bool {
        self.clock.on(now).abs_diff(median.later) <= APART_MS
    }
}

/// The median of several clocks; two values if their number is even.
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

/// Why nothing is removed because of its age.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Doubt {
    /// This broker's clock differs from the others'. Unit: ms, positive if it is ahead.
    Apart(i64),
    /// No majority agrees on a time.
    Divided,
    /// The time jumped, or there is no earlier time to compare with. It will be accepted after this long.
    New(Duration),
}

/// A clock's deviation as text, to be followed by "the others'".
#[must_use]
pub fn away(by_ms: i64) -> String {
    let minutes = by_ms.unsigned_abs().saturating_add(30_000) / 60_000;
    let by = humantime::format_duration(Duration::from_secs(minutes * 60));
    if by_ms > 0 { format!("{by} ahead of") } else { format!("{by} behind") }
}

/// The time that the brokers agree on. Cheap to clone.
#[derive(Clone)]
pub struct AgreedTime {
    clock: Clock,
    table: Arc<Mutex<Table>>,
}

#[derive(Debug, Default)]
struct Table {
    peers: BTreeMap<BrokerId, PeerClock>,
    /// The last time that was not in doubt; `None` until a broker without a stored time first reads the
    /// clocks.
    known: Option<Mark>,
    /// The time that is in doubt, as read when the doubt began.
    doubted: Option<Mark>,
    /// The time at the start of the broker.
    began: Option<Mark>,
    /// Times that may have been recorded before the clock was set.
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
            // All clocks agree on a jump, as after a long outage. Overdue records must not wait another hour.
            Some(Doubt::New(_)) => self.median.later,
            None | Some(Doubt::Apart(_) | Doubt::Divided) => self.median.earlier,
        }
    }
}

impl AgreedTime {
    pub(crate) fn new(clock: Clock) -> Self {
        Self { clock, table: Arc::default() }
    }

    /// Sets the last time that this broker was sure of, as stored before a restart.
    pub fn remember(&self, ms: i64) {
        locked(&self.table).known = Some(Mark { ms, at: Instant::now() });
    }

    /// The time to record for something that happens now. Unit: ms since 1970.
    #[must_use]
    pub fn now_ms(&self) -> i64 {
        self.reading().median.later
    }

    /// The time to use when data is removed because of its age. Unit: ms since 1970.
    ///
    /// # Errors
    /// Why nothing may be removed.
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

    /// Times that this broker may have recorded wrongly for new data, because its clock was set only shortly
    /// after its start.
    #[must_use]
    pub fn noted_early(&self) -> Option<RangeInclusive<i64>> {
        locked(&self.table).early.clone()
    }

    /// Brokers heard from recently whose clocks differ from the agreed time. Unit: ms, positive if ahead.
    #[must_use]
    pub fn apart(&self) -> BTreeMap<BrokerId, i64> {
        let (reading, now) = (self.reading(), Instant::now());
        let table = locked(&self.table);
        let heard = table.peers.iter().filter(|(_, peer)| now - peer.heard <= HEARD_WITHIN);
        let away =
            heard.map(|(broker, peer)| (*broker, peer.clock.on(now).saturating_sub(reading.median.later)));
        away.filter(|(_, by)| by.unsigned_abs() > APART_MS).collect()
    }

    /// What this broker sends with each beat: its clock, as i64 ms since 1970, little endian, and one byte: 1
    /// if it knows the clock to be right, 2 if it knows it to be wrong, otherwise 0.
    pub(crate) fn word(&self) -> Bytes {
        let reading = self.reading();
        let mut word = BytesMut::with_capacity(9);
        word.put_i64_le(reading.own);
        word.put_u8(ClockVerdict::of(reading.doubt) as u8);
        word.freeze()
    }

    /// Takes in the clock from another broker's beat. Older brokers send none, which counts for nothing.
    pub(crate) fn hear(&self, broker: BrokerId, word: &[u8]) {
        let Some((ms, [verdict, ..])) = word.split_first_chunk::<8>() else { return };
        let heard = Mark { ms: i64::from_le_bytes(*ms), at: Instant::now() };
        locked(&self.table).hear(broker, heard, ClockVerdict::from_byte(*verdict));
    }

    /// Forgets a broker that left the cluster.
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

    /// Detects that the clock was set forward soon after the start. Times recorded until then are too old by
    /// that jump.
    fn notice_setting(&mut self, present: Median, expected: i64, now: Instant) {
        let began = *self.began.get_or_insert(Mark { ms: expected, at: now });
        let leapt = present.earlier.saturating_sub(expected) > LEAP_MS.cast_signed();
        if leapt && self.early.is_none() && now - began.at <= SET_WITHIN {
            self.early = Some(began.ms..=expected);
        }
    }

    /// True if the time ran on as expected, or if a broker that is sure of its clock confirms it.
    fn is_believed(&self, median: Median, expected: i64, now: Instant) -> bool {
        let confirms = |peer: &PeerClock| peer.verdict == ClockVerdict::Right && peer.is_at(median, now);
        median.is_one() && (expected.abs_diff(median.later) <= LEAP_MS || self.peers.values().any(confirms))
    }

    /// True if no broker that may be right reports another time.
    fn is_undisputed(&self, median: Median, now: Instant) -> bool {
        self.peers.values().all(|peer| peer.verdict == ClockVerdict::Wrong || peer.is_at(median, now))
    }

    /// The time in doubt, once it has run steadily for long enough.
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

    /// A broker's view of the time; the test moves the present.
    struct View {
        table: Table,
        now: Instant,
        began: Instant,
    }

    impl View {
        /// A broker that was last sure of the time at `known`.
        fn new(known: Option<i64>) -> Self {
            let began = Instant::now();
            let known = known.map(|ms| Mark { ms, at: began });
            Self { table: Table { known, ..Table::default() }, now: began, began }
        }

        /// The present reading of a clock that showed `ms` at the beginning.
        fn clock(&self, ms: i64) -> i64 {
            Mark { ms, at: self.began }.on(self.now)
        }

        fn tell(&mut self, broker: u32, ms: i64, verdict: ClockVerdict) {
            let clock = Mark { ms: self.clock(ms), at: self.now };
            self.table.peers.insert(BrokerId(broker), PeerClock::new(clock, verdict));
        }

        /// The time to record and the time for removal, minus the time since the beginning.
        fn reading(&mut self, own: i64) -> (i64, Result<i64, Doubt>) {
            let reading = self.table.reading(self.clock(own), self.now);
            let gone = self.clock(0);
            (reading.median.later - gone, reading.doubt.map_or(Ok(reading.median.earlier - gone), Err))
        }

        /// A beat that was on its way for this long. Unit: ms.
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
        // Both have always had their own time.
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
            // Every tenth beat comes as fast as any, and the others come up to 4 s late, all peers' at the same time.
            let late_ms = if beat % 10 == 0 { 0 } else { beat % 10 * 450 };
            for peer in 2..=5 {
                view.hear_late(peer, T, late_ms);
            }
            assert_eq!(view.reading(T), (T, Ok(T)), "heartbeat {beat}");
            view.now += Duration::from_millis(100);
        }
        // Whoever was stopped for a while reads first what came long ago.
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
        // The clock is corrected: as if nothing had happened.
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
        // A machine that was suspended is a different case: the times that it recorded were right.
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
