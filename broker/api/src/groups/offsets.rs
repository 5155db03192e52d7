//! Committed offsets: commit, fetch, delete.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engine::group::{
    COMMIT_METADATA_BYTES_MAX, Commit, CommitOffset, Committed, Committer, GroupCommand, KafkaCommit,
};
use engine::metadata::image::MetadataImage;
use engine::security::{ResourceKind, Right};
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{GroupId, LeaderEpoch, MemberEpoch, MemberId, Offset, TopicIdPartition, TopicPartition};

use crate::groups::bounds::{Bounds, BoundsQuery};
use crate::groups::{ConsumerGroups, MemberIdentity, assignment, check};
use crate::{Operation, RequestContext};

/// Timeout for querying offset ranges from partition leaders, so that an unresponsive leader does not block a
/// commit.
const ENDS_WITHIN: Duration = Duration::from_secs(3);
/// Limits on the offsets and the commit metadata bytes in one command. Commands from many clients share one
/// Raft entry.
const CHUNK_OFFSETS: usize = 4_096;
const CHUNK_BYTES: usize = 256 << 10;

/// A request to commit offsets.
#[derive(Debug, Clone)]
pub struct CommitOffsetsRequest {
    /// The group id.
    pub group: String,
    /// The member that consumed the records. `None` for an admin tool, which may commit only while the group
    /// has no members.
    pub member: Option<MemberIdentity>,
    /// One offset per partition. If a partition appears twice, the later entry wins.
    pub offsets: Vec<PartitionCommit>,
}

/// The offset to commit for one partition.
#[derive(Debug, Clone)]
pub struct PartitionCommit {
    /// The topic and partition.
    pub of: TopicPartition,
    /// The next offset to read: the offset of the last processed record plus one.
    pub offset: Offset,
    /// The leader epoch of the last processed record, if known.
    pub leader_epoch: Option<LeaderEpoch>,
    /// Arbitrary metadata that the consumer stores with the offset.
    pub metadata: String,
}

/// A partition whose offset commit was rejected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RefusedCommit {
    /// The topic and partition.
    pub of: TopicPartition,
    /// The reason for the rejection.
    pub error: ApiError,
}

/// A request to fetch committed offsets.
#[derive(Debug, Clone, Default)]
pub struct FetchOffsetsRequest {
    /// The group id.
    pub group: String,
    /// The partitions to fetch. If empty, all partitions that have a committed offset.
    pub partitions: Vec<TopicPartition>,
    /// If true, the response includes every commit that was acknowledged before the call.
    pub linearizable: bool,
    /// For members that apply their own offset reset policy. If true, a partition that was created after the
    /// group started consuming and has no committed offset is reported with its log start offset.
    pub begins_later: bool,
    /// If true, an offset that an open transaction may still change is reported as `OffsetUndecided`.
    pub stable: bool,
}

/// The sender of a commit, which determines the protocol rules that validate it.
#[derive(Debug, Clone, Copy)]
pub(crate) enum By {
    /// A native protocol client: a member with its epoch, or `None` for an admin tool.
    Own(Option<(MemberId, MemberEpoch)>),
    /// A Kafka client.
    Kafka(Committer),
}

/// The committed offset of one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommittedOffset {
    /// The topic and partition.
    pub of: TopicPartition,
    /// `Ok(None)` if no offset was committed.
    pub result: Result<Option<Committed>, ApiError>,
}

impl CommittedOffset {
    /// Sets the offset to the log start offset reported by the leader. A deleted partition is left without an
    /// offset. A partition without a leader cannot be read anyway and must not block the member's other
    /// partitions, so it gets offset 0, which is correct unless records were already deleted.
    fn begin_at(&mut self, bounds: Result<Bounds, ApiError>, is_led: bool) -> Result<(), ApiError> {
        let offset = match bounds {
            Ok(bounds) => bounds.log_start,
            Err(error) if error.retriable() && is_led => return Err(error),
            Err(error) if error.retriable() => Offset(0),
            Err(_) => return Ok(()),
        };
        self.result = Ok(Some(Committed { offset, leader_epoch: None, metadata: String::new(), time_ms: 0 }));
        Ok(())
    }
}

/// A request to delete committed offsets.
#[derive(Debug, Clone, Default)]
pub struct DeleteOffsetsRequest {
    /// The group id.
    pub group: String,
    /// The partitions, none of which may be owned by a member.
    pub partitions: Vec<TopicPartition>,
}

impl ConsumerGroups {
    /// Fails unless the caller has the describe permission on the topics of these partitions. Without it, a
    /// topic is treated as if it did not exist.
    pub(crate) fn may_know<'a>(
        &self,
        context: &RequestContext,
        partitions: impl IntoIterator<Item = &'a TopicPartition>,
    ) -> Result<(), ApiError> {
        if !self.is_secured() {
            return Ok(());
        }
        let topics: BTreeSet<&str> = partitions.into_iter().map(|of| of.topic.as_str()).collect();
        self.allow(context, (Right::Describe, ResourceKind::Topic), &topics.into_iter().collect::<Vec<_>>())
    }

    /// Commits offsets. Returns the partitions that were rejected, each with its error.
    ///
    /// # Errors
    /// `UnknownGroup`, `UnknownMember`, `FencedMemberEpoch` or `NotOwner` if the whole request is rejected.
    /// After `OutcomeUnknown`, the same commit can be retried.
    ///
    /// # Cancel safety
    /// Dropping the future does not undo the commit.
    pub fn commit_offsets(
        &self,
        context: &RequestContext,
        request: CommitOffsetsRequest,
    ) -> BoxFuture<'_, Result<Vec<RefusedCommit>, ApiError>> {
        let admitted = self.admit(context, Operation::CommitOffsets, &[&request.group]);
        let known = self.may_know(context, request.offsets.iter().map(|commit| &commit.of));
        let deadline = context.deadline;
        self.serve(admitted.and_then(|pass| known.map(|()| pass)), async move {
            self.commit_own(request, deadline).await
        })
    }

    /// Like [`ConsumerGroups::commit_offsets`], for offsets entered by hand: an offset beyond the end of its
    /// partition is rejected. If the partition leader does not respond, the offset is committed unchecked.
    ///
    /// # Errors
    /// Same as [`ConsumerGroups::commit_offsets`].
    ///
    /// # Cancel safety
    /// Same as [`ConsumerGroups::commit_offsets`].
    pub fn commit_offsets_up_to_end(
        &self,
        context: &RequestContext,
        mut request: CommitOffsetsRequest,
    ) -> BoxFuture<'_, Result<Vec<RefusedCommit>, ApiError>> {
        let deadline = context.deadline;
        let admitted = self.admit(context, Operation::CommitOffsetsUpToEnd, &[&request.group]);
        let known = self.may_know(context, request.offsets.iter().map(|commit| &commit.of));
        self.serve(admitted.and_then(|pass| known.map(|()| pass)), async move {
            check::count(request.offsets.len())?;
            let mut refused = self.beyond_ends(&request.offsets, deadline).await;
            let beyond: BTreeSet<&TopicPartition> = refused.iter().map(|refused| &refused.of).collect();
            request.offsets.retain(|commit| !beyond.contains(&commit.of));
            if !request.offsets.is_empty() {
                refused.extend(self.commit_own(request, deadline).await?);
            }
            Ok(refused)
        })
    }

    async fn commit_own(
        &self,
        request: CommitOffsetsRequest,
        deadline: Instant,
    ) -> Result<Vec<RefusedCommit>, ApiError> {
        let group = check::group_id(&request.group)?;
        let by = match request.member {
            None => None,
            Some(member) => Some((check::member_id(&member.id)?, member.epoch)),
        };
        self.commit(&group, By::Own(by), request.offsets, deadline).await
    }

    /// Commits offsets. Returns the partitions that were rejected, each with its error.
    pub(crate) async fn commit(
        &self,
        group: &GroupId,
        by: By,
        offsets: Vec<PartitionCommit>,
        deadline: Instant,
    ) -> Result<Vec<RefusedCommit>, ApiError> {
        check::count(offsets.len())?;
        let image = self.parts().metadata.image();
        let mut refused = Vec::new();
        let mut chunks = Chunks::default();
        for commit in offsets {
            match offset(&image, &commit) {
                Ok(offset) => chunks.push(offset),
                Err(error) => refused.push(RefusedCommit { of: commit.of, error }),
            }
        }
        for chunk in chunks.done() {
            refused.extend(self.commit_chunk(group, by, chunk, deadline).await?);
        }
        Ok(refused)
    }

    /// Returns a rejection for each offset that is beyond the end of its partition.
    async fn beyond_ends(&self, offsets: &[PartitionCommit], deadline: Instant) -> Vec<RefusedCommit> {
        let image = self.parts().metadata.image();
        let deadline = deadline.min(Instant::now() + ENDS_WITHIN);
        let mut beyond: Vec<(&PartitionCommit, Offset)> =
            offsets.iter().map(|commit| (commit, Offset(0))).collect();
        // A new leader's high watermark can be stale. Only the offsets that appear too large are rechecked
        // with a linearizable read.
        for linearizable in [false, true] {
            let query =
                |of: &TopicPartition| BoundsQuery { of: of.clone(), age_of: None, timestamp_ms: None };
            beyond.retain(|(commit, end)| commit.offset > *end);
            let queries: Vec<BoundsQuery> = beyond.iter().map(|(commit, _)| query(&commit.of)).collect();
            let bounds = self.bounds(&image, &queries, linearizable, deadline).await;
            for ((commit, end), bounds) in beyond.iter_mut().zip(bounds) {
                *end = bounds.map_or(commit.offset, |bounds| bounds.high_watermark);
            }
        }
        beyond.retain(|(commit, end)| commit.offset > *end);
        let refused = |(commit, end): (&PartitionCommit, Offset)| {
            let PartitionCommit { of, offset, .. } = commit;
            let message = format!(
                "{}/{} ends at offset {end}, so offset {offset} is out of range",
                of.topic, of.partition
            );
            let error = ApiError::new(ErrorCode::OffsetOutOfRange, message)
                .hint("commit an offset that is not greater than the end offset");
            RefusedCommit { of: of.clone(), error }
        };
        beyond.into_iter().map(refused).collect()
    }

    async fn commit_chunk(
        &self,
        group: &GroupId,
        by: By,
        offsets: Vec<CommitOffset>,
        deadline: Instant,
    ) -> Result<Vec<RefusedCommit>, ApiError> {
        let at: Vec<TopicIdPartition> = offsets.iter().map(|offset| offset.at).collect();
        let time_ms = self.now_ms();
        let commit = match by {
            By::Own(by) => GroupCommand::Commit(Commit { by, offsets, time_ms }),
            By::Kafka(by) => GroupCommand::CommitAsKafka(KafkaCommit { by, offsets, time_ms }),
        };
        let refused = self.parts().metadata.commit(group.clone(), commit, deadline).await?;
        if refused.is_empty() {
            return Ok(Vec::new());
        }
        let image = self.parts().metadata.image();
        let named = refused.into_iter().filter_map(|refused| {
            let at = *at.get(usize::try_from(refused.at).ok()?)?;
            let topic = assignment::topic_name(&image, at.topic).unwrap_or_default();
            let of = TopicPartition { topic, partition: at.partition };
            Some(RefusedCommit { of, error: refused.error.into() })
        });
        Ok(named.collect())
    }

    /// Returns the committed offsets of the requested partitions, or of all partitions if none are given.
    ///
    /// # Errors
    /// `UnknownGroup`; `NotCoordinator` if a linearizable read is requested but not possible.
    pub fn fetch_offsets(
        &self,
        context: &RequestContext,
        request: FetchOffsetsRequest,
    ) -> BoxFuture<'_, Result<Vec<CommittedOffset>, ApiError>> {
        let (deadline, context) = (context.deadline, context.clone());
        let admitted = self.admit(&context, Operation::FetchOffsets, &[&request.group]);
        let known = self.may_know(&context, &request.partitions);
        self.serve(admitted.and_then(|pass| known.map(|()| pass)), async move {
            let group = check::group_id(&request.group)?;
            if request.linearizable {
                self.parts().metadata.refresh(deadline).await?;
            }
            let image = self.parts().metadata.image();
            let is_pending = |of: &TopicPartition| {
                request.stable
                    && check::partition(&image, of).is_ok_and(|at| image.transactions.holds(&group, &at))
            };
            let reject_pending = |CommittedOffset { of, result }| CommittedOffset {
                result: if is_pending(&of) { Err(undecided(&of)) } else { result },
                of,
            };
            let entry = match image.consumer_groups.get(&group) {
                Some(entry) => Arc::clone(entry),
                // The transaction creates the group when it commits.
                None if request.partitions.iter().any(is_pending) => Arc::default(),
                None => return Err(check::unknown(&group)),
            };
            if request.partitions.is_empty() {
                let all = entry.offsets.iter().flat_map(|(topic, of_topic)| {
                    let name = assignment::topic_name(&image, *topic);
                    of_topic.iter().filter_map(move |(partition, at)| {
                        let of = TopicPartition { topic: name.clone()?, partition: *partition };
                        Some(CommittedOffset { of, result: Ok(Some(at.clone())) })
                    })
                });
                let seen = |one: &CommittedOffset| self.sees(&context, ResourceKind::Topic, &one.of.topic);
                return Ok(all.filter(seen).map(reject_pending).collect());
            }
            check::count(request.partitions.len())?;
            let named = request.partitions.into_iter().map(|of| {
                let result = check::partition(&image, &of).map(|at| entry.committed(at).cloned());
                CommittedOffset { of, result }
            });
            let mut named: Vec<CommittedOffset> = named.map(reject_pending).collect();
            if request.begins_later && entry.members() > 0 {
                self.begin_later(&image, &group, &mut named, deadline).await?;
            }
            Ok(named)
        })
    }

    /// Fills in the log start offset for partitions that were created after the group started consuming.
    /// Fails if a live leader does not report that offset: with no offset the member would start at the end,
    /// and a guessed one could be out of range and reset it to the end.
    async fn begin_later(
        &self,
        image: &MetadataImage,
        group: &GroupId,
        named: &mut [CommittedOffset],
        deadline: Instant,
    ) -> Result<(), ApiError> {
        let is_later =
            |of: &TopicPartition| check::partition(image, of).is_ok_and(|at| image.is_later(group, at));
        let mut later: Vec<&mut CommittedOffset> =
            named.iter_mut().filter(|one| one.result == Ok(None) && is_later(&one.of)).collect();
        let query =
            |one: &&mut CommittedOffset| BoundsQuery { of: one.of.clone(), age_of: None, timestamp_ms: None };
        let queries: Vec<BoundsQuery> = later.iter().map(query).collect();
        let bounds = self.bounds(image, &queries, false, deadline.min(Instant::now() + ENDS_WITHIN)).await;
        let is_led = |of: &TopicPartition| {
            let partition = image.topic(&of.topic).and_then(|topic| topic.partition(of.partition));
            partition
                .and_then(|partition| image.leader_broker(partition))
                .is_some_and(|leader| !leader.fenced)
        };
        later.iter_mut().zip(bounds).try_for_each(|(one, bounds)| one.begin_at(bounds, is_led(&one.of)))
    }

    /// Deletes the committed offsets of partitions that no member owns.
    ///
    /// # Errors
    /// `UnknownGroup`, `GroupNotEmpty` if a member owns one of them; `OutcomeUnknown`.
    pub fn delete_offsets(
        &self,
        context: &RequestContext,
        request: DeleteOffsetsRequest,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        let deadline = context.deadline;
        self.serve(self.admit(context, Operation::DeleteOffsets, &[&request.group]), async move {
            let group = check::group_id(&request.group)?;
            check::count(request.partitions.len())?;
            let image = self.parts().metadata.image();
            let at = |named: &TopicPartition| check::partition(&image, named);
            let partitions = request.partitions.iter().map(at).collect::<Result<_, _>>()?;
            self.change_group(&group, GroupCommand::DeleteOffsets { partitions }, deadline).await?;
            Ok(())
        })
    }
}

/// Builds the `Committer` for a commit over Altair's native protocol.
pub(crate) fn committer_of(member: Option<MemberIdentity>) -> Result<Committer, ApiError> {
    let Some(member) = member else { return Ok(Committer::Nobody) };
    Ok(Committer::Member { member: check::member_id(&member.id)?, epoch: member.epoch })
}

fn undecided(of: &TopicPartition) -> ApiError {
    let message =
        format!("an open transaction has a pending offset commit for {}/{}", of.topic, of.partition);
    ApiError::new(ErrorCode::OffsetUndecided, message).retry_after_ms(100)
}

/// Splits offsets into chunks that each fit into one metadata command.
#[derive(Default)]
struct Chunks {
    full: Vec<Vec<CommitOffset>>,
    open: Vec<CommitOffset>,
    bytes: usize,
    /// The chunk index and the position within that chunk of each partition, so that a later offset for the
    /// same partition replaces the earlier one.
    places: BTreeMap<TopicIdPartition, (usize, usize)>,
}

impl Chunks {
    fn push(&mut self, offset: CommitOffset) {
        if let Some((chunk, place)) = self.places.get(&offset.at).copied() {
            let chunk = self.full.get_mut(chunk).unwrap_or(&mut self.open);
            if let Some(earlier) = chunk.get_mut(place) {
                *earlier = offset;
            }
            return;
        }
        if self.open.len() >= CHUNK_OFFSETS || self.bytes >= CHUNK_BYTES {
            self.full.push(std::mem::take(&mut self.open));
            self.bytes = 0;
        }
        self.bytes += offset.metadata.len();
        self.places.insert(offset.at, (self.full.len(), self.open.len()));
        self.open.push(offset);
    }

    fn done(mut self) -> Vec<Vec<CommitOffset>> {
        if !self.open.is_empty() {
            self.full.push(self.open);
        }
        self.full
    }
}

pub(crate) fn offset(image: &MetadataImage, commit: &PartitionCommit) -> Result<CommitOffset, ApiError> {
    let at = check::partition(image, &commit.of)?;
    let bytes = commit.metadata.len();
    if bytes > COMMIT_METADATA_BYTES_MAX {
        let message = format!(
            "the offset metadata is {bytes} bytes long, but the limit is {COMMIT_METADATA_BYTES_MAX}"
        );
        return Err(ApiError::new(ErrorCode::CommitMetadataTooLarge, message));
    }
    Ok(CommitOffset {
        at,
        offset: commit.offset,
        leader_epoch: commit.leader_epoch,
        metadata: commit.metadata.clone(),
    })
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;
    use wire::ids::{PartitionIndex, TopicId};

    use super::*;

    fn one(partition: u32, offset: u64, text: usize) -> CommitOffset {
        CommitOffset {
            at: TopicIdPartition { topic: TopicId(Uuid::nil()), partition: PartitionIndex(partition) },
            offset: Offset(offset),
            leader_epoch: None,
            metadata: "x".repeat(text),
        }
    }

    #[test]
    fn offsets_go_in_pieces_and_of_two_words_the_later_counts() {
        let mut chunks = Chunks::default();
        (0..200).for_each(|n| chunks.push(one(n, 1, 4_000)));
        chunks.push(one(0, 9, 1));
        chunks.push(one(199, 8, 1));
        let chunks = chunks.done();
        assert!(chunks.len() > 2, "{}", chunks.len());
        assert_eq!(chunks.iter().map(Vec::len).sum::<usize>(), 200);
        assert_eq!(chunks[0][0].offset, Offset(9));
        assert_eq!(chunks.last().unwrap().last().unwrap().offset, Offset(8));
        assert!(Chunks::default().done().is_empty());
    }

    #[test]
    fn where_a_later_partition_begins_is_guessed_only_while_nobody_can_read_it() {
        let of = TopicPartition { topic: "t".into(), partition: PartitionIndex(0) };
        let begun_of = |bounds, is_led| {
            let mut one = CommittedOffset { of: of.clone(), result: Ok(None) };
            let begun = one.begin_at(bounds, is_led);
            begun.map(|()| one.result.unwrap().map(|begins| begins.offset)).map_err(|error| error.retriable())
        };
        let begun = |bounds| begun_of(bounds, true);
        let answer = |code| Err(ApiError::new(code, ""));
        assert_eq!(begun(Ok(Bounds { log_start: Offset(7), ..Bounds::default() })), Ok(Some(Offset(7))));
        assert_eq!(begun(answer(ErrorCode::Unavailable)), Err(true), "the leader does not respond");
        assert_eq!(
            begun_of(answer(ErrorCode::Unavailable), false),
            Ok(Some(Offset(0))),
            "the partition has no leader"
        );
        assert_eq!(begun(answer(ErrorCode::UnknownTopic)), Ok(None));
    }
}
