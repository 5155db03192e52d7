//! Slices stored record batches by offset range or timestamp, and rewrites their producer fields for a
//! restore.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use wire::ids::{LeaderEpoch, ProducerId};
use wire::limits::INFLATED_BYTES_MAX;
use wire::record::{
    BatchHeader, OwnedRecord, ProducerStamp, RecordBatchBuilder, RecordError, decode_records, filler,
    set_producer, split_batches, stamp,
};

/// Producer sequence numbers have 31 bits and wrap around at this value.
const SEQUENCE_MODULUS: u64 = 1 << 31;
/// Maximum number of offsets that one filler (an empty batch) covers. Sequence numbers must not wrap around within
/// the 16 batches that a broker remembers, or it takes a restored batch for a duplicate.
const MAX_FILLER_OFFSETS: u64 = SEQUENCE_MODULUS / 32;
/// With the producer ID of an internal key, marks a batch whose redelivery headers a broker has set (ADR 30).
const TRUSTED_SEQUENCE: u32 = 1;

/// Batches with their headers, each starting where the previous one ends.
pub(crate) type ContiguousBatches = Vec<(BatchHeader, Bytes)>;

/// Empty batches that cover `offsets`.
pub(crate) fn fillers(offsets: Range<u64>) -> Result<ContiguousBatches, RecordError> {
    let (mut next_offset, mut batches) = (offsets.start, Vec::new());
    while next_offset < offsets.end {
        // The sizes are equal, because a short last filler would not be recognized as part of a gap.
        let remaining = offsets.end - next_offset;
        let end = next_offset + remaining / remaining.div_ceil(MAX_FILLER_OFFSETS);
        let batch = filler(next_offset..end, LeaderEpoch(0));
        batches.push((BatchHeader::parse(&batch)?, batch));
        next_offset = end;
    }
    Ok(batches)
}

/// Returns batches that cover exactly the offsets of `batch` that lie within `offsets`. Records keep their
/// offsets, and fillers cover the gaps.
pub(crate) fn slice_batch(
    batch: Bytes,
    header: &BatchHeader,
    offsets: Range<u64>,
) -> Result<ContiguousBatches, RecordError> {
    let covered = header.base_offset..header.next_offset().0;
    let offsets = offsets.start.max(covered.start)..offsets.end.min(covered.end);
    if offsets.is_empty() || header.record_count == 0 {
        return fillers(offsets);
    }
    if offsets == covered {
        return Ok(vec![(*header, batch)]);
    }
    let mut records = decode_records(&batch, INFLATED_BYTES_MAX)?;
    records.retain(|record| offsets.contains(&record.offset.0));
    let (mut next_offset, mut batches) = (offsets.start, Vec::new());
    for consecutive in records.chunk_by(|previous, next| previous.offset.0 + 1 == next.offset.0) {
        batches.extend(fillers(next_offset..consecutive[0].offset.0)?);
        let mut builder = RecordBatchBuilder::new(header.compression()?);
        for OwnedRecord { timestamp_ms, key, value, headers, .. } in consecutive {
            let headers: Vec<(&str, &[u8])> =
                headers.iter().map(|(name, value)| (name.as_str(), value.as_ref())).collect();
            builder.push(*timestamp_ms, key.as_deref(), value.as_deref(), &headers);
        }
        let mut batch = Vec::from(builder.build()?);
        stamp(&mut batch, consecutive[0].offset, LeaderEpoch(0));
        let header = BatchHeader::parse(&batch)?;
        next_offset = header.next_offset().0;
        batches.push((header, batch.into()));
    }
    batches.extend(fillers(next_offset..offsets.end)?);
    Ok(batches)
}

/// Returns the offset of the first record at or after offset `from` whose timestamp is at least `time_ms`.
///
/// # Errors
/// Fails if a batch cannot be decoded.
pub(crate) fn first_offset_at_timestamp(
    batches: Bytes,
    from: u64,
    time_ms: i64,
) -> Result<Option<u64>, RecordError> {
    for batch in split_batches(batches) {
        let (header, batch) = batch?;
        if header.next_offset().0 <= from || header.max_timestamp < time_ms {
            continue;
        }
        let records = decode_records(&batch, INFLATED_BYTES_MAX)?;
        let found = records.iter().find(|record| record.offset.0 >= from && record.timestamp_ms >= time_ms);
        if let Some(record) = found {
            return Ok(Some(record.offset.0));
        }
    }
    Ok(None)
}

/// Rewrites a batch to belong to `producer`, with sequence numbers that count offsets from `first_offset`.
///
/// Producer IDs from the source cluster must not be restored, because the target cluster assigns the same IDs
/// to other producers.
pub(crate) fn reassign_producer(
    batch: Bytes,
    base: u64,
    (producer, first_offset): (ProducerId, u64),
) -> Bytes {
    let mut batch = batch.try_into_mut().unwrap_or_else(|shared| BytesMut::from(shared.as_ref()));
    let sequence = u32::try_from((base - first_offset) % SEQUENCE_MODULUS).unwrap_or_default();
    set_producer(&mut batch, producer, 0, sequence);
    batch.freeze()
}

/// True if queues trust the redelivery headers of this batch. Such a batch has one record, so it is never sliced.
pub(crate) fn has_trusted_headers(batch: &[u8]) -> bool {
    BatchHeader::parse(batch).ok().and_then(|header| header.producer()).is_some_and(|producer| {
        producer.id.0 >= ProducerStamp::FIRST_KEY_ID
            && producer.epoch == ProducerStamp::INTERNAL_KEY_EPOCH
            && producer.first_sequence == TRUSTED_SEQUENCE
    })
}

/// Rewrites a trusted batch to have a key that is derived from its offset, by which the broker detects a retry.
///
/// The original key cannot be kept: a log can have it twice, because partitions forget old keys.
pub(crate) fn reassign_trusted_key(batch: &[u8], base: u64) -> Bytes {
    let mut batch = batch.to_vec();
    let key = ProducerId(ProducerStamp::FIRST_KEY_ID | base);
    set_producer(&mut batch, key, ProducerStamp::INTERNAL_KEY_EPOCH, TRUSTED_SEQUENCE);
    batch.into()
}

#[cfg(test)]
mod tests {
    use wire::record::{Compression, retain_records, validate_batch};

    use super::*;

    /// Builds a batch of ten records that start at offset 100, with timestamps one second apart.
    fn batch(compression: Compression) -> Bytes {
        let mut builder = RecordBatchBuilder::new(compression).producer(ProducerId(77), 3, 500);
        for n in 0..10 {
            builder.push(n * 1000, Some(b"key"), (n != 3).then_some(&[b'v'; 40]), &[("h", &[7])]);
        }
        let mut batch = builder.build().unwrap().to_vec();
        stamp(&mut batch, 100.into(), 5.into());
        batch.into()
    }

    #[test]
    fn sliced_batch_keeps_records_and_drops_producer() {
        for compression in Compression::ALL {
            let original = batch(compression);
            let header = BatchHeader::parse(&original).unwrap();
            assert_eq!(
                slice_batch(original.clone(), &header, 90..110).unwrap(),
                [(header, original.clone())]
            );
            let decode = |batch: &[u8]| {
                let records = decode_records(batch, INFLATED_BYTES_MAX).unwrap();
                records
                    .into_iter()
                    .map(|record| (record.timestamp_ms, record.key, record.value, record.headers))
                    .collect::<Vec<_>>()
            };
            for (offsets, range) in [(90..104, 0..4), (103..200, 3..10), (102..108, 2..8)] {
                let (_, sliced) = slice_batch(original.clone(), &header, offsets).unwrap().remove(0);
                let sliced_header = validate_batch(&sliced).unwrap();
                assert_eq!(
                    (sliced_header.record_count, sliced_header.producer()),
                    (i32::try_from(range.len()).unwrap(), None)
                );
                assert_eq!(sliced_header.compression().unwrap(), compression);
                assert_eq!(decode(&sliced), decode(&original)[range]);
            }
        }
    }

    #[test]
    fn sliced_compacted_batch_keeps_offsets() {
        let retained_offsets = [101, 103, 104, 107, 109];
        let compacted =
            retain_records(&batch(Compression::Lz4), |offset| retained_offsets.contains(&offset.0))
                .unwrap()
                .unwrap();
        let parts =
            slice_batch(compacted.clone(), &BatchHeader::parse(&compacted).unwrap(), 102..109).unwrap();
        let shapes =
            parts.iter().map(|(header, _)| (header.base_offset, header.next_offset().0, header.record_count));
        assert_eq!(
            shapes.collect::<Vec<_>>(),
            [(102, 103, 0), (103, 105, 2), (105, 107, 0), (107, 108, 1), (108, 109, 0)]
        );
    }

    #[test]
    fn timestamp_lookup_finds_first_record_at_or_after_it() {
        let original = batch(Compression::Zstd);
        assert_eq!(first_offset_at_timestamp(original.clone(), 0, 3_500).unwrap(), Some(104));
        assert_eq!(first_offset_at_timestamp(original.clone(), 0, 3_000).unwrap(), Some(103));
        assert_eq!(first_offset_at_timestamp(original.clone(), 107, 3_000).unwrap(), Some(107));
        assert_eq!(first_offset_at_timestamp(original.clone(), 110, 3_000).unwrap(), None);
        assert_eq!(first_offset_at_timestamp(original, 0, 9_001).unwrap(), None);
    }

    #[test]
    fn reassigned_producer_sequence_wraps_around() {
        let reassigned =
            reassign_producer(batch(Compression::None), 100 + SEQUENCE_MODULUS, (ProducerId(9), 90));
        let stamp = validate_batch(&reassigned).unwrap().producer().unwrap();
        assert_eq!((stamp.id, stamp.epoch, stamp.first_sequence), (ProducerId(9), 0, 10));
    }
}
