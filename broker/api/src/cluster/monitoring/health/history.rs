//! The history of health changes: when each component failed or recovered, and why. Lets operators
//! investigate after an incident.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, PoisonError};

use crate::cluster::monitoring::health::component_status::{ComponentHealth, HealthChange};

/// Number of changes retained per component.
const MAX_CHANGES: usize = 16;
/// Stored reasons are truncated to this many characters.
const MAX_REASON_CHARS: usize = 300;

/// The most recent health changes of each component, oldest first.
#[derive(Debug, Default)]
pub(crate) struct HealthHistory(Mutex<BTreeMap<&'static str, VecDeque<HealthChange>>>);

impl HealthHistory {
    /// Records any status changes, then fills in the `history` of each component.
    pub(super) fn record(&self, time_ms: i64, components: &mut BTreeMap<&'static str, ComponentHealth>) {
        let mut by_component = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for (name, component) in components {
            let changes = by_component.entry(name).or_default();
            if changes.back().is_none_or(|last| last.health != component.health) {
                if changes.len() == MAX_CHANGES {
                    changes.pop_front();
                }
                let message = component.message.chars().take(MAX_REASON_CHARS).collect();
                changes.push_back(HealthChange { time_ms, health: component.health, message });
            }
            component.history = changes.iter().cloned().collect();
        }
    }
}

#[cfg(test)]
mod tests {
    use diagnostics::{Code, HealthCondition};
    use serde_json::json;

    use super::*;
    use crate::HealthLevel;

    #[test]
    fn history_retains_only_the_most_recent_changes() {
        let history = HealthHistory::default();
        let record = |time_ms: i64, is_degraded: bool| {
            let wal = ComponentHealth::new(json!({})).report_if(is_degraded, || {
                HealthCondition::degraded(Code::DiskLow, format!("since {time_ms}"))
            });
            let mut components = BTreeMap::from([("wal", wal)]);
            history.record(time_ms, &mut components);
            components.remove("wal").map(|wal| wal.history).unwrap_or_default()
        };
        record(1, false);
        record(2, false);
        record(3, true);
        let healthy = HealthChange { time_ms: 1, health: HealthLevel::Healthy, message: String::new() };
        let degraded = HealthChange { time_ms: 3, health: HealthLevel::Degraded, message: "since 3".into() };
        assert_eq!(record(4, true), [healthy, degraded]);
        for time_ms in 5..100 {
            record(time_ms, time_ms % 2 == 0);
        }
        let last = record(100, false);
        assert_eq!(last.len(), MAX_CHANGES);
        assert_eq!(last.last().map(|change| change.time_ms), Some(99));
    }
}
