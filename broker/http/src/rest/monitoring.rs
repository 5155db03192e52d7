//! REST operations that diagnose problems (symptom, cause and next step) and return the metrics of the last
//! hour.

use api::{
    Diagnosis, DiagnosisSubject, LastHourTimeSeries, SubjectKind, SubjectSummary, TimeSeries,
    TimeSeriesScope, TimelineEvent,
};
use wire::collect_map::CollectMap;

use super::framework::operation_definition::{JsonResponse, RestRequest, operations};
use super::framework::query_params::ParameterSpec;
use crate::problem_json::HttpProblem;
use crate::response_struct_macro::document;

const KINDS_HINT: &str = "valid kinds: cluster, broker, topic, partition, group, queue, subscription";

const EXPLAIN_ALL_PARAMETERS: &[ParameterSpec] = &[ParameterSpec::text(
    "kind",
    "Resource kind: topic (default), broker, group, queue, subscription or partition",
)];
const LAST_HOUR_PARAMETERS: &[ParameterSpec] = &[
    ParameterSpec::text("topic", "Return the metrics of this topic"),
    ParameterSpec::text("group", "Return the metrics of this consumer group"),
];

operations! {
    "GET /api/v1/explain" "List the resources of one kind that have problems" => new(explain_all), parameters(EXPLAIN_ALL_PARAMETERS);
    "GET /api/v1/explain/cluster" "Diagnose problems with the cluster" => new(explain_cluster);
    "GET /api/v1/explain/{kind}/{name}" "Diagnose problems with a resource" => new(explain_resource);
    "GET /api/v1/metrics/history" "Get the metrics and events of the last hour" => new(last_hour), parameters(LAST_HOUR_PARAMETERS);
    "GET /api/v1/hour" "Deprecated: use `/api/v1/metrics/history`." => new(last_hour), parameters(LAST_HOUR_PARAMETERS);
}

document! {
    /// The resources that have problems.
    #[schemars(rename = "Things")]
    struct UnhealthyResources from (time_ms, resources): (i64, Vec<SubjectSummary>) {
        /// When the diagnostic data was collected, as Unix time in milliseconds.
        time_ms: i64 = time_ms,
        /// Each resource with its most severe cause. Resources that are not listed are healthy.
        resources | things: Vec<SubjectSummary> = resources,
    }
}

document! {
    /// Metrics and events of the last hour.
    #[schemars(rename = "Hour")]
    struct LastHourDocument from hour: LastHourTimeSeries {
        /// The interval between data points, in milliseconds.
        step_ms: u64 = hour.step_ms,
        /// The end of the newest interval, as Unix time in milliseconds.
        time_ms: i64 = hour.time_ms,
        /// Time series by name, oldest value first. A null value means that no sample was taken. The cluster
        /// has `records_in`, `bytes_in`, `records_out` and `bytes_out`; a topic has the first two; a group
        /// has `written`, `committed` and `lag`.
        series: std::collections::BTreeMap<String, Vec<Option<u64>>>
            = hour.series.into_iter().map(|TimeSeries { name, counts, .. }| (name, counts)).collect_map(),
        /// Events, oldest first.
        events: Vec<TimelineEventDocument> = hour.events.into_iter().map(TimelineEventDocument::from).collect(),
    }
}

document! {
    /// An event during the last hour.
    #[schemars(rename = "Happened")]
    struct TimelineEventDocument from event: TimelineEvent {
        /// When the event occurred, as Unix time in milliseconds.
        time_ms: i64 = event.time_ms,
        /// A description of the event.
        text: String = event.text,
    }
}

fn parse_kind(text: &str) -> Result<SubjectKind, HttpProblem> {
    text.parse().map_err(|error: String| HttpProblem::invalid(error, KINDS_HINT))
}

async fn explain_all(req: RestRequest) -> Result<JsonResponse<UnhealthyResources>, HttpProblem> {
    let kind = parse_kind(req.query.text("kind").unwrap_or("topic"))?;
    Ok(UnhealthyResources::from(req.api.explain_all(&req.context, kind).await?).into())
}

async fn explain_cluster(req: RestRequest) -> Result<JsonResponse<Diagnosis>, HttpProblem> {
    let subject = DiagnosisSubject { kind: SubjectKind::Cluster, name: String::new() };
    Ok(req.api.explain(&req.context, subject).await?.diagnosis.into())
}

async fn explain_resource(req: RestRequest) -> Result<JsonResponse<Diagnosis>, HttpProblem> {
    let subject =
        DiagnosisSubject { kind: parse_kind(&req.path_param("kind"))?, name: req.path_param("name") };
    Ok(req.api.explain(&req.context, subject).await?.diagnosis.into())
}

async fn last_hour(req: RestRequest) -> Result<JsonResponse<LastHourDocument>, HttpProblem> {
    let scope = match (req.query.text("topic"), req.query.text("group")) {
        (Some(_), Some(_)) => {
            return Err(HttpProblem::invalid(
                "the parameters `topic` and `group` cannot be used together",
                "specify only one of them",
            ));
        }
        (Some(topic), None) => TimeSeriesScope::Topic(topic.to_owned()),
        (None, Some(group)) => TimeSeriesScope::Group(group.to_owned()),
        (None, None) => TimeSeriesScope::Cluster,
    };
    Ok(LastHourDocument::from(req.api.last_hour(&req.context, scope).await?).into())
}
