//! Compact counters over a rolling one-minute window, for live diagnostics.

use std::sync::Mutex;
use std::time::Duration;

use disk::locked;
use tokio::time::Instant;

const MINUTE: Duration = Duration::from_secs(60);

/// `N` counters summed over approximately the last minute. Counts from the previous one-minute bucket decay
/// linearly.
#[derive(Debug)]
pub struct RollingMinuteCounters<const N: usize>(Mutex<Buckets<N>>);

/// The counter sums and the peak value of a time window.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WindowSums<const N: usize> {
    /// The sum of each counter, in the order in which they are passed to [`RollingMinuteCounters::add`].
    pub counts: [u64; N],
    /// The largest `peak` value that was recorded.
    pub peak: u64,
}

#[derive(Debug)]
struct Buckets<const N: usize> {
    started_at: Option<Instant>,
    current: WindowSums<N>,
    previous: WindowSums<N>,
}

impl<const N: usize> WindowSums<N> {
    const ZERO: Self = Self { counts: [0; N], peak: 0 };
}

impl<const N: usize> Default for RollingMinuteCounters<N> {
    fn default() -> Self {
        Self(Mutex::new(Buckets { started_at: None, current: WindowSums::ZERO, previous: WindowSums::ZERO }))
    }
}

impl<const N: usize> RollingMinuteCounters<N> {
    /// Adds `counts` to the counters, and records `peak` if it is the largest value so far.
    pub fn add(&self, counts: [u64; N], peak: u64) {
        let mut buckets = locked(&self.0);
        buckets.rotate();
        buckets
            .current
            .counts
            .iter_mut()
            .zip(counts)
            .for_each(|(sum, count)| *sum = sum.saturating_add(count));
        buckets.current.peak = buckets.current.peak.max(peak);
    }

    /// Returns the sums for the last minute.
    #[must_use]
    pub fn sums(&self) -> WindowSums<N> {
        let mut buckets = locked(&self.0);
        let remaining_secs = MINUTE.saturating_sub(buckets.rotate()).as_secs();
        let (current, previous) = (buckets.current, buckets.previous);
        let mut counts = current.counts;
        counts.iter_mut().zip(previous.counts).for_each(|(sum, count)| {
            *sum = sum.saturating_add(count.saturating_mul(remaining_secs) / MINUTE.as_secs());
        });
        WindowSums { counts, peak: current.peak.max(previous.peak) }
    }
}

impl<const N: usize> Buckets<N> {
    /// Starts a new bucket if the current one is at least a minute old. Returns the age of the current
    /// bucket.
    fn rotate(&mut self) -> Duration {
        let now = Instant::now();
        let started_at = *self.started_at.get_or_insert(now);
        let age = now.saturating_duration_since(started_at);
        if age < MINUTE {
            return age;
        }
        let is_consecutive = age < 2 * MINUTE;
        self.previous = if is_consecutive { self.current } else { WindowSums::ZERO };
        self.current = WindowSums::ZERO;
        self.started_at = Some(if is_consecutive { started_at + MINUTE } else { now });
        if is_consecutive { age - MINUTE } else { Duration::ZERO }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn counts_decay_after_one_minute() {
        let counters = RollingMinuteCounters::default();
        counters.add([1, 600], 600);
        counters.add([1, 60], 60);
        assert_eq!(counters.sums(), WindowSums { counts: [2, 660], peak: 600 });
        tokio::time::advance(Duration::from_secs(90)).await;
        counters.add([0, 1], 1);
        assert_eq!(counters.sums(), WindowSums { counts: [1, 331], peak: 600 });
        tokio::time::advance(Duration::from_secs(121)).await;
        assert_eq!(counters.sums(), WindowSums::ZERO);
    }
}
