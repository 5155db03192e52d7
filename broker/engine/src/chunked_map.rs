//! An ordered map whose clones share their entries, for state that is published after every change.

use std::borrow::Borrow;
use std::fmt;
use std::sync::Arc;

/// Maximum number of entries in a chunk.
const CHUNK_LEN_MAX: usize = 64;

type Chunk<K, V> = Arc<Vec<(K, V)>>;

/// An ordered copy-on-write map. A clone copies one pointer per chunk, and the first change to a shared chunk
/// copies only that chunk.
#[derive(Clone)]
pub struct ChunkedMap<K, V> {
    /// Sorted by key, within and across chunks. No chunk is empty.
    chunks: Vec<Chunk<K, V>>,
    len: usize,
}

/// An entry that differs between two versions of a map.
#[derive(Debug, PartialEq, Eq)]
pub struct EntryChange<'a, K, V> {
    /// The entry's key.
    pub key: &'a K,
    /// The earlier value, or `None` if the entry was added.
    pub before: Option<&'a V>,
    /// The later value, or `None` if the entry was removed.
    pub after: Option<&'a V>,
}

impl<K, V> ChunkedMap<K, V> {
    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns true if the map has no entries.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Iterates over the entries in key order.
    pub fn iter(&self) -> Iter<'_, K, V> {
        Iter { chunks: self.chunks.iter(), entries: [].iter() }
    }

    /// Iterates over the values whose key is `first` or greater, in key order.
    pub fn values_from(&self, first: &K) -> Values<'_, K, V>
    where
        K: Ord,
    {
        let (index, position) = self.search::<K>(first);
        let position = position.unwrap_or_else(|position| position);
        let mut chunks = self.chunks[index..].iter();
        let entries = chunks.next().map_or(&[][..], |chunk| &chunk[position..]).iter();
        Values(Iter { chunks, entries })
    }

    /// Iterates over the keys in order.
    pub fn keys(&self) -> Keys<'_, K, V> {
        Keys(self.iter())
    }

    /// Iterates over the values in key order.
    pub fn values(&self) -> Values<'_, K, V> {
        Values(self.iter())
    }

    /// Looks up a value.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let (chunk, position) = self.search(key);
        position.ok().map(|position| &self.chunks[chunk][position].1)
    }

    /// Returns true if the map has an entry for `key`.
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.search(key).1.is_ok()
    }

    /// Returns the index of the chunk to which `key` belongs, and the result of a binary search in that chunk.
    fn search<Q: Ord + ?Sized>(&self, key: &Q) -> (usize, Result<usize, usize>)
    where
        K: Borrow<Q>,
    {
        let index = self.chunks.partition_point(|chunk| chunk[0].0.borrow() <= key).saturating_sub(1);
        let search = |chunk: &Chunk<K, V>| chunk.binary_search_by(|(other, _)| other.borrow().cmp(key));
        (index, self.chunks.get(index).map_or(Err(0), search))
    }
}

impl<K: Ord, V> ChunkedMap<K, V> {
    /// Returns the entries that were removed since `before`, and then those that were added or changed. Chunks
    /// that both maps share are skipped.
    pub fn changes_since<'a>(
        &'a self,
        before: &'a Self,
        is_same: impl Fn(&V, &V) -> bool + 'a,
    ) -> impl Iterator<Item = EntryChange<'a, K, V>> {
        let removed = before
            .unshared_entries(self)
            .filter(move |(key, _)| !self.contains_key(key))
            .map(|(key, value)| EntryChange { key, before: Some(value), after: None });
        let written = self.unshared_entries(before).filter_map(move |(key, value)| {
            let previous = before.get(key);
            let is_changed = previous.is_none_or(|previous| !is_same(previous, value));
            is_changed.then_some(EntryChange { key, before: previous, after: Some(value) })
        });
        removed.chain(written)
    }

    fn unshared_entries<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a (K, V)> {
        let mut candidates = other.chunks.iter().peekable();
        let is_unshared = move |chunk: &&Chunk<K, V>| {
            while let Some(candidate) = candidates.next_if(|other| other[0].0 <= chunk[0].0) {
                if Arc::ptr_eq(candidate, chunk) {
                    return false;
                }
            }
            true
        };
        self.chunks.iter().filter(is_unshared).flat_map(|chunk| chunk.iter())
    }
}

impl<K: Ord + Clone, V: Clone> ChunkedMap<K, V> {
    /// Looks up a value in order to change it.
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let (chunk, position) = self.search(key);
        let position = position.ok()?;
        Some(&mut Arc::make_mut(&mut self.chunks[chunk])[position].1)
    }

    /// Looks up a value in order to change it, and inserts the default value first if there is none.
    pub fn get_or_default(&mut self, key: &K) -> &mut V
    where
        V: Default,
    {
        if !self.contains_key(key) {
            self.insert(key.clone(), V::default());
        }
        self.get_mut(key).unwrap_or_else(|| unreachable!("the key was inserted"))
    }

    /// Inserts a value and returns the previous one.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let (index, position) = self.search(&key);
        if self.chunks.is_empty() {
            self.chunks.push(Arc::default());
        }
        let is_last = index + 1 == self.chunks.len();
        let chunk = Arc::make_mut(&mut self.chunks[index]);
        match position {
            Ok(position) => return Some(std::mem::replace(&mut chunk[position].1, value)),
            Err(position) => chunk.insert(position, (key, value)),
        }
        self.len += 1;
        if chunk.len() > CHUNK_LEN_MAX {
            // Ascending keys leave full chunks behind.
            let split =
                if position == Err(CHUNK_LEN_MAX) && is_last { CHUNK_LEN_MAX } else { CHUNK_LEN_MAX / 2 };
            let rest = chunk.split_off(split);
            chunk.shrink_to_fit();
            self.chunks.insert(index + 1, Arc::new(rest));
        }
        None
    }

    /// Removes a value and returns it.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let (index, position) = self.search(key);
        let position = position.ok()?;
        let (_, value) = Arc::make_mut(&mut self.chunks[index]).remove(position);
        self.len -= 1;
        if self.chunks[index].is_empty() {
            self.chunks.remove(index);
        } else {
            self.merge_with_next_if_small(index);
            self.merge_with_next_if_small(index.saturating_sub(1));
        }
        Some(value)
    }

    fn merge_with_next_if_small(&mut self, index: usize) {
        let Some([chunk, next]) = self.chunks.get(index..index + 2) else { return };
        if chunk.len() + next.len() <= CHUNK_LEN_MAX / 2 {
            let next = Arc::unwrap_or_clone(self.chunks.remove(index + 1));
            Arc::make_mut(&mut self.chunks[index]).extend(next);
        }
    }
}

/// An iterator over the entries of a [`ChunkedMap`], in key order.
#[derive(Debug, Clone)]
pub struct Iter<'a, K, V> {
    chunks: std::slice::Iter<'a, Chunk<K, V>>,
    entries: std::slice::Iter<'a, (K, V)>,
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        if self.entries.as_slice().is_empty() {
            self.entries = self.chunks.next()?.iter();
        }
        self.entries.next().map(|(key, value)| (key, value))
    }
}

/// An iterator over the keys of a [`ChunkedMap`].
#[derive(Debug, Clone)]
pub struct Keys<'a, K, V>(Iter<'a, K, V>);

impl<'a, K, V> Iterator for Keys<'a, K, V> {
    type Item = &'a K;

    fn next(&mut self) -> Option<Self::Item> {
        self.0.next().map(|(key, _)| key)
    }
}

/// An iterator over the values of a [`ChunkedMap`].
#[derive(Debug, Clone)]
pub struct Values<'a, K, V>(Iter<'a, K, V>);

impl<'a, K, V> Iterator for Values<'a, K, V> {
    type Item = &'a V;

    fn next(&mut self) -> Option<Self::Item> {
        self.0.next().map(|(_, value)| value)
    }
}

impl<'a, K, V> IntoIterator for &'a ChunkedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<K, V> Default for ChunkedMap<K, V> {
    fn default() -> Self {
        Self { chunks: Vec::new(), len: 0 }
    }
}

impl<K: Ord + Clone, V: Clone> Extend<(K, V)> for ChunkedMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for ChunkedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::default();
        map.extend(entries);
        map
    }
}

impl<K: Borrow<Q>, Q: Ord + ?Sized, V> std::ops::Index<&Q> for ChunkedMap<K, V> {
    type Output = V;

    fn index(&self, key: &Q) -> &V {
        self.get(key).unwrap_or_else(|| panic!("the map has no entry for the key"))
    }
}

/// Maps with equal entries are equal, wherever their chunks are split.
impl<K: PartialEq, V: PartialEq> PartialEq for ChunkedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<K: Eq, V: Eq> Eq for ChunkedMap<K, V> {}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for ChunkedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn change_copies_and_compares_one_chunk_at_any_size() {
        for size in [100, 10_000] {
            let value = Arc::new(());
            let before: ChunkedMap<u32, Arc<()>> = (0..size).map(|key| (key, value.clone())).collect();
            let references = Arc::strong_count(&value);
            let mut after = before.clone();
            after.insert(50, Arc::new(()));
            assert!(Arc::strong_count(&value) - references < CHUNK_LEN_MAX, "{size} entries");
            let comparisons = Cell::new(0);
            let is_same = |a: &Arc<()>, b: &Arc<()>| {
                comparisons.set(comparisons.get() + 1);
                Arc::ptr_eq(a, b)
            };
            let changed: Vec<u32> = after.changes_since(&before, is_same).map(|change| *change.key).collect();
            assert_eq!(changed, [50]);
            assert!(comparisons.get() <= CHUNK_LEN_MAX, "{size} entries");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]
        #[test]
        fn behaves_like_a_btree_map_and_leaves_clones_unchanged(
            rounds in prop::collection::vec((0..400_u16, 0..200_u16, prop::option::of(0..3_u8)), 1..12),
        ) {
            let (mut map, mut model) = (ChunkedMap::default(), BTreeMap::new());
            for (first, count, value) in rounds {
                let (old_map, old_model) = (map.clone(), model.clone());
                for key in first..first + count {
                    match value {
                        Some(value) => prop_assert_eq!(map.insert(key, value), model.insert(key, value)),
                        None => prop_assert_eq!(map.remove(&key), model.remove(&key)),
                    }
                }
                prop_assert!(map.iter().eq(&model) && old_map.iter().eq(&old_model));
                prop_assert_eq!(map.len(), model.len());
                prop_assert!((0..600_u16).all(|key| map.get(&key) == model.get(&key)));
                prop_assert!(map.values_from(&first).eq(model.range(first..).map(|(_, value)| value)));
                let changes = map.changes_since(&old_map, |a, b| a == b);
                let found: BTreeSet<_> = changes.map(|change| (*change.key, change.before, change.after)).collect();
                let all = (0..600_u16).map(|key| (key, old_model.get(&key), model.get(&key)));
                let expected: BTreeSet<_> = all.filter(|(_, before, after)| before != after).collect();
                prop_assert_eq!(found, expected);
            }
        }
    }
}
