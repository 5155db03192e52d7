//! Kafka's consumer group protocol (`group.protocol=consumer`, KIP-848), in which the broker assigns
//! partitions. Its members are ordinary group members: one heartbeat request combines
//! [`ConsumerGroups::join_group`], [`ConsumerGroups::heartbeat`] and [`ConsumerGroups::leave_group`].

use std::collections::{BTreeMap, BTreeSet};

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use engine::group::{Assignor, GroupCommand, Join, Member, Subscription};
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

use crate::classic::check;
use crate::groups::{ConsumerGroups, group_id, name, optional_name};
use crate::{Operation, RequestContext};

/// The member epoch that signals leaving the group.
const LEAVES: i32 = -1;
/// The member epoch with which a static member leaves temporarily.
const COMES_BACK: i32 = -2;
/// Maximum heartbeat interval during a rebalance, in milliseconds, so that members receive assignment changes
/// quickly.
const SOON_MS: u64 = 500;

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
pub struct AssignedMemberRequest {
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
    pub expression: Option<String>,
    /// The preferred assignor: `uniform` or `range`.
    pub assignor: Option<String>,
    /// The partitions that the member owns. Revoked partitions that are missing from this list are released
    /// to other members.
    pub owned: Option<Vec<TopicPartitions>>,
}

/// The response to a `ConsumerGroupHeartbeat` request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AssignedMember {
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
pub(super) fn member_id(text: &str) -> MemberId {
    let written = URL_SAFE_NO_PAD.decode(text).or_else(|_| STANDARD_NO_PAD.decode(text)).ok();
    let id = written.and_then(|bytes| Uuid::from_slice(&bytes).ok()).or_else(|| Uuid::try_parse(text).ok());
    let hashed = || {
        let hash = digest(&SHA256, text.as_bytes());
        hash.as_ref().first_chunk().map(|bytes| Uuid::from_bytes(*bytes)).unwrap_or_default()
    };
    MemberId(id.unwrap_or_else(hashed))
}

impl ConsumerGroups {
    /// Handles a `ConsumerGroupHeartbeat`: adds, keeps or removes the member, and returns its assignment.
    ///
    /// # Errors
    /// `UnknownMember` or `FencedMemberEpoch`, after which the member must rejoin; `InstanceIdInUse`,
    /// `OtherGroupProtocol`, `UnknownAssignor`, `InvalidTopicPattern`, `GroupLimit`; `NotCoordinator`.
    pub fn heartbeat_assigned(
        &self,
        context: &RequestContext,
        request: AssignedMemberRequest,
    ) -> BoxFuture<'_, Result<AssignedMember, ApiError>> {
        let admitted = self.admit(context, Operation::HeartbeatAssigned, &[&request.group]);
        let topics = request.topics.iter().flatten().map(String::as_str);
        let subscribed = self.may_subscribe(context, topics, []);
        let context = context.clone();
        self.serve(admitted.and_then(|pass| subscribed.map(|()| pass)), async move {
            // Below this feature level, the member could consume but never commit.
            check::level(self, context.deadline).await?;
            if self.coordinator() != Some(self.me) {
                return Err(ApiError::new(
                    ErrorCode::NotCoordinator,
                    "this broker is not the group coordinator",
                ));
            }
            let group = group_id(&request.group)?;
            let text = if request.member.is_empty() {
                URL_SAFE_NO_PAD.encode(self.new_member_id().0.as_bytes())
            } else {
                request.member.clone()
            };
            let member = member_id(&text);
            if request.epoch < 0 {
                self.expressions.forget(&(group.clone(), member));
                let keep_place = request.epoch == COMES_BACK;
                let leave = GroupCommand::Leave { member, keep_place, time_ms: self.now_ms() };
                self.change_group(&group, leave, context.deadline).await?;
                let epoch = if keep_place { COMES_BACK } else { LEAVES };
                return Ok(AssignedMember {
                    member: text,
                    epoch,
                    heartbeat_interval_ms: 0,
                    assignment: None,
                });
            }
            self.subscribe(&context, &group, member, &request).await?;
            self.release(&group, member, &request, context.deadline).await?;
            self.hear_member(&group, member, context.deadline).await?;
            let image = self.parts().metadata.image();
            self.told(&image, (&group, member), text, &request)
        })
    }

    /// Joins the group if the member is new or its subscription or assignor has changed.
    async fn subscribe(
        &self,
        context: &RequestContext,
        group: &GroupId,
        member: MemberId,
        request: &AssignedMemberRequest,
    ) -> Result<(), ApiError> {
        let image = self.parts().metadata.image();
        let known = image.consumer_groups.member(group, member).map(|(_, member)| member);
        if request.epoch > 0 && known.is_none() {
            return Err(engine::group::GroupError::UnknownMember { member }.into());
        }
        let expression =
            self.expressions.told(&image, (group.clone(), member), request.expression.as_deref())?;
        let subscription = self.wanted((context, &image), known, request, expression.as_deref())?;
        let assignor = match request.assignor.as_deref().filter(|assignor| !assignor.is_empty()) {
            None => known.and_then(|known| known.assignor),
            Some("uniform") => Some(Assignor::Sticky),
            Some(other) => Some(other.parse()?),
        };
        let is_same =
            |known: &Member| known.subscription == subscription && known.assignor == assignor && !known.away;
        if request.epoch > 0 && known.is_some_and(is_same) {
            return Ok(());
        }
        let instance = optional_name("group.instance.id", request.instance.clone())?;
        let timeout = self.parts().config.groups.session_timeout_ms;
        let join = Join {
            member,
            instance: instance.or_else(|| known.and_then(|known| known.instance.clone())),
            client_id: name("client_id", context.client_id.to_string())?,
            host: context.host.map(|host| host.to_string()).unwrap_or_default(),
            subscription,
            assignor,
            session_timeout_ms: u32::try_from(timeout).unwrap_or(u32::MAX),
            take_over: false,
            time_ms: self.now_ms(),
        };
        self.change_group(group, GroupCommand::Join(join), context.deadline).await?;
        Ok(())
    }

    /// The member's subscription, including the topics that currently match its regular expression.
    fn wanted(
        &self,
        (context, image): (&RequestContext, &MetadataImage),
        known: Option<&Member>,
        request: &AssignedMemberRequest,
        expression: Option<&Regex>,
    ) -> Result<Subscription, ApiError> {
        let mut topics: BTreeSet<String> = match (&request.topics, known, expression) {
            (Some(topics), ..) => topics.iter().cloned().collect(),
            // Reuse the previous topics only if no regular expression is involved, because its earlier
            // matches may have been deleted.
            (None, Some(known), None) if request.expression.is_none() => known.subscription.topics.clone(),
            _ => BTreeSet::new(),
        };
        topics.iter().try_for_each(|name| topic_name::validate(name))?;
        if let Some(expression) = expression {
            let found = image.names.keys().filter(|name| expression.is_match(name));
            topics.extend(found.filter(|name| self.sees(context, ResourceKind::Topic, name)).cloned());
        }
        Ok(Subscription { topics, ..Subscription::default() })
    }

    /// Releases the partitions that were revoked from the member and that it no longer reports as owned.
    async fn release(
        &self,
        group: &GroupId,
        member: MemberId,
        request: &AssignedMemberRequest,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        let Some(owned) = &request.owned else { return Ok(()) };
        let owned: BTreeSet<TopicIdPartition> = owned
            .iter()
            .flat_map(|of| {
                of.partitions
                    .iter()
                    .map(|partition| TopicIdPartition { topic: of.topic, partition: *partition })
            })
            .collect();
        let image = self.parts().metadata.image();
        let Some((entry, known)) = image.consumer_groups.member(group, member) else { return Ok(()) };
        let asked = entry.group.assignment.owned_by(member).filter(|(_, owner)| owner.revoking.is_some());
        let partitions: Vec<TopicIdPartition> =
            asked.map(|(at, _)| at).filter(|at| !owned.contains(at)).collect();
        if partitions.is_empty() {
            return Ok(());
        }
        // A member that is joining no longer owns any of its previous partitions.
        let epoch = if request.epoch == 0 { known.epoch } else { told_epoch(request) };
        self.change_group(group, GroupCommand::Release { member, epoch, partitions }, deadline).await?;
        Ok(())
    }

    fn told(
        &self,
        image: &MetadataImage,
        (group, member): (&GroupId, MemberId),
        text: String,
        request: &AssignedMemberRequest,
    ) -> Result<AssignedMember, ApiError> {
        let unknown = || engine::group::GroupError::UnknownMember { member };
        let (entry, known) = image.consumer_groups.member(group, member).ok_or_else(unknown)?;
        if request.epoch > 0 {
            entry.group.fenced(member, told_epoch(request))?;
        }
        let is_news = request.epoch == 0 || known.epoch > told_epoch(request) || request.owned.is_some();
        let interval = self.parts().config.groups.heartbeat_interval_ms;
        let interval = if entry.group.assignment.is_settled() { interval } else { interval.min(SOON_MS) };
        let mut assigned: BTreeMap<TopicId, Vec<PartitionIndex>> = BTreeMap::new();
        // A member of a paused group keeps its partitions but receives an empty assignment.
        let read = entry
            .group
            .assignment
            .owned_by(member)
            .filter(|(_, owner)| owner.revoking.is_none() && !entry.group.paused);
        for (at, _) in read {
            assigned.entry(at.topic).or_default().push(at.partition);
        }
        let assigned = assigned.into_iter().map(|(topic, partitions)| TopicPartitions { topic, partitions });
        Ok(AssignedMember {
            member: text,
            epoch: i32::try_from(known.epoch.0).unwrap_or(i32::MAX),
            heartbeat_interval_ms: u32::try_from(interval).unwrap_or(u32::MAX),
            assignment: is_news.then(|| assigned.collect()),
        })
    }
}

fn told_epoch(request: &AssignedMemberRequest) -> MemberEpoch {
    MemberEpoch(u64::try_from(request.epoch).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_text_is_one_member_and_what_kafka_writes_is_what_it_means() {
        let id = Uuid::from_u128(0x0102_0304_0506_0708_090a_0b0c_0d0e_0fff);
        assert_eq!(member_id(&URL_SAFE_NO_PAD.encode(id.as_bytes())), MemberId(id));
        assert_eq!(member_id(&STANDARD_NO_PAD.encode(id.as_bytes())), MemberId(id));
        assert_eq!(member_id(&id.to_string()), MemberId(id));
        let (one, two) = (member_id("consumer-1"), member_id("consumer-2"));
        assert!(one != two && one == member_id("consumer-1") && !one.0.is_nil());
    }
}
