//! Decodes a record batch into its records.

use bytes::Bytes;

use super::batch_header::BatchHeader;
use super::compression_codecs::decompress_block;
use super::compression_type::Compression;
use super::error::RecordError;
use super::null::{is_null, null};
use super::record_iter::{RecordView, for_each_record, next_header};
use super::validate_without_decompress::{check_count_plausible, check_envelope};
use super::{BATCH_HEADER_LEN, RECORD_LEN_MIN};
use crate::ids::Offset;

/// A decoded record. Its key, value and header values share one buffer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnedRecord {
    /// The record's offset in its partition.
    pub offset: Offset,
    /// Unix time in milliseconds: the record's create time, or the batch's log append time.
    pub timestamp_ms: i64,
    /// The key; `None` if it is null.
    pub key: Option<Bytes>,
    /// The value; `None` if it is null.
    pub value: Option<Bytes>,
    /// The headers, in the order they were written. A null header value is represented by
    /// [`null`](fn@super::null).
    pub headers: Vec<(String, Bytes)>,
}

#[cfg(feature = "grpc")]
impl From<OwnedRecord> for crate::pb::StoredRecord {
    fn from(OwnedRecord { offset, timestamp_ms, key, value, headers }: OwnedRecord) -> Self {
        let record = crate::pb::Record { key, value, timestamp_ms, ..Default::default() };
        Self { offset: offset.0, record: Some(record.with_headers(headers)) }
    }
}

/// Validates and decodes exactly one batch.
///
/// # Errors
/// The errors of [`validate_batch`](super::validate_batch). Also fails if the records do not match the
/// header, or if they decompress to more than `max_inflated` bytes or exceed the ratio limit (see
/// [`super::inflate_limit`]).
pub fn decode_records(batch: &[u8], max_inflated: usize) -> Result<Vec<OwnedRecord>, RecordError> {
    decode_batch(batch, max_inflated, true).map(|(_, records)| records)
}

/// Like [`decode_records`], but also returns the header. The checksum is verified only if `check_crc` is
/// true.
///
/// # Errors
/// As [`decode_records`].
pub fn decode_batch(
    batch: &[u8],
    max_inflated: usize,
    check_crc: bool,
) -> Result<(BatchHeader, Vec<OwnedRecord>), RecordError> {
    let header = BatchHeader::parse(batch)?;
    check_envelope(&header, batch, check_crc)?;
    let block = &batch[BATCH_HEADER_LEN..];
    let records = match header.compression()? {
        Compression::None => Bytes::copy_from_slice(block),
        compressed => {
            check_count_plausible(&header, block.len())?;
            decompress_block(compressed, block, max_inflated)?.into_bytes()
        }
    };
    let count = usize::try_from(header.record_count).unwrap_or(0);
    // The record count is untrusted, so reserve no more records than the data can hold.
    let mut out = Vec::with_capacity(count.min(records.len() / RECORD_LEN_MIN));
    for_each_record(&header, &records, |view| {
        out.push(to_owned_record(&header, &records, &view)?);
        Ok(())
    })?;
    Ok((header, out))
}

pub(super) fn to_owned_record(
    header: &BatchHeader,
    buffer: &Bytes,
    view: &RecordView<'_>,
) -> Result<OwnedRecord, RecordError> {
    let (count, mut cursor) = view.headers;
    // The count is safe to allocate: `parse_record` has verified every header, and each takes at least two
    // bytes.
    let mut headers = Vec::with_capacity(count);
    for _ in 0..count {
        let (key, value) = next_header(&mut cursor)?;
        headers.push((key.to_owned(), if is_null(value) { null() } else { buffer.slice_ref(value) }));
    }
    let timestamp_ms =
        if header.has_append_time() { header.max_timestamp } else { view.timestamp_ms(header) };
    Ok(OwnedRecord {
        offset: Offset(header.base_offset + u64::from(view.offset_delta.cast_unsigned())),
        timestamp_ms,
        key: view.key.map(|bytes| buffer.slice_ref(bytes)),
        value: view.value.map(|bytes| buffer.slice_ref(bytes)),
        headers,
    })
}
