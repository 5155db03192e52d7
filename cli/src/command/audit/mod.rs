//! The `audit` command: reads the audit log of logins, denied requests and changes.

pub(crate) mod args;

use std::collections::VecDeque;
use std::io::{self, Write as _};
use std::time::Duration;

use client::{Client, ConsumedRecord, Consumer, ConsumerConfig, Position, TopicPartition};
use serde_json::Value;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::PartitionIndex;
use wire::topic_name::AUDIT;

use self::args::{AuditCommand, AuditFilter};
use super::format_helpers::non_empty;
use crate::command::consume::notices::NoticeReporter;
use crate::command::consume::offset_ranges::find_last_records;
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::output::{
    CommandOutput, OutputFormat, Row, add_standard_names, display_limit, join_truncated, kind,
};
use crate::relative_time_resolution;
use crate::stderr_messages;
use crate::terminal_escaping;
use crate::termination_signals::TerminationSignals;
use crate::value_syntax::value_name;

/// Maximum time that one poll waits for records.
const POLL_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of resource names shown in a table row.
const MAX_NAMES_SHOWN: usize = 3;

kind! {
    ENTRIES = "entries" [
        time_ms "TIME" Time, user "USER" TextOrDash, host "FROM" TextOrDash, operation "OPERATION" TextOrDash, "NAME", "OUTCOME",
        "BEFORE" + wide, "AFTER" + wide
    ]
    time_ms: "number", "time of the event in milliseconds since the Unix epoch";
    user: "string", "user name; empty if the client was not authenticated";
    host: "string or null", "client address";
    door: "string", "protocol of the listener: grpc or http";
    client: "string", "client name, as reported by the client";
    operation: "string", "login, or the requested operation, such as delete_topic";
    resource: "string", "cluster, topic, group, subscription or transactional-id";
    names: "array of string", "names of the affected resources";
    outcome: "string", "done, refused, failed or unknown";
    error: "string", "error code, if the operation failed";
    before: "any", "state before the change, with secrets removed";
    after: "any", "state after the change";
    times: "number", "number of occurrences since the previous entry; omitted if 1";
}

pub(crate) async fn run(context: &CommandContext, command: AuditCommand) -> Result<(), CommandFailure> {
    context.out.exit_if_field_help(&ENTRIES)?;
    let client = context.client()?;
    let mut reader = AuditLogReader::open(context, &client).await?;
    match command {
        AuditCommand::Tail { count, follow } => {
            let end = reader.find_offset(Position::Latest).await?;
            let (log, partition) =
                (reader.find_offset(Position::Earliest).await?..end, AuditLogReader::topic_partition());
            reader.seek(
                Box::pin(find_last_records((&client, context.timeout()), &partition, log, count)).await?,
            )?;
            let entries = reader.read(end, usize::MAX, |_| true).await?;
            if !follow {
                return show(context, entries);
            }
            entries.into_iter().try_for_each(|entry| print(context, entry))?;
            reader.follow().await
        }
        AuditCommand::Search { since, wanted: filter, count } => {
            let since = relative_time_resolution::resolve(&client, since).await?;
            let from = since.map_or(Position::Earliest, Position::Timestamp);
            let (from, end) = (reader.find_offset(from).await?, reader.find_offset(Position::Latest).await?);
            reader.seek(from)?;
            show(context, reader.read(end, count, |entry| filter.matches(entry)).await?)
        }
    }
}

/// Reads the audit log, which is stored in a single-partition topic.
struct AuditLogReader<'a> {
    context: &'a CommandContext,
    consumer: Consumer,
    notices: NoticeReporter,
}

impl<'a> AuditLogReader<'a> {
    async fn open(context: &'a CommandContext, client: &Client) -> Result<Self, CommandFailure> {
        let mut consumer = client.consumer(ConsumerConfig::default())?;
        let notices = NoticeReporter::default();
        consumer.on_notice(notices.listener());
        let assigned = consumer.assign([(AUDIT, 0)]).await;
        assigned.map_err(|error| match error.code() {
            ErrorCode::UnknownTopic => {
                let error = ApiError::new(ErrorCode::UnknownTopic, "the cluster has no audit log");
                CommandFailure::Api(
                    error.hint(
                        "the audit log is created when authentication is enabled: set security.enabled",
                    ),
                )
            }
            _ => error.into(),
        })?;
        Ok(Self { context, consumer, notices })
    }

    fn topic_partition() -> TopicPartition {
        TopicPartition { topic: AUDIT.to_owned(), partition: PartitionIndex(0) }
    }

    async fn find_offset(&self, position: Position) -> Result<u64, CommandFailure> {
        let found =
            self.consumer.find_offsets(&[Self::topic_partition()], position, self.context.timeout()).await;
        let (_, offset) = found.into_iter().next().ok_or_else(|| {
            CommandFailure::new(ErrorCode::NoLeader, "the audit log partition has no leader")
        })?;
        Ok(offset?)
    }

    fn seek(&mut self, offset: u64) -> Result<(), CommandFailure> {
        Ok(self.consumer.seek(AUDIT, 0, Position::Offset(offset))?)
    }

    /// Reads up to offset `end` and returns the newest `limit` entries that pass `filter`.
    async fn read(
        &mut self,
        end: u64,
        limit: usize,
        filter: impl Fn(&Value) -> bool,
    ) -> Result<VecDeque<Value>, CommandFailure> {
        let (mut entries, mut last_progress) = (VecDeque::new(), Instant::now());
        loop {
            let position = self.consumer.positions().into_iter().find_map(|(_, position)| position);
            if position.is_none_or(|position| position >= end) {
                return Ok(entries);
            }
            let records = self.consumer.poll(POLL_TIMEOUT).await?;
            if !records.is_empty() {
                last_progress = Instant::now();
                self.notices.record_progress(&records);
            } else if last_progress.elapsed() > self.context.timeout() {
                if let Some(error) = self.notices.remote_error() {
                    return Err(CommandFailure::Api(error));
                }
                return Err(CommandFailure::new(
                    ErrorCode::Timeout,
                    "timed out before reaching the end of the audit log",
                ));
            }
            for entry in records.iter().filter(|record| record.offset < end).filter_map(parse_entry) {
                if filter(&entry) {
                    entries.push_back(entry);
                }
                if entries.len() > limit {
                    entries.pop_front();
                }
            }
        }
    }

    async fn follow(&mut self) -> Result<(), CommandFailure> {
        let mut interrupts = TerminationSignals::listen()?;
        loop {
            let records = tokio::select! {
                records = self.consumer.poll(POLL_TIMEOUT) => records?,
                () = interrupts.next() => return Ok(()),
                () = stderr_messages::stdout_closed() => return Err(CommandFailure::BrokenPipe),
            };
            records.iter().filter_map(parse_entry).try_for_each(|entry| print(self.context, entry))?;
        }
    }
}

fn parse_entry(record: &ConsumedRecord) -> Option<Value> {
    serde_json::from_slice(record.value.as_deref()?).ok()
}

impl AuditFilter {
    fn matches(&self, entry: &Value) -> bool {
        let field_matches = |field: &str, expected: &Option<String>| {
            expected.as_ref().is_none_or(|expected| entry[field].as_str() == Some(expected))
        };
        let has_name = |expected: &String| {
            let mut names = entry["names"].as_array().into_iter().flatten().filter_map(Value::as_str);
            let name_matches = |name: &str| {
                name == expected
                    || name.rsplit_once('/').is_some_and(|(_, unqualified)| unqualified == expected)
            };
            names.any(name_matches)
        };
        field_matches("user", &self.principal)
            && self
                .operation
                .as_ref()
                .is_none_or(|part| entry["operation"].as_str().unwrap_or_default().contains(part))
            && field_matches("host", &self.host)
            && self.name.as_ref().is_none_or(has_name)
            && field_matches("outcome", &self.outcome.map(value_name))
            && self.text.as_ref().is_none_or(|text| entry.to_string().contains(text))
    }
}

fn row(entry: Value) -> Row {
    let names = entry["names"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let names =
        join_truncated(&names.map(str::to_owned).collect::<Vec<_>>(), display_limit(MAX_NAMES_SHOWN), ",");
    let names = non_empty(&names).unwrap_or("-").to_owned();
    let text = |field: &str| entry[field].as_str().and_then(non_empty).unwrap_or("-").to_owned();
    let times = entry["times"].as_u64().map_or_else(String::new, |times| format!(" ({times} times)"));
    let state = |field: &str| match &entry[field] {
        Value::Null => "-".to_owned(),
        value => value.to_string(),
    };
    let cell_overrides = [
        ("NAME", names),
        ("OUTCOME", text("outcome") + &times),
        ("BEFORE", state("before")),
        ("AFTER", state("after")),
    ];
    let name = text("operation");
    Row { name, ..Row::from_json_with_cells(&ENTRIES, entry, cell_overrides) }
}

fn show(context: &CommandContext, entries: VecDeque<Value>) -> Result<(), CommandFailure> {
    context.out.show(
        CommandOutput::list(&ENTRIES, entries.into_iter().map(row).collect())
            .note_if_empty("no matching entries"),
    )
}

/// Prints one entry on a single line, for `--follow`.
fn print(context: &CommandContext, mut entry: Value) -> Result<(), CommandFailure> {
    let mut out = io::stdout().lock();
    if context.chosen_format().is_none_or(|format| matches!(format, OutputFormat::Table | OutputFormat::Wide))
    {
        let cells = row(entry).cells;
        let visible_cells = cells.get(..6).unwrap_or(&cells);
        writeln!(out, "{}", terminal_escaping::escape_line(&visible_cells.join("  ")))?;
    } else {
        add_standard_names(ENTRIES.list_key, &mut entry);
        writeln!(out, "{entry}")?;
    }
    Ok(out.flush()?)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn filter_matches_on_each_field() {
        let entry = json!({
            "time_ms": 0, "user": "alice", "host": "10.0.0.7", "operation": "put_user", "names": ["user/bob"],
            "outcome": "done", "after": { "roles": ["ops"] }, "times": 3,
        });
        let matches = |change: fn(&mut AuditFilter)| {
            let mut filter = AuditFilter::default();
            change(&mut filter);
            filter.matches(&entry)
        };
        assert!(matches(|_| ()) && matches(|filter| filter.principal = Some("alice".into())));
        assert!(matches(|filter| filter.name = Some("bob".into())));
        assert!(matches(|filter| filter.name = Some("user/bob".into())));
        assert!(matches(|filter| filter.outcome = Some(args::AuditOutcome::Done)));
        assert!(matches(|filter| filter.text = Some("ops".into())));
        assert!(!matches(|filter| filter.principal = Some("bob".into())));
        assert!(!matches(|filter| filter.name = Some("alice".into())));
        assert!(!matches(|filter| filter.outcome = Some(args::AuditOutcome::Refused)));
        assert!(!matches(|filter| filter.host = Some("10.0.0".into())));
        assert!(row(entry).cells[5].ends_with("(3 times)"));
    }
}
