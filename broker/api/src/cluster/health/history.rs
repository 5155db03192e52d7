//! The history of health changes: when each component failed or recovered, and why. Lets operators
//! investigate after an incident.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, PoisonError};

use crate::cluster::health::component::{ComponentHealth, HealthChange};

/// Number of changes retained per component.
const KEPT: usize = 16;
/// Stored reasons are truncated to this many characters.
const REASON_MAX: usize = 300;

/// The most recent health changes of each component, oldest first.
#[derive(Debug, Default)]
pub(crate) struct History(Mutex<BTreeMap<&'static str, VecDeque<HealthChange>>>);

impl History {
    /// Records any status changes, then fills in the `history` of each component.
    pub(super) fn note(&self, time_ms: i64, components: &mut BTreeMap<&'static str, ComponentHealth>) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for (name, component) in components {
            let changes = all.entry(name).or_default();
            if changes.back().is_none_or(|last| last.health != component.health) {
                if changes.len() == KEPT {
                    changes.pop_front();
                }
                let message = component.message.chars().take(REASON_MAX).collect();
                changes.push_back(HealthChange { time_ms, health: component.health, message });
            }
            component.history = changes.iter().cloned().collect();
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::Health;

    #[test]
    fn only_changes_are_kept_and_only_the_last_ones() {
        let history = History::default();
        let note = |time_ms: i64, is_bad: bool| {
            let wal = ComponentHealth::new(json!({}))
                .worse(is_bad, Health::Degraded, || format!("since {time_ms}"));
            let mut components = BTreeMap::from([("wal", wal)]);
            history.note(time_ms, &mut components);
            components.remove("wal").map(|wal| wal.history).unwrap_or_default()
        };
        note(1, false);
        note(2, false);
        note(3, true);
        let healthy = HealthChange { time_ms: 1, health: Health::Healthy, message: String::new() };
        let degraded = HealthChange { time_ms: 3, health: Health::Degraded, message: "since 3".into() };
        assert_eq!(note(4, true), [healthy, degraded]);
        for time_ms in 5..100 {
            note(time_ms, time_ms % 2 == 0);
        }
        let last = note(100, false);
        assert_eq!(last.len(), KEPT);
        assert_eq!(last.last().map(|change| change.time_ms), Some(99));
    }
}
