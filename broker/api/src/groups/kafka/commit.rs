//! Offset commits and deletions from Kafka clients.

use std::collections::{BTreeMap, BTreeSet};

use engine::group::{CommitterIdentity, GroupCommand, GroupError, NO_OFFSET, is_negative};
use engine::metadata::feature_level;
use engine::security::{AclOperation, ResourceKind};
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{GroupId, MemberEpoch, TopicId, TopicPartition};

use crate::groups::kafka::classic_protocol_types::ClassicMemberIdentity;
use crate::groups::kafka::validate::{self, member_id};
use crate::groups::{
    ConsumerGroupLayer, MAX_REQUEST_PARTITIONS, OffsetCommitProtocol, PartitionCommit, RejectedCommit,
    parse_group_id, resolve_commit, resolve_partition,
};
use crate::{Operation, RequestContext};

/// An offset commit request from a Kafka client.
#[derive(Debug, Clone, Default)]
pub struct KafkaCommitRequest {
    /// The group ID.
    pub group: String,
    /// The committing member, with its generation or member epoch. `None` for an admin tool or a consumer
    /// with manually assigned partitions.
    pub identity: Option<ClassicMemberIdentity>,
    /// One offset per partition. An offset lower than the committed one is accepted, and a negative one
    /// deletes it.
    pub offsets: Vec<PartitionCommit>,
    /// The topic IDs that the client sent, by topic name. The offsets do not apply to a recreated topic.
    pub topic_ids: BTreeMap<String, TopicId>,
}

impl ConsumerGroupLayer {
    /// Commits offsets with Kafka semantics. Returns the rejected partitions, each with its error.
    ///
    /// # Errors
    /// `UnknownGroup` for a member of a group that does not exist;
    /// `UnknownMember`, also for a commit without a member while the group has members; `IllegalGeneration`,
    /// `RebalanceInProgress`, `FencedInstanceId`, `FencedMemberEpoch`; `NotCoordinator` or
    /// `CoordinatorLoading`; `OutcomeUnknown`, after which the commit can be retried.
    ///
    /// # Cancel safety
    /// Dropping the future does not undo the commit.
    pub fn commit_kafka_offsets(
        &self,
        context: &RequestContext,
        mut request: KafkaCommitRequest,
    ) -> BoxFuture<'_, Result<Vec<RejectedCommit>, ApiError>> {
        let deadline = context.deadline;
        let admitted = self.access.admit(context, Operation::CommitAsKafka, &[&request.group]);
        let mut rejected = Vec::new();
        if admitted.is_ok() && self.access.is_security_enabled() {
            let read_topic = (AclOperation::Read, ResourceKind::Topic);
            request.offsets.retain(|commit| {
                match self.access.check_permission(context, read_topic, &[&commit.topic_partition.topic]) {
                    Ok(()) => true,
                    Err(error) => {
                        rejected
                            .push(RejectedCommit { topic_partition: commit.topic_partition.clone(), error });
                        false
                    }
                }
            });
        }
        self.access.run_admitted(admitted, async move {
            validate::require_kafka_groups(self, deadline).await?;
            let group = parse_group_id(&request.group)?;
            self.access.deps().metadata.wait_for_coordinator_load().await;
            let committer = self
                .validate_committer(&group, request.identity.as_ref())
                .map_err(not_owner_to_unknown_member)?;
            let negative = self.take_unsupported_commits(&mut request.offsets);
            if !negative.is_empty() && committer == CommitterIdentity::NonMember {
                let image = self.access.deps().metadata.image();
                let resolved = negative
                    .iter()
                    .filter_map(|commit| resolve_commit(&image, commit, &request.topic_ids).ok());
                let mut partitions: Vec<_> = resolved.map(|commit| commit.topic_partition).collect();
                let entry = image.consumer_groups.get(&group);
                partitions.retain(|tp| entry.is_some_and(|entry| entry.committed(*tp).is_some()));
                for chunk in partitions.chunks(MAX_REQUEST_PARTITIONS) {
                    let delete = GroupCommand::DeleteOffsets { partitions: chunk.to_vec() };
                    self.change_group(&group, delete, deadline).await?;
                }
            }
            while !request.offsets.is_empty() {
                let remaining = request.offsets.split_off(request.offsets.len().min(MAX_REQUEST_PARTITIONS));
                let chunk = std::mem::replace(&mut request.offsets, remaining);
                let committed = self
                    .commit(
                        &group,
                        OffsetCommitProtocol::Kafka(committer),
                        chunk,
                        &request.topic_ids,
                        deadline,
                    )
                    .await;
                rejected.extend(committed.map_err(not_owner_to_unknown_member)?);
            }
            Ok(rejected)
        })
    }

    /// Deletes the committed offsets of the topics that the group is not consuming. Returns one result per
    /// partition, in order.
    ///
    /// # Errors
    /// `UnknownGroup`, `GroupModeDiffers`; `GroupNotEmpty` if its members are not consumers; `OutcomeUnknown`.
    pub(crate) async fn delete_unused_offsets(
        &self,
        group: GroupId,
        partitions: &[TopicPartition],
        deadline: Instant,
    ) -> Result<Vec<Result<(), ApiError>>, ApiError> {
        // Deleting nothing yields the errors that apply to the whole group.
        self.change_group(&group, GroupCommand::DeleteOffsets { partitions: Vec::new() }, deadline).await?;
        let image = self.access.deps().metadata.image();
        let resolved: Vec<_> = partitions.iter().map(|tp| resolve_partition(&image, tp)).collect();
        let mut by_topic: BTreeMap<TopicId, BTreeSet<_>> = BTreeMap::new();
        for partition in resolved.iter().flatten() {
            by_topic.entry(partition.topic).or_default().insert(*partition);
        }
        let mut in_use = BTreeMap::new();
        for (topic, partitions) in by_topic {
            let delete = GroupCommand::DeleteOffsets { partitions: partitions.into_iter().collect() };
            match self.change_group(&group, delete, deadline).await {
                Ok(_) => {}
                Err(error) if error.code == ErrorCode::GroupNotEmpty => _ = in_use.insert(topic, error),
                Err(error) => return Err(error),
            }
        }
        let results = resolved.into_iter().map(|resolved| {
            resolved.and_then(|partition| in_use.get(&partition.topic).cloned().map_or(Ok(()), Err))
        });
        Ok(results.collect())
    }

    /// Removes the commits of negative offsets if the feature level does not support them. Only a group without
    /// members can then delete its offsets. A member or a transaction leaves them unchanged.
    pub(crate) fn take_unsupported_commits(
        &self,
        offsets: &mut Vec<PartitionCommit>,
    ) -> Vec<PartitionCommit> {
        let level = self.access.deps().metadata.image().feature_level;
        if level < feature_level::KAFKA_GROUP_RULES {
            offsets
                .iter_mut()
                .filter(|commit| is_negative(commit.offset))
                .for_each(|commit| commit.offset = NO_OFFSET);
        }
        if level >= feature_level::OFFSET_CLEARING {
            return Vec::new();
        }
        offsets.extract_if(.., |commit| commit.offset == NO_OFFSET).collect()
    }

    /// Identifies the committer, and fails if the coordinator does not allow it to commit.
    pub(crate) fn validate_committer(
        &self,
        group: &GroupId,
        identity: Option<&ClassicMemberIdentity>,
    ) -> Result<CommitterIdentity, ApiError> {
        let metadata = &self.access.deps().metadata;
        // With `group.protocol=consumer`, a client that assigns its own partitions also has a member ID.
        let is_empty = || {
            metadata.image().consumer_groups.get(group).is_none_or(|entry| entry.member_count() == 0)
                && metadata.check_classic_commit(group, None).is_ok()
        };
        let Some(identity) = identity.filter(|identity| identity.generation >= 0 || !is_empty()) else {
            metadata.check_classic_commit(group, None)?;
            return Ok(CommitterIdentity::NonMember);
        };
        let image = metadata.image();
        if image.consumer_groups.get(group).is_none()
            && metadata.classic_groups(std::slice::from_ref(group))?.is_empty()
        {
            return Err(GroupError::UnknownGroup { group: group.clone() }.into());
        }
        let member = member_id(&identity.id);
        if image.consumer_groups.member(group, member).is_some_and(|(_, member)| member.classic.is_none()) {
            let epoch = MemberEpoch(u64::try_from(identity.generation).unwrap_or(0));
            let committer = if image.feature_level >= feature_level::KAFKA_GROUP_RULES {
                CommitterIdentity::KafkaMember { member, epoch }
            } else {
                CommitterIdentity::Member { member, epoch }
            };
            image.consumer_groups.check_commit(group, Some(committer), &[], &*image)?;
            return Ok(committer);
        }
        let member = validate::parse_identity(identity)?;
        metadata.check_classic_commit(group, Some(&member))?;
        Ok(CommitterIdentity::Classic { member: member.member, generation: member.generation })
    }

    /// Validates the member of a transactional commit, which Kafka also accepts between `JoinGroup` and `SyncGroup`. Returns `None` for a
    /// valid member that the state machine cannot check again, because it is not stored before the group's first `SyncGroup` with it.
    pub(crate) fn transactional_committer(
        &self,
        group: &GroupId,
        identity: &ClassicMemberIdentity,
    ) -> Result<Option<CommitterIdentity>, ApiError> {
        match self.validate_committer(group, Some(identity)) {
            // The coordinator reports this only after it has accepted the member and its generation.
            Err(error) if error.code == ErrorCode::RebalanceInProgress => {}
            committer => return committer.map(Some),
        }
        let (member, image) =
            (validate::parse_identity(identity)?.member, self.access.deps().metadata.image());
        let stored = image.consumer_groups.get(group).and_then(|entry| entry.classic.as_ref());
        let is_stored = stored.is_some_and(|stored| stored.members.contains_key(&member));
        Ok(is_stored.then_some(CommitterIdentity::Classic { member, generation: identity.generation }))
    }
}

/// Maps `NotOwner` to `UnknownMember`, which Kafka returns for a commit without a member ID while the group
/// has members.
fn not_owner_to_unknown_member(error: ApiError) -> ApiError {
    if error.code == ErrorCode::NotOwner {
        ApiError { code: ErrorCode::UnknownMember, ..error }
    } else {
        error
    }
}
