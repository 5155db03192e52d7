//! The partitions of a topic, in a list that successive metadata images share.

use std::ops::Index;
use std::sync::Arc;

/// Number of partitions in every chunk but the last.
const CHUNK_LEN: usize = 128;

type Chunk<P> = Arc<Vec<Arc<P>>>;

/// A topic's partitions, indexed by partition number.
///
/// Each change of a leader or an ISR publishes a new image. With chunks, neither that change nor the search for it
/// visits all partitions of a large topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionList<P> {
    chunks: Vec<Chunk<P>>,
}

impl<P> Default for PartitionList<P> {
    fn default() -> Self {
        Self { chunks: Vec::new() }
    }
}

impl<P> PartitionList<P> {
    /// Returns the number of partitions.
    pub fn len(&self) -> usize {
        self.chunks.last().map_or(0, |last| (self.chunks.len() - 1) * CHUNK_LEN + last.len())
    }

    /// Returns true if the list has no partitions.
    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// Returns the partition with the number `index`.
    pub fn get(&self, index: usize) -> Option<&Arc<P>> {
        self.chunks.get(index / CHUNK_LEN)?.get(index % CHUNK_LEN)
    }

    /// Returns partition 0.
    pub fn first(&self) -> Option<&Arc<P>> {
        self.get(0)
    }

    /// Iterates over the partitions in order.
    pub fn iter(&self) -> Iter<'_, P> {
        Iter { list: self, indexes: 0..self.len() }
    }

    /// Returns a partition for a change. Its chunk is copied if another image shares it.
    pub(crate) fn get_mut(&mut self, index: usize) -> Option<&mut Arc<P>> {
        Arc::make_mut(self.chunks.get_mut(index / CHUNK_LEN)?).get_mut(index % CHUNK_LEN)
    }

    pub(crate) fn push(&mut self, partition: Arc<P>) {
        match self.chunks.last_mut().filter(|last| last.len() < CHUNK_LEN) {
            Some(last) => Arc::make_mut(last).push(partition),
            None => self.chunks.push(Arc::new(vec![partition])),
        }
    }

    /// Returns the partitions that were added or changed since the list `before`.
    pub(crate) fn changed_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = &'a Arc<P>> {
        let pairs = self.chunks.iter().enumerate().map(|(index, chunk)| (chunk, before.chunks.get(index)));
        pairs.filter(|(chunk, old)| !old.is_some_and(|old| Arc::ptr_eq(chunk, old))).flat_map(
            |(chunk, old)| {
                chunk.iter().enumerate().filter_map(move |(index, partition)| {
                    let old = old.and_then(|old| old.get(index));
                    (!old.is_some_and(|old| Arc::ptr_eq(old, partition))).then_some(partition)
                })
            },
        )
    }
}

impl<P> Index<usize> for PartitionList<P> {
    type Output = Arc<P>;

    fn index(&self, index: usize) -> &Self::Output {
        &self.chunks[index / CHUNK_LEN][index % CHUNK_LEN]
    }
}

impl<P> FromIterator<Arc<P>> for PartitionList<P> {
    fn from_iter<I: IntoIterator<Item = Arc<P>>>(partitions: I) -> Self {
        let mut list = Self::default();
        partitions.into_iter().for_each(|partition| list.push(partition));
        list
    }
}

/// An iterator over a [`PartitionList`].
#[derive(Debug, Clone)]
pub struct Iter<'a, P> {
    list: &'a PartitionList<P>,
    indexes: std::ops::Range<usize>,
}

impl<'a, P> Iterator for Iter<'a, P> {
    type Item = &'a Arc<P>;

    fn next(&mut self) -> Option<Self::Item> {
        self.list.get(self.indexes.next()?)
    }

    fn nth(&mut self, count: usize) -> Option<Self::Item> {
        self.list.get(self.indexes.nth(count)?)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.indexes.size_hint()
    }
}

impl<P> ExactSizeIterator for Iter<'_, P> {}

impl<'a, P> IntoIterator for &'a PartitionList<P> {
    type Item = &'a Arc<P>;
    type IntoIter = Iter<'a, P>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::command::Command;
    use crate::metadata::state::tests::{MetadataFixture, new_topic};

    #[test]
    fn change_copies_one_chunk_and_is_found() {
        let mut cluster = MetadataFixture::with_brokers(1);
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 300, 1)));
        let all = cluster.state.image().topic("t").unwrap().partitions.clone();
        assert!(all.iter().map(|partition| partition.index.0).eq(0..300));
        assert_eq!((all.len(), all.iter().len(), all[299].index.0, all.get(300)), (300, 300, 299, None));

        let before: PartitionList<_> = all.iter().take(2 * CHUNK_LEN - 1).cloned().collect();
        let mut after = before.clone();
        Arc::make_mut(after.get_mut(CHUNK_LEN).unwrap()).isr.clear();
        all.iter().skip(before.len()).take(2).for_each(|partition| after.push(partition.clone()));
        assert!(Arc::ptr_eq(&before.chunks[0], &after.chunks[0]));
        let changed: Vec<u32> = after.changed_since(&before).map(|partition| partition.index.0).collect();
        assert_eq!(changed, [128, 255, 256]);
        assert_eq!((before.len(), &before[CHUNK_LEN]), (255, &all[CHUNK_LEN]));
    }
}
