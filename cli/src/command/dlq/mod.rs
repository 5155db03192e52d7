//! The `dlq` command: lists, inspects, redrives and drops the records in dead-letter topics.

pub(crate) mod args;
mod output_format;

use std::collections::BTreeSet;

use serde_json::json;
use wire::pb;

use self::args::{DeadLetterFilter, DlqCommand, DlqRedriveOrDropArgs};
use self::output_format::{DEAD_LETTERS, SETTLED, TOPICS, dead_letter_row, format_dead_letter, topic_row};
use super::schema_conversion::{DecodeArgs, RecordDecoder};
use crate::context::CommandContext;
use crate::error_hints::shell_quote;
use crate::exit_codes::CommandFailure;
use crate::output::{CommandOutput, Row};
use crate::relative_time_resolution;
use crate::stderr_messages;
use crate::value_syntax::{self, format_count, pluralize};

/// Maximum number of dead letters per response. Each one contains its full record.
const PAGE_SIZE: usize = 100;
/// Maximum number of queues for which a listing suggests a redrive.
const MAX_REDRIVE_NOTES: usize = 5;

pub(crate) async fn run(context: &CommandContext, command: DlqCommand) -> Result<(), CommandFailure> {
    let kind = match &command {
        DlqCommand::List { topic: None, .. } => &TOPICS,
        DlqCommand::List { .. } | DlqCommand::Inspect { .. } => &DEAD_LETTERS,
        DlqCommand::Redrive(_) | DlqCommand::Drop(_) => &SETTLED,
    };
    context.out.exit_if_field_help(kind)?;
    match command {
        DlqCommand::List { topic: Some(topic), which: filter, count, watch } => {
            context.watch(&watch, || list(context, &topic, &filter, count)).await
        }
        DlqCommand::List { topic: None, which: filter, watch, .. } => {
            if filter != DeadLetterFilter::default() {
                return Err(CommandFailure::usage(
                    "filter flags require a dead-letter topic",
                    "specify the topic; to list dead-letter topics: altair-cli dlq list",
                ));
            }
            context.watch(&watch, || list_topics(context)).await
        }
        DlqCommand::Inspect { topic, which: filter, count, decode } => {
            inspect(context, &topic, &filter, count, &decode).await
        }
        DlqCommand::Redrive(args) => redrive_or_drop(context, &args, true).await,
        DlqCommand::Drop(args) => redrive_or_drop(context, &args, false).await,
    }
}

async fn list_topics(context: &CommandContext) -> Result<(), CommandFailure> {
    let queues = context.client()?.queues();
    let request = context.log_request("Queues/ListDeadLetters", pb::ListDeadLettersRequest::default());
    let found = queues.list_dead_letters(request).await?.topics;
    let view = CommandOutput::list(&TOPICS, found.iter().map(topic_row).collect());
    context.out.show(match found.iter().find(|topic| topic.letters > 0) {
        Some(topic) => view.note(format!("next: altair-cli dlq inspect {}", topic.topic)),
        None => view.note("no dead letters"),
    })
}

async fn list(
    context: &CommandContext,
    topic: &str,
    filter: &DeadLetterFilter,
    count: usize,
) -> Result<(), CommandFailure> {
    let (found, is_complete) = fetch_dead_letters(context, topic, filter, count).await?;
    let view = CommandOutput::list(&DEAD_LETTERS, found.iter().map(dead_letter_row).collect());
    context.out.show(with_list_note(view, topic, &found, is_complete))
}

async fn inspect(
    context: &CommandContext,
    topic: &str,
    filter: &DeadLetterFilter,
    count: usize,
    decode: &DecodeArgs,
) -> Result<(), CommandFailure> {
    let (mut found, is_complete) = fetch_dead_letters(context, topic, filter, count).await?;
    let mut rows: Vec<Row> = found.iter().map(dead_letter_row).collect();
    let mut decoder = RecordDecoder::new(&context.client()?, decode);
    for (dead_letter, row) in found.iter_mut().zip(&mut rows) {
        if let Some(pb::StoredRecord { record: Some(record), .. }) = &mut dead_letter.record {
            decoder.decode_in_place(record, &mut row.json["record"]).await?;
        }
    }
    let text = found.iter().map(format_dead_letter).collect::<Vec<_>>().join("\n\n");
    let view = CommandOutput::list(&DEAD_LETTERS, rows).detail(text);
    context.out.show(with_list_note(view, topic, &found, is_complete))
}

fn with_list_note(
    view: CommandOutput,
    topic: &str,
    found: &[pb::DeadLetter],
    is_complete: bool,
) -> CommandOutput {
    match (found.is_empty(), is_complete) {
        (true, _) => view.note(format!("no matching dead letters in {topic}")),
        (false, true) => with_redrive_notes(view, topic, found),
        (false, false) => view.note(format!(
            "more than {} dead letters match: increase -n to see more",
            format_count(found.len() as u64)
        )),
    }
}

/// Suggests a redrive for each queue that has dead letters in `found`.
fn with_redrive_notes(mut view: CommandOutput, topic: &str, found: &[pb::DeadLetter]) -> CommandOutput {
    let queues: BTreeSet<&str> = found.iter().map(|letter| letter.queue.as_str()).collect();
    for name in queues.iter().take(MAX_REDRIVE_NOTES) {
        view = view.note(match shell_quote(name).filter(|_| !name.is_empty()) {
            Some(queue) => format!("next: altair-cli dlq redrive {topic} --queue {queue} --dry-run"),
            None => format!("next: altair-cli dlq redrive {topic} --dry-run"),
        });
    }
    let omitted = queues.len().saturating_sub(MAX_REDRIVE_NOTES) as u64;
    view.note_if(omitted > 0, format!("and likewise for {}", pluralize(omitted, "other queue")))
}

/// Fetches the first `count` dead letters that match `filter`. The returned flag is true if there are no
/// further matches.
async fn fetch_dead_letters(
    context: &CommandContext,
    topic: &str,
    filter: &DeadLetterFilter,
    count: usize,
) -> Result<(Vec<pb::DeadLetter>, bool), CommandFailure> {
    let queues = context.client()?.queues();
    let (from_ms, until_ms) = resolve_time_range(context, filter).await?;
    let mut missing: BTreeSet<&str> = filter.ids.iter().map(String::as_str).collect();
    let (mut found, mut after) = (Vec::new(), String::new());
    loop {
        // Request one extra entry to detect whether there are more. Brokers cannot filter by ID, so that is
        // done here.
        let limit = if filter.ids.is_empty() { (count - found.len()).saturating_add(1) } else { PAGE_SIZE };
        let selection = pb::ListDeadLettersRequest {
            topic: topic.to_owned(),
            reason: filter.reason.map(value_syntax::value_name).unwrap_or_default(),
            key: filter.key.clone().map(Into::into),
            from_ms,
            until_ms,
            limit: u32::try_from(limit.min(PAGE_SIZE)).unwrap_or(u32::MAX),
            after,
        };
        let mut request = pb::FindDeadLettersRequest::default();
        (request.selection, request.queue) = (Some(selection), filter.queue.clone().unwrap_or_default());
        let request = context.log_request("Queues/FindDeadLetters", request);
        let response = queues.find_dead_letters(request).await?.page.unwrap_or_default();
        let dead_letters = response.letters.into_iter();
        found.extend(
            dead_letters
                .filter(|dead_letter| filter.ids.is_empty() || missing.remove(dead_letter.id.as_str())),
        );
        let found_all_ids = !filter.ids.is_empty() && missing.is_empty();
        if response.next.is_empty() || found_all_ids || found.len() > count {
            let is_complete = found.len() <= count;
            found.truncate(count);
            return Ok((found, is_complete));
        }
        after = response.next;
    }
}

async fn redrive_or_drop(
    context: &CommandContext,
    args: &DlqRedriveOrDropArgs,
    redrive: bool,
) -> Result<(), CommandFailure> {
    let queues = context.client()?.queues();
    let (from_ms, until_ms) = resolve_time_range(context, &args.which).await?;
    let selection = pb::SettleDeadLettersRequest {
        topic: args.topic.clone(),
        reason: args.which.reason.map(value_syntax::value_name).unwrap_or_default(),
        key: args.which.key.clone().map(Into::into),
        from_ms,
        until_ms,
        ids: args.which.ids.clone(),
        redrive,
        dry_run: true,
    };
    let request = |dry_run: bool| {
        let mut request = pb::ResolveDeadLettersRequest::default();
        request.selection = Some(pb::SettleDeadLettersRequest { dry_run, ..selection.clone() });
        request.queue = args.which.queue.clone().unwrap_or_default();
        context.log_request("Queues/ResolveDeadLetters", request)
    };
    let preview = queues.resolve_dead_letters(request(true)).await?;
    let mut dead_letters = preview.letters;
    stderr_messages::warn(&preview.warnings);
    let shows_advice = context.out.is_human_readable() || !preview.warnings.is_empty();
    if redrive && dead_letters > 0 && args.which.queue.is_none() && shows_advice {
        stderr_messages::note(
            "every reader of the source topics gets these records again; to redrive to one queue or \
             subscription, pass --queue",
        );
    }
    if !args.dry_run && dead_letters > 0 {
        let question = confirmation_question(args, redrive, dead_letters);
        stderr_messages::confirm(&question, args.yes, "use --dry-run to only count them")?;
        let mut response = queues.resolve_dead_letters(request(false)).await?;
        response.warnings.retain(|warning| !preview.warnings.contains(warning));
        stderr_messages::warn(&response.warnings);
        dead_letters = response.letters;
    }
    let outcome = match (args.dry_run, redrive) {
        (true, true) => "would be written again",
        (true, false) => "would be dropped",
        (false, true) => "written again",
        (false, false) => "dropped",
    };
    let json =
        json!({ "topic": args.topic, "letters": dead_letters, "outcome": outcome, "dry_run": args.dry_run });
    let next = format!("altair-cli dlq list {}", shell_quote(&args.topic).unwrap_or_default());
    context.out.show(CommandOutput::single(&SETTLED, Row::from_json(&SETTLED, json)).suggest_next(
        "changed",
        args.dry_run,
        next,
    ))
}

fn confirmation_question(args: &DlqRedriveOrDropArgs, redrive: bool, count: u64) -> String {
    let selection = format!("{} of {}", pluralize(count, "dead letter"), args.topic);
    match (redrive, &args.which.queue) {
        (true, Some(queue)) => format!("redrive {selection} to {queue}"),
        (true, None) => format!("redrive {selection} to their source topics"),
        (false, _) => format!("drop {selection}"),
    }
}

/// Resolves `--from` and `--until` to Unix time in milliseconds. 0 means unbounded.
async fn resolve_time_range(
    context: &CommandContext,
    filter: &DeadLetterFilter,
) -> Result<(i64, i64), CommandFailure> {
    let client = context.client()?;
    let from = relative_time_resolution::resolve(&client, filter.from).await?.unwrap_or(0);
    let until = relative_time_resolution::resolve(&client, filter.until).await?.map_or(0, |ms| ms.max(1));
    if until != 0 && from >= until {
        return Err(CommandFailure::usage("--until must be later than --from", "swap the two times"));
    }
    Ok((from, until))
}
