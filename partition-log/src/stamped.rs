//! A batch with its offset and leader epoch. The fields that the log sets are kept beside the original bytes,
//! which are shared with the write-ahead log and with replication; they are joined only when somebody reads
//! the batch.

use bytes::{Bytes, BytesMut};
use wire::ids::{LeaderEpoch, Offset};
use wire::record::{BATCH_HEADER_LEN, stamp};

/// A batch of the log; clones share its bytes.
#[derive(Debug, Clone)]
pub(crate) struct StampedBatch {
    /// Offset of its first record, and the one after its last.
    pub(crate) base: u64,
    pub(crate) next: u64,
    pub(crate) epoch: LeaderEpoch,
    /// The batch as its producer sent it, a whole one.
    pub(crate) batch: Bytes,
}

impl StampedBatch {
    pub(crate) fn len(&self) -> usize {
        self.batch.len()
    }

    /// The header as stored in the log, and the bytes after it.
    pub(crate) fn parts(&self) -> ([u8; BATCH_HEADER_LEN], &[u8]) {
        let Some((header, rest)) = self.batch.split_first_chunk::<BATCH_HEADER_LEN>() else {
            unreachable!("a stamped batch always has a complete header");
        };
        let mut header = *header;
        stamp(&mut header, Offset(self.base), self.epoch);
        (header, rest)
    }
}

/// The bytes of batches as stored in the log, copied into one piece.
pub(crate) fn joined(batches: &[StampedBatch]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(batches.iter().map(StampedBatch::len).sum());
    for (header, rest) in batches.iter().map(StampedBatch::parts) {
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
    fn what_is_read_has_its_place_and_what_came_is_left_alone() {
        let mut builder = RecordBatchBuilder::new(Compression::None);
        builder.push(5, Some(b"key"), Some(&[7; 500]), &[]);
        let batch = builder.build().expect("the batch should build");
        let stamped = StampedBatch { base: 70, next: 71, epoch: LeaderEpoch(3), batch: batch.clone() };
        let joined = joined(std::slice::from_ref(&stamped));
        let header = validate_batch(&joined).expect("the checksum should not cover the offset and epoch");
        assert_eq!((header.base_offset, header.leader_epoch), (70, 3));
        let (head, rest) = stamped.parts();
        assert_eq!([head.as_slice(), rest].concat(), joined);
        assert_eq!(BatchHeader::parse(&batch).expect("the original batch should parse").base_offset, 0);
    }
}
