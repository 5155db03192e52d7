//! `partition skip-offsets`: leaves a gap in running partitions.

use std::collections::BTreeSet;

use futures::StreamExt as _;
use wire::error_code::ErrorCode;
use wire::pb;

use crate::command::format_helpers::check_item_error;
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::output::{CommandOutput, kind};
use crate::stderr_messages;
use crate::value_syntax::parse_partition_name;

const MAX_CONCURRENT_REQUESTS: usize = 32;

kind! {
    GAPS = "gaps" [partition "PARTITION" TopicPartition, start_offset "FIRST SKIPPED" Number, next_offset "NEXT" Number]
    row(topic: &str, index: u32, skipped: &pb::SkipOffsetsResponse)
    topic: "string", "topic name" = topic;
    partition: "number", "partition number" = index;
    start_offset: "number", "first skipped offset" = skipped.start_offset;
    next_offset: "number", "offset of the next record" = skipped.next_offset;
}

/// A partition that fails does not stop the others.
pub(super) async fn run(
    context: &CommandContext,
    names: Vec<String>,
    all: bool,
    gap: Option<u64>,
) -> Result<(), CommandFailure> {
    context.out.exit_if_field_help(&GAPS)?;
    let admin = &context.client()?.admin();
    let (partitions, names): (Vec<_>, Vec<_>) = names.into_iter().partition(|name| name.contains('/'));
    let mut targets: BTreeSet<_> =
        partitions.iter().map(|name| parse_partition_name(name)).collect::<Result<_, _>>()?;
    if all {
        let hidden = context
            .client()?
            .security()
            .find_hidden_resources(pb::FindHiddenResourcesRequest::default())
            .await?;
        if hidden.topics {
            let message = "--all needs permission to describe every topic";
            return Err(CommandFailure::new(ErrorCode::Denied, message.to_owned()));
        }
    }
    if all || !names.is_empty() {
        let request = context.log_request("Admin/DescribeTopics", pb::DescribeTopicsRequest { names });
        for topic in admin.describe_topics(request).await?.topics {
            check_item_error(topic.error)?;
            targets
                .extend(topic.partitions.iter().map(|partition| (topic.name.clone(), partition.partition)));
        }
    }
    let skip = |(topic, partition): (String, u32)| async move {
        let mut request = pb::SkipOffsetsRequest::default();
        (request.topic, request.partition, request.gap) = (topic.clone(), partition, gap);
        let skipped = admin.skip_offsets(context.log_request("Admin/SkipOffsets", request)).await;
        skipped.map(|skipped| row(&topic, partition, &skipped)).map_err(|error| error.into_api())
    };
    let mut results = futures::stream::iter(targets).map(skip).buffered(MAX_CONCURRENT_REQUESTS);
    let (mut rows, mut errors) = (Vec::new(), Vec::new());
    while let Some(result) = results.next().await {
        match result {
            Ok(row) => rows.push(row),
            Err(error) => errors.push(error),
        }
    }
    if errors.is_empty() || !rows.is_empty() {
        context.out.show(CommandOutput::list(&GAPS, rows))?;
    }
    errors.dedup_by(|a, b| a.message == b.message);
    let last = errors.pop();
    errors.iter().for_each(|error| stderr_messages::print_error(error, None));
    last.map_or(Ok(()), |error| Err(error.into()))
}
