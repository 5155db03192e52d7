//! The REST API under `/api/v1`. Each resource has one file with its operations and their request and
//! response types.
//!
//! The same operation table produces both the routes and the OpenAPI document, `/api/openapi.json`. Field
//! names match the JSON output of the CLI.

mod acls;
mod backward_search;
mod body;
mod cluster;
mod csrf;
mod cursor;
mod dead_letters;
mod errors;
mod explain;
mod filtered_offsets;
mod frames;
mod group_member;
mod groups;
mod health;
mod jobs;
mod lookup;
mod newest_offsets;
mod openapi;
mod operation;
mod partition_range;
mod pending_seeks;
mod produce;
mod producer;
mod query;
mod queue_receive;
mod queues;
mod quotas;
mod read;
mod read_options;
mod reader;
mod record;
mod schedules;
mod session;
mod sse;
mod subscriptions;
mod time_format;
mod topics;
mod trace;
mod upgrade;
mod users;
mod websocket;

use api::Api;

use crate::router::Route;
use operation::Operation;

/// Returns all REST operations with their OpenAPI tags.
fn operations() -> Vec<Operation> {
    [
        ("Topics", topics::operations()),
        (operation::MESSAGES_TAG, produce::operations()),
        (operation::MESSAGES_TAG, read::operations()),
        (operation::MESSAGES_TAG, backward_search::operations()),
        (operation::MESSAGES_TAG, websocket::operations()),
        (operation::MESSAGES_TAG, trace::operations()),
        ("Consumer groups", groups::operations()),
        ("Queues", queues::operations()),
        ("Queues", queue_receive::operations()),
        ("Subscriptions", subscriptions::operations()),
        ("Dead letters", dead_letters::operations()),
        ("Scheduled messages", schedules::operations()),
        ("Cluster", cluster::operations()),
        ("Cluster", health::operations()),
        ("Why", explain::operations()),
        ("Cluster", jobs::operations()),
        ("Cluster", upgrade::operations()),
        ("Cluster", errors::operations()),
        ("Security", session::operations()),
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
    routes.chain([openapi::route(specs)]).collect()
}
