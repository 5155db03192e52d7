//! The HTTP request that a route handler receives: its head, path parameters and streaming body, with support
//! for authentication and protocol upgrades.

use std::future::Future;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use api::{Api, ConnectionPermit, ConnectionTlsInfo, InFlightLimiter, PresentedCredentials, Principal};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use bytes::Bytes;
use engine::group::NAME_BYTES_MAX;
use engine::runtime::{BoxStream, TaskScope};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Request, StatusCode, header};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::connection_timeouts::ConnectionTimeoutTracker;
use super::monitored_stream::MonitoredClientStream;
use super::problem_json::{HttpProblem, http_error_response};
use super::response::{HttpResponse, ResponseBody, with_connection_close};

/// The header in which a proxy reports the client's address.
const FORWARDED_FOR: &str = "x-forwarded-for";
/// Maximum gap between two chunks of a request body. A slower client is disconnected or malicious.
const BODY_CHUNK_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for the handler of an upgraded connection to clean up after it is cancelled.
const UPGRADE_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// The connection on which a request arrived.
pub(super) struct HttpConnection {
    pub(super) peer_addr: SocketAddr,
    /// The connection's slot under the connection limits.
    pub(super) admission: ConnectionPermit,
    /// Shared by all requests, because HTTP/1.1 serves one at a time.
    pub(super) response_memory: api::ResponseMemory,
    pub(super) timeouts: ConnectionTimeoutTracker,
    pub(super) stream: MonitoredClientStream,
    pub(super) tasks: TaskScope,
    /// The TLS properties of the connection.
    pub(super) tls: ConnectionTlsInfo,
}

impl HttpConnection {
    /// Returns true if the connection is safe for passwords: it uses TLS or comes from a loopback address.
    pub(super) fn is_safe_for_passwords(&self) -> bool {
        self.tls.is_private || self.peer_addr.ip().to_canonical().is_loopback()
    }
}

/// An HTTP request, as passed to a route handler.
pub struct HttpRequest {
    /// The method, URI and headers.
    pub head: Parts,
    /// The request body.
    pub body: RequestBody,
    pub(super) path_params: Vec<(&'static str, String)>,
    pub(super) connection: Arc<HttpConnection>,
}

impl HttpRequest {
    /// Returns the value of the path parameter `{name}`, or an empty string if the route has no such
    /// parameter.
    pub fn path_param(&self, name: &str) -> &str {
        self.path_params.iter().find(|(key, _)| *key == name).map_or("", |(_, value)| value)
    }

    /// Returns the client's IP address, using `X-Forwarded-For` if the peer is a trusted proxy.
    pub fn client_ip(&self) -> IpAddr {
        let forwarded =
            self.head.headers.get_all(FORWARDED_FOR).iter().filter_map(|value| value.to_str().ok());
        let forwarded = forwarded.collect::<Vec<_>>().join(",");
        self.connection.admission.connection().client_address(self.connection.peer_addr.ip(), &forwarded)
    }

    /// Authenticates the client by the `Authorization` header, by the WebSocket subprotocol that replaces
    /// that header in browsers, by the session cookie, or by the client certificate.
    ///
    /// # Errors
    /// `LoginFailed` or `LoginExpired` for explicit credentials; `QuotaExceeded` if the user has too many
    /// connections.
    pub(super) async fn authenticate(&self, api: &Api) -> Result<Principal, ApiError> {
        let headers = &self.head.headers;
        let header = headers.get(header::AUTHORIZATION).map(|value| value.as_bytes().to_vec());
        let explicit_auth = header.or_else(|| websocket_authorization(headers));
        let has_explicit_auth = explicit_auth.is_some();
        let authorization = explicit_auth.or_else(|| {
            find_cookie(headers, SESSION_COOKIE).map(|session| format!("Bearer {session}").into_bytes())
        });
        let HttpConnection { tls, admission, .. } = &*self.connection;
        let agent = headers.get(header::USER_AGENT).and_then(|agent| agent.to_str().ok());
        let credentials = PresentedCredentials {
            authorization: authorization.as_deref(),
            certificate: tls.user.as_deref(),
            is_private: self.is_safe_for_passwords(),
            host: Some(self.client_ip()),
            client_id: agent.filter(|agent| agent.len() <= NAME_BYTES_MAX).unwrap_or_default(),
            listener: "http",
            connection: Some(admission.connection()),
        };
        match api.access.authenticate(credentials).await {
            // The browser's session is no longer valid. Continue as anonymous so that the user can log in
            // again.
            Err(error)
                if !has_explicit_auth
                    && matches!(error.code, ErrorCode::LoginFailed | ErrorCode::LoginExpired) =>
            {
                Ok(Principal::Anonymous)
            }
            result => result,
        }
    }

    /// Returns true if the connection is encrypted.
    pub(super) fn is_encrypted(&self) -> bool {
        self.connection.tls.is_private
    }

    /// See [`HttpConnection::is_safe_for_passwords`].
    pub(super) fn is_safe_for_passwords(&self) -> bool {
        self.connection.is_safe_for_passwords()
    }

    /// Returns the tracker of this connection's in-flight requests.
    pub(super) fn in_flight(&self) -> InFlightLimiter {
        self.connection.admission.in_flight()
    }

    /// Upgrades the connection to `protocol` if the client requested it. After the response, `handler` takes
    /// over the connection. Its token is cancelled when the broker stops, when the client's credentials
    /// expire or are revoked, and when the client stops reading for too long. The handler must detect a
    /// disconnect by itself.
    pub fn upgrade<F>(
        self,
        protocol: &'static str,
        handler: impl FnOnce(BoxStream, CancellationToken) -> F + Send + 'static,
    ) -> HttpResponse
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let Self { head, connection, .. } = self;
        let mut request = Request::from_parts(head, ());
        // hyper sets this extension if the headers request an upgrade to any protocol.
        let can_upgrade = request.extensions().get::<OnUpgrade>().is_some();
        let protocol_name = HeaderValue::from_static(protocol);
        if !can_upgrade || !requests_upgrade(request.headers(), protocol) {
            let mut response = http_error_response(
                StatusCode::UPGRADE_REQUIRED,
                &format!("this endpoint requires an upgrade to {protocol}"),
            );
            response.headers_mut().insert(header::UPGRADE, protocol_name);
            return response;
        }
        let upgrading = hyper::upgrade::on(&mut request);
        connection.timeouts.mark_upgraded();
        let tasks = connection.tasks.clone();
        tasks.spawn("http-upgraded", async move {
            // An error means that the client disconnected before it received the response.
            let Ok(upgraded) = upgrading.await else { return };
            let stream: BoxStream = Box::new(TokioIo::new(upgraded));
            let cancel = connection.tasks.token().child_token();
            let mut running = pin!(handler(stream, cancel.clone()));
            let login_ended = connection.admission.connection().revocation_token();
            tokio::select! {
                () = &mut running => return,
                _ = connection.timeouts.expired() => connection.admission.record_error(),
                () = login_ended.cancelled() => {}
            }
            cancel.cancel();
            let _ = tokio::time::timeout(UPGRADE_SHUTDOWN_TIMEOUT, running).await;
        });
        let mut response = HttpResponse::new(ResponseBody::default());
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        let headers = response.headers_mut();
        headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(header::UPGRADE, protocol_name);
        response
    }
}

/// The name of the browser session cookie.
pub(super) const SESSION_COOKIE: &str = "altair_session";

/// Browsers cannot set headers on a WebSocket. Instead they offer a subprotocol that consists of this prefix
/// and the base64url-encoded `Authorization` value.
const WEBSOCKET_AUTH_PREFIX: &str = "altair.v1.authorization.";

fn websocket_authorization(headers: &HeaderMap) -> Option<Vec<u8>> {
    let offered = headers.get_all(header::SEC_WEBSOCKET_PROTOCOL).iter();
    let mut names = offered.filter_map(|value| value.to_str().ok()).flat_map(|value| value.split(','));
    let encoded = names.find_map(|name| name.trim().strip_prefix(WEBSOCKET_AUTH_PREFIX))?;
    // Invalid base64 becomes empty credentials, which fail authentication.
    Some(BASE64_URL_SAFE_NO_PAD.decode(encoded).unwrap_or_default())
}

/// Returns the value of a cookie, unless it is empty.
pub(super) fn find_cookie<'a>(headers: &'a HeaderMap, cookie_name: &str) -> Option<&'a str> {
    let cookies = headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
    let mut pairs = cookies.flat_map(|value| value.split(';')).filter_map(|pair| pair.trim().split_once('='));
    pairs.find(|(name, value)| *name == cookie_name && !value.is_empty()).map(|(_, value)| value)
}

fn requests_upgrade(headers: &HeaderMap, protocol: &str) -> bool {
    let requested = headers.get_all(header::UPGRADE).iter().filter_map(|value| value.to_str().ok());
    requested.flat_map(|value| value.split(',')).any(|name| name.trim().eq_ignore_ascii_case(protocol))
}

/// A request body that is read from the connection chunk by chunk. The client can send ahead only as much as
/// the buffer holds.
pub struct RequestBody {
    /// `None` if the route accepts no body.
    incoming: Option<Incoming>,
    max_bytes: u64,
    remaining: u64,
    /// The deadline for receiving the complete body.
    deadline: Option<Instant>,
    has_discarded_fields: bool,
}

impl RequestBody {
    pub(super) fn new(incoming: Incoming, max_bytes: u64) -> Self {
        Self {
            incoming: Some(incoming),
            max_bytes,
            remaining: max_bytes,
            deadline: None,
            has_discarded_fields: false,
        }
    }

    /// Reads the body of a route that accepts none. The body is empty afterwards.
    pub(super) async fn discard(&mut self) -> Result<(), RequestBodyReadError> {
        while let Some(chunk) = self.next().await? {
            self.has_discarded_fields |= chunk.iter().any(|byte| matches!(byte, b':' | b'='));
        }
        self.incoming = None;
        Ok(())
    }

    /// Returns true if a discarded body had fields of JSON or of a form, unlike a placeholder such as `{}` or `null`.
    pub(crate) fn has_discarded_fields(&self) -> bool {
        self.has_discarded_fields
    }

    /// Sets a deadline for the complete body. Without one, the body may take any time as long as it makes
    /// progress.
    pub(super) fn set_deadline(&mut self, deadline: Instant) {
        self.deadline = Some(deadline);
    }

    /// Returns the next chunk, or `None` at the end of the body.
    ///
    /// # Errors
    /// A [`RequestBodyReadError`], after which the request cannot be served.
    pub async fn next(&mut self) -> Result<Option<Bytes>, RequestBodyReadError> {
        let Some(incoming) = &mut self.incoming else { return Ok(None) };
        loop {
            let stall_deadline = Instant::now() + BODY_CHUNK_TIMEOUT;
            let (deadline, timeout_error) = match self.deadline {
                Some(deadline) if deadline < stall_deadline => {
                    (deadline, RequestBodyReadError::DeadlineExceeded)
                }
                _ => (stall_deadline, RequestBodyReadError::Stalled),
            };
            let frame =
                tokio::time::timeout_at(deadline, incoming.frame()).await.map_err(|_| timeout_error)?;
            let Some(frame) = frame else { return Ok(None) };
            // No route uses trailers.
            let Ok(chunk) = frame.map_err(RequestBodyReadError::Broken)?.into_data() else { continue };
            let length = u64::try_from(chunk.len()).unwrap_or(u64::MAX);
            self.remaining =
                self.remaining.checked_sub(length).ok_or(RequestBodyReadError::TooLong(self.max_bytes))?;
            return Ok(Some(chunk));
        }
    }
}

/// An error while reading a request body.
#[derive(Debug, thiserror::Error)]
pub enum RequestBodyReadError {
    /// The body exceeds the route's limit, given in bytes.
    #[error("request body exceeds the limit of {0} bytes")]
    TooLong(u64),
    /// The client stopped sending.
    #[error("timed out reading the request body: no data received for {} s", BODY_CHUNK_TIMEOUT.as_secs())]
    Stalled,
    /// The complete body did not arrive before the deadline.
    #[error("timed out reading the request body: deadline exceeded")]
    DeadlineExceeded,
    /// The connection failed, or the body is malformed.
    #[error("failed to read the request body")]
    Broken(#[source] hyper::Error),
}

impl RequestBodyReadError {
    /// Converts the error to a response that also closes the connection.
    pub fn to_response(&self) -> HttpResponse {
        let status = match self {
            Self::TooLong(_) => {
                let hint = "send a smaller body, or split it into several requests";
                let problem = HttpProblem::invalid(self.to_string(), hint);
                return with_connection_close(
                    problem.with_status(StatusCode::PAYLOAD_TOO_LARGE).to_response(),
                );
            }
            Self::Stalled | Self::DeadlineExceeded => StatusCode::REQUEST_TIMEOUT,
            Self::Broken(_) => StatusCode::BAD_REQUEST,
        };
        with_connection_close(http_error_response(status, &self.to_string()))
    }
}
