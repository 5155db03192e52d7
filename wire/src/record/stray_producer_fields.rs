//! Normalizes batches from clients that set a producer epoch or base sequence without a producer ID.

use bytes::{Bytes, BytesMut};

use super::batch_header::{CRC_POS, CRC_START, LENGTH_PREFIX, PRODUCER_ID_POS};
use super::{BATCH_HEADER_LEN, seal};

/// The encoded producer ID, epoch and base sequence of a batch without a producer: all −1.
const NO_PRODUCER: [u8; 14] = [0xff; 14];
const PRODUCER_END: usize = PRODUCER_ID_POS + NO_PRODUCER.len();

/// Resets the producer epoch and base sequence to −1 in batches that have no producer ID, because some
/// clients send a meaningless 0 there. Incomplete batches and batches with an invalid checksum are left
/// unchanged.
#[must_use]
pub fn clear_stray_producer_fields(batches: Bytes) -> Bytes {
    let affected: Vec<(usize, usize)> = batch_ranges(&batches)
        .filter(|(start, end)| has_stray_producer_fields(&batches[*start..*end]))
        .collect();
    if affected.is_empty() {
        return batches;
    }
    let mut normalized = BytesMut::from(&batches[..]);
    for (start, end) in affected {
        normalized[start + PRODUCER_ID_POS..start + PRODUCER_END].copy_from_slice(&NO_PRODUCER);
        seal(&mut normalized[start..end]);
    }
    normalized.freeze()
}

/// Deprecated alias of [`clear_stray_producer_fields`].
#[deprecated(note = "use `clear_stray_producer_fields`")]
#[must_use]
pub fn without_leftovers(batches: Bytes) -> Bytes {
    clear_stray_producer_fields(batches)
}

/// Yields the start and end position of each complete batch.
fn batch_ranges(batches: &[u8]) -> impl Iterator<Item = (usize, usize)> + '_ {
    let mut start = 0;
    std::iter::from_fn(move || {
        let length =
            batches.get(start + 8..start + LENGTH_PREFIX)?.try_into().map(u32::from_be_bytes).ok()?;
        let end = start.checked_add(LENGTH_PREFIX)?.checked_add(usize::try_from(length).ok()?)?;
        let batch = (start, end);
        start = end;
        (end <= batches.len() && end - batch.0 >= BATCH_HEADER_LEN).then_some(batch)
    })
}

fn has_stray_producer_fields(batch: &[u8]) -> bool {
    let producer_fields = &batch[PRODUCER_ID_POS..PRODUCER_END];
    let is_stray = producer_fields[..8] == NO_PRODUCER[..8] && producer_fields != NO_PRODUCER;
    is_stray && crc32c::crc32c(&batch[CRC_START..]).to_be_bytes() == batch[CRC_POS..CRC_START]
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::ids::ProducerId;
    use crate::record::{Compression, RecordBatchBuilder, set_producer, validate_batch};

    fn batch() -> Vec<u8> {
        let mut batch = RecordBatchBuilder::new(Compression::None);
        batch.push(1, None, Some(b"a"), &[]);
        batch.build().unwrap().to_vec()
    }

    #[test]
    fn stray_epoch_and_sequence_are_cleared() {
        let (no_producer, mut stray, mut idempotent) = (batch(), batch(), batch());
        set_producer(&mut stray, ProducerId(u64::MAX), 0, 0);
        set_producer(&mut idempotent, ProducerId(7), 0, 0);
        assert!(validate_batch(&stray).is_err());
        let input = Bytes::from([&no_producer[..], &stray, &idempotent].concat());
        assert_eq!(
            clear_stray_producer_fields(input),
            [&no_producer[..], &no_producer, &idempotent].concat()
        );
        stray[CRC_POS] ^= 1;
        let corrupt = Bytes::from(stray);
        assert_eq!(
            clear_stray_producer_fields(corrupt.clone()),
            corrupt,
            "a corrupt batch must stay unchanged so that validation rejects it"
        );
    }

    proptest! {
        #[test]
        fn arbitrary_input_keeps_its_length(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let bytes = Bytes::from(bytes);
            prop_assert_eq!(clear_stray_producer_fields(bytes.clone()).len(), bytes.len());
        }
    }
}
