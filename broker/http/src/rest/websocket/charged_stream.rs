//! Charges the bytes that a WebSocket client sends to the memory budget for requests.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use api::{InFlightLimiter, InFlightRequestPermit, wait_for_request_capacity};
use engine::runtime::BoxStream;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};
use wire::api_error::ApiError;

use super::frame_tracker::FrameTracker;

/// A partially received message must make progress within this time, because it holds a part of the budget.
const READ_STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// A connection that is not read while the budget is exhausted.
pub(super) struct ChargedStream {
    pub(super) stream: BoxStream,
    pub(super) frames: FrameTracker,
    in_flight: InFlightLimiter,
    /// The bytes received since the last complete message, if there are any. `charging` shares it.
    permit: Option<Arc<Mutex<Option<InFlightRequestPermit>>>>,
    /// Completes when the bytes of the last read are charged.
    charging: Option<BoxFuture<'static, Result<(), ApiError>>>,
    stall_timer: Option<Pin<Box<Sleep>>>,
}

impl ChargedStream {
    pub(super) fn new(stream: BoxStream, in_flight: InFlightLimiter) -> Self {
        Self {
            stream,
            frames: FrameTracker::default(),
            in_flight,
            permit: None,
            charging: None,
            stall_timer: None,
        }
    }

    /// Moves the connection into a new value. No message may be partially received.
    pub(super) fn take_connection(&mut self) -> Self {
        let closed = Box::new(tokio::io::duplex(1).0);
        Self::new(std::mem::replace(&mut self.stream, closed), self.in_flight.clone())
    }

    /// Returns the permit for the bytes received since the last call, except for those of the last read.
    pub(super) fn take_permit(&mut self) -> InFlightRequestPermit {
        (self.charging, self.stall_timer) = (None, None);
        let permit = self.permit.take();
        let permit = permit.and_then(|permit| permit.lock().unwrap_or_else(PoisonError::into_inner).take());
        permit.unwrap_or_else(|| self.in_flight.begin_message())
    }
}

impl AsyncRead for ChargedStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if let Some(charging) = &mut this.charging {
            let charged = ready!(charging.poll_unpin(cx));
            this.charging = None;
            charged.map_err(io::Error::other)?;
        }
        let before = buf.filled().len();
        if Pin::new(&mut this.stream).poll_read(cx, buf)?.is_pending() {
            if this.permit.is_none() {
                return Poll::Pending;
            }
            ready!(
                this.stall_timer.get_or_insert_with(|| Box::pin(sleep(READ_STALL_TIMEOUT))).poll_unpin(cx)
            );
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "timed out reading a message")));
        }
        this.frames.advance(&buf.filled()[before..]);
        let bytes = buf.filled().len() - before;
        let permit = this
            .permit
            .get_or_insert_with(|| Arc::new(Mutex::new(Some(this.in_flight.begin_message()))))
            .clone();
        let grow = move || {
            let mut permit = permit.lock().unwrap_or_else(PoisonError::into_inner);
            permit.as_mut().map_or(Ok(()), |permit| permit.grow(bytes))
        };
        (this.charging, this.stall_timer) = (Some(wait_for_request_capacity(grow).boxed()), None);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ChargedStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use api::{ApiMetrics, ConnectionLimiter};
    use engine::runtime::{MemoryBudget, MemoryUse};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn partial_message_is_charged_and_must_make_progress_but_an_idle_socket_stays_open() {
        let (budget, metrics) = (MemoryBudget::default(), ApiMetrics::new(&mut Default::default()));
        let limiter = ConnectionLimiter::new(&Default::default(), &Default::default(), metrics, &budget);
        let (mut client, server) = tokio::io::duplex(100);
        let in_flight = limiter.admit([127, 0, 0, 1].into()).unwrap().in_flight();
        let mut stream = ChargedStream::new(Box::new(server), in_flight);
        client.write_all(&[1; 60]).await.unwrap();
        assert_eq!(stream.read_exact(&mut [0; 61]).await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_eq!(budget.used(MemoryUse::Requests), 60);
        drop(stream.take_permit());
        assert_eq!(budget.used(MemoryUse::Requests), 0);
        assert!(tokio::time::timeout(10 * READ_STALL_TIMEOUT, stream.read_u8()).await.is_err());
    }
}
