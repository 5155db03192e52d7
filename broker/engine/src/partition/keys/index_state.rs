//! The state that the indexer shares with lookups and with the partition manager.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use arc_swap::ArcSwapOption;
use key_index::{KeyIndex, MisplacedKeys, ReplicaKey, TableId};
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;
use wire::ids::{BrokerId, Offset, RaftGroupId};

use super::record_cache::RecordCache;
use crate::partition::manager_context::PartitionManagerContext;
use crate::partition::replica::Replica;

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

/// The last response of a broker that follows partitions of this one.
pub(crate) struct PeerIndexReport {
    /// The report does not apply to a later start of that broker.
    pub process_id: u64,
    /// The groups in which its index can serve lookups.
    pub ready: BTreeSet<RaftGroupId>,
}

/// The key index of this broker.
#[derive(Default)]
pub(crate) struct BrokerKeyIndex {
    /// `None` unless a replica is indexed.
    pub open: ArcSwapOption<KeyIndex>,
    /// Notified when the set of indexed replicas may have changed.
    pub replicas_changed: Notify,
    /// The indexed replicas, as the indexer last found them.
    pub replicas: watch::Sender<Vec<Arc<Replica>>>,
    /// Notified after a checkpoint, which can make merges due.
    pub checkpointed: Notify,
    /// True if the stored index must not be used, although its manifest may have been read.
    pub is_invalid: AtomicBool,
    /// The time at which each local index that cannot serve lookups fell behind.
    pub behind_since: Mutex<BTreeMap<RaftGroupId, Instant>>,
    pub peers: Mutex<BTreeMap<BrokerId, PeerIndexReport>>,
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

pub(super) fn replica_key(replica: &Replica) -> ReplicaKey {
    let (topic, image) = (replica.core().topic, replica.core().metadata.image());
    let partitions = image.topic_by_id(topic).map_or(1, |topic| topic.partitions.len());
    let partition_count = u32::try_from(partitions).unwrap_or(u32::MAX);
    ReplicaKey { topic: topic.0.as_u128(), replica: replica.id().0, partition_count }
}

pub(super) fn indexed_replicas(shared: &PartitionManagerContext) -> BTreeMap<ReplicaKey, Arc<Replica>> {
    let is_indexed = |replica: &Arc<Replica>| {
        replica.cleanup_policy().has_key_index && !replica.core().deleted.load(Ordering::Relaxed)
    };
    let with_key = |replica: Arc<Replica>| (replica_key(&replica), replica);
    shared.replicas.all_by_group().into_iter().filter(is_indexed).map(with_key).collect()
}

/// Returns the first offset that a lookup must scan.
pub(super) fn unindexed_start(replica: &Replica) -> Offset {
    let indexed_end = replica.core().indexed.borrow().as_ref().map_or(Offset(0), |indexed| indexed.end);
    indexed_end.max(replica.log_start())
}
