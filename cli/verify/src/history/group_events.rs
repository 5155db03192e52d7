//! History events for consumer groups: assignments, offset commits and offset fetches.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// A partition is assigned to a group member.
///
/// The member's polls may return records from the partition until the matching [`ReleaseCall`]. A recreated
/// member has a new consumer number.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignCall {
    /// The consumer number, as used in the member's polls.
    pub consumer: u64,
    /// The group.
    pub group: Arc<str>,
    /// Topic.
    pub topic: Arc<str>,
    /// Partition.
    pub part: u32,
    /// The group epoch in which the partition was assigned. No other member may own the partition in the same
    /// epoch.
    pub since: u64,
    /// The committed offset at which the member starts. `None` if no offset was committed, in which case it
    /// starts at the log start offset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<u64>,
}

/// A group member releases a partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseCall {
    /// The consumer.
    pub consumer: u64,
    /// The group.
    pub group: Arc<str>,
    /// Topic.
    pub topic: Arc<str>,
    /// Partition.
    pub part: u32,
}

/// A member commits offsets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitCall {
    /// The consumer.
    pub consumer: u64,
    /// The group.
    pub group: Arc<str>,
    /// The offsets.
    pub parts: Vec<PartitionCommit>,
}

/// The offset committed for one partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionCommit {
    /// Topic.
    pub topic: Arc<str>,
    /// Partition.
    pub part: u32,
    /// Offset of the next record to read.
    pub off: u64,
}

/// A query for the committed offset of one partition. The response must reflect every commit acknowledged
/// before the call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommittedOffsetCall {
    /// The group.
    pub group: Arc<str>,
    /// Topic.
    pub topic: Arc<str>,
    /// Partition.
    pub part: u32,
}

/// The response to a committed offset query.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommittedOffsetResponse {
    /// The committed offset, or `None` if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub off: Option<u64>,
}

/// A final group member consumes and commits all remaining records. The outcome is `ok` if it reached the end
/// of every partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainGroupCall {
    /// The group.
    pub group: Arc<str>,
    /// The topics that the group consumes.
    pub topics: Vec<Arc<str>>,
}
