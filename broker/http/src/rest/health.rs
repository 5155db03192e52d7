//! How a single broker is, component by component: what `/health` says, asked from any broker.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Number, Value};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::cluster::broker_id;
use super::operation::{Answered, Asked, operations};
use crate::problem::Problem;

operations! {
    "GET /api/v1/brokers/{broker}/health" "Get the health of a broker's components"
        => new(health);
}

/// A broker's health.
#[derive(Serialize, Deserialize, JsonSchema)]
struct BrokerHealth {
    /// The worst status of its components: `healthy`, `degraded` or `unhealthy`.
    status: String,
    /// When it was examined.
    timestamp: String,
    /// Time since its start, in words.
    uptime: String,
    /// The same in seconds.
    uptime_seconds: u64,
    /// Its `node.id`.
    broker: u32,
    /// Version of its program.
    version: String,
    /// Its components by name.
    components: BTreeMap<String, Component>,
    /// How many of them are in which state.
    summary: BTreeMap<String, u32>,
}

/// A component of a broker.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Component")]
struct Component {
    /// `healthy`, `degraded` or `unhealthy`.
    status: String,
    /// Why it is not healthy; empty if it is.
    message: String,
    /// Its numbers.
    details: Map<String, Value>,
    /// What went through it during the last minute.
    rates: BTreeMap<String, Number>,
    /// Limits of these numbers, by their names: beyond them the component is not healthy.
    thresholds: BTreeMap<String, Number>,
    /// When it was examined.
    last_check: String,
    /// Its last changes of status, oldest first; the last one is the present status.
    history: Vec<Change>,
}

/// A change of a component's status.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Change")]
struct Change {
    /// When it was seen.
    time: String,
    /// The new status.
    status: String,
    /// Its reason; empty if the component became healthy.
    message: String,
}

async fn health(asked: Asked) -> Result<Answered<BrokerHealth>, Problem> {
    let document = asked.api.broker_health(&asked.context, broker_id(&asked)?).await?;
    let health: BrokerHealth = serde_json::from_value(document).map_err(|error| {
        ApiError::new(ErrorCode::Internal, "failed to parse the broker's health report")
            .reason(error.to_string())
    })?;
    Ok(health.into())
}
