//! Admin operations on consumer groups: members, committed offsets and offset resets.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use wire::ids::TopicPartition;
use wire::pb;

use super::response_conversion::{convert_all, non_empty, response_types};
use super::rpc_macro::calls;
use super::topic_request_trait::missing_field_error;
use crate::consumer::{Position, topic_partition};
use crate::error::ClientError;

calls! {
    /// Manages consumer groups. Any broker can serve these requests. A request that is not idempotent is
    /// retried only if the failed attempt definitely had no effect.
    GroupAdmin, groups:
    /// Lists all groups, or only those whose ID contains a given substring.
    list_groups(ListGroupsRequest) -> ListGroupsResponse, Always;
    /// Returns the members, assignments and offsets of groups. With `lag`, also returns their lag.
    describe_groups(DescribeGroupsRequest) -> DescribeGroupsResponse, Always;
    /// Returns committed offsets. With `linearizable`, the result includes every commit that was acknowledged
    /// before the call.
    fetch_offsets(FetchOffsetsRequest) -> FetchOffsetsResponse, Always;
    /// Commits offsets. Without a member ID, the group must have no members.
    commit_offsets(CommitOffsetsRequest) -> CommitOffsetsResponse, Idempotent;
    /// Resets committed offsets, forwards or backwards. With `dry_run`, returns the new offsets without
    /// applying them.
    reset_offsets(ResetOffsetsRequest) -> ResetOffsetsResponse, IfDefinite;
    /// Deletes the committed offsets of partitions that are not assigned to any member.
    delete_offsets(DeleteOffsetsRequest) -> DeleteOffsetsResponse, IfDefinite;
    /// Deletes a group that has no members.
    delete_group(DeleteGroupRequest) -> DeleteGroupResponse, IfDefinite;
    /// Pauses or resumes consumption for all members of a group.
    pause_group(PauseGroupRequest) -> PauseGroupResponse, IfDefinite;
}

impl GroupAdmin {
    /// Lists all consumer groups.
    ///
    /// # Errors
    /// Fails if no broker responds.
    pub async fn list(&self) -> Result<Vec<GroupListing>, ClientError> {
        let response = self.list_groups(pb::ListGroupsRequest::default()).await?;
        Ok(response.groups.into_iter().map(Into::into).collect())
    }

    /// Describes one group: its members, partitions and lag.
    ///
    /// # Errors
    /// Fails with `UnknownGroup` if the group does not exist, or if no broker responds.
    pub async fn describe(&self, group: &str) -> Result<GroupDescription, ClientError> {
        let request = pb::DescribeGroupsRequest { group_ids: vec![group.to_owned()], lag: true };
        let found = self.describe_groups(request).await?.groups.pop();
        let group = found.ok_or_else(|| missing_field_error("the group"))?;
        match group.error {
            Some(error) => Err(ClientError::Failed(error.into())),
            None => Ok(group.into()),
        }
    }

    /// Returns the committed offset (the next offset to read) of each partition that has one. The result
    /// includes every commit that was acknowledged before the call.
    ///
    /// # Errors
    /// Fails with `UnknownGroup` if the group does not exist, with the first per-partition error, or if no
    /// broker responds.
    pub async fn offsets(&self, group: &str) -> Result<BTreeMap<TopicPartition, u64>, ClientError> {
        let request =
            pb::FetchOffsetsRequest { group_id: group.to_owned(), linearizable: true, ..Default::default() };
        let mut offsets = BTreeMap::new();
        for entry in self.fetch_offsets(request).await?.partitions {
            if let Some(error) = entry.error {
                return Err(ClientError::Failed(error.into()));
            }
            offsets
                .extend(entry.offset.map(|offset| (topic_partition(entry.topic, entry.partition), offset)));
        }
        Ok(offsets)
    }

    /// Resets committed offsets, forwards or backwards, and returns the changes. Active members immediately
    /// resume from the new offsets.
    ///
    /// # Errors
    /// Returns [`ClientError::Failed`] if the request definitely had no effect (for example, `UnknownGroup`),
    /// and [`ClientError::Unknown`] if it may have taken effect.
    pub async fn reset(&self, reset: GroupReset) -> Result<Vec<MovedOffset>, ClientError> {
        let response = self.reset_offsets(reset.into()).await?;
        Ok(response.partitions.into_iter().map(Into::into).collect())
    }

    /// Deletes a group that has no members, including its committed offsets.
    ///
    /// # Errors
    /// Returns [`ClientError::Failed`] if the request definitely had no effect (for example,
    /// `GroupNotEmpty`), and [`ClientError::Unknown`] if it may have taken effect.
    pub async fn delete(&self, group: &str) -> Result<(), ClientError> {
        let request = pb::DeleteGroupRequest { group_id: group.to_owned(), dry_run: false };
        self.delete_group(request).await.map(drop)
    }

    /// Pauses consumption for all members until [`resume`](Self::resume) is called. The members keep their
    /// partitions.
    ///
    /// # Errors
    /// Same as [`reset`](Self::reset).
    pub async fn pause(&self, group: &str) -> Result<(), ClientError> {
        self.pause_group(pb::PauseGroupRequest { group_id: group.to_owned(), paused: true }).await.map(drop)
    }

    /// Resumes a paused group.
    ///
    /// # Errors
    /// Same as [`reset`](Self::reset).
    pub async fn resume(&self, group: &str) -> Result<(), ClientError> {
        self.pause_group(pb::PauseGroupRequest { group_id: group.to_owned(), paused: false }).await.map(drop)
    }
}

response_types! {
    /// A summary of a consumer group, as returned by [`GroupAdmin::list`].
    GroupListing from group: GroupSummary {
        /// The group ID.
        id: String = group.group_id,
        /// The state of the group.
        state: GroupState = parse_group_state(&group.state),
        /// True while the group is paused.
        paused: bool = group.paused,
        /// The number of members.
        members: u32 = group.members,
        /// The topics that the group consumes.
        topics: Vec<String> = group.topics,
    }
}

/// State of a consumer group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum GroupState {
    /// The group has no members.
    Empty,
    /// Partitions are being reassigned between members.
    Rebalancing,
    /// Every member has received its assigned partitions.
    Stable,
    /// A state that this client version does not recognize.
    Unknown,
}

fn parse_group_state(name: &str) -> GroupState {
    match name {
        "empty" => GroupState::Empty,
        "rebalancing" => GroupState::Rebalancing,
        "stable" => GroupState::Stable,
        _ => GroupState::Unknown,
    }
}

/// A consumer group with its members and offsets.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupDescription {
    /// The group ID.
    pub id: String,
    /// The state of the group.
    pub state: GroupState,
    /// True while the group is paused.
    pub paused: bool,
    /// The partition assignment strategy. See [`Assignor`](crate::Assignor).
    pub assignor: String,
    /// The group generation: the number of rebalances so far.
    pub generation: u64,
    /// The members of the group.
    pub members: Vec<GroupMember>,
    /// The group's partitions and their offsets.
    pub partitions: Vec<GroupPartition>,
    /// Total lag: the number of records after the committed offsets, across all partitions. `None` if a
    /// partition leader did not respond.
    pub lag_records: Option<u64>,
    /// Age of the oldest record that the group has not committed, or zero if there is no lag. `None` if a
    /// partition leader did not respond.
    pub lag: Option<Duration>,
    /// Total number of records that were deleted before the group committed them: those between the committed
    /// offsets and the log start offsets. `None` if a partition leader did not respond.
    pub lost_records: Option<u64>,
}

response_types! {
    /// A member of a consumer group.
    GroupMember from member: GroupMember {
        /// The member ID.
        id: String = member.member_id,
        /// The instance ID, if this is a static member.
        instance_id: Option<String> = non_empty(member.instance_id),
        /// The member's client ID.
        client_id: String = member.client_id,
        /// The host that the member connects from.
        host: String = member.host,
        /// The topics and topic patterns that the member subscribes to.
        subscription: Vec<String> = member.topics.into_iter().chain(member.patterns).collect(),
        /// The number of partitions assigned to the member.
        partitions: u32 = member.partitions,
        /// True for a static member that has closed and is expected to rejoin.
        away: bool = member.away,
    }

    /// A consumer group's offsets and lag in one partition.
    GroupPartition from partition: GroupPartition {
        /// The topic and partition.
        at: TopicPartition = topic_partition(partition.topic, partition.partition),
        /// The ID of the member that the partition is assigned to.
        member: Option<String> = non_empty(partition.member_id),
        /// The committed offset (the next offset to read), or `None` if nothing has been committed.
        committed: Option<u64> = partition.committed_offset,
        /// The offset after the newest record. This field and the following ones are `None` if the partition
        /// leader did not respond.
        high_watermark: Option<u64> = partition.high_watermark,
        /// The lag: the number of records after the committed offset.
        lag_records: Option<u64> = partition.lag_records,
        /// Age of the oldest record that the group has not committed, or zero if there is no lag.
        lag: Option<Duration> = partition.lag_ms.map(Duration::from_millis),
        /// Number of records between the committed offset and the log start offset. They were deleted before
        /// the group committed them.
        lost_records: Option<u64> = partition.lost_records,
    }
}

impl From<pb::GroupDescription> for GroupDescription {
    fn from(group: pb::GroupDescription) -> Self {
        let summary = group.summary.unwrap_or_default();
        Self {
            state: parse_group_state(&summary.state),
            id: summary.group_id,
            paused: summary.paused,
            assignor: summary.assignor,
            generation: summary.generation,
            members: convert_all(group.members),
            partitions: convert_all(group.partitions),
            lag_records: group.lag_records,
            lag: group.lag_ms.map(Duration::from_millis),
            lost_records: group.lost_records,
        }
    }
}

/// A request to reset the offsets of a consumer group. See [`GroupAdmin::reset`](super::GroupAdmin::reset).
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use = "a reset does nothing until it is passed to GroupAdmin::reset"]
pub struct GroupReset {
    group: String,
    to: Position,
    /// The partitions to reset, by topic. `None` selects all partitions of the topic.
    scope: BTreeMap<String, Option<BTreeSet<u32>>>,
    dry_run: bool,
}

impl GroupReset {
    /// Creates a reset that applies to every partition that is assigned to the group or has a committed
    /// offset. An offset outside a partition's log is clamped to the nearest end of the log.
    pub fn new(group: impl Into<String>, to: Position) -> Self {
        Self { group: group.into(), to, scope: BTreeMap::new(), dry_run: false }
    }

    /// Restricts the reset to this topic, plus any other topics and partitions selected on this builder.
    pub fn topic(mut self, topic: impl Into<String>) -> Self {
        self.scope.insert(topic.into(), None);
        self
    }

    /// Restricts the reset to this partition, plus any other topics and partitions selected on this builder.
    pub fn partition(mut self, topic: impl Into<String>, partition: u32) -> Self {
        if let Some(partitions) = self.scope.entry(topic.into()).or_insert_with(|| Some(BTreeSet::new())) {
            partitions.insert(partition);
        }
        self
    }

    /// Returns the new offsets without applying them.
    pub fn dry_run(mut self) -> Self {
        self.dry_run = true;
        self
    }
}

impl From<GroupReset> for pb::ResetOffsetsRequest {
    fn from(reset: GroupReset) -> Self {
        use pb::reset_offsets_request::To;
        let scope = |(topic, partitions): (String, Option<BTreeSet<u32>>)| pb::ResetScope {
            topic,
            partitions: partitions.unwrap_or_default().into_iter().collect(),
        };
        Self {
            group_id: reset.group,
            scope: reset.scope.into_iter().map(scope).collect(),
            to: Some(match reset.to {
                Position::Earliest => To::Earliest(true),
                Position::Latest => To::Latest(true),
                Position::Offset(offset) => To::Offset(offset),
                Position::Timestamp(timestamp_ms) => To::TimestampMs(timestamp_ms),
            }),
            dry_run: reset.dry_run,
        }
    }
}

response_types! {
    /// A committed offset that was changed by a reset.
    MovedOffset from moved: ResetOffset {
        /// The topic and partition.
        at: TopicPartition = topic_partition(moved.topic, moved.partition),
        /// The previous offset, or `None` if nothing had been committed.
        before: Option<u64> = moved.before,
        /// The new offset.
        after: u64 = moved.after,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selecting_a_partition_does_not_narrow_a_fully_selected_topic() {
        let reset = GroupReset::new("g", Position::Latest).partition("a", 1).partition("a", 0);
        let message = pb::ResetOffsetsRequest::from(reset.topic("b").partition("b", 7));
        let scope: Vec<_> = message.scope.into_iter().map(|scope| (scope.topic, scope.partitions)).collect();
        assert_eq!(scope, [("a".to_owned(), vec![0, 1]), ("b".to_owned(), vec![])]);
    }
}
