//! What brokers ask each other so that any of them can answer for all.
//!
//! | byte | content                                                                  |
//! |------|--------------------------------------------------------------------------|
//! | 0    | the question                                                             |
//! | 1…   | its request, as protobuf                                                 |
//!
//! | question | messages                                                             |
//! |----------|----------------------------------------------------------------------|
//! | 1        | `DescribePartitions` of `altair.v1.Admin`                            |
//! | 2        | `TransferLeader` of `altair.v1.Admin`                                |
//! | 3        | `Bounds` of `altair.internal.v1`                                     |
//! | 4        | `Word` of `altair.internal.v1`: how a broker is                      |
//! | 5        | `Produce` of `altair.v1.Broker`, for one partition                   |
//! | 6        | `Fetch` of `altair.v1.Broker`                                        |
//! | 7        | `ListOffsets` of `altair.v1.Broker`                                  |
//! | 8        | `Traffic` of `altair.internal.v1`                                    |
//! | 9        | `Health` of `altair.internal.v1`                                     |
//! | 10       | `Receive` of `altair.v1.Queues`                                      |
//! | 11       | `Receive` of `altair.v1.Queues`, answered without records once there are some |
//! | 12       | `Settle` of `altair.v1.Queues`                                       |
//! | 13       | `QueueStanding` of `altair.internal.v1`                              |
//! | 14       | `QueueSoon` of `altair.internal.v1`                                  |
//! | 15       | `QueueMark` of `altair.internal.v1`                                  |
//! | 16       | `Load` of `altair.internal.v1`                                       |
//! | 17       | `Inspection` of `altair.internal.v1`: settings, metrics and log      |
//! | 18       | `CompactTopic` of `altair.v1.Admin`                                  |
//! | 19       | `Facts` of `altair.internal.v1`: what `explain` rests on             |
//! | 20       | `Ping` of `altair.internal.v1`                                       |
//! | 21       | `Hour` of `altair.internal.v1`: counts of the last hour              |
//! | 22       | `CountExpired` of `records::topics::data_loss`                       |
//!
//! The answer is one byte, 0 = the call's response follows, 1 = an `ErrorDetail` follows, and that message. A broker that is too
//! old for a question refuses it in the words of [`UNKNOWN_QUESTION`].
//!
//! Only this module and the `messages` of each floor know these messages: brokers of several versions exchange them, so their bytes never
//! change.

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

/// Number of this service among the calls of peers.
pub(crate) const SERVICE: u8 = 2;
/// A question to another broker gets this much time, and no more than the caller has.
pub(crate) const ANSWER_WITHIN: Duration = Duration::from_secs(3);

const GOOD: u8 = 0;
const FAILED: u8 = 1;
/// The exact words of released brokers.
pub(crate) const UNKNOWN_QUESTION: &str = "this broker does not know the question";

pub(crate) fn encode<M: Message>(answer: Result<M, ApiError>) -> Bytes {
    match answer {
        Ok(message) => behind(GOOD, &message),
        Err(error) => behind(FAILED, &pb::ErrorDetail::from(error)),
    }
}

/// A message behind the byte that says what it is.
fn behind(what: u8, message: &impl Message) -> Bytes {
    let mut out = BytesMut::with_capacity(1 + message.encoded_len());
    out.put_u8(what);
    // Memory that grows has room for any message.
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

    /// The answer of another broker, or why there is none.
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

/// What carries records goes beside the connection of votes and beats.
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

/// Reading changes nothing, so nobody needs to wonder whether it happened.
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
