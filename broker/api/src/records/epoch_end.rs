//! The end offset of a leader epoch, with which a consumer validates its position.

use std::sync::Arc;
use std::time::Duration;

use engine::metadata::feature_level;
use engine::metadata::image::{MetadataImage, Topic};
use engine::metadata::mirror::{MirrorState, MirrorTopicState};
use engine::partition::WriteMode;
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::{LeaderEpoch, Offset, PartitionIndex, TopicId};
use wire::limits::TOPIC_NAME_LEN_MAX;

use crate::records::RecordsLayer;
use crate::records::polled_partition::check_leader_epoch;
use crate::routing::peer_rpc::{PeerHandlers, PeerMethod};
use crate::routing::replica_lookup::unknown_topic;
use crate::{Operation, RequestContext};

const FIND_EPOCH_END: PeerMethod<ForwardedEpochQuery, ForwardedEpochEnd> = PeerMethod::bulk(80);
/// A forwarded query delays the later responses on its connection for at most this long.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(1);

/// The leader epoch of a consumer's position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PositionEpoch {
    /// An epoch that is relative to the topic's creation time.
    Translated(LeaderEpoch),
    /// An epoch from before [`feature_level::TOPIC_RECORD_EPOCHS`], which does not show its topic.
    Untranslated(LeaderEpoch),
}

impl PositionEpoch {
    fn new(epoch: u32, is_translated: bool) -> Self {
        if is_translated {
            Self::Translated(LeaderEpoch(epoch))
        } else {
            Self::Untranslated(LeaderEpoch(epoch))
        }
    }

    fn number(self) -> u32 {
        let (Self::Translated(epoch) | Self::Untranslated(epoch)) = self;
        epoch.0
    }

    fn is_translated(self) -> bool {
        matches!(self, Self::Translated(_))
    }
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

#[derive(Clone, PartialEq, prost::Message)]
struct ForwardedEpochQuery {
    #[prost(string, tag = "1")]
    topic: String,
    #[prost(string, tag = "2")]
    topic_id: String,
    #[prost(uint32, tag = "3")]
    partition: u32,
    #[prost(uint32, optional, tag = "4")]
    epoch: Option<u32>,
    #[prost(bool, tag = "5")]
    is_translated: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ForwardedEpochEnd {
    #[prost(uint32, tag = "1")]
    epoch: u32,
    #[prost(bool, tag = "2")]
    is_translated: bool,
    #[prost(uint64, tag = "3")]
    end: u64,
}

pub(crate) fn register(handlers: &mut PeerHandlers<Arc<RecordsLayer>>) {
    handlers.add(FIND_EPOCH_END, |api, request| async move {
        let image = api.access.deps().metadata.image();
        if api.routing.topic(&image, &request.topic)?.id.to_string() != request.topic_id {
            return Err(unknown_topic(&request.topic).into());
        }
        let query = EpochEndOffsetQuery {
            topic: request.topic,
            partition: PartitionIndex(request.partition),
            epoch: request.epoch.map(|epoch| PositionEpoch::new(epoch, request.is_translated)),
            current_leader_epoch: None,
        };
        let (epoch, end) = api.local_epoch_end(&image, &query, Instant::now() + FORWARD_TIMEOUT).await?;
        Ok(ForwardedEpochEnd { epoch: epoch.number(), is_translated: epoch.is_translated(), end: end.0 })
    });
}

impl RecordsLayer {
    /// Returns the latest epoch at or before the requested one that wrote records, and the offset after its
    /// last record. A consumer whose position is beyond that offset has read records that were truncated.
    ///
    /// The epoch of another topic ends at the log start offset, so that the consumer skips no record of this one. In a
    /// mirror's copy, which has the offsets of its source, it ends after the copied records.
    ///
    /// # Errors
    /// `NotLeader` if this broker neither leads the partition nor can forward the query; `FencedLeaderEpoch`,
    /// `UnknownLeaderEpoch`.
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
            let topic_id = self.routing.topic(&image, &query.topic)?.id;
            match self.local_epoch_end(&image, &query, deadline).await {
                Ok(found) => Ok(found),
                Err(mut error) => {
                    self.routing.complete_redirect(&query.topic, query.partition, &mut error).await;
                    self.forward_epoch_end(query, topic_id, &error).await.ok_or(error)
                }
            }
        })
    }

    /// Asks the leader on behalf of a consumer that has missed a leader change. Kafka's response cannot name the leader,
    /// so franz-go would repeat the query here for five seconds. The consumer's next fetch is redirected instead.
    async fn forward_epoch_end(
        &self,
        query: EpochEndOffsetQuery,
        topic_id: TopicId,
        redirect: &ApiError,
    ) -> Option<(PositionEpoch, Offset)> {
        let (leader, known_epoch) = (redirect.leader.as_ref()?, query.current_leader_epoch?);
        // Epoch 0 stands for an earlier topic with the same name.
        if !(LeaderEpoch(1)..leader.epoch).contains(&known_epoch) || leader.broker == self.access.broker_id {
            return None;
        }
        let request = ForwardedEpochQuery {
            topic: query.topic,
            topic_id: topic_id.to_string(),
            partition: query.partition.0,
            epoch: query.epoch.map(PositionEpoch::number),
            is_translated: query.epoch.is_some_and(PositionEpoch::is_translated),
        };
        let found = self
            .routing
            .call_peer_with_timeout(leader.broker, FIND_EPOCH_END, &request, FORWARD_TIMEOUT)
            .await
            .ok()?;
        Some((PositionEpoch::new(found.epoch, found.is_translated), Offset(found.end)))
    }

    async fn local_epoch_end(
        &self,
        image: &MetadataImage,
        query: &EpochEndOffsetQuery,
        deadline: Instant,
    ) -> Result<(PositionEpoch, Offset), ApiError> {
        let topic = self.routing.topic(image, &query.topic)?;
        let replica = self.routing.replica(image, topic, query.partition)?;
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
                    || is_copy(image, topic) && (*epoch > leader_epoch || has_failed_over(image, topic))
            }
        };
        let (epoch, end) = match query.epoch.filter(|epoch| !is_foreign(epoch)) {
            Some(PositionEpoch::Translated(epoch)) => end_of(epoch).await?,
            Some(PositionEpoch::Untranslated(epoch)) if !was_recently_recreated(image, topic) => {
                let (epoch, end) = end_of(epoch).await?;
                return Ok((PositionEpoch::Untranslated(epoch), end));
            }
            None if is_first_copy(image, topic) => {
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
