//! HTTP responses with buffered or streaming bodies.

use std::error::Error;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use http::{HeaderValue, Response, StatusCode, header};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::Frame;

/// The response that a route handler returns.
pub type Answer = Response<AnswerBody>;

/// The body of an [`HttpResponse`].
pub type AnswerBody = UnsyncBoxBody<Bytes, Interrupted>;

/// An error in the middle of a streaming body. The connection is aborted so that the client cannot mistake a
/// partial body for a complete one.
pub type Interrupted = Box<dyn Error + Send + Sync>;

/// Builds a response whose body is already in memory.
pub fn whole(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Answer {
    answer(status, content_type, Full::new(body.into()).map_err(|never| match never {}).boxed_unsync())
}

/// Builds a response with a streaming body. The next chunk is polled only after the client has read most of
/// the previous ones.
pub fn streamed(
    status: StatusCode,
    content_type: &'static str,
    pieces: BoxStream<'static, Result<Bytes, Interrupted>>,
) -> Answer {
    answer(status, content_type, StreamBody::new(pieces.map(|piece| piece.map(Frame::data))).boxed_unsync())
}

fn answer(status: StatusCode, content_type: &'static str, body: AnswerBody) -> Answer {
    let mut answer = Response::new(body);
    *answer.status_mut() = status;
    let headers = answer.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    answer
}

/// Closes the connection after this response. Used when the request has not been read to its end.
pub(super) fn close(mut answer: Answer) -> Answer {
    answer.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    answer
}
