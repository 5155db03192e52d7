//! `group create`: creates a queue, or a consumer group with initial offsets.

use serde_json::json;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;
use wire::pb::reset_offsets_request::To;
use wire::topic_pattern::TopicPattern;

use super::super::queue::delivery_policy_args::DeliveryPolicyArgs;
use super::super::queue::extended_properties::ExtendedQueueProperties;
use super::super::queue::lookups::missing_topics_note;
use super::super::queue::output_format as queue;
use super::args::{GroupCreateArgs, GroupMode, NewGroupStartPosition};
use super::group_kind_lookup;
use super::name_conflict;
use super::output_format::{GROUPS, group_row};
use crate::context::{CommandContext, millis};
use crate::error_hints::shell_quote;
use crate::exit_codes::CommandFailure;
use crate::output::{CommandOutput, Row};
use crate::stderr_messages;
use crate::value_syntax;

pub(super) async fn run(context: &CommandContext, args: &GroupCreateArgs) -> Result<(), CommandFailure> {
    let mut row = match args.mode {
        GroupMode::Stream => create_stream_group(context, args).await?,
        GroupMode::Queue | GroupMode::KeyedQueue => create_queue(context, args).await?,
    };
    row.add("dry_run", json!(args.dry_run));
    let mut view = CommandOutput::single(&GROUPS, row);
    if args.mode != GroupMode::Stream
        && let Some(missing) = missing_topics_note(context, &args.topics).await
    {
        view = view.note(missing);
    }
    let name = shell_quote(&args.name).unwrap_or_default();
    let next = match (args.mode, args.topics.first()) {
        (GroupMode::Stream, Some(topic)) => format!("altair-cli consume {topic} --group {name}"),
        _ => format!("altair-cli queue receive {name} -o json"),
    };
    context.out.show(view.suggest_next("created", args.dry_run, next))
}

async fn create_queue(context: &CommandContext, args: &GroupCreateArgs) -> Result<Row, CommandFailure> {
    let settings = pb::QueueSettings {
        topics: args.topics.clone(),
        mode: Some(value_syntax::value_name(args.mode)),
        start: args.from.map(value_syntax::value_name),
        lease_ms: args.lease.map(millis),
        ..args.rules.settings()
    };
    let mut request = pb::PutQueueRequest::default();
    (request.name, request.exists, request.dry_run) = (args.name.clone(), false, args.dry_run);
    (request.settings, request.options) = (Some(settings), args.rules.options());
    let details =
        name_conflict::create_queue(context, context.log_request("Queues/PutQueue", request)).await?;
    let (description, extended) = ExtendedQueueProperties::split(details);
    stderr_messages::warn(&description.warnings);
    Ok(extended.add_settings(Row::from_json(&GROUPS, queue::summary_json(&description))))
}

/// Creates a consumer group by committing its initial offsets. Its members choose their own subscriptions
/// later.
async fn create_stream_group(
    context: &CommandContext,
    args: &GroupCreateArgs,
) -> Result<Row, CommandFailure> {
    reject_queue_flags(args)?;
    if exists(context, &args.name).await? {
        let message = format!("group {:?} already exists", args.name);
        let error = ApiError::new(ErrorCode::Conflict, message);
        name_conflict::check_same_kind(context, &args.name, None, &error).await?;
        let name = shell_quote(&args.name).unwrap_or_default();
        return Err(CommandFailure::Api(
            error.hint(format!("to reset its offsets: altair-cli group seek {name} --to earliest")),
        ));
    }
    let to = match args.from {
        Some(NewGroupStartPosition::Latest) => To::Latest(true),
        Some(NewGroupStartPosition::Earliest) | None => To::Earliest(true),
    };
    let topics = expand_topic_patterns(context, &args.topics).await?;
    let scope = topics.iter().map(|topic| pb::ResetScope { topic: topic.clone(), partitions: Vec::new() });
    let request = pb::ResetOffsetsRequest {
        group_id: args.name.clone(),
        scope: scope.collect(),
        to: Some(to),
        dry_run: args.dry_run,
    };
    let groups = context.client()?.groups();
    let response = groups.reset_offsets(context.log_request("Groups/ResetOffsets", request)).await?;
    let group = pb::GroupSummary {
        group_id: args.name.clone(),
        state: "empty".to_owned(),
        partitions: u32::try_from(response.partitions.len()).unwrap_or(u32::MAX),
        topics,
        ..Default::default()
    };
    Ok(group_row(&group))
}

/// Rejects flags that apply only to queues.
fn reject_queue_flags(args: &GroupCreateArgs) -> Result<(), CommandFailure> {
    if args.lease.is_none() && args.rules == DeliveryPolicyArgs::default() {
        return Ok(());
    }
    Err(CommandFailure::usage(
        "a consumer group (--mode stream) does not support leases, retries, dead letters, filters or rates: its \
         members only commit offsets",
        "use --mode queue, or pass only --topic and --from",
    ))
}

/// Expands topic patterns to the existing topics that match, because offsets can be set only for those. Plain
/// names are kept. This does not restrict what members subscribe to later.
async fn expand_topic_patterns(
    context: &CommandContext,
    requested: &[String],
) -> Result<Vec<String>, CommandFailure> {
    let (patterns, mut topics): (Vec<String>, Vec<String>) =
        requested.iter().cloned().partition(|name| TopicPattern::is_pattern(name));
    if !patterns.is_empty() {
        let admin = context.client()?.admin();
        let known = admin.metadata(Vec::new()).await?.topics;
        for text in patterns {
            let pattern = TopicPattern::parse(&text)?;
            let before = topics.len();
            topics
                .extend(known.iter().map(|topic| &topic.name).filter(|name| pattern.matches(name)).cloned());
            if topics.len() == before {
                return Err(CommandFailure::new(
                    ErrorCode::UnknownTopic,
                    format!("no topic matches {text:?}"),
                ));
            }
        }
    }
    topics.sort_unstable();
    topics.dedup();
    Ok(topics)
}

/// Returns true if a group or queue with this name exists. Setting the offsets of an existing group would
/// reposition its members.
async fn exists(context: &CommandContext, name: &str) -> Result<bool, CommandFailure> {
    let groups = context.client()?.groups();
    let request = pb::ListGroupsRequest { filter: name.to_owned() };
    let groups_found = groups.list_groups(context.log_request("Groups/ListGroups", request)).await?.groups;
    Ok(groups_found.iter().any(|group| group.group_id == name)
        || group_kind_lookup::list_queues(context, name).await?.iter().any(|queue| queue.name == name))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn stream_mode_rejects_queue_flags() {
        let args = |lease: Option<Duration>| GroupCreateArgs {
            name: "g".into(),
            topics: vec!["orders".into()],
            mode: GroupMode::Stream,
            from: Some(NewGroupStartPosition::Latest),
            lease,
            rules: DeliveryPolicyArgs::default(),
            dry_run: false,
        };
        assert!(reject_queue_flags(&args(None)).is_ok());
        assert!(reject_queue_flags(&args(Some(Duration::from_secs(1)))).is_err());
    }
}
