//! Rules for queues with a growing backlog and for failing webhook endpoints.

use std::collections::BTreeSet;

use super::found::Found;
use super::{clients, outage, transactions};
use crate::facts::{Endpoint, Facts, Queue};
use crate::words::{clock_text, counted, duration_text, percent, word};
use crate::{Cause, Certainty, Code, Weight};

/// An endpoint counts as failing once this percentage of its requests has failed.
const FAILING: u64 = 50;

/// Diagnoses a queue. It is lagging once its oldest unacknowledged record is at least `lag_threshold_ms` old.
pub(super) fn one(facts: &Facts, name: &str, late_ms: u64) -> Found {
    let Some(queue) = facts.queues.get(name) else { return Found::default() };
    let is_late = queue.open > 0 && queue.oldest_ms >= late_ms;
    let mut found = of_partitions(facts, queue, late_ms, is_late);
    // Workers cannot settle records of a partition without a majority.
    let is_late = is_late && !found.causes.iter().any(|cause| cause.code == Code::NoMajority.name());
    let refused = clients::about(facts, "group", &BTreeSet::from([name]));
    let is_served = refused.iter().any(|cause| cause.code == Code::LeaseTooShort.name());
    found.causes.extend(refused);
    if queue.removed > 0 {
        let text = format!(
            "in the last hour, {} expired before {name} could process them",
            counted(queue.removed, "record")
        );
        let weight = if is_late { Weight::Stops } else { Weight::Threatens };
        found.causes.push(
            Cause::new(Code::RecordsRemoved, text)
                .weighs(weight)
                .next(format!("altair-cli group describe {}", word(name))),
        );
    }
    if queue.paused && queue.open > 0 {
        let text = format!("{name} is paused: no records are delivered");
        found
            .causes
            .push(Cause::new(Code::Paused, text).next(format!("altair-cli group resume {}", word(name))));
        return found;
    }
    match &queue.endpoint {
        Some(endpoint) => match dead(name, queue, endpoint) {
            Some(cause) => found.causes.push(cause),
            None => found
                .ruled_out
                .push(format!("the endpoint ({} succeeded)", counted(endpoint.delivered, "request"))),
        },
        None if is_late && queue.leased == 0 && queue.waiting < queue.open && !is_served => {
            let text = format!(
                "the backlog is {}, and no worker is receiving from the queue",
                counted(queue.open, "record")
            );
            found.causes.push(
                Cause::new(Code::NobodyReads, text).next(format!("altair-cli queue receive {}", word(name))),
            );
        }
        None if is_late => {
            let text = format!(
                "workers cannot keep up: {} in flight out of {}",
                queue.leased,
                counted(queue.open, "unacknowledged record")
            );
            found.causes.push(
                Cause::new(Code::SlowHandler, text)
                    .but(Certainty::Likely)
                    .next(format!("altair-cli group describe {}", word(name))),
            );
        }
        None => {}
    }
    if queue.dead > 0 && found.causes.is_empty() {
        let text = format!(
            "{} failed on every attempt and went to the dead-letter queue",
            counted(queue.dead, "record")
        );
        found.causes.push(
            Cause::new(Code::PoisonRecord, text)
                .but(Certainty::Likely)
                .next(format!("altair-cli dlq list {}", word(name))),
        );
    }
    found
}

/// Summarizes the backlog, and finds the outages and open transactions that keep records from reaching the
/// queue.
fn of_partitions(facts: &Facts, queue: &Queue, late_ms: u64, is_late: bool) -> Found {
    let partitions = queue.topics.iter().flat_map(|topic| facts.of_topic(topic));
    let partitions: BTreeSet<&str> = partitions.map(|(name, _)| name.as_str()).collect();
    let blockers = transactions::blockers(facts, partitions.iter().copied());
    let mut lines = vec![state(queue, !blockers.is_empty())];
    lines.extend(blockers.first().map(|blocker| format!("Not included in the backlog: {}.", blocker.text())));
    // If the backlog is old, the workers have not reached the transaction yet, so it is only a risk.
    let weight = if is_late { Weight::Threatens } else { Weight::Stops };
    let mut causes = transactions::causes(facts, partitions.iter().copied(), late_ms, weight);
    // A queue keeps its state in the partitions, so it works without a metadata quorum.
    let outage = outage::for_reader(facts, &partitions, queue.error.is_some());
    causes.extend(outage.filter(|cause| queue.error.is_some() || cause.code != Code::NoQuorum.name()));
    Found { lines, causes, ..Found::default() }
}

fn state(queue: &Queue, is_blocked: bool) -> String {
    match (&queue.error, queue.open) {
        (Some(_), 0) => return "The backlog is unknown.".to_owned(),
        (Some(_), open) => {
            return format!("The exact backlog is unknown, but it is at least {}.", counted(open, "record"));
        }
        (None, 0) if is_blocked => return "All readable records have been processed.".to_owned(),
        (None, 0) => return "All records have been processed.".to_owned(),
        (None, _) => {}
    }
    let oldest = duration_text(queue.oldest_ms / 1_000 * 1_000);
    let (leased, waiting) = (queue.leased, queue.waiting);
    format!(
        "The backlog is {}, and the oldest is {oldest} old; {leased} in flight, {waiting} awaiting \
             retry.",
        counted(queue.open, "record")
    )
}

fn dead(name: &str, queue: &Queue, endpoint: &Endpoint) -> Option<Cause> {
    let tried = endpoint.delivered + endpoint.failed;
    let is_failing = queue.open > 0 && endpoint.error.is_some() && percent(endpoint.failed, tried) >= FAILING;
    if !endpoint.is_open && !is_failing {
        return None;
    }
    let since = endpoint.since_ms.map(|ms| format!(" since {}", clock_text(ms))).unwrap_or_default();
    let why = endpoint.error.as_ref().map(|error| format!(": {error}")).unwrap_or_default();
    let text = format!("deliveries to {} have been failing{since}{why}", endpoint.address);
    let next = if endpoint.is_topic {
        format!("altair-cli sub describe {}", word(name))
    } else {
        format!("altair-cli sub test {}", word(name))
    };
    Some(Cause::new(Code::DeadEndpoint, text).since(endpoint.since_ms).next(next))
}
