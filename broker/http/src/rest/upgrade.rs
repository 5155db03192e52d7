//! REST operations that report the status of a rolling upgrade and finalize it.

use api::UpgradeStatus;
use schemars::JsonSchema;
use serde::Serialize;

use super::framework::argument_lookup::millis;
use super::framework::operation_definition::{JsonResponse, RestRequest, operations};
use super::framework::query_params::DRY_RUN;
use crate::problem_json::HttpProblem;
use crate::response_struct_macro::document;

operations! {
    "GET /api/v1/cluster/upgrade" "Get the status of a rolling upgrade and whether rollback is possible"
        => new(upgrade_status);
    "POST /api/v1/cluster/upgrade/finalize" "Finalize an upgrade; rollback is no longer possible afterwards"
        => new(finalize), parameters(DRY_RUN);
}

document! {
    /// The status of a rolling upgrade.
     #[schemars(rename = "Upgrade")] struct UpgradeStatusDocument from status: UpgradeStatus {
        /// The upgrade phase: `none`, `rolling` (some brokers run an older version or are down) or `ready`
        /// (it can be finalized).
        phase: &'static str = status.phase.name(),
        /// The active feature level, which determines the features that brokers may use with each other.
        feature_level: u32 = status.feature_level,
        /// The feature level that finalizing will activate.
        feature_level_next: u32 = status.feature_level_next,
        /// All brokers.
        brokers: Vec<BrokerVersion> = status.brokers.into_iter().map(BrokerVersion::from).collect(),
        /// The features that finalizing enables.
        new_features | gains: Vec<NewFeatureDocument> = status.new_features.into_iter().map(NewFeatureDocument::from).collect(),
        /// The oldest release that brokers can be rolled back to, or null if rollback is not possible.
        oldest_rollback_version | back_to: Option<&'static str> = status.oldest_downgrade,
        /// The age of this information in milliseconds if no metadata quorum confirms it; otherwise null.
        stale_ms: Option<u64> = status.stale.map(millis),
    }
}

document! {
    /// The software version of a broker.
    struct BrokerVersion from broker: api::BrokerVersion {
        /// The broker's `node.id`.
        id: u32 = broker.id.0,
        /// The version that the broker last registered with.
        version: String = broker.version,
        /// The highest feature level that the broker supports, or null while it is down.
        feature_level: Option<u32> = broker.feature_level,
    }
}

document! {
    /// The features that a feature level enables.
    #[derive(Clone)]
    #[schemars(rename = "Gain")]
    struct NewFeatureDocument from (feature_level, description): (u32, &'static str) {
        /// The feature level.
        feature_level: u32 = feature_level,
        /// A description of the features.
        description: &'static str = description,
    }
}

/// The result of finalizing an upgrade.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Finalized")]
struct FinalizeUpgradeResult {
    /// The previous feature level.
    before: u32,
    /// The new feature level. With `dry_run`, the level that would be activated.
    after: u32,
    /// True if this was a dry run and nothing was changed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    dry_run: bool,
}

async fn upgrade_status(req: RestRequest) -> Result<JsonResponse<UpgradeStatusDocument>, HttpProblem> {
    Ok(UpgradeStatusDocument::from(req.api.access.upgrade_status(&req.context)?).into())
}

async fn finalize(req: RestRequest) -> Result<JsonResponse<FinalizeUpgradeResult>, HttpProblem> {
    let dry_run = req.query.flag("dry_run");
    let levels = req.api.access.finalize_upgrade(&req.context, dry_run).await?;
    Ok(FinalizeUpgradeResult { before: levels.before, after: levels.after, dry_run }.into())
}
