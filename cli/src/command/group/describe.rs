//! `group describe`: shows the state, members, partitions and lag of groups.

use std::fmt::Write;

use serde_json::{Value, json};
use wire::pb;

use super::super::format_helpers::{
    check_item_error, format_record_count, format_time_lag, non_empty, nonzero_time,
};
use super::super::queue::{lookups::describe_queues, output_format as queue};
use super::super::set_by::SetBy;
use super::group_kind_lookup::GroupScope;
use super::output_format::{GROUPS, format_state, group_row, partition_row};
use super::queue_members::list_queue_members;
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::output::{CommandOutput, Row, kind, merge_json, render};
use crate::value_syntax::{pluralize, time_text};

pub(super) async fn run(
    context: &CommandContext,
    scope: GroupScope,
    names: &[String],
) -> Result<(), CommandFailure> {
    let by_mode = scope.resolve(context, names).await?;
    let streams = describe_groups(context, by_mode.streams).await?;
    let (queues, extended) = describe_queues(context, &by_mode.queues).await?;
    let set_by = SetBy::for_queues(context, &queues).await?;
    let mut sections: Vec<String> = streams.iter().map(format_group).collect();
    let mut rows = Vec::with_capacity(queues.len());
    let members = list_queue_members(context, &queues).await?;
    for ((description, extended), members) in queues.iter().zip(&extended).zip(members) {
        let members: Vec<Value> = members.iter().flatten().map(queue_member_json).collect();
        sections.push(set_by.add_to_text(&description.name, queue::format_queue(description, extended)));
        if !members.is_empty() {
            let to_row = |member: &Value| Row::from_json(&QUEUE_MEMBERS, member.clone());
            let table = render(&QUEUE_MEMBERS, &members.iter().map(to_row).collect::<Vec<_>>(), false);
            sections.push(format!("Kafka share consumers:\n{table}"));
        }
        let mut json = queue::queue_json(description);
        merge_json(&mut json, json!({ "member_count": members.len(), "members": members }));
        rows.push(
            set_by.add_to_row(&GROUPS, extended.add_settings_and_status(Row::from_json(&GROUPS, json))),
        );
    }
    let (details, queues) = (sections.join("\n\n"), rows);
    context.out.show(
        CommandOutput::single_or_list(&GROUPS, streams.iter().map(row).chain(queues).collect())
            .detail(details),
    )
}

fn queue_member_json(member: &pb::QueueMember) -> Value {
    json!({ "member_id": member.member_id, "client_id": member.client_id, "host": member.host, "topics": member.topics })
}

kind! {
    QUEUE_MEMBERS = "members" [member_id "MEMBER", client_id "CLIENT", host "HOST", topics "TOPICS"]
}

const MAX_GROUPS_PER_REQUEST: usize = 1_000;

/// Returns one row per named consumer group. Fails if any of them does not exist.
pub(super) async fn rows(context: &CommandContext, names: Vec<String>) -> Result<Vec<Row>, CommandFailure> {
    Ok(describe_groups(context, names).await?.iter().map(row).collect())
}

/// Describes the named consumer groups, including lag. Fails if any of them does not exist.
pub(super) async fn describe_groups(
    context: &CommandContext,
    names: Vec<String>,
) -> Result<Vec<pb::GroupDescription>, CommandFailure> {
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let groups = context.client()?.groups();
    let mut descriptions = Vec::new();
    for names in names.chunks(MAX_GROUPS_PER_REQUEST) {
        let request = pb::DescribeGroupsRequest { group_ids: names.to_vec(), lag: true };
        descriptions.extend(
            groups.describe_groups(context.log_request("Groups/DescribeGroups", request)).await?.groups,
        );
    }
    for group in &descriptions {
        check_item_error(group.error.clone())?;
    }
    Ok(descriptions)
}

fn row(group: &pb::GroupDescription) -> Row {
    let mut row = group_row(&group.summary.clone().unwrap_or_default());
    let last = group.last_rebalance.as_ref().map(
        |last| json!({ "reason": last.reason, "time_ms": nonzero_time(last.time_ms), "moved": last.moved }),
    );
    // Scripts expect every listed partition without a member to have a committed offset. `group lag` lists
    // the partitions that have neither.
    let listed = group
        .partitions
        .iter()
        .filter(|partition| partition.committed_offset.is_some() || !partition.member_id.is_empty());
    let extra_fields = json!({
        "coordinator": group.coordinator_id, "lag_records": group.lag_records, "lag_ms": group.lag_ms,
        "lost_records": group.lost_records, "last_rebalance": last,
        "members": group.members.iter().map(member_json).collect::<Vec<_>>(),
        "partitions": listed.map(|partition| partition_row(partition).json).collect::<Vec<_>>(),
    });
    merge_json(&mut row.json, extra_fields);
    row
}

fn member_json(member: &pb::GroupMember) -> Value {
    json!({
        "member_id": member.member_id, "instance_id": non_empty(&member.instance_id), "client_id": member.client_id,
        "host": member.host, "topics": member.topics, "patterns": member.patterns, "assignor": non_empty(&member.assignor),
        "session_timeout_ms": member.session_timeout_ms, "joined_ms": member.joined_ms, "away": member.away,
        "partitions": member.partitions,
    })
}

kind! {
    MEMBERS = "members" [
        "MEMBER", client_id "CLIENT", host "HOST", partitions "PARTITIONS" Number,
        session_timeout_ms "SESSION TIMEOUT" Duration, "JOINED", "TOPICS"
    ]
}

kind! {
    PARTITIONS = "partitions" [
        partition "PARTITION" TopicPartition, "MEMBER", committed_offset "COMMITTED" Number, high_watermark "END" Number,
        lag_records "LAG" Count, lag_ms "LAG TIME" Lag
    ]
}

/// Formats the text output of `group describe` for a consumer group.
fn format_group(group: &pb::GroupDescription) -> String {
    let summary = group.summary.clone().unwrap_or_default();
    let coordinator = group.coordinator_id.map_or_else(|| "unknown".to_owned(), |id| format!("broker {id}"));
    let mut output = format!(
        "group {}   {}\n{}   {}   assignor {}   generation {}   coordinator {coordinator}\nlag {} records",
        summary.group_id,
        format_state(&summary),
        pluralize(u64::from(summary.members), "member"),
        pluralize(u64::from(summary.partitions), "partition"),
        summary.assignor,
        summary.generation,
        format_record_count(group.lag_records),
    );
    if group.lag_ms.is_some_and(|ms| ms > 0) {
        let _ = write!(output, ", {}", format_time_lag(group.lag_ms));
    }
    if group.lost_records.is_some_and(|lost| lost > 0) {
        let _ = write!(
            output,
            "; {} more records were deleted before the group read them",
            format_record_count(group.lost_records)
        );
    }
    // Writing to a String cannot fail.
    let _ = match &group.last_rebalance {
        Some(last) => {
            let when =
                nonzero_time(last.time_ms).map(|ms| format!(" at {}", time_text(ms))).unwrap_or_default();
            write!(
                output,
                "\nlast rebalance{when}: {}; {} moved",
                last.reason,
                pluralize(last.moved.into(), "partition")
            )
        }
        None if summary.generation == 0 => write!(output, "\nno rebalance yet"),
        // Kafka clients assign partitions themselves and do not report a rebalance reason.
        None => Ok(()),
    };
    if !group.members.is_empty() {
        let rows: Vec<Row> = group.members.iter().map(member_row).collect();
        let _ = write!(output, "\n\n{}", render(&MEMBERS, &rows, false));
    }
    if !group.partitions.is_empty() {
        let rows: Vec<Row> =
            group.partitions.iter().map(|partition| assigned_row(group, partition)).collect();
        let _ = write!(output, "\n\n{}", render(&PARTITIONS, &rows, false));
    }
    output
}

fn member_row(member: &pb::GroupMember) -> Row {
    let subscriptions: Vec<&str> = member.topics.iter().chain(&member.patterns).map(String::as_str).collect();
    let joined = if member.away { "disconnected".to_owned() } else { time_text(member.joined_ms) };
    let cell_overrides =
        [("MEMBER", member_display_name(member)), ("JOINED", joined), ("TOPICS", subscriptions.join(","))];
    Row::from_json_with_cells(&MEMBERS, member_json(member), cell_overrides)
}

fn assigned_row(group: &pb::GroupDescription, partition: &pb::GroupPartition) -> Row {
    let display_name = |id: &str| {
        let member = group.members.iter().find(|member| member.member_id == id);
        member.map_or_else(|| "-".to_owned(), member_display_name)
    };
    let mut member = display_name(&partition.member_id);
    if !partition.next_member_id.is_empty() {
        let _ = write!(member, " -> {}", display_name(&partition.next_member_id));
    }
    Row::from_json_with_cells(&PARTITIONS, partition_row(partition).json, [("MEMBER", member)])
}

/// Returns the instance ID of a static member, or the member ID otherwise.
pub(super) fn member_display_name(member: &pb::GroupMember) -> String {
    non_empty(&member.instance_id).unwrap_or(&member.member_id).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn describe_shows_members_partitions_and_rebalance_reason() {
        let group = pb::GroupDescription {
            summary: Some(pb::GroupSummary {
                group_id: "billing".into(),
                state: "rebalancing".into(),
                paused: true,
                members: 1,
                partitions: 1,
                assignor: "sticky".into(),
                generation: 3,
                ..Default::default()
            }),
            coordinator_id: Some(2),
            lag_records: Some(18_204),
            lag_ms: Some(41_000),
            lost_records: Some(7),
            last_rebalance: Some(pb::LastRebalance {
                reason: "member \"a\" joined".into(),
                time_ms: 0,
                moved: 4,
            }),
            members: vec![pb::GroupMember {
                member_id: "id-1".into(),
                instance_id: "pod-1".into(),
                host: "10.0.0.7".into(),
                session_timeout_ms: 10_000,
                patterns: vec!["orders.>".into()],
                ..Default::default()
            }],
            partitions: vec![pb::GroupPartition {
                topic: "orders".into(),
                partition: 3,
                member_id: "id-1".into(),
                next_member_id: "id-2".into(),
                committed_offset: Some(5),
                ..Default::default()
            }],
            ..Default::default()
        };
        let text = format_group(&group);
        for part in [
            "group billing   rebalancing, paused\n",
            "coordinator broker 2",
            "lag 18,204 records, 41s; 7 more records were deleted before the group read them\n",
            "last rebalance: member \"a\" joined; 4 partitions moved",
            "10.0.0.7",
            "orders.>",
            "orders/3   pod-1 -> -          5    -    ?         ?",
        ] {
            assert!(text.contains(part), "{part:?} in\n{text}");
        }
        let description = queue::tests::sample_queue();
        for group_output in [row(&group), Row::from_json(&GROUPS, queue::queue_json(&description))] {
            let Value::Object(json) = group_output.json else { panic!("expected a JSON object") };
            assert!(json.keys().all(|key| GROUPS.fields.iter().any(|(name, ..)| name == key)), "{json:?}");
            assert_eq!(group_output.cells.len(), GROUPS.columns.len());
        }
    }
}
