//! `group delete-offsets`: deletes a consumer group's offsets in topics that it no longer reads.

use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use super::args::DeleteOffsetsArgs;
use super::group_kind_lookup::GroupNamesByMode;
use super::output_format::{DELETED_OFFSETS, deleted_offset_row};
use crate::context::CommandContext;
use crate::error_hints::shell_quote;
use crate::exit_codes::CommandFailure;
use crate::output::CommandOutput;
use crate::stderr_messages;

pub(super) async fn run(context: &CommandContext, args: &DeleteOffsetsArgs) -> Result<(), CommandFailure> {
    let name = &args.name;
    if GroupNamesByMode::lookup(context, std::slice::from_ref(name)).await?.is_queue(name) {
        let message = format!("group {name} is a queue, which has no committed offsets");
        return Err(CommandFailure::usage(message, "change its topics with 'queue update --topic'"));
    }
    let groups = context.client()?.groups();
    let request =
        pb::FetchOffsetsRequest { group_id: name.clone(), partitions: Vec::new(), linearizable: true };
    let mut offsets =
        groups.fetch_offsets(context.log_request("Groups/FetchOffsets", request)).await?.partitions;
    offsets.retain(|entry| args.topic.contains(&entry.topic));
    let next = format!("altair-cli group describe {}", shell_quote(name).unwrap_or_default());
    if let Some(topic) = args.topic.iter().find(|topic| offsets.iter().all(|entry| entry.topic != **topic)) {
        let message = format!("group {name} has no offsets in topic {topic}");
        return Err(ApiError::new(ErrorCode::UnknownTopic, message)
            .hint(format!("list its topics: {next}"))
            .into());
    }
    check_unused(context, args).await?;
    if !args.dry_run {
        let question = format!("delete the offsets of group {name} in {}", args.topic.join(", "));
        stderr_messages::confirm(&question, args.yes, "use --dry-run to list the offsets")?;
        // One request cannot hold more partitions than the largest topic has.
        for topic in offsets.chunk_by(|entry, next| entry.topic == next.topic) {
            let partitions = topic
                .iter()
                .map(|entry| pb::PartitionRef { topic: entry.topic.clone(), partition: entry.partition });
            let request =
                pb::DeleteOffsetsRequest { group_id: name.clone(), partitions: partitions.collect() };
            groups.delete_offsets(context.log_request("Groups/DeleteOffsets", request)).await?;
        }
    }
    let rows = offsets.iter().map(|entry| deleted_offset_row(entry, args.dry_run)).collect();
    context.out.show(CommandOutput::list(&DELETED_OFFSETS, rows).suggest_next("deleted", args.dry_run, next))
}

/// Fails if a member consumes one of the topics. The broker checks that too, but it has no dry run.
async fn check_unused(context: &CommandContext, args: &DeleteOffsetsArgs) -> Result<(), CommandFailure> {
    let request = pb::DescribeGroupsRequest { group_ids: vec![args.name.clone()], lag: false };
    let request = context.log_request("Groups/DescribeGroups", request);
    for group in context.client()?.groups().describe_groups(request).await?.groups {
        let assigned =
            group.partitions.iter().filter(|entry| !entry.member_id.is_empty()).map(|entry| &entry.topic);
        let subscribed = group.members.iter().flat_map(|member| &member.topics);
        if let Some(topic) = assigned.chain(subscribed).find(|topic| args.topic.contains(topic)) {
            let message = format!("a member of group {} still consumes topic {topic}", args.name);
            return Err(ApiError::new(ErrorCode::GroupNotEmpty, message)
                .hint("stop the topic's consumers first")
                .into());
        }
    }
    Ok(())
}
