//! The `/health` report: the state of every component of one broker.

use std::collections::BTreeMap;
use std::time::Duration;

use diagnostics::{HealthCondition, HealthLevel};
use engine::config::StorageMode;
use futures::future::BoxFuture;
use serde_json::json;
use wire::api_error::ApiError;
use wire::ids::BrokerId;

use super::component_status::{ComponentHealth, HealthChange, format_timestamp};
use crate::access::auth::authorize::CLUSTER_RESOURCE;
use crate::routing::describe_brokers::unknown_broker;
use crate::{Api, Operation, RequestContext};

/// How long `/health` and `/metrics` wait for the disk before they use the previous sample.
pub(super) const SAMPLE_TIMEOUT: Duration = Duration::from_secs(1);

/// The response body of `/health`.
#[derive(Debug, Clone)]
pub struct HealthReport {
    components: BTreeMap<&'static str, ComponentHealth>,
    timestamp_ms: i64,
    pub(super) uptime: Duration,
    broker: u32,
    is_secured: bool,
    storage: StorageMode,
}

impl HealthReport {
    /// Returns the health of the least healthy component.
    pub fn overall(&self) -> HealthLevel {
        self.components.values().map(|component| component.health).max().unwrap_or(HealthLevel::Healthy)
    }

    /// Returns true if any component is unhealthy.
    pub fn is_unhealthy(&self) -> bool {
        self.overall() == HealthLevel::Unhealthy
    }

    /// The components by name.
    pub fn components(&self) -> &BTreeMap<&'static str, ComponentHealth> {
        &self.components
    }

    /// The conditions of all components.
    pub fn conditions(&self) -> Vec<&HealthCondition> {
        self.components.values().flat_map(|component| &component.conditions).collect()
    }

    fn component_json(&self, component: &ComponentHealth) -> serde_json::Value {
        json!({
            "status": component.health.name(),
            "message": component.message,
            "details": component.details,
            "rates": component.rates,
            "thresholds": component.thresholds,
            "last_check": format_timestamp(self.timestamp_ms),
            "history": component.history.iter().map(change_json).collect::<Vec<_>>(),
        })
    }

    /// Serializes the report as JSON.
    pub fn to_json(&self) -> serde_json::Value {
        let count = |health| self.components.values().filter(|component| component.health == health).count();
        let components: serde_json::Map<_, _> = self
            .components
            .iter()
            .map(|(name, component)| ((*name).to_owned(), self.component_json(component)))
            .collect();
        json!({
            "status": self.overall().name(),
            "timestamp": format_timestamp(self.timestamp_ms),
            "uptime": humantime::format_duration(Duration::from_secs(self.uptime.as_secs())).to_string(),
            "uptime_seconds": self.uptime.as_secs(),
            "broker": self.broker,
            "version": env!("CARGO_PKG_VERSION"),
            "security": if self.is_secured { "logins are needed" } else { "open: whoever reaches a port may do everything" },
            "storage": match self.storage {
                StorageMode::Disk => "disk",
                StorageMode::Memory => "memory: nothing is kept when the broker ends",
            },
            "conditions": self.conditions(),
            "components": components,
            "summary": {
                "total_components": self.components.len(),
                "healthy": count(HealthLevel::Healthy),
                "degraded": count(HealthLevel::Degraded),
                "unhealthy": count(HealthLevel::Unhealthy),
            },
        })
    }
}

fn change_json(change: &HealthChange) -> serde_json::Value {
    json!({
        "time": format_timestamp(change.time_ms),
        "status": change.health.name(),
        "message": change.message,
    })
}

impl Api {
    /// State of every component.
    ///
    /// # Cancel safety
    /// Cancel safe: this method has no effects that cancellation could leave incomplete.
    pub fn health(&self) -> BoxFuture<'_, HealthReport> {
        Box::pin(async {
            self.sample_storage(SAMPLE_TIMEOUT).await;
            self.health_report()
        })
    }

    /// The document of `/health` of any broker.
    ///
    /// # Errors
    /// `UnknownBroker`, or an error if the broker does not respond.
    pub fn broker_health(
        &self,
        context: &RequestContext,
        broker: BrokerId,
    ) -> BoxFuture<'_, Result<serde_json::Value, ApiError>> {
        let deadline = context.deadline;
        self.access.run_admitted(
            self.access.admit(context, Operation::BrokerHealth, &[CLUSTER_RESOURCE]),
            async move {
                if broker == self.access.broker_id {
                    return Ok(self.health().await.to_json());
                }
                if self.access.deps().metadata.image().broker(broker).is_none() {
                    return Err(unknown_broker(broker));
                }
                self.request_health(broker, deadline).await
            },
        )
    }

    pub(super) fn health_report(&self) -> HealthReport {
        let (parts, mut components) = (self.access.deps(), self.check_components());
        let timestamp_ms = parts.env.clock.now_ms();
        // `/health` needs no authentication.
        if self.access.is_security_enabled() {
            components.values_mut().for_each(ComponentHealth::redact);
        }
        self.0.health_history.record(timestamp_ms, &mut components);
        HealthReport {
            components,
            timestamp_ms,
            uptime: self.access.started.elapsed(),
            broker: self.access.broker_id.0,
            is_secured: self.access.is_security_enabled(),
            storage: parts.config.storage.mode,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(states: [HealthLevel; 3]) -> HealthReport {
        let [a, b, c] = states.map(|health| ComponentHealth { health, ..ComponentHealth::new(json!({})) });
        HealthReport {
            components: BTreeMap::from([("a", a), ("b", b), ("c", c)]),
            timestamp_ms: 1_700_000_000_123,
            uptime: Duration::from_secs(61),
            broker: 3,
            is_secured: false,
            storage: StorageMode::Memory,
        }
    }

    #[test]
    fn report_has_worst_component_status_and_summary_counts() {
        let document =
            report([HealthLevel::Healthy, HealthLevel::Degraded, HealthLevel::Unhealthy]).to_json();
        assert_eq!(document["status"], "unhealthy");
        assert_eq!(document["timestamp"], "2023-11-14T22:13:20.123Z");
        assert_eq!(document["uptime"], "1m 1s");
        assert_eq!(document["storage"], "memory: nothing is kept when the broker ends");
        assert_eq!(
            document["summary"],
            json!({ "total_components": 3, "healthy": 1, "degraded": 1, "unhealthy": 1 })
        );
        assert!(!report([HealthLevel::Healthy, HealthLevel::Degraded, HealthLevel::Healthy]).is_unhealthy());
    }
}
