//! The state of tiered storage on this broker, for `/health`, `/metrics` and `explain`. Collecting it sends no
//! request to remote storage, so monitoring keeps working during an outage.

use std::collections::BTreeMap;
use std::time::Duration;

use diagnostics::TieringProblem;
use engine::partition::{RemoteStorageStatus, Replica, UploadStatus};
use engine::raft::ClockUncertainty;

use crate::ApiDependencies;
use crate::metrics::RemoteStorageMetrics;

/// Uploads count as stalled once they have failed for this long. Single failures are normal for S3.
const STALL_THRESHOLD: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct TieringReport {
    pub(super) storage: RemoteStorageStatus,
    /// Counts only the partitions that this broker leads, so that the brokers' values add up.
    pub(super) remote_bytes: u64,
    pub(super) upload_lag_bytes: u64,
    pub(super) cache_bytes: u64,
    /// By partition name, such as `events/3`.
    pub(super) problems: BTreeMap<String, TieringProblem>,
}

impl TieringReport {
    /// Returns `None` if neither this broker nor the cluster has remote storage.
    pub(super) fn collect(deps: &ApiDependencies) -> Option<Self> {
        let (remote, image) = (deps.partitions.remote_storage(), deps.metadata.image());
        if !remote.is_configured() && image.remote_location_in_use().is_none() {
            return None;
        }
        let mut report = TieringReport {
            storage: remote.status(),
            cache_bytes: remote.cached_bytes(),
            ..TieringReport::default()
        };
        let blocker = Self::upload_blocker(deps);
        for topic in image.live_topics().filter(|topic| topic.is_tiered()) {
            for partition in &topic.partitions {
                let Some(replica) = deps.partitions.get(topic.id, partition.index) else { continue };
                if replica.is_leader() {
                    report.remote_bytes += replica.remote_segments().size_bytes();
                }
                let uploads = replica.upload_status();
                report.upload_lag_bytes += uploads.lag_bytes;
                let is_blocked = blocker.is_some() && uploads.lag_bytes > 0;
                let mut problem = find_problem(&replica, uploads, report.storage.problem.is_some());
                if is_blocked {
                    problem.upload_error.clone_from(&blocker);
                }
                if problem != TieringProblem::default() {
                    report.problems.insert(format!("{}/{}", topic.name, partition.index), problem);
                }
            }
        }
        Some(report)
    }

    /// Returns why this broker does not attempt uploads, if it does not.
    fn upload_blocker(deps: &ApiDependencies) -> Option<String> {
        if deps.partitions.remote_storage().config.read_only {
            return Some("remote_storage.read_only is set".to_owned());
        }
        match deps.groups.peers().time().for_removal().err()? {
            ClockUncertainty::LocalSkew(_) => None,
            ClockUncertainty::NoMajority => Some("uploads wait until the brokers' clocks agree".to_owned()),
            ClockUncertainty::UnconfirmedJump(remaining) => Some(format!(
                "the time jumped after a downtime or a clock change, so uploads wait another {} min",
                remaining.as_secs().div_ceil(60)
            )),
        }
    }
}

fn find_problem(replica: &Replica, uploads: UploadStatus, is_outage: bool) -> TieringProblem {
    let is_stalled = uploads.stalled_for.is_some_and(|elapsed| elapsed >= STALL_THRESHOLD);
    let mut problem = TieringProblem {
        upload_error: uploads.last_error.filter(|_| is_stalled),
        list_full: uploads.list_full,
        ..TieringProblem::default()
    };
    if let Some(failure) = replica.remote_read_failure() {
        // In a wrong bucket or an empty mount point, every object is missing although none is lost.
        problem.object_unreadable = failure.is_damaged && !is_outage;
        problem.unaffected_from = if is_outage { replica.local_start().0 } else { failure.offset.0 + 1 };
        problem.read_error = Some(failure.message);
    }
    problem
}

impl TieringReport {
    pub(super) fn update_metrics(&self, metrics: &RemoteStorageMetrics) {
        let count = |has_problem: fn(&&TieringProblem) -> bool| {
            self.problems.values().filter(has_problem).count() as u64
        };
        metrics.set_status(&self.storage);
        for (gauge, value) in [
            (&metrics.bytes, self.remote_bytes),
            (&metrics.upload_lag_bytes, self.upload_lag_bytes),
            (&metrics.cache_bytes, self.cache_bytes),
            (&metrics.stalled_partitions, count(|found| found.list_full || found.upload_error.is_some())),
            (&metrics.unreadable_partitions, count(|found| found.object_unreadable)),
        ] {
            gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
        }
    }
}
