//! A bound on requests a second.

use std::time::Duration;

use tokio::time::Instant;

/// Requests may go this much before their time, so that those of a moment go together.
const EARLY: Duration = Duration::from_millis(100);

/// A steady rate (the generic cell rate algorithm: each request moves the time of the next one on).
#[derive(Debug, Default)]
pub(crate) struct Rate {
    /// Time from one request to the next; zero = no bound.
    interval: Duration,
    next: Option<Instant>,
}

impl Rate {
    /// A rate with this time from one request to the next.
    pub(crate) fn every(interval: Duration) -> Self {
        Self { interval, next: None }
    }

    /// Sets the time from one request to the next; zero = no bound.
    pub(crate) fn set(&mut self, interval: Duration) {
        self.interval = interval;
    }

    /// How many requests may go now.
    ///
    /// # Errors
    /// If none may: when the next one may.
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

    /// So many requests go now.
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
