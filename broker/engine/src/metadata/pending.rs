//! What waits for an answer of the metadata leader: commands, and heartbeats of members of consumer groups.

use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{GroupId, MemberId};

use super::command::{Command, CommandReply};

/// A command on its way.
pub(crate) struct Pending {
    pub(crate) command: Command,
    pub(crate) deadline: Instant,
    pub(crate) reply: oneshot::Sender<Result<Done, ApiError>>,
    /// An attempt ended without an answer: from then on the deadline means "unknown".
    pub(crate) unknown: bool,
    /// Bytes that the command takes of what may wait.
    _room: Option<OwnedSemaphorePermit>,
}

/// A reply and the entry that it belongs to.
pub(crate) struct Done {
    pub(crate) reply: CommandReply,
    pub(crate) index: u64,
}

impl Pending {
    pub(crate) fn new(
        command: Command,
        deadline: Instant,
    ) -> (Self, oneshot::Receiver<Result<Done, ApiError>>) {
        let (reply, receiver) = oneshot::channel();
        (Self { command, deadline, reply, unknown: false, _room: None }, receiver)
    }

    /// Holds its place among the bytes that may wait until it is answered.
    pub(crate) fn holding(self, room: OwnedSemaphorePermit) -> Self {
        Self { _room: Some(room), ..self }
    }

    pub(crate) fn answer(self, result: Result<Done, ApiError>) {
        // The caller may have gone: that is its business.
        let _ = self.reply.send(result);
    }

    /// Answers that the deadline has passed, with what is known about the outcome.
    pub(crate) fn expire(self) {
        let error = if self.unknown { unknown("timed out waiting for a response") } else { no_quorum() };
        self.answer(Err(error));
    }
}

/// A member that was heard of, on its way to the coordinator.
pub(crate) struct Heartbeat {
    pub(crate) group: GroupId,
    pub(crate) member: MemberId,
    pub(crate) deadline: Instant,
    pub(crate) reply: oneshot::Sender<Result<MemberLease, ApiError>>,
}

/// What the coordinator says of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberLease {
    /// An image of this version shows what the coordinator knew.
    pub index: u64,
    /// How long it may take itself for a member, counted from before the call; `None` if it is none.
    pub lease: Option<Duration>,
}

/// Nothing happened: no metadata leader was found in time.
pub(crate) fn no_quorum() -> ApiError {
    ApiError::new(ErrorCode::NoQuorum, "no metadata leader is reachable from this broker")
        .reason("nothing was changed")
        .hint("start the missing brokers: a majority of the metadata voters must be running")
        .retry_after_ms(500)
}

/// Something may have happened.
pub(crate) fn unknown(reason: &str) -> ApiError {
    ApiError::new(ErrorCode::OutcomeUnknown, "the change may or may not have been applied").reason(reason)
}
