//! Key indexes that are too far behind the log to serve lookups, and keys that lookups do not find.

use std::collections::BTreeSet;

use crate::cluster_snapshot::Facts;
use crate::format::{pluralize, summarize_names};
use crate::{Cause, Code};

/// Returns one cause for all of the given partitions whose leader has a lagging key index.
pub(super) fn lag_cause(facts: &Facts, partitions: &BTreeSet<&str>) -> Option<Cause> {
    let is_behind = |name: &&str| facts.partitions.get(*name).is_some_and(|found| found.key_index_behind);
    let names = summarize_names(partitions.iter().copied().filter(is_behind))?;
    let text = format!("the leader's key index is too far behind the log in {names}");
    let effect = "conditional writes wait or fail; key lookups also wait or fail unless a follower's key \
        index is up to date";
    Some(Cause::new(Code::KeyIndexBehind, text).effects(vec![effect.to_owned()]))
}

/// Returns one cause for all of the given partitions that have keys of other partitions.
pub(super) fn placement_cause(facts: &Facts, partitions: &BTreeSet<&str>) -> Option<Cause> {
    let misplaced = |name: &str| facts.partitions.get(name).map_or(0, |found| found.misplaced_keys);
    let Some(names) = summarize_names(partitions.iter().copied().filter(|name| misplaced(name) > 0)) else {
        return partitions.iter().find_map(|name| tombstone_cause(facts, name));
    };
    let keys = partitions.iter().copied().map(misplaced).fold(0, u64::saturating_add);
    let text = format!("the key index found {} in the wrong partition, in {names}", pluralize(keys, "key"));
    let effect = "key lookups, conditional writes and deletes by key ignore these records";
    Some(Cause::new(Code::MisplacedKeys, text).effects(vec![effect.to_owned()]))
}

fn tombstone_cause(facts: &Facts, partition: &str) -> Option<Cause> {
    let offset = facts.partitions.get(partition)?.misplaced_tombstone?;
    let text =
        format!("the tombstone at offset {offset} of {partition} is in the wrong partition for its key");
    let effect = "the tombstone deleted nothing; its producer must use the murmur2 partitioner";
    Some(Cause::new(Code::MisplacedKeys, text).effects(vec![effect.to_owned()]))
}
