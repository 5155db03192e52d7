//! Detects encodings that Altair can decode, but that stop a Java or librdkafka consumer.
//!
//! Altair's decoders stay lenient, because they must read every batch that is already stored.

use std::io::Read;

use bytes::Bytes;

use super::batch_header::BatchHeader;
use super::compression_type::Compression;
use super::error::RecordError;
use super::filter_records::{compress_records, finalize_batch};
use super::recompress::GZIP_HEADER_LEN;
use super::record_iter::{RecordView, for_each_record};
use super::varint::{self, Cursor};
use super::{BATCH_HEADER_LEN, RECORD_LEN_MIN, lz4_frame, widen_zstd_window};
use crate::limits::INFLATE_FLOOR_BYTES;

/// Java rejects a longer encoding of a 32-bit integer.
const VARINT_BYTES_MAX: usize = 5;

/// Takes an admitted batch whose records have `decompressed_len` bytes, and returns it in a form that every consumer
/// can decompress. Returns `None` if the batch must be [recompressed](super::recompress_batch) for that.
#[must_use]
pub fn with_portable_framing(
    header: BatchHeader,
    batch: &Bytes,
    decompressed_len: usize,
) -> Option<(BatchHeader, Bytes)> {
    let block = batch.get(BATCH_HEADER_LEN..)?;
    let is_portable = match header.compression().ok()? {
        Compression::None | Compression::Snappy => true,
        Compression::Gzip => is_single_gzip_member(block, decompressed_len),
        Compression::Lz4 => lz4_frame::check_portable(block).is_some(),
        Compression::Zstd => return widen_zstd_window(header, batch, decompressed_len),
    };
    is_portable.then(|| (header, batch.clone()))
}

/// librdkafka ignores all members but the first. A member ends with its CRC and its decompressed size, so if the last
/// one has all the data, any others are empty and end with eight zeros.
fn is_single_gzip_member(block: &[u8], decompressed_len: usize) -> bool {
    let Some((body, size)) = block.get(GZIP_HEADER_LEN..).and_then(<[u8]>::split_last_chunk) else {
        return false;
    };
    let may_have_empty_member = body.as_chunks().0.contains(&[0; 4]);
    u32::from_le_bytes(*size) as usize == decompressed_len
        && (!may_have_empty_member || flate2::bufread::GzDecoder::new(block).read_exact(&mut [0]).is_ok())
}

/// True if a record pads one of its 32-bit integers to more than [`VARINT_BYTES_MAX`].
#[inline]
pub(super) fn has_overlong_varint(record: &RecordView<'_>) -> bool {
    let payload_len = record.key.map_or(0, <[u8]>::len) + record.value.map_or(0, <[u8]>::len);
    let mut longest = 0;
    record.bytes.len() - payload_len >= RECORD_LEN_MIN + VARINT_BYTES_MAX
        && for_each_varint(record.bytes, |_, len, _| longest = longest.max(len)).is_ok()
        && longest > VARINT_BYTES_MAX
}

/// Rebuilds a batch from its uncompressed `records`, with the shortest encoding of each 32-bit integer.
pub(super) fn shorten_varints(
    header: &BatchHeader,
    batch: &[u8],
    records: &[u8],
) -> Result<Bytes, RecordError> {
    let mut out = batch[..BATCH_HEADER_LEN].to_vec();
    for_each_record(header, records, |record| {
        let mut body = Vec::new();
        for_each_varint(record.bytes, |value, _, following| {
            // The first integer is the record's old length.
            if !body.is_empty() {
                varint::put(&mut body, value.into());
            }
            body.extend_from_slice(following);
        })?;
        varint::put(&mut out, i64::try_from(body.len()).map_err(|_| RecordError::TooLarge)?);
        out.extend(body);
        Ok(())
    })?;
    compress_records(&mut out, header.compression()?)?;
    // The size limits were checked for the original.
    if out.len() > batch.len().max(INFLATE_FLOOR_BYTES) {
        return Err(RecordError::Malformed("a 32-bit integer is encoded in more than five bytes"));
    }
    finalize_batch(out)
}

/// Visits each 32-bit integer of a valid record with its encoded length and the bytes up to the next one.
fn for_each_varint(record: &[u8], mut visit: impl FnMut(i32, usize, &[u8])) -> Result<(), RecordError> {
    const LENGTH: usize = 0;
    const OFFSET_DELTA: usize = 1;
    const HEADER_COUNT: usize = 4;
    let (mut cursor, mut field) = (Cursor::new(record), LENGTH);
    while cursor.remaining() > 0 {
        let before = cursor.remaining();
        let value = cursor.varint()?;
        let encoded_len = before - cursor.remaining();
        let following_len = match field {
            LENGTH => {
                let mut after_timestamp = cursor;
                after_timestamp.byte()?;
                after_timestamp.varlong()?;
                cursor.remaining() - after_timestamp.remaining()
            }
            OFFSET_DELTA | HEADER_COUNT => 0,
            _ => usize::try_from(value).unwrap_or(0),
        };
        visit(value, encoded_len, cursor.take(following_len)?);
        field += 1;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use lz4_flex::frame::{BlockMode, FrameEncoder, FrameInfo};

    use super::*;
    use crate::record::Compression::{Gzip, Lz4, Snappy, Zstd};
    use crate::record::compression_codecs::compress_block;
    use crate::record::{DecompressedBatch, RecordBatchBuilder, admit_batch, recompress_batch};

    fn plain_batch(value: &[u8]) -> Bytes {
        let mut builder = RecordBatchBuilder::new(Compression::None);
        builder.push(5, None, Some(value), &[]);
        builder.build().unwrap()
    }

    fn batch_with(compression: Compression, block: &[u8]) -> Bytes {
        let mut batch = [&plain_batch(b"")[..BATCH_HEADER_LEN], block].concat();
        batch[22] = compression.id();
        finalize_batch(batch).unwrap()
    }

    fn is_stored_unchanged(batch: &Bytes, records: &[u8]) -> bool {
        let (header, admitted) = admit_batch(batch.clone()).unwrap();
        assert!(DecompressedBatch::new(&admitted).unwrap().records() == records);
        with_portable_framing(header, &admitted, records.len()).is_some_and(|(_, stored)| stored == batch)
    }

    fn lz4_with(info: FrameInfo, records: &[u8]) -> Vec<u8> {
        let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
        encoder.write_all(records).unwrap();
        // Otherwise, the encoder adds the content size to the header of a small frame.
        encoder.flush().unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn ordinary_batches_are_stored_unchanged() {
        let text: Vec<u8> = (0..40_000_u32).flat_map(|n| (n * n % 977).to_string().into_bytes()).collect();
        for value in (0..300).map(|len| vec![0; len]).chain([text, vec![0; 200_000]]) {
            let records = &plain_batch(&value)[BATCH_HEADER_LEN..];
            let options = FrameInfo::new().block_checksums(true).content_checksum(true);
            let with_options = lz4_with(options.content_size(Some(records.len() as u64)), records);
            let mut stored_gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::none());
            stored_gzip.write_all(records).unwrap();
            let defaults =
                [Gzip, Snappy, Lz4, Zstd].map(|codec| (codec, compress_block(codec, records).unwrap()));
            for (codec, block) in
                defaults.into_iter().chain([(Lz4, with_options), (Gzip, stored_gzip.finish().unwrap())])
            {
                assert!(is_stored_unchanged(&batch_with(codec, &block), records), "{codec}, {}", value.len());
            }
        }
    }

    #[test]
    fn framings_that_stop_a_consumer_need_recompression() {
        let records = &plain_batch(&[0; 200])[BATCH_HEADER_LEN..];
        let len = u8::try_from(records.len()).unwrap();
        let gzip = |part: &[u8]| compress_block(Gzip, part).unwrap();
        let lz4 = lz4_with(FrameInfo::new(), records);
        let (unterminated, end) = lz4.split_at(lz4.len() - 4);
        // Ten literals, a match, and only four more literals.
        let short_tail = [&[19, 0, 0, 0, 0xaf], &records[..10], &[1, 0, len - 33, 0x40, 0, 0, 0, 0]].concat();
        // A frame header that declares one byte too many, and the header of a raw block.
        let overstated = [0x28, 0xb5, 0x2f, 0xfd, 0x80, 0, len + 1, 0, 0, 0, len << 3, len >> 5, 0];
        for (name, codec, block) in [
            ("linked blocks", Lz4, lz4_with(FrameInfo::new().block_mode(BlockMode::Linked), records)),
            ("legacy frame", Lz4, [&[2, 0x21, 0x4c, 0x18], &lz4[7..]].concat()),
            ("no end mark", Lz4, unterminated.to_vec()),
            ("padding", Lz4, [&lz4, end].concat()),
            ("empty stored block", Lz4, [unterminated, &[0, 0, 0, 0x80], &lz4[7..]].concat()),
            ("empty compressed block", Lz4, [unterminated, &[1, 0, 0, 0, 0], &lz4[7..]].concat()),
            ("late match", Lz4, [&lz4[..7], &short_tail, end].concat()),
            ("two members", Gzip, [gzip(&records[..9]), gzip(&records[9..])].concat()),
            ("empty first member", Gzip, [gzip(&[]), gzip(records)].concat()),
            ("overstated size", Zstd, [&overstated, records, &[1, 0, 0]].concat()),
        ] {
            let batch = batch_with(codec, &block);
            assert!(!is_stored_unchanged(&batch, records), "{name}");
            assert!(is_stored_unchanged(&recompress_batch(&batch, 1 << 20).unwrap(), records), "{name}");
        }
    }

    #[test]
    fn overlong_integers_are_shortened() {
        let record = [22, 0, 0, 0, 1, 2, b'v', 2, 2, b'h', 2, b'x'];
        for position in [0, 3, 4, 5, 7, 8, 10] {
            let mut padded = record.to_vec();
            padded[0] += if position == 0 { 0 } else { 10 };
            padded.splice(position..=position, [record[position] | 0x80, 0x80, 0x80, 0x80, 0x80, 0]);
            for codec in [Compression::None, Gzip] {
                let sent = batch_with(codec, &compress_block(codec, &padded).unwrap());
                let (header, stored) = admit_batch(sent).unwrap();
                assert_eq!(crate::record::validate_batch(&stored).unwrap(), header);
                assert_eq!(DecompressedBatch::new(&stored).unwrap().records(), record, "{position}");
            }
        }
    }
}
