//! The health status of a single broker component.

use std::time::{Duration, SystemTime};

use serde_json::json;

/// The health status of a component, a broker or the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum HealthLevel {
    /// Working normally.
    Healthy,
    /// Working, but needs an operator's attention.
    Degraded,
    /// Not working.
    Unhealthy,
}

impl HealthLevel {
    /// Returns the name shown to users.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Unhealthy => "unhealthy",
        }
    }

    pub(crate) fn as_metric(self) -> f64 {
        match self {
            Self::Healthy => 1.0,
            Self::Degraded => 0.5,
            Self::Unhealthy => 0.0,
        }
    }
}

/// The health status and measurements of one component.
#[derive(Debug, Clone)]
pub struct ComponentHealth {
    /// The health status.
    pub health: HealthLevel,
    /// Why the component is not healthy; empty if it is.
    pub message: String,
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
        Self { health, message, details, rates, thresholds, history }
    }

    pub(crate) fn rates(self, rates: serde_json::Value) -> Self {
        Self { rates, ..self }
    }

    pub(crate) fn thresholds(self, thresholds: serde_json::Value) -> Self {
        Self { thresholds, ..self }
    }

    /// Sets the status and its message if `condition` holds and `health` is worse than the current status.
    pub(crate) fn degrade_if(
        mut self,
        condition: bool,
        health: HealthLevel,
        message: impl FnOnce() -> String,
    ) -> Self {
        if condition && health > self.health {
            self.health = health;
            self.message = message();
        }
        self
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
