//! What can be checked of a batch without inflating it.

use super::codec::inflate_limit;
use super::compression::Compression;
use super::error::RecordError;
use super::header::{ATTRIBUTES_KNOWN, BatchHeader, CRC_START};
use super::walk::walk;
use super::{BATCH_HEADER_LEN, RECORD_LEN_MIN};
use crate::limits::INFLATED_BYTES_MAX;

/// Checks one batch from outside: exactly `bytes`, nothing before or after it.
///
/// Magic, length, CRC-32C, attributes, and that the declared record count is true (uncompressed: every record is
/// walked) or at least possible (compressed: nothing is inflated; [`admit_batch`](super::admit_batch) does).
///
/// # Errors
/// The first thing found wrong.
pub fn validate_batch(bytes: &[u8]) -> Result<BatchHeader, RecordError> {
    let header = BatchHeader::parse(bytes)?;
    check_envelope(&header, bytes, true)?;
    let records = &bytes[BATCH_HEADER_LEN..];
    if header.compression()? == Compression::None {
        walk(&header, records, |_| Ok(()))?;
    } else {
        check_possible_count(&header, records.len())?;
    }
    Ok(header)
}

/// Checks everything of a batch with this header but its records.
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

/// Checks that so many compressed bytes may inflate to the declared number of records.
pub(super) fn check_possible_count(header: &BatchHeader, compressed: usize) -> Result<(), RecordError> {
    let declared = header.record_count;
    let fit = inflate_limit(compressed, INFLATED_BYTES_MAX) / RECORD_LEN_MIN;
    if usize::try_from(declared).map_or(true, |n| n > fit) {
        return Err(RecordError::Count { declared, reason: "but its compressed data cannot hold that many" });
    }
    Ok(())
}
