//! REST operations for webhook subscriptions: queues whose records the broker pushes to an HTTP endpoint.

use std::time::Duration;

use api::RotateSecretRequest;
use http::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::framework::operation_definition::{BodySchema, JsonResponse, RestRequest, operations};
use super::framework::query_params::{DRY_RUN, ParameterSpec};
use super::framework::time_format::HumanDuration;
use super::queues::{
    LIST_PARAMETERS, NewSubscription, QueueDocument, QueueSeekResponse, SubscriptionChange,
    WebhookAttemptDocument, create, delete, describe, list_page, resolve_name, seek, set_paused, update,
};
use crate::problem_json::HttpProblem;

/// The overlap to use when the old secret should expire immediately. Zero would select the broker's default.
const MIN_OVERLAP: Duration = Duration::from_millis(1);

const ROTATE_PARAMETERS: &[ParameterSpec] =
    &[ParameterSpec::text("overlap", "How long the previous secret stays valid (default: `24h`)")];

operations! {
    "GET /api/v1/subscriptions" "List webhook subscriptions" => new(list), parameters(LIST_PARAMETERS);
    "POST /api/v1/subscriptions" "Create a webhook subscription that sends records to an endpoint"
        => with_json_body(|req, new: NewSubscription| create(req, new.name.clone(), new.try_into())),
        succeeds_with(StatusCode::CREATED);
    "GET /api/v1/subscriptions/{subscription}" "Describe a subscription and the health of its endpoint"
        => new(describe);
    "PATCH /api/v1/subscriptions/{subscription}" "Update the settings of a subscription"
        => with_json_body(|req, change: SubscriptionChange| update(req, change.try_into()));
    "DELETE /api/v1/subscriptions/{subscription}" "Delete a subscription; its topics are kept"
        => new(delete), parameters(DRY_RUN);
    "POST /api/v1/subscriptions/{subscription}/test"
        "Send one test request to the endpoint and return its response"
        => new(test_endpoint), long_timeout();
    "POST /api/v1/subscriptions/{subscription}/pause" "Pause delivery" => new(|req| set_paused(req, true));
    "POST /api/v1/subscriptions/{subscription}/resume" "Resume delivery"
        => new(|req| set_paused(req, false));
    "POST /api/v1/subscriptions/{subscription}/replay"
        "Replay records from a position; earlier records are skipped"
        => with_json_body(|req, SubscriptionReplayBody { from, topic, dry_run }| seek(req, from, topic, dry_run)),
        responds_with(StatusCode::MULTI_STATUS, BodySchema::json::<QueueSeekResponse>());
    "POST /api/v1/subscriptions/{subscription}/rotate-secret"
        "Rotate the signing secret; the previous one stays valid during an overlap period"
        => new(rotate_secret), parameters(ROTATE_PARAMETERS);
}

/// A page of webhook subscriptions.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Subscriptions")]
struct SubscriptionPageDocument {
    /// The subscriptions, sorted by name.
    subscriptions: Vec<QueueDocument>,
    /// The `after` value for the next page, or null on the last page.
    next: Option<String>,
}

/// A request to replay records from a position.
#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "Replay")]
#[serde(deny_unknown_fields)]
struct SubscriptionReplayBody {
    /// The start position: `earliest`, `latest`, an offset, `-100` (100 records before the end), or a time
    /// such as `@2026-11-20T10:00Z` or `@-15m`.
    from: String,
    /// Replay only this topic.
    topic: Option<String>,
    /// Return the result without changing anything.
    dry_run: Option<bool>,
}

async fn list(req: RestRequest) -> Result<JsonResponse<SubscriptionPageDocument>, HttpProblem> {
    let (subscriptions, next) = list_page(&req, true).await?;
    Ok(SubscriptionPageDocument { subscriptions, next }.into())
}

async fn test_endpoint(req: RestRequest) -> Result<JsonResponse<WebhookAttemptDocument>, HttpProblem> {
    let name = resolve_name(&req).await?;
    Ok(WebhookAttemptDocument::from(req.api.queues.test_endpoint(&req.context, name).await?).into())
}

async fn rotate_secret(req: RestRequest) -> Result<JsonResponse<QueueDocument>, HttpProblem> {
    let overlap = match req.query.text("overlap").map(str::parse::<HumanDuration>) {
        None => Duration::ZERO,
        Some(Ok(HumanDuration(overlap))) => overlap.max(MIN_OVERLAP),
        Some(Err(error)) => return Err(HttpProblem::invalid(error, "use a duration such as overlap=1h")),
    };
    let request = RotateSecretRequest { name: resolve_name(&req).await?, overlap };
    Ok(QueueDocument::from(&req.api.queues.rotate_secret(&req.context, request).await?).into())
}
