//! How many requests may wait for answers of one endpoint at a time: congestion control, as TCP has it for packets.
//!
//! The window doubles with each round of good answers until one fails or they get slower, and then grows by one a round. A failure halves
//! it, once for all requests that were on their way.

use std::time::Duration;

use tokio::time::Instant;

/// The window of an endpoint that nothing is known of.
const FIRST: usize = 4;
/// The largest window: at 50 ms an answer that makes 5,000 requests a second.
const MOST: usize = 256;
/// What an answer may take beside twice the shortest time: a short wait in the endpoint's queue keeps it busy.
const SLACK: Duration = Duration::from_millis(10);
/// For how long the shortest time counts: the endpoint may have moved further away.
const FASTEST_FOR: Duration = Duration::from_secs(30);

/// The window of one endpoint.
#[derive(Debug)]
pub(crate) struct Window {
    size: usize,
    /// Up to here it grows by one with each good answer.
    steep_until: usize,
    /// Good answers since it last grew, where that is slow.
    good: usize,
    /// The last time that it was halved.
    halved: Option<Instant>,
    fastest: Fastest,
}

/// The shortest time for an answer, in this period and in the one before.
#[derive(Debug, Default)]
struct Fastest {
    since: Option<Instant>,
    now: Duration,
    before: Duration,
}

impl Default for Window {
    fn default() -> Self {
        Self { size: FIRST, steep_until: MOST, good: 0, halved: None, fastest: Fastest::default() }
    }
}

impl Window {
    /// How many requests may wait at a time.
    pub(crate) fn size(&self) -> usize {
        self.size
    }

    /// A good answer came, while so many requests waited, this one included.
    pub(crate) fn answered(&mut self, sent: Instant, now: Instant, in_flight: usize) {
        let took = now.saturating_duration_since(sent);
        self.fastest.note(took, now);
        let is_quick = took <= self.fastest.get() * 2 + SLACK;
        // A window that is not used says nothing of what the endpoint can bear.
        let is_used = in_flight * 2 > self.size;
        if !is_quick {
            self.steep_until = self.steep_until.min(self.size);
        } else if is_used && self.size < MOST {
            self.good += 1;
            if self.size < self.steep_until || self.good >= self.size {
                self.size += 1;
                self.good = 0;
            }
        }
    }

    /// A request that was sent then failed.
    pub(crate) fn failed(&mut self, sent: Instant, now: Instant) {
        if self.halved.is_none_or(|halved| sent > halved) {
            self.size = (self.size / 2).max(1);
            self.steep_until = self.size;
            self.good = 0;
            self.halved = Some(now);
        }
    }
}

impl Fastest {
    fn note(&mut self, took: Duration, now: Instant) {
        match self.since {
            Some(since) if now.saturating_duration_since(since) < FASTEST_FOR => {
                self.now = self.now.min(took)
            }
            since => {
                self.before = since.map_or(took, |_| self.now);
                self.now = took;
                self.since = Some(now);
            }
        }
    }

    fn get(&self) -> Duration {
        self.now.min(self.before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rounds in which the window is full and each answer takes this long.
    fn rounds(window: &mut Window, at: &mut Instant, count: usize, took: impl Fn(usize) -> Duration) {
        for _ in 0..count {
            let (sent, size) = (*at, window.size());
            *at += took(size);
            for _ in 0..size {
                window.answered(sent, *at, size);
            }
        }
    }

    #[test]
    fn it_doubles_while_answers_are_quick_and_has_an_end() {
        let (mut window, mut at) = (Window::default(), Instant::now());
        let took = |_| Duration::from_millis(50);
        rounds(&mut window, &mut at, 3, took);
        assert_eq!(window.size(), 32);
        rounds(&mut window, &mut at, 10, took);
        assert_eq!(window.size(), MOST);
    }

    #[test]
    fn an_endpoint_that_does_one_thing_at_a_time_is_not_flooded() {
        let (mut window, mut at) = (Window::default(), Instant::now());
        let mut alone = Window { size: 1, ..Window::default() };
        rounds(&mut alone, &mut at, 1, |_| Duration::from_millis(20));
        window.fastest = alone.fastest;
        rounds(&mut window, &mut at, 50, |size| Duration::from_millis(20) * u32::try_from(size).unwrap());
        assert!(window.size() <= 8, "{}", window.size());
    }

    #[test]
    fn failures_of_one_round_halve_it_once_and_then_it_grows_slowly() {
        let (mut window, mut at) = (Window::default(), Instant::now());
        let took = |_| Duration::from_millis(50);
        rounds(&mut window, &mut at, 4, took);
        assert_eq!(window.size(), 64);
        let sent = at;
        at += Duration::from_millis(50);
        (0..64).for_each(|_| window.failed(sent, at));
        assert_eq!(window.size(), 32);
        at += Duration::from_millis(1);
        rounds(&mut window, &mut at, 2, took);
        assert_eq!(window.size(), 34);
        for _ in 0..20 {
            at += Duration::from_millis(1);
            window.failed(at, at);
        }
        assert_eq!(window.size(), 1, "the window never shrinks below one");
    }

    #[test]
    fn a_window_that_is_not_used_does_not_grow() {
        let (mut window, at) = (Window::default(), Instant::now());
        (0..100).for_each(|_| window.answered(at, at, 1));
        assert_eq!(window.size(), FIRST);
    }
}
