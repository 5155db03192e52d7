//! The HTTP client for S3, credential endpoints and schema registries.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full, Limited};
use outbound_http::{HttpProxy, PooledClient, TrustStore, build_client};
use tokio::time::timeout;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

/// Maximum size of a response body. It must fit a record file, including the batch that took it over the
/// target size.
const MAX_RESPONSE_BYTES: usize = 256 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Upload progress is not observable, so the timeout is extended by the time that the upload would take at
/// this rate.
const UPLOAD_BYTES_PER_SECOND_MIN: u64 = 100_000;

/// The error of one request attempt.
#[derive(Debug)]
pub struct HttpAttemptError {
    /// Why the attempt failed.
    pub reason: String,
    /// Whether another attempt may succeed.
    pub is_transient: bool,
}

impl HttpAttemptError {
    pub(crate) fn permanent(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), is_transient: false }
    }

    pub(crate) fn transient(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), is_transient: true }
    }
}

/// An HTTP client for large bodies, which times out only if a transfer stalls.
#[derive(Clone)]
pub struct HttpClient {
    pool: PooledClient,
    /// Limits the wait for a response, and for each chunk of its body.
    pub(crate) timeout: Duration,
}

impl HttpClient {
    /// Creates a client that trusts the system's root certificates. Without any, it can still reach plain
    /// HTTP servers. Fails if the proxy settings, which it reads through `env_var`, are invalid.
    pub fn new(env_var: impl Fn(&str) -> Option<String>, timeout: Duration) -> Result<Self, ApiError> {
        let proxy = HttpProxy::from_env(env_var).map_err(|error| {
            ApiError::new(ErrorCode::InvalidRequest, error.to_string())
                .hint("use a URL such as http://proxy.example:3128")
        })?;
        let pool = build_client(proxy, TrustStore::from_system(), Some(CONNECT_TIMEOUT.min(timeout)))
            .map_err(|error| {
                ApiError::new(ErrorCode::Internal, format!("failed to configure TLS: {error}"))
            })?;
        Ok(Self { pool, timeout })
    }

    /// Sends a request and reads the complete response, whatever its status.
    pub async fn exchange(&self, request: Request<Full<Bytes>>) -> Result<Response<Bytes>, HttpAttemptError> {
        let timed_out = |_| HttpAttemptError::transient("the request timed out");
        let length = request.headers().get("content-length").and_then(|length| length.to_str().ok());
        let length: u64 = length.and_then(|length| length.parse().ok()).unwrap_or_default();
        let upload = Duration::from_secs(length / UPLOAD_BYTES_PER_SECOND_MIN);
        let response = timeout(self.timeout + upload, self.pool.request(request)).await.map_err(timed_out)?;
        let (head, body) =
            response.map_err(|error| HttpAttemptError::transient(root_cause(&error)))?.into_parts();
        let (mut body, mut content) = (Limited::new(body, MAX_RESPONSE_BYTES), BytesMut::new());
        while let Some(frame) = timeout(self.timeout, body.frame()).await.map_err(timed_out)? {
            let frame = frame
                .map_err(|_| HttpAttemptError::transient("failed to read the complete response body"))?;
            content.extend_from_slice(&frame.into_data().unwrap_or_default());
        }
        Ok(Response::from_parts(head, content.freeze()))
    }
}

/// Returns the message of the innermost error, which is the most specific one.
fn root_cause(error: &dyn std::error::Error) -> String {
    let mut root_cause = error;
    while let Some(inner) = root_cause.source() {
        root_cause = inner;
    }
    root_cause.to_string()
}
