//! Makes Raft entries larger while the broker is short of CPU time.
//!
//! Every entry has a fixed CPU cost on every replica. Pipelining small entries hides the latency of the network and
//! the disks, but on a busy broker it only makes the run queues longer. A small request therefore waits for the
//! entries in flight, for a time that is proportional to the scheduling delay. On an idle broker it does not wait.

use std::time::Duration;

use tokio::time::Instant;

/// The fixed cost of an entry of this size is small, so it does not wait.
const LARGE_ENTRY_BYTES: usize = 128 << 10;
/// Approximate number of times that tasks are scheduled between the proposal and the result of an entry.
const WAKEUPS_PER_ENTRY: u32 = 16;
/// Timers cannot measure a shorter time.
const MIN_LINGER: Duration = Duration::from_millis(1);
const MAX_LINGER: Duration = Duration::from_millis(20);

/// Decides how long the next entry of one partition waits for the entries in flight.
#[derive(Debug, Default)]
pub(super) struct AdaptiveLinger {
    /// Moving average of the time for which a runnable task waits for other tasks.
    scheduling_delay: Duration,
    until: Option<Instant>,
}

impl AdaptiveLinger {
    /// Measures the scheduling delay by letting the other runnable tasks run. They may queue more requests.
    pub(super) async fn yield_to_other_tasks(&mut self) {
        let started = Instant::now();
        tokio::task::yield_now().await;
        self.record_scheduling_delay(started.elapsed());
    }

    fn record_scheduling_delay(&mut self, delay: Duration) {
        self.scheduling_delay = (self.scheduling_delay * 3 + delay.min(MAX_LINGER)) / 4;
    }

    /// Starts waiting if that is worthwhile for requests of this total size, the first of which was queued at
    /// `enqueued_at`. Returns true if it is.
    pub(super) fn start(&mut self, enqueued_at: Instant, bytes: usize) -> bool {
        let linger = (self.scheduling_delay * WAKEUPS_PER_ENTRY).min(MAX_LINGER);
        self.until = Some(enqueued_at + linger)
            .filter(|until| bytes < LARGE_ENTRY_BYTES && *until >= Instant::now() + MIN_LINGER);
        self.until.is_some()
    }

    /// Returns the remaining time to wait. The wait ends as soon as no entry is in flight.
    pub(super) fn remaining(&mut self, entries_in_flight: usize) -> Option<Duration> {
        self.until = self.until.filter(|until| entries_in_flight > 0 && *until > Instant::now());
        self.until.map(|until| until - Instant::now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn observe(linger: &mut AdaptiveLinger, scheduling_delay_us: u64) {
        (0..30).for_each(|_| linger.record_scheduling_delay(Duration::from_micros(scheduling_delay_us)));
    }

    #[tokio::test(start_paused = true)]
    async fn only_small_requests_on_a_busy_broker_wait() {
        let mut linger = AdaptiveLinger::default();
        observe(&mut linger, 500);
        assert!(linger.start(Instant::now(), 100));
        assert!(!linger.start(Instant::now(), LARGE_ENTRY_BYTES));
        observe(&mut linger, 20);
        assert!(!linger.start(Instant::now(), 100));
    }

    #[tokio::test(start_paused = true)]
    async fn wait_ends_with_the_last_entry_in_flight_or_at_the_limit() {
        let (mut linger, enqueued_at) = (AdaptiveLinger::default(), Instant::now());
        observe(&mut linger, 1_000_000);
        assert!(linger.start(enqueued_at, 100));
        assert_eq!(linger.remaining(1), Some(MAX_LINGER));
        assert_eq!(linger.remaining(0), None);

        assert!(linger.start(enqueued_at, 100));
        tokio::time::advance(MAX_LINGER).await;
        assert_eq!(linger.remaining(1), None);
        assert!(!linger.start(enqueued_at, 100), "a request does not wait twice");
    }
}
