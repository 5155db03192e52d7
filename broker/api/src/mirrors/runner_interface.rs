//! The interface between this crate and the tasks that copy a source cluster.

use std::collections::BTreeMap;

use engine::metadata::mirror::{MirrorId, MirrorSpec};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::TopicIdPartition;

/// Connects to source clusters. An injected dependency: the `mirror` crate implements it.
pub trait MirrorRunner: Send + Sync + 'static {
    /// Connects to the source, authenticates and lists the matching topics. With `users`, also checks that
    /// the users can be copied.
    ///
    /// # Errors
    /// `MirrorSource` if the source is unreachable, rejects the credentials, would form a cycle of mirrors,
    /// would restore revoked access, or has a schema id that conflicts with a local one.
    fn check(
        &self,
        spec: MirrorSpec,
        users: bool,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<SourceCheck, ApiError>>;

    /// Checks, without sending the credentials, that each address in `spec` belongs to the cluster `cluster_id`.
    /// Accepts the addresses that cannot be checked: those of Kafka, of older brokers and of brokers that are down.
    ///
    /// # Errors
    /// `MirrorSource` if an address belongs to another cluster, or does not respond like a broker.
    fn verify_addresses(
        &self,
        spec: MirrorSpec,
        cluster_id: String,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(), ApiError>>;

    /// The progress of the partitions that this broker copies. Must not block.
    fn progress(&self, mirror: MirrorId) -> MirrorProgress;
}

/// The result of [`MirrorRunner::check`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SourceCheck {
    /// The id of the source cluster.
    pub cluster_id: String,
    /// The names of the source's topics that the mirror covers.
    pub topics: Vec<String>,
    /// The origins and seals of these topics. Empty for a Kafka source.
    pub origins: BTreeMap<String, SourceTopicSummary>,
}

/// One broker's part of a mirror's status.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorProgress {
    /// The partitions that the broker copies.
    pub partitions: Vec<PartitionProgress>,
    /// Problems that do not stop a topic.
    pub warnings: Vec<String>,
    /// The source's topics when they were last listed. Only the controller reports them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<SourceListing>,
}

/// The topics of a source cluster that a mirror covers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceListing {
    /// The topics, by name.
    pub topics: BTreeMap<String, SourceTopicSummary>,
    /// The patterns that can match topics that the mirror's user may not read.
    pub restricted_patterns: Vec<String>,
}

/// One topic of a [`SourceListing`] or a [`SourceCheck`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceTopicSummary {
    /// The topic id. Empty if the source has no topic ids.
    pub id: String,
    /// Number of partitions.
    pub partitions: usize,
    /// True if a switchover or failback has made the topic read-only.
    pub is_sealed: bool,
    /// The id of the topic that this one is, or was, a copy of. Empty if it never was a copy.
    pub origin_topic_id: String,
    /// The offset at which each partition stopped being a copy. Only a [`SourceCheck`] has these.
    pub copied_ends: BTreeMap<u32, u64>,
}

/// How far the copy of one partition is behind its source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionProgress {
    /// The partition in this cluster.
    pub partition: TopicIdPartition,
    /// Number of offsets that the source has and the copy lacks.
    pub lag_records: u64,
    /// Time since the source reported the newest end offset that the copy has reached, in milliseconds.
    pub lag_ms: u64,
    /// Why the source cannot be read at the moment.
    pub error: Option<String>,
    /// True if the source has not reported its end offset recently.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_stale: bool,
}

impl PartitionProgress {
    /// False if `lag_records` is only a lower bound.
    #[must_use]
    pub const fn is_lag_known(&self) -> bool {
        self.error.is_none() && !self.is_stale
    }
}
