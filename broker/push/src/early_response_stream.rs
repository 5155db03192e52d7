//! A stream wrapper that lets an endpoint's early response be read even if writing the request fails.
//!
//! An endpoint may respond and close the connection before it has read the whole request. The write then
//! fails although the response has already arrived. This wrapper discards all writes after the first write
//! error, so that only the read side determines how the connection ended.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use engine::runtime::BoxStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A stream that suppresses write errors, so that an early response can still be read.
pub(crate) struct EarlyResponseStream {
    stream: BoxStream,
    /// Set once a write has failed, which means that the peer has stopped reading.
    write_failed: bool,
    /// Set if the last write was blocked or failed.
    has_unsent_data: Arc<AtomicBool>,
}

impl EarlyResponseStream {
    /// Wraps `stream`. The wrapper sets `has_unsent_data` while the endpoint has not read everything that was
    /// sent.
    pub(crate) fn new(stream: BoxStream, has_unsent_data: Arc<AtomicBool>) -> Self {
        Self { stream, write_failed: false, has_unsent_data }
    }

    /// Runs a write operation. From the first error on, returns `fallback` as a success instead.
    fn write_or_discard<T>(
        &mut self,
        fallback: T,
        operation: impl FnOnce(Pin<&mut BoxStream>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if self.write_failed {
            return Poll::Ready(Ok(fallback));
        }
        let result = operation(Pin::new(&mut self.stream));
        self.has_unsent_data.store(!matches!(result, Poll::Ready(Ok(_))), Ordering::Relaxed);
        self.write_failed = matches!(result, Poll::Ready(Err(_)));
        if self.write_failed { Poll::Ready(Ok(fallback)) } else { result }
    }
}

impl AsyncRead for EarlyResponseStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for EarlyResponseStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.write_or_discard(buf.len(), |stream| stream.poll_write(cx, buf))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let total_bytes = bufs.iter().map(|buf| buf.len()).sum();
        self.write_or_discard(total_bytes, |stream| stream.poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.write_or_discard((), |stream| stream.poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.write_or_discard((), |stream| stream.poll_shutdown(cx))
    }
}
