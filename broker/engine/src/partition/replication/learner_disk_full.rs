//! Tracks, on the leader, reports from a learner that has no disk space for its copy of the partition.

use std::sync::Mutex;
use std::time::Duration;

use disk::locked;
use tokio::time::Instant;
use wire::ids::ReplicaId;

/// How long a learner may lack disk space before it is reassigned to another broker. Retention may free space
/// in the meantime.
const DISK_FULL_TIMEOUT: Duration = Duration::from_secs(10);

/// The learner that most recently reported a full disk. It repeats the report for every snapshot offer, about
/// once per second.
#[derive(Debug, Default)]
pub(crate) struct LearnerDiskFullTracker(Mutex<Option<DiskFullReport>>);

#[derive(Debug, Clone, Copy)]
struct DiskFullReport {
    replica: ReplicaId,
    first_seen: Instant,
    last_seen: Instant,
}

impl LearnerDiskFullTracker {
    /// Records a disk-full report from `replica`.
    pub(crate) fn record(&self, replica: ReplicaId) {
        let (mut report, last_seen) = (locked(&self.0), Instant::now());
        let previous = report
            .filter(|report| report.replica == replica && report.last_seen.elapsed() < DISK_FULL_TIMEOUT);
        *report = Some(DiskFullReport {
            replica,
            first_seen: previous.map_or(last_seen, |report| report.first_seen),
            last_seen,
        });
    }

    /// Returns true if `replica` has been reporting a full disk for at least `DISK_FULL_TIMEOUT`.
    pub(crate) fn is_persistent(&self, replica: ReplicaId) -> bool {
        locked(&self.0).is_some_and(|report| {
            let is_recent = report.replica == replica && report.last_seen.elapsed() < DISK_FULL_TIMEOUT;
            is_recent && report.last_seen.duration_since(report.first_seen) >= DISK_FULL_TIMEOUT
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn disk_full_is_persistent_only_after_continuous_reports() {
        let (disk_full, replica) = (LearnerDiskFullTracker::default(), ReplicaId(4));
        for _ in 0..2 {
            for _ in 0..10 {
                disk_full.record(replica);
                assert!(!disk_full.is_persistent(replica));
                tokio::time::advance(DISK_FULL_TIMEOUT / 10).await;
            }
            disk_full.record(replica);
            assert!(disk_full.is_persistent(replica) && !disk_full.is_persistent(ReplicaId(5)));
            tokio::time::advance(DISK_FULL_TIMEOUT).await;
            assert!(!disk_full.is_persistent(replica), "the reports have stopped");
        }
    }
}
