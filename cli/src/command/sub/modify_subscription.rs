//! The `sub` commands that modify subscriptions: create, update, rotate-secret, pause, resume and delete.

use std::io::{self, Write};
use std::time::Duration;

use resources::model::ResourceKind;
use serde_json::json;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use super::super::queue::extended_properties::ExtendedQueueProperties;
use super::super::queue::lookups::missing_topics_note;
use super::args::{
    DeliveryOrderArg, SubscriptionCreateArgs, SubscriptionUpdateArgs, WebhookHttpSettingsArgs,
};
use super::output_format::{SUBSCRIPTIONS, changed_row};
use super::webhook_headers;
use crate::command::group::name_conflict;
use crate::command::revocation_warning::{resource_ref, with_owner_warning};
use crate::context::{CommandContext, millis};
use crate::error_hints::shell_quote;
use crate::exit_codes::CommandFailure;
use crate::output::{CommandOutput, OutputFormat, Row};
use crate::stderr_messages;
use crate::value_syntax;

/// A one-line explanation of how an endpoint verifies the signature of a request.
const SIGNATURE_HELP: &str = "the webhook-signature header is \"v1,\" followed by the base64-encoded HMAC-SHA256 of \
     ID.TIMESTAMP.BODY (from the webhook-id and webhook-timestamp headers); the key is the base64-decoded \
     part of the secret after whsec_";

pub(super) async fn create(
    context: &CommandContext,
    args: &SubscriptionCreateArgs,
) -> Result<(), CommandFailure> {
    let settings = pb::QueueSettings {
        topics: args.topics.clone(),
        mode: args.order_by.map(DeliveryOrderArg::mode),
        start: args.from.map(value_syntax::value_name),
        push: Some(push_settings(
            destination_url(&args.url, &args.to),
            args.rules.requests_per_second(),
            &args.requests,
        )?),
        ..args.rules.settings()
    };
    let options = args.rules.subscription_options(args.requests.log_topic.as_deref());
    let mut request = pb::PutQueueRequest::default();
    (request.name, request.exists, request.dry_run) = (args.name.clone(), false, args.dry_run);
    (request.settings, request.options) = (Some(settings), options);
    context.log_request("Queues/PutQueue", (redact_header_values(&request.settings), &request.options));
    let details = name_conflict::create_queue(context, request).await?;
    let (subscription, extended) = ExtendedQueueProperties::split(details);
    stderr_messages::warn(&subscription.warnings);
    warn_if_settings_ignored(&args.requests, &subscription);
    if let Some(missing) = missing_topics_note(context, &args.topics).await {
        stderr_messages::note(&missing);
    }
    let mut row = extended.add_settings(changed_row(&subscription));
    if args.dry_run {
        row.add("dry_run", json!(true));
        let note = "nothing was created; run again without --dry-run to apply";
        return context.out.show(CommandOutput::single(&SUBSCRIPTIONS, row).note(note));
    }
    show_secrets(context, &subscription, row)
}

pub(super) async fn update(
    context: &CommandContext,
    args: &SubscriptionUpdateArgs,
) -> Result<(), CommandFailure> {
    let push = pb::PushSettings {
        only_these_headers: args.no_headers,
        ..push_settings(
            destination_url(&args.url, &args.to),
            args.rules.requests_per_second(),
            &args.requests,
        )?
    };
    let settings = pb::QueueSettings {
        topics: args.topics.clone(),
        push: Some(push).filter(|push| *push != pb::PushSettings::default()),
        ..args.rules.settings()
    };
    let options = args.rules.subscription_options(args.requests.log_topic.as_deref());
    if settings == pb::QueueSettings::default() && options.is_none() {
        return Err(CommandFailure::usage(
            "no changes specified",
            "for example --url, --to, --rate or --max-attempts",
        ));
    }
    // Setting a destination turns a queue into a subscription.
    if args.url.is_none() && args.to.is_none() {
        reject_plain_queue(context, &args.name).await?;
    }
    let changes_endpoint = settings.push.is_some() && !args.dry_run;
    let changed = Vec::from_iter(changes_endpoint.then(|| resource_ref(ResourceKind::Queue, &args.name)));
    let mut request = pb::PutQueueRequest::default();
    (request.name, request.exists, request.dry_run) = (args.name.clone(), true, args.dry_run);
    (request.settings, request.options) = (Some(settings), options);
    context.log_request("Queues/PutQueue", (redact_header_values(&request.settings), &request.options));
    let queues = context.client()?.queues();
    let details = with_owner_warning(context, changed, Box::pin(queues.put_queue(request))).await?;
    let (subscription, extended) = ExtendedQueueProperties::split(details);
    stderr_messages::warn(&subscription.warnings);
    warn_if_settings_ignored(&args.requests, &subscription);
    let mut row = extended.add_settings(changed_row(&subscription));
    // Setting a webhook URL for the first time also generates a signing secret.
    if !subscription.secrets.is_empty() {
        return show_secrets(context, &subscription, row);
    }
    row.add("dry_run", json!(args.dry_run));
    let next = format!("altair-cli sub test {}", shell_quote(&args.name).unwrap_or_default());
    context.out.show(CommandOutput::single(&SUBSCRIPTIONS, row).suggest_next("changed", args.dry_run, next))
}

/// Warns if the broker ignored settings because it is too old to support them.
fn warn_if_settings_ignored(args: &WebhookHttpSettingsArgs, subscription: &pb::QueueDescription) {
    let uses_newer_flags =
        args.max_in_flight.is_some() || args.connect_timeout.is_some() || args.probe_every.is_some();
    let push = subscription.settings.as_ref().and_then(|settings| settings.push.as_ref());
    if args.decode && push.is_none_or(|push| push.decode.is_none()) {
        stderr_messages::note("warning: the broker is too old to support --decode");
    }
    if uses_newer_flags && push.is_none_or(|push| push.probe_every_ms.is_none()) {
        stderr_messages::note(
            "warning: the broker is too old to support --max-in-flight, --connect-timeout and \
                 --probe-every",
        );
    }
}

/// Returns the destination URL for the request. A route to a topic is encoded as `topic:<name>`.
fn destination_url(url: &Option<String>, topic: &Option<String>) -> Option<String> {
    url.clone().or_else(|| topic.as_ref().map(|topic| format!("topic:{topic}")))
}

fn push_settings(
    url: Option<String>,
    rate: Option<u32>,
    args: &WebhookHttpSettingsArgs,
) -> Result<pb::PushSettings, CommandFailure> {
    let WebhookHttpSettingsArgs {
        batch,
        log_topic: _,
        request_timeout,
        max_in_flight,
        connect_timeout,
        probe_every,
        decode,
        no_decode,
        headers: _,
        header_env: _,
    } = *args;
    Ok(pb::PushSettings {
        url,
        headers: webhook_headers::read(args, |name| std::env::var(name).ok())?,
        batch,
        rate,
        timeout_ms: request_timeout.map(millis),
        only_these_headers: false,
        decode: (decode || no_decode).then_some(decode),
        max_in_flight,
        connect_timeout_ms: connect_timeout.map(millis),
        probe_every_ms: probe_every
            .map(|interval| if interval.is_zero() { 0 } else { millis(interval).max(1) }),
    })
}

/// Prints a subscription with the signing secrets from the response. With `-o value`, prints only the
/// secrets, for scripts.
fn show_secrets(
    context: &CommandContext,
    subscription: &pb::QueueDescription,
    row: Row,
) -> Result<(), CommandFailure> {
    let name = shell_quote(&subscription.name).unwrap_or_default();
    if subscription.secrets.is_empty() {
        // A route to a topic has no signing secret.
        let next = format!("next: altair-cli sub describe {name}");
        return context.out.show(CommandOutput::single(&SUBSCRIPTIONS, row).note(next));
    }
    match context.chosen_format() {
        Some(OutputFormat::Value) => {
            let mut out = io::stdout().lock();
            writeln!(out, "{}", subscription.secrets.join("\n"))?;
            return Ok(out.flush()?);
        }
        Some(OutputFormat::Name) => stderr_messages::note(&format!(
            "the signing secret is not printed in this format; to generate a new one: altair-cli sub \
                 rotate-secret {name}"
        )),
        _ => {}
    }
    let detail =
        format!("subscription {}\nsigning secret {}", subscription.name, subscription.secrets.join("\n"));
    context.out.show(
        CommandOutput::single(&SUBSCRIPTIONS, row)
            .detail(detail)
            .note("the secret is not shown again: store the secret where the endpoint can read it")
            .note(format!("to verify a request: {SIGNATURE_HELP}"))
            .note(format!("next: altair-cli sub test {name}")),
    )
}

/// Returns the settings with header values redacted for `-v` output, because the values may be secrets.
fn redact_header_values(settings: &Option<pb::QueueSettings>) -> Option<pb::QueueSettings> {
    let mut settings = settings.clone();
    let push = settings.as_mut().and_then(|settings| settings.push.as_mut());
    for value in push.into_iter().flat_map(|push| push.headers.values_mut()) {
        "…".clone_into(value);
    }
    settings
}

pub(super) async fn rotate_secret(
    context: &CommandContext,
    name: String,
    overlap: Duration,
) -> Result<(), CommandFailure> {
    if overlap.is_zero() {
        return Err(CommandFailure::usage(
            "--overlap must be greater than 0: the endpoint could not verify the signatures of \
                 in-flight requests",
            "allow time to update the endpoint, for example --overlap 1m",
        ));
    }
    let request =
        pb::RotateSecretRequest { name, overlap_ms: u64::try_from(overlap.as_millis()).unwrap_or(u64::MAX) };
    let queues = context.client()?.queues();
    let subscription = queues.rotate_secret(context.log_request("Queues/RotateSecret", request)).await?;
    stderr_messages::warn(&subscription.warnings);
    show_secrets(context, &subscription, changed_row(&subscription))
}

pub(super) async fn pause(
    context: &CommandContext,
    names: &[String],
    paused: bool,
) -> Result<(), CommandFailure> {
    let queues = context.client()?.queues();
    let pause = async |name: &str| {
        let request = pb::PauseQueueRequest { name: name.to_owned(), paused };
        Ok(changed_row(&queues.pause_queue(context.log_request("Queues/PauseQueue", request)).await?))
    };
    let (rows, outcome) = context.for_each_name(names, pause).await;
    if !rows.is_empty() {
        let next = format!("next: altair-cli sub resume {}", names.join(" "));
        context.out.show(CommandOutput::list(&SUBSCRIPTIONS, rows).note_if(paused, next))?;
    }
    outcome
}

/// Queues and subscriptions share their names and RPCs, so a mistaken name could discard a queue's progress.
pub(super) async fn reject_plain_queue(context: &CommandContext, name: &str) -> Result<(), CommandFailure> {
    let request = pb::ListQueuesRequest { filter: name.to_owned(), push_only: false };
    let listed =
        context.client()?.queues().list_queues(context.log_request("Queues/ListQueues", request)).await?;
    let settings =
        listed.queues.into_iter().find(|queue| queue.name == name).and_then(|queue| queue.settings);
    if settings.is_some_and(|settings| settings.push.is_none()) {
        let message = format!("{name:?} is a queue, not a subscription: it has no endpoint");
        let hint = "manage it with `altair-cli group`";
        return Err(ApiError::new(ErrorCode::UnknownGroup, message).hint(hint).into());
    }
    Ok(())
}

pub(super) async fn delete(
    context: &CommandContext,
    names: &[String],
    yes: bool,
    dry_run: bool,
) -> Result<(), CommandFailure> {
    if !dry_run {
        let question = format!("delete {} and stop delivery to the endpoint", names.join(", "));
        stderr_messages::confirm(
            &question,
            yes,
            "use --dry-run to check whether the deletion would succeed",
        )?;
    }
    let queues = context.client()?.queues();
    let delete = async |name: &str| {
        reject_plain_queue(context, name).await?;
        let request = pb::DeleteQueueRequest { name: name.to_owned(), dry_run };
        let change = Box::pin(queues.delete_queue(context.log_request("Queues/DeleteQueue", request)));
        let deleted = Vec::from_iter((!dry_run).then(|| resource_ref(ResourceKind::Queue, name)));
        with_owner_warning(context, deleted, change).await?;
        let state = if dry_run { "could be deleted" } else { "deleted" };
        let json = json!({ "group_id": name, "state": state, "deleted": !dry_run, "dry_run": dry_run });
        Ok(Row::from_json(&SUBSCRIPTIONS, json))
    };
    context.show_each(&SUBSCRIPTIONS, names, delete).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verbose_output_redacts_header_values() {
        let requests = WebhookHttpSettingsArgs {
            headers: vec!["authorization: planted".into()],
            ..WebhookHttpSettingsArgs::default()
        };
        let push = push_settings(None, None, &requests).unwrap();
        assert_eq!(push.headers["authorization"], "planted");
        let settings = Some(pb::QueueSettings { push: Some(push), ..Default::default() });
        let debug_text = format!("{:?}", redact_header_values(&settings));
        assert!(debug_text.contains("authorization") && !debug_text.contains("planted"), "{debug_text}");
    }
}
