//! The request and result types of a fetch.

use std::sync::Arc;
use std::time::Duration;

use engine::group::CatalogTopic;
use engine::partition::{FetchResult, Isolation};
use engine::queue::Filter;
use wire::api_error::ApiError;
use wire::ids::{LeaderEpoch, Offset, PartitionIndex};

/// A request to fetch from any number of partitions.
#[derive(Debug, Clone)]
pub struct FetchRequest {
    /// The partitions to read.
    pub items: Vec<PartitionFetchRequest>,
    /// Respond as soon as this many bytes are available, or more than fit into the response.
    pub min_bytes: usize,
    /// The size limit of the whole response. The first batch is returned even if it is larger.
    pub max_bytes: usize,
    /// How long to wait for `min_bytes`. Capped by the request's deadline.
    pub wait: Duration,
    /// The transaction isolation level.
    pub isolation: Isolation,
    /// If set, only matching records are returned. Records that do not match do not end the wait early.
    pub filter: Option<Arc<Filter>>,
}

/// One partition to read.
#[derive(Debug, Clone)]
pub struct PartitionFetchRequest {
    /// The topic name.
    pub topic: String,
    /// The partition.
    pub partition: PartitionIndex,
    /// The first offset to read.
    pub offset: Offset,
    /// The size limit for this partition.
    pub max_bytes: usize,
    /// The leader epoch known to the consumer. The fetch is fenced if the replica has a newer one.
    pub leader_epoch: Option<LeaderEpoch>,
}

/// The fetch result of one partition.
#[derive(Debug, Clone)]
pub struct PartitionFetchResult {
    /// The topic name.
    pub topic: String,
    /// The partition.
    pub partition: PartitionIndex,
    /// The topic that currently has this name, or `None` if there is none. Consumers compare it with the
    /// topic that their offset belongs to, to detect a recreated topic.
    pub shape: Option<CatalogTopic>,
    /// The batches and watermarks, or the partition's error.
    pub result: Result<FetchResult, ApiError>,
}
