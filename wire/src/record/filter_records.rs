//! Removes records from batches, for compaction and consumer filters. The remaining records keep their
//! offsets.

use std::ops::Range;

use bytes::Bytes;

use super::batch_header::{
    ATTRIBUTE_COMPRESSION, BatchHeader, CRC_START, MAX_TIMESTAMP_POS, RECORD_COUNT_POS, seal, stamp,
};
use super::builder::RecordBatchBuilder;
use super::compression_codecs::{PRODUCER_ZSTD_WINDOW_LOG_MAX, decompress_block, decompress_with_limit};
use super::compression_type::Compression;
use super::decode::{OwnedRecord, decode_records, to_owned_record};
use super::decompression_buffer::DecompressionBuffer;
use super::error::RecordError;
use super::recompress::compress_within_ratio;
use super::record_iter::{RecordView, for_each_record, next_header, parse_record};
use super::validate_without_decompress::check_envelope;
use super::varint::Cursor;
use super::{BATCH_HEADER_LEN, MAGIC};
use crate::ids::{LeaderEpoch, Offset};
use crate::limits::INFLATED_BYTES_MAX;

/// The byte position of the last offset delta in the header.
const LAST_OFFSET_DELTA_POS: usize = CRC_START + 2;

/// The fields of a record that compaction and filters use to decide whether to keep it.
#[derive(Debug, Clone, Copy)]
pub struct RecordKeyView<'a> {
    /// The record's offset.
    pub offset: Offset,
    /// The record's key, if any.
    pub key: Option<&'a [u8]>,
    /// True if the value is null, which marks the key as deleted.
    pub is_tombstone: bool,
    /// The header count and the encoded headers.
    headers: (usize, Cursor<'a>),
}

/// Deprecated alias of [`RecordKeyView`].
#[deprecated(note = "use `RecordKeyView`")]
pub type KeyOf<'a> = RecordKeyView<'a>;

impl<'a> RecordKeyView<'a> {
    /// Iterates over the record's headers in order.
    pub fn headers(&self) -> impl Iterator<Item = (&'a str, &'a [u8])> {
        let (count, mut cursor) = self.headers;
        (0..count).map_while(move |_| next_header(&mut cursor).ok())
    }
}

/// A validated batch whose records can be read several times, but are decompressed only once.
pub struct DecompressedBatch<'a> {
    header: BatchHeader,
    batch: &'a [u8],
    /// `None` if the batch is not compressed.
    decompressed: Option<DecompressionBuffer>,
}

impl<'a> DecompressedBatch<'a> {
    /// Decompresses the records of `batch` if necessary.
    ///
    /// # Errors
    /// If the header is invalid, or the records cannot be decompressed.
    pub fn new(batch: &'a [u8]) -> Result<Self, RecordError> {
        let header = BatchHeader::parse(batch)?;
        let batch = &batch[..header.total_len().min(batch.len())];
        let decompressed = match header.compression()? {
            Compression::None => None,
            compression => {
                Some(decompress_block(compression, &batch[BATCH_HEADER_LEN..], INFLATED_BYTES_MAX)?)
            }
        };
        Ok(Self { header, batch, decompressed })
    }

    /// Returns the encoded records, without compression.
    #[must_use]
    pub fn records(&self) -> &[u8] {
        self.decompressed.as_deref().unwrap_or(&self.batch[BATCH_HEADER_LEN..])
    }

    /// See [`keys`].
    ///
    /// # Errors
    /// If the records do not match the header.
    pub fn keys(&self, mut visit: impl FnMut(RecordKeyView<'_>)) -> Result<(), RecordError> {
        let header = self.header;
        for_each_record(&header, self.records(), |record| {
            let offset = Offset(header.base_offset + u64::from(record.offset_delta.cast_unsigned()));
            let (is_tombstone, headers) = (record.value.is_none(), record.headers);
            visit(RecordKeyView { offset, key: record.key, is_tombstone, headers });
            Ok(())
        })
    }

    /// Visits each record in order.
    ///
    /// # Errors
    /// As [`DecompressedBatch::keys`].
    pub fn visit(&self, visit: &mut dyn FnMut(&RecordView<'_>)) -> Result<(), RecordError> {
        for_each_record(&self.header, self.records(), |record| {
            visit(&record);
            Ok(())
        })
    }

    /// Returns a copy of the record at `offset`, if the batch has one.
    ///
    /// # Errors
    /// As [`DecompressedBatch::keys`].
    pub fn record_at(&self, offset: Offset) -> Result<Option<OwnedRecord>, RecordError> {
        let mut found = None;
        self.visit(&mut |record| {
            if self.header.base_offset + u64::from(record.offset_delta.cast_unsigned()) == offset.0 {
                found = Some(Bytes::copy_from_slice(record.bytes));
            }
        })?;
        found
            .map(|bytes| to_owned_record(&self.header, &bytes, &parse_record(&mut Cursor::new(&bytes))?))
            .transpose()
    }

    /// See [`retain_records`].
    ///
    /// # Errors
    /// As [`DecompressedBatch::keys`]; [`RecordError::Deflate`].
    pub fn retain(&self, mut should_keep: impl FnMut(Offset) -> bool) -> Result<Option<Bytes>, RecordError> {
        let Self { header, batch, .. } = *self;
        let mut out = Vec::with_capacity(batch.len());
        out.extend_from_slice(&batch[..BATCH_HEADER_LEN]);
        let (mut count, mut last_delta, mut max_timestamp) = (0_i32, 0, i64::MIN);
        for_each_record(&header, self.records(), |record| {
            if should_keep(Offset(header.base_offset + u64::from(record.offset_delta.cast_unsigned()))) {
                out.extend_from_slice(record.bytes);
                (count, last_delta) = (count + 1, record.offset_delta);
                max_timestamp = max_timestamp.max(record.timestamp_ms(&header));
            }
            Ok(())
        })?;
        if count == 0 {
            return Ok(None);
        }
        compress_records(&mut out, header.compression()?)?;
        if !header.has_append_time() {
            out[MAX_TIMESTAMP_POS..MAX_TIMESTAMP_POS + 8].copy_from_slice(&max_timestamp.to_be_bytes());
        }
        out[LAST_OFFSET_DELTA_POS..LAST_OFFSET_DELTA_POS + 4].copy_from_slice(&last_delta.to_be_bytes());
        out[RECORD_COUNT_POS..BATCH_HEADER_LEN].copy_from_slice(&count.to_be_bytes());
        finalize_batch(out).map(Some)
    }
}

/// Visits the records of a validated batch in order.
///
/// # Errors
/// If the records cannot be decompressed or do not match the header.
pub fn keys(batch: &[u8], visit: impl FnMut(RecordKeyView<'_>)) -> Result<(), RecordError> {
    DecompressedBatch::new(batch)?.keys(visit)
}

/// Rebuilds a validated batch with only the records for which `should_keep` returns true. The new batch ends
/// at the last retained record. Returns `None` if no record is retained.
///
/// # Errors
/// As [`keys`]; [`RecordError::Deflate`].
pub fn retain_records(
    batch: &[u8],
    should_keep: impl FnMut(Offset) -> bool,
) -> Result<Option<Bytes>, RecordError> {
    DecompressedBatch::new(batch)?.retain(should_keep)
}

/// Deprecated alias of [`retain_records`].
///
/// # Errors
/// As [`retain_records`].
#[deprecated(note = "use `retain_records`")]
pub fn thinned(batch: &[u8], should_keep: impl FnMut(Offset) -> bool) -> Result<Option<Bytes>, RecordError> {
    retain_records(batch, should_keep)
}

/// Builds an empty batch that replaces records withheld from a consumer, so that the consumer advances past
/// them. For a range of more than 2³¹ offsets, it covers only the last 2³¹.
///
/// # Panics
/// If `offsets` is empty.
#[must_use]
pub fn filler_for_skipped(offsets: Range<u64>, epoch: LeaderEpoch) -> Bytes {
    filler(offsets.start.max(offsets.end.saturating_sub(1 << 31))..offsets.end, epoch)
}

/// Deprecated alias of [`filler_for_skipped`].
#[deprecated(note = "use `filler_for_skipped`")]
#[must_use]
pub fn passed_over(offsets: Range<u64>, epoch: LeaderEpoch) -> Bytes {
    filler_for_skipped(offsets, epoch)
}

/// Builds an empty batch that covers up to 2³¹ offsets removed from a log, so that each batch starts where
/// the previous one ends.
///
/// # Panics
/// If `offsets` is empty or has more than 2³¹ offsets.
#[must_use]
pub fn filler(offsets: Range<u64>, epoch: LeaderEpoch) -> Bytes {
    let last_delta = i32::try_from(offsets.end - offsets.start - 1);
    assert!(last_delta.is_ok(), "the last offset delta must fit in 31 bits");
    let mut out = vec![0; BATCH_HEADER_LEN];
    out[16] = MAGIC.cast_unsigned();
    out[LAST_OFFSET_DELTA_POS..LAST_OFFSET_DELTA_POS + 4]
        .copy_from_slice(&last_delta.unwrap_or_default().to_be_bytes());
    // A filler has no meaningful timestamp and no producer.
    out[MAX_TIMESTAMP_POS..MAX_TIMESTAMP_POS + 8].copy_from_slice(&i64::MIN.to_be_bytes());
    out[MAX_TIMESTAMP_POS + 8..RECORD_COUNT_POS].fill(0xff);
    stamp(&mut out, Offset(offsets.start), epoch);
    let filler = finalize_batch(out).unwrap_or_default();
    assert!(BatchHeader::parse(&filler).is_ok(), "the filler header must be valid");
    filler
}

/// Splits a batch into batches with consecutive offsets, for clients that cannot handle offset gaps within a
/// batch.
///
/// # Errors
/// As [`decode_records`].
pub fn dense(batch: &Bytes) -> Result<Vec<Bytes>, RecordError> {
    let header = BatchHeader::parse(batch)?;
    if !header.has_gaps() {
        return Ok(vec![batch.clone()]);
    }
    let records = decode_records(batch, INFLATED_BYTES_MAX)?;
    let runs = records.chunk_by(|previous, next| previous.offset.0 + 1 == next.offset.0);
    let batches = runs.map(|run| {
        let mut builder = RecordBatchBuilder::new(Compression::None);
        for record in run {
            let headers: Vec<(&str, &[u8])> =
                record.headers.iter().map(|(name, value)| (name.as_str(), value.as_ref())).collect();
            builder.push(record.timestamp_ms, record.key.as_deref(), record.value.as_deref(), &headers);
        }
        let mut batch = Vec::from(builder.build()?);
        let epoch = LeaderEpoch(header.leader_epoch.max(0).cast_unsigned());
        stamp(&mut batch, run[0].offset, epoch);
        Ok(Bytes::from(batch))
    });
    batches.collect()
}

/// Rebuilds a batch without compression, even if its compression ratio exceeds [`super::inflate_limit`].
///
/// # Errors
/// If the batch is corrupt, or decompresses to more than `max_bytes`.
pub fn decompress_batch(batch: &[u8], max_bytes: usize) -> Result<Bytes, RecordError> {
    let header = BatchHeader::parse(batch)?;
    check_envelope(&header, batch, true)?;
    let records = decompress_with_limit(
        header.compression()?,
        &batch[BATCH_HEADER_LEN..],
        max_bytes,
        PRODUCER_ZSTD_WINDOW_LOG_MAX,
    )?;
    for_each_record(&header, &records, |_| Ok(()))?;
    let mut out = [&batch[..BATCH_HEADER_LEN], &records[..]].concat();
    out[CRC_START + 1] &= !ATTRIBUTE_COMPRESSION.to_be_bytes()[1];
    finalize_batch(out)
}

/// Rebuilds a batch whose compression ratio or zstd window exceeds what [`super::decode_records`] accepts. An LZ4
/// batch can become a gzip batch.
///
/// # Errors
/// As [`decompress_batch`].
pub fn recompress_batch(batch: &[u8], max_bytes: usize) -> Result<Bytes, RecordError> {
    let mut out = Vec::from(decompress_batch(batch, max_bytes)?);
    compress_records(&mut out, BatchHeader::parse(batch)?.compression()?)?;
    finalize_batch(out)
}

/// Compresses the records after the header if that makes them smaller, and sets the header's codec.
pub(super) fn compress_records(batch: &mut Vec<u8>, compression: Compression) -> Result<(), RecordError> {
    batch[CRC_START + 1] &= !ATTRIBUTE_COMPRESSION.to_be_bytes()[1];
    if compression == Compression::None {
        return Ok(());
    }
    let (codec, block) = compress_within_ratio(compression, &batch[BATCH_HEADER_LEN..])?;
    if BATCH_HEADER_LEN + block.len() < batch.len() {
        *batch = [&batch[..BATCH_HEADER_LEN], &block].concat();
        batch[CRC_START + 1] |= codec.id();
    }
    Ok(())
}

/// Writes the batch length and the checksum.
pub(super) fn finalize_batch(mut batch: Vec<u8>) -> Result<Bytes, RecordError> {
    let length = i32::try_from(batch.len() - 12).map_err(|_| RecordError::TooLarge)?;
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    seal(&mut batch);
    Ok(batch.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::validate_batch;

    const EPOCH: LeaderEpoch = LeaderEpoch(3);

    /// Builds a batch of ten records starting at offset 100.
    fn batch(compression: Compression) -> Bytes {
        let mut builder = RecordBatchBuilder::new(compression);
        for n in 0_u8..10 {
            let value = (n != 7).then_some([n; 90]);
            builder.push(
                i64::from(n),
                Some(&[n % 3]),
                value.as_ref().map(<[u8; 90]>::as_slice),
                &[("h", b"v")],
            );
        }
        let mut batch = Vec::from(builder.build().unwrap());
        stamp(&mut batch, Offset(100), EPOCH);
        batch.into()
    }

    fn offsets(batch: &[u8]) -> Vec<u64> {
        decode_records(batch, INFLATED_BYTES_MAX).unwrap().iter().map(|record| record.offset.0).collect()
    }

    #[test]
    fn retained_records_keep_offsets_and_contents() {
        for compression in
            [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd]
        {
            let original = batch(compression);
            let filtered =
                retain_records(&original, |offset| [101, 102, 107].contains(&offset.0)).unwrap().unwrap();
            let header = validate_batch(&filtered).unwrap();
            assert_eq!(
                (header.next_offset(), header.max_timestamp, header.leader_epoch),
                (Offset(108), 7, 3)
            );
            let all_records = decode_records(&original, INFLATED_BYTES_MAX).unwrap();
            let retained =
                all_records.into_iter().filter(|record| [101, 102, 107].contains(&record.offset.0));
            assert_eq!(decode_records(&filtered, INFLATED_BYTES_MAX).unwrap(), retained.collect::<Vec<_>>());
            let filtered_twice = retain_records(&filtered, |offset| offset.0 != 107).unwrap().unwrap();
            assert_eq!(offsets(&filtered_twice), [101, 102]);
            assert_eq!(retain_records(&original, |_| false).unwrap(), None);
        }
    }

    #[test]
    fn visitor_receives_keys_tombstones_and_offsets() {
        let mut seen = Vec::new();
        keys(&batch(Compression::Zstd), |record| {
            assert_eq!(record.headers().collect::<Vec<_>>(), [("h", b"v".as_slice())]);
            seen.push((record.offset.0, record.key.unwrap()[0], record.is_tombstone));
        })
        .unwrap();
        assert_eq!((seen.len(), seen[7], seen[8]), (10, (107, 1, true), (108, 2, false)));
    }

    #[test]
    fn filler_covers_offset_range_without_records() {
        let filler = filler(5..5 + (1 << 31), EPOCH);
        let header = validate_batch(&filler).unwrap();
        assert_eq!(
            (header.base_offset, header.next_offset(), header.record_count),
            (5, Offset(5 + (1 << 31)), 0)
        );
        assert_eq!((offsets(&filler), header.producer()), (Vec::new(), None));
    }

    #[test]
    fn batch_with_gaps_is_split_into_consecutive_runs() {
        let original = batch(Compression::Lz4);
        assert_eq!(dense(&original).unwrap(), std::slice::from_ref(&original));
        let filtered =
            retain_records(&original, |offset| [101, 102, 107].contains(&offset.0)).unwrap().unwrap();
        let runs = dense(&filtered).unwrap();
        assert_eq!(runs.iter().map(|run| offsets(run)).collect::<Vec<_>>(), [vec![101, 102], vec![107]]);
        assert!(runs.iter().all(|run| !validate_batch(run).unwrap().has_gaps()));
        let all_records = |batches: &[Bytes]| -> Vec<_> {
            batches.iter().flat_map(|batch| decode_records(batch, INFLATED_BYTES_MAX).unwrap()).collect()
        };
        assert_eq!(all_records(&runs), all_records(&[filtered]));
    }
}
