//! A wrapper around a client's stream that reports read activity and blocked writes to the connection
//! timeouts. It can also read ahead while the server is not reading, to detect that the client has
//! disconnected, and it withholds the empty response with which hyper rejects an oversized request head.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use engine::runtime::BoxStream;
use http::StatusCode;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::connection_timeouts::ConnectionTimeoutTracker;

/// Maximum number of bytes of a pipelined request that are buffered until the server reads them.
const READ_AHEAD_BYTES: usize = 1024;

/// A client's stream; cheap to clone. The server and [`MonitoredClientStream::wait_for_eof`] are polled by the same
/// task, so the lock is never contended.
#[derive(Clone)]
pub(super) struct MonitoredClientStream {
    state: Arc<Mutex<ClientStreamState>>,
    timeouts: ConnectionTimeoutTracker,
}

struct ClientStreamState {
    stream: BoxStream,
    /// Bytes received while the server was not reading.
    read_ahead: Vec<u8>,
    is_eof: bool,
    withheld_status: Option<StatusCode>,
}

impl MonitoredClientStream {
    pub(super) fn new(stream: BoxStream, timeouts: ConnectionTimeoutTracker) -> Self {
        Self {
            state: Arc::new(Mutex::new(ClientStreamState {
                stream,
                read_ahead: Vec::new(),
                is_eof: false,
                withheld_status: None,
            })),
            timeouts,
        }
    }

    fn lock(&self) -> MutexGuard<'_, ClientStreamState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns true if `output` is hyper's rejection of an oversized head, which hyper cannot give a body.
    fn withhold_rejection(&self, output: &[u8]) -> bool {
        let status = match output.get(..12) {
            Some(b"HTTP/1.1 414") => StatusCode::URI_TOO_LONG,
            Some(b"HTTP/1.1 431") => StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
            _ => return false,
        };
        // A record's value can start with the same bytes.
        let is_rejection = self.timeouts.is_between_responses();
        self.lock().withheld_status = is_rejection.then_some(status);
        is_rejection
    }

    /// Takes over the connection if a rejection was withheld. The caller must send a response with this status.
    pub(super) fn take_rejected(&self) -> Option<(StatusCode, BoxStream)> {
        let mut state = self.lock();
        let status = state.withheld_status.take()?;
        Some((status, std::mem::replace(&mut state.stream, Box::new(tokio::io::duplex(1).0))))
    }

    /// Waits until the client disconnects or closes its write side. This cannot be detected while a pipelined
    /// request is still unread.
    pub(super) async fn wait_for_eof(&self) {
        std::future::poll_fn(|cx| self.lock().poll_eof(cx)).await;
    }
}

impl ClientStreamState {
    fn poll_read(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.read_ahead.is_empty() {
            return if self.is_eof {
                Poll::Ready(Ok(()))
            } else {
                Pin::new(&mut self.stream).poll_read(cx, buf)
            };
        }
        let len = self.read_ahead.len().min(buf.remaining());
        let rest = self.read_ahead.split_off(len);
        buf.put_slice(&std::mem::replace(&mut self.read_ahead, rest));
        Poll::Ready(Ok(()))
    }

    fn poll_eof(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while !self.is_eof {
            if !self.read_ahead.is_empty() {
                return Poll::Pending;
            }
            let mut bytes = [0; READ_AHEAD_BYTES];
            let mut read_buf = ReadBuf::new(&mut bytes);
            let read = ready!(Pin::new(&mut self.stream).poll_read(cx, &mut read_buf));
            self.is_eof = read.is_err() || read_buf.filled().is_empty();
            self.read_ahead.extend_from_slice(read_buf.filled());
        }
        Poll::Ready(())
    }
}

impl AsyncRead for MonitoredClientStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let polled = self.lock().poll_read(cx, buf);
        if buf.filled().len() > before {
            self.timeouts.record_read();
        }
        polled
    }
}

impl AsyncWrite for MonitoredClientStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        if self.withhold_rejection(buf) {
            return Poll::Ready(Ok(buf.len()));
        }
        let polled = Pin::new(&mut self.lock().stream).poll_write(cx, buf);
        self.timeouts.record_write(polled.is_ready());
        polled
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let [buf] = bufs
            && self.withhold_rejection(buf)
        {
            return Poll::Ready(Ok(buf.len()));
        }
        let polled = Pin::new(&mut self.lock().stream).poll_write_vectored(cx, bufs);
        self.timeouts.record_write(polled.is_ready());
        polled
    }

    fn is_write_vectored(&self) -> bool {
        self.lock().stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.timeouts.record_flush();
        Pin::new(&mut self.lock().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.lock().withheld_status.is_some() {
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.lock().stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn eof_is_detected_without_losing_buffered_bytes() {
        let (mut client, server) = tokio::io::duplex(64);
        let mut stream = MonitoredClientStream::new(Box::new(server), ConnectionTimeoutTracker::new());
        assert_eq!(stream.wait_for_eof().now_or_never(), None, "the client is still connected");
        client.write_all(b"the next request").await.unwrap();
        assert_eq!(stream.wait_for_eof().now_or_never(), None, "the client is still sending");
        let mut received = [0; 8];
        stream.read_exact(&mut received).await.unwrap();
        assert_eq!(&received, b"the next");
        drop(client);
        assert_eq!(stream.wait_for_eof().now_or_never(), None, "buffered bytes come before EOF");
        let mut rest = Vec::new();
        stream.read_to_end(&mut rest).await.unwrap();
        assert_eq!(rest, b" request");
        stream.wait_for_eof().await;
    }
}
