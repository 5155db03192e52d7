//! The REST API under `/api/v1`. Each resource has one file with its operations and their request and
//! response types.
//!
//! The same operation table produces both the routes and the OpenAPI document, `/api/openapi.json`. Field
//! names match the JSON output of the CLI.

mod acls;
mod broker_health;
mod cluster;
pub(crate) mod consume;
mod crons;
mod dead_letters;
mod encryption;
mod error_code_catalog;
pub(crate) mod framework;
mod groups;
mod keys;
mod last_n_records;
mod login_session;
mod mirrors;
mod monitoring;
mod produce;
mod quarantined_segments;
mod queue_jobs;
mod queue_receive_settle;
mod queues;
mod quotas;
mod reassignment_jobs;
mod record_headers_input;
mod record_history;
mod record_json;
mod recovery;
mod scheduled_records;
mod schema_conversion;
mod scrubs;
mod topics;
mod upgrade;
mod users;
mod webhook_subscriptions;
mod websocket;
mod write_request_headers;

use api::Api;

use crate::router::Route;
use framework::operation_definition::RestOperation;

/// Returns all REST operations with their OpenAPI tags.
fn operations() -> Vec<RestOperation> {
    [
        ("Topics", topics::operations()),
        (framework::operation_definition::MESSAGES_TAG, produce::operations()),
        (framework::operation_definition::MESSAGES_TAG, consume::read_or_stream::operations()),
        (framework::operation_definition::MESSAGES_TAG, consume::backward_search::operations()),
        (framework::operation_definition::MESSAGES_TAG, websocket::operations()),
        (framework::operation_definition::MESSAGES_TAG, record_history::operations()),
        (framework::operation_definition::MESSAGES_TAG, keys::operations()),
        ("Consumer groups", groups::operations()),
        ("Queues", queues::operations()),
        ("Queues", queue_receive_settle::operations()),
        ("Queues", queue_jobs::operations()),
        ("Subscriptions", webhook_subscriptions::operations()),
        ("Dead letters", dead_letters::operations()),
        ("Scheduled messages", scheduled_records::operations()),
        ("Cron schedules", crons::operations()),
        ("Mirrors", mirrors::operations()),
        ("Cluster", cluster::operations()),
        ("Cluster", broker_health::operations()),
        ("Diagnostics", monitoring::operations()),
        ("Cluster", reassignment_jobs::operations()),
        ("Cluster", upgrade::operations()),
        ("Cluster", quarantined_segments::operations()),
        ("Cluster", scrubs::operations()),
        ("Cluster", recovery::operations()),
        ("Cluster", error_code_catalog::operations()),
        ("Security", login_session::operations()),
        ("Security", encryption::operations()),
        ("Security", users::operations()),
        ("Security", acls::operations()),
        ("Security", quotas::operations()),
    ]
    .into_iter()
    .flat_map(|(tag, operations)| operations.into_iter().map(move |operation| operation.with_tag(tag)))
    .collect()
}

/// Returns the routes of all operations. Request bodies are limited to `max_body_bytes`.
pub(super) fn routes(api: &Api, max_body_bytes: u64) -> Vec<Route> {
    let operations = operations();
    let specs = operations.iter().map(|operation| operation.spec().clone()).collect();
    let routes = operations.into_iter().map(|operation| operation.into_route(api, max_body_bytes));
    routes.chain([framework::openapi::route(specs)]).collect()
}
