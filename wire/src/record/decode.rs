//! Decoding: one batch into its records.

use bytes::Bytes;

use super::codec::inflate;
use super::compression::Compression;
use super::error::RecordError;
use super::header::BatchHeader;
use super::null::{is_null, null};
use super::validate::{check_envelope, check_possible_count};
use super::walk::{RecordView, next_header, walk};
use super::{BATCH_HEADER_LEN, RECORD_LEN_MIN};
use crate::ids::Offset;

/// A record as read back. The byte strings share one buffer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnedRecord {
    /// Position in the partition.
    pub offset: Offset,
    /// Milliseconds since the Unix epoch: the record's own, or of its append.
    pub timestamp_ms: i64,
    /// Absent = null key.
    pub key: Option<Bytes>,
    /// Absent = null value.
    pub value: Option<Bytes>,
    /// In the order written; a header without a value has [`null`](fn@super::null).
    pub headers: Vec<(String, Bytes)>,
}

/// Checks and decodes exactly one batch.
///
/// # Errors
/// As [`validate_batch`](super::validate_batch), and if the records do not inflate within `max_inflated` bytes (the ratio is bounded too, see
/// [`super::inflate_limit`]) or do not agree with the header.
pub fn decode_records(batch: &[u8], max_inflated: usize) -> Result<Vec<OwnedRecord>, RecordError> {
    decode_batch(batch, max_inflated, true).map(|(_, records)| records)
}

/// [`decode_records`] with the header. Without `check_crc` the checksum is not looked at.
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
            check_possible_count(&header, block.len())?;
            Bytes::from(inflate(compressed, block, max_inflated)?)
        }
    };
    let count = usize::try_from(header.record_count).unwrap_or(0);
    // The count is the sender's word: reserve no more than the bytes that are there can hold.
    let mut out = Vec::with_capacity(count.min(records.len() / RECORD_LEN_MIN));
    walk(&header, &records, |view| {
        out.push(owned(&header, &records, &view)?);
        Ok(())
    })?;
    Ok((header, out))
}

fn owned(header: &BatchHeader, all: &Bytes, view: &RecordView<'_>) -> Result<OwnedRecord, RecordError> {
    let (count, mut cursor) = view.headers;
    // Each header takes at least two bytes, which parse_record has seen.
    let mut headers = Vec::with_capacity(count);
    for _ in 0..count {
        let (key, value) = next_header(&mut cursor)?;
        headers.push((key.to_owned(), if is_null(value) { null() } else { all.slice_ref(value) }));
    }
    let timestamp_ms =
        if header.has_append_time() { header.max_timestamp } else { view.timestamp_ms(header) };
    Ok(OwnedRecord {
        offset: Offset(header.base_offset + u64::from(view.offset_delta.cast_unsigned())),
        timestamp_ms,
        key: view.key.map(|bytes| all.slice_ref(bytes)),
        value: view.value.map(|bytes| all.slice_ref(bytes)),
        headers,
    })
}
