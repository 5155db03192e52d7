//! `group seek`: previews and then resets the committed offsets of a consumer group, or the position of a
//! queue.

use std::collections::BTreeMap;

use wire::pb;
use wire::pb::reset_offsets_request::To;
use wire::place::LogPosition;

use super::super::sub::args::SubscriptionReplayArgs;
use super::args::GroupSeekArgs;
use super::group_kind_lookup::GroupNamesByMode;
use super::output_format::{SEEKS, seek_row};
use super::queue_seek;
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::output::CommandOutput;
use crate::relative_time_resolution;
use crate::stderr_messages;
use crate::value_syntax::parse_partition_name;

pub(super) async fn run(context: &CommandContext, args: &GroupSeekArgs) -> Result<(), CommandFailure> {
    if GroupNamesByMode::lookup(context, std::slice::from_ref(&args.name)).await?.is_queue(&args.name) {
        return queue_seek::run(context, &queue_seek_args(args)?).await;
    }
    let client = context.client()?;
    let now_ms = match args.to {
        Some(LogPosition::Ago(_)) => relative_time_resolution::now_ms(&client).await?,
        _ => 0,
    };
    let groups = client.groups();
    let preview = pb::ResetOffsetsRequest {
        group_id: args.name.clone(),
        scope: scope(args)?,
        to: Some(seek_target(args, now_ms)?),
        dry_run: true,
    };
    let mut response =
        groups.reset_offsets(context.log_request("Groups/ResetOffsets", preview.clone())).await?;
    if !args.dry_run {
        let question = format!("reset {} offsets of group {}", response.partitions.len(), args.name);
        stderr_messages::confirm(&question, args.yes, "use --dry-run to preview the new offsets")?;
        let request = pb::ResetOffsetsRequest { dry_run: false, ..preview };
        response = groups.reset_offsets(context.log_request("Groups/ResetOffsets", request)).await?;
    }
    let rows = response.partitions.iter().map(|offset| seek_row(offset, args.dry_run)).collect();
    let next = format!("altair-cli group describe {}", args.name);
    context.out.show(CommandOutput::list(&SEEKS, rows).suggest_next("changed", args.dry_run, next))
}

/// Converts the arguments to a queue seek. A queue can seek only whole topics to a position, because it has
/// no single committed offset to shift from.
fn queue_seek_args(args: &GroupSeekArgs) -> Result<SubscriptionReplayArgs, CommandFailure> {
    let (Some(to), true) = (args.to, args.partition.is_empty()) else {
        let message =
            format!("group {} is a queue, and queues do not support --shift or --partition", args.name);
        return Err(CommandFailure::usage(message, "use --to, optionally with --topic"));
    };
    let GroupSeekArgs { name, topic, yes, dry_run, .. } = args.clone();
    Ok(SubscriptionReplayArgs { name, from: to, topic, yes, dry_run })
}

fn seek_target(args: &GroupSeekArgs, now_ms: i64) -> Result<To, CommandFailure> {
    let position = match (args.to, args.shift) {
        (_, Some(shift)) => return Ok(To::ShiftBy(shift)),
        (Some(position), None) => position,
        (None, None) => {
            return Err(CommandFailure::usage(
                "no target position specified",
                "for example --to earliest, or --shift -100",
            ));
        }
    };
    Ok(match position {
        LogPosition::Earliest => To::Earliest(true),
        LogPosition::Latest => To::Latest(true),
        LogPosition::Offset(offset) => To::Offset(offset),
        LogPosition::Before(count) => To::BeforeEnd(count),
        LogPosition::Time(ms) => To::TimestampMs(ms),
        LogPosition::Ago(ms) => {
            let ago = i64::try_from(ms).unwrap_or(i64::MAX);
            To::TimestampMs(now_ms.saturating_sub(ago))
        }
    })
}

/// Builds the reset scope from `--topic` (all partitions) and `--partition` (single partitions).
fn scope(args: &GroupSeekArgs) -> Result<Vec<pb::ResetScope>, CommandFailure> {
    let mut selected: BTreeMap<String, Vec<u32>> = BTreeMap::new();
    for name in &args.partition {
        let (topic, partition) = parse_partition_name(name)?;
        selected.entry(topic).or_default().push(partition);
    }
    for topic in &args.topic {
        // An empty list selects all partitions.
        selected.insert(topic.clone(), Vec::new());
    }
    let scope = selected.into_iter().map(|(topic, partitions)| pb::ResetScope { topic, partitions });
    Ok(scope.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_flag_overrides_partition_flags_of_the_same_topic() {
        let args = GroupSeekArgs {
            name: "g".into(),
            to: Some(LogPosition::Before(5)),
            shift: None,
            topic: vec!["orders".into()],
            partition: vec!["orders/3".into(), "pay/1".into(), "pay/2".into()],
            yes: false,
            dry_run: false,
        };
        let scope = scope(&args).unwrap();
        assert_eq!(scope.len(), 2);
        assert_eq!((scope[0].topic.as_str(), scope[0].partitions.len()), ("orders", 0));
        assert_eq!((scope[1].topic.as_str(), scope[1].partitions.as_slice()), ("pay", [1, 2].as_slice()));
        assert_eq!(seek_target(&args, 0).unwrap(), To::BeforeEnd(5));
        assert_eq!(
            seek_target(&GroupSeekArgs { to: None, shift: Some(-3), ..args }, 0).unwrap(),
            To::ShiftBy(-3)
        );
    }
}
