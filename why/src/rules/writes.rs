//! Rules for slow produce and fetch requests: small batches, cold reads and hot keys.

use std::collections::{BTreeMap, BTreeSet};

use super::found::Found;
use crate::facts::{Facts, Partition, Writes, topic_of};
use crate::words::{count_text, percent, rate_text, time_text as time, word};
use crate::{Cause, Certainty, Code};

/// Small batches are reported only if a topic receives at least this many batches per minute.
const MANY_BATCHES: u64 = 6_000;
/// Cold reads are reported only if at least this many reads per minute wait for the disk.
const MANY_COLD: u64 = 60;
/// A key is hot if at least this percentage of the records has it.
pub(super) const HOT: u64 = 50;
/// A hot key is reported only if the partition receives at least this many records per minute.
const MANY_RECORDS: u64 = 6_000;

pub(super) fn all(facts: &Facts) -> Found {
    of(facts, &facts.partitions.keys().map(String::as_str).collect())
}

pub(super) fn led_by(facts: &Facts, broker: u32) -> Found {
    let led = facts.partitions.iter().filter(|(_, partition)| partition.leader == Some(broker));
    of(facts, &led.map(|(name, _)| name.as_str()).collect())
}

/// Finds what slows down the given partitions. Batching and cold reads are reported once per topic.
pub(super) fn of(facts: &Facts, partitions: &BTreeSet<&str>) -> Found {
    let mut topics: BTreeMap<&str, Vec<(&str, &Partition)>> = BTreeMap::new();
    for name in partitions {
        if let Some(partition) = facts.partitions.get(*name) {
            topics.entry(topic_of(name)).or_default().push((name, partition));
        }
    }
    let mut found = Found::default();
    for (topic, partitions) in topics {
        found.causes.extend(small_batches(topic, &partitions));
        found.causes.extend(cold_reads(topic, &partitions));
        found.causes.extend(partitions.iter().filter_map(|(name, partition)| hot_key(name, partition)));
    }
    found.ruled_out.extend(quick_writes(facts, partitions));
    found
}

fn small_batches(topic: &str, partitions: &[(&str, &Partition)]) -> Option<Cause> {
    let sum = |number: fn(&Writes) -> u64| -> u64 {
        partitions.iter().filter_map(|(_, one)| one.writes.as_ref()).map(number).sum()
    };
    let records: u64 = partitions.iter().filter_map(|(_, one)| one.written).sum();
    let batches = sum(|writes| writes.batches);
    if batches < MANY_BATCHES || records >= batches.saturating_mul(2) {
        return None;
    }
    let text = format!("producers send {} to {topic} without batching, at {}", "records", rate_text(records));
    Some(
        Cause::new(Code::SmallBatches, text)
            .but(Certainty::Possible)
            .next(format!("altair-cli topic describe {}", word(topic))),
    )
}

fn cold_reads(topic: &str, partitions: &[(&str, &Partition)]) -> Option<Cause> {
    let cold: u64 = partitions.iter().map(|(_, one)| one.cold_reads).sum();
    if cold < MANY_COLD {
        return None;
    }
    let readers = partitions.iter().flat_map(|(_, one)| &one.readers);
    let furthest = readers.min_by_key(|reader| reader.read).map(|reader| reader.client.as_str());
    let who = furthest
        .filter(|client| !client.is_empty())
        .map(|client| format!("; {client} is reading the oldest records"))
        .unwrap_or_default();
    let text = format!(
        "{} reads per minute from {topic} miss the cache and wait for the disk{who}",
        count_text(cold)
    );
    Some(Cause::new(Code::ColdReads, text).but(Certainty::Likely).next("altair-cli group lag"))
}

fn hot_key(name: &str, partition: &Partition) -> Option<Cause> {
    let key = partition.keys.first().filter(|key| key.share >= HOT)?;
    if partition.written.unwrap_or(0) < MANY_RECORDS {
        return None;
    }
    let which = if key.key.is_empty() { "the same key".to_owned() } else { format!("the key {:?}", key.key) };
    let text = format!("{}% of the records in {name} have {which}", key.share);
    Some(Cause::new(Code::HotKey, text).next(format!("altair-cli topic describe {}", word(topic_of(name)))))
}

fn quick_writes(facts: &Facts, partitions: &BTreeSet<&str>) -> Option<String> {
    let writes = partitions.iter().filter_map(|name| facts.partitions.get(*name)?.writes.as_ref());
    let slowest = writes.filter(|writes| writes.entries > 0).max_by_key(|writes| writes.done_us)?;
    let disk = percent(slowest.disk_us, slowest.done_us.max(1));
    Some(format!("slow writes (latency is {}, of which {disk}% is the leader's disk)", time(slowest.done_us)))
}
