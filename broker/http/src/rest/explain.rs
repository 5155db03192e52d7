//! REST operations that diagnose problems (symptom, cause and next step) and return the metrics of the last
//! hour.

use api::{Answer, Event, HourOf, Kind, LastHour, Series, Subject, Thing};
use schemars::JsonSchema;
use serde::Serialize;

use super::operation::{Answered, Asked, operations};
use super::query::Parameter;
use crate::document::document;
use crate::problem::Problem;

const KINDS: &str = "valid kinds: cluster, broker, topic, partition, group, queue, subscription";

const ALL: &[Parameter] = &[Parameter::text(
    "kind",
    "Resource kind: topic (default), broker, group, queue, subscription or partition",
)];
const HOUR: &[Parameter] = &[
    Parameter::text("topic", "Return the metrics of this topic"),
    Parameter::text("group", "Return the metrics of this consumer group"),
];

operations! {
    "GET /api/v1/explain" "List the resources of one kind that have problems" => new(all), parameters(ALL);
    "GET /api/v1/explain/cluster" "Diagnose problems with the cluster" => new(cluster);
    "GET /api/v1/explain/{kind}/{name}" "Diagnose problems with a resource" => new(one);
    "GET /api/v1/hour" "Get the metrics and events of the last hour" => new(hour), parameters(HOUR);
}

/// The resources that have problems.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Things")]
struct Things {
    /// When the diagnostic data was collected, as Unix time in milliseconds.
    time_ms: i64,
    /// Each resource with its most severe cause. Resources that are not listed are healthy.
    things: Vec<Thing>,
}

document! {
    /// Metrics and events of the last hour.
    struct Hour from hour: LastHour {
        /// The interval between data points, in milliseconds.
        step_ms: u64 = hour.step_ms,
        /// The end of the newest interval, as Unix time in milliseconds.
        time_ms: i64 = hour.time_ms,
        /// Time series by name, oldest value first. A null value means that no sample was taken. The cluster
        /// has `records_in`, `bytes_in`, `records_out` and `bytes_out`; a topic has the first two; a group
        /// has `written`, `committed` and `lag`.
        series: std::collections::BTreeMap<String, Vec<Option<u64>>>
            = hour.series.into_iter().map(|Series { name, counts, .. }| (name, counts)).collect(),
        /// Events, oldest first.
        events: Vec<Happened> = hour.events.into_iter().map(Happened::from).collect(),
    }
}

document! {
    /// An event during the last hour.
    struct Happened from event: Event {
        /// When the event occurred, as Unix time in milliseconds.
        time_ms: i64 = event.time_ms,
        /// A description of the event.
        text: String = event.text,
    }
}

fn kind(text: &str) -> Result<Kind, Problem> {
    text.parse().map_err(|error: String| Problem::invalid(error, KINDS))
}

async fn all(asked: Asked) -> Result<Answered<Things>, Problem> {
    let kind = kind(asked.query.text("kind").unwrap_or("topic"))?;
    let (time_ms, things) = asked.api.explain_all(&asked.context, kind).await?;
    Ok(Things { time_ms, things }.into())
}

async fn cluster(asked: Asked) -> Result<Answered<Answer>, Problem> {
    let whole = Subject { kind: Kind::Cluster, name: String::new() };
    Ok(asked.api.explain(&asked.context, whole).await?.answer.into())
}

async fn one(asked: Asked) -> Result<Answered<Answer>, Problem> {
    let subject = Subject { kind: kind(&asked.parameter("kind"))?, name: asked.parameter("name") };
    Ok(asked.api.explain(&asked.context, subject).await?.answer.into())
}

async fn hour(asked: Asked) -> Result<Answered<Hour>, Problem> {
    let of = match (asked.query.text("topic"), asked.query.text("group")) {
        (Some(_), Some(_)) => {
            return Err(Problem::invalid(
                "topic and group cannot be used together",
                "specify only one of them",
            ));
        }
        (Some(topic), None) => HourOf::Topic(topic.to_owned()),
        (None, Some(group)) => HourOf::Group(group.to_owned()),
        (None, None) => HourOf::Cluster,
    };
    Ok(Hour::from(asked.api.last_hour(&asked.context, of).await?).into())
}
