//! Charges the bytes that a WebSocket client sends to the memory budget for requests.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use api::{InFlightLimiter, InFlightRequestPermit, wait_for_request_capacity};
use engine::runtime::BoxStream;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use wire::api_error::ApiError;

/// A connection that is not read while the budget is exhausted.
pub(super) struct ChargedStream {
    pub(super) stream: BoxStream,
    in_flight: InFlightLimiter,
    /// The bytes received since the last complete message. `None` while `waiting` has the permit.
    permit: Option<InFlightRequestPermit>,
    /// Waits until the bytes of the last read are charged.
    waiting: Option<BoxFuture<'static, Result<InFlightRequestPermit, ApiError>>>,
}

impl ChargedStream {
    pub(super) fn new(stream: BoxStream, in_flight: InFlightLimiter) -> Self {
        Self { stream, in_flight, permit: None, waiting: None }
    }

    /// Returns the permit for the bytes received since the last call.
    pub(super) fn take_permit(&mut self) -> InFlightRequestPermit {
        self.permit.take().unwrap_or_else(|| self.in_flight.begin_message())
    }
}

impl AsyncRead for ChargedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(waiting) = &mut self.waiting {
            let charged = ready!(waiting.poll_unpin(cx));
            self.waiting = None;
            self.permit = Some(charged.map_err(io::Error::other)?);
        }
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
        let (bytes, mut permit) = (buf.filled().len() - before, self.take_permit());
        if permit.grow(bytes).is_ok() {
            self.permit = Some(permit);
        } else {
            let charge =
                async move { wait_for_request_capacity(|| permit.grow(bytes)).await.map(|()| permit) };
            self.waiting = Some(charge.boxed());
        }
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
