//! The permits that one broker holds for the deliveries of a queue with a rate limit.

use std::time::Duration;

use tokio::time::Instant;
use wire::delivery_rate::DeliveryRate;

use crate::queues::rate_limiter::{PermitReservation, RateLimiter};

/// Unused permits expire after their interval, so that they cannot add up to a burst. They last at least this long,
/// because a worker on another broker has to be notified first.
const MIN_LIFETIME: Duration = Duration::from_millis(500);
/// How long a coordinator that has not responded is left alone.
const COORDINATOR_BACKOFF: Duration = Duration::from_secs(5);
/// How long the status reports the limit after it has delayed a delivery.
const RECENT_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PermitState {
    Empty,
    Requested,
    Reserved { count: usize, start: Instant },
    Available { count: usize, end: Instant },
}

pub(super) struct RatePermits {
    pub(super) rate: DeliveryRate,
    state: PermitState,
    /// True if a delivery has taken the next permit in advance.
    pub(super) has_debt: bool,
    /// Enforces this broker's share of the rate while there is no coordinator.
    fallback: RateLimiter,
    coordinator_failed_at: Option<Instant>,
    delayed_until: Option<Instant>,
}

impl RatePermits {
    pub(super) fn new(rate: DeliveryRate) -> Self {
        let (state, fallback) = (PermitState::Empty, RateLimiter::default());
        Self { rate, state, has_debt: false, fallback, coordinator_failed_at: None, delayed_until: None }
    }

    /// Makes reserved permits available when their time has come, and discards expired ones.
    pub(super) fn tick(&mut self) {
        let now = Instant::now();
        if let PermitState::Reserved { count, start } = self.state
            && start <= now
        {
            self.state =
                PermitState::Available { count, end: start + self.rate.interval().max(MIN_LIFETIME) };
            let debt = std::mem::take(&mut self.has_debt);
            self.consume(debt.into());
        }
        if matches!(self.state, PermitState::Available { end, .. } if end <= now) {
            self.state = PermitState::Empty;
        }
    }

    pub(super) fn available(&self) -> usize {
        if let PermitState::Available { count, .. } = self.state { count } else { 0 }
    }

    /// Uses available permits. If there are none, it takes one in advance.
    pub(super) fn consume(&mut self, used: usize) {
        match &mut self.state {
            PermitState::Available { count, .. } if *count > used => *count -= used,
            PermitState::Available { .. } => self.state = PermitState::Empty,
            _ => self.has_debt = true,
        }
    }

    /// True if no permits are available, reserved or requested.
    pub(super) fn is_empty(&self) -> bool {
        self.state == PermitState::Empty
    }

    /// When the reserved permits become available.
    pub(super) fn next_start(&self) -> Option<Instant> {
        if let PermitState::Reserved { start, .. } = self.state { Some(start) } else { None }
    }

    pub(super) fn is_delayed(&self) -> bool {
        self.next_start().is_some_and(|start| start > Instant::now())
    }

    pub(super) fn has_delayed_recently(&self) -> bool {
        self.delayed_until.is_some_and(|until| until.elapsed() < RECENT_DELAY)
    }

    /// Returns true if the caller must ask the coordinator, and pass the result to [`Self::on_response`].
    pub(super) fn start_request(&mut self) -> bool {
        let is_reachable = self.coordinator_failed_at.is_none_or(|at| at.elapsed() >= COORDINATOR_BACKOFF);
        if is_reachable {
            self.state = PermitState::Requested;
        }
        is_reachable
    }

    pub(super) fn on_response(&mut self, reservation: Option<PermitReservation>) {
        let now = Instant::now();
        let Some(PermitReservation { count, delay_ms }) = reservation else {
            (self.state, self.coordinator_failed_at) = (PermitState::Empty, Some(now));
            return;
        };
        let start = now + Duration::from_millis(delay_ms);
        self.state = PermitState::Reserved { count: count as usize, start };
        if delay_ms > 0 {
            self.delayed_until = Some(start);
        }
    }

    /// Reserves permits without a coordinator, from the share of a broker that leads `led` of `total` partitions.
    pub(super) fn reserve_from_share(&mut self, wanted: u32, led: usize, total: usize) {
        let [led, total] = [led, total].map(|count| u32::try_from(count.max(1)).unwrap_or(u32::MAX));
        let reservation = self.fallback.reserve(self.rate.interval() * total / led, wanted, Instant::now());
        self.on_response(Some(reservation));
    }
}
