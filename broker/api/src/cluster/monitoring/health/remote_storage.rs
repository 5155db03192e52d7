//! The `remote_storage` component of `/health`.
//!
//! Its conditions are warnings, and do not affect readiness. An outage affects all brokers at once while they still
//! serve local records, and a rolling restart may be needed to end it.

use diagnostics::{Code, HealthCondition};
use serde_json::json;

use super::component_status::ComponentHealth;
use crate::cluster::monitoring::tiering_report::TieringReport;

pub(super) fn remote_storage_health(report: &TieringReport) -> ComponentHealth {
    let warning = |code, message: &str| HealthCondition::warning(code, message);
    let outage = report.storage.problem.as_ref();
    let per_partition = report.problems.iter().flat_map(|(name, found)| {
        let (topic, index) = name.rsplit_once('/').unwrap_or((name, ""));
        let upload_error = found.upload_error.as_ref().filter(|_| outage.is_none());
        let read_error = found.read_error.as_ref().filter(|_| found.object_unreadable);
        let conditions = [
            upload_error.map(|error| warning(Code::UploadsStalled, "uploads are stalled").with_error(error)),
            read_error.map(|error| {
                warning(Code::RemoteObjectUnreadable, "an object is unreadable").with_error(error)
            }),
            found
                .list_full
                .then(|| warning(Code::RemoteSegmentLimit, "a partition has too many remote segments")),
        ];
        conditions.into_iter().flatten().map(move |condition| condition.with_topic(topic, index.parse().ok()))
    });
    let details = json!({
        "remote_bytes": report.remote_bytes,
        "upload_lag_bytes": report.upload_lag_bytes,
        "cache_bytes": report.cache_bytes,
    });
    ComponentHealth::new(details)
        .report(outage.map(|error| {
            warning(Code::RemoteStorageUnavailable, "remote storage is unavailable").with_error(error)
        }))
        .report_if(report.storage.quarantined_partitions > 0, || {
            warning(Code::RemoteSegmentsQuarantined, "segments are quarantined, so no objects are deleted")
        })
        .report_if(report.storage.is_shared, || {
            warning(
                Code::RemoteStorageShared,
                "a copy of the cluster has used the same objects, so none are deleted",
            )
        })
        .report_if(report.storage.needs_owner && !report.storage.is_shared, || {
            let message = "a data directory may have been copied, so no objects are deleted until their \
                           ownership is confirmed";
            warning(Code::RemoteStorageShared, message).with_ownership_remedy()
        })
        .report(per_partition)
}

#[cfg(test)]
mod tests {
    use diagnostics::{HealthLevel, TieringProblem};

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
            assert_eq!(remote_storage_health(&report).health, HealthLevel::Healthy);
            report.storage.problem = outage;
            report.problems.insert("events/0".to_owned(), problem);
            assert_eq!(remote_storage_health(&report).message.trim_start_matches("events/0: "), expected);
            let mut secured = remote_storage_health(&report);
            secured.redact();
            assert_eq!(secured.health, HealthLevel::Degraded);
            assert!(
                !secured.message.contains("bucket") && !secured.message.contains("events"),
                "{}",
                secured.message
            );
        }
    }
}
