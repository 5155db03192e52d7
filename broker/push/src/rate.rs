//! A limiter for requests per second.

use std::time::Duration;

use tokio::time::Instant;

/// How far ahead of schedule a request may be sent, so that requests that are due close together go out in
/// one burst.
const EARLY: Duration = Duration::from_millis(100);

/// A rate limiter based on the generic cell rate algorithm (GCRA): each request delays the next one by a
/// fixed interval.
#[derive(Debug, Default)]
pub(crate) struct Rate {
    /// Interval between requests. Zero means unlimited.
    interval: Duration,
    next: Option<Instant>,
}

impl Rate {
    /// Creates a limiter with the given interval between requests.
    pub(crate) fn every(interval: Duration) -> Self {
        Self { interval, next: None }
    }

    /// Sets the interval between requests. Zero means unlimited.
    pub(crate) fn set(&mut self, interval: Duration) {
        self.interval = interval;
    }

    /// Returns how many requests may be sent now.
    ///
    /// # Errors
    /// If none may be sent, returns the time at which the next one is allowed.
    pub(crate) fn ready(&self, now: Instant) -> Result<usize, Instant> {
        if self.interval.is_zero() {
            return Ok(usize::MAX);
        }
        let next = self.next.unwrap_or(now).max(now);
        let early = next - now;
        if early > EARLY {
            return Err(next - EARLY);
        }
        let more = (EARLY - early).as_nanos() / self.interval.as_nanos();
        Ok(usize::try_from(more).unwrap_or(usize::MAX).saturating_add(1))
    }

    /// Records that `requests` requests are being sent now.
    pub(crate) fn take(&mut self, requests: usize, now: Instant) {
        let requests = u32::try_from(requests).unwrap_or(u32::MAX);
        self.next = Some(self.next.unwrap_or(now).max(now) + self.interval.saturating_mul(requests));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_keep_to_the_rate_however_many_wait() {
        for (a_second, least, most) in [(1, 10, 11), (50, 500, 506), (3_000, 30_000, 30_310)] {
            let (mut rate, begin) = (Rate::default(), Instant::now());
            rate.set(Duration::from_secs(1) / a_second);
            let (mut now, mut sent) = (begin, 0);
            while now < begin + Duration::from_secs(10) {
                match rate.ready(now) {
                    Ok(count) => {
                        rate.take(count, now);
                        sent += count;
                    }
                    Err(at) => {
                        assert!(at > now);
                        now = at;
                    }
                }
            }
            assert!(
                (least..=most).contains(&sent),
                "{sent} requests in ten seconds at a limit of {a_second} per second"
            );
        }
    }

    #[test]
    fn without_a_rate_everything_goes() {
        let (mut rate, now) = (Rate::default(), Instant::now());
        rate.take(1_000_000, now);
        assert_eq!(rate.ready(now), Ok(usize::MAX));
    }
}
