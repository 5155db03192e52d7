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
pub(crate) struct Hearing {
    stream: BoxStream,
    /// Set once a write has failed, which means that the peer has stopped reading.
    is_deaf: bool,
    /// Set if the last write was blocked or failed.
    is_behind: Arc<AtomicBool>,
}

impl Hearing {
    /// Wraps `stream`. The wrapper sets `has_unsent_data` while the endpoint has not read everything that was
    /// sent.
    pub(crate) fn new(stream: BoxStream, is_behind: Arc<AtomicBool>) -> Self {
        Self { stream, is_deaf: false, is_behind }
    }

    /// Runs a write operation. From the first error on, returns `fallback` as a success instead.
    fn try_to<T>(
        &mut self,
        instead: T,
        step: impl FnOnce(Pin<&mut BoxStream>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if self.is_deaf {
            return Poll::Ready(Ok(instead));
        }
        let tried = step(Pin::new(&mut self.stream));
        self.is_behind.store(!matches!(tried, Poll::Ready(Ok(_))), Ordering::Relaxed);
        self.is_deaf = matches!(tried, Poll::Ready(Err(_)));
        if self.is_deaf { Poll::Ready(Ok(instead)) } else { tried }
    }
}

impl AsyncRead for Hearing {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for Hearing {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.try_to(buf.len(), |stream| stream.poll_write(cx, buf))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let all = bufs.iter().map(|buf| buf.len()).sum();
        self.try_to(all, |stream| stream.poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.try_to((), |stream| stream.poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.try_to((), |stream| stream.poll_shutdown(cx))
    }
}
