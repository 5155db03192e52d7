//! Measures whether one worker thread is enough for the load. In a *busy period*, at least one worker is awake.

use std::time::Duration;

use tokio::time::Instant;

/// The load is judged after each window of this length.
const WINDOW: Duration = Duration::from_millis(100);
/// The longest that one worker stays busy without help. A suspended worker wakes up at this interval to check that.
const MAX_BUSY_PERIOD: Duration = Duration::from_millis(10);
/// Each busy period saves about one wake-up, so fewer would not repay those checks.
const MIN_PERIODS_PER_SECOND: f64 = 500.0;
/// The CPU time of the whole process, in cores. A single client that waits for each write usually stays below it,
/// because the broker is idle while the client and the disk work.
const MAX_CPU_LOAD: f64 = 0.75;
/// A second worker would noticeably shorten the waits in a longer busy period.
const LONG_PERIOD: Duration = Duration::from_millis(2);
const MAX_SHARE_OF_LONG_PERIODS: f64 = 0.05;

/// Tracks when the workers of a runtime are awake.
pub(super) struct WorkerLoadMonitor {
    is_awake: Vec<bool>,
    awake_workers: usize,
    /// The start of the current busy period, or the end of the last one.
    changed_at: Instant,
    window: LoadWindow,
}

struct LoadWindow {
    started_at: Instant,
    busy_periods: u32,
    cpu_time_at_start: Duration,
    time_in_long_periods: Duration,
    is_discarded: bool,
}

impl LoadWindow {
    fn new(started_at: Instant, cpu_time_at_start: Duration) -> Self {
        Self {
            started_at,
            busy_periods: 0,
            cpu_time_at_start,
            time_in_long_periods: Duration::ZERO,
            is_discarded: false,
        }
    }
}

impl WorkerLoadMonitor {
    /// Creates a monitor for this many workers, which are all awake.
    pub(super) fn new(workers: usize, now: Instant) -> Self {
        let window = LoadWindow::new(now, Duration::ZERO);
        Self { is_awake: vec![true; workers], awake_workers: workers, changed_at: now, window }
    }

    pub(super) fn record_wakeup(&mut self, worker: usize, now: Instant) {
        if self.set_awake(worker, true) && self.awake_workers == 1 {
            self.changed_at = now;
        }
    }

    pub(super) fn record_sleep(&mut self, worker: usize, now: Instant) {
        if self.set_awake(worker, false) && self.awake_workers == 0 {
            let period = now - std::mem::replace(&mut self.changed_at, now);
            self.window.busy_periods += 1;
            if period > LONG_PERIOD {
                self.window.time_in_long_periods += period;
            }
        }
    }

    /// Returns true if this is a change. A worker that moves to another thread may be reported by both.
    fn set_awake(&mut self, worker: usize, is_awake: bool) -> bool {
        let Some(state) = self.is_awake.get_mut(worker).filter(|state| **state != is_awake) else {
            return false;
        };
        *state = is_awake;
        self.awake_workers = if is_awake { self.awake_workers + 1 } else { self.awake_workers - 1 };
        true
    }

    /// Gives no result for the current window. Many resuming workers would look like a load, even on an idle broker.
    pub(super) fn discard_window(&mut self) {
        self.window.is_discarded = true;
    }

    /// Returns whether one worker was enough, if the window is over and no worker is awake.
    pub(super) fn finish_window(
        &mut self,
        now: Instant,
        cpu_time: impl FnOnce() -> Duration,
    ) -> Option<bool> {
        let length = now - self.window.started_at;
        if self.awake_workers > 0 || length < WINDOW {
            return None;
        }
        let window = std::mem::replace(&mut self.window, LoadWindow::new(now, cpu_time()));
        let used = self.window.cpu_time_at_start.saturating_sub(window.cpu_time_at_start);
        (!window.is_discarded).then(|| {
            f64::from(window.busy_periods) >= MIN_PERIODS_PER_SECOND * length.as_secs_f64()
                && used <= length.mul_f64(MAX_CPU_LOAD)
                && window.time_in_long_periods <= length.mul_f64(MAX_SHARE_OF_LONG_PERIODS)
        })
    }

    /// Returns `None` if the spare workers must resume, because the remaining one has been busy or asleep for too long.
    pub(super) fn time_until_next_check(&self, now: Instant) -> Option<Duration> {
        if self.awake_workers == 0 {
            return (now - self.changed_at < WINDOW).then_some(MAX_BUSY_PERIOD);
        }
        MAX_BUSY_PERIOD.checked_sub(now - self.changed_at).filter(|remaining| !remaining.is_zero())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Judges a window with this many evenly spaced busy periods, in which the process uses `cores`.
    fn is_one_worker_enough(periods: u32, period: Duration, cores: f64) -> Option<bool> {
        let start = Instant::now();
        let mut monitor = WorkerLoadMonitor::new(1, start);
        monitor.record_sleep(0, start);
        for end in (1..=periods).map(|number| start + WINDOW * number / periods) {
            monitor.record_wakeup(0, end - period);
            assert_eq!(monitor.finish_window(end, || Duration::ZERO), None, "a worker is awake");
            monitor.record_sleep(0, end);
        }
        monitor.finish_window(start + WINDOW, || WINDOW.mul_f64(cores))
    }

    #[test]
    fn one_worker_is_enough_only_for_frequent_short_periods_at_a_low_load() {
        assert_eq!(is_one_worker_enough(200, MS / 4, 0.5), Some(true));
        assert_eq!(is_one_worker_enough(200, MS / 4, 0.9), Some(false), "the load is high");
        assert_eq!(is_one_worker_enough(10, MS / 4, 0.1), Some(false), "the broker is almost idle");
        assert_eq!(is_one_worker_enough(0, MS, 0.0), Some(false), "the broker is idle");
    }

    #[test]
    fn long_period_needs_more_workers_and_a_discarded_window_has_no_result() {
        let start = Instant::now();
        let mut monitor = WorkerLoadMonitor::new(1, start);
        let mut judge = |number, first_period, is_discarded| {
            let now = start + WINDOW * number;
            monitor.record_wakeup(0, now);
            for _ in 0..200 {
                monitor.record_wakeup(0, now + first_period);
                monitor.record_sleep(0, now + first_period);
            }
            if is_discarded {
                monitor.discard_window();
            }
            monitor.finish_window(now + WINDOW, || Duration::ZERO)
        };
        assert_eq!(judge(0, MS * 6, false), Some(false));
        assert_eq!(judge(1, MS, true), None);
        assert_eq!(judge(2, MS, false), Some(true));
    }

    #[test]
    fn spare_workers_resume_when_the_remaining_one_stays_busy_or_asleep() {
        let start = Instant::now();
        let mut monitor = WorkerLoadMonitor::new(2, start);
        monitor.record_sleep(1, start);
        monitor.record_sleep(1, start);
        assert_eq!(monitor.time_until_next_check(start + MS), Some(MAX_BUSY_PERIOD - MS));
        assert_eq!(monitor.time_until_next_check(start + MAX_BUSY_PERIOD), None);
        monitor.record_sleep(0, start + MS);
        assert_eq!(monitor.time_until_next_check(start + WINDOW), Some(MAX_BUSY_PERIOD));
        assert_eq!(monitor.time_until_next_check(start + MS + WINDOW), None);
    }
}
