//! Topics: requests and descriptions.

use std::collections::BTreeMap;
use std::time::Duration;

use wire::pb;

use super::described::{all, described};
use crate::time::to_ms;

/// A topic to be created: see [`Admin::create_topic`](super::Admin::create_topic).
#[derive(Debug, Clone, PartialEq)]
#[must_use = "the topic is not created until this is passed to Admin::create_topic"]
pub struct NewTopic(pb::CreateTopicRequest);

impl Eq for NewTopic {}

impl NewTopic {
    /// A topic with the number of partitions and replicas from the brokers' configuration. The call returns
    /// when each partition has a leader, or after 10 s.
    pub fn new(name: impl Into<String>) -> Self {
        Self(pb::CreateTopicRequest { name: name.into(), wait_ms: 10_000, ..Default::default() })
    }

    /// Sets the number of partitions. It can grow later, but never shrink.
    pub fn partitions(mut self, partitions: u32) -> Self {
        self.0.partitions = partitions;
        self
    }

    /// Sets the number of replicas of each partition. They are on different brokers.
    pub fn replication_factor(mut self, replicas: u32) -> Self {
        self.0.replication_factor = replicas;
        self
    }

    /// Sets `retention_ms`, `retention_bytes`, `segment_bytes`, `max_batch_bytes`, `min_insync_replicas` or
    /// `description`.
    pub fn config(mut self, key: impl Into<String>, value: impl ToString) -> Self {
        self.0.config.insert(key.into(), value.to_string());
        self
    }

    /// Adds a label, such as `team` = `shop`. Find topics by them in [`TopicDescription::labels`].
    pub fn label(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.0.labels.insert(key.into(), value.into());
        self
    }

    /// Protects the topic: until [`TopicChange::unprotect`] it can neither be deleted nor told to keep fewer
    /// records.
    pub fn protect(mut self) -> Self {
        self.0.protected = true;
        self
    }

    /// Sets how long the call waits for a leader of each partition; zero = not at all. The topic exists even
    /// if there are no leaders yet.
    pub fn ready_within(mut self, longest: Duration) -> Self {
        self.0.wait_ms = to_ms(longest);
        self
    }

    /// Only checks the request, without creating the topic.
    pub fn dry_run(mut self) -> Self {
        self.0.dry_run = true;
        self
    }
}

impl From<NewTopic> for pb::CreateTopicRequest {
    fn from(topic: NewTopic) -> Self {
        topic.0
    }
}

/// A change of a topic: see [`Admin::alter_topic`](super::Admin::alter_topic). Everything that is not named
/// stays as it is.
#[derive(Debug, Clone, PartialEq)]
#[must_use = "the change is not applied until this is passed to Admin::alter_topic"]
pub struct TopicChange(pb::UpdateTopicRequest);

impl Eq for TopicChange {}

impl TopicChange {
    /// A change without any effect yet.
    pub fn new(name: impl Into<String>) -> Self {
        Self(pb::UpdateTopicRequest { name: name.into(), ..Default::default() })
    }

    /// Sets the number of partitions, at least the present one. Records of a key may then go to another
    /// partition than before.
    pub fn partitions(mut self, partitions: u32) -> Self {
        self.0.partitions = partitions;
        self
    }

    /// Changes a setting; see [`NewTopic::config`] for their names.
    pub fn config(mut self, key: impl Into<String>, value: impl ToString) -> Self {
        self.0.set.insert(key.into(), value.to_string());
        self
    }

    /// Resets a setting to its default.
    pub fn reset(mut self, key: impl Into<String>) -> Self {
        self.0.reset.push(key.into());
        self
    }

    /// Sets a label; the others stay.
    pub fn label(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        let key = key.into();
        self.0.remove_labels.retain(|removed| *removed != key);
        self.0.labels.insert(key, value.into());
        self
    }

    /// Removes a label.
    pub fn remove_label(mut self, key: impl Into<String>) -> Self {
        let key = key.into();
        self.0.labels.remove(&key);
        self.0.remove_labels.push(key);
        self
    }

    /// Protects the topic: it can neither be deleted nor told to keep fewer records.
    pub fn protect(mut self) -> Self {
        self.0.protected = Some(true);
        self
    }

    /// Lifts the protection.
    pub fn unprotect(mut self) -> Self {
        self.0.protected = Some(false);
        self
    }

    /// Only checks the request, without changing the topic.
    pub fn dry_run(mut self) -> Self {
        self.0.dry_run = true;
        self
    }
}

impl From<TopicChange> for pb::UpdateTopicRequest {
    fn from(change: TopicChange) -> Self {
        change.0
    }
}

/// A deleted topic to bring back: see [`Admin::undelete_topic`](super::Admin::undelete_topic).
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use = "the topic is not restored until this is passed to Admin::undelete_topic"]
pub struct Undelete(pb::UndeleteTopicRequest);

impl Undelete {
    /// The topic of this name that was deleted last.
    pub fn new(name: impl Into<String>) -> Self {
        Self(pb::UndeleteTopicRequest { name: name.into(), ..Default::default() })
    }

    /// Chooses among several that had the name: [`DeletedTopic::topic`] has their ids.
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.0.topic_id = id.into();
        self
    }

    /// Gives it another name, for example because a new topic has the old one.
    pub fn named(mut self, name: impl Into<String>) -> Self {
        self.0.new_name = name.into();
        self
    }

    /// Only checks the request, without bringing the topic back.
    pub fn dry_run(mut self) -> Self {
        self.0.dry_run = true;
        self
    }
}

impl From<Undelete> for pb::UndeleteTopicRequest {
    fn from(topic: Undelete) -> Self {
        topic.0
    }
}

described! {
    /// A deleted topic that can come back.
    DeletedTopic from deleted: DeletedTopicInfo {
        /// The topic as it was.
        topic: TopicDescription = deleted.topic.unwrap_or_default().into(),
        /// When it was deleted, in milliseconds since 1970.
        deleted_ms: i64 = deleted.deleted_ms,
        /// How long its records are kept from now on. They go earlier if a disk is nearly full.
        left: Duration = Duration::from_millis(deleted.left_ms),
    }

    /// Description of a topic.
    TopicDescription from topic: TopicInfo {
        /// Its name.
        name: String = topic.name,
        /// Its id. A topic that is deleted and created again under the same name has another id.
        id: String = topic.topic_id,
        /// Replicas of each partition.
        replication_factor: u32 = topic.replication_factor,
        /// By number, from 0.
        partitions: Vec<PartitionDescription> = all(topic.partitions),
        /// The effective values of all settings.
        config: BTreeMap<String, String> = topic.config,
        /// Settings that differ from the brokers' defaults.
        overridden: Vec<String> = topic.overridden,
        /// Labels, such as `team` = `shop`.
        labels: BTreeMap<String, String> = topic.labels,
        /// Whether it can neither be deleted nor told to keep fewer records.
        protected: bool = topic.protected,
    }

    /// Leader and replicas of a partition. [`Admin::replicas`](super::Admin::replicas) has their sizes and
    /// offsets.
    PartitionDescription from partition: PartitionInfo {
        /// Its number.
        partition: u32 = partition.partition,
        /// The broker that leads it; `None` while there is none.
        leader: Option<u32> = partition.leader,
        /// Increases with each new leader.
        leader_epoch: u32 = partition.leader_epoch,
        /// The broker that should lead it when all replicas are healthy.
        preferred_leader: u32 = partition.preferred_leader,
        /// Brokers with a replica.
        replicas: Vec<u32> = partition.replicas,
        /// Those of them that are in sync.
        in_sync: Vec<u32> = partition.isr,
    }
}
