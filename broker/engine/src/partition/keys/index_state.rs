//! The state of the index that lookups, metrics and health checks see.

use std::sync::Arc;

use key_index::{KeyIndex, MisplacedKeys, TableId};
use wire::ids::Offset;

use super::record_cache::RecordCache;

/// The size and progress of a broker's key index.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct KeyIndexStats {
    /// Stored entries plus buffered changes.
    pub entries: u64,
    /// The size of the index files.
    pub disk_bytes: u64,
    /// The number of committed offsets that are not indexed yet, over all indexed replicas.
    pub lag_records: u64,
    /// How often the index was discarded because of an error, its size or low disk space.
    pub discards: u64,
}

/// The replicas of a broker whose key index is too far behind their logs to serve lookups.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct KeyIndexBuild {
    /// The number of such replicas.
    pub replicas: u64,
    /// The number of leaders among them.
    pub leaders: u64,
    /// The number of their offsets that are not indexed yet.
    pub remaining_records: u64,
}

/// The prefix of a replica's log that the key index covers.
#[derive(Clone)]
pub(crate) struct IndexedPrefix {
    pub index: Arc<KeyIndex>,
    pub records: Arc<RecordCache>,
    pub table: TableId,
    /// All committed records below this offset are indexed. Some later ones may be indexed too.
    pub end: Offset,
    /// The topic's number of partitions.
    pub partition_count: u32,
    pub misplaced: MisplacedKeys,
}
