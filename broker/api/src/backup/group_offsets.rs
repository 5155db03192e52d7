//! The positions of consumer groups, as backups and mirrors copy them.

use std::collections::{BTreeMap, BTreeSet};

use engine::group::{GroupLimits, GroupWithOffsets, OffsetAndMetadata, RESET_TO_EARLIEST};
use engine::metadata::image::MetadataImage;
use engine::partition::run_blocking_in_place;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{GroupId, Offset, TopicId, TopicIdPartition, TopicPartition};

use crate::backup::BackupLayer;
use crate::groups::committed_offsets::{OFFSET_RANGE_TIMEOUT, bare_offset};
use crate::groups::leader_offset_ranges::OffsetRangeQuery;
use crate::{Operation, RequestContext};

/// A consumer group in a [`BackupTxnAndOffsetSnapshot`](crate::BackupTxnAndOffsetSnapshot).
#[derive(Debug, Clone)]
pub struct BackupGroupOffsets {
    /// The group's id.
    pub group_id: String,
    /// True if the group is paused.
    pub paused: bool,
    /// Its committed offsets, and the log start offsets of the partitions that it will read from their first record.
    pub offsets: Vec<(TopicPartition, OffsetAndMetadata)>,
}

impl BackupLayer {
    /// Returns the groups that have a position in `topics`, except those that the caller may not describe.
    pub(super) async fn group_offsets(
        &self,
        context: &RequestContext,
        image: &MetadataImage,
        topics: &BTreeMap<TopicId, String>,
    ) -> Result<Vec<BackupGroupOffsets>, ApiError> {
        let groups = run_blocking_in_place(|| self.committed_and_unread(context, image, topics))?;
        let distinct = groups.iter().flat_map(|(_, unread)| unread).cloned().collect();
        let starts = self.log_starts(image, distinct, context.deadline).await?;
        let complete = groups.into_iter().map(|(mut group, unread)| {
            let start = |partition| starts.get(&partition).map(|start| (partition, bare_offset(*start)));
            group.offsets.extend(unread.into_iter().filter_map(start));
            group
        });
        Ok(complete.filter(|group| !group.offsets.is_empty()).collect())
    }

    /// Returns each group's committed offsets, and the partitions that it will read from their first record.
    fn committed_and_unread(
        &self,
        context: &RequestContext,
        image: &MetadataImage,
        topics: &BTreeMap<TopicId, String>,
    ) -> Result<Vec<(BackupGroupOffsets, Vec<TopicPartition>)>, ApiError> {
        let named = |topic, partition| Some(TopicPartition { topic: topics.get(&topic)?.clone(), partition });
        // The response takes about eight times the size of its offsets in the broker's memory.
        let max_bytes = (image.consumer_groups.max_bytes() / 4).max(GroupLimits::default().bytes);
        let (mut groups, mut bytes) = (Vec::new(), 0);
        for (id, entry) in image.consumer_groups.all().iter() {
            if !has_position(image, id, entry, topics)
                || !self.access.is_allowed(context, Operation::FetchOffsets, &id.0)
            {
                continue;
            }
            let committed = entry.offsets.iter().flat_map(|(topic, offsets)| {
                offsets.iter().map_while(|(index, offset)| Some((named(*topic, *index)?, offset.clone())))
            });
            let (group_id, paused) = (id.0.clone(), entry.group.paused);
            let unread = self.unread_partitions(image, id, entry);
            let unread = Vec::from_iter(unread.iter().filter_map(|id| named(id.topic, id.partition)));
            let offsets = Vec::from_iter(committed);
            bytes += offsets.iter().map(|(_, offset)| offset.bytes()).sum::<usize>();
            bytes += unread.len() * bare_offset(Offset(0)).bytes();
            if bytes > max_bytes {
                return Err(too_many_offsets(max_bytes));
            }
            groups.push((BackupGroupOffsets { group_id, paused, offsets }, unread));
        }
        Ok(groups)
    }

    /// Fails if a leader does not report its log start offset. A guess could be out of range in the copy, where a consumer
    /// with the policy `latest` would then skip the partition's records.
    async fn log_starts(
        &self,
        image: &MetadataImage,
        partitions: BTreeSet<TopicPartition>,
        deadline: Instant,
    ) -> Result<BTreeMap<TopicPartition, Offset>, ApiError> {
        let query =
            |topic_partition| OffsetRangeQuery { topic_partition, age_at_offset: None, timestamp_ms: None };
        let queries = Vec::from_iter(partitions.iter().cloned().map(query));
        let deadline = deadline.min(Instant::now() + OFFSET_RANGE_TIMEOUT);
        let ranges = self.groups.offset_ranges(image, &queries, false, deadline).await;
        partitions
            .into_iter()
            .zip(ranges)
            .map(|(partition, range)| Ok((partition, range?.log_start)))
            .collect()
    }

    /// Returns the partitions without an offset that a group reads from their first record, whatever its reset policy
    /// is. In a copy, which lacks the group's history, a consumer with the policy `latest` would skip them.
    fn unread_partitions(
        &self,
        image: &MetadataImage,
        group: &GroupId,
        entry: &GroupWithOffsets,
    ) -> BTreeSet<TopicIdPartition> {
        let topics = entry.offsets.keys().filter_map(|topic| image.topic_by_id(*topic));
        let partitions = topics.flat_map(|topic| {
            topic
                .partitions
                .iter()
                .map(|partition| TopicIdPartition { topic: topic.id, partition: partition.index })
        });
        let config = &self.access.deps().config.groups;
        let new = partitions
            .filter(|id| entry.committed(*id).is_none() && image.is_new_partition(group, *id, config));
        let mut reset = image.negative_offsets(group);
        reset.retain(|_, offset| *offset == RESET_TO_EARLIEST.0.cast_signed());
        new.chain(reset.into_keys()).collect()
    }
}

/// True if a group has an offset in one of `topics`, or was reset to its first record.
pub(super) fn has_position(
    image: &MetadataImage,
    group: &GroupId,
    entry: &GroupWithOffsets,
    topics: &BTreeMap<TopicId, String>,
) -> bool {
    entry.offsets.keys().any(|topic| topics.contains_key(topic))
        || image.negative_offsets(group).iter().any(|(id, offset)| {
            *offset == RESET_TO_EARLIEST.0.cast_signed() && topics.contains_key(&id.topic)
        })
}

fn too_many_offsets(max_bytes: usize) -> ApiError {
    let message = format!(
        "the topics have too many group offsets: a backup or mirror can copy {} MiB",
        max_bytes >> 20
    );
    ApiError::new(ErrorCode::GroupLimit, message)
        .hint("copy fewer topics at a time, delete unused groups, or raise limits.consumer_group_bytes")
}
