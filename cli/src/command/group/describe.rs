//! `group describe`: shows the state, members, partitions and lag of groups.

use std::fmt::Write;

use serde_json::{Value, json};
use wire::pb;

use super::super::queue::{described as described_queues, shown as queue};
use super::super::shown::{behind, checked, records, text, time};
use super::modes::Named;
use super::shown::{GROUPS, group_row, partition_row, state};
use crate::context::Context;
use crate::convert::{counted, time_text};
use crate::exit::Failure;
use crate::output::{Row, View, extend, kind, render};

pub(super) async fn run(context: &Context, names: &[String]) -> Result<(), Failure> {
    let named = Named::of(context, names).await?;
    let streams = described(context, named.streams).await?;
    let queues = described_queues(context, &named.queues).await?;
    let pages = streams.iter().map(page).chain(queues.iter().map(queue::page));
    let page = pages.collect::<Vec<_>>().join("\n\n");
    let queues = queues.iter().map(|found| Row::of(&GROUPS, queue::queue_json(found)));
    context.out.show(View::named(&GROUPS, streams.iter().map(row).chain(queues).collect()).detail(page))
}

/// Returns one row per named consumer group. Fails if any of them does not exist.
pub(super) async fn rows(context: &Context, names: Vec<String>) -> Result<Vec<Row>, Failure> {
    Ok(described(context, names).await?.iter().map(row).collect())
}

/// Describes the named consumer groups, including lag. Fails if any of them does not exist.
pub(super) async fn described(
    context: &Context,
    names: Vec<String>,
) -> Result<Vec<pb::GroupDescription>, Failure> {
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let groups = context.client()?.groups();
    let request = pb::DescribeGroupsRequest { group_ids: names, lag: true };
    let found = groups.describe_groups(context.call("Groups/DescribeGroups", request)).await?.groups;
    for group in &found {
        checked(group.error.clone())?;
    }
    Ok(found)
}

fn row(group: &pb::GroupDescription) -> Row {
    let mut row = group_row(&group.summary.clone().unwrap_or_default());
    let last = group
        .last_rebalance
        .as_ref()
        .map(|last| json!({ "reason": last.reason, "time_ms": time(last.time_ms), "moved": last.moved }));
    // Scripts expect every listed partition without a member to have a committed offset. `group lag` lists
    // the partitions that have neither.
    let known =
        group.partitions.iter().filter(|at| at.committed_offset.is_some() || !at.member_id.is_empty());
    let more = json!({
        "coordinator": group.coordinator_id, "lag_records": group.lag_records, "lag_ms": group.lag_ms,
        "lost_records": group.lost_records, "last_rebalance": last,
        "members": group.members.iter().map(member_json).collect::<Vec<_>>(),
        "partitions": known.map(|at| partition_row(at).json).collect::<Vec<_>>(),
    });
    extend(&mut row.json, more);
    row
}

fn member_json(member: &pb::GroupMember) -> Value {
    json!({
        "member_id": member.member_id, "instance_id": text(&member.instance_id), "client_id": member.client_id,
        "host": member.host, "topics": member.topics, "patterns": member.patterns, "assignor": text(&member.assignor),
        "session_timeout_ms": member.session_timeout_ms, "joined_ms": member.joined_ms, "away": member.away,
        "partitions": member.partitions,
    })
}

kind! {
    MEMBERS = "members" [
        "MEMBER", client_id "CLIENT", host "HOST", partitions "PARTITIONS" Number,
        session_timeout_ms "SESSION" Duration, "JOINED", "TOPICS"
    ]
}

kind! {
    PARTITIONS = "partitions" [
        partition "PARTITION" Place, "MEMBER", committed_offset "COMMITTED" Number, high_watermark "END" Number,
        lag_records "LAG" Count, lag_ms "LAG TIME" Lag
    ]
}

/// Formats the text output of `group describe` for a consumer group.
fn page(group: &pb::GroupDescription) -> String {
    let summary = group.summary.clone().unwrap_or_default();
    let coordinator = group.coordinator_id.map_or_else(|| "unknown".to_owned(), |id| format!("broker {id}"));
    let mut page = format!(
        "group {}   {}\n{}   {}   assignor {}   generation {}   coordinator {coordinator}\nlag {} records",
        summary.group_id,
        state(&summary),
        counted(u64::from(summary.members), "member"),
        counted(u64::from(summary.partitions), "partition"),
        summary.assignor,
        summary.generation,
        records(group.lag_records),
    );
    if group.lag_ms.is_some_and(|ms| ms > 0) {
        let _ = write!(page, ", {}", behind(group.lag_ms));
    }
    if group.lost_records.is_some_and(|lost| lost > 0) {
        let _ = write!(page, "; {} more were removed before they were read", records(group.lost_records));
    }
    // Writing to a String cannot fail.
    let _ = match &group.last_rebalance {
        Some(last) => {
            let when = time(last.time_ms).map(|ms| format!(" at {}", time_text(ms))).unwrap_or_default();
            write!(
                page,
                "\nlast rebalance{when}: {}; {} moved",
                last.reason,
                counted(last.moved.into(), "partition")
            )
        }
        None if summary.generation == 0 => write!(page, "\nno rebalance yet"),
        // Kafka clients assign partitions themselves and do not report a rebalance reason.
        None => Ok(()),
    };
    if !group.members.is_empty() {
        let rows: Vec<Row> = group.members.iter().map(member_row).collect();
        let _ = write!(page, "\n\n{}", render(&MEMBERS, &rows, false));
    }
    if !group.partitions.is_empty() {
        let rows: Vec<Row> = group.partitions.iter().map(|at| assigned_row(group, at)).collect();
        let _ = write!(page, "\n\n{}", render(&PARTITIONS, &rows, false));
    }
    page
}

fn member_row(member: &pb::GroupMember) -> Row {
    let reads: Vec<&str> = member.topics.iter().chain(&member.patterns).map(String::as_str).collect();
    let joined = if member.away { "disconnected".to_owned() } else { time_text(member.joined_ms) };
    let own = [("MEMBER", name_of(member)), ("JOINED", joined), ("TOPICS", reads.join(","))];
    Row::with(&MEMBERS, member_json(member), own)
}

fn assigned_row(group: &pb::GroupDescription, at: &pb::GroupPartition) -> Row {
    let named = |id: &str| {
        let member = group.members.iter().find(|member| member.member_id == id);
        member.map_or_else(|| "-".to_owned(), name_of)
    };
    let mut member = named(&at.member_id);
    if !at.next_member_id.is_empty() {
        let _ = write!(member, " -> {}", named(&at.next_member_id));
    }
    Row::with(&PARTITIONS, partition_row(at).json, [("MEMBER", member)])
}

/// Returns the instance ID of a static member, or the member ID otherwise.
pub(super) fn name_of(member: &pb::GroupMember) -> String {
    text(&member.instance_id).unwrap_or(&member.member_id).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_names_members_partitions_and_why_they_moved() {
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
        let text = page(&group);
        for part in [
            "group billing   rebalancing, paused\n",
            "coordinator broker 2",
            "lag 18,204 records, 41s; 7 more were removed before they were read\n",
            "last rebalance: member \"a\" joined; 4 partitions moved",
            "10.0.0.7",
            "orders.>",
            "orders/3   pod-1 -> -          5    -    ?         ?",
        ] {
            assert!(text.contains(part), "{part:?} in\n{text}");
        }
        let found = queue::tests::described();
        for shown in [row(&group), Row::of(&GROUPS, queue::queue_json(&found))] {
            let Value::Object(json) = shown.json else { panic!("expected a JSON object") };
            assert!(json.keys().all(|key| GROUPS.fields.iter().any(|(name, ..)| name == key)), "{json:?}");
            assert_eq!(shown.cells.len(), GROUPS.columns.len());
        }
    }
}
