//! Adds up the requests of each user, and divides the disk's time among the users.

use std::collections::VecDeque;
use std::time::Duration;

use disk::DeviceRequest;
use tokio::time::Instant;

use crate::capacity::{DiskCapacity, IntervalSample};
use crate::work::{DiskWork, PerWork};

const MIN_INTERVAL: Duration = Duration::from_millis(100);
const MAX_INTERVAL: Duration = Duration::from_secs(2);
/// A request counts when it completes, so an interval must span several to show the disk's rate.
const LATENCIES_PER_INTERVAL: u32 = 4;
/// Rented volumes count a larger transfer as several requests.
const MAX_BYTES_PER_REQUEST: u64 = 256 << 10;
/// A disk is reported as saturated if it was at its limit for this much of the recent period.
const MIN_SATURATED_TIME: Duration = Duration::from_secs(10);
const RECENT_PERIOD: Duration = Duration::from_secs(30);

/// What one user has taken of the disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskUsage {
    /// Bytes that were read from the device or written to it.
    pub bytes: u64,
    /// Requests, counted as in [`DiskCapacity`].
    pub requests: u64,
    /// The user's part of the time for which the disk was busy.
    pub time: Duration,
}

impl std::ops::AddAssign for DiskUsage {
    fn add_assign(&mut self, other: Self) {
        self.bytes += other.bytes;
        self.requests += other.requests;
        self.time += other.time;
    }
}

/// The recent time during which a disk was at its limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSaturation {
    /// The bandwidth that the disk delivered.
    pub bytes_per_second: u64,
    /// The requests that it completed, counted as in [`DiskCapacity`].
    pub requests_per_second: u64,
    /// The user that took most of the time.
    pub largest_user: DiskWork,
    /// That user's share.
    pub largest_user_percent: u64,
}

/// The requests since the end of the last interval.
#[derive(Debug, Default)]
struct OpenInterval {
    usage: PerWork<DiskUsage>,
    /// The sum of all latencies.
    waited: Duration,
    /// The sums of the transfers' latencies and of their squares, in seconds.
    latency_sums: (f64, f64),
    /// Whether a user could have sent more. A WAL without a backlog cannot.
    has_demand: bool,
}

#[derive(Debug)]
pub(crate) struct UsageLedger {
    open: OpenInterval,
    opened_at: Instant,
    totals: PerWork<DiskUsage>,
    saturated_time: Duration,
    /// The recent intervals in which the disk was at its limit, with their ends.
    saturated: VecDeque<(Instant, PerWork<DiskUsage>)>,
}

impl UsageLedger {
    pub(crate) fn new() -> Self {
        let (open, totals, saturated_time, saturated) = Default::default();
        Self { open, opened_at: Instant::now(), totals, saturated_time, saturated }
    }

    pub(crate) fn add(&mut self, work: DiskWork, request: DeviceRequest, has_demand: bool) {
        let (open, seconds) = (&mut self.open, request.latency.as_secs_f64());
        let requests = request.bytes.div_ceil(MAX_BYTES_PER_REQUEST).max(1);
        open.usage[work as usize] += DiskUsage { bytes: request.bytes, requests, time: Duration::ZERO };
        open.waited += request.latency;
        open.has_demand |= has_demand;
        // A sync makes several round trips for the journal, so its latency says nothing about the queue.
        if request.bytes > 0 {
            open.latency_sums = (open.latency_sums.0 + seconds, open.latency_sums.1 + seconds * seconds);
        }
    }

    /// Ends the interval if it is due.
    pub(crate) fn close_interval(
        &mut self,
        capacity: DiskCapacity,
        target_latency: Duration,
    ) -> Option<IntervalSample> {
        let now = Instant::now();
        let (sum, squares) = self.open.latency_sums;
        let latency = Duration::try_from_secs_f64(squares / sum).unwrap_or_default();
        let interval = (latency * LATENCIES_PER_INTERVAL).clamp(MIN_INTERVAL, MAX_INTERVAL);
        let elapsed = Some(now - self.opened_at).filter(|elapsed| *elapsed >= interval)?;
        let OpenInterval { mut usage, waited, has_demand, .. } = std::mem::take(&mut self.open);
        self.opened_at = now;
        let mut sample = IntervalSample { elapsed, busy: waited.min(elapsed), latency, ..Default::default() };
        let cost = |usage: &DiskUsage| capacity.cost(usage.bytes, usage.requests);
        let total_cost = usage.iter().map(cost).sum::<f64>().max(f64::MIN_POSITIVE);
        for (usage, total) in usage.iter_mut().zip(&mut self.totals) {
            usage.time = sample.busy.mul_f64(cost(usage) / total_cost);
            *total += *usage;
            (sample.bytes, sample.requests) = (sample.bytes + usage.bytes, sample.requests + usage.requests);
        }
        // At the limit, the latency varies around its target.
        if has_demand && sample.busy >= elapsed * 3 / 4 && latency >= target_latency * 3 / 4 {
            self.saturated_time += sample.busy;
            self.saturated.push_back((now, usage));
        }
        while self.saturated.pop_front_if(|(end, _)| now - *end > RECENT_PERIOD).is_some() {}
        Some(sample)
    }

    /// The bytes and requests include the open interval.
    pub(crate) fn total(&self, work: DiskWork) -> DiskUsage {
        let mut total = self.totals[work as usize];
        total += self.open.usage[work as usize];
        total
    }

    pub(crate) fn saturated_time(&self) -> Duration {
        self.saturated_time
    }

    pub(crate) fn saturation(&self) -> Option<DiskSaturation> {
        let (mut by_work, mut all) = (PerWork::<Duration>::default(), DiskUsage::default());
        for (_, usage) in self.saturated.iter().filter(|(end, _)| end.elapsed() <= RECENT_PERIOD) {
            for (time, usage) in by_work.iter_mut().zip(usage) {
                *time += usage.time;
                all += *usage;
            }
        }
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let total_ms = millis(Some(all.time).filter(|time| *time >= MIN_SATURATED_TIME)?);
        let (largest_user, time) = DiskWork::ALL.into_iter().zip(by_work).max_by_key(|(_, time)| *time)?;
        Some(DiskSaturation {
            bytes_per_second: all.bytes * 1_000 / total_ms,
            requests_per_second: all.requests * 1_000 / total_ms,
            largest_user,
            largest_user_percent: millis(time) * 100 / total_ms,
        })
    }
}
