//! Splits a client's byte stream into length-prefixed request frames. Memory grows with the bytes actually
//! received, and is charged to the in-flight budget before more is read.

use std::io;
use std::ops::RangeInclusive;
use std::pin::Pin;
use std::time::Duration;

use api::{InFlightLimiter, InFlightRequestPermit, wait_for_request_capacity};
use bytes::{Buf as _, Bytes, BytesMut};
use engine::runtime::BoxStream;
use tokio::io::{AsyncReadExt as _, ReadHalf};
use tokio::time::{Instant, Sleep, sleep};
use wire::api_error::ApiError;

use crate::apis::PRODUCE;

/// Minimum length of a request: the API key, API version and correlation id.
pub(crate) const MIN_REQUEST_BYTES: usize = 8;
/// Size of the length prefix.
const PREFIX_BYTES: usize = 4;
/// Maximum idle time between two requests. Same as Kafka's default.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// A partially received request must make progress within `READ_STALL_TIMEOUT` and be complete within
/// `FRAME_TIMEOUT`.
const READ_STALL_TIMEOUT: Duration = Duration::from_secs(30);
const FRAME_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// Limits on the initial buffer allocation and on the initial reservation from the shared in-flight budget,
/// regardless of the length that a request declares.
const MAX_INITIAL_BUFFER_BYTES: usize = 1 << 20;
const INITIAL_RESERVATION_BYTES: usize = 64 << 10;
/// Free buffer space for the first read of a request, so that a small request needs one system call.
const FIRST_READ_BYTES: usize = 4 << 10;

/// A complete request and its reservation in the in-flight budget.
#[derive(Debug)]
pub(crate) struct RequestFrame {
    /// The request without its length prefix.
    pub(crate) bytes: Bytes,
    /// Held until the response is ready.
    pub(crate) guard: InFlightRequestPermit,
}

/// Reads the request frames of one connection.
pub(crate) struct FrameReader {
    stream: ReadHalf<BoxStream>,
    buffer: BytesMut,
    allowed_lengths: RangeInclusive<usize>,
    /// If true, a produce request may have twice the maximum length, so that its oversized batch gets an error.
    /// After a disconnect, the producer would resend that batch until all its other records had expired too.
    pub(crate) reads_oversized_batches: bool,
    in_flight: InFlightLimiter,
    /// The request being received, once its length prefix has been read.
    partial: Option<PartialFrame>,
    last_activity: Instant,
    /// Expires at or before the read deadline. It is not moved for every request, which would lock the timer wheel.
    timer: Pin<Box<Sleep>>,
}

struct PartialFrame {
    guard: InFlightRequestPermit,
    /// Number of bytes reserved by `guard`.
    reserved: usize,
    started_at: Instant,
}

impl FrameReader {
    /// Sets the range of valid request lengths. The maximum is small until the client has authenticated.
    pub(crate) fn set_allowed_lengths(&mut self, allowed_lengths: RangeInclusive<usize>) {
        self.allowed_lengths = allowed_lengths;
    }

    pub(crate) fn new(stream: ReadHalf<BoxStream>, in_flight: InFlightLimiter) -> Self {
        let (buffer, allowed_lengths) = (BytesMut::new(), MIN_REQUEST_BYTES..=MIN_REQUEST_BYTES);
        Self {
            stream,
            buffer,
            allowed_lengths,
            reads_oversized_batches: false,
            in_flight,
            partial: None,
            last_activity: Instant::now(),
            timer: Box::pin(sleep(IDLE_TIMEOUT)),
        }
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
    pub(crate) async fn next(&mut self, awaiting_response: bool) -> io::Result<Option<RequestFrame>> {
        loop {
            let declared_length = self.peek_length()?;
            if let Some(length) = declared_length {
                // Grow the reservation with the bytes received, not with the declared length.
                let reserved = length.min((2 * self.buffer.len()).max(INITIAL_RESERVATION_BYTES));
                match &mut self.partial {
                    None => {
                        let guard = wait_for_capacity(|| {
                            self.in_flight.begin().and_then(|guard| guard.add_bytes(reserved).map(|()| guard))
                        });
                        self.partial =
                            Some(PartialFrame { guard: guard.await?, reserved, started_at: Instant::now() });
                    }
                    Some(partial) if partial.reserved < length && self.buffer.len() > partial.reserved => {
                        let additional = reserved.saturating_sub(partial.reserved);
                        wait_for_capacity(|| partial.guard.grow(additional)).await?;
                        partial.reserved = reserved;
                    }
                    Some(_) => {}
                }
                if self.buffer.len() >= PREFIX_BYTES + length
                    && let Some(PartialFrame { guard, .. }) = self.partial.take()
                {
                    self.buffer.advance(PREFIX_BYTES);
                    let bytes = self.buffer.split_to(length).freeze();
                    if length > INITIAL_RESERVATION_BYTES && self.buffer.len() < INITIAL_RESERVATION_BYTES {
                        // Otherwise an idle connection would keep the allocation of its largest request.
                        self.buffer = BytesMut::from(&self.buffer[..]);
                    }
                    return Ok(Some(RequestFrame { bytes, guard }));
                }
                let missing = (PREFIX_BYTES + length).saturating_sub(self.buffer.len());
                self.buffer.reserve(missing.min(MAX_INITIAL_BUFFER_BYTES.max(self.buffer.len())));
            } else {
                self.buffer.reserve(FIRST_READ_BYTES);
            }
            let deadline = match &self.partial {
                None if self.buffer.is_empty() && awaiting_response => Instant::now() + IDLE_TIMEOUT,
                None if self.buffer.is_empty() => self.last_activity + IDLE_TIMEOUT,
                None => self.last_activity + READ_STALL_TIMEOUT,
                Some(partial) => {
                    (self.last_activity + READ_STALL_TIMEOUT).min(partial.started_at + FRAME_TIMEOUT)
                }
            };
            match self.read_until(deadline).await {
                None if self.buffer.is_empty() => return Ok(None),
                None => return Err(io::Error::new(io::ErrorKind::TimedOut, "timed out reading a request")),
                Some(Ok(0)) if self.buffer.is_empty() => return Ok(None),
                Some(Ok(0)) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Some(result) => _ = result?,
            }
            self.last_activity = Instant::now();
        }
    }

    /// Reads into the buffer. Returns `None` at the deadline.
    async fn read_until(&mut self, deadline: Instant) -> Option<io::Result<usize>> {
        if deadline < self.timer.deadline() {
            self.timer.as_mut().reset(deadline);
        }
        loop {
            tokio::select! {
                biased;
                result = self.stream.read_buf(&mut self.buffer) => return Some(result),
                () = &mut self.timer => {}
            }
            if self.timer.deadline() >= deadline {
                return None;
            }
            self.timer.as_mut().reset(deadline);
        }
    }

    /// Restarts the read timeouts after a response, because the client was silent while it waited.
    pub(crate) fn on_response_sent(&mut self) {
        self.last_activity = Instant::now();
    }

    /// Returns the validated length of the next request, or `None` if its length prefix is incomplete.
    fn peek_length(&self) -> io::Result<Option<usize>> {
        let Some((length, header)) = self.buffer.split_first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
        let length = i32::from_be_bytes(*length);
        let may_be_produce = header.first_chunk().is_none_or(|key| i16::from_be_bytes(*key) == PRODUCE);
        match usize::try_from(length) {
            Ok(length) if self.allowed_lengths.contains(&length) => Ok(Some(length)),
            Ok(length)
                if self.reads_oversized_batches
                    && may_be_produce
                    && self.allowed_lengths.contains(&(length / 2)) =>
            {
                Ok(Some(length))
            }
            _ => {
                let (min, max) = (self.allowed_lengths.start(), self.allowed_lengths.end());
                let message = format!(
                    "invalid request size {length}: must be between {min} and {max} bytes \
                         (limits.message_bytes)"
                );
                Err(io::Error::new(io::ErrorKind::InvalidData, message))
            }
        }
    }
}

async fn wait_for_capacity<T>(reserve: impl FnMut() -> Result<T, ApiError>) -> io::Result<T> {
    wait_for_request_capacity(reserve).await.map_err(|error| io::Error::other(format!("{error:#}")))
}
