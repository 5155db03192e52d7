//! Spaces deliveries evenly.

use std::time::Duration;

use tokio::time::Instant;

/// How far ahead of schedule a delivery may start, and the time that one reservation covers at most. Deliveries that
/// are due close together thus go out in one response.
const BURST_TOLERANCE: Duration = Duration::from_millis(50);

/// Permits for deliveries. Brokers exchange it.
#[derive(Clone, Copy, prost::Message)]
pub(crate) struct PermitReservation {
    #[prost(uint32, tag = "1")]
    pub(crate) count: u32,
    /// Time until the permits may be used.
    #[prost(uint64, tag = "2")]
    pub(crate) delay_ms: u64,
}

/// A rate limiter based on the generic cell rate algorithm (GCRA): each permit delays the next one by an interval.
#[derive(Debug, Default)]
pub struct RateLimiter {
    /// The end of the reserved time, and the interval of the last reservation.
    reserved: Option<(Instant, Duration)>,
}

impl RateLimiter {
    /// Takes one permit, unless it would have to wait.
    pub fn try_acquire(&mut self, interval: Duration, now: Instant) -> bool {
        let is_free = self.reserved.is_none_or(|(end, _)| end <= now + BURST_TOLERANCE);
        if is_free {
            self.reserve(interval, 1, now);
        }
        is_free
    }

    /// Reserves the next permits: at least one, and at most `wanted`. A changed interval starts a new schedule.
    pub(crate) fn reserve(&mut self, interval: Duration, wanted: u32, now: Instant) -> PermitReservation {
        let start = self.reserved.filter(|(_, last)| *last == interval).map_or(now, |(end, _)| end.max(now));
        let burst = BURST_TOLERANCE.as_nanos() / interval.as_nanos().max(1);
        let count = wanted.min(u32::try_from(burst).unwrap_or(u32::MAX)).max(1);
        self.reserved = Some((start + interval * count, interval));
        PermitReservation {
            count,
            delay_ms: crate::duration::millis((start - now).saturating_sub(BURST_TOLERANCE)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaders_share_the_rate_equally() {
        for (per_second, leaders) in [(1, 1), (10, 3), (50, 1), (3_000, 5)] {
            let (mut limiter, start) = (RateLimiter::default(), Instant::now());
            let (end, mut states) = (start + Duration::from_secs(100), vec![(start, 0); leaders]);
            while let Some((now, sent)) = states.iter_mut().min().filter(|(now, _)| *now < end) {
                let reservation = limiter.reserve(Duration::from_secs(1) / per_second, u32::MAX, *now);
                *now += Duration::from_millis(reservation.delay_ms);
                *sent += if *now < end { reservation.count } else { 0 };
            }
            let share = 100 * per_second / u32::try_from(leaders).unwrap();
            assert!(
                states.iter().all(|(_, sent)| sent.abs_diff(share) <= share / 100),
                "{per_second}: {states:?}"
            );
        }
    }

    #[test]
    fn idle_time_is_not_saved_and_a_new_rate_applies_at_once() {
        let (mut limiter, hour, start) = (RateLimiter::default(), Duration::from_hours(1), Instant::now());
        let later = start + 10 * hour;
        assert_eq!(
            [start, start, later, later].map(|now| limiter.try_acquire(hour, now)),
            [true, false, true, false]
        );
        assert_eq!(limiter.reserve(hour / 2, 1, later).delay_ms, 0);
    }
}
