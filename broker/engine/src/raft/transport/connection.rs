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
use tokio_util::sync::CancellationToken;

use super::super::identity::Hello;
use super::channel::Channel;
use super::frame::{self, FrameError};
use crate::runtime::{BoxStream, Tasks};

const MAGIC: [u8; 8] = *b"ALTPEER\x01";
const WELCOME: u8 = 3;
const REFUSED: u8 = 4;
const GREETING_LEN: usize = 16;
/// Maximum length of a handshake body.
const GREETING_MAX: usize = 64 << 10;
const GREETING_DEADLINE: Duration = Duration::from_secs(2);
/// Size of a read buffer. Frames are slices of the buffer, so it stays allocated while any of them is alive.
const READ_AHEAD: usize = 64 << 10;
/// With less free space than this, a new buffer is allocated: a smaller read is not worth the system call.
const READ_AT_LEAST: usize = 16 << 10;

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
    Refused(String),
    #[error("invalid handshake response: {0}")]
    Hello(String),
    #[error("handshake timed out")]
    Deadline,
}

/// Why no more frames can be received.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IncomingError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("connection closed in the middle of a frame")]
    Cut,
    #[error("the sending half of the connection has closed")]
    Mute,
}

/// The receiving half of a connection. Dropping it ends the connection.
pub(crate) struct Incoming {
    stream: ReadHalf<BoxStream>,
    buf: BytesMut,
    /// Cancelled by whichever half ends first.
    ended: CancellationToken,
}

impl Drop for Incoming {
    fn drop(&mut self) {
        self.ended.cancel();
    }
}

impl Incoming {
    /// Reads one or more complete frames and returns their bytes. Returns `None` at the end of the stream.
    ///
    /// # Cancel safety
    /// This method is cancel safe: bytes that were already read are kept for the next call.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, IncomingError> {
        loop {
            let (whole, begun) = frame::whole(&self.buf)?;
            if whole > 0 {
                return Ok(Some(self.buf.split_to(whole).freeze()));
            }
            let missing = begun.saturating_sub(self.buf.len());
            let spare = self.buf.capacity() - self.buf.len();
            let wanted = missing.max(READ_AHEAD);
            if spare < missing.max(READ_AT_LEAST) && !self.buf.try_reclaim(wanted) {
                // Avoid `reserve`, which would also move the already consumed frames once they are no longer
                // referenced.
                let mut larger = BytesMut::with_capacity(self.buf.len() + wanted);
                larger.extend_from_slice(&self.buf);
                self.buf = larger;
            }
            let read = tokio::select! {
                biased;
                () = self.ended.cancelled() => return Err(IncomingError::Mute),
                read = self.stream.read_buf(&mut self.buf) => read?,
            };
            if read == 0 {
                return if self.buf.is_empty() { Ok(None) } else { Err(IncomingError::Cut) };
            }
        }
    }
}

/// Performs the handshake on an outbound connection and spawns its writer task.
pub(crate) async fn dial(
    mut stream: BoxStream,
    class: TrafficClass,
    hello: &Hello,
    outgoing: Arc<Channel>,
    tasks: &Tasks,
) -> Result<(Hello, Incoming), DialError> {
    let greet = async {
        put_greeting(&mut stream, class as u8, &hello.encode()).await?;
        get_greeting(&mut stream).await
    };
    let greeted = tokio::time::timeout(GREETING_DEADLINE, greet).await;
    let theirs = match greeted.map_err(|_| DialError::Deadline)?? {
        (WELCOME, body) => Hello::decode(&body).map_err(|error| DialError::Hello(error.to_string()))?,
        (REFUSED, body) => return Err(DialError::Refused(String::from_utf8_lossy(&body).into_owned())),
        (other, _) => return Err(DialError::Hello(format!("unknown message type {other}"))),
    };
    let (incoming, outlet) = halves(stream);
    tasks.spawn("peer-outlet", 0, outlet.run(outgoing, tasks.token()));
    Ok((theirs, incoming))
}

/// How a handshake is rejected.
#[derive(Debug)]
pub(crate) enum Refusal {
    /// The peer receives this reason.
    Reason(String),
    /// The peer's data is outdated. It receives this broker's [`Hello`] as proof, and then the connection is
    /// closed. Given only a reason, the peer would keep running on its outdated data.
    Outdated(Box<Hello>),
}

/// The server side of the handshake: validates peers and takes ownership of accepted connections.
pub(crate) trait PeerAcceptor: Send + Sync + 'static {
    /// Validates a peer's handshake. Returns this broker's own [`Hello`], or the rejection to send.
    fn greet(&self, theirs: &Hello) -> Result<Hello, Refusal>;
    /// Takes ownership of an accepted connection. Requests arrive on `incoming`, and replies are sent through
    /// `responses`.
    fn accept(self: Arc<Self>, class: TrafficClass, theirs: Hello, incoming: Incoming, answers: Arc<Channel>);
}

/// Serves one inbound connection until it closes or the task scope is cancelled.
pub(crate) async fn serve(mut stream: BoxStream, acceptor: Arc<dyn PeerAcceptor>, tasks: Tasks) {
    let stop = tasks.token();
    let greeted = tokio::select! {
        () = stop.cancelled() => return,
        greeted = tokio::time::timeout(GREETING_DEADLINE, receive(&mut stream, acceptor.as_ref())) => greeted,
    };
    let (class, theirs) = match greeted {
        Ok(Ok(Some(greeted))) => greeted,
        Ok(Ok(None)) => return,
        Ok(Err(error)) => return tracing::debug!(error = %error, "inbound handshake failed"),
        Err(_) => return tracing::debug!("inbound handshake timed out"),
    };
    let (incoming, outlet) = halves(stream);
    let answers = Arc::new(Channel::opened());
    acceptor.accept(class, theirs, incoming, answers.clone());
    outlet.run(answers.clone(), stop).await;
    // Replies can no longer be sent.
    answers.close();
}

/// Reads a handshake request and responds to it. Returns `None` if it was rejected.
async fn receive(
    stream: &mut BoxStream,
    acceptor: &dyn PeerAcceptor,
) -> io::Result<Option<(TrafficClass, Hello)>> {
    let (class, body) = get_greeting(stream).await?;
    let theirs = TrafficClass::from_byte(class)
        .ok_or_else(|| Refusal::Reason(format!("unknown traffic class {class} in handshake")))
        .and_then(|class| {
            let wrong = |error| Refusal::Reason(format!("invalid handshake: {error}"));
            let theirs = Hello::decode(&body).map_err(wrong)?;
            let ours = acceptor.greet(&theirs)?;
            Ok((class, theirs, ours))
        });
    match theirs {
        Ok((class, theirs, ours)) => {
            put_greeting(stream, WELCOME, &ours.encode()).await?;
            return Ok(Some((class, theirs)));
        }
        Err(Refusal::Reason(why)) => put_greeting(stream, REFUSED, why.as_bytes()).await?,
        Err(Refusal::Outdated(ours)) => put_greeting(stream, WELCOME, &ours.encode()).await?,
    }
    stream.shutdown().await?;
    Ok(None)
}

async fn put_greeting(stream: &mut BoxStream, what: u8, body: &[u8]) -> io::Result<()> {
    let body = body.get(..GREETING_MAX).unwrap_or(body);
    let len = u32::try_from(body.len()).unwrap_or(u32::MAX);
    let greeting = [&MAGIC[..], &[what, 0, 0, 0], &len.to_le_bytes(), body].concat();
    stream.write_all(&greeting).await?;
    stream.flush().await
}

async fn get_greeting(stream: &mut BoxStream) -> io::Result<(u8, Vec<u8>)> {
    let wrong = |what: &str| io::Error::new(io::ErrorKind::InvalidData, what.to_owned());
    let mut head = [0; GREETING_LEN];
    stream.read_exact(&mut head).await?;
    let [magic @ .., what, 0, 0, 0, a, b, c, d] = head else { return Err(wrong("reserved bytes are not 0")) };
    if magic != MAGIC {
        return Err(wrong("invalid magic bytes: not the peer protocol"));
    }
    let len = usize::try_from(u32::from_le_bytes([a, b, c, d])).unwrap_or(usize::MAX);
    if len > GREETING_MAX {
        return Err(wrong("handshake is too large"));
    }
    let mut body = vec![0; len];
    stream.read_exact(&mut body).await?;
    Ok((what, body))
}

/// The sending half of a connection.
struct SendHalf {
    stream: WriteHalf<BoxStream>,
    ended: CancellationToken,
}

fn halves(stream: BoxStream) -> (Incoming, SendHalf) {
    let (read, write) = tokio::io::split(stream);
    let ended = CancellationToken::new();
    let incoming = Incoming { stream: read, buf: BytesMut::new(), ended: ended.clone() };
    (incoming, SendHalf { stream: write, ended })
}

impl SendHalf {
    /// Sends frames from the channel until the channel closes, the connection breaks, or the other half ends.
    async fn run(mut self, channel: Arc<Channel>, stop: CancellationToken) {
        let ended = self.ended.clone();
        let sent = tokio::select! {
            () = stop.cancelled() => Ok(()),
            () = ended.cancelled() => Ok(()),
            sent = self.send(&channel) => sent,
        };
        if let Err(error) = sent {
            tracing::debug!(error = %error, "failed to write to peer connection");
        }
        ended.cancel();
    }

    async fn send(&mut self, channel: &Channel) -> io::Result<()> {
        let connection = channel.connection();
        loop {
            // When one frame is sent, other tasks are often about to send more. Letting them run first allows
            // one system call for all frames.
            poll_fn(|cx| channel.has_work(connection, cx)).await;
            tokio::task::yield_now().await;
            let Some(mut bytes) = poll_fn(|cx| channel.next_chunk(connection, cx)).await else { break };
            self.stream.write_all_buf(&mut bytes).await?;
            self.stream.flush().await?;
        }
        self.stream.shutdown().await
    }
}
