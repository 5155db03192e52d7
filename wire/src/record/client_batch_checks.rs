//! Admission checks for batches from clients. A broker accepts only batches that every consumer can decode.

use bytes::Bytes;

use super::BATCH_HEADER_LEN;
use super::batch_header::{BatchHeader, MAX_TIMESTAMP_POS, seal};
use super::compression_codecs::decompress_block;
use super::compression_type::Compression;
use super::error::RecordError;
use super::portable_encoding::{has_overlong_varint, shorten_varints};
use super::record_iter::{RecordView, for_each_record};
use super::validate_without_decompress::{check_count_plausible, check_envelope};
use crate::limits::INFLATED_BYTES_MAX;

/// Validates one batch like [`validate_batch`](super::validate_batch), and also decompresses it as a consumer
/// would. [`decode_records`](super::decode_records) with the default limits can decode every batch that
/// passes.
///
/// Some encoders leave the header's max timestamp at 0 or −1. Like Kafka, this function corrects it. It also
/// shortens integers that are too long for Java. Only in these cases is the batch copied.
///
/// The cost is one pass over the records. A compressed batch is decompressed to at most 16 MiB, and at most
/// [`inflate_limit`](super::inflate_limit).
///
/// # Errors
/// The first validation failure.
pub fn admit_batch(batch: Bytes) -> Result<(BatchHeader, Bytes), RecordError> {
    admit_batch_within(batch, &mut { INFLATED_BYTES_MAX })
}

/// Like [`admit_batch`], for one of several batches that share a decompression budget. If this batch is
/// compressed, its decompressed size is subtracted from `budget`.
///
/// # Errors
/// The first validation failure, including [`RecordError::InflatedTooLarge`] if the budget is exceeded.
pub fn admit_batch_within(batch: Bytes, budget: &mut usize) -> Result<(BatchHeader, Bytes), RecordError> {
    admit_split((BatchHeader::parse(&batch)?, batch), budget)
}

/// Like [`admit_batch_within`], for a batch whose header is already parsed, as returned by
/// [`split_batches`](super::split_batches).
///
/// # Errors
/// As [`admit_batch_within`].
pub fn admit_split(
    batch: (BatchHeader, Bytes),
    budget: &mut usize,
) -> Result<(BatchHeader, Bytes), RecordError> {
    admit_and_inspect(batch, budget, None, &mut |_| {})
}

/// Like [`admit_split`], and passes each record to `visit` in the same pass. The batch can still be rejected
/// after some of its records were visited.
///
/// # Errors
/// As [`admit_batch_within`].
pub fn admit_and_visit(
    batch: (BatchHeader, Bytes),
    budget: &mut usize,
    visit: &mut dyn FnMut(&RecordView<'_>),
) -> Result<(BatchHeader, Bytes), RecordError> {
    admit_and_inspect(batch, budget, Some(visit), &mut |_| {})
}

/// Like [`admit_and_visit`]. If the batch is valid, also passes all of its uncompressed records to `inspect`, so that
/// the caller does not have to decompress them again.
///
/// # Errors
/// As [`admit_batch_within`].
pub fn admit_and_inspect(
    (header, batch): (BatchHeader, Bytes),
    budget: &mut usize,
    visit: Option<&mut dyn FnMut(&RecordView<'_>)>,
    inspect: &mut dyn FnMut(&[u8]),
) -> Result<(BatchHeader, Bytes), RecordError> {
    debug_assert_eq!(BatchHeader::parse(&batch).ok(), Some(header), "the header must belong to the batch");
    check_envelope(&header, &batch, true)?;
    if header.is_control() || header.is_transactional() && header.producer().is_none() {
        return Err(RecordError::UnsupportedAttributes(header.attributes));
    }
    let block = &batch[BATCH_HEADER_LEN..];
    let decompressed;
    let records = match header.compression()? {
        Compression::None => block,
        compression => {
            check_count_plausible(&header, block.len())?;
            decompressed = decompress_block(compression, block, INFLATED_BYTES_MAX.min(*budget))?;
            assert!(
                decompressed.len() <= *budget,
                "the decompressed size must be within the request's budget"
            );
            *budget -= decompressed.len();
            &decompressed
        }
    };
    let (max_timestamp, has_overlong) = match visit {
        Some(visit) => scan_records(&header, records, visit)?,
        None => scan_records(&header, records, |_| {})?,
    };
    inspect(records);
    let (header, batch) = if has_overlong {
        let shortened = shorten_varints(&header, &batch, records)?;
        (BatchHeader::parse(&shortened)?, shortened)
    } else {
        (header, batch)
    };
    // With log append time, the header's timestamp applies to every record, so there is nothing to compare it
    // with.
    if header.has_append_time() || max_timestamp == header.max_timestamp {
        return Ok((header, batch));
    }
    let mut corrected = batch.to_vec();
    corrected[MAX_TIMESTAMP_POS..MAX_TIMESTAMP_POS + 8].copy_from_slice(&max_timestamp.to_be_bytes());
    seal(&mut corrected);
    Ok((BatchHeader::parse(&corrected)?, corrected.into()))
}

/// Validates every record. Returns the largest timestamp, and whether any record has an overlong integer.
fn scan_records(
    header: &BatchHeader,
    records: &[u8],
    mut visit: impl FnMut(&RecordView<'_>),
) -> Result<(i64, bool), RecordError> {
    let (mut max_timestamp, mut has_overlong) = (i64::MIN, false);
    for_each_record(header, records, |record| {
        max_timestamp = max_timestamp.max(record.timestamp_ms(header));
        has_overlong |= has_overlong_varint(&record);
        visit(&record);
        Ok(())
    })?;
    Ok((max_timestamp, has_overlong))
}
