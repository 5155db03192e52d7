//! Resets the position of a queue, for `group seek` and `sub replay`.

use serde_json::json;
use wire::pb;
use wire::pb::seek_queue_request::To;
use wire::place::LogPosition;

use super::super::format_helpers::check_item_error;
use super::super::sub::args::SubscriptionReplayArgs;
pub(crate) use super::output_format::SEEKS;
use crate::context::CommandContext;
use crate::error_hints::shell_quote;
use crate::exit_codes::CommandFailure;
use crate::output::{CommandOutput, Row};
use crate::relative_time_resolution;
use crate::stderr_messages;
use crate::value_syntax::pluralize;

pub(crate) async fn run(
    context: &CommandContext,
    seek: &SubscriptionReplayArgs,
) -> Result<(), CommandFailure> {
    context.out.exit_if_field_help(&SEEKS)?;
    let to = resolve_target(context, seek.from).await?;
    let mut results = seek_partitions(context, seek, to, true).await?;
    if !seek.dry_run {
        // Fail before changing anything: a partially reset queue is worse than an unchanged one.
        for result in &results {
            check_item_error(result.error.clone())?;
        }
        let partitions = pluralize(results.len() as u64, "partition");
        let question = format!("reset the offsets of group {} in {partitions} to {}", seek.name, seek.from);
        stderr_messages::confirm(&question, seek.yes, "use --dry-run to preview the new offsets")?;
        results = seek_partitions(context, seek, to, false).await?;
    }
    let rows = results
        .iter()
        .filter(|result| result.error.is_none())
        .map(|result| row(result, seek.dry_run))
        .collect();
    let next = format!("altair-cli group describe {}", shell_quote(&seek.name).unwrap_or_default());
    context.out.show(CommandOutput::list(&SEEKS, rows).suggest_next("changed", seek.dry_run, next))?;
    results.into_iter().try_for_each(|result| check_item_error(result.error))
}

/// Sends the seek requests to position `to`, and returns the old and new offset of each partition. With
/// `dry_run`, nothing is changed.
async fn seek_partitions(
    context: &CommandContext,
    seek: &SubscriptionReplayArgs,
    to: To,
    dry_run: bool,
) -> Result<Vec<pb::SoughtPartition>, CommandFailure> {
    let queues = context.client()?.queues();
    let all_topics = [String::new()];
    let mut results = Vec::new();
    for topic in if seek.topic.is_empty() { &all_topics[..] } else { &seek.topic } {
        let request =
            pb::SeekQueueRequest { name: seek.name.clone(), topic: topic.clone(), to: Some(to), dry_run };
        results.extend(queues.seek_queue(context.log_request("Queues/SeekQueue", request)).await?.partitions);
    }
    Ok(results)
}

async fn resolve_target(context: &CommandContext, position: LogPosition) -> Result<To, CommandFailure> {
    Ok(match position {
        LogPosition::Earliest => To::Earliest(true),
        LogPosition::Latest => To::Latest(true),
        LogPosition::Offset(offset) => To::Offset(offset),
        LogPosition::Before(count) => To::BeforeEnd(count),
        LogPosition::Time(ms) => To::TimestampMs(ms),
        LogPosition::Ago(ms) => To::TimestampMs(relative_time_resolution::ago(&context.client()?, ms).await?),
    })
}

fn row(result: &pb::SoughtPartition, dry_run: bool) -> Row {
    Row::from_json(
        &SEEKS,
        json!({
            "topic": result.topic, "partition": result.partition, "before": result.before, "after": result.after,
            "log_start_offset": result.log_start_offset, "high_watermark": result.high_watermark, "dry_run": dry_run,
        }),
    )
}
