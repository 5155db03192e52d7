//! Bounds what this broker copies from others, all replicas together, so that catching up does not slow down its other traffic.

use std::sync::Mutex;
use std::time::Duration;

use disk::locked;
use tokio::time::Instant;

/// Gives each copied range its share of time.
#[derive(Debug)]
pub(crate) struct CopyPace {
    bytes_per_second: u64,
    /// When the ranges copied so far are paid for.
    paid: Mutex<Instant>,
}

impl CopyPace {
    pub(crate) fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second: bytes_per_second.max(1), paid: Mutex::new(Instant::now()) }
    }

    /// Waits until this many bytes may be copied.
    pub(crate) async fn take(&self, bytes: u64) {
        tokio::time::sleep_until(self.turn(bytes)).await;
    }

    /// When a range may begin, if those before it had theirs.
    fn turn(&self, bytes: u64) -> Instant {
        let cost = Duration::from_micros(bytes.saturating_mul(1_000_000) / self.bytes_per_second);
        let mut paid = locked(&self.paid);
        let turn = (*paid).max(Instant::now());
        *paid = turn + cost;
        turn
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn all_copies_together_keep_to_the_rate() {
        let (pace, began) = (CopyPace::new(1 << 20), Instant::now());
        let copy = async {
            for _ in 0..50 {
                pace.take(1 << 18).await;
            }
        };
        tokio::join!(copy, async {
            for _ in 0..50 {
                pace.take(1 << 18).await;
            }
        });
        // The last of 100 quarters begins when 99 are paid for.
        assert_eq!(began.elapsed().as_millis(), 24_750);
        tokio::time::sleep(Duration::from_secs(60)).await;
        let idle = Instant::now();
        pace.take(1 << 20).await;
        pace.take(1 << 20).await;
        assert_eq!(idle.elapsed().as_millis(), 1_000, "idle time must not accumulate as burst credit");
    }
}
