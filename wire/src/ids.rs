//! Newtypes for IDs, offsets and epochs, so that they cannot be confused with each other.

use std::fmt;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self.0)
            }
        }

        impl From<$inner> for $name {
            fn from(value: $inner) -> Self {
                Self(value)
            }
        }
    };
}

number! {
    /// The ID of a broker, chosen by the operator (`node.id`); at least 1.
    BrokerId(u32)
}
number! {
    /// The ID of a replica in a Raft group. It is assigned by the metadata group, unique in the cluster, and
    /// never reused (I4). Replicas of the metadata group itself use the random ID of their data directory.
    ReplicaId(u64)
}
number! {
    /// The ID of a Raft group; 0 is the metadata group.
    RaftGroupId(u64)
}
number! {
    /// The index of an entry in a Raft log. This is not a record offset.
    RaftIndex(u64)
}
number! {
    /// The zero-based index of a partition within its topic.
    PartitionIndex(u32)
}
number! {
    /// The offset of a record in a partition. Offsets are assigned consecutively from 0 and are identical on
    /// every replica (I6).
    Offset(u64)
}
number! {
    /// The leader epoch that clients see: the Raft term in which a record was appended.
    LeaderEpoch(u32)
}
number! {
    /// The ID of an idempotent producer. IDs are assigned by the metadata group, start at 1, and are never
    /// reused.
    ProducerId(u64)
}

number! {
    /// The generation of a consumer group, which increases with each rebalance.
    Generation(u64)
}
number! {
    /// The epoch of a group member, which increases with each change of the group's assignment. A member
    /// sends the last epoch it received with its requests, so that stale requests can be fenced.
    MemberEpoch(u64)
}

impl RaftGroupId {
    /// The metadata group.
    pub const METADATA: Self = Self(0);
}

/// The unique ID of a topic. Unlike the ID, a topic's name can be reused after the topic is deleted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct TopicId(pub Uuid);

impl fmt::Display for TopicId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl fmt::Debug for TopicId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TopicId({})", self.0)
    }
}

impl std::str::FromStr for TopicId {
    type Err = uuid::Error;

    fn from_str(text: &str) -> Result<Self, uuid::Error> {
        Uuid::parse_str(text).map(Self)
    }
}

/// A partition identified by topic ID and partition index.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct TopicIdPartition {
    /// The topic.
    pub topic: TopicId,
    /// Partition within the topic.
    pub partition: PartitionIndex,
}

/// The user-chosen ID of a consumer group.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct GroupId(pub String);

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl fmt::Debug for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "GroupId({:?})", self.0)
    }
}

/// The ID of a consumer group member. It is generated randomly on joining and never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct MemberId(pub Uuid);

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl fmt::Debug for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MemberId({})", self.0)
    }
}

/// A partition identified by topic name and partition index.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct TopicPartition {
    /// Name of the topic.
    pub topic: String,
    /// Partition within the topic.
    pub partition: PartitionIndex,
}

impl fmt::Display for TopicPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.topic, self.partition)
    }
}
