//! Kafka's consumer group protocol (`group.protocol=consumer`, KIP-848), in which the broker assigns
//! partitions. Its members are ordinary group members: one heartbeat request combines
//! [`ConsumerGroupLayer::join_group`], [`ConsumerGroupLayer::heartbeat`] and [`ConsumerGroupLayer::leave_group`].

use std::collections::{BTreeMap, BTreeSet};

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use engine::group::{Assignor, GroupCommand, JoinCommand, Member, Subscription};
use engine::metadata::image::MetadataImage;
use engine::security::ResourceKind;
use futures::future::BoxFuture;
use regex::Regex;
use tokio::time::Instant;
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{GroupId, MemberEpoch, MemberId, PartitionIndex, TopicId, TopicIdPartition};
use wire::topic_name;

use crate::groups::kafka::validate;
use crate::groups::{ConsumerGroupLayer, parse_group_id, validate_name, validate_optional_name};
use crate::{Operation, RequestContext};

/// The member epoch that signals leaving the group.
const LEAVE_EPOCH: i32 = -1;
/// The member epoch with which a static member leaves temporarily.
const STATIC_LEAVE_EPOCH: i32 = -2;
/// Maximum heartbeat interval during a rebalance, in milliseconds, so that members receive assignment changes
/// quickly.
const REBALANCE_HEARTBEAT_INTERVAL_MS: u64 = 500;

/// Partitions of one topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicPartitions {
    /// The topic.
    pub topic: TopicId,
    /// The partitions.
    pub partitions: Vec<PartitionIndex>,
}

/// A `ConsumerGroupHeartbeat` request. Fields that are `None` are unchanged since the previous heartbeat.
#[derive(Debug, Clone, Default)]
pub struct ConsumerHeartbeatRequest {
    /// The group ID.
    pub group: String,
    /// The member ID chosen by the client, or empty to have the broker generate one.
    pub member: String,
    /// The member's current epoch. 0 joins the group, −1 leaves it, and −2 leaves it temporarily as a static
    /// member.
    pub epoch: i32,
    /// `group.instance.id` of a static member.
    pub instance: Option<String>,
    /// The names of the subscribed topics.
    pub topics: Option<Vec<String>>,
    /// A regular expression that selects the subscribed topics, or empty for none.
    pub regex: Option<String>,
    /// The preferred assignor: `uniform` or `range`.
    pub assignor: Option<String>,
    /// The partitions that the member owns. Revoked partitions that are missing from this list are released
    /// to other members.
    pub owned: Option<Vec<TopicPartitions>>,
}

/// The response to a `ConsumerGroupHeartbeat` request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerHeartbeatResponse {
    /// The member ID.
    pub member: String,
    /// The member epoch.
    pub epoch: i32,
    /// Time until the next heartbeat is due, in milliseconds.
    pub heartbeat_interval_ms: u32,
    /// The member's assignment, included only if it may have changed.
    pub assignment: Option<Vec<TopicPartitions>>,
}

/// Converts a client-chosen member ID to a `MemberId`. Kafka clients encode 16 random bytes as 22 base64
/// characters. Any other string that is not a UUID is hashed.
pub(super) fn member_id(client_member_id: &str) -> MemberId {
    let decoded =
        URL_SAFE_NO_PAD.decode(client_member_id).or_else(|_| STANDARD_NO_PAD.decode(client_member_id)).ok();
    let id = decoded
        .and_then(|bytes| Uuid::from_slice(&bytes).ok())
        .or_else(|| Uuid::try_parse(client_member_id).ok());
    let hashed = || {
        let hash = digest(&SHA256, client_member_id.as_bytes());
        hash.as_ref().first_chunk().map(|bytes| Uuid::from_bytes(*bytes)).unwrap_or_default()
    };
    MemberId(id.unwrap_or_else(hashed))
}

impl ConsumerGroupLayer {
    /// Handles a `ConsumerGroupHeartbeat`: adds, keeps or removes the member, and returns its assignment.
    ///
    /// # Errors
    /// `UnknownMember` or `FencedMemberEpoch`, after which the member must rejoin; `InstanceIdInUse`,
    /// `OtherGroupProtocol`, `UnknownAssignor`, `InvalidTopicPattern`, `GroupLimit`; `NotCoordinator`.
    pub fn consumer_group_heartbeat(
        &self,
        context: &RequestContext,
        mut request: ConsumerHeartbeatRequest,
    ) -> BoxFuture<'_, Result<ConsumerHeartbeatResponse, ApiError>> {
        let admitted = self.access.admit(context, Operation::HeartbeatAssigned, &[&request.group]);
        // An invalid name is only a topic that does not exist.
        if let Some(topics) = &mut request.topics {
            topics.retain(|name| topic_name::validate(name).is_ok());
        }
        let topics = request.topics.iter().flatten().map(String::as_str);
        let authorized = self.access.authorize_topics_and_patterns(context, topics, []);
        let context = context.clone();
        self.access.run_admitted(admitted.and_then(|audit| authorized.map(|()| audit)), async move {
            // Below this feature level, the member could consume but never commit.
            validate::require_kafka_groups(self, context.deadline).await?;
            if self.coordinator() != Some(self.access.broker_id) {
                return Err(ApiError::new(
                    ErrorCode::NotCoordinator,
                    "this broker is not the group coordinator",
                ));
            }
            let group = parse_group_id(&request.group)?;
            let client_member_id = if request.member.is_empty() {
                URL_SAFE_NO_PAD.encode(self.new_member_id().0.as_bytes())
            } else {
                request.member.clone()
            };
            let member = member_id(&client_member_id);
            if request.epoch < 0 {
                self.expressions.remove(&(group.clone(), member));
                let is_temporary = request.epoch == STATIC_LEAVE_EPOCH;
                let leave = GroupCommand::Leave {
                    member,
                    keep_assignment: is_temporary,
                    time_ms: self.access.now_ms(),
                };
                self.change_group(&group, leave, context.deadline).await?;
                let epoch = if is_temporary { STATIC_LEAVE_EPOCH } else { LEAVE_EPOCH };
                return Ok(ConsumerHeartbeatResponse {
                    member: client_member_id,
                    epoch,
                    heartbeat_interval_ms: 0,
                    assignment: None,
                });
            }
            self.join_if_changed(&context, &group, member, &request).await?;
            self.release_revoked(&group, member, &request, context.deadline).await?;
            self.renew_member_session(&group, member, context.deadline).await?;
            let image = self.access.deps().metadata.image();
            self.heartbeat_response(&image, &group, member, client_member_id, &request)
        })
    }

    /// Joins the group if the member is new or its subscription or assignor has changed.
    async fn join_if_changed(
        &self,
        context: &RequestContext,
        group: &GroupId,
        member: MemberId,
        request: &ConsumerHeartbeatRequest,
    ) -> Result<(), ApiError> {
        let image = self.access.deps().metadata.image();
        let existing = image.consumer_groups.member(group, member).map(|(_, member)| member);
        if request.epoch > 0 && existing.is_none() {
            return Err(engine::group::GroupError::UnknownMember { member }.into());
        }
        let regex = self.expressions.update(&image, (group.clone(), member), request.regex.as_deref())?;
        let subscription =
            self.requested_subscription(context, &image, existing, request, regex.as_deref())?;
        let assignor = match request.assignor.as_deref().filter(|assignor| !assignor.is_empty()) {
            None => existing.and_then(|existing| existing.assignor),
            Some("uniform") => Some(Assignor::Sticky),
            Some(other) => Some(other.parse()?),
        };
        let is_same = |existing: &Member| {
            existing.subscription == subscription && existing.assignor == assignor && !existing.is_away
        };
        if request.epoch > 0 && existing.is_some_and(is_same) {
            return Ok(());
        }
        let instance = validate_optional_name("group.instance.id", request.instance.clone())?;
        let timeout = self.access.deps().config.groups.session_timeout_ms;
        let join = JoinCommand {
            member,
            instance: instance.or_else(|| existing.and_then(|existing| existing.instance.clone())),
            client_id: validate_name("client_id", context.client_id.to_string())?,
            host: context.host.map(|host| host.to_string()).unwrap_or_default(),
            subscription,
            assignor,
            session_timeout_ms: u32::try_from(timeout).unwrap_or(u32::MAX),
            take_over: false,
            time_ms: self.access.now_ms(),
        };
        self.change_group(group, GroupCommand::Join(join), context.deadline).await?;
        Ok(())
    }

    /// The member's subscription, including the topics that currently match its regular expression.
    fn requested_subscription(
        &self,
        context: &RequestContext,
        image: &MetadataImage,
        existing: Option<&Member>,
        request: &ConsumerHeartbeatRequest,
        regex: Option<&Regex>,
    ) -> Result<Subscription, ApiError> {
        let mut topics: BTreeSet<String> = match (&request.topics, existing, regex) {
            (Some(topics), ..) => topics.iter().cloned().collect(),
            // Reuse the previous topics only if no regular expression is involved, because its earlier
            // matches may have been deleted.
            (None, Some(existing), None) if request.regex.is_none() => existing.subscription.topics.clone(),
            _ => BTreeSet::new(),
        };
        if let Some(regex) = regex {
            let matching = image.names.keys().filter(|name| regex.is_match(name) && !image.is_detached(name));
            topics.extend(
                matching.filter(|name| self.access.may_describe(context, ResourceKind::Topic, name)).cloned(),
            );
        }
        Ok(Subscription { topics, ..Subscription::default() })
    }

    /// Releases the partitions that were revoked from the member and that it no longer reports as owned.
    async fn release_revoked(
        &self,
        group: &GroupId,
        member: MemberId,
        request: &ConsumerHeartbeatRequest,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        let Some(owned) = &request.owned else { return Ok(()) };
        let owned: BTreeSet<TopicIdPartition> = owned
            .iter()
            .flat_map(|owned_topic| {
                owned_topic
                    .partitions
                    .iter()
                    .map(|partition| TopicIdPartition { topic: owned_topic.topic, partition: *partition })
            })
            .collect();
        let image = self.access.deps().metadata.image();
        let Some((entry, existing)) = image.consumer_groups.member(group, member) else { return Ok(()) };
        let revoking =
            entry.group.assignment.owned_by(member).filter(|(_, owner)| owner.revoke_epoch.is_some());
        let partitions: Vec<TopicIdPartition> = revoking
            .map(|(topic_partition, _)| topic_partition)
            .filter(|topic_partition| !owned.contains(topic_partition))
            .collect();
        if partitions.is_empty() {
            return Ok(());
        }
        // A member that is joining no longer owns any of its previous partitions.
        let epoch = if request.epoch == 0 { existing.epoch } else { request_epoch(request) };
        self.change_group(group, GroupCommand::Release { member, epoch, partitions }, deadline).await?;
        Ok(())
    }

    fn heartbeat_response(
        &self,
        image: &MetadataImage,
        group: &GroupId,
        member: MemberId,
        client_member_id: String,
        request: &ConsumerHeartbeatRequest,
    ) -> Result<ConsumerHeartbeatResponse, ApiError> {
        let unknown = || engine::group::GroupError::UnknownMember { member };
        let (entry, existing) = image.consumer_groups.member(group, member).ok_or_else(unknown)?;
        if request.epoch > 0 {
            entry.group.validate_member(member, request_epoch(request))?;
        }
        let send_assignment =
            request.epoch == 0 || existing.epoch > request_epoch(request) || request.owned.is_some();
        let interval = self.access.deps().config.groups.heartbeat_interval_ms;
        let interval = if entry.group.assignment.is_stable() {
            interval
        } else {
            interval.min(REBALANCE_HEARTBEAT_INTERVAL_MS)
        };
        let mut assigned: BTreeMap<TopicId, Vec<PartitionIndex>> = BTreeMap::new();
        // A member of a paused group keeps its partitions but receives an empty assignment.
        let active = entry
            .group
            .assignment
            .owned_by(member)
            .filter(|(_, owner)| owner.revoke_epoch.is_none() && !entry.group.paused);
        for (topic_partition, _) in active {
            assigned.entry(topic_partition.topic).or_default().push(topic_partition.partition);
        }
        let assigned = assigned.into_iter().map(|(topic, partitions)| TopicPartitions { topic, partitions });
        Ok(ConsumerHeartbeatResponse {
            member: client_member_id,
            epoch: i32::try_from(existing.epoch.0).unwrap_or(i32::MAX),
            heartbeat_interval_ms: u32::try_from(interval).unwrap_or(u32::MAX),
            assignment: send_assignment.then(|| assigned.collect()),
        })
    }
}

fn request_epoch(request: &ConsumerHeartbeatRequest) -> MemberEpoch {
    MemberEpoch(u64::try_from(request.epoch).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_id_decodes_uuids_and_hashes_other_strings() {
        let id = Uuid::from_u128(0x0102_0304_0506_0708_090a_0b0c_0d0e_0fff);
        assert_eq!(member_id(&URL_SAFE_NO_PAD.encode(id.as_bytes())), MemberId(id));
        assert_eq!(member_id(&STANDARD_NO_PAD.encode(id.as_bytes())), MemberId(id));
        assert_eq!(member_id(&id.to_string()), MemberId(id));
        let (first, second) = (member_id("consumer-1"), member_id("consumer-2"));
        assert!(first != second && first == member_id("consumer-1") && !first.0.is_nil());
    }
}
