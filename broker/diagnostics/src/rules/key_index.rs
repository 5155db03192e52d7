//! Key indexes that are too far behind the log to serve lookups.

use std::collections::BTreeSet;

use crate::cluster_snapshot::Facts;
use crate::format::pluralize;
use crate::{Cause, Code};

/// Returns one cause for all of the given partitions whose leader has a lagging key index.
pub(super) fn lag_cause(facts: &Facts, partitions: &BTreeSet<&str>) -> Option<Cause> {
    let is_behind = |name: &&str| facts.partitions.get(*name).is_some_and(|found| found.key_index_behind);
    let mut behind = partitions.iter().copied().filter(is_behind);
    let first = behind.next()?;
    let names = match u64::try_from(behind.count()).unwrap_or(u64::MAX) {
        0 => first.to_owned(),
        others => format!("{first} and {}", pluralize(others, "other partition")),
    };
    let text = format!("the leader's key index is too far behind the log in {names}");
    let effect = "conditional writes wait or fail; key lookups also wait or fail unless a follower's key \
        index is up to date";
    Some(Cause::new(Code::KeyIndexBehind, text).effects(vec![effect.to_owned()]))
}
