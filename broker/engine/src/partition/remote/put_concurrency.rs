//! Limits a broker's concurrent uploads to what its link to remote storage can finish in time.
//!
//! A request shows no progress, and its timeout must stay fixed because the cleanup relies on it. With too many requests
//! on a slow link, all of them would time out together and start again.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::Instant;

const PERMITS: u32 = 64;
/// Two requests always fit, so that one that hangs does not block all others.
const MAX_WEIGHT: u32 = PERMITS / 2;

pub(super) struct PutConcurrency {
    permits: Semaphore,
    /// The number of permits that a request takes.
    weight: AtomicU32,
}

impl PutConcurrency {
    pub(super) fn new() -> Self {
        Self { permits: Semaphore::new(PERMITS as usize), weight: AtomicU32::new(1) }
    }

    /// Runs a request that ends within `timeout`. A slow one halves the concurrency, and a fast one doubles it.
    pub(super) async fn run<T>(&self, timeout: Duration, request: impl Future<Output = T>) -> T {
        let (weight, _permits) = loop {
            let weight = self.weight.load(Ordering::Relaxed);
            let permits = self.permits.acquire_many(weight).await;
            if self.weight.load(Ordering::Relaxed) <= weight {
                break (weight, permits);
            }
        };
        let started_at = Instant::now();
        let result = request.await;
        if started_at.elapsed() > timeout / 2 {
            self.weight.fetch_max((weight * 2).min(MAX_WEIGHT), Ordering::Relaxed);
        } else if started_at.elapsed() < timeout / 8 {
            self.weight.fetch_min(weight.div_ceil(2), Ordering::Relaxed);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::future::join_all;
    use tokio::time::{sleep, timeout};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// Uploads 64 chunks over a link that they share equally. Returns the most attempts that one of them needed.
    async fn upload_chunks(concurrency: &PutConcurrency, time_per_chunk: Duration) -> Option<u32> {
        let link = Arc::new(());
        let put = async || {
            let _sharing = link.clone();
            for _ in 0..10 {
                sleep(time_per_chunk / 10 * u32::try_from(Arc::strong_count(&link) - 1).unwrap()).await;
            }
        };
        let upload = async |_| {
            let mut attempts = 1;
            while attempts < 20
                && concurrency.run(TIMEOUT, async { timeout(TIMEOUT, put()).await }).await.is_err()
            {
                attempts += 1;
            }
            attempts
        };
        join_all((0..64).map(upload)).await.into_iter().max()
    }

    #[tokio::test(start_paused = true)]
    async fn chunks_pass_a_slow_link_and_the_concurrency_returns_with_a_fast_one() {
        let concurrency = PutConcurrency::new();
        let attempts = upload_chunks(&concurrency, Duration::from_secs(14)).await;
        assert!(attempts <= Some(5), "{attempts:?}");
        assert_eq!(upload_chunks(&concurrency, Duration::from_millis(10)).await, Some(1));
        upload_chunks(&concurrency, Duration::from_millis(10)).await;
        assert!(concurrency.weight.load(Ordering::Relaxed) < MAX_WEIGHT / 2);
    }
}
