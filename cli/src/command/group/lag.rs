//! `group lag`: shows the lag of consumer groups and queues.

use serde_json::json;
use wire::pb;

use super::super::queue::{described as described_queues, shown as queue};
use super::describe::{described, name_of};
use super::modes::{self, Named};
use super::shown::{LAGS, PARTITION_LAGS, lag_row, partition_row};
use crate::context::Context;
use crate::exit::Failure;
use crate::output::{Row, View};

/// Maximum number of groups per `DescribeGroups` request.
const AT_ONCE: usize = 1_000;

pub(super) async fn run(context: &Context, names: &[String], partitions: bool) -> Result<(), Failure> {
    let named = if names.is_empty() { all(context).await? } else { Named::of(context, names).await? };
    let mut groups = Vec::new();
    for chunk in named.streams.chunks(AT_ONCE) {
        groups.extend(described(context, chunk.to_vec()).await?);
    }
    let queues = described_queues(context, &named.queues).await?;
    let view = if partitions {
        let queues = queues.iter().map(as_group).collect::<Vec<_>>();
        View::list(&PARTITION_LAGS, groups.iter().chain(&queues).flat_map(partition_rows).collect())
    } else {
        let row = |group: &pb::GroupDescription| lag_row(&group.summary.clone().unwrap_or_default(), group);
        View::list(&LAGS, groups.iter().map(row).chain(queues.iter().map(queue_row)).collect())
    };
    context.out.show(view)
}

async fn all(context: &Context) -> Result<Named, Failure> {
    let groups = context.client()?.groups();
    let request = context.call("Groups/ListGroups", pb::ListGroupsRequest::default());
    let streams = groups.list_groups(request).await?.groups;
    let queues = modes::queues(context, "").await?;
    Ok(Named {
        streams: streams.into_iter().map(|group| group.group_id).collect(),
        queues: queues.into_iter().map(|queue| queue.name).collect(),
    })
}

fn queue_row(found: &pb::QueueDescription) -> Row {
    let (open, oldest_ms) = queue::lag(found);
    let json = json!({
        "group_id": found.name, "state": queue::state(found), "partition_count": found.partitions.len(),
        "lag_records": open, "lag_ms": oldest_ms, "lost_records": found.partitions.iter().map(|at| at.lost).sum::<u64>(),
    });
    Row::of(&LAGS, json)
}

/// Converts a queue to the description of a consumer group without members. The committed offset of each
/// partition is that of its first unacknowledged record.
fn as_group(found: &pb::QueueDescription) -> pb::GroupDescription {
    let partition = |at: &pb::QueuePartition| {
        let known = |value: u64| at.error.is_none().then_some(value);
        pb::GroupPartition {
            topic: at.topic.clone(),
            partition: at.partition,
            committed_offset: known(at.floor),
            high_watermark: known(at.high_watermark),
            lag_records: known(at.open),
            lag_ms: known(at.oldest_ms),
            lost_records: known(at.lost),
            ..Default::default()
        }
    };
    pb::GroupDescription {
        summary: Some(pb::GroupSummary { group_id: found.name.clone(), ..Default::default() }),
        partitions: found.partitions.iter().map(partition).collect(),
        ..Default::default()
    }
}

fn partition_rows(group: &pb::GroupDescription) -> Vec<Row> {
    let id = group.summary.as_ref().map_or("", |summary| summary.group_id.as_str());
    let row = |at: &pb::GroupPartition| {
        let member = group.members.iter().find(|member| member.member_id == at.member_id);
        let mut json = partition_row(at).json;
        json["group_id"] = json!(id);
        let own = [("MEMBER", member.map_or_else(|| "-".to_owned(), name_of))];
        Row { name: format!("{}/{}", at.topic, at.partition), ..Row::with(&PARTITION_LAGS, json, own) }
    };
    group.partitions.iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_is_behind_by_its_open_records() {
        let mut found = queue::tests::described();
        assert_eq!(queue_row(&found).cells, ["billing", "paused", "-", "2", "?", "?", "0"]);
        let rows = partition_rows(&as_group(&found));
        assert_eq!(rows[0].cells, ["billing", "orders/0", "-", "5", "9", "4", "41s", "0"]);
        assert_eq!(rows[1].cells[2..], ["-", "-", "-", "?", "?", "-"]);
        found.partitions.pop();
        assert_eq!(queue_row(&found).json["lag_records"], 1_204);
    }
}
