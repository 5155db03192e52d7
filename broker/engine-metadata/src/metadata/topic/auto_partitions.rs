//! The topic settings that add partitions automatically under sustained load.

use std::collections::BTreeSet;

use super::setting_table::{
    AUTO_PARTITIONS_BYTES_PER_SECOND, AUTO_PARTITIONS_MAX, AUTO_PARTITIONS_WINDOW_MS, effective_value,
};

/// The parsed settings of a topic that grows automatically.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AutoPartitionPolicy {
    /// See [`AUTO_PARTITIONS_MAX`].
    pub max_partitions: u64,
    /// See [`AUTO_PARTITIONS_BYTES_PER_SECOND`].
    pub bytes_per_second: u64,
    /// See [`AUTO_PARTITIONS_WINDOW_MS`].
    pub window_ms: u64,
}

impl AutoPartitionPolicy {
    /// Builds the policy from a topic's overridden settings. Returns `None` if growth is disabled.
    pub fn from_overrides(overridden: &BTreeSet<String>) -> Option<Self> {
        let [max_partitions, bytes_per_second, window_ms] =
            [AUTO_PARTITIONS_MAX, AUTO_PARTITIONS_BYTES_PER_SECOND, AUTO_PARTITIONS_WINDOW_MS]
                .map(|key| effective_value(overridden, key).parse().unwrap_or_default());
        (max_partitions > 0).then_some(Self { max_partitions, bytes_per_second, window_ms })
    }
}
