//! A topic's cleanup policy: whether old records are deleted, compacted, or both.

use std::collections::{BTreeMap, BTreeSet};

use super::label_settings::{max_compaction_lag_ms, stored_value};
use super::setting_table::{
    CLEANUP_POLICY, COMPACTION_LAG_MS, DELETE_RETENTION_MS, DIRTY_RATIO, KEY_INDEX, SEGMENT_MS,
    effective_value, override_value,
};

/// The parsed cleanup settings of a topic.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct CleanupPolicy {
    /// Whether records are deleted when they exceed the retention time or size.
    pub deletes: bool,
    /// Whether the topic is compacted, which keeps only the latest record of each key.
    pub compacts: bool,
    /// See [`DIRTY_RATIO`]; from 0 to 1.
    pub dirty_ratio: f64,
    /// See [`DELETE_RETENTION_MS`].
    pub delete_retention_ms: u64,
    /// See [`COMPACTION_LAG_MS`].
    pub compaction_lag_ms: u64,
    /// See [`KEY_INDEX`].
    pub has_key_index: bool,
}

/// The limits on the age of records that apply only to automatic compaction.
#[derive(Debug, Clone, Copy, Default)]
pub struct AutomaticCompactionTiming {
    /// The broker's default for [`COMPACTION_LAG_MS`], or 0 if the topic has its own value.
    pub default_min_lag_ms: u64,
    /// The minimum lag of the newest `segment_bytes`, which stand for the active segment that Kafka does not compact.
    pub active_segment_lag_ms: u64,
    /// A round is due once a record has waited this long.
    pub max_lag_ms: Option<u64>,
}

impl AutomaticCompactionTiming {
    /// Combines a topic's settings and labels with the broker's default. The maximum lag overrides both minimums.
    pub fn new(
        overridden: &BTreeSet<String>,
        labels: &BTreeMap<String, String>,
        default_min_lag_ms: u64,
    ) -> Self {
        let max_lag_ms = max_compaction_lag_ms(labels);
        let cap = |lag_ms: Option<u64>| lag_ms.unwrap_or(0).min(max_lag_ms.unwrap_or(u64::MAX));
        Self {
            default_min_lag_ms: cap(override_value(overridden, COMPACTION_LAG_MS)
                .is_none()
                .then_some(default_min_lag_ms)),
            active_segment_lag_ms: cap(stored_value(labels, SEGMENT_MS).and_then(|text| text.parse().ok())),
            max_lag_ms,
        }
    }
}

impl CleanupPolicy {
    /// Builds the policy from a topic's overridden settings, using defaults for the rest.
    pub fn from_overrides(overridden: &BTreeSet<String>) -> Self {
        let [policy, ratio, retention, lag, key_index] =
            [CLEANUP_POLICY, DIRTY_RATIO, DELETE_RETENTION_MS, COMPACTION_LAG_MS, KEY_INDEX]
                .map(|key| effective_value(overridden, key));
        let parse_number = |text: &str| text.parse().unwrap_or_default();
        Self {
            deletes: policy.contains("delete"),
            compacts: policy.contains("compact"),
            dirty_ratio: ratio.parse().unwrap_or_default(),
            delete_retention_ms: parse_number(retention),
            compaction_lag_ms: parse_number(lag),
            has_key_index: key_index == "true",
        }
    }

    /// Returns true if this policy enables deletion or compaction that `other` does not.
    pub fn removes_more_than(&self, other: &Self) -> bool {
        self.deletes && !other.deletes || self.compacts && !other.compacts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cleanup_policy_defaults_to_delete() {
        let policy = |entries: &[&str]| {
            CleanupPolicy::from_overrides(&entries.iter().map(|entry| (*entry).to_owned()).collect())
        };
        let defaults = policy(&["retention_ms"]);
        assert_eq!(
            (defaults.deletes, defaults.compacts, defaults.delete_retention_ms),
            (true, false, 24 * 3_600_000)
        );
        let both = policy(&[
            "cleanup_policy=compact,delete",
            "min_cleanable_dirty_ratio=0.01",
            "min_compaction_lag_ms=7",
        ]);
        assert_eq!((both.deletes, both.compacts, both.compaction_lag_ms), (true, true, 7));
        assert!((both.dirty_ratio - 0.01).abs() < f64::EPSILON);
        assert!(!policy(&["cleanup_policy=compact"]).deletes);
    }
}
