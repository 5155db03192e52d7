//! The `cron` command: manages the schedules that write a record to a topic at every tick.

pub(crate) mod args;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use resources::model::ResourceKind;
use serde_json::json;
use wire::collect_map::CollectMap;
use wire::pb;

use self::args::{CronCommand, CronDefinitionArgs};
use super::format_helpers::non_empty;
use super::record_format::format_preview;
use super::set_by::SetBy;
use crate::command::revocation_warning::{resource_ref, with_owner_warning};
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::output::{CommandOutput, Row, kind};
use crate::terminal_escaping::escape_line;
use crate::value_syntax::{format_duration_ms, time_text};

kind! {
    CRONS = "crons" [
        name "NAME", topic "TOPIC", schedule "SCHEDULE", time_zone "TIME ZONE", state "STATE",
        "NEXT" = cron.next_ticks_ms.first().map_or_else(|| "-".to_owned(), |ms| time_text(*ms)),
        last_tick_ms "LAST" Time, skipped_ticks "SKIPPED" Number, set_by "SET BY"
    ] cron_row(cron: &pb::Cron, settings: &pb::CronSettings)
    name: "string", "name of the schedule" = cron.name;
    id: "string", "distinguishes the schedule from an earlier one with the same name" = cron.id;
    version: "number", "starts at 1, and increases with every change" = cron.version;
    topic: "string", "topic that receives the records" = settings.topic;
    schedule: "string", "the expression" = settings.schedule;
    time_zone: "string", "time zone of the expression" = settings.time_zone;
    key: "string or null", "key of each record, if it is valid UTF-8" = text(settings.key.as_ref());
    key_base64: "string or null", "the key, if it is not valid UTF-8" = base64(settings.key.as_ref());
    value: "string or null", "value of each record, if it is valid UTF-8" = text(settings.value.as_ref());
    value_base64: "string or null", "the value, if it is not valid UTF-8" = base64(settings.value.as_ref());
    headers: "object", "headers of each record" = settings.headers;
    ttl_ms: "number", "time after its tick at which a record expires; 0 if the queue decides" = settings.ttl_ms;
    catch_up_ms: "number", "missed ticks within this time are still written" = settings.catch_up_ms;
    state: "string", "active, paused, or read-only while mirroring makes the topic read-only" = cron.state;
    next_ticks_ms: "array", "next five ticks in milliseconds since the Unix epoch" = cron.next_ticks_ms;
    last_tick_ms: "number or null", "last tick that was written" = cron.last_tick_ms;
    skipped_ticks: "number", "ticks that were skipped while the schedule was not paused" = cron.skipped_ticks;
    skip_reason: "string or null", "why ticks were skipped; null once a later one is written on time" = non_empty(&cron.skip_reason);
    set_by: "string or null", "list and describe: user who last set the topic";
    deleted: "boolean", "delete: true if the schedule was deleted";
}

kind! {
    TRIGGERED = "records" [topic "TOPIC", partition "PARTITION" Number, offset "OFFSET" Number]
    triggered_row(record: &pb::TriggerCronResponse)
    topic: "string", "topic of the record" = record.topic;
    partition: "number", "partition of the record" = record.partition;
    offset: "number", "offset of the record" = record.offset;
}

pub(crate) async fn run(context: &CommandContext, command: CronCommand) -> Result<(), CommandFailure> {
    context.out.exit_if_field_help(if matches!(command, CronCommand::Trigger { .. }) {
        &TRIGGERED
    } else {
        &CRONS
    })?;
    let crons = context.client()?.crons();
    let set_paused = async |name: &str, paused: bool| {
        let request = pb::PauseCronRequest { name: name.to_owned(), paused };
        Ok(row(&crons.pause_cron(context.log_request("Crons/PauseCron", request)).await?))
    };
    match command {
        CronCommand::Create { definition, paused } => {
            let pb::UpdateCronRequest { name, settings, dry_run, .. } = update_request(definition);
            let request = pb::CreateCronRequest { name, settings, paused, dry_run };
            let cron = crons.create_cron(context.log_request("Crons/CreateCron", request)).await?;
            let next = format!("altair-cli cron trigger {}", cron.name);
            context.out.show(details(&cron, None).suggest_next("created", dry_run, next))
        }
        CronCommand::Update { definition, reset } => {
            let mut request = update_request(definition);
            request.fields.extend(reset.iter().map(|name| name.replace("ttl", "ttl_ms")));
            if request.fields.is_empty() {
                return Err(CommandFailure::usage(
                    "no change specified",
                    "for example --schedule '0 3 * * *'",
                ));
            }
            let (next, dry_run) = (format!("altair-cli cron describe {}", request.name), request.dry_run);
            let cron = crons.update_cron(context.log_request("Crons/UpdateCron", request)).await?;
            context.out.show(details(&cron, None).suggest_next("changed", dry_run, next))
        }
        CronCommand::List { topic, watch } => context.watch(&watch, || list(context, topic.as_deref())).await,
        CronCommand::Describe { name } => {
            let request = context.log_request("Crons/DescribeCron", pb::DescribeCronRequest { name });
            let cron = crons.describe_cron(request).await?;
            context.out.show(details(&cron, Some(&SetBy::for_crons(context).await?)))
        }
        CronCommand::Pause(args) => {
            context.show_each(&CRONS, &args.names, async |name: &str| set_paused(name, true).await).await
        }
        CronCommand::Resume(args) => {
            context.show_each(&CRONS, &args.names, async |name: &str| set_paused(name, false).await).await
        }
        CronCommand::Trigger { name } => {
            let request = context.log_request("Crons/TriggerCron", pb::TriggerCronRequest { name });
            context
                .out
                .show(CommandOutput::single(&TRIGGERED, triggered_row(&crons.trigger_cron(request).await?)))
        }
        CronCommand::Delete { names, dry_run } => {
            let delete = async |name: &str| {
                let request = pb::DeleteCronRequest { name: name.to_owned(), dry_run };
                let change = Box::pin(crons.delete_cron(context.log_request("Crons/DeleteCron", request)));
                let deleted = Vec::from_iter((!dry_run).then(|| resource_ref(ResourceKind::Cron, name)));
                let mut row = row(&with_owner_warning(context, deleted, change).await?);
                row.add("deleted", json!(!dry_run));
                Ok(row.with_cells(
                    &CRONS,
                    [("STATE", if dry_run { "would be deleted" } else { "deleted" }.to_owned())],
                ))
            };
            context.show_each(&CRONS, &names.names, delete).await
        }
    }
}

async fn list(context: &CommandContext, topic: Option<&str>) -> Result<(), CommandFailure> {
    let crons = context.client()?.crons().list().await?;
    let set_by = SetBy::for_crons(context).await?;
    let mut rows: Vec<Row> = crons.iter().map(|cron| set_by.add_to_row(&CRONS, row(cron))).collect();
    rows.retain(|row| topic.is_none_or(|topic| row.json["topic"] == topic));
    let empty =
        "no cron schedules; next: altair-cli cron create sweep --topic chores --schedule '@every 10s'";
    context.out.show(CommandOutput::list(&CRONS, rows).note_if_empty(empty))
}

/// The request that changes exactly the given settings.
fn update_request(args: CronDefinitionArgs) -> pb::UpdateCronRequest {
    let (key, value) =
        (args.key.map(Bytes::from).or(args.key_base64), args.value.map(Bytes::from).or(args.value_base64));
    let given = [
        ("topic", args.topic.is_some()),
        ("schedule", args.schedule.is_some()),
        ("time_zone", args.time_zone.is_some()),
        ("key", key.is_some()),
        ("value", value.is_some()),
        ("headers", !args.headers.is_empty()),
        ("ttl_ms", args.ttl.is_some()),
        ("catch_up_ms", args.catch_up.is_some()),
    ];
    let settings = pb::CronSettings {
        topic: args.topic.unwrap_or_default(),
        schedule: args.schedule.unwrap_or_default(),
        time_zone: args.time_zone.unwrap_or_default(),
        key,
        value,
        headers: args.headers.into_iter().collect_map(),
        ttl_ms: args.ttl.unwrap_or(0),
        catch_up_ms: args.catch_up,
    };
    let fields =
        given.into_iter().filter(|(_, is_given)| *is_given).map(|(name, _)| name.to_owned()).collect();
    pb::UpdateCronRequest { name: args.name, settings: Some(settings), fields, dry_run: args.dry_run }
}

fn row(cron: &pb::Cron) -> Row {
    cron_row(cron, &cron.settings.clone().unwrap_or_default())
}

fn details(cron: &pb::Cron, set_by: Option<&SetBy>) -> CommandOutput {
    let settings = cron.settings.clone().unwrap_or_default();
    // An interval is the same in every time zone.
    let schedule = match settings.schedule.starts_with("@every") {
        true => settings.schedule,
        false => format!("{} in {}", settings.schedule, settings.time_zone),
    };
    let mut lines = vec![
        ("cron", format!("{} ({})", cron.name, cron.state)),
        ("topic", settings.topic),
        ("schedule", schedule),
        ("key", format_preview(settings.key.as_ref())),
        ("value", format_preview(settings.value.as_ref())),
    ];
    lines.extend(
        settings
            .headers
            .iter()
            .map(|(name, value)| ("header", format!("{name}={value}").escape_debug().to_string())),
    );
    lines.extend((settings.ttl_ms > 0).then(|| ("ttl", format_duration_ms(settings.ttl_ms))));
    lines.extend(settings.catch_up_ms.map(|ms| ("catch-up", format_duration_ms(ms))));
    let mut row = row(cron);
    if let Some(set_by) = set_by {
        lines.extend(set_by.user(&cron.name).map(|user| ("set by", escape_line(user).into_owned())));
        row = set_by.add_to_row(&CRONS, row);
    }
    lines.extend(cron.last_tick_ms.map(|ms| ("last tick", time_text(ms))));
    let reason = non_empty(&cron.skip_reason)
        .map(|reason| format!(", most recently because {reason}"))
        .unwrap_or_default();
    lines.extend((cron.skipped_ticks > 0).then(|| ("skipped", format!("{}{reason}", cron.skipped_ticks))));
    let labels = std::iter::once("next ticks").chain(std::iter::repeat(""));
    lines.extend(labels.zip(cron.next_ticks_ms.iter().map(|ms| time_text(*ms))));
    let lines: Vec<String> = lines.into_iter().map(|(label, text)| format!("{label:<12}{text}")).collect();
    CommandOutput::single(&CRONS, row).detail(lines.join("\n"))
}

fn text(bytes: Option<&Bytes>) -> Option<&str> {
    std::str::from_utf8(bytes?).ok()
}

fn base64(bytes: Option<&Bytes>) -> Option<String> {
    bytes.filter(|_| text(bytes).is_none()).map(|bytes| BASE64_STANDARD.encode(bytes))
}
