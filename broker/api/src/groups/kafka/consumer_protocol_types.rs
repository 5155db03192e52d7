//! The requests and responses of Kafka clients with `group.protocol=consumer`.

use wire::ids::{PartitionIndex, TopicId};

/// Partitions of one topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicPartitions {
    /// The topic.
    pub topic: TopicId,
    /// The partitions.
    pub partitions: Vec<PartitionIndex>,
}

/// A `ConsumerGroupHeartbeat` request. Fields that are `None` are unchanged since the previous heartbeat.
#[derive(Debug, Clone, Default)]
pub struct ConsumerHeartbeatRequest {
    /// The group ID.
    pub group: String,
    /// The member ID chosen by the client, or empty to have the broker generate one.
    pub member: String,
    /// The member's current epoch. 0 joins the group, −1 leaves it, and −2 leaves it temporarily as a static
    /// member.
    pub epoch: i32,
    /// `group.instance.id` of a static member.
    pub instance: Option<String>,
    /// The names of the subscribed topics.
    pub topics: Option<Vec<String>>,
    /// A regular expression that selects the subscribed topics, or empty for none.
    pub regex: Option<String>,
    /// The preferred assignor: `uniform` or `range`.
    pub assignor: Option<String>,
    /// The partitions that the member owns. Revoked partitions that are missing from this list are released
    /// to other members.
    pub owned: Option<Vec<TopicPartitions>>,
}

/// The response to a `ConsumerGroupHeartbeat` request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerHeartbeatResponse {
    /// The member ID.
    pub member: String,
    /// The member epoch.
    pub epoch: i32,
    /// Time until the next heartbeat is due, in milliseconds.
    pub heartbeat_interval_ms: u32,
    /// The member's assignment, included only if it may have changed.
    pub assignment: Option<Vec<TopicPartitions>>,
}
