//! TCP-style congestion control for the number of concurrent requests to one endpoint.
//!
//! The window doubles with each round of successful responses (slow start) until a request fails or latency
//! rises, and then grows by one per round. A failure halves it, once for all requests that were in flight at
//! the time.

use std::time::Duration;

use tokio::time::Instant;

/// Initial window size for a new endpoint.
const INITIAL_WINDOW: usize = 4;
/// Maximum window size. At a latency of 50 ms, this allows about 5,000 requests per second.
const MAX_WINDOW: usize = 256;
/// Latency that is tolerated on top of twice the minimum. A little queueing at the endpoint keeps it busy.
const LATENCY_SLACK: Duration = Duration::from_millis(10);
/// Period after which the minimum latency is measured again, because the endpoint may have moved further
/// away.
const MIN_LATENCY_PERIOD: Duration = Duration::from_secs(30);

/// The congestion window of one endpoint.
#[derive(Debug)]
pub(crate) struct CongestionWindow {
    size: usize,
    /// Below this size, the window grows by one with each successful response.
    slow_start_threshold: usize,
    /// Successful responses since the window last grew. Used above the slow start threshold.
    successes: usize,
    /// When the window was last halved.
    halved_at: Option<Instant>,
    min_latency: WindowedMinLatency,
}

/// The minimum response latency in the current and in the previous period.
#[derive(Debug, Default)]
struct WindowedMinLatency {
    period_start: Option<Instant>,
    current: Duration,
    previous: Duration,
}

impl Default for CongestionWindow {
    fn default() -> Self {
        Self {
            size: INITIAL_WINDOW,
            slow_start_threshold: MAX_WINDOW,
            successes: 0,
            halved_at: None,
            min_latency: WindowedMinLatency::default(),
        }
    }
}

impl CongestionWindow {
    /// Returns the maximum number of concurrent requests.
    pub(crate) fn size(&self) -> usize {
        self.size
    }

    /// Records a successful response. `in_flight` is the number of requests in flight, including this one.
    pub(crate) fn on_success(&mut self, sent_at: Instant, now: Instant, in_flight: usize) {
        let latency = now.saturating_duration_since(sent_at);
        self.min_latency.record(latency, now);
        let is_fast = latency <= self.min_latency.get() * 2 + LATENCY_SLACK;
        // An underused window says nothing about the endpoint's capacity.
        let is_used = in_flight * 2 > self.size;
        if !is_fast {
            self.slow_start_threshold = self.slow_start_threshold.min(self.size);
        } else if is_used && self.size < MAX_WINDOW {
            self.successes += 1;
            if self.size < self.slow_start_threshold || self.successes >= self.size {
                self.size += 1;
                self.successes = 0;
            }
        }
    }

    /// Records the failure of a request that was sent at `sent_at`.
    pub(crate) fn on_failure(&mut self, sent_at: Instant, now: Instant) {
        if self.halved_at.is_none_or(|halved_at| sent_at > halved_at) {
            self.size = (self.size / 2).max(1);
            self.slow_start_threshold = self.size;
            self.successes = 0;
            self.halved_at = Some(now);
        }
    }
}

impl WindowedMinLatency {
    fn record(&mut self, latency: Duration, now: Instant) {
        match self.period_start {
            Some(period_start) if now.saturating_duration_since(period_start) < MIN_LATENCY_PERIOD => {
                self.current = self.current.min(latency)
            }
            period_start => {
                self.previous = period_start.map_or(latency, |_| self.current);
                self.current = latency;
                self.period_start = Some(now);
            }
        }
    }

    fn get(&self) -> Duration {
        self.current.min(self.previous)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates `count` rounds with a full window. `latency` maps the window size to the response latency.
    fn run_rounds(
        window: &mut CongestionWindow,
        now: &mut Instant,
        count: usize,
        latency: impl Fn(usize) -> Duration,
    ) {
        for _ in 0..count {
            let (sent_at, size) = (*now, window.size());
            *now += latency(size);
            for _ in 0..size {
                window.on_success(sent_at, *now, size);
            }
        }
    }

    #[test]
    fn window_doubles_up_to_maximum_while_latency_is_low() {
        let (mut window, mut now) = (CongestionWindow::default(), Instant::now());
        let latency = |_| Duration::from_millis(50);
        run_rounds(&mut window, &mut now, 3, latency);
        assert_eq!(window.size(), 32);
        run_rounds(&mut window, &mut now, 10, latency);
        assert_eq!(window.size(), MAX_WINDOW);
    }

    #[test]
    fn window_stays_small_for_serial_endpoint() {
        let (mut window, mut now) = (CongestionWindow::default(), Instant::now());
        let mut single = CongestionWindow { size: 1, ..CongestionWindow::default() };
        run_rounds(&mut single, &mut now, 1, |_| Duration::from_millis(20));
        window.min_latency = single.min_latency;
        run_rounds(&mut window, &mut now, 50, |size| {
            Duration::from_millis(20) * u32::try_from(size).unwrap()
        });
        assert!(window.size() <= 8, "{}", window.size());
    }

    #[test]
    fn failures_in_one_round_halve_window_once_and_end_slow_start() {
        let (mut window, mut now) = (CongestionWindow::default(), Instant::now());
        let latency = |_| Duration::from_millis(50);
        run_rounds(&mut window, &mut now, 4, latency);
        assert_eq!(window.size(), 64);
        let sent_at = now;
        now += Duration::from_millis(50);
        (0..64).for_each(|_| window.on_failure(sent_at, now));
        assert_eq!(window.size(), 32);
        now += Duration::from_millis(1);
        run_rounds(&mut window, &mut now, 2, latency);
        assert_eq!(window.size(), 34);
        for _ in 0..20 {
            now += Duration::from_millis(1);
            window.on_failure(now, now);
        }
        assert_eq!(window.size(), 1, "the window never shrinks below one");
    }

    #[test]
    fn underused_window_does_not_grow() {
        let (mut window, now) = (CongestionWindow::default(), Instant::now());
        (0..100).for_each(|_| window.on_success(now, now, 1));
        assert_eq!(window.size(), INITIAL_WINDOW);
    }
}
