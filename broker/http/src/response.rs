//! HTTP responses with buffered or streaming bodies.

use std::error::Error;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use http::{HeaderValue, Response, StatusCode, header};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::Frame;

pub(crate) const NDJSON: &str = "application/x-ndjson";
pub(crate) const OCTET_STREAM: &str = "application/octet-stream";

/// The response that a route handler returns.
pub type HttpResponse = Response<ResponseBody>;

/// The body of an [`HttpResponse`].
pub type ResponseBody = UnsyncBoxBody<Bytes, ResponseBodyStreamError>;

/// An error in the middle of a streaming body. The connection is aborted so that the client cannot mistake a
/// partial body for a complete one.
pub type ResponseBodyStreamError = Box<dyn Error + Send + Sync>;

/// Builds a response whose body is already in memory.
pub fn full_response(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> HttpResponse {
    build_response(
        status,
        content_type,
        Full::new(body.into()).map_err(|never| match never {}).boxed_unsync(),
    )
}

/// Builds a response from bytes that a client has stored. The API shares its origin with the console, so a
/// browser must neither render them as a page nor load them as a script or style sheet.
pub(crate) fn untrusted_response(body: Bytes) -> HttpResponse {
    let mut response = full_response(StatusCode::OK, OCTET_STREAM, body);
    for (name, value) in [
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CONTENT_DISPOSITION, "attachment"),
        (header::CONTENT_SECURITY_POLICY, "default-src 'none'; sandbox"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Builds a `304 Not Modified` response. It has no content type, which would replace that of the client's copy.
pub(crate) fn not_modified_response() -> HttpResponse {
    let mut response = full_response(StatusCode::NOT_MODIFIED, OCTET_STREAM, "");
    response.headers_mut().remove(header::CONTENT_TYPE);
    response
}

/// Builds a response with a streaming body. The next chunk is polled only after the client has read most of
/// the previous ones.
pub fn streaming_response(
    status: StatusCode,
    content_type: &'static str,
    chunks: BoxStream<'static, Result<Bytes, ResponseBodyStreamError>>,
) -> HttpResponse {
    build_response(
        status,
        content_type,
        StreamBody::new(chunks.map(|chunk| chunk.map(Frame::data))).boxed_unsync(),
    )
}

fn build_response(status: StatusCode, content_type: &'static str, body: ResponseBody) -> HttpResponse {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// Closes the connection after this response. Used when the request has not been read to its end.
pub(super) fn with_connection_close(mut response: HttpResponse) -> HttpResponse {
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}
