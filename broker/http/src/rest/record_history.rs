//! The REST operation that traces the lifecycle of one record.

use api::RecordHistoryEvent;
use schemars::JsonSchema;
use serde::Serialize;
use wire::ids::{Offset, PartitionIndex, TopicPartition};
use wire::place::time_text;

use super::framework::operation_definition::{JsonResponse, RestRequest, operations};
use super::record_json::RecordDocument;
use crate::problem_json::HttpProblem;
use crate::response_struct_macro::document;

operations! {
    "GET /api/v1/topics/{topic}/partitions/{partition}/messages/{offset}/trace"
        "Trace what happened to a record"
        => new(trace);
}

/// A record and its history.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "TracedMessage")]
struct RecordHistoryDocument {
    /// The record.
    message: RecordDocument,
    /// The events in the record's history, in chronological order where known.
    steps: Vec<RecordHistoryEventDocument>,
}

document! {
    /// An event in the history of a record.
    #[schemars(rename = "TraceStep")]
    struct RecordHistoryEventDocument from step: RecordHistoryEvent {
        /// When the event occurred, or null if unknown.
        time: Option<String> = time_ms.map(time_text),
        /// When the event occurred, as Unix time in milliseconds.
        time_ms: Option<i64> = time_ms,
        /// The group involved, or null for an event of the topic itself.
        group: Option<String> = Some(step.group).filter(|group| !group.is_empty()),
        /// A one-sentence description of the event.
        description | what: String = step.description,
    } where {
        let time_ms = (step.time_ms != 0).then_some(step.time_ms);
    }
}

async fn trace(req: RestRequest) -> Result<JsonResponse<RecordHistoryDocument>, HttpProblem> {
    let (topic, partition) = (req.path_param("topic"), PartitionIndex(parse_path_number(&req, "partition")?));
    let tp = TopicPartition { topic: topic.clone(), partition };
    let traced =
        req.api.queues.trace_record(&req.context, tp, Offset(parse_path_number(&req, "offset")?)).await?;
    let message = (topic.as_str(), partition.0, &*traced.record).into();
    Ok(RecordHistoryDocument {
        message,
        steps: traced.steps.into_iter().map(RecordHistoryEventDocument::from).collect(),
    }
    .into())
}

/// Parses a numeric path parameter.
fn parse_path_number<T: std::str::FromStr>(req: &RestRequest, name: &str) -> Result<T, HttpProblem> {
    let invalid = |_| {
        HttpProblem::invalid(
            format!("invalid {name}: must be a number"),
            "use a path such as partitions/3/messages/4711",
        )
    };
    req.path_param(name).parse().map_err(invalid)
}
