//! Appends records that were fetched from a source at their original offsets.

use std::ops::Range;

use bytes::Bytes;
use engine::group::skips_to_initial_offset;
use engine::metadata::feature_level::WIDER_TOPIC_SETTINGS;
use engine::metadata::topic::config::BASELINE_BATCH_BYTES_MAX;
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{LeaderEpoch, Offset, TopicIdPartition};
use wire::limits::{BATCH_BYTES_MAX, INFLATED_BYTES_MAX};
use wire::record::{
    BATCH_HEADER_LEN, BatchHeader, Compression, DecompressedBatch, decompress_batch, filler, validate_batch,
    with_portable_framing,
};

use super::MirrorLayer;
use crate::records::validate_batches::recompress_compactly;
use crate::routing::replica_lookup;

/// Maximum number of offsets that one filler batch covers.
const FILLER_OFFSETS_MAX: u64 = 1 << 31;
/// Maximum number of offsets that one chunk covers, which bounds the number of its fillers.
const CHUNK_OFFSETS_MAX: u64 = 1 << 44;

/// One fetch response of the source for one partition.
#[derive(Debug, Clone, Default)]
pub struct CopiedChunk {
    /// The log end offset that the local partition must have.
    pub offset: Offset,
    /// One committed batch each, with the source's offsets, in ascending order. Offsets without a batch have no
    /// record at the source.
    pub batches: Vec<Bytes>,
    /// The chunk covers all offsets below this one.
    pub next_offset: Offset,
    /// The log start offset of the source. Offsets from `offset` up to it are counted as lost.
    pub log_start: Offset,
}

impl MirrorLayer {
    /// Appends a chunk to a partition that this broker leads, and returns the new log end offset. Proposes
    /// nothing if the chunk changes nothing.
    ///
    /// # Errors
    /// `Conflict` if the log does not end at [`CopiedChunk::offset`] or the topic is no longer a copy;
    /// `CorruptBatch` or `InvalidRequest` if the chunk can never be stored; otherwise as a produce request. A
    /// prefix of the chunk may have been appended.
    pub fn append_copy(
        &self,
        partition: TopicIdPartition,
        chunk: CopiedChunk,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Offset, ApiError>> {
        Box::pin(async move {
            let image = self.image();
            let topic = image.topic_by_id(partition.topic);
            let topic = topic.ok_or_else(|| replica_lookup::unknown_topic(&partition.topic.to_string()))?;
            let replica = self.routing.replica(&image, topic, partition.partition)?;
            let (start, mut batches) = make_contiguous(&chunk)?;
            let supports_large_batches = image.feature_level >= WIDER_TOPIC_SETTINGS;
            let max_bytes =
                if supports_large_batches { BATCH_BYTES_MAX } else { BASELINE_BATCH_BYTES_MAX as usize };
            if batches.iter().any(|batch| batch.len() > max_bytes) {
                let message = format!(
                    "batches above {max_bytes} bytes cannot be copied until the cluster upgrade is finalized"
                );
                return Err(ApiError::new(ErrorCode::NotSupported, message));
            }
            let local = replica.write_mode_status();
            let mut end = chunk.offset;
            if start > end {
                let initial = image.mirrors.topic(topic.id).map_or(0, |state| state.initial_partitions);
                if !local.state.has_copied
                    && partition.partition.0 >= initial
                    && !skips_to_initial_offset(end, start)
                {
                    // After an empty copy, the partition counts the skipped offsets as lost.
                    replica.append_copy(end, Vec::new(), end, deadline).await?;
                }
                end = replica.append_copy(end, Vec::new(), start, deadline).await?;
            }
            // Kafka accepts compression ratios that Altair's readers reject, so such a batch is stored uncompressed.
            while let Some(index) = self.convert_until_unreadable(&mut batches, max_bytes).await {
                let (readable, batch): (Vec<_>, _) = (batches.drain(..index).collect(), batches.remove(0));
                if !readable.is_empty() {
                    end = replica.append_copy(end, readable, chunk.log_start.min(end), deadline).await?;
                }
                let _guard = self.decompression.lock().await;
                let decompress = move || decompress_batch(&batch, max_bytes - BATCH_HEADER_LEN);
                let batch = self.access.deps().env.io.run(decompress).await.map_err(|error| {
                    let message =
                        format!("the source cluster's batch at offset {end} cannot be read: {error}");
                    ApiError::new(ErrorCode::CorruptBatch, message)
                })?;
                end = replica.append_copy(end, vec![batch], chunk.log_start.min(end), deadline).await?;
            }
            // Without batches, a log start offset beyond the end would skip offsets.
            let log_start = if batches.is_empty() { chunk.log_start.min(end) } else { chunk.log_start };
            let is_unchanged = batches.is_empty()
                && local.state.has_copied
                && local.end == end
                && log_start <= local.log_start;
            if is_unchanged {
                return Ok(end);
            }
            replica.append_copy(end, batches, log_start, deadline).await
        })
    }

    /// Applies [`make_readable`] to the compressed batches. Stops at the first one for which that fails, and returns its index.
    async fn convert_until_unreadable(&self, batches: &mut Vec<Bytes>, max_bytes: usize) -> Option<usize> {
        if !batches.iter().any(|batch| is_compressed(batch)) {
            return None;
        }
        let mut owned = std::mem::take(batches);
        let convert = move || {
            let index = owned
                .iter_mut()
                .position(|batch| is_compressed(batch) && make_readable(batch, max_bytes).is_none());
            (owned, index)
        };
        let (converted, index) = self.access.deps().env.io.run(convert).await;
        *batches = converted;
        index
    }
}

/// Gives a compressed batch a framing that every consumer accepts. Returns `None`, and leaves the batch unchanged,
/// if it cannot be decoded or would exceed `max_bytes`.
fn make_readable(batch: &mut Bytes, max_bytes: usize) -> Option<()> {
    let decompressed_len = {
        let decompressed = DecompressedBatch::new(batch).ok()?;
        decompressed.keys(|_| ()).ok()?;
        decompressed.records().len()
    };
    let header = BatchHeader::parse(batch).ok()?;
    *batch = match with_portable_framing(header, batch, decompressed_len) {
        Some((_, widened)) => widened,
        None => recompress_compactly(batch, INFLATED_BYTES_MAX)
            .ok()
            .filter(|converted| converted.len() <= max_bytes)?,
    };
    Some(())
}

fn is_compressed(batch: &[u8]) -> bool {
    BatchHeader::parse(batch).is_ok_and(|header| !matches!(header.compression(), Ok(Compression::None)))
}

/// Validates a chunk and closes its gaps with fillers. Also returns the offset at which the result starts, which
/// is above the chunk's if the source has removed records.
fn make_contiguous(chunk: &CopiedChunk) -> Result<(Offset, Vec<Bytes>), ApiError> {
    let invalid = |message: String| ApiError::new(ErrorCode::InvalidRequest, message);
    let (mut with_records, mut covered_end) = (Vec::new(), chunk.next_offset.max(chunk.offset));
    for batch in &chunk.batches {
        let header = validate_copied_batch(batch)?;
        covered_end = covered_end.max(header.next_offset());
        if header.record_count > 0 && header.next_offset() > chunk.offset {
            with_records.push((header, batch));
        }
    }
    // The log start offset can be inside the first batch, which must still be stored whole.
    let first = with_records.first().map_or(covered_end, |(header, _)| Offset(header.base_offset));
    let start = chunk.log_start.min(first).max(chunk.offset);
    if covered_end.0 - start.0 > CHUNK_OFFSETS_MAX || covered_end.0 >= i64::MAX.cast_unsigned() {
        return Err(invalid(format!(
            "the source cluster returned an invalid offset range: {start} to {covered_end}"
        )));
    }
    let (mut batches, mut end) = (Vec::with_capacity(with_records.len()), start.0);
    for (header, batch) in with_records {
        if header.base_offset < end {
            let base = header.base_offset;
            return Err(invalid(format!(
                "the source cluster's batch at offset {base} overlaps earlier batches, which end at offset \
                 {end}"
            )));
        }
        batches.extend(fillers(end..header.base_offset));
        batches.push(batch.clone());
        end = header.next_offset().0;
    }
    batches.extend(fillers(end..covered_end.0));
    Ok((start, batches))
}

/// Checks the checksum and the structure of a batch. The topic's own rules do not apply to copies.
fn validate_copied_batch(batch: &Bytes) -> Result<BatchHeader, ApiError> {
    let header = validate_batch(batch)?;
    let problem = if header.is_control() || header.is_transactional() {
        "is part of a transaction".to_owned()
    } else if batch.len() > BATCH_BYTES_MAX {
        format!("has {} bytes, but a batch can have at most {BATCH_BYTES_MAX}", batch.len())
    } else {
        return Ok(header);
    };
    let message = format!("the source cluster's batch at offset {} {problem}", header.base_offset);
    Err(ApiError::new(ErrorCode::InvalidRequest, message))
}

/// The fillers have equal sizes, because a short last one would not be recognized as part of a gap.
fn fillers(mut gap: Range<u64>) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || {
        let (start, remaining) = (gap.start, gap.end.saturating_sub(gap.start));
        gap.start += remaining.checked_div(remaining.div_ceil(FILLER_OFFSETS_MAX))?;
        Some(filler(start..gap.start, LeaderEpoch(0)))
    })
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use wire::ids::ProducerId;
    use wire::record::{Compression, RecordBatchBuilder, seal, set_transaction};

    use super::*;
    use crate::records::validate_batches::tests::zstd_without_size;

    fn batch(offsets: Range<u64>) -> Bytes {
        let mut builder = RecordBatchBuilder::new(Compression::None);
        offsets.clone().for_each(|_| builder.push(5, None, Some(b"value"), &[]));
        let mut batch = BytesMut::from(builder.build().unwrap());
        batch[..8].copy_from_slice(&offsets.start.to_be_bytes());
        batch.freeze()
    }

    /// The start, and the offsets and the record count of each batch.
    type Layout = (u64, Vec<(Range<u64>, i32)>);

    fn layout(offset: u64, batches: Vec<Bytes>, next: u64, log_start: u64) -> Result<Layout, ErrorCode> {
        let chunk = CopiedChunk {
            offset: Offset(offset),
            batches,
            next_offset: Offset(next),
            log_start: Offset(log_start),
        };
        let (start, batches) = make_contiguous(&chunk).map_err(|error| error.code)?;
        let headers = batches.iter().map(|batch| validate_batch(batch).unwrap());
        Ok((
            start.0,
            headers.map(|header| (header.base_offset..header.next_offset().0, header.record_count)).collect(),
        ))
    }

    #[test]
    fn gaps_become_fillers() {
        let batches = vec![batch(0..2), filler(1..4, LeaderEpoch(3)), batch(5..7), batch(7..8)];
        assert_eq!(layout(2, batches, 10, 0), Ok((2, vec![(2..5, 0), (5..7, 2), (7..8, 1), (8..10, 0)])));
        assert_eq!(layout(4, Vec::new(), 4, 1), Ok((4, Vec::new())));
        let far = FILLER_OFFSETS_MAX;
        assert_eq!(layout(0, Vec::new(), far + 1, 0), Ok((0, vec![(0..far / 2, 0), (far / 2..far + 1, 0)])));
    }

    #[test]
    fn removed_records_are_skipped_only_up_to_the_first_batch() {
        assert_eq!(layout(2, vec![batch(100..110)], 110, 105), Ok((100, vec![(100..110, 10)])));
        assert_eq!(layout(2, vec![batch(100..101)], 101, 90), Ok((90, vec![(90..100, 0), (100..101, 1)])));
        assert_eq!(layout(2, Vec::new(), 90, 90), Ok((90, Vec::new())));
        assert_eq!(layout(2, Vec::new(), 2, 90), Ok((2, Vec::new())), "offset 90 may be inside a batch");
    }

    /// Decodes a zstd batch as a stream, with the declared window and the limit of released consumers.
    fn decode_strictly(batch: &[u8]) -> Option<Vec<u8>> {
        let mut decoder = zstd::Decoder::new(&batch[BATCH_HEADER_LEN..]).unwrap();
        decoder.window_log_max(23).unwrap();
        let mut records = Vec::new();
        std::io::copy(&mut decoder, &mut records).ok().map(|_| records)
    }

    #[test]
    fn zstd_windows_that_consumers_reject_are_corrected() {
        let plain = batch(7..5007);
        let (header, records) = plain.split_at(BATCH_HEADER_LEN);
        let mut understated = zstd_without_size(records);
        // The window descriptor for 1 KiB.
        understated[5] = 0;
        let (first, rest) = records.split_at(10);
        let mut oversized = zstd_without_size(rest);
        // A header with a window of 16 MiB and a content size.
        let size = u32::try_from(rest.len()).unwrap().to_le_bytes();
        oversized.splice(4..6, [0x80, 14 << 3].into_iter().chain(size));
        for frames in [understated, [zstd::encode_all(first, 1).unwrap(), oversized].concat()] {
            let mut fetched = [header, frames.as_slice()].concat();
            let length = u32::try_from(fetched.len() - 12).unwrap();
            fetched[8..12].copy_from_slice(&length.to_be_bytes());
            fetched[22] = Compression::Zstd.id();
            seal(&mut fetched);
            assert!(decode_strictly(&fetched).is_none());
            let mut stored = Bytes::from(fetched);
            make_readable(&mut stored, BATCH_BYTES_MAX).unwrap();
            assert_eq!(validate_batch(&stored).unwrap().base_offset, 7);
            assert_eq!(decode_strictly(&stored).unwrap(), records);
        }
    }

    #[test]
    fn lz4_frame_with_padding_is_recompressed() {
        let mut builder = RecordBatchBuilder::new(Compression::Lz4).producer(ProducerId(1), 0, 0);
        builder.push(5, None, Some(&[7; 5000]), &[]);
        let ordinary = builder.build().unwrap();
        let mut padded = [&ordinary[..], &[0]].concat();
        // The low byte of the batch length.
        padded[11] += 1;
        seal(&mut padded);
        let mut stored = Bytes::from(padded);
        make_readable(&mut stored, BATCH_BYTES_MAX).unwrap();
        assert_eq!(stored, ordinary);
    }

    #[test]
    fn invalid_chunks_are_rejected() {
        let (mut corrupt, mut transactional) = (BytesMut::from(batch(0..1)), BytesMut::from(batch(0..1)));
        *corrupt.last_mut().unwrap() ^= 1;
        set_transaction(&mut transactional, ProducerId(1), 0, 0);
        assert_eq!(layout(0, vec![corrupt.freeze()], 1, 0), Err(ErrorCode::CorruptBatch));
        for (offset, batches, next) in [
            (0, vec![transactional.freeze()], 1),
            (3, vec![batch(2..5)], 5),
            (0, vec![batch(4..6), batch(1..2)], 6),
            (0, Vec::new(), u64::MAX),
        ] {
            assert_eq!(layout(offset, batches, next, 0), Err(ErrorCode::InvalidRequest));
        }
    }
}
