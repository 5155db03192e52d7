//! Peer connections. Each broker opens two TCP connections to each peer. A connection starts with a handshake
//! in both directions and then carries only frames.
//!
//! Connections run as tasks of the broker and use its injected network.
//!
//! The handshake request and response have this layout:
//!
//! | offset | bytes | field                                                                    |
//! |-------:|------:|--------------------------------------------------------------------------|
//! |      0 |     8 | `ALTPEER` and the version of this layout, 1                              |
//! |      8 |     1 | request: 1 control, 2 bulk; response: 3 accepted, 4 rejected             |
//! |      9 |     3 | reserved, 0                                                              |
//! |     12 |     4 | length of the body                                                       |
//! |     16 |     … | body: a [`Hello`], or the reason for a rejection as text                 |
//!
//! Integers are little-endian. A connection without a valid handshake is closed before any frame is read.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::frame::{self, FrameError};
use super::outbound_queue::OutboundFrameQueue;
use crate::raft::peer::handshake::Hello;
use crate::runtime::{BoxStream, TaskScope};

const MAGIC: [u8; 8] = *b"ALTPEER\x01";
const HANDSHAKE_ACCEPTED: u8 = 3;
const HANDSHAKE_REJECTED: u8 = 4;
const HANDSHAKE_HEADER_LEN: usize = 16;
/// Maximum length of a handshake body.
const MAX_HANDSHAKE_BYTES: usize = 64 << 10;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// Size of a read buffer. Frames are slices of the buffer, so it stays allocated while any of them is alive.
pub(super) const READ_BUFFER_BYTES: usize = 64 << 10;
/// A larger buffer is not reused, because every link would keep the memory of its largest frame.
const MAX_KEPT_BUFFER_BYTES: usize = 2 << 20;
/// With less free space than this, a new buffer is allocated: a smaller read is not worth the system call.
const MIN_READ_BYTES: usize = 16 << 10;
/// A frame that takes longer than this to arrive reports its progress at this interval.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);
/// If only one frame is queued after a yield, this many single frames are sent without a yield.
const SENDS_AFTER_USELESS_YIELD: u32 = 7;

/// Identifies one of the two connections of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TrafficClass {
    /// Votes, heartbeats, RPCs and appends.
    Control = 1,
    /// Snapshot offers, snapshot ranges and RPCs that carry records.
    Bulk = 2,
}

impl TrafficClass {
    fn from_byte(byte: u8) -> Option<Self> {
        [Self::Control, Self::Bulk].into_iter().find(|class| *class as u8 == byte)
    }
}

/// Why a new connection could not be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DialError {
    #[error("connection failed: {0}")]
    Io(#[from] io::Error),
    #[error("peer rejected the handshake: {0}")]
    Rejected(String),
    #[error("invalid handshake response: {0}")]
    InvalidHello(String),
    #[error("handshake timed out")]
    Timeout,
}

/// Why no more frames can be received.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FrameReadError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("connection closed in the middle of a frame")]
    Truncated,
    #[error("the sending half of the connection has closed")]
    WriterClosed,
}

/// The receiving half of a connection. Dropping it ends the connection.
pub(crate) struct FrameReader {
    stream: ReadHalf<BoxStream>,
    buf: BytesMut,
    /// Cancelled by whichever half ends first.
    closed: CancellationToken,
}

impl Drop for FrameReader {
    fn drop(&mut self) {
        self.closed.cancel();
    }
}

impl FrameReader {
    /// Reads one or more complete frames and returns their bytes. Returns no bytes if a slow frame has made progress,
    /// and `None` at the end of the stream.
    ///
    /// # Cancel safety
    /// This method is cancel safe: bytes that were already read are kept for the next call.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, FrameReadError> {
        let mut partial_since = None;
        loop {
            let (complete_len, partial_len) = frame::scan_frames(&self.buf)?;
            if complete_len > 0 {
                let frames = self.buf.split_to(complete_len).freeze();
                if complete_len > MAX_KEPT_BUFFER_BYTES {
                    self.buf = BytesMut::from(&self.buf[..]);
                }
                return Ok(Some(frames));
            }
            if !self.buf.is_empty()
                && partial_since.get_or_insert_with(Instant::now).elapsed() >= PROGRESS_INTERVAL
            {
                return Ok(Some(Bytes::new()));
            }
            let missing = partial_len.saturating_sub(self.buf.len());
            let spare = self.buf.capacity() - self.buf.len();
            let additional = missing.max(READ_BUFFER_BYTES);
            if spare < missing.max(MIN_READ_BYTES) && !self.buf.try_reclaim(additional) {
                // Avoid `reserve`, which would also move the already consumed frames once they are no longer
                // referenced.
                let mut larger = BytesMut::with_capacity(self.buf.len() + additional);
                larger.extend_from_slice(&self.buf);
                self.buf = larger;
            }
            let read = tokio::select! {
                biased;
                () = self.closed.cancelled() => return Err(FrameReadError::WriterClosed),
                read = self.stream.read_buf(&mut self.buf) => read?,
            };
            if read == 0 {
                return if self.buf.is_empty() { Ok(None) } else { Err(FrameReadError::Truncated) };
            }
        }
    }
}

/// Performs the handshake on an outbound connection and spawns its writer task.
pub(crate) async fn dial(
    mut stream: BoxStream,
    class: TrafficClass,
    hello: &Hello,
    outgoing: Arc<OutboundFrameQueue>,
    tasks: &TaskScope,
) -> Result<(Hello, FrameReader), DialError> {
    let handshake = async {
        write_handshake(&mut stream, class as u8, &hello.encode()).await?;
        read_handshake(&mut stream).await
    };
    let result = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await;
    let peer_hello = match result.map_err(|_| DialError::Timeout)?? {
        (HANDSHAKE_ACCEPTED, body) => {
            Hello::decode(&body).map_err(|error| DialError::InvalidHello(error.to_string()))?
        }
        (HANDSHAKE_REJECTED, body) => {
            return Err(DialError::Rejected(String::from_utf8_lossy(&body).into_owned()));
        }
        (other, _) => return Err(DialError::InvalidHello(format!("unknown message type {other}"))),
    };
    let (incoming, writer) = split_stream(stream);
    tasks.spawn("peer-outlet", writer.run(outgoing, tasks.token()));
    Ok((peer_hello, incoming))
}

/// How a handshake is rejected.
#[derive(Debug)]
pub(crate) enum HandshakeRejection {
    /// The peer receives this reason.
    Reason(String),
    /// The peer's data is outdated. It receives this broker's `Hello` as proof, and then the connection is
    /// closed. Given only a reason, the peer would keep running on its outdated data.
    Outdated(Box<Hello>),
}

/// The server side of the handshake: validates peers and takes ownership of accepted connections.
pub(crate) trait PeerAcceptor: Send + Sync + 'static {
    /// Validates a peer's handshake. Returns this broker's own `Hello`, or the rejection to send.
    fn validate_hello(&self, peer_hello: &Hello) -> Result<Hello, HandshakeRejection>;
    /// Takes ownership of an accepted connection. Requests arrive on `incoming`, and replies are sent through
    /// `responses`.
    fn accept(
        self: Arc<Self>,
        class: TrafficClass,
        peer_hello: Hello,
        incoming: FrameReader,
        responses: Arc<OutboundFrameQueue>,
    );
}

/// Serves one inbound connection until it closes or the task scope is cancelled.
pub(crate) async fn serve(mut stream: BoxStream, acceptor: Arc<dyn PeerAcceptor>, tasks: TaskScope) {
    let stop = tasks.token();
    let result = tokio::select! {
        () = stop.cancelled() => return,
        result = tokio::time::timeout(HANDSHAKE_TIMEOUT, accept_handshake(&mut stream, acceptor.as_ref())) => result,
    };
    let (class, peer_hello) = match result {
        Ok(Ok(Some(result))) => result,
        Ok(Ok(None)) => return,
        Ok(Err(error)) => return tracing::debug!(error = %error, "inbound handshake failed"),
        Err(_) => return tracing::debug!("inbound handshake timed out"),
    };
    let (incoming, writer) = split_stream(stream);
    let responses = Arc::new(OutboundFrameQueue::new_open());
    acceptor.accept(class, peer_hello, incoming, responses.clone());
    writer.run(responses.clone(), stop).await;
    // Replies can no longer be sent.
    responses.close();
}

/// Reads a handshake request and responds to it. Returns `None` if it was rejected.
async fn accept_handshake(
    stream: &mut BoxStream,
    acceptor: &dyn PeerAcceptor,
) -> io::Result<Option<(TrafficClass, Hello)>> {
    let (class, body) = read_handshake(stream).await?;
    let outcome = TrafficClass::from_byte(class)
        .ok_or_else(|| HandshakeRejection::Reason(format!("unknown traffic class {class} in handshake")))
        .and_then(|class| {
            let invalid = |error| HandshakeRejection::Reason(format!("invalid handshake: {error}"));
            let peer_hello = Hello::decode(&body).map_err(invalid)?;
            let local_hello = acceptor.validate_hello(&peer_hello)?;
            Ok((class, peer_hello, local_hello))
        });
    match outcome {
        Ok((class, peer_hello, local_hello)) => {
            write_handshake(stream, HANDSHAKE_ACCEPTED, &local_hello.encode()).await?;
            return Ok(Some((class, peer_hello)));
        }
        Err(HandshakeRejection::Reason(reason)) => {
            write_handshake(stream, HANDSHAKE_REJECTED, reason.as_bytes()).await?
        }
        Err(HandshakeRejection::Outdated(local_hello)) => {
            write_handshake(stream, HANDSHAKE_ACCEPTED, &local_hello.encode()).await?
        }
    }
    stream.shutdown().await?;
    Ok(None)
}

async fn write_handshake(stream: &mut BoxStream, message_type: u8, body: &[u8]) -> io::Result<()> {
    let body = body.get(..MAX_HANDSHAKE_BYTES).unwrap_or(body);
    let len = u32::try_from(body.len()).unwrap_or(u32::MAX);
    let message = [&MAGIC[..], &[message_type, 0, 0, 0], &len.to_le_bytes(), body].concat();
    stream.write_all(&message).await?;
    stream.flush().await
}

async fn read_handshake(stream: &mut BoxStream) -> io::Result<(u8, Vec<u8>)> {
    let invalid = |reason: &str| io::Error::new(io::ErrorKind::InvalidData, reason.to_owned());
    let mut header = [0; HANDSHAKE_HEADER_LEN];
    stream.read_exact(&mut header).await?;
    let [magic @ .., message_type, 0, 0, 0, a, b, c, d] = header else {
        return Err(invalid("reserved bytes are not 0"));
    };
    if magic != MAGIC {
        return Err(invalid("invalid magic bytes: not the peer protocol"));
    }
    let len = usize::try_from(u32::from_le_bytes([a, b, c, d])).unwrap_or(usize::MAX);
    if len > MAX_HANDSHAKE_BYTES {
        return Err(invalid("handshake is too large"));
    }
    let mut body = vec![0; len];
    stream.read_exact(&mut body).await?;
    Ok((message_type, body))
}

/// The sending half of a connection.
struct FrameWriter {
    stream: WriteHalf<BoxStream>,
    closed: CancellationToken,
}

fn split_stream(stream: BoxStream) -> (FrameReader, FrameWriter) {
    let (read, write) = tokio::io::split(stream);
    let closed = CancellationToken::new();
    let incoming = FrameReader { stream: read, buf: BytesMut::new(), closed: closed.clone() };
    (incoming, FrameWriter { stream: write, closed })
}

impl FrameWriter {
    /// Sends frames from the channel until the channel closes, the connection breaks, or the other half ends.
    async fn run(mut self, channel: Arc<OutboundFrameQueue>, stop: CancellationToken) {
        let closed = self.closed.clone();
        let sent = tokio::select! {
            () = stop.cancelled() => Ok(()),
            () = closed.cancelled() => Ok(()),
            sent = self.send(&channel) => sent,
        };
        if let Err(error) = sent {
            tracing::debug!(error = %error, "failed to write to peer connection");
        }
        closed.cancel();
    }

    async fn send(&mut self, channel: &OutboundFrameQueue) -> io::Result<()> {
        let connection_id = channel.connection_id();
        let mut sends_until_yield = 0;
        loop {
            // When one frame is sent, other tasks are often about to send more. Letting them run first allows
            // one system call for all frames, but the yield costs a system call too.
            let queued_frames = poll_fn(|cx| channel.poll_ready(connection_id, cx)).await;
            if sends_until_yield == 0 || queued_frames > 1 {
                tokio::task::yield_now().await;
                sends_until_yield = if channel.queued_frames() > 1 { 0 } else { SENDS_AFTER_USELESS_YIELD };
            } else {
                sends_until_yield -= 1;
            }
            let Some(mut bytes) = poll_fn(|cx| channel.poll_next_chunk(connection_id, cx)).await else {
                break;
            };
            self.stream.write_all_buf(&mut bytes).await?;
            self.stream.flush().await?;
        }
        self.stream.shutdown().await
    }
}
