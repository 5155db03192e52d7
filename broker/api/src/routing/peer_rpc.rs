//! Broker-to-broker RPCs, which let any broker serve a request on behalf of the whole cluster.
//!
//! | byte | content                       |
//! |------|-------------------------------|
//! | 0    | the RPC method number         |
//! | 1…   | the request, as protobuf      |
//!
//! | method | messages                                                                   |
//! |--------|----------------------------------------------------------------------------|
//! | 1      | `DescribePartitions` of `altair.v1.Admin`                                  |
//! | 2      | `TransferLeader` of `altair.v1.Admin`                                      |
//! | 3      | `altair.internal.v1.Bounds`: partition offsets                             |
//! | 4      | `altair.internal.v1.Word`: a broker's status                               |
//! | 5      | `Produce` of `altair.v1.Broker`, for one partition                         |
//! | 6      | `Fetch` of `altair.v1.Broker`                                              |
//! | 7      | `ListOffsets` of `altair.v1.Broker`                                        |
//! | 8      | `altair.internal.v1.Traffic`                                               |
//! | 9      | `altair.internal.v1.Health`                                                |
//! | 10     | `Receive` of `altair.v1.Queues`                                            |
//! | 11     | `Receive` of `altair.v1.Queues`; returns empty once records are available  |
//! | 12     | `Settle` of `altair.v1.Queues`                                             |
//! | 13     | `altair.internal.v1.QueueStanding`                                         |
//! | 14     | `altair.internal.v1.QueueSoon`                                             |
//! | 15     | `altair.internal.v1.QueueMark`                                             |
//! | 16     | `altair.internal.v1.Load`                                                  |
//! | 17     | `altair.internal.v1.Inspection`: settings, metrics and log                 |
//! | 18     | `CompactTopic` of `altair.v1.Admin`                                        |
//! | 19     | `altair.internal.v1.Facts`: the input for `explain`                        |
//! | 20     | `altair.internal.v1.Ping`                                                  |
//! | 21     | `altair.internal.v1.Hour`: time series of the last hour                    |
//! | 22     | `CountExpiredRequest` of `records::topics::data_loss_estimate`                             |
//! | 30     | `ForwardedGetKey` of `records::rpc`                                        |
//! | 31     | `ForwardedPutKey` of `records::rpc`                                        |
//! | 40     | `EncryptionStatus` of `altair.v1.Admin`; responds with `BrokerEncryption`  |
//! | 41     | `RotateEncryptionKeys` of `altair.v1.Admin`; responds likewise             |
//! | 50     | `ReportRequest` of `mirrors::rpc`                                          |
//! | 76     | `LIST_MEMBERS` of `queues::rpc`: the share consumers of a queue            |
//!
//! A response is a status byte followed by a message: 0 for the method's response, or 1 for an `ErrorDetail`.
//! A broker that is too old to support a method rejects it with the text [`UNKNOWN_METHOD_ERROR`].
//!
//! Only this module and the `rpc` module of each layer use these messages. Brokers of different versions
//! exchange them, so their encoding must never change.

use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use engine::raft::PeerRpcError;
use prost::Message;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::BrokerId;
use wire::pb;

use crate::routing::RoutingLayer;

/// The ID of this service in the peer RPC protocol.
pub(crate) const PEER_SERVICE_ID: u8 = 2;
/// Default timeout of an RPC to another broker. The caller's deadline applies if it is earlier.
pub(crate) const PEER_RPC_TIMEOUT: Duration = Duration::from_secs(3);

const STATUS_OK: u8 = 0;
const STATUS_ERROR: u8 = 1;
/// The exact error text that released brokers send for an unknown method. It must not change.
pub(crate) const UNKNOWN_METHOD_ERROR: &str = "this broker does not know the question";

pub(crate) fn encode<M: Message>(response: Result<M, ApiError>) -> Bytes {
    match response {
        Ok(message) => encode_tagged(STATUS_OK, &message),
        Err(error) => encode_tagged(STATUS_ERROR, &pb::ErrorDetail::from(error)),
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

pub(crate) fn decode<M: Message + Default>(mut body: Bytes) -> Result<M, ApiError> {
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
    pub(crate) async fn call_peer<M: Message + Default>(
        &self,
        broker: BrokerId,
        method: u8,
        request: &impl Message,
        deadline: Instant,
    ) -> Result<M, ApiError> {
        let remaining = deadline.saturating_duration_since(Instant::now());
        self.call_peer_with_timeout(broker, method, request, remaining.min(PEER_RPC_TIMEOUT)).await
    }

    pub(crate) async fn call_peer_with_timeout<M: Message + Default>(
        &self,
        broker: BrokerId,
        method: u8,
        request: &impl Message,
        timeout: Duration,
    ) -> Result<M, ApiError> {
        self.try_call_peer(broker, method, request, timeout)
            .await
            .map_err(|error| map_peer_error(broker, &error))?
    }

    /// Calls another broker. The outer error is a transport failure, and the inner result is the broker's
    /// response.
    pub(crate) async fn try_call_peer<M: Message + Default>(
        &self,
        broker: BrokerId,
        method: u8,
        request: &impl Message,
        timeout: Duration,
    ) -> Result<Result<M, ApiError>, PeerRpcError> {
        let response = self
            .access
            .deps()
            .groups
            .peers()
            .call(broker, PEER_SERVICE_ID, encode_tagged(method, request), timeout)
            .await?;
        Ok(decode(response))
    }
}

/// RPCs that carry records use a separate connection, so that they do not delay Raft votes and heartbeats.
impl RoutingLayer {
    pub(crate) async fn call_peer_bulk<M: Message + Default>(
        &self,
        broker: BrokerId,
        method: u8,
        request: &impl Message,
        timeout: Duration,
    ) -> Result<M, ApiError> {
        let peers = self.access.deps().groups.peers();
        let response =
            peers.call_bulk(broker, PEER_SERVICE_ID, encode_tagged(method, request), timeout).await;
        decode(response.map_err(|error| map_peer_error(broker, &error))?)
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

    #[test]
    fn responses_round_trip_and_malformed_bytes_are_rejected() {
        let response = pb::TransferLeaderResponse { leader: 2, leader_epoch: 9 };
        assert_eq!(decode::<pb::TransferLeaderResponse>(encode(Ok(response))), Ok(response));
        let error = ApiError::new(ErrorCode::NoLeader, "no leader");
        let failed = encode::<pb::TransferLeaderResponse>(Err(error.clone()));
        assert_eq!(decode::<pb::TransferLeaderResponse>(failed), Err(error));
        for garbage in [&b""[..], b"\x00\xff\xff\xff", b"\x01\xff", b"\x07abc"] {
            let decoded = decode::<pb::TransferLeaderResponse>(Bytes::copy_from_slice(garbage));
            assert_eq!(decoded.expect_err("garbage").code, ErrorCode::Internal, "{garbage:?}");
        }
    }
}
