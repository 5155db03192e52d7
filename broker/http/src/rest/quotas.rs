//! REST operations for the quotas of users, clients and topics.

use api::{Quota, QuotaKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::operation::{Answered, Asked, operations};
use super::rules::named;
use crate::document::document;
use crate::problem::Problem;

operations! {
    "GET /api/v1/quotas" "List quotas" => new(list);
    "POST /api/v1/quotas" "Set or replace the per-broker quota of a user, client or topic"
        => taking(set);
    "DELETE /api/v1/quotas/{kind}/{name}" "Remove a quota" => new(delete);
}

/// The list of quotas.
#[derive(Serialize, JsonSchema)]
struct Quotas {
    /// All quotas, sorted by the entity that they apply to.
    quotas: Vec<QuotaDocument>,
}

document! {
    /// The limits that apply to one user, client or topic on each broker. Null means unlimited.
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    #[schemars(rename = "Quota")]
    struct QuotaDocument from quota: Quota {
        /// The entity type: `user`, `client` or `topic`.
        kind: String = quota.kind.name().to_owned(),
        /// The entity name, or `*` for the default that applies to each entity without its own quota.
        name: String = quota.name,
        /// Maximum bytes produced per second.
        produce_bytes: Option<u64> = quota.produced,
        /// Maximum bytes fetched per second.
        fetch_bytes: Option<u64> = quota.fetched,
        /// Maximum requests per second.
        requests: Option<u64> = quota.requests,
        /// Maximum number of open connections.
        connections: Option<u32> = quota.connections,
    }
}

fn kind(text: &str) -> Result<QuotaKind, Problem> {
    Ok(named("a valid quota kind", &QuotaKind::EVERY, QuotaKind::name, text)?)
}

fn all(asked: &Asked) -> Result<Answered<Quotas>, Problem> {
    let quotas = asked.api.list_quotas(&asked.context)?;
    Ok(Quotas { quotas: quotas.into_iter().map(QuotaDocument::from).collect() }.into())
}

async fn list(asked: Asked) -> Result<Answered<Quotas>, Problem> {
    all(&asked)
}

async fn set(asked: Asked, new: QuotaDocument) -> Result<Answered<Quotas>, Problem> {
    let QuotaDocument {
        kind: of,
        name,
        produce_bytes: produced,
        fetch_bytes: fetched,
        requests,
        connections,
    } = new;
    let quota = Quota { kind: kind(&of)?, name, produced, fetched, requests, connections };
    asked.api.set_quota(&asked.context, quota).await?;
    all(&asked)
}

async fn delete(asked: Asked) -> Result<Answered<Quotas>, Problem> {
    asked.api.delete_quota(&asked.context, kind(&asked.parameter("kind"))?, asked.parameter("name")).await?;
    all(&asked)
}
