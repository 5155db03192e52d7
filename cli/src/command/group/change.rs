//! The `group update`, `group delete`, `group pause` and `group resume` commands.

use serde_json::json;
use wire::pb;

use super::super::queue::shown as queue;
use super::args::GroupUpdate;
use super::modes::Named;
use super::shown::{GROUPS, group_row};
use crate::advice::word;
use crate::context::{Context, millis};
use crate::exit::Failure;
use crate::output::{Row, View};
use crate::terminal;

pub(super) async fn update(context: &Context, args: &GroupUpdate) -> Result<(), Failure> {
    let settings = pb::QueueSettings {
        topics: args.topics.clone(),
        lease_ms: args.lease.map(millis),
        ..args.rules.settings()
    };
    if settings == pb::QueueSettings::default() {
        return Err(Failure::usage("no changes specified", "for example --lease 1m or --max-attempts 5"));
    }
    let request =
        pb::UpdateQueueRequest { name: args.name.clone(), settings: Some(settings), dry_run: args.dry_run };
    let admin = context.client()?.queues();
    let found = admin.update_queue(context.call("Queues/UpdateQueue", request)).await?;
    let mut row = Row::of(&GROUPS, queue::summary_json(&found));
    row.add("dry_run", json!(args.dry_run));
    let next = format!("altair-cli group describe {}", word(&args.name).unwrap_or_default());
    context.out.show(View::one(&GROUPS, row).next("changed", args.dry_run, next))
}

pub(super) async fn delete(
    context: &Context,
    names: &[String],
    yes: bool,
    dry_run: bool,
) -> Result<(), Failure> {
    if !dry_run {
        let question = format!("delete {} and all committed offsets", names.join(", "));
        terminal::confirm(&question, yes, "use --dry-run to check whether the deletion would succeed")?;
    }
    let client = context.client()?;
    let (groups, queues) = (client.groups(), client.queues());
    let named = Named::of(context, names).await?;
    let delete = async |name: &str| {
        if named.is_queue(name) {
            let request = pb::DeleteQueueRequest { name: name.to_owned(), dry_run };
            queues.delete_queue(context.call("Queues/DeleteQueue", request)).await?;
        } else {
            let request = pb::DeleteGroupRequest { group_id: name.to_owned(), dry_run };
            groups.delete_group(context.call("Groups/DeleteGroup", request)).await?;
        }
        let state = if dry_run { "could be deleted" } else { "deleted" };
        let json = json!({ "group_id": name, "state": state, "deleted": !dry_run, "dry_run": dry_run });
        Ok(Row::of(&GROUPS, json))
    };
    context.show_each(&GROUPS, names, delete).await
}

pub(super) async fn pause(context: &Context, names: &[String], paused: bool) -> Result<(), Failure> {
    let client = context.client()?;
    let (groups, queues) = (client.groups(), client.queues());
    let named = Named::of(context, names).await?;
    for name in &named.streams {
        let request = pb::PauseGroupRequest { group_id: name.clone(), paused };
        groups.pause_group(context.call("Groups/PauseGroup", request)).await?;
    }
    let mut rows = Vec::new();
    if !named.streams.is_empty() {
        let request = pb::DescribeGroupsRequest { group_ids: named.streams, lag: false };
        let found = groups.describe_groups(context.call("Groups/DescribeGroups", request)).await?.groups;
        let summaries = found.into_iter().filter_map(|group| group.summary);
        rows.extend(summaries.map(|group| group_row(&group)));
    }
    for name in named.queues {
        let request = pb::PauseQueueRequest { name, paused };
        let found = queues.pause_queue(context.call("Queues/PauseQueue", request)).await?;
        rows.push(Row::of(&GROUPS, queue::summary_json(&found)));
    }
    let next = format!("next: altair-cli group resume {}", names.join(" "));
    context.out.show(View::list(&GROUPS, rows).note_if(paused, next))
}
