//! Rules for slow produce and fetch requests: small batches, cold reads and hot keys.

use std::collections::{BTreeMap, BTreeSet};

use super::findings::RuleFindings;
use crate::cluster_snapshot::{Facts, Partition, WriteStats, topic_of};
use crate::format::{format_count, format_rate, percent, shell_quote, time_text as time};
use crate::{Cause, Certainty, Code};

/// Small batches are reported only if a topic receives at least this many batches per minute.
const MIN_BATCHES_PER_MINUTE: u64 = 6_000;
/// Cold reads are reported only if at least this many reads per minute wait for the disk.
const MIN_COLD_READS_PER_MINUTE: u64 = 60;
/// A key is hot if at least this percentage of the records has it.
pub(super) const HOT_KEY_PERCENT: u64 = 50;
/// A hot key is reported only if the partition receives at least this many records per minute.
const MIN_RECORDS_PER_MINUTE: u64 = 6_000;

pub(super) fn diagnose_all(facts: &Facts) -> RuleFindings {
    diagnose_partitions(facts, &facts.partitions.keys().map(String::as_str).collect())
}

pub(super) fn diagnose_led_by(facts: &Facts, broker: u32) -> RuleFindings {
    let led = facts.partitions.iter().filter(|(_, partition)| partition.leader == Some(broker));
    diagnose_partitions(facts, &led.map(|(name, _)| name.as_str()).collect())
}

/// Finds what slows down the given partitions. Batching and cold reads are reported once per topic.
pub(super) fn diagnose_partitions(facts: &Facts, partitions: &BTreeSet<&str>) -> RuleFindings {
    let mut topics: BTreeMap<&str, Vec<(&str, &Partition)>> = BTreeMap::new();
    for name in partitions {
        if let Some(partition) = facts.partitions.get(*name) {
            topics.entry(topic_of(name)).or_default().push((name, partition));
        }
    }
    let mut findings = RuleFindings::default();
    for (topic, partitions) in topics {
        findings.causes.extend(small_batches(topic, &partitions));
        findings.causes.extend(cold_reads(topic, &partitions));
        findings.causes.extend(partitions.iter().filter_map(|(name, partition)| hot_key(name, partition)));
    }
    if facts.brokers.values().all(|broker| broker.saturation.is_none()) {
        findings.ruled_out.extend(rule_out_slow_writes(facts, partitions));
    }
    findings
}

fn small_batches(topic: &str, partitions: &[(&str, &Partition)]) -> Option<Cause> {
    let sum = |field: fn(&WriteStats) -> u64| -> u64 {
        partitions.iter().filter_map(|(_, partition)| partition.writes.as_ref()).map(field).sum()
    };
    let records: u64 = partitions.iter().filter_map(|(_, partition)| partition.written).sum();
    let batches = sum(|writes| writes.batches);
    if batches < MIN_BATCHES_PER_MINUTE || records >= batches.saturating_mul(2) {
        return None;
    }
    let text =
        format!("producers send {} to {topic} without batching, at {}", "records", format_rate(records));
    Some(
        Cause::new(Code::SmallBatches, text)
            .with_certainty(Certainty::Possible)
            .with_next_command(format!("altair-cli topic describe {}", shell_quote(topic))),
    )
}

fn cold_reads(topic: &str, partitions: &[(&str, &Partition)]) -> Option<Cause> {
    let cold_read_count: u64 = partitions.iter().map(|(_, partition)| partition.cold_reads).sum();
    if cold_read_count < MIN_COLD_READS_PER_MINUTE {
        return None;
    }
    let readers = partitions.iter().flat_map(|(_, partition)| &partition.readers);
    let furthest_behind = readers.min_by_key(|reader| reader.read).map(|reader| reader.client.as_str());
    let reader_suffix = furthest_behind
        .filter(|client| !client.is_empty())
        .map(|client| format!("; {client} is reading the oldest records"))
        .unwrap_or_default();
    let text = format!(
        "{} reads per minute from {topic} miss the cache and wait for the disk{reader_suffix}",
        format_count(cold_read_count)
    );
    Some(
        Cause::new(Code::ColdReads, text)
            .with_certainty(Certainty::Likely)
            .with_next_command("altair-cli group lag"),
    )
}

fn hot_key(name: &str, partition: &Partition) -> Option<Cause> {
    let key = partition.keys.first().filter(|key| key.share >= HOT_KEY_PERCENT)?;
    if partition.written.unwrap_or(0) < MIN_RECORDS_PER_MINUTE {
        return None;
    }
    let key_label =
        if key.key.is_empty() { "the same key".to_owned() } else { format!("the key {:?}", key.key) };
    let text = format!("{}% of the records in {name} have {key_label}", key.share);
    Some(
        Cause::new(Code::HotKey, text)
            .with_next_command(format!("altair-cli topic describe {}", shell_quote(topic_of(name)))),
    )
}

fn rule_out_slow_writes(facts: &Facts, partitions: &BTreeSet<&str>) -> Option<String> {
    let writes = partitions.iter().filter_map(|name| facts.partitions.get(*name)?.writes.as_ref());
    let slowest = writes.filter(|writes| writes.entries > 0).max_by_key(|writes| writes.done_us)?;
    let disk_percent = percent(slowest.disk_us, slowest.done_us.max(1));
    Some(format!(
        "slow writes (latency is {}, of which {disk_percent}% is the leader's disk)",
        time(slowest.done_us)
    ))
}
