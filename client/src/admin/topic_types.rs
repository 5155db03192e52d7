//! Request builders and description types for topics.

use std::collections::BTreeMap;
use std::time::Duration;

use wire::pb;

use super::response_conversion::{convert_all, response_types};
use crate::time::to_ms;

/// A builder for a new topic. See [`Admin::create_topic`](super::Admin::create_topic).
#[derive(Debug, Clone, PartialEq)]
#[must_use = "the topic is not created until this is passed to Admin::create_topic"]
pub struct NewTopic(pb::CreateTopicRequest);

impl Eq for NewTopic {}

impl NewTopic {
    /// Starts building a topic with the brokers' default partition count and replication factor. By default,
    /// the create call returns once every partition has a leader, or after 10 s.
    pub fn new(name: impl Into<String>) -> Self {
        Self(pb::CreateTopicRequest { name: name.into(), wait_ms: 10_000, ..Default::default() })
    }

    /// Sets the number of partitions. It can be increased later, but never decreased.
    pub fn partitions(mut self, partitions: u32) -> Self {
        self.0.partitions = partitions;
        self
    }

    /// Sets the number of replicas of each partition. Each replica is placed on a different broker.
    pub fn replication_factor(mut self, replicas: u32) -> Self {
        self.0.replication_factor = replicas;
        self
    }

    /// Sets a topic configuration value, such as `retention_ms`, `retention_bytes`, `segment_bytes`,
    /// `max_batch_bytes`, `min_insync_replicas` or `description`.
    pub fn config(mut self, key: impl Into<String>, value: impl ToString) -> Self {
        self.0.config.insert(key.into(), value.to_string());
        self
    }

    /// Adds a label, such as `team` = `shop`. Labels are returned in [`TopicDescription::labels`].
    pub fn label(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.0.labels.insert(key.into(), value.into());
        self
    }

    /// Enables deletion protection. The topic cannot be deleted, and its retention cannot be reduced, until
    /// [`TopicChange::unprotect`] is applied.
    pub fn protect(mut self) -> Self {
        self.0.protected = true;
        self
    }

    /// Sets how long the create call waits for every partition to have a leader. With zero it does not wait.
    /// The topic is created even if no leader has been elected yet.
    pub fn ready_within(mut self, timeout: Duration) -> Self {
        self.0.wait_ms = to_ms(timeout);
        self
    }

    /// Validates the request without creating the topic.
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

/// A builder for changes to an existing topic. Anything that is not set remains unchanged. See
/// [`Admin::alter_topic`](super::Admin::alter_topic).
#[derive(Debug, Clone, PartialEq)]
#[must_use = "the change is not applied until this is passed to Admin::alter_topic"]
pub struct TopicChange(pb::UpdateTopicRequest);

impl Eq for TopicChange {}

impl TopicChange {
    /// Creates an empty change for the named topic.
    pub fn new(name: impl Into<String>) -> Self {
        Self(pb::UpdateTopicRequest { name: name.into(), ..Default::default() })
    }

    /// Sets the number of partitions, which must not be less than the current number. After an increase, a
    /// key may map to a different partition than before.
    pub fn partitions(mut self, partitions: u32) -> Self {
        self.0.partitions = partitions;
        self
    }

    /// Sets a configuration value. See [`NewTopic::config`] for the keys.
    pub fn config(mut self, key: impl Into<String>, value: impl ToString) -> Self {
        self.0.set.insert(key.into(), value.to_string());
        self
    }

    /// Resets a configuration value to its default.
    pub fn reset(mut self, key: impl Into<String>) -> Self {
        self.0.reset.push(key.into());
        self
    }

    /// Sets a label, leaving other labels unchanged.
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

    /// Enables deletion protection: the topic cannot be deleted, and its retention cannot be reduced.
    pub fn protect(mut self) -> Self {
        self.0.protected = Some(true);
        self
    }

    /// Disables deletion protection.
    pub fn unprotect(mut self) -> Self {
        self.0.protected = Some(false);
        self
    }

    /// Validates the request without changing the topic.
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

/// A request to restore a deleted topic. See [`Admin::undelete_topic`](super::Admin::undelete_topic).
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use = "the topic is not restored until this is passed to Admin::undelete_topic"]
pub struct Undelete(pb::UndeleteTopicRequest);

impl Undelete {
    /// Selects the most recently deleted topic with this name.
    pub fn new(name: impl Into<String>) -> Self {
        Self(pb::UndeleteTopicRequest { name: name.into(), ..Default::default() })
    }

    /// Selects a topic by ID, if several deleted topics had the same name. The IDs are in
    /// [`DeletedTopic::topic`].
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.0.topic_id = id.into();
        self
    }

    /// Restores the topic under a different name, for example because a new topic has taken the original
    /// name.
    pub fn named(mut self, name: impl Into<String>) -> Self {
        self.0.new_name = name.into();
        self
    }

    /// Validates the request without restoring the topic.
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

response_types! {
    /// A deleted topic that can still be restored.
    DeletedTopic from deleted: DeletedTopicInfo {
        /// The topic's description at the time of deletion.
        topic: TopicDescription = deleted.topic.unwrap_or_default().into(),
        /// When the topic was deleted, as Unix time in milliseconds.
        deleted_ms: i64 = deleted.deleted_ms,
        /// The time remaining until its records are purged. They are purged earlier if their disk space or
        /// their replicas are needed.
        left: Duration = Duration::from_millis(deleted.left_ms),
    }

    /// A description of a topic.
    TopicDescription from topic: TopicInfo {
        /// The topic name.
        name: String = topic.name,
        /// The topic ID. A topic that is deleted and recreated under the same name gets a new ID.
        id: String = topic.topic_id,
        /// The number of replicas of each partition.
        replication_factor: u32 = topic.replication_factor,
        /// The partitions, ordered by partition number starting at 0.
        partitions: Vec<PartitionDescription> = convert_all(topic.partitions),
        /// The effective values of all settings.
        config: BTreeMap<String, String> = topic.config,
        /// Settings that differ from the brokers' defaults. Tiering settings are listed only while the topic is tiered.
        overridden: Vec<String> = topic.overridden,
        /// Labels, such as `team` = `shop`.
        labels: BTreeMap<String, String> = topic.labels,
        /// Whether deletion protection is enabled: the topic cannot be deleted, and its retention cannot be
        /// reduced.
        protected: bool = topic.protected,
    }

    /// The leader and replicas of a partition. Use [`Admin::replicas`](super::Admin::replicas) to get the
    /// sizes and offsets of the replicas.
    PartitionDescription from partition: PartitionInfo {
        /// The partition number.
        partition: u32 = partition.partition,
        /// The ID of the leader broker, or `None` if the partition has no leader.
        leader: Option<u32> = partition.leader,
        /// The leader epoch, which increases with each new leader.
        leader_epoch: u32 = partition.leader_epoch,
        /// The broker that should lead the partition when all replicas are healthy.
        preferred_leader: u32 = partition.preferred_leader,
        /// The IDs of the brokers that host a replica.
        replicas: Vec<u32> = partition.replicas,
        /// The IDs of the brokers with an in-sync replica (the ISR).
        in_sync: Vec<u32> = partition.isr,
    }
}
