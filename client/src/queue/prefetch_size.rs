//! Decides how many records a worker requests from one queue: enough to keep its handlers busy during a
//! receive, but no more than they can start soon.

use std::time::Duration;

/// Maximum number of records that a broker delivers in one response.
pub(super) const BATCH_MAX: u32 = 10_000;

/// A worker prefetches at most as many records as its handlers process in this time.
const MAX_PREFETCH_WAIT: Duration = Duration::from_millis(100);
/// A response with several records per key has at most as many records as one handler processes in this time,
/// because they may all have the same key.
const MAX_KEY_BATCH_WAIT: Duration = Duration::from_millis(500);

/// The size of one receive.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReceiveSize {
    pub(super) max_records: u32,
    /// True if the response may have several records per key.
    pub(super) in_order: bool,
}

impl ReceiveSize {
    pub(super) const ONE: Self = Self { max_records: 1, in_order: false };
}

pub(super) struct PrefetchSize {
    parallel: u32,
    is_keyed: bool,
    max: usize,
    /// Doubles while handlers wait for receives.
    window: usize,
    /// Moving average of the handlers' run time. `None` until a handler has returned.
    job_duration: Option<Duration>,
}

impl PrefetchSize {
    pub(super) fn new(parallel: u32, max: u32, is_keyed: bool) -> Self {
        Self { parallel, is_keyed, max: max as usize, window: 0, job_duration: None }
    }

    pub(super) fn record_job(&mut self, duration: Duration) {
        self.job_duration = Some(self.job_duration.map_or(duration, |average| (average * 7 + duration) / 8));
    }

    /// Call when a full response arrives while a handler is idle.
    pub(super) fn grow(&mut self) {
        self.window = (self.current() * 2).max(1).min(self.max);
    }

    /// Call when records waited too long. Until a handler is idle again, the worker prefetches nothing.
    pub(super) fn reset(&mut self) {
        self.window = 0;
    }

    /// Returns the size of the next receive, or `None` if the `ready` records are enough.
    pub(super) fn next_receive(&self, free_handlers: usize, ready: usize) -> Option<ReceiveSize> {
        let prefetch = self.current();
        let demand = (free_handlers + prefetch).saturating_sub(ready);
        if demand == 0 || ready > prefetch / 2 {
            return None;
        }
        let max_key_batch = self.jobs_within(MAX_KEY_BATCH_WAIT);
        let in_order = self.is_keyed && max_key_batch > free_handlers;
        let demand = if in_order { demand.min(max_key_batch) } else { demand };
        Some(ReceiveSize { max_records: u32::try_from(demand).unwrap_or(u32::MAX).min(BATCH_MAX), in_order })
    }

    fn current(&self) -> usize {
        self.window.min(self.jobs_within(MAX_PREFETCH_WAIT * self.parallel))
    }

    /// Estimates how many jobs one handler finishes in `time`.
    fn jobs_within(&self, time: Duration) -> usize {
        let jobs = self.job_duration.map_or(0, |job| time.as_nanos() / job.as_nanos().max(1));
        usize::try_from(jobs).unwrap_or(usize::MAX)
    }
}
