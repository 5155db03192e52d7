//! Limits how many partitions one operation writes to at a time.
//!
//! Thousands of simultaneous writes delay each other until their Raft messages time out. The retries then add more
//! load, and the metadata group loses its leader.

use std::pin::pin;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::timeout;

/// A write gives up its slot after this time, so that unavailable partitions do not block the others.
const MAX_SLOT_TIME: Duration = Duration::from_secs(1);

/// Starts writes in order, as slots become free.
#[derive(Debug)]
pub struct FanOutLimiter(Semaphore);

impl Default for FanOutLimiter {
    fn default() -> Self {
        Self(Semaphore::new(Self::SLOTS))
    }
}

impl FanOutLimiter {
    /// The number of writes that start without waiting.
    pub const SLOTS: usize = 128;

    /// Waits for a slot, and then runs `write` to completion.
    pub async fn run<T>(&self, write: impl Future<Output = T>) -> T {
        let slot = self.0.acquire().await;
        let mut write = pin!(write);
        if let Ok(result) = timeout(MAX_SLOT_TIME, &mut write).await {
            return result;
        }
        drop(slot);
        write.await
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn write_waits_until_an_earlier_one_finishes_or_stalls() {
        let quick = Duration::from_millis(10);
        for (duration, wait) in [(quick, quick), (60 * MAX_SLOT_TIME, MAX_SLOT_TIME)] {
            let (limiter, began) = (FanOutLimiter::default(), Instant::now());
            let write = || async {
                let waited = began.elapsed();
                sleep(duration).await;
                waited
            };
            let mut waits = join_all((0..=FanOutLimiter::SLOTS).map(|_| limiter.run(write()))).await;
            waits.sort();
            assert_eq!(waits[FanOutLimiter::SLOTS - 1..], [Duration::ZERO, wait]);
        }
    }
}
