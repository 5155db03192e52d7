//! A sharded copy-on-write map. Clones share their shards, and a change copies only one chunk of one shard.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::chunked_map::ChunkedMap;

/// Number of shards.
const SHARD_COUNT: u32 = 256;

/// A key whose hash selects its shard. The hash is the same on every broker.
pub(super) trait ShardKey: Ord + Clone {
    fn shard_hash(&self) -> u32;
}

impl ShardKey for String {
    fn shard_hash(&self) -> u32 {
        crc32c::crc32c(self.as_bytes())
    }
}

impl ShardKey for u64 {
    fn shard_hash(&self) -> u32 {
        crc32c::crc32c(&self.to_le_bytes())
    }
}

type Shards<K, V> = BTreeMap<u32, Arc<ChunkedMap<K, V>>>;

/// A copy-on-write map for very many keys, of which only a few change at a time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ShardedMap<K, V>(Arc<Shards<K, V>>);

impl<K, V> Default for ShardedMap<K, V> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<K: ShardKey, V: Clone> ShardedMap<K, V> {
    pub(super) fn get(&self, key: &K) -> Option<&V> {
        self.0.get(&(key.shard_hash() % SHARD_COUNT))?.get(key)
    }

    pub(super) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        Arc::make_mut(Arc::make_mut(&mut self.0).get_mut(&(key.shard_hash() % SHARD_COUNT))?).get_mut(key)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.0.values().flat_map(|shard| shard.iter())
    }

    /// Inserts a value and returns the previous one.
    pub(super) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let shard = Arc::make_mut(&mut self.0).entry(key.shard_hash() % SHARD_COUNT).or_default();
        Arc::make_mut(shard).insert(key, value)
    }

    pub(super) fn remove(&mut self, key: &K) -> Option<V> {
        self.get(key)?;
        Arc::make_mut(Arc::make_mut(&mut self.0).get_mut(&(key.shard_hash() % SHARD_COUNT))?).remove(key)
    }
}
