//! The parameters of a new topic, which several commands share. Field order is part of the storage format.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use wire::ids::TopicId;

use super::config::TopicConfig;

/// The parameters of a new topic. The state machine decides only the replica placement.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateTopic {
    /// The topic id. The proposer generates it, so that a retry can recognize the topic that it already
    /// created.
    pub id: TopicId,
    /// The topic name.
    pub name: String,
    /// Number of partitions.
    pub partitions: u32,
    /// Number of replicas per partition.
    pub replication_factor: u32,
    /// The topic settings, including the defaults of the proposing broker.
    pub config: TopicConfig,
    /// Canonical names of the settings that were set explicitly.
    pub overridden: BTreeSet<String>,
    /// Cluster time, as Unix time in milliseconds.
    pub time_ms: i64,
}
