//! The `delayed` command: lists and cancels delayed records.

pub(crate) mod args;

use serde_json::json;
use wire::pb;

use self::args::DelayedRecordsCommand;
use super::record_format::{contents_json, format_preview};
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::output::{CommandOutput, Row, kind};
use crate::value_syntax::pluralize;

/// Maximum number of records per response. Each one is returned in full.
const PAGE_SIZE: usize = 100;

kind! {
    SCHEDULED = "scheduled" [
        id "ID", topic "TOPIC", deliver_at_ms "DUE" Time, "KEY" = format_preview(record_contents(scheduled).key.as_ref()),
        "VALUE" = format_preview(record_contents(scheduled).value.as_ref()), error "ERROR"
    ] row(scheduled: &pb::ScheduledRecord)
    id: "string", "schedule ID, as accepted by `delayed cancel`" = scheduled.id;
    topic: "string", "destination topic" = scheduled.topic;
    deliver_at_ms: "number", "delivery time in milliseconds since the Unix epoch" = scheduled.deliver_at_ms;
    record: "object", "key, value, headers, timestamp_ms; accepted by produce --format json"
        = contents_json(&record_contents(scheduled));
    error: "string", "reason why the topic rejects the record, otherwise null; a rejected record stays \
        scheduled until it is accepted or cancelled"
        = Some(&scheduled.error).filter(|error| !error.is_empty());
    cancelled: "boolean", "cancel: true if the record was cancelled";
}

pub(crate) async fn run(
    context: &CommandContext,
    command: DelayedRecordsCommand,
) -> Result<(), CommandFailure> {
    context.out.exit_if_field_help(&SCHEDULED)?;
    match command {
        DelayedRecordsCommand::List { topic, count, watch } => {
            context.watch(&watch, || list(context, topic.as_deref().unwrap_or_default(), count)).await
        }
        DelayedRecordsCommand::Cancel { ids } => cancel(context, &ids).await,
    }
}

async fn list(context: &CommandContext, topic: &str, count: usize) -> Result<(), CommandFailure> {
    let queues = context.client()?.queues();
    let (mut rows, mut after) = (Vec::new(), String::new());
    let total = loop {
        let limit = (count - rows.len()).clamp(1, PAGE_SIZE);
        let request = pb::ListScheduledRequest {
            topic: topic.to_owned(),
            limit: u32::try_from(limit).unwrap_or(u32::MAX),
            after,
        };
        let response = queues.list_scheduled(context.log_request("Queues/ListScheduled", request)).await?;
        rows.extend(response.records.iter().take(count - rows.len()).map(row));
        if response.next.is_empty() || rows.len() >= count {
            break response.waiting;
        }
        after = response.next;
    };
    let listed = rows.len() as u64;
    let empty_message = "no delayed records; next: altair-cli produce orders --delay 10m hello";
    let is_empty = listed == 0 && count > 0;
    let has_more = !is_empty && topic.is_empty() && total > listed;
    let total_note = format!("{} scheduled in total", pluralize(total, "record"));
    context.out.show(
        CommandOutput::list(&SCHEDULED, rows).note_if(is_empty, empty_message).note_if(has_more, total_note),
    )
}

fn record_contents(scheduled: &pb::ScheduledRecord) -> pb::Record {
    scheduled.record.clone().unwrap_or_default()
}

async fn cancel(context: &CommandContext, ids: &[String]) -> Result<(), CommandFailure> {
    let queues = context.client()?.queues();
    let cancel = async |id: &str| {
        let request = pb::CancelScheduledRequest { id: id.to_owned() };
        queues.cancel_scheduled(context.log_request("Queues/CancelScheduled", request)).await?;
        let json = json!({ "id": id, "cancelled": true });
        Ok(Row::from_json_with_cells(&SCHEDULED, json, [("DUE", "never (cancelled)".to_owned())]))
    };
    context.show_each(&SCHEDULED, ids, cancel).await
}
