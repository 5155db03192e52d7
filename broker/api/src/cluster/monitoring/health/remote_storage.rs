//! The `remote_storage` component of `/health`.
//!
//! It is degraded at worst, and is part of neither readiness nor the cluster's health. An outage affects all
//! brokers at once while they still serve local records, and a rolling restart may be needed to end it.

use serde_json::json;

use super::component_status::{ComponentHealth, HealthLevel};
use crate::cluster::monitoring::tiering_report::TieringReport;

/// `/health` needs no authentication, so a secured cluster omits the errors, which can name the bucket and the
/// brokers' account.
pub(super) fn remote_storage_health(report: &TieringReport, is_secured: bool) -> ComponentHealth {
    let problems = || report.problems.values();
    let describe = |summary: &str, error: Option<&String>| {
        error.map(|error| if is_secured { summary.to_owned() } else { format!("{summary}: {error}") })
    };
    let upload_error = problems().find_map(|found| found.upload_error.as_ref());
    let unreadable = problems().find(|found| found.object_unreadable);
    let messages = [
        describe("remote storage is unavailable", report.storage.problem.as_ref())
            .or_else(|| describe("uploads are stalled", upload_error)),
        describe("an object is unreadable", unreadable.and_then(|found| found.read_error.as_ref())),
        problems()
            .any(|found| found.list_full)
            .then(|| "a partition has too many remote segments".to_owned()),
        (report.storage.quarantined_partitions > 0)
            .then(|| "segments are quarantined, so no objects are deleted".to_owned()),
        report
            .storage
            .is_shared
            .then(|| "a copy of the cluster has used the same objects, so none are deleted".to_owned()),
    ];
    let message = messages.into_iter().flatten().collect::<Vec<_>>().join("; ");
    let details = json!({
        "remote_bytes": report.remote_bytes,
        "upload_lag_bytes": report.upload_lag_bytes,
        "cache_bytes": report.cache_bytes,
    });
    ComponentHealth::new(details).degrade_if(!message.is_empty(), HealthLevel::Degraded, || message)
}

#[cfg(test)]
mod tests {
    use diagnostics::TieringProblem;

    use super::*;

    #[test]
    fn each_problem_degrades_and_only_an_open_cluster_shows_errors() {
        let (error, none) = (|| Some("s3://bucket".to_owned()), TieringProblem::default);
        for (outage, problem, expected) in [
            (error(), none(), "remote storage is unavailable: s3://bucket"),
            (None, TieringProblem { upload_error: error(), ..none() }, "uploads are stalled: s3://bucket"),
            (None, TieringProblem { list_full: true, ..none() }, "a partition has too many remote segments"),
            (
                None,
                TieringProblem { read_error: error(), object_unreadable: true, ..none() },
                "an object is unreadable: s3://bucket",
            ),
        ] {
            let mut report = TieringReport::default();
            assert_eq!(remote_storage_health(&report, false).health, HealthLevel::Healthy);
            report.storage.problem = outage;
            report.problems.insert("events/0".to_owned(), problem);
            assert_eq!(remote_storage_health(&report, false).message, expected);
            let secured = remote_storage_health(&report, true);
            assert_eq!(secured.health, HealthLevel::Degraded);
            assert!(!secured.message.contains("bucket"), "{}", secured.message);
        }
    }
}
