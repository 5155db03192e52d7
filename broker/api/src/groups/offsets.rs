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

/// Leaders that do not say within this time where their partitions end do not hold up a commit.
const ENDS_WITHIN: Duration = Duration::from_secs(3);
/// Offsets, and bytes of their texts, that go in one command: many clients' share one entry.
const CHUNK_OFFSETS: usize = 4_096;
const CHUNK_BYTES: usize = 256 << 10;

/// Offsets to commit.
#[derive(Debug, Clone)]
pub struct CommitOffsetsRequest {
    /// The group.
    pub group: String,
    /// The member that read the records; `None` = a tool, which may commit while the group has no members.
    pub member: Option<MemberIdentity>,
    /// One for each partition; of a partition that is named twice the later one counts.
    pub offsets: Vec<PartitionCommit>,
}

/// The offset of one partition.
#[derive(Debug, Clone)]
pub struct PartitionCommit {
    /// The partition.
    pub of: TopicPartition,
    /// The next record to read: one more than the last that is done.
    pub offset: Offset,
    /// Leader epoch of the last record, if it is known.
    pub leader_epoch: Option<LeaderEpoch>,
    /// The consumer's own text.
    pub metadata: String,
}

/// A partition whose offset was not committed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RefusedCommit {
    /// The partition.
    pub of: TopicPartition,
    /// Why.
    pub error: ApiError,
}

/// Committed offsets that are asked for.
#[derive(Debug, Clone, Default)]
pub struct FetchOffsetsRequest {
    /// The group.
    pub group: String,
    /// Empty = all partitions that have an offset.
    pub partitions: Vec<TopicPartition>,
    /// Prove first that the answer has every commit that was acknowledged before the call.
    pub linearizable: bool,
    /// For members that decide themselves where to begin without an offset: partitions that came after the group began, and have
    /// none, are answered as if their beginning was committed.
    pub begins_later: bool,
    /// Offsets that an open transaction may still change are `OffsetUndecided`.
    pub stable: bool,
}

/// Who commits, and by whose rules.
#[derive(Debug, Clone, Copy)]
pub(crate) enum By {
    /// A member with its epoch, or a tool.
    Own(Option<(MemberId, MemberEpoch)>),
    /// A client of Kafka.
    Kafka(Committer),
}

/// What is committed for one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommittedOffset {
    /// The partition.
    pub of: TopicPartition,
    /// `None` = nothing was committed.
    pub result: Result<Option<Committed>, ApiError>,
}

impl CommittedOffset {
    /// Begins a partition at its first record, as its leader says. One that is gone has no beginning. Without a leader nobody can read it
    /// now, and it must not keep the member from its other partitions: it begins at 0, as all do that lost nothing yet.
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

/// Committed offsets to forget.
#[derive(Debug, Clone, Default)]
pub struct DeleteOffsetsRequest {
    /// The group.
    pub group: String,
    /// Partitions that no member owns.
    pub partitions: Vec<TopicPartition>,
}

impl ConsumerGroups {
    /// Fails unless the one who asks may know of the topics of these partitions: like one that is not there.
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

    /// Commits offsets; returns the partitions that were refused, each with its reason.
    ///
    /// # Errors
    /// `UnknownGroup`, `UnknownMember`, `FencedMemberEpoch`, `NotOwner` for all of them; `OutcomeUnknown`, after which
    /// the same may be committed again.
    ///
    /// # Cancel safety
    /// Dropping the future does not take the commit back.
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

    /// As [`ConsumerGroups::commit_offsets`], for offsets that people typed: those beyond the end of their partitions are refused. The leaders
    /// know the ends; an offset for which none answers is committed as it is.
    ///
    /// # Errors
    /// As [`ConsumerGroups::commit_offsets`].
    ///
    /// # Cancel safety
    /// As [`ConsumerGroups::commit_offsets`].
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

    /// Commits offsets; returns the partitions that were refused, each with its reason.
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

    /// The offsets that lie beyond the ends of their partitions.
    async fn beyond_ends(&self, offsets: &[PartitionCommit], deadline: Instant) -> Vec<RefusedCommit> {
        let image = self.parts().metadata.image();
        let deadline = deadline.min(Instant::now() + ENDS_WITHIN);
        let mut beyond: Vec<(&PartitionCommit, Offset)> =
            offsets.iter().map(|commit| (commit, Offset(0))).collect();
        // A new leader learns its end late. Only an offset that is too large has it prove where the end is.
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

    /// What is committed; all of it if no partition is named.
    ///
    /// # Errors
    /// `UnknownGroup`; `NotCoordinator` if `linearizable` cannot be had.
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

    /// Fills in the beginnings of partitions that came after the group began. Fails while a leader does not say where that is: without an
    /// answer the member would begin at the end, and from a guess it might have to go there.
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

    /// Forgets committed offsets of partitions that nobody owns.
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

/// Who commits by Altair's own protocol.
pub(crate) fn committer_of(member: Option<MemberIdentity>) -> Result<Committer, ApiError> {
    let Some(member) = member else { return Ok(Committer::Nobody) };
    Ok(Committer::Member { member: check::member_id(&member.id)?, epoch: member.epoch })
}

fn undecided(of: &TopicPartition) -> ApiError {
    let message =
        format!("an open transaction has a pending offset commit for {}/{}", of.topic, of.partition);
    ApiError::new(ErrorCode::OffsetUndecided, message).retry_after_ms(100)
}

/// Offsets in pieces that fit into one command.
#[derive(Default)]
struct Chunks {
    full: Vec<Vec<CommitOffset>>,
    open: Vec<CommitOffset>,
    bytes: usize,
    /// Where a partition stands: of a partition that is named twice the later word counts.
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
