//! Prints the report of a scrub, and derives the exit code from it.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use wire::api_error::ApiError;
use wire::pb;

use crate::command::format_helpers::non_empty;
use crate::context::CommandContext;
use crate::exit_codes::{CommandFailure, UNAVAILABLE, UNHEALTHY};
use crate::output::{CommandOutput, kind, render};
use crate::stderr_messages::with_connection_flags;
use crate::value_syntax::{format_size, pluralize};

kind! {
    pub(super) SCRUB = "scrubs" [result "RESULT"] row(report: &pb::ScrubReport)
    result: "string", "intact, repaired, damaged, or incomplete if a broker could not verify everything" = result(report);
    verified_bytes: "number", "bytes of local segments that were checked" = sum(report, |broker| broker.verified_bytes);
    findings: "array of object", "remaining damage and repairs: broker, state, resolved, topic, partition, offsets \
        (first, last), file, reason, copied_bytes, remedy, command"
        = report.findings.iter().map(finding_json).collect::<Value>();
    brokers: "array of object", "progress of each broker: id, running, total_bytes, verified_bytes, remote_bytes, \
        uncompared_segments, error" = report.brokers.iter().map(broker_json).collect::<Value>();
    topics: "array of object", "topic, and verified_ms: the time since which all its replicas were verified, or null"
        = report.topics.iter().map(|topic| topic_row(topic).json).collect::<Value>();
}

kind! {
    TOPICS = "topics" [topic "TOPIC", verified_ms "LAST VERIFIED" Time] topic_row(topic: &pb::TopicVerification)
    topic: "string", "topic name" = topic.topic;
    verified_ms: "number or null", "time since which all replicas were verified" = topic.verified_ms;
}

pub(super) fn show(context: &CommandContext, report: &pb::ScrubReport) -> Result<(), CommandFailure> {
    let mut lines = vec![summary(report)];
    for broker in &report.brokers {
        lines.extend(error_text(broker).map(|error| format!("  broker {}: {error}", broker.broker)));
    }
    lines.extend(report.findings.iter().map(describe));
    let unresolved = report.findings.iter().filter(|finding| !finding.resolved);
    let remedies: BTreeSet<String> = unresolved
        .map(|finding| match command(finding) {
            Some(command) => format!("{}: {}:\n  {command}", finding.state, finding.remedy),
            None => format!("{}: {}", finding.state, finding.remedy),
        })
        .collect();
    lines.extend(remedies.into_iter().map(|remedy| format!("\n{remedy}")));
    if report.id.is_none() && !report.topics.is_empty() {
        lines.push(format!(
            "\n{}",
            render(&TOPICS, &report.topics.iter().map(topic_row).collect::<Vec<_>>(), false)
        ));
    }
    context.out.show(CommandOutput::single(&SCRUB, row(report)).detail(lines.join("\n")))?;
    match result(report) {
        DAMAGED => Err(CommandFailure::Reported(UNHEALTHY)),
        INCOMPLETE => Err(CommandFailure::Reported(UNAVAILABLE)),
        _ => Ok(()),
    }
}

const DAMAGED: &str = "damaged";
const INCOMPLETE: &str = "incomplete";

fn result(report: &pb::ScrubReport) -> &'static str {
    if report.findings.iter().any(|finding| !finding.resolved) {
        DAMAGED
    } else if report.brokers.iter().any(|broker| broker.error.is_some()) {
        INCOMPLETE
    } else if report.findings.is_empty() {
        "intact"
    } else {
        "repaired"
    }
}

fn sum(report: &pb::ScrubReport, field: fn(&pb::BrokerScrubProgress) -> u64) -> u64 {
    report.brokers.iter().map(field).sum()
}

fn summary(report: &pb::ScrubReport) -> String {
    let (result, verified) = (result(report), format_size(sum(report, |broker| broker.verified_bytes)));
    if report.id.is_none() {
        let total = format_size(sum(report, |broker| broker.total_bytes));
        return match report.brokers.iter().any(|broker| broker.running) {
            true => format!("{result}: the background scrub has verified {verified} of {total}"),
            false => format!("{result}: the background scrub is idle"),
        };
    }
    let brokers = sum(report, |broker| (broker.error.is_none() || broker.verified_bytes > 0).into());
    let mut parts = vec![format!("{result}: verified {verified} on {}", pluralize(brokers, "broker"))];
    let (remote, uncompared) =
        (sum(report, |broker| broker.remote_bytes), sum(report, |broker| broker.uncompared_segments));
    parts.extend((remote > 0).then(|| format!(" and {} in remote storage", format_size(remote))));
    parts.extend((uncompared > 0).then(|| {
        format!("; {} could not be compared with another replica", pluralize(uncompared, "segment"))
    }));
    parts.concat()
}

fn describe(finding: &pb::ScrubFinding) -> String {
    let spans: Vec<String> =
        finding.offsets.iter().map(|span| format!("{}-{}", span.first, span.last)).collect();
    let parts = [
        Some(format!("broker {}", finding.broker)),
        finding.partition.as_ref().map(|partition| format!("{}/{}", partition.topic, partition.partition)),
        (!spans.is_empty()).then(|| format!("offsets {}", spans.join(" and "))),
        non_empty(&finding.file).map(str::to_owned),
    ];
    let place: Vec<String> = parts.into_iter().flatten().collect();
    format!("  {}: {}\n    {}", finding.state, place.join(", "), finding.reason)
}

/// Returns the command that applies a finding's remedy.
fn command(finding: &pb::ScrubFinding) -> Option<String> {
    let decision = match finding.state.as_str() {
        "lost" => format!("--skip-lost {}-{}", finding.offsets.first()?.first, finding.offsets.last()?.last),
        "diverged" => "--trust-broker BROKER".to_owned(),
        _ => return None,
    };
    let pb::PartitionRef { topic, partition } = finding.partition.as_ref()?;
    let scrub = format!("altair-cli cluster scrub --topic {topic} --partition {partition}");
    Some(with_connection_flags(&format!("{scrub} {decision}")))
}

fn error_text(broker: &pb::BrokerScrubProgress) -> Option<String> {
    broker.error.clone().map(|error| ApiError::from(error).message)
}

fn finding_json(finding: &pb::ScrubFinding) -> Value {
    json!({
        "broker": finding.broker,
        "state": finding.state,
        "resolved": finding.resolved,
        "topic": finding.partition.as_ref().map(|partition| &partition.topic),
        "partition": finding.partition.as_ref().map(|partition| partition.partition),
        "offsets": finding.offsets.iter().map(|span| json!({ "first": span.first, "last": span.last })).collect::<Value>(),
        "file": non_empty(&finding.file),
        "reason": finding.reason,
        "copied_bytes": finding.copied_bytes,
        "remedy": non_empty(&finding.remedy),
        "command": command(finding),
    })
}

fn broker_json(broker: &pb::BrokerScrubProgress) -> Value {
    json!({
        "id": broker.broker,
        "running": broker.running,
        "total_bytes": broker.total_bytes,
        "verified_bytes": broker.verified_bytes,
        "remote_bytes": broker.remote_bytes,
        "uncompared_segments": broker.uncompared_segments,
        "error": error_text(broker),
    })
}
