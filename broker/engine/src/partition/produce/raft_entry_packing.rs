//! Pure functions that pack record batches into Raft entries, in order and up to the entry size limit.

use bytes::Bytes;
use wire::limits::ENTRY_BYTES_MAX;

use crate::partition::apply::command::ITEM_HEADER_LEN;

/// Splits the batches of one request into chunks that each fit into one entry. A batch larger than an entry
/// gets its own chunk.
pub(crate) fn split_into_chunks(batches: Vec<Bytes>) -> Vec<Vec<Bytes>> {
    let mut chunks = Vec::with_capacity(1);
    let mut chunk: Vec<Bytes> = Vec::with_capacity(batches.len());
    let mut bytes = 0;
    for batch in batches {
        let size = batch.len() + ITEM_HEADER_LEN;
        if !chunk.is_empty() && !fits_in_entry(bytes, size) {
            chunks.push(std::mem::take(&mut chunk));
            bytes = 0;
        }
        bytes += size;
        chunk.push(batch);
    }
    if !chunk.is_empty() {
        chunks.push(chunk);
    }
    assert!(chunks.iter().all(|chunk| !chunk.is_empty()), "chunks must not be empty");
    chunks
}

/// Returns true if `additional` bytes fit into an entry that already holds `bytes`. The first batch always
/// fits.
pub(crate) fn fits_in_entry(bytes: usize, additional: usize) -> bool {
    bytes == 0 || bytes.saturating_add(additional) <= ENTRY_BYTES_MAX
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn oversized_batch_gets_its_own_chunk() {
        let large = Bytes::from(vec![0; ENTRY_BYTES_MAX + 1]);
        let small = Bytes::from_static(b"x");
        let chunks = split_into_chunks(vec![small.clone(), large.clone(), small.clone()]);
        assert_eq!(chunks, [vec![small.clone()], vec![large], vec![small]]);
    }

    proptest! {
        #[test]
        fn chunks_preserve_batch_order_and_size_limit(sizes in proptest::collection::vec(1usize..400_000, 0..12)) {
            let batches: Vec<Bytes> = sizes.iter().map(|size| Bytes::from(vec![0; *size])).collect();
            let chunks = split_into_chunks(batches.clone());
            for chunk in &chunks {
                let bytes: usize = chunk.iter().map(|batch| batch.len() + ITEM_HEADER_LEN).sum();
                prop_assert!(chunk.len() == 1 || bytes <= ENTRY_BYTES_MAX);
            }
            prop_assert_eq!(chunks.concat(), batches);
        }
    }
}
