//! The HTTP request that a route handler receives: its head, path parameters and streaming body, with support
//! for authentication and protocol upgrades.

use std::future::Future;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use api::{Admission, Api, Credentials, InFlight, Principal, Safety};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use bytes::Bytes;
use engine::group::NAME_BYTES_MAX;
use engine::runtime::{BoxStream, Tasks};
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

use super::answer::{Answer, AnswerBody, close};
use super::line::Line;
use super::patience::Patience;
use super::problem::refusal;

/// The header in which a proxy reports the client's address.
const FORWARDED_FOR: &str = "x-forwarded-for";
/// Maximum gap between two chunks of a request body. A slower client is disconnected or malicious.
const PIECE_WITHIN: Duration = Duration::from_secs(30);
/// Time for the handler of an upgraded connection to clean up after it is cancelled.
const ENDED_WITHIN: Duration = Duration::from_secs(10);

/// The connection on which a request arrived.
pub(super) struct Connection {
    pub(super) from: SocketAddr,
    /// The connection's slot under the connection limits.
    pub(super) admission: Admission,
    pub(super) patience: Patience,
    pub(super) line: Line,
    pub(super) tasks: Tasks,
    /// The TLS properties of the connection.
    pub(super) safety: Safety,
}

impl Connection {
    /// Returns true if the connection is safe for passwords: it uses TLS or comes from a loopback address.
    pub(super) fn hides_passwords(&self) -> bool {
        self.safety.is_private || self.from.ip().to_canonical().is_loopback()
    }
}

/// An HTTP request, as passed to a route handler.
pub struct Call {
    /// The method, URI and headers.
    pub head: Parts,
    /// The request body.
    pub body: RequestBody,
    pub(super) parameters: Vec<(&'static str, String)>,
    pub(super) connection: Arc<Connection>,
}

impl Call {
    /// Returns the value of the path parameter `{name}`, or an empty string if the route has no such
    /// parameter.
    pub fn parameter(&self, name: &str) -> &str {
        self.parameters.iter().find(|(own, _)| *own == name).map_or("", |(_, value)| value)
    }

    /// Returns the client's IP address, using `X-Forwarded-For` if the peer is a trusted proxy.
    pub fn from(&self) -> IpAddr {
        let forwarded =
            self.head.headers.get_all(FORWARDED_FOR).iter().filter_map(|value| value.to_str().ok());
        let forwarded = forwarded.collect::<Vec<_>>().join(",");
        self.connection.admission.connection().client(self.connection.from.ip(), &forwarded)
    }

    /// Authenticates the client by the `Authorization` header, by the WebSocket subprotocol that replaces
    /// that header in browsers, by the session cookie, or by the client certificate.
    ///
    /// # Errors
    /// `LoginFailed` or `LoginExpired`.
    pub(super) async fn identify(&self, api: &Api) -> Result<Principal, ApiError> {
        let headers = &self.head.headers;
        let header = headers.get(header::AUTHORIZATION).map(|value| value.as_bytes().to_vec());
        let said = header.or_else(|| of_socket(headers));
        let is_said = said.is_some();
        let authorization =
            said.or_else(|| session(headers).map(|session| format!("Bearer {session}").into_bytes()));
        let Connection { safety, admission, .. } = &*self.connection;
        let agent = headers.get(header::USER_AGENT).and_then(|agent| agent.to_str().ok());
        let credentials = Credentials {
            authorization: authorization.as_deref(),
            certificate: safety.user.as_deref(),
            is_private: self.hides_passwords(),
            host: Some(self.from()),
            client: agent.filter(|agent| agent.len() <= NAME_BYTES_MAX).unwrap_or_default(),
            door: "http",
            connection: Some(admission.connection()),
        };
        match api.identify(credentials).await {
            // The browser's session is no longer valid. Continue as anonymous so that the user can log in
            // again.
            Err(error)
                if !is_said && matches!(error.code, ErrorCode::LoginFailed | ErrorCode::LoginExpired) =>
            {
                Ok(Principal::Anonymous)
            }
            identified => identified,
        }
    }

    /// Returns true if the connection is encrypted.
    pub(super) fn is_private(&self) -> bool {
        self.connection.safety.is_private
    }

    /// See [`HttpConnection::is_safe_for_passwords`].
    pub(super) fn hides_passwords(&self) -> bool {
        self.connection.hides_passwords()
    }

    /// Returns the tracker of this connection's in-flight requests.
    pub(super) fn in_flight(&self) -> InFlight {
        self.connection.admission.in_flight()
    }

    /// Upgrades the connection to `protocol` if the client requested it. After the response, `handler` takes
    /// over the connection. Its token is cancelled when the broker stops, when the client's credentials
    /// expire or are revoked, and when the client stops reading for too long. The handler must detect a
    /// disconnect by itself.
    pub fn upgrade<F>(
        self,
        protocol: &'static str,
        talk: impl FnOnce(BoxStream, CancellationToken) -> F + Send + 'static,
    ) -> Answer
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let Self { head, connection, .. } = self;
        let mut request = Request::from_parts(head, ());
        // hyper sets this extension if the headers request an upgrade to any protocol.
        let can_upgrade = request.extensions().get::<OnUpgrade>().is_some();
        let protocol_name = HeaderValue::from_static(protocol);
        if !can_upgrade || !asks_for(request.headers(), protocol) {
            let mut answer = refusal(
                StatusCode::UPGRADE_REQUIRED,
                &format!("this endpoint requires an upgrade to {protocol}"),
            );
            answer.headers_mut().insert(header::UPGRADE, protocol_name);
            return answer;
        }
        let upgrading = hyper::upgrade::on(&mut request);
        connection.patience.upgraded();
        let tasks = connection.tasks.clone();
        tasks.spawn("http-upgraded", 0, async move {
            // An error means that the client disconnected before it received the response.
            let Ok(upgraded) = upgrading.await else { return };
            let stream: BoxStream = Box::new(TokioIo::new(upgraded));
            let end = connection.tasks.token().child_token();
            let mut talking = pin!(talk(stream, end.clone()));
            let login_ended = connection.admission.connection().ended();
            tokio::select! {
                () = &mut talking => return,
                _ = connection.patience.overdue() => connection.admission.note_error(),
                () = login_ended.cancelled() => {}
            }
            end.cancel();
            let _ = tokio::time::timeout(ENDED_WITHIN, talking).await;
        });
        let mut answer = Answer::new(AnswerBody::default());
        *answer.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        let headers = answer.headers_mut();
        headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(header::UPGRADE, protocol_name);
        answer
    }
}

/// The name of the browser session cookie.
pub(super) const SESSION: &str = "altair_session";

/// Browsers cannot set headers on a WebSocket. Instead they offer a subprotocol that consists of this prefix
/// and the base64url-encoded `Authorization` value.
const SOCKET_LOGIN: &str = "altair.v1.authorization.";

fn of_socket(headers: &HeaderMap) -> Option<Vec<u8>> {
    let offered = headers.get_all(header::SEC_WEBSOCKET_PROTOCOL).iter();
    let mut names = offered.filter_map(|value| value.to_str().ok()).flat_map(|value| value.split(','));
    let login = names.find_map(|name| name.trim().strip_prefix(SOCKET_LOGIN))?;
    // Invalid base64 becomes empty credentials, which fail authentication.
    Some(BASE64_URL_SAFE_NO_PAD.decode(login).unwrap_or_default())
}

fn session(headers: &HeaderMap) -> Option<&str> {
    let cookies = headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
    let mut pairs = cookies.flat_map(|value| value.split(';')).filter_map(|pair| pair.trim().split_once('='));
    pairs.find(|(name, value)| *name == SESSION && !value.is_empty()).map(|(_, value)| value)
}

fn asks_for(headers: &HeaderMap, protocol: &str) -> bool {
    let asked = headers.get_all(header::UPGRADE).iter().filter_map(|value| value.to_str().ok());
    asked.flat_map(|value| value.split(',')).any(|name| name.trim().eq_ignore_ascii_case(protocol))
}

/// A request body that is read from the connection chunk by chunk. The client can send ahead only as much as
/// the buffer holds.
pub struct RequestBody {
    /// `None` if the route accepts no body.
    incoming: Option<Incoming>,
    most: u64,
    left: u64,
    /// The deadline for receiving the complete body.
    until: Option<Instant>,
}

impl RequestBody {
    pub(super) fn new(incoming: Incoming, most: u64) -> Self {
        Self { incoming: Some(incoming), most, left: most, until: None }
    }

    pub(super) fn none() -> Self {
        Self { incoming: None, most: 0, left: 0, until: None }
    }

    /// Sets a deadline for the complete body. Without one, the body may take any time as long as it makes
    /// progress.
    pub(super) fn all_until(&mut self, until: Instant) {
        self.until = Some(until);
    }

    /// Returns the next chunk, or `None` at the end of the body.
    ///
    /// # Errors
    /// A [`BodyError`], after which the request cannot be served.
    pub async fn next(&mut self) -> Result<Option<Bytes>, BodyError> {
        let Some(incoming) = &mut self.incoming else { return Ok(None) };
        loop {
            let stalled = Instant::now() + PIECE_WITHIN;
            let (until, late) = match self.until {
                Some(until) if until < stalled => (until, BodyError::Late),
                _ => (stalled, BodyError::Stalled),
            };
            let frame = tokio::time::timeout_at(until, incoming.frame()).await.map_err(|_| late)?;
            let Some(frame) = frame else { return Ok(None) };
            // No route uses trailers.
            let Ok(piece) = frame.map_err(BodyError::Broken)?.into_data() else { continue };
            let length = u64::try_from(piece.len()).unwrap_or(u64::MAX);
            self.left = self.left.checked_sub(length).ok_or(BodyError::TooLong(self.most))?;
            return Ok(Some(piece));
        }
    }
}

/// An error while reading a request body.
#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    /// The body exceeds the route's limit, given in bytes.
    #[error("request body exceeds the limit of {0} bytes")]
    TooLong(u64),
    /// The client stopped sending.
    #[error("timed out reading the request body: no data received for {} s", PIECE_WITHIN.as_secs())]
    Stalled,
    /// The complete body did not arrive before the deadline.
    #[error("timed out reading the request body: deadline exceeded")]
    Late,
    /// The connection failed, or the body is malformed.
    #[error("failed to read the request body")]
    Broken(#[source] hyper::Error),
}

impl BodyError {
    /// Converts the error to a response that also closes the connection.
    pub fn answer(&self) -> Answer {
        let status = match self {
            Self::TooLong(_) => StatusCode::PAYLOAD_TOO_LARGE,
            Self::Stalled | Self::Late => StatusCode::REQUEST_TIMEOUT,
            Self::Broken(_) => StatusCode::BAD_REQUEST,
        };
        close(refusal(status, &self.to_string()))
    }
}
