//! Cuts what a client sends into requests. No more is held than what has come, and what has come is counted before it is read on.

use std::io;
use std::ops::RangeInclusive;
use std::time::Duration;

use api::{InFlight, RequestGuard};
use bytes::{Buf as _, Bytes, BytesMut};
use engine::runtime::BoxStream;
use tokio::io::{AsyncReadExt as _, ReadHalf};
use tokio::time::{Instant, sleep, timeout_at};
use wire::api_error::ApiError;

/// Key, version and correlation id: no request is shorter.
pub(crate) const SHORTEST: usize = 8;
/// Bytes of a length.
const LENGTH: usize = 4;
/// A client may be silent for so long between two requests; Kafka's brokers allow as much.
const IDLE_WITHIN: Duration = Duration::from_secs(10 * 60);
/// A request that has begun goes on within this time, and is whole within that.
const GOES_ON_WITHIN: Duration = Duration::from_secs(30);
const WHOLE_WITHIN: Duration = Duration::from_secs(5 * 60);
/// How long a request waits for room when too many bytes are in progress, and how often it looks.
const ROOM_WITHIN: Duration = Duration::from_secs(30);
const ROOM_EVERY: Duration = Duration::from_millis(20);
/// Memory that a request gets at once, whatever length it says, and what it takes at first of the room that all requests share.
const AT_ONCE: usize = 1 << 20;
const AT_FIRST: usize = 64 << 10;

/// One request with its place among those in progress.
#[derive(Debug)]
pub(crate) struct Frame {
    /// What follows the length.
    pub(crate) bytes: Bytes,
    /// Held until the answer is written.
    pub(crate) guard: RequestGuard,
}

/// Requests of one connection, one after the other.
pub(crate) struct Frames {
    stream: ReadHalf<BoxStream>,
    read: BytesMut,
    lengths: RangeInclusive<usize>,
    in_flight: InFlight,
    /// Place of the request whose length is read already.
    begun: Option<Begun>,
    heard: Instant,
}

struct Begun {
    guard: RequestGuard,
    /// Bytes that the guard has room for.
    room: usize,
    since: Instant,
}

impl Frames {
    /// How long requests may be from now on. Until somebody has logged in they are short.
    pub(crate) fn allow(&mut self, lengths: RangeInclusive<usize>) {
        self.lengths = lengths;
    }

    pub(crate) fn new(stream: ReadHalf<BoxStream>, in_flight: InFlight) -> Self {
        let (read, lengths) = (BytesMut::new(), SHORTEST..=SHORTEST);
        Self { stream, read, lengths, in_flight, begun: None, heard: Instant::now() }
    }

    /// The next request; `None` once the client has left. While `is_answered` a client waits, and may be silent.
    ///
    /// # Errors
    /// If the client is too slow, sends a length that cannot be, or the connection breaks: it is closed then.
    ///
    /// # Cancel safety
    /// Safe: what was read stays here.
    pub(crate) async fn next(&mut self, is_answered: bool) -> io::Result<Option<Frame>> {
        loop {
            let wanted = self.length()?;
            if let Some(length) = wanted {
                // Room grows with what has come, and not with what is said to come.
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

    /// The client waited for an answer meanwhile, and was silent for that reason.
    pub(crate) fn note_answer(&mut self) {
        self.heard = Instant::now();
    }

    /// Length of the request that comes next, once it is there.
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

/// Tries until there is room, within reason.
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
