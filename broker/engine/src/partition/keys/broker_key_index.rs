//! The state that the tasks of a broker's key index share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};

use arc_swap::ArcSwapOption;
use key_index::KeyIndex;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;
use wire::ids::{BrokerId, RaftGroupId};

use crate::partition::replica::Replica;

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
    /// See [`super::index_state::KeyIndexStats::discards`].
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
