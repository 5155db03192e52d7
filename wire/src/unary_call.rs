//! Runs all unary gRPC calls through one instantiation of tonic's framing, compression and status code, which
//! would otherwise be compiled for each of more than a hundred methods. `build.rs` makes the generated clients
//! and servers call this module.

use std::pin::Pin;

use bytes::{Buf as _, Bytes};
use prost::Message;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::{Body, BoxFuture, StdError, http};
use tonic::server::UnaryService;
use tonic::{Request, Response, Status, client, server};

use crate::codec::encode_message;

type EncodeFn = dyn FnOnce(&mut EncodeBuf<'_>) -> Result<(), Status> + Send + Sync;

/// Like [`client::Grpc::unary`].
pub(crate) async fn send<S, Q, R>(
    grpc: &mut client::Grpc<S>,
    request: Request<Q>,
    path: http::uri::PathAndQuery,
    codec: UntypedCodec,
) -> Result<Response<R>, Status>
where
    S: client::GrpcService<tonic::body::Body>,
    S::ResponseBody: Body<Error: Into<StdError>> + Send + 'static,
    Q: Message + 'static,
    R: Message + Default,
{
    let response = grpc.unary(request.map(OutgoingMessage::new), path, codec).await?;
    let (metadata, message, extensions) = response.into_parts();
    Ok(Response::from_parts(metadata, message.decode()?, extensions))
}

/// Like [`server::Grpc::unary`].
pub(crate) fn serve<B>(
    grpc: &mut server::Grpc<UntypedCodec>,
    method: UntypedMethod,
    request: http::Request<B>,
) -> Pin<Box<dyn Future<Output = http::Response<tonic::body::Body>> + Send + '_>>
where
    B: Body<Error: Into<StdError> + Send> + Send + 'static,
{
    Box::pin(grpc.unary(method, request))
}

/// Adapts a method of a generated server for [`serve`].
pub(crate) fn untyped<S, Q>(mut method: S) -> UntypedMethod
where
    S: UnaryService<Q, Response: Message + 'static, Future: Send + 'static> + Send + 'static,
    Q: Message + Default,
{
    UntypedMethod(Box::new(move |request| {
        let (metadata, extensions, message) = request.into_parts();
        let response = method.call(Request::from_parts(metadata, extensions, message.decode()?));
        Ok(Box::pin(async move { Ok(response.await?.map(OutgoingMessage::new)) }))
    }))
}

type ResponseFuture = BoxFuture<Response<OutgoingMessage>, Status>;

/// A server method that decodes its own request.
pub(crate) struct UntypedMethod(
    Box<dyn FnMut(Request<IncomingMessage>) -> Result<ResponseFuture, Status> + Send>,
);

impl UnaryService<IncomingMessage> for UntypedMethod {
    type Response = OutgoingMessage;
    type Future = ResponseFuture;

    fn call(&mut self, request: Request<IncomingMessage>) -> ResponseFuture {
        self.0(request).unwrap_or_else(|status| Box::pin(std::future::ready(Err(status))))
    }
}

/// A message of any type, which is encoded directly into tonic's buffer.
pub(crate) struct OutgoingMessage(Box<EncodeFn>);

impl OutgoingMessage {
    fn new(message: impl Message + 'static) -> Self {
        Self(Box::new(move |buf| encode_message(&message, buf)))
    }
}

/// A message that is not decoded yet. It shares tonic's buffer.
pub(crate) struct IncomingMessage(Bytes);

impl IncomingMessage {
    fn decode<T: Message + Default>(self) -> Result<T, Status> {
        T::decode(self.0).map_err(|error| Status::internal(error.to_string()))
    }
}

/// The codec of all unary calls.
pub(crate) struct UntypedCodec;

impl Codec for UntypedCodec {
    type Encode = OutgoingMessage;
    type Decode = IncomingMessage;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for UntypedCodec {
    type Item = OutgoingMessage;
    type Error = Status;

    fn encode(&mut self, message: OutgoingMessage, buf: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.0(buf)
    }
}

impl Decoder for UntypedCodec {
    type Item = IncomingMessage;
    type Error = Status;

    fn decode(&mut self, buf: &mut DecodeBuf<'_>) -> Result<Option<IncomingMessage>, Status> {
        Ok(Some(IncomingMessage(buf.copy_to_bytes(buf.remaining()))))
    }
}
