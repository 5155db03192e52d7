//! The `explain` command: diagnoses a cluster, broker, topic, partition or group, and suggests a next step.

pub(crate) mod args;

use std::fmt::Write as _;
use std::path::Path;

use why::{Answer, Facts, Kind, Subject};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use self::args::Explain;
use crate::command::debug::archive::unpacked;
use crate::context::Context;
use crate::convert::time_text;
use crate::exit::{Failure, UNHEALTHY};
use crate::output::{View, kind};

kind! {
    ANSWERS = "answers" [name "NAME", state "STATE"] row(answer: &Answer)
    kind: "string", "type of the diagnosed resource" = answer.kind;
    name: "string", "resource name; empty for the cluster" = answer.name;
    state: "string", "ok, threatened, slowed or stopped" = answer.state;
    time_ms: "number", "time when the facts were collected, in milliseconds since the Unix epoch" = answer.time_ms;
    lines: "array of string", "summary of the current state" = answer.lines;
    causes: "array of object",
        "causes, most important first: code, about, text, share (percent), certainty, since_ms, next \
             (a command), effects" = answer.causes;
    ruled_out: "array of string", "causes that were ruled out, with supporting numbers" = answer.ruled_out;
    unknown: "array of string", "data that could not be collected" = answer.unknown;
}

pub(crate) async fn run(context: &Context, args: Explain) -> Result<(), Failure> {
    context.out.explained(&ANSWERS)?;
    let subject = Subject { kind: args.kind, name: args.name.unwrap_or_default() };
    if subject.kind == Kind::Cluster && !subject.name.is_empty() {
        return Err(Failure::usage("explain cluster does not take a name", "omit the name"));
    }
    let (answer, is_old) = match args.facts {
        Some(file) => (why::explain(&known(&read(&file)?, &subject, &file)?, &subject), true),
        None => (ask(context, &subject, false).await?.0, false),
    };
    let view = View::one(&ANSWERS, row(&answer)).detail(page(&subject, &answer, is_old));
    let next = answer.causes.iter().find_map(|cause| cause.next.as_ref());
    context.out.show(match next {
        Some(command) => view.note(format!("next: {command}")),
        None => view,
    })?;
    if answer.causes.is_empty() { Ok(()) } else { Err(Failure::Told(UNHEALTHY)) }
}

/// Requests a diagnosis from a broker. Also returns the underlying facts as JSON if `with_facts` is set.
pub(crate) async fn ask(
    context: &Context,
    subject: &Subject,
    with_facts: bool,
) -> Result<(Answer, String), Failure> {
    let (kind, name) = (subject.kind.name().to_owned(), subject.name.clone());
    let request = context.call("Admin/Explain", pb::ExplainRequest { kind, name, with_facts });
    let found = context.client()?.admin().explain(request).await?;
    let unread = |error: serde_json::Error| {
        Failure::new(ErrorCode::Internal, format!("failed to parse the broker's response: {error}"))
    };
    Ok((serde_json::from_str(&found.answer).map_err(unread)?, found.facts))
}

/// Reads facts from a `facts.json` file, or from a debug bundle that contains one.
fn read(file: &Path) -> Result<Facts, Failure> {
    let refused = |why: String| {
        let error =
            ApiError::new(ErrorCode::LocalIo, format!("failed to read facts from {}", file.display()));
        Failure::Api(
            error
                .reason(why)
                .hint("pass a bundle created by altair-cli debug bundle, or the facts.json file from it"),
        )
    };
    let bytes = std::fs::read(file).map_err(|error| refused(error.to_string()))?;
    let bytes = match unpacked(&bytes, "facts.json") {
        None => bytes,
        Some(Ok(Some(found))) => found,
        Some(Ok(None)) => return Err(refused("the archive does not contain facts.json".to_owned())),
        Some(Err(error)) => return Err(refused(error.to_string())),
    };
    let text = plain_text::read(&bytes).map_err(|error| refused(error.to_string()))?;
    Facts::read(&text).map_err(refused)
}

/// Returns a copy of `facts` if they cover `subject`, and a not-found error otherwise.
fn known(facts: &Facts, subject: &Subject, file: &Path) -> Result<Facts, Failure> {
    if facts.knows(subject) {
        return Ok(facts.clone());
    }
    let code = match subject.kind {
        Kind::Broker => ErrorCode::UnknownBroker,
        Kind::Topic | Kind::Partition => ErrorCode::UnknownTopic,
        _ => ErrorCode::UnknownGroup,
    };
    let why = match subject.kind {
        Kind::Topic | Kind::Partition => "it did not exist, or was healthy and mostly idle",
        _ => "it did not exist",
    };
    Err(Failure::new(code, format!("{} has no data about {subject}: {why}", file.display())))
}

fn page(subject: &Subject, answer: &Answer, is_old: bool) -> String {
    let mut page = format!("{subject}: {}", answer.state.name());
    if is_old {
        // Writing to a String cannot fail.
        let _ = write!(page, ", as of {}", time_text(answer.time_ms));
    }
    for line in &answer.lines {
        let _ = write!(page, "\n{line}");
    }
    for (number, cause) in (1..).zip(&answer.causes) {
        let share = cause.share.map(|share| format!(", {share} %")).unwrap_or_default();
        let about = cause.about.as_ref().map(|about| format!("{about}: ")).unwrap_or_default();
        let _ = write!(
            page,
            "\n{number:2}. {}, {}{share}\n    {about}{}",
            cause.code,
            cause.certainty.name(),
            cause.text
        );
        for effect in &cause.effects {
            let _ = write!(page, "\n    effect: {effect}");
        }
    }
    if !answer.ruled_out.is_empty() {
        let _ = write!(page, "\nruled out: {}", answer.ruled_out.join(", "));
    }
    for unknown in &answer.unknown {
        let _ = write!(page, "\nunknown: {unknown}");
    }
    page
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_has_causes_in_order_and_what_follows() {
        let mut facts = Facts::at(0);
        let down =
            why::Broker { presence: why::Presence::Down, since_ms: Some(6_720_000), ..Default::default() };
        facts.brokers.insert(3, down);
        facts.standings.insert(why::Standing::TooFew, 2);
        let subject = Subject { kind: Kind::Cluster, name: String::new() };
        let answer = why::explain(&facts, &subject);
        let text = page(&subject, &answer, false);
        assert!(text.starts_with("cluster: stopped\nBroker 3 is down (since 01:52 UTC).\n"), "{text}");
        assert!(
            text.contains("\n 1. too-few-in-sync, proven\n    broker 3 is down: 2 partitions have fewer"),
            "{text}"
        );
        assert!(text.contains("\n    effect: 2 partitions reject writes"), "{text}");
        let serde_json::Value::Object(json) = row(&answer).json else { panic!("expected a JSON object") };
        assert!(json.keys().all(|key| ANSWERS.fields.iter().any(|(name, ..)| name == key)), "{json:?}");
    }
}
