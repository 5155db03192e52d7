//! The interface between this crate and the tasks that copy a source cluster.

use engine::metadata::mirror::{MirrorId, MirrorSpec};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::TopicIdPartition;

/// Connects to source clusters. An injected dependency: the `mirror` crate implements it.
pub trait MirrorRunner: Send + Sync + 'static {
    /// Connects to the source, authenticates and lists the matching topics.
    ///
    /// # Errors
    /// `MirrorSource` if the source is unreachable, rejects the credentials, would form a cycle of mirrors, or
    /// has a schema id that conflicts with a local one.
    fn check(&self, spec: MirrorSpec, deadline: Instant) -> BoxFuture<'_, Result<SourceCheck, ApiError>>;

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
}

/// One broker's part of a mirror's status.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorProgress {
    /// The partitions that the broker copies.
    pub partitions: Vec<PartitionProgress>,
    /// Problems that do not stop a topic.
    pub warnings: Vec<String>,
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
}
