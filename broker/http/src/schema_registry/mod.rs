//! Confluent's Schema Registry API. It shares the guards and authentication of the REST API, but is not part of
//! the OpenAPI document, and ignores unknown query parameters and fields as Confluent's server does.

mod documents;
mod parameters;
mod schemas;
mod settings;
mod subjects;

use std::future::Future;

use api::Api;
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use futures::FutureExt as _;
use http::StatusCode;
use serde_json::{Value, json};

use crate::problem_json::HttpProblem;
use crate::registry_errors::REGISTRY_JSON;
use crate::response::{HttpResponse, full_response};
use crate::rest::framework::operation_definition::{BodySchema, RestOperation, RestRequest};
use crate::router::Route;

/// Returns the routes of the registry. Request bodies are limited to `max_body_bytes`.
pub(super) fn routes(api: &Api, max_body_bytes: u64) -> Vec<Route> {
    let operations = [
        // Serializers ask for a topic's associations first. The JavaScript client would take a 404 as a reason to try
        // the next URL, and then fails if the last broker in its list is down.
        operation("GET /associations/resources/{namespace}/{name}", |_| async { Ok(json!([])) }),
        operation("GET /contexts", |_| async { Ok(json!(["."])) }),
        operation("GET /v1/metadata/id", cluster_id),
        operation("GET /schemas", schemas::list),
        operation("GET /schemas/types", |_| async { Ok(json!(["JSON", "PROTOBUF", "AVRO"])) }),
        operation("GET /schemas/guids/{guid}", schemas::get),
        operation("GET /schemas/ids/{id}", schemas::get),
        text_operation("GET /schemas/ids/{id}/schema", schemas::get_text),
        operation("GET /schemas/ids/{id}/subjects", schemas::subjects),
        operation("GET /schemas/ids/{id}/versions", schemas::versions),
        operation("GET /subjects", subjects::list),
        operation("POST /subjects/{subject}", subjects::lookup),
        operation("DELETE /subjects/{subject}", subjects::delete),
        operation("GET /subjects/{subject}/versions", subjects::list_versions),
        operation("POST /subjects/{subject}/versions", subjects::register),
        operation("GET /subjects/{subject}/versions/{version}", subjects::get_version),
        operation("DELETE /subjects/{subject}/versions/{version}", subjects::delete),
        text_operation("GET /subjects/{subject}/versions/{version}/schema", subjects::get_version_text),
        operation("GET /subjects/{subject}/versions/{version}/referencedby", subjects::referenced_by),
        operation("POST /compatibility/subjects/{subject}/versions", subjects::check),
        operation("POST /compatibility/subjects/{subject}/versions/{version}", subjects::check),
        operation("GET /config", settings::get_config),
        operation("PUT /config", settings::put_config),
        operation("DELETE /config", settings::delete_config),
        operation("GET /config/{subject}", settings::get_config),
        operation("PUT /config/{subject}", settings::put_config),
        operation("DELETE /config/{subject}", settings::delete_config),
        operation("GET /mode", settings::get_mode),
        operation("PUT /mode", settings::put_mode),
        operation("DELETE /mode", settings::delete_mode),
        operation("GET /mode/{subject}", settings::get_mode),
        operation("PUT /mode/{subject}", settings::put_mode),
        operation("DELETE /mode/{subject}", settings::delete_mode),
    ];
    operations.into_iter().map(|operation| operation.into_route(api, max_body_bytes)).collect()
}

/// Returns the cluster id as Kafka clients see it. An import recognizes Altair by the registry's name.
async fn cluster_id(req: RestRequest) -> Result<Value, HttpProblem> {
    let id =
        BASE64_URL_SAFE_NO_PAD.encode(req.api.records.broker_metadata(&req.context)?.cluster_id.as_bytes());
    Ok(json!({"scope": {"path": [], "clusters": {"kafka-cluster": id, "schema-registry-cluster": "altair"}}}))
}

/// Creates an operation that responds with JSON.
fn operation<F>(method_and_path: &'static str, serve: fn(RestRequest) -> F) -> RestOperation
where
    F: Future<Output = Result<Value, HttpProblem>> + Send + 'static,
{
    text_operation(method_and_path, move |req| serve(req).map(|result| result.map(|json| json.to_string())))
}

/// Creates an operation whose handler returns the response body.
fn text_operation<F>(
    method_and_path: &'static str,
    serve: impl Fn(RestRequest) -> F + Send + Sync + 'static,
) -> RestOperation
where
    F: Future<Output = Result<String, HttpProblem>> + Send + 'static,
{
    let operation =
        RestOperation::raw(method_and_path, "", move |req| serve(req).map(|body| body.map(respond)));
    // Some clients send a body with every method, such as `{}` with DELETE.
    operation.parameters(parameters::ACCEPTED).accepts(BodySchema::new::<Value>(REGISTRY_JSON))
}

fn respond(body: String) -> HttpResponse {
    full_response(StatusCode::OK, REGISTRY_JSON, body)
}
