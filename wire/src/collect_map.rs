//! Builds a `BTreeMap` from an iterator with little code.

use std::collections::BTreeMap;

/// An alternative to `collect`, which compiles a whole sort for every place that collects into a `BTreeMap`.
pub trait CollectMap<K: Ord, V>: Iterator<Item = (K, V)> + Sized {
    /// Inserts the entries one by one. As with `collect`, the last value of a key wins.
    ///
    /// Use `collect` for a large map that is kept, because it fills the tree's nodes completely.
    fn collect_map(self) -> BTreeMap<K, V> {
        let mut map = BTreeMap::new();
        map.extend(self);
        map
    }
}

impl<K: Ord, V, I: Iterator<Item = (K, V)>> CollectMap<K, V> for I {}
