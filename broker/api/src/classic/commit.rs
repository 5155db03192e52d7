//! Offset commits from Kafka clients.

use engine::group::Committer;
use engine::security::{ResourceKind, Right};
use futures::future::BoxFuture;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{GroupId, MemberEpoch};

use crate::classic::assigned::member_id;
use crate::classic::check;
use crate::classic::requests::ClassicMemberIdentity;
use crate::groups::{By, ConsumerGroups, PARTITIONS_MAX, PartitionCommit, RefusedCommit, group_id};
use crate::{Operation, RequestContext};

/// An offset commit request from a Kafka client.
#[derive(Debug, Clone, Default)]
pub struct KafkaCommitRequest {
    /// The group ID.
    pub group: String,
    /// The committing member, with its generation or member epoch. `None` for an admin tool or a consumer
    /// with manually assigned partitions.
    pub by: Option<ClassicMemberIdentity>,
    /// One offset per partition. An offset lower than the committed one is accepted.
    pub offsets: Vec<PartitionCommit>,
}

impl ConsumerGroups {
    /// Commits offsets with Kafka semantics. Returns the rejected partitions, each with its error.
    ///
    /// # Errors
    /// `UnknownMember`, also for a commit without a member while the group has members; `IllegalGeneration`,
    /// `RebalanceInProgress`, `FencedInstanceId`, `FencedMemberEpoch`; `NotCoordinator` or
    /// `CoordinatorLoading`; `OutcomeUnknown`, after which the commit can be retried.
    ///
    /// # Cancel safety
    /// Dropping the future does not undo the commit.
    pub fn commit_as_kafka(
        &self,
        context: &RequestContext,
        mut request: KafkaCommitRequest,
    ) -> BoxFuture<'_, Result<Vec<RefusedCommit>, ApiError>> {
        let deadline = context.deadline;
        let admitted = self.admit(context, Operation::CommitAsKafka, &[&request.group]);
        let mut refused = Vec::new();
        if admitted.is_ok() && self.is_secured() {
            let may_read = (Right::Read, ResourceKind::Topic);
            request.offsets.retain(|commit| match self.allow(context, may_read, &[&commit.of.topic]) {
                Ok(()) => true,
                Err(error) => {
                    refused.push(RefusedCommit { of: commit.of.clone(), error });
                    false
                }
            });
        }
        self.serve(admitted, async move {
            check::level(self, deadline).await?;
            let group = group_id(&request.group)?;
            self.parts().metadata.coordinator_begun().await;
            let by = self.committer(&group, request.by.as_ref()).map_err(no_member)?;
            while !request.offsets.is_empty() {
                let later = request.offsets.split_off(request.offsets.len().min(PARTITIONS_MAX));
                let now = std::mem::replace(&mut request.offsets, later);
                let committed = self.commit(&group, By::Kafka(by), now, deadline).await;
                refused.extend(committed.map_err(no_member)?);
            }
            Ok(refused)
        })
    }

    /// Identifies the committer, and fails if the coordinator does not allow it to commit.
    pub(crate) fn committer(
        &self,
        group: &GroupId,
        by: Option<&ClassicMemberIdentity>,
    ) -> Result<Committer, ApiError> {
        let metadata = &self.parts().metadata;
        let Some(by) = by else {
            metadata.may_commit(group, None)?;
            return Ok(Committer::Nobody);
        };
        let image = metadata.image();
        let member = member_id(&by.id);
        if image.consumer_groups.member(group, member).is_some() {
            let epoch = MemberEpoch(u64::try_from(by.generation).unwrap_or(0));
            return Ok(Committer::Member { member, epoch });
        }
        let member = check::identity(by)?;
        metadata.may_commit(group, Some(&member))?;
        Ok(Committer::Classic { member: member.member, generation: member.generation })
    }

    /// Validates the member of a transactional commit, which Kafka also accepts between `JoinGroup` and `SyncGroup`. Returns `None` for a
    /// valid member that the state machine cannot check again, because it is not stored before the group's first `SyncGroup` with it.
    pub(crate) fn transactional_committer(
        &self,
        group: &GroupId,
        by: &ClassicMemberIdentity,
    ) -> Result<Option<Committer>, ApiError> {
        match self.committer(group, Some(by)) {
            // The coordinator reports this only after it has accepted the member and its generation.
            Err(error) if error.code == ErrorCode::RebalanceInProgress => {}
            committer => return committer.map(Some),
        }
        let (member, image) = (check::identity(by)?.member, self.parts().metadata.image());
        let stored = image.consumer_groups.get(group).and_then(|entry| entry.classic.as_ref());
        let is_stored = stored.is_some_and(|stored| stored.members.contains_key(&member));
        Ok(is_stored.then_some(Committer::Classic { member, generation: by.generation }))
    }
}

/// Maps `NotOwner` to `UnknownMember`, which Kafka returns for a commit without a member ID while the group
/// has members.
fn no_member(error: ApiError) -> ApiError {
    if error.code == ErrorCode::NotOwner {
        ApiError { code: ErrorCode::UnknownMember, ..error }
    } else {
        error
    }
}
