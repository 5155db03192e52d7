//! The end offset of a leader epoch, with which a consumer validates its position.

use engine::metadata::feature_level;
use engine::metadata::image::{MetadataImage, Topic};
use engine::metadata::mirror::{MirrorState, MirrorTopicState};
use engine::partition::WriteMode;
use futures::future::BoxFuture;
use wire::api_error::ApiError;
use wire::ids::{LeaderEpoch, Offset, PartitionIndex};
use wire::limits::TOPIC_NAME_LEN_MAX;

use crate::records::RecordsLayer;
use crate::records::polled_partition::check_leader_epoch;
use crate::{Operation, RequestContext};

/// The leader epoch of a consumer's position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PositionEpoch {
    /// An epoch that is relative to the topic's creation time.
    Translated(LeaderEpoch),
    /// An epoch from before [`feature_level::TOPIC_RECORD_EPOCHS`], which does not show its topic.
    Untranslated(LeaderEpoch),
}

/// A query for the end offset of a leader epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EpochEndOffsetQuery {
    /// The topic name.
    pub topic: String,
    /// The partition.
    pub partition: PartitionIndex,
    /// The leader epoch to look up, or `None` if it belongs to an earlier topic with the same name.
    pub epoch: Option<PositionEpoch>,
    /// The current leader epoch as known to the consumer. The query is fenced if the replica has a newer one.
    pub current_leader_epoch: Option<LeaderEpoch>,
}

impl RecordsLayer {
    /// Returns the latest epoch at or before the requested one that wrote records, and the offset after its
    /// last record. A consumer whose position is beyond that offset has read records that were truncated.
    ///
    /// The epoch of another topic ends at the log start offset, so that the consumer skips no record of this one. In a
    /// mirror's copy, which has the offsets of its source, it ends after the copied records.
    ///
    /// # Errors
    /// `NotLeader` if this broker does not lead the partition; `FencedLeaderEpoch`, `UnknownLeaderEpoch`.
    ///
    /// # Cancel safety
    /// Cancel safe: this only reads.
    pub fn epoch_end(
        &self,
        context: &RequestContext,
        query: EpochEndOffsetQuery,
    ) -> BoxFuture<'_, Result<(PositionEpoch, Offset), ApiError>> {
        let deadline = context.deadline;
        let admitted = self.access.admit(context, Operation::FindEpochEnd, &[&query.topic]);
        self.access.run_admitted(admitted, async move {
            let image = self.access.deps().metadata.image();
            let topic = self.routing.topic(&image, &query.topic)?;
            let replica = self.routing.replica(&image, topic, query.partition)?;
            if !replica.is_leader() {
                return Err(replica.not_leader_error());
            }
            let name = || format!("{}/{}", query.topic, query.partition);
            let leader_epoch = replica.leader_epoch();
            check_leader_epoch(name, query.current_leader_epoch, leader_epoch)?;
            let end_of = |epoch| replica.end_offset_for_epoch(epoch, deadline);
            let is_foreign = |epoch: &PositionEpoch| match epoch {
                // A topic that was created later has higher epochs, for example the other side of a failback.
                PositionEpoch::Translated(epoch) => *epoch > leader_epoch,
                PositionEpoch::Untranslated(epoch) => {
                    topic.attributes.is_translated_copy
                        || is_copy(&image, topic) && (*epoch > leader_epoch || has_failed_over(&image, topic))
                }
            };
            let (epoch, end) = match query.epoch.filter(|epoch| !is_foreign(epoch)) {
                Some(PositionEpoch::Translated(epoch)) => end_of(epoch).await?,
                Some(PositionEpoch::Untranslated(epoch)) if !was_recently_recreated(&image, topic) => {
                    let (epoch, end) = end_of(epoch).await?;
                    return Ok((PositionEpoch::Untranslated(epoch), end));
                }
                None if is_first_copy(&image, topic) => {
                    let (epoch, end) = end_of(leader_epoch).await?;
                    let status = replica.write_mode_status();
                    match status.state.mode {
                        WriteMode::Mirroring => (epoch, end),
                        _ => (epoch, status.state.copied_end.max(status.log_start).min(end)),
                    }
                }
                // No leader has epoch 0.
                Some(PositionEpoch::Untranslated(_)) | None => end_of(LeaderEpoch(0)).await?,
            };
            Ok((PositionEpoch::Translated(epoch), end))
        })
    }
}

/// True if the topic is or was a mirror's copy.
fn is_copy(image: &MetadataImage, topic: &Topic) -> bool {
    image.mirrors.topic(topic.id).is_some_and(|state| state.origin.is_some())
}

/// True from a failover until the mirror is deleted. An untranslated epoch could also be the copy's own, but its
/// consumer then only reads records again. Below the feature level, that would happen after every leader change.
fn has_failed_over(image: &MetadataImage, topic: &Topic) -> bool {
    let promoted = image.mirrors.all().filter(|mirror| mirror.state == MirrorState::Promoted);
    image.feature_level >= feature_level::TOPIC_RECORD_EPOCHS
        && promoted
            .filter_map(|mirror| mirror.topics.get(&topic.name))
            .any(|entry| entry.local == Some(topic.id) && matches!(entry.state, MirrorTopicState::Stopped(_)))
}

/// True if an untranslated epoch probably belongs to a deleted topic: a running consumer validates its position right
/// after a recreation, before the deleted topic is purged.
fn was_recently_recreated(image: &MetadataImage, topic: &Topic) -> bool {
    image.feature_level >= feature_level::TOPIC_RECORD_EPOCHS
        && image.topics.values().any(|other| other.deleted_ms.is_some() && other.name == topic.name)
}

/// True if the topic is or was a mirror's copy, and has replaced no local topic from which a consumer could have its
/// position.
fn is_first_copy(image: &MetadataImage, topic: &Topic) -> bool {
    let is_predecessor = |other: &Topic| match other.name.rsplit_once(".diverged-") {
        // A mirror shortens the name of the topic that it replaces if the suffix does not fit.
        Some((stem, _)) if other.name.len() == TOPIC_NAME_LEN_MAX => topic.name.starts_with(stem),
        Some((stem, _)) => stem == topic.name,
        None => other.name == topic.name && other.id != topic.id,
    };
    is_copy(image, topic) && !image.topics.values().any(|other| is_predecessor(other))
}
