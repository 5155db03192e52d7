//! Requests that are waiting for a response from the metadata leader: commands, and heartbeats of consumer
//! group members.

use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{GroupId, MemberId};

use crate::metadata::command::{Command, CommandReplies, CommandReply};

/// A command that is queued or in flight.
pub(crate) struct PendingCommand {
    pub(crate) command: Command,
    pub(crate) deadline: Instant,
    pub(crate) reply: oneshot::Sender<Result<AppliedCommandReply, ApiError>>,
    /// Set once an attempt has ended without a response. A timeout after that is reported as an unknown
    /// outcome.
    pub(crate) outcome_unknown: bool,
    /// The command's share of the byte limit for pending commands, released on drop.
    _permit: Option<OwnedSemaphorePermit>,
}

/// The reply to an applied command, and the index of its log entry.
pub(crate) struct AppliedCommandReply {
    pub(crate) reply: CommandReply,
    pub(crate) index: u64,
}

impl PendingCommand {
    pub(crate) fn new(
        command: Command,
        deadline: Instant,
    ) -> (Self, oneshot::Receiver<Result<AppliedCommandReply, ApiError>>) {
        let (reply, receiver) = oneshot::channel();
        (Self { command, deadline, reply, outcome_unknown: false, _permit: None }, receiver)
    }

    /// Attaches a permit that is held until the command completes.
    pub(crate) fn with_permit(self, permit: OwnedSemaphorePermit) -> Self {
        Self { _permit: Some(permit), ..self }
    }

    pub(crate) fn respond(self, result: Result<AppliedCommandReply, ApiError>) {
        // The send fails only if the caller no longer waits for the response.
        let _ = self.reply.send(result);
    }

    /// Fails the command at its deadline, with an error that says whether it may have been applied.
    pub(crate) fn expire(self) {
        let error = if self.outcome_unknown {
            outcome_unknown_error("timed out waiting for a response")
        } else {
            no_quorum()
        };
        self.respond(Err(error));
    }
}

/// The outcome of one attempt to propose a batch.
#[derive(Debug)]
pub(crate) enum ProposeOutcome {
    /// The commands were committed and applied.
    Applied(CommandReplies),
    /// Nothing was proposed, because the leader is another broker or there is no leader.
    NotLeader,
    /// Nothing was proposed, and a retry would fail too.
    Rejected(ApiError),
    /// The commands may or may not have been committed.
    Unknown(String),
}

/// Commands that another broker forwarded to this leader.
pub(crate) struct ForwardedBatch {
    pub(crate) commands: Vec<Command>,
    pub(crate) deadline: Instant,
    pub(crate) reply: oneshot::Sender<ProposeOutcome>,
}

/// A group member's heartbeat that is waiting to be sent to the coordinator.
pub(crate) struct PendingHeartbeat {
    pub(crate) group: GroupId,
    pub(crate) member: MemberId,
    pub(crate) deadline: Instant,
    pub(crate) reply: oneshot::Sender<Result<MembershipLeaseGrant, ApiError>>,
}

/// The coordinator's response to a member's heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MembershipLeaseGrant {
    /// An image of this version includes everything that the coordinator knew.
    pub index: u64,
    /// How long the member may assume that it is in the group, measured from before the call. `None` if it is
    /// not a member.
    pub lease: Option<Duration>,
}

/// The definite error for a command that did not reach a metadata leader in time.
pub(crate) fn no_quorum() -> ApiError {
    ApiError::new(ErrorCode::NoQuorum, "no metadata leader is reachable from this broker")
        .reason("nothing was changed")
        .hint("start the missing brokers: a majority of the metadata voters must be running")
        .retry_after_ms(500)
}

/// The error for a command that may or may not have been applied.
pub(crate) fn outcome_unknown_error(reason: &str) -> ApiError {
    ApiError::new(ErrorCode::OutcomeUnknown, "the change may or may not have been applied").reason(reason)
}
