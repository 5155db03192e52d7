//! A pool of HTTP/1.1 connections to one endpoint. Each connection carries one request at a time.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use engine::runtime::{BoxStream, TaskScope};
use http::{Request, StatusCode, header};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::{Instant, timeout_at};

use super::early_response_stream::EarlyResponseStream;
use super::egress_connector::{ConnectError, EgressConnector};
use super::url::EndpointUrl;

/// Maximum number of response body bytes that are read so that the connection can be reused.
const MAX_RESPONSE_BYTES: usize = 64 << 10;
/// Number of response body bytes that are kept.
const BODY_PREFIX_BYTES: usize = 1_000;
/// Maximum size of a response's status line and headers.
const MAX_HEADER_BYTES: usize = 16 << 10;
/// A connection that has been idle for longer is not reused, because the endpoint may be about to close it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long resolved and validated addresses are cached. This avoids a DNS lookup per request for endpoints
/// that close every connection.
const DNS_CACHE_TTL: Duration = Duration::from_secs(10);

/// A pool of connections to one endpoint.
pub(crate) struct ConnectionPool {
    egress: Arc<EgressConnector>,
    url: EndpointUrl,
    tasks: TaskScope,
    /// Timeout for establishing a connection, including the DNS lookup.
    connect_timeout: Duration,
    /// Idle connections, longest idle first. There are never more than the peak number of concurrent
    /// requests.
    idle: Mutex<VecDeque<PooledConnection>>,
    cached_addresses: Mutex<Option<(Instant, Arc<[SocketAddr]>)>>,
}

struct PooledConnection {
    sender: http1::SendRequest<Full<Bytes>>,
    /// When the last response was received.
    last_used: Instant,
    /// Set while the endpoint has not read everything that was sent.
    has_unsent_data: Arc<AtomicBool>,
    /// Only a connection with a permit stays open after its request.
    keep_alive_permit: Option<OwnedSemaphorePermit>,
    /// Dropping this closes the connection, regardless of what the endpoint does.
    _close_guard: oneshot::Sender<()>,
}

/// An endpoint's HTTP response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EndpointResponse {
    pub(crate) status: StatusCode,
    /// The value of the `retry-after` header.
    pub(crate) retry_after: Option<String>,
    /// The start of the response body, as text.
    pub(crate) body_prefix: String,
    /// `false` if the body exceeded the read limit, was cut off, or did not end before the timeout.
    pub(crate) is_complete: bool,
}

/// The reason why a request got no response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    /// No connection could be established.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The connection failed before a response arrived, or the response is not valid HTTP.
    #[error("connection closed without a valid response: {0}")]
    ConnectionLost(hyper::Error),
    /// The request timed out.
    #[error("no response within {} ms", .0.as_millis())]
    Timeout(Duration),
}

impl RequestError {
    /// Returns the machine-readable code of this error. See [`super::fault_code`].
    pub(crate) fn code(&self) -> &'static str {
        match self {
            Self::Connect(ConnectError::Forbidden(_)) => "not_allowed",
            Self::Connect(ConnectError::Failed(code, _)) => code,
            Self::ConnectionLost(_) => "broken",
            Self::Timeout(_) => "timeout",
        }
    }
}

impl ConnectionPool {
    /// Creates an empty pool. Connections are opened on demand.
    pub(crate) fn new(
        egress: Arc<EgressConnector>,
        url: EndpointUrl,
        tasks: TaskScope,
        connect_timeout: Duration,
    ) -> Self {
        Self {
            egress,
            url,
            tasks,
            connect_timeout,
            idle: Mutex::default(),
            cached_addresses: Mutex::default(),
        }
    }

    /// Sends a request and reads the response, all within `timeout`.
    ///
    /// # Errors
    /// Returns a [`RequestError`] if there is no response. The endpoint may still have received the request.
    ///
    /// # Cancel safety
    /// If cancelled, the endpoint may still receive all or part of the request.
    pub(crate) async fn send(
        &self,
        request: Request<Full<Bytes>>,
        timeout: Duration,
    ) -> Result<EndpointResponse, RequestError> {
        let deadline = Instant::now() + timeout;
        if let Some(pooled) = self.take_idle() {
            match self.send_on(pooled, request.clone(), deadline, timeout).await {
                // The endpoint may have closed the idle connection while the request was in flight, so retry
                // on a new one. If it did receive the request, it can detect the duplicate by its ID.
                Err(RequestError::ConnectionLost(_)) => {}
                result => return result,
            }
        }
        let pooled = self.connect(deadline).await?;
        self.send_on(pooled, request, deadline, timeout).await
    }

    /// Opens a connection without sending a request. The connection is closed immediately, because an
    /// endpoint that serves one connection at a time would block waiting for the request.
    ///
    /// # Errors
    /// Returns the reason why the connection failed.
    pub(crate) async fn probe(&self) -> Result<(), RequestError> {
        Ok(self.open(Instant::now() + self.connect_timeout).await.map(drop)?)
    }

    /// Closes connections that have been idle for longer than `IDLE_TIMEOUT`.
    pub(crate) fn close_idle(&self) {
        let mut idle = self.idle();
        while idle.front().is_some_and(PooledConnection::is_expired) {
            idle.pop_front();
        }
    }

    fn idle(&self) -> MutexGuard<'_, VecDeque<PooledConnection>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the most recently used idle connection, so that surplus connections expire.
    fn take_idle(&self) -> Option<PooledConnection> {
        let mut idle = self.idle();
        loop {
            let pooled = idle.pop_back()?;
            if !pooled.sender.is_closed() && !pooled.is_expired() {
                return Some(pooled);
            }
        }
    }

    /// Opens a stream to the endpoint, failing at `deadline` or after the connect timeout, whichever comes
    /// first.
    async fn open(&self, deadline: Instant) -> Result<BoxStream, ConnectError> {
        let start = Instant::now();
        let deadline = deadline.min(start + self.connect_timeout);
        let opening = async {
            let addresses = self.addresses().await?;
            self.egress.connect(&self.url, &addresses, deadline).await
        };
        let on_timeout = |_| {
            let timeout = deadline.saturating_duration_since(start).as_millis();
            Err(ConnectError::Failed(
                "timeout",
                format!("failed to connect to {} within {timeout} ms", self.url.host),
            ))
        };
        // On failure, clear the address cache, because the endpoint may have moved.
        timeout_at(deadline, opening)
            .await
            .unwrap_or_else(on_timeout)
            .inspect_err(|_| *self.cached_addresses() = None)
    }

    async fn connect(&self, deadline: Instant) -> Result<PooledConnection, RequestError> {
        let stream = self.open(deadline).await?;
        let mut http = http1::Builder::new();
        http.max_buf_size(MAX_HEADER_BYTES);
        let has_unsent_data = Arc::<AtomicBool>::default();
        let stream = TokioIo::new(EarlyResponseStream::new(stream, has_unsent_data.clone()));
        let (sender, connection) = http.handshake(stream).await.map_err(RequestError::ConnectionLost)?;
        let (close_guard, closed) = oneshot::channel::<()>();
        self.tasks.spawn("push connection", async move {
            tokio::select! {
                // Connection errors are reported to the caller that is waiting for the response.
                _ = connection => {}
                _ = closed => {}
            }
        });
        Ok(PooledConnection {
            sender,
            last_used: Instant::now(),
            has_unsent_data,
            keep_alive_permit: None,
            _close_guard: close_guard,
        })
    }

    async fn addresses(&self) -> Result<Arc<[SocketAddr]>, ConnectError> {
        let cached =
            self.cached_addresses().clone().filter(|(resolved_at, _)| resolved_at.elapsed() < DNS_CACHE_TTL);
        if let Some((_, addresses)) = cached {
            return Ok(addresses);
        }
        let addresses = self.egress.resolve(&self.url).await?;
        *self.cached_addresses() = Some((Instant::now(), addresses.clone()));
        Ok(addresses)
    }

    fn cached_addresses(&self) -> MutexGuard<'_, Option<(Instant, Arc<[SocketAddr]>)>> {
        self.cached_addresses.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn send_on(
        &self,
        mut pooled: PooledConnection,
        request: Request<Full<Bytes>>,
        deadline: Instant,
        timeout: Duration,
    ) -> Result<EndpointResponse, RequestError> {
        let sending = async {
            pooled.sender.ready().await?;
            pooled.sender.send_request(request).await
        };
        let response = timeout_at(deadline, sending).await.map_err(|_| RequestError::Timeout(timeout))?;
        let (head, body) = response.map_err(RequestError::ConnectionLost)?.into_parts();
        let retry_after = head.headers.get(header::RETRY_AFTER).and_then(|value| value.to_str().ok());
        // Only the status determines the result. The body is still read, because some endpoints respond while
        // they are working and abort if the client disconnects.
        let (body_prefix, is_complete) = read_body(body, deadline).await;
        // If the endpoint responded without reading the whole request, the next request on this connection
        // would block forever.
        if is_complete && !pooled.has_unsent_data.load(Ordering::Relaxed) {
            pooled.last_used = Instant::now();
            pooled.keep_alive_permit = pooled.keep_alive_permit.or_else(|| self.egress.try_keep_alive());
            if pooled.keep_alive_permit.is_some() {
                self.idle().push_back(pooled);
            }
        }
        Ok(EndpointResponse {
            status: head.status,
            retry_after: retry_after.map(str::to_owned),
            body_prefix,
            is_complete,
        })
    }
}

impl PooledConnection {
    fn is_expired(&self) -> bool {
        self.last_used.elapsed() > IDLE_TIMEOUT
    }
}

/// Reads a response body. Returns its start as text, and whether the body was read completely before
/// `deadline`.
async fn read_body(mut body: Incoming, deadline: Instant) -> (String, bool) {
    let (mut body_prefix, mut bytes) = (Vec::new(), 0);
    let is_complete = loop {
        let frame = match timeout_at(deadline, body.frame()).await {
            Ok(None) => break true,
            Ok(Some(Ok(frame))) => frame,
            Ok(Some(Err(_))) | Err(_) => break false,
        };
        let Some(data) = frame.data_ref() else { continue };
        body_prefix.extend(data.iter().take(BODY_PREFIX_BYTES - body_prefix.len()));
        bytes += data.len();
        if bytes > MAX_RESPONSE_BYTES {
            break false;
        }
    };
    (String::from_utf8_lossy(&body_prefix).into_owned(), is_complete)
}

#[cfg(test)]
mod tests;
