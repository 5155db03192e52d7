//! Resets committed offsets: to the start or end of the log, to an offset or a timestamp, or by a number of
//! records.

use std::collections::{BTreeMap, BTreeSet};

use engine::group::GroupCommand;
use engine::metadata::image::MetadataImage;
use engine::security::{ResourceKind, Right};
use futures::future::BoxFuture;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{GroupId, Offset, PartitionIndex, TopicIdPartition, TopicPartition};

use crate::groups::bounds::{Bounds, BoundsQuery};
use crate::groups::{ConsumerGroups, assignment, check, describe};
use crate::routes::route;
use crate::{Operation, RequestContext};

/// A request to reset a group's committed offsets.
#[derive(Debug, Clone)]
pub struct ResetOffsetsRequest {
    /// The group id.
    pub group: String,
    /// The partitions to reset. If empty, all partitions of the topics that the group consumes.
    pub scope: Vec<ResetScope>,
    /// The position to reset to.
    pub to: ResetTarget,
    /// Return the new offsets without committing them.
    pub dry_run: bool,
}

/// The partitions of one topic to reset.
#[derive(Debug, Clone)]
pub struct ResetScope {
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
pub struct ResetOffset {
    /// The topic and partition.
    pub of: TopicPartition,
    /// The previous committed offset, if any.
    pub before: Option<Offset>,
    /// The new committed offset.
    pub after: Offset,
    /// The log start offset.
    pub log_start: Offset,
    /// The first offset that is not readable yet.
    pub high_watermark: Offset,
}

impl ConsumerGroups {
    /// Resets committed offsets, or only computes them in a dry run. If the request names topics, a group
    /// that does not exist is created.
    ///
    /// # Errors
    /// `UnknownGroup`, `UnknownTopic`, `UnknownPartition` or `OutcomeUnknown`. If a partition leader does not
    /// respond, that partition's error is returned and no offset is changed.
    pub fn reset_offsets(
        &self,
        context: &RequestContext,
        request: ResetOffsetsRequest,
    ) -> BoxFuture<'_, Result<Vec<ResetOffset>, ApiError>> {
        let (deadline, context) = (context.deadline, context.clone());
        let admitted = self.admit(&context, Operation::ResetOffsets, &[&request.group]);
        let topics: Vec<&str> = request.scope.iter().map(|part| part.topic.as_str()).collect();
        let known = self.allow(&context, (Right::Describe, ResourceKind::Topic), &topics);
        self.serve(admitted.and_then(|pass| known.map(|()| pass)), async move {
            let group = check::group_id(&request.group)?;
            let image = self.parts().metadata.image();
            let mut places = scope(&image, &group, &request.scope)?;
            places.retain(|_, of| self.sees(&context, ResourceKind::Topic, &of.topic));
            if places.is_empty() && request.scope.is_empty() {
                let message = format!("group {group} has no offsets to reset: specify a topic");
                return Err(ApiError::new(ErrorCode::InvalidRequest, message));
            }
            check::count(places.len())?;
            let timestamp_ms = if let ResetTarget::TimestampMs(ms) = request.to { Some(ms) } else { None };
            let query = |of: &TopicPartition| BoundsQuery { of: of.clone(), age_of: None, timestamp_ms };
            let queries: Vec<BoundsQuery> = places.values().map(query).collect();
            let bounds = self.bounds(&image, &queries, true, deadline).await;
            let (mut offsets, mut moves) = (Vec::new(), Vec::with_capacity(places.len()));
            for ((at, of), bounds) in places.into_iter().zip(bounds) {
                let entry = image.consumer_groups.get(&group);
                let before = entry.and_then(|entry| entry.committed(at)).map(|committed| committed.offset);
                let moved = moved(of, before, request.to, bounds?);
                offsets.push((at, moved.after));
                moves.push(moved);
            }
            if !request.dry_run {
                let time_ms = self.now_ms();
                self.change_group(&group, GroupCommand::Reset { offsets, time_ms }, deadline).await?;
            }
            Ok(moves)
        })
    }
}

/// Returns the partitions in `scope` or, if it is empty, all partitions that the group consumes.
fn scope(
    image: &MetadataImage,
    group: &GroupId,
    scope: &[ResetScope],
) -> Result<BTreeMap<TopicIdPartition, TopicPartition>, ApiError> {
    let mut places = BTreeSet::new();
    if scope.is_empty() {
        let entry = image.consumer_groups.get(group).ok_or_else(|| check::unknown(group))?;
        places = describe::partitions_of(image, entry);
    }
    for part in scope {
        let topic = route::topic(image, &part.topic)?;
        if part.partitions.is_empty() {
            let all = topic.partitions.iter();
            places.extend(all.map(|one| TopicIdPartition { topic: topic.id, partition: one.index }));
        }
        for index in &part.partitions {
            let partition = route::partition(topic, *index)?.index;
            places.insert(TopicIdPartition { topic: topic.id, partition });
        }
    }
    Ok(places.into_iter().filter_map(|at| Some((at, assignment::name(image, at)?))).collect())
}

/// Computes the new committed offset of one partition.
pub(crate) fn moved(
    of: TopicPartition,
    before: Option<Offset>,
    to: ResetTarget,
    bounds: Bounds,
) -> ResetOffset {
    let Bounds { log_start, high_watermark, offset_at_time, .. } = bounds;
    let wanted = match to {
        ResetTarget::Earliest => log_start,
        ResetTarget::Latest => high_watermark,
        ResetTarget::Offset(offset) => offset,
        ResetTarget::TimestampMs(_) => offset_at_time.unwrap_or(high_watermark),
        ResetTarget::BeforeEnd(count) => Offset(high_watermark.0.saturating_sub(count)),
        ResetTarget::ShiftBy(by) => Offset(before.unwrap_or(log_start).0.saturating_add_signed(by)),
    };
    let after = wanted.clamp(log_start, high_watermark.max(log_start));
    ResetOffset { of, before, after, log_start, high_watermark }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_target_ends_inside_the_log() {
        let of = TopicPartition { topic: "t".into(), partition: PartitionIndex(0) };
        let (log_start, high_watermark) = (Offset(10), Offset(100));
        let bounds = Bounds { log_start, high_watermark, offset_at_time: Some(Offset(40)), age_ms: None };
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
        for (to, before, after) in cases {
            let moved = moved(of.clone(), before.map(Offset), to, bounds);
            assert_eq!(moved.after, Offset(after), "{to:?} from {before:?}");
        }
        let late = Bounds { offset_at_time: None, ..bounds };
        assert_eq!(
            moved(of, None, ResetTarget::TimestampMs(9), late).after,
            Offset(100),
            "a timestamp after the last record resets to the end"
        );
    }
}
