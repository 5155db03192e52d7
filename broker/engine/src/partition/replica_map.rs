//! The open replicas of this broker, by partition and by Raft group.
//!
//! Every request looks up its partitions here. Look-ups and insertions lock one shard briefly, and their cost
//! does not depend on the number of replicas.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

use wire::ids::{PartitionIndex, RaftGroupId, TopicId};

use super::replica::Replica;

/// Number of locks: enough that concurrent look-ups rarely need the same one.
const SHARDS: usize = 64;

/// A sharded map, used as an index by one of the two keys.
#[derive(Debug)]
struct ShardedIndex<K, V>([RwLock<BTreeMap<K, V>>; SHARDS]);

impl<K: Ord + Copy, V: Clone> ShardedIndex<K, V> {
    fn new() -> Self {
        Self(std::array::from_fn(|_| RwLock::default()))
    }

    fn shard(&self, hash: u64) -> &RwLock<BTreeMap<K, V>> {
        // The remainder is below SHARDS.
        &self.0[usize::try_from(hash % SHARDS as u64).unwrap_or(0)]
    }

    fn get(&self, hash: u64, key: &K) -> Option<V> {
        self.shard(hash).read().unwrap_or_else(PoisonError::into_inner).get(key).cloned()
    }

    /// Returns the previous value of the key.
    fn insert(&self, hash: u64, key: K, value: V) -> Option<V> {
        self.shard(hash).write().unwrap_or_else(PoisonError::into_inner).insert(key, value)
    }

    fn remove(&self, hash: u64, key: &K) {
        self.shard(hash).write().unwrap_or_else(PoisonError::into_inner).remove(key);
    }

    /// All values, ordered by key.
    fn all(&self) -> Vec<V> {
        let mut all = Vec::new();
        for shard in &self.0 {
            let shard = shard.read().unwrap_or_else(PoisonError::into_inner);
            all.extend(shard.iter().map(|(key, value)| (*key, value.clone())));
        }
        all.sort_unstable_by_key(|(key, _)| *key);
        all.into_iter().map(|(_, value)| value).collect()
    }
}

/// The open replicas.
pub(crate) struct ReplicaMap {
    by_partition: ShardedIndex<(TopicId, PartitionIndex), Arc<Replica>>,
    by_group: ShardedIndex<RaftGroupId, Arc<Replica>>,
}

impl ReplicaMap {
    pub(crate) fn new() -> Self {
        Self { by_partition: ShardedIndex::new(), by_group: ShardedIndex::new() }
    }

    pub(crate) fn len(&self) -> usize {
        self.by_group.0.iter().map(|shard| shard.read().unwrap_or_else(PoisonError::into_inner).len()).sum()
    }

    /// The replica of a partition.
    pub(crate) fn get(&self, topic: TopicId, partition: PartitionIndex) -> Option<Arc<Replica>> {
        self.by_partition.get(partition_hash(topic, partition), &(topic, partition))
    }

    /// The replica of a Raft group.
    pub(crate) fn get_by_group(&self, group: RaftGroupId) -> Option<Arc<Replica>> {
        self.by_group.get(group.0, &group)
    }

    pub(crate) fn insert(&self, replica: Arc<Replica>) {
        let (topic, partition, group) = (replica.core().topic, replica.core().partition, replica.group());
        self.by_partition.insert(partition_hash(topic, partition), (topic, partition), replica.clone());
        let other = self.by_group.insert(group.0, group, replica);
        assert!(other.is_none(), "at most one replica per group may be open");
    }

    pub(crate) fn remove(&self, replica: &Replica) {
        let (topic, partition, group) = (replica.core().topic, replica.core().partition, replica.group());
        self.by_partition.remove(partition_hash(topic, partition), &(topic, partition));
        self.by_group.remove(group.0, &group);
    }

    /// All replicas, ordered by topic and partition.
    pub(crate) fn all_by_partition(&self) -> Vec<Arc<Replica>> {
        self.by_partition.all()
    }

    /// All replicas, ordered by Raft group.
    pub(crate) fn all_by_group(&self) -> Vec<Arc<Replica>> {
        self.by_group.all()
    }
}

/// Hashes a partition for shard selection. Topic ids are random, and adding the index spreads a topic's
/// partitions over the shards.
fn partition_hash(topic: TopicId, partition: PartitionIndex) -> u64 {
    topic.0.as_u64_pair().1.wrapping_add(u64::from(partition.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_supports_lookup_ordered_listing_and_removal() {
        let index: ShardedIndex<u64, u64> = ShardedIndex::new();
        for key in (0..1_000).rev() {
            index.insert(key, key, key * 2);
        }
        assert_eq!((index.all().len(), index.get(7, &7)), (1_000, Some(14)));
        index.remove(7, &7);
        assert_eq!((index.get(7, &7), index.all()[6..8].to_vec()), (None, vec![12, 16]));
    }
}
