//! [`Metadata`] methods for requests of Kafka's classic group protocol. Only the group coordinator serves
//! them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use disk::locked;
use tokio::time::Instant;
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::ids::{GroupId, MemberId};

use super::Metadata;
use crate::group::classic::{
    ClassicGroup, ClassicGroupMachine, ClassicJoinRequest, ClassicLeaveRequest, ClassicPhase,
    ClassicResponse, JoinResult, PendingRequestId,
};
use crate::group::{Group, GroupCommand, GroupError, GroupReply};
use crate::metadata::command::{Command, CommandReply};
use crate::metadata::command_error::MetadataCommandError;
use crate::metadata::coordinator::classic::{ClassicMemberKey, ClassicRequest, lock_table};
use crate::metadata::coordinator::heartbeat_forwarding::no_coordinator;
use crate::metadata::coordinator::session_leases;
use crate::metadata::feature_level::MIXED_GROUPS;
use crate::metadata::image::MetadataImage;
use crate::metadata::replication::pending_leader_requests::ProposeOutcome;
use crate::metadata::replication::proposer::propose_local;
use crate::metadata::shared_context::SharedMetadataContext;

/// Maximum time to wait for a new coordinator to finish loading.
const COORDINATOR_LOAD_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between two checks of whether the coordinator has finished loading.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout for the proposal of a change to a mixed group.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

impl Metadata {
    /// Passes a request to a classic protocol group and waits for the response, which may depend on the other
    /// members.
    ///
    /// # Errors
    /// The group's rejection, `NotCoordinator`, `CoordinatorLoading` or `Timeout`.
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the request, but does not undo the effects that it has already had.
    pub async fn handle_classic_request(
        &self,
        group: GroupId,
        request: ClassicRequest,
        deadline: Instant,
    ) -> Result<ClassicResponse, ApiError> {
        let submitted = {
            let mut table = lock_table(&self.core)?;
            if let ClassicRequest::Join(join) = &request {
                let image = self.core.image();
                check_not_queue(&image, &group)?;
                table.check_limits(&group, join, &image.consumer_groups)?;
            }
            if let Some(mixed) = table.broker_assigned(&group) {
                ControlFlow::Break((mixed, request))
            } else {
                let (ticket, response) = table.register_request();
                let live = table.get_or_restore(&group);
                match request {
                    ClassicRequest::Join(request) => live.join(ticket, request),
                    ClassicRequest::Sync(request) => live.sync(ticket, request),
                    ClassicRequest::Leave(requests) => live.leave(ticket, &requests),
                }
                table.process_output(&group);
                ControlFlow::Continue((ticket, response))
            }
        };
        let (ticket, response) = match submitted {
            ControlFlow::Continue(pending) => pending,
            ControlFlow::Break((mixed, request)) => {
                return Box::pin(self.handle_mixed_request(&group, &mixed, request)).await;
            }
        };
        self.core.classic.write_queued.notify_one();
        let _guard = PendingRequestGuard { core: self.core.clone(), id: group, ticket };
        match tokio::time::timeout_at(deadline, response).await {
            Ok(Ok(ClassicResponse::Rejected(error))) => Err(error),
            Ok(Ok(response)) => Ok(response),
            Ok(Err(_)) => Err(no_coordinator()),
            Err(_) => {
                Err(ApiError::new(ErrorCode::Timeout, "timed out waiting for the other members of the group"))
            }
        }
    }

    /// Handles a request to a group with broker-side assignment, which never waits for other members.
    async fn handle_mixed_request(
        &self,
        id: &GroupId,
        group: &Group,
        request: ClassicRequest,
    ) -> Result<ClassicResponse, ApiError> {
        match request {
            ClassicRequest::Join(request) => self.join_mixed_group(id, group, request).await,
            ClassicRequest::Sync(request) => {
                let member = request.member;
                let response = group.sync_classic(request)?;
                self.renew_mixed_session(id, member).map(|()| response)
            }
            ClassicRequest::Leave(requests) => {
                let (mut results, mut leaving) = (Vec::new(), BTreeSet::new());
                for request in &requests {
                    let member = group.leaving_member(request);
                    leaving.extend(member.as_ref().ok().copied());
                    results.push(member.map(drop).map_err(ApiError::from));
                }
                // Classic members go first, so that the group is not downgraded for members that also leave.
                let mut leaving: Vec<MemberId> = leaving.into_iter().collect();
                leaving
                    .sort_by_key(|id| group.members.get(id).is_some_and(|member| member.classic.is_none()));
                for member in leaving {
                    let time_ms = self.core.now_ms();
                    self.change_mixed_group(
                        id,
                        GroupCommand::Leave { member, keep_assignment: false, time_ms },
                    )
                    .await?;
                    self.leave_downgraded_group(id, member)?;
                }
                Ok(ClassicResponse::Left(results))
            }
        }
    }

    /// Removes a member whose departure was applied just after a downgrade, and therefore had no effect.
    fn leave_downgraded_group(&self, id: &GroupId, member: MemberId) -> Result<(), ApiError> {
        let mut table = lock_table(&self.core)?;
        if table.groups.contains_key(id) {
            let (ticket, _) = table.register_request();
            table
                .get_or_restore(id)
                .leave(ticket, &[ClassicLeaveRequest { member: Some(member), instance: None }]);
            table.process_output(id);
        }
        Ok(())
    }

    async fn join_mixed_group(
        &self,
        id: &GroupId,
        group: &Group,
        request: ClassicJoinRequest,
    ) -> Result<ClassicResponse, ApiError> {
        if self.core.image().feature_level < MIXED_GROUPS {
            return Err(GroupError::InconsistentProtocol { protocol_type: String::new() }.into());
        }
        let (member, is_new_id) = (group.validate_classic_join(&request)?, request.member.is_none());
        if is_new_id && request.requires_known_member_id && request.details.instance.is_none() {
            return Ok(ClassicResponse::MemberIdRequired(member));
        }
        if group.members.contains_key(&member) {
            self.renew_mixed_session(id, member)?;
        }
        let protocol = request.details.preferred_protocol().to_owned();
        let id_prefixes = [(member, request.details.id_prefix().to_owned())].into();
        let join = GroupCommand::JoinMixed { member, is_new_id, details: request.details };
        let CommandReply::Group(GroupReply::Joined { generation, .. }) =
            self.change_mixed_group(id, join).await?
        else {
            return Err(ApiError::new(ErrorCode::Internal, "unexpected reply to a join"));
        };
        Ok(ClassicResponse::Joined(JoinResult {
            generation: i32::try_from(generation.0).unwrap_or(i32::MAX),
            protocol_type: request.protocol_type,
            protocol,
            leader: MemberId(Uuid::nil()),
            member,
            skip_assignment: false,
            members: Vec::new(),
            id_prefixes,
        }))
    }

    /// Proposes a command without forwarding or retrying it. A join that was applied after the member's next one
    /// would release partitions that the member is reading.
    async fn change_mixed_group(
        &self,
        id: &GroupId,
        command: GroupCommand,
    ) -> Result<CommandReply, ApiError> {
        match propose_local(&self.core, vec![Command::Group { id: id.clone(), command }], PROPOSE_TIMEOUT)
            .await
        {
            ProposeOutcome::Applied(mut replies) => {
                Ok(replies.results.pop().ok_or_else(no_coordinator)??)
            }
            ProposeOutcome::Rejected(error) => Err(error),
            ProposeOutcome::NotLeader | ProposeOutcome::Unknown(_) => Err(no_coordinator()),
        }
    }

    /// Fails with a retriable error while the member is being evicted or its group is being converted.
    fn renew_mixed_session(&self, id: &GroupId, member: MemberId) -> Result<(), ApiError> {
        let renewed = session_leases::renew(&self.core, &[(id.clone(), member)]);
        renewed.and_then(|mut renewed| renewed.leases.pop().flatten()).map(drop).ok_or_else(no_coordinator)
    }

    /// Waits while this broker is a new coordinator that is still loading, for at most
    /// `COORDINATOR_LOAD_TIMEOUT`.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn wait_for_coordinator_load(&self) {
        let deadline = Instant::now() + COORDINATOR_LOAD_TIMEOUT;
        while lock_table(&self.core).is_err_and(|error| error.code == ErrorCode::CoordinatorLoading)
            && Instant::now() < deadline
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Handles a heartbeat from a member of a classic protocol group.
    ///
    /// # Errors
    /// A group error that tells the member how to proceed (for example, to rejoin), `NotCoordinator` or
    /// `CoordinatorLoading`.
    pub fn classic_heartbeat(&self, group: &GroupId, member: &ClassicMemberKey) -> Result<(), ApiError> {
        let mut table = lock_table(&self.core)?;
        if let Some(mixed) = table.broker_assigned(group) {
            drop(table);
            let (stored, _) = mixed.validate_classic_member(
                member.member,
                member.instance.as_deref(),
                member.generation,
            )?;
            self.renew_mixed_session(group, member.member)?;
            return if mixed.must_rejoin(stored) { Err(GroupError::Rebalancing.into()) } else { Ok(()) };
        }
        let now = table.now;
        let unknown = || GroupError::UnknownMember { member: member.member };
        let live = table.groups.get_mut(group).ok_or_else(unknown)?.set_time(now);
        Ok(live.heartbeat(member.member, member.instance.as_deref(), member.generation)?)
    }

    /// Checks whether a member of a classic protocol group may commit offsets now. `member` is `None` for a
    /// client that is not a group member.
    ///
    /// # Errors
    /// The reason why the commit is not allowed, `NotCoordinator` or `CoordinatorLoading`.
    pub fn check_classic_commit(
        &self,
        group: &GroupId,
        member: Option<&ClassicMemberKey>,
    ) -> Result<(), ApiError> {
        let mut table = lock_table(&self.core)?;
        if let Some((mixed, member)) = table.broker_assigned(group).zip(member) {
            mixed.validate_classic_member(member.member, member.instance.as_deref(), member.generation)?;
            return Ok(());
        }
        let now = table.now;
        let committer = member.map(|member| (member.member, member.generation));
        match table.groups.get_mut(group) {
            Some(live) => Ok(live
                .set_time(now)
                .validate_commit(committer, member.and_then(|member| member.instance.as_deref()))?),
            None => match committer {
                Some((member, _)) => Err(GroupError::UnknownMember { member }.into()),
                None => Ok(()),
            },
        }
    }

    /// Returns the current state of the given classic protocol groups. Groups without members are omitted.
    ///
    /// # Errors
    /// `NotCoordinator` or `CoordinatorLoading`.
    pub fn classic_groups(
        &self,
        groups: &[GroupId],
    ) -> Result<BTreeMap<GroupId, (ClassicPhase, ClassicGroup)>, ApiError> {
        let table = lock_table(&self.core)?;
        let found = groups.iter().filter_map(|id| Some((id.clone(), table.groups.get(id)?)));
        Ok(found.map(|(id, group)| (id, (group.phase(), group.to_stored()))).collect_map())
    }

    /// Returns the phase and protocol type of every active classic protocol group.
    ///
    /// # Errors
    /// `NotCoordinator` or `CoordinatorLoading`.
    pub fn classic_phases(&self) -> Result<BTreeMap<GroupId, (ClassicPhase, String)>, ApiError> {
        let table = lock_table(&self.core)?;
        let phase = |(id, group): (&GroupId, &ClassicGroupMachine)| {
            (id.clone(), (group.phase(), group.protocol_type().to_owned()))
        };
        Ok(table.groups.iter().map(phase).collect_map())
    }
}

/// Fails if the group is a queue.
fn check_not_queue(image: &MetadataImage, id: &GroupId) -> Result<(), MetadataCommandError> {
    if let Some(queue) = image.queues.get(id) {
        return Err(MetadataCommandError::GroupExists {
            name: id.clone(),
            kind: queue.settings.mode.name().to_owned(),
        });
    }
    Ok(())
}

/// Withdraws a pending request when dropped, unless it has already been completed.
struct PendingRequestGuard {
    core: Arc<SharedMetadataContext>,
    id: GroupId,
    ticket: PendingRequestId,
}

impl Drop for PendingRequestGuard {
    fn drop(&mut self) {
        let mut table = locked(&self.core.classic.table);
        if table.pending_requests.remove(&self.ticket).is_some()
            && let Some(group) = table.groups.get_mut(&self.id)
        {
            group.cancel_request(self.ticket);
        }
    }
}
