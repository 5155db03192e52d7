//! Topics as clients see them.

use std::collections::BTreeMap;
use std::sync::Arc;

use engine::metadata::image::{MetadataImage, Partition, Topic};
use engine::metadata::topic_config::name_of;
use engine::security::ResourceKind;
use tokio::sync::watch;
use wire::api_error::ApiError;
use wire::ids::{BrokerId, LeaderEpoch, PartitionIndex, RaftGroupId, ReplicaId, TopicId};
use wire::topic_name;

use crate::access::doubt::told;
use crate::records::Records;
use crate::routes::route::topic;
use crate::{Operation, RequestContext};

/// A topic with its settings and partitions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TopicDescription {
    /// Its name.
    pub name: String,
    /// Its identity: a later topic of the same name has another one. `None` = it is only planned.
    pub id: Option<TopicId>,
    /// Replicas of each partition.
    pub replication_factor: u32,
    /// Its partitions, by number.
    pub partitions: Vec<PartitionDescription>,
    /// The value in force of every setting, as text.
    pub config: BTreeMap<String, String>,
    /// Names of the settings that were set for this topic; the others are defaults.
    pub overridden: Vec<String>,
    /// What people say of it, by name.
    pub labels: BTreeMap<String, String>,
    /// It can neither be deleted nor told to keep less.
    pub protected: bool,
}

/// A partition and who has it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PartitionDescription {
    /// Its number.
    pub index: PartitionIndex,
    /// The broker that leads it; `None` = there is none now.
    pub leader: Option<BrokerId>,
    /// Epoch of the last known leader.
    pub leader_epoch: LeaderEpoch,
    /// The broker that should lead when all is well.
    pub preferred_leader: Option<BrokerId>,
    /// Brokers that have a replica.
    pub replicas: Vec<BrokerId>,
    /// Those of them that are in sync.
    pub isr: Vec<BrokerId>,
    /// Its Raft group.
    pub raft_group: RaftGroupId,
}

/// What there is under a name that was asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamedTopic {
    /// The name.
    pub name: String,
    /// The topic, or why there is none.
    pub result: Result<TopicDescription, ApiError>,
}

/// Changes of topics, partitions and leaders, as this broker hears of them.
#[derive(Debug, Clone)]
pub struct TopicChanges(watch::Receiver<Arc<MetadataImage>>);

impl TopicChanges {
    /// Waits for a change that was not told yet. One may stand for several, and for changes of something else.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn next(&mut self) {
        if self.0.changed().await.is_err() {
            // Nothing changes any more.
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
            config: topic.config.all(&topic.overridden),
            overridden: topic.overridden.iter().map(|entry| name_of(entry).to_owned()).collect(),
            labels: topic.marks.labels.clone(),
            protected: topic.marks.protected,
        }
        .with_label_settings()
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

impl Records {
    /// What changes from now on.
    pub fn topic_changes(&self) -> TopicChanges {
        TopicChanges(self.parts().metadata.watch_topology())
    }

    /// Describes topics, all of them if none is named.
    ///
    /// # Errors
    /// Those of every request.
    pub fn describe_topics(
        &self,
        context: &RequestContext,
        names: &[String],
    ) -> Result<Vec<NamedTopic>, ApiError> {
        self.admit(context, Operation::DescribeTopics, &[])?;
        Ok(self.visible_topics(context, &self.parts().metadata.image(), names))
    }

    /// When a topic was made, if this broker knows it. Unit: ms since 1970.
    #[must_use]
    pub fn topic_created_ms(&self, name: &str) -> Option<i64> {
        self.parts().metadata.image().topic(name).map(|topic| topic.created_ms)
    }

    /// The same of those that the one who asks may see.
    pub(crate) fn visible_topics(
        &self,
        context: &RequestContext,
        image: &MetadataImage,
        names: &[String],
    ) -> Vec<NamedTopic> {
        let mut topics = self.named_topics(image, names);
        if names.is_empty() {
            topics.retain(|topic| self.sees(context, ResourceKind::Topic, &topic.name));
        }
        for topic in topics.iter_mut().filter(|_| !names.is_empty()) {
            if let Err(denied) = self.may(context, Operation::DescribeTopics, &topic.name) {
                topic.result = Err(denied);
            }
        }
        topics
    }

    /// Topics by name, all that users made if none is named.
    pub(crate) fn named_topics(&self, image: &MetadataImage, names: &[String]) -> Vec<NamedTopic> {
        if names.is_empty() {
            // The brokers' own topics are named to those who ask for them.
            let all = image.live_topics().filter(|topic| !topic_name::is_own(&topic.name));
            return all
                .map(|topic| NamedTopic { name: topic.name.clone(), result: Ok((&**topic).into()) })
                .collect();
        }
        // Asked once: a request may name very many topics that do not exist.
        let doubt = self.doubt();
        let describe = |name: &String| {
            let result = topic(image, name).map_err(|error| told(error, doubt.as_ref()));
            let result = result.map(|topic| (&**topic).into());
            NamedTopic { name: name.clone(), result }
        };
        names.iter().map(describe).collect()
    }
}
