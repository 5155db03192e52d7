//! Rules for lagging consumer groups.

use std::collections::{BTreeMap, BTreeSet};

use super::found::Found;
use super::lag::{Blame, Late, minute, share};
use super::{clients, outage, transactions};
use crate::facts::{Facts, Group, Move, Reading, topic_of};
use crate::words::{count_text, counted, duration_text, rate_text, word};
use crate::{Cause, Certainty, Code, Weight};

/// Only membership changes within this window are considered, in milliseconds.
const MOVES_MS: i64 = 600_000;
/// Rebalances are ruled out as a cause if the window has fewer membership changes than this.
const MOVES_MAX: usize = 4;
/// How long a loss of records remains a cause. An older one is only mentioned.
const LOSS_RECENT_MS: i64 = 3_600_000;

/// Diagnoses a group. A partition is lagging once its oldest unconsumed record is at least `lag_threshold_ms`
/// old.
pub(super) fn one(facts: &Facts, name: &str, late_ms: u64) -> Found {
    let Some(group) = facts.groups.get(name) else { return Found::default() };
    let mut found = Found { lines: vec![state(group)], ..Found::default() };
    found = found.with(removed(facts, name, group));
    let partitions: BTreeSet<&str> = group.partitions.keys().map(String::as_str).collect();
    let is_unknown = group.partitions.values().any(|reading| reading.error.is_some());
    found.causes.extend(outage::for_reader(facts, &partitions, is_unknown));
    let late: Vec<(&String, &Reading)> =
        group.partitions.iter().filter(|(_, reading)| reading.lag > 0 && reading.lag_ms >= late_ms).collect();
    let clients: BTreeSet<&str> = group.members.iter().map(|(client, _)| client.as_str()).collect();
    let refused = refusals(facts, name, group, &clients);
    if late.is_empty() {
        // A client that is not even allowed to join has no lag yet, so report missing permissions anyway.
        found.causes.extend(refused.into_iter().filter(|cause| cause.code == Code::MissingRight.name()));
        return found;
    }
    found.causes.extend(refused);
    if group.paused {
        let text = format!("{name} is paused: its members receive no records");
        found
            .causes
            .push(Cause::new(Code::Paused, text).next(format!("altair-cli group resume {}", word(name))));
        return found;
    }
    if facts.undecided.is_some() {
        // Without a metadata quorum members can neither join nor commit, so the lag says nothing about them.
        return found;
    }
    let (blocked, mut late): (Vec<_>, Vec<_>) =
        late.into_iter().partition(|(at, reading)| transactions::explains_lag(facts, at, reading));
    late.retain(|(at, _)| !outage::is_unavailable(facts, at));
    found.causes.extend(transactions::causes(
        facts,
        blocked.iter().map(|(at, _)| at.as_str()),
        0,
        Weight::Stops,
    ));
    let upcoming = late.iter().filter(|(at, reading)| transactions::ahead_of(facts, at, reading).is_some());
    let upcoming = upcoming.map(|(at, _)| at.as_str());
    found.causes.extend(transactions::causes(facts, upcoming, late_ms, Weight::Threatens));
    found.causes.extend(flapping(facts, group));
    found.causes.extend(blamed(facts, name, group, &late));
    found.ruled_out.extend(steady(facts, group));
    found
}

/// Summarizes the group's lag and its trend in one sentence.
fn state(group: &Group) -> String {
    let lag: u64 = group.partitions.values().map(|reading| reading.lag).sum();
    let oldest = group.partitions.values().map(|reading| reading.lag_ms).max().unwrap_or(0);
    let unknown = group.partitions.values().filter(|reading| reading.error.is_some()).count();
    if unknown > 0 {
        let known = if lag > 0 {
            format!("; the total is at least {}", counted(lag, "record"))
        } else {
            String::new()
        };
        return format!("Lag is unknown for {unknown} of {} partitions{known}.", group.partitions.len());
    }
    if lag == 0 {
        return "The group has no lag.".to_owned();
    }
    let (written, read) = (minute(&group.written).unwrap_or(0), minute(&group.read).unwrap_or(0));
    // A burst that has already ended is not a trend.
    let comes = group.written.iter().rev().take(2).any(|count| *count > 0);
    let trend = match read.checked_sub(written) {
        None if !comes => String::new(),
        None => format!(
            "; the lag is growing by {}, so the group will not catch up at this rate",
            rate_text(written - read)
        ),
        Some(0) => String::new(),
        Some(gain) => format!(
            "; expected to catch up in {}",
            duration_text(lag.saturating_mul(60).div_ceil(gain).saturating_mul(1_000))
        ),
    };
    let oldest = duration_text(oldest / 1_000 * 1_000);
    format!("Lag is {}, and the oldest is {oldest} old{trend}.", counted(lag, "record"))
}

fn removed(facts: &Facts, name: &str, group: &Group) -> Found {
    let hit: Vec<(&String, u64)> = group
        .partitions
        .iter()
        .map(|(at, reading)| (at, reading.removed))
        .filter(|(_, removed)| *removed > 0)
        .collect();
    let Some((worst, _)) = hit.iter().max_by_key(|(_, removed)| *removed) else { return Found::default() };
    let all: u64 = hit.iter().map(|(_, removed)| removed).sum();
    let topic = topic_of(worst);
    let text = format!("{} of {topic} expired before {name} could consume them", counted(all, "record"));
    let is_old =
        |reading: &Reading| reading.removed_ms.is_some_and(|ms| facts.time_ms - ms >= LOSS_RECENT_MS);
    if group.partitions.values().all(|reading| reading.removed == 0 || is_old(reading)) {
        return Found { lines: vec![format!("{text}, more than an hour ago.")], ..Found::default() };
    }
    let effects =
        vec!["the records are lost, and the group resumes at the earliest available offset".to_owned()];
    let next = format!("altair-cli topic describe {}", word(topic));
    // A group that has committed past every gap is working again, but the retention may still be too short.
    let has_resumed =
        group.partitions.values().all(|reading| reading.removed == 0 || reading.removed_ms.is_some());
    let weight = if has_resumed { Weight::Threatens } else { Weight::Stops };
    Found {
        causes: vec![Cause::new(Code::RecordsRemoved, text).weighs(weight).effects(effects).next(next)],
        ..Found::default()
    }
}

/// Returns the causes for rejected requests that concern the group or its members.
fn refusals(facts: &Facts, name: &str, group: &Group, clients: &BTreeSet<&str>) -> Vec<Cause> {
    let mut causes = clients::about(facts, "group", &BTreeSet::from([name]));
    let topics: BTreeSet<&str> = group.partitions.keys().map(|at| topic_of(at)).collect();
    let of_members = clients::of(facts, clients);
    // A member may also be rejected on other resources. Only quotas and rejections on the group's topics are
    // relevant.
    let about_topics = clients::about(facts, "topic", &topics);
    causes.extend(
        of_members
            .into_iter()
            .filter(|cause| about_topics.contains(cause) || cause.code == Code::Quota.name()),
    );
    causes.dedup();
    causes.retain(|cause| cause.code != Code::RecordsTooLarge.name());
    causes
}

fn recent<'a>(facts: &Facts, group: &'a Group) -> Vec<&'a Move> {
    group.moves.iter().filter(|one| facts.time_ms - one.time_ms <= MOVES_MS).collect()
}

/// Members can share a client id, and each gets a new member id when it returns. A client id therefore flaps only if it rejoined
/// more often than one restart of each of its members explains.
fn flapping(facts: &Facts, group: &Group) -> Option<Cause> {
    let mut by_client: BTreeMap<&str, Vec<&Move>> = BTreeMap::new();
    for one in recent(facts, group) {
        by_client.entry(one.client.as_str()).or_default().push(one);
    }
    let candidates = by_client.into_iter().filter_map(|(client, moves)| {
        let mut members = group.members.iter().filter(|(member, _)| member == client).count().max(1);
        let (mut absent, mut rejoins) = (0_usize, 0_usize);
        for one in &moves {
            // Saved facts have only the text to distinguish a departure from an arrival.
            if one.text.ends_with(" left") {
                absent += 1;
                members = members.max(absent);
            } else if absent > 0 {
                absent -= 1;
                rejoins += 1;
            }
        }
        (rejoins > members).then_some((rejoins, members, client, moves))
    });
    let (_, members, client, moves) = candidates.max_by_key(|(rejoins, ..)| *rejoins)?;
    let text =
        format!("{client} recently joined or left {} times; latest: {}", moves.len(), moves.last()?.text);
    let certainty = if members == 1 { Certainty::Proven } else { Certainty::Likely };
    Some(Cause::new(Code::FlappingMember, text).but(certainty).since(moves.first().map(|one| one.time_ms)))
}

fn steady(facts: &Facts, group: &Group) -> Option<String> {
    let moves = recent(facts, group).len();
    (moves < MOVES_MAX).then(|| format!("rebalances ({moves} in the last 10 minutes)"))
}

/// Attributes the lag of each lagging partition to one cause, and merges the partitions that share a cause.
fn blamed(facts: &Facts, name: &str, group: &Group, late: &[(&String, &Reading)]) -> Vec<Cause> {
    let all: u64 = late.iter().map(|(_, reading)| reading.lag).sum();
    let mut by_code: BTreeMap<Code, (u64, u64, Blame)> = BTreeMap::new();
    for (at, reading) in late {
        let blame = Late { facts, name: at, reading, group }.cause();
        match by_code.get_mut(&blame.code) {
            None => _ = by_code.insert(blame.code, (reading.lag, reading.lag, blame)),
            Some((sum, most, told)) => {
                *sum += reading.lag;
                if reading.lag > *most {
                    (*most, *told) = (reading.lag, blame);
                }
            }
        }
    }
    let causes = by_code.into_values().map(|(lag, most, blame)| {
        let more = if lag > most {
            format!(" ({} unconsumed records in total)", count_text(lag))
        } else {
            String::new()
        };
        let next = match blame.code {
            Code::PoisonRecord => {
                let (at, reading) =
                    late.iter().find(|(at, _)| blame.text.starts_with(at.as_str())).unwrap_or(&late[0]);
                format!(
                    "altair-cli message trace {}",
                    word(&format!("{at}@{}", reading.committed.unwrap_or(0)))
                )
            }
            _ => format!("altair-cli group describe {}", word(name)),
        };
        Cause::new(blame.code, blame.text + &more).but(blame.certainty).share(share(lag, all)).next(next)
    });
    causes.collect()
}
