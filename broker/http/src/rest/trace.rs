//! The life of one message.

use api::TraceStep;
use schemars::JsonSchema;
use serde::Serialize;
use wire::ids::{Offset, PartitionIndex, TopicPartition};
use wire::place::time_text;

use super::operation::{Answered, Asked, operations};
use super::record::RecordDocument;
use crate::document::document;
use crate::problem::Problem;

operations! {
    "GET /api/v1/topics/{topic}/partitions/{partition}/messages/{offset}/trace"
        "Trace what happened to a record"
        => new(trace);
}

/// A message, and what became of it.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "TracedMessage")]
struct Traced {
    /// The message.
    message: RecordDocument,
    /// What happened to it, in the order of time as far as it is known.
    steps: Vec<Step>,
}

document! {
    /// Something that happened to a message.
    #[schemars(rename = "TraceStep")]
    struct Step from step: TraceStep {
        /// When; null = it is not known.
        time: Option<String> = time_ms.map(time_text),
        /// When, ms since 1970.
        time_ms: Option<i64> = time_ms,
        /// The group that did it; null = the topic itself.
        group: Option<String> = Some(step.group).filter(|group| !group.is_empty()),
        /// What happened, in one sentence.
        what: String = step.what,
    } where {
        let time_ms = (step.time_ms != 0).then_some(step.time_ms);
    }
}

async fn trace(asked: Asked) -> Result<Answered<Traced>, Problem> {
    let (topic, partition) = (asked.parameter("topic"), PartitionIndex(number(&asked, "partition")?));
    let at = TopicPartition { topic: topic.clone(), partition };
    let traced = asked.api.trace_record(&asked.context, at, Offset(number(&asked, "offset")?)).await?;
    let message = (topic.as_str(), partition.0, &*traced.record).into();
    Ok(Traced { message, steps: traced.steps.into_iter().map(Step::from).collect() }.into())
}

/// A number in the path.
fn number<T: std::str::FromStr>(asked: &Asked, name: &str) -> Result<T, Problem> {
    let wrong = |_| {
        Problem::invalid(
            format!("invalid {name}: must be a number"),
            "use a path such as partitions/3/messages/4711",
        )
    };
    asked.parameter(name).parse().map_err(wrong)
}
