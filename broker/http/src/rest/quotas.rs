//! REST operations for the quotas of users, clients and topics.

use api::{Quota, QuotaKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::acls::parse_variant;
use super::framework::operation_definition::{JsonResponse, RestRequest, operations};
use crate::problem_json::HttpProblem;
use crate::response_struct_macro::document;

operations! {
    "GET /api/v1/quotas" "List quotas" => new(list);
    "POST /api/v1/quotas" "Set or replace the per-broker quota of a user, client or topic"
        => with_json_body(set);
    "DELETE /api/v1/quotas/{kind}/{name}" "Remove a quota" => new(delete);
}

/// The list of quotas.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Quotas")]
struct QuotaListDocument {
    /// All quotas, sorted by the entity that they apply to.
    quotas: Vec<QuotaDocument>,
}

document! {
    /// The limits that apply to one user, client or topic on each broker. Null means unlimited.
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    #[schemars(rename = "Quota")]
    struct QuotaDocument from quota: Quota {
        /// The entity type: `user`, `client`, `user-client` or `topic`.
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

fn parse_kind(text: &str) -> Result<QuotaKind, HttpProblem> {
    Ok(parse_variant("a valid quota kind", &QuotaKind::ALL, QuotaKind::name, text)?)
}

fn list_response(req: &RestRequest) -> Result<JsonResponse<QuotaListDocument>, HttpProblem> {
    let quotas = req.api.access.list_quotas(&req.context)?;
    Ok(QuotaListDocument {
        quotas: quotas.into_iter().filter(Quota::has_native_limits).map(QuotaDocument::from).collect(),
    }
    .into())
}

async fn list(req: RestRequest) -> Result<JsonResponse<QuotaListDocument>, HttpProblem> {
    list_response(&req)
}

async fn set(req: RestRequest, body: QuotaDocument) -> Result<JsonResponse<QuotaListDocument>, HttpProblem> {
    let QuotaDocument {
        kind: kind_name,
        name,
        produce_bytes: produced,
        fetch_bytes: fetched,
        requests,
        connections,
    } = body;
    let quota = Quota {
        kind: parse_kind(&kind_name)?,
        name,
        produced,
        fetched,
        requests,
        connections,
        request_time_us: None,
    };
    req.api.access.set_quota(&req.context, quota.into()).await?;
    list_response(&req)
}

async fn delete(req: RestRequest) -> Result<JsonResponse<QuotaListDocument>, HttpProblem> {
    req.api
        .access
        .delete_quota(&req.context, parse_kind(&req.path_param("kind"))?, req.path_param("name"))
        .await?;
    list_response(&req)
}
