//! The `message trace` command: shows the delivery history of one record.

pub(crate) mod args;

use serde_json::json;
use wire::error_code::ErrorCode;
use wire::pb;

use self::args::MessageCommand;
use super::format_helpers::{non_empty, nonzero_time};
use super::record_format::{contents_json, contents_text};
use super::schema_conversion::RecordDecoder;
use crate::context::CommandContext;
use crate::exit_codes::{CommandFailure, NOT_FOUND};
use crate::output::{CommandOutput, Row, kind, render};
use crate::stderr_messages;
use crate::terminal_escaping;
use crate::value_syntax::{parse_record_position, time_text};

kind! {
    TRACES = "traces" [time_ms "TIME" Time, group_id "GROUP", "EVENT"]
    topic: "string", "topic of the record";
    partition: "number", "partition of the record";
    offset: "number", "offset of the record in the partition";
    record: "object", "key, value, headers, timestamp_ms";
    steps: "array of object", "events: time_ms (null if unknown), group_id (null for events of the topic itself), description";
}

pub(crate) async fn run(context: &CommandContext, command: MessageCommand) -> Result<(), CommandFailure> {
    let MessageCommand::Trace { record, decode } = command;
    context.out.exit_if_field_help(&TRACES)?;
    let (topic, partition, offset) = parse_record_position(&record)?;
    let request = pb::TraceRecordRequest { topic, partition, offset };
    let client = context.client()?;
    let queues = client.queues();
    let response = match queues.trace_record(context.log_request("Queues/TraceRecord", request.clone())).await
    {
        Err(error) if error.code() == ErrorCode::OffsetOutOfRange => {
            let hint = format!("list the offsets: altair-cli topic describe {}", request.topic);
            stderr_messages::print_error(&error.into_api().hint(hint), None);
            return Err(CommandFailure::Reported(NOT_FOUND));
        }
        response => response?,
    };
    let mut contents = response.record.clone().unwrap_or_default().record.unwrap_or_default();
    let mut json = json!({
        "topic": request.topic, "partition": request.partition, "offset": request.offset,
        "record": contents_json(&contents), "steps": response.steps.iter().map(step_json).collect::<Vec<_>>(),
    });
    RecordDecoder::new(&client, &decode).decode_in_place(&mut contents, &mut json["record"]).await?;
    let row = Row::without_cells(&record, json);
    context.out.show(CommandOutput::single(&TRACES, row).detail(format_trace(
        &record,
        &contents,
        &response.steps,
    )))
}

fn step_json(step: &pb::TraceStep) -> serde_json::Value {
    json!({ "time_ms": nonzero_time(step.time_ms), "group_id": non_empty(&step.group), "what": step.what })
}

fn format_trace(name: &str, record: &pb::Record, steps: &[pb::TraceStep]) -> String {
    let row = |step: &pb::TraceStep| {
        Row::from_json_with_cells(
            &TRACES,
            step_json(step),
            [("EVENT", terminal_escaping::escape_line(&step.what).into_owned())],
        )
    };
    let rows: Vec<Row> = steps.iter().map(row).collect();
    format!(
        "{name}   {}\n{}\n\n{}",
        time_text(record.timestamp_ms),
        contents_text(record),
        render(&TRACES, &rows, false)
    )
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn trace_shows_the_record_followed_by_its_events() {
        let record = pb::Record { value: Some(Bytes::from_static(b"x")), ..Default::default() };
        let step = |time_ms, group: &str, what: &str| pb::TraceStep {
            time_ms,
            group: group.into(),
            what: what.into(),
        };
        let steps = [step(0, "", "it was written"), step(5, "billing", "attempt 1 failed:\nno")];
        let text = format_trace("orders/3@7", &record, &steps);
        assert!(
            text.starts_with("orders/3@7   1970-01-01T00:00:00.000Z\n  key: -\n  value: x\n\nTIME "),
            "{text}"
        );
        assert!(text.contains("1970-01-01T00:00:00.005Z  billing  attempt 1 failed:\\nno"), "{text}");
    }
}
