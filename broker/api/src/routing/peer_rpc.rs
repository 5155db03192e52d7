//! Broker-to-broker RPCs, which let any broker serve a request on behalf of the whole cluster.
//!
//! | byte | content                       |
//! |------|-------------------------------|
//! | 0    | the RPC method number         |
//! | 1…   | the request, as protobuf      |
//!
//! A response is a status byte followed by a message: 0 for the method's response, or 1 for an `ErrorDetail`.
//! A broker that is too old to support a method rejects it with the text [`UNKNOWN_METHOD_ERROR`].
//!
//! An RPC is one [`PeerMethod`] constant and one handler in the `register` function beside it. The golden test
//! in `cluster/api_setup.rs` lists the numbers in use. Brokers of different versions exchange these messages,
//! so numbers and encodings must never change.

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use engine::raft::PeerRpcError;
use futures::future::{BoxFuture, FutureExt as _, ready};
use prost::Message;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::BrokerId;
use wire::pb;

use crate::access::response_memory::ResponseMemory;
use crate::routing::RoutingLayer;

/// The ID of this service in the peer RPC protocol.
pub(crate) const PEER_SERVICE_ID: u8 = 2;
/// Default timeout of an RPC to another broker. The caller's deadline applies if it is earlier.
pub(crate) const PEER_RPC_TIMEOUT: Duration = Duration::from_secs(3);

const STATUS_OK: u8 = 0;
const STATUS_ERROR: u8 = 1;
/// The exact error text that released brokers send for an unknown method. It must not change.
pub(crate) const UNKNOWN_METHOD_ERROR: &str = "this broker does not know the question";

/// The declaration of an RPC: its number, its connection and its message types.
pub(crate) struct PeerMethod<Request, Response> {
    number: u8,
    connection: PeerConnection,
    messages: PhantomData<fn(Request) -> Response>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum PeerConnection {
    Control,
    Bulk,
    /// The bulk connection, with a timeout that measures progress.
    Transfer,
}

impl<Request, Response> PeerMethod<Request, Response> {
    /// A method with small messages, which share a connection with Raft votes and heartbeats.
    pub(crate) const fn control(number: u8) -> Self {
        Self { number, connection: PeerConnection::Control, messages: PhantomData }
    }

    /// A method whose messages carry records or grow with the cluster, and so could delay heartbeats.
    pub(crate) const fn bulk(number: u8) -> Self {
        Self { number, connection: PeerConnection::Bulk, messages: PhantomData }
    }

    /// A method whose response has so many records that it may take longer than its timeout on a slow link.
    pub(crate) const fn transfer(number: u8) -> Self {
        Self { number, connection: PeerConnection::Transfer, messages: PhantomData }
    }
}

/// The reason why a handler has no response message.
pub(crate) enum PeerHandlerError {
    /// The caller receives this error as the response.
    Failed(ApiError),
    /// The caller receives [`PeerRpcError::Rejected`].
    Malformed(String),
}

impl From<ApiError> for PeerHandlerError {
    fn from(error: ApiError) -> Self {
        Self::Failed(error)
    }
}

pub(crate) fn malformed_request(reason: impl ToString) -> PeerHandlerError {
    PeerHandlerError::Malformed(reason.to_string())
}

/// The number, the connection and the name of the request type.
type MethodSignature = (u8, PeerConnection, &'static str);
type UntypedHandler<Layer> =
    Box<dyn Fn(Layer, Bytes) -> BoxFuture<'static, Result<Bytes, String>> + Send + Sync>;

/// The RPC handlers of a layer, by method number.
pub(crate) struct PeerHandlers<Layer>(BTreeMap<u8, (MethodSignature, UntypedHandler<Layer>)>);

impl<Layer: 'static> PeerHandlers<Layer> {
    pub(crate) fn new(register: fn(&mut Self)) -> Self {
        let mut handlers = Self(BTreeMap::new());
        register(&mut handlers);
        handlers
    }

    /// Adds the handler of a method. Panics if the method's number is in use.
    pub(crate) fn add<Request: Message + Default + 'static, Response: Message + 'static, Reply>(
        &mut self,
        method: PeerMethod<Request, Response>,
        handler: impl Fn(Layer, Request) -> Reply + Send + Sync + 'static,
    ) where
        Reply: Future<Output = Result<Response, PeerHandlerError>> + Send + 'static,
    {
        let untyped = move |layer: Layer, body: Bytes| match Request::decode(body) {
            Ok(request) => handler(layer, request).map(encode).boxed(),
            Err(error) => ready(Err(error.to_string())).boxed(),
        };
        self.insert((method.number, method.connection, std::any::type_name::<Request>()), Box::new(untyped));
    }

    /// Like [`PeerHandlers::add`], for a handler that has charged its records to the memory that it returns. They stay
    /// charged until the response is sent.
    pub(crate) fn add_read<Request: Message + Default + 'static, Response: Message + 'static, Reply>(
        &mut self,
        method: PeerMethod<Request, Response>,
        handler: impl Fn(Layer, Request) -> Reply + Send + Sync + 'static,
    ) where
        Reply: Future<Output = (Result<Response, PeerHandlerError>, ResponseMemory)> + Send + 'static,
    {
        let attach = |(response, memory): (_, ResponseMemory)| Ok(memory.attach(encode(response)?));
        let untyped = move |layer: Layer, body: Bytes| match Request::decode(body) {
            Ok(request) => handler(layer, request).map(attach).boxed(),
            Err(error) => ready(Err(error.to_string())).boxed(),
        };
        self.insert((method.number, method.connection, std::any::type_name::<Request>()), Box::new(untyped));
    }

    /// Adds the handlers of the lower layer that `select` returns. Panics if one of their numbers is in use.
    pub(crate) fn nest<Lower: 'static>(
        &mut self,
        register: fn(&mut PeerHandlers<Lower>),
        select: fn(Layer) -> Lower,
    ) {
        for (signature, handler) in PeerHandlers::new(register).0.into_values() {
            self.insert(signature, Box::new(move |layer, body| handler(select(layer), body)));
        }
    }

    fn insert(&mut self, signature: MethodSignature, handler: UntypedHandler<Layer>) {
        let previous = self.0.insert(signature.0, (signature, handler));
        assert!(previous.is_none(), "two peer RPC methods have the number {}", signature.0);
    }

    pub(crate) async fn dispatch(&self, layer: Layer, body: Bytes) -> Result<Bytes, String> {
        let number = body.first().ok_or("the request is empty")?;
        let (_, handler) = self.0.get(number).ok_or(UNKNOWN_METHOD_ERROR)?;
        handler(layer, body.slice(1..)).await
    }
}

fn encode<M: Message>(response: Result<M, PeerHandlerError>) -> Result<Bytes, String> {
    match response {
        Ok(message) => Ok(encode_tagged(STATUS_OK, &message)),
        Err(PeerHandlerError::Failed(error)) => {
            Ok(encode_tagged(STATUS_ERROR, &pb::ErrorDetail::from(error)))
        }
        Err(PeerHandlerError::Malformed(reason)) => Err(reason),
    }
}

/// Encodes a message, prefixed with a method or status byte.
fn encode_tagged(tag: u8, message: &impl Message) -> Bytes {
    let mut out = BytesMut::with_capacity(1 + message.encoded_len());
    out.put_u8(tag);
    // Encoding cannot fail, because the buffer grows as needed.
    let _ = message.encode(&mut out);
    out.freeze()
}

fn decode<M: Message + Default>(mut body: Bytes) -> Result<M, ApiError> {
    if body.is_empty() {
        return Err(malformed_response());
    }
    match body.split_to(1).first().copied() {
        Some(STATUS_OK) => M::decode(body).map_err(|_| malformed_response()),
        Some(STATUS_ERROR) => Err(pb::ErrorDetail::decode(body).map_err(|_| malformed_response())?.into()),
        _ => Err(malformed_response()),
    }
}

impl RoutingLayer {
    /// Calls another broker, and waits until the deadline or for [`PEER_RPC_TIMEOUT`], whichever is earlier.
    pub(crate) async fn call_peer<Request: Message, Response: Message + Default>(
        &self,
        broker: BrokerId,
        method: PeerMethod<Request, Response>,
        request: &Request,
        deadline: Instant,
    ) -> Result<Response, ApiError> {
        let remaining = deadline.saturating_duration_since(Instant::now());
        self.call_peer_with_timeout(broker, method, request, remaining.min(PEER_RPC_TIMEOUT)).await
    }

    pub(crate) async fn call_peer_with_timeout<Request: Message, Response: Message + Default>(
        &self,
        broker: BrokerId,
        method: PeerMethod<Request, Response>,
        request: &Request,
        timeout: Duration,
    ) -> Result<Response, ApiError> {
        self.try_call_peer(broker, method, request, timeout)
            .await
            .map_err(|error| map_peer_error(broker, &error))?
    }

    /// Calls another broker. The outer error is a transport failure, and the inner result is the broker's
    /// response.
    pub(crate) async fn try_call_peer<Request: Message, Response: Message + Default>(
        &self,
        broker: BrokerId,
        method: PeerMethod<Request, Response>,
        request: &Request,
        timeout: Duration,
    ) -> Result<Result<Response, ApiError>, PeerRpcError> {
        let (peers, body) = (self.access.deps().groups.peers(), encode_tagged(method.number, request));
        Ok(decode(match method.connection {
            PeerConnection::Control => peers.call(broker, PEER_SERVICE_ID, body, timeout).await?,
            PeerConnection::Bulk => peers.call_bulk(broker, PEER_SERVICE_ID, body, timeout).await?,
            PeerConnection::Transfer => peers.transfer(broker, PEER_SERVICE_ID, body, timeout).await?,
        }))
    }
}

/// Maps `OutcomeUnknown` to `Unavailable` for read requests, which have no effect whose outcome could be
/// unknown.
pub(crate) fn map_read_error(error: ApiError) -> ApiError {
    if error.code != ErrorCode::OutcomeUnknown {
        return error;
    }
    ApiError { code: ErrorCode::Unavailable, ..error }
}

pub(crate) fn malformed_response() -> ApiError {
    ApiError::new(ErrorCode::Internal, "failed to decode the response from another broker")
}

pub(crate) fn map_peer_error(broker: BrokerId, error: &PeerRpcError) -> ApiError {
    if *error == PeerRpcError::Rejected(UNKNOWN_METHOD_ERROR.to_owned()) {
        let message =
            format!("broker {broker} runs an older version that does not support this forwarded request");
        return ApiError::new(ErrorCode::Unavailable, message).hint(
            "retry once all brokers are upgraded, or send the request directly to the partition leader",
        );
    }
    let message = format!("broker {broker} did not respond");
    let code = match error {
        PeerRpcError::Timeout(_) => ErrorCode::OutcomeUnknown,
        _ => ErrorCode::Unavailable,
    };
    ApiError::new(code, message).reason(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    impl<Layer> PeerHandlers<Layer> {
        pub(crate) fn methods(&self) -> impl Iterator<Item = MethodSignature> {
            self.0.values().map(|(signature, _)| *signature)
        }
    }

    const ADD: PeerMethod<u32, u32> = PeerMethod::control(7);

    fn register(handlers: &mut PeerHandlers<u32>) {
        handlers.add(ADD, |base, number| async move {
            base.checked_add(number).ok_or_else(|| malformed_request("overflow"))
        });
    }

    #[tokio::test]
    async fn requests_reach_their_layer_and_invalid_requests_are_rejected() {
        let handlers = PeerHandlers::<u8>::new(|handlers| handlers.nest(register, u32::from));
        let dispatch = |body: &'static [u8]| handlers.dispatch(2, Bytes::from_static(body));
        assert_eq!(dispatch(&[7, 8, 3]).await.unwrap(), vec![0_u8, 8, 5]);
        assert_eq!(dispatch(&[7, 8, 255, 255, 255, 255, 15]).await.unwrap_err(), "overflow");
        assert!(dispatch(&[7, 8]).await.unwrap_err().contains("decode"));
        assert_eq!(dispatch(&[9]).await.unwrap_err(), "this broker does not know the question");
        assert_eq!(dispatch(&[]).await.unwrap_err(), "the request is empty");
    }

    #[test]
    #[should_panic(expected = "two peer RPC methods have the number 7")]
    fn number_of_another_layer_is_rejected() {
        PeerHandlers::new(register).nest(register, |base| base);
    }

    #[test]
    fn responses_round_trip_and_malformed_bytes_are_rejected() {
        let response = pb::TransferLeaderResponse { leader: 2, leader_epoch: 9 };
        assert_eq!(decode::<pb::TransferLeaderResponse>(encode(Ok(response)).unwrap()), Ok(response));
        let error = ApiError::new(ErrorCode::NoLeader, "no leader");
        let failed = encode::<pb::TransferLeaderResponse>(Err(error.clone().into())).unwrap();
        assert_eq!(decode::<pb::TransferLeaderResponse>(failed), Err(error));
        for garbage in [&b""[..], b"\x00\xff\xff\xff", b"\x01\xff", b"\x07abc"] {
            let decoded = decode::<pb::TransferLeaderResponse>(Bytes::copy_from_slice(garbage));
            assert_eq!(decoded.expect_err("garbage").code, ErrorCode::Internal, "{garbage:?}");
        }
    }
}
