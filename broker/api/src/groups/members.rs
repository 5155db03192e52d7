//! Members: they join, stay in touch, and leave.

use std::time::Duration;

use engine::group::{GroupCommand, Join};
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, Generation, MemberEpoch, MemberId, TopicPartition};

use crate::groups::assignment::MemberAssignment;
use crate::groups::subscription::WantedTopics;
use crate::groups::{ConsumerGroups, assignment, check, find, millis};
use crate::{Operation, RequestContext};

/// A heartbeat waits for at most this part of its member's session: the next one still comes in time.
const WAIT_SHARE: u32 = 3;
/// A broker whose image does not follow within this time is no help to a member: another one may be.
const FOLLOW: Duration = Duration::from_secs(5);

/// What somebody who wants to be a member says; a member may say it again to want something else. The client id of the
/// request's context becomes the member's name.
#[derive(Debug, Clone, Default)]
pub struct JoinGroupRequest {
    /// The group; it comes to be with its first member.
    pub group: String,
    /// A random UUID that the member keeps while it lives, so that a retry finds itself; `None` = the broker draws one.
    pub member: Option<String>,
    /// `group.instance.id` of a static member: it keeps its partitions while it restarts.
    pub instance: Option<String>,
    /// What it reads. Who asks by pattern gets what may be read.
    pub wanted: WantedTopics,
    /// Name of the assignor that the member would like.
    pub assignor: Option<String>,
    /// Silence after which the member is expelled; `None` = as the broker is configured. Unit: ms.
    pub session_timeout_ms: Option<u32>,
}

/// What a new member is told.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinedGroup {
    /// Its id.
    pub member: MemberId,
    /// Its epoch, which it sends with whatever it does as a member.
    pub epoch: MemberEpoch,
    /// Rebalances of the group so far.
    pub generation: Generation,
    /// Silence after which it is expelled.
    pub session_timeout_ms: u32,
    /// How often it should send a heartbeat.
    pub heartbeat_interval_ms: u32,
    /// Counted from when it asked, it may assume for this long that it is a member.
    pub valid_ms: u32,
    /// What it reads.
    pub assignment: MemberAssignment,
    /// The broker that coordinates groups, if one is known: what is sent there need not be passed on.
    pub coordinator: Option<BrokerId>,
}

/// A member as it says who it is.
#[derive(Debug, Clone)]
pub struct MemberIdentity {
    /// The id that it was given.
    pub id: String,
    /// The epoch that it was last told, which fences what it sends late.
    pub epoch: MemberEpoch,
}

/// A sign of life.
#[derive(Debug, Clone)]
pub struct HeartbeatRequest {
    /// The group.
    pub group: String,
    /// The member.
    pub member: MemberIdentity,
    /// Partitions that it was told to stop reading, and has.
    pub released: Vec<TopicPartition>,
    /// What it joined with, if there are patterns: topics that came since, or may be read by now, are added. May be left out.
    pub wanted: WantedTopics,
    /// How long to wait for a change of the assignment. A third of the session is a bound, too.
    pub wait: Duration,
}

/// What a living member is told.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeartbeatReply {
    /// As in [`JoinedGroup`].
    pub epoch: MemberEpoch,
    /// As in [`JoinedGroup`].
    pub generation: Generation,
    /// As in [`JoinedGroup`].
    pub valid_ms: u32,
    /// What it reads, if that changed since the epoch that it was last told.
    pub assignment: Option<MemberAssignment>,
    /// As in [`JoinedGroup`].
    pub coordinator: Option<BrokerId>,
}

/// The end of a membership.
#[derive(Debug, Clone)]
pub struct LeaveGroupRequest {
    /// The group.
    pub group: String,
    /// Id of the member.
    pub member: String,
    /// Only for a static member: it comes back, and keeps its partitions until its session ends.
    pub keep_place: bool,
}

impl ConsumerGroups {
    /// An id for a new member. Whoever has one before it joins can take itself out again also if it never hears that it is in.
    pub fn new_member_id(&self) -> MemberId {
        MemberId(self.parts().seams.random.uuid())
    }

    /// Takes a member into a group, or changes what it wants.
    ///
    /// # Errors
    /// What is wrong with the request; `GroupLimit`, `InstanceIdInUse`; `NotCoordinator`, `NoQuorum` or `OutcomeUnknown`,
    /// after which the same request with the same member id may be sent again.
    pub fn join_group(
        &self,
        context: &RequestContext,
        request: JoinGroupRequest,
    ) -> BoxFuture<'_, Result<JoinedGroup, ApiError>> {
        let (deadline, client_id) = (context.deadline, context.client_id.to_string());
        let host = context.host.map(|host| host.to_string()).unwrap_or_default();
        let admitted = self.admit(context, Operation::JoinGroup, &[&request.group]);
        let subscribed = self.may_join(context, &request.wanted);
        let context = context.clone();
        self.serve(admitted.and_then(|pass| subscribed.map(|()| pass)), async move {
            let group = check::group_id(&request.group)?;
            let config = &self.parts().config.groups;
            let default_ms = u32::try_from(config.session_timeout_ms).unwrap_or(u32::MAX);
            let session_timeout_ms = check::session_timeout(request.session_timeout_ms, default_ms)?;
            let member = match &request.member {
                None => self.new_member_id(),
                Some(text) => check::member_id(text)?,
            };
            let join = Join {
                member,
                instance: check::optional_name("instance_id", request.instance)?,
                client_id: check::name("client_id", client_id)?,
                host,
                subscription: self.subscription(&context, request.wanted)?,
                assignor: check::assignor(request.assignor.as_deref())?,
                session_timeout_ms,
                take_over: false,
                time_ms: self.now_ms(),
            };
            self.change_group(&group, GroupCommand::Join(join), deadline).await?;
            let lease = self.hear_member(&group, member, deadline).await?;
            let image = self.parts().metadata.image();
            let known = find(&image, &group, member)?;
            let epoch = assignment::stable_epoch(&image, &known, MemberEpoch(0));
            if epoch < known.member.joined {
                // A static member inherits its partitions in its first epoch, so there is no earlier epoch to wait in.
                let message = "an open transaction has pending offsets for the partitions of this member";
                return Err(ApiError::new(ErrorCode::OffsetUndecided, message).retry_after_ms(100));
            }
            let heartbeat = config.heartbeat_interval_ms.min(u64::from(session_timeout_ms) / 3);
            Ok(JoinedGroup {
                member,
                epoch,
                generation: known.group.generation,
                session_timeout_ms,
                heartbeat_interval_ms: u32::try_from(heartbeat).unwrap_or(u32::MAX),
                valid_ms: millis(lease),
                assignment: assignment::of(&image, &known, epoch),
                coordinator: self.coordinator(),
            })
        })
    }

    /// Keeps a member's session alive, takes back what it lets go of, and waits for news.
    ///
    /// # Errors
    /// `UnknownGroup`, `UnknownMember` or `FencedMemberEpoch`: it is no member any more and owns nothing;
    /// `NotCoordinator` if it is not known whether it is: ask another broker.
    ///
    /// # Cancel safety
    /// Dropping the future does not take anything back.
    pub fn heartbeat(
        &self,
        context: &RequestContext,
        request: HeartbeatRequest,
    ) -> BoxFuture<'_, Result<HeartbeatReply, ApiError>> {
        let (deadline, context) = (context.deadline, context.clone());
        self.serve(self.admit(&context, Operation::Heartbeat, &[&request.group]), async move {
            let group = check::group_id(&request.group)?;
            let (member, told) = (check::member_id(&request.member.id)?, request.member.epoch);
            // First, so that no later subscription is overtaken. Whoever cannot have more topics keeps its session.
            if let Err(error) =
                self.find_topics(&context, (&group, member, told), request.wanted, deadline).await
            {
                tracing::debug!(%group, %error, "failed to add the topics that match a member's patterns");
            }
            if !request.released.is_empty() {
                let image = self.parts().metadata.image();
                let partitions = check::known_partitions(&image, &request.released)?;
                let release = GroupCommand::Release { member, epoch: told, partitions };
                self.change_group(&group, release, deadline).await?;
            }
            // Before the session is told of: what changes from here on rings.
            let mut changes = self.parts().metadata.group_changes(group.clone());
            let lease = self.hear_member(&group, member, deadline.min(Instant::now() + FOLLOW)).await?;
            let until = deadline.min(Instant::now() + request.wait);
            let mut bound = None;
            let mut images = self.parts().metadata.watch();
            loop {
                let image = images.borrow_and_update().clone();
                let known = find(&image, &group, member)?;
                known.group.fenced(member, told)?;
                let session = Duration::from_millis(u64::from(known.member.session_timeout_ms));
                let until = until.min(*bound.get_or_insert_with(|| Instant::now() + session / WAIT_SHARE));
                let is_withheld = assignment::stable_epoch(&image, &known, told) < known.epoch();
                let epoch = if is_withheld { told } else { known.epoch() };
                let news = epoch > told;
                if news || Instant::now() >= until || self.is_stopping() {
                    return Ok(HeartbeatReply {
                        epoch,
                        generation: known.group.generation,
                        valid_ms: millis(lease),
                        assignment: news.then(|| assignment::of(&image, &known, epoch)),
                        coordinator: self.coordinator(),
                    });
                }
                tokio::select! {
                    () = changes.changed() => {}
                    // The end of a transaction is not a change of the group.
                    Ok(()) = images.changed(), if is_withheld => {}
                    () = tokio::time::sleep_until(until) => {}
                    () = self.stopping() => {}
                }
            }
        })
    }

    /// Takes a member out of its group. One that is gone already is fine.
    ///
    /// # Errors
    /// `UnknownGroup`, or as a change of the metadata fails.
    pub fn leave_group(
        &self,
        context: &RequestContext,
        request: LeaveGroupRequest,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        let deadline = context.deadline;
        self.serve(self.admit(context, Operation::LeaveGroup, &[&request.group]), async move {
            let group = check::group_id(&request.group)?;
            let member = check::member_id(&request.member)?;
            let time_ms = self.now_ms();
            let leave = GroupCommand::Leave { member, keep_place: request.keep_place, time_ms };
            self.change_group(&group, leave, deadline).await?;
            Ok(())
        })
    }
}
