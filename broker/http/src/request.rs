//! A request as the handler of its route gets it: head, parameters of the path, a body that comes in pieces, and the way to
//! another protocol.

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

/// For whom a proxy asks.
const FORWARDED_FOR: &str = "x-forwarded-for";
/// A client that sends nothing of a body for this long is gone, or means harm.
const PIECE_WITHIN: Duration = Duration::from_secs(30);
/// Time for another protocol to end what it has begun for a client that is cut off.
const ENDED_WITHIN: Duration = Duration::from_secs(10);

/// The connection that a request came by.
pub(super) struct Connection {
    pub(super) from: SocketAddr,
    /// Its place among all connections.
    pub(super) admission: Admission,
    pub(super) patience: Patience,
    pub(super) line: Line,
    pub(super) tasks: Tasks,
    /// What TLS says of it.
    pub(super) safety: Safety,
}

impl Connection {
    /// True if a password may come by it: TLS hides it, or it does not leave the machine.
    pub(super) fn hides_passwords(&self) -> bool {
        self.safety.is_private || self.from.ip().to_canonical().is_loopback()
    }
}

/// One request.
pub struct Call {
    /// Method, address and headers.
    pub head: Parts,
    /// What follows them.
    pub body: RequestBody,
    pub(super) parameters: Vec<(&'static str, String)>,
    pub(super) connection: Arc<Connection>,
}

impl Call {
    /// What stands in the path where the route has `{name}`; empty if the route has no such part.
    pub fn parameter(&self, name: &str) -> &str {
        self.parameters.iter().find(|(own, _)| *own == name).map_or("", |(_, value)| value)
    }

    /// Where the client is, also behind a trusted proxy.
    pub fn from(&self) -> IpAddr {
        let forwarded =
            self.head.headers.get_all(FORWARDED_FOR).iter().filter_map(|value| value.to_str().ok());
        let forwarded = forwarded.collect::<Vec<_>>().join(",");
        self.connection.admission.connection().client(self.connection.from.ip(), &forwarded)
    }

    /// Finds out who asks: by the header `authorization`, for a page's WebSocket by a protocol that stands for it, by the cookie of a
    /// page that has logged in, or by the certificate.
    ///
    /// # Errors
    /// `LoginFailed`, `LoginExpired`.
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
            // The page's login has ended: it can still log in anew.
            Err(error)
                if !is_said && matches!(error.code, ErrorCode::LoginFailed | ErrorCode::LoginExpired) =>
            {
                Ok(Principal::Anonymous)
            }
            identified => identified,
        }
    }

    /// True if nobody else can read the connection.
    pub(super) fn is_private(&self) -> bool {
        self.connection.safety.is_private
    }

    /// As [`Connection::hides_passwords`].
    pub(super) fn hides_passwords(&self) -> bool {
        self.connection.hides_passwords()
    }

    /// What the connection has in progress.
    pub(super) fn in_flight(&self) -> InFlight {
        self.connection.admission.in_flight()
    }

    /// Goes over to another protocol, if the client asked for it: behind the answer, the connection is `talk`'s. The token is
    /// cancelled when the broker stops, when the client's login has ended, and when it has taken nothing for too long of what it is sent. That it is gone,
    /// whoever talks must find out by itself.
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
        // hyper leaves this here if the headers ask for any protocol at all.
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
            // An error means that the client left before it had its answer.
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

/// The cookie of a page that has logged in.
pub(super) const SESSION: &str = "altair_session";

/// What a page would send as `authorization` with a WebSocket, if it could send headers: as base64url behind this, among the protocols
/// that it offers.
const SOCKET_LOGIN: &str = "altair.v1.authorization.";

fn of_socket(headers: &HeaderMap) -> Option<Vec<u8>> {
    let offered = headers.get_all(header::SEC_WEBSOCKET_PROTOCOL).iter();
    let mut names = offered.filter_map(|value| value.to_str().ok()).flat_map(|value| value.split(','));
    let login = names.find_map(|name| name.trim().strip_prefix(SOCKET_LOGIN))?;
    // What is no base64 is no login either, and is refused as such.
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

/// The body of a request, taken off the connection piece by piece: a client cannot send more ahead than a buffer holds.
pub struct RequestBody {
    /// `None` for a route that takes no body.
    incoming: Option<Incoming>,
    most: u64,
    left: u64,
    /// When its end must have come.
    until: Option<Instant>,
}

impl RequestBody {
    pub(super) fn new(incoming: Incoming, most: u64) -> Self {
        Self { incoming: Some(incoming), most, left: most, until: None }
    }

    pub(super) fn none() -> Self {
        Self { incoming: None, most: 0, left: 0, until: None }
    }

    /// Has the whole body come by then; without this, it may take as long as it goes on.
    pub(super) fn all_until(&mut self, until: Instant) {
        self.until = Some(until);
    }

    /// The next piece; `None` at the end.
    ///
    /// # Errors
    /// [`BodyError`]; the request cannot be served then.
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
            // Trailers mean nothing to any route.
            let Ok(piece) = frame.map_err(BodyError::Broken)?.into_data() else { continue };
            let length = u64::try_from(piece.len()).unwrap_or(u64::MAX);
            self.left = self.left.checked_sub(length).ok_or(BodyError::TooLong(self.most))?;
            return Ok(Some(piece));
        }
    }
}

/// Why a request's body cannot be had.
#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    /// It has more bytes than the route takes, which are so many.
    #[error("request body exceeds the limit of {0} bytes")]
    TooLong(u64),
    /// The client does not go on.
    #[error("timed out reading the request body: no data received for {} s", PIECE_WITHIN.as_secs())]
    Stalled,
    /// It comes too slowly.
    #[error("timed out reading the request body: deadline exceeded")]
    Late,
    /// The connection broke, or what came is no body.
    #[error("failed to read the request body")]
    Broken(#[source] hyper::Error),
}

impl BodyError {
    /// What the client is told.
    pub fn answer(&self) -> Answer {
        let status = match self {
            Self::TooLong(_) => StatusCode::PAYLOAD_TOO_LARGE,
            Self::Stalled | Self::Late => StatusCode::REQUEST_TIMEOUT,
            Self::Broken(_) => StatusCode::BAD_REQUEST,
        };
        close(refusal(status, &self.to_string()))
    }
}
