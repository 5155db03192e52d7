//! The JSON messages of the WebSocket protocol, and the socket that carries them.
//!
//! ```text
//! broker: {"message": {…}, "ack": "orders/3@4711", "id": "orders~1f0c29d7:3-4712"}   {"caught_up": true, "id": "…"}   {"error": {…}}
//! broker: {"missed": {"topic": "orders", "partition": 3, "from": 17, "to": 4711}}
//! client: {"ack": "orders/3@4711"}   {"produce": {"topic": "orders", "value": "a cake"}, "id": 7}
//! broker: {"produced": {"topic": "orders", "partition": 3, "offset": 4712, …}, "id": 7}
//! ```

use std::task::{Context, Poll};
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

/// The server side of a WebSocket.
pub(crate) struct ServerWebSocket {
    stream: WebSocketStream<ChargedStream>,
    /// A fragmented message is only partly sent, so no other message may follow.
    is_mid_message: bool,
}

impl ServerWebSocket {
    pub(crate) async fn new(stream: BoxStream, in_flight: InFlightLimiter) -> Self {
        Self { stream: open(ChargedStream::new(stream, in_flight)).await, is_mid_message: false }
    }

    /// Returns the next message from the client with the permit for its bytes, or `None` once the socket is closed.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<Result<(Message, InFlightRequestPermit), SocketError>> {
        let next = std::future::poll_fn(|cx| match self.stream.poll_next_unpin(cx) {
            Poll::Pending if self.release_read_buffer(cx) => self.stream.poll_next_unpin(cx),
            polled => polled,
        });
        Some(next.await?.map(|message| (message, self.stream.get_mut().take_permit())))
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

    pub(crate) async fn send(&mut self, message: &ServerMessage) -> Result<(), SocketError> {
        self.feed(message).await?;
        self.flush().await
    }

    /// Like [`ServerWebSocket::send`], but the message may stay buffered until the next write or
    /// [`ServerWebSocket::flush`].
    ///
    /// # Cancel safety
    /// If the future is dropped in the middle of a fragmented message, nothing more can be sent.
    pub(crate) async fn feed(&mut self, message: &ServerMessage) -> Result<(), SocketError> {
        if self.is_mid_message {
            return Err(SocketError::AlreadyClosed);
        }
        let mut rest = Bytes::from(serde_json::to_vec(message).unwrap_or_default());
        let mut kind = Data::Text;
        while !rest.is_empty() {
            let chunk = rest.split_to(rest.len().min(MAX_FRAME_BYTES));
            let frame = Frame::message(chunk, OpCode::Data(kind), rest.is_empty());
            self.stream.feed(Message::Frame(frame)).await?;
            (kind, self.is_mid_message) = (Data::Continue, !rest.is_empty());
        }
        Ok(())
    }

    pub(crate) async fn flush(&mut self) -> Result<(), SocketError> {
        self.stream.flush().await
    }

    /// Sends a ping to check that the client is still connected.
    pub(crate) async fn ping(&mut self) -> Result<(), SocketError> {
        self.stream.send(Message::Ping(Bytes::new())).await
    }

    /// Sends the error in `outcome` to the client, if there is one.
    pub(crate) async fn report_error(&mut self, outcome: Result<(), HttpProblem>) -> Result<(), SocketError> {
        match outcome {
            Ok(()) => Ok(()),
            Err(problem) => self.send(&ServerMessage::failed(&problem, Value::Null)).await,
        }
    }

    /// Sends the results of the client's produce requests.
    pub(crate) async fn send_produce_results(
        &mut self,
        results: Vec<producer::ClientRecordWriteResult>,
    ) -> Result<(), SocketError> {
        for (id, written) in results {
            let response = match written {
                Ok(produced) => ServerMessage::Produced { produced, id },
                Err(problem) => ServerMessage::failed(&problem, id),
            };
            self.feed(&response).await?;
        }
        self.flush().await
    }

    /// Closes the socket with a close frame that gives the reason.
    pub(crate) async fn close(mut self, outcome: &Result<(), SocketError>) {
        let closing = async {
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
