//! Committed offsets: commit, fetch, delete.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use engine::group::{
    COMMIT_METADATA_BYTES_MAX, CommitterIdentity, GroupCommand, GroupWithOffsets, KafkaCommitCommand,
    OffsetAndMetadata, OffsetCommitCommand, PartitionOffsetCommit,
};
use engine::metadata::image::MetadataImage;
use engine::security::{AclOperation, ResourceKind};
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{
    GroupId, LeaderEpoch, MemberEpoch, MemberId, Offset, TopicId, TopicIdPartition, TopicPartition,
};

use crate::groups::consumed_topics::consumed_topics;
use crate::groups::leader_offset_ranges::{OffsetRangeQuery, PartitionOffsetRange};
use crate::groups::{ConsumerGroupLayer, MemberIdentity, member_assignment_view, validate};
use crate::{Operation, RequestContext};

/// Timeout for querying offset ranges from partition leaders, so that an unresponsive leader does not block a
/// commit.
pub(crate) const OFFSET_RANGE_TIMEOUT: Duration = Duration::from_secs(3);
/// Limits on the offsets and the commit metadata bytes in one command. Commands from many clients share one
/// Raft entry.
const MAX_CHUNK_OFFSETS: usize = 4_096;
const MAX_CHUNK_BYTES: usize = 256 << 10;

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
    pub topic_partition: TopicPartition,
    /// The next offset to read: the offset of the last processed record plus one.
    pub offset: Offset,
    /// The leader epoch of the last processed record, if known.
    pub leader_epoch: Option<LeaderEpoch>,
    /// Arbitrary metadata that the consumer stores with the offset.
    pub metadata: String,
}

/// A partition whose offset commit was rejected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RejectedCommit {
    /// The topic and partition.
    pub topic_partition: TopicPartition,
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
    /// group subscribed and has no committed offset is reported with its log start offset, and negative
    /// commits are returned in two's complement. An offset in a gap is reported as the end of the gap.
    pub for_kafka_client: bool,
    /// If true, an offset that an open transaction may still change is reported as `OffsetUndecided`, and so is the
    /// start of a new partition without a leader.
    pub require_stable: bool,
}

/// The sender of a commit, which determines the protocol rules that validate it.
#[derive(Debug, Clone, Copy)]
pub(crate) enum OffsetCommitProtocol {
    /// A native protocol client: a member with its epoch, or `None` for an admin tool.
    Native(Option<(MemberId, MemberEpoch)>),
    /// A Kafka client.
    Kafka(CommitterIdentity),
}

/// The committed offset of one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommittedOffset {
    /// The topic and partition.
    pub topic_partition: TopicPartition,
    /// `Ok(None)` if no offset was committed.
    pub result: Result<Option<OffsetAndMetadata>, ApiError>,
}

impl CommittedOffset {
    /// Sets the offset to the log start offset reported by the leader. A deleted partition is left without an
    /// offset.
    fn set_to_log_start(&mut self, range: Result<PartitionOffsetRange, ApiError>) -> Result<(), ApiError> {
        let offset = match range {
            Ok(range) => range.log_start,
            Err(error) if error.retriable() => {
                self.result = Err(ApiError { code: ErrorCode::OffsetUndecided, ..error.clone() });
                return Err(error);
            }
            Err(_) => return Ok(()),
        };
        self.result = Ok(Some(bare_offset(offset)));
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
    /// If true, a partition that is unknown or in use does not fail the whole request, as in Kafka.
    pub allow_partial: bool,
}

impl ConsumerGroupLayer {
    /// Fails unless the caller has the describe permission on the topics of these partitions. Without it, a
    /// topic is treated as if it did not exist.
    pub(crate) fn authorize_describe_partitions<'a>(
        &self,
        context: &RequestContext,
        partitions: impl IntoIterator<Item = &'a TopicPartition>,
    ) -> Result<(), ApiError> {
        if !self.access.is_security_enabled() {
            return Ok(());
        }
        let topics: BTreeSet<&str> = partitions.into_iter().map(|tp| tp.topic.as_str()).collect();
        self.access.check_permission(
            context,
            (AclOperation::Describe, ResourceKind::Topic),
            &topics.into_iter().collect::<Vec<_>>(),
        )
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
    ) -> BoxFuture<'_, Result<Vec<RejectedCommit>, ApiError>> {
        let admitted = self.access.admit(context, Operation::CommitOffsets, &[&request.group]);
        let authorized = self.authorize_describe_partitions(
            context,
            request.offsets.iter().map(|commit| &commit.topic_partition),
        );
        let deadline = context.deadline;
        self.access.run_admitted(admitted.and_then(|guard| authorized.map(|()| guard)), async move {
            self.commit_native(request, deadline).await
        })
    }

    /// Like [`ConsumerGroupLayer::commit_offsets`], for offsets entered by hand: an offset beyond the end of its
    /// partition is rejected. If the partition leader does not respond, the offset is committed unchecked.
    ///
    /// # Errors
    /// Same as [`ConsumerGroupLayer::commit_offsets`].
    ///
    /// # Cancel safety
    /// Same as [`ConsumerGroupLayer::commit_offsets`].
    pub fn commit_offsets_up_to_end(
        &self,
        context: &RequestContext,
        mut request: CommitOffsetsRequest,
    ) -> BoxFuture<'_, Result<Vec<RejectedCommit>, ApiError>> {
        let deadline = context.deadline;
        let admitted = self.access.admit(context, Operation::CommitOffsetsUpToEnd, &[&request.group]);
        let authorized = self.authorize_describe_partitions(
            context,
            request.offsets.iter().map(|commit| &commit.topic_partition),
        );
        self.access.run_admitted(admitted.and_then(|guard| authorized.map(|()| guard)), async move {
            validate::check_partition_count(request.offsets.len())?;
            let mut rejected = self.find_out_of_range_commits(&request.offsets, deadline).await;
            let out_of_range: BTreeSet<&TopicPartition> =
                rejected.iter().map(|rejected| &rejected.topic_partition).collect();
            request.offsets.retain(|commit| !out_of_range.contains(&commit.topic_partition));
            if !request.offsets.is_empty() {
                rejected.extend(self.commit_native(request, deadline).await?);
            }
            Ok(rejected)
        })
    }

    async fn commit_native(
        &self,
        request: CommitOffsetsRequest,
        deadline: Instant,
    ) -> Result<Vec<RejectedCommit>, ApiError> {
        let group = validate::parse_group_id(&request.group)?;
        let committer = match request.member {
            None => None,
            Some(member) => Some((validate::parse_member_id(&member.id)?, member.epoch)),
        };
        self.commit(
            &group,
            OffsetCommitProtocol::Native(committer),
            request.offsets,
            &BTreeMap::new(),
            deadline,
        )
        .await
    }

    /// Commits offsets. Returns the partitions that were rejected, each with its error.
    pub(crate) async fn commit(
        &self,
        group: &GroupId,
        origin: OffsetCommitProtocol,
        offsets: Vec<PartitionCommit>,
        topic_ids: &BTreeMap<String, TopicId>,
        deadline: Instant,
    ) -> Result<Vec<RejectedCommit>, ApiError> {
        validate::check_partition_count(offsets.len())?;
        let image = self.access.deps().metadata.image();
        let mut rejected = Vec::new();
        let mut chunks = OffsetCommitChunker::default();
        for commit in offsets {
            match resolve_commit(&image, &commit, topic_ids) {
                Ok(offset) => chunks.push(offset),
                Err(error) => {
                    rejected.push(RejectedCommit { topic_partition: commit.topic_partition, error })
                }
            }
        }
        for chunk in chunks.finish() {
            rejected.extend(self.commit_chunk(group, origin, chunk, deadline).await?);
        }
        Ok(rejected)
    }

    /// Returns a rejection for each offset that is beyond the end of its partition.
    async fn find_out_of_range_commits(
        &self,
        offsets: &[PartitionCommit],
        deadline: Instant,
    ) -> Vec<RejectedCommit> {
        let image = self.access.deps().metadata.image();
        let deadline = deadline.min(Instant::now() + OFFSET_RANGE_TIMEOUT);
        let mut out_of_range: Vec<(&PartitionCommit, Offset)> =
            offsets.iter().map(|commit| (commit, Offset(0))).collect();
        // A new leader's high watermark can be stale. Only the offsets that appear too large are rechecked
        // with a linearizable read.
        for linearizable in [false, true] {
            let query = |topic_partition: &TopicPartition| OffsetRangeQuery {
                topic_partition: topic_partition.clone(),
                age_at_offset: None,
                timestamp_ms: None,
            };
            out_of_range.retain(|(commit, end)| commit.offset > *end);
            let queries: Vec<OffsetRangeQuery> =
                out_of_range.iter().map(|(commit, _)| query(&commit.topic_partition)).collect();
            let ranges = self.offset_ranges(&image, &queries, linearizable, deadline).await;
            for ((commit, end), range) in out_of_range.iter_mut().zip(ranges) {
                *end = range.map_or(commit.offset, |range| range.high_watermark);
            }
        }
        out_of_range.retain(|(commit, end)| commit.offset > *end);
        let to_rejection = |(commit, end): (&PartitionCommit, Offset)| {
            let PartitionCommit { topic_partition, offset, .. } = commit;
            let message = format!(
                "{}/{} ends at offset {end}, so offset {offset} is out of range",
                topic_partition.topic, topic_partition.partition
            );
            let error = ApiError::new(ErrorCode::OffsetOutOfRange, message)
                .hint("commit an offset that is not greater than the end offset");
            RejectedCommit { topic_partition: topic_partition.clone(), error }
        };
        out_of_range.into_iter().map(to_rejection).collect()
    }

    async fn commit_chunk(
        &self,
        group: &GroupId,
        origin: OffsetCommitProtocol,
        offsets: Vec<PartitionOffsetCommit>,
        deadline: Instant,
    ) -> Result<Vec<RejectedCommit>, ApiError> {
        let partition_ids: Vec<TopicIdPartition> =
            offsets.iter().map(|offset| offset.topic_partition).collect();
        let time_ms = self.access.now_ms();
        let commit = match origin {
            OffsetCommitProtocol::Native(committer) => {
                GroupCommand::Commit(OffsetCommitCommand { committer, offsets, time_ms })
            }
            OffsetCommitProtocol::Kafka(committer) => {
                GroupCommand::CommitAsKafka(KafkaCommitCommand { committer, offsets, time_ms })
            }
        };
        let rejected = self.access.deps().metadata.commit(group.clone(), commit, deadline).await?;
        if rejected.is_empty() {
            return Ok(Vec::new());
        }
        let image = self.access.deps().metadata.image();
        let rejections = rejected.into_iter().filter_map(|rejected| {
            let partition_id = *partition_ids.get(usize::try_from(rejected.index).ok()?)?;
            let topic = member_assignment_view::topic_name(&image, partition_id.topic).unwrap_or_default();
            let topic_partition = TopicPartition { topic, partition: partition_id.partition };
            Some(RejectedCommit { topic_partition, error: rejected.error.into() })
        });
        Ok(rejections.collect())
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
        let admitted = self.access.admit(&context, Operation::FetchOffsets, &[&request.group]);
        let authorized = self.authorize_describe_partitions(&context, &request.partitions);
        self.access.run_admitted(admitted.and_then(|guard| authorized.map(|()| guard)), async move {
            let group = validate::parse_group_id(&request.group)?;
            if request.linearizable {
                self.access.deps().metadata.refresh(deadline).await?;
            }
            let image = self.access.deps().metadata.image();
            let is_pending = |tp: &TopicPartition| {
                request.require_stable
                    && validate::resolve_partition(&image, tp).is_ok_and(|partition_id| {
                        image.transactions.has_pending_offset(&group, &partition_id)
                    })
            };
            let to_response = |CommittedOffset { topic_partition: tp, mut result }| {
                if is_pending(&tp) {
                    result = Err(pending_offset_error(&tp));
                } else if request.for_kafka_client
                    && let Ok(Some(committed)) = &mut result
                {
                    // Kafka's tools subtract this offset from the log end. With its old epoch, it would look truncated.
                    let next = image.offset_gaps_by_name(&tp).skip(committed.offset);
                    if next != committed.offset {
                        (committed.offset, committed.leader_epoch) = (next, None);
                    }
                }
                CommittedOffset { topic_partition: tp, result }
            };
            let entry = match image.consumer_groups.get(&group) {
                Some(entry) => Arc::clone(entry),
                // The transaction creates the group when it commits.
                None if request.partitions.iter().any(is_pending) => Arc::default(),
                None => return Err(validate::unknown_group(&group)),
            };
            let negative =
                if request.for_kafka_client { image.negative_offsets(&group) } else { BTreeMap::new() };
            let negative_commit = |offset: &i64| bare_offset(Offset(offset.cast_unsigned()));
            if request.partitions.is_empty() {
                let all = entry.offsets.iter().flat_map(|(topic, topic_offsets)| {
                    let name = member_assignment_view::topic_name(&image, *topic);
                    topic_offsets.iter().filter_map(move |(partition, committed)| {
                        let tp = TopicPartition { topic: name.clone()?, partition: *partition };
                        Some(CommittedOffset { topic_partition: tp, result: Ok(Some(committed.clone())) })
                    })
                });
                let is_visible = |offset: &CommittedOffset| {
                    self.access.may_describe(&context, ResourceKind::Topic, &offset.topic_partition.topic)
                };
                let negative = negative.iter().filter_map(|(partition_id, offset)| {
                    let topic_partition = member_assignment_view::to_topic_partition(&image, *partition_id)?;
                    Some(CommittedOffset { topic_partition, result: Ok(Some(negative_commit(offset))) })
                });
                return Ok(all.chain(negative).filter(is_visible).map(to_response).collect());
            }
            validate::check_partition_count(request.partitions.len())?;
            let offsets = request.partitions.into_iter().map(|tp| {
                let result = validate::resolve_partition(&image, &tp).map(|partition_id| {
                    entry
                        .committed(partition_id)
                        .cloned()
                        .or_else(|| negative.get(&partition_id).map(negative_commit))
                });
                CommittedOffset { topic_partition: tp, result }
            });
            let mut offsets: Vec<CommittedOffset> = offsets.map(to_response).collect();
            if request.for_kafka_client && entry.member_count() > 0 {
                let filled =
                    self.fill_new_partition_offsets(&image, &group, &entry, &mut offsets, deadline).await;
                // Only these clients ask again for single partitions. They also do so without a limit.
                if !request.require_stable {
                    filled?;
                }
            }
            Ok(offsets)
        })
    }

    /// Fills in the log start offset for partitions that were created after the group subscribed.
    /// If no leader reports that offset, marks it as undecided, and fails after filling in the others. With no offset the
    /// member would start at the end, and a guessed one could be out of range and reset it to the end.
    async fn fill_new_partition_offsets(
        &self,
        image: &MetadataImage,
        group: &GroupId,
        entry: &GroupWithOffsets,
        offsets: &mut [CommittedOffset],
        deadline: Instant,
    ) -> Result<(), ApiError> {
        // Monitoring tools ask every group for every topic, and take any offset as a sign of consumption.
        let consumed = LazyLock::new(|| consumed_topics(image, entry));
        let is_consumed =
            |topic: &str| consumed.as_ref().is_none_or(|topics| image.is_subscribed(topics, topic));
        let is_new_partition = |tp: &TopicPartition| {
            validate::resolve_partition(image, tp).is_ok_and(|partition_id| {
                (entry.offsets.contains_key(&partition_id.topic) || is_consumed(&tp.topic))
                    && image.is_new_partition(group, partition_id, &self.access.deps().config.groups)
            })
        };
        let mut unset: Vec<&mut CommittedOffset> = offsets
            .iter_mut()
            .filter(|offset| offset.result == Ok(None) && is_new_partition(&offset.topic_partition))
            .collect();
        let query = |offset: &&mut CommittedOffset| OffsetRangeQuery {
            topic_partition: offset.topic_partition.clone(),
            age_at_offset: None,
            timestamp_ms: None,
        };
        let queries: Vec<OffsetRangeQuery> = unset.iter().map(query).collect();
        let ranges = self
            .offset_ranges(image, &queries, false, deadline.min(Instant::now() + OFFSET_RANGE_TIMEOUT))
            .await;
        let results = Vec::from_iter(
            unset.iter_mut().zip(ranges).map(|(offset, range)| offset.set_to_log_start(range)),
        );
        results.into_iter().collect()
    }

    /// Deletes the committed offsets of partitions that no member owns. Returns one result per partition, in order.
    ///
    /// # Errors
    /// `UnknownGroup`, `GroupNotEmpty` if a member owns one of them; `OutcomeUnknown`.
    pub fn delete_offsets(
        &self,
        context: &RequestContext,
        request: DeleteOffsetsRequest,
    ) -> BoxFuture<'_, Result<Vec<Result<(), ApiError>>, ApiError>> {
        let deadline = context.deadline;
        self.access.run_admitted(
            self.access.admit(context, Operation::DeleteOffsets, &[&request.group]),
            async move {
                let group = validate::parse_group_id(&request.group)?;
                if request.allow_partial {
                    return self.delete_unused_offsets(group, &request.partitions, deadline).await;
                }
                validate::check_partition_count(request.partitions.len())?;
                let image = self.access.deps().metadata.image();
                let resolve = |tp: &TopicPartition| validate::resolve_partition(&image, tp);
                let partitions = request.partitions.iter().map(resolve).collect::<Result<_, _>>()?;
                self.change_group(&group, GroupCommand::DeleteOffsets { partitions }, deadline).await?;
                Ok(vec![Ok(()); request.partitions.len()])
            },
        )
    }
}

/// Builds the `CommitterIdentity` for a commit over Altair's native protocol.
pub(crate) fn native_committer(member: Option<MemberIdentity>) -> Result<CommitterIdentity, ApiError> {
    let Some(member) = member else { return Ok(CommitterIdentity::NonMember) };
    Ok(CommitterIdentity::Member { member: validate::parse_member_id(&member.id)?, epoch: member.epoch })
}

pub(crate) fn bare_offset(offset: Offset) -> OffsetAndMetadata {
    OffsetAndMetadata { offset, leader_epoch: None, metadata: String::new(), time_ms: 0 }
}

fn pending_offset_error(topic_partition: &TopicPartition) -> ApiError {
    let message = format!(
        "an open transaction has a pending offset commit for {}/{}",
        topic_partition.topic, topic_partition.partition
    );
    ApiError::new(ErrorCode::OffsetUndecided, message).retry_after_ms(100)
}

/// Splits offsets into chunks that each fit into one metadata command.
#[derive(Default)]
struct OffsetCommitChunker {
    full: Vec<Vec<PartitionOffsetCommit>>,
    current: Vec<PartitionOffsetCommit>,
    bytes: usize,
    /// The chunk index and the position within that chunk of each partition, so that a later offset for the
    /// same partition replaces the earlier one.
    positions: BTreeMap<TopicIdPartition, (usize, usize)>,
}

impl OffsetCommitChunker {
    fn push(&mut self, offset: PartitionOffsetCommit) {
        if let Some((chunk, position)) = self.positions.get(&offset.topic_partition).copied() {
            let chunk = self.full.get_mut(chunk).unwrap_or(&mut self.current);
            if let Some(earlier) = chunk.get_mut(position) {
                *earlier = offset;
            }
            return;
        }
        if self.current.len() >= MAX_CHUNK_OFFSETS || self.bytes >= MAX_CHUNK_BYTES {
            self.full.push(std::mem::take(&mut self.current));
            self.bytes = 0;
        }
        self.bytes += offset.metadata.len();
        self.positions.insert(offset.topic_partition, (self.full.len(), self.current.len()));
        self.current.push(offset);
    }

    fn finish(mut self) -> Vec<Vec<PartitionOffsetCommit>> {
        if !self.current.is_empty() {
            self.full.push(self.current);
        }
        self.full
    }
}

pub(crate) fn resolve_commit(
    image: &MetadataImage,
    commit: &PartitionCommit,
    topic_ids: &BTreeMap<String, TopicId>,
) -> Result<PartitionOffsetCommit, ApiError> {
    let partition_id = validate::resolve_partition(image, &commit.topic_partition)?;
    if topic_ids.get(&commit.topic_partition.topic).is_some_and(|id| *id != partition_id.topic) {
        return Err(ApiError::new(ErrorCode::UnknownTopic, "no topic has this ID"));
    }
    let bytes = commit.metadata.len();
    if bytes > COMMIT_METADATA_BYTES_MAX {
        let message = format!(
            "the offset metadata is {bytes} bytes long, but the limit is {COMMIT_METADATA_BYTES_MAX}"
        );
        return Err(ApiError::new(ErrorCode::CommitMetadataTooLarge, message));
    }
    Ok(PartitionOffsetCommit {
        topic_partition: partition_id,
        offset: commit.offset,
        leader_epoch: commit.leader_epoch,
        metadata: commit.metadata.clone(),
    })
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;
    use wire::ids::PartitionIndex;

    use super::*;

    fn commit_offset(partition: u32, offset: u64, metadata_len: usize) -> PartitionOffsetCommit {
        PartitionOffsetCommit {
            topic_partition: TopicIdPartition {
                topic: TopicId(Uuid::nil()),
                partition: PartitionIndex(partition),
            },
            offset: Offset(offset),
            leader_epoch: None,
            metadata: "x".repeat(metadata_len),
        }
    }

    #[test]
    fn offsets_are_chunked_and_last_duplicate_wins() {
        let mut chunks = OffsetCommitChunker::default();
        (0..200).for_each(|n| chunks.push(commit_offset(n, 1, 4_000)));
        chunks.push(commit_offset(0, 9, 1));
        chunks.push(commit_offset(199, 8, 1));
        let chunks = chunks.finish();
        assert!(chunks.len() > 2, "{}", chunks.len());
        assert_eq!(chunks.iter().map(Vec::len).sum::<usize>(), 200);
        assert_eq!(chunks[0][0].offset, Offset(9));
        assert_eq!(chunks.last().unwrap().last().unwrap().offset, Offset(8));
        assert!(OffsetCommitChunker::default().finish().is_empty());
    }

    #[test]
    fn start_of_new_partition_is_never_guessed() {
        let topic_partition = TopicPartition { topic: "t".into(), partition: PartitionIndex(0) };
        let start_offset = |range| {
            let mut entry = CommittedOffset { topic_partition: topic_partition.clone(), result: Ok(None) };
            entry
                .set_to_log_start(range)
                .map(|()| entry.result.unwrap().map(|committed| committed.offset))
                .map_err(|error| error.retriable())
        };
        let range = PartitionOffsetRange { log_start: Offset(7), ..PartitionOffsetRange::default() };
        assert_eq!(start_offset(Ok(range)), Ok(Some(Offset(7))));
        assert_eq!(start_offset(Err(ApiError::new(ErrorCode::Unavailable, ""))), Err(true));
        assert_eq!(start_offset(Err(ApiError::new(ErrorCode::UnknownTopic, ""))), Ok(None));
    }
}
