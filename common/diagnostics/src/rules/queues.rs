//! Rules for queues with a growing backlog and for failing webhook endpoints.

use std::collections::BTreeSet;

use super::findings::RuleFindings;
use super::{outage, rejected_clients, tiered_storage, transactions};
use crate::cluster_snapshot::{BlockingQueueRecord, CrashSuspect, Endpoint, Facts, Queue, topic_of};
use crate::format::{format_duration_ms, format_time_of_day, percent, pluralize, shell_quote};
use crate::{Cause, CauseImpact, Certainty, Code};

/// An endpoint counts as failing once this percentage of its requests has failed.
const FAILURE_PERCENT: u64 = 50;
/// A failing record explains a backlog if it blocks this percentage of it.
const BLOCKED_PERCENT: u64 = 10;
/// It also does if it blocks this many records, because a queue has read only the start of a long backlog.
const MANY_BLOCKED_RECORDS: u64 = 10_000;
/// From this many deliveries on, a crash suspect is named although the queue has workers.
const SUSPICIOUS_ATTEMPTS: u32 = 3;
/// A rate limit is meant to hold records back. It is a problem only if the backlog needs longer than this.
const MAX_DRAIN_MS: u64 = 3_600_000;

/// Diagnoses a queue. It is lagging once its oldest unacknowledged record is at least `lag_threshold_ms` old.
pub(super) fn diagnose(facts: &Facts, name: &str, lag_threshold_ms: u64) -> RuleFindings {
    let Some(queue) = facts.queues.get(name) else { return RuleFindings::default() };
    let is_lagging = queue.open > queue.postponed && queue.oldest_ms >= lag_threshold_ms;
    let mut findings = partition_findings(facts, queue, lag_threshold_ms, is_lagging);
    // Workers cannot settle records of a partition without a majority, nor receive unreadable ones.
    let blockers =
        [Code::NoMajority, Code::RemoteObjectUnreadable, Code::RemoteStorageUnavailable].map(Code::name);
    let is_lagging =
        is_lagging && !findings.causes.iter().any(|cause| blockers.contains(&cause.code.as_str()));
    let rejections = rejected_clients::for_resources(facts, "group", &BTreeSet::from([name]));
    let has_expired_leases = rejections.iter().any(|cause| cause.code == Code::LeaseTooShort.name());
    let retries_rejected = rejections.iter().any(|cause| cause.code == Code::PoisonRecord.name());
    findings.causes.extend(rejections);
    if queue.removed > 0 {
        let text = format!(
            "in the last hour, {} expired before {name} could process them",
            pluralize(queue.removed, "record")
        );
        let impact = if is_lagging { CauseImpact::Stops } else { CauseImpact::Threatens };
        findings.causes.push(
            Cause::new(Code::RecordsRemoved, text)
                .with_impact(impact)
                .with_next_command(format!("altair-cli group describe {}", shell_quote(name))),
        );
    }
    findings.causes.extend(queue.is_log_topic_missing.then(|| missing_log_topic(name)));
    if queue.paused && queue.open > 0 {
        let text = format!("{name} is paused: no records are delivered");
        findings.causes.push(
            Cause::new(Code::Paused, text)
                .with_next_command(format!("altair-cli group resume {}", shell_quote(name))),
        );
        return findings;
    }
    let is_significant = |record: &&BlockingQueueRecord| {
        record.blocked >= MANY_BLOCKED_RECORDS || percent(record.blocked, queue.open) >= BLOCKED_PERCENT
    };
    let blocking = queue.blocking.as_ref().filter(|_| is_lagging).filter(is_significant);
    findings.causes.extend(blocking.map(|record| blocking_key(name, record)));
    // A keyed queue whose workers are busy is at its limit whenever it has a long backlog.
    let is_memory_limited =
        queue.memory_limited > 0 && (queue.leased == 0 || is_lagging && queue.has_idle_workers);
    findings.causes.extend(is_memory_limited.then(|| memory_limit(name, queue)));
    let crashing = queue.top_suspect.as_ref().filter(|suspect| suspect.attempts >= SUSPICIOUS_ATTEMPTS);
    findings.causes.extend(crashing.map(|suspect| crashing_record(name, queue, suspect)));
    let mut findings = findings.merge(rate_findings(name, queue, is_lagging));
    match &queue.endpoint {
        Some(endpoint) => findings = findings.merge(endpoint_findings(name, queue, endpoint)),
        None if blocking.is_some()
            || is_memory_limited
            || (retries_rejected && queue.waiting >= queue.open) => {}
        None if is_lagging => findings.causes.extend(worker_cause(facts, name, queue, has_expired_leases)),
        None => {}
    }
    findings.causes.extend((is_lagging && queue.suspects > 0).then(|| waiting_suspects(name, queue)));
    if queue.dead > 0 && findings.causes.iter().all(|cause| cause.code == Code::LogTopicMissing.name()) {
        // The queue itself continues.
        let cause =
            Cause::new(Code::PoisonRecord, dead_letter_summary(queue)).with_impact(CauseImpact::Threatens);
        findings.causes.push(cause.with_next_command("altair-cli dlq list".to_owned()));
    }
    findings
}

/// Explains the old backlog of a queue whose records are received by workers.
fn worker_cause(facts: &Facts, name: &str, queue: &Queue, has_expired_leases: bool) -> Option<Cause> {
    let Queue { open, leased, waiting, postponed, suspects, has_idle_workers, is_rate_limited, .. } = *queue;
    if let Some(suspect) = queue.top_suspect.as_ref().filter(|_| !has_workers(queue)) {
        return (suspect.attempts < SUSPICIOUS_ATTEMPTS).then(|| crashing_record(name, queue, suspect));
    }
    // Beside long jobs, a few records are always being committed, or wait for a running job with their key.
    let keeps_up = has_idle_workers && waiting <= postponed && leased + postponed >= open.div_ceil(2);
    if is_rate_limited || keeps_up || suspects + leased + postponed >= open {
        return None;
    }
    Some(if (has_idle_workers || waiting >= open) && !has_expired_leases {
        idle_workers(name, queue)
    } else if leased == 0 && !has_expired_leases {
        let text = format!(
            "the backlog is {}, and no worker is receiving from the queue",
            pluralize(open, "record")
        );
        Cause::new(Code::NobodyReads, text)
            .with_next_command(format!("altair-cli queue receive {}", shell_quote(name)))
    } else if facts.brokers.values().any(|broker| broker.facts_missing) {
        Cause::new(Code::CauseUnknown, format!("{name} has a backlog, and a broker did not report its state"))
    } else {
        busy_workers(name, queue)
    })
}

/// Names the rate limit if records wait for their delivery.
fn rate_findings(name: &str, queue: &Queue, is_lagging: bool) -> RuleFindings {
    let mut findings = RuleFindings::default();
    let has_ready_records = queue.open > queue.leased + queue.waiting + queue.suspects;
    let Some(rate) = queue.rate.as_ref().filter(|_| has_ready_records) else { return findings };
    let drain = format_duration_ms(queue.min_drain_ms.div_ceil(1_000).max(1).saturating_mul(1_000));
    findings.lines.push(format!("At the rate limit of {rate}, the backlog needs about {drain} or more."));
    if is_lagging && queue.is_rate_limited && queue.min_drain_ms > MAX_DRAIN_MS {
        let text =
            format!("the rate limit of {rate} holds back {}", pluralize(queue.open - queue.leased, "record"));
        let next = format!("altair-cli queue describe {}", shell_quote(name));
        findings.causes.push(Cause::new(Code::RateLimited, text).with_next_command(next));
    }
    findings
}

fn memory_limit(name: &str, queue: &Queue) -> Cause {
    let counts = format_counts(&[(queue.leased, "in flight"), (queue.waiting, "waiting for a retry")]);
    let text = format!(
        "{name} has stopped reading at the broker's memory limit for queues, with {} never tried{counts}",
        pluralize(queue.memory_limited, "record")
    );
    Cause::new(Code::QueueMemoryFull, text)
        .effects(vec!["reading resumes when jobs finish or are cancelled, or with more memory".to_owned()])
        .with_next_command(format!("altair-cli queue jobs {}", shell_quote(name)))
}

fn missing_log_topic(name: &str) -> Cause {
    let text = format!("the log topic of {name} does not exist, so its delivery attempts are not logged");
    Cause::new(Code::LogTopicMissing, text)
        .with_next_command(format!("altair-cli sub describe {}", shell_quote(name)))
}

fn has_workers(queue: &Queue) -> bool {
    queue.leased > 0 || queue.has_idle_workers || queue.is_rate_limited
}

fn crashing_record(name: &str, queue: &Queue, suspect: &CrashSuspect) -> Cause {
    let position = format!("{}@{}", suspect.partition, suspect.offset);
    let attempts = pluralize(u64::from(suspect.attempts), "attempt");
    let mut text = format!("{position} may be crashing the workers: it is a crash suspect after {attempts}");
    if !suspect.tied.is_empty() {
        text += &format!(", and has run as often as {}", suspect.tied.join(", "));
    }
    if !has_workers(queue) {
        text += ", and no worker is receiving from the queue";
    }
    let (name, position) = (shell_quote(name), shell_quote(&position));
    let effect = if has_workers(queue) || !suspect.tied.is_empty() {
        "a healthy job that ran beside the crashing one is a suspect too, so check the workers' logs"
            .to_owned()
    } else {
        format!("it is delivered again unless you skip it: altair-cli queue cancel {name} {position}")
    };
    Cause::new(Code::PoisonRecord, text)
        .with_certainty(Certainty::Likely)
        .effects(vec![effect])
        .with_next_command(format!("altair-cli message trace {position}"))
}

/// Lists the counts that are not zero, after a semicolon.
fn format_counts(counts: &[(u64, &str)]) -> String {
    let nonzero = counts.iter().filter(|(count, _)| *count > 0);
    let parts: Vec<String> = nonzero.map(|(count, state)| format!("{count} {state}")).collect();
    if parts.is_empty() { String::new() } else { format!("; {}", parts.join(", ")) }
}

fn waiting_suspects(name: &str, queue: &Queue) -> Cause {
    let suspects = pluralize(queue.suspects, "crash suspect");
    let text = format!("{suspects} must run alone, which needs a worker whose other jobs have ended");
    Cause::new(Code::SuspectsWaiting, text)
        .with_next_command(format!("altair-cli queue jobs {}", shell_quote(name)))
}

fn busy_workers(name: &str, queue: &Queue) -> Cause {
    let text = format!(
        "workers cannot keep up: {} in flight out of {}",
        queue.leased,
        pluralize(queue.open, "unacknowledged record")
    );
    Cause::new(Code::SlowHandler, text)
        .with_certainty(Certainty::Likely)
        .with_next_command(format!("altair-cli group describe {}", shell_quote(name)))
}

/// Explains a backlog that more workers would not reduce.
fn idle_workers(name: &str, queue: &Queue) -> Cause {
    let Queue { leased, waiting, postponed, suspects, .. } = *queue;
    let counts = format_counts(&[
        (leased, "in flight"),
        (waiting, "waiting for a retry"),
        (suspects, "waiting to run alone after a crash"),
    ]);
    let text = format!(
        "workers are idle, because nothing can be delivered out of {}{counts}",
        pluralize(queue.open, "unacknowledged record")
    );
    let code = if leased + postponed >= waiting + suspects { Code::SlowHandler } else { Code::PoisonRecord };
    Cause::new(code, text)
        .with_certainty(Certainty::Likely)
        .with_next_command(format!("altair-cli queue jobs {}", shell_quote(name)))
}

fn blocking_key(name: &str, record: &BlockingQueueRecord) -> Cause {
    let position = format!("{}@{}", record.partition, record.offset);
    let key = if record.key.is_empty() { "its key".to_owned() } else { format!("the key {:?}", record.key) };
    let text = format!(
        "{position} has not succeeded yet, and blocks at least {} with {key}",
        pluralize(record.blocked, "later record")
    );
    let (name, position) = (shell_quote(name), shell_quote(&position));
    let effects = vec![
        format!(
            "the key waits for its next attempt; to retry now: altair-cli queue retry {name} {position} --unfinished-only"
        ),
        format!("to skip the record and free the key: altair-cli queue cancel {name} {position}"),
    ];
    Cause::new(Code::PoisonRecord, text)
        .effects(effects)
        .with_next_command(format!("altair-cli message trace {position}"))
}

/// Summarizes the backlog, and finds the outages and open transactions that keep records from reaching the
/// queue.
fn partition_findings(facts: &Facts, queue: &Queue, lag_threshold_ms: u64, is_lagging: bool) -> RuleFindings {
    let partitions = queue.topics.iter().flat_map(|topic| facts.topic_partitions(topic));
    let partitions: BTreeSet<&str> = partitions.map(|(name, _)| name.as_str()).collect();
    let blockers = transactions::blocking_transactions(facts, partitions.iter().copied());
    let mut lines = vec![backlog_summary(queue, !blockers.is_empty())];
    lines.extend(
        blockers.first().map(|blocker| format!("Not included in the backlog: {}.", blocker.describe())),
    );
    if queue.members > 0 {
        lines.push(format!("The queue has {}.", pluralize(queue.members, "Kafka share consumer")));
    }
    // If the backlog is old, the workers have not reached the transaction yet, so it is only a risk.
    let impact = if is_lagging { CauseImpact::Threatens } else { CauseImpact::Stops };
    let mut causes = transactions::causes(facts, partitions.iter().copied(), lag_threshold_ms, impact);
    // A queue keeps its state in the partitions, so it works without a metadata quorum.
    let outage = outage::consumer_cause(facts, &partitions, queue.error.is_some());
    causes.extend(outage.filter(|cause| queue.error.is_some() || cause.code != Code::NoQuorum.name()));
    if is_lagging && queue.leased == 0 {
        // The facts lack the queue's offsets, so the failed read may be another consumer's.
        let is_read = |partition: &str| queue.topics.iter().any(|topic| topic == topic_of(partition));
        let failed_reads = tiered_storage::read_causes(facts, &is_read, CauseImpact::Stops);
        causes.extend(failed_reads.into_iter().map(|cause| cause.with_certainty(Certainty::Likely)));
    }
    RuleFindings { lines, causes, ..RuleFindings::default() }
}

fn backlog_summary(queue: &Queue, is_blocked: bool) -> String {
    match (&queue.error, queue.open) {
        (Some(_), 0) => return "The backlog is unknown.".to_owned(),
        (Some(_), open) => {
            return format!(
                "The exact backlog is unknown, but it is at least {}.",
                pluralize(open, "record")
            );
        }
        (None, 0) if is_blocked => return "All readable records have been processed.".to_owned(),
        (None, 0) => return "All records have been processed.".to_owned(),
        (None, _) => {}
    }
    let oldest = format_duration_ms(queue.oldest_ms / 1_000 * 1_000);
    let counts = format_counts(&[(queue.leased, "in flight"), (queue.waiting, "awaiting retry")]);
    format!(
        "The backlog is {}, and the oldest record is {oldest} old{counts}.",
        pluralize(queue.open, "record")
    )
}

fn dead_letter_summary(queue: &Queue) -> String {
    format!("{} went to the dead-letter queue", pluralize(queue.dead, "record"))
}

/// Reports a failing endpoint. An endpoint is ruled out only if its latest request succeeded.
fn endpoint_findings(name: &str, queue: &Queue, endpoint: &Endpoint) -> RuleFindings {
    let mut findings = RuleFindings::default();
    if let Some(cause) = failing_endpoint(name, queue, endpoint) {
        findings.causes.push(cause);
    } else if let Some(error) = &endpoint.error {
        findings.lines.push(format!("The latest delivery to {} failed: {error}", endpoint.address));
    } else if endpoint.delivered > 0 {
        let requests = pluralize(endpoint.delivered, "request");
        findings.ruled_out.push(format!("the endpoint ({requests} succeeded)"));
    }
    findings
}

fn failing_endpoint(name: &str, queue: &Queue, endpoint: &Endpoint) -> Option<Cause> {
    let attempts = endpoint.delivered + endpoint.failed;
    let is_failing =
        queue.open > 0 && endpoint.error.is_some() && percent(endpoint.failed, attempts) >= FAILURE_PERCENT;
    let is_proven = endpoint.is_open || is_failing;
    let has_only_dead_letters = queue.dead > 0 && endpoint.delivered == 0 && endpoint.error.is_some();
    if !is_proven && !has_only_dead_letters {
        return None;
    }
    let since = endpoint.since_ms.map(|ms| format!(" since {}", format_time_of_day(ms))).unwrap_or_default();
    let error_suffix = endpoint.error.as_ref().map(|error| format!(": {error}")).unwrap_or_default();
    let text = format!("deliveries to {} have been failing{since}{error_suffix}", endpoint.address);
    let next = if endpoint.is_topic {
        format!("altair-cli sub describe {}", shell_quote(name))
    } else {
        format!("altair-cli sub test {}", shell_quote(name))
    };
    let cause = Cause::new(Code::DeadEndpoint, text).with_since(endpoint.since_ms).with_next_command(next);
    if is_proven {
        return Some(cause);
    }
    // Without a backlog, no further request shows whether the endpoint or the records were at fault.
    Some(cause.with_certainty(Certainty::Likely).effects(vec![dead_letter_summary(queue)]))
}
