//! `SegmentListing`: compares the names and sizes of a segment's objects with what was uploaded.

use std::collections::BTreeMap;

use encryption::sealed::OVERHEAD_BYTES;
use object_storage::FileEntry;
use partition_log::RemoteSegment;

use crate::object_names::is_segment_object;
use crate::segment_index::SegmentIndex;

/// The objects in the directory of one segment.
#[derive(Debug, Clone, Default)]
pub struct SegmentListing {
    index_bytes: Option<u64>,
    chunk_bytes: BTreeMap<usize, u64>,
}

impl SegmentListing {
    /// Adds a file of the directory, unless a broker would not write its name.
    pub fn add(&mut self, file_name: &str, bytes: u64) {
        match file_name.parse() {
            _ if !is_segment_object(file_name) => {}
            Ok(number) => _ = self.chunk_bytes.insert(number, bytes),
            Err(_) => self.index_bytes = Some(bytes),
        }
    }

    /// Returns true if the index exists, which is uploaded last.
    #[must_use]
    pub fn has_index(&self) -> bool {
        self.index_bytes.is_some()
    }

    /// Returns the numbers of the chunks, in order.
    pub fn chunks(&self) -> impl Iterator<Item = usize> {
        self.chunk_bytes.keys().copied()
    }

    /// Returns true if the sizes add up to the whole segment. Otherwise only its index tells what is wrong.
    #[must_use]
    pub fn is_complete(&self, segment: &RemoteSegment) -> bool {
        let count = self.chunk_bytes.len();
        let total = self.chunk_bytes.values().copied().fold(0, u64::saturating_add);
        self.chunks().eq(0..count)
            && [0, OVERHEAD_BYTES].into_iter().any(|overhead| {
                self.index_bytes == Some((SegmentIndex::encoded_len(count) + overhead) as u64)
                    && total == segment.size_bytes + (count * overhead) as u64
            })
    }

    /// Returns true if a chunk of the index exists with the right size.
    #[must_use]
    pub fn has_chunk(&self, index: &SegmentIndex, number: usize) -> bool {
        let len = u64::from(index.chunks[number].len);
        let is_right =
            |&bytes: &u64| bytes == len + OVERHEAD_BYTES as u64 || (bytes == len && !index.is_sealed);
        self.chunk_bytes.get(&number).is_some_and(is_right)
    }
}

impl From<Vec<FileEntry>> for SegmentListing {
    fn from(files: Vec<FileEntry>) -> Self {
        let mut listing = Self::default();
        files.iter().for_each(|file| listing.add(&file.name, file.bytes));
        listing
    }
}
