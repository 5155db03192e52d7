//! Splits a client's byte stream into length-prefixed request frames. Memory grows with the bytes actually
//! received, and is charged to the in-flight budget before more is read.

use std::io;
use std::ops::RangeInclusive;
use std::time::Duration;

use api::{InFlight, RequestGuard};
use bytes::{Buf as _, Bytes, BytesMut};
use engine::runtime::BoxStream;
use tokio::io::{AsyncReadExt as _, ReadHalf};
use tokio::time::{Instant, sleep, timeout_at};
use wire::api_error::ApiError;

/// Minimum length of a request: the API key, API version and correlation id.
pub(crate) const SHORTEST: usize = 8;
/// Size of the length prefix.
const LENGTH: usize = 4;
/// Maximum idle time between two requests. Same as Kafka's default.
const IDLE_WITHIN: Duration = Duration::from_secs(10 * 60);
/// A partially received request must make progress within `READ_STALL_TIMEOUT` and be complete within
/// `FRAME_TIMEOUT`.
const GOES_ON_WITHIN: Duration = Duration::from_secs(30);
const WHOLE_WITHIN: Duration = Duration::from_secs(5 * 60);
/// How long a request waits for capacity when the in-flight budget is exhausted, and how often it retries.
const ROOM_WITHIN: Duration = Duration::from_secs(30);
const ROOM_EVERY: Duration = Duration::from_millis(20);
/// Limits on the initial buffer allocation and on the initial reservation from the shared in-flight budget,
/// regardless of the length that a request declares.
const AT_ONCE: usize = 1 << 20;
const AT_FIRST: usize = 64 << 10;

/// A complete request and its reservation in the in-flight budget.
#[derive(Debug)]
pub(crate) struct Frame {
    /// The request without its length prefix.
    pub(crate) bytes: Bytes,
    /// Held until the response has been written.
    pub(crate) guard: RequestGuard,
}

/// Reads the request frames of one connection.
pub(crate) struct Frames {
    stream: ReadHalf<BoxStream>,
    read: BytesMut,
    lengths: RangeInclusive<usize>,
    in_flight: InFlight,
    /// The request being received, once its length prefix has been read.
    begun: Option<Begun>,
    heard: Instant,
}

struct Begun {
    guard: RequestGuard,
    /// Number of bytes reserved by `guard`.
    room: usize,
    since: Instant,
}

impl Frames {
    /// Sets the range of valid request lengths. The maximum is small until the client has authenticated.
    pub(crate) fn allow(&mut self, lengths: RangeInclusive<usize>) {
        self.lengths = lengths;
    }

    pub(crate) fn new(stream: ReadHalf<BoxStream>, in_flight: InFlight) -> Self {
        let (read, lengths) = (BytesMut::new(), SHORTEST..=SHORTEST);
        Self { stream, read, lengths, in_flight, begun: None, heard: Instant::now() }
    }

    /// Reads the next request. Returns `None` if the client disconnected or was idle for too long. If
    /// `awaiting_response` is true, the client is waiting for the broker, so the idle timeout is measured
    /// from now.
    ///
    /// # Errors
    /// Fails if the client is too slow, the length is invalid, no capacity becomes available, or the
    /// connection breaks. The caller then closes the connection.
    ///
    /// # Cancel safety
    /// Cancel safe: bytes that were already read stay in the buffer.
    pub(crate) async fn next(&mut self, is_answered: bool) -> io::Result<Option<Frame>> {
        loop {
            let wanted = self.length()?;
            if let Some(length) = wanted {
                // Grow the reservation with the bytes received, not with the declared length.
                let room = length.min((2 * self.read.len()).max(AT_FIRST));
                match &mut self.begun {
                    None => {
                        let guard = when_there_is_room(|| {
                            self.in_flight.begin().and_then(|guard| guard.add_bytes(room).map(|()| guard))
                        });
                        self.begun = Some(Begun { guard: guard.await?, room, since: Instant::now() });
                    }
                    Some(begun) if begun.room < length && self.read.len() > begun.room => {
                        let more = room.saturating_sub(begun.room);
                        when_there_is_room(|| begun.guard.grow(more)).await?;
                        begun.room = room;
                    }
                    Some(_) => {}
                }
                if self.read.len() >= LENGTH + length
                    && let Some(Begun { guard, .. }) = self.begun.take()
                {
                    self.read.advance(LENGTH);
                    return Ok(Some(Frame { bytes: self.read.split_to(length).freeze(), guard }));
                }
                let missing = (LENGTH + length).saturating_sub(self.read.len());
                self.read.reserve(missing.min(AT_ONCE.max(self.read.len())));
            }
            let until = match &self.begun {
                None if self.read.is_empty() && is_answered => Instant::now() + IDLE_WITHIN,
                None if self.read.is_empty() => self.heard + IDLE_WITHIN,
                None => self.heard + GOES_ON_WITHIN,
                Some(begun) => (self.heard + GOES_ON_WITHIN).min(begun.since + WHOLE_WITHIN),
            };
            match timeout_at(until, self.stream.read_buf(&mut self.read)).await {
                Err(_) if self.read.is_empty() => return Ok(None),
                Err(_) => return Err(io::Error::new(io::ErrorKind::TimedOut, "timed out reading a request")),
                Ok(Ok(0)) if self.read.is_empty() => return Ok(None),
                Ok(Ok(0)) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(read) => _ = read?,
            }
            self.heard = Instant::now();
        }
    }

    /// Restarts the read timeouts after a response, because the client was silent while it waited.
    pub(crate) fn note_answer(&mut self) {
        self.heard = Instant::now();
    }

    /// Returns the validated length of the next request, or `None` if its length prefix is incomplete.
    fn length(&self) -> io::Result<Option<usize>> {
        let Some((length, _)) = self.read.split_first_chunk::<LENGTH>() else { return Ok(None) };
        let length = i32::from_be_bytes(*length);
        match usize::try_from(length) {
            Ok(length) if self.lengths.contains(&length) => Ok(Some(length)),
            _ => {
                let (shortest, longest) = (self.lengths.start(), self.lengths.end());
                let message = format!(
                    "invalid request size {length}: must be between {shortest} and {longest} bytes \
                         (limits.message_bytes)"
                );
                Err(io::Error::new(io::ErrorKind::InvalidData, message))
            }
        }
    }
}

/// Retries `reserve` until it succeeds or [`CAPACITY_TIMEOUT`] elapses.
async fn when_there_is_room<T>(mut take: impl FnMut() -> Result<T, ApiError>) -> io::Result<T> {
    let until = Instant::now() + ROOM_WITHIN;
    loop {
        match take() {
            Ok(taken) => return Ok(taken),
            Err(error) if Instant::now() >= until => return Err(io::Error::other(format!("{error:#}"))),
            Err(_) => sleep(ROOM_EVERY).await,
        }
    }
}
