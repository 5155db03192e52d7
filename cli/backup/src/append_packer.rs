//! Packs restored batches into append requests that can be retried without duplicates.
//!
//! Ordinary batches get the restore's producer ID and consecutive sequence numbers. A batch with trusted headers keeps
//! its mark instead, and so has no sequence number that orders it. The two kinds therefore never share a request.

use bytes::{Bytes, BytesMut};
use wire::ids::ProducerId;
use wire::limits::ENTRY_BYTES_MAX;

use crate::batch_editing::{has_trusted_headers, reassign_producer, reassign_trusted_key};

/// Maximum size of one append request, unless a single batch is larger.
const MAX_APPEND_BYTES: usize = 4 << 20;
/// The same for trusted batches. They must fit in one Raft entry with their framing, because a request's second entry
/// can be committed without its first.
const MAX_TRUSTED_APPEND_BYTES: usize = ENTRY_BYTES_MAX / 2;

/// The content of one append request.
pub(crate) struct PackedAppend {
    /// The offset after the batches.
    pub(crate) next: u64,
    pub(crate) bytes: Bytes,
    pub(crate) is_trusted: bool,
}

/// Assigns the producer fields of one partition's batches.
pub(crate) struct AppendPacker {
    producer: ProducerId,
    /// The difference between the offset and the sequence number of the next ordinary batch.
    sequence_origin: u64,
    /// If false, trusted batches become ordinary ones.
    pub(crate) keeps_trust: bool,
}

impl AppendPacker {
    pub(crate) fn new(producer: ProducerId, first_offset: u64) -> Self {
        Self { producer, sequence_origin: first_offset, keeps_trust: true }
    }

    /// Concatenates as many of `batches` (base offset, next offset and content) as fit in one request.
    pub(crate) fn pack(&self, batches: &[(u64, u64, Bytes)]) -> PackedAppend {
        let stays_trusted = |batch: &Bytes| self.keeps_trust && has_trusted_headers(batch);
        let is_trusted = batches.first().is_some_and(|(.., batch)| stays_trusted(batch));
        let max_bytes = if is_trusted { MAX_TRUSTED_APPEND_BYTES } else { MAX_APPEND_BYTES };
        let (mut packed, mut next) = (BytesMut::new(), 0);
        for (base, end, batch) in batches {
            let is_full = !packed.is_empty() && packed.len() + batch.len() > max_bytes;
            if is_full || stays_trusted(batch) != is_trusted {
                break;
            }
            let reassigned = if is_trusted {
                reassign_trusted_key(batch, *base)
            } else {
                reassign_producer(batch.clone(), *base, (self.producer, self.sequence_origin))
            };
            packed.extend_from_slice(&reassigned);
            next = *end;
        }
        PackedAppend { next, bytes: packed.freeze(), is_trusted }
    }

    /// Records that trusted batches were stored at `count` offsets, which use no sequence numbers.
    pub(crate) fn skip_offsets(&mut self, count: u64) {
        self.sequence_origin += count;
    }
}

#[cfg(test)]
mod tests {
    use wire::record::{Compression, ProducerStamp, RecordBatchBuilder, split_batches};

    use super::*;

    const KEY: u64 = ProducerStamp::FIRST_KEY_ID;
    const TRUSTED: (u64, u16, u32) = (KEY + 99, 1, 1);

    /// One batch for each producer ID, epoch and sequence number, starting at offset 10.
    fn log(stamps: &[(u64, u16, u32)], value: &[u8]) -> Vec<(u64, u64, Bytes)> {
        let batches = (10_u64..).zip(stamps).map(|(offset, &(id, epoch, sequence))| {
            let mut builder =
                RecordBatchBuilder::new(Compression::None).producer(ProducerId(id), epoch, sequence);
            builder.push(0, None, Some(value), &[]);
            (offset, offset + 1, builder.build().unwrap())
        });
        batches.collect()
    }

    fn stamps(append: PackedAppend) -> Vec<(u64, u16, u32)> {
        let stamps = split_batches(append.bytes).map(|batch| batch.unwrap().0.producer().unwrap());
        stamps.map(|stamp| (stamp.id.0, stamp.epoch, stamp.first_sequence)).collect()
    }

    #[test]
    fn only_trusted_batches_keep_their_mark_and_use_no_sequence_numbers() {
        let log = log(&[(5, 1, 1), TRUSTED, TRUSTED, (KEY, 2, 1), (KEY, 1, 2)], b"v");
        let mut packer = AppendPacker::new(ProducerId(7), 10);
        assert_eq!(stamps(packer.pack(&log)), [(7, 0, 0)]);
        assert_eq!(stamps(packer.pack(&log[1..])), [(KEY + 11, 1, 1), (KEY + 12, 1, 1)]);
        packer.skip_offsets(2);
        assert_eq!(stamps(packer.pack(&log[3..])), [(7, 0, 1), (7, 0, 2)]);

        let mut resumed = AppendPacker::new(ProducerId(8), 12);
        assert_eq!(stamps(resumed.pack(&log[2..])), [(KEY + 12, 1, 1)]);
        resumed.keeps_trust = false;
        assert_eq!(stamps(resumed.pack(&log[2..])), [(8, 0, 0), (8, 0, 1), (8, 0, 2)]);
    }

    #[test]
    fn trusted_request_fits_in_one_raft_entry() {
        let value = vec![0; ENTRY_BYTES_MAX / 2];
        assert_eq!(AppendPacker::new(ProducerId(7), 10).pack(&log(&[TRUSTED; 2], &value)).next, 11);
    }
}
