//! Sizes the reads of scattered offsets, so that each fetches only the batches that hold them.

use bytes::Bytes;
use wire::record::BatchHeader;

/// Two offsets share a read if about this many bytes or fewer lie between them.
const MAX_GAP_BYTES: u64 = 16 << 10;
/// The limit of a read that returns exactly one batch.
const ONE_BATCH: usize = 1;

/// Estimates the distance between offsets from the previous read of a partition.
#[derive(Debug, Default)]
pub(crate) struct ReadSpanEstimator {
    bytes_per_offset: Option<u64>,
}

impl ReadSpanEstimator {
    /// The byte limit of a read from the first of these ascending offsets up to the last one that is near.
    pub(crate) fn read_bytes(&self, wanted: &[u64], max_bytes: usize) -> usize {
        let (Some(offset_bytes), [first, later @ ..]) = (self.bytes_per_offset, wanted) else {
            return ONE_BATCH;
        };
        let bytes = |offsets: u64| offsets.saturating_mul(offset_bytes);
        let mut end = first + 1;
        for offset in later {
            if bytes(offset.saturating_sub(end)) > MAX_GAP_BYTES || bytes(end - first) >= max_bytes as u64 {
                break;
            }
            end = offset + 1;
        }
        usize::try_from(bytes(end - first)).unwrap_or(usize::MAX).min(max_bytes)
    }

    /// Records that a read has returned these batches.
    pub(crate) fn record(&mut self, batches: &[Bytes]) {
        let header = |batch: Option<&Bytes>| BatchHeader::parse(batch?).ok();
        if let Some((first, last)) = header(batches.first()).zip(header(batches.last())) {
            let bytes: usize = batches.iter().map(Bytes::len).sum();
            let offsets = last.next_offset().0.saturating_sub(first.base_offset).max(1);
            self.bytes_per_offset = Some((bytes as u64).div_ceil(offsets));
        }
    }
}
