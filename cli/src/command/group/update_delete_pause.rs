//! The `group update`, `group delete`, `group pause` and `group resume` commands.

use resources::model::ResourceKind;
use serde_json::json;
use wire::pb;

use super::super::queue::extended_properties::ExtendedQueueProperties;
use super::super::queue::output_format as queue;
use super::args::QueueUpdateArgs;
use super::group_kind_lookup::{GroupScope, reject_subscriptions};
use super::output_format::{GROUPS, group_row};
use crate::command::revocation_warning::{resource_ref, with_owner_warning};
use crate::context::{CommandContext, millis};
use crate::error_hints::shell_quote;
use crate::exit_codes::CommandFailure;
use crate::output::{CommandOutput, Row};
use crate::stderr_messages;

pub(super) async fn update(context: &CommandContext, args: &QueueUpdateArgs) -> Result<(), CommandFailure> {
    let settings = pb::QueueSettings {
        topics: args.topics.clone(),
        lease_ms: args.lease.map(millis),
        ..args.rules.settings()
    };
    let options = args.rules.options();
    if settings == pb::QueueSettings::default() && options.is_none() {
        return Err(CommandFailure::usage(
            "no changes specified",
            "for example --lease 1m or --max-attempts 5",
        ));
    }
    let mut request = pb::PutQueueRequest::default();
    (request.name, request.exists, request.dry_run) = (args.name.clone(), true, args.dry_run);
    (request.settings, request.options) = (Some(settings), options);
    let admin = context.client()?.queues();
    let details = Box::pin(admin.put_queue(context.log_request("Queues/PutQueue", request))).await?;
    let (described, extended) = ExtendedQueueProperties::split(details);
    stderr_messages::warn(&described.warnings);
    let mut row = extended.add_settings(Row::from_json(&GROUPS, queue::summary_json(&described)));
    row.add("dry_run", json!(args.dry_run));
    let next = format!("altair-cli queue describe {}", shell_quote(&args.name).unwrap_or_default());
    context.out.show(CommandOutput::single(&GROUPS, row).suggest_next("changed", args.dry_run, next))
}

pub(super) async fn delete(
    context: &CommandContext,
    scope: GroupScope,
    names: &[String],
    yes: bool,
    dry_run: bool,
) -> Result<(), CommandFailure> {
    if scope == GroupScope::Queues {
        reject_subscriptions(context, names).await?;
    }
    if !dry_run {
        let question = format!("delete {} and all committed offsets", names.join(", "));
        stderr_messages::confirm(
            &question,
            yes,
            "use --dry-run to check whether the deletion would succeed",
        )?;
    }
    let client = context.client()?;
    let (groups, queues) = (client.groups(), client.queues());
    let by_mode = scope.resolve(context, names).await?;
    let delete = async |name: &str| {
        if by_mode.is_queue(name) {
            let request = pb::DeleteQueueRequest { name: name.to_owned(), dry_run };
            let change = Box::pin(queues.delete_queue(context.log_request("Queues/DeleteQueue", request)));
            let deleted = Vec::from_iter((!dry_run).then(|| resource_ref(ResourceKind::Queue, name)));
            with_owner_warning(context, deleted, change).await?;
        } else {
            let request = pb::DeleteGroupRequest { group_id: name.to_owned(), dry_run };
            groups.delete_group(context.log_request("Groups/DeleteGroup", request)).await?;
        }
        let state = if dry_run { "could be deleted" } else { "deleted" };
        let json = json!({ "group_id": name, "state": state, "deleted": !dry_run, "dry_run": dry_run });
        Ok(Row::from_json(&GROUPS, json))
    };
    context.show_each(&GROUPS, names, delete).await
}

pub(super) async fn pause(
    context: &CommandContext,
    scope: GroupScope,
    names: &[String],
    paused: bool,
) -> Result<(), CommandFailure> {
    let client = context.client()?;
    let (groups, queues) = (client.groups(), client.queues());
    let by_mode = scope.resolve(context, names).await?;
    for name in &by_mode.streams {
        let request = pb::PauseGroupRequest { group_id: name.clone(), paused };
        groups.pause_group(context.log_request("Groups/PauseGroup", request)).await?;
    }
    let mut rows = Vec::new();
    if !by_mode.streams.is_empty() {
        let request = pb::DescribeGroupsRequest { group_ids: by_mode.streams, lag: false };
        let described =
            groups.describe_groups(context.log_request("Groups/DescribeGroups", request)).await?.groups;
        let summaries = described.into_iter().filter_map(|group| group.summary);
        rows.extend(summaries.map(|group| group_row(&group)));
    }
    for name in by_mode.queues {
        let request = pb::PauseQueueRequest { name, paused };
        let described = queues.pause_queue(context.log_request("Queues/PauseQueue", request)).await?;
        rows.push(Row::from_json(&GROUPS, queue::summary_json(&described)));
    }
    let noun = if scope == GroupScope::Queues { "queue" } else { "group" };
    let next = format!("next: altair-cli {noun} resume {}", names.join(" "));
    context.out.show(CommandOutput::list(&GROUPS, rows).note_if(paused, next))
}
