//! Reads and writes the messages of streams that carry records.
//!
//! tonic keeps a buffer of the largest message for as long as a stream is open, and does not charge it to the memory
//! budget. Here, every message has its own buffer. The middleware exchanges the bodies through extensions.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use api::{InFlightLimiter, InFlightRequestPermit, wait_for_request_capacity};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use prost::Message;
use tonic::body::Body;
use tonic::{Response, Status};

/// A compression flag and a length precede each message.
const PREFIX_BYTES: usize = 5;
/// A partially received message must make progress within this time, because it holds a part of the budget.
const READ_STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// An extension with a body that bypasses tonic's codec.
#[derive(Clone)]
pub(super) struct UnframedBody(Arc<Mutex<Option<Body>>>);

impl UnframedBody {
    pub(super) fn new(body: Body) -> Self {
        Self(Arc::new(Mutex::new(Some(body))))
    }

    pub(super) fn take(&self) -> Body {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take().unwrap_or_default()
    }
}

/// Returns a response that sends `messages`, up to the first error.
pub(super) fn stream_response<T: Message + 'static>(
    messages: impl Stream<Item = Result<T, Status>> + Send + 'static,
) -> Response<BoxStream<'static, Result<T, Status>>> {
    let frames = futures::stream::unfold(Some(messages.boxed()), |messages| async {
        let mut messages = messages?;
        let status = match messages.next().await.map(|message| encode(&message?)) {
            Some(Ok(message)) => return Some((Ok(Frame::data(message)), Some(messages))),
            Some(Err(status)) => status,
            None => Status::ok(""),
        };
        let mut trailers = http::HeaderMap::new();
        Some((status.add_header(&mut trailers).map(|()| Frame::trailers(trailers)), None))
    });
    let mut response = Response::new(futures::stream::empty().boxed());
    response.extensions_mut().insert(UnframedBody::new(Body::new(StreamBody::new(frames))));
    response
}

fn encode(message: &impl Message) -> Result<Bytes, Status> {
    let length = message.encoded_len();
    let mut buffer = BytesMut::with_capacity(PREFIX_BYTES + length);
    buffer.put_u8(0);
    buffer.put_u32(u32::try_from(length).map_err(|_| Status::internal("the response is too large"))?);
    message.encode(&mut buffer).map_err(|error| Status::internal(error.to_string()))?;
    Ok(buffer.freeze())
}

/// Reads the messages of a request. It reads no further while the memory budget is exhausted.
pub(super) struct MessageReader {
    body: Body,
    /// Received bytes that belong to no message yet.
    unread: Bytes,
    in_flight: InFlightLimiter,
    max_message_bytes: usize,
}

impl MessageReader {
    pub(super) fn new(body: Body, in_flight: InFlightLimiter, max_message_bytes: usize) -> Self {
        Self { body, unread: Bytes::new(), in_flight, max_message_bytes }
    }

    /// Returns each message with the permit for its bytes. An error ends the stream.
    pub(super) fn into_stream<T: Message + Default + 'static>(
        self,
    ) -> BoxStream<'static, Result<(T, InFlightRequestPermit), Status>> {
        let read =
            |mut reader: Self| async move { Ok(reader.next().await?.map(|message| (message, reader))) };
        futures::stream::try_unfold(self, read).boxed()
    }

    async fn next<T: Message + Default>(&mut self) -> Result<Option<(T, InFlightRequestPermit)>, Status> {
        if !self.fill().await? {
            return Ok(None);
        }
        let mut permit = self.in_flight.begin_message();
        let mut prefix = self.read(PREFIX_BYTES, &mut permit).await?;
        if prefix.get_u8() != 0 {
            return Err(Status::internal("the message is compressed, but the call has no grpc-encoding"));
        }
        let (length, limit) =
            (usize::try_from(prefix.get_u32()).unwrap_or(usize::MAX), self.max_message_bytes);
        if length > limit {
            return Err(Status::out_of_range(format!(
                "the message has {length} bytes, and the limit is {limit} (limits.message_bytes)"
            )));
        }
        let message = T::decode(self.read(length, &mut permit).await?);
        Ok(Some((message.map_err(|error| Status::internal(error.to_string()))?, permit)))
    }

    /// Copies the next `length` bytes. The permit grows with the bytes received, not with the declared length.
    async fn read(&mut self, length: usize, permit: &mut InFlightRequestPermit) -> Result<Bytes, Status> {
        let mut buffer = BytesMut::with_capacity(length);
        while buffer.len() < length {
            if self.unread.is_empty() {
                let filled = tokio::time::timeout(READ_STALL_TIMEOUT, self.fill()).await;
                if !filled.map_err(|_| Status::deadline_exceeded("timed out reading a message"))?? {
                    return Err(Status::internal("the stream ended in the middle of a message"));
                }
            }
            let count = self.unread.len().min(length - buffer.len());
            wait_for_request_capacity(|| permit.grow(count)).await?;
            buffer.put(self.unread.split_to(count));
        }
        Ok(buffer.freeze())
    }

    /// Waits until there are unread bytes. Returns false at the end of the body.
    async fn fill(&mut self) -> Result<bool, Status> {
        while self.unread.is_empty() {
            // An empty slice would keep the connection's read buffer alive.
            self.unread = Bytes::new();
            let Some(frame) = self.body.frame().await else { return Ok(false) };
            self.unread = frame?.into_data().unwrap_or_default();
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use api::{ApiMetrics, ConnectionLimiter};
    use engine::runtime::{MemoryBudget, MemoryUse};
    use tonic::Code;
    use wire::pb;

    use super::*;

    fn request(number: u64) -> pb::ProduceRequest {
        let batches = vec![7; usize::try_from(number * number).unwrap()].into();
        let partitions = vec![pb::PartitionProduce { batches, ..Default::default() }];
        pb::ProduceRequest { correlation_id: number, partitions, ..Default::default() }
    }

    /// Reads `bytes` from frames of `frame_bytes`.
    async fn read_all(bytes: &[u8], frame_bytes: usize) -> Vec<Result<pb::ProduceRequest, Code>> {
        let (budget, metrics) = (MemoryBudget::default(), ApiMetrics::new(&mut Default::default()));
        let limiter = ConnectionLimiter::new(&Default::default(), &Default::default(), metrics, &budget);
        let in_flight = limiter.admit([127, 0, 0, 1].into()).unwrap().in_flight();
        let frames = bytes
            .chunks(frame_bytes)
            .map(|chunk| Ok::<_, Status>(Frame::data(Bytes::copy_from_slice(chunk))));
        let body = Body::new(StreamBody::new(futures::stream::iter(Vec::from_iter(frames))));
        let messages = MessageReader::new(body, in_flight, 1_000).into_stream().map(|result| {
            let (message, _permit): (pb::ProduceRequest, _) = result.map_err(|status| status.code())?;
            assert_eq!(budget.used(MemoryUse::Requests), PREFIX_BYTES + message.encoded_len());
            Ok(message)
        });
        messages.collect().await
    }

    #[tokio::test]
    async fn messages_are_read_from_frames_of_every_size_and_a_truncated_one_is_an_error() {
        let requests = [request(3), pb::ProduceRequest::default(), request(12)];
        let bytes: Vec<u8> = requests.iter().flat_map(|request| encode(request).unwrap()).collect();
        let last_start = bytes.len() - encode(&requests[2]).unwrap().len();
        for size in 1..=bytes.len() {
            assert_eq!(read_all(&bytes, size).await, requests.clone().map(Ok));
            if size > last_start && size < bytes.len() {
                assert_eq!(read_all(&bytes[..size], 7).await[2..], [Err(Code::Internal)]);
            }
        }
    }

    #[tokio::test]
    async fn oversized_compressed_and_malformed_messages_end_the_stream() {
        assert_eq!(read_all(&[0, 255, 255, 255, 255, 0], 9).await, [Err(Code::OutOfRange)]);
        assert_eq!(read_all(&[1, 0, 0, 0, 0, 0, 0, 0, 0, 0], 9).await, [Err(Code::Internal)]);
        assert_eq!(read_all(&[0, 0, 0, 0, 1, 255], 9).await, [Err(Code::Internal)]);
    }
}
