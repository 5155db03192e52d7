//! What errors mean.

use schemars::JsonSchema;
use serde::Serialize;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::operation::{Answered, Asked, operations};
use super::query::shown;
use crate::document::document;
use crate::problem::Problem;

operations! {
    "GET /api/v1/errors" "List all error codes" => new(list);
    "GET /api/v1/errors/{code}" "Explain an error by code or name" => new(explain);
}

/// All errors.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Errors")]
struct Errors {
    /// By their codes.
    errors: Vec<Explained>,
}

document! {
    /// What an error means.
    #[schemars(rename = "ExplainedError")]
    struct Explained from code: ErrorCode {
        /// The same everywhere.
        code: &'static str = code.code(),
        /// Its name.
        name: &'static str = code.name(),
        /// What happened.
        title: &'static str = code.title(),
        /// Why it happens.
        cause: &'static str = code.cause(),
        /// What to do.
        next_step: &'static str = code.next_step(),
        /// The command that helps; `<topic>` and `<group>` stand for names.
        command: Option<&'static str> = code.command(),
        /// The same request may succeed later or elsewhere.
        retriable: bool = code.retriable(),
        /// The request certainly had no effect.
        definite: bool = code.definite(),
    }
}

async fn list(_: Asked) -> Result<Answered<Errors>, Problem> {
    Ok(Errors { errors: ErrorCode::ALL.iter().copied().map(Explained::from).collect() }.into())
}

async fn explain(asked: Asked) -> Result<Answered<Explained>, Problem> {
    let name = asked.parameter("code");
    let found = ErrorCode::from_code(&name).or_else(|| ErrorCode::from_name(&name)).ok_or_else(|| {
        ApiError::new(ErrorCode::InvalidRequest, format!("unknown error code {}", shown(&name)))
            .hint("list the error codes with GET /api/v1/errors")
    })?;
    Ok(Explained::from(found).into())
}
