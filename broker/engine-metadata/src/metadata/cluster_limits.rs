//! The configurable limits on replicated state. Each broker registers its settings, and the highest value applies, so
//! that one misconfigured broker cannot make the cluster evict state.

use serde::{Deserialize, Serialize};
use settings::{GIB, MIB};

use super::feature_level;
use super::image::{CLUSTER_LIMITS_TAG, MetadataImage};
use crate::config::LimitsConfig;
use crate::group::{GroupLimits, MEMBERS_MAX};

/// A broker with less memory has proportionally lower defaults for the numbers of groups and transactional IDs.
const FULL_DEFAULTS_MEMORY: u64 = 2 * GIB;

/// One broker's settings for the cluster-wide limits. Field order is part of the stored format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterLimits {
    pub(crate) groups: u64,
    pub(crate) group_bytes: u64,
    pub(crate) transactional_ids: u64,
}

/// The limits of a broker that has not registered any. They are part of the replicated behavior, and must not change.
impl Default for ClusterLimits {
    fn default() -> Self {
        Self { groups: 250_000, group_bytes: 512 * MIB, transactional_ids: 1_000_000 }
    }
}

impl ClusterLimits {
    /// Resolves the settings for a broker with this much memory. No default is below the limit of older versions.
    pub fn new(config: &LimitsConfig, memory_bytes: u64) -> Self {
        let full = Self::default();
        let scaled = |count: u64| {
            (count * memory_bytes.min(FULL_DEFAULTS_MEMORY) / FULL_DEFAULTS_MEMORY).max(count / 10)
        };
        Self {
            groups: config.consumer_groups.map_or(scaled(full.groups), u64::from),
            group_bytes: config
                .consumer_group_bytes
                .unwrap_or((memory_bytes / 8).clamp(64 * MIB, full.group_bytes)),
            transactional_ids: config.transactional_ids.map_or(scaled(full.transactional_ids), u64::from),
        }
    }
}

impl MetadataImage {
    /// Derives the limits from the registered brokers. Every change to them or to the feature level calls this.
    pub(super) fn update_cluster_limits(&mut self) {
        if self.feature_level < feature_level::CLUSTER_LIMITS {
            return;
        }
        let brokers = self.brokers.values();
        let registered: Vec<ClusterLimits> =
            brokers.map(|broker| broker.tagged_fields.get(CLUSTER_LIMITS_TAG).unwrap_or_default()).collect();
        let highest = |field: fn(&ClusterLimits) -> u64| {
            let value =
                registered.iter().map(field).max().unwrap_or_else(|| field(&ClusterLimits::default()));
            usize::try_from(value).unwrap_or(usize::MAX)
        };
        self.consumer_groups.limits = GroupLimits {
            groups: highest(|limits| limits.groups),
            bytes: highest(|limits| limits.group_bytes),
            members: MEMBERS_MAX,
        };
        self.transactions.configured_limit = Some(highest(|limits| limits.transactional_ids));
    }
}
