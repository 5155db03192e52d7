//! Slices stored record batches by offset range or timestamp, and rewrites their producer fields for a
//! restore.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use wire::ids::{LeaderEpoch, ProducerId};
use wire::limits::INFLATED_BYTES_MAX;
use wire::record::{
    BatchHeader, OwnedRecord, RecordBatchBuilder, RecordError, decode_records, filler, set_producer,
    split_batches, stamp,
};

/// Producer sequence numbers have 31 bits and wrap around at this value.
const SEQUENCES: u64 = 1 << 31;
/// Maximum number of offsets that one filler (an empty batch) covers.
const FILLER_MAX: u64 = 1 << 31;

/// Batches with their headers, each starting where the previous one ends.
pub(crate) type Batches = Vec<(BatchHeader, Bytes)>;

/// Empty batches that cover `offsets`.
pub(crate) fn fillers(offsets: Range<u64>) -> Result<Batches, RecordError> {
    let (mut at, mut batches) = (offsets.start, Vec::new());
    while at < offsets.end {
        let end = offsets.end.min(at + FILLER_MAX);
        let batch = filler(at..end, LeaderEpoch(0));
        batches.push((BatchHeader::parse(&batch)?, batch));
        at = end;
    }
    Ok(batches)
}

/// Returns batches that cover exactly the offsets of `batch` that lie within `offsets`. Records keep their
/// offsets, and fillers cover the gaps.
pub(crate) fn part(batch: Bytes, header: &BatchHeader, meant: Range<u64>) -> Result<Batches, RecordError> {
    let covered = header.base_offset..header.next_offset().0;
    let meant = meant.start.max(covered.start)..meant.end.min(covered.end);
    if meant.is_empty() || header.record_count == 0 {
        return fillers(meant);
    }
    if meant == covered {
        return Ok(vec![(*header, batch)]);
    }
    let mut records = decode_records(&batch, INFLATED_BYTES_MAX)?;
    records.retain(|record| meant.contains(&record.offset.0));
    let (mut at, mut batches) = (meant.start, Vec::new());
    for run in records.chunk_by(|one, next| one.offset.0 + 1 == next.offset.0) {
        batches.extend(fillers(at..run[0].offset.0)?);
        let mut builder = RecordBatchBuilder::new(header.compression()?);
        for OwnedRecord { timestamp_ms, key, value, headers, .. } in run {
            let headers: Vec<(&str, &[u8])> =
                headers.iter().map(|(name, value)| (name.as_str(), value.as_ref())).collect();
            builder.push(*timestamp_ms, key.as_deref(), value.as_deref(), &headers);
        }
        let mut batch = Vec::from(builder.build()?);
        stamp(&mut batch, run[0].offset, LeaderEpoch(0));
        let header = BatchHeader::parse(&batch)?;
        at = header.next_offset().0;
        batches.push((header, batch.into()));
    }
    batches.extend(fillers(at..meant.end)?);
    Ok(batches)
}

/// Returns the offset of the first record at or after offset `from` whose timestamp is at least `time_ms`.
///
/// # Errors
/// Fails if a batch cannot be decoded.
pub(crate) fn first_since(batches: Bytes, from: u64, time_ms: i64) -> Result<Option<u64>, RecordError> {
    for batch in split_batches(batches) {
        let (header, batch) = batch?;
        if header.next_offset().0 <= from || header.max_timestamp < time_ms {
            continue;
        }
        let records = decode_records(&batch, INFLATED_BYTES_MAX)?;
        let late = records.iter().find(|record| record.offset.0 >= from && record.timestamp_ms >= time_ms);
        if let Some(record) = late {
            return Ok(Some(record.offset.0));
        }
    }
    Ok(None)
}

/// Rewrites a batch to belong to `producer`, with sequence numbers that count offsets from `first_offset`.
///
/// Producer IDs from the source cluster must not be restored, because the target cluster assigns the same IDs
/// to other producers.
pub(crate) fn adopt(batch: Bytes, base: u64, (producer, since): (ProducerId, u64)) -> Bytes {
    let mut batch = batch.try_into_mut().unwrap_or_else(|shared| BytesMut::from(shared.as_ref()));
    let sequence = u32::try_from((base - since) % SEQUENCES).unwrap_or_default();
    set_producer(&mut batch, producer, 0, sequence);
    batch.freeze()
}

#[cfg(test)]
mod tests {
    use wire::record::{Compression, thinned, validate_batch};

    use super::*;

    /// Builds a batch of ten records that start at offset 100, with timestamps one second apart.
    fn batch(compression: Compression) -> Bytes {
        let mut builder = RecordBatchBuilder::new(compression).producer(ProducerId(77), 3, 500);
        for n in 0..10 {
            builder.push(n * 1000, Some(b"key"), (n != 3).then_some(b"value"), &[("h", &[7])]);
        }
        let mut batch = builder.build().unwrap().to_vec();
        stamp(&mut batch, 100.into(), 5.into());
        batch.into()
    }

    #[test]
    fn a_part_of_a_batch_has_the_same_records_and_no_producer() {
        for compression in Compression::ALL {
            let whole = batch(compression);
            let header = BatchHeader::parse(&whole).unwrap();
            assert_eq!(part(whole.clone(), &header, 90..110).unwrap(), [(header, whole.clone())]);
            let plain = |batch: &[u8]| {
                let records = decode_records(batch, INFLATED_BYTES_MAX).unwrap();
                records
                    .into_iter()
                    .map(|one| (one.timestamp_ms, one.key, one.value, one.headers))
                    .collect::<Vec<_>>()
            };
            for (meant, range) in [(90..104, 0..4), (103..200, 3..10), (102..108, 2..8)] {
                let (_, cut) = part(whole.clone(), &header, meant).unwrap().remove(0);
                let cut_header = validate_batch(&cut).unwrap();
                assert_eq!(
                    (cut_header.record_count, cut_header.producer()),
                    (i32::try_from(range.len()).unwrap(), None)
                );
                assert_eq!(cut_header.compression().unwrap(), compression);
                assert_eq!(plain(&cut), plain(&whole)[range]);
            }
        }
    }

    #[test]
    fn a_part_of_a_compacted_batch_keeps_its_offsets() {
        let keeps = [101, 103, 104, 107, 109];
        let thin = thinned(&batch(Compression::Lz4), |offset| keeps.contains(&offset.0)).unwrap().unwrap();
        let parts = part(thin.clone(), &BatchHeader::parse(&thin).unwrap(), 102..109).unwrap();
        let shapes = parts.iter().map(|(one, _)| (one.base_offset, one.next_offset().0, one.record_count));
        assert_eq!(
            shapes.collect::<Vec<_>>(),
            [(102, 103, 0), (103, 105, 2), (105, 107, 0), (107, 108, 1), (108, 109, 0)]
        );
    }

    #[test]
    fn a_moment_is_where_the_first_record_has_it() {
        let whole = batch(Compression::Zstd);
        assert_eq!(first_since(whole.clone(), 0, 3_500).unwrap(), Some(104));
        assert_eq!(first_since(whole.clone(), 0, 3_000).unwrap(), Some(103));
        assert_eq!(first_since(whole.clone(), 107, 3_000).unwrap(), Some(107));
        assert_eq!(first_since(whole.clone(), 110, 3_000).unwrap(), None);
        assert_eq!(first_since(whole, 0, 9_001).unwrap(), None);
    }

    #[test]
    fn a_batch_gets_another_producer_whose_sequence_goes_round() {
        let adopted = adopt(batch(Compression::None), 100 + SEQUENCES, (ProducerId(9), 90));
        let stamp = validate_batch(&adopted).unwrap().producer().unwrap();
        assert_eq!((stamp.id, stamp.epoch, stamp.first_sequence), (ProducerId(9), 0, 10));
    }
}
