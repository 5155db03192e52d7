//! The health status of a single broker component.

use std::time::{Duration, SystemTime};

use diagnostics::{HealthCondition, HealthLevel};
use engine::metadata::image::MetadataImage;
use serde_json::json;
use wire::ids::RaftGroupId;

/// Maximum number of conditions of one kind that a component lists. The rest are only counted.
const MAX_CONDITIONS_PER_KIND: usize = 10;
/// Maximum number of conditions that a component's message describes.
const MAX_CONDITIONS_IN_MESSAGE: usize = 5;

/// The health status and measurements of one component.
#[derive(Debug, Clone)]
pub struct ComponentHealth {
    /// The health status.
    pub health: HealthLevel,
    /// Why the component is not healthy; empty if it is.
    pub message: String,
    /// The conditions from which `health` and `message` derive.
    pub conditions: Vec<HealthCondition>,
    /// The component's current measurements.
    pub details: serde_json::Value,
    /// The component's rates during the last minute.
    pub rates: serde_json::Value,
    /// The thresholds beyond which the component is not healthy, keyed by measurement name.
    pub thresholds: serde_json::Value,
    /// The most recent status changes, oldest first. The last entry is the current status.
    pub history: Vec<HealthChange>,
}

impl ComponentHealth {
    pub(crate) fn new(details: serde_json::Value) -> Self {
        let (rates, thresholds) = (json!({}), json!({}));
        let (health, message, history) = (HealthLevel::Healthy, String::new(), Vec::new());
        Self { health, message, conditions: Vec::new(), details, rates, thresholds, history }
    }

    pub(crate) fn rates(self, rates: serde_json::Value) -> Self {
        Self { rates, ..self }
    }

    pub(crate) fn thresholds(self, thresholds: serde_json::Value) -> Self {
        Self { thresholds, ..self }
    }

    /// Adds conditions, which reach `/health`, the metrics, the cluster status and `explain`.
    pub(crate) fn report(mut self, conditions: impl IntoIterator<Item = HealthCondition>) -> Self {
        let mut conditions = Vec::from_iter(conditions);
        conditions.sort_by(|a, b| (&a.kind, b.level).cmp(&(&b.kind, a.level)));
        for same_kind in conditions.chunk_by(|a, b| a.kind == b.kind) {
            self.conditions.extend(same_kind.iter().take(MAX_CONDITIONS_PER_KIND).cloned());
            if let Some(mut rest) = same_kind.get(MAX_CONDITIONS_PER_KIND).cloned() {
                rest.redact();
                rest.message =
                    format!("{} more of the kind {}", same_kind.len() - MAX_CONDITIONS_PER_KIND, rest.kind);
                self.conditions.push(rest);
            }
        }
        self.summarize();
        self
    }

    /// Adds a condition if it applies.
    pub(crate) fn report_if(self, applies: bool, condition: impl FnOnce() -> HealthCondition) -> Self {
        self.report(applies.then(condition))
    }

    /// Removes the errors and topic names, which an unauthenticated client must not see.
    pub(crate) fn redact(&mut self) {
        self.conditions.iter_mut().for_each(HealthCondition::redact);
        self.summarize();
    }

    fn summarize(&mut self) {
        self.health = HealthLevel::from_conditions(&self.conditions);
        let worst = self.conditions.iter().filter(|condition| condition.level == self.health);
        self.message =
            worst.take(MAX_CONDITIONS_IN_MESSAGE).map(HealthCondition::text).collect::<Vec<_>>().join("; ");
    }
}

/// A change in the health status of a component.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthChange {
    /// When the new status was first observed, as Unix time in milliseconds.
    pub time_ms: i64,
    /// The new status.
    pub health: HealthLevel,
    /// The reason for the new status; empty if it is healthy.
    pub message: String,
}

pub(crate) fn format_timestamp(ms: i64) -> String {
    let since = Duration::from_millis(u64::try_from(ms).unwrap_or_default());
    humantime::format_rfc3339_millis(SystemTime::UNIX_EPOCH + since).to_string()
}

/// Names the partition of a Raft group in a condition.
pub(super) fn with_partition(
    condition: HealthCondition,
    image: &MetadataImage,
    group: RaftGroupId,
) -> HealthCondition {
    match image.group(group) {
        Some((topic, partition)) => condition.with_topic(&topic.name, Some(partition.index.0)),
        None => HealthCondition { message: format!("group {group}: {}", condition.message), ..condition },
    }
}
