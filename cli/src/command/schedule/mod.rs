//! The `schedule` command: lists and cancels delayed records.

pub(crate) mod args;

use serde_json::json;
use wire::pb;

use self::args::Schedule;
use super::record::{brief, contents_json};
use crate::context::Context;
use crate::convert::counted;
use crate::exit::Failure;
use crate::output::{Row, View, kind};

/// Maximum number of records per response. Each one is returned in full.
const AT_ONCE: usize = 100;

kind! {
    SCHEDULED = "scheduled" [
        id "ID", topic "TOPIC", deliver_at_ms "DUE" Time, "KEY" = brief(record(waiting).key.as_ref()),
        "VALUE" = brief(record(waiting).value.as_ref()), error "ERROR"
    ] row(waiting: &pb::ScheduledRecord)
    id: "string", "schedule ID, as accepted by schedule cancel" = waiting.id;
    topic: "string", "destination topic" = waiting.topic;
    deliver_at_ms: "number", "delivery time in milliseconds since the Unix epoch" = waiting.deliver_at_ms;
    record: "object", "key, value, headers, timestamp_ms; accepted by produce --format json"
        = contents_json(&record(waiting));
    error: "string", "reason why the topic rejects the record, which stays scheduled until it is accepted or cancelled; \
         otherwise null"
        = Some(&waiting.error).filter(|error| !error.is_empty());
    cancelled: "boolean", "cancel: true if the record was cancelled";
}

pub(crate) async fn run(context: &Context, command: Schedule) -> Result<(), Failure> {
    context.out.explained(&SCHEDULED)?;
    match command {
        Schedule::List { topic, count, watch } => {
            context.watch(&watch, || list(context, topic.as_deref().unwrap_or_default(), count)).await
        }
        Schedule::Cancel { ids } => cancel(context, &ids).await,
    }
}

async fn list(context: &Context, topic: &str, count: usize) -> Result<(), Failure> {
    let queues = context.client()?.queues();
    let (mut rows, mut after) = (Vec::new(), String::new());
    let waiting = loop {
        let limit = (count - rows.len()).clamp(1, AT_ONCE);
        let request = pb::ListScheduledRequest {
            topic: topic.to_owned(),
            limit: u32::try_from(limit).unwrap_or(u32::MAX),
            after,
        };
        let answer = queues.list_scheduled(context.call("Queues/ListScheduled", request)).await?;
        rows.extend(answer.records.iter().take(count - rows.len()).map(row));
        if answer.next.is_empty() || rows.len() >= count {
            break answer.waiting;
        }
        after = answer.next;
    };
    let listed = rows.len() as u64;
    let none = "no delayed records; next: altair-cli produce orders --delay 10m hello";
    let is_none = listed == 0 && count > 0;
    let has_more = !is_none && topic.is_empty() && waiting > listed;
    let more = format!("{} scheduled in total", counted(waiting, "record"));
    context.out.show(View::list(&SCHEDULED, rows).note_if(is_none, none).note_if(has_more, more))
}

fn record(waiting: &pb::ScheduledRecord) -> pb::Record {
    waiting.record.clone().unwrap_or_default()
}

async fn cancel(context: &Context, ids: &[String]) -> Result<(), Failure> {
    let queues = context.client()?.queues();
    let cancel = async |id: &str| {
        let request = pb::CancelScheduledRequest { id: id.to_owned() };
        queues.cancel_scheduled(context.call("Queues/CancelScheduled", request)).await?;
        let json = json!({ "id": id, "cancelled": true });
        Ok(Row::with(&SCHEDULED, json, [("DUE", "cancelled".to_owned())]))
    };
    context.show_each(&SCHEDULED, ids, cancel).await
}
