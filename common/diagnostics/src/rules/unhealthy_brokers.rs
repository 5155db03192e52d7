//! Rules for brokers that are up but unhealthy: disk space and latency, network latency, clock skew,
//! certificates, encryption keys and load imbalance.

use std::collections::BTreeSet;

use super::findings::RuleFindings;
use super::{outage, saturated_volumes, slow_requests, tiered_storage};
use crate::cluster_snapshot::{Broker, BrokerLiveness, Disk, Facts, FsyncStats};
use crate::format::{
    format_duration_ms, format_size, format_time_of_day, percent, pluralize, shell_quote, time_text as time,
};
use crate::{Cause, CauseImpact, Certainty, Code};

/// A mean fsync latency of at least this many microseconds is slow if it is also `SLOWNESS_FACTOR` times that
/// of the other brokers.
const SLOW_FSYNC_US: u64 = 30_000;
/// A mean fsync latency of at least this many microseconds is slow regardless of the other brokers.
const VERY_SLOW_FSYNC_US: u64 = 250_000;
/// A disk that delivers fewer bytes per second at its limit is slow, and not only busy.
const MIN_HEALTHY_BANDWIDTH: u64 = 32 << 20;
/// How many times slower than the other brokers a broker must be to count as slow.
const SLOWNESS_FACTOR: u64 = 5;
/// A round-trip time of at least this many microseconds counts as high network latency.
const HIGH_ROUND_TRIP_US: u64 = 25_000;
/// Load imbalance is reported only if the cluster receives at least this many bytes per minute.
const MIN_IMBALANCE_BYTES_PER_MINUTE: u64 = 60 << 20;
/// A broker is overloaded if it receives at least this percentage of all produced bytes.
const IMBALANCE_PERCENT: u64 = 85;
/// A certificate that expires within this many milliseconds is reported as a risk.
const CERTIFICATE_WARNING_MS: i64 = 7 * 86_400_000;

/// Diagnoses one broker. If it is down, this includes the effects of the outage.
pub(super) fn diagnose(facts: &Facts, id: u32) -> RuleFindings {
    let Some(broker) = facts.brokers.get(&id) else { return RuleFindings::default() };
    let ids = BTreeSet::from([id]);
    let mut findings = diagnose_selected(facts, &ids);
    findings.causes.extend(tiered_storage::broker_cause(facts, &ids));
    findings.causes.extend(wide_trust(id, broker));
    if broker.presence == BrokerLiveness::Down {
        return outage::diagnose_cluster(facts).merge(findings);
    }
    let leads = broker.leaders.map(|leaders| format!(" and leads {}", pluralize(leaders, "partition")));
    let status = if broker.presence == BrokerLiveness::Draining { "is draining" } else { "is up" };
    let line = format!("Broker {id} {status}{}.", leads.unwrap_or_default());
    let write_findings = slow_requests::diagnose_led_by(facts, id);
    RuleFindings { lines: vec![line], ..RuleFindings::default() }.merge(findings).merge(write_findings)
}

pub(super) fn diagnose_all(facts: &Facts) -> RuleFindings {
    let mut findings = diagnose_selected(facts, &facts.brokers.keys().copied().collect());
    findings.causes.extend(facts.brokers.iter().filter_map(|(id, broker)| wide_trust(*id, broker)));
    findings
}

pub(super) fn diagnose_selected(facts: &Facts, ids: &BTreeSet<u32>) -> RuleFindings {
    let mut findings = RuleFindings::default();
    for (id, broker) in facts.brokers.iter().filter(|(id, _)| ids.contains(id)) {
        let causes = [
            missing_root_key(*id, broker),
            disk_space(*id, broker),
            saturated_volumes::volume_at_limit(*id, broker),
            slow_disk(facts, *id, broker),
            high_network_latency(facts, *id, broker),
            clock_skew(*id, broker),
            certificate_expiry(facts, *id, broker),
            load_imbalance(facts, *id, broker),
            replica_limit(*id, broker),
        ];
        findings.causes.extend(causes.into_iter().flatten());
    }
    findings.ruled_out.extend(rule_out_slow_disks(facts, ids));
    findings
}

fn missing_root_key(id: u32, broker: &Broker) -> Option<Cause> {
    let text = format!("broker {id} cannot restart: {}", broker.key_source_problem.as_ref()?);
    Some(Cause::new(Code::RootKeyMissing, text).with_next_command("altair-cli encryption status".to_owned()))
}

fn disk_space(id: u32, broker: &Broker) -> Option<Cause> {
    let disk = broker.disk.as_ref();
    let is_full = disk.is_some_and(|disk| disk.free <= disk.reserve.saturating_add(disk.reserve / 8));
    match (&broker.refuses, disk) {
        (Some(_), Some(disk)) if is_full => {
            let space = format!("{} of {}", format_size(disk.free), format_size(disk.total));
            let text =
                format!("broker {id} is rejecting writes with only {space} free{}", disk_usage_suffix(disk));
            // If the broker no longer leads any partition, other brokers accept the writes.
            let impact = if broker.leaders == Some(0) { CauseImpact::Slows } else { CauseImpact::Stops };
            Some(
                Cause::new(Code::DiskFull, text)
                    .with_impact(impact)
                    .with_next_command(disk_usage_command(disk)),
            )
        }
        (Some(reason), _) => {
            Some(Cause::new(Code::DiskFull, format!("broker {id} is rejecting writes: {reason}")))
        }
        (None, Some(disk)) if disk.total > 0 && disk.free < disk.reserve.saturating_mul(2) => {
            let text = format!(
                "broker {id} is low on disk space, with {} of {} free{}",
                format_size(disk.free),
                format_size(disk.total),
                disk_usage_suffix(disk)
            );
            Some(Cause::new(Code::DiskLow, text).with_next_command(disk_usage_command(disk)))
        }
        _ => None,
    }
}

/// Describes the largest users of the disk, as a suffix for the cause's text.
fn disk_usage_suffix(disk: &Disk) -> String {
    let used = disk.total.saturating_sub(disk.free);
    let broker_bytes =
        disk.all_topics.saturating_add(disk.deleted).saturating_add(disk.log).saturating_add(disk.quarantine);
    let mut parts: Vec<(String, u64)> =
        disk.topics.iter().map(|(name, bytes)| (name.clone(), *bytes)).collect();
    parts.push(("deleted topics".to_owned(), disk.deleted));
    parts.push(("quarantined data".to_owned(), disk.quarantine));
    parts.push(("files of other applications".to_owned(), used.saturating_sub(broker_bytes)));
    parts.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
    let parts = parts.iter().take(2).filter(|(_, bytes)| percent(*bytes, disk.total) >= 5);
    let largest_users: Vec<String> =
        parts.map(|(name, bytes)| format!("{name} {}%", percent(*bytes, disk.total))).collect();
    if largest_users.is_empty() {
        String::new()
    } else {
        format!("; largest disk usage: {}", largest_users.join(", "))
    }
}

fn disk_usage_command(disk: &Disk) -> String {
    match disk.topics.iter().max_by_key(|(_, bytes)| **bytes) {
        Some((name, bytes)) if *bytes > disk.deleted => {
            format!("altair-cli topic describe {}", shell_quote(name))
        }
        _ => "altair-cli topic list --deleted".to_owned(),
    }
}

/// Returns the median of a metric over all brokers other than `id`.
fn median_of_others<T: Ord + Copy>(
    facts: &Facts,
    id: u32,
    metric: impl Fn(&Broker) -> Option<T>,
) -> Option<T> {
    let other_brokers = facts.brokers.iter().filter(|(other, _)| **other != id);
    let mut values: Vec<T> = other_brokers.filter_map(|(_, broker)| metric(broker)).collect();
    values.sort_unstable();
    values.get(values.len() / 2).copied()
}

fn mean_fsync_us(broker: &Broker) -> Option<u64> {
    broker.syncs.as_ref().filter(|syncs| syncs.count > 0).map(|syncs| syncs.mean_us)
}

fn slow_disk(facts: &Facts, id: u32, broker: &Broker) -> Option<Cause> {
    let FsyncStats { mean_us, slowest_us, .. } = broker.syncs.as_ref().filter(|syncs| syncs.count > 0)?;
    let median = median_of_others(facts, id, mean_fsync_us);
    let is_slower = median.is_none_or(|median| *mean_us >= median.saturating_mul(SLOWNESS_FACTOR));
    // On a volume at its limit, an fsync waits for the broker's other requests.
    let is_slower = is_slower
        && broker.saturation.as_ref().is_none_or(|load| load.bytes_per_second < MIN_HEALTHY_BANDWIDTH);
    if *mean_us < SLOW_FSYNC_US || !is_slower && *mean_us < VERY_SLOW_FSYNC_US {
        return None;
    }
    let comparison =
        median.map(|median| format!("; other brokers average {}", time(median))).unwrap_or_default();
    let text = format!(
        "fsync on broker {id} takes {} on average and {} at most{comparison}",
        time(*mean_us),
        time(*slowest_us)
    );
    Some(Cause::new(Code::SlowDisk, text).with_next_command(format!("altair-cli broker describe {id}")))
}

fn rule_out_slow_disks(facts: &Facts, ids: &BTreeSet<u32>) -> Option<String> {
    let brokers = facts.brokers.iter().filter(|(id, _)| ids.contains(id));
    let slowest = brokers.filter_map(|(_, broker)| Some(broker.syncs.as_ref()?.slowest_us)).max()?;
    (slowest < SLOW_FSYNC_US).then(|| format!("slow disks (the slowest fsync took {})", time(slowest)))
}

/// Detects a leader with a high round-trip time to its nearest peer. Every write waits at least that long for
/// a majority.
fn high_network_latency(facts: &Facts, id: u32, broker: &Broker) -> Option<Cause> {
    if broker.leaders.is_none_or(|leaders| leaders == 0) {
        return None;
    }
    let round_trip_us = min_round_trip_us(broker)?;
    if round_trip_us < HIGH_ROUND_TRIP_US {
        return None;
    }
    // If the other brokers have similar latency, this broker's location is not the cause.
    let median = median_of_others(facts, id, min_round_trip_us)
        .filter(|median| *median < round_trip_us / SLOWNESS_FACTOR)?;
    let leads = pluralize(broker.leaders.unwrap_or(0), "partition");
    let text = format!(
        "broker {id} leads {leads}, and the round trip to its nearest peer takes {}, compared with {} \
             for the other brokers",
        time(round_trip_us),
        time(median)
    );
    Some(Cause::new(Code::LeaderFarAway, text).with_next_command("altair-cli partition list"))
}

fn min_round_trip_us(broker: &Broker) -> Option<u64> {
    broker.round_trips_us.values().min().copied()
}

fn replica_limit(id: u32, broker: &Broker) -> Option<Cause> {
    let (hosted, limit) = broker.replicas_near_limit?;
    let text = format!(
        "broker {id} hosts {}, and its limit is {limit} (limits.replicas)",
        pluralize(hosted, "replica")
    );
    let effects = vec!["topics and partitions beyond the limit cannot be created".to_owned()];
    let (text, command) = match broker.kept_deleted_replicas {
        0 => (text, "altair-cli topic list"),
        kept => (
            format!("{text}; deleted topics that are kept after a recovery hold {kept} of them"),
            "altair-cli topic list --deleted",
        ),
    };
    Some(Cause::new(Code::ReplicaLimit, text).effects(effects).with_next_command(command))
}

fn clock_skew(id: u32, broker: &Broker) -> Option<Cause> {
    let skew_ms = broker.clock_off_ms?;
    let direction = if skew_ms < 0 { "behind" } else { "ahead of" };
    let text = format!(
        "the clock of broker {id} is {} {direction} the other brokers: time-based retention is suspended \
         on that broker",
        format_duration_ms(skew_ms.unsigned_abs())
    );
    Some(Cause::new(Code::WrongClock, text))
}

fn certificate_expiry(facts: &Facts, id: u32, broker: &Broker) -> Option<Cause> {
    let expires_ms = broker.certificate_ends_ms?;
    let remaining = expires_ms - facts.time_ms;
    if remaining > CERTIFICATE_WARNING_MS {
        return None;
    }
    let (text, impact) = if remaining <= 0 {
        (
            format!("the certificate of broker {id} expired at {}", format_time_of_day(expires_ms)),
            CauseImpact::Stops,
        )
    } else {
        let remaining = format_duration_ms(remaining.unsigned_abs() / 60_000 * 60_000);
        (format!("the certificate of broker {id} expires in {remaining}"), CauseImpact::Threatens)
    };
    Some(
        Cause::new(Code::CertificateExpired, text)
            .with_since((remaining <= 0).then_some(expires_ms))
            .with_impact(impact),
    )
}

/// Not a cause for the broker's topics and groups, because it does not affect how they work.
fn wide_trust(id: u32, broker: &Broker) -> Option<Cause> {
    Some(Cause::new(Code::CertificateTrustTooWide, format!("broker {id}: {}", broker.wide_trust.as_ref()?)))
}

fn load_imbalance(facts: &Facts, id: u32, broker: &Broker) -> Option<Cause> {
    let alive = facts.brokers.values().filter(|broker| broker.presence == BrokerLiveness::Alive);
    let bytes_per_broker: Vec<u64> = alive.filter_map(|broker| broker.bytes_in).collect();
    let (broker_bytes, total_bytes) = (broker.bytes_in?, bytes_per_broker.iter().sum());
    let share = percent(broker_bytes, total_bytes);
    if bytes_per_broker.len() < 3 || total_bytes < MIN_IMBALANCE_BYTES_PER_MINUTE || share < IMBALANCE_PERCENT
    {
        return None;
    }
    let text =
        format!("broker {id} receives {share}% of all produced bytes ({}/s)", format_size(broker_bytes / 60));
    Some(
        Cause::new(Code::BusyBroker, text)
            .with_certainty(Certainty::Likely)
            .with_next_command(format!("altair-cli broker describe {id}")),
    )
}
