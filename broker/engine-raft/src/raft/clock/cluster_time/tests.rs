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
    assert!(!broker.table.awaits_peer_clocks(2, BASE_MS, broker.now), "the clock continues the stored time");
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
    assert_eq!(wrong.reading(BASE_MS + 8 * DAY_MS), (BASE_MS, Err(ClockUncertainty::LocalSkew(8 * DAY_MS))));
    // The two brokers have always disagreed.
    for local_ms in [BASE_MS, BASE_MS + 8 * DAY_MS] {
        let mut view = ClockTableFixture::new(Some(local_ms));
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
    let peer_offset =
        |view: &ClockTableFixture| view.clock(0) - view.table.peers[&BrokerId(2)].clock.extrapolate(view.now);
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
    assert_eq!(view.reading(BASE_MS), (BASE_MS, Err(ClockUncertainty::UnconfirmedJump(JUMP_GRACE_PERIOD))));
    view.set_peer_clock(3, BASE_MS, Correct);
    assert_eq!(view.reading(BASE_MS), (BASE_MS, Ok(BASE_MS)));
}

#[test]
fn clock_behind_the_trusted_time_is_not_used_for_timestamps() {
    let mut alone = ClockTableFixture::new(Some(BASE_MS));
    assert_eq!(alone.reading(5), (BASE_MS, Err(ClockUncertainty::UnconfirmedJump(JUMP_GRACE_PERIOD))));
}

#[test]
fn append_times_ignore_clocks_that_were_all_set_back() {
    let time = ClusterTime::new(Clock::simulated(|| BASE_MS - 8 * DAY_MS));
    time.restore(BASE_MS);
    for peer in [2, 3] {
        time.observe(BrokerId(peer), &time.heartbeat_payload());
    }
    assert!(time.for_append() >= BASE_MS);
    assert!(time.for_release().now_ms < BASE_MS, "the step back may be a correction");
}

#[test]
fn broker_with_an_empty_disk_adopts_the_cluster_time() {
    let wrong = BASE_MS + 8 * DAY_MS;
    let mut empty = ClockTableFixture::new(None);
    assert!(empty.reading(wrong).1.is_err());
    empty.set_peer_clock(2, BASE_MS, Unknown);
    assert_eq!(empty.reading(wrong), (BASE_MS, Err(ClockUncertainty::UnconfirmedJump(JUMP_GRACE_PERIOD))));
    empty.set_peer_clock(2, BASE_MS, Correct);
    assert_eq!(empty.reading(wrong), (BASE_MS, Err(ClockUncertainty::LocalSkew(8 * DAY_MS))));
    assert_eq!(empty.reading(BASE_MS), (BASE_MS, Ok(BASE_MS)));
}

#[test]
fn broker_with_an_empty_disk_confirms_no_wrong_clock() {
    let wrong = BASE_MS + 8 * DAY_MS;
    let brokers = [BASE_MS, wrong, wrong].map(|ms| ClusterTime::new(Clock::simulated(move || ms)));
    brokers[..2].iter().for_each(|broker| broker.restore(BASE_MS));
    for (from, sender) in (0..).zip(&brokers).cycle().take(9) {
        for (_, receiver) in (0..).zip(&brokers).filter(|(to, _)| *to != from) {
            receiver.observe(BrokerId(from), &sender.heartbeat_payload());
            assert!(!receiver.for_removal().is_ok_and(|ms| ms > BASE_MS + DAY_MS));
        }
    }
}

#[test]
fn broker_without_a_confirming_peer_trusts_the_median_after_the_grace_period() {
    let mut empty = ClockTableFixture::new(None);
    assert!(empty.reading(BASE_MS).1.is_err());
    empty.advance_minutes(60);
    assert_eq!(empty.reading(BASE_MS), (BASE_MS, Ok(BASE_MS)));
}

#[test]
fn bootstrap_does_not_replace_a_restored_time() {
    let time = ClusterTime::new(Clock::simulated(|| BASE_MS + DAY_MS));
    time.restore(BASE_MS);
    time.trust_local_clock();
    assert_eq!(time.for_storage(), None);
    assert!(time.for_deadlines().unconfirmed_ms > DAY_MS / 2);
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
    time.trust_local_clock();
    assert_eq!(time.heartbeat_payload(), &[2, 1, 0, 0, 0, 0, 0, 0, 1][..]);
    time.restore(BASE_MS);
    assert_eq!(time.heartbeat_payload(), &[2, 1, 0, 0, 0, 0, 0, 0, 0][..]);
    let other = ClusterTime::new(Clock::simulated(|| BASE_MS));
    other.trust_local_clock();
    for payload in [&[][..], &[1; 8], &[2, 1, 0, 0, 0, 0, 0, 0, 0, 77]] {
        other.observe(BrokerId(2), payload);
    }
    assert_eq!(other.skewed_peers().into_keys().collect::<Vec<_>>(), [BrokerId(2)]);
    other.remove_peer(BrokerId(2));
    assert!(other.skewed_peers().is_empty());
}
