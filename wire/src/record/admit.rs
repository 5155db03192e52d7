//! What a broker asks of a batch from outside: that every reader can read it.

use bytes::Bytes;

use super::BATCH_HEADER_LEN;
use super::codec::inflate;
use super::compression::Compression;
use super::error::RecordError;
use super::header::{BatchHeader, MAX_TIMESTAMP_AT, seal};
use super::validate::{check_envelope, check_possible_count};
use super::walk::walk;
use crate::limits::INFLATED_BYTES_MAX;

/// Checks one batch as [`validate_batch`](super::validate_batch) does, and inflates it the way readers do: what passes here,
/// [`decode_records`](super::decode_records) takes with the default limits.
///
/// The largest timestamp of the header is a summary that some encoders leave at 0 or −1. It is made true, as Kafka's broker
/// does; the batch is copied for that, and only for that.
///
/// Costs one pass over the records; a compressed batch is inflated for it, to at most 16 MiB and at most
/// [`inflate_limit`](super::inflate_limit).
///
/// # Errors
/// The first thing found wrong.
pub fn admit_batch(batch: Bytes) -> Result<(BatchHeader, Bytes), RecordError> {
    admit_batch_within(batch, &mut { INFLATED_BYTES_MAX })
}

/// [`admit_batch`] for one of several batches that together may inflate to `left` bytes; takes from it what this one did.
///
/// # Errors
/// The first thing found wrong; [`RecordError::InflatedTooLarge`] also if not enough is left.
pub fn admit_batch_within(batch: Bytes, left: &mut usize) -> Result<(BatchHeader, Bytes), RecordError> {
    admit_split((BatchHeader::parse(&batch)?, batch), left)
}

/// [`admit_batch_within`] for a batch with its own header, as [`split_batches`](super::split_batches) returns them.
///
/// # Errors
/// As [`admit_batch_within`].
pub fn admit_split(
    (header, batch): (BatchHeader, Bytes),
    left: &mut usize,
) -> Result<(BatchHeader, Bytes), RecordError> {
    debug_assert_eq!(BatchHeader::parse(&batch).ok(), Some(header), "the header must belong to the batch");
    check_envelope(&header, &batch, true)?;
    if header.is_control() || header.is_transactional() && header.producer().is_none() {
        return Err(RecordError::UnsupportedAttributes(header.attributes));
    }
    let block = &batch[BATCH_HEADER_LEN..];
    let newest = match header.compression()? {
        Compression::None => newest(&header, block)?,
        compression => {
            check_possible_count(&header, block.len())?;
            let records = inflate(compression, block, INFLATED_BYTES_MAX.min(*left))?;
            assert!(records.len() <= *left, "the decompressed size must be within the request's budget");
            *left -= records.len();
            newest(&header, &records)?
        }
    };
    // With append time the header's is the time of every record, and there is no other to hold against it.
    if header.has_append_time() || newest == header.max_timestamp {
        return Ok((header, batch));
    }
    let mut corrected = batch.to_vec();
    corrected[MAX_TIMESTAMP_AT..MAX_TIMESTAMP_AT + 8].copy_from_slice(&newest.to_be_bytes());
    seal(&mut corrected);
    Ok((BatchHeader::parse(&corrected)?, corrected.into()))
}

/// The largest timestamp of the records, each of which is looked at.
fn newest(header: &BatchHeader, records: &[u8]) -> Result<i64, RecordError> {
    let mut newest = i64::MIN;
    walk(header, records, |record| {
        newest = newest.max(record.timestamp_ms(header));
        Ok(())
    })?;
    Ok(newest)
}
