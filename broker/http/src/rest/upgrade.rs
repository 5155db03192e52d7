//! A rolling upgrade: how far it is, and its end.

use api::UpgradeStatus;
use schemars::JsonSchema;
use serde::Serialize;

use super::lookup::millis;
use super::operation::{Answered, Asked, operations};
use super::query::DRY_RUN;
use crate::document::document;
use crate::problem::Problem;

operations! {
    "GET /api/v1/cluster/upgrade" "Get the status of a rolling upgrade and whether rollback is possible"
        => new(upgrade);
    "POST /api/v1/cluster/upgrade/finalize" "Finalize an upgrade; rollback is no longer possible afterwards"
        => new(finalize), parameters(DRY_RUN);
}

document! {
    /// How far an upgrade is.
    struct Upgrade from status: UpgradeStatus {
        /// `none`, `rolling` (some brokers run an older version, or are away) or `ready` (it can be finalized).
        phase: &'static str = status.phase.name(),
        /// What the brokers may use among themselves.
        feature_level: u32 = status.feature_level,
        /// What finalizing raises it to, once that is possible.
        feature_level_next: u32 = status.feature_level_next,
        /// All brokers.
        brokers: Vec<BrokerVersion> = status.brokers.into_iter().map(BrokerVersion::from).collect(),
        /// What finalizing brings.
        gains: Vec<Gain> = status.gains.into_iter().map(Gain::from).collect(),
        /// The oldest released version to which brokers can go back; null = to none.
        back_to: Option<&'static str> = status.back_to,
        /// How old all of this is, where no majority of the brokers that decide confirms it; else null.
        stale_ms: Option<u64> = status.stale.map(millis),
    }
}

document! {
    /// The program of a broker.
    struct BrokerVersion from broker: api::BrokerVersion {
        /// Its `node.id`.
        id: u32 = broker.id.0,
        /// The version that it registered last.
        version: String = broker.version,
        /// The highest feature level that it knows; null while it is away.
        feature_level: Option<u32> = broker.feature_level,
    }
}

document! {
    /// What a feature level brings.
    struct Gain from (feature_level, description): (u32, &'static str) {
        /// The level.
        feature_level: u32 = feature_level,
        /// What one can do from then on.
        description: &'static str = description,
    }
}

/// What an upgrade came to.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Finalized")]
struct Finalized {
    /// Feature level before.
    before: u32,
    /// Feature level after; with `dry_run` what it would be.
    after: u32,
}

async fn upgrade(asked: Asked) -> Result<Answered<Upgrade>, Problem> {
    Ok(Upgrade::from(asked.api.upgrade_status(&asked.context)?).into())
}

async fn finalize(asked: Asked) -> Result<Answered<Finalized>, Problem> {
    let levels = asked.api.finalize_upgrade(&asked.context, asked.query.flag("dry_run")).await?;
    Ok(Finalized { before: levels.before, after: levels.after }.into())
}
