//! Signals that coordinate the phases of a run between the simulation driver and the clients.

use std::sync::atomic::AtomicU32;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio_util::sync::CancellationToken;
use verify::workload::{FinalReadSummary, ProgressCountersHandle, WorkerProgress, WorkloadProgressSnapshot};

/// Signals and counters shared between the simulation driver and the simulated clients.
#[derive(Debug, Default)]
pub(super) struct RunPhaseSignals {
    /// Cancelled once the workload topic exists.
    pub(super) ready: CancellationToken,
    /// Cancelled to stop the workload.
    pub(super) stop: CancellationToken,
    /// Cancelled to start the final read.
    pub(super) start_final_read: CancellationToken,
    /// Number of client machines whose workload has finished.
    pub(super) finished_machines: AtomicU32,
    progress_watches: Mutex<Vec<ProgressCountersHandle>>,
    violations: Mutex<Vec<String>>,
    final_reads: Mutex<Option<Result<FinalReadSummary, String>>>,
}

impl RunPhaseSignals {
    /// Registers the progress counters of a workload.
    pub(super) fn watch(&self, watch: ProgressCountersHandle) {
        lock(&self.progress_watches).push(watch);
    }

    /// Returns a snapshot of the progress of all workloads.
    pub(super) fn progress(&self) -> ProgressSnapshot {
        ProgressSnapshot(lock(&self.progress_watches).iter().map(ProgressCountersHandle::snapshot).collect())
    }

    /// Reports a failed check of a workload.
    pub(super) fn report_violation(&self, violation: String) {
        lock(&self.violations).push(violation);
    }

    /// Returns the violations that the workloads have reported.
    pub(super) fn violations(&self) -> Vec<String> {
        lock(&self.violations).clone()
    }

    /// Sets the result of the final read.
    pub(super) fn set_final_reads(&self, reads: Result<FinalReadSummary, String>) {
        *lock(&self.final_reads) = Some(reads);
    }

    /// Returns the result of the final read, or `None` if it has not finished.
    pub(super) fn final_reads(&self) -> Option<Result<FinalReadSummary, String>> {
        lock(&self.final_reads).clone()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The progress counters of all workloads at one point in time.
#[derive(Debug, Default)]
pub(super) struct ProgressSnapshot(Vec<WorkloadProgressSnapshot>);

impl ProgressSnapshot {
    /// Returns the total number of acknowledged records.
    pub(super) fn acked(&self) -> u64 {
        self.0.iter().map(|progress| progress.total(|worker| worker.acked)).sum()
    }

    /// Workers that made no progress since `earlier`.
    pub(super) fn idle_workers(&self, earlier: &Self) -> Vec<WorkerProgress> {
        self.0.iter().zip(&earlier.0).flat_map(|(now, before)| now.idle_workers(before)).collect()
    }

    /// Partitions without an acks=all write since `earlier`.
    pub(super) fn idle_partitions(&self, earlier: &Self) -> Vec<String> {
        let mut idle: Option<Vec<(String, u32)>> = None;
        for (now, before) in self.0.iter().zip(&earlier.0) {
            let idle_here = now.idle_partitions(before);
            idle = Some(match idle {
                Some(others) => {
                    others.into_iter().filter(|partition| idle_here.contains(partition)).collect()
                }
                None => idle_here,
            });
        }
        idle.unwrap_or_default()
            .into_iter()
            .map(|(topic, partition)| format!("{topic}/{partition}"))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use verify::workload::PartitionProgress;

    use super::*;

    fn acked(counts: [u64; 2]) -> WorkloadProgressSnapshot {
        let entry = |(partition, acked)| {
            (("t".to_owned(), partition), PartitionProgress { acked, ..Default::default() })
        };
        WorkloadProgressSnapshot { workers: Vec::new(), partitions: (0..).zip(counts).map(entry).collect() }
    }

    #[test]
    fn partition_is_idle_only_if_no_workload_wrote_to_it() {
        let before = ProgressSnapshot(vec![acked([1, 1]), acked([5, 5])]);
        let now = ProgressSnapshot(vec![acked([1, 1]), acked([5, 6])]);
        assert_eq!(now.idle_partitions(&before), ["t/0"]);
        let later = ProgressSnapshot(vec![acked([2, 1]), acked([5, 6])]);
        assert_eq!(later.idle_partitions(&before), Vec::<String>::new());
    }
}
