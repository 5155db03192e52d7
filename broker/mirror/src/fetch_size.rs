//! Adapts the size and the timeout of a mirror's fetches to the link to one source broker.

use std::time::Duration;

use crate::source::SOURCE_TIMEOUT;

/// Size limit of a response. One request per round trip of 100 ms then carries 80 MiB/s.
const MAX_FETCH_BYTES: u32 = 8 << 20;
pub(crate) const MIN_FETCH_BYTES: u32 = 256 << 10;
/// The timeout once the size has been reduced. A response has at least one batch, which can exceed any size limit.
pub(crate) const SLOW_FETCH_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct FetchSize {
    halvings: u32,
}

impl FetchSize {
    pub(crate) fn max_bytes(self) -> u32 {
        MAX_FETCH_BYTES >> self.halvings
    }

    pub(crate) fn timeout(self) -> Duration {
        if self.halvings == 0 { SOURCE_TIMEOUT } else { SLOW_FETCH_TIMEOUT }
    }

    /// Halves the size after a failure, and doubles it only if twice the time would still be far from a timeout.
    pub(crate) fn record(&mut self, has_failed: bool, duration: Duration) {
        if has_failed {
            self.halvings = (self.halvings + 1).min((MAX_FETCH_BYTES / MIN_FETCH_BYTES).ilog2());
        } else if duration < SOURCE_TIMEOUT / 5 {
            self.halvings = self.halvings.saturating_sub(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many of a hundred fetches time out.
    fn fetch_repeatedly(size: &mut FetchSize, bytes_per_second: u32) -> usize {
        let fails = |_: &u32| {
            let duration = Duration::from_secs(size.max_bytes().max(1 << 20).into()) / bytes_per_second;
            let has_failed = duration > size.timeout();
            size.record(has_failed, duration);
            has_failed
        };
        (0..100).filter(fails).count()
    }

    #[test]
    fn fetches_on_a_slow_link_stop_timing_out_and_grow_again_on_a_fast_one() {
        for bytes_per_second in [30_000, 300_000] {
            let mut size = FetchSize::default();
            assert!(fetch_repeatedly(&mut size, bytes_per_second) <= 3, "{bytes_per_second} bytes/s");
            assert_eq!((fetch_repeatedly(&mut size, 10_000_000), size.max_bytes()), (0, MAX_FETCH_BYTES));
        }
    }
}
