//! Record batch validation that does not require decompression.

use super::batch_header::{ATTRIBUTES_KNOWN, BatchHeader, CRC_START};
use super::compression_codecs::inflate_limit;
use super::compression_type::Compression;
use super::error::RecordError;
use super::record_iter::for_each_record;
use super::{BATCH_HEADER_LEN, RECORD_LEN_MIN};
use crate::limits::INFLATED_BYTES_MAX;

/// Validates an untrusted batch. `bytes` must contain exactly one batch.
///
/// Checks the magic byte, length, CRC-32C, attributes and record count. For an uncompressed batch, every
/// record is parsed. For a compressed batch, the count is only checked for plausibility;
/// [`admit_batch`](super::admit_batch) also decompresses it.
///
/// # Errors
/// The first validation failure.
pub fn validate_batch(bytes: &[u8]) -> Result<BatchHeader, RecordError> {
    let header = BatchHeader::parse(bytes)?;
    check_envelope(&header, bytes, true)?;
    let records = &bytes[BATCH_HEADER_LEN..];
    if header.compression()? == Compression::None {
        for_each_record(&header, records, |_| Ok(()))?;
    } else {
        check_count_plausible(&header, records.len())?;
    }
    Ok(header)
}

/// Validates the length, checksum and attributes of a batch, but not its records.
pub(super) fn check_envelope(header: &BatchHeader, bytes: &[u8], check_crc: bool) -> Result<(), RecordError> {
    let total = header.total_len();
    if bytes.len() < total {
        return Err(RecordError::Truncated { needed: total, have: bytes.len() });
    }
    if bytes.len() > total {
        return Err(RecordError::Trailing { extra: bytes.len() - total });
    }
    let computed = if check_crc { crc32c::crc32c(&bytes[CRC_START..]) } else { header.crc };
    if computed != header.crc {
        return Err(RecordError::Crc { stored: header.crc, computed });
    }
    if header.attributes & !ATTRIBUTES_KNOWN != 0 {
        return Err(RecordError::UnsupportedAttributes(header.attributes));
    }
    Ok(())
}

/// Checks that `compressed_len` bytes could decompress to the declared number of records.
pub(super) fn check_count_plausible(header: &BatchHeader, compressed_len: usize) -> Result<(), RecordError> {
    let declared = header.record_count;
    let max_records = inflate_limit(compressed_len, INFLATED_BYTES_MAX) / RECORD_LEN_MIN;
    if usize::try_from(declared).map_or(true, |n| n > max_records) {
        return Err(RecordError::Count { declared, reason: "but its compressed data cannot hold that many" });
    }
    Ok(())
}
