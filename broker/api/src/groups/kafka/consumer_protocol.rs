//! Kafka's consumer group protocol (`group.protocol=consumer`, KIP-848), in which the broker assigns
//! partitions. Its members are ordinary group members: one heartbeat request combines
//! [`ConsumerGroupLayer::join_group`], [`ConsumerGroupLayer::heartbeat`] and [`ConsumerGroupLayer::leave_group`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use engine::group::{Assignor, GroupCommand, GroupError, JoinCommand, Member, RegexMatchChange, TopicRegex};
use engine::metadata::feature_level;
use engine::metadata::image::MetadataImage;
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{GroupId, MemberEpoch, MemberId, PartitionIndex, TopicId, TopicIdPartition};
use wire::topic_name;

use crate::groups::kafka::consumer_protocol_types::{
    ConsumerHeartbeatRequest, ConsumerHeartbeatResponse, TopicPartitions,
};
use crate::groups::kafka::regex_subscriptions::matching_topics;
use crate::groups::kafka::requested_topics::RequestedTopics;
use crate::groups::kafka::validate::{self, member_id};
use crate::groups::{ConsumerGroupLayer, parse_group_id, validate_name, validate_optional_name};
use crate::{Operation, RequestContext};

/// The member epoch that signals leaving the group.
const LEAVE_EPOCH: i32 = -1;
/// The member epoch with which a static member leaves temporarily.
const STATIC_LEAVE_EPOCH: i32 = -2;
/// Maximum heartbeat interval during a rebalance, in milliseconds, so that members receive assignment changes
/// quickly.
const REBALANCE_HEARTBEAT_INTERVAL_MS: u32 = 500;

impl ConsumerGroupLayer {
    /// Handles a `ConsumerGroupHeartbeat`: adds, keeps or removes the member, and returns its assignment.
    ///
    /// # Errors
    /// `UnknownMember` or `FencedMemberEpoch`, after which the member must rejoin; `InstanceIdInUse`,
    /// `FencedInstanceId`, `UnknownGroup` for a classic group that cannot be converted,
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
            if request.epoch != 0 {
                self.check_heartbeat_identity(&group, member, &request).await?;
            }
            if request.epoch < 0 {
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
            self.renew_member_session(&group, member, context.deadline).await?;
            let image = self.release_revoked(&group, member, &request, context.deadline).await?;
            self.heartbeat_response(&image, &group, member, client_member_id, &request)
        })
    }

    /// Checks the member ID, instance ID and epoch of a member that has already joined.
    async fn check_heartbeat_identity(
        &self,
        group: &GroupId,
        id: MemberId,
        request: &ConsumerHeartbeatRequest,
    ) -> Result<(), ApiError> {
        let metadata = &self.access.deps().metadata;
        // A new coordinator may not have applied the member's latest epoch yet.
        metadata.wait_for_coordinator_load().await;
        let image = metadata.image();
        let group = &image.consumer_groups.get(group).ok_or(GroupError::UnknownMember { member: id })?.group;
        let member = group.identify_member(id, request.instance.as_deref())?;
        if request.epoch > 0 && group.validate_member(id, request_epoch(request))?.is_away {
            return Err(
                GroupError::FencedEpoch { requested: request_epoch(request), current: member.epoch }.into()
            );
        }
        Ok(())
    }

    /// Returns the session timeout and the heartbeat interval in milliseconds. Group settings override the broker's.
    fn member_timing(&self, image: &MetadataImage, group: &GroupId) -> (u32, u32) {
        let (broker, config) =
            (image.kafka_group_defaults(group, &self.access.deps().config.groups), image.group_config(group));
        let to_u32 = |ms: u64| u32::try_from(ms).unwrap_or(u32::MAX);
        let timeout = config.consumer_session_timeout_ms().unwrap_or(to_u32(broker.session_timeout_ms));
        let interval = config.consumer_heartbeat_interval_ms().filter(|interval| *interval < timeout);
        (timeout, interval.unwrap_or(to_u32(broker.heartbeat_interval_ms).min(timeout / 3)))
    }

    /// Joins the group if the member is new or its subscription, matching topics, assignor, session timeout or reading
    /// state has changed.
    async fn join_if_changed(
        &self,
        context: &RequestContext,
        group: &GroupId,
        member: MemberId,
        request: &ConsumerHeartbeatRequest,
    ) -> Result<(), ApiError> {
        let metadata = &self.access.deps().metadata;
        let image = metadata.image();
        let existing = image.consumer_groups.member(group, member).map(|(_, member)| member);
        let term = || metadata.status().map_or(0, |status| status.term);
        let previous = match existing {
            Some(existing) if let Some(stored) = RequestedTopics::stored_in(existing) => Some(stored),
            Some(existing) => {
                self.unstored_requests.previous_request(term(), (group, member), existing, request)?
            }
            None if request.epoch > 0 => return Err(GroupError::UnknownMember { member }.into()),
            None => None,
        };
        let requested = previous.clone().unwrap_or_default().updated_by(request);
        let mut is_stored = request.epoch > 0 && previous.is_none_or(|previous| previous == requested);
        for command in self.join_commands(context, &image, (group, member), request, &requested)? {
            let regex = match &command {
                GroupCommand::JoinWithRegex { change, .. } => Some(change.regex.clone()),
                _ => None,
            };
            let Err(error) = self.change_group(group, command, context.deadline).await else {
                is_stored = true;
                continue;
            };
            if self.record_if_group_limit(context, group, &error) && is_stored {
                // The creation of a topic must not end the consumers, so they keep the topics that fit.
                regex.iter().for_each(|regex| self.regex_evaluations.record(&metadata.image(), group, regex));
                break;
            }
            // In Kafka's terms, there is no consumer group with this ID.
            let is_other_kind = image.feature_level >= feature_level::MIXED_GROUPS
                && error.code == ErrorCode::OtherGroupProtocol;
            return Err(if is_other_kind {
                ApiError { code: ErrorCode::UnknownGroup, ..error }
            } else {
                error
            });
        }
        if image.feature_level < feature_level::REGEX_SUBSCRIPTIONS {
            self.unstored_requests.remember(term(), &metadata.image(), (group.clone(), member), requested);
        }
        Ok(())
    }

    /// Returns the commands that make the stored member agree with its request.
    fn join_commands(
        &self,
        context: &RequestContext,
        image: &MetadataImage,
        (group, member): (&GroupId, MemberId),
        request: &ConsumerHeartbeatRequest,
        requested: &RequestedTopics,
    ) -> Result<Vec<GroupCommand>, ApiError> {
        let existing = image.consumer_groups.member(group, member).map(|(_, member)| member);
        let (mut subscription, expression) = (requested.names.clone(), requested.expression.clone());
        let (mut regex, mut changes) = (None, Vec::new());
        if image.feature_level >= feature_level::REGEX_SUBSCRIPTIONS {
            let permission_scope = if expression.is_empty() {
                String::new()
            } else {
                self.access.topic_permission_scope(context)
            };
            let regex = regex.insert(TopicRegex { expression, permission_scope });
            changes = self.regex_evaluations.match_changes(&self.access, context, image, group, regex)?;
        } else if !expression.is_empty() {
            Arc::make_mut(&mut subscription).topics.extend(matching_topics(
                &self.access,
                context,
                image,
                &expression,
            )?);
        }
        let assignor = match request.assignor.as_deref().filter(|assignor| !assignor.is_empty()) {
            None => existing.and_then(|existing| existing.assignor),
            Some("uniform") => Some(Assignor::Sticky),
            Some(other) => Some(other.parse()?),
        };
        let (session_timeout_ms, _) = self.member_timing(image, group);
        let is_kafka_reader = image.feature_level >= feature_level::CONSUMER_PROTOCOL_MEMBERS
            && !has_stopped_reading(image, group, member, request);
        let is_same = |existing: &Member| {
            existing.subscription == subscription
                && existing.regex.as_deref() == regex.as_ref()
                && existing.assignor == assignor
                && existing.session_timeout_ms == session_timeout_ms
                // If only this changes, the member joins again without a rebalance.
                && existing.is_kafka_reader == is_kafka_reader
        };
        if request.epoch > 0 && changes.is_empty() && existing.is_some_and(is_same) {
            return Ok(Vec::new());
        }
        let instance = validate_optional_name("group.instance.id", request.instance.clone())?;
        let join = JoinCommand {
            member,
            instance: instance.or_else(|| existing.and_then(|existing| existing.instance.clone())),
            client_id: validate_name("client_id", context.client_id.to_string())?,
            host: context.host.map(|host| host.to_string()).unwrap_or_default(),
            subscription: Arc::unwrap_or_clone(subscription),
            assignor,
            session_timeout_ms,
            take_over: false,
            time_ms: self.access.now_ms(),
        };
        let Some(regex) = regex else {
            return Ok(vec![if is_kafka_reader {
                GroupCommand::JoinAsKafka(join)
            } else {
                GroupCommand::Join(join)
            }]);
        };
        if changes.is_empty() {
            changes.push(RegexMatchChange { regex, ..RegexMatchChange::default() });
        }
        let to_command = |change| GroupCommand::JoinWithRegex { join: join.clone(), is_kafka_reader, change };
        Ok(changes.into_iter().map(to_command).collect())
    }

    /// Releases the partitions that were revoked from the member and that it is not reading. Returns an image
    /// without such partitions, because the member would not acknowledge them after a response with a later epoch.
    async fn release_revoked(
        &self,
        group: &GroupId,
        member: MemberId,
        request: &ConsumerHeartbeatRequest,
        deadline: Instant,
    ) -> Result<Arc<MetadataImage>, ApiError> {
        let owned: Option<BTreeSet<TopicIdPartition>> = request.owned.as_ref().map(|topics| {
            let partitions = topics.iter().flat_map(|owned| {
                owned
                    .partitions
                    .iter()
                    .map(|partition| TopicIdPartition { topic: owned.topic, partition: *partition })
            });
            partitions.collect()
        });
        let mut previous_epoch = None;
        loop {
            let image = self.access.deps().metadata.image();
            let (entry, existing) =
                image.consumer_groups.member(group, member).ok_or(GroupError::UnknownMember { member })?;
            let partitions =
                entry.group.assignment.releasable(member, request_epoch(request), owned.as_ref());
            // A release that has an effect advances the member's epoch.
            if partitions.is_empty() || previous_epoch.replace(existing.epoch) == Some(existing.epoch) {
                return Ok(image);
            }
            let release = GroupCommand::Release { member, epoch: existing.epoch, partitions };
            self.change_group(group, release, deadline).await?;
        }
    }

    fn heartbeat_response(
        &self,
        image: &MetadataImage,
        group: &GroupId,
        member: MemberId,
        client_member_id: String,
        request: &ConsumerHeartbeatRequest,
    ) -> Result<ConsumerHeartbeatResponse, ApiError> {
        let unknown = || GroupError::UnknownMember { member };
        let (entry, existing) = image.consumer_groups.member(group, member).ok_or_else(unknown)?;
        if request.epoch > 0 {
            entry.group.validate_member(member, request_epoch(request))?;
        }
        let send_assignment =
            request.epoch == 0 || existing.epoch > request_epoch(request) || request.owned.is_some();
        let (_, interval) = self.member_timing(image, group);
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
            heartbeat_interval_ms: interval,
            assignment: send_assignment.then(|| assigned.collect()),
        })
    }
}

/// True if the member's group is paused and the member has given up its partitions. It commits before it reports
/// that, and fetches the committed offsets when the group resumes, so it cannot overwrite an offset reset.
fn has_stopped_reading(
    image: &MetadataImage,
    group: &GroupId,
    member: MemberId,
    request: &ConsumerHeartbeatRequest,
) -> bool {
    image.consumer_groups.member(group, member).is_some_and(|(entry, existing)| {
        entry.group.paused
            && request.owned.as_ref().map_or(!existing.is_kafka_reader, |owned| {
                owned.iter().all(|topic| topic.partitions.is_empty())
            })
    })
}

fn request_epoch(request: &ConsumerHeartbeatRequest) -> MemberEpoch {
    MemberEpoch(u64::try_from(request.epoch).unwrap_or(0))
}
