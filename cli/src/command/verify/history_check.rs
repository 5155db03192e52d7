//! Checks a recorded history, prints the report and maps it to an exit code.

use std::path::PathBuf;

use serde_json::{Map, Value, json};
use verify::history::{History, HistoryError, find_history_files};
use verify::report::Report;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::context::CommandContext;
use crate::exit_codes::{CommandFailure, UNHEALTHY};
use crate::output::{Column, CommandOutput, OutputSchema, Row};
use crate::value_syntax::format_count;

pub(super) const VERDICTS: OutputSchema = OutputSchema {
    list_key: "verdicts",
    columns: &[
        Column::text("VERDICT"),
        Column::number("FINDINGS"),
        Column::number("ACKED"),
        Column::number("LOST"),
        Column::number("DUPLICATED"),
    ],
    fields: &[
        ("verdict", "string", "clean or violated"),
        ("violations", "number", "number of violations"),
        ("lost", "number", "records that were acknowledged or read but are now missing"),
        ("duplicated", "number", "records of idempotent producers that are stored twice"),
        ("findings", "object", "number of violations of each kind"),
        ("evidence", "array of object", "the first violations of each kind: anomaly, location, evidence"),
        ("notes", "array of string", "checks that were skipped, and why"),
        ("files", "number", "number of history files"),
        ("lines", "number", "number of lines in the history files"),
        ("duration_ms", "number", "time from the first history line to the last"),
        ("topics", "number", "topics that were written or read"),
        ("partitions", "number", "partitions that were written or read"),
        ("acked", "number", "number of acknowledged records"),
        ("sends", "object", "per acks level (all, leader, none): sent, acked, failed, unknown"),
        ("reads", "object", "polls, records, seeks, final_reads, final_records"),
        ("list_offsets", "object", "offset lookups: ok, failed, unknown"),
        ("metadata", "object", "metadata requests: ok, failed, unknown"),
        ("groups", "object", "consumer group activity: assigned, commits, drained"),
        ("faults", "object", "per fault type: installed, skipped, indeterminate"),
        (
            "without_ack",
            "object",
            "windows, p50_ms, p90_ms, p99_ms, longest_ms, partitions: periods in which a partition had \
                 pending writes but acknowledged none",
        ),
        ("expectations", "object", "assumptions of the checks: retention, replicas, dense, grows"),
        ("topic", "string", "run: the topic that was created"),
        ("topic_kept", "boolean", "run: true if the topic was not deleted"),
        ("history", "string or null", "run: path of the history file, if it was kept"),
        ("unread", "array of string", "run: replicas that could not be read at the end, and why"),
        ("interrupted", "boolean", "run: true if ended early by Ctrl-C or SIGTERM"),
    ],
};

/// Reads a history and checks it against the expectations recorded in it.
pub(super) fn check_history(paths: &[PathBuf]) -> Result<Report, CommandFailure> {
    let history =
        find_history_files(paths).and_then(|files| History::read(&files)).map_err(|e| invalid_history(&e))?;
    Ok(Report::from_history(&history, &history.expectations.unwrap_or_default()))
}

pub(super) fn invalid_history(error: &HistoryError) -> CommandFailure {
    let reason = std::error::Error::source(error).map(ToString::to_string).unwrap_or_default();
    CommandFailure::Api(ApiError::new(ErrorCode::InvalidHistory, error.to_string()).reason(reason))
}

/// Prints a report with the run's extra fields and an optional suggested next command.
pub(super) fn show(
    context: &CommandContext,
    report: &Report,
    extra_fields: Map<String, Value>,
    next: Option<String>,
) -> Result<(), CommandFailure> {
    let mut fields = match json!(report) {
        Value::Object(fields) => fields,
        _ => Map::new(),
    };
    fields.extend(extra_fields);
    let numbers = [report.violations, report.acked, report.lost, report.duplicated].map(format_count);
    let row = Row {
        name: report.verdict.to_owned(),
        cells: std::iter::once(report.verdict.to_owned()).chain(numbers).collect(),
        json: Value::Object(fields),
    };
    let view = CommandOutput::single(&VERDICTS, row).detail(report.to_string().trim_end().to_owned());
    context.out.show(match next {
        Some(next) => view.note(next),
        None => view,
    })
}

/// Maps a report to the command's result: a failure if it contains violations.
pub(super) fn exit_status(report: &Report) -> Result<(), CommandFailure> {
    if report.is_clean() { Ok(()) } else { Err(CommandFailure::Reported(UNHEALTHY)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_report_field_is_documented() {
        let report =
            json!(Report::from_history(&History::default(), &verify::history::RunAssumptions::default()));
        for name in report.as_object().unwrap().keys() {
            assert!(VERDICTS.fields.iter().any(|(known, ..)| known == name), "{name}");
        }
    }
}
