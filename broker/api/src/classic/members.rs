//! Handlers for Kafka's classic group protocol: `JoinGroup`, `SyncGroup`, `Heartbeat` and `LeaveGroup`.

use std::time::Duration;

use engine::group::classic::{Answer, ClassicMember, JoinCall, LeaveCall, SyncCall};
use engine::metadata::ClassicCall;
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{GroupId, MemberId};

use crate::ClassicMemberIdentity;
use crate::classic::check;
use crate::classic::requests::{
    JoinClassicReply, JoinClassicRequest, LeaveClassicRequest, LeavingMember, SyncClassicRequest,
    SyncedMember,
};
use crate::groups::{ConsumerGroups, group_id, name, optional_name};
use crate::{Operation, RequestContext};

/// Extra time that a call waits beyond the maximum rebalance timeout before it gives up.
const GRACE: Duration = Duration::from_secs(10);
/// Upper limit on a member's rebalance timeout.
const REBALANCE_TIMEOUT_MAX_MS: u32 = 24 * 3_600 * 1_000;

impl ConsumerGroups {
    /// Joins a classic group. The response is sent once all members have joined, regardless of the request
    /// deadline. This can take up to the longest `rebalance_timeout_ms` of all members.
    ///
    /// # Errors
    /// `OtherGroupProtocol`, `UnknownMember`, `FencedInstanceId`, `InvalidSessionTimeout`, `GroupLimit`; `NotCoordinator` or
    /// `CoordinatorLoading`.
    ///
    /// # Cancel safety
    /// Drop the future when the connection closes, so that the member is no longer counted as having joined.
    pub fn join_classic(
        &self,
        context: &RequestContext,
        mut request: JoinClassicRequest,
    ) -> BoxFuture<'_, Result<JoinClassicReply, ApiError>> {
        let (deadline, client_id) = (context.deadline, context.client_id.to_string());
        let host = context.host.map(|host| host.to_string()).unwrap_or_default();
        self.serve(self.admit(context, Operation::JoinClassic, &[&request.group]), async move {
            check::level(self, deadline).await?;
            let group = group_id(&request.group)?;
            let session_timeout_ms = check::session_timeout(request.session_timeout_ms)?;
            let rebalance_timeout_ms =
                u32::try_from(request.rebalance_timeout_ms).unwrap_or(session_timeout_ms);
            let rebalance_timeout_ms = rebalance_timeout_ms.min(REBALANCE_TIMEOUT_MAX_MS);
            let details = ClassicMember {
                instance: optional_name("group.instance.id", request.instance.take())?,
                client_id: name("client_id", client_id)?,
                host,
                session_timeout_ms,
                rebalance_timeout_ms,
                joined_ms: self.now_ms(),
                protocols: check::protocols(&mut request)?,
                assignment: Vec::new(),
            };
            let member = Some(request.member.as_str()).filter(|id| !id.is_empty());
            let call = JoinCall {
                member: member.map(check::member).transpose()?,
                fresh: self.new_member_id(),
                takes_id_first: request.takes_id_first,
                takes_skip: request.takes_skip,
                protocol_type: request.protocol_type,
                details,
            };
            match self.call_classic(group, ClassicCall::Join(call), REBALANCE_TIMEOUT_MAX_MS).await? {
                Answer::IdRequired(id) => Ok(JoinClassicReply::IdRequired(id)),
                Answer::Joined(joined) => Ok(JoinClassicReply::Joined(joined)),
                _ => Err(odd()),
            }
        })
    }

    /// Returns the member's assignment, once the group leader has sent the assignments and they are stored.
    ///
    /// # Errors
    /// `RebalanceInProgress`, `IllegalGeneration`, `UnknownMember`, `FencedInstanceId`, `OtherGroupProtocol`; `NotCoordinator` or
    /// `CoordinatorLoading`.
    ///
    /// # Cancel safety
    /// Same as [`ConsumerGroups::join_classic`].
    pub fn sync_classic(
        &self,
        context: &RequestContext,
        request: SyncClassicRequest,
    ) -> BoxFuture<'_, Result<SyncedMember, ApiError>> {
        self.serve(self.admit(context, Operation::SyncClassic, &[&request.group]), async move {
            let group = group_id(&request.group)?;
            let member = check::identity(&request.member)?;
            let known = |(id, work): (String, Vec<u8>)| check::member(&id).ok().map(|id| (id, work));
            let call = SyncCall {
                member: member.member,
                instance: member.instance,
                generation: member.generation,
                protocol_type: request.protocol_type,
                protocol: request.protocol,
                assignments: request.assignments.into_iter().filter_map(known).collect(),
            };
            match self.call_classic(group, ClassicCall::Sync(call), REBALANCE_TIMEOUT_MAX_MS).await? {
                Answer::Synced { protocol_type, protocol, assignment } => {
                    Ok(SyncedMember { protocol_type, protocol, assignment })
                }
                _ => Err(odd()),
            }
        })
    }

    /// Keeps a member's session alive.
    ///
    /// # Errors
    /// `RebalanceInProgress` if the member must rejoin; otherwise the same as
    /// [`ConsumerGroups::sync_classic`].
    pub fn heartbeat_classic(
        &self,
        context: &RequestContext,
        group: String,
        member: ClassicMemberIdentity,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        self.serve(self.admit(context, Operation::HeartbeatClassic, &[&group]), async move {
            self.parts().metadata.coordinator_begun().await;
            self.parts().metadata.hear_classic(&group_id(&group)?, &check::identity(&member)?)
        })
    }

    /// Removes members from a group. Returns one result per member, which is an error if it did not belong to
    /// the group.
    ///
    /// # Errors
    /// `NotCoordinator` or `CoordinatorLoading`.
    pub fn leave_classic(
        &self,
        context: &RequestContext,
        request: LeaveClassicRequest,
    ) -> BoxFuture<'_, Result<Vec<Result<(), ApiError>>, ApiError>> {
        self.serve(self.admit(context, Operation::LeaveClassic, &[&request.group]), async move {
            let group = group_id(&request.group)?;
            // Map a malformed ID to the nil ID, so that the state machine reports an unknown member at the
            // same position in the results.
            let id =
                |id: &str| (!id.is_empty()).then(|| check::member(id).unwrap_or(MemberId(uuid::Uuid::nil())));
            let leaving =
                |member: LeavingMember| LeaveCall { member: id(&member.id), instance: member.instance };
            let calls = request.members.into_iter().map(leaving).collect();
            match self.call_classic(group, ClassicCall::Leave(calls), 0).await? {
                Answer::Left(results) => Ok(results),
                _ => Err(odd()),
            }
        })
    }

    /// Sends a call to the group's state machine and waits for the response. During shutdown, returns
    /// `NotCoordinator` so that clients find the new coordinator.
    async fn call_classic(
        &self,
        group: GroupId,
        call: ClassicCall,
        wait_ms: u32,
    ) -> Result<Answer, ApiError> {
        self.parts().metadata.coordinator_begun().await;
        let deadline = Instant::now() + Duration::from_millis(u64::from(wait_ms)) + GRACE;
        tokio::select! {
            answer = self.parts().metadata.call_classic(group, call, deadline) => answer,
            () = self.stopping() => {
                Err(ApiError::new(ErrorCode::NotCoordinator, "the broker is shutting down"))
            }
        }
    }
}

fn odd() -> ApiError {
    ApiError::new(ErrorCode::Internal, "unexpected response type from the group state machine")
}
