//! Rules for brokers that are down and the effect on partitions. An outage is reported as one cause, however
//! many effects it has.

use std::collections::BTreeSet;

use super::findings::RuleFindings;
use crate::cluster_snapshot::{BrokerLiveness, Facts, Partition, ReplicationStatus, topic_of};
use crate::format::{brokers_are, format_list, format_time_of_day, pluralize, shell_quote, summarize_names};
use crate::{Cause, CauseImpact, Certainty, Code};

/// Diagnoses an outage across the whole cluster.
pub(super) fn diagnose_cluster(facts: &Facts) -> RuleFindings {
    let count = |status| facts.standings.get(&status).copied().unwrap_or(0);
    let down: Vec<u32> = facts.down_brokers().into_iter().collect();
    let impact = OutageImpact {
        unavailable: count(ReplicationStatus::NoMajority) + count(ReplicationStatus::Leaderless),
        leaderless: count(ReplicationStatus::Leaderless),
        under_min_isr: count(ReplicationStatus::UnderMinIsr),
        unconfirmed: facts.partitions.values().map(|partition| u64::from(partition.unconfirmed)).sum(),
    };
    let mut findings = outage_findings(facts, &down, &impact);
    let conflicting = conflicting_brokers(facts, &down);
    if !conflicting.is_empty() {
        let text = format!(
            "{} down with acknowledged writes that the other brokers have lost",
            brokers_are(&conflicting)
        );
        findings
            .causes
            .insert(0, Cause::new(Code::LogConflict, text).with_next_command("altair-cli broker list"));
    }
    findings
}

fn conflicting_brokers(facts: &Facts, down: &[u32]) -> Vec<u32> {
    let has_conflict =
        |id: &u32| facts.brokers.get(id).is_some_and(|broker| broker.has_conflict == Some(true));
    down.iter().copied().filter(has_conflict).collect()
}

/// Diagnoses an outage as far as it affects the given partitions.
pub(super) fn diagnose_partitions(facts: &Facts, partitions: &BTreeSet<&str>) -> RuleFindings {
    let selected: Vec<&Partition> =
        partitions.iter().filter_map(|name| facts.partitions.get(*name)).collect();
    let count = |statuses: &[ReplicationStatus]| {
        u64::try_from(selected.iter().filter(|partition| statuses.contains(&partition.standing)).count())
            .unwrap_or(u64::MAX)
    };
    let hosts: BTreeSet<u32> =
        selected.iter().flat_map(|partition| partition.replicas.iter().copied()).collect();
    let down: Vec<u32> = facts.down_brokers().intersection(&hosts).copied().collect();
    let impact = OutageImpact {
        unavailable: count(&[ReplicationStatus::NoMajority, ReplicationStatus::Leaderless]),
        leaderless: count(&[ReplicationStatus::Leaderless]),
        under_min_isr: count(&[ReplicationStatus::UnderMinIsr]),
        unconfirmed: selected.iter().map(|partition| u64::from(partition.unconfirmed)).sum(),
    };
    outage_findings(facts, &down, &impact)
}

/// Returns the outage that stops a group or queue that consumes these partitions. An unknown lag always
/// yields a cause, so that it is never reported as healthy.
pub(super) fn consumer_cause(
    facts: &Facts,
    partitions: &BTreeSet<&str>,
    is_lag_unknown: bool,
) -> Option<Cause> {
    let outage = diagnose_partitions(facts, partitions)
        .causes
        .into_iter()
        .find(|cause| cause.impact == CauseImpact::Stops);
    match (outage, is_lag_unknown) {
        // Having too few in-sync replicas stops producers, but not consumers.
        (Some(cause), false) if cause.code == Code::TooFewInSync.name() && facts.undecided.is_none() => None,
        (None, true) => {
            let cause =
                Cause::new(Code::LagUnknown, "the leader of at least one partition did not report the lag");
            Some(cause.with_next_command("altair-cli cluster status"))
        }
        (outage, _) => outage,
    }
}

/// Returns one cause for the replicas of the selected partitions that lag although their brokers are up.
pub(super) fn lagging_replica_cause(facts: &Facts, is_selected: &dyn Fn(&str) -> bool) -> Option<Cause> {
    let affected =
        || facts.partitions.iter().filter(|(name, found)| !found.out_of_sync.is_empty() && is_selected(name));
    let brokers: BTreeSet<u32> = affected().flat_map(|(_, found)| found.out_of_sync.clone()).collect();
    let names = summarize_names(affected().map(|(name, _)| name.as_str()))?;
    let text = format!("{} up but not in sync in {names}", brokers_are(&Vec::from_iter(brokers)));
    let next = format!("altair-cli partition list {}", shell_quote(topic_of(affected().next()?.0)));
    Some(Cause::new(Code::UnderReplicated, text).with_next_command(next))
}

/// Returns true for the causes that [`consumer_cause`] returns.
pub(super) fn is_outage(cause: &Cause) -> bool {
    let codes = [Code::NoMajority, Code::TooFewInSync, Code::NoQuorum, Code::LagUnknown];
    codes.iter().any(|code| code.name() == cause.code)
}

/// Returns true if a partition has no leader or no majority.
pub(super) fn is_unavailable(facts: &Facts, partition: &str) -> bool {
    let status = facts.partitions.get(partition).map(|facts_entry| facts_entry.standing);
    matches!(status, Some(ReplicationStatus::NoMajority | ReplicationStatus::Leaderless))
}

fn outage_findings(facts: &Facts, down: &[u32], impact: &OutageImpact) -> RuleFindings {
    let Some(cause) = outage_cause(facts, down, impact) else { return RuleFindings::default() };
    let lines = match conflicting_brokers(facts, down).as_slice() {
        [] => summary_lines(facts, down, impact),
        conflicting => vec![
            format!(
                "The cluster has lost acknowledged writes, and {} down to keep a copy.",
                brokers_are(conflicting)
            ),
            "Do not erase any data directory. See \"Resolve a conflict\" in docs/recovery.md.".to_owned(),
        ],
    };
    RuleFindings { lines, causes: vec![cause], ..RuleFindings::default() }
}

/// The number of partitions that an outage affects.
struct OutageImpact {
    /// Partitions without a leader or a majority.
    unavailable: u64,
    /// Those of them that have no leader. They may have a majority that is still electing one.
    leaderless: u64,
    /// Partitions that reject writes because too few replicas are in sync.
    under_min_isr: u64,
    /// Partitions whose last known leader could not confirm that they accept writes.
    unconfirmed: u64,
}

fn outage_cause(facts: &Facts, down: &[u32], impact: &OutageImpact) -> Option<Cause> {
    let since = down.iter().filter_map(|id| facts.brokers.get(id)?.since_ms).max();
    let down_clause = if down.is_empty() { String::new() } else { format!("{} down", brokers_are(down)) };
    let with_down_clause = |text_part: String| {
        if down_clause.is_empty() { text_part } else { format!("{down_clause}: {text_part}") }
    };
    let quorum_problem = facts
        .undecided
        .as_ref()
        .map(|reason| format!("topic changes and leader updates are blocked: {reason}"));
    let cause = if impact.unavailable > 0 {
        let problem = match (impact.unavailable, impact.leaderless) {
            (1, 0) => "lacks a majority of its replicas",
            (1, _) => "lacks a leader",
            (_, 0) => "lack a majority of their replicas",
            (all, leaderless) if all == leaderless => "lack a leader",
            _ => "lack a leader or a majority of their replicas",
        };
        let text = with_down_clause(format!("{} {problem}", pluralize(impact.unavailable, "partition")));
        let certainty = if down.is_empty() { Certainty::Likely } else { Certainty::Proven };
        Cause::new(Code::NoMajority, text).with_certainty(certainty)
    } else if impact.under_min_isr > 0 {
        let verb = if impact.under_min_isr == 1 { "has" } else { "have" };
        let text_part = pluralize(impact.under_min_isr, "partition");
        Cause::new(
            Code::TooFewInSync,
            with_down_clause(format!("{text_part} {verb} fewer in-sync replicas than min_insync_replicas")),
        )
    } else if let Some(reason) = &quorum_problem {
        let effects = vec!["brokers that cannot reach a majority may reject their clients".to_owned()];
        return Some(
            Cause::new(Code::NoQuorum, reason)
                .with_since(since)
                .effects(effects)
                .with_next_command("altair-cli broker list"),
        );
    } else if !down.is_empty() {
        Cause::new(Code::BrokerDown, down_clause)
    } else {
        return None;
    };
    let mut effects = Vec::new();
    if impact.unavailable + impact.under_min_isr > 0 {
        effects.push(unwritable_text(impact.unavailable + impact.under_min_isr));
    }
    effects.extend(quorum_problem);
    Some(cause.with_since(since).effects(effects).with_next_command("altair-cli broker list"))
}

fn unwritable_text(partitions: u64) -> String {
    let verb = if partitions == 1 { "rejects" } else { "reject" };
    format!("{} {verb} writes", pluralize(partitions, "partition"))
}

/// Summarizes an outage in up to four lines: the cause, the effect, the remaining fault tolerance and the
/// next step.
fn summary_lines(facts: &Facts, down: &[u32], impact: &OutageImpact) -> Vec<String> {
    let since = down.iter().filter_map(|id| facts.brokers.get(id)?.since_ms).max();
    let since = since.map(|ms| format!(" (since {})", format_time_of_day(ms))).unwrap_or_default();
    let mut lines = Vec::new();
    if !down.is_empty() {
        let down_clause = brokers_are(down).replacen('b', "B", 1);
        lines.push(format!("{down_clause} down{since}."));
    }
    let has_single_replica = |partition: &&Partition| {
        partition.standing == ReplicationStatus::Leaderless && partition.replicas.len() == 1
    };
    let single_replica: Vec<&String> = facts
        .partitions
        .iter()
        .filter(|(_, facts_entry)| has_single_replica(facts_entry))
        .map(|(name, _)| name)
        .collect();
    let unwritable = impact.unavailable + impact.under_min_isr;
    lines.push(match unwritable {
        0 if impact.unconfirmed > 0 => format!("Writes to {} may be failing: no leader is confirmed.", pluralize(impact.unconfirmed, "partition")),
        0 if facts.undecided.is_some() => {
            "Topic changes and leader updates are blocked, and reads and writes may fail.".to_owned()
        }
        0 => "Reads and writes continue.".to_owned(),
        _ if !single_replica.is_empty() && down.is_empty() && !facts.has_broken_link() => format!(
            "{} had no other replica. If the volume still exists, put it back first. If it is damaged or quarantined, \
             save its records with altair-cli log dump. Then use altair-cli partition recover.",
            format_list(&single_replica)
        ),
        _ if !single_replica.is_empty() => {
            format!(
                "{} had no other replica and cannot be read until the broker is back.",
                format_list(&single_replica)
            )
        }
        _ => format!("{}.", unwritable_text(unwritable)),
    });
    let alive = || facts.brokers.values().filter(|broker| broker.presence != BrokerLiveness::Down);
    let max_at_risk = alive().filter_map(|broker| broker.carries_alone).max();
    // Report the remaining fault tolerance only if nothing is unavailable yet.
    if let Some(max_at_risk) =
        max_at_risk.filter(|_| unwritable + impact.unconfirmed == 0 && facts.undecided.is_none())
    {
        lines.push(match max_at_risk {
            0 => "The cluster can tolerate one more broker failure.".to_owned(),
            _ => format!("If one more broker fails, {}.", unwritable_text(max_at_risk)),
        });
    }
    let replaceable = down.iter().filter_map(|id| facts.brokers.get(id)?.replaceable).reduce(|a, b| a && b);
    let brokers_label = if let [_] = down { "the broker that is down" } else { "the brokers that are down" };
    match replaceable {
        _ if down.is_empty() => {}
        _ if facts.undecided.is_some() => lines.push(format!(
            "Restart {brokers_label}. If all brokers are running, check the network: this one may be cut off."
        )),
        Some(true) => {
            let rebuild_ms = down.iter().filter_map(|id| facts.brokers.get(id)?.replaced_ms).min();
            let when =
                rebuild_ms.map_or_else(|| "soon".to_owned(), |ms| format!("at {}", format_time_of_day(ms)));
            lines.push(format!(
                "Restart {brokers_label}, or the other brokers will start rebuilding the replicas {when}."
            ));
        }
        Some(false) => {
            lines.push(format!("No spare broker can host the affected replicas. Restart {brokers_label}."))
        }
        None => lines.push(format!("Restart {brokers_label}.")),
    }
    lines
}
