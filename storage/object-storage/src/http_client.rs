//! The HTTP client for S3, credential endpoints and schema registries.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt as _, Full};
use outbound_http::{HttpProxy, PooledClient, TrustStore, build_client};
use tokio::time::timeout;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::options::TIMED_OUT;

/// The default limit for the size of a response body.
const MAX_RESPONSE_BYTES: usize = 256 << 20;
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
    pub(crate) max_response_bytes: usize,
}

impl HttpClient {
    /// Creates a client that trusts the system's root certificates. Without any, it can still reach plain
    /// HTTP servers. Fails if the proxy settings, which it reads through `env_var`, are invalid.
    pub fn new(env_var: impl Fn(&str) -> Option<String>, timeout: Duration) -> Result<Self, ApiError> {
        Self::with_roots(env_var, timeout, TrustStore::from_system())
    }

    pub(crate) fn with_roots(
        env_var: impl Fn(&str) -> Option<String>,
        timeout: Duration,
        roots: TrustStore,
    ) -> Result<Self, ApiError> {
        let proxy = HttpProxy::from_env(env_var).map_err(|error| {
            ApiError::new(ErrorCode::InvalidRequest, error.to_string())
                .hint("use a URL such as http://proxy.example:3128")
        })?;
        let pool = build_client(proxy, roots, Some(timeout)).map_err(|error| {
            ApiError::new(ErrorCode::Internal, format!("failed to configure TLS: {error}"))
        })?;
        Ok(Self { pool, timeout, max_response_bytes: MAX_RESPONSE_BYTES })
    }

    /// Sends a request and reads the complete response, whatever its status.
    pub async fn exchange(&self, request: Request<Full<Bytes>>) -> Result<Response<Bytes>, HttpAttemptError> {
        let timed_out = |_| HttpAttemptError::transient(TIMED_OUT);
        let upload = Duration::from_secs(content_length(request.headers()) / UPLOAD_BYTES_PER_SECOND_MIN);
        let response = timeout(self.timeout + upload, self.pool.request(request)).await.map_err(timed_out)?;
        let (head, mut body) =
            response.map_err(|error| HttpAttemptError::transient(root_cause(&error)))?.into_parts();
        let limit = self.max_response_bytes;
        let too_large = || HttpAttemptError::permanent(format!("the response is larger than {limit} bytes"));
        let length = usize::try_from(content_length(&head.headers)).ok().filter(|length| *length <= limit);
        // With the exact capacity, the body is copied only once, and a cache can account for it by its length.
        let mut content = BytesMut::with_capacity(length.ok_or_else(too_large)?);
        while let Some(frame) = timeout(self.timeout, body.frame()).await.map_err(timed_out)? {
            let frame = frame
                .map_err(|_| HttpAttemptError::transient("failed to read the complete response body"))?;
            let data = frame.into_data().unwrap_or_default();
            if content.len() + data.len() > limit {
                return Err(too_large());
            }
            content.extend_from_slice(&data);
        }
        Ok(Response::from_parts(head, content.freeze()))
    }
}

/// Returns a URL without its user info and query, which may hold secrets. The URL need not be valid.
pub(crate) fn redact_url(url: &str) -> String {
    let (scheme, rest) = url.split_at(url.find("://").map_or(0, |start| start + "://".len()));
    let rest = rest.rsplit_once('@').map_or_else(|| rest.to_owned(), |(_, host)| format!("***@{host}"));
    let url = format!("{scheme}{rest}");
    url.split_once('?').map_or_else(|| url.clone(), |(base, _)| format!("{base}?***"))
}

fn content_length(headers: &HeaderMap) -> u64 {
    headers.get("content-length").and_then(|length| length.to_str().ok()?.parse().ok()).unwrap_or_default()
}

/// Returns the message of the innermost error, which is the most specific one.
fn root_cause(error: &dyn std::error::Error) -> String {
    let mut root_cause = error;
    while let Some(inner) = root_cause.source() {
        root_cause = inner;
    }
    root_cause.to_string()
}
