//! Errors in the format of Confluent's Schema Registry API, whose clients do not understand problem documents.

use engine::schema::SchemaErrorKind;
use http::{StatusCode, header};
use serde_json::json;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::problem_json::HttpProblem;
use super::response::{HttpResponse, full_response};

pub(super) const REGISTRY_JSON: &str = "application/vnd.schemaregistry.v1+json";

/// The first path segments of the registry's routes, and of the routes of Confluent's features that clients probe.
const PATH_ROOTS: [&str; 7] =
    ["associations", "compatibility", "config", "contexts", "mode", "schemas", "subjects"];

/// True if errors for this path must have Confluent's format.
pub(super) fn is_registry_path(path: &str) -> bool {
    path.starts_with("/v1/metadata/") || path.split('/').nth(1).is_some_and(|root| PATH_ROOTS.contains(&root))
}

/// Converts a response that was built from an [`HttpProblem`], keeping its other headers. Other responses are
/// returned unchanged.
pub(super) fn convert(mut response: HttpResponse) -> HttpResponse {
    let Some(problem) = response.extensions_mut().remove::<HttpProblem>() else { return response };
    let error = problem.error();
    let (status, error_code) = status_and_code(error, response.status());
    let reason = if error.reason.is_empty() { String::new() } else { format!(": {}", error.reason) };
    let document = json!({"error_code": error_code, "message": format!("{}{reason}", error.message)});
    let mut converted = full_response(status, REGISTRY_JSON, document.to_string());
    response.headers_mut().remove(header::CONTENT_TYPE);
    converted.headers_mut().extend(std::mem::take(response.headers_mut()));
    converted
}

/// Confluent's HTTP status and error code. `status` is the status of the problem document.
fn status_and_code(error: &ApiError, status: StatusCode) -> (StatusCode, u32) {
    if let Some(code) = SchemaErrorKind::from_api_error(error).map(SchemaErrorKind::confluent_code) {
        let own_status = u16::try_from(code / 100).ok().and_then(|status| StatusCode::from_u16(status).ok());
        return (own_status.unwrap_or(status), code);
    }
    let code = match (status, error.code) {
        (StatusCode::UNAUTHORIZED, _) => 40101,
        (StatusCode::FORBIDDEN, _) => 40301,
        (StatusCode::SERVICE_UNAVAILABLE, _) => 50004,
        (_, ErrorCode::Timeout | ErrorCode::OutcomeUnknown) => 50002,
        (_, ErrorCode::Internal) => 50001,
        _ => status.as_u16().into(),
    };
    (status, code)
}
