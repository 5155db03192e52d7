//! `SegmentWriter`: turns batches into the objects of one remote segment. It performs no I/O.

use partition_log::{AppendTimeRange, BufferBackedBatches, RemoteSegment};
use wire::ids::Offset;
use wire::record::BatchHeader;

use crate::object_encoding::{EncodedObject, ObjectError, SealingKey, encode_object};
use crate::object_names::SegmentName;
use crate::segment_index::{ChunkInfo, SegmentIndex};

/// The default size limit of a chunk. A larger batch is a chunk of its own.
pub const CHUNK_BYTES: usize = 4 << 20;

/// Encodes the chunks of a remote segment in offset order, and then its index.
pub struct SegmentWriter {
    partition_dir: String,
    name: SegmentName,
    key: Option<SealingKey>,
    index: SegmentIndex,
}

impl SegmentWriter {
    /// Starts a segment. Its objects are encrypted if there is a key.
    #[must_use]
    pub fn new(partition_dir: String, name: SegmentName, key: Option<SealingKey>) -> Self {
        Self { partition_dir, name, key, index: SegmentIndex::default() }
    }

    /// Returns the offset at which the next chunk continues.
    #[must_use]
    pub fn next_offset(&self) -> Offset {
        self.index.chunks.last().map_or(self.name.base, |chunk| chunk.next)
    }

    /// Encodes batches that the log reader has verified as the next chunk. This copies, checksums and encrypts
    /// them, so call it on a blocking thread.
    ///
    /// # Errors
    /// Fails unless there is at least one batch, and the batches follow the previous chunk within the segment.
    pub fn add_chunk(&mut self, batches: &BufferBackedBatches) -> Result<EncodedObject, ObjectError> {
        let (mut base, mut next, mut max_timestamp) = (None, self.next_offset(), i64::MIN);
        for batch in batches {
            let header =
                BatchHeader::parse(batch).map_err(|_| ObjectError::Corrupt("invalid batch header"))?;
            if header.next_offset() <= next || header.next_offset() > self.name.next {
                return Err(ObjectError::Corrupt("a batch is out of order or outside its segment"));
            }
            (base, next) = (base.or(Some(Offset(header.base_offset))), header.next_offset());
            if header.record_count > 0 && !header.is_control() {
                max_timestamp = max_timestamp.max(header.max_timestamp);
            }
        }
        let plaintext = batches.to_contiguous();
        let (Some(base), Ok(len)) = (base, u32::try_from(plaintext.len())) else {
            return Err(ObjectError::Corrupt("a chunk is empty or too large"));
        };
        let name = self.name.chunk_object(&self.partition_dir, self.index.chunks.len());
        let (object, crc) = encode_object(name, plaintext, self.key.as_ref());
        self.index.push(ChunkInfo { base, next, max_timestamp, len, crc })?;
        Ok(object)
    }

    /// Returns the index object, and the entry for the partition's list of remote segments.
    #[must_use]
    pub fn finish(&self, append_times: AppendTimeRange) -> (EncodedObject, RemoteSegment) {
        let name = self.name.index_object(&self.partition_dir);
        let (object, index_crc) = encode_object(name, self.index.encode().into(), self.key.as_ref());
        let (SegmentName { base, next, upload_id }, chunks) = (self.name, &self.index.chunks);
        let size_bytes = chunks.iter().map(|chunk| u64::from(chunk.len)).sum();
        let max_timestamp = chunks.iter().map(|chunk| chunk.max_timestamp).max().unwrap_or(i64::MIN);
        (object, RemoteSegment { base, next, size_bytes, max_timestamp, append_times, upload_id, index_crc })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use wire::ids::{LeaderEpoch, ProducerId};
    use wire::record::{Compression, RecordBatchBuilder, marker, stamp};

    use super::*;
    use crate::decode_object;

    const NAME: SegmentName = SegmentName { base: Offset(11), next: Offset(30), upload_id: 1 };

    fn stamped(batch: &[u8], base: u64) -> Bytes {
        let mut bytes = batch.to_vec();
        stamp(&mut bytes, Offset(base), LeaderEpoch(1));
        bytes.into()
    }

    fn two_records(base: u64, timestamp: i64) -> Bytes {
        let mut builder = RecordBatchBuilder::new(Compression::None);
        builder.push(timestamp, None, Some(b"a"), &[]);
        builder.push(timestamp, None, Some(b"b"), &[]);
        stamped(&builder.build().unwrap(), base)
    }

    #[test]
    fn index_describes_an_early_first_batch_gaps_and_markers() {
        let commit = stamped(&marker(ProducerId(1), 0, true, 999).unwrap(), 20);
        let chunks = [vec![two_records(10, 70), two_records(15, 50)], vec![commit]];
        let mut writer = SegmentWriter::new("p".into(), NAME, None);
        let objects = chunks.clone().map(|batches| writer.add_chunk(&batches.into()).unwrap());
        let (index, segment) = writer.finish(AppendTimeRange { first_ms: 1, last_ms: 2 });
        assert_eq!((SegmentName::from(&segment), segment.max_timestamp), (NAME, 70));
        assert_eq!(segment.size_bytes, chunks.concat().concat().len() as u64);
        let index = decode_object(&index.name, index.content, segment.index_crc, None).unwrap();
        let infos = SegmentIndex::decode(&index).unwrap().chunks;
        let described: Vec<_> =
            infos.iter().map(|info| (info.base.0, info.next.0, info.max_timestamp)).collect();
        assert_eq!(described, [(10, 17, 70), (20, 21, i64::MIN)]);
        for (number, object) in objects.into_iter().enumerate() {
            assert_eq!(object.name, NAME.chunk_object("p", number));
            let plaintext = decode_object(&object.name, object.content, infos[number].crc, None).unwrap();
            assert_eq!(plaintext, chunks[number].concat());
        }
    }

    #[test]
    fn chunk_must_follow_the_previous_one_within_the_segment() {
        let mut writer = SegmentWriter::new("p".into(), NAME, None);
        writer.add_chunk(&vec![two_records(11, 1)].into()).unwrap();
        for bases in [vec![], vec![11], vec![12], vec![29], vec![20, 15]] {
            let batches: Vec<Bytes> = bases.iter().map(|base| two_records(*base, 1)).collect();
            assert!(writer.add_chunk(&batches.into()).is_err(), "{bases:?}");
        }
        assert_eq!(writer.next_offset(), Offset(13));
    }
}
