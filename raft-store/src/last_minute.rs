//! Compact counters over a rolling one-minute window, for live diagnostics.

use std::sync::Mutex;
use std::time::Duration;

use disk::locked;
use tokio::time::Instant;

const MINUTE: Duration = Duration::from_secs(60);

/// `N` counters summed over approximately the last minute. Counts from the previous one-minute bucket decay
/// linearly.
#[derive(Debug)]
pub struct LastMinute<const N: usize>(Mutex<Window<N>>);

/// The counter sums and the peak value of a time window.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sums<const N: usize> {
    /// The sum of each counter, in the order in which they are passed to [`RollingMinute::add`].
    pub counts: [u64; N],
    /// The largest `peak` value that was recorded.
    pub peak: u64,
}

#[derive(Debug)]
struct Window<const N: usize> {
    begun: Option<Instant>,
    now: Sums<N>,
    before: Sums<N>,
}

impl<const N: usize> Sums<N> {
    const NONE: Self = Self { counts: [0; N], peak: 0 };
}

impl<const N: usize> Default for LastMinute<N> {
    fn default() -> Self {
        Self(Mutex::new(Window { begun: None, now: Sums::NONE, before: Sums::NONE }))
    }
}

impl<const N: usize> LastMinute<N> {
    /// Adds `counts` to the counters, and records `peak` if it is the largest value so far.
    pub fn add(&self, counts: [u64; N], peak: u64) {
        let mut window = locked(&self.0);
        window.turn();
        window.now.counts.iter_mut().zip(counts).for_each(|(sum, count)| *sum = sum.saturating_add(count));
        window.now.peak = window.now.peak.max(peak);
    }

    /// Returns the sums for the last minute.
    #[must_use]
    pub fn sums(&self) -> Sums<N> {
        let mut window = locked(&self.0);
        let left = MINUTE.saturating_sub(window.turn()).as_secs();
        let (now, before) = (window.now, window.before);
        let mut counts = now.counts;
        counts.iter_mut().zip(before.counts).for_each(|(sum, count)| {
            *sum = sum.saturating_add(count.saturating_mul(left) / MINUTE.as_secs());
        });
        Sums { counts, peak: now.peak.max(before.peak) }
    }
}

impl<const N: usize> Window<N> {
    /// Starts a new bucket if the current one is at least a minute old. Returns the age of the current
    /// bucket.
    fn turn(&mut self) -> Duration {
        let now = Instant::now();
        let begun = *self.begun.get_or_insert(now);
        let age = now.saturating_duration_since(begun);
        if age < MINUTE {
            return age;
        }
        let is_next = age < 2 * MINUTE;
        self.before = if is_next { self.now } else { Sums::NONE };
        self.now = Sums::NONE;
        self.begun = Some(if is_next { begun + MINUTE } else { now });
        if is_next { age - MINUTE } else { Duration::ZERO }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_count_fades_out_after_a_minute() {
        let counted = LastMinute::default();
        counted.add([1, 600], 600);
        counted.add([1, 60], 60);
        assert_eq!(counted.sums(), Sums { counts: [2, 660], peak: 600 });
        tokio::time::advance(Duration::from_secs(90)).await;
        counted.add([0, 1], 1);
        assert_eq!(counted.sums(), Sums { counts: [1, 331], peak: 600 });
        tokio::time::advance(Duration::from_secs(121)).await;
        assert_eq!(counted.sums(), Sums::NONE);
    }
}
