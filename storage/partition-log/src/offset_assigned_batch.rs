//! `OffsetAssignedBatch`: a batch with its assigned offset and leader epoch. These fields are kept separately from
//! the original bytes, which are shared with the WAL and with replication. The two are combined only when the
//! batch is read.

use bytes::{Bytes, BytesMut};
use wire::ids::{LeaderEpoch, Offset};
use wire::record::{BATCH_HEADER_LEN, stamp};

/// A batch with its assigned offsets and leader epoch. Clones share the bytes.
#[derive(Debug, Clone)]
pub(crate) struct OffsetAssignedBatch {
    /// Offset of the first record. `next` is the offset after the last record.
    pub(crate) base: u64,
    pub(crate) next: u64,
    pub(crate) epoch: LeaderEpoch,
    /// The complete batch as the producer sent it.
    pub(crate) batch: Bytes,
}

impl OffsetAssignedBatch {
    pub(crate) fn len(&self) -> usize {
        self.batch.len()
    }

    /// Returns the stamped header as stored in the log, and the bytes after it.
    pub(crate) fn header_and_body(&self) -> ([u8; BATCH_HEADER_LEN], &[u8]) {
        let Some((header, rest)) = self.batch.split_first_chunk::<BATCH_HEADER_LEN>() else {
            unreachable!("a stamped batch always has a complete header");
        };
        let mut header = *header;
        stamp(&mut header, Offset(self.base), self.epoch);
        (header, rest)
    }
}

/// Copies the batches into one contiguous buffer, in the form in which the log stores them.
pub(crate) fn concat_batches(batches: &[OffsetAssignedBatch]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(batches.iter().map(OffsetAssignedBatch::len).sum());
    for (header, rest) in batches.iter().map(OffsetAssignedBatch::header_and_body) {
        bytes.extend_from_slice(&header);
        bytes.extend_from_slice(rest);
    }
    bytes.freeze()
}

#[cfg(test)]
mod tests {
    use wire::record::{BatchHeader, Compression, RecordBatchBuilder, validate_batch};

    use super::*;

    #[test]
    fn stamping_sets_offset_and_epoch_without_modifying_the_original() {
        let mut builder = RecordBatchBuilder::new(Compression::None);
        builder.push(5, Some(b"key"), Some(&[7; 500]), &[]);
        let batch = builder.build().expect("the batch should build");
        let stamped = OffsetAssignedBatch { base: 70, next: 71, epoch: LeaderEpoch(3), batch: batch.clone() };
        let joined = concat_batches(std::slice::from_ref(&stamped));
        let header = validate_batch(&joined).expect("the checksum should not cover the offset and epoch");
        assert_eq!((header.base_offset, header.leader_epoch), (70, 3));
        let (head, rest) = stamped.header_and_body();
        assert_eq!([head.as_slice(), rest].concat(), joined);
        assert_eq!(BatchHeader::parse(&batch).expect("the original batch should parse").base_offset, 0);
    }
}
