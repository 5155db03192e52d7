//! A sorted table of integers that takes a few bytes per row, for state that has one row per job.

use std::collections::VecDeque;
use std::sync::Arc;

/// Maximum number of rows in a chunk. A change moves or copies at most this many.
const CHUNK_ROWS: usize = 256;
/// A chunk grows in steps of this many rows.
const GROWTH_ROWS: usize = 16;
/// Follows the last row, so that any value can be read as eight bytes.
const PADDING: usize = 8;

/// Maps a signed value to a column value, in the same order.
pub(super) fn to_column(value: i64) -> u64 {
    value.cast_unsigned() ^ (1 << 63)
}

/// The inverse of [`to_column`].
pub(super) fn from_column(column: u64) -> i64 {
    (column ^ (1 << 63)).cast_signed()
}

/// Rows of `N` columns, sorted by a unique key that consists of the first `K`.
///
/// Each chunk uses frame-of-reference encoding, so a column whose values are equal there takes no space. A clone
/// shares each chunk with its original until one of them changes it.
///
/// **Invariant:** no chunk is empty.
#[derive(Clone, Default)]
pub(super) struct PackedTable<const N: usize, const K: usize> {
    chunks: VecDeque<Arc<PackedChunk<N>>>,
    len: usize,
    chunk_bytes: usize,
}

/// Stores each value as its distance from the base of its column, in as many bytes as the column's width.
#[derive(Clone)]
struct PackedChunk<const N: usize> {
    bases: [u64; N],
    widths: [u8; N],
    row_bytes: usize,
    len: usize,
    bytes: Vec<u8>,
}

/// The largest distance that fits into each width.
const MAX_DISTANCE: [u64; 9] = [
    0,
    (1 << 8) - 1,
    (1 << 16) - 1,
    (1 << 24) - 1,
    (1 << 32) - 1,
    (1 << 40) - 1,
    (1 << 48) - 1,
    (1 << 56) - 1,
    !0,
];

impl<const N: usize> PackedChunk<N> {
    fn new(rows: &[[u64; N]]) -> Self {
        let (mut bases, mut widths) = ([0; N], [0; N]);
        for column in 0..N {
            let (min, max) = rows
                .iter()
                .fold((u64::MAX, 0), |(min, max), row| (row[column].min(min), row[column].max(max)));
            while MAX_DISTANCE[usize::from(widths[column])] < max - min {
                widths[column] += 1;
            }
            // Leave part of the spare range below the minimum, so that descending values also fit.
            bases[column] = min.saturating_sub((MAX_DISTANCE[usize::from(widths[column])] - (max - min)) / 8);
        }
        let row_bytes = widths.iter().copied().map(usize::from).sum::<usize>();
        let bytes = vec![0; rows.len() * row_bytes + PADDING];
        let mut chunk = Self { bases, widths, row_bytes, len: rows.len(), bytes };
        rows.iter().enumerate().for_each(|(index, row)| chunk.write(index, row));
        chunk
    }

    fn memory_bytes(&self) -> usize {
        size_of::<Self>() + 4 * size_of::<usize>() + self.bytes.capacity()
    }

    /// The first `C` columns of a row.
    fn read<const C: usize>(&self, index: usize) -> [u64; C] {
        let (mut row, mut at, mut column) = ([0; C], index * self.row_bytes, 0);
        while column < C {
            let width = self.widths[column] as usize;
            let word = match self.bytes.split_at(at).1 {
                &[a, b, c, d, e, f, g, h, ..] => u64::from_le_bytes([a, b, c, d, e, f, g, h]),
                _ => 0,
            };
            row[column] = self.bases[column] + (word & MAX_DISTANCE[width]);
            (at, column) = (at + width, column + 1);
        }
        row
    }

    fn write(&mut self, index: usize, row: &[u64; N]) {
        let mut at = index * self.row_bytes;
        for (column, value) in row.iter().enumerate() {
            let width = usize::from(self.widths[column]);
            if width > 0 {
                self.bytes[at..at + width]
                    .copy_from_slice(&(value - self.bases[column]).to_le_bytes()[..width]);
                at += width;
            }
        }
    }

    fn rows(&self) -> Vec<[u64; N]> {
        (0..self.len).map(|index| self.read(index)).collect()
    }

    /// The index of the row with this key, or else the index at which it belongs.
    fn search<const K: usize>(&self, key: [u64; K]) -> Result<usize, usize> {
        let (mut low, mut high) = (0, self.len);
        // Most operations are at either end.
        let mut probe = high - 1;
        while low < high {
            let found = self.read::<K>(probe);
            let mut column = 0;
            while column < K && found[column] == key[column] {
                column += 1;
            }
            if column == K {
                return Ok(probe);
            } else if found[column] < key[column] {
                low = probe + 1;
            } else {
                high = probe;
            }
            probe = if low == 0 && high + 1 == self.len { 0 } else { (low + high) >> 1 };
        }
        Err(low)
    }

    /// Replaces or inserts a row at the result of [`Self::search`].
    fn put(&mut self, position: Result<usize, usize>, row: &[u64; N]) {
        let fits = |column: usize| {
            row[column] >= self.bases[column]
                && row[column] - self.bases[column] <= MAX_DISTANCE[usize::from(self.widths[column])]
        };
        if !(0..N).all(fits) {
            let mut rows = self.rows();
            match position {
                Ok(index) => rows[index] = *row,
                Err(index) => rows.insert(index, *row),
            }
            *self = Self::new(&rows);
            return;
        }
        if let Err(index) = position {
            let (at, end) = (index * self.row_bytes, self.len * self.row_bytes);
            if self.bytes.capacity() < self.bytes.len() + self.row_bytes {
                self.bytes.reserve_exact(GROWTH_ROWS * self.row_bytes);
            }
            self.bytes.resize(self.bytes.len() + self.row_bytes, 0);
            self.bytes.copy_within(at..end, at + self.row_bytes);
            self.len += 1;
        }
        let (Ok(index) | Err(index)) = position;
        self.write(index, row);
    }

    fn remove(&mut self, first: usize, end: usize) {
        self.bytes.drain(first * self.row_bytes..end * self.row_bytes);
        self.len -= end - first;
        if self.bytes.capacity() > self.bytes.len() + 4 * GROWTH_ROWS * self.row_bytes {
            self.bytes.shrink_to_fit();
        }
    }
}

impl<const N: usize, const K: usize> PackedTable<N, K> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The size on the heap, including chunks that are shared with a clone.
    pub(super) fn memory_bytes(&self) -> usize {
        self.chunk_bytes
    }

    /// The chunk in which a key belongs, and the result of the search in it. The table must not be empty.
    fn locate(&self, key: [u64; K]) -> (usize, Result<usize, usize>) {
        let (mut low, mut high) = (0, self.chunks.len());
        while high - low > 1 {
            let middle = (low + high) >> 1;
            if self.chunks[middle].read::<K>(0) <= key {
                low = middle;
            } else {
                high = middle;
            }
        }
        (low, self.chunks[low].search(key))
    }

    fn try_locate(&self, key: [u64; K]) -> Option<(usize, Result<usize, usize>)> {
        if self.len == 0 { None } else { Some(self.locate(key)) }
    }

    pub(super) fn get(&self, key: [u64; K]) -> Option<[u64; N]> {
        let (chunk, position) = self.try_locate(key)?;
        Some(self.chunks[chunk].read(position.ok()?))
    }

    /// The last row whose key is at most `key`.
    pub(super) fn at_or_before(&self, key: [u64; K]) -> Option<[u64; N]> {
        let (chunk, position) = self.try_locate(key)?;
        Some(self.chunks[chunk].read(position.map_or_else(|index| index.checked_sub(1), Some)?))
    }

    pub(super) fn first(&self) -> Option<[u64; N]> {
        Some(self.chunks.front()?.read(0))
    }

    pub(super) fn last(&self) -> Option<[u64; N]> {
        self.chunks.back().map(|chunk| chunk.read(chunk.len - 1))
    }

    /// The rows whose key is at least `key`, in ascending order.
    pub(super) fn iter_from(&self, key: [u64; K]) -> impl Iterator<Item = [u64; N]> + use<'_, N, K> {
        let (mut chunk, Ok(mut index) | Err(mut index)) = self.try_locate(key).unwrap_or((0, Ok(0)));
        std::iter::from_fn(move || {
            if index == self.chunks.get(chunk)?.len {
                (chunk, index) = (chunk + 1, 0);
            }
            index += 1;
            Some(self.chunks.get(chunk)?.read(index - 1))
        })
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = [u64; N]> + use<'_, N, K> {
        self.iter_from([0; K])
    }

    /// The number of rows whose key is below `key`.
    pub(super) fn count_below(&self, key: [u64; K]) -> usize {
        let Some((chunk, Ok(index) | Err(index))) = self.try_locate(key) else { return 0 };
        self.chunks.range(..chunk).map(|chunk| chunk.len).sum::<usize>() + index
    }

    /// Inserts a row, or replaces the one with its key.
    pub(super) fn insert(&mut self, row: [u64; N]) {
        let Some((chunk, position)) = self.try_locate(std::array::from_fn(|column| row[column])) else {
            return self.insert_chunk(0, &[row]);
        };
        match position {
            // Ascending keys leave full chunks behind.
            Err(CHUNK_ROWS) if chunk + 1 == self.chunks.len() => self.insert_chunk(chunk + 1, &[row]),
            Err(index) if self.chunks[chunk].len == CHUNK_ROWS => {
                let mut rows = self.remove_chunk(chunk).map(|full| full.rows()).unwrap_or_default();
                rows.insert(index, row);
                let (lower, upper) = rows.split_at(CHUNK_ROWS / 2);
                self.insert_chunk(chunk, upper);
                self.insert_chunk(chunk, lower);
            }
            _ => self.change_chunk(chunk, |chunk| chunk.put(position, &row)),
        }
    }

    pub(super) fn remove(&mut self, key: [u64; K]) -> Option<[u64; N]> {
        let (chunk, position) = self.try_locate(key)?;
        let index = position.ok()?;
        let row = self.chunks[chunk].read(index);
        self.remove_rows(chunk, index, index + 1);
        Some(row)
    }

    /// Removes the rows with keys in `first..end`.
    pub(super) fn remove_range(&mut self, first: [u64; K], end: [u64; K]) {
        while let Some((mut chunk, Ok(mut from) | Err(mut from))) = self.try_locate(first) {
            if from == self.chunks[chunk].len {
                (chunk, from) = (chunk + 1, 0);
            }
            match self.chunks.get(chunk).map(|chunk| chunk.search(end)) {
                Some(Ok(to) | Err(to)) if to > from => self.remove_rows(chunk, from, to),
                _ => return,
            }
        }
    }

    fn remove_rows(&mut self, chunk: usize, first: usize, end: usize) {
        if end - first == self.chunks[chunk].len {
            self.remove_chunk(chunk);
            return;
        }
        self.change_chunk(chunk, |chunk| chunk.remove(first, end));
        // Without merging, scattered removals would leave a chunk for each remaining row.
        let is_sparse = |lower: &usize| {
            self.chunks
                .get(lower + 1)
                .is_some_and(|upper| self.chunks[*lower].len + upper.len <= CHUNK_ROWS / 2)
        };
        if let Some(lower) = [chunk.saturating_sub(1), chunk].into_iter().find(is_sparse) {
            let pair = [self.remove_chunk(lower), self.remove_chunk(lower)];
            let rows: Vec<_> = pair.iter().flatten().flat_map(|chunk| chunk.rows()).collect();
            self.insert_chunk(lower, &rows);
        }
    }

    fn change_chunk(&mut self, index: usize, change: impl FnOnce(&mut PackedChunk<N>)) {
        let shared = &mut self.chunks[index];
        let (len, bytes) = (shared.len, shared.memory_bytes());
        let chunk = Arc::make_mut(shared);
        change(chunk);
        self.len = self.len + chunk.len - len;
        self.chunk_bytes = self.chunk_bytes + chunk.memory_bytes() - bytes;
    }

    fn insert_chunk(&mut self, index: usize, rows: &[[u64; N]]) {
        let chunk = PackedChunk::new(rows);
        self.len += chunk.len;
        self.chunk_bytes += chunk.memory_bytes();
        self.chunks.insert(index, Arc::new(chunk));
    }

    fn remove_chunk(&mut self, index: usize) -> Option<Arc<PackedChunk<N>>> {
        let chunk = self.chunks.remove(index)?;
        self.len -= chunk.len;
        self.chunk_bytes -= chunk.memory_bytes();
        Some(chunk)
    }
}

impl<const N: usize, const K: usize> PartialEq for PackedTable<N, K> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<const N: usize, const K: usize> Eq for PackedTable<N, K> {}

impl<const N: usize, const K: usize> std::fmt::Debug for PackedTable<N, K> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_list().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        #[test]
        fn table_behaves_like_a_map_and_its_clone_is_unaffected(
            steps in proptest::collection::vec((0..12_u8, 0..3_000_u64, any::<u64>(), 0..64_u32), 1..150),
            stride in prop_oneof![Just(1_u64), Just(1 << 50)],
        ) {
            let (mut table, mut model) = (PackedTable::<3, 2>::default(), BTreeMap::new());
            let key = |number: u64| [number / 4 * stride, number % 4];
            let rows = |model: &BTreeMap<[u64; 2], u64>| -> Vec<_> {
                model.iter().map(|([a, b], c)| [*a, *b, *c]).collect()
            };
            for (action, first, value, shift) in steps {
                let (clone, cloned_rows, count) = (table.clone(), rows(&model), value % 300);
                for number in (first..first + count).filter(|number| action % 2 == 0 || number % 7 > 0) {
                    let [a, b] = key(if action == 0 { 2 * first + count - number } else { number });
                    if action < 7 {
                        table.insert([a, b, value.wrapping_mul(number) >> shift]);
                        model.insert([a, b], value.wrapping_mul(number) >> shift);
                    } else if action < 11 {
                        prop_assert_eq!(table.remove([a, b]), model.remove(&[a, b]).map(|c| [a, b, c]));
                    }
                }
                let (from, end) = (key(first), key(first + 3 * count));
                if action == 11 {
                    table.remove_range(from, end);
                    model.retain(|key, _| !(from..end).contains(key));
                }
                let (expected, below) = (rows(&model), model.range(..end).count());
                prop_assert_eq!((table.len(), table.count_below(end)), (expected.len(), below));
                prop_assert_eq!((table.first(), table.last()), (expected.first().copied(), expected.last().copied()));
                prop_assert_eq!(table.get(end).map(|row| row[2]), model.get(&end).copied());
                let previous = model.range(..=end).next_back().map(|([a, b], c)| [*a, *b, *c]);
                prop_assert_eq!(table.at_or_before(end), previous);
                prop_assert!(table.iter_from(end).eq(expected[below..].iter().copied()));
                prop_assert!(table.iter().eq(expected) && clone.iter().eq(cloned_rows));
                let bytes: usize = table.chunks.iter().map(|chunk| chunk.memory_bytes()).sum();
                prop_assert_eq!(table.memory_bytes(), bytes);
            }
        }
    }

    #[test]
    fn scattered_removals_return_their_memory() {
        let mut table = PackedTable::<2, 1>::default();
        (0..50_000).for_each(|key| table.insert([key, key % 200]));
        assert!(table.memory_bytes() < 5 * table.len(), "{}", table.memory_bytes());
        (0..50_000).filter(|key| key % 100 > 0).for_each(|key| _ = table.remove([key]));
        assert!(table.memory_bytes() < 10 * table.len(), "{}", table.memory_bytes());
    }
}
