//! The JSON messages of the WebSocket protocol, and the socket that carries them.
//!
//! ```text
//! broker: {"message": {…}, "ack": "orders/3@4711", "id": "orders~1f0c29d7:3-4712"}   {"caught_up": true, "id": "…"}   {"error": {…}}
//! broker: {"missed": {"topic": "orders", "partition": 3, "from": 17, "to": 4711}}
//! client: {"ack": "orders/3@4711"}   {"produce": {"topic": "orders", "value": "a cake"}, "id": 7}
//! broker: {"produced": {"topic": "orders", "partition": 3, "offset": 4712, …}, "id": 7}
//! ```

use std::collections::VecDeque;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use api::{InFlightLimiter, InFlightRequestPermit};
use bytes::Bytes;
use engine::runtime::BoxStream;
use futures::{FutureExt as _, SinkExt as _, StreamExt as _};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error as SocketError, Message};
use wire::ids::{PartitionIndex, TopicPartition};
use wire::limits::{MESSAGE_BYTES_MAX, TOPIC_NAME_LEN_MAX};

use super::charged_stream::ChargedStream;
use super::producer;
use crate::problem_json::{HttpProblem, ProblemDocument};
use crate::rest::consume::multi_partition_reader::DeletedUnreadRange;
use crate::rest::produce::{ProduceRecordBody, ProduceRecordResult};
use crate::rest::record_json::RecordDocument;

/// Size of the read buffer and of the write buffer of each socket.
const BUFFER_BYTES: usize = 4 << 10;
/// Longer messages are split into several frames, because a socket keeps the memory for its largest frame
/// until it closes.
const MAX_FRAME_BYTES: usize = 32 << 10;
/// Limit on the write buffer, which holds a frame and the pongs that the client has not read.
const MAX_WRITE_BUFFER_BYTES: usize = 2 * MAX_FRAME_BYTES;
/// Beyond this size of queued responses, the client's requests wait.
const MAX_QUEUED_RESPONSE_BYTES: usize = 64 << 10;
/// Time allowed for the close handshake.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// A WebSocket message that the broker sends to the client.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "FromBroker")]
#[serde(untagged)]
pub(crate) enum ServerMessage {
    /// A delivered record.
    Delivery {
        /// The record.
        message: Box<RecordDocument>,
        /// The token that acknowledges this record and all earlier records in its partition.
        ack: String,
        /// In a consumer group, the epoch in which the partition was assigned. Send it back with `ack` on the same
        /// connection, so that the acknowledgement is ignored if the group's offsets have been reset since.
        #[serde(skip_serializing_if = "Option::is_none")]
        epoch: Option<u64>,
        /// The cursor for resuming after this record. When many partitions are read, only some records have
        /// one. It is absent in a consumer group, which stores its own offsets.
        #[serde(skip_serializing_if = "Option::is_none")]
        id: Option<String>,
    },
    /// Records were deleted before they were read. Delivery continues after them.
    Missed {
        /// The missing offset range.
        missed: DeletedUnreadRange,
    },
    /// All existing records have been sent.
    CaughtUp {
        /// Always true.
        caught_up: bool,
        /// The cursor for resuming, even if no record has been sent yet. Absent in a consumer group.
        #[serde(skip_serializing_if = "Option::is_none")]
        id: Option<String>,
    },
    /// A record from the client was written.
    Produced {
        /// The position of the written record.
        produced: ProduceRecordResult,
        /// The `id` of the client's request.
        id: Value,
    },
    /// An error occurred. The socket stays open if possible.
    Failed {
        /// The error.
        error: Box<ProblemDocument>,
        /// The `id` of the client's request, if the error relates to one.
        #[serde(skip_serializing_if = "Value::is_null")]
        id: Value,
    },
}

/// A WebSocket message that the client sends to the broker.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ClientMessage {
    pub(crate) ack: Option<String>,
    /// The `epoch` of the acknowledged delivery.
    pub(crate) epoch: Option<u64>,
    pub(crate) produce: Option<ProduceRecordBody>,
    #[serde(default)]
    pub(crate) id: Value,
}

/// Extracts only the `id` of a client message, so that an error can refer to a message that is otherwise
/// invalid.
#[derive(Deserialize)]
pub(crate) struct ClientMessageId {
    #[serde(default)]
    pub(crate) id: Value,
}

impl ServerMessage {
    pub(crate) fn failed(problem: &HttpProblem, id: Value) -> Self {
        Self::Failed { error: Box::new(problem.to_document()), id }
    }
}

/// A message from the client, with the permit for its bytes.
pub(crate) type ReceivedMessage = (Message, InFlightRequestPermit);

/// When a write of the queued messages is complete.
#[derive(Clone, Copy)]
pub(crate) enum WriteCompletion {
    /// Their last bytes may stay buffered until the next write.
    Buffered,
    Flushed,
}

/// The server side of a WebSocket. Messages are first queued and then written.
pub(crate) struct ServerWebSocket {
    stream: WebSocketStream<ChargedStream>,
    queued_frames: VecDeque<Message>,
    /// The size of all messages other than deliveries that were queued since the last complete write.
    response_bytes: usize,
}

impl ServerWebSocket {
    pub(crate) async fn new(stream: BoxStream, in_flight: InFlightLimiter) -> Self {
        let stream = open(ChargedStream::new(stream, in_flight)).await;
        Self { stream, queued_frames: VecDeque::new(), response_bytes: 0 }
    }

    /// Returns the next message from the client, or `ConnectionClosed` once it has closed the socket.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn receive(&mut self) -> Result<ReceivedMessage, SocketError> {
        std::future::poll_fn(|cx| self.poll_receive(cx)).await
    }

    fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<Result<ReceivedMessage, SocketError>> {
        let next = match self.stream.poll_next_unpin(cx) {
            Poll::Pending if self.release_read_buffer(cx) => self.stream.poll_next_unpin(cx),
            polled => polled,
        };
        Poll::Ready(match ready!(next).transpose()? {
            None | Some(Message::Close(_)) => Err(SocketError::ConnectionClosed),
            Some(message) => Ok((message, self.stream.get_mut().take_permit())),
        })
    }

    /// The library keeps the buffer of its largest frame, so it is replaced once it holds no data. Returns true if it was.
    fn release_read_buffer(&mut self, cx: &mut Context<'_>) -> bool {
        let frames = &self.stream.get_ref().frames;
        let is_idle = frames.largest_frame_bytes > MAX_FRAME_BYTES as u64
            && frames.is_between_messages()
            && matches!(self.stream.poll_flush_unpin(cx), Poll::Ready(Ok(())));
        // Opening has no handshake, so it never waits.
        let replacement = is_idle.then(|| open(self.stream.get_mut().take_connection()).now_or_never());
        replacement.flatten().map(|stream| self.stream = stream).is_some()
    }

    pub(crate) fn queue(&mut self, message: &ServerMessage) {
        let mut rest = Bytes::from(serde_json::to_vec(message).unwrap_or_default());
        if !matches!(message, ServerMessage::Delivery { .. }) {
            self.response_bytes += rest.len();
        }
        let mut kind = Data::Text;
        while !rest.is_empty() {
            let chunk = rest.split_to(rest.len().min(MAX_FRAME_BYTES));
            let frame = Frame::message(chunk, OpCode::Data(kind), rest.is_empty());
            self.queued_frames.push_back(Message::Frame(frame));
            kind = Data::Continue;
        }
    }

    /// Queues a ping, which checks that the client is still connected.
    pub(crate) fn queue_ping(&mut self) {
        self.queued_frames.push_back(Message::Ping(Bytes::new()));
    }

    /// Queues the error in `outcome`, if there is one.
    pub(crate) fn queue_error(&mut self, outcome: Result<(), HttpProblem>) {
        if let Err(problem) = outcome {
            self.queue(&ServerMessage::failed(&problem, Value::Null));
        }
    }

    pub(crate) fn queue_produce_results(&mut self, results: Vec<producer::ClientRecordWriteResult>) {
        for (id, written) in results {
            self.queue(&match written {
                Ok(produced) => ServerMessage::Produced { produced, id },
                Err(problem) => ServerMessage::failed(&problem, id),
            });
        }
    }

    pub(crate) fn has_queued_responses(&self) -> bool {
        self.response_bytes > 0
    }

    pub(crate) fn has_capacity_for_responses(&self) -> bool {
        self.response_bytes < MAX_QUEUED_RESPONSE_BYTES
    }

    /// Writes the queued messages without reading from the client.
    pub(crate) async fn flush(&mut self) -> Result<(), SocketError> {
        std::future::poll_fn(|cx| self.poll_write(cx, WriteCompletion::Flushed)).await
    }

    /// Writes the queued messages and returns `None`. If the connection is full and `accepts_requests` is set, it
    /// returns early with a message from the client.
    ///
    /// # Cancel safety
    /// Cancel safe: the next write continues where this one has stopped.
    pub(crate) async fn write_or_receive(
        &mut self,
        completion: WriteCompletion,
        accepts_requests: bool,
    ) -> Result<Option<ReceivedMessage>, SocketError> {
        std::future::poll_fn(|cx| match self.poll_write(cx, completion) {
            Poll::Pending if accepts_requests && self.has_capacity_for_responses() => {
                self.poll_receive(cx).map_ok(Some)
            }
            written => written.map_ok(|()| None),
        })
        .await
    }

    fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        completion: WriteCompletion,
    ) -> Poll<Result<(), SocketError>> {
        while !self.queued_frames.is_empty() {
            ready!(self.stream.poll_ready_unpin(cx))?;
            match self.queued_frames.pop_front().map(|frame| self.stream.start_send_unpin(frame)) {
                // Pongs have filled the buffer.
                Some(Err(SocketError::WriteBufferFull(frame))) => {
                    self.queued_frames.push_front(*frame);
                    ready!(self.stream.poll_flush_unpin(cx))?;
                }
                sent => sent.unwrap_or(Ok(()))?,
            }
        }
        if let WriteCompletion::Flushed = completion {
            ready!(self.stream.poll_flush_unpin(cx))?;
            self.queued_frames.shrink_to(1);
        }
        self.response_bytes = 0;
        Poll::Ready(Ok(()))
    }

    /// Writes the queued messages, and closes the socket with a close frame that gives the reason.
    pub(crate) async fn close(mut self, outcome: &Result<(), SocketError>) {
        let closing = async {
            drop(self.flush().await);
            // The client may have disconnected. If it sent its close frame first, the reply is already queued
            // and only needs a flush.
            drop(self.stream.close(close_frame(outcome)).await);
            drop(self.stream.flush().await);
            let mut stream = self.stream.into_inner().stream;
            drop(stream.shutdown().await);
            // Drain the input. Unread bytes would reset the connection, and the client would not receive the
            // close reason.
            let mut unread = [0; 1024];
            while stream.read(&mut unread).await.is_ok_and(|read| read > 0) {}
        };
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, closing).await;
    }
}

async fn open(stream: ChargedStream) -> WebSocketStream<ChargedStream> {
    let config = WebSocketConfig::default()
        .read_buffer_size(BUFFER_BYTES)
        .write_buffer_size(BUFFER_BYTES)
        .max_write_buffer_size(MAX_WRITE_BUFFER_BYTES)
        .max_message_size(Some(MESSAGE_BYTES_MAX))
        .max_frame_size(Some(MESSAGE_BYTES_MAX));
    WebSocketStream::from_raw_socket(stream, Role::Server, Some(config)).await
}

/// Returns the close frame for `outcome` (RFC 6455, section 7.4.1), or `None` if the client closed the socket
/// or disconnected.
fn close_frame(outcome: &Result<(), SocketError>) -> Option<CloseFrame> {
    let (code, reason) = match outcome {
        Ok(()) => (CloseCode::Away, "the broker is closing the connection".to_owned()),
        Err(SocketError::Protocol(error)) => (CloseCode::Protocol, error.to_string()),
        Err(SocketError::Utf8(_)) => (CloseCode::Invalid, "text message is not valid UTF-8".to_owned()),
        Err(SocketError::Capacity(_)) => {
            (CloseCode::Size, format!("message exceeds the limit of {MESSAGE_BYTES_MAX} bytes"))
        }
        Err(_) => return None,
    };
    Some(CloseFrame { code, reason: reason.into() })
}

/// Parses an ack token such as `orders/3@4711` into its partition and offset.
pub(crate) fn parse_ack(text: &str) -> Result<(TopicPartition, u64), HttpProblem> {
    let try_parse = || {
        let (partition, offset) = text.rsplit_once('@')?;
        let (topic, partition) = partition.rsplit_once('/')?;
        if topic.len() > TOPIC_NAME_LEN_MAX {
            return None;
        }
        let tp =
            TopicPartition { topic: topic.to_owned(), partition: PartitionIndex(partition.parse().ok()?) };
        Some((tp, offset.parse().ok()?))
    };
    try_parse().ok_or_else(|| {
        HttpProblem::invalid(
            "invalid ack token",
            "send the ack value exactly as delivered, such as orders/3@4711",
        )
    })
}

#[cfg(test)]
mod tests {
    use api::{ApiMetrics, ConnectionLimiter};
    use engine::runtime::MemoryBudget;
    use tokio::io::DuplexStream;
    use tokio::time::timeout;

    use super::*;

    /// Returns both ends of a connection that one queued message fills.
    async fn full_connection() -> (ServerWebSocket, WebSocketStream<DuplexStream>) {
        let (budget, metrics) = (MemoryBudget::default(), ApiMetrics::new(&mut Default::default()));
        let limiter = ConnectionLimiter::new(&Default::default(), &Default::default(), metrics, &budget);
        let in_flight = limiter.admit([127, 0, 0, 1].into()).unwrap().in_flight();
        let (client, server) = tokio::io::duplex(1000);
        let mut server = ServerWebSocket::new(Box::new(server), in_flight).await;
        server.queue(&response(2000));
        (server, WebSocketStream::from_raw_socket(client, Role::Client, None).await)
    }

    fn response(bytes: usize) -> ServerMessage {
        ServerMessage::CaughtUp { caught_up: true, id: Some("x".repeat(bytes)) }
    }

    /// Reads until `count` text messages have arrived, and returns the number of pongs among them.
    async fn read_messages(client: &mut WebSocketStream<DuplexStream>, mut count: usize) -> usize {
        let mut pongs = 0;
        while count > 0 {
            if client.next().await.unwrap().unwrap().is_pong() { pongs += 1 } else { count -= 1 }
        }
        pongs
    }

    #[tokio::test(start_paused = true)]
    async fn unread_pongs_are_bounded_and_do_not_hold_up_requests() {
        const PING: &[u8] = &[0; 100];
        let (mut server, mut client) = full_connection().await;
        for _ in 0..5 * MAX_WRITE_BUFFER_BYTES / PING.len() {
            client.send(Message::Ping(PING.into())).await.unwrap();
            let received = server.write_or_receive(WriteCompletion::Flushed, true).await.unwrap();
            assert!(received.unwrap().0.is_ping());
        }
        server.queue(&response(MAX_FRAME_BYTES));
        let (flushed, pongs) = tokio::join!(server.flush(), read_messages(&mut client, 2));
        flushed.unwrap();
        assert!(pongs <= MAX_WRITE_BUFFER_BYTES / PING.len(), "{pongs}");
    }

    #[tokio::test(start_paused = true)]
    async fn requests_wait_until_the_client_has_read_its_responses() {
        let (mut server, mut client) = full_connection().await;
        server.queue(&response(MAX_QUEUED_RESPONSE_BYTES));
        client.send(Message::text("request")).await.unwrap();
        let waiting = server.write_or_receive(WriteCompletion::Flushed, true);
        assert!(timeout(Duration::from_secs(60), waiting).await.is_err());

        tokio::join!(server.flush(), read_messages(&mut client, 2)).0.unwrap();
        server.queue(&response(2000));
        let received = server.write_or_receive(WriteCompletion::Flushed, true).await.unwrap();
        assert_eq!(received.unwrap().0, Message::text("request"));
    }
}
