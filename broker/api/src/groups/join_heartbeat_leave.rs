//! Group membership: join, heartbeat and leave.

use std::time::Duration;

use engine::group::{GroupCommand, JoinCommand};
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, Generation, MemberEpoch, MemberId, TopicPartition};

use crate::duration::millis_u32;
use crate::groups::member_assignment_view::MemberAssignment;
use crate::groups::subscription_authorization::RequestedSubscription;
use crate::groups::{ConsumerGroupLayer, find_member, member_assignment_view, validate};
use crate::{Operation, RequestContext};

/// A heartbeat long-polls for at most the session timeout divided by this, so that the next heartbeat still
/// arrives in time.
const HEARTBEAT_WAIT_DIVISOR: u32 = 3;
/// Time for the local metadata image to catch up during a heartbeat. After that, the member should try
/// another broker.
const METADATA_CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// A request to join a group. An existing member can send it again to change its subscription. The client id
/// in the request context becomes the member's name.
#[derive(Debug, Clone, Default)]
pub struct JoinGroupRequest {
    /// The group id. The group is created when its first member joins.
    pub group: String,
    /// A random UUID that the member keeps for its lifetime, which makes retries idempotent. If `None`, the
    /// broker generates one.
    pub member: Option<String>,
    /// The `group.instance.id` of a static member, which keeps its partitions across restarts.
    pub instance: Option<String>,
    /// The topics to subscribe to. A pattern matches only topics that the caller is allowed to read.
    pub subscription: RequestedSubscription,
    /// The name of the member's preferred assignor.
    pub assignor: Option<String>,
    /// The member is evicted after this many milliseconds without a heartbeat. `None` uses the broker's
    /// default.
    pub session_timeout_ms: Option<u32>,
}

/// The response to a successful [`JoinGroupRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinGroupReply {
    /// The member id.
    pub member: MemberId,
    /// The member epoch, which the member must send with its later requests.
    pub epoch: MemberEpoch,
    /// The number of rebalances of the group so far.
    pub generation: Generation,
    /// The member is evicted after this time without a heartbeat.
    pub session_timeout_ms: u32,
    /// How often the member should send a heartbeat.
    pub heartbeat_interval_ms: u32,
    /// How long the member may assume that it is in the group, measured from when it sent the request.
    pub lease_ms: u32,
    /// The member's partition assignment.
    pub assignment: MemberAssignment,
    /// The group coordinator, if one is known. Requests sent there do not have to be forwarded.
    pub coordinator: Option<BrokerId>,
}

/// The id and epoch that a member identifies itself with.
#[derive(Debug, Clone)]
pub struct MemberIdentity {
    /// The member id returned by the join.
    pub id: String,
    /// The last epoch that the member received. Used to fence stale requests.
    pub epoch: MemberEpoch,
}

/// A heartbeat from a group member.
#[derive(Debug, Clone)]
pub struct HeartbeatRequest {
    /// The group id.
    pub group: String,
    /// The member that sends the heartbeat.
    pub member: MemberIdentity,
    /// The revoked partitions that the member has stopped consuming.
    pub released: Vec<TopicPartition>,
    /// The subscription that the member joined with, if it has patterns. Matching topics that were created or
    /// became readable since then are added. May be empty.
    pub subscription: RequestedSubscription,
    /// How long to wait for a change of the assignment. Capped at a third of the session timeout.
    pub wait: Duration,
}

/// The response to a [`HeartbeatRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeartbeatReply {
    /// See [`JoinGroupReply::epoch`].
    pub epoch: MemberEpoch,
    /// See [`JoinGroupReply::generation`].
    pub generation: Generation,
    /// See [`JoinGroupReply::lease_ms`].
    pub lease_ms: u32,
    /// The new assignment, if it changed since the epoch in the request.
    pub assignment: Option<MemberAssignment>,
    /// See [`JoinGroupReply::coordinator`].
    pub coordinator: Option<BrokerId>,
}

/// A request to leave a group.
#[derive(Debug, Clone)]
pub struct LeaveGroupRequest {
    /// The group id.
    pub group: String,
    /// The member id.
    pub member: String,
    /// For static members only: the member intends to rejoin, and keeps its partitions until its session
    /// expires.
    pub keep_assignment: bool,
}

impl ConsumerGroupLayer {
    /// Generates an id for a new member. A caller that has the id before it joins can leave the group even if
    /// it never receives the join response.
    pub fn new_member_id(&self) -> MemberId {
        MemberId(self.access.deps().env.random.uuid())
    }

    /// Adds a member to a group, or updates the subscription of an existing member.
    ///
    /// # Errors
    /// Validation errors, `GroupLimit` or `InstanceIdInUse`. After `NotCoordinator`, `NoQuorum` or
    /// `OutcomeUnknown`, the request can be retried with the same member id.
    pub fn join_group(
        &self,
        context: &RequestContext,
        request: JoinGroupRequest,
    ) -> BoxFuture<'_, Result<JoinGroupReply, ApiError>> {
        let (deadline, client_id) = (context.deadline, context.client_id.to_string());
        let host = context.host.map(|host| host.to_string()).unwrap_or_default();
        let admitted = self.access.admit(context, Operation::JoinGroup, &[&request.group]);
        let authorized = self.authorize_subscription(context, &request.subscription);
        let context = context.clone();
        self.access.run_admitted(admitted.and_then(|guard| authorized.map(|()| guard)), async move {
            let group = validate::parse_group_id(&request.group)?;
            let config = &self.access.deps().config.groups;
            let default_ms = u32::try_from(config.session_timeout_ms).unwrap_or(u32::MAX);
            let session_timeout_ms =
                validate::resolve_session_timeout(request.session_timeout_ms, default_ms)?;
            let member = match &request.member {
                None => self.new_member_id(),
                Some(text) => validate::parse_member_id(text)?,
            };
            let record_error = |error: &ApiError| _ = self.record_if_group_limit(&context, &group, error);
            let join = JoinCommand {
                member,
                instance: validate::validate_optional_name("instance_id", request.instance)?,
                client_id: validate::validate_name("client_id", client_id)?,
                host,
                subscription: self
                    .resolve_subscription(&context, request.subscription)
                    .inspect_err(record_error)?,
                assignor: validate::parse_assignor(request.assignor.as_deref())?,
                session_timeout_ms,
                take_over: false,
                time_ms: self.access.now_ms(),
            };
            self.change_group(&group, GroupCommand::Join(join), deadline).await.inspect_err(record_error)?;
            let lease = self.renew_member_session(&group, member, deadline).await?;
            let image = self.access.deps().metadata.image();
            let view = find_member(&image, &group, member)?;
            let epoch = member_assignment_view::stable_epoch(&image, &view, MemberEpoch(0));
            if epoch < view.member.join_epoch {
                // A static member inherits its partitions in its first epoch, so there is no earlier epoch to wait in.
                let message = "an open transaction has a pending offset commit for this member's partitions";
                return Err(ApiError::new(ErrorCode::OffsetUndecided, message).retry_after_ms(100));
            }
            let interval_ms = config.heartbeat_interval_ms.min(u64::from(session_timeout_ms) / 3);
            Ok(JoinGroupReply {
                member,
                epoch,
                generation: view.group.generation,
                session_timeout_ms,
                heartbeat_interval_ms: u32::try_from(interval_ms).unwrap_or(u32::MAX),
                lease_ms: millis_u32(lease),
                assignment: member_assignment_view::member_assignment(
                    &image,
                    &view,
                    epoch,
                    &self.access.deps().config.groups,
                ),
                coordinator: self.coordinator(),
            })
        })
    }

    /// Renews a member's session, releases the partitions that it has stopped consuming, and long-polls for a
    /// new assignment.
    ///
    /// # Errors
    /// `UnknownGroup`, `UnknownMember` or `FencedMemberEpoch` if the member is no longer in the group and
    /// owns no partitions. `NotCoordinator` if this broker cannot determine that; the client should try
    /// another broker.
    ///
    /// # Cancel safety
    /// Dropping the future does not undo changes that were already submitted.
    pub fn heartbeat(
        &self,
        context: &RequestContext,
        request: HeartbeatRequest,
    ) -> BoxFuture<'_, Result<HeartbeatReply, ApiError>> {
        let (deadline, context) = (context.deadline, context.clone());
        self.access.run_admitted(self.access.admit(&context, Operation::Heartbeat, &[&request.group]), async move {
            let group = validate::parse_group_id(&request.group)?;
            let (member, known_epoch) =
                (validate::parse_member_id(&request.member.id)?, request.member.epoch);
            // Do this first, so that it cannot overwrite a later subscription. If adding topics fails, the
            // member still keeps its session.
            if let Err(error) = self
                .refresh_pattern_subscription(
                    &context,
                    &group, member, known_epoch,
                    request.subscription,
                    deadline,
                )
                .await
            {
                tracing::debug!(%group, %error, "failed to add the topics that match a member's patterns");
            }
            if !request.released.is_empty() {
                let image = self.access.deps().metadata.image();
                let partitions = validate::resolve_existing_partitions(&image, &request.released)?;
                let release = GroupCommand::Release { member, epoch: known_epoch, partitions };
                self.change_group(&group, release, deadline).await?;
            }
            // Subscribe before renewing the session, so that no change from this point on is missed.
            let mut changes = self.access.deps().metadata.group_watcher(group.clone());
            let lease = self
                .renew_member_session(
                    &group,
                    member,
                    deadline.min(Instant::now() + METADATA_CATCH_UP_TIMEOUT),
                )
                .await?;
            let until = deadline.min(Instant::now() + request.wait);
            let mut wait_limit = None;
            let mut images = self.access.deps().metadata.watch();
            loop {
                let image = images.borrow_and_update().clone();
                let view = find_member(&image, &group, member)?;
                view.group.validate_member(member, known_epoch)?;
                let session = Duration::from_millis(u64::from(view.member.session_timeout_ms));
                let until = until.min(
                    *wait_limit.get_or_insert_with(|| Instant::now() + session / HEARTBEAT_WAIT_DIVISOR),
                );
                let is_withheld = member_assignment_view::stable_epoch(&image, &view, known_epoch) < view.epoch();
                let epoch = if is_withheld { known_epoch } else { view.epoch() };
                let has_changed = epoch > known_epoch;
                if has_changed || Instant::now() >= until || self.access.is_stopping() {
                    return Ok(HeartbeatReply {
                        epoch,
                        generation: view.group.generation,
                        lease_ms: millis_u32(lease),
                        assignment: has_changed.then(|| {
                            let config = &self.access.deps().config.groups;
                            member_assignment_view::member_assignment(&image, &view, epoch, config)
                        }),
                        coordinator: self.coordinator(),
                    });
                }
                tokio::select! {
                    () = changes.changed() => {}
                    // The end of a transaction is not a change of the group.
                    Ok(()) = images.changed(), if is_withheld => {}
                    () = tokio::time::sleep_until(until) => {}
                    () = self.access.stopping() => {}
                }
            }
        })
    }

    /// Removes a member from its group. Succeeds if the member has already left.
    ///
    /// # Errors
    /// `UnknownGroup`, or any error of a metadata change.
    pub fn leave_group(
        &self,
        context: &RequestContext,
        request: LeaveGroupRequest,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        let deadline = context.deadline;
        self.access.run_admitted(
            self.access.admit(context, Operation::LeaveGroup, &[&request.group]),
            async move {
                let group = validate::parse_group_id(&request.group)?;
                let member = validate::parse_member_id(&request.member)?;
                let time_ms = self.access.now_ms();
                let leave = GroupCommand::Leave { member, keep_assignment: request.keep_assignment, time_ms };
                self.change_group(&group, leave, deadline).await?;
                Ok(())
            },
        )
    }
}
