//! Broker-wide rate limit for segment copying, so that replicas that are catching up do not slow down other
//! traffic.

use std::sync::Mutex;
use std::time::Duration;

use disk::locked;
use tokio::time::Instant;

/// Rate limiter that reserves a time slot for each copied byte range.
#[derive(Debug)]
pub(crate) struct SegmentCopyThrottle {
    bytes_per_second: u64,
    /// End of the last reserved time slot.
    next_free: Mutex<Instant>,
}

impl SegmentCopyThrottle {
    pub(crate) fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second: bytes_per_second.max(1), next_free: Mutex::new(Instant::now()) }
    }

    /// Waits until this many bytes may be copied.
    pub(crate) async fn acquire(&self, bytes: u64) {
        tokio::time::sleep_until(self.reserve(bytes)).await;
    }

    /// Reserves a time slot for `bytes` after all earlier reservations and returns its start.
    fn reserve(&self, bytes: u64) -> Instant {
        let cost = Duration::from_micros(bytes.saturating_mul(1_000_000) / self.bytes_per_second);
        let mut next_free = locked(&self.next_free);
        let start = (*next_free).max(Instant::now());
        *next_free = start + cost;
        start
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn concurrent_copies_share_rate_limit() {
        let (throttle, started) = (SegmentCopyThrottle::new(1 << 20), Instant::now());
        let copy = async {
            for _ in 0..50 {
                throttle.acquire(1 << 18).await;
            }
        };
        tokio::join!(copy, async {
            for _ in 0..50 {
                throttle.acquire(1 << 18).await;
            }
        });
        // The last of the 100 ranges starts after the first 99 slots of 250 ms each.
        assert_eq!(started.elapsed().as_millis(), 24_750);
        tokio::time::sleep(Duration::from_secs(60)).await;
        let idle = Instant::now();
        throttle.acquire(1 << 20).await;
        throttle.acquire(1 << 20).await;
        assert_eq!(idle.elapsed().as_millis(), 1_000, "idle time must not accumulate as burst credit");
    }
}
