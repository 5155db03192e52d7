//! A pool of HTTP/1.1 connections to one endpoint. Each connection carries one request at a time.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use engine::runtime::{BoxStream, Tasks};
use http::{Request, StatusCode, header};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::gate::{Closed, Gate};
use super::hearing::Hearing;
use super::url::EndpointUrl;

/// Maximum number of response body bytes that are read so that the connection can be reused.
const ANSWER_BYTES_MAX: usize = 64 << 10;
/// Number of response body bytes that are kept.
const ANSWER_BYTES_KEPT: usize = 1_000;
/// Maximum size of a response's status line and headers.
const HEAD_BYTES_MAX: usize = 16 << 10;
/// A connection that has been idle for longer is not reused, because the endpoint may be about to close it.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// How long resolved and validated addresses are cached. This avoids a DNS lookup per request for endpoints
/// that close every connection.
const FOUND_FOR: Duration = Duration::from_secs(10);

/// A pool of connections to one endpoint.
pub(crate) struct Connections {
    gate: Arc<Gate>,
    url: EndpointUrl,
    tasks: Tasks,
    /// Timeout for establishing a connection, including the DNS lookup.
    connect_within: Duration,
    /// Idle connections, longest idle first. There are never more than the peak number of concurrent
    /// requests.
    idle: Mutex<VecDeque<Link>>,
    found: Mutex<Option<(Instant, Arc<[SocketAddr]>)>>,
}

struct Link {
    sender: http1::SendRequest<Full<Bytes>>,
    /// When the last response was received.
    since: Instant,
    /// Set while the endpoint has not read everything that was sent.
    is_behind: Arc<AtomicBool>,
    /// Dropping this closes the connection, regardless of what the endpoint does.
    _open: oneshot::Sender<()>,
}

/// An endpoint's HTTP response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Answer {
    pub(crate) status: StatusCode,
    /// The value of the `retry-after` header.
    pub(crate) retry_after: Option<String>,
    /// The start of the response body, as text.
    pub(crate) text: String,
    /// `false` if the body exceeded the read limit, was cut off, or did not end before the timeout.
    pub(crate) is_whole: bool,
}

/// The reason why a request got no response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Fault {
    /// No connection could be established.
    #[error(transparent)]
    Closed(#[from] Closed),
    /// The connection failed before a response arrived, or the response is not valid HTTP.
    #[error("connection closed without a valid response: {0}")]
    Broken(hyper::Error),
    /// The request timed out.
    #[error("no response within {} ms", .0.as_millis())]
    Silent(Duration),
}

impl Fault {
    /// Returns the machine-readable code of this error. See [`super::fault_code`].
    pub(crate) fn code(&self) -> &'static str {
        match self {
            Self::Closed(Closed::Forbidden(_)) => "not_allowed",
            Self::Closed(Closed::Failed(code, _)) => code,
            Self::Broken(_) => "broken",
            Self::Silent(_) => "timeout",
        }
    }
}

impl Connections {
    /// Creates an empty pool. Connections are opened on demand.
    pub(crate) fn new(gate: Arc<Gate>, url: EndpointUrl, tasks: Tasks, connect_within: Duration) -> Self {
        Self { gate, url, tasks, connect_within, idle: Mutex::default(), found: Mutex::default() }
    }

    /// Sends a request and reads the response, all within `timeout`.
    ///
    /// # Errors
    /// Returns a [`RequestError`] if there is no response. The endpoint may still have received the request.
    ///
    /// # Cancel safety
    /// If cancelled, the endpoint may still receive all or part of the request.
    pub(crate) async fn exchange(
        &self,
        request: Request<Full<Bytes>>,
        within: Duration,
    ) -> Result<Answer, Fault> {
        let until = Instant::now() + within;
        if let Some(link) = self.take_idle() {
            match self.exchange_on(link, request.clone(), (until, within)).await {
                // The endpoint may have closed the idle connection while the request was in flight, so retry
                // on a new one. If it did receive the request, it can detect the duplicate by its ID.
                Err(Fault::Broken(_)) => {}
                answered => return answered,
            }
        }
        let link = self.connect(until).await?;
        self.exchange_on(link, request, (until, within)).await
    }

    /// Opens a connection without sending a request. The connection is closed immediately, because an
    /// endpoint that serves one connection at a time would block waiting for the request.
    ///
    /// # Errors
    /// Returns the reason why the connection failed.
    pub(crate) async fn probe(&self) -> Result<(), Fault> {
        Ok(self.open(Instant::now() + self.connect_within).await.map(drop)?)
    }

    /// Closes connections that have been idle for longer than `IDLE_TIMEOUT`.
    pub(crate) fn close_idle(&self) {
        let mut idle = self.idle();
        while idle.front().is_some_and(Link::is_old) {
            idle.pop_front();
        }
    }

    fn idle(&self) -> MutexGuard<'_, VecDeque<Link>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the most recently used idle connection, so that surplus connections expire.
    fn take_idle(&self) -> Option<Link> {
        let mut idle = self.idle();
        loop {
            let link = idle.pop_back()?;
            if !link.sender.is_closed() && !link.is_old() {
                return Some(link);
            }
        }
    }

    /// Opens a stream to the endpoint, failing at `deadline` or after the connect timeout, whichever comes
    /// first.
    async fn open(&self, until: Instant) -> Result<BoxStream, Closed> {
        let began = Instant::now();
        let until = until.min(began + self.connect_within);
        let opening = async {
            let addresses = self.addresses().await?;
            self.gate.connect(&self.url, &addresses, until).await
        };
        let late = |_| {
            let within = until.saturating_duration_since(began).as_millis();
            Err(Closed::Failed(
                "timeout",
                format!("failed to connect to {} within {within} ms", self.url.host),
            ))
        };
        // On failure, clear the address cache, because the endpoint may have moved.
        timeout_at(until, opening).await.unwrap_or_else(late).inspect_err(|_| *self.found() = None)
    }

    async fn connect(&self, until: Instant) -> Result<Link, Fault> {
        let stream = self.open(until).await?;
        let mut http = http1::Builder::new();
        http.max_buf_size(HEAD_BYTES_MAX);
        let is_behind = Arc::<AtomicBool>::default();
        let stream = TokioIo::new(Hearing::new(stream, is_behind.clone()));
        let (sender, connection) = http.handshake(stream).await.map_err(Fault::Broken)?;
        let (open, closed) = oneshot::channel::<()>();
        self.tasks.spawn("push connection", 0, async move {
            tokio::select! {
                // Connection errors are reported to the caller that is waiting for the response.
                _ = connection => {}
                _ = closed => {}
            }
        });
        Ok(Link { sender, since: Instant::now(), is_behind, _open: open })
    }

    async fn addresses(&self) -> Result<Arc<[SocketAddr]>, Closed> {
        let known = self.found().clone().filter(|(at, _)| at.elapsed() < FOUND_FOR);
        if let Some((_, addresses)) = known {
            return Ok(addresses);
        }
        let addresses = self.gate.addresses(&self.url).await?;
        *self.found() = Some((Instant::now(), addresses.clone()));
        Ok(addresses)
    }

    fn found(&self) -> MutexGuard<'_, Option<(Instant, Arc<[SocketAddr]>)>> {
        self.found.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn exchange_on(
        &self,
        mut link: Link,
        request: Request<Full<Bytes>>,
        (until, within): (Instant, Duration),
    ) -> Result<Answer, Fault> {
        let answering = async {
            link.sender.ready().await?;
            link.sender.send_request(request).await
        };
        let answer = timeout_at(until, answering).await.map_err(|_| Fault::Silent(within))?;
        let (head, body) = answer.map_err(Fault::Broken)?.into_parts();
        let retry_after = head.headers.get(header::RETRY_AFTER).and_then(|value| value.to_str().ok());
        // Only the status determines the result. The body is still read, because some endpoints respond while
        // they are working and abort if the client disconnects.
        let (text, is_whole) = read(body, until).await;
        // If the endpoint responded without reading the whole request, the next request on this connection
        // would block forever.
        if is_whole && !link.is_behind.load(Ordering::Relaxed) {
            link.since = Instant::now();
            self.idle().push_back(link);
        }
        Ok(Answer { status: head.status, retry_after: retry_after.map(str::to_owned), text, is_whole })
    }
}

impl Link {
    fn is_old(&self) -> bool {
        self.since.elapsed() > IDLE_MAX
    }
}

/// Reads a response body. Returns its start as text, and whether the body was read completely before
/// `deadline`.
async fn read(mut body: Incoming, until: Instant) -> (String, bool) {
    let (mut text, mut bytes) = (Vec::new(), 0);
    let is_whole = loop {
        let frame = match timeout_at(until, body.frame()).await {
            Ok(None) => break true,
            Ok(Some(Ok(frame))) => frame,
            Ok(Some(Err(_))) | Err(_) => break false,
        };
        let Some(data) = frame.data_ref() else { continue };
        text.extend(data.iter().take(ANSWER_BYTES_KEPT - text.len()));
        bytes += data.len();
        if bytes > ANSWER_BYTES_MAX {
            break false;
        }
    };
    (String::from_utf8_lossy(&text).into_owned(), is_whole)
}

#[cfg(test)]
mod tests;
