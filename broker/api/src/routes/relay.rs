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
//! | 22     | `CountExpired` of `records::topics::data_loss`                             |
//!
//! A response is a status byte followed by a message: 0 for the method's response, or 1 for an `ErrorDetail`.
//! A broker that is too old to support a method rejects it with the text [`UNKNOWN_METHOD_ERROR`].
//!
//! Only this module and the `rpc` module of each layer use these messages. Brokers of different versions
//! exchange them, so their encoding must never change.

use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use engine::raft::PeerError;
use prost::Message;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::BrokerId;
use wire::pb;

use crate::routes::Routes;

/// The ID of this service in the peer RPC protocol.
pub(crate) const SERVICE: u8 = 2;
/// Default timeout of an RPC to another broker. The caller's deadline applies if it is earlier.
pub(crate) const ANSWER_WITHIN: Duration = Duration::from_secs(3);

const GOOD: u8 = 0;
const FAILED: u8 = 1;
/// The exact error text that released brokers send for an unknown method. It must not change.
pub(crate) const UNKNOWN_QUESTION: &str = "this broker does not know the question";

pub(crate) fn encode<M: Message>(answer: Result<M, ApiError>) -> Bytes {
    match answer {
        Ok(message) => behind(GOOD, &message),
        Err(error) => behind(FAILED, &pb::ErrorDetail::from(error)),
    }
}

/// Encodes a message, prefixed with a method or status byte.
fn behind(what: u8, message: &impl Message) -> Bytes {
    let mut out = BytesMut::with_capacity(1 + message.encoded_len());
    out.put_u8(what);
    // Encoding cannot fail, because the buffer grows as needed.
    let _ = message.encode(&mut out);
    out.freeze()
}

pub(crate) fn decode<M: Message + Default>(mut body: Bytes) -> Result<M, ApiError> {
    if body.is_empty() {
        return Err(damaged());
    }
    match body.split_to(1).first().copied() {
        Some(GOOD) => M::decode(body).map_err(|_| damaged()),
        Some(FAILED) => Err(pb::ErrorDetail::decode(body).map_err(|_| damaged())?.into()),
        _ => Err(damaged()),
    }
}

impl Routes {
    pub(crate) async fn ask<M: Message + Default>(
        &self,
        broker: BrokerId,
        question: u8,
        request: &impl Message,
        deadline: Instant,
    ) -> Result<M, ApiError> {
        let left = deadline.saturating_duration_since(Instant::now());
        self.ask_within(broker, question, request, left.min(ANSWER_WITHIN)).await
    }

    pub(crate) async fn ask_within<M: Message + Default>(
        &self,
        broker: BrokerId,
        question: u8,
        request: &impl Message,
        within: Duration,
    ) -> Result<M, ApiError> {
        self.call(broker, question, request, within).await.map_err(|error| unreached(broker, &error))?
    }

    /// Calls another broker. The outer error is a transport failure, and the inner result is the broker's
    /// response.
    pub(crate) async fn call<M: Message + Default>(
        &self,
        broker: BrokerId,
        question: u8,
        request: &impl Message,
        within: Duration,
    ) -> Result<Result<M, ApiError>, PeerError> {
        let answer =
            self.parts().groups.peers().call(broker, SERVICE, behind(question, request), within).await?;
        Ok(decode(answer))
    }
}

/// RPCs that carry records use a separate connection, so that they do not delay Raft votes and heartbeats.
impl Routes {
    pub(crate) async fn ask_beside<M: Message + Default>(
        &self,
        broker: BrokerId,
        question: u8,
        request: &impl Message,
        within: Duration,
    ) -> Result<M, ApiError> {
        let peers = self.parts().groups.peers();
        let answer = peers.call_beside(broker, SERVICE, behind(question, request), within).await;
        decode(answer.map_err(|error| unreached(broker, &error))?)
    }
}

/// Maps `OutcomeUnknown` to `Unavailable` for read requests, which have no effect whose outcome could be
/// unknown.
pub(crate) fn unread(error: ApiError) -> ApiError {
    if error.code != ErrorCode::OutcomeUnknown {
        return error;
    }
    ApiError { code: ErrorCode::Unavailable, ..error }
}

pub(crate) fn damaged() -> ApiError {
    ApiError::new(ErrorCode::Internal, "failed to decode the response from another broker")
}

fn unreached(broker: BrokerId, error: &PeerError) -> ApiError {
    if *error == PeerError::Refused(UNKNOWN_QUESTION.to_owned()) {
        let message =
            format!("broker {broker} runs an older version that does not support this forwarded request");
        return ApiError::new(ErrorCode::Unavailable, message).hint(
            "retry once all brokers are upgraded, or send the request directly to the partition leader",
        );
    }
    let message = format!("broker {broker} did not respond");
    let code = match error {
        PeerError::Timeout(_) => ErrorCode::OutcomeUnknown,
        _ => ErrorCode::Unavailable,
    };
    ApiError::new(code, message).reason(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_survive_the_way_and_garbage_is_an_error() {
        let response = pb::TransferLeaderResponse { leader: 2, leader_epoch: 9 };
        assert_eq!(decode::<pb::TransferLeaderResponse>(encode(Ok(response))), Ok(response));
        let error = ApiError::new(ErrorCode::NoLeader, "no leader");
        let failed = encode::<pb::TransferLeaderResponse>(Err(error.clone()));
        assert_eq!(decode::<pb::TransferLeaderResponse>(failed), Err(error));
        for garbage in [&b""[..], b"\x00\xff\xff\xff", b"\x01\xff", b"\x07abc"] {
            let read = decode::<pb::TransferLeaderResponse>(Bytes::copy_from_slice(garbage));
            assert_eq!(read.expect_err("garbage").code, ErrorCode::Internal, "{garbage:?}");
        }
    }
}
