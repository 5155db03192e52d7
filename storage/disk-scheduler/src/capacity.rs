//! Estimates what the disk can deliver, from the latencies of its requests.
//!
//! The bytes in flight are the estimated bandwidth times a target latency. If the disk has spare capacity, its latency
//! stays below the target, so it delivers more than the estimate, which then rises. Otherwise requests queue up, and
//! what the disk delivers is its capacity.

use std::time::Duration;

use tokio::time::Instant;

/// The time by which the scheduler's own requests may delay another one.
const QUEUE_DELAY: Duration = Duration::from_millis(4);
/// A base latency above `QUEUE_DELAY` may be that of a past fault, which a full queue would hide for good. The queue is
/// therefore drained for a few target latencies in each period of many.
const PROBE_LATENCIES: u128 = 3;
const PROBE_PERIOD_LATENCIES: u128 = 64;
/// The factor by which an estimate can change per interval. A rented volume allows short bursts above its limit.
const MAX_INCREASE: f64 = 1.5;
const MAX_DECREASE: f64 = 0.5;
/// The estimate of a disk that hangs, from which it recovers within two seconds.
const MIN_CAPACITY: DiskCapacity = DiskCapacity { bytes_per_second: 1_048_576.0, requests_per_second: 20.0 };

/// What a disk delivers.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct DiskCapacity {
    /// The bandwidth, for reads and writes together.
    pub bytes_per_second: f64,
    /// Reads, writes and syncs. Each 256 KiB of a transfer count as one request, as on rented volumes.
    pub requests_per_second: f64,
}

#[expect(clippy::cast_possible_truncation, reason = "the conversion saturates, and fractions do not matter")]
pub(crate) fn amount_within(per_second: f64, time: Duration) -> u64 {
    (per_second * time.as_secs_f64()) as u64
}

impl DiskCapacity {
    /// Returns the bytes that the disk transfers in this time.
    #[must_use]
    pub fn bytes_within(self, time: Duration) -> u64 {
        amount_within(self.bytes_per_second, time)
    }

    /// Returns the seconds that the disk needs for these requests.
    pub(crate) fn cost(self, bytes: u64, requests: u64) -> f64 {
        (bytes as f64 / self.bytes_per_second).max(requests as f64 / self.requests_per_second)
    }
}

/// The requests that completed in one interval.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct IntervalSample {
    pub(crate) elapsed: Duration,
    pub(crate) bytes: u64,
    pub(crate) requests: u64,
    /// The time for which a request was in flight.
    pub(crate) busy: Duration,
    /// The mean latency of the transfers, weighted by their latency.
    pub(crate) latency: Duration,
}

#[derive(Debug)]
pub(crate) struct CapacityEstimator {
    capacity: DiskCapacity,
    /// The latency of a small request that does not queue.
    base_latency: Option<Duration>,
    created_at: Instant,
}

impl Default for CapacityEstimator {
    /// Starts from the smallest common rented volume.
    fn default() -> Self {
        let capacity = DiskCapacity { bytes_per_second: 125.0 * 1_048_576.0, requests_per_second: 3_000.0 };
        Self { capacity, base_latency: None, created_at: Instant::now() }
    }
}

impl CapacityEstimator {
    pub(crate) fn capacity(&self) -> DiskCapacity {
        self.capacity
    }

    pub(crate) fn target_latency(&self) -> Duration {
        self.base_latency.unwrap_or_default() + QUEUE_DELAY
    }

    /// Returns true while as little as possible should be in flight, so that the base latency shows.
    pub(crate) fn is_probing(&self) -> bool {
        let latencies = || self.created_at.elapsed().as_micros() / self.target_latency().as_micros();
        self.base_latency > Some(QUEUE_DELAY) && latencies() % PROBE_PERIOD_LATENCIES < PROBE_LATENCIES
    }

    /// Records a small request that had little or nothing in front of it. A single slow one has little effect.
    pub(crate) fn record_unqueued(&mut self, latency: Duration) {
        let base = self.base_latency.unwrap_or(latency.min(QUEUE_DELAY));
        self.base_latency = Some(match latency.checked_sub(base) {
            // Earlier requests are still draining.
            Some(_) if self.is_probing() => base,
            Some(excess) => base + (excess / 8).min(base / 8 + QUEUE_DELAY / 16),
            None => (base + latency) / 2,
        });
    }

    pub(crate) fn record_interval(&mut self, sample: IntervalSample) {
        let DiskCapacity { bytes_per_second, requests_per_second } = self.capacity;
        // Both estimates fall until one matches. The other is not the present limit, and keeps its proportion.
        let scale = if sample.latency > self.target_latency() && sample.busy >= sample.elapsed / 2 {
            let utilization = self.capacity.cost(sample.bytes, sample.requests) / sample.busy.as_secs_f64();
            utilization.clamp(MAX_DECREASE, 1.0)
        } else {
            1.0
        };
        let next = |estimate: f64, delivered: u64| {
            (delivered as f64 / sample.elapsed.as_secs_f64()).clamp(estimate * scale, estimate * MAX_INCREASE)
        };
        self.capacity = DiskCapacity {
            bytes_per_second: next(bytes_per_second, sample.bytes).max(MIN_CAPACITY.bytes_per_second),
            requests_per_second: next(requests_per_second, sample.requests)
                .max(MIN_CAPACITY.requests_per_second),
        };
    }
}
