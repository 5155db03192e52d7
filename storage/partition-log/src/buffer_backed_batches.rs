//! `BufferBackedBatches`: the batches returned by a read, together with the buffer that backs them.

use std::ops::Deref;

use bytes::{Bytes, BytesMut};

/// Complete batches in offset order. A read slices them from one buffer, so a response that needs them
/// contiguous requires no copy.
///
/// To drop some batches, convert to a `Vec`, which releases the reference to the buffer. Equality compares
/// only the batches.
#[derive(Debug, Clone, Default)]
pub struct BufferBackedBatches {
    batches: Vec<Bytes>,
    /// The buffer that the batches may be slices of. [`BufferBackedBatches::to_contiguous`] verifies this by
    /// comparing addresses.
    buffer: Bytes,
}

impl BufferBackedBatches {
    /// Creates a value from batches that may be adjacent slices of `buffer`.
    #[must_use]
    pub fn from_buffer(buffer: Bytes, batches: Vec<Bytes>) -> Self {
        // An empty result is accounted as zero bytes, so it must not keep the buffer alive.
        let buffer = if batches.is_empty() { Bytes::new() } else { buffer };
        Self { batches, buffer }
    }

    /// Returns a value with the same buffer but different batches, which may be a subset of these.
    #[must_use]
    pub fn with_batches(&self, batches: Vec<Bytes>) -> Self {
        Self::from_buffer(self.buffer.clone(), batches)
    }

    /// Returns all batches as one contiguous buffer. Copies them only if they are not already adjacent.
    #[must_use]
    pub fn to_contiguous(&self) -> Bytes {
        let len = self.batches.iter().map(Bytes::len).sum();
        match (&self.batches[..], self.position_in_buffer()) {
            ([only], _) => only.clone(),
            (_, Some(start)) => self.buffer.slice(start..start + len),
            (batches, None) => {
                let mut joined = BytesMut::with_capacity(len);
                batches.iter().for_each(|batch| joined.extend_from_slice(batch));
                joined.freeze()
            }
        }
    }

    /// Returns the position of the first batch in the buffer, if all batches are adjacent slices of it.
    fn position_in_buffer(&self) -> Option<usize> {
        let (first, last) = (self.batches.first()?.as_ptr_range(), self.batches.last()?.as_ptr_range());
        let buffer = self.buffer.as_ptr_range();
        let adjacent = self.batches.windows(2).all(|pair| pair[0].as_ptr_range().end == pair[1].as_ptr());
        (adjacent && buffer.start <= first.start && last.end <= buffer.end)
            .then(|| first.start.addr() - buffer.start.addr())
    }
}

impl Deref for BufferBackedBatches {
    type Target = [Bytes];

    fn deref(&self) -> &[Bytes] {
        &self.batches
    }
}

impl From<Vec<Bytes>> for BufferBackedBatches {
    fn from(batches: Vec<Bytes>) -> Self {
        Self { batches, buffer: Bytes::new() }
    }
}

impl From<BufferBackedBatches> for Vec<Bytes> {
    fn from(batches: BufferBackedBatches) -> Self {
        batches.batches
    }
}

impl IntoIterator for BufferBackedBatches {
    type Item = Bytes;
    type IntoIter = std::vec::IntoIter<Bytes>;

    fn into_iter(self) -> Self::IntoIter {
        self.batches.into_iter()
    }
}

impl<'a> IntoIterator for &'a BufferBackedBatches {
    type Item = &'a Bytes;
    type IntoIter = std::slice::Iter<'a, Bytes>;

    fn into_iter(self) -> Self::IntoIter {
        self.batches.iter()
    }
}

impl PartialEq for BufferBackedBatches {
    fn eq(&self, other: &Self) -> bool {
        self.batches == other.batches
    }
}

impl Eq for BufferBackedBatches {}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use disk::faulty::FaultyDisk;
    use proptest::prelude::*;
    use wire::ids::{LeaderEpoch, Offset};
    use wire::record::{Compression, RecordBatchBuilder};

    use super::*;
    use crate::{LogConfig, PartitionLog, ReadOutcome};

    #[test]
    fn buffer_of_a_read_excludes_the_batch_that_exceeds_the_limit() {
        let (disk, config) =
            (Arc::new(FaultyDisk::new(1)), LogConfig { tail_cache_bytes: 0, ..LogConfig::default() });
        let (mut log, _) = PartitionLog::open(disk, Path::new("/log"), config, None, None).unwrap();
        for value_len in [60_000, 60_000, 100, 30_000, 200, 90_000, 150_000, 40_000] {
            let mut builder = RecordBatchBuilder::new(Compression::None);
            builder.push(1, None, Some(&vec![7; value_len]), &[]);
            log.append(builder.build().unwrap(), LeaderEpoch(1), 1).unwrap();
        }
        for (offset, expected_batches) in [(0, 1), (1, 4), (5, 1), (7, 1)] {
            let outcome = log.reader().read(Offset(offset), log.next_offset(), 100_000, false).unwrap();
            let ReadOutcome::Data(read) = outcome else { panic!("a blocking read must return data") };
            assert_eq!(read.len(), expected_batches, "offset {offset}");
            assert!(read.position_in_buffer().is_some(), "offset {offset} needed a second read");
            assert!(read.buffer.len() < read.to_contiguous().len() + 10_000, "offset {offset}");
        }
    }

    #[test]
    fn adjacent_batches_are_joined_without_copying() {
        let buffer = Bytes::from(b"..abcdef..".to_vec());
        let joined =
            BufferBackedBatches::from_buffer(buffer.clone(), vec![buffer.slice(2..4), buffer.slice(4..8)])
                .to_contiguous();
        assert_eq!((&joined[..], joined.as_ptr()), (&b"abcdef"[..], buffer[2..].as_ptr()));
    }

    #[test]
    fn empty_result_releases_the_buffer() {
        let buffer = Bytes::from(vec![0; 100]);
        let empty = BufferBackedBatches::from_buffer(buffer.clone(), vec![buffer.slice(..10)])
            .with_batches(Vec::new());
        assert!(empty.is_empty() && buffer.is_unique());
    }

    proptest! {
        #[test]
        fn joined_batches_equal_their_concatenation(
            buffer_range in (0..=16usize, 0..=16usize),
            slices in proptest::collection::vec((0..=16usize, 0..4usize, any::<bool>()), 0..5),
        ) {
            let all = Bytes::from((0..32).collect::<Vec<u8>>());
            let mut end = buffer_range.0;
            let batches: Vec<Bytes> = slices.into_iter().map(|(from, len, follows)| {
                let from = if follows { end } else { from };
                end = from + len;
                all.slice(from..end)
            }).collect();
            let buffer = all.slice(buffer_range.0..buffer_range.0 + buffer_range.1);
            prop_assert_eq!(BufferBackedBatches::from_buffer(buffer, batches.clone()).to_contiguous(), batches.concat());
        }
    }
}
