//! Rules for brokers that are down and the effect on partitions. An outage is reported as one cause, however
//! many effects it has.

use std::collections::BTreeSet;

use super::found::Found;
use crate::facts::{Facts, Partition, Presence, Standing};
use crate::words::{brokers_are, clock_text, counted, listed};
use crate::{Cause, Certainty, Code, Weight};

/// Diagnoses an outage across the whole cluster.
pub(super) fn all(facts: &Facts) -> Found {
    let count = |standing| facts.standings.get(&standing).copied().unwrap_or(0);
    let down: Vec<u32> = facts.down().into_iter().collect();
    let hit = Hit {
        stopped: count(Standing::NoMajority) + count(Standing::Leaderless),
        too_few: count(Standing::TooFew),
    };
    found(facts, &down, &hit)
}

/// Diagnoses an outage as far as it affects the given partitions.
pub(super) fn of(facts: &Facts, partitions: &BTreeSet<&str>) -> Found {
    let all: Vec<&Partition> = partitions.iter().filter_map(|name| facts.partitions.get(*name)).collect();
    let count = |standings: &[Standing]| {
        u64::try_from(all.iter().filter(|one| standings.contains(&one.standing)).count()).unwrap_or(u64::MAX)
    };
    let carriers: BTreeSet<u32> = all.iter().flat_map(|one| one.replicas.iter().copied()).collect();
    let down: Vec<u32> = facts.down().intersection(&carriers).copied().collect();
    let hit = Hit {
        stopped: count(&[Standing::NoMajority, Standing::Leaderless]),
        too_few: count(&[Standing::TooFew]),
    };
    found(facts, &down, &hit)
}

/// Returns the outage that stops a group or queue that consumes these partitions. An unknown lag always
/// yields a cause, so that it is never reported as healthy.
pub(super) fn for_reader(facts: &Facts, partitions: &BTreeSet<&str>, is_unknown: bool) -> Option<Cause> {
    let outage = of(facts, partitions).causes.into_iter().find(|cause| cause.weight == Weight::Stops);
    match (outage, is_unknown) {
        // Having too few in-sync replicas stops producers, but not consumers.
        (Some(cause), false) if cause.code == Code::TooFewInSync.name() && facts.undecided.is_none() => None,
        (None, true) => {
            let cause =
                Cause::new(Code::LagUnknown, "the leader of at least one partition did not report the lag");
            Some(cause.next("altair-cli cluster status"))
        }
        (outage, _) => outage,
    }
}

/// Returns true for the causes that [`consumer_cause`] returns.
pub(super) fn is_outage(cause: &Cause) -> bool {
    let codes = [Code::NoMajority, Code::TooFewInSync, Code::NoQuorum, Code::LagUnknown];
    codes.iter().any(|code| code.name() == cause.code)
}

/// Returns true if a partition has no leader or no majority.
pub(super) fn is_unavailable(facts: &Facts, partition: &str) -> bool {
    let standing = facts.partitions.get(partition).map(|one| one.standing);
    matches!(standing, Some(Standing::NoMajority | Standing::Leaderless))
}

fn found(facts: &Facts, down: &[u32], hit: &Hit) -> Found {
    let Some(cause) = cause(facts, down, hit) else { return Found::default() };
    Found { lines: told(facts, down, hit), causes: vec![cause], ..Found::default() }
}

/// The number of partitions that an outage affects.
struct Hit {
    /// Partitions without a leader or a majority.
    stopped: u64,
    /// Partitions that reject writes because too few replicas are in sync.
    too_few: u64,
}

fn cause(facts: &Facts, down: &[u32], hit: &Hit) -> Option<Cause> {
    let since = down.iter().filter_map(|id| facts.brokers.get(id)?.since_ms).max();
    let who = if down.is_empty() { String::new() } else { format!("{} down", brokers_are(down)) };
    let with = |what: String| if who.is_empty() { what } else { format!("{who}: {what}") };
    let undecided =
        facts.undecided.as_ref().map(|why| format!("topic changes and leader updates are blocked: {why}"));
    let cause = if hit.stopped > 0 {
        let lack = if hit.stopped == 1 { "lacks a majority of its" } else { "lack a majority of their" };
        let text = with(format!("{} {lack} replicas", counted(hit.stopped, "partition")));
        let certainty = if down.is_empty() { Certainty::Likely } else { Certainty::Proven };
        Cause::new(Code::NoMajority, text).but(certainty)
    } else if hit.too_few > 0 {
        let verb = if hit.too_few == 1 { "has" } else { "have" };
        let what = counted(hit.too_few, "partition");
        Cause::new(
            Code::TooFewInSync,
            with(format!("{what} {verb} fewer in-sync replicas than min_insync_replicas")),
        )
    } else if let Some(why) = &undecided {
        let effects =
            vec!["only partitions that already have a leader keep serving reads and writes".to_owned()];
        return Some(
            Cause::new(Code::NoQuorum, why).since(since).effects(effects).next("altair-cli broker list"),
        );
    } else if !down.is_empty() {
        Cause::new(Code::BrokerDown, who)
    } else {
        return None;
    };
    let mut effects = Vec::new();
    if hit.stopped + hit.too_few > 0 {
        effects.push(take_no_writes(hit.stopped + hit.too_few));
    }
    effects.extend(undecided);
    Some(cause.since(since).effects(effects).next("altair-cli broker list"))
}

fn take_no_writes(partitions: u64) -> String {
    let verb = if partitions == 1 { "rejects" } else { "reject" };
    format!("{} {verb} writes", counted(partitions, "partition"))
}

/// Summarizes an outage in up to four lines: the cause, the effect, the remaining fault tolerance and the
/// next step.
fn told(facts: &Facts, down: &[u32], hit: &Hit) -> Vec<String> {
    let since = down.iter().filter_map(|id| facts.brokers.get(id)?.since_ms).max();
    let since = since.map(|ms| format!(" (since {})", clock_text(ms))).unwrap_or_default();
    let mut lines = Vec::new();
    if !down.is_empty() {
        let who = brokers_are(down).replacen('b', "B", 1);
        lines.push(format!("{who} down{since}."));
    }
    let is_alone =
        |partition: &&Partition| partition.standing == Standing::Leaderless && partition.replicas.len() == 1;
    let alone: Vec<&String> =
        facts.partitions.iter().filter(|(_, one)| is_alone(one)).map(|(name, _)| name).collect();
    let stopped = hit.stopped + hit.too_few;
    lines.push(match stopped {
        0 if facts.undecided.is_some() => {
            "Reads and writes continue, but topic changes and leader updates are blocked.".to_owned()
        }
        0 => "No data is lost, and reads and writes continue.".to_owned(),
        _ if !alone.is_empty() => {
            format!("{} had no other replica and cannot be read until the broker is back.", listed(&alone))
        }
        _ => format!("{}; acknowledged records are safe.", take_no_writes(stopped)),
    });
    let alive = || facts.brokers.values().filter(|broker| broker.presence != Presence::Down);
    let most = alive().filter_map(|broker| broker.carries_alone).max();
    // Report the remaining fault tolerance only if nothing is unavailable yet.
    if let Some(most) = most.filter(|_| stopped == 0 && facts.undecided.is_none()) {
        lines.push(match most {
            0 => "The cluster can tolerate one more broker failure.".to_owned(),
            _ => format!("If one more broker fails, {}.", take_no_writes(most)),
        });
    }
    let replaceable = down.iter().filter_map(|id| facts.brokers.get(id)?.replaceable).reduce(|a, b| a && b);
    let it = if let [_] = down { "the broker that is down" } else { "the brokers that are down" };
    match replaceable {
        _ if down.is_empty() => {}
        Some(true) => {
            let begins = down.iter().filter_map(|id| facts.brokers.get(id)?.replaced_ms).min();
            let when = begins.map_or_else(|| "soon".to_owned(), |ms| format!("at {}", clock_text(ms)));
            lines.push(format!(
                "Restart {it}, or the other brokers will start rebuilding the replicas {when}."
            ));
        }
        Some(false) => lines.push(format!("No spare broker can host the affected replicas. Restart {it}.")),
        None => lines.push(format!("Restart {it}.")),
    }
    lines
}
