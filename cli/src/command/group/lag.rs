//! `group lag`: shows the lag of consumer groups and queues.

use serde_json::json;
use wire::pb;

use super::super::queue::{lookups::describe_queues, output_format as queue};
use super::describe::{describe_groups, member_display_name};
use super::group_kind_lookup::{self, GroupNamesByMode};
use super::output_format::{LAGS, PARTITION_LAGS, lag_row, partition_row};
use super::queue_members::{list_queue_members, with_member_count};
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::output::{CommandOutput, Row};

pub(super) async fn run(
    context: &CommandContext,
    names: &[String],
    partitions: bool,
) -> Result<(), CommandFailure> {
    let by_mode = if names.is_empty() {
        list_all_groups(context).await?
    } else {
        GroupNamesByMode::lookup(context, names).await?
    };
    let groups = describe_groups(context, by_mode.streams).await?;
    let (queues, _) = describe_queues(context, &by_mode.queues).await?;
    let view = if partitions {
        let queues = queues.iter().map(to_group_description).collect::<Vec<_>>();
        CommandOutput::list(&PARTITION_LAGS, groups.iter().chain(&queues).flat_map(partition_rows).collect())
    } else {
        let row = |group: &pb::GroupDescription| lag_row(&group.summary.clone().unwrap_or_default(), group);
        let members = list_queue_members(context, &queues).await?;
        let queues = queues.iter().zip(members).map(|(queue, members)| queue_row(queue, members.as_deref()));
        CommandOutput::list(&LAGS, groups.iter().map(row).chain(queues).collect())
    };
    context.out.show(view)
}

async fn list_all_groups(context: &CommandContext) -> Result<GroupNamesByMode, CommandFailure> {
    let groups = context.client()?.groups();
    let request = context.log_request("Groups/ListGroups", pb::ListGroupsRequest::default());
    let streams = groups.list_groups(request).await?.groups;
    let queues = group_kind_lookup::list_queues(context, "").await?;
    Ok(GroupNamesByMode {
        streams: streams.into_iter().map(|group| group.group_id).collect(),
        queues: queues.into_iter().map(|queue| queue.name).collect(),
    })
}

fn queue_row(description: &pb::QueueDescription, members: Option<&[pb::QueueMember]>) -> Row {
    let (backlog, oldest_ms) = queue::lag(description);
    let json = json!({
        "group_id": description.name, "state": queue::state(description), "partition_count": description.partitions.len(),
        "lag_records": backlog, "lag_ms": oldest_ms, "lost_records": description.partitions.iter().map(|state| state.lost).sum::<u64>(),
    });
    Row::from_json(&LAGS, with_member_count(json, members))
}

/// Converts a queue to the description of a consumer group without members. The committed offset of each
/// partition is that of its first unacknowledged record.
fn to_group_description(description: &pb::QueueDescription) -> pb::GroupDescription {
    let partition = |state: &pb::QueuePartition| {
        let if_available = |value: u64| state.error.is_none().then_some(value);
        pb::GroupPartition {
            topic: state.topic.clone(),
            partition: state.partition,
            committed_offset: if_available(state.floor),
            high_watermark: if_available(state.high_watermark),
            lag_records: if_available(state.open),
            lag_ms: if_available(state.oldest_ms),
            lost_records: if_available(state.lost),
            ..Default::default()
        }
    };
    pb::GroupDescription {
        summary: Some(pb::GroupSummary { group_id: description.name.clone(), ..Default::default() }),
        partitions: description.partitions.iter().map(partition).collect(),
        ..Default::default()
    }
}

fn partition_rows(group: &pb::GroupDescription) -> Vec<Row> {
    let id = group.summary.as_ref().map_or("", |summary| summary.group_id.as_str());
    let row = |partition: &pb::GroupPartition| {
        let member = group.members.iter().find(|member| member.member_id == partition.member_id);
        let mut json = partition_row(partition).json;
        json["group_id"] = json!(id);
        let cell_overrides = [("MEMBER", member.map_or_else(|| "-".to_owned(), member_display_name))];
        Row {
            name: format!("{}/{}", partition.topic, partition.partition),
            ..Row::from_json_with_cells(&PARTITION_LAGS, json, cell_overrides)
        }
    };
    group.partitions.iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queue_lag_counts_unacknowledged_records() {
        let mut description = queue::tests::sample_queue();
        assert_eq!(queue_row(&description, None).cells, ["billing", "paused", "-", "2", "?", "?", "0"]);
        let rows = partition_rows(&to_group_description(&description));
        assert_eq!(rows[0].cells, ["billing", "orders/0", "-", "5", "9", "4", "41s", "0"]);
        assert_eq!(rows[1].cells[2..], ["-", "-", "-", "?", "?", "-"]);
        description.partitions.pop();
        assert_eq!(queue_row(&description, None).json["lag_records"], 1_204);
    }
}
