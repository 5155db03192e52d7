//! A sharded copy-on-write map. Clones share their shards, and a change copies only one shard.

use std::collections::BTreeMap;
use std::sync::Arc;

/// Number of shards.
const PARTS: u32 = 256;

/// A key whose hash selects its shard. The hash is the same on every broker.
pub(super) trait Spreads: Ord + Clone {
    fn spread(&self) -> u32;
}

impl Spreads for String {
    fn spread(&self) -> u32 {
        crc32c::crc32c(self.as_bytes())
    }
}

impl Spreads for u64 {
    fn spread(&self) -> u32 {
        crc32c::crc32c(&self.to_le_bytes())
    }
}

type Parts<K, V> = BTreeMap<u32, Arc<BTreeMap<K, V>>>;

/// A copy-on-write map for very many keys, of which only a few change at a time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Spread<K, V>(Arc<Parts<K, V>>);

impl<K, V> Default for Spread<K, V> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<K: Spreads, V: Clone> Spread<K, V> {
    pub(super) fn get(&self, key: &K) -> Option<&V> {
        self.0.get(&(key.spread() % PARTS))?.get(key)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.0.values().flat_map(|part| part.iter())
    }

    /// Inserts a value and returns the previous one.
    pub(super) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let part = Arc::make_mut(&mut self.0).entry(key.spread() % PARTS).or_default();
        Arc::make_mut(part).insert(key, value)
    }

    pub(super) fn remove(&mut self, key: &K) -> Option<V> {
        self.get(key)?;
        Arc::make_mut(Arc::make_mut(&mut self.0).get_mut(&(key.spread() % PARTS))?).remove(key)
    }
}
