//! Describes topics and their partitions to clients.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engine::metadata::image::{MetadataImage, Partition, Topic};
use engine::metadata::mirror::TopicRole;
use engine::metadata::topic::config::{TopicConfig, override_key};
use engine::metadata::topic::label_settings;
use engine::security::ResourceKind;
use tokio::sync::watch;
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::ids::{BrokerId, LeaderEpoch, PartitionIndex, RaftGroupId, ReplicaId, TopicId};
use wire::topic_name;

use crate::access::stale_metadata::qualify_not_found;
use crate::routing::replica_lookup::topic;
use crate::routing::usable_leaders::UnusableBrokers;
use crate::topics::TopicLayer;
use crate::{Operation, RequestContext};

/// A topic with its settings and partitions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TopicDescription {
    /// The topic name.
    pub name: String,
    /// The topic id. A topic that is recreated under the same name gets a new id. `None` in the result of a
    /// dry run.
    pub id: Option<TopicId>,
    /// The number of replicas per partition.
    pub replication_factor: u32,
    /// The partitions, ordered by index.
    pub partitions: Vec<PartitionDescription>,
    /// The value of every native setting, as text.
    pub config: BTreeMap<String, String>,
    /// The names of the settings that were set for this topic. The others have their default values,
    /// except for the tiering settings of a topic that is not tiered, which are never listed.
    pub overridden: Vec<String>,
    /// The user-defined labels.
    pub labels: BTreeMap<String, String>,
    /// True if the topic cannot be deleted and its retention cannot be reduced.
    pub protected: bool,
    /// `mirrored`, `sealed` or `detached` if the topic rejects writes. Set only when topics are described.
    pub read_only: Option<&'static str>,
    /// The mirror that writes the topic. Set only when topics are described.
    pub mirror: Option<String>,
}

/// A partition with its leader and replicas.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PartitionDescription {
    /// The partition index.
    pub index: PartitionIndex,
    /// The leader, or `None` if the partition currently has none.
    pub leader: Option<BrokerId>,
    /// Epoch of the last known leader.
    pub leader_epoch: LeaderEpoch,
    /// The preferred leader.
    pub preferred_leader: Option<BrokerId>,
    /// The brokers that host a replica.
    pub replicas: Vec<BrokerId>,
    /// The brokers whose replicas are in sync.
    pub isr: Vec<BrokerId>,
    /// The partition's Raft group.
    pub raft_group: RaftGroupId,
}

/// The result of describing one topic name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DescribeTopicResult {
    /// The requested topic name.
    pub name: String,
    /// The topic's description, or the error if the topic cannot be described.
    pub result: Result<TopicDescription, ApiError>,
}

/// Watches the local metadata image for changes to topics, partitions and leaders.
#[derive(Debug, Clone)]
pub struct TopicWatcher(watch::Receiver<Arc<MetadataImage>>);

impl TopicWatcher {
    /// Waits for a change that has not been reported yet. One wakeup can cover several changes, or be caused
    /// by an unrelated change.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn next(&mut self) {
        if self.0.changed().await.is_err() {
            // The sender was dropped, so there will be no more changes.
            std::future::pending().await
        }
    }
}

impl From<&Topic> for TopicDescription {
    fn from(topic: &Topic) -> Self {
        Self {
            name: topic.name.clone(),
            id: Some(topic.id),
            replication_factor: topic.replication_factor,
            partitions: topic.partitions.iter().map(|partition| (&**partition).into()).collect(),
            protected: topic.attributes.protected,
            ..Self::from_settings(&topic.config, &topic.overridden, topic.attributes.labels.clone())
        }
    }
}

impl TopicDescription {
    /// Describes only the settings and labels of a topic.
    pub(super) fn from_settings(
        config: &TopicConfig,
        overridden: &BTreeSet<String>,
        mut labels: BTreeMap<String, String>,
    ) -> Self {
        let mut config = config.all_entries(overridden);
        let mut overridden = overridden.iter().map(|entry| override_key(entry).to_owned()).collect();
        label_settings::add_to_description(&mut config, &mut overridden, &mut labels);
        Self { config, overridden, labels, ..Self::default() }
    }
}

impl From<&Partition> for PartitionDescription {
    fn from(partition: &Partition) -> Self {
        let broker_of = |id: ReplicaId| partition.replica(id).map(|replica| replica.broker);
        Self {
            index: partition.index,
            leader: partition.leader_broker(),
            leader_epoch: partition.leader_epoch,
            preferred_leader: broker_of(partition.preferred),
            replicas: partition.brokers().collect(),
            isr: partition.isr.iter().filter_map(|id| broker_of(*id)).collect(),
            raft_group: partition.group,
        }
    }
}

impl TopicLayer {
    /// Returns a watcher for topic changes from this point on.
    pub fn watch_topics(&self) -> TopicWatcher {
        TopicWatcher(self.access.deps().metadata.watch_topology())
    }

    /// Describes the given topics, or all topics if `names` is empty.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn describe_topics(
        &self,
        context: &RequestContext,
        names: &[String],
    ) -> Result<Vec<DescribeTopicResult>, ApiError> {
        self.access.admit(context, Operation::DescribeTopics, &[])?;
        Ok(self.visible_topics(context, &self.access.deps().metadata.image(), names))
    }

    /// Returns a topic's creation time in Unix milliseconds, or `None` if this broker does not know the
    /// topic.
    #[must_use]
    pub fn topic_created_ms(&self, name: &str) -> Option<i64> {
        self.access.deps().metadata.image().topic(name).map(|topic| topic.created_ms)
    }

    /// True if the leader epochs of the records that Kafka clients fetch depend on the topic's creation time.
    #[must_use]
    pub fn has_topic_record_epochs(&self) -> bool {
        self.access.deps().metadata.image().feature_level
            >= engine::metadata::feature_level::TOPIC_RECORD_EPOCHS
    }

    /// Converts a topic's ID to the ID that Kafka clients know, or back.
    ///
    /// Kafka clients assume that an ID always has the same name, and would follow a renamed topic. Its ID therefore differs
    /// in the lowest 32 bits, which are XORed with the number of renames. An earlier ID converts to one that no topic has.
    #[must_use]
    pub fn convert_kafka_topic_id(&self, id: Uuid) -> Uuid {
        let (image, prefix) = (self.access.deps().metadata.image(), |id: Uuid| id.as_u128() >> u32::BITS);
        let candidate = image.topics.values_from(&TopicId(Uuid::from_u128(prefix(id) << u32::BITS))).next();
        let topic = candidate.filter(|topic| prefix(topic.id.0) == prefix(id));
        Uuid::from_u128(id.as_u128() ^ topic.map_or(0, |topic| u128::from(topic.attributes.renames)))
    }

    /// Returns true if the topic exists and uses tiered storage. No permission is checked.
    #[must_use]
    pub(crate) fn is_tiered(&self, name: &str) -> bool {
        self.access.deps().metadata.image().topic(name).is_some_and(|topic| topic.is_tiered())
    }

    /// The name of the topic with this ID, unless it is deleted. No permission is checked, so the caller must not
    /// disclose the name.
    #[must_use]
    pub fn live_topic_name(&self, id: TopicId) -> Option<String> {
        let image = self.access.deps().metadata.image();
        let name = &image.topic_by_id(id)?.name;
        (image.topic(name)?.id == id).then(|| name.clone())
    }

    /// Describes topics subject to the caller's permissions. A listing omits topics that the caller may not
    /// see; a topic requested by name gets an authorization error.
    pub(crate) fn visible_topics(
        &self,
        context: &RequestContext,
        image: &MetadataImage,
        names: &[String],
    ) -> Vec<DescribeTopicResult> {
        let mut topics = self.describe_topics_unchecked(image, names);
        if names.is_empty() {
            topics.retain(|topic| self.access.may_describe(context, ResourceKind::Topic, &topic.name));
        }
        for topic in topics.iter_mut().filter(|_| !names.is_empty()) {
            if let Err(denied) = self.access.authorize(context, Operation::DescribeTopics, &topic.name) {
                topic.result = Err(denied);
            }
        }
        topics
    }

    /// Describes topics by name, or all user topics if `names` is empty. Does not check permissions.
    pub(crate) fn describe_topics_unchecked(
        &self,
        image: &MetadataImage,
        names: &[String],
    ) -> Vec<DescribeTopicResult> {
        let unusable = self.routing.listed_unusable_brokers(image);
        if names.is_empty() {
            // Internal topics are returned only when they are requested by name.
            let all = image.live_topics().filter(|topic| !topic_name::is_internal(&topic.name));
            return all
                .map(|topic| DescribeTopicResult {
                    name: topic.name.clone(),
                    result: Ok(describe_with_role(image, &unusable, topic)),
                })
                .collect();
        }
        // Check for stale metadata only once, because a request may name many topics that do not exist.
        let staleness = self.access.stale_metadata();
        let describe = |name: &String| {
            let result = topic(image, name).map_err(|error| qualify_not_found(error, staleness.as_ref()));
            let result = result.map(|topic| describe_with_role(image, &unusable, topic));
            DescribeTopicResult { name: name.clone(), result }
        };
        names.iter().map(describe).collect()
    }
}

fn describe_with_role(image: &MetadataImage, unusable: &UnusableBrokers, topic: &Topic) -> TopicDescription {
    let (read_only, mirror) = match image.mirrors.role(topic.id) {
        TopicRole::Writable => (None, None),
        TopicRole::Copy => {
            (Some("mirrored"), image.mirrors.owner(topic.id).map(|mirror| mirror.name.clone()))
        }
        role => (Some(role.name()), None),
    };
    let mut description = TopicDescription { read_only, mirror, ..topic.into() };
    for (described, partition) in description.partitions.iter_mut().zip(&topic.partitions) {
        described.leader = unusable.usable_leader(partition);
        // Only a leader updates the stored ISR, so it can list a replica whose disk was erased.
        let lost = partition.replicas.iter().filter(|replica| image.is_lost(**replica));
        for replica in lost.filter(|replica| partition.isr.contains(&replica.id)) {
            described.isr.retain(|broker| *broker != replica.broker);
        }
    }
    description
}

#[cfg(test)]
mod tests {
    use engine::metadata::command::Command;
    use engine::metadata::state::test_fixture::{MetadataFixture, new_topic};

    use super::*;

    #[test]
    fn erased_replica_is_not_in_sync() {
        let mut cluster = MetadataFixture::with_brokers(2);
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 1, 2)));
        cluster.replace_disk(BrokerId(1));
        let image = cluster.state.image();
        let described = describe_with_role(image, &UnusableBrokers::default(), image.topic("t").unwrap());
        assert_eq!(described.partitions[0].isr, [BrokerId(2)]);
    }
}
