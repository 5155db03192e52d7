//! The REST API under `/api/v1`. Each resource has one file with its operations and their request and
//! response types.
//!
//! The same operation table produces both the routes and the OpenAPI document, `/api/openapi.json`. Field
//! names match the JSON output of the CLI.

mod body;
mod cluster;
mod cursor;
mod dead_letters;
mod errors;
mod events;
mod explain;
mod find;
mod frames;
mod groups;
mod health;
mod jobs;
mod late;
mod left_out;
mod lookup;
mod member;
mod messages;
mod newest;
mod openapi;
mod operation;
mod origin;
mod query;
mod queues;
mod quotas;
mod read;
mod reader;
mod record;
mod rules;
mod schedules;
mod search;
mod session;
mod socket;
mod span;
mod subscriptions;
mod times;
mod topics;
mod trace;
mod upgrade;
mod users;
mod work;
mod writes;

use api::Api;

use crate::router::Route;
use operation::Operation;

/// Returns all REST operations with their OpenAPI tags.
fn operations() -> Vec<Operation> {
    [
        ("Topics", topics::operations()),
        (operation::MESSAGES_TAG, messages::operations()),
        (operation::MESSAGES_TAG, read::operations()),
        (operation::MESSAGES_TAG, find::operations()),
        (operation::MESSAGES_TAG, socket::operations()),
        (operation::MESSAGES_TAG, trace::operations()),
        ("Consumer groups", groups::operations()),
        ("Queues", queues::operations()),
        ("Queues", work::operations()),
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
        ("Security", rules::operations()),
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
