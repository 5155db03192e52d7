//! Returns the per-component health of one broker. This is that broker's `/health` report, available through
//! any broker.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Number, Value};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::cluster::broker_id;
use super::framework::operation_definition::{JsonResponse, RestRequest, operations};
use crate::problem_json::HttpProblem;

operations! {
    "GET /api/v1/brokers/{broker}/health" "Get the health of a broker's components"
        => new(health);
}

/// A broker's health.
#[derive(Serialize, Deserialize, JsonSchema)]
struct BrokerHealth {
    /// The worst status of its components: `healthy`, `degraded` or `unhealthy`.
    status: String,
    /// When the health check ran.
    timestamp: String,
    /// The broker's uptime in human-readable form.
    uptime: String,
    /// The broker's uptime in seconds.
    uptime_seconds: u64,
    /// The broker's `node.id`.
    broker: u32,
    /// The broker's software version.
    version: String,
    /// The reasons why the broker is not healthy. Older brokers list none.
    #[serde(default)]
    conditions: Vec<api::HealthCondition>,
    /// The health of each component, by name.
    components: BTreeMap<String, ComponentHealth>,
    /// Number of components in each status.
    summary: BTreeMap<String, u32>,
}

/// The health of one broker component.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Component")]
struct ComponentHealth {
    /// The component's status: `healthy`, `degraded` or `unhealthy`.
    status: String,
    /// Why the component is not healthy; empty if it is healthy.
    message: String,
    /// Component-specific measurements.
    details: Map<String, Value>,
    /// The component's activity during the last minute.
    rates: BTreeMap<String, Number>,
    /// Thresholds for the measurements, by name. The component is not healthy if one is crossed.
    thresholds: BTreeMap<String, Number>,
    /// When the component was last checked.
    last_check: String,
    /// Recent status changes, oldest first. The last entry is the current status.
    history: Vec<HealthChangeDocument>,
}

/// A change of a component's status.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Change")]
struct HealthChangeDocument {
    /// When the change was observed.
    time: String,
    /// The new status.
    status: String,
    /// The reason for the change; empty if the component became healthy.
    message: String,
}

async fn health(req: RestRequest) -> Result<JsonResponse<BrokerHealth>, HttpProblem> {
    let document = req.api.broker_health(&req.context, broker_id(&req)?).await?;
    let health: BrokerHealth = serde_json::from_value(document).map_err(|error| {
        ApiError::new(ErrorCode::Internal, "failed to parse the broker's health report")
            .reason(error.to_string())
    })?;
    Ok(health.into())
}
