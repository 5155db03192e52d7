//! An ordered map whose clones share their entries, for state that is published after every change.

use std::borrow::Borrow;
use std::fmt;
use std::sync::Arc;

/// Maximum number of entries or children in a chunk.
const CHUNK_LEN_MAX: usize = 32;

/// An ordered copy-on-write map, stored as a B-tree. A clone copies one pointer, and a change copies only the shared
/// chunks on the path to its entry.
#[derive(Clone)]
pub struct ChunkedMap<K, V> {
    root: Option<Arc<Chunk<K, V>>>,
    len: usize,
}

/// A node of the tree, sorted by key. No chunk is empty, and all leaves have the same depth.
#[derive(Debug, Clone)]
enum Chunk<K, V> {
    Leaf(Vec<(K, V)>),
    Branch(Vec<Arc<Self>>),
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
        let mut iter = Iter { branches: Vec::new(), entries: [].iter() };
        self.root.iter().for_each(|root| iter.enter(root));
        iter
    }

    /// Iterates over the entries whose key is `first` or greater, in key order.
    pub fn iter_from(&self, first: &K) -> Iter<'_, K, V>
    where
        K: Ord,
    {
        let (mut chunk, mut branches) = (self.root.as_deref(), Vec::new());
        while let Some(Chunk::Branch(children)) = chunk {
            let index = child_index(children, first);
            branches.push(children[index + 1..].iter());
            chunk = Some(&children[index]);
        }
        let entries = chunk.map_or(&[][..], Chunk::entries);
        Iter { branches, entries: entries[entries.partition_point(|(key, _)| key < first)..].iter() }
    }

    /// Iterates over the values whose key is `first` or greater, in key order.
    pub fn values_from(&self, first: &K) -> Values<'_, K, V>
    where
        K: Ord,
    {
        Values(self.iter_from(first))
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
        let mut chunk = self.root.as_deref()?;
        while let Chunk::Branch(children) = chunk {
            chunk = &children[child_index(children, key)];
        }
        Some(&chunk.entries()[entry_index(chunk.entries(), key).ok()?].1)
    }

    /// Returns true if the map has an entry for `key`.
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.get(key).is_some()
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
        let [old, new] =
            unshared_leaves([before, self]).map(|leaves| leaves.into_iter().flat_map(Chunk::entries));
        let (mut old, mut new) = (old.peekable(), new.peekable());
        let (mut removed, mut written) = (Vec::new(), Vec::new());
        loop {
            while let Some((key, value)) =
                old.next_if(|(key, _)| new.peek().is_none_or(|(next, _)| key < next))
            {
                removed.push(EntryChange { key, before: Some(value), after: None });
            }
            let Some((key, value)) = new.next() else { return removed.into_iter().chain(written) };
            let previous = old.next_if(|(other, _)| other == key).map(|(_, previous)| previous);
            if previous.is_none_or(|previous| !is_same(previous, value)) {
                written.push(EntryChange { key, before: previous, after: Some(value) });
            }
        }
    }
}

/// Returns the leaves of each map that the other map does not share, in key order.
fn unshared_leaves<K, V>(maps: [&ChunkedMap<K, V>; 2]) -> [Vec<&Chunk<K, V>>; 2] {
    let height = |level: &[&Chunk<K, V>]| level.first().map_or(0, |chunk| chunk.height());
    let mut levels = maps.map(|map| Vec::from_iter(map.root.as_deref()));
    loop {
        let mut addresses: Vec<_> = levels.iter().flatten().map(|chunk| std::ptr::from_ref(*chunk)).collect();
        addresses.sort_unstable();
        let shared: Vec<_> =
            addresses.windows(2).filter(|pair| pair[0] == pair[1]).map(|pair| pair[0]).collect();
        for level in &mut levels {
            level.retain(|chunk| shared.binary_search(&std::ptr::from_ref(*chunk)).is_err());
        }
        let highest = height(&levels[0]).max(height(&levels[1]));
        if highest == 0 {
            return levels;
        }
        for level in levels.iter_mut().filter(|level| height(level) == highest) {
            *level = level.iter().flat_map(|chunk| chunk.children()).map(Arc::as_ref).collect();
        }
    }
}

impl<K: Ord + Clone, V: Clone> ChunkedMap<K, V> {
    /// Looks up a value in order to change it.
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        self.get(key)?;
        let mut chunk = self.root.as_mut()?;
        loop {
            match Arc::make_mut(chunk) {
                Chunk::Leaf(entries) => {
                    return entry_index(entries, key).ok().map(|index| &mut entries[index].1);
                }
                Chunk::Branch(children) => {
                    let index = child_index(children, key);
                    chunk = &mut children[index];
                }
            }
        }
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
        let root = self.root.get_or_insert_with(|| Arc::new(Chunk::Leaf(Vec::new())));
        let (previous, sibling) = Arc::make_mut(root).insert(key, value, true);
        if let Some(sibling) = sibling {
            *root = Arc::new(Chunk::Branch(vec![root.clone(), Arc::new(sibling)]));
        }
        self.len += usize::from(previous.is_none());
        previous
    }

    /// Removes a value and returns it.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        self.get(key)?;
        let root = self.root.as_mut()?;
        let value = Arc::make_mut(root).remove(key);
        while let [only_child] = root.children() {
            *root = only_child.clone();
        }
        self.len -= 1;
        self.root.take_if(|root| root.len() == 0);
        value
    }
}

impl<K, V> Chunk<K, V> {
    fn entries(&self) -> &[(K, V)] {
        if let Self::Leaf(entries) = self { entries } else { &[] }
    }

    fn children(&self) -> &[Arc<Self>] {
        if let Self::Branch(children) = self { children } else { &[] }
    }

    fn len(&self) -> usize {
        self.entries().len() + self.children().len()
    }

    fn height(&self) -> usize {
        self.children().first().map_or(0, |child| child.height() + 1)
    }

    fn first_key(&self) -> &K {
        match self {
            Self::Leaf(entries) => &entries[0].0,
            Self::Branch(children) => children[0].first_key(),
        }
    }
}

impl<K: Ord + Clone, V: Clone> Chunk<K, V> {
    /// Returns the previous value, and the new right sibling if the chunk was split. `is_last` is true for the last
    /// chunk of its level.
    fn insert(&mut self, key: K, value: V, is_last: bool) -> (Option<V>, Option<Self>) {
        match self {
            Self::Leaf(entries) => match entry_index(entries, &key) {
                Ok(index) => (Some(std::mem::replace(&mut entries[index].1, value)), None),
                Err(index) => (None, insert_and_split(entries, index, (key, value), is_last).map(Self::Leaf)),
            },
            Self::Branch(children) => {
                let index = child_index(children, &key);
                let is_last = is_last && index + 1 == children.len();
                let (previous, sibling) = Arc::make_mut(&mut children[index]).insert(key, value, is_last);
                let rest = sibling
                    .and_then(|sibling| insert_and_split(children, index + 1, Arc::new(sibling), is_last));
                (previous, rest.map(Self::Branch))
            }
        }
    }

    fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        match self {
            Self::Leaf(entries) => entry_index(entries, key).ok().map(|index| entries.remove(index).1),
            Self::Branch(children) => {
                let index = child_index(children, key);
                let value = Arc::make_mut(&mut children[index]).remove(key);
                if children[index].len() == 0 {
                    children.remove(index);
                } else {
                    Self::merge_with_next_if_small(children, index);
                    Self::merge_with_next_if_small(children, index.saturating_sub(1));
                }
                value
            }
        }
    }

    fn merge_with_next_if_small(siblings: &mut Vec<Arc<Self>>, index: usize) {
        let Some([chunk, next]) = siblings.get(index..index + 2) else { return };
        if chunk.len() + next.len() <= CHUNK_LEN_MAX / 2 {
            let next = siblings.remove(index + 1);
            match Arc::make_mut(&mut siblings[index]) {
                Self::Leaf(entries) => entries.extend_from_slice(next.entries()),
                Self::Branch(children) => children.extend_from_slice(next.children()),
            }
        }
    }
}

/// Returns the index of the child to which `key` belongs.
fn child_index<K: Borrow<Q>, V, Q: Ord + ?Sized>(children: &[Arc<Chunk<K, V>>], key: &Q) -> usize {
    children[1..].partition_point(|child| child.first_key().borrow() <= key)
}

fn entry_index<K: Borrow<Q>, V, Q: Ord + ?Sized>(entries: &[(K, V)], key: &Q) -> Result<usize, usize> {
    entries.binary_search_by(|(other, _)| other.borrow().cmp(key))
}

/// Inserts an item into a chunk, and returns the upper part of the chunk if it has become too long.
fn insert_and_split<T>(items: &mut Vec<T>, index: usize, item: T, is_last: bool) -> Option<Vec<T>> {
    // Ascending keys leave full chunks behind.
    if is_last && index == CHUNK_LEN_MAX {
        return Some(vec![item]);
    }
    items.reserve_exact(1);
    items.insert(index, item);
    let upper = (items.len() > CHUNK_LEN_MAX).then(|| items.split_off(CHUNK_LEN_MAX / 2))?;
    items.shrink_to_fit();
    Some(upper)
}

/// An iterator over the entries of a [`ChunkedMap`], in key order.
#[derive(Debug, Clone)]
pub struct Iter<'a, K, V> {
    /// The unvisited children at each level above the current leaf.
    branches: Vec<std::slice::Iter<'a, Arc<Chunk<K, V>>>>,
    entries: std::slice::Iter<'a, (K, V)>,
}

impl<'a, K, V> Iter<'a, K, V> {
    fn enter(&mut self, chunk: &'a Chunk<K, V>) {
        match chunk {
            Chunk::Leaf(entries) => self.entries = entries.iter(),
            Chunk::Branch(children) => self.branches.push(children.iter()),
        }
    }
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        while self.entries.as_slice().is_empty() {
            match self.branches.last_mut()?.next() {
                Some(child) => self.enter(child),
                None => _ = self.branches.pop(),
            }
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
        Self { root: None, len: 0 }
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
        for size in [100, 100_000] {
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
            rounds in prop::collection::vec((0..1500_u16, 0..1500_u16, 1..3_usize, prop::option::of(0..3_u8)), 1..12),
        ) {
            let (mut map, mut model) = (ChunkedMap::default(), BTreeMap::new());
            for (first, count, step, value) in rounds {
                let (old_map, old_model) = (map.clone(), model.clone());
                for key in (first..first + count).step_by(step) {
                    match value {
                        Some(value) => prop_assert_eq!(map.insert(key, value), model.insert(key, value)),
                        None => prop_assert_eq!(map.remove(&key), model.remove(&key)),
                    }
                }
                prop_assert!(map.iter().eq(&model) && old_map.iter().eq(&old_model));
                prop_assert_eq!(map.len(), model.len());
                prop_assert!((0..3000_u16).all(|key| map.get(&key) == model.get(&key)));
                prop_assert!(map.values_from(&first).eq(model.range(first..).map(|(_, value)| value)));
                let changes = map.changes_since(&old_map, |a, b| a == b);
                let found: BTreeSet<_> = changes.map(|change| (*change.key, change.before, change.after)).collect();
                let all = (0..3000_u16).map(|key| (key, old_model.get(&key), model.get(&key)));
                let expected: BTreeSet<_> = all.filter(|(_, before, after)| before != after).collect();
                prop_assert_eq!(found, expected);
            }
        }
    }
}
