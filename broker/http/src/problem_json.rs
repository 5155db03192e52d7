//! Errors as `application/problem+json` (RFC 9457).

use bytes::Bytes;
use http::{HeaderValue, StatusCode, header};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::response::{HttpResponse, full_response};
use super::response_struct_macro::document;

pub(super) const PROBLEM_JSON: &str = "application/problem+json";

/// An error to return to an HTTP client.
#[derive(Debug, Clone)]
pub(super) struct HttpProblem(Box<HttpProblemInner>);

#[derive(Debug, Clone)]
struct HttpProblemInner {
    error: ApiError,
    status: StatusCode,
    location: BodyErrorLocation,
}

/// The location of an error in the request body.
#[derive(Debug, Clone, Default)]
pub(super) struct BodyErrorLocation {
    /// A JSON pointer (RFC 6901).
    pub(super) pointer: Option<String>,
    /// Line and column, both starting at 1.
    pub(super) position: Option<(usize, usize)>,
}

document! {
    /// An error response (RFC 9457): what happened, why, and how to fix it.
    #[derive(Debug, Clone)]
    #[schemars(rename = "Problem")]
    pub(super) struct ProblemDocument from problem: &HttpProblem {
        /// A URN that identifies the error type.
        #[serde(rename = "type")]
        kind: String = format!("urn:altair:error:{}", error.code.code()),
        /// A short summary of the error type.
        title: String = error.code.title().to_owned(),
        /// The HTTP status code of the response.
        status: u16 = status.as_u16(),
        /// A description of this occurrence of the error.
        detail: String = error.message.clone(),
        /// The stable error code. `GET /api/v1/errors/{code}` explains it.
        code: String = error.code.code().to_owned(),
        /// The symbolic name of the error code.
        name: String = error.code.name().to_owned(),
        /// The underlying cause, or empty if there are no further details.
        reason: String = error.reason.clone(),
        /// A suggestion for how to fix the error.
        hint: String = error.next_step().to_owned(),
        /// True if retrying the same request may succeed.
        retriable: bool = error.retriable(),
        /// True if the request is known to have had no effect.
        definite: bool = error.definite(),
        /// A JSON pointer to the invalid part of the request body.
        #[serde(skip_serializing_if = "Option::is_none")]
        pointer: Option<String> = place.pointer.clone(),
        /// The line of the error in the request body, starting at 1.
        #[serde(skip_serializing_if = "Option::is_none")]
        line: Option<usize> = place.position.map(|(line, _)| line),
        /// The column of the error in that line, starting at 1.
        #[serde(skip_serializing_if = "Option::is_none")]
        column: Option<usize> = place.position.map(|(_, column)| column),
    } where {
        let HttpProblemInner { error, status, location: place } = &*problem.0;
    }
}

impl From<ApiError> for ProblemDocument {
    fn from(error: ApiError) -> Self {
        HttpProblem::from(error).to_document()
    }
}

impl From<ApiError> for HttpProblem {
    fn from(error: ApiError) -> Self {
        Self(Box::new(HttpProblemInner {
            status: http_status(&error),
            error,
            location: BodyErrorLocation::default(),
        }))
    }
}

impl HttpProblem {
    /// Creates an `InvalidRequest` error. `message` says what is wrong, and `hint` says how to fix it.
    pub(super) fn invalid(message: impl Into<String>, hint: impl Into<String>) -> Self {
        ApiError::new(ErrorCode::InvalidRequest, message).hint(hint).into()
    }

    /// Sets the location of the error in the request body.
    pub(super) fn with_location(mut self, location: BodyErrorLocation) -> Self {
        self.0.location = location;
        self
    }

    /// Overrides the HTTP status that is derived from the error code.
    pub(super) fn with_status(mut self, status: StatusCode) -> Self {
        self.0.status = status;
        self
    }

    /// Returns true if retrying the same request may succeed.
    pub(super) fn is_retriable(&self) -> bool {
        self.0.error.retriable()
    }

    /// Returns the underlying error.
    pub(super) fn error(&self) -> &ApiError {
        &self.0.error
    }

    /// Returns the JSON representation that clients receive.
    pub(super) fn to_document(&self) -> ProblemDocument {
        self.into()
    }

    /// Converts the error to an HTTP response. The response keeps the error as an extension, so that the router can
    /// give it another format.
    pub(super) fn to_response(&self) -> HttpResponse {
        let mut response = full_response(self.0.status, PROBLEM_JSON, self.to_json());
        response.extensions_mut().insert(self.clone());
        if let Some(seconds) = self.retry_after() {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(seconds));
        }
        if self.0.status == StatusCode::UNAUTHORIZED {
            // The router adds a Basic challenge if the connection may carry passwords.
            response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }

    fn to_json(&self) -> String {
        serde_json::to_string(&self.to_document()).unwrap_or_default() + "\n"
    }

    /// Returns the `Retry-After` value in whole seconds. It is always present for status 429 and 503.
    fn retry_after(&self) -> Option<u32> {
        let is_transient =
            [StatusCode::TOO_MANY_REQUESTS, StatusCode::SERVICE_UNAVAILABLE].contains(&self.0.status);
        let advised_secs = self.0.error.retry_after_ms.div_ceil(1000);
        (is_transient || advised_secs > 0).then(|| advised_secs.max(1))
    }
}

/// Converts an API error to an HTTP response.
pub(super) fn error_response(error: &ApiError) -> HttpResponse {
    HttpProblem::from(error.clone()).to_response()
}

/// Builds the response for an error in the HTTP layer itself, such as an unknown path.
pub(super) fn http_error_response(status: StatusCode, message: &str) -> HttpResponse {
    HttpProblem::from(ApiError::new(ErrorCode::InvalidRequest, message)).with_status(status).to_response()
}

/// Serializes an error as a raw HTTP response, for a connection that is rejected before any request is
/// served.
pub(super) fn raw_error_response(problem: &HttpProblem) -> Bytes {
    let (status, body) = (problem.0.status, problem.to_json());
    let retry_after =
        problem.retry_after().map(|seconds| format!("retry-after: {seconds}\r\n")).unwrap_or_default();
    let length = body.len();
    let head = format!(
        "HTTP/1.1 {status}\r\ncontent-type: {PROBLEM_JSON}\r\ncache-control: no-store\r\n{retry_after}\
         connection: close\r\ncontent-length: {length}\r\n\r\n"
    );
    Bytes::from(head + &body)
}

fn http_status(error: &ApiError) -> StatusCode {
    use ErrorCode::{NotController, NotCoordinator, NotLeader, NotReplica};
    // Every broker forwards requests itself, so the client cannot fix a routing error by contacting another
    // broker.
    if matches!(error.code, NotController | NotCoordinator | NotLeader | NotReplica) {
        return StatusCode::SERVICE_UNAVAILABLE;
    }
    StatusCode::from_u16(error.code.http_status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}
