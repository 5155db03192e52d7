//! The `dlq` command: lists, inspects, redrives and drops the records in dead-letter topics.

pub(crate) mod args;
mod shown;

use std::collections::BTreeSet;

use serde_json::json;
use wire::pb;

use self::args::{Dlq, Settle, Which};
use self::shown::{LETTERS, SETTLED, TOPICS, letter_row, letter_text, topic_row};
use crate::advice::word;
use crate::brokers_time;
use crate::context::Context;
use crate::convert::{self, count_text, counted};
use crate::exit::Failure;
use crate::output::{Row, View};
use crate::terminal;

/// Maximum number of dead letters per response. Each one contains its full record.
const AT_ONCE: usize = 100;

pub(crate) async fn run(context: &Context, command: Dlq) -> Result<(), Failure> {
    let kind = match &command {
        Dlq::List { topic: None, .. } => &TOPICS,
        Dlq::List { .. } | Dlq::Inspect { .. } => &LETTERS,
        Dlq::Redrive(_) | Dlq::Drop(_) => &SETTLED,
    };
    context.out.explained(kind)?;
    match command {
        Dlq::List { topic: Some(topic), which, count, watch } => {
            context.watch(&watch, || list(context, &topic, &which, count)).await
        }
        Dlq::List { topic: None, which, watch, .. } => {
            if which != Which::default() {
                return Err(Failure::usage(
                    "filter flags require a dead-letter topic",
                    "specify the topic; to list dead-letter topics: altair-cli dlq list",
                ));
            }
            context.watch(&watch, || topics(context)).await
        }
        Dlq::Inspect { topic, which, count } => inspect(context, &topic, &which, count).await,
        Dlq::Redrive(args) => settle(context, &args, true).await,
        Dlq::Drop(args) => settle(context, &args, false).await,
    }
}

async fn topics(context: &Context) -> Result<(), Failure> {
    let queues = context.client()?.queues();
    let request = context.call("Queues/ListDeadLetters", pb::ListDeadLettersRequest::default());
    let found = queues.list_dead_letters(request).await?.topics;
    let view = View::list(&TOPICS, found.iter().map(topic_row).collect());
    context.out.show(match found.iter().find(|topic| topic.letters > 0) {
        Some(topic) => view.note(format!("next: altair-cli dlq inspect {}", topic.topic)),
        None => view.note("no dead letters"),
    })
}

async fn list(context: &Context, topic: &str, which: &Which, count: usize) -> Result<(), Failure> {
    let (found, is_all) = letters(context, topic, which, count).await?;
    let view = View::list(&LETTERS, found.iter().map(letter_row).collect());
    context.out.show(told(view, topic, found.len(), is_all))
}

async fn inspect(context: &Context, topic: &str, which: &Which, count: usize) -> Result<(), Failure> {
    let (found, is_all) = letters(context, topic, which, count).await?;
    let text = found.iter().map(letter_text).collect::<Vec<_>>().join("\n\n");
    let view = View::list(&LETTERS, found.iter().map(letter_row).collect()).detail(text);
    context.out.show(told(view, topic, found.len(), is_all))
}

fn told(view: View, topic: &str, count: usize, is_all: bool) -> View {
    match (count, is_all) {
        (0, _) => view.note(format!("no matching dead letters in {topic}")),
        (_, true) => view.note(format!("next: altair-cli dlq redrive {topic} --dry-run")),
        (_, false) => view.note(format!(
            "more than {} dead letters match: increase -n to see more",
            count_text(count as u64)
        )),
    }
}

/// Fetches the first `count` dead letters that match `filter`. The returned flag is true if there are no
/// further matches.
async fn letters(
    context: &Context,
    topic: &str,
    which: &Which,
    count: usize,
) -> Result<(Vec<pb::DeadLetter>, bool), Failure> {
    let queues = context.client()?.queues();
    let (from_ms, until_ms) = times(context, which).await?;
    let mut missing: BTreeSet<&str> = which.ids.iter().map(String::as_str).collect();
    let (mut found, mut after) = (Vec::new(), String::new());
    loop {
        // Request one extra entry to detect whether there are more. Brokers cannot filter by ID, so that is
        // done here.
        let limit = if which.ids.is_empty() { (count - found.len()).saturating_add(1) } else { AT_ONCE };
        let request = pb::ListDeadLettersRequest {
            topic: topic.to_owned(),
            reason: which.reason.map(convert::word).unwrap_or_default(),
            key: which.key.clone().map(Into::into),
            from_ms,
            until_ms,
            limit: u32::try_from(limit.min(AT_ONCE)).unwrap_or(u32::MAX),
            after,
        };
        let answer = queues.list_dead_letters(context.call("Queues/ListDeadLetters", request)).await?;
        let letters = answer.letters.into_iter();
        found.extend(letters.filter(|letter| which.ids.is_empty() || missing.remove(letter.id.as_str())));
        let has_all = !which.ids.is_empty() && missing.is_empty();
        if answer.next.is_empty() || has_all || found.len() > count {
            let is_all = found.len() <= count;
            found.truncate(count);
            return Ok((found, is_all));
        }
        after = answer.next;
    }
}

async fn settle(context: &Context, args: &Settle, redrive: bool) -> Result<(), Failure> {
    let queues = context.client()?.queues();
    let (from_ms, until_ms) = times(context, &args.which).await?;
    let preview = pb::SettleDeadLettersRequest {
        topic: args.topic.clone(),
        reason: args.which.reason.map(convert::word).unwrap_or_default(),
        key: args.which.key.clone().map(Into::into),
        from_ms,
        until_ms,
        ids: args.which.ids.clone(),
        redrive,
        dry_run: true,
    };
    let request = context.call("Queues/SettleDeadLetters", preview.clone());
    let mut letters = queues.settle_dead_letters(request).await?.letters;
    if !args.dry_run && letters > 0 {
        let of = format!("{} of {}", counted(letters, "dead letter"), args.topic);
        let question =
            if redrive { format!("redrive {of} to their source topics") } else { format!("drop {of}") };
        terminal::confirm(&question, args.yes, "use --dry-run to only count them")?;
        let request = pb::SettleDeadLettersRequest { dry_run: false, ..preview };
        let request = context.call("Queues/SettleDeadLetters", request);
        letters = queues.settle_dead_letters(request).await?.letters;
    }
    let outcome = match (args.dry_run, redrive) {
        (true, true) => "would be written again",
        (true, false) => "would be dropped",
        (false, true) => "written again",
        (false, false) => "dropped",
    };
    let json =
        json!({ "topic": args.topic, "letters": letters, "outcome": outcome, "dry_run": args.dry_run });
    let next = format!("altair-cli dlq list {}", word(&args.topic).unwrap_or_default());
    context.out.show(View::one(&SETTLED, Row::of(&SETTLED, json)).next("changed", args.dry_run, next))
}

/// Resolves `--from` and `--until` to Unix time in milliseconds. 0 means unbounded.
async fn times(context: &Context, which: &Which) -> Result<(i64, i64), Failure> {
    let client = context.client()?;
    let from = brokers_time::of(&client, which.from).await?.unwrap_or(0);
    let until = brokers_time::of(&client, which.until).await?.unwrap_or(0);
    if until != 0 && from >= until {
        return Err(Failure::usage("--until must be later than --from", "swap the two times"));
    }
    Ok((from, until))
}
