//! Rules for lagging consumer groups.

use std::collections::{BTreeMap, BTreeSet};

use super::findings::RuleFindings;
use super::partition_lag_causes::{LagCause, LaggingPartition, last_minute_rate, share_percent};
use super::{outage, rejected_clients, tiered_storage, transactions};
use crate::cluster_snapshot::{ConsumerProgress, Facts, Group, MembershipChange, topic_of};
use crate::format::{format_count, format_duration_ms, format_rate, pluralize, shell_quote};
use crate::{Cause, CauseImpact, Certainty, Code};

/// Only membership changes within this window are considered, in milliseconds.
const MEMBERSHIP_WINDOW_MS: i64 = 600_000;
/// Rebalances are ruled out as a cause if the window has fewer membership changes than this.
const STABLE_MEMBERSHIP_LIMIT: usize = 4;
/// How long a loss of records remains a cause. An older one is only mentioned.
const LOSS_RECENT_MS: i64 = 3_600_000;

/// Diagnoses a group. A partition is lagging once its oldest unconsumed record is at least `lag_threshold_ms`
/// old.
pub(super) fn diagnose(facts: &Facts, name: &str, lag_threshold_ms: u64) -> RuleFindings {
    let Some(group) = facts.groups.get(name) else { return RuleFindings::default() };
    let mut findings = RuleFindings { lines: vec![lag_summary(group)], ..RuleFindings::default() };
    if group.unsubscribed_topics.is_empty() {
        return findings.merge(diagnose_consumers(facts, name, group, lag_threshold_ms));
    }
    let topics = group.unsubscribed_topics.iter();
    findings
        .causes
        .extend(topics.filter_map(|topic| unsubscribed_topic(name, group, topic, lag_threshold_ms)));
    let mut subscribed = group.clone();
    subscribed.partitions.retain(|partition, _| !group.unsubscribed_topics.contains(topic_of(partition)));
    findings.merge(diagnose_consumers(facts, name, &subscribed, lag_threshold_ms))
}

/// The application may have dropped the topic, or all of its consumers may be down. Only the operator knows which.
fn unsubscribed_topic(name: &str, group: &Group, topic: &str, lag_threshold_ms: u64) -> Option<Cause> {
    let (mut lag, mut removed, mut is_lagging) = (0, 0, false);
    for (_, progress) in group.partitions.iter().filter(|(partition, _)| topic_of(partition) == topic) {
        lag += progress.lag;
        removed += progress.removed;
        is_lagging |= progress.lag > 0 && progress.lag_ms >= lag_threshold_ms;
    }
    if !is_lagging && removed == 0 {
        return None;
    }
    let text =
        format!("no member of {name} subscribes to {topic}, where its lag is {}", pluralize(lag, "record"));
    let mut effects =
        vec!["the lag remains until a member subscribes to the topic, or you delete the offsets".to_owned()];
    if removed > 0 {
        effects.push(format!("{} expired unread", pluralize(removed, "record")));
    }
    let next =
        format!("altair-cli group delete-offsets {} --topic {}", shell_quote(name), shell_quote(topic));
    Some(Cause::new(Code::TopicUnsubscribed, text).effects(effects).with_next_command(next))
}

fn diagnose_consumers(facts: &Facts, name: &str, group: &Group, lag_threshold_ms: u64) -> RuleFindings {
    let mut findings = records_lost_to_retention(facts, name, group);
    let partitions: BTreeSet<&str> = group.partitions.keys().map(String::as_str).collect();
    let is_unknown = group.partitions.values().any(|progress| progress.error.is_some());
    findings.causes.extend(outage::consumer_cause(facts, &partitions, is_unknown));
    let lagging: Vec<(&String, &ConsumerProgress)> = group
        .partitions
        .iter()
        .filter(|(_, progress)| progress.lag > 0 && progress.lag_ms >= lag_threshold_ms)
        .collect();
    let clients: BTreeSet<&str> = group.members.iter().map(|(client, _)| client.as_str()).collect();
    let rejections = rejection_causes(facts, name, group, &clients);
    if lagging.is_empty() {
        // A client that cannot even join has no lag yet.
        let codes = [Code::MissingRight, Code::JoinRejected].map(Code::name);
        findings.causes.extend(rejections.into_iter().filter(|cause| codes.contains(&cause.code.as_str())));
        return findings;
    }
    findings.causes.extend(rejections);
    if group.paused {
        let text = format!("{name} is paused: its members receive no records");
        findings.causes.push(
            Cause::new(Code::Paused, text)
                .with_next_command(format!("altair-cli group resume {}", shell_quote(name))),
        );
        return findings;
    }
    if facts.undecided.is_some() {
        // Without a metadata quorum members can neither join nor commit, so the lag says nothing about them.
        return findings;
    }
    let (blocked, mut lagging): (Vec<_>, Vec<_>) = lagging
        .into_iter()
        .partition(|(partition, progress)| transactions::explains_lag(facts, partition, progress));
    lagging.retain(|(partition, _)| !outage::is_unavailable(facts, partition));
    let awaits_remote = |partition: &str| {
        group.partitions.get(partition).is_some_and(|at| tiered_storage::explains_lag(facts, partition, at))
    };
    findings.causes.extend(tiered_storage::read_causes(facts, &awaits_remote, CauseImpact::Stops));
    lagging.retain(|(partition, _)| !awaits_remote(partition));
    findings.causes.extend(transactions::causes(
        facts,
        blocked.iter().map(|(partition, _)| partition.as_str()),
        0,
        CauseImpact::Stops,
    ));
    let upcoming = lagging.iter().filter(|(partition, progress)| {
        transactions::upcoming_transaction(facts, partition, progress).is_some()
    });
    let upcoming = upcoming.map(|(partition, _)| partition.as_str());
    findings.causes.extend(transactions::causes(facts, upcoming, lag_threshold_ms, CauseImpact::Threatens));
    findings.causes.extend(flapping_member(facts, group));
    findings.causes.extend(lag_causes(facts, name, group, &lagging));
    findings.ruled_out.extend(rule_out_rebalances(facts, group));
    findings
}

/// Summarizes the group's lag and its trend in one sentence.
fn lag_summary(group: &Group) -> String {
    let lag: u64 = group.partitions.values().map(|progress| progress.lag).sum();
    let oldest = group.partitions.values().map(|progress| progress.lag_ms).max().unwrap_or(0);
    let unknown = group.partitions.values().filter(|progress| progress.error.is_some()).count();
    if unknown > 0 {
        let lower_bound = if lag > 0 {
            format!("; the total is at least {}", pluralize(lag, "record"))
        } else {
            String::new()
        };
        return format!(
            "Lag is unknown for {unknown} of {} partitions{lower_bound}.",
            group.partitions.len()
        );
    }
    if lag == 0 {
        return "The group has no lag.".to_owned();
    }
    let (written, read) =
        (last_minute_rate(&group.written).unwrap_or(0), last_minute_rate(&group.read).unwrap_or(0));
    // A burst that has already ended is not a trend.
    let is_still_producing = group.written.iter().rev().take(2).any(|count| *count > 0);
    let trend = match read.checked_sub(written) {
        None if !is_still_producing => String::new(),
        None => format!(
            "; the lag is growing by {}, so the group will not catch up at this rate",
            format_rate(written - read)
        ),
        Some(0) => String::new(),
        Some(gain) => format!(
            "; expected to catch up in {}",
            format_duration_ms(lag.saturating_mul(60).div_ceil(gain).saturating_mul(1_000))
        ),
    };
    let oldest = format_duration_ms(oldest / 1_000 * 1_000);
    format!("Lag is {}, and the oldest unconsumed record is {oldest} old{trend}.", pluralize(lag, "record"))
}

fn records_lost_to_retention(facts: &Facts, name: &str, group: &Group) -> RuleFindings {
    let affected: Vec<(&String, u64)> = group
        .partitions
        .iter()
        .map(|(partition, progress)| (partition, progress.removed))
        .filter(|(_, removed)| *removed > 0)
        .collect();
    let Some((worst, _)) = affected.iter().max_by_key(|(_, removed)| *removed) else {
        return RuleFindings::default();
    };
    let total: u64 = affected.iter().map(|(_, removed)| removed).sum();
    let topic = topic_of(worst);
    let text = format!("{} of {topic} expired before {name} could consume them", pluralize(total, "record"));
    let is_old = |progress: &ConsumerProgress| {
        progress.removed_ms.is_some_and(|ms| facts.time_ms - ms >= LOSS_RECENT_MS)
    };
    if group.partitions.values().all(|progress| progress.removed == 0 || is_old(progress)) {
        return RuleFindings {
            lines: vec![format!("{text}, more than an hour ago.")],
            ..RuleFindings::default()
        };
    }
    let effects =
        vec!["the records are lost, and the group resumes at the earliest available offset".to_owned()];
    let next = format!("altair-cli topic describe {}", shell_quote(topic));
    // A group that has committed past every gap is working again, but the retention may still be too short.
    let has_resumed =
        group.partitions.values().all(|progress| progress.removed == 0 || progress.removed_ms.is_some());
    let impact = if has_resumed { CauseImpact::Threatens } else { CauseImpact::Stops };
    RuleFindings {
        causes: vec![
            Cause::new(Code::RecordsRemoved, text)
                .with_impact(impact)
                .effects(effects)
                .with_next_command(next),
        ],
        ..RuleFindings::default()
    }
}

/// Returns the causes for rejected requests that concern the group or its members.
fn rejection_causes(facts: &Facts, name: &str, group: &Group, clients: &BTreeSet<&str>) -> Vec<Cause> {
    let mut causes = rejected_clients::for_resources(facts, "group", &BTreeSet::from([name]));
    let topics: BTreeSet<&str> = group.partitions.keys().map(|partition| topic_of(partition)).collect();
    let member_causes = rejected_clients::for_clients(facts, clients);
    // A member may also be rejected on other resources. Only quotas, unsupported versions and rejections on the
    // group's topics are relevant.
    let topic_causes = rejected_clients::for_resources(facts, "topic", &topics);
    let codes = [Code::Quota, Code::UnsupportedVersion].map(Code::name);
    let is_relevant = |cause: &Cause| topic_causes.contains(cause) || codes.contains(&cause.code.as_str());
    causes.extend(member_causes.into_iter().filter(is_relevant));
    causes.dedup();
    causes.retain(|cause| {
        ![Code::RecordsTooLarge, Code::SchemaViolation].iter().any(|code| cause.code == code.name())
    });
    causes
}

fn recent_membership_changes<'a>(facts: &Facts, group: &'a Group) -> Vec<&'a MembershipChange> {
    group.moves.iter().filter(|change| facts.time_ms - change.time_ms <= MEMBERSHIP_WINDOW_MS).collect()
}

/// Members can share a client id, and each gets a new member id when it returns. A client id therefore flaps only if it rejoined
/// more often than one restart of each of its members explains.
fn flapping_member(facts: &Facts, group: &Group) -> Option<Cause> {
    let mut by_client: BTreeMap<&str, Vec<&MembershipChange>> = BTreeMap::new();
    for change in recent_membership_changes(facts, group) {
        by_client.entry(change.client.as_str()).or_default().push(change);
    }
    let candidates = by_client.into_iter().filter_map(|(client, changes)| {
        let mut members = group.members.iter().filter(|(member, _)| member == client).count().max(1);
        let (mut absent, mut rejoins) = (0_usize, 0_usize);
        for change in &changes {
            // Saved facts have only the text to distinguish a departure from an arrival.
            if change.text.ends_with(" left") {
                absent += 1;
                members = members.max(absent);
            } else if absent > 0 {
                absent -= 1;
                rejoins += 1;
            }
        }
        (rejoins > members).then_some((rejoins, members, client, changes))
    });
    let (_, members, client, changes) = candidates.max_by_key(|(rejoins, ..)| *rejoins)?;
    let text = format!(
        "{client} recently joined or left the group {} times; latest: {}",
        changes.len(),
        changes.last()?.text
    );
    let certainty = if members == 1 { Certainty::Proven } else { Certainty::Likely };
    Some(
        Cause::new(Code::FlappingMember, text)
            .with_certainty(certainty)
            .with_since(changes.first().map(|change| change.time_ms)),
    )
}

fn rule_out_rebalances(facts: &Facts, group: &Group) -> Option<String> {
    let changes = recent_membership_changes(facts, group).len();
    (changes < STABLE_MEMBERSHIP_LIMIT).then(|| format!("rebalances ({changes} in the last 10 minutes)"))
}

/// Attributes the lag of each lagging partition to one cause, and merges the partitions that share a cause.
fn lag_causes(
    facts: &Facts,
    name: &str,
    group: &Group,
    lagging: &[(&String, &ConsumerProgress)],
) -> Vec<Cause> {
    let total: u64 = lagging.iter().map(|(_, progress)| progress.lag).sum();
    let mut by_code: BTreeMap<Code, (u64, u64, LagCause)> = BTreeMap::new();
    for (partition, progress) in lagging {
        let attribution = LaggingPartition { facts, name: partition, progress, group }.cause();
        match by_code.get_mut(&attribution.code) {
            None => _ = by_code.insert(attribution.code, (progress.lag, progress.lag, attribution)),
            Some((sum, max_lag, worst)) => {
                *sum += progress.lag;
                if progress.lag > *max_lag {
                    (*max_lag, *worst) = (progress.lag, attribution);
                }
            }
        }
    }
    let causes = by_code.into_values().map(|(lag, max_lag, attribution)| {
        let total_suffix = if lag > max_lag {
            format!(" ({} unconsumed records in total)", format_count(lag))
        } else {
            String::new()
        };
        let next = match attribution.code {
            Code::PoisonRecord => {
                let (partition, progress) = lagging
                    .iter()
                    .find(|(partition, _)| attribution.text.starts_with(&format!("{partition}@")))
                    .unwrap_or(&lagging[0]);
                format!(
                    "altair-cli message trace {}",
                    shell_quote(&format!("{partition}@{}", progress.next_offset()))
                )
            }
            _ => format!("altair-cli group describe {}", shell_quote(name)),
        };
        Cause::new(attribution.code, attribution.text + &total_suffix)
            .with_certainty(attribution.certainty)
            .share(share_percent(lag, total))
            .with_next_command(next)
    });
    causes.collect()
}
