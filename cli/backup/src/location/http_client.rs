//! The HTTP client for S3, credential endpoints and schema registries.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::rt::TokioExecutor;
use tokio::time::timeout;
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::proxy::HttpProxyConfig;

/// Maximum size of a response body. It must fit a record file, including the batch that took it over the
/// target size.
const MAX_RESPONSE_BYTES: usize = 256 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Upload progress is not observable, so the timeout is extended by the time that the upload would take at
/// this rate.
const UPLOAD_BYTES_PER_SECOND_MIN: u64 = 100_000;

/// The error of one request attempt.
#[derive(Debug)]
pub(crate) struct HttpAttemptError {
    pub(crate) reason: String,
    pub(crate) is_transient: bool,
}

impl HttpAttemptError {
    pub(super) fn permanent(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), is_transient: false }
    }

    pub(super) fn transient(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), is_transient: true }
    }
}

/// An HTTP client with connection pools for direct and proxied requests.
#[derive(Clone)]
pub(crate) struct HttpClient {
    direct: HttpsClient<HttpConnector>,
    proxied: Option<(HttpProxyConfig, HttpsClient<Tunnel<HttpConnector>>)>,
    /// Limits the wait for a response, and for each chunk of its body.
    pub(super) timeout: Duration,
}

type HttpsClient<C> = Client<HttpsConnector<C>, Full<Bytes>>;

impl HttpClient {
    /// Creates a client that trusts the system's root certificates. Without any, it can still reach plain
    /// HTTP servers.
    pub(crate) fn new(proxy: Option<HttpProxyConfig>, timeout: Duration) -> Result<Self, ApiError> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        let config = ClientConfig::builder_with_provider(default_provider().into())
            .with_safe_default_protocol_versions()
            .map_err(|error| ApiError::new(ErrorCode::Internal, format!("failed to configure TLS: {error}")))?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let tls =
            || HttpsConnectorBuilder::new().with_tls_config(config.clone()).https_or_http().enable_http1();
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT.min(timeout)));
        let builder = Client::builder(TokioExecutor::new());
        let proxied = proxy.map(|proxy| {
            let tunnel = Tunnel::new(proxy.uri.clone(), tcp.clone());
            let tunnel = proxy.authorization.iter().cloned().fold(tunnel, Tunnel::with_auth);
            (proxy, builder.build(tls().wrap_connector(tunnel)))
        });
        Ok(Self { direct: builder.build(tls().wrap_connector(tcp)), proxied, timeout })
    }

    /// Sends a request and reads the complete response, whatever its status.
    pub(crate) async fn exchange(
        &self,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Bytes>, HttpAttemptError> {
        let timed_out = |_| HttpAttemptError::transient("the request timed out");
        let length = request.headers().get("content-length").and_then(|length| length.to_str().ok());
        let length: u64 = length.and_then(|length| length.parse().ok()).unwrap_or_default();
        let upload = Duration::from_secs(length / UPLOAD_BYTES_PER_SECOND_MIN);
        let pending = match &self.proxied {
            Some((proxy, client)) if proxy.applies_to(request.uri()) => client.request(request),
            _ => self.direct.request(request),
        };
        let response = timeout(self.timeout + upload, pending).await.map_err(timed_out)?;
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
