//! REST operations for webhook subscriptions: queues whose records the broker pushes to an HTTP endpoint.

use std::time::Duration;

use api::RotateSecretRequest;
use http::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::operation::{Answered, Asked, Content, operations};
use super::query::{DRY_RUN, Parameter};
use super::queues::{
    AttemptDocument, LIST, NewSubscription, QueueDocument, Sought, SubscriptionChange, create, delete,
    describe, go_on, name, page, set_paused, update,
};
use super::times::Span;
use crate::problem::Problem;

/// The overlap to use when the old secret should expire immediately. Zero would select the broker's default.
const AT_ONCE: Duration = Duration::from_millis(1);

const ROTATION: &[Parameter] =
    &[Parameter::text("overlap", "How long the previous secret stays valid (default: `24h`)")];

operations! {
    "GET /api/v1/subscriptions" "List webhook subscriptions" => new(list), parameters(LIST);
    "POST /api/v1/subscriptions" "Create a webhook subscription that sends records to an endpoint"
        => taking(|asked, new: NewSubscription| create(asked, new.name.clone(), new.into())),
        succeeds_with(StatusCode::CREATED);
    "GET /api/v1/subscriptions/{subscription}" "Describe a subscription and the health of its endpoint"
        => new(describe);
    "PATCH /api/v1/subscriptions/{subscription}" "Update the settings of a subscription"
        => taking(|asked, change: SubscriptionChange| update(asked, change.into()));
    "DELETE /api/v1/subscriptions/{subscription}" "Delete a subscription; its topics are kept"
        => new(delete), parameters(DRY_RUN);
    "POST /api/v1/subscriptions/{subscription}/test"
        "Send one test request to the endpoint and return its response"
        => new(try_out), patient();
    "POST /api/v1/subscriptions/{subscription}/pause" "Pause delivery" => new(|asked| set_paused(asked, true));
    "POST /api/v1/subscriptions/{subscription}/resume" "Resume delivery"
        => new(|asked| set_paused(asked, false));
    "POST /api/v1/subscriptions/{subscription}/replay"
        "Replay records from a position, skipping everything before it"
        => taking(|asked, Replay { from, topic, dry_run }| go_on(asked, from, topic, dry_run)),
        answers(StatusCode::MULTI_STATUS, Content::json::<Sought>());
    "POST /api/v1/subscriptions/{subscription}/rotate-secret"
        "Rotate the signing secret; the previous one stays valid during an overlap period"
        => new(rotate_secret), parameters(ROTATION);
}

/// A page of webhook subscriptions.
#[derive(Serialize, JsonSchema)]
struct Subscriptions {
    /// The subscriptions, sorted by name.
    subscriptions: Vec<QueueDocument>,
    /// The `after` value for the next page, or null on the last page.
    next: Option<String>,
}

/// A request to replay records from a position.
#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "Replay")]
#[serde(deny_unknown_fields)]
struct Replay {
    /// The start position: `earliest`, `latest`, an offset, `-100` (100 records before the end), or a time
    /// such as `@2026-11-20T10:00Z` or `@-15m`.
    from: String,
    /// Replay only this topic.
    topic: Option<String>,
    /// Return the result without changing anything.
    dry_run: Option<bool>,
}

async fn list(asked: Asked) -> Result<Answered<Subscriptions>, Problem> {
    let (subscriptions, next) = page(&asked, true).await?;
    Ok(Subscriptions { subscriptions, next }.into())
}

async fn try_out(asked: Asked) -> Result<Answered<AttemptDocument>, Problem> {
    let name = name(&asked).await?;
    Ok(AttemptDocument::from(asked.api.test_endpoint(&asked.context, name).await?).into())
}

async fn rotate_secret(asked: Asked) -> Result<Answered<QueueDocument>, Problem> {
    let overlap = match asked.query.text("overlap").map(str::parse::<Span>) {
        None => Duration::ZERO,
        Some(Ok(Span(overlap))) => overlap.max(AT_ONCE),
        Some(Err(error)) => return Err(Problem::invalid(error, "use a duration such as overlap=1h")),
    };
    let request = RotateSecretRequest { name: name(&asked).await?, overlap };
    Ok(QueueDocument::from(&asked.api.rotate_secret(&asked.context, request).await?).into())
}
