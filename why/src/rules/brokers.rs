//! Rules for brokers that are up but unhealthy: disk space and latency, network latency, clock skew,
//! certificates and load imbalance.

use std::collections::BTreeSet;

use super::found::Found;
use super::{outage, writes};
use crate::facts::{Broker, Disk, Facts, Presence, Syncs};
use crate::words::{clock_text, counted, duration_text, percent, size_text, time_text as time, word};
use crate::{Cause, Certainty, Code, Weight};

/// A mean fsync latency of at least this many microseconds is slow if it is also `SLOWNESS_FACTOR` times that
/// of the other brokers.
const SLOW_SYNC_US: u64 = 30_000;
/// A mean fsync latency of at least this many microseconds is slow regardless of the other brokers.
const SLOWEST_SYNC_US: u64 = 250_000;
/// How many times slower than the other brokers a broker must be to count as slow.
const TIMES_SLOWER: u64 = 5;
/// A round-trip time of at least this many microseconds counts as high network latency.
const FAR_US: u64 = 25_000;
/// Load imbalance is reported only if the cluster receives at least this many bytes per minute.
const BUSY_BYTES: u64 = 60 << 20;
/// A broker is overloaded if it receives at least this percentage of all produced bytes.
const BUSY_SHARE: u64 = 85;
/// A certificate that expires within this many milliseconds is reported as a risk.
const ENDS_SOON_MS: i64 = 7 * 86_400_000;

/// Diagnoses one broker. If it is down, this includes the effects of the outage.
pub(super) fn one(facts: &Facts, id: u32) -> Found {
    let Some(broker) = facts.brokers.get(&id) else { return Found::default() };
    let found = some(facts, &BTreeSet::from([id]));
    if broker.presence == Presence::Down {
        return outage::all(facts).with(found);
    }
    let leads = broker.leaders.map(|leaders| format!(" and leads {}", counted(leaders, "partition")));
    let what = if broker.presence == Presence::Draining { "is draining" } else { "is up" };
    let line = format!("Broker {id} {what}{}.", leads.unwrap_or_default());
    let of_writes = writes::led_by(facts, id);
    Found { lines: vec![line], ..Found::default() }.with(found).with(of_writes)
}

pub(super) fn all(facts: &Facts) -> Found {
    some(facts, &facts.brokers.keys().copied().collect())
}

pub(super) fn some(facts: &Facts, ids: &BTreeSet<u32>) -> Found {
    let mut found = Found::default();
    for (id, broker) in facts.brokers.iter().filter(|(id, _)| ids.contains(id)) {
        let causes = [
            refuses(*id, broker),
            slow_disk(facts, *id, broker),
            far_away(facts, *id, broker),
            wrong_clock(*id, broker),
            certificate(facts, *id, broker),
            busy(facts, *id, broker),
            replica_limit(*id, broker),
        ];
        found.causes.extend(causes.into_iter().flatten());
    }
    found.ruled_out.extend(quick_disks(facts, ids));
    found
}

fn refuses(id: u32, broker: &Broker) -> Option<Cause> {
    let disk = broker.disk.as_ref();
    let is_full = disk.is_some_and(|disk| disk.free <= disk.reserve.saturating_add(disk.reserve / 8));
    match (&broker.refuses, disk) {
        (Some(_), Some(disk)) if is_full => {
            let room = format!("{} of {}", size_text(disk.free), size_text(disk.total));
            let text = format!("broker {id} is rejecting writes with only {room} free{}", filled_by(disk));
            // If the broker no longer leads any partition, other brokers accept the writes.
            let weight = if broker.leaders == Some(0) { Weight::Slows } else { Weight::Stops };
            Some(Cause::new(Code::DiskFull, text).weighs(weight).next(largest(disk)))
        }
        (Some(why), _) => Some(Cause::new(Code::DiskFull, format!("broker {id} is rejecting writes: {why}"))),
        (None, Some(disk)) if disk.total > 0 && disk.free < disk.reserve.saturating_mul(2) => {
            let text = format!(
                "broker {id} is low on disk space, with {} of {} free{}",
                size_text(disk.free),
                size_text(disk.total),
                filled_by(disk)
            );
            Some(Cause::new(Code::DiskLow, text).next(largest(disk)))
        }
        _ => None,
    }
}

/// Describes the largest users of the disk, as a suffix for the cause's text.
fn filled_by(disk: &Disk) -> String {
    let used = disk.total.saturating_sub(disk.free);
    let ours = disk.all_topics.saturating_add(disk.deleted).saturating_add(disk.log);
    let mut parts: Vec<(String, u64)> =
        disk.topics.iter().map(|(name, bytes)| (name.clone(), *bytes)).collect();
    parts.push(("deleted topics".to_owned(), disk.deleted));
    parts.push(("files of other applications".to_owned(), used.saturating_sub(ours)));
    parts.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
    let parts = parts.iter().take(2).filter(|(_, bytes)| percent(*bytes, disk.total) >= 5);
    let told: Vec<String> =
        parts.map(|(name, bytes)| format!("{name} {}%", percent(*bytes, disk.total))).collect();
    if told.is_empty() { String::new() } else { format!("; largest disk usage: {}", told.join(", ")) }
}

fn largest(disk: &Disk) -> String {
    match disk.topics.iter().max_by_key(|(_, bytes)| **bytes) {
        Some((name, bytes)) if *bytes > disk.deleted => format!("altair-cli topic describe {}", word(name)),
        _ => "altair-cli topic list --deleted".to_owned(),
    }
}

/// Returns the median of a metric over all brokers other than `id`.
fn others<T: Ord + Copy>(facts: &Facts, id: u32, number: impl Fn(&Broker) -> Option<T>) -> Option<T> {
    let of_others = facts.brokers.iter().filter(|(other, _)| **other != id);
    let mut numbers: Vec<T> = of_others.filter_map(|(_, broker)| number(broker)).collect();
    numbers.sort_unstable();
    numbers.get(numbers.len() / 2).copied()
}

fn mean(broker: &Broker) -> Option<u64> {
    broker.syncs.as_ref().filter(|syncs| syncs.count > 0).map(|syncs| syncs.mean_us)
}

fn slow_disk(facts: &Facts, id: u32, broker: &Broker) -> Option<Cause> {
    let Syncs { mean_us, slowest_us, .. } = broker.syncs.as_ref().filter(|syncs| syncs.count > 0)?;
    let others = others(facts, id, mean);
    let is_slower = others.is_none_or(|others| *mean_us >= others.saturating_mul(TIMES_SLOWER));
    if *mean_us < SLOW_SYNC_US || !is_slower && *mean_us < SLOWEST_SYNC_US {
        return None;
    }
    let beside = others.map(|others| format!("; other brokers average {}", time(others))).unwrap_or_default();
    let text = format!(
        "fsync on broker {id} takes {} on average and {} at most{beside}",
        time(*mean_us),
        time(*slowest_us)
    );
    Some(Cause::new(Code::SlowDisk, text).next(format!("altair-cli broker describe {id}")))
}

fn quick_disks(facts: &Facts, ids: &BTreeSet<u32>) -> Option<String> {
    let brokers = facts.brokers.iter().filter(|(id, _)| ids.contains(id));
    let slowest = brokers.filter_map(|(_, broker)| Some(broker.syncs.as_ref()?.slowest_us)).max()?;
    (slowest < SLOW_SYNC_US).then(|| format!("slow disks (the slowest fsync took {})", time(slowest)))
}

/// Detects a leader with a high round-trip time to its nearest peer. Every write waits at least that long for
/// a majority.
fn far_away(facts: &Facts, id: u32, broker: &Broker) -> Option<Cause> {
    if broker.leaders.is_none_or(|leaders| leaders == 0) {
        return None;
    }
    let way = nearest(broker)?;
    if way < FAR_US {
        return None;
    }
    // If the other brokers have similar latency, this broker's location is not the cause.
    let others = others(facts, id, nearest).filter(|others| *others < way / TIMES_SLOWER)?;
    let leads = counted(broker.leaders.unwrap_or(0), "partition");
    let text = format!(
        "broker {id} leads {leads}, and the round trip to its nearest peer takes {}, compared with {} \
             for the other brokers",
        time(way),
        time(others)
    );
    Some(Cause::new(Code::LeaderFarAway, text).next("altair-cli partition list"))
}

fn nearest(broker: &Broker) -> Option<u64> {
    broker.round_trips_us.values().min().copied()
}

fn replica_limit(id: u32, broker: &Broker) -> Option<Cause> {
    let (hosted, limit) = broker.replicas_near_limit?;
    let text = format!(
        "broker {id} hosts {}, and its limit is {limit} (limits.replicas)",
        counted(hosted, "replica")
    );
    let effects = vec!["topics and partitions beyond the limit cannot be created".to_owned()];
    Some(Cause::new(Code::ReplicaLimit, text).effects(effects).next("altair-cli topic list"))
}

fn wrong_clock(id: u32, broker: &Broker) -> Option<Cause> {
    let off = broker.clock_off_ms?;
    let way = if off < 0 { "behind" } else { "ahead of" };
    let text = format!(
        "the clock of broker {id} is {} {way} the other brokers: time-based retention is suspended on it",
        duration_text(off.unsigned_abs())
    );
    Some(Cause::new(Code::WrongClock, text))
}

fn certificate(facts: &Facts, id: u32, broker: &Broker) -> Option<Cause> {
    let ends_ms = broker.certificate_ends_ms?;
    let left = ends_ms - facts.time_ms;
    if left > ENDS_SOON_MS {
        return None;
    }
    let (text, weight) = if left <= 0 {
        (format!("the certificate of broker {id} expired at {}", clock_text(ends_ms)), Weight::Stops)
    } else {
        let left = duration_text(left.unsigned_abs() / 60_000 * 60_000);
        (format!("the certificate of broker {id} expires in {left}"), Weight::Threatens)
    };
    Some(Cause::new(Code::CertificateExpired, text).since((left <= 0).then_some(ends_ms)).weighs(weight))
}

fn busy(facts: &Facts, id: u32, broker: &Broker) -> Option<Cause> {
    let alive = facts.brokers.values().filter(|broker| broker.presence == Presence::Alive);
    let all: Vec<u64> = alive.filter_map(|broker| broker.bytes_in).collect();
    let (own, sum) = (broker.bytes_in?, all.iter().sum());
    let share = percent(own, sum);
    if all.len() < 3 || sum < BUSY_BYTES || share < BUSY_SHARE {
        return None;
    }
    let text = format!("broker {id} receives {share}% of all produced bytes ({}/s)", size_text(own / 60));
    Some(
        Cause::new(Code::BusyBroker, text)
            .but(Certainty::Likely)
            .next(format!("altair-cli broker describe {id}")),
    )
}
