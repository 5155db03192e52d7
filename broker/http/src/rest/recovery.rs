//! REST operations that the recovery procedures use before they give up any data.

use api::PlannedStop;
use schemars::JsonSchema;
use serde::Serialize;

use super::cluster::broker_id;
use super::framework::operation_definition::{JsonResponse, RestRequest, operations};
use super::framework::query_params::ParameterSpec;
use crate::problem_json::HttpProblem;

const STOP_PARAMETERS: &[ParameterSpec] = &[
    ParameterSpec::flag("erase", "Check whether the broker's data directory can be erased or replaced"),
    ParameterSpec::flag("allow_downtime", "Accept that writes fail where too few replicas are configured"),
];

operations! {
    "GET /api/v1/brokers/{broker}/can-stop" "Check whether a broker can be stopped or erased now"
        => new(check_stop), parameters(STOP_PARAMETERS);
    "POST /api/v1/cluster/confirm-ownership" "Confirm that no copy of this cluster needs its remote objects"
        => new(confirm_ownership), long_timeout();
}

/// Whether a broker can be stopped or erased.
#[derive(Serialize, JsonSchema)]
struct BrokerStopCheck {
    /// The broker's `node.id`.
    broker: u32,
    /// True if there are no `reasons`.
    safe: bool,
    /// True if waiting does not remove all reasons.
    permanent: bool,
    /// Why the broker must keep running, or keep its data.
    reasons: Vec<String>,
}

/// The result of confirming the ownership of the remote objects.
#[derive(Serialize, JsonSchema)]
struct OwnershipConfirmation {
    /// Always true.
    confirmed: bool,
}

async fn check_stop(req: RestRequest) -> Result<JsonResponse<BrokerStopCheck>, HttpProblem> {
    let stop = PlannedStop {
        broker: broker_id(&req)?,
        erases: req.query.flag("erase"),
        allows_downtime: req.query.flag("allow_downtime"),
    };
    let obstacles = req.api.check_broker_stop(&req.context, stop).await?;
    Ok(BrokerStopCheck {
        broker: stop.broker.0,
        safe: obstacles.is_empty(),
        permanent: obstacles.iter().any(|obstacle| obstacle.is_permanent),
        reasons: obstacles.into_iter().map(|obstacle| obstacle.message).collect(),
    }
    .into())
}

async fn confirm_ownership(req: RestRequest) -> Result<JsonResponse<OwnershipConfirmation>, HttpProblem> {
    req.api.topics.confirm_remote_ownership(&req.context).await?;
    Ok(OwnershipConfirmation { confirmed: true }.into())
}
