//! The partitions of a fetch, which an incremental fetch session (KIP-227) keeps between requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::PolledPartition;
use futures::task::AtomicWaker;
use uuid::Uuid;

/// A topic as a request identifies it: by ID with an empty name, or by name with the nil ID.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FetchTopicKey {
    pub(crate) id: Uuid,
    pub(crate) name: String,
}

/// A partition index and its topic. The index comes first, because it is cheaper to compare.
pub(crate) type FetchPartitionKey = (i32, Arc<FetchTopicKey>);

/// A consumer's position in one partition, as it last sent it.
#[derive(Debug, Default)]
pub(crate) struct SessionPartition {
    pub(crate) key: FetchPartitionKey,
    pub(crate) offset: i64,
    pub(crate) max_bytes: i32,
    pub(crate) leader_epoch: i32,
    /// The high watermark, last stable offset and log start offset that the consumer knows.
    pub(crate) reported_offsets: Option<[i64; 3]>,
    /// True if the last response had records of this partition.
    pub(crate) was_served: bool,
    /// The state of the last read, if it succeeded and the position has not changed since.
    pub(crate) polled: Option<PolledPartition>,
}

/// The partitions of a fetch, in the order in which they are read.
#[derive(Debug, Default)]
pub(crate) struct FetchSession {
    pub(crate) partitions: Vec<SessionPartition>,
    /// Wakes the current request when a partition has new records.
    pub(crate) task: Arc<AtomicWaker>,
}

impl FetchSession {
    /// Updates or appends the `changed` partitions, and then removes the `forgotten` ones.
    pub(crate) fn update(&mut self, changed: Vec<SessionPartition>, forgotten: &BTreeSet<FetchPartitionKey>) {
        let mut by_key: BTreeMap<FetchPartitionKey, usize> =
            changed.iter().enumerate().map(|(index, partition)| (partition.key.clone(), index)).collect();
        for known in &mut self.partitions {
            if let Some(update) = by_key.remove(&known.key).and_then(|index| changed.get(index)) {
                (known.offset, known.max_bytes) = (update.offset, update.max_bytes);
                (known.leader_epoch, known.polled) = (update.leader_epoch, None);
            }
        }
        self.partitions.reserve_exact(by_key.len());
        let added =
            changed.into_iter().enumerate().filter(|(index, new)| by_key.get(&new.key) == Some(index));
        self.partitions.extend(added.map(|(_, partition)| partition));
        if !forgotten.is_empty() {
            self.partitions.retain(|partition| !forgotten.contains(&partition.key));
            self.partitions.shrink_to_fit();
        }
    }

    /// Moves the partitions that returned records to the end, so that a size limit cannot starve the others.
    pub(crate) fn rotate_served(&mut self) {
        let served: Vec<_> = self.partitions.extract_if(.., |partition| partition.was_served).collect();
        self.partitions.extend(served);
    }
}
