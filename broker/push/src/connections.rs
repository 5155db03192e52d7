//! Open connections to one endpoint, and what is said on them: HTTP/1.1, one request at a time on each.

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

/// An answer is read up to here, for the sake of the connection. Unit: bytes.
const ANSWER_BYTES_MAX: usize = 64 << 10;
/// What is kept of an answer. Unit: bytes.
const ANSWER_BYTES_KEPT: usize = 1_000;
/// Largest head of an answer. Unit: bytes.
const HEAD_BYTES_MAX: usize = 16 << 10;
/// A connection that was idle for longer is not used again: the endpoint may close it at the same moment.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// For how long addresses count that were found and checked. Endpoints that close every connection cost no lookup for each request.
const FOUND_FOR: Duration = Duration::from_secs(10);

/// Connections to one endpoint.
pub(crate) struct Connections {
    gate: Arc<Gate>,
    url: EndpointUrl,
    tasks: Tasks,
    /// Time for a connection, from the lookup on.
    connect_within: Duration,
    /// The longest idle one first. There are no more than requests were on their way at a time.
    idle: Mutex<VecDeque<Link>>,
    found: Mutex<Option<(Instant, Arc<[SocketAddr]>)>>,
}

struct Link {
    sender: http1::SendRequest<Full<Bytes>>,
    /// When its last answer came.
    since: Instant,
    /// The endpoint has yet to read what was sent.
    is_behind: Arc<AtomicBool>,
    /// The connection is closed once this is dropped, whatever the endpoint does.
    _open: oneshot::Sender<()>,
}

/// What an endpoint said.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Answer {
    pub(crate) status: StatusCode,
    /// The header `retry-after`.
    pub(crate) retry_after: Option<String>,
    /// The beginning of its body, as text.
    pub(crate) text: String,
    /// False if it is longer than what is read, broke off, or had no end in time.
    pub(crate) is_whole: bool,
}

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Fault {
    /// There is no connection.
    #[error(transparent)]
    Closed(#[from] Closed),
    /// It broke before there was an answer, or the answer is no HTTP.
    #[error("connection closed without a valid response: {0}")]
    Broken(hyper::Error),
    /// It took too long.
    #[error("no response within {} ms", .0.as_millis())]
    Silent(Duration),
}

impl Fault {
    /// The same as one word, of those in [`super::fault_code`].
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
    /// Connects when there is something to send.
    pub(crate) fn new(gate: Arc<Gate>, url: EndpointUrl, tasks: Tasks, connect_within: Duration) -> Self {
        Self { gate, url, tasks, connect_within, idle: Mutex::default(), found: Mutex::default() }
    }

    /// Sends a request and reads the answer, all within this time.
    ///
    /// # Errors
    /// [`Fault`]. The endpoint may have got the request all the same.
    ///
    /// # Cancel safety
    /// The endpoint may get the request, or a part of it.
    pub(crate) async fn exchange(
        &self,
        request: Request<Full<Bytes>>,
        within: Duration,
    ) -> Result<Answer, Fault> {
        let until = Instant::now() + within;
        if let Some(link) = self.take_idle() {
            match self.exchange_on(link, request.clone(), (until, within)).await {
                // The endpoint may have closed the connection while the request was on its way. If it got the request, it knows the
                // id when it comes again.
                Err(Fault::Broken(_)) => {}
                answered => return answered,
            }
        }
        let link = self.connect(until).await?;
        self.exchange_on(link, request, (until, within)).await
    }

    /// Connects and sends nothing. The connection is closed at once: an endpoint that serves one at a time would wait for its request.
    ///
    /// # Errors
    /// Why there is no connection.
    pub(crate) async fn probe(&self) -> Result<(), Fault> {
        Ok(self.open(Instant::now() + self.connect_within).await.map(drop)?)
    }

    /// Closes what was not used for a while.
    pub(crate) fn close_idle(&self) {
        let mut idle = self.idle();
        while idle.front().is_some_and(Link::is_old) {
            idle.pop_front();
        }
    }

    fn idle(&self) -> MutexGuard<'_, VecDeque<Link>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The connection that was used last, so that those that are not needed get old.
    fn take_idle(&self) -> Option<Link> {
        let mut idle = self.idle();
        loop {
            let link = idle.pop_back()?;
            if !link.sender.is_closed() && !link.is_old() {
                return Some(link);
            }
        }
    }

    /// A connection to the endpoint, made by then and within its own time.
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
        // The endpoint may have moved.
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
                // What went wrong is told to whoever waits for an answer.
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
        // The status decides. But some endpoints answer while they work, and stop working when nobody listens any more.
        let (text, is_whole) = read(body, until).await;
        // Behind a request that was answered and not read, the next one would wait for ever.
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

/// The beginning of an answer, and whether it was read to its end by then.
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
