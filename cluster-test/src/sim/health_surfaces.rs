//! Reads a broker's health from every place in which an operator can see it.

use std::time::Duration;

use api::{Api, DiagnosisSubject, HealthLevel, RequestContext, SubjectKind};
use engine::partition::ScrubOptions;
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the problems in `/health`, the cluster status, `explain` and the metrics, each with its source.
pub(super) async fn reported_problems(api: &Api) -> Vec<String> {
    let report = api.health().await;
    let mut problems: Vec<_> =
        report.conditions().iter().map(|found| format!("/health: {}", found.text())).collect();
    match api.cluster_status(&context()).await {
        Ok(status) if status.health == HealthLevel::Healthy => {}
        other => problems.push(format!("cluster health: {:?}", other.map(|status| status.reasons))),
    }
    // Causes without a condition are legitimate here, such as the lag of a consumer that has stopped.
    let cluster = DiagnosisSubject { kind: SubjectKind::Cluster, name: String::new() };
    match api.explain(&context(), cluster).await {
        Ok(found) if found.facts.conditions.is_empty() && found.diagnosis.unknown.is_empty() => {}
        other => problems.push(format!("explain: {:?}", other.map(|found| found.diagnosis))),
    }
    if !api.metrics_text().await.contains("\naltair_health_status 1") {
        problems.push("metrics: altair_health_status is below 1".to_owned());
    }
    problems
}

/// Scrubs the cluster, and returns the errors and the damage that remains.
pub(super) async fn run_scrub(api: &Api, options: ScrubOptions) -> Vec<String> {
    let mut result = api.start_scrub(&context(), options).await;
    while let Ok(report) = &result
        && report.brokers.iter().any(|broker| broker.progress.is_running)
    {
        tokio::time::sleep(POLL_INTERVAL).await;
        result = api.describe_scrub(&context(), report.id, None).await;
    }
    let is_clean = result.as_ref().is_ok_and(|report| {
        report.brokers.iter().all(|broker| broker.error.is_none())
            && report.findings.iter().all(|finding| finding.state().is_resolved())
    });
    Vec::from_iter((!is_clean).then(|| format!("scrub: {result:?}")))
}

fn context() -> RequestContext {
    RequestContext::anonymous("sim", Instant::now() + REQUEST_TIMEOUT)
}
