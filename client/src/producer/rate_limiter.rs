//! The producer's rate limiter. Permits are evenly spaced, with a burst allowance of 100 ms.

use std::time::Duration;

use tokio::time::Instant;

use crate::non_poisoning_locks::Mutex;

#[derive(Debug)]
pub(super) struct RateLimiter {
    interval: Duration,
    next: Mutex<Option<Instant>>,
}

impl RateLimiter {
    const BURST_WINDOW: Duration = Duration::from_millis(100);

    pub(super) fn new(per_second: u32) -> Self {
        Self { interval: Duration::from_secs(1) / per_second.max(1), next: Mutex::new(None) }
    }

    /// Takes a permit if one is available now.
    pub(super) fn try_acquire(&self) -> bool {
        let now = Instant::now();
        let mut next = self.next.lock();
        let permit_at = Self::next_permit_at(*next, now);
        if permit_at <= now {
            *next = Some(permit_at + self.interval);
        }
        permit_at <= now
    }

    /// Takes the next permit and sleeps until it is due.
    pub(super) async fn acquire(&self) {
        let permit_at = {
            let mut next = self.next.lock();
            let permit_at = Self::next_permit_at(*next, Instant::now());
            *next = Some(permit_at + self.interval);
            permit_at
        };
        tokio::time::sleep_until(permit_at).await;
    }

    fn next_permit_at(next: Option<Instant>, now: Instant) -> Instant {
        let earliest = now.checked_sub(Self::BURST_WINDOW).unwrap_or(now);
        next.map_or(now, |next| next.max(earliest))
    }
}
