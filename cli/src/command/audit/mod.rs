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

use self::args::{Audit, Wanted};
use super::shown::text;
use crate::brokers_time;
use crate::context::Context;
use crate::convert::word;
use crate::exit::Failure;
use crate::interrupt::Interrupts;
use crate::output::{Format, Row, View, first_of, kind, most};
use crate::terminal;
use crate::visible;

/// Maximum time that one poll waits for records.
const POLL: Duration = Duration::from_millis(500);
/// Maximum number of resource names shown in a table row.
const NAMES_SHOWN: usize = 3;

kind! {
    ENTRIES = "entries" [
        time_ms "TIME" Time, user "USER" Dash, host "FROM" Dash, operation "OPERATION" Dash, "NAME", "OUTCOME",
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

pub(crate) async fn run(context: &Context, command: Audit) -> Result<(), Failure> {
    context.out.explained(&ENTRIES)?;
    let client = context.client()?;
    let mut reader = Reader::open(context, &client).await?;
    match command {
        Audit::Tail { count, follow } => {
            let end = reader.find(Position::Latest).await?;
            reader.seek(end.saturating_sub(count))?;
            let entries = reader.read(end, usize::MAX, |_| true).await?;
            if !follow {
                return show(context, entries);
            }
            entries.into_iter().try_for_each(|entry| print(context, entry))?;
            reader.follow().await
        }
        Audit::Search { since, wanted, count } => {
            let since = brokers_time::of(&client, since).await?;
            let from = since.map_or(Position::Earliest, Position::Timestamp);
            let (from, end) = (reader.find(from).await?, reader.find(Position::Latest).await?);
            reader.seek(from)?;
            show(context, reader.read(end, count, |entry| wanted.holds(entry)).await?)
        }
    }
}

/// Reads the audit log, which is stored in a single-partition topic.
struct Reader<'a> {
    context: &'a Context,
    consumer: Consumer,
}

impl<'a> Reader<'a> {
    async fn open(context: &'a Context, client: &Client) -> Result<Self, Failure> {
        let mut consumer = client.consumer(ConsumerConfig::default())?;
        let assigned = consumer.assign([(AUDIT, 0)]).await;
        assigned.map_err(|error| match error.code() {
            ErrorCode::UnknownTopic => {
                let error = ApiError::new(ErrorCode::UnknownTopic, "the cluster has no audit log");
                Failure::Api(
                    error.hint(
                        "the audit log is created when authentication is enabled: set security.enabled",
                    ),
                )
            }
            _ => error.into(),
        })?;
        Ok(Self { context, consumer })
    }

    fn at() -> TopicPartition {
        TopicPartition { topic: AUDIT.to_owned(), partition: PartitionIndex(0) }
    }

    async fn find(&self, position: Position) -> Result<u64, Failure> {
        let found = self.consumer.find_offsets(&[Self::at()], position, self.context.timeout()).await;
        let (_, offset) = found
            .into_iter()
            .next()
            .ok_or_else(|| Failure::new(ErrorCode::NoLeader, "the audit log partition has no leader"))?;
        Ok(offset?)
    }

    fn seek(&mut self, offset: u64) -> Result<(), Failure> {
        Ok(self.consumer.seek(AUDIT, 0, Position::Offset(offset))?)
    }

    /// Reads up to offset `end` and returns the newest `limit` entries that pass `filter`.
    async fn read(
        &mut self,
        end: u64,
        most: usize,
        wanted: impl Fn(&Value) -> bool,
    ) -> Result<VecDeque<Value>, Failure> {
        let (mut found, mut last_progress) = (VecDeque::new(), Instant::now());
        loop {
            let position = self.consumer.positions().into_iter().find_map(|(_, position)| position);
            if position.is_none_or(|position| position >= end) {
                return Ok(found);
            }
            let records = self.consumer.poll(POLL).await?;
            if !records.is_empty() {
                last_progress = Instant::now();
            } else if last_progress.elapsed() > self.context.timeout() {
                return Err(Failure::new(
                    ErrorCode::Timeout,
                    "timed out before reaching the end of the audit log",
                ));
            }
            for entry in records.iter().filter(|record| record.offset < end).filter_map(entry) {
                if wanted(&entry) {
                    found.push_back(entry);
                }
                if found.len() > most {
                    found.pop_front();
                }
            }
        }
    }

    async fn follow(&mut self) -> Result<(), Failure> {
        let mut interrupts = Interrupts::listen()?;
        loop {
            let records = tokio::select! {
                records = self.consumer.poll(POLL) => records?,
                () = interrupts.next() => return Ok(()),
                () = terminal::abandoned() => return Err(Failure::BrokenPipe),
            };
            records.iter().filter_map(entry).try_for_each(|entry| print(self.context, entry))?;
        }
    }
}

fn entry(record: &ConsumedRecord) -> Option<Value> {
    serde_json::from_slice(record.value.as_deref()?).ok()
}

impl Wanted {
    fn holds(&self, entry: &Value) -> bool {
        let is = |field: &str, wanted: &Option<String>| {
            wanted.as_ref().is_none_or(|wanted| entry[field].as_str() == Some(wanted))
        };
        let named = |wanted: &String| {
            let mut names = entry["names"].as_array().into_iter().flatten().filter_map(Value::as_str);
            let own =
                |name: &str| name == wanted || name.rsplit_once('/').is_some_and(|(_, own)| own == wanted);
            names.any(own)
        };
        is("user", &self.principal)
            && self
                .operation
                .as_ref()
                .is_none_or(|part| entry["operation"].as_str().unwrap_or_default().contains(part))
            && is("host", &self.host)
            && self.name.as_ref().is_none_or(named)
            && is("outcome", &self.outcome.map(word))
            && self.text.as_ref().is_none_or(|text| entry.to_string().contains(text))
    }
}

fn row(entry: Value) -> Row {
    let names = entry["names"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let names = first_of(&names.map(str::to_owned).collect::<Vec<_>>(), most(NAMES_SHOWN), ",");
    let names = text(&names).unwrap_or("-").to_owned();
    let text = |field: &str| entry[field].as_str().and_then(text).unwrap_or("-").to_owned();
    let times = entry["times"].as_u64().map_or_else(String::new, |times| format!(" ({times} times)"));
    let state = |field: &str| match &entry[field] {
        Value::Null => "-".to_owned(),
        value => value.to_string(),
    };
    let own = [
        ("NAME", names),
        ("OUTCOME", text("outcome") + &times),
        ("BEFORE", state("before")),
        ("AFTER", state("after")),
    ];
    let name = text("operation");
    Row { name, ..Row::with(&ENTRIES, entry, own) }
}

fn show(context: &Context, entries: VecDeque<Value>) -> Result<(), Failure> {
    context
        .out
        .show(View::list(&ENTRIES, entries.into_iter().map(row).collect()).if_empty("no matching entries"))
}

/// Prints one entry on a single line, for `--follow`.
fn print(context: &Context, entry: Value) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    if context.chosen_format().is_none_or(|format| matches!(format, Format::Table | Format::Wide)) {
        let cells = row(entry).cells;
        let shown = cells.get(..6).unwrap_or(&cells);
        writeln!(out, "{}", visible::line(&shown.join("  ")))?;
    } else {
        writeln!(out, "{entry}")?;
    }
    Ok(out.flush()?)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn entries_are_found_by_each_of_their_fields() {
        let entry = json!({
            "time_ms": 0, "user": "alice", "host": "10.0.0.7", "operation": "put_user", "names": ["user/bob"],
            "outcome": "done", "after": { "roles": ["ops"] }, "times": 3,
        });
        let holds = |change: fn(&mut Wanted)| {
            let mut wanted = Wanted::default();
            change(&mut wanted);
            wanted.holds(&entry)
        };
        assert!(holds(|_| ()) && holds(|wanted| wanted.principal = Some("alice".into())));
        assert!(holds(|wanted| wanted.name = Some("bob".into())));
        assert!(holds(|wanted| wanted.name = Some("user/bob".into())));
        assert!(holds(|wanted| wanted.outcome = Some(args::Outcome::Done)));
        assert!(holds(|wanted| wanted.text = Some("ops".into())));
        assert!(!holds(|wanted| wanted.principal = Some("bob".into())));
        assert!(!holds(|wanted| wanted.name = Some("alice".into())));
        assert!(!holds(|wanted| wanted.outcome = Some(args::Outcome::Refused)));
        assert!(!holds(|wanted| wanted.host = Some("10.0.0".into())));
        assert!(row(entry).cells[5].ends_with("(3 times)"));
    }
}
