//! The `sub` command: manages subscriptions, which are queues whose records the broker delivers to a webhook
//! or routes to another topic.

pub(crate) mod args;
mod modify_subscription;
mod output_format;
mod webhook_headers;

use wire::pb;

use self::args::SubscriptionCommand;
use self::output_format::{SUBSCRIPTIONS, row};
use super::group::queue_seek;
use super::queue::extended_properties::ExtendedQueueProperties;
use super::queue::lookups::describe_queues;
use super::queue::output_format::{ATTEMPTS, attempt_row, format_queue};
use super::set_by::SetBy;
use crate::context::CommandContext;
use crate::exit_codes::{CommandFailure, ERROR};
use crate::output::{CommandOutput, Row};

pub(crate) async fn run(
    context: &CommandContext,
    command: SubscriptionCommand,
) -> Result<(), CommandFailure> {
    let kind = if matches!(command, SubscriptionCommand::Test { .. }) { &ATTEMPTS } else { &SUBSCRIPTIONS };
    if !matches!(command, SubscriptionCommand::Replay(_)) {
        context.out.exit_if_field_help(kind)?;
    }
    match command {
        SubscriptionCommand::Create(args) => modify_subscription::create(context, &args).await,
        SubscriptionCommand::List { filter, watch } => {
            context.watch(&watch, || list(context, filter.as_deref())).await
        }
        SubscriptionCommand::Describe { names, watch } => {
            context.watch(&watch, || describe(context, &names)).await
        }
        SubscriptionCommand::Test { name } => test_endpoint(context, name).await,
        SubscriptionCommand::Pause { names } => modify_subscription::pause(context, &names, true).await,
        SubscriptionCommand::Resume { names } => modify_subscription::pause(context, &names, false).await,
        SubscriptionCommand::Replay(args) => {
            context.out.exit_if_field_help(&queue_seek::SEEKS)?;
            modify_subscription::reject_plain_queue(context, &args.name).await?;
            queue_seek::run(context, &args).await
        }
        SubscriptionCommand::Update(args) => modify_subscription::update(context, &args).await,
        SubscriptionCommand::Delete { names, yes, dry_run } => {
            modify_subscription::delete(context, &names, yes, dry_run).await
        }
        SubscriptionCommand::RotateSecret { name, overlap } => {
            modify_subscription::rotate_secret(context, name, overlap).await
        }
    }
}

/// Returns one row per subscription, including the state of its endpoint.
pub(super) async fn all_rows(context: &CommandContext) -> Result<Vec<Row>, CommandFailure> {
    let (subscriptions, extended) = describe_matching(context, None).await?;
    Ok(subscriptions.iter().zip(&extended).map(full_row).collect())
}

fn full_row((subscription, extended): (&pb::QueueDescription, &ExtendedQueueProperties)) -> Row {
    extended.add_settings_and_status(row(subscription))
}

async fn describe_matching(
    context: &CommandContext,
    filter: Option<&str>,
) -> Result<(Vec<pb::QueueDescription>, Vec<ExtendedQueueProperties>), CommandFailure> {
    let queues = context.client()?.queues();
    let request = pb::ListQueuesRequest { filter: filter.unwrap_or_default().to_owned(), push_only: true };
    let listed = queues.list_queues(context.log_request("Queues/ListQueues", request)).await?.queues;
    let names: Vec<String> = listed.into_iter().map(|queue| queue.name).collect();
    // Only the partition leaders know the state of the endpoints, so describe each subscription.
    describe_queues(context, &names).await
}

async fn list(context: &CommandContext, filter: Option<&str>) -> Result<(), CommandFailure> {
    let (subscriptions, extended) = describe_matching(context, filter).await?;
    let set_by = SetBy::for_queues(context, &subscriptions).await?;
    let rows = subscriptions.iter().zip(&extended).map(full_row);
    let rows = rows.map(|row| set_by.add_to_row(&SUBSCRIPTIONS, row)).collect();
    let empty_message = "no subscriptions; next: altair-cli sub create billing --topic orders --url https://shop.example/orders";
    context.out.show(CommandOutput::list(&SUBSCRIPTIONS, rows).note_if_empty(empty_message))
}

async fn describe(context: &CommandContext, names: &[String]) -> Result<(), CommandFailure> {
    let (subscriptions, extended) = describe_queues(context, names).await?;
    let set_by = SetBy::for_queues(context, &subscriptions).await?;
    let rows = subscriptions.iter().zip(&extended).map(full_row);
    let rows = rows.map(|row| set_by.add_to_row(&SUBSCRIPTIONS, row)).collect();
    let sections = subscriptions
        .iter()
        .zip(&extended)
        .map(|(queue, extended)| set_by.add_to_text(&queue.name, format_queue(queue, extended)));
    let details = sections.collect::<Vec<_>>().join("\n\n");
    context.out.show(CommandOutput::single_or_list(&SUBSCRIPTIONS, rows).detail(details))
}

async fn test_endpoint(context: &CommandContext, name: String) -> Result<(), CommandFailure> {
    let queues = context.client()?.queues();
    let request = pb::TestEndpointRequest { name };
    let attempt = queues.test_endpoint(context.log_request("Queues/TestEndpoint", request)).await?;
    context.out.show(CommandOutput::single(&ATTEMPTS, attempt_row(&attempt)))?;
    if (200..300).contains(&attempt.status) { Ok(()) } else { Err(CommandFailure::Reported(ERROR)) }
}
