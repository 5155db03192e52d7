//! The topic settings that add partitions automatically under sustained load.

use std::collections::BTreeSet;

use super::cleanup_policy::override_value;

/// Key of the setting for the partition count up to which a topic grows. The default of 0 disables growth.
pub const AUTO_PARTITIONS_MAX: &str = "auto_partitions_max";
/// Key of the setting for the write throughput per partition above which a topic grows.
pub const AUTO_PARTITIONS_BYTES_PER_SECOND: &str = "auto_partitions_bytes_per_second";
/// Key of the setting for how long the throughput must stay above the threshold.
pub const AUTO_PARTITIONS_WINDOW_MS: &str = "auto_partitions_window_ms";

/// Default values of the settings.
pub const DEFAULTS: [(&str, &str); 3] = [
    (AUTO_PARTITIONS_MAX, "0"),
    (AUTO_PARTITIONS_BYTES_PER_SECOND, "10485760"),
    (AUTO_PARTITIONS_WINDOW_MS, "300000"),
];

/// Minimum window, which is the interval at which brokers sample their throughput.
pub const WINDOW_MS_MIN: u64 = 5_000;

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
        let [max_partitions, bytes_per_second, window_ms] = DEFAULTS.map(|(key, default)| {
            override_value(overridden, key).unwrap_or(default).parse().unwrap_or_default()
        });
        (max_partitions > 0).then_some(Self { max_partitions, bytes_per_second, window_ms })
    }
}

/// Returns true if `key` is the canonical name of one of these settings.
pub fn is_setting(key: &str) -> bool {
    DEFAULTS.iter().any(|(known, _)| *known == key)
}
