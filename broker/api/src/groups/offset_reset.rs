//! Resets committed offsets: to the start or end of the log, to an offset or a timestamp, or by a number of
//! records.

use std::collections::{BTreeMap, BTreeSet};

use engine::group::GroupCommand;
use engine::metadata::image::MetadataImage;
use engine::offset_gaps::OffsetGaps;
use engine::security::{AclOperation, ResourceKind};
use futures::future::BoxFuture;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::ids::{GroupId, Offset, PartitionIndex, TopicIdPartition, TopicPartition};

use crate::groups::leader_offset_ranges::{OffsetRangeQuery, PartitionOffsetRange};
use crate::groups::{ConsumerGroupLayer, describe, member_assignment_view, validate};
use crate::routing::replica_lookup;
use crate::{Operation, RequestContext};

/// A request to reset a group's committed offsets.
#[derive(Debug, Clone)]
pub struct ResetOffsetsRequest {
    /// The group id.
    pub group: String,
    /// The partitions to reset. If empty, all partitions of the topics that the group consumes.
    pub scope: Vec<ResetPartitionSelection>,
    /// The position to reset to.
    pub target: ResetTarget,
    /// Return the new offsets without committing them.
    pub dry_run: bool,
}

/// The partitions of one topic to reset.
#[derive(Debug, Clone)]
pub struct ResetPartitionSelection {
    /// The topic name.
    pub topic: String,
    /// The partitions. If empty, all partitions of the topic.
    pub partitions: Vec<PartitionIndex>,
}

/// The target of an offset reset. A target outside a partition's log is clamped to the nearest end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResetTarget {
    /// The log start offset.
    Earliest,
    /// The offset after the last record.
    Latest,
    /// A specific offset.
    Offset(Offset),
    /// The first record at or after this time, in Unix milliseconds.
    TimestampMs(i64),
    /// This many records forward (or back, if negative) from the committed offset, or from the log start
    /// offset if nothing is committed.
    ShiftBy(i64),
    /// This many records before the end.
    BeforeEnd(u64),
}

/// The result of an offset reset, or of its dry run, for one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionResetResult {
    /// The topic and partition.
    pub topic_partition: TopicPartition,
    /// The previous committed offset, if any.
    pub before: Option<Offset>,
    /// The new committed offset.
    pub after: Offset,
    /// The log start offset.
    pub log_start: Offset,
    /// The first offset that is not readable yet.
    pub high_watermark: Offset,
}

impl ConsumerGroupLayer {
    /// Resets committed offsets, or only computes them in a dry run. If the request names topics, a group
    /// that does not exist is created.
    ///
    /// # Errors
    /// `UnknownGroup`, `UnknownTopic`, `UnknownPartition` or `OutcomeUnknown`. If a partition leader does not
    /// respond, that partition's error is returned and no offset is changed. `GroupNotEmpty` if a Kafka
    /// member would overwrite the reset.
    pub fn reset_offsets(
        &self,
        context: &RequestContext,
        request: ResetOffsetsRequest,
    ) -> BoxFuture<'_, Result<Vec<PartitionResetResult>, ApiError>> {
        let (deadline, context) = (context.deadline, context.clone());
        let admitted = self
            .access
            .admit(&context, Operation::ResetOffsets, &[&request.group])
            .map(|audit| audit.unless_dry_run(request.dry_run));
        let topics: Vec<&str> = request.scope.iter().map(|selection| selection.topic.as_str()).collect();
        let authorized =
            self.access.check_permission(&context, (AclOperation::Describe, ResourceKind::Topic), &topics);
        self.access.run_admitted(admitted.and_then(|guard| authorized.map(|()| guard)), async move {
            let group = validate::parse_group_id(&request.group)?;
            let image = self.access.deps().metadata.image();
            let mut partitions = resolve_scope(&image, &group, &request.scope)?;
            partitions.retain(|_, topic_partition| {
                self.access.may_describe(&context, ResourceKind::Topic, &topic_partition.topic)
            });
            if partitions.is_empty() && request.scope.is_empty() {
                let message = format!("group {group} has no offsets to reset: specify a topic");
                return Err(ApiError::new(ErrorCode::InvalidRequest, message));
            }
            validate::check_partition_count(partitions.len())?;
            let timestamp_ms =
                if let ResetTarget::TimestampMs(ms) = request.target { Some(ms) } else { None };
            let query = |topic_partition: &TopicPartition| OffsetRangeQuery {
                topic_partition: topic_partition.clone(),
                age_at_offset: None,
                timestamp_ms,
            };
            let queries: Vec<OffsetRangeQuery> = partitions.values().map(query).collect();
            let ranges = self.offset_ranges(&image, &queries, true, deadline).await;
            let (mut offsets, mut resets) = (Vec::new(), Vec::with_capacity(partitions.len()));
            for ((partition_id, topic_partition), range) in partitions.into_iter().zip(ranges) {
                let entry = image.consumer_groups.get(&group);
                let before =
                    entry.and_then(|entry| entry.committed(partition_id)).map(|committed| committed.offset);
                let reset = compute_reset(
                    topic_partition,
                    before,
                    request.target,
                    range?,
                    image.offset_gaps(partition_id),
                );
                offsets.push((partition_id, reset.after));
                resets.push(reset);
            }
            if !request.dry_run {
                let time_ms = self.access.now_ms();
                self.change_group(&group, GroupCommand::Reset { offsets, time_ms }, deadline).await?;
            }
            Ok(resets)
        })
    }
}

/// Returns the partitions in `scope` or, if it is empty, all partitions that the group consumes.
fn resolve_scope(
    image: &MetadataImage,
    group: &GroupId,
    scope: &[ResetPartitionSelection],
) -> Result<BTreeMap<TopicIdPartition, TopicPartition>, ApiError> {
    let mut partitions = BTreeSet::new();
    if scope.is_empty() {
        let entry = image.consumer_groups.get(group).ok_or_else(|| validate::unknown_group(group))?;
        partitions = describe::group_partitions(image, entry);
    }
    for selection in scope {
        let topic = replica_lookup::topic(image, &selection.topic)?;
        if selection.partitions.is_empty() {
            let all = topic.partitions.iter();
            partitions.extend(
                all.map(|partition_meta| TopicIdPartition {
                    topic: topic.id,
                    partition: partition_meta.index,
                }),
            );
        }
        for index in &selection.partitions {
            let partition = replica_lookup::partition(topic, *index)?.index;
            partitions.insert(TopicIdPartition { topic: topic.id, partition });
        }
    }
    Ok(partitions
        .into_iter()
        .filter_map(|partition_id| {
            Some((partition_id, member_assignment_view::to_topic_partition(image, partition_id)?))
        })
        .collect_map())
}

/// Computes the new committed offset of one partition.
pub(crate) fn compute_reset(
    topic_partition: TopicPartition,
    before: Option<Offset>,
    target: ResetTarget,
    range: PartitionOffsetRange,
    gaps: &OffsetGaps,
) -> PartitionResetResult {
    let PartitionOffsetRange { log_start, high_watermark, offset_at_time, .. } = range;
    let requested = match target {
        ResetTarget::Earliest => log_start,
        ResetTarget::Latest => high_watermark,
        ResetTarget::Offset(offset) => offset,
        ResetTarget::TimestampMs(_) => offset_at_time.unwrap_or(high_watermark),
        ResetTarget::BeforeEnd(count) => gaps.rewind(high_watermark, count),
        ResetTarget::ShiftBy(delta @ ..0) => gaps.rewind(before.unwrap_or(log_start), delta.unsigned_abs()),
        ResetTarget::ShiftBy(delta) => gaps.advance(before.unwrap_or(log_start), delta.unsigned_abs()),
    };
    let after = requested.clamp(log_start, high_watermark.max(log_start));
    PartitionResetResult { topic_partition, before, after, log_start, high_watermark }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reset_target_is_clamped_to_the_log() {
        let topic_partition = TopicPartition { topic: "t".into(), partition: PartitionIndex(0) };
        let (log_start, high_watermark) = (Offset(10), Offset(100));
        let range = PartitionOffsetRange {
            log_start,
            high_watermark,
            offset_at_time: Some(Offset(40)),
            age_ms: None,
        };
        let cases = [
            (ResetTarget::Earliest, Some(50), 10),
            (ResetTarget::Latest, None, 100),
            (ResetTarget::Offset(Offset(60)), Some(1), 60),
            (ResetTarget::Offset(Offset(3)), None, 10),
            (ResetTarget::Offset(Offset(500)), None, 100),
            (ResetTarget::TimestampMs(7), None, 40),
            (ResetTarget::BeforeEnd(5), None, 95),
            (ResetTarget::BeforeEnd(500), None, 10),
            (ResetTarget::ShiftBy(-20), Some(50), 30),
            (ResetTarget::ShiftBy(20), Some(50), 70),
            (ResetTarget::ShiftBy(5), None, 15),
            (ResetTarget::ShiftBy(i64::MIN), Some(50), 10),
            (ResetTarget::ShiftBy(i64::MAX), Some(50), 100),
        ];
        for (target, before, after) in cases {
            let reset = compute_reset(
                topic_partition.clone(),
                before.map(Offset),
                target,
                range,
                &OffsetGaps::default(),
            );
            assert_eq!(reset.after, Offset(after), "{target:?} from {before:?}");
        }
        let no_match = PartitionOffsetRange { offset_at_time: None, ..range };
        assert_eq!(
            compute_reset(
                topic_partition,
                None,
                ResetTarget::TimestampMs(9),
                no_match,
                &OffsetGaps::default()
            )
            .after,
            Offset(100),
            "a timestamp after the last record resets to the end"
        );
    }
}
