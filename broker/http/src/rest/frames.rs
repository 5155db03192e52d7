//! What goes over a WebSocket, all of it as JSON.
//!
//! ```text
//! broker: {"message": {…}, "ack": "orders/3@4711", "id": "orders~1f0c29d7:3-4712"}   {"caught_up": true, "id": "…"}   {"error": {…}}
//! broker: {"missed": {"topic": "orders", "partition": 3, "from": 17, "to": 4711}}
//! client: {"ack": "orders/3@4711"}   {"produce": {"topic": "orders", "value": "a cake"}, "id": 7}
//! broker: {"produced": {"topic": "orders", "partition": 3, "offset": 4712, …}, "id": 7}
//! ```

use std::time::Duration;

use bytes::Bytes;
use engine::runtime::BoxStream;
use futures::{SinkExt as _, StreamExt as _};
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

use super::messages::{NewMessage, Written};
use super::reader::Missed;
use super::record::RecordDocument;
use super::writes;
use crate::problem::{Problem, ProblemDocument};

/// Size of a buffer; each open socket has two.
const BUFFER: usize = 4 << 10;
/// Longer texts go in several frames: a socket keeps room for its largest frame until it ends.
const FRAME_BYTES: usize = 32 << 10;
/// Time for a client to take the farewell.
const CLOSED_WITHIN: Duration = Duration::from_secs(1);

/// What the broker sends over a socket.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "FromBroker")]
#[serde(untagged)]
pub(super) enum FromBroker {
    /// A message.
    Delivery {
        /// The message.
        message: Box<RecordDocument>,
        /// What acknowledges it, and all before it in its partition.
        ack: String,
        /// Where to go on behind it. Where many partitions are read, only some messages have one, and in a group, which remembers
        /// that itself, none.
        #[serde(skip_serializing_if = "Option::is_none")]
        id: Option<String>,
    },
    /// Messages were removed before they were read; the next ones follow.
    Missed {
        /// Which.
        missed: Missed,
    },
    /// All that there was has been sent.
    CaughtUp {
        /// True.
        caught_up: bool,
        /// Where to go on, also if no message came yet; not in a group.
        #[serde(skip_serializing_if = "Option::is_none")]
        id: Option<String>,
    },
    /// A message of the client was written.
    Produced {
        /// Where.
        produced: Written,
        /// As the client sent it.
        id: Value,
    },
    /// Something went wrong; the socket stays open if it can.
    Failed {
        /// What.
        error: Box<ProblemDocument>,
        /// As the client sent it, if this is about what the client said.
        #[serde(skip_serializing_if = "Value::is_null")]
        id: Value,
    },
}

/// What the client sends.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct FromClient {
    pub(super) ack: Option<String>,
    pub(super) produce: Option<NewMessage>,
    #[serde(default)]
    pub(super) id: Value,
}

/// The name of what the client sends, also if nothing else of it can be read.
#[derive(Deserialize)]
pub(super) struct Named {
    #[serde(default)]
    pub(super) id: Value,
}

impl FromBroker {
    pub(super) fn failed(problem: &Problem, id: Value) -> Self {
        Self::Failed { error: Box::new(problem.document()), id }
    }
}

/// The broker's side of a socket.
pub(super) struct Socket {
    stream: WebSocketStream<BoxStream>,
    /// A text has begun and not ended: none may follow it.
    is_midway: bool,
}

impl Socket {
    pub(super) async fn new(stream: BoxStream) -> Self {
        let config = WebSocketConfig::default()
            .read_buffer_size(BUFFER)
            .write_buffer_size(BUFFER)
            .max_message_size(Some(MESSAGE_BYTES_MAX))
            .max_frame_size(Some(MESSAGE_BYTES_MAX));
        let stream = WebSocketStream::from_raw_socket(stream, Role::Server, Some(config)).await;
        Self { stream, is_midway: false }
    }

    /// What the client says next; `None` at the end.
    ///
    /// # Cancel safety
    /// Safe.
    pub(super) async fn next(&mut self) -> Option<Result<Message, SocketError>> {
        self.stream.next().await
    }

    pub(super) async fn send(&mut self, what: &FromBroker) -> Result<(), SocketError> {
        self.feed(what).await?;
        self.flush().await
    }

    /// As [`Socket::send`], but it may wait for what comes next, or for [`Socket::flush`].
    ///
    /// # Cancel safety
    /// If it is dropped in the middle of a long text, nothing more can be sent.
    pub(super) async fn feed(&mut self, what: &FromBroker) -> Result<(), SocketError> {
        if self.is_midway {
            return Err(SocketError::AlreadyClosed);
        }
        let mut rest = Bytes::from(serde_json::to_vec(what).unwrap_or_default());
        let mut kind = Data::Text;
        while !rest.is_empty() {
            let piece = rest.split_to(rest.len().min(FRAME_BYTES));
            let frame = Frame::message(piece, OpCode::Data(kind), rest.is_empty());
            self.stream.feed(Message::Frame(frame)).await?;
            (kind, self.is_midway) = (Data::Continue, !rest.is_empty());
        }
        Ok(())
    }

    pub(super) async fn flush(&mut self) -> Result<(), SocketError> {
        self.stream.flush().await
    }

    /// Asks the client whether it is there.
    pub(super) async fn ping(&mut self) -> Result<(), SocketError> {
        self.stream.send(Message::Ping(Bytes::new())).await
    }

    /// Tells the client what went wrong, if anything did.
    pub(super) async fn tell(&mut self, outcome: Result<(), Problem>) -> Result<(), SocketError> {
        match outcome {
            Ok(()) => Ok(()),
            Err(problem) => self.send(&FromBroker::failed(&problem, Value::Null)).await,
        }
    }

    /// Says what became of the client's messages.
    pub(super) async fn answer(&mut self, answers: Vec<writes::Answer>) -> Result<(), SocketError> {
        for (id, written) in answers {
            let answer = match written {
                Ok(produced) => FromBroker::Produced { produced, id },
                Err(problem) => FromBroker::failed(&problem, id),
            };
            self.feed(&answer).await?;
        }
        self.flush().await
    }

    /// Ends it, and says why.
    pub(super) async fn close(mut self, ended: &Result<(), SocketError>) {
        let closing = async {
            // The client may be gone. If it said farewell first, this side has its answer ready, and only sends it.
            drop(self.stream.close(farewell(ended)).await);
            drop(self.stream.flush().await);
            let mut stream = self.stream.into_inner();
            drop(stream.shutdown().await);
            // Unread bytes would reset the connection, and the client would not hear why it ends.
            let mut unread = [0; 1024];
            while stream.read(&mut unread).await.is_ok_and(|read| read > 0) {}
        };
        let _ = tokio::time::timeout(CLOSED_WITHIN, closing).await;
    }
}

/// What ends the socket, by the codes of RFC 6455, section 7.4.1; `None` if the client knows it, or is gone.
fn farewell(ended: &Result<(), SocketError>) -> Option<CloseFrame> {
    let (code, reason) = match ended {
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

/// `orders/3@4711`.
pub(super) fn acknowledged(text: &str) -> Result<(TopicPartition, u64), Problem> {
    let read = || {
        let (partition, offset) = text.rsplit_once('@')?;
        let (topic, partition) = partition.rsplit_once('/')?;
        if topic.len() > TOPIC_NAME_LEN_MAX {
            return None;
        }
        let of =
            TopicPartition { topic: topic.to_owned(), partition: PartitionIndex(partition.parse().ok()?) };
        Some((of, offset.parse().ok()?))
    };
    read().ok_or_else(|| {
        Problem::invalid(
            "invalid ack token",
            "send the ack value exactly as delivered, such as orders/3@4711",
        )
    })
}
