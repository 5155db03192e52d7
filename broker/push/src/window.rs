//! TCP-style congestion control for the number of concurrent requests to one endpoint.
//!
//! The window doubles with each round of successful responses (slow start) until a request fails or latency
//! rises, and then grows by one per round. A failure halves it, once for all requests that were in flight at
//! the time.

use std::time::Duration;

use tokio::time::Instant;

/// Initial window size for a new endpoint.
const FIRST: usize = 4;
/// Maximum window size. At a latency of 50 ms, this allows about 5,000 requests per second.
const MOST: usize = 256;
/// Latency that is tolerated on top of twice the minimum. A little queueing at the endpoint keeps it busy.
const SLACK: Duration = Duration::from_millis(10);
/// Period after which the minimum latency is measured again, because the endpoint may have moved further
/// away.
const FASTEST_FOR: Duration = Duration::from_secs(30);

/// The congestion window of one endpoint.
#[derive(Debug)]
pub(crate) struct Window {
    size: usize,
    /// Below this size, the window grows by one with each successful response.
    steep_until: usize,
    /// Successful responses since the window last grew. Used above the slow start threshold.
    good: usize,
    /// When the window was last halved.
    halved: Option<Instant>,
    fastest: Fastest,
}

/// The minimum response latency in the current and in the previous period.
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
    /// Returns the maximum number of concurrent requests.
    pub(crate) fn size(&self) -> usize {
        self.size
    }

    /// Records a successful response. `in_flight` is the number of requests in flight, including this one.
    pub(crate) fn answered(&mut self, sent: Instant, now: Instant, in_flight: usize) {
        let took = now.saturating_duration_since(sent);
        self.fastest.note(took, now);
        let is_quick = took <= self.fastest.get() * 2 + SLACK;
        // An underused window says nothing about the endpoint's capacity.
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

    /// Records the failure of a request that was sent at `sent_at`.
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

    /// Simulates `count` rounds with a full window. `latency` maps the window size to the response latency.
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
