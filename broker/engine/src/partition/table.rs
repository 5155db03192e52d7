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
struct Names<K, V>([RwLock<BTreeMap<K, V>>; SHARDS]);

impl<K: Ord + Copy, V: Clone> Names<K, V> {
    fn new() -> Self {
        Self(std::array::from_fn(|_| RwLock::default()))
    }

    fn shard(&self, spread: u64) -> &RwLock<BTreeMap<K, V>> {
        // The remainder is below SHARDS.
        &self.0[usize::try_from(spread % SHARDS as u64).unwrap_or(0)]
    }

    fn get(&self, spread: u64, name: &K) -> Option<V> {
        self.shard(spread).read().unwrap_or_else(PoisonError::into_inner).get(name).cloned()
    }

    /// Returns the previous value of the key.
    fn insert(&self, spread: u64, name: K, value: V) -> Option<V> {
        self.shard(spread).write().unwrap_or_else(PoisonError::into_inner).insert(name, value)
    }

    fn remove(&self, spread: u64, name: &K) {
        self.shard(spread).write().unwrap_or_else(PoisonError::into_inner).remove(name);
    }

    /// All values, ordered by key.
    fn all(&self) -> Vec<V> {
        let mut all = Vec::new();
        for shard in &self.0 {
            let shard = shard.read().unwrap_or_else(PoisonError::into_inner);
            all.extend(shard.iter().map(|(name, value)| (*name, value.clone())));
        }
        all.sort_unstable_by_key(|(name, _)| *name);
        all.into_iter().map(|(_, value)| value).collect()
    }
}

/// The open replicas.
pub(super) struct Table {
    by_partition: Names<(TopicId, PartitionIndex), Arc<Replica>>,
    by_group: Names<RaftGroupId, Arc<Replica>>,
}

impl Table {
    pub(super) fn new() -> Self {
        Self { by_partition: Names::new(), by_group: Names::new() }
    }

    /// The replica of a partition.
    pub(super) fn get(&self, topic: TopicId, partition: PartitionIndex) -> Option<Arc<Replica>> {
        self.by_partition.get(spread(topic, partition), &(topic, partition))
    }

    /// The replica of a Raft group.
    pub(super) fn of_group(&self, group: RaftGroupId) -> Option<Arc<Replica>> {
        self.by_group.get(group.0, &group)
    }

    pub(super) fn insert(&self, replica: Arc<Replica>) {
        let (topic, partition, group) = (replica.core().topic, replica.core().partition, replica.group());
        self.by_partition.insert(spread(topic, partition), (topic, partition), replica.clone());
        let other = self.by_group.insert(group.0, group, replica);
        assert!(other.is_none(), "at most one replica per group may be open");
    }

    pub(super) fn remove(&self, replica: &Replica) {
        let (topic, partition, group) = (replica.core().topic, replica.core().partition, replica.group());
        self.by_partition.remove(spread(topic, partition), &(topic, partition));
        self.by_group.remove(group.0, &group);
    }

    /// All replicas, ordered by topic and partition.
    pub(super) fn by_partition(&self) -> Vec<Arc<Replica>> {
        self.by_partition.all()
    }

    /// All replicas, ordered by Raft group.
    pub(super) fn by_group(&self) -> Vec<Arc<Replica>> {
        self.by_group.all()
    }
}

/// Hashes a partition for shard selection. Topic ids are random, and adding the index spreads a topic's
/// partitions over the shards.
fn spread(topic: TopicId, partition: PartitionIndex) -> u64 {
    topic.0.as_u64_pair().1.wrapping_add(u64::from(partition.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_found_in_their_order_and_go_again() {
        let names: Names<u64, u64> = Names::new();
        for name in (0..1_000).rev() {
            names.insert(name, name, name * 2);
        }
        assert_eq!((names.all().len(), names.get(7, &7)), (1_000, Some(14)));
        names.remove(7, &7);
        assert_eq!((names.get(7, &7), names.all()[6..8].to_vec()), (None, vec![12, 16]));
    }
}
