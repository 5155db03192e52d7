//! Normalizes batches from clients that set a producer epoch or base sequence without a producer ID.

use bytes::{Bytes, BytesMut};

use super::header::{CRC_AT, CRC_START, LENGTH_PREFIX, PRODUCER_AT};
use super::{BATCH_HEADER_LEN, seal};

/// The encoded producer ID, epoch and base sequence of a batch without a producer: all −1.
const ABSENT: [u8; 14] = [0xff; 14];
const PRODUCER_END: usize = PRODUCER_AT + ABSENT.len();

/// Resets the producer epoch and base sequence to −1 in batches that have no producer ID, because some
/// clients send a meaningless 0 there. Incomplete batches and batches with an invalid checksum are left
/// unchanged.
#[must_use]
pub fn without_leftovers(batches: Bytes) -> Bytes {
    let leaves: Vec<(usize, usize)> =
        whole(&batches).filter(|(at, end)| has_leftovers(&batches[*at..*end])).collect();
    if leaves.is_empty() {
        return batches;
    }
    let mut mended = BytesMut::from(&batches[..]);
    for (at, end) in leaves {
        mended[at + PRODUCER_AT..at + PRODUCER_END].copy_from_slice(&ABSENT);
        seal(&mut mended[at..end]);
    }
    mended.freeze()
}

/// Yields the start and end position of each complete batch.
fn whole(batches: &[u8]) -> impl Iterator<Item = (usize, usize)> + '_ {
    let mut at = 0;
    std::iter::from_fn(move || {
        let length = batches.get(at + 8..at + LENGTH_PREFIX)?.try_into().map(u32::from_be_bytes).ok()?;
        let end = at.checked_add(LENGTH_PREFIX)?.checked_add(usize::try_from(length).ok()?)?;
        let batch = (at, end);
        at = end;
        (end <= batches.len() && end - batch.0 >= BATCH_HEADER_LEN).then_some(batch)
    })
}

fn has_leftovers(batch: &[u8]) -> bool {
    let stamp = &batch[PRODUCER_AT..PRODUCER_END];
    let has_none = stamp[..8] == ABSENT[..8] && stamp != ABSENT;
    has_none && crc32c::crc32c(&batch[CRC_START..]).to_be_bytes() == batch[CRC_AT..CRC_START]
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
    fn a_producer_that_is_none_leaves_nothing() {
        let (none, mut half, mut real) = (batch(), batch(), batch());
        set_producer(&mut half, ProducerId(u64::MAX), 0, 0);
        set_producer(&mut real, ProducerId(7), 0, 0);
        assert!(validate_batch(&half).is_err());
        let given = Bytes::from([&none[..], &half, &real].concat());
        assert_eq!(without_leftovers(given), [&none[..], &none, &real].concat());
        half[CRC_AT] ^= 1;
        let damaged = Bytes::from(half);
        assert_eq!(
            without_leftovers(damaged.clone()),
            damaged,
            "a corrupt batch must stay unchanged so that validation rejects it"
        );
    }

    proptest! {
        #[test]
        fn any_bytes_are_taken(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let bytes = Bytes::from(bytes);
            prop_assert_eq!(without_leftovers(bytes.clone()).len(), bytes.len());
        }
    }
}
