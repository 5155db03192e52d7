//! Handlers for Kafka's classic group protocol: `JoinGroup`, `SyncGroup`, `Heartbeat` and `LeaveGroup`.

use std::time::Duration;

use engine::group::classic::{
    ClassicJoinRequest, ClassicLeaveRequest, ClassicMember, ClassicResponse, ClassicSyncRequest,
};
use engine::metadata::ClassicRequest;
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::GroupId;

use crate::ClassicMemberIdentity;
use crate::groups::kafka::classic_protocol_types::{
    JoinClassicReply, JoinClassicRequest, LeaveClassicRequest, LeavingMember, SyncClassicReply,
    SyncClassicRequest,
};
use crate::groups::kafka::validate::{self, classic_member_id};
use crate::groups::{ConsumerGroupLayer, parse_group_id, validate_name, validate_optional_name};
use crate::{Operation, RequestContext};

/// Extra time that a call waits beyond the maximum rebalance timeout before it gives up.
const CALL_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// Upper limit on a member's rebalance timeout.
const REBALANCE_TIMEOUT_MAX_MS: u32 = 24 * 3_600 * 1_000;

impl ConsumerGroupLayer {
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
        let (host, caller) = (context.host.map(|host| host.to_string()).unwrap_or_default(), context.clone());
        self.access.run_admitted(
            self.access.admit(context, Operation::JoinClassic, &[&request.group]),
            async move {
                validate::require_kafka_groups(self, deadline).await?;
                let group = parse_group_id(&request.group)?;
                let session_timeout_ms = validate::session_timeout(request.session_timeout_ms)?;
                let rebalance_timeout_ms =
                    u32::try_from(request.rebalance_timeout_ms).unwrap_or(session_timeout_ms);
                let rebalance_timeout_ms = rebalance_timeout_ms.min(REBALANCE_TIMEOUT_MAX_MS);
                let details = ClassicMember {
                    instance: validate_optional_name("group.instance.id", request.instance.take())?,
                    client_id: validate_name("client_id", client_id)?,
                    host,
                    session_timeout_ms,
                    rebalance_timeout_ms,
                    joined_ms: self.access.now_ms(),
                    protocols: validate::take_protocols(&mut request)?,
                    assignment: Vec::new(),
                };
                let member = Some(request.member.as_str()).filter(|id| !id.is_empty());
                let call = ClassicJoinRequest {
                    member: member.map(validate::parse_member_id).transpose()?,
                    new_member_id: self.new_member_id(),
                    requires_known_member_id: request.requires_member_id,
                    supports_skip_assignment: request.supports_skip_assignment,
                    protocol_type: request.protocol_type,
                    details,
                };
                let response = loop {
                    let join = ClassicRequest::Join(call.clone());
                    match self.call_classic(group.clone(), join, REBALANCE_TIMEOUT_MAX_MS).await {
                        // The group was converted during the join. librdkafka would pass this error to the
                        // application.
                        Err(error) if error.code == ErrorCode::RebalanceInProgress => {}
                        result => {
                            break result.inspect_err(|error| {
                                _ = self.record_if_group_limit(&caller, &group, error)
                            })?;
                        }
                    }
                };
                match response {
                    ClassicResponse::MemberIdRequired(id) => Ok(JoinClassicReply::IdRequired(id)),
                    ClassicResponse::Joined(joined) => Ok(JoinClassicReply::Joined(joined)),
                    _ => Err(unexpected_response()),
                }
            },
        )
    }

    /// Returns the member's assignment, once the group leader has sent the assignments and they are stored.
    ///
    /// # Errors
    /// `RebalanceInProgress`, `IllegalGeneration`, `UnknownMember`, `FencedInstanceId`, `OtherGroupProtocol`; `NotCoordinator` or
    /// `CoordinatorLoading`.
    ///
    /// # Cancel safety
    /// Same as [`ConsumerGroupLayer::join_classic`].
    pub fn sync_classic(
        &self,
        context: &RequestContext,
        request: SyncClassicRequest,
    ) -> BoxFuture<'_, Result<SyncClassicReply, ApiError>> {
        self.access.run_admitted(
            self.access.admit(context, Operation::SyncClassic, &[&request.group]),
            async move {
                let group = parse_group_id(&request.group)?;
                let member = validate::parse_identity(&request.member)?;
                let parse_assignment = |(id, bytes): (String, Vec<u8>)| {
                    validate::parse_member_id(&id).ok().map(|id| (id, bytes))
                };
                let call = ClassicSyncRequest {
                    member: member.member,
                    instance: member.instance,
                    generation: member.generation,
                    protocol_type: request.protocol_type,
                    protocol: request.protocol,
                    assignments: request.assignments.into_iter().filter_map(parse_assignment).collect(),
                };
                match self.call_classic(group, ClassicRequest::Sync(call), REBALANCE_TIMEOUT_MAX_MS).await? {
                    ClassicResponse::Synced { protocol_type, protocol, assignment } => {
                        Ok(SyncClassicReply { protocol_type, protocol, assignment })
                    }
                    _ => Err(unexpected_response()),
                }
            },
        )
    }

    /// Keeps a member's session alive.
    ///
    /// # Errors
    /// `RebalanceInProgress` if the member must rejoin; otherwise the same as
    /// [`ConsumerGroupLayer::sync_classic`].
    pub fn heartbeat_classic(
        &self,
        context: &RequestContext,
        group: String,
        member: ClassicMemberIdentity,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        self.access.run_admitted(
            self.access.admit(context, Operation::HeartbeatClassic, &[&group]),
            async move {
                self.access.deps().metadata.wait_for_coordinator_load().await;
                self.access
                    .deps()
                    .metadata
                    .classic_heartbeat(&parse_group_id(&group)?, &validate::parse_identity(&member)?)
            },
        )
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
        self.access.run_admitted(
            self.access.admit(context, Operation::LeaveClassic, &[&request.group]),
            async move {
                let group = parse_group_id(&request.group)?;
                let id = |id: &str| (!id.is_empty()).then(|| classic_member_id(id));
                let leaving = |member: LeavingMember| ClassicLeaveRequest {
                    member: id(&member.id),
                    instance: member.instance,
                };
                let calls = request.members.into_iter().map(leaving).collect();
                match self.call_classic(group, ClassicRequest::Leave(calls), 0).await? {
                    ClassicResponse::Left(results) => Ok(results),
                    _ => Err(unexpected_response()),
                }
            },
        )
    }

    /// Sends a call to the group's state machine and waits for the response. During shutdown, returns
    /// `NotCoordinator` so that clients find the new coordinator.
    async fn call_classic(
        &self,
        group: GroupId,
        call: ClassicRequest,
        wait_ms: u32,
    ) -> Result<ClassicResponse, ApiError> {
        self.access.deps().metadata.wait_for_coordinator_load().await;
        let deadline = Instant::now() + Duration::from_millis(u64::from(wait_ms)) + CALL_GRACE_PERIOD;
        tokio::select! {
            response = self.access.deps().metadata.handle_classic_request(group, call, deadline) => response,
            () = self.access.stopping() => {
                Err(ApiError::new(ErrorCode::NotCoordinator, "the broker is shutting down"))
            }
        }
    }
}

fn unexpected_response() -> ApiError {
    ApiError::new(ErrorCode::Internal, "unexpected response type from the group state machine")
}
