//! A limiter for requests per second.

use std::time::Duration;

use tokio::time::Instant;

/// How far ahead of schedule a request may be sent, so that requests that are due close together go out in
/// one burst.
const BURST_TOLERANCE: Duration = Duration::from_millis(100);

/// A rate limiter based on the generic cell rate algorithm (GCRA): each request delays the next one by a
/// fixed interval.
#[derive(Debug, Default)]
pub(crate) struct RateLimiter {
    /// Interval between requests. Zero means unlimited.
    interval: Duration,
    next: Option<Instant>,
}

impl RateLimiter {
    /// Creates a limiter with the given interval between requests.
    pub(crate) fn with_interval(interval: Duration) -> Self {
        Self { interval, next: None }
    }

    /// Sets the interval between requests. Zero means unlimited.
    pub(crate) fn set_interval(&mut self, interval: Duration) {
        self.interval = interval;
    }

    /// Returns how many requests may be sent now.
    ///
    /// # Errors
    /// If none may be sent, returns the time at which the next one is allowed.
    pub(crate) fn available(&self, now: Instant) -> Result<usize, Instant> {
        if self.interval.is_zero() {
            return Ok(usize::MAX);
        }
        let next = self.next.unwrap_or(now).max(now);
        let ahead = next - now;
        if ahead > BURST_TOLERANCE {
            return Err(next - BURST_TOLERANCE);
        }
        let extra = (BURST_TOLERANCE - ahead).as_nanos() / self.interval.as_nanos();
        Ok(usize::try_from(extra).unwrap_or(usize::MAX).saturating_add(1))
    }

    /// Records that `requests` requests are being sent now.
    pub(crate) fn consume(&mut self, requests: usize, now: Instant) {
        let requests = u32::try_from(requests).unwrap_or(u32::MAX);
        self.next = Some(self.next.unwrap_or(now).max(now) + self.interval.saturating_mul(requests));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_is_enforced_under_sustained_load() {
        for (per_second, min, max) in [(1, 10, 11), (50, 500, 506), (3_000, 30_000, 30_310)] {
            let (mut rate, start) = (RateLimiter::default(), Instant::now());
            rate.set_interval(Duration::from_secs(1) / per_second);
            let (mut now, mut sent) = (start, 0);
            while now < start + Duration::from_secs(10) {
                match rate.available(now) {
                    Ok(count) => {
                        rate.consume(count, now);
                        sent += count;
                    }
                    Err(at) => {
                        assert!(at > now);
                        now = at;
                    }
                }
            }
            assert!(
                (min..=max).contains(&sent),
                "{sent} requests in ten seconds at a limit of {per_second} per second"
            );
        }
    }

    #[test]
    fn zero_interval_is_unlimited() {
        let (mut rate, now) = (RateLimiter::default(), Instant::now());
        rate.consume(1_000_000, now);
        assert_eq!(rate.available(now), Ok(usize::MAX));
    }
}
