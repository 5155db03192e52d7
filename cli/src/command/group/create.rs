//! `group create`: creates a queue, or a consumer group with initial offsets.

use serde_json::json;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;
use wire::pb::reset_offsets_request::To;
use wire::topic_pattern::TopicPattern;

use super::super::queue::args::Start;
use super::super::queue::missing;
use super::super::queue::rules::Rules;
use super::super::queue::shown as queue;
use super::args::{GroupCreate, Mode};
use super::modes;
use super::shown::{GROUPS, group_row};
use crate::advice::word;
use crate::context::{Context, millis};
use crate::convert;
use crate::exit::Failure;
use crate::output::{Row, View};

pub(super) async fn run(context: &Context, args: &GroupCreate) -> Result<(), Failure> {
    let mut row = match args.mode {
        Mode::Stream => stream(context, args).await?,
        Mode::Queue | Mode::KeyedQueue => new_queue(context, args).await?,
    };
    row.add("dry_run", json!(args.dry_run));
    let mut view = View::one(&GROUPS, row);
    if args.mode != Mode::Stream
        && let Some(missing) = missing(context, &args.topics).await
    {
        view = view.note(missing);
    }
    let name = word(&args.name).unwrap_or_default();
    let next = match (args.mode, args.topics.first()) {
        (Mode::Stream, Some(topic)) => format!("altair-cli consume {topic} --group {name}"),
        _ => format!("altair-cli queue receive {name} -o json"),
    };
    context.out.show(view.next("created", args.dry_run, next))
}

async fn new_queue(context: &Context, args: &GroupCreate) -> Result<Row, Failure> {
    let settings = pb::QueueSettings {
        topics: args.topics.clone(),
        mode: Some(convert::word(args.mode)),
        start: args.from.map(convert::word),
        lease_ms: args.lease.map(millis),
        ..args.rules.settings()
    };
    let request =
        pb::CreateQueueRequest { name: args.name.clone(), settings: Some(settings), dry_run: args.dry_run };
    let admin = context.client()?.queues();
    let found = admin.create_queue(context.call("Queues/CreateQueue", request)).await?;
    Ok(Row::of(&GROUPS, queue::summary_json(&found)))
}

/// Creates a consumer group by committing its initial offsets. Its members choose their own subscriptions
/// later.
async fn stream(context: &Context, args: &GroupCreate) -> Result<Row, Failure> {
    check_stream(args)?;
    if exists(context, &args.name).await? {
        let message = format!("group {:?} already exists", args.name);
        let error = ApiError::new(ErrorCode::Conflict, message);
        let name = word(&args.name).unwrap_or_default();
        return Err(Failure::Api(
            error.hint(format!("to reset its offsets: altair-cli group seek {name} --to earliest")),
        ));
    }
    let to = match args.from {
        Some(Start::Latest) => To::Latest(true),
        Some(Start::Earliest) | None => To::Earliest(true),
    };
    let topics = present(context, &args.topics).await?;
    let scope = topics.iter().map(|topic| pb::ResetScope { topic: topic.clone(), partitions: Vec::new() });
    let request = pb::ResetOffsetsRequest {
        group_id: args.name.clone(),
        scope: scope.collect(),
        to: Some(to),
        dry_run: args.dry_run,
    };
    let groups = context.client()?.groups();
    let set = groups.reset_offsets(context.call("Groups/ResetOffsets", request)).await?;
    let group = pb::GroupSummary {
        group_id: args.name.clone(),
        state: "empty".to_owned(),
        partitions: u32::try_from(set.partitions.len()).unwrap_or(u32::MAX),
        topics,
        ..Default::default()
    };
    Ok(group_row(&group))
}

/// Rejects flags that apply only to queues.
fn check_stream(args: &GroupCreate) -> Result<(), Failure> {
    if args.lease.is_none() && args.rules == Rules::default() {
        return Ok(());
    }
    Err(Failure::usage(
        "stream mode does not support leases, retries, dead letters or filters: its members only \
             commit offsets",
        "use --mode queue, or pass only --topic and --from",
    ))
}

/// Expands topic patterns to the existing topics that match, because offsets can be set only for those. Plain
/// names are kept. This does not restrict what members subscribe to later.
async fn present(context: &Context, wanted: &[String]) -> Result<Vec<String>, Failure> {
    let (patterns, mut topics): (Vec<String>, Vec<String>) =
        wanted.iter().cloned().partition(|name| TopicPattern::is_pattern(name));
    if !patterns.is_empty() {
        let admin = context.client()?.admin();
        let known = admin.metadata(Vec::new()).await?.topics;
        for text in patterns {
            let pattern = TopicPattern::parse(&text)?;
            let before = topics.len();
            topics
                .extend(known.iter().map(|topic| &topic.name).filter(|name| pattern.matches(name)).cloned());
            if topics.len() == before {
                return Err(Failure::new(ErrorCode::UnknownTopic, format!("no topic matches {text:?}")));
            }
        }
    }
    topics.sort_unstable();
    topics.dedup();
    Ok(topics)
}

/// Returns true if a group or queue with this name exists. Setting the offsets of an existing group would
/// reposition its members.
async fn exists(context: &Context, name: &str) -> Result<bool, Failure> {
    let groups = context.client()?.groups();
    let request = pb::ListGroupsRequest { filter: name.to_owned() };
    let found = groups.list_groups(context.call("Groups/ListGroups", request)).await?.groups;
    Ok(found.iter().any(|group| group.group_id == name)
        || modes::queues(context, name).await?.iter().any(|queue| queue.name == name))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_stream_takes_topics_and_a_place_only() {
        let args = |lease: Option<Duration>| GroupCreate {
            name: "g".into(),
            topics: vec!["orders".into()],
            mode: Mode::Stream,
            from: Some(Start::Latest),
            lease,
            rules: Rules::default(),
            dry_run: false,
        };
        assert!(check_stream(&args(None)).is_ok());
        assert!(check_stream(&args(Some(Duration::from_secs(1)))).is_err());
    }
}
