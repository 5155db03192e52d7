//! Share group membership: heartbeats, and listing the members and the groups.

use std::time::Duration;

use engine::group::SUBSCRIPTIONS_MAX;
use engine::metadata::feature_level;
use engine::metadata::group_config::{SHARE_HEARTBEAT_INTERVAL, SHARE_SESSION_TIMEOUT};
use engine::metadata::image::MetadataImage;
use engine::queue::QueueDefinition;
use engine::security::ResourceKind;
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::GroupId;
use wire::topic_name;

use crate::groups::validate_name;
use crate::queues::QueueLayer;
use crate::queues::share::member_table::{AssignedTopic, KnownMembers, QueueMember};
use crate::{Operation, RequestContext};

/// The member epoch that signals leaving the group.
const LEAVE_EPOCH: i32 = -1;

/// A `ShareGroupHeartbeat` request. Fields that are `None` are unchanged since the previous heartbeat.
#[derive(Debug, Clone, Default)]
pub struct ShareHeartbeatRequest {
    /// The group ID.
    pub group: String,
    /// The member ID chosen by the client.
    pub member: String,
    /// The member's current epoch. 0 joins the group and −1 leaves it.
    pub epoch: i32,
    /// The member's rack.
    pub rack: Option<String>,
    /// The names of the subscribed topics.
    pub topics: Option<Vec<String>>,
}

/// A member of a share group, with its assignment.
#[derive(Debug, Clone, Default)]
pub struct ShareGroupMember {
    /// The member.
    pub member: QueueMember,
    /// The subscribed topics that exist and that the queue reads.
    pub assignment: Vec<AssignedTopic>,
    /// The time until the next heartbeat. Set only in the response to a heartbeat.
    pub heartbeat_interval: Duration,
}

impl QueueLayer {
    /// Adds, keeps or removes a member of a share group, and creates the group's queue if necessary.
    ///
    /// # Errors
    /// `UnknownMember` or `FencedMemberEpoch`, after which the member must rejoin; `GroupModeDiffers`,
    /// `GroupLimit`, `InvalidRequest`; `NotCoordinator`.
    pub fn share_group_heartbeat(
        &self,
        context: &RequestContext,
        request: ShareHeartbeatRequest,
    ) -> BoxFuture<'_, Result<ShareGroupMember, ApiError>> {
        let admitted = self.access.admit(context, Operation::HeartbeatShareGroup, &[&request.group]);
        let context = context.clone();
        self.access.run_admitted(admitted, async move {
            self.require_share_groups(context.deadline).await?;
            if self.groups.coordinator() != Some(self.access.broker_id) {
                let message = "this broker is not the group coordinator";
                return Err(ApiError::new(ErrorCode::NotCoordinator, message));
            }
            if request.group.is_empty() || request.member.is_empty() || request.epoch < LEAVE_EPOCH {
                let message = "a heartbeat needs a group ID, a member ID and a member epoch of at least -1";
                return Err(ApiError::new(ErrorCode::InvalidRequest, message));
            }
            let group = request.group.clone();
            if request.epoch == LEAVE_EPOCH {
                self.registry.share_members().remove(&group, &request.member);
                let member = QueueMember { id: request.member, epoch: LEAVE_EPOCH, ..QueueMember::default() };
                return Ok(ShareGroupMember { member, ..ShareGroupMember::default() });
            }
            let known = self.registry.share_members().member(&group, &request.member).cloned();
            let member = requested_member(&context, request, known)?;
            self.access.authorize_topics_and_patterns(
                &context,
                member.topics.iter().map(String::as_str),
                [],
            )?;
            let queue = self
                .change_share_queue(&group, context.deadline, &|image, settings| {
                    self.add_authorized_topics(&context, image, settings, &member.topics)
                })
                .await?;
            let image = self.access.deps().metadata.image();
            let (assignment, config) = (assign(&image, &queue, &member), image.group_config(&queue.name));
            let expires = Instant::now() + config.duration(&SHARE_SESSION_TIMEOUT);
            let heartbeat_interval = config.duration(&SHARE_HEARTBEAT_INTERVAL);
            let epoch = self.registry.share_members().renew(&group, member.clone(), &assignment, expires)?;
            Ok(ShareGroupMember { member: QueueMember { epoch, ..member }, assignment, heartbeat_interval })
        })
    }

    /// Returns the epoch and the members of a share group. Any broker can serve this request.
    ///
    /// # Errors
    /// `UnknownGroup`, `GroupModeDiffers`; `NoCoordinator`.
    pub fn list_queue_members(
        &self,
        context: &RequestContext,
        name: String,
    ) -> BoxFuture<'_, Result<(i32, Vec<ShareGroupMember>), ApiError>> {
        let deadline = context.deadline;
        self.access.run_admitted(
            self.access.admit(context, Operation::ListQueueMembers, &[&name]),
            async move {
                let queue = self.find_share_queue(&name, deadline).await?;
                let KnownMembers { members, group_epoch, .. } = self.queue_members(&queue, deadline).await?;
                let image = self.access.deps().metadata.image();
                let with_assignment = |member: QueueMember| ShareGroupMember {
                    assignment: assign(&image, &queue, &member),
                    member,
                    ..ShareGroupMember::default()
                };
                Ok((group_epoch, members.into_iter().map(with_assignment).collect()))
            },
        )
    }

    /// Lists the share groups that the caller may describe, each with whether it is known to be empty. Only
    /// the group coordinator returns any.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn list_share_groups(&self, context: &RequestContext) -> Result<Vec<(GroupId, bool)>, ApiError> {
        self.access.admit(context, Operation::ListShareGroups, &[])?;
        if !self.supports_share_groups() || self.groups.coordinator() != Some(self.access.broker_id) {
            return Ok(Vec::new());
        }
        let image = self.access.deps().metadata.image();
        let listed = image.queues.values().filter(|queue| {
            queue.settings.push.is_none()
                && self.access.may_describe(context, ResourceKind::Group, &queue.name.0)
        });
        // The workers of an operator's queue need not be members, and tools delete groups that are empty.
        let is_empty = |queue: &QueueDefinition| {
            let known = self.queue_members_local(&queue.name.0);
            queue.settings.auto_created && known.members.is_empty() && !known.may_be_incomplete
        };
        Ok(listed.map(|queue| (queue.name.clone(), is_empty(queue))).collect())
    }

    /// True if the cluster's feature level supports share groups.
    #[must_use]
    pub fn supports_share_groups(&self) -> bool {
        self.access.deps().metadata.image().feature_level >= feature_level::SHARE_GROUPS
    }

    /// True if the local metadata has a share group with this name.
    #[must_use]
    pub fn is_share_group(&self, name: &str) -> bool {
        let image = self.access.deps().metadata.image();
        let queue = image.queues.get(&GroupId(name.to_owned()));
        self.supports_share_groups() && queue.is_some_and(|queue| queue.settings.push.is_none())
    }

    /// The members of a queue, according to the group coordinator.
    pub(crate) async fn queue_members(
        &self,
        queue: &QueueDefinition,
        deadline: Instant,
    ) -> Result<KnownMembers, ApiError> {
        if queue.settings.push.is_some() || !self.supports_share_groups() {
            return Ok(KnownMembers::default());
        }
        match self.access.controller() {
            None => {
                Err(ApiError::new(ErrorCode::NoCoordinator, "no group coordinator is currently available"))
            }
            Some(broker) if broker == self.access.broker_id => Ok(self.queue_members_local(&queue.name.0)),
            Some(broker) => self.queue_members_remote(broker, &queue.name.0, deadline).await,
        }
    }

    pub(crate) fn queue_members_local(&self, name: &str) -> KnownMembers {
        let metadata = &self.access.deps().metadata;
        let image = metadata.image();
        let may_be_incomplete = self.find_queue(&image, name).is_some_and(|queue| {
            let session_timeout = image.group_config(&queue.name).duration(&SHARE_SESSION_TIMEOUT);
            metadata.may_have_earlier_sessions(queue.created_ms, session_timeout)
        });
        let table = self.registry.share_members();
        let members = table.members(name).cloned().collect();
        KnownMembers { members, may_be_incomplete, group_epoch: table.group_epoch(name) }
    }
}

/// Validates a heartbeat, and fills in the fields that it omits from the `known` member.
fn requested_member(
    context: &RequestContext,
    request: ShareHeartbeatRequest,
    known: Option<QueueMember>,
) -> Result<QueueMember, ApiError> {
    let invalid = |message: &str| Err(ApiError::new(ErrorCode::InvalidRequest, message));
    if request.epoch == 0 && request.topics.as_ref().is_none_or(Vec::is_empty) {
        return invalid("the first heartbeat of a member must list its topics");
    }
    let (known_topics, known_rack) = known.map(|known| (known.topics, known.rack)).unzip();
    let unknown = || ApiError::new(ErrorCode::UnknownMember, "the group has no member with this ID");
    let mut topics = request.topics.or(known_topics).ok_or_else(unknown)?;
    topics.sort_unstable();
    topics.dedup();
    if topics.len() > SUBSCRIPTIONS_MAX {
        return invalid(&format!("a member can subscribe to at most {SUBSCRIPTIONS_MAX} topics"));
    }
    // As in Kafka, an invalid name is only a topic that does not exist.
    topics.retain(|name| topic_name::validate(name).is_ok());
    Ok(QueueMember {
        id: validate_name("member ID", request.member)?,
        client_id: context.client_id.to_string(),
        host: context.host.map(|host| host.to_string()).unwrap_or_default(),
        rack: validate_name("rack", request.rack.or(known_rack).unwrap_or_default())?,
        epoch: request.epoch,
        topics,
    })
}

fn assign(image: &MetadataImage, queue: &QueueDefinition, member: &QueueMember) -> Vec<AssignedTopic> {
    let names = member.topics.iter().filter(|name| queue.settings.topics.covers(name));
    let topics = names.filter_map(|name| image.topic(name));
    topics
        .map(|topic| AssignedTopic {
            id: topic.id,
            name: topic.name.clone(),
            partitions: topic.partitions.len(),
        })
        .collect()
}
