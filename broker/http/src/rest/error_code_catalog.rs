//! REST operations that list and explain error codes.

use schemars::JsonSchema;
use serde::Serialize;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::framework::operation_definition::{JsonResponse, RestRequest, operations};
use super::framework::query_params::quote_input;
use crate::problem_json::HttpProblem;
use crate::response_struct_macro::document;

operations! {
    "GET /api/v1/errors" "List all error codes" => new(list);
    "GET /api/v1/errors/{code}" "Explain an error by code or name" => new(explain);
}

/// The list of error codes.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Errors")]
struct ErrorCodeList {
    /// All errors, sorted by code.
    errors: Vec<ErrorCodeDocument>,
}

document! {
    /// The documentation of an error code.
    #[schemars(rename = "ExplainedError")]
    struct ErrorCodeDocument from code: ErrorCode {
        /// The stable error code, which is the same in all protocols.
        code: &'static str = code.code(),
        /// The symbolic name of the error code.
        name: &'static str = code.name(),
        /// A short summary of the error.
        title: &'static str = code.title(),
        /// The typical cause.
        cause: &'static str = code.cause(),
        /// How to fix the error.
        next_step: &'static str = code.next_step(),
        /// A command that helps to diagnose or fix the error. `<topic>` and `<group>` are placeholders.
        command: Option<&'static str> = code.command(),
        /// True if the same request may succeed later or on another broker.
        retriable: bool = code.retriable(),
        /// True if the request is known to have had no effect.
        definite: bool = code.definite(),
    }
}

async fn list(_: RestRequest) -> Result<JsonResponse<ErrorCodeList>, HttpProblem> {
    Ok(ErrorCodeList { errors: ErrorCode::ALL.iter().copied().map(ErrorCodeDocument::from).collect() }.into())
}

async fn explain(req: RestRequest) -> Result<JsonResponse<ErrorCodeDocument>, HttpProblem> {
    let name = req.path_param("code");
    let found = ErrorCode::from_code(&name).or_else(|| ErrorCode::from_name(&name)).ok_or_else(|| {
        ApiError::new(ErrorCode::InvalidRequest, format!("unknown error code {}", quote_input(&name)))
            .hint("list the error codes with GET /api/v1/errors")
    })?;
    Ok(ErrorCodeDocument::from(found).into())
}
