//! Per-worker and per-partition counters, used to decide whether a cluster is making progress.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use wire::collect_map::CollectMap;

use super::spec::{WorkloadSpec, WorkloadTopic};

/// Role of a worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum WorkerRole {
    /// Sends records.
    #[default]
    Writer,
    /// Polls and seeks.
    Reader,
    /// Queries offsets and metadata.
    Observer,
    /// Consumes as a member of a consumer group.
    Member,
    /// Receives and settles records from a queue.
    QueueWorker,
}

/// The counters of one worker. They never decrease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct WorkerProgress {
    /// The worker number.
    pub worker: u32,
    /// The worker's role.
    pub role: WorkerRole,
    /// Records passed to the SDK.
    pub sent: u64,
    /// Records acknowledged at any `acks` level.
    pub acked: u64,
    /// Records that were definitely not written.
    pub failed: u64,
    /// Records with an unknown outcome.
    pub unknown: u64,
    /// Records read.
    pub read: u64,
    /// Successful offset queries, metadata queries and polls. A group member's polls count only while it is
    /// in the group.
    pub successes: u64,
    /// Queries and polls that failed.
    pub errors: u64,
}

/// The counters of one partition, across all workers. They never decrease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PartitionProgress {
    /// Records acknowledged with `acks=all`.
    pub acked: u64,
    /// Records read.
    pub read: u64,
    /// One past the highest offset that was acknowledged or read.
    pub end: u64,
}

/// A snapshot of all counters.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WorkloadProgressSnapshot {
    /// The counters of each worker, ordered by worker number.
    pub workers: Vec<WorkerProgress>,
    /// The counters of each partition of the workload's topics.
    pub partitions: BTreeMap<(String, u32), PartitionProgress>,
}

impl WorkloadProgressSnapshot {
    /// Sum of a counter over all workers.
    pub fn total(&self, counter: impl Fn(&WorkerProgress) -> u64) -> u64 {
        self.workers.iter().map(counter).sum()
    }

    /// Returns the workers that made no progress since `earlier`: writers without an acknowledgement, and
    /// other workers without a successful poll or query.
    #[must_use]
    pub fn idle_workers(&self, earlier: &Self) -> Vec<WorkerProgress> {
        let completed = |worker: &WorkerProgress| match worker.role {
            WorkerRole::Writer => worker.acked,
            WorkerRole::Reader => worker.read + worker.successes,
            WorkerRole::Observer | WorkerRole::Member | WorkerRole::QueueWorker => worker.successes,
        };
        let before: BTreeMap<u32, u64> =
            earlier.workers.iter().map(|worker| (worker.worker, completed(worker))).collect_map();
        self.workers
            .iter()
            .filter(|current| completed(current) <= before.get(&current.worker).copied().unwrap_or(0))
            .copied()
            .collect()
    }

    /// Returns the partitions that have had no acknowledgement since `earlier`.
    #[must_use]
    pub fn idle_partitions(&self, earlier: &Self) -> Vec<(String, u32)> {
        let idle = |(key, current): (&(String, u32), &PartitionProgress)| {
            let before = earlier.partitions.get(key).copied().unwrap_or_default();
            (current.acked <= before.acked).then(|| key.clone())
        };
        self.partitions.iter().filter_map(idle).collect()
    }
}

/// A cheaply cloneable handle to the counters of a running workload.
#[derive(Debug, Clone, Default)]
pub struct ProgressCountersHandle {
    first_worker: u32,
    current: Arc<Mutex<WorkloadProgressSnapshot>>,
}

impl ProgressCountersHandle {
    pub(super) fn new(spec: &WorkloadSpec) -> Self {
        let roles = [
            (WorkerRole::Writer, spec.writers.len()),
            (WorkerRole::Reader, spec.readers.len()),
            (WorkerRole::Observer, spec.observers.len()),
            (WorkerRole::Member, spec.members.len()),
            (WorkerRole::Writer, spec.raw_writers.len()),
            (WorkerRole::QueueWorker, spec.queue_workers.len()),
        ];
        let roles = roles.into_iter().flat_map(|(role, count)| std::iter::repeat_n(role, count));
        let workers = (spec.first_worker..).zip(roles).map(|(worker, role)| WorkerProgress {
            worker,
            role,
            ..WorkerProgress::default()
        });
        let partitions = |topic: &WorkloadTopic| {
            let name = topic.name.clone();
            (0..topic.partitions)
                .map(move |partition| ((name.clone(), partition), PartitionProgress::default()))
        };
        let partitions = spec.topics.iter().flat_map(partitions).collect_map();
        let current = WorkloadProgressSnapshot { workers: workers.collect(), partitions };
        Self { first_worker: spec.first_worker, current: Arc::new(Mutex::new(current)) }
    }

    /// Returns a snapshot of the current counters.
    #[must_use]
    pub fn snapshot(&self) -> WorkloadProgressSnapshot {
        self.lock().clone()
    }

    /// Updates the counters of one worker.
    pub(super) fn update_worker(&self, worker: u32, update: impl FnOnce(&mut WorkerProgress)) {
        let index = worker.saturating_sub(self.first_worker) as usize;
        if let Some(counters) = self.lock().workers.get_mut(index) {
            update(counters);
        }
    }

    /// Updates the counters of one partition.
    pub(super) fn update_partition(
        &self,
        topic: &str,
        partition: u32,
        update: impl FnOnce(&mut PartitionProgress),
    ) {
        if let Some(counters) = self.lock().partitions.get_mut(&(topic.to_owned(), partition)) {
            update(counters);
        }
    }

    fn lock(&self) -> MutexGuard<'_, WorkloadProgressSnapshot> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use client::ClientConfig;

    use super::*;

    fn new_handle() -> ProgressCountersHandle {
        let clients = Arc::new(|_| ClientConfig::default());
        ProgressCountersHandle::new(&WorkloadSpec {
            first_worker: 7,
            ..WorkloadSpec::new(1, clients, vec![WorkloadTopic::new("t", 2)])
        })
    }

    #[test]
    fn workers_are_numbered_in_role_order_from_first_worker() {
        let workers = new_handle().snapshot().workers;
        let roles: Vec<(u32, WorkerRole)> =
            workers.iter().map(|worker| (worker.worker, worker.role)).collect();
        let expected = [
            (7, WorkerRole::Writer),
            (8, WorkerRole::Writer),
            (9, WorkerRole::Reader),
            (10, WorkerRole::Reader),
            (11, WorkerRole::Observer),
        ];
        assert_eq!(roles, expected);
    }

    #[test]
    fn idle_workers_and_partitions_are_reported() {
        let handle = new_handle();
        handle.update_worker(7, |worker| worker.acked = 3);
        let before = handle.snapshot();
        handle.update_worker(7, |worker| worker.acked += 1);
        handle.update_worker(8, |worker| worker.failed += 1);
        handle.update_worker(9, |worker| worker.successes += 1);
        handle.update_worker(11, |worker| worker.successes += 1);
        handle.update_partition("t", 1, |partition| partition.acked += 1);
        let current = handle.snapshot();
        let idle: Vec<u32> = current.idle_workers(&before).iter().map(|worker| worker.worker).collect();
        assert_eq!(idle, [8, 10]);
        assert_eq!(current.idle_partitions(&before), [("t".to_owned(), 0)]);
        assert_eq!(current.total(|worker| worker.acked), 4);
    }
}
