//! Administration of consumer groups: members, offsets, resets.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use wire::ids::TopicPartition;
use wire::pb;

use super::calls::calls;
use super::described::{all, described, text};
use super::request::incomplete;
use crate::consumer::{Position, place};
use crate::error::ClientError;

calls! {
    /// Administration of consumer groups. Any broker can answer. A call that must not be applied twice is
    /// repeated only if the failed attempt certainly had no effect.
    GroupAdmin, groups:
    /// All groups, or those whose id contains a text.
    list_groups(ListGroupsRequest) -> ListGroupsResponse, Always;
    /// Members, assignment and offsets of groups; with `lag` also how far they are behind.
    describe_groups(DescribeGroupsRequest) -> DescribeGroupsResponse, Always;
    /// Committed offsets; with `linearizable` they include every commit that was acknowledged before the
    /// call.
    fetch_offsets(FetchOffsetsRequest) -> FetchOffsetsResponse, Always;
    /// Commits offsets for a group that has no members.
    commit_offsets(CommitOffsetsRequest) -> CommitOffsetsResponse, Idempotent;
    /// Moves committed offsets, forwards or backwards; with `dry_run` only returns the new offsets.
    reset_offsets(ResetOffsetsRequest) -> ResetOffsetsResponse, IfDefinite;
    /// Forgets committed offsets of partitions that no member owns.
    delete_offsets(DeleteOffsetsRequest) -> DeleteOffsetsResponse, IfDefinite;
    /// Removes a group without members.
    delete_group(DeleteGroupRequest) -> DeleteGroupResponse, IfDefinite;
    /// Makes all members stop reading, or continue.
    pause_group(PauseGroupRequest) -> PauseGroupResponse, IfDefinite;
}

impl GroupAdmin {
    /// All groups.
    ///
    /// # Errors
    /// No broker answered.
    pub async fn list(&self) -> Result<Vec<GroupListing>, ClientError> {
        let answer = self.list_groups(pb::ListGroupsRequest::default()).await?;
        Ok(answer.groups.into_iter().map(Into::into).collect())
    }

    /// One group: its members, its partitions, and its lag.
    ///
    /// # Errors
    /// `UnknownGroup`, or no broker answered.
    pub async fn describe(&self, group: &str) -> Result<GroupDescription, ClientError> {
        let request = pb::DescribeGroupsRequest { group_ids: vec![group.to_owned()], lag: true };
        let found = self.describe_groups(request).await?.groups.pop();
        let group = found.ok_or_else(|| incomplete("the group"))?;
        match group.error {
            Some(error) => Err(ClientError::Failed(error.into())),
            None => Ok(group.into()),
        }
    }

    /// The committed offset (the next record to read) of each partition that has one. Includes every commit
    /// that was acknowledged before the call.
    ///
    /// # Errors
    /// `UnknownGroup`, the first partition's error, or no broker answered.
    pub async fn offsets(&self, group: &str) -> Result<BTreeMap<TopicPartition, u64>, ClientError> {
        let request =
            pb::FetchOffsetsRequest { group_id: group.to_owned(), linearizable: true, ..Default::default() };
        let mut offsets = BTreeMap::new();
        for found in self.fetch_offsets(request).await?.partitions {
            if let Some(error) = found.error {
                return Err(ClientError::Failed(error.into()));
            }
            offsets.extend(found.offset.map(|offset| (place(found.topic, found.partition), offset)));
        }
        Ok(offsets)
    }

    /// Moves committed offsets, forwards or backwards, and returns the changes. Active members continue from
    /// the new offsets at once.
    ///
    /// # Errors
    /// [`ClientError::Failed`] when it certainly had no effect, such as `UnknownGroup`;
    /// [`ClientError::Unknown`] when it may have had one.
    pub async fn reset(&self, reset: GroupReset) -> Result<Vec<MovedOffset>, ClientError> {
        let answer = self.reset_offsets(reset.into()).await?;
        Ok(answer.partitions.into_iter().map(Into::into).collect())
    }

    /// Removes a group without members, with its offsets.
    ///
    /// # Errors
    /// [`ClientError::Failed`] when it certainly had no effect, such as `GroupNotEmpty`;
    /// [`ClientError::Unknown`] when it may have had one.
    pub async fn delete(&self, group: &str) -> Result<(), ClientError> {
        let request = pb::DeleteGroupRequest { group_id: group.to_owned(), dry_run: false };
        self.delete_group(request).await.map(drop)
    }

    /// Makes all members stop reading; they keep their partitions until [`resume`](Self::resume).
    ///
    /// # Errors
    /// As [`reset`](Self::reset).
    pub async fn pause(&self, group: &str) -> Result<(), ClientError> {
        self.pause_group(pb::PauseGroupRequest { group_id: group.to_owned(), paused: true }).await.map(drop)
    }

    /// Ends a pause.
    ///
    /// # Errors
    /// As [`reset`](Self::reset).
    pub async fn resume(&self, group: &str) -> Result<(), ClientError> {
        self.pause_group(pb::PauseGroupRequest { group_id: group.to_owned(), paused: false }).await.map(drop)
    }
}

described! {
    /// A consumer group in a list.
    GroupListing from group: GroupSummary {
        /// Its id.
        id: String = group.group_id,
        /// Its state.
        state: GroupState = state(&group.state),
        /// True while the group is paused.
        paused: bool = group.paused,
        /// How many members it has.
        members: u32 = group.members,
        /// The topics that it reads.
        topics: Vec<String> = group.topics,
    }
}

/// State of a consumer group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum GroupState {
    /// It has no members.
    Empty,
    /// Partitions are moving between members.
    Rebalancing,
    /// Each member has its partitions.
    Stable,
    /// A state that this version of the client does not know.
    Unknown,
}

fn state(word: &str) -> GroupState {
    match word {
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
    /// Its id.
    pub id: String,
    /// Its state.
    pub state: GroupState,
    /// True while the group is paused.
    pub paused: bool,
    /// How partitions are distributed; see [`Assignor`](crate::Assignor).
    pub assignor: String,
    /// Rebalances so far.
    pub generation: u64,
    /// Its members.
    pub members: Vec<GroupMember>,
    /// Its partitions and their offsets.
    pub partitions: Vec<GroupPartition>,
    /// Records of all partitions that are not committed yet. `None` if a leader did not answer.
    pub lag_records: Option<u64>,
    /// Age of the oldest of them; zero if there are none, `None` if a leader did not answer.
    pub lag: Option<Duration>,
    /// Records that were removed before the group committed them, and would be the next to read. `None` if a leader did not answer.
    pub lost_records: Option<u64>,
}

described! {
    /// A member of a consumer group.
    GroupMember from member: GroupMember {
        /// Its id.
        id: String = member.member_id,
        /// Name of a static member.
        instance_id: Option<String> = text(member.instance_id),
        /// Name of its client.
        client_id: String = member.client_id,
        /// The host from which it connects.
        host: String = member.host,
        /// Topics and patterns of its subscription.
        subscription: Vec<String> = member.topics.into_iter().chain(member.patterns).collect(),
        /// Partitions that it has.
        partitions: u32 = member.partitions,
        /// True for a static member that closed and is expected back.
        away: bool = member.away,
    }

    /// State of a group in one partition.
    GroupPartition from partition: GroupPartition {
        /// The partition.
        at: TopicPartition = place(partition.topic, partition.partition),
        /// Id of the member that reads it.
        member: Option<String> = text(partition.member_id),
        /// The next record to read; `None` if nothing was committed.
        committed: Option<u64> = partition.committed_offset,
        /// Offset after the newest record. `None` if the leader did not answer, as for the next fields.
        high_watermark: Option<u64> = partition.high_watermark,
        /// Records that are not committed yet.
        lag_records: Option<u64> = partition.lag_records,
        /// Age of the oldest of them; zero if there are none.
        lag: Option<Duration> = partition.lag_ms.map(Duration::from_millis),
        /// Records that were removed before they were committed, and would be the next to read.
        lost_records: Option<u64> = partition.lost_records,
    }
}

impl From<pb::GroupDescription> for GroupDescription {
    fn from(group: pb::GroupDescription) -> Self {
        let summary = group.summary.unwrap_or_default();
        Self {
            state: state(&summary.state),
            id: summary.group_id,
            paused: summary.paused,
            assignor: summary.assignor,
            generation: summary.generation,
            members: all(group.members),
            partitions: all(group.partitions),
            lag_records: group.lag_records,
            lag: group.lag_ms.map(Duration::from_millis),
            lost_records: group.lost_records,
        }
    }
}

/// New position of a group: see [`GroupAdmin::reset`](super::GroupAdmin::reset).
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use = "a reset does nothing until it is passed to GroupAdmin::reset"]
pub struct GroupReset {
    group: String,
    to: Position,
    /// By topic; `None` = all of its partitions.
    scope: BTreeMap<String, Option<BTreeSet<u32>>>,
    dry_run: bool,
}

impl GroupReset {
    /// Applies to every partition that the group has committed or is assigned. An offset outside of a
    /// partition's log is replaced by the nearest end of the log.
    pub fn new(group: impl Into<String>, to: Position) -> Self {
        Self { group: group.into(), to, scope: BTreeMap::new(), dry_run: false }
    }

    /// Limits the reset to this topic and others that are named.
    pub fn topic(mut self, topic: impl Into<String>) -> Self {
        self.scope.insert(topic.into(), None);
        self
    }

    /// Limits the reset to this partition and others that are named.
    pub fn partition(mut self, topic: impl Into<String>, partition: u32) -> Self {
        if let Some(partitions) = self.scope.entry(topic.into()).or_insert_with(|| Some(BTreeSet::new())) {
            partitions.insert(partition);
        }
        self
    }

    /// Only returns the new positions, without changing anything.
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

described! {
    /// A committed offset that was moved.
    MovedOffset from moved: ResetOffset {
        /// The partition.
        at: TopicPartition = place(moved.topic, moved.partition),
        /// The old offset; `None` if nothing was committed.
        before: Option<u64> = moved.before,
        /// The new offset.
        after: u64 = moved.after,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_that_is_named_whole_stays_whole() {
        let reset = GroupReset::new("g", Position::Latest).partition("a", 1).partition("a", 0);
        let message = pb::ResetOffsetsRequest::from(reset.topic("b").partition("b", 7));
        let scope: Vec<_> = message.scope.into_iter().map(|scope| (scope.topic, scope.partitions)).collect();
        assert_eq!(scope, [("a".to_owned(), vec![0, 1]), ("b".to_owned(), vec![])]);
    }
}
