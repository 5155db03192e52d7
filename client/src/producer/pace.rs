//! The producer's rate limiter. Permits are evenly spaced, with a burst allowance of 100 ms.

use std::time::Duration;

use tokio::time::Instant;

use crate::sync::Mutex;

#[derive(Debug)]
pub(super) struct Pace {
    spacing: Duration,
    next: Mutex<Option<Instant>>,
}

impl Pace {
    const SAVED: Duration = Duration::from_millis(100);

    pub(super) fn new(per_second: u32) -> Self {
        Self { spacing: Duration::from_secs(1) / per_second.max(1), next: Mutex::new(None) }
    }

    /// Takes a permit if one is available now.
    pub(super) fn try_pass(&self) -> bool {
        let now = Instant::now();
        let mut next = self.next.lock();
        let at = Self::following(*next, now);
        if at <= now {
            *next = Some(at + self.spacing);
        }
        at <= now
    }

    /// Takes the next permit and sleeps until it is due.
    pub(super) async fn wait(&self) {
        let at = {
            let mut next = self.next.lock();
            let at = Self::following(*next, Instant::now());
            *next = Some(at + self.spacing);
            at
        };
        tokio::time::sleep_until(at).await;
    }

    fn following(next: Option<Instant>, now: Instant) -> Instant {
        let earliest = now.checked_sub(Self::SAVED).unwrap_or(now);
        next.map_or(now, |next| next.max(earliest))
    }
}
