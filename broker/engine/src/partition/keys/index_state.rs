//! The state that the indexer shares with lookups and with the partition manager.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};

use arc_swap::ArcSwapOption;
use key_index::{KeyIndex, MisplacedKeys, TableId};
use tokio::sync::{Notify, oneshot};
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

/// The key index of this broker.
#[derive(Default)]
pub(crate) struct BrokerKeyIndex {
    /// `None` unless a replica is indexed.
    pub open: ArcSwapOption<KeyIndex>,
    /// Notified when the set of indexed replicas may have changed.
    pub replicas_changed: Notify,
    /// See [`KeyIndexStats::discards`].
    pub discards: AtomicU64,
    /// Requests that the index is closed and reopened, which verifies its files. The response is true if they were
    /// damaged.
    pub verification: Mutex<Option<oneshot::Sender<bool>>>,
}

impl BrokerKeyIndex {
    pub(crate) fn get(&self) -> Option<Arc<KeyIndex>> {
        self.open.load_full()
    }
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
