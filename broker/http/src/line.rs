//! A wrapper around a client's stream that reports read activity and blocked writes to the connection
//! timeouts. It can also read ahead while the server is not reading, to detect that the client has
//! disconnected.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use engine::runtime::BoxStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::patience::Patience;

/// Maximum number of bytes of a pipelined request that are buffered until the server reads them.
const AHEAD_BYTES: usize = 1024;

/// A client's stream; cheap to clone. The server and [`SharedStream::wait_for_eof`] are polled by the same
/// task, so the lock is never contended.
#[derive(Clone)]
pub(super) struct Line {
    open: Arc<Mutex<Open>>,
    patience: Patience,
}

struct Open {
    stream: BoxStream,
    /// Bytes received while the server was not reading.
    ahead: Vec<u8>,
    has_ended: bool,
}

impl Line {
    pub(super) fn new(stream: BoxStream, patience: Patience) -> Self {
        Self { open: Arc::new(Mutex::new(Open { stream, ahead: Vec::new(), has_ended: false })), patience }
    }

    fn lock(&self) -> MutexGuard<'_, Open> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until the client disconnects or closes its write side. This cannot be detected while a pipelined
    /// request is still unread.
    pub(super) async fn end(&self) {
        std::future::poll_fn(|cx| self.lock().poll_end(cx)).await;
    }
}

impl Open {
    fn poll_read(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.ahead.is_empty() {
            return if self.has_ended {
                Poll::Ready(Ok(()))
            } else {
                Pin::new(&mut self.stream).poll_read(cx, buf)
            };
        }
        let taken = self.ahead.len().min(buf.remaining());
        let rest = self.ahead.split_off(taken);
        buf.put_slice(&std::mem::replace(&mut self.ahead, rest));
        Poll::Ready(Ok(()))
    }

    fn poll_end(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while !self.has_ended {
            if !self.ahead.is_empty() {
                return Poll::Pending;
            }
            let mut bytes = [0; AHEAD_BYTES];
            let mut some = ReadBuf::new(&mut bytes);
            let read = ready!(Pin::new(&mut self.stream).poll_read(cx, &mut some));
            self.has_ended = read.is_err() || some.filled().is_empty();
            self.ahead.extend_from_slice(some.filled());
        }
        Poll::Ready(())
    }
}

impl AsyncRead for Line {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let polled = self.lock().poll_read(cx, buf);
        if buf.filled().len() > before {
            self.patience.heard();
        }
        polled
    }
}

impl AsyncWrite for Line {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.lock().stream).poll_write(cx, buf);
        self.patience.wrote(polled.is_ready());
        polled
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.lock().stream).poll_write_vectored(cx, bufs);
        self.patience.wrote(polled.is_ready());
        polled
    }

    fn is_write_vectored(&self) -> bool {
        self.lock().stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.lock().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.lock().stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn a_client_is_heard_to_leave_and_nothing_that_it_said_is_lost() {
        let (mut client, server) = tokio::io::duplex(64);
        let mut line = Line::new(Box::new(server), Patience::new());
        assert_eq!(line.end().now_or_never(), None, "the client is still connected");
        client.write_all(b"the next request").await.unwrap();
        assert_eq!(line.end().now_or_never(), None, "the client is still sending");
        let mut said = [0; 8];
        line.read_exact(&mut said).await.unwrap();
        assert_eq!(&said, b"the next");
        drop(client);
        assert_eq!(line.end().now_or_never(), None, "buffered bytes come before EOF");
        let mut rest = Vec::new();
        line.read_to_end(&mut rest).await.unwrap();
        assert_eq!(rest, b" request");
        line.end().await;
    }
}
