//! Turns the estimated capacity into the requests and bytes that each class may have in flight.

use std::time::Duration;

use disk::{DeviceRequest, saturating_usize};
use tokio::time::Instant;

use crate::capacity::{CapacityEstimator, amount_within};
use crate::usage::UsageLedger;
use crate::work::{DiskClass, DiskWork, PerWork};

/// Smaller requests would use up a rented volume's allowance of requests before its bandwidth.
const MIN_REQUEST_BYTES: u64 = 128 << 10;
const MAX_REQUEST_BYTES: u64 = 4 << 20;
/// Each job has a thread.
pub(crate) const MAX_JOBS_PER_CLASS: usize = 16;
/// Flushes mostly wait for syncs, and concurrent syncs share a commit of the file system's journal.
const MIN_FLUSH_JOBS: usize = 8;
/// A write of the WAL should take this long. The next one, with the entries of light partitions, waits for it.
const WAL_WRITE_TIME: Duration = Duration::from_millis(16);
/// With smaller writes, a disk with slow syncs would deliver much less than it can.
const MIN_WAL_WRITE_BYTES: u64 = 2 << 20;
/// More than the WAL ever writes at once.
const MAX_WAL_WRITE_BYTES: u64 = 8 << 20;
/// The shares stay in force for this long after a backlog. Producers that wait for their responses send in bursts.
const BACKLOG_MEMORY: Duration = Duration::from_secs(1);

/// What the scheduler knows about the disk, and the jobs that are using it.
#[derive(Debug)]
pub(crate) struct DiskWindows {
    pub(crate) estimator: CapacityEstimator,
    pub(crate) ledger: UsageLedger,
    pub(crate) running: PerWork<usize>,
    /// Those of the running jobs that are long. They share the window, but keep no other job from starting.
    pub(crate) long_running: PerWork<usize>,
    /// Whether the WAL has more queued than fits into one write.
    pub(crate) has_wal_backlog: bool,
    last_wal_backlog: Option<Instant>,
    /// A moving average of the sizes of the WAL's writes.
    wal_write_bytes: u64,
}

impl DiskWindows {
    pub(crate) fn new() -> Self {
        let (estimator, running, long_running, has_wal_backlog, wal_write_bytes) = Default::default();
        Self {
            estimator,
            ledger: UsageLedger::new(),
            running,
            long_running,
            has_wal_backlog,
            last_wal_backlog: None,
            wal_write_bytes,
        }
    }

    pub(crate) fn record(&mut self, work: DiskWork, request: DeviceRequest) {
        let is_wal = work == DiskWork::Wal;
        if is_wal {
            self.wal_write_bytes = (3 * self.wal_write_bytes + request.bytes) / 4;
            self.last_wal_backlog = self.has_wal_backlog.then(Instant::now).or(self.last_wal_backlog);
        }
        // The windows of a disk that has become slow shrink to their minimum, and it then shows its new base latency.
        let is_queue_short = self.total_bytes() <= 3 * MIN_REQUEST_BYTES
            || is_wal && self.running.iter().all(|jobs| *jobs == 0);
        if is_queue_short && !self.has_wal_backlog && (1..=MIN_REQUEST_BYTES).contains(&request.bytes) {
            self.estimator.record_unqueued(request.latency);
        }
        self.ledger.add(work, request, !is_wal || self.has_wal_backlog);
        let (capacity, target) = (self.estimator.capacity(), self.estimator.target_latency());
        if let Some(sample) = self.ledger.close_interval(capacity, target) {
            self.estimator.record_interval(sample);
        }
    }

    pub(crate) fn max_wal_write_bytes(&self) -> u64 {
        self.estimator.capacity().bytes_within(WAL_WRITE_TIME).clamp(MIN_WAL_WRITE_BYTES, MAX_WAL_WRITE_BYTES)
    }

    /// Returns the bandwidth of a class, unless it may use whatever is left.
    pub(crate) fn share_bytes_per_second(&self, class: DiskClass) -> Option<u64> {
        let capacity = self.estimator.capacity().bytes_within(Duration::from_secs(1));
        let is_contended =
            self.has_wal_backlog || self.last_wal_backlog.is_some_and(|at| at.elapsed() < BACKLOG_MEMORY);
        is_contended.then(|| capacity * class.weight() / DiskClass::Wal.weight())
    }

    pub(crate) fn can_start(&self, work: DiskWork) -> bool {
        let (index, class) = (work as usize, work.class());
        self.running[index] == self.long_running[index]
            || self.running_in(class) - sum_of_class(&self.long_running, class) < self.max_jobs(class)
    }

    /// The running jobs of a class share its window equally.
    pub(crate) fn max_request_bytes(&self, class: DiskClass) -> u64 {
        let jobs = self.running_in(class).max(1) as u64;
        (self.window_bytes(class) / jobs).clamp(MIN_REQUEST_BYTES, MAX_REQUEST_BYTES)
    }

    fn max_jobs(&self, class: DiskClass) -> usize {
        let (capacity, bytes) = (self.estimator.capacity(), self.window_bytes(class));
        let time = Duration::from_secs_f64(bytes as f64 / capacity.bytes_per_second);
        let jobs = amount_within(capacity.requests_per_second, time).min(bytes / MIN_REQUEST_BYTES);
        let min_jobs = match class {
            DiskClass::Flush => MIN_FLUSH_JOBS,
            _ if self.has_wal_backlog => 1,
            // With one request in flight, the disk would be idle for the latency of each.
            _ => 2,
        };
        saturating_usize(jobs).clamp(min_jobs, MAX_JOBS_PER_CLASS)
    }

    fn window_bytes(&self, class: DiskClass) -> u64 {
        let beside_wal = |wal_bytes| wal_bytes * class.weight() / DiskClass::Wal.weight();
        if self.has_wal_backlog {
            return beside_wal(self.max_wal_write_bytes());
        }
        let classes = [DiskClass::Flush, DiskClass::Read, DiskClass::Background];
        let active = classes.into_iter().filter(|other| *other == class || self.running_in(*other) > 0);
        let share = self.total_bytes() * class.weight() / active.map(DiskClass::weight).sum::<u64>();
        if class == DiskClass::Flush { share.max(beside_wal(self.wal_write_bytes)) } else { share }
    }

    /// Returns the bytes in flight with which the disk delivers its capacity at the target latency.
    fn total_bytes(&self) -> u64 {
        if self.estimator.is_probing() {
            0
        } else {
            self.estimator.capacity().bytes_within(self.estimator.target_latency())
        }
    }

    fn running_in(&self, class: DiskClass) -> usize {
        sum_of_class(&self.running, class)
    }
}

fn sum_of_class(jobs: &PerWork<usize>, class: DiskClass) -> usize {
    DiskWork::ALL.into_iter().filter(|work| work.class() == class).map(|work| jobs[work as usize]).sum()
}

#[cfg(test)]
mod tests;
