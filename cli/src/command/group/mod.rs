//! The `group` command: create, update, list, describe, lag, seek, delete, delete-offsets, pause and resume.

pub(crate) mod args;
mod create;
mod delete_offsets;
mod describe;
mod group_kind_lookup;
mod lag;
pub(super) mod name_conflict;
mod output_format;
mod queue_members;
pub(super) mod queue_seek;
mod seek;
mod update_delete_pause;

use wire::pb;

use self::args::GroupSubcommand;
pub(crate) use self::group_kind_lookup::GroupScope;
use self::output_format::{DELETED_OFFSETS, GROUPS, LAGS, PARTITION_LAGS, SEEKS, group_row};
use self::queue_members::{list_queue_members, with_member_count};
use super::format_helpers::warn_if_stale;
use super::queue::extended_properties::ExtendedQueueProperties;
use super::queue::output_format as queue;
use super::set_by::SetBy;
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::output::{CommandOutput, Row};

pub(crate) async fn run(
    context: &CommandContext,
    command: GroupSubcommand,
    scope: GroupScope,
) -> Result<(), CommandFailure> {
    let kind = match &command {
        GroupSubcommand::Seek(_) => &SEEKS,
        GroupSubcommand::DeleteOffsets(_) => &DELETED_OFFSETS,
        GroupSubcommand::Lag { partitions: true, .. } => &PARTITION_LAGS,
        GroupSubcommand::Lag { .. } => &LAGS,
        _ => &GROUPS,
    };
    context.out.exit_if_field_help(kind)?;
    match command {
        GroupSubcommand::Create(args) => create::run(context, &args).await,
        GroupSubcommand::Update(args) => update_delete_pause::update(context, &args).await,
        GroupSubcommand::List { filter, watch } if scope == GroupScope::Queues => {
            context.watch(&watch, || list_only_queues(context, filter.as_deref())).await
        }
        GroupSubcommand::List { filter, watch } => {
            context.watch(&watch, || list(context, filter.as_deref())).await
        }
        GroupSubcommand::Describe { names, watch } => {
            context.watch(&watch, || describe::run(context, scope, &names)).await
        }
        GroupSubcommand::Lag { names, partitions, watch } => {
            context.watch(&watch, || lag::run(context, &names, partitions)).await
        }
        GroupSubcommand::Seek(args) => seek::run(context, &args).await,
        GroupSubcommand::Delete { names, yes, dry_run } => {
            update_delete_pause::delete(context, scope, &names, yes, dry_run).await
        }
        GroupSubcommand::DeleteOffsets(args) => delete_offsets::run(context, &args).await,
        GroupSubcommand::Pause { names } => update_delete_pause::pause(context, scope, &names, true).await,
        GroupSubcommand::Resume { names } => update_delete_pause::pause(context, scope, &names, false).await,
    }
}

const MAX_DESCRIBED_GROUPS: usize = 10_000;

/// Returns rows for the queues, and for the consumer groups that were active last, with their members and lag.
pub(super) async fn all_rows(context: &CommandContext) -> Result<Vec<Row>, CommandFailure> {
    let request = context.log_request("Groups/ListGroups", pb::ListGroupsRequest::default());
    let mut streams = context.client()?.groups().list_groups(request).await?.groups;
    streams.sort_by_key(|group| (group.members == 0, -group.idle_since_ms));
    streams.truncate(MAX_DESCRIBED_GROUPS);
    streams.sort_by(|group, other| group.group_id.cmp(&other.group_id));
    let names = streams.into_iter().map(|group| group.group_id).collect();
    let queues = group_kind_lookup::list_queues(context, "").await?;
    let queues = queue_rows(context, &queues).await?;
    Ok(describe::rows(context, names).await?.into_iter().chain(queues).collect())
}

async fn list(context: &CommandContext, filter: Option<&str>) -> Result<(), CommandFailure> {
    let filter = filter.unwrap_or_default();
    let groups = context.client()?.groups();
    let request = pb::ListGroupsRequest { filter: filter.to_owned() };
    let response = groups.list_groups(context.log_request("Groups/ListGroups", request)).await?;
    warn_if_stale(response.stale_ms);
    let streams = response.groups.iter().map(group_row);
    let queues = group_kind_lookup::list_queues(context, filter).await?;
    let queues = queue_rows(context, &queues).await?;
    let mut rows: Vec<Row> = streams.chain(queues).collect();
    rows.sort_by(|a, b| a.name.cmp(&b.name));
    let empty_message = "no groups; next: altair-cli consume orders --group billing";
    context.out.show(CommandOutput::list(&GROUPS, rows).note_if_empty(empty_message))
}

async fn list_only_queues(context: &CommandContext, filter: Option<&str>) -> Result<(), CommandFailure> {
    let queues = group_kind_lookup::list_queues(context, filter.unwrap_or_default()).await?;
    let mut rows = queue_rows(context, &queues).await?;
    rows.sort_by(|a, b| a.name.cmp(&b.name));
    let empty_message = "no queues; next: altair-cli queue create billing --topic orders";
    context.out.show(CommandOutput::list(&GROUPS, rows).note_if_empty(empty_message))
}

async fn queue_rows(
    context: &CommandContext,
    queues: &[pb::QueueDescription],
) -> Result<Vec<Row>, CommandFailure> {
    let members = list_queue_members(context, queues).await?;
    let set_by = SetBy::for_queues(context, queues).await?;
    let rows = queues.iter().zip(members).map(|(description, members)| {
        let json = with_member_count(queue::summary_json(description), members.as_deref());
        ExtendedQueueProperties::new(description, set_by.queue_options(&description.name))
            .add_settings(Row::from_json(&GROUPS, json))
    });
    Ok(rows.map(|row| set_by.add_to_row(&GROUPS, row)).collect())
}
