//! The health condition of a key index that is too far behind to serve lookups.

use diagnostics::format::pluralize;
use diagnostics::{Code, HealthCondition};
use engine::partition::KeyIndexBuild;

/// Only the index of a leader delays requests.
pub(super) fn condition(
    KeyIndexBuild { replicas, leaders, remaining_records }: KeyIndexBuild,
) -> HealthCondition {
    let (partitions, records) = (pluralize(replicas, "partition"), pluralize(remaining_records, "record"));
    let message = format!("building the key index of {partitions}: up to {records} left");
    if leaders == 0 {
        HealthCondition::warning(Code::KeyIndexBuilding, message)
    } else {
        let effect = format!("conditional writes wait in {}", pluralize(leaders, "partition"));
        HealthCondition::degraded(Code::KeyIndexBuilding, format!("{message}; {effect}"))
    }
}
