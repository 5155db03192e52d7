//! The `explain` command: diagnoses a cluster, broker, topic, partition or group, and suggests a next step.

pub(crate) mod args;

use std::fmt::Write as _;
use std::path::Path;

use diagnostics::{Cause, Diagnosis, DiagnosisSubject, Facts, SubjectKind};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use self::args::ExplainArgs;
use crate::command::debug::tar_gz_archive::extract_file;
use crate::context::CommandContext;
use crate::exit_codes::{CommandFailure, UNHEALTHY};
use crate::output::{CommandOutput, kind};
use crate::value_syntax::time_text;

kind! {
    DIAGNOSES = "answers" [name "NAME", state "STATE"] row(answer: &Diagnosis)
    kind: "string", "type of the diagnosed resource" = answer.kind;
    name: "string", "resource name; empty for the cluster" = answer.name;
    state: "string", "ok, threatened (working, but at risk), slowed or stopped" = answer.state;
    time_ms: "number", "time when the diagnostic data was collected, in milliseconds since the Unix epoch" = answer.time_ms;
    lines: "array of string", "summary of the current state" = answer.lines;
    causes: "array of object",
        "causes, most important first: kind, about, text, share (percent), certainty, since_ms, next \
             (a command), effects" = answer.causes;
    ruled_out: "array of string", "causes that were ruled out, with supporting numbers" = answer.ruled_out;
    unknown: "array of string", "data that could not be collected" = answer.unknown;
}

pub(crate) async fn run(context: &CommandContext, args: ExplainArgs) -> Result<(), CommandFailure> {
    context.out.exit_if_field_help(&DIAGNOSES)?;
    let subject = DiagnosisSubject { kind: args.kind, name: args.name.unwrap_or_default() };
    if subject.kind == SubjectKind::Cluster && !subject.name.is_empty() {
        return Err(CommandFailure::usage("explain cluster does not take a name", "omit the name"));
    }
    let (diagnosis, from_file) = match args.facts {
        Some(file) => {
            (diagnostics::explain(&require_subject(&read_facts(&file)?, &subject, &file)?, &subject), true)
        }
        None => (request_diagnosis(context, &subject, false).await?.0, false),
    };
    let view = CommandOutput::single(&DIAGNOSES, row(&diagnosis))
        .detail(format_diagnosis(&subject, &diagnosis, from_file));
    let next = diagnosis.causes.iter().find_map(|cause| cause.next.as_ref());
    context.out.show(match next {
        Some(command) => view.note(format!("next: {command}")),
        None => view,
    })?;
    if diagnosis.causes.is_empty() { Ok(()) } else { Err(CommandFailure::Reported(UNHEALTHY)) }
}

/// Requests a diagnosis from a broker. Also returns the underlying facts as JSON if `with_facts` is set.
pub(crate) async fn request_diagnosis(
    context: &CommandContext,
    subject: &DiagnosisSubject,
    with_facts: bool,
) -> Result<(Diagnosis, String), CommandFailure> {
    let (kind, name) = (subject.kind.name().to_owned(), subject.name.clone());
    let request = context.log_request("Admin/Explain", pb::ExplainRequest { kind, name, with_facts });
    let response = context.client()?.admin().explain(request).await?;
    let parse_failure = |error: serde_json::Error| {
        CommandFailure::new(ErrorCode::Internal, format!("failed to parse the broker's response: {error}"))
    };
    Ok((parse_diagnosis(&response.answer).map_err(parse_failure)?, response.facts))
}

/// Parses a broker's diagnosis. Older brokers identify a cause only by its `code`.
fn parse_diagnosis(json: &str) -> serde_json::Result<Diagnosis> {
    let mut diagnosis: Diagnosis = serde_json::from_str(json)?;
    for cause in diagnosis.causes.iter_mut().filter(|cause| cause.kind.is_empty()) {
        Cause::kind_for_code(&cause.code).clone_into(&mut cause.kind);
    }
    Ok(diagnosis)
}

/// Reads facts from a `facts.json` file, or from a debug bundle that contains one.
fn read_facts(file: &Path) -> Result<Facts, CommandFailure> {
    let read_failure = |reason: String| {
        let error = ApiError::new(
            ErrorCode::LocalIo,
            format!("failed to read the cluster snapshot from {}", file.display()),
        );
        CommandFailure::Api(
            error
                .reason(reason)
                .hint("pass a bundle created by altair-cli debug bundle, or the facts.json file from it"),
        )
    };
    let bytes = std::fs::read(file).map_err(|error| read_failure(error.to_string()))?;
    let bytes = match extract_file(&bytes, "facts.json") {
        None => bytes,
        Some(Ok(Some(extracted))) => extracted,
        Some(Ok(None)) => return Err(read_failure("the archive does not contain facts.json".to_owned())),
        Some(Err(error)) => return Err(read_failure(error.to_string())),
    };
    let text = text_encoding::decode(&bytes).map_err(|error| read_failure(error.to_string()))?;
    Facts::from_json(&text).map_err(read_failure)
}

/// Returns a copy of `facts` if they cover `subject`, and a not-found error otherwise.
fn require_subject(facts: &Facts, subject: &DiagnosisSubject, file: &Path) -> Result<Facts, CommandFailure> {
    if facts.covers(subject) {
        return Ok(facts.clone());
    }
    let code = match subject.kind {
        SubjectKind::Broker => ErrorCode::UnknownBroker,
        SubjectKind::Topic | SubjectKind::Partition => ErrorCode::UnknownTopic,
        _ => ErrorCode::UnknownGroup,
    };
    let reason = match subject.kind {
        SubjectKind::Topic | SubjectKind::Partition => "it did not exist, or was healthy and mostly idle",
        _ => "it did not exist",
    };
    Err(CommandFailure::new(
        code,
        format!("{} has no data about {subject}: when the snapshot was taken, {reason}", file.display()),
    ))
}

fn format_diagnosis(subject: &DiagnosisSubject, diagnosis: &Diagnosis, from_file: bool) -> String {
    let mut text = format!("{subject}: {}", diagnosis.state.name());
    if from_file {
        // Writing to a String cannot fail.
        let _ = write!(text, ", as of {}", time_text(diagnosis.time_ms));
    }
    for line in &diagnosis.lines {
        let _ = write!(text, "\n{line}");
    }
    for (number, cause) in (1..).zip(&diagnosis.causes) {
        let share = cause.share.map(|share| format!(", {share}%")).unwrap_or_default();
        let about = cause.about.as_ref().map(|about| format!("{about}: ")).unwrap_or_default();
        let _ = write!(
            text,
            "\n{number:2}. {}, {}{share}\n    {about}{}",
            cause.kind,
            cause.certainty.name(),
            cause.text
        );
        for effect in &cause.effects {
            let effect = crate::stderr_messages::with_connection_flags(effect);
            let _ = write!(text, "\n    effect: {effect}");
        }
    }
    if !diagnosis.ruled_out.is_empty() {
        let _ = write!(text, "\nruled out: {}", diagnosis.ruled_out.join(", "));
    }
    for unknown in &diagnosis.unknown {
        let _ = write!(text, "\nunknown: {unknown}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn diagnosis_lists_causes_in_order_with_their_effects() {
        let mut facts = Facts::empty_at(0);
        let down = diagnostics::Broker {
            presence: diagnostics::BrokerLiveness::Down,
            since_ms: Some(6_720_000),
            ..Default::default()
        };
        facts.brokers.insert(3, down);
        facts.standings.insert(diagnostics::ReplicationStatus::UnderMinIsr, 2);
        let subject = DiagnosisSubject { kind: SubjectKind::Cluster, name: String::new() };
        let diagnosis = diagnostics::explain(&facts, &subject);
        let text = format_diagnosis(&subject, &diagnosis, false);
        assert!(text.starts_with("cluster: stopped\nBroker 3 is down (since 01:52 UTC).\n"), "{text}");
        assert!(
            text.contains("\n 1. under-min-isr, proven\n    broker 3 is down: 2 partitions have fewer"),
            "{text}"
        );
        assert!(text.contains("\n    effect: 2 partitions reject writes"), "{text}");
        let mut from_older_broker = serde_json::json!(diagnosis);
        from_older_broker["causes"][0].as_object_mut().unwrap().remove("kind").unwrap();
        let cause = parse_diagnosis(&from_older_broker.to_string()).unwrap().causes.remove(0);
        assert_eq!((cause.kind.as_str(), cause.code.as_str()), ("under-min-isr", "too-few-in-sync"));
        let serde_json::Value::Object(json) = row(&diagnosis).json else { panic!("expected a JSON object") };
        assert!(json.keys().all(|key| DIAGNOSES.fields.iter().any(|(name, ..)| name == key)), "{json:?}");
    }
}
