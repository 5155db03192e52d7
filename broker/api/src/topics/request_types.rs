//! The requests that create, update and delete topics, and their results.

use std::collections::BTreeMap;
use std::time::Duration;

use wire::ids::TopicId;

use super::describe::TopicDescription;

/// A request to create a topic.
#[derive(Debug, Clone, Default)]
pub struct CreateTopicRequest {
    /// The topic name.
    pub name: String,
    /// The number of partitions. 0 uses `topics.default_partitions`.
    pub partitions: u32,
    /// The replication factor. 0 uses `topics.default_rf`, or as many replicas as can be placed if that is
    /// fewer.
    pub replication_factor: u32,
    /// The topic settings, with their values as text.
    pub config: BTreeMap<String, String>,
    /// The topic's labels.
    pub labels: BTreeMap<String, String>,
    /// If true, the topic cannot be deleted and its retention cannot be reduced until the protection is
    /// removed.
    pub protected: bool,
    /// Accept the values that Kafka accepts, but that are otherwise rejected as likely mistakes, such as a retention of 0.
    pub accepts_kafka_values: bool,
    /// The IDs of the brokers of each new partition. If it is empty, the cluster places the replicas.
    pub assignment: Vec<Vec<i32>>,
    /// Validate the request without creating the topic.
    pub dry_run: bool,
    /// If set, wait up to this long for every partition to have a leader.
    pub wait: Option<Duration>,
}

/// The result of creating or updating a topic.
#[derive(Debug, Clone)]
pub struct CreateOrUpdateTopicResult {
    /// The resulting topic.
    pub topic: TopicDescription,
    /// Warnings to show to the user.
    pub warnings: Vec<String>,
    /// The time until every partition had a leader. `None` if the request did not wait or the wait timed out.
    pub ready_after: Option<Duration>,
}

/// A request to delete a topic.
#[derive(Debug, Clone, Default)]
pub struct DeleteTopicRequest {
    /// The topic name.
    pub name: String,
    /// Validate the request without deleting the topic.
    pub dry_run: bool,
}

/// The result of deleting a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TopicDeletionResult {
    /// The id of the deleted topic.
    pub id: TopicId,
    /// How long the topic's data is kept, unless a disk that holds it runs low on space.
    pub removed_after_ms: u64,
}

/// A request to update a topic.
#[derive(Debug, Clone, Default)]
pub struct UpdateTopicRequest {
    /// The topic name.
    pub name: String,
    /// The new number of partitions. 0 leaves it unchanged.
    pub partitions: u32,
    /// The settings to set, with their values as text.
    pub set: BTreeMap<String, String>,
    /// The settings to reset to their defaults.
    pub reset: Vec<String>,
    /// The labels to set. A value of `None` removes the label.
    pub labels: BTreeMap<String, Option<String>>,
    /// Whether the topic is protected from deletion and from reduced retention. `None` leaves it unchanged.
    pub protected: Option<bool>,
    /// Accept the values that Kafka accepts, but that are otherwise rejected as likely mistakes, such as a retention of 0.
    pub accepts_kafka_values: bool,
    /// The IDs of the brokers of each new partition. If it is empty, the cluster places the replicas.
    pub assignment: Vec<Vec<i32>>,
    /// Validate the request without changing the topic.
    pub dry_run: bool,
}
